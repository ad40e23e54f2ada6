"""The part of a run's history that affects the bounds or a verdict."""

from dataclasses import dataclass, replace

from multipaxos.chain.effects import Answer
from multipaxos.chain.links import Link, Outcome
from multipaxos.instruments.exploration.chain.bounds import ChainBounds
from multipaxos.instruments.invariants.linearizability import Operation, check_linearizable
from multipaxos.instruments.invariants.linearizability.operation import operation_of
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.machines.charter import MULTIPAXOS


@dataclass(frozen=True, slots=True)
class CallSoFar:
    """
    A client's call, with just the timing that linearizability needs.

    *after* holds the positions of the calls that had returned before this one was made. *asked* is
    the bit set of the servers that were asked, and 0 before the call is made. *outcome* is None
    until it returns.
    """

    after: frozenset[int] = frozenset()
    asked: int = 0
    outcome: Outcome | None = None


@dataclass(frozen=True, slots=True)
class History:
    """What a run has used of the bounds, its clients' calls, and its chosen links from 1."""

    crashes: int = 0
    losses: int = 0
    handovers: int = 0
    firings: int = 0
    retries: int = 0
    calls: tuple[CallSoFar, ...] = ()
    chosen: tuple[tuple[int, Link], ...] = ()
    violation: tuple[str, int | None, str] | None = None
    """The arguments of the InvariantViolation with which its last step ended the run."""

    def called(self, call: int, server: int) -> "History":
        """Return the past after the client of *call* asks *server*, for the first time or again."""
        calls = list(self.calls)
        before = calls[call]
        if before.asked:
            calls[call] = replace(before, asked=before.asked | 1 << server)
            return replace(self, calls=tuple(calls), retries=self.retries + 1)
        returned = frozenset(n for n, other in enumerate(calls) if other.outcome is not None)
        calls[call] = CallSoFar(after=returned, asked=1 << server)
        return replace(self, calls=tuple(calls))

    def may_call(self, call: int, server: int, bounds: ChainBounds, first: int) -> bool:
        """Tell whether the client of *call* may ask *server*; it begins at the server *first*."""
        so_far = self.calls[call]
        if so_far.outcome is not None or so_far.asked >> server & 1:
            return False
        return self.retries < bounds.retries if so_far.asked else server == first

    def answered(self, call: int, answer: Answer) -> "History":
        """Return the past after the client of *call* got its first *answer*."""
        calls = list(self.calls)
        if calls[call].outcome is None:
            calls[call] = replace(calls[call], outcome=answer.outcome)
        return replace(self, calls=tuple(calls))


def history_of(past: History, bounds: ChainBounds) -> list[Operation]:
    """
    Return the clients' history, with invented times that preserve its order.

    The number of calls that have returned only grows, so it serves as the clock.
    """
    latest = len(past.calls) + 0.5
    return [
        operation_of(
            request_id,
            command,
            call.outcome,
            called_at=float(len(call.after)),
            returned_at=None
            if call.outcome is None
            else min(
                (len(other.after) - 0.5 for other in past.calls if n in other.after),
                default=latest,
            ),
            tries=call.asked.bit_count(),
        )
        for n, (call, (_, request_id, command)) in enumerate(
            zip(past.calls, bounds.requests, strict=True)
        )
        if call.asked and command[0] != MULTIPAXOS
    ]


def check_calls(past: History, bounds: ChainBounds) -> InvariantViolation | None:
    """Return the violation of I11 if the clients' history is not linearizable."""
    try:
        check_linearizable(history_of(past, bounds), bounds.machine)
    except InvariantViolation as violation:
        return violation
    return None


def not_called(bounds: ChainBounds) -> tuple[CallSoFar, ...]:
    """Return the calls before the first is made."""
    return (CallSoFar(),) * len(bounds.requests)
