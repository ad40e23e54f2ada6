"""The dictionary: strings by key, with Redis's string commands."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, ClassVar, Self

from immutables import Map, MapMutation
from typing_extensions import override

from multipaxos.machines.expiry import (
    EXPIRY_COMMANDS,
    FINGERPRINT,
    GETPREFIX,
    Entries,
    ExpiryCommand,
    apply_to_texts,
    due,
    expiry_fault,
    text_at,
)
from multipaxos.machines.holds import TIE, flushed
from multipaxos.machines.lines import LOCK, UNLOCK, is_plainly_valid, rings, would_wait
from multipaxos.machines.lock_scripts import EVALSHA, script_fault
from multipaxos.machines.moments import apply_dated, dated, is_dated, with_duration
from multipaxos.machines.state_machine import (
    THIRD_VERSION,
    Change,
    Command,
    CommandForm,
    End,
    Result,
    StateMachine,
    apply_safely,
)
from multipaxos.machines.strings import (
    BOUNDED,
    CLEARING,
    COMMANDS,
    OF_FIRST_VERSION,
    StringCommand,
    Texts,
    argument_fault,
    integer,
)

KEY_CHARACTERS_MAX = 4096

NEW_IN_THIRD = frozenset({"FINGERPRINT", "GETPREFIX", "LOCK", "TIE", "UNLOCK"})
"""The commands that a chain gets only once all its members run the third version."""

_TIMED: Mapping[str, ExpiryCommand] = {
    **EXPIRY_COMMANDS,
    "EVALSHA": EVALSHA,
    "FINGERPRINT": FINGERPRINT,
    "GETPREFIX": GETPREFIX,
    "LOCK": LOCK,
    "TIE": TIE,
    "UNLOCK": UNLOCK,
}
"""Commands that set or read a key's time to live."""

_PLAIN = {"SET": 3, "GET": 2, "INCR": 2, "APPEND": 4, "CAS": 4}
"""The word count, as proposed, of single-key commands whose other arguments need no checks."""


def _length_fault(keys: tuple[str, ...]) -> str | None:
    if all(map(_is_key, keys)):
        return None
    return f"ERR a key has at most {KEY_CHARACTERS_MAX} characters"


def _is_key(text: str) -> bool:
    return len(text) <= KEY_CHARACTERS_MAX


class FirstDictionary(StateMachine):
    """
    Stores strings by key.

    This is the dictionary of the first release; old chains use it until a link upgrades them.
    `Redis's documentation <https://redis.io/commands>`_ describes the commands. CAS is an
    extension: it sets *key* if it holds the expected value. To set a missing key, use SET with NX.
    APPEND takes a limit on the size of the whole value, as JSON.
    """

    kind = "dictionary"
    is_keyed = True
    commands: ClassVar[Mapping[str, StringCommand]] = OF_FIRST_VERSION
    forms: ClassVar = {name: command.form for name, command in OF_FIRST_VERSION.items()}

    @override
    def initial(self) -> Texts:
        """Return a dictionary without keys."""
        return Map()

    @override
    def refusal(self, command: Command) -> str | None:
        """Return what is wrong with the form of *command*, its options included."""
        if _PLAIN.get(command[0]) == len(command) and len(command[1]) <= KEY_CHARACTERS_MAX:
            return None
        return (
            super().refusal(command)
            or _length_fault(self.keys(command))
            or self.argument_fault(command)
        )

    def argument_fault(self, command: Command) -> str | None:
        """Return what is wrong with the options and numbers of *command*."""
        return argument_fault(command)

    @override
    def bounded(self, command: Command, bytes_max: int) -> Command:
        """Return *command*; APPEND and similar commands get a limit of at most *bytes_max*."""
        words = BOUNDED.get(command[0])
        if words is None or len(command) < words:
            return command
        if len(command) > words and (integer(command[words]) or 0) <= bytes_max:
            return command
        return (*command[:words], str(bytes_max))

    @override
    def apply(self, state: Texts, command: Command) -> tuple[Texts, Result]:
        """Apply *command*, which matches one of :attr:`forms`."""
        return self.commands[command[0]].apply(state, command[1:])

    @override
    def apply_all(
        self, state: Texts, commands: Iterable[Command]
    ) -> tuple[Texts, tuple[Result, ...]]:
        """Apply *commands* in order; plain SETs share one copy of the state."""
        results: list[Result] = []
        texts: MapMutation[str, str] | None = None
        for command in commands:
            name = command[0]
            is_plain = _PLAIN.get(name) == len(command) and len(command[1]) <= KEY_CHARACTERS_MAX
            if is_plain and name == "SET":
                texts = state.mutate() if texts is None else texts
                texts[command[1]] = command[2]
                results.append(True)
                continue
            if texts is not None:
                state, texts = texts.finish(), None
            result: Result = state.get(command[1]) if is_plain and name == "GET" else None
            # A value without an expiry is returned as it is, unless a subclass says otherwise.
            if type(result) is not str or type(self) is not Dictionary:
                state, result = apply_safely(self, state, command)
            results.append(result)
        return state if texts is None else texts.finish(), tuple(results)

    @override
    def keys_of_all(self, commands: Iterable[Command]) -> tuple[str, ...] | None:
        """Return the keys that *commands* name; a plain command's key is its first argument."""
        keys: dict[str, None] = {}
        for command in commands:
            if _PLAIN.get(command[0]) == len(command):
                keys[command[1]] = None
            elif command[0] in CLEARING:
                return None
            else:
                keys.update(dict.fromkeys(self.keys(command)))
        return tuple(keys)

    @override
    def changes(self, before: Texts, after: Texts, command: Command) -> tuple[Change, ...]:
        """Return the keys that *command* changed, each with its new value."""
        keys = sorted(before) if command[0] in CLEARING else self.keys(command)
        return tuple([(key, after.get(key)) for key in keys if before.get(key) != after.get(key)])

    @override
    def summary(self, state: Texts) -> str | None:
        """Return how many keys there are."""
        return f"{len(state)} {'key' if len(state) == 1 else 'keys'}"


FORMS: dict[str, CommandForm] = {
    **{name: command.form for name, command in COMMANDS.items()},
    **{name: command.form for name, command in _TIMED.items()},
}


class Dictionary(FirstDictionary):
    """
    Stores strings by key, each with an optional expiry.

    An instance represents the dictionary at one *time* of the chain.
    """

    version = THIRD_VERSION
    is_built_in = True
    keeps_time = True
    commands = COMMANDS
    forms: ClassVar = FORMS

    time = 0

    @override
    def at(self, time: int) -> Self:
        """Return the dictionary at *time*."""
        there = object.__new__(type(self))
        there.__dict__.update(self.__dict__, time=time)
        return there

    @override
    def refusal(self, command: Command) -> str | None:
        """Return what is wrong with the form of *command*, its options included."""
        if _PLAIN.get(command[0]) == len(command) and len(command[1]) <= KEY_CHARACTERS_MAX:
            return None
        if type(self) is Dictionary and is_plainly_valid(command, KEY_CHARACTERS_MAX):
            return None
        is_third = self.version >= THIRD_VERSION
        return super().refusal(with_duration(command) if is_third else command)

    @override
    def argument_fault(self, command: Command) -> str | None:
        """Return what is wrong with the options and numbers of *command*."""
        if command[0] == "EVALSHA":
            return script_fault(command)
        return (expiry_fault if command[0] in _TIMED else argument_fault)(command)

    @override
    def dated(self, command: Command, wall_milliseconds: int) -> Command:
        """Return *command* with the time of day, if it has or asks for an absolute time."""
        return dated(command, wall_milliseconds)

    @override
    def apply(self, state: Any, command: Command) -> tuple[Any, Result]:
        """Apply *command*, which matches one of :attr:`forms`."""
        if command[0] == "SET" and len(command) == _PLAIN["SET"]:
            return state.set(command[1], command[2]), True
        timed = _TIMED.get(command[0])
        if timed is None:
            after, result = apply_to_texts(self.time, state, command)
            if command[0] in CLEARING and result is True and self.version >= THIRD_VERSION:
                return flushed(self.time, state), result
            return after, result
        if is_dated(command):
            return apply_dated(self.time, state, command)
        return timed.apply(self.time, state, command[1:])

    @override
    def can_wait(self, state: Entries, command: Command) -> bool:
        """Tell whether *command* enters the line of a held lock. A subclass may have its own."""
        return command[0] == "LOCK" and type(self) is Dictionary and would_wait(state, command)

    @override
    def ends(self, state: Entries, keys: Iterable[str] | None = None) -> Sequence[End]:
        """Return the expiry times of keys."""
        if keys is None:
            return [(due(state, one), key) for key, one in state.items() if type(one) is tuple]
        return [(due(state, one), key) for key in keys if type(one := state.get(key)) is tuple]

    @override
    def changes(self, before: Any, after: Any, command: Command) -> tuple[Change, ...]:
        """Return the keys that *command* changed, each with its new value."""
        changed = super().changes(before, after, command)
        texts = [(key, text_at(0, before.get(key)), text_at(0, entry)) for key, entry in changed]
        found = tuple([(key, new) for key, old, new in texts if old != new])
        is_unlock = command[0] == "UNLOCK" and found and self.refusal(command) is None
        return found + rings(before, after, command) if is_unlock else found


class SecondDictionary(Dictionary):
    """The dictionary of the second release: it lacks NEW_IN_THIRD, and takes only durations."""

    version = 2
    earlier: ClassVar = FirstDictionary
    forms: ClassVar = {name: form for name, form in FORMS.items() if name not in NEW_IN_THIRD}


Dictionary.earlier = SecondDictionary
