"""A client request's id and its possible outcomes. Both servers and clients import this module."""

from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple, TypeAlias

from typing_extensions import override

from multipaxos.machines.state_machine import Result

DERIVED = {"derived": True}
"""Marks a field that is never saved or sent."""


class RequestID(NamedTuple):
    """
    The id of a request; a retry through any server is applied once.

    *client* is unique to one client session; *sequence* numbers its requests, sent one at a time.
    """

    client: str
    sequence: int

    @override
    def __str__(self) -> str:
        return f"{self.client}/{self.sequence}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Chosen:
    """The request is in the chain: *link* holds it, the state machine answered *result*."""

    link: int
    result: Result


class Code(StrEnum):
    """An error code that clients act on."""

    BUSY = "BUSY"
    """The server is overloaded, or not ready for this yet: try again after a pause."""
    NOT_MEMBER = "NOT_MEMBER"
    """The server does not vote: ask a member."""
    NO_MEMORY = "NO_MEMORY"
    """The state would outgrow the server's memory: delete keys first."""
    FORGOTTEN = "FORGOTTEN"
    """The request predates all remaining client sessions, so no server knows its outcome."""
    NOT_PROPOSED = "NOT_PROPOSED"
    """
    The request is too old to deduplicate, and this server did not propose it.

    If no other server has received it, the client can resend it as a new request.
    """
    SUPERSEDED = "SUPERSEDED"
    """A later request of this client was applied, so no server knows this request's outcome."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Refused:
    """The request was not and will not be proposed by this server, for this *reason*."""

    reason: str
    code: Code | None = field(default=None, compare=False, repr=False, metadata=DERIVED)


@dataclass(frozen=True, slots=True, kw_only=True)
class Unknown:
    """The server cannot tell whether the request was or will be applied, for this *reason*."""

    reason: str
    code: Code | None = field(default=None, compare=False, repr=False, metadata=DERIVED)


Outcome: TypeAlias = Chosen | Refused | Unknown

OVERLOADED = Refused(
    reason="busy: the cluster is offered more writes than it serves", code=Code.BUSY
)
"""
The refusal of a write that has waited at a working server, and should be sent to it again.

Another server would only forward it to the same master. Clients recognize the reason, because
those of earlier releases would not retry after a new code.
"""
