"""
The messages between the proxy and a server.

The proxy sends ``MULTIPAXOS PROXY`` with a list of messages in MessagePack. The server sends bulk
strings, each a :class:`Status` or an :class:`Answer`, in any order.

A call has a number, and gets one answer with that number. It depends on no earlier message, so the
proxy can resend it to any server. A notification gets no answer, and the server remembers it until
the connection ends. A later release may add fields at the end of a message.
"""

from collections.abc import Iterator
from types import GenericAlias
from typing import Annotated, Any, Self, TypeAlias

from msgspec import Meta, Raw, Struct, msgpack, structs

from multipaxos.chain.links import Chosen, Code, Outcome, Refused, Unknown
from multipaxos.chain.message_fields import INTEGER_MAX
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import SubscriptionKind
from multipaxos.front_end.rights import Rights
from multipaxos.machines.state_machine import RESULT_DEPTH_MAX, Command, Failure, Result

PROXY_REQUEST_PREFIX = b"*3\r\n$10\r\nMULTIPAXOS\r\n$5\r\nPROXY\r\n$"
"""
The bytes with which every request from a proxy begins. They are followed by the length in bytes of
the encoded list of messages.
"""
SUBMITS_IN_FLIGHT_MAX = 128
"""
The maximum number of unanswered :class:`Submit` calls on one connection. Calls that are blocked by
a slow script do not count.
"""
UNSERVED_MACHINE = (
    "the proxy needs a built-in state machine, at version 11 or later: see 'multipaxos upgrade'"
)
MESSAGES_DISCARDED = Refused(
    reason="no server has kept all messages since the last one", code=Code.FORGOTTEN
)
"""
The answer to :class:`Listen` if the server has already discarded some of the published messages
that the proxy asks for.
"""
SPLIT_PIPELINE = Failure("REFUSED these replies are too long together")
"""
The error for a pipeline of reads whose combined replies are too long. The proxy then sends the
reads separately.
"""
REPLY_DEFERRED_PREFIX = (
    "REFUSED busy: other long replies are on their way, and the length of this one is "
)
"""
The prefix of the error with which a server postpones a long reply while it is sending other long
replies. The rest of the error is the length of the reply. The proxy sends the read again later.
"""
FORWARDED_COMMANDS = (
    "INFO",
    "PUBSUB|",
    "SCRIPT|",
    "CLIENT|LIST",
    "CONFIG|",
    "WAIT",
    "MULTIPAXOS|STATUS",
)
"""The commands that a proxy forwards in a :class:`Question`, as prefixes of COMMAND|SUBCOMMAND."""
_RESULT_PLACEHOLDER = b"\xc1"
"""
A placeholder for a long result in an encoded answer. No MessagePack value starts with this byte.
"""
_ARRAY32_MARKER = b"\xdd"
"""In MessagePack, the byte that precedes the length of a list."""

Count: TypeAlias = Annotated[int, Meta(ge=0, le=INTEGER_MAX)]
NonEmptyCommand: TypeAlias = Annotated[Command, Meta(min_length=1)]


def _result_type(depth: int) -> Any:
    """Return the type ``Result``, nested to *depth*, because msgspec lacks recursive aliases."""
    scalar: Any = bool | int | str | Failure | None
    if not depth:
        return scalar
    return scalar | GenericAlias(tuple, (_result_type(depth - 1), ...))


_Result: Any = _result_type(RESULT_DEPTH_MAX + 1)
"""With this type, msgspec makes tuples and failures itself, four times as fast as Python would."""


class ProxyMessage(Struct, array_like=True, tag=True):
    """The base class of all messages. Each is sent as a list that begins with its class's name."""


class Ping(ProxyMessage):
    """Asks whether the proxy can use this server. The server answers with a :class:`Status`."""


class Status(ProxyMessage):
    """The answer to :class:`Ping`: whether the proxy can use this server, and with what rights."""

    members: str
    """The members of the cluster, as MULTIPAXOS MEMBERS returns them."""
    why_not: str | None
    """Why the proxy should not use this server; None if it can."""
    is_master: bool
    has_master: bool
    machine: str
    """The kind of state machine that the cluster runs."""
    value_bytes_max: int
    rights: Rights
    is_open: bool
    """Whether the server has logged this connection in without a password or a certificate."""
    version: int
    """The version of the state machine that the cluster uses."""
    held: tuple[int, ...] = ()
    """The numbers of the :class:`Submit` calls that wait for a slow script."""
    save_ms: Count = 0
    """The time of the server's quickest recent save. Releases before 0.14.0 do not send it."""


# -------------------------------------------------------------------------------------------- calls


class Submit(ProxyMessage):
    """Submits a *command* under the request id that consists of *client* and *sequence*."""

    number: int
    client: Annotated[str, Meta(max_length=64)]
    sequence: Count
    since: Count
    """The number of the first log entry that could hold an earlier attempt with this request id."""
    command: NonEmptyCommand
    is_divisible: bool
    """
    Whether ``command`` is a pipeline that the proxy can split up. If so, the server may answer with
    the error SPLIT_PIPELINE, and the proxy then sends the pipeline's commands separately.
    """
    rest: tuple[Raw, ...] = ()
    """
    The arguments of a large request, split into lists that the server decodes one at a time. If
    this is used, ``command`` holds only the command's name.
    """


class Await(ProxyMessage):
    """
    Waits until a blocking *command* might succeed, but does not run it.

    The result is True when the proxy should submit the command, or None when the time is up.
    """

    number: int
    ticket: int
    """
    A number that identifies the waiting client. If its command finds nothing, the client waits
    again under the same ticket, and so keeps its place in the queue.
    """
    command: NonEmptyCommand
    seconds: Annotated[float, Meta(ge=0, le=1e19)]
    """The timeout; 0 means that there is none."""
    is_current: bool = False
    """
    Whether the proxy has already read the keys and found nothing. If so, the server need not read
    them again before it waits.
    """


class Listen(ProxyMessage):
    """
    Asks for the Pub/Sub messages that the proxy's clients have subscribed to.

    The proxy reports these subscriptions separately, in :class:`Audiences`. The answer holds the
    number of a log entry, and all matching messages that were published up to that entry. If the
    server has already discarded some of them, the answer is MESSAGES_DISCARDED. This call replaces
    any earlier Listen.
    """

    number: int
    after: int | None
    """The number of the log entry after which messages are wanted; None means from now on."""
    waits: bool
    """Whether the server should wait a moment for messages, if it has none yet."""


class Question(ProxyMessage):
    """
    A Redis *request*, such as INFO, that one server can answer.

    The result is the encoded reply.
    """

    number: int
    request: Annotated[list[bytes], Meta(min_length=1, max_length=16 * 1024)]
    resp: int
    """The version of the Redis protocol for the reply."""


class Sources(ProxyMessage):
    """Asks for the source code of the scripts with these *digests*. The server may lack some."""

    number: int
    digests: list[str]


class Changed(ProxyMessage):
    """
    Asks whether a watched key may have been written since its WATCH.

    The proxy sends this call before it submits a transaction. The answer includes the number of the
    last log entry that the check covers.
    """

    number: int
    watched_at: dict[str, int]
    """For each key, the number of the newest log entry at the time of its WATCH."""


class Answer(ProxyMessage):
    """The outcome of the call with this *number*."""

    number: int
    link: int | None
    """
    The number of the newest log entry that the result reflects; None if the call was refused, or if
    its outcome is unknown.
    """
    content: _Result
    """The result; or, if ``link`` is None, the reason why there is no result."""
    is_unknown: bool = False
    code: Code | None = None

    @classmethod
    def from_outcome(cls, number: int, outcome: Outcome) -> Self:
        """Return the answer that carries *outcome*."""
        if isinstance(outcome, Chosen):
            return cls(number, outcome.link, outcome.result)
        return cls(number, None, outcome.reason, isinstance(outcome, Unknown), outcome.code)

    def outcome(self) -> Outcome:
        """Return the outcome that this answer carries."""
        if self.link is not None:
            return Chosen(link=self.link, result=self.content)
        outcome_type = Unknown if self.is_unknown else Refused
        return outcome_type(reason=self.content, code=self.code)

    def encode_chunks(self) -> Iterator[bytes]:
        """Yield this answer's MessagePack encoding in chunks. Use this for a large result."""
        encoded = msgpack.encode(structs.replace(self, content=Raw(_RESULT_PLACEHOLDER)))
        before, _, after = encoded.rpartition(_RESULT_PLACEHOLDER)
        yield before
        yield from _result_chunks(self.content)
        yield after


def _result_chunks(result: Result) -> Iterator[bytes]:
    if type(result) is not tuple or resp.fits_one_chunk(result):
        yield msgpack.encode(result)
    else:
        yield _ARRAY32_MARKER + len(result).to_bytes(4)
        for group in resp.group_items(result):
            if len(group) == 1:
                yield from _result_chunks(group[0])
            else:
                yield b"".join(map(msgpack.encode, group))


# ------------------------------------------------------------------------------------ notifications


class Leave(ProxyMessage):
    """Tells the server that the client with this *ticket* has stopped waiting."""

    ticket: int


class Audiences(ProxyMessage):
    """Reports how many of the proxy's clients subscribe to each channel or pattern in *counts*."""

    counts: list[tuple[SubscriptionKind, str, Count]]


_Printable: TypeAlias = Annotated[str, Meta(pattern=r"\A[!-~]{0,1024}\Z")]


class Named(ProxyMessage):
    """
    Tells the server the *name* of one of the proxy's clients, for CLIENT LIST.

    An empty name removes the client from that list.
    """

    proxy: _Printable
    client: int
    name: _Printable
    address: _Printable


MessageToServer: TypeAlias = (
    Ping | Submit | Await | Listen | Question | Sources | Changed | Leave | Audiences | Named
)
