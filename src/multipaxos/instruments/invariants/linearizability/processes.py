"""A history as other checkers read it: processes by number, each with one call at a time."""

import math
from dataclasses import dataclass
from enum import Enum

from multipaxos.instruments.invariants.linearizability.operation import History, Operation, Status


class Phase(Enum):
    """Whether a call begins or ends."""

    INVOKE = 0
    RETURN = 1


@dataclass(frozen=True, slots=True)
class HistoryEntry:
    """One line of a history: *phase* of *operation*, called by *process*, at the time *at*."""

    at: float
    phase: Phase
    process: int
    operation: Operation


def entries(history: History) -> list[HistoryEntry]:
    """
    Return the beginnings and ends of all calls in the order of time.

    A client is a process as long as each of its calls ends before the next one begins. Otherwise,
    and after a call of unknown outcome, it goes on as another process. Of equal times beginnings go
    first, so that the calls count as concurrent, as they do here.
    """
    idle_since: list[float] = []
    of_client: dict[str, list[int]] = {}
    found = []
    for operation in sorted(history, key=lambda o: (o.called_at, o.returned_at, o.name)):
        own = of_client.setdefault(operation.client, [])
        process = next((one for one in own if idle_since[one] < operation.called_at), None)
        if process is None:
            process = len(idle_since)
            idle_since.append(math.inf)
            own.append(process)
        found.append(HistoryEntry(operation.called_at, Phase.INVOKE, process, operation))
        idle_since[process] = _ended_at(operation)
        if operation.status is Status.UNKNOWN or idle_since[process] == math.inf:
            own.remove(process)
        if idle_since[process] < math.inf:
            found.append(HistoryEntry(idle_since[process], Phase.RETURN, process, operation))
    return sorted(found, key=lambda entry: (entry.at, entry.phase.value, entry.process))


def _ended_at(operation: Operation) -> float:
    """Return when *operation* ended. A refusal must end: what has no end may have happened."""
    if operation.status is Status.REFUSED and operation.returned_at == math.inf:
        return operation.called_at
    return operation.returned_at
