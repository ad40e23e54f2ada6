"""The sequential specification for the linearizability check: the state machine itself."""

from typing import cast

from multipaxos.instruments.invariants.linearizability.operation import UNTOLD, Operation
from multipaxos.instruments.invariants.results import results_equal
from multipaxos.machines.keyspace.quota import is_over_quota
from multipaxos.machines.state_machine import Failure, Result, State, StateMachine, apply_safely


def apply_operation(
    machine: StateMachine, state: State, operation: Operation
) -> tuple[State, Result]:
    """Return the state after *operation*, and its result. A storage quota error is always legal."""
    observed = operation.result
    if is_over_quota(observed):
        return state, cast("Result", observed)
    commands = machine.steps(operation.command)  # Splits a Redis pipeline.
    if (
        isinstance(observed, tuple)
        and len(observed) == len(commands)
        and any(map(is_over_quota, observed))
    ):
        # The quota refuses the commands of a pipeline one by one.
        results: list[Result] = []
        for command, observed_item in zip(commands, observed, strict=True):
            if is_over_quota(observed_item):
                results.append(observed_item)
            else:
                state, result = apply_safely(machine, state, command)
                results.append(result)
        return state, tuple(results)
    return apply_safely(machine, state, operation.command)


def result_matches(operation: Operation, result: Result) -> bool:
    """Return whether *result* matches the recorded result. UNTOLD (not recorded) matches any."""
    return operation.result is UNTOLD or results_equal(operation.result, result)


def changes_nothing(machine: StateMachine, operation: Operation) -> bool:
    """
    Return whether *operation*, given its result, leaves every state unchanged.

    That holds for reads, errors, and conditional writes (such as SET NX) that returned False.
    """
    observed = operation.result
    return observed is False or isinstance(observed, Failure) or machine.is_read(operation.command)
