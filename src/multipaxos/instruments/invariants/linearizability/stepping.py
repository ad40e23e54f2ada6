"""The sequential specification: the state machine's own pure function, as a step."""

from multipaxos.instruments.invariants.linearizability.operation import UNTOLD, Operation
from multipaxos.instruments.invariants.results import same
from multipaxos.machines.state_machine import Failure, Result, State, StateMachine, apply_safely


def step(machine: StateMachine, state: State, operation: Operation) -> tuple[State, Result]:
    """Return the state after *operation*, and what its caller is told."""
    return apply_safely(machine, state, operation.command)


def fits(operation: Operation, result: Result) -> bool:
    """Tell whether the client of *operation* may have been told *result*."""
    return operation.result is UNTOLD or same(operation.result, result)


def changes_nothing(machine: StateMachine, operation: Operation) -> bool:
    """
    Tell whether *operation*, given its result, leaves every state unchanged.

    That holds for reads, failed conditions and errors.
    """
    told = operation.result
    return told is False or isinstance(told, Failure) or machine.is_read(operation.command)
