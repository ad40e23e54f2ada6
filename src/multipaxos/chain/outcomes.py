"""A request's id and its outcomes: the part of ``links`` that a client needs too."""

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

    *client* is unique to one run of a client; *sequence* counts its requests, sent one at a time.
    """

    client: str
    sequence: int

    @override
    def __str__(self) -> str:
        """Write the request as ``client/sequence``."""
        return f"{self.client}/{self.sequence}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Chosen:
    """The request is in the chain: *link* holds it, the state machine answered *result*."""

    link: int
    result: Result


class Code(StrEnum):
    """A cause that a client acts on. Clients up to release 0.4 go by the reason's words instead."""

    BUSY = "BUSY"
    """The server is overloaded, or not ready for this yet: try again after a pause."""
    NOT_MEMBER = "NOT_MEMBER"
    """The server does not vote: ask a member."""
    NO_MEMORY = "NO_MEMORY"
    """The state would outgrow the server's memory: delete keys first."""
    FORGOTTEN = "FORGOTTEN"
    """The request is older than all that the chain remembers: no server can tell more."""
    NOT_PROPOSED = "NOT_PROPOSED"
    """The same, but this server did not propose it. If no other was asked, send it as a new one."""
    SUPERSEDED = "SUPERSEDED"
    """The chain has a later request of this client: no server can tell more."""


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
