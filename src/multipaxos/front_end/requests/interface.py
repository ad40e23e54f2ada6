"""
The interface through which the requests of clients are submitted to the cluster.

It is used by connections and by the I/O worker. It is implemented by each back end.
"""

from collections.abc import Callable
from enum import Enum, auto
from typing import Protocol, TypeAlias

from multipaxos.chain.links import Chosen, Code, Outcome, Refused, RequestID
from multipaxos.machines.state_machine import Command, Failure
from multipaxos.machines.texts.sizes import RESULT_TOO_LARGE

OnOutcome: TypeAlias = Callable[[Outcome], None]

NO_MAJORITY = "too few servers answer to decide anything"
STALLED = "this server does not catch up with the others"
NOT_A_MEMBER = "this server is not a member of the cluster"
UNAVAILABLE_REASONS = frozenset({NO_MAJORITY, STALLED, NOT_A_MEMBER})
"""The reasons for which a back end may be cut off from the cluster."""


class ClientKind(Enum):
    """Whose request it is. That decides how an overloaded server treats a write."""

    STORE = auto()
    """It retries under the same request id, and tries another server if it gets no answer soon."""
    REDIS_CLIENT = auto()
    """It waits until its own timeout, if it has one."""
    PROXY = auto()
    """It waits as long as its own Redis clients do, and sends less while answers are late."""


class Requests(Protocol):
    """Submits requests to the cluster's replicated log, and reports their outcomes."""

    on_ready: Callable[[], None]
    """Called when :meth:`is_ready` may have turned true again."""
    on_blocked_by_script: Callable[[], None]
    """Called when :meth:`is_blocked_by_script` has turned true for some requests."""

    def submit(
        self,
        request_id: RequestID,
        command: Command,
        on_outcome: OnOutcome,
        *,
        since: int | None = None,
        is_divisible: bool = False,
        will_flush: bool = False,
        client_kind: ClientKind | None = None,
        on_overdue: OnOutcome | None = None,
    ) -> None:
        """
        Have *command* applied exactly once, and call *on_outcome* with its outcome.

        *on_outcome* may be called before this method returns.

        Normally, the request is sent in the next event loop iteration. But if *will_flush* is
        true, the caller must send it by calling :meth:`flush`.

        *since* is the number of the first entry of the replicated log that could hold an earlier
        attempt with the same request id.

        *is_divisible* says that the request is a pipeline whose commands the caller could also
        submit one by one. It may be refused as a whole: see :func:`must_split_pipeline`.

        With a *client_kind*, an overloaded server may hold a write back, and let newer ones
        overtake it.

        A proxy normally gives up on a request that times out. But if *on_overdue* is given, the
        proxy calls that function at the timeout, and keeps waiting for the real outcome.
        """

    def flush(self) -> None:
        """Send the submitted requests now."""

    def is_ready(self, *, for_reads: bool) -> bool:
        """
        Return whether the back end wants further requests now.

        If it does not, the caller should hold its commands back, and later submit them together as
        one request.
        """

    def is_blocked_by_script(self, request_id: RequestID) -> bool:
        """Return whether a request waits for a slow Lua script, and so counts toward no limit."""

    def remove_callback(self, request_id: RequestID, on_outcome: OnOutcome) -> None:
        """Do not call *on_outcome* any more. The request itself continues."""

    def withdraw(self, request_id: RequestID) -> None:
        """Drop a request, unless a server has already begun to replicate it."""

    def cancel_if_unsent(self, request_id: RequestID, *, is_shared: bool) -> bool:
        """
        Drop a request that a client has given up, provided that it has reached no server yet.

        Return whether it was dropped. If not, the request still gets its outcome. *is_shared* says
        that the request also holds commands of other clients, which need that outcome.
        """

    def revoke(self, request_id: RequestID, since: int) -> None:
        """
        Try to keep a write from being applied by any server.

        The write's outcome then shows whether it was applied after all.
        """


def must_split_pipeline(outcome: Outcome) -> bool:
    """
    Return whether a pipeline was rejected as a whole, possibly because of one of its commands.

    Nothing of it was applied, so its commands can be submitted again in smaller groups.
    """
    if isinstance(outcome, Chosen):
        return isinstance(outcome.result, Failure) and outcome.result != RESULT_TOO_LARGE
    return (
        isinstance(outcome, Refused)
        and outcome.code in (None, Code.NO_MEMORY)
        and outcome.reason not in UNAVAILABLE_REASONS
    )
