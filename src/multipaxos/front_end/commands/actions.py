"""
A connection's state, and the actions that a connection can perform.

Each request of a client is turned into an *action*: an object that says what the connection must
do.

The *state machine* (or *machine*) is the code with which every server applies commands to the data.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple, TypeAlias

from immutables import Map

from multipaxos.chain.links import RequestID
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.request_reader import Limits, limits_for
from multipaxos.front_end.commands.resp import Encoding
from multipaxos.front_end.commands.script_tasks import Compile, ScriptCall
from multipaxos.front_end.logins import ANYBODY, Login
from multipaxos.front_end.rights import NO_RIGHTS
from multipaxos.machines.commands.waits import BLOCKING
from multipaxos.machines.declaring.declarations import Commands
from multipaxos.machines.declaring.reply_shapes import PLAIN, Shape
from multipaxos.machines.declaring.syntax import VALUES
from multipaxos.machines.keyed import COMMANDS, declared_in
from multipaxos.machines.pipelines import is_bounded
from multipaxos.machines.state_machine import Command, StateMachine
from multipaxos.system.memory import memory_bytes


class ConnectionState(NamedTuple):
    """The immutable state of a client's connection. Variables of this type are named *caller*."""

    number: int = 0
    """The client's id. Connections are counted from 1 since the process started."""
    peer: str = ""
    """The client's address."""
    own: str = ""
    """The address that the client has connected to."""
    login: Login = ANYBODY
    first_login: Login = ANYBODY
    """The login that the client had before any AUTH. RESET returns to it."""
    encoding: Encoding = Encoding()
    queued: "Queued | None" = None
    """The actions that wait for EXEC; None outside a transaction."""
    is_aborted: bool = False
    """Whether an invalid command has aborted the transaction, so that EXEC will do nothing."""
    at_exec: "ConnectionState | None" = None
    """
    The state that the connection will have after EXEC. It is None unless a queued command, such as
    SELECT or HELLO, changes the connection's state.
    """
    watched: Map[str, int] = Map()
    """
    Maps each watched key to the number of the replicated log's newest entry at the time of the
    WATCH. The keys are in their stored form, which includes the database.
    """
    conditions: tuple[Command, ...] = ()
    """
    The conditions that must hold at EXEC for the transaction to run. For example, a watched key
    must not have expired since its WATCH.
    """
    transaction_bytes: int = 0
    """About how much memory the watched keys and the queued actions take."""
    overhead_bytes: int = 0
    """
    The memory that the queued commands take beyond their size as JSON. It is included in
    *transaction_bytes*, but does not count towards the size limit of a transaction.
    """
    channels: int = 0
    """
    The number of channels that the client subscribes to. The next two fields count its patterns and
    its shard channels.
    """
    patterns: int = 0
    shard_channels: int = 0
    name: str = ""
    library_name: str = ""
    library_version: str = ""
    is_packed: bool = False
    """Whether the client can read binary values in base64 within JSON replies."""
    wants_codes: bool = False
    """Whether the client has asked for a machine-readable code in each refusal."""
    database: int = 0

    @property
    def is_trusted(self) -> bool:
        """Whether the client has logged in, or needs no login."""
        return self.login.rights is not NO_RIGHTS

    @property
    def is_revoked(self) -> bool:
        """Whether the connection must end, because its user has lost a password or a right."""
        return self.login.is_revoked or self.first_login.is_revoked

    @property
    def subscriptions(self) -> int:
        """The number of channels and patterns."""
        return self.channels + self.patterns + self.shard_channels

    @property
    def is_only_listening(self) -> bool:
        """Whether the client has subscriptions and uses RESP2, so most commands are forbidden."""
        is_listening = bool(self.channels or self.patterns or self.shard_channels)
        return is_listening and self.encoding.version < resp.NEWER_VERSION

    def without_transaction(self) -> "ConnectionState":
        """Return the state after EXEC or DISCARD: nothing is queued, and nothing watched."""
        return self._replace(
            queued=None,
            is_aborted=False,
            at_exec=None,
            watched=Map(),
            conditions=(),
            transaction_bytes=0,
            overhead_bytes=0,
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class CommandRules:
    """The state machine and the limits that are used to interpret every client's requests."""

    machine: StateMachine
    value_bytes_max: int
    """The size limit of each argument of a command of the state machine."""
    connections_max: int = 0
    refused: Mapping[str, str] = field(default_factory=dict)
    """The error for each command of the state machine that no client may send."""
    names: Mapping[bytes, tuple[str, int, bool, bool]] = field(init=False, repr=False)
    """
    The table in which the fast path, :func:`plain_command`, looks up a command's name. Each name is
    listed in upper case and in lower case.

    Each value has four items:

    - The name in upper case.
    - The number of words in the command's simplest form, such as 3 for ``SET key value``. A request
      of that length needs no parsing. The number is 0 if the command always needs parsing.
    - Whether a value follows the key.
    - Whether the command only reads.
    """
    shaped: Commands = field(init=False, repr=False)
    """The commands whose replies need a special encoding, such as a map or a double in RESP3."""
    blocking: frozenset[str] = field(init=False, repr=False)
    """The names of the commands that may wait, such as BLPOP."""
    limits: Limits = field(init=False, repr=False)
    """The limits on the size of a request from a client that has logged in."""

    def __post_init__(self) -> None:
        """Build the lookup tables from the commands of the state machine."""
        object.__setattr__(self, "limits", limits_for(self.value_bytes_max, memory_bytes()))
        declared = COMMANDS if self.machine.is_built_in else {}
        plain = {
            name: (one.plain_words, one.syntax.needed[-1] in VALUES and is_bounded(self.machine))
            for name, one in declared.items()
            if one.plain_words and not one.syntax.supplied
        }
        ours = declared_in(self.machine)
        drawn = {name for name, one in ours.items() if one.syntax.draws}
        blocking = frozenset(ours.keys() & BLOCKING)
        object.__setattr__(self, "blocking", blocking)
        cases = {
            written.encode(): (name, *plain.get(name, (0, False)), self.machine.is_read((name,)))
            for name in self.machine.forms.keys() - drawn - blocking - self.refused.keys()
            for written in (name, name.lower())
        }
        object.__setattr__(self, "names", cases)
        shaped = {name: one for name, one in ours.items() if one.shape_with or one.shape != PLAIN}
        object.__setattr__(self, "shaped", shaped)

    def shape_of(self, command: Command) -> Shape:
        """Return the RESP types, such as map or double, of the reply to the valid *command*."""
        declared = self.shaped.get(command[0])
        return PLAIN if declared is None else declared.shape_of(command)

    def encoding_of(self, command: Command, usual: Encoding) -> Encoding:
        """
        Return the encoding for the reply to *command*, which must be valid.

        That is the client's *usual* encoding, plus any special RESP types that this reply needs.
        """
        return usual.shaped(self.shape_of(command)) if command[0] in self.shaped else usual


@dataclass(frozen=True, slots=True, kw_only=True)
class Become:
    """Make *caller* the connection's new state, and send *reply* in the new state's encoding."""

    caller: ConnectionState
    reply: "resp.Reply | Ask"


@dataclass(frozen=True, slots=True, kw_only=True)
class LogIn:
    """Check the *password* of *user*. If it is right, log in and perform the action in ``then``."""

    user: str
    password: bytes = field(repr=False)
    then: Become


class Propose(NamedTuple):
    """Submit *command* to the cluster, and reply with its result."""

    request_id: RequestID | None
    """
    The id that the client has chosen, so that it can retry. If None, the connection assigns one.
    """
    command: Command
    encoding: Encoding | None
    """
    How to encode the result. If None, the reply holds the result as JSON, and the number of the
    replicated log's entry that the result reflects.
    """
    since: int | None = None
    """
    The number of the earliest entry of the replicated log that could hold a previous attempt with
    the same request id. The client supplies this number.
    """
    is_packed: bool = False
    """Whether a reply in JSON may have binary values in base64."""


class Block(NamedTuple):
    """Wait until the blocking command in *propose* finds something, or its time is up."""

    propose: Propose


class Evaluate(NamedTuple):
    """
    Run a script if *step* is a ScriptCall, or only load it if *step* is a Compile.

    If *source* is None, as for EVALSHA, the script is looked up by its digest.
    """

    step: ScriptCall | Compile
    source: bytes | None

    @property
    def size(self) -> int:
        """About how many bytes the request has."""
        arguments = self.step.arguments if isinstance(self.step, ScriptCall) else ()
        return len(self.source or b"") + len(arguments) + sum(map(len, arguments))

    @property
    def name(self) -> str:
        """The name of the command that the client has sent."""
        if not isinstance(self.step, ScriptCall):
            return "SCRIPT|LOAD"
        name = "EVALSHA" if self.source is None else "EVAL"
        return f"{name}_RO" if self.step.is_read_only else name


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadStale:
    """Reply with the result of *command* on this server's own state, which may be out of date."""

    command: Command


@dataclass(frozen=True, slots=True, kw_only=True)
class Watch:
    """
    Dedicate the connection to a stream of the changes in *database*, for MULTIPAXOS WATCH.

    The stream covers *key*, or if that is None, all keys that begin with *prefix*.
    """

    position: tuple[int, int]
    """
    The position after which the stream begins. It consists of the number of an entry in the
    replicated log, and an index into the changes that this entry made.
    """
    key: str | None
    prefix: str = ""
    database: int = 0
    is_of_register: bool = False
    """
    Whether the cluster runs the "register" state machine, whose commands may omit the key. Such
    commands use the empty string as their key, and the stream reports that key as null.
    """
    hides_keyless: bool = False
    """
    Whether the stream leaves out changes that are not tied to one key. It does so for a user who is
    allowed to read only some keys.
    """
    is_packed: bool = False
    """Whether the client can read binary values in base64."""


class NameKind(StrEnum):
    """
    The kind of a subscription.

    Each value is the prefix of the command that subscribes, such as "p" for ``psubscribe``.
    """

    CHANNEL = ""
    PATTERN = "p"
    SHARD = "s"


@dataclass(frozen=True, slots=True, kw_only=True)
class Subscribe:
    """Subscribe to *names* of this *kind*, or unsubscribe from them."""

    names: tuple[str, ...]
    kind: NameKind
    ends: bool
    """Whether to unsubscribe. If so, and *names* is empty, all subscriptions of this kind end."""


class Relayed(NamedTuple):
    """Serve a list of messages from a proxy. *packed* is that list, encoded in MessagePack."""

    packed: bytes


class InterpretLong(NamedTuple):
    """Turn a long *request* into an action in a background thread, and then perform that action."""

    request: list[bytes]


class Ask(NamedTuple):
    """
    Answer a command such as INFO or ROLE locally, without the cluster.

    *name* is the command's name, and *words* holds its arguments.
    """

    name: str
    words: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class WatchKeys:
    """Watch *keys* for the next transaction. Each key's name includes its database, as stored."""

    keys: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Quit:
    """Reply and close the connection."""

    reply: resp.Reply


Question: TypeAlias = resp.Reply | ReadStale | Ask
"""
An action that is answered without the cluster. If it is bytes, it is the encoded reply itself.
"""

Action: TypeAlias = (
    Question
    | Become
    | LogIn
    | Propose
    | Block
    | Evaluate
    | Subscribe
    | Watch
    | WatchKeys
    | Quit
    | Relayed
    | InterpretLong
)

Queued: TypeAlias = tuple[()] | tuple["Queued", Action]
"""Queued actions as a linked list, newest first, so that adding one takes constant time."""


class RefusedError(Exception):
    """The request is invalid; the message is the error reply."""


class ArgumentCountError(RefusedError):
    """The request has too few arguments, or too many."""
