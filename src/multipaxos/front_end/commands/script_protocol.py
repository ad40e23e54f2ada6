"""
Defines requests to run Lua scripts, their results, and the limits on scripts.

A request consists of steps, each a script or a command. The result has their replies. Requests and
results are both sent as tuples of strings.

A request runs at only one server, usually the master: the server that proposes the next entry of
the replicated log. In that entry, it replaces the request by the scripts' writes and the result, so
that no other server has to run the scripts.
"""

from collections.abc import Container, Iterable, Iterator, Sequence
from enum import Enum
from typing import Any, NamedTuple, Self, TypeAlias

from msgspec import Raw, Struct, json, msgpack, structs

from multipaxos.front_end.commands.resp import RESULT_LOST_ERROR
from multipaxos.front_end.rights import Rights
from multipaxos.machines.chunking import CHUNK_CHARACTERS
from multipaxos.machines.internal_errors import INTERNAL_ERROR_TEXT
from multipaxos.machines.keyspace.cost import REQUEST_COST_MAX
from multipaxos.machines.keyspace.databases import append_database, qualify_key, split_qualified_key
from multipaxos.machines.pipelines import (
    SCRIPT,
    LargeRequest,
    WatchCondition,
    measure_if_large,
    parse_watch,
)
from multipaxos.machines.state_machine import Command
from multipaxos.machines.texts import ascii_or_base64, bytes_of, text_of, value_from_bytes

SECONDS_MAX = 2
"""
How long a script may compute without its commands, so that an endless loop is stopped soon.

Each Redis command that the script calls raises this limit by far more than that command takes.
"""
SECONDS_WITH_COMMANDS_MAX = 60
"""The limit on a script's processor time, however many commands it calls."""
WAIT_SECONDS_MAX = 300
"""How long a server waits for a script, including retries, even if its thread keeps running."""
COMMANDS_MAX = 500_000
MEMORY_BYTES_MAX = 256 * 2**20
"""
The limit on Lua's memory, including its garbage. The same limit applies to the data that a script
adds to the store.
"""
DATA_BYTES_MAX = 64 * 2**20
"""
The limit on the combined size of a script's writes and its reply. Both must fit into a single entry
of the replicated log.
"""
REPLY_CHUNK_BYTES = 2**20
"""
The most bytes of a reply that go into one string of a result. A longer reply is split over several
strings, because the server cannot pause for other work in the middle of encoding one string.
"""
CONTINUATION_MARKER = ""
"""
The marker between two chunks of a long reply that was split over several strings of a result.

The marker is the empty string. It cannot be mistaken for a reply, because no reply is empty. Nor is
it lost when the servers store a result to answer retries, because they drop only the long strings.
"""

UNKNOWN_DIGEST = ""
"""
A placeholder that replaces a script's digest if the script's source is not in any cache. A call
with this digest gets the error NOSCRIPT.
"""


class AbortReason(Enum):
    """Why a script request was aborted. An aborted request has no effect."""

    TIME = (
        f"the script ran for more than {SECONDS_MAX} seconds, or for more than "
        f"{SECONDS_WITH_COMMANDS_MAX} with its commands, or for {WAIT_SECONDS_MAX} by the clock"
    )
    COMMANDS = f"the script calls more than {COMMANDS_MAX} commands"
    MEMORY = f"the script needs more than {MEMORY_BYTES_MAX // 2**20} MiB of memory"
    DATA = f"the script writes and returns more than {DATA_BYTES_MAX // 2**20} MiB"
    WORK = (
        "the script's writes would take each server more than about "
        f"{REQUEST_COST_MAX // 10**9} s, while all other writes wait"  # Costs are in nanoseconds.
    )
    COMMAND = "a value exceeds limits.value_bytes_max, or a command of the script is too large"
    CONTESTED = "other clients kept changing the script's keys while it ran"
    INTERRUPTED = "the master kept changing while the script ran: do it in smaller parts"
    SERVER_MEMORY = "the server's memory has no room for a larger state"
    THREADS = "the server has no thread left for the script"
    FAULT = INTERNAL_ERROR_TEXT
    NO_LUA = "a server cannot load Lua, and its log says why"
    COALESCED = "the script must run by itself"
    SOURCE = "the server that was to run the script does not have it"

    @property
    def refusal(self) -> str:
        """The reason that the client is given."""
        return f"{self.value}; nothing was written"

    def to_result(self) -> "ScriptResult":
        """Return the result of a request that was aborted for this reason."""
        return ScriptResult(None, [], self.refusal)


class TaggedStruct(Struct, array_like=True, tag=True):
    """The base class of requests and steps. Each is sent as a list that begins with its tag."""


class ScriptCall(TaggedStruct, tag="Call"):
    """Run the script with this *digest*. The first *key_count* of its *arguments* are keys."""

    digest: str
    key_count: int
    arguments: list[bytes]
    is_read_only: bool = False
    database: int = 0

    def stored_keys(self) -> list[str]:
        """Return the call's keys in their stored form, which has a prefix for the database."""
        keys = self.arguments[: self.key_count]
        return [qualify_key(self.database, text_of(key)) for key in keys]


class Compile(TaggedStruct):
    """Check the syntax of the script with this *digest*, and reply with the digest."""

    digest: str


class Apply(TaggedStruct):
    """Apply a *command* that is in the same transaction as a script."""

    command: Command


ScriptStep: TypeAlias = ScriptCall | Compile | Apply


class ScriptRequest(TaggedStruct, tag="Task"):
    """Scripts and commands that run atomically, one after the other."""

    steps: list[ScriptStep]
    conditions: list[Command]
    """What must hold for the request to run, such as that no watched key was written."""
    resp: int
    """The version of the Redis protocol for the replies."""
    rights: Rights | None = None
    """The access rights for the commands that the scripts call. None allows everything."""
    is_audited: bool = False
    """
    Whether the result must list all writes, for the audit log. Otherwise it lists only the writes
    that clear a database.
    """
    sources: dict[str, bytes] = {}
    """
    The source code of the scripts, by digest. It is included if the server that runs the request
    might not have it.
    """
    channels: dict[str, int] = {}
    """The number of subscribers of each channel. A PUBLISH within a script returns this number."""
    patterns: dict[str, int] = {}
    """
    The number of subscribers of each pattern. The count that PUBLISH returns within a script
    includes the subscribers of every pattern that matches the channel.
    """
    shard_channels: dict[str, int] = {}
    """The number of subscribers of each shard channel. SPUBLISH in a script returns this number."""
    is_coalesced: bool = False
    """
    Whether the request combines the scripts of several clients. If one of those scripts cannot run
    together with others, the request is aborted, and each script is submitted again by itself.
    """

    def digests(self) -> list[str]:
        """Return the digests of its scripts, each once."""
        digests = {step.digest for step in self.steps if not isinstance(step, Apply)}
        return sorted(digests - {UNKNOWN_DIGEST})

    def watch(self) -> WatchCondition | None:
        """Return the keys that the client watches with WATCH; None if there are none."""
        return parse_watch(self.conditions[0]) if self.conditions else None

    def has_missing_source(self, sources: Container[str]) -> bool:
        """Return whether the request has a script whose digest is not among *sources*."""
        return not all(map(sources.__contains__, self.digests()))

    def keys(self) -> Iterator[str]:
        """Yield the keys that are passed to the scripts."""
        for step in self.steps:
            if isinstance(step, ScriptCall):
                yield from step.stored_keys()


_REQUEST_DECODER = msgpack.Decoder(ScriptRequest)
_AUDIT_DECODER = json.Decoder(list[Command])
_STEPS_DECODER = msgpack.Decoder(list[ScriptStep])


def encode_script_request(script_request: ScriptRequest) -> Command:
    """
    Encode *script_request* as a command that can be submitted to the cluster.

    Like any other command, it can safely be submitted again with the same request id.
    """
    return SCRIPT, value_from_bytes(msgpack.encode(script_request))


def encode_large_script_request(script_request: ScriptRequest) -> Command:
    """
    Encode a large *script_request* as a command. This is meant to run in a worker thread.

    The steps are encoded in small groups, so that other threads can run between two groups. Each
    group becomes one argument of the command.
    """
    without_steps = structs.replace(script_request, steps=[])
    arguments = list(encode_script_request(without_steps))
    steps: list[Raw] = []
    size = 0
    for count, step in enumerate(script_request.steps, 1):
        steps.append(Raw(msgpack.encode(step)))
        size += len(steps[-1])
        if size > CHUNK_CHARACTERS or count == len(script_request.steps):
            arguments.append(value_from_bytes(msgpack.encode(steps)))
            steps = []
            size = 0
    request = measure_if_large(tuple(arguments))  # A LargeRequest caches its size.
    if type(request) is LargeRequest:
        # Cache a copy, so that this process need not decode the request again.
        request.cached(ScriptRequest, lambda _: structs.replace(script_request))
    return request


def decode_script_request(request: Command) -> ScriptRequest:
    """Reverse :func:`encode_script_request` or :func:`encode_large_script_request`."""
    if type(request) is LargeRequest:
        return request.cached(ScriptRequest, _decode)
    return _decode(request)


def _decode(request: Command) -> ScriptRequest:
    script_request = _REQUEST_DECODER.decode(bytes_of(request[1]))
    for argument in request[2:]:
        script_request.steps += _STEPS_DECODER.decode(bytes_of(argument))
    return script_request


def audit_entries(name: str, stored_keys: Iterable[str], database: int) -> list[Command]:
    """
    Return the audit log's entries for a write command: one for each database that it changes.

    An entry has the command's *name* and keys, but no values. Unless the database is 0, the entry
    ends with a marker that identifies the database.

    Each of *stored_keys* has a prefix that identifies its database. If there are no keys, a single
    entry is returned, for *database*.
    """
    keys_by_database: dict[int, list[str]] = {}
    for number, key in map(split_qualified_key, stored_keys):
        keys_by_database.setdefault(number, []).append(key)
    if not keys_by_database:
        keys_by_database[database] = []
    return [append_database((name, *keys), number) for number, keys in keys_by_database.items()]


class ScriptResult(NamedTuple):
    """The replies and the writes of a script request, or the reason why it was aborted."""

    replies: list[bytes] | None
    """
    The encoded reply to each step. None if the request was aborted, or if it did not run because a
    precondition such as WATCH failed.
    """
    audited_writes: list[Command] | None
    """
    The writes for the audit log, as :func:`audit_entries` returns them. None if the list is lost.
    That happens when this result answers a retry and the list was too long for the servers to keep.
    """
    refusal: str = ""
    """Why the request was aborted; empty if it was not."""

    def to_strings(self) -> Command:
        """Encode the result as a tuple of strings, which :meth:`parse` decodes."""
        audit_json = json.encode(self.audited_writes).decode() if self.audited_writes else ""
        strings = [self.refusal, audit_json]
        for reply in self.replies or ():
            if len(reply) <= REPLY_CHUNK_BYTES:
                strings.append(value_from_bytes(reply))
            else:
                strings += _split_reply(reply)
        return tuple(strings)

    @classmethod
    def parse(cls, strings: Sequence[Any]) -> Self:
        """
        Decode a result from the *strings* in which it was sent.

        If the result answers a retry, its long strings may be missing, because the servers keep
        only the short ones for retries.
        """
        refusal, audit_json, *rest = strings
        replies = [
            bytes_of(string) if isinstance(string, str) else RESULT_LOST_ERROR for string in rest
        ]
        if CONTINUATION_MARKER in rest:
            replies = _join_replies(replies)
        audited_writes = None
        if isinstance(audit_json, str):
            audited_writes = _AUDIT_DECODER.decode(audit_json or "[]")
        return cls(replies or None, audited_writes, refusal)


def _split_reply(reply: bytes) -> Iterator[str]:
    for start in range(0, len(reply), REPLY_CHUNK_BYTES):
        if start:
            yield CONTINUATION_MARKER
        yield ascii_or_base64(reply[start : start + REPLY_CHUNK_BYTES])


def _join_replies(chunks: list[bytes]) -> list[bytes]:
    replies: list[list[bytes]] = []
    remaining = iter(chunks)
    for chunk in remaining:
        if chunk:
            replies.append([chunk])
        else:
            replies[-1].append(next(remaining))
    return [
        RESULT_LOST_ERROR if RESULT_LOST_ERROR in reply else b"".join(reply) for reply in replies
    ]
