"""Explains why a history is not linearizable."""

from collections.abc import Sequence
from enum import Enum

from multipaxos.instruments.invariants.linearizability.operation import (
    UNTOLD,
    History,
    Operation,
    Status,
)
from multipaxos.instruments.invariants.linearizability.search import Impasse, find_impasse
from multipaxos.instruments.invariants.linearizability.stepping import step
from multipaxos.instruments.invariants.names import LINEARIZABLE
from multipaxos.instruments.invariants.shown import shown_result, shown_state
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.pipelined import inner
from multipaxos.machines.pipelines import READS
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import Failure, StateMachine


def check_linearizable(history: History, machine: StateMachine | None = None) -> None:
    """
    Raise InvariantViolation (I11) if no order of single steps explains *history*.

    The specification of a step is the *machine*, by default a register. Raises UndecidedError if
    the search gives up before all orders are tried.
    """
    machine = machine or Register()
    impasse = find_impasse(history, machine)
    if impasse is not None:
        for culprit in impasse.open_calls:
            if violation := _why_not(culprit, impasse, machine):
                raise violation
        raise _violation(_in_general(impasse, machine), *impasse.open_calls, *impasse.last_steps)


def _violation(reason: str, *calls: Operation) -> InvariantViolation:
    return InvariantViolation(LINEARIZABLE, calls[0].link, reason, calls=[o.name for o in calls])


def _why_not(read: Operation, impasse: Impasse, machine: StateMachine) -> InvariantViolation | None:
    """Return what is wrong with *read* where it is clear who wrote what; else None."""
    history = _readable(impasse.part.operations, read, machine)
    if history is None:
        return None
    writes = [o for o in history if _put(o, read) is not _Put.UNTOUCHED]
    sources = [o for o in writes if _put(o, read) == read.result]
    if read.result is not None and not sources:
        return _violation(f"{read}: nobody ever wrote that", read)
    if len(sources) > 1:
        return None
    if not sources:
        overwritten = [w for w in writes if w.known_at < read.called_at]
        return _stale(read, sources, overwritten)
    (source,) = sources
    if source.called_at > read.returned_at:
        return _violation(f"{read} came before it was written: {source}", read, source)
    later = [w for w in writes if source.known_at < w.called_at and w.known_at < read.called_at]
    return _stale(read, sources, later) or _inverted(read, source, writes, history)


def _stale(read: Operation, sources: History, overwritten: History) -> InvariantViolation | None:
    if not overwritten:
        return None
    newest = max(overwritten, key=lambda o: o.called_at)
    what = f"what {sources[0]} wrote" if sources else "what was there at first"
    reason = f"{read} is stale: it returned {what}, and {newest} had overwritten that before"
    return _violation(reason, read, newest, *sources)


def _inverted(
    read: Operation, source: Operation, writes: list[Operation], history: list[Operation]
) -> InvariantViolation | None:
    """Find an earlier read that saw a newer value."""
    for other in history:
        if (
            other.command != read.command
            or other.known_at >= read.called_at
            or other.result == read.result
        ):
            continue
        newer = [w for w in writes if _put(w, read) == other.result]
        if len(newer) == 1 and source.known_at < newer[0].called_at:
            reason = (
                f"{read} went back in time: {other} had returned the newer value before, "
                f"which {newer[0]} wrote after {source}"
            )
            return _violation(reason, read, other, source, *newer)
    return None


def _in_general(impasse: Impasse, machine: StateMachine) -> str:
    keys = ", ".join(map(repr, filter(None, impasse.part.keys)))
    on_keys = f" of {keys}" if keys else ""
    before = "; ".join(str(o) for o in impasse.last_steps) or "nothing"
    rest = "; ".join(
        f"{o}, which would be {shown_result(step(machine, impasse.state, o)[1])}"
        for o in impasse.open_calls
    )
    return (
        f"no order of single steps{on_keys} explains what the clients saw: the longest "
        f"ends with {before}; then there is {shown_state(impasse.state)}, and none of these fits: "
        f"{rest}"
    )


# -- who wrote what --------------------------------------------------------------------------------


class _Put(Enum):
    """The placeholder for a written value that is not a text."""

    UNTOUCHED = "untouched"
    UNCLEAR = "unclear"


def _readable(
    operations: Sequence[Operation], read: Operation, machine: StateMachine
) -> list[Operation] | None:
    """
    Return the operations on the value that *read* reads.

    Return None unless it reads one text whose expected value follows from the commands alone.
    """
    if not _is_get(read, machine):
        return None
    key = set(machine.keys(read.command))
    there = [o for o in operations if not key or key & set(machine.keys(o.command))]
    is_clear = all(machine.is_read(o.command) or _put(o, read) is not _Put.UNCLEAR for o in there)
    return there if is_clear else None


def _put(operation: Operation, read: Operation) -> str | _Put:
    """Return the text that *operation* would write to the value that *read* reads."""
    name, *arguments = operation.command
    key = list(read.command[1:])
    told = operation.result
    if told is False or isinstance(told, Failure):
        return _Put.UNTOUCHED
    if name in ("GET", "MGET", "EXISTS", READS):
        return _Put.UNTOUCHED
    if name == "MSET" and key:
        return dict(zip(arguments[::2], arguments[1::2], strict=True)).get(key[0], _Put.UNTOUCHED)
    if arguments[: len(key)] != key:
        return _Put.UNTOUCHED if name in ("SET", "CAS") else _Put.UNCLEAR
    return _put_if_done(operation, arguments[len(key) :])


def _put_if_done(operation: Operation, arguments: list[str]) -> str | _Put:
    is_told = operation.status is not Status.OK or operation.result is not UNTOLD
    match operation.command[0], arguments:
        case "SET", [value]:
            return value
        case "SET", [value, option] if option.upper() in ("NX", "XX") and is_told:
            return value
        case "CAS", [*_, new] if is_told:
            return new
        case _:
            return _Put.UNCLEAR


def _is_get(operation: Operation, machine: StateMachine) -> bool:
    """Tell whether *operation* reads one text, and was told it."""
    return (
        isinstance(inner(machine), Register | Dictionary)
        and operation.command[0] == "GET"
        and operation.status is Status.OK
        and (operation.result is None or isinstance(operation.result, str))
    )
