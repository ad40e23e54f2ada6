"""
Submits the pops of commands such as BLPOP, so that no element is lost if a client disconnects.

A pop keeps its request id however often it is sent, so it is applied only once.

When a client leaves, its pop cannot simply be dropped, because other servers may already hold
copies of the pop. Instead, a no-op is submitted under the same request id. The servers apply either
the pop or the no-op, whichever reaches the replicated log first, and the result shows which it was.

If the pop was applied, the popped element is pushed back. An element that the command has moved to
another list stays there, because its worker may already have resumed it.

A popped element can still be lost in these cases:

- The server sent the reply, but the caller never read it. The caller died just then, or its host
  had vanished, which a server takes up to a minute to notice. Redis has the same gap.
- The caller's server or proxy stopped between the pop and the reply, or before it had put the
  element back.
- The caller's server was cut off during the pop, and caught up from a snapshot in which the element
  was gone, but the pop's reply was not kept. If the caller is still connected, it gets ``UNKNOWN``.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from multipaxos.chain.links import Chosen, Outcome, Refused, RequestID
from multipaxos.front_end.log import Log
from multipaxos.front_end.requests.ids import RequestIDPool, new_client_id
from multipaxos.front_end.requests.interface import OnOutcome, Requests
from multipaxos.front_end.unexpected_errors import report_unexpected_error
from multipaxos.loop.reactor import Scheduler, Timeout
from multipaxos.machines.commands.waits import BlockingWait, push_back_command
from multipaxos.machines.keyed_machine import COMMANDS
from multipaxos.machines.pipelines import READ_PIPELINE
from multipaxos.machines.state_machine import Command, Failure

RETRY_SECONDS = 1.0
"""
How long to wait before trying again to push a popped element back, when the cluster was too busy or
too full to accept it.
"""

_READ_COMMANDS = frozenset(
    {READ_PIPELINE, *(name for name, declared in COMMANDS.items() if declared.is_read)}
)
"""
The commands that only read, such as XREAD. They need no undoing if their blocked client leaves.
"""

BLOCKED_KEY_BYTES = 700
"""About how much memory a blocked client takes for each of its keys."""


@dataclass(slots=True, eq=False)
class Pop:
    """One attempt of a waiting client to take an element."""

    request_id: RequestID
    command: Command
    earliest_link: int
    """
    The number of the log entry that the servers were working on when the pop was first submitted.
    No earlier entry can hold the pop.
    """
    on_outcome: OnOutcome | None
    """The callback for the pop's outcome. This field is set to None when the client leaves."""
    is_answered: bool = False


@dataclass(slots=True, eq=False)
class BlockedClient:
    """A client that waits in a blocking command."""

    command: Command
    wait: BlockingWait
    """The keys that the command is blocked on, and its timeout."""
    on_outcome: Callable[[Outcome | None], None]
    """
    The callback for the end of the wait. Its argument is the command's outcome, or None if the wait
    has timed out without finding an element.
    """
    track_request: Callable[[], OnOutcome]
    """Called when a pop begins. It returns the function that records the pop's outcome."""
    wake_proxy: Callable[[OnOutcome], None] | None = None
    """
    A function that tells the client's proxy to try a pop. It is set only if the client is connected
    through our Redis proxy, which submits its clients' pops itself.

    Its argument is a callback, which is called if the pop finds nothing.
    """
    pop: Pop | None = None
    """The pop that is in flight, if any."""
    is_up_to_date: bool = False
    """
    Whether this server is known to have applied all writes from before the wait began. If so, it
    can look for elements in its own state, without asking the other servers.
    """
    is_timed_out: bool = False
    """Whether the wait must end after the current pop, as when its timeout has passed."""
    timeout: Timeout = field(default_factory=Timeout)


class PopSubmitter:
    """
    Submits the pops of blocked clients.

    A server has one instance for all its clients. A proxy has one for each set of credentials with
    which its clients have logged in.
    """

    def __init__(
        self, requests: Requests, clock: Scheduler, log: Log, current_link: Callable[[], int]
    ) -> None:
        """*current_link* returns the number of the log entry that the servers are deciding."""
        self._requests = requests
        self._clock = clock
        self._log = log
        self._current_link = current_link
        self._ids = RequestIDPool(partial(new_client_id, "pop"))

    def submit(self, command: Command, record_outcome: OnOutcome, on_outcome: OnOutcome) -> Pop:
        """
        Submit *command*, which is a pop, and pass its outcome to two callbacks.

        *record_outcome* is always called, and *on_outcome* only if the client is still connected.
        """
        pop = Pop(self._ids.take(), command, self._current_link(), on_outcome)

        def on_answer(outcome: Outcome) -> None:
            pop.is_answered = True
            record_outcome(outcome)
            # Reply in the next event loop iteration: this iteration may still reveal that the
            # client has disconnected, and the element must then be put back.
            self._clock.callLater(0, partial(self._deliver_or_undo, pop, outcome))

        self._propose(pop, on_answer)
        return pop

    def withdraw(self, pop: Pop) -> None:
        """Keep *pop* from being applied, or else undo it."""
        pop.on_outcome = None
        if not pop.is_answered and pop.command[0] not in _READ_COMMANDS:
            self._requests.revoke(pop.request_id, pop.earliest_link)

    def _propose(self, pop: Pop, on_outcome: OnOutcome) -> None:
        """Submit *pop*. Its outcome goes to *on_outcome*, even if it comes after a timeout."""

        def on_timeout(unknown: Outcome) -> None:
            """Handle a timeout: withdraw the pop, and tell the client its outcome is unknown."""
            notify_client = pop.on_outcome
            if notify_client is not None:
                self.withdraw(pop)
                notify_client(unknown)

        self._requests.submit(
            pop.request_id, pop.command, on_outcome, since=pop.earliest_link, on_overdue=on_timeout
        )

    def _deliver_or_undo(self, pop: Pop, outcome: Outcome) -> None:
        self._ids.release(pop.request_id)
        if pop.on_outcome is not None:
            pop.on_outcome(outcome)
        elif isinstance(outcome, Chosen):  # The cluster has executed the pop or the no-op.
            try:
                undo = push_back_command(pop.command, outcome.result)
            except Exception as error:  # noqa: BLE001 - a bug must not stop the process
                report_unexpected_error(error)
                return
            if undo is not None:
                self._put_back(undo)

    def _put_back(self, undo: Command) -> None:
        request_id = self._ids.take()

        def on_answer(outcome: Outcome) -> None:
            self._ids.release(request_id)
            result = outcome.result if isinstance(outcome, Chosen) else Failure(outcome.reason)
            if not isinstance(result, Failure):
                return
            if isinstance(outcome, Refused) or result.text.startswith("OOM"):
                self._clock.callLater(RETRY_SECONDS, partial(self._put_back, undo))
            else:
                text = f"may have lost what it popped for a disconnected client: {result.text}"
                self._log.warning_event("pop", text)

        self._propose(Pop(request_id, undo, self._current_link(), on_outcome=None), on_answer)
