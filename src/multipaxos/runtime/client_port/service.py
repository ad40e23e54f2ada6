"""The types shared by the client port and its server."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Protocol, TypeAlias

from multipaxos.chain.links import Outcome, RequestID
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.address import Address

Info: TypeAlias = Mapping[str, Mapping[str, object]]
"""The content of an INFO reply: sections by title, each with its fields."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Role:
    """
    A server's role: it either proposes requests itself or forwards them to a master.

    *master* is the master's client address, or None if no other server is master. *is_followed*
    holds while its lease is respected. *link* is the newest link that the server knows.
    """

    link: int
    master: Address | None = None
    is_followed: bool = False


STILL_ASKING = "it asks the other members first"
"""The start of the refusal from a server that does not yet know whether it is alone."""


class CannotGoOnError(Exception):
    """The server refuses to continue alone; the message says why."""


class CallObserver(Protocol):
    """Observes client requests and replies without changing anything, as a trace writer does."""

    def called(self, request_id: RequestID, command: Command) -> None:
        """Report that a client requested *command*."""

    def returned(self, request_id: RequestID, command: Command, outcome: Outcome) -> None:
        """Report the *outcome* that a client received, or that it will never receive one."""
