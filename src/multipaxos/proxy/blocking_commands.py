"""
Runs blocking commands, such as BLPOP, at our Redis proxy. Each command takes two steps.

The first step is the *wait*: the proxy asks a server to tell it when an element may be available.
The second is the *pop*: an ordinary request that takes the element. The client's timeout can end
only the wait, never the pop. So no client gets nil while a pop may still take an element for it.
"""

from dataclasses import dataclass
from functools import partial
from itertools import count

from multipaxos.chain.links import Chosen, Outcome
from multipaxos.front_end.commands.proxy_protocol import Await, Leave
from multipaxos.front_end.requests.pops import BlockedClient, PopSubmitter
from multipaxos.machines.commands.waits import last_id_queries, resolve_last_ids
from multipaxos.machines.pipelines import pack_pipeline
from multipaxos.machines.state_machine import Failure
from multipaxos.proxy.requests import ProxyRequests
from multipaxos.proxy.server_connection import ProxyEnvironment
from multipaxos.proxy.upstream import ServerCall, Upstream

WAIT_SECONDS_MIN = 0.001


@dataclass(slots=True)
class _QueueEntry:
    """A blocked client's entry in the server's wait queue."""

    waiter_id: int
    """The number by which the server knows this client."""
    deadline: float
    call: ServerCall | None = None
    """The latest ``Await`` call that was made for this client; None before the first."""


class ProxyBlockedClients:
    """
    Keeps the proxy's clients that wait in a blocking command, such as BLPOP.

    It implements :class:`~multipaxos.front_end.back_end.BlockedClients`.
    """

    def __init__(
        self, requests: ProxyRequests, upstream: Upstream, environment: ProxyEnvironment
    ) -> None:
        """Send the waits to a server through *upstream*, and the pops through *requests*."""
        self.unsent_wait_cancellations: list[Leave] = []
        """The messages, not sent yet, that tell the server which clients have stopped waiting."""
        self._upstream = upstream
        self._clock = environment.clock
        self._pops = PopSubmitter(
            requests, environment.clock, environment.log, lambda: environment.servers.progress.link
        )
        self._entries: dict[BlockedClient, _QueueEntry] = {}
        self._waiter_ids = count(1)

    def __len__(self) -> int:
        """Return how many clients are blocked."""
        return len(self._entries)

    def add(self, waiter: BlockedClient) -> None:
        """Register the blocked *waiter*, and ask a server to say when its pop may succeed."""
        deadline = self._clock.seconds() + waiter.wait.timeout_seconds
        self._entries[waiter] = _QueueEntry(next(self._waiter_ids), deadline)
        if reads := last_id_queries(waiter.command):
            # For XREAD, first replace each ``$`` by the stream's current last id. If the wait were
            # sent to another server after a failover, ``$`` would stand for a later entry there,
            # and the entries in between would be missed.
            on_last_ids = partial(self._resolve_last_ids, waiter)
            read_pipeline = pack_pipeline(reads, reads=True)
            waiter.pop = self._pops.submit(
                read_pipeline, record_outcome=lambda _: None, on_outcome=on_last_ids
            )
        else:
            self._wait(waiter)

    def remove(self, waiter: BlockedClient) -> None:
        """End the wait of *waiter*. From now on, no element may be popped for it."""
        entry = self._entries.pop(waiter)
        if waiter.pop is not None:
            self._pops.withdraw(waiter.pop)
        if entry.call is not None:
            self._upstream.cancel(entry.call)
            # An attempt that was not refused may have put the client into the server's wait queue.
            if entry.call.unresolved_attempts:
                self.unsent_wait_cancellations.append(Leave(entry.waiter_id))
                self._upstream.flush_soon()

    def _resolve_last_ids(self, waiter: BlockedClient, outcome: Outcome) -> None:
        """Replace each ``$`` in the waiter's XREAD by that stream's last id, from *outcome*."""
        if isinstance(outcome, Chosen) and isinstance(outcome.result, tuple):
            waiter.command = resolve_last_ids(waiter.command, outcome.result)
            stream_count = sum(not isinstance(result, Failure) for result in outcome.result)
            # Up to date: the server has applied all writes from before the wait began.
            waiter.is_up_to_date = stream_count == len(waiter.wait.keys)
            outcome = Chosen(link=outcome.link, result=None)
        self._on_pop_outcome(waiter, outcome)

    def _wait(self, waiter: BlockedClient) -> None:
        entry = self._entries[waiter]

        def build_message(number: int) -> Await:
            seconds_left = max(WAIT_SECONDS_MIN, entry.deadline - self._clock.seconds())
            # A timeout of 0 means no timeout, and must stay 0.
            seconds = waiter.wait.timeout_seconds and seconds_left
            return Await(number, entry.waiter_id, waiter.command, seconds, waiter.is_up_to_date)

        entry.call = self._upstream.add(
            ServerCall(build_message, partial(self._on_wait_outcome, waiter), is_blocking=True)
        )

    def _on_wait_outcome(self, waiter: BlockedClient, outcome: Outcome) -> None:
        if isinstance(outcome, Chosen) and outcome.result is True:
            on_popped = partial(self._on_pop_outcome, waiter)
            waiter.pop = self._pops.submit(waiter.command, lambda _: None, on_popped)
        else:
            self._complete(waiter, outcome)

    def _on_pop_outcome(self, waiter: BlockedClient, outcome: Outcome) -> None:
        waiter.pop = None
        if _is_nil(outcome) and not waiter.is_timed_out:
            self._wait(waiter)
        else:
            self._complete(waiter, outcome)

    def _complete(self, waiter: BlockedClient, outcome: Outcome) -> None:
        self.remove(waiter)
        if _is_nil(outcome):
            waiter.on_outcome(None)
        else:
            waiter.on_outcome(outcome)


def _is_nil(outcome: Outcome) -> bool:
    return isinstance(outcome, Chosen) and outcome.result is None
