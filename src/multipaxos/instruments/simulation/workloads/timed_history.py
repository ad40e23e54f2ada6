"""
Whether what the clients saw of expiring keys fits one order of single steps (I11).

A step is a whole unit: a command, a transaction or a script. The rules here share no code with the
dictionary. They know no exact time, only the limits that a client can rely on: a key lives at least
as long as it was asked to, counted from the call, and no longer than that on the chain's clock.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from math import inf
from typing import ClassVar, NamedTuple, TypeAlias

from immutables import Map
from typing_extensions import override

from multipaxos.instruments.invariants.linearizability import Operation
from multipaxos.instruments.invariants.linearizability.search import find_impasse
from multipaxos.instruments.invariants.names import LINEARIZABLE
from multipaxos.instruments.invariants.shown import shown_command, shown_result
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.machines.state_machine import Command, Failure, Result, StateMachine

ROUNDING_SECONDS = 0.001
"""Times to live are given in milliseconds."""

Seen: TypeAlias = tuple[tuple[Command, Result], ...]
"""Commands, each with its result."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Unit:
    """
    What a client has *seen* of commands that took effect together in *link*, or as of it.

    *called_at* and *returned_at* are true times. The chain's clock, in seconds, had reached
    *clock_from* at the call, and showed at most *clock_to* for the commands.
    """

    name: str
    seen: Seen
    link: int
    called_at: float
    returned_at: float
    clock_from: float
    clock_to: float


class Held(NamedTuple):
    """A *value* that expires between the true time *end_from* and the chain's time *end_by*."""

    value: str
    end_from: float = inf
    end_by: float = inf


def check_timed(units: Iterable[Unit]) -> None:
    """Raise InvariantViolation if no order of *units* explains them, or else UndecidedError."""
    rules = _Rules({unit.name: unit for unit in units})
    history = [
        Operation(
            name=unit.name,
            command=("UNIT", unit.name),
            result=True,
            called_at=unit.called_at,
            returned_at=unit.returned_at,
            link=unit.link,
        )
        for unit in rules.units.values()
    ]
    impasse = find_impasse(history, rules)
    if impasse is not None:
        culprit = min(impasse.open_calls, key=lambda operation: operation.returned_at)
        _, why = rules.apply(impasse.state, culprit.command)
        text = f"{culprit.name} [{culprit.called_at:.6f}, {culprit.returned_at:.6f}] fits nowhere"
        reason = f": {why.text}" if isinstance(why, Failure) else ""
        raise InvariantViolation(LINEARIZABLE, culprit.link, text + reason)


class _Rules(StateMachine):
    """A machine whose commands name the *units*. Each succeeds if its results are possible."""

    kind = "timed"
    forms: ClassVar = {}

    def __init__(self, units: dict[str, Unit]) -> None:
        self.units = units

    @override
    def initial(self) -> Map[str, Held]:
        return Map()

    @override
    def refusal(self, command: Command) -> None:
        return None

    @override
    def apply(self, state: Map[str, Held], command: Command) -> tuple[Map[str, Held], Result]:
        unit = self.units[command[1]]
        replay = _Replay(unit, dict(state.items()))
        for one, result in unit.seen:
            if not replay.allows(one, result):
                held = ", ".join(map(replay.describe, sorted(replay.keys))) or "there is no key"
                return state, Failure(f"{shown_command(one)} gave {shown_result(result)}; {held}")
        return Map(replay.keys), True


class _Replay:
    """
    Follows the commands of one *unit* on the *keys*.

    Time stands still in it. State: the keys that it has *met*, which cannot expire any more, and
    the time that it found *left* until each end.
    """

    def __init__(self, unit: Unit, keys: dict[str, Held]) -> None:
        self.unit = unit
        self.keys = {key: held for key, held in keys.items() if unit.clock_from < held.end_by}
        self._met: set[str] = set()
        self._left: dict[tuple[float, ...], int] = {}

    def allows(self, command: Command, result: Result) -> bool:
        """Apply *command*, and tell whether it may have had this *result*."""
        match command, result:
            case ("GETPREFIX", ""), tuple(found):
                told = dict(zip(map(str, found[::2]), found[1::2], strict=True))
                return all(self.allows(("GET", key), told.get(key)) for key in {*told, *self.keys})
            case ("PTTL", key), int(left):
                held = self._find(key, is_missing=left == -2)  # noqa: PLR2004 - Redis' reply
                return left == -2 if held is None else self._may_be_left(held, left)  # noqa: PLR2004
            case _:
                return self._result_of(command, result) == result

    def describe(self, key: str) -> str:
        """Return what *key* holds, in words."""
        held = self.keys[key]
        least, most = self._limits(held)
        lives = f" for {max(0, least):.3f} to {most:.3f} s more" if most < inf else ""
        return f"{key} holds {held.value}{lives}"

    def _result_of(self, command: Command, seen: Result) -> Result:  # noqa: PLR0911
        """Apply *command*. The result that was *seen* only tells whether its key has expired."""
        match command:
            case ("GET", key):
                held = self._find(key, is_missing=seen is None)
                return held and held.value
            case ("WATCHED", key, value):
                is_suspect = not seen and self.keys.get(key, Held("")).value == value
                held = self._find(key, is_missing=is_suspect)
                return held is not None and held.value == value
            case ("SET", key, value, *options):
                if "NX" in options and self._find(key, is_missing=seen is True):
                    return False
                return self._put(key, self._ending(value, options[-1]) if options else Held(value))
            case ("APPEND", key, suffix, *_):
                held = self._find(key, is_missing=seen == len(suffix)) or Held("")
                self._put(key, held._replace(value=held.value + suffix))
                return len(held.value + suffix)
            case ("PEXPIRE", key, span):
                held = self._find(key, is_missing=not seen)
                return int(held is not None and self._put(key, self._ending(held.value, span)))
            case ("DEL", key):
                self._find(key, is_missing=not seen)
                return int(self.keys.pop(key, None) is not None)
            case ("RENAME", key, new_key):
                if self._find(key, is_missing=seen is not True):
                    return self._put(new_key, self.keys.pop(key))
                return Failure("ERR no such key")
            case _:
                return Failure("no rule allows this")

    def _find(self, key: str, *, is_missing: bool) -> Held | None:
        """Return what *key* holds. If it *is_missing* for the client, let it expire if it may."""
        held = self.keys.get(key)
        if held and is_missing and key not in self._met and self._limits(held)[0] <= 0:
            del self.keys[key]
        self._met.add(key)
        return self.keys.get(key)

    def _put(self, key: str, held: Held) -> bool:
        self.keys[key] = held
        self._met.add(key)
        return True

    def _ending(self, value: str, milliseconds: str) -> Held:
        seconds = int(milliseconds) / 1000
        return Held(value, self.unit.called_at + seconds, self.unit.clock_to + seconds)

    def _limits(self, held: Held) -> tuple[float, float]:
        """Return the least and the most seconds that *held* may have left."""
        least, most = held.end_from - self.unit.returned_at, held.end_by - self.unit.clock_from
        return least - ROUNDING_SECONDS, most + ROUNDING_SECONDS

    def _may_be_left(self, held: Held, milliseconds: int) -> bool:
        if held.end_by == inf:
            return milliseconds == -1
        least, most = self._limits(held)
        is_still = self._left.setdefault(held[1:], milliseconds) == milliseconds
        return is_still and max(0, least) <= milliseconds / 1000 <= most
