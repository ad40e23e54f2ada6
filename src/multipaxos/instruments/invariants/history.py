"""What the clients saw, as operations: made of requests, commands and outcomes."""

import math

from multipaxos.chain.links import Chosen, Outcome, Refused, RequestID
from multipaxos.instruments.invariants.linearizability import UNTOLD, Operation, Status
from multipaxos.machines.state_machine import Command


def operation_of(
    request_id: RequestID,
    command: Command,
    outcome: Outcome | None,
    *,
    called_at: float,
    returned_at: float | None,
    tries: int = 1,
    link: int | None = None,
) -> Operation:
    """
    Return the operation for *request_id*; an *outcome* of None means no answer yet.

    A refusal after several *tries* leaves the outcome unknown, because an earlier try may have
    succeeded. *link* is the link that holds the request, if an observer knows it.
    """
    chosen = outcome if isinstance(outcome, Chosen) else None
    return Operation(
        name=str(request_id),
        command=command,
        status=_status(outcome, tries),
        result=UNTOLD if chosen is None else chosen.result,
        called_at=called_at,
        returned_at=math.inf if returned_at is None else returned_at,
        link=link if chosen is None else chosen.link,
    )


def _status(outcome: Outcome | None, tries: int) -> Status:
    if isinstance(outcome, Chosen):
        return Status.OK
    return Status.REFUSED if isinstance(outcome, Refused) and tries == 1 else Status.UNKNOWN
