"""Custom state machines, which tests load by name."""

from typing import Any, ClassVar

from typing_extensions import override

from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.state_machine import Command, CommandForm, Result, StateMachine


class Counters(Dictionary):
    """The key-value state machine, restricted to incrementing and reading counters."""

    kind = "counters"
    forms: ClassVar = {name: Dictionary.forms[name] for name in ("INCR", "GET")}


class Bids(StateMachine):
    """An auction that keeps the highest bid and the bidder's name."""

    kind = "bids"
    forms: ClassVar = {
        "BID": CommandForm(usage="BID amount [name]", arguments_min=1, arguments_max=2),
        "BEST": CommandForm(usage="BEST", reads=True),
    }

    @override
    def initial(self) -> Any:
        return (0, "")

    @override
    def refusal(self, command: Command) -> str | None:
        error = super().refusal(command)
        if error is None and command[0] == "BID" and not command[1].isdecimal():
            return "ERR that is no amount"
        return error

    @override
    def apply(self, state: Any, command: Command) -> tuple[Any, Result]:
        match command:
            case ("BID", amount, *name) if int(amount) > state[0]:
                return (int(amount), "".join(name)), True
            case ("BID", *_):
                return state, False
            case _:
                return state, state


class Careless(Bids):
    """Raises an exception at every bid."""

    kind = "careless"

    @override
    def apply(self, state: Any, command: Command) -> tuple[Any, Result]:
        return (state[2], True) if command[0] == "BID" else (state, state)


class Mute(Bids):
    """Refuses everything."""

    kind = "mute"

    @override
    def refusal(self, command: Command) -> str | None:
        return "ERR not today"


class PatientBids(Bids):
    """Allows the server to delay every bid until another write arrives."""

    kind = "patient-bids"

    @override
    def can_wait(self, state: Any, command: Command) -> bool:
        return command[0] == "BID"
