"""Explains why a history is not linearizable."""

from collections.abc import Sequence
from enum import Enum

from multipaxos.instruments.invariants.formatting import format_result, format_state
from multipaxos.instruments.invariants.linearizability.operation import (
    UNTOLD,
    History,
    Operation,
    Status,
)
from multipaxos.instruments.invariants.linearizability.search import DeadEnd, find_dead_end
from multipaxos.instruments.invariants.linearizability.sequential_spec import apply_operation
from multipaxos.instruments.invariants.names import LINEARIZABLE
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.pipelined import unwrap_machine
from multipaxos.machines.pipelines import READ_PIPELINE
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import Failure, StateMachine


def check_linearizable(history: History, machine: StateMachine | None = None) -> None:
    """
    Raise InvariantViolation if *history* is not linearizable.

    The sequential specification is *machine*, by default a register. Raises UndecidedError if
    the search gives up before all orders are tried.
    """
    machine = machine or Register()
    dead_end = find_dead_end(history, machine)
    if dead_end is not None:
        # The dead end is the longest valid order found. None of its open calls can come next.
        for culprit in dead_end.open_calls:
            if violation := _explain_read(culprit, dead_end, machine):
                raise violation
        reason = _generic_explanation(dead_end, machine)
        raise _violation(reason, *dead_end.open_calls, *dead_end.last_steps)


def _violation(reason: str, *calls: Operation) -> InvariantViolation:
    return InvariantViolation(LINEARIZABLE, calls[0].link, reason, calls=[op.name for op in calls])


def _explain_read(
    read: Operation, dead_end: DeadEnd, machine: StateMachine
) -> InvariantViolation | None:
    """Return what is wrong with *read*, or None if it is unclear which write it observed."""
    history = _operations_on_read_key(dead_end.subhistory.operations, read, machine)
    if history is None:
        return None
    writes = [op for op in history if _written_value(op, read) is not _WriteEffect.UNTOUCHED]
    sources = [op for op in writes if _written_value(op, read) == read.result]
    if read.result is not None and not sources:
        return _violation(f"{read}: nobody ever wrote that", read)
    if len(sources) > 1:
        return None
    # An operation's known_at is the latest time at which it can have taken effect.
    if not sources:
        overwritten = [write for write in writes if write.known_at < read.called_at]
        return _stale_read_violation(read, sources, overwritten)
    (source,) = sources
    if source.called_at > read.returned_at:
        return _violation(f"{read} came before it was written: {source}", read, source)
    later = [
        write
        for write in writes
        if source.known_at < write.called_at and write.known_at < read.called_at
    ]
    stale_read = _stale_read_violation(read, sources, later)
    return stale_read or _read_inversion_violation(read, source, writes, history)


def _stale_read_violation(
    read: Operation, sources: History, overwritten: History
) -> InvariantViolation | None:
    if not overwritten:
        return None
    newest = max(overwritten, key=lambda op: op.called_at)
    returned = f"what {sources[0]} wrote" if sources else "what was there at first"
    reason = f"{read} is stale: it returned {returned}, and {newest} had overwritten that before"
    return _violation(reason, read, newest, *sources)


def _read_inversion_violation(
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
        newer = [write for write in writes if _written_value(write, read) == other.result]
        if len(newer) == 1 and source.known_at < newer[0].called_at:
            reason = (
                f"{read} went back in time: {other} had returned the newer value before, "
                f"which {newer[0]} wrote after {source}"
            )
            return _violation(reason, read, other, source, *newer)
    return None


def _generic_explanation(dead_end: DeadEnd, machine: StateMachine) -> str:
    keys = ", ".join(map(repr, filter(None, dead_end.subhistory.keys)))
    on_keys = f" of {keys}" if keys else ""
    before = "; ".join(str(op) for op in dead_end.last_steps) or "nothing"
    candidates = []
    for operation in dead_end.open_calls:
        _, result = apply_operation(machine, dead_end.state, operation)
        candidates.append(f"{operation}, which would be {format_result(result)}")
    return (
        f"no order of single steps{on_keys} explains what the clients saw: the longest "
        f"ends with {before}; then there is {format_state(dead_end.state)}, "
        f"and none of these fits: {'; '.join(candidates)}"
    )


# -- who wrote what --------------------------------------------------------------------------------


class _WriteEffect(Enum):
    """What an operation does to a key, if it does not write a known string."""

    UNTOUCHED = "untouched"
    UNCLEAR = "unclear"


def _operations_on_read_key(
    operations: Sequence[Operation], read: Operation, machine: StateMachine
) -> list[Operation] | None:
    """
    Return the operations on the value that *read* reads.

    Return None unless it reads one string whose expected value follows from the commands alone.
    """
    if not _is_get(read, machine):
        return None
    key = set(machine.keys(read.command))
    on_key = [op for op in operations if not key or key & set(machine.keys(op.command))]
    is_clear = all(
        machine.is_read(op.command) or _written_value(op, read) is not _WriteEffect.UNCLEAR
        for op in on_key
    )
    return on_key if is_clear else None


def _written_value(operation: Operation, read: Operation) -> str | _WriteEffect:
    """Return the string that *operation* would write to the key of *read*."""
    name, *arguments = operation.command
    key = list(read.command[1:])  # Empty for a register, whose commands take no key.
    result = operation.result
    if result is False or isinstance(result, Failure):
        return _WriteEffect.UNTOUCHED
    if name in ("GET", "MGET", "EXISTS", READ_PIPELINE):  # The last is a batch of reads.
        return _WriteEffect.UNTOUCHED
    if name == "MSET" and key:
        value_by_key = dict(zip(arguments[::2], arguments[1::2], strict=True))
        return value_by_key.get(key[0], _WriteEffect.UNTOUCHED)
    if arguments[: len(key)] != key:
        return _WriteEffect.UNTOUCHED if name in ("SET", "CAS") else _WriteEffect.UNCLEAR
    return _value_written_on_success(operation, arguments[len(key) :])


def _value_written_on_success(operation: Operation, arguments: list[str]) -> str | _WriteEffect:
    # UNTOLD means that the result was not recorded, so a condition may have failed.
    is_effect_known = operation.status is not Status.OK or operation.result is not UNTOLD
    match operation.command[0], arguments:
        case "SET", [value]:
            return value
        case "SET", [value, option] if option.upper() in ("NX", "XX") and is_effect_known:
            return value
        case "CAS", [*_, new] if is_effect_known:
            return new
        case _:
            return _WriteEffect.UNCLEAR


def _is_get(operation: Operation, machine: StateMachine) -> bool:
    """Return whether *operation* is a GET that returned a string or nil."""
    return (
        isinstance(unwrap_machine(machine), Register | Dictionary)
        and operation.command[0] == "GET"
        and operation.status is Status.OK
        and (operation.result is None or isinstance(operation.result, str))
    )
