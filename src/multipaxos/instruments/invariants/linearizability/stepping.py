"""The sequential specification: the state machine's own pure function, as a step."""

from typing import cast

from multipaxos.instruments.invariants.linearizability.operation import UNTOLD, Operation
from multipaxos.instruments.invariants.results import same
from multipaxos.machines.keyspace.quota import is_over_quota
from multipaxos.machines.state_machine import Failure, Result, State, StateMachine, apply_safely


def step(machine: StateMachine, state: State, operation: Operation) -> tuple[State, Result]:
    """Return the state after *operation*, and what its caller is told; a quota may refuse it."""
    told = operation.result
    if is_over_quota(told):
        return state, cast("Result", told)
    commands = machine.steps(operation.command)
    if isinstance(told, tuple) and len(told) == len(commands) and any(map(is_over_quota, told)):
        # The quota refuses the commands of a pipeline one by one.
        results: list[Result] = []
        for command, its in zip(commands, told, strict=True):
            state, result = (
                (state, its) if is_over_quota(its) else apply_safely(machine, state, command)
            )
            results.append(result)
        return state, tuple(results)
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
