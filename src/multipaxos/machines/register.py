"""
The register: a state machine that stores one value, which clients get and set without a key.

Its later versions also store ordinary keys with their values, as Redis does.
"""

from dataclasses import replace
from typing import ClassVar

from typing_extensions import override

from multipaxos.machines.declaring.declarations import Declarations
from multipaxos.machines.keyed_machine import KeyedMachine
from multipaxos.machines.keyspace.entries import Entries
from multipaxos.machines.maps import Map
from multipaxos.machines.state_machine import (
    Change,
    Command,
    CommandForm,
    Result,
    State,
    StateMachine,
)
from multipaxos.machines.texts import as_text
from multipaxos.machines.version_gates import NEWEST_VERSION


class FirstRegister(StateMachine):
    """
    Stores one string, or None until it is first set.

    This is the register of the first release. It replays the links of a cluster that began with
    that release.
    """

    kind = "register"
    # The syntax of each command.
    forms: ClassVar = {
        "SET": CommandForm(usage="SET value", arguments_min=1, arguments_max=1),
        "GET": CommandForm(usage="GET", reads=True),
        "CAS": CommandForm(usage="CAS [expected] new", arguments_min=1, arguments_max=2),
    }

    @override
    def initial(self) -> str | None:
        """Return None, because the register has no value until it is first set."""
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


class Register(KeyedMachine):
    """
    Stores one string that needs no key, and also supports all the usual commands with keys.

    A command without a key acts on the key ``""``. While no other key exists, the state is just the
    string stored there, or None. Otherwise the state is a Map of all keys.
    """

    kind = "register"
    version = NEWEST_VERSION
    is_built_in = True

    @staticmethod
    @override
    def forms_of(commands: Declarations) -> dict[str, CommandForm]:
        """Return the syntax of each of *commands*, with the key optional for SET, GET and CAS."""
        forms = KeyedMachine.forms_of(commands)
        for name, keyless_form in FirstRegister.forms.items():
            # Servers refuse a write without a key, which only stored links and the lab have.
            usage = "GET [key]" if keyless_form.reads else forms[name].usage
            forms[name] = replace(
                forms[name], usage=usage, arguments_min=keyless_form.arguments_min
            )
        return forms

    @override
    def initial(self) -> State:
        """Return None, because the register has no value until it is first set."""
        return None

    @override
    def state_of(self, entries: Entries) -> State:
        if "" not in entries:
            return entries or None
        return entries[""] if len(entries) == 1 and isinstance(entries[""], str) else entries

    @override
    def with_key(self, command: Command) -> Command:
        return with_key(command)

    @override
    def differences(self, before: State, after: State, command: Command) -> tuple[Change, ...]:
        """
        Return a (key, new value) pair for each key that *command* changed.

        The register's own value, which has no key, is reported with None as its key.
        """
        changes = super().differences(before, after, command)
        return tuple([(key or None, value) for key, value in changes])

    @override
    def summary(self, state: State) -> str | None:
        """Return the register's value if that is all that *state* holds; else a count of keys."""
        # Such a prefix marks the stored header of a list, hash or other collection.
        if isinstance(state, Map) or (state or "").startswith(self.features.header_prefixes):
            return super().summary(state)
        value: str | None = state
        return value and as_text(value)


class SecondRegister(Register):
    """The register of the second release."""

    version = 2
    earlier = FirstRegister


class ThirdRegister(Register):
    """The register of the third release."""

    version = 3
    earlier = SecondRegister


# Generate the classes for the later versions. Each names its predecessor in `earlier`.
Register.create_versions_after(ThirdRegister)

_KEYLESS_LENGTH_MAX = {"SET": 2, "GET": 1, "CAS": 3}
"""
The commands whose key may be omitted, each with its maximum length when the key is omitted.

The length counts the command's name and its arguments.
"""


def is_keyless(command: Command) -> bool:
    """Return whether *command* is a SET, GET or CAS that omits the key."""
    return len(command) <= _KEYLESS_LENGTH_MAX.get(command[0], 0)


def with_key(command: Command) -> Command:
    """Return *command*, rewritten to use the key ``""`` if it is a keyless SET, GET or CAS."""
    if len(command) > _KEYLESS_LENGTH_MAX.get(command[0], 0):
        return command
    name, *arguments = command
    if name == "CAS" and len(arguments) == 1:
        return ("SET", "", *arguments, "NX")
    return (name, "", *arguments)


def without_key(command: Command) -> Command:
    """Return the keyless form of a plain SET, GET or CAS of the key ``""``; else *command*."""
    has_key = len(command) == _KEYLESS_LENGTH_MAX.get(command[0], 0) + 1
    return (command[0], *command[2:]) if has_key and command[1:2] == ("",) else command
