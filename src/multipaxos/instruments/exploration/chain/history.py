"""The part of a run's history that the model checker needs for its bounds and invariants."""

from dataclasses import dataclass, replace

from multipaxos.chain.effects import Answer
from multipaxos.chain.links import Link, Outcome
from multipaxos.instruments.exploration.chain.bounds import ChainBounds
from multipaxos.instruments.invariants.linearizability import Operation, check_linearizable
from multipaxos.instruments.invariants.linearizability.operation import build_operation
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.machines.charter import MULTIPAXOS


@dataclass(frozen=True, slots=True)
class CallState:
    """A client's call, with just the timing that linearizability needs."""

    preceding_calls: frozenset[int] = frozenset()
    """The indexes of the calls that had returned before this call was made."""
    contacted_servers: int = 0
    """The bit set of the servers that it was sent to; 0 before the call is made."""
    outcome: Outcome | None = None
    """None until the call returns."""


@dataclass(frozen=True, slots=True)
class RunHistory:
    """A run's counts of bounded events, its clients' calls, and its chosen links after link 0."""

    crashes: int = 0
    disk_losses: int = 0
    handovers: int = 0
    """The number of leadership transfers."""
    timer_firings: int = 0
    retries: int = 0
    calls: tuple[CallState, ...] = ()
    chosen: tuple[tuple[int, Link], ...] = ()
    violation: tuple[str, int | None, str] | None = None
    """The arguments of the InvariantViolation with which its last step ended the run."""

    def with_call(self, call: int, server: int) -> "RunHistory":
        """Return the history after *call* is sent to *server*, for the first time or as a retry."""
        calls = list(self.calls)
        before = calls[call]
        if before.contacted_servers:
            calls[call] = replace(before, contacted_servers=before.contacted_servers | 1 << server)
            return replace(self, calls=tuple(calls), retries=self.retries + 1)
        returned = frozenset(
            index for index, other in enumerate(calls) if other.outcome is not None
        )
        calls[call] = CallState(preceding_calls=returned, contacted_servers=1 << server)
        return replace(self, calls=tuple(calls))

    def may_call(self, call: int, server: int, bounds: ChainBounds, first_server: int) -> bool:
        """Return whether *call* may be sent to *server*. Its first try goes to *first_server*."""
        call_state = self.calls[call]
        if call_state.outcome is not None or call_state.contacted_servers >> server & 1:
            return False
        if call_state.contacted_servers:
            return self.retries < bounds.retries
        return server == first_server

    def with_answer(self, call: int, answer: Answer) -> "RunHistory":
        """Return the history after *answer* arrives for *call*. Only the first answer counts."""
        calls = list(self.calls)
        if calls[call].outcome is None:
            calls[call] = replace(calls[call], outcome=answer.outcome)
        return replace(self, calls=tuple(calls))


def client_operations(history: RunHistory, bounds: ChainBounds) -> list[Operation]:
    """
    Return the clients' history, with invented times that preserve its order.

    The number of calls that have returned only grows, so it serves as the clock.
    """
    latest = len(history.calls) + 0.5
    operations = []
    for index, (call, request) in enumerate(zip(history.calls, bounds.requests, strict=True)):
        _, request_id, command = request
        is_admin_command = command[0] == MULTIPAXOS
        if is_admin_command or not call.contacted_servers:
            continue
        returned_at = None
        if call.outcome is not None:
            # It returned just before the first call that it preceded.
            upper_bounds = (
                len(other.preceding_calls) - 0.5
                for other in history.calls
                if index in other.preceding_calls
            )
            returned_at = min(upper_bounds, default=latest)
        operation = build_operation(
            request_id,
            command,
            call.outcome,
            called_at=float(len(call.preceding_calls)),
            returned_at=returned_at,
            tries=call.contacted_servers.bit_count(),
        )
        operations.append(operation)
    return operations


def find_linearizability_violation(
    history: RunHistory, bounds: ChainBounds
) -> InvariantViolation | None:
    """Return a violation if the clients' history is not linearizable."""
    try:
        check_linearizable(client_operations(history, bounds), bounds.machine)
    except InvariantViolation as violation:
        return violation
    return None


def initial_calls(bounds: ChainBounds) -> tuple[CallState, ...]:
    """Return the calls before the first is made."""
    return (CallState(),) * len(bounds.requests)
