"""The sequential specification: the state machine's own pure function, as a step."""

from typing import cast

from multipaxos.instruments.invariants.linearizability.operation import UNTOLD, Operation
from multipaxos.instruments.invariants.results import results_equal
from multipaxos.machines.keyspace.quota import is_over_quota
from multipaxos.machines.state_machine import Failure, Result, State, StateMachine, apply_safely


def apply_operation(
    machine: StateMachine, state: State, operation: Operation
) -> tuple[State, Result]:
    """Return the state after *operation*, and what its caller is told; a quota may refuse it."""
    observed = operation.result
    if is_over_quota(observed):
        return state, cast("Result", observed)
    commands = machine.steps(operation.command)
    if (
        isinstance(observed, tuple)
        and len(observed) == len(commands)
        and any(map(is_over_quota, observed))
    ):
        # The quota refuses the commands of a pipeline one by one.
        results: list[Result] = []
        for command, observed_item in zip(commands, observed, strict=True):
            state, result = (
                (state, observed_item)
                if is_over_quota(observed_item)
                else apply_safely(machine, state, command)
            )
            results.append(result)
        return state, tuple(results)
    return apply_safely(machine, state, operation.command)


def result_matches(operation: Operation, result: Result) -> bool:
    """Tell whether the client of *operation* may have been told *result*."""
    return operation.result is UNTOLD or results_equal(operation.result, result)


def changes_nothing(machine: StateMachine, operation: Operation) -> bool:
    """
    Tell whether *operation*, given its result, leaves every state unchanged.

    That holds for reads, failed conditions and errors.
    """
    observed = operation.result
    return observed is False or isinstance(observed, Failure) or machine.is_read(operation.command)
