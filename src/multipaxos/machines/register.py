"""The register: a single value without a key, and further values by key."""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import ClassVar, Self

from immutables import Map
from typing_extensions import override

from multipaxos.machines.dictionary import Dictionary, SecondDictionary
from multipaxos.machines.state_machine import (
    Change,
    Command,
    CommandForm,
    End,
    Result,
    State,
    StateMachine,
)
from multipaxos.machines.strings import Texts


class FirstRegister(StateMachine):
    """
    Stores one string, or None until it is first set.

    This is the register of the first release; old chains use it until a link upgrades them.
    """

    kind = "register"
    forms: ClassVar = {
        "SET": CommandForm(usage="SET value", arguments_min=1, arguments_max=1),
        "GET": CommandForm(usage="GET", reads=True),
        "CAS": CommandForm(usage="CAS [expected] new", arguments_min=1, arguments_max=2),
    }

    @override
    def initial(self) -> str | None:
        """Return None: nothing was set."""
        return None

    @override
    def apply(self, state: str | None, command: Command) -> tuple[str | None, Result]:
        """
        Set, get, or compare and set the value.

        CAS succeeds (True) if the value is the expected one. Without an expected value, it succeeds
        if nothing was set yet.
        """
        match command:
            case ("SET", value):
                return value, True
            case ("CAS", new):
                return (new, True) if state is None else (state, False)
            case ("CAS", expected, new):
                return (new, True) if state == expected else (state, False)
            case _:
                return state, state


class Register(StateMachine):
    """
    Stores one string, like the first register, and supports all dictionary commands.

    Commands without a key use the empty key. State: that key's string or None while there is no
    other key; otherwise a Map of all keys.
    """

    kind = "register"
    is_keyed = True
    keeps_time = True
    version = Dictionary.version
    is_built_in = True
    forms: ClassVar = Dictionary.forms | {
        name: replace(
            Dictionary.forms[name],
            usage=usage,
            arguments_min=FirstRegister.forms[name].arguments_min,
        )
        for name, usage in {
            "SET": Dictionary.forms["SET"].usage.replace("key", "[key]", 1),
            "GET": "GET [key]",
            "CAS": "CAS [key] [expected] new",
        }.items()
    }

    _by_key = Dictionary()
    # These depend neither on the time nor on whether a command has a key.
    dated = _by_key.dated
    bounded = _by_key.bounded

    @override
    def initial(self) -> State:
        """Return None: nothing was set."""
        return None

    @override
    def at(self, time: int) -> Self:
        """Return the register at *time*."""
        there = object.__new__(type(self))
        there.__dict__.update(self.__dict__, _by_key=self._by_key.at(time))
        return there

    @override
    def ends(self, state: State, keys: Iterable[str] | None = None) -> Sequence[End]:
        """Return the expiry times of keys."""
        return self._by_key.ends(state, keys) if isinstance(state, Map) else ()

    @override
    def refusal(self, command: Command) -> str | None:
        """Return what is wrong with the form of *command*."""
        is_done_by_key = not is_bare(command) and command[0] in Dictionary.forms
        return self._by_key.refusal(command) if is_done_by_key else super().refusal(command)

    @override
    def apply(self, state: State, command: Command) -> tuple[State, Result]:
        """Apply *command* as a register or, if it names a key, as a dictionary."""
        if not isinstance(state, Map) and is_bare(command):
            return _ONE.apply(state, command)
        after, result = self._by_key.apply(by_key(state), with_key(command))
        return _as_kept(after), result

    @override
    def apply_all(
        self, state: State, commands: Iterable[Command]
    ) -> tuple[State, tuple[Result, ...]]:
        """Apply *commands* in order."""
        after, results = self._by_key.apply_all(by_key(state), _with_keys(commands))
        return _as_kept(after), results

    @override
    def keys(self, command: Command) -> tuple[str, ...]:
        """Return the keys that *command* names, each once."""
        return self._by_key.keys(with_key(command))

    @override
    def keys_of_all(self, commands: Iterable[Command]) -> tuple[str, ...] | None:
        """Return the keys that *commands* name, each once; None if they may change any."""
        return self._by_key.keys_of_all(_with_keys(commands))

    @override
    def changes(self, before: State, after: State, command: Command) -> tuple[Change, ...]:
        """Return the keys that *command* changed; None stands for the value without a key."""
        found = self._by_key.changes(by_key(before), by_key(after), with_key(command))
        return tuple([(key or None, text) for key, text in found])

    @override
    def summary(self, state: State) -> str | None:
        """Return the value, or the number of keys."""
        return self._by_key.summary(state) if isinstance(state, Map) else state


class SecondRegister(Register):
    """The register of the second release, with the commands of that release's dictionary."""

    version = SecondDictionary.version
    earlier = FirstRegister
    forms: ClassVar = {name: Register.forms[name] for name in SecondDictionary.forms}

    _by_key = SecondDictionary()


Register.earlier = SecondRegister

_ONE = FirstRegister()

_BARE = {"SET": 2, "GET": 1, "CAS": 3}
"""The maximum word count of a command without a key."""


def is_bare(command: Command) -> bool:
    """Tell whether *command* concerns the value without a key."""
    return len(command) <= _BARE.get(command[0], 0)


def with_key(command: Command) -> Command:
    """Return *command* in the dictionary's form, with the empty key if it names none."""
    if not is_bare(command):
        return command
    name, *arguments = command
    if name == "CAS" and len(arguments) == 1:
        return ("SET", "", *arguments, "NX")
    return (name, "", *arguments)


def _with_keys(commands: Iterable[Command]) -> list[Command]:
    # Most have a key, and a call for each would cost more than the rest of the work.
    return [one if len(one) > _BARE.get(one[0], 0) else with_key(one) for one in commands]


def by_key(state: State) -> Texts:
    """Return the *state* of a register or a dictionary in the dictionary's form."""
    if isinstance(state, Map):
        return state
    return Map() if state is None else Map({"": state})


def _as_kept(texts: Texts) -> State:
    alone = texts.get("")
    return texts if len(texts) > (alone is not None) or isinstance(alone, tuple) else alone
