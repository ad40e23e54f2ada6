"""The input of the linearizability check: client operations, with their times and results."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, StrEnum
from typing import Final, Literal, TypeAlias

from typing_extensions import override

from multipaxos.chain.links import Chosen, Outcome, Refused, RequestID
from multipaxos.errors import MultipaxosError
from multipaxos.instruments.invariants.formatting import format_command, format_result
from multipaxos.machines import state_machine
from multipaxos.machines.state_machine import Command


class BadHistoryError(MultipaxosError, ValueError):
    """The text is not a valid history; the message says where and why."""


class Status(StrEnum):
    """The outcome that a client saw: done, certainly not done, or unknown."""

    OK = "ok"
    REFUSED = "refused"
    UNKNOWN = "unknown"


class Untold(Enum):
    """The placeholder result of a call that is only known to have succeeded."""

    UNTOLD = "untold"


UNTOLD: Final = Untold.UNTOLD

Result: TypeAlias = state_machine.Result | Literal[Untold.UNTOLD]


@dataclass(frozen=True, slots=True, kw_only=True)
class Operation:
    """
    One call of one client.

    *called_at* and *returned_at* are its start and end; the end is infinite if it never returned.
    *name* is the request id, as in ``client/7``; a client's calls are sequential. *result* is the
    state machine's answer to *command*. *link* is the link that held the request, if the client or
    an observer of the chain knows it.
    """

    name: str
    command: Command
    status: Status = Status.OK
    result: Result = UNTOLD
    called_at: float
    returned_at: float = math.inf
    link: int | None = None

    @property
    def known_at(self) -> float:
        """The latest time at which it took effect; infinite if its outcome is unknown."""
        return self.returned_at if self.status is Status.OK else math.inf

    @property
    def client(self) -> str:
        """The calling client: the name up to its last slash."""
        return self.name.rpartition("/")[0] or self.name

    @override
    def __str__(self) -> str:
        command = format_command(self.command)
        interval = f"[{self.called_at:.6f}, {self._format_return_time()}]"
        return f"{self.name} {command}{self._format_outcome()} {interval}"

    def _format_outcome(self) -> str:
        if self.status is not Status.OK:
            return f" -> {self.status}"
        if self.result is UNTOLD or self.result is True:
            return ""
        return f" -> {format_result(self.result)}"

    def _format_return_time(self) -> str:
        return "?" if self.returned_at == math.inf else f"{self.returned_at:.6f}"


History: TypeAlias = Sequence[Operation]
"""The operations of all clients of one cluster, in any order."""


def build_operation(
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
    result: Result = UNTOLD
    if isinstance(outcome, Chosen):  # The cluster has executed the request.
        status = Status.OK
        result = outcome.result
        link = outcome.link
    elif isinstance(outcome, Refused) and tries == 1:
        status = Status.REFUSED
    else:
        status = Status.UNKNOWN
    if returned_at is None:
        returned_at = math.inf
    return Operation(
        name=str(request_id),
        command=command,
        status=status,
        result=result,
        called_at=called_at,
        returned_at=returned_at,
        link=link,
    )
