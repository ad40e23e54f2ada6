"""
The interface of state machines, to which the servers apply the commands of their log.

``apply(state, command) -> (state, result)`` is a pure function, so that equal chains give equal
states on every server. (Schneider, Implementing Fault-Tolerant Services Using the State Machine
Approach, 1990)

The built-in machines, which implement Redis' commands, have numbered versions: see
:mod:`multipaxos.machines.version_gates`.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain, repeat
from typing import Any, ClassVar, TypeAlias
from zlib import crc32

from typing_extensions import override

from multipaxos.machines.chunking import CHUNK_ITEMS, chunks_of
from multipaxos.machines.maps import Map
from multipaxos.machines.packed_text import PackedText, StoredText, unpack
from multipaxos.machines.version_gates import SinceVersion

Command: TypeAlias = tuple[str, ...]
"""A name in upper case, then its arguments: ``("SET", "hello")``."""

State: TypeAlias = Any
"""
A state machine's data, which is immutable and comparable.

It consists of None, booleans, numbers, strings, tuples, and :class:`multipaxos.Map` with string
keys.
"""

Change: TypeAlias = tuple[str | None, State]
"""A key (None if the machine has no keys) and its new value (None if it was deleted)."""

KeyExpiry: TypeAlias = tuple[int | str, str]
"""
An expiry time and the key that expires then.

If the key expires together with another key, the name of that other key replaces the time: see
:meth:`StateMachine.ends`.
"""

_Repr: TypeAlias = Callable[[object], str]
"""A function that turns a part of a state into text: ``repr`` or ``ascii``."""


@dataclass(frozen=True, slots=True)
class Failure:
    """The result of a command that failed: *text* begins with a Redis error code."""

    text: str


Result: TypeAlias = bool | int | str | Failure | tuple["Result", ...] | None
"""
A command's result. True: it was done. False: its condition did not hold. None: there is no value.
"""


NEEDS_BUILT_IN = "needs the built-in state machine"
"""Part of the error for a built-in command that a user's machine lacks."""

EXPIRED = "EXPIRED"
"""The command that removes the named keys if they have expired."""

MISSING_KEY_MARKER = "\1"
"""Stands for the value of a missing key when the state's checksum is computed."""

DIGEST_CHARACTERS_MAX = 512
"""
The maximum length, in characters, of a value that goes into the state's checksum in full.

For a longer value, a built-in machine uses only its length and this many of its characters: half
from its beginning, and half from its end.
"""

SUMMARY_KEYS_MAX = 100
"""By default, the summary of a state with more keys than this only counts them."""

RESULT_DEPTH_MAX = 16
"""The maximum nesting of lists in a result."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CommandForm:
    """
    The syntax of a command, and which of its arguments are keys.

    Arguments count from 0, not from 1 as in Redis' command table. A command that names keys touches
    only those.
    """

    usage: str
    """Its name and arguments as a manual shows them: ``CAS key [expected] new``."""
    arguments_min: int = 0
    """The minimum number of its arguments."""
    arguments_max: int | None = 0
    """The maximum number of its arguments; None if there is no limit."""
    reads: bool = False
    """Whether it never changes the state."""
    first_key: int | None = None
    """The position of its first key among the arguments; None if it has no keys."""
    last_key: int = 0
    """The position of its last key. A negative one counts from the end."""
    key_step: int = 1
    """The distance from each key to the next, such as 2 for MSET."""
    returns: str = ""
    """A description of the command's result, for documentation."""
    does: str = ""
    """A description of the command's effect, for documentation."""
    tells_time: bool = False
    """Whether its result depends on the time as well as on the state."""

    def fits(self, count: int) -> bool:
        """Return whether *count* is a valid number of arguments for the command."""
        return self.arguments_min <= count and (
            self.arguments_max is None or count <= self.arguments_max
        )

    def keys(self, command: Command) -> tuple[str, ...]:
        """Return the keys in *command*, each once."""
        if self.first_key is None:
            return ()
        if self.first_key == self.last_key:
            return command[self.first_key + 1 : self.first_key + 2]
        arguments = command[1:]
        end = self.last_key + 1 if self.last_key >= 0 else len(arguments) + self.last_key + 1
        return tuple(dict.fromkeys(arguments[self.first_key : end : self.key_step]))


class CommandFailedError(Exception):
    """
    Raised when a command is invalid or cannot be done.

    The command has changed nothing, and the exception's message is its error reply.
    """


class UnknownVersionError(ValueError):
    """The replicated log needs a version of the state machine that this program does not have."""

    def __init__(self, machine: "StateMachine", version: int) -> None:
        super().__init__(
            f"the chain needs version {version} of its {machine.kind}, and this program has "
            f"version {machine.version}: start the server with a program that has both"
        )


class StateMachine(ABC):
    """
    The interface of a replicated state machine. An instance holds no state of its own.

    To write your own, subclass it, set the class attributes ``kind`` (the machine's name) and
    ``forms`` (the syntax of its commands), and implement :meth:`initial` and :meth:`apply`. Every
    server of a cluster must run the same state machine.

    >>> class Counter(StateMachine):
    ...     kind = "counter"
    ...     forms = {"ADD": CommandForm(usage="ADD"), "GET": CommandForm(usage="GET", reads=True)}
    ...
    ...     def initial(self):
    ...         return 0
    ...
    ...     def apply(self, state, command):
    ...         return (state + 1, state + 1) if command == ("ADD",) else (state, state)
    >>> Counter().apply(41, ("ADD",))
    (42, 42)
    >>> Counter().refusal(("ADD", "2"))
    "ERR wrong number of arguments for 'add' command"
    """

    kind: ClassVar[str]
    """
    The machine's name.

    The first entry of the log records it, and a cluster can never switch to another kind.
    """

    forms: ClassVar[Mapping[str, CommandForm]]
    """The syntax of each command, by its name in upper case."""

    examples: ClassVar[Sequence[Command]] = ()
    """Valid commands for simulation tests, which cannot guess arguments such as dates."""

    is_keyed: ClassVar[bool] = False
    """
    Whether the state is a Map from keys to values, and the keys that a command changes are known.

    If so, the storage saves only the entries that changed, not the whole state. In a machine that
    you write yourself, a command may then change only the keys that it names. Only the built-in
    machines may have commands that clear whole databases, such as FLUSHDB.
    """

    keeps_time: ClassVar[bool] = False
    """Whether the effect of a command may depend on the time: see :meth:`at`."""

    version: ClassVar[int] = 1
    """
    The machine's version number. Increase it whenever a command's effect or result changes.

    A setting in the replicated log says which version applies. So all servers switch at the same
    log entry, and a server that is upgraded early behaves as before until then.
    """

    earlier: "ClassVar[type[StateMachine] | None]" = None
    """
    The class that implements the previous version of this machine.

    Servers need that class until the cluster has switched to the present version.
    """

    is_built_in: ClassVar[bool] = False
    """
    Whether this machine comes with multipaxos, rather than being written by a user.

    All servers of one release have the same versions of a built-in machine. That matters when
    upgrading from the first release, whose log did not record the cluster's members. With a
    built-in machine, the log entry that first records the members can also switch the cluster to
    the machine's newest version.
    """

    @override
    def __init_subclass__(cls) -> None:
        """Make a user's subclass of a built-in machine count its own versions from 1."""
        super().__init_subclass__()
        if cls.is_built_in and "version" not in vars(cls):
            cls.version = 1
            cls.earlier = None
            cls.is_built_in = False

    @abstractmethod
    def initial(self) -> State:
        """Return the state before any command has been applied."""

    def upgraded(self, state: State) -> State:
        """
        Convert *state* from the previous version to this one.

        Returns it unchanged by default.
        """
        return state

    def upgraded_from(self, version: int, state: State) -> State:
        """
        Convert *state* from an earlier *version* to this one.

        By default, this calls :meth:`upgraded` of each later version in turn.
        """
        for later in range(version + 1, self.version + 1):
            state = self.of_version(later).upgraded(state)
        return state

    def of_version(self, version: int) -> "StateMachine":
        """Return the machine in the given *version*. Raises UnknownVersionError."""
        if version == self.version:
            return self
        if self.earlier is None or version > self.version:
            raise UnknownVersionError(self, version)
        return self.earlier().of_version(version)

    def at(self, time: int) -> "StateMachine":  # noqa: ARG002 - for subclasses
        """
        Return a machine that treats *time*, in microseconds, as the current time.

        The time comes from the replicated log, in which each entry records how much time has passed
        since the previous entry. So this clock is the same on all servers, never goes back, and
        stops while the cluster is down. By default, this method returns ``self``.
        """
        return self

    def ends(
        self,
        state: State,  # noqa: ARG002 - for subclasses
        keys: Iterable[str] | None = None,  # noqa: ARG002 - the same
    ) -> Sequence[KeyExpiry]:
        """
        Return a pair (expiry time, key) for each key that has an expiry.

        If *keys* is given, consider only those keys. If a key expires together with a second key,
        its pair has the second key's name in place of the time. The server then calls this method
        again once the second key is gone.
        """
        return ()

    def dated(self, command: Command, wall_milliseconds: int) -> Command:  # noqa: ARG002 - for subclasses
        """
        Return *command*, with the current Unix time added if the command depends on it.

        The server that receives the command calls this before replicating it, and passes its own
        time as *wall_milliseconds*. So the other servers never need to consult their own clocks.
        """
        return command

    @abstractmethod
    def apply(self, state: State, command: Command) -> tuple[State, Result]:
        """
        Return the state after *command*, and the command's result. *state* is not changed.

        The outcome must depend only on *state* and *command*. It must not depend on a clock, random
        numbers, files, or the iteration order of a set. Return a result, which may be a Failure,
        for every command that :meth:`refusal` accepts.
        """

    def apply_all(
        self, state: State, commands: Iterable[Command]
    ) -> tuple[State, tuple[Result, ...]]:
        """
        Apply *commands* in order; return the final state and the commands' results.

        An invalid command changes nothing and gets an error result, as in :func:`apply_safely`. A
        machine may override this method for speed.
        """
        results = []
        for command in commands:
            state, result = apply_safely(self, state, command)
            results.append(result)
        return state, tuple(results)

    def refusal(self, command: Command) -> str | None:
        """
        Return the Redis error text for *command* if its syntax is wrong, or else None.

        The server calls this before replicating a command, to keep invalid commands out of the log.
        """
        name, *arguments = command
        form = self.forms.get(name)
        if form is None:
            return f"ERR unknown command '{name}'"
        if not form.fits(len(arguments)):
            return f"ERR wrong number of arguments for '{name.lower()}' command"
        return None

    def bounded(self, command: Command, bytes_max: int) -> Command:  # noqa: ARG002 - for subclasses
        """
        Return *command* with a size limit added, if the command needs one.

        *bytes_max* is the maximum size of a value. By default, *command* is returned unchanged,
        because the server has already checked the size of its arguments. If a command can build a
        longer value, as APPEND does, override this method to add the limit as an argument.

        The server calls this once, before replicating the command. The limit is thus replicated
        too, so all servers apply the same limit however they are configured.
        """
        return command

    def is_read(self, command: Command) -> bool:
        """Return whether *command* is read-only."""
        form = self.forms.get(command[0])
        return form is not None and form.reads

    def can_wait(self, state: State, command: Command) -> bool:  # noqa: ARG002 - for subclasses
        """
        Return whether *command* can be delayed because its client must wait for another client.

        An example is a request for a lock that is held in *state*: the client must wait for the
        holder to release the lock. The master delays such a command by a few milliseconds,
        so that it can share a log entry with the other client's write. False by default.
        """
        return False

    def keys(self, command: Command) -> tuple[str, ...]:
        """Return the keys that *command* names, each once."""
        form = self.forms.get(command[0])
        return () if form is None else form.keys(command)

    def keys_of_all(self, commands: Iterable[Command]) -> tuple[str, ...] | None:
        """
        Return the keys that *commands* name, each once. A machine may override it for speed.

        Return None if one of them may change keys that it does not name, as FLUSHDB does.
        """
        return tuple(dict.fromkeys(chain.from_iterable(map(self.keys, commands))))

    def steps(self, command: Command) -> tuple[Command, ...]:
        """
        Split *command* into parts, so that the changes of each part can be reported separately.

        The reports go to clients that follow the state's changes. By default, the whole command is
        a single part.
        """
        return (command,)

    def changes(self, before: State, after: State, command: Command) -> tuple[Change, ...]:
        """
        Return the changes that *command* made, given the states *before* and *after* it.

        They are reported to clients that follow the state's changes. By default, any difference is
        reported as one change, with None as the key and the whole new state as the value.
        """
        del command
        return () if before == after else ((None, after),)

    def summary(self, state: State) -> str | None:
        """Return a short description of *state* for people; None if there is nothing."""
        if isinstance(state, Map) and len(state) > SUMMARY_KEYS_MAX:
            return f"{len(state)} keys"
        return None if state is None else str(state)


def apply_safely(machine: StateMachine, state: State, command: Command) -> tuple[State, Result]:
    """
    Apply a *command* from the replicated log, even if it is invalid.

    A server of another version may have logged a command that is invalid here. Such a command
    changes nothing and returns an error. It must not raise an exception: a log entry is permanent,
    so a server that crashed on it could never get past it.
    """
    error_text = machine.refusal(command)
    if error_text is not None:
        return state, Failure(error_text)
    return machine.apply(state, command)


def changes_of(
    commands: Iterable[Command], before: State, machine: StateMachine, final_state: State = None
) -> tuple[Change, ...]:
    """
    Return the changes that *commands* make when applied in order to the state *before*.

    To find them, this applies the commands again. If the caller knows the final state, it passes
    that as *final_state*, which saves applying the last command.
    """
    changes: list[Change] = []
    steps = [*chain.from_iterable(map(machine.steps, commands))]
    for index, command in enumerate(steps, 1):
        is_known = index == len(steps) and final_state is not None
        after = final_state if is_known else apply_safely(machine, before, command)[0]
        changes += machine.changes(before, after, command)
        before = after
    return tuple(changes)


def digest_after(
    digest: int, state: State, named_keys: tuple[str, ...] | None, machine: StateMachine
) -> int:
    """
    Return the running checksum *digest*, updated after a log entry has been applied.

    Servers compare these checksums to detect that their states differ. Each checksum covers the
    previous one, so states that differed once have different checksums from then on.

    *state* is the new state. *named_keys* lists the keys that the entry's commands name, and only
    those keys and their values are added to the checksum. If *named_keys* is None, or if the
    machine has no keys, the whole state is added.
    """
    if not machine.is_keyed or not (type(state) is Map or isinstance(state, Mapping)):
        text = _canonical_text(state, _repr_function(machine))
        return crc32(text.encode(errors="surrogatepass"), digest)
    keys = tuple(sorted(state)) if named_keys is None else named_keys
    items: Any = map(state.get, keys, repeat(MISSING_KEY_MARKER))
    if (
        machine.is_built_in
        and machine.version >= SinceVersion.ASCII_CHECKSUMS
        and len(keys) <= CHUNK_ITEMS
    ):
        text = "\0".join((*keys, *map(_digest_input, items)))
    elif machine.is_built_in and machine.version >= SinceVersion.TRUNCATED_CHECKSUMS:
        return _digest_in_chunks(digest, state, keys, _repr_function(machine))
    elif all(map(isinstance, items := tuple(map(unpack, items)), repeat(str))):
        text = "\0".join((*keys, *items))
    else:
        text = "\2".join((*keys, *map(_canonical_text, items, repeat(repr))))
    return crc32(text.encode(errors="surrogatepass"), digest)


def _repr_function(machine: StateMachine) -> _Repr:
    """
    Return the function that turns values into text for the checksum of *machine*.

    The built-in machines use ascii() from version 8 on, because the characters that repr() escapes
    depend on the Unicode tables of the server's Python.
    """
    uses_ascii = machine.is_built_in and machine.version >= SinceVersion.ASCII_CHECKSUMS
    return ascii if uses_ascii else repr


def _digest_in_chunks(
    digest: int, state: Mapping[str, State], keys: Sequence[str], to_repr: _Repr
) -> int:
    """
    Add *keys* and then their entries to the checksum *digest*, a few at a time.

    The result is the same as if all had been joined into one string.
    """
    entries = (
        [_digest_input(state.get(key, MISSING_KEY_MARKER), to_repr) for key in chunk]
        for chunk in chunks_of(keys)
    )
    for index, chunk in enumerate(chain(chunks_of(keys), entries)):
        separator = "\0" if index else ""
        text = separator + "\0".join(chunk)
        digest = crc32(text.encode(errors="surrogatepass"), digest)
    return digest


def _digest_input(entry: State, to_repr: _Repr = ascii) -> str:
    """
    Return the text that stands for *entry* in the checksum.

    The middle of a long value is left out to save time: even a short command may name many keys
    with long values.
    """
    if type(entry) is str and len(entry) <= DIGEST_CHARACTERS_MAX:
        return entry
    if type(entry) is tuple:
        value = entry[0]
        expiry = to_repr(entry[1:])
    elif type(entry) is PackedText and len(entry) <= DIGEST_CHARACTERS_MAX:
        return entry.utf8.decode()
    else:
        value = entry
        expiry = ""
    text = value if isinstance(value, StoredText) else to_repr(value)
    half = DIGEST_CHARACTERS_MAX // 2
    return f"{text[:half]}{text[-half:]}{len(text)}{expiry}"


def _canonical_text(state: State, to_repr: _Repr) -> str:
    """Return *state* as text that is the same in every process, whatever the order of a Map."""
    match state:
        case tuple():
            return f"({','.join(map(_canonical_text, state, repeat(to_repr)))})"
        case Map():
            pairs = (
                f"{to_repr(key)}:{_canonical_text(state[key], to_repr)}" for key in sorted(state)
            )
            return f"{{{','.join(pairs)}}}"
        case _:
            return to_repr(state)
