"""
Fetches Pub/Sub messages for the clients of our Redis proxy, from whichever server is in use.

Messages are ordered by the chain, which is the same at all servers. Each answer from a server names
the last link that it covers, and the proxy's next call asks for all messages after that link.

The proxy starts or ends a subscription only between two answers, and it tells the server of a new
subscription before starting it. So a subscriber gets each message once and in order.

If no server still has all the messages that a subscriber needs, the subscriber is disconnected.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from itertools import chain
from typing import Any, NamedTuple

from multipaxos.chain.links import Chosen, Outcome, Refused, Unknown
from multipaxos.client.servers import Endpoint
from multipaxos.front_end.commands.actions import Subscribe, SubscriptionKind
from multipaxos.front_end.commands.proxy_protocol import MESSAGES_DISCARDED, Audiences, Listen
from multipaxos.front_end.port.channels import PATTERN, Channels
from multipaxos.loop.reactor import Scheduler, Timeout
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.pipelined import PipelinedMachine
from multipaxos.machines.keyspace.incremental_scan import Steps
from multipaxos.proxy.upstream import TICK_SECONDS, ServerCall, Upstream

MISSING_MESSAGES_WAIT_SECONDS = 2.0
"""
How many seconds to wait for an unreachable server, in the hope that it still has missing messages.

The wait begins when all reachable servers turn out to have discarded messages that the subscribers
still need.
"""

_MACHINE = PipelinedMachine(Dictionary())
"""A key-value state machine, used only to find the PUBLISH commands in the fetched requests."""
_NO_CHANGE = Subscribe(kind=SubscriptionKind.CHANNEL, names=(), is_unsubscribe=False)


class SubscriptionChange(NamedTuple):
    """
    A client's request to subscribe or unsubscribe.

    The request is put off until the server next answers the proxy's call for published messages.
    """

    action: Subscribe
    job: Steps[None]
    """A generator that performs the *action* and replies to the client."""
    refuse: Callable[[Refused | Unknown], None]
    """A function that replies to the client with an error, if the change cannot be made."""


class PubSubFeed:
    """Fetches published messages from the servers, and gives them to the proxy's channels."""

    def __init__(self, channels: Channels, upstream: Upstream, clock: Scheduler) -> None:
        self._channels = channels
        self._clock = clock
        channels.on_change = self._on_subscribers_changed
        self.fetched_link: int | None = None
        """
        The position in the replicated log up to which all messages have been fetched.

        It is None while there are no subscribers.
        """
        self._upstream = upstream
        self._call: ServerCall | None = None
        """The pending call that asks the server for more messages; None if there is none."""
        self._changes_in_flight: list[SubscriptionChange] = []
        """The subscription changes that take effect when the server answers ``_call``."""
        self._queued_changes: list[SubscriptionChange] = []
        """
        The subscription changes that arrived after ``_call`` was made. They must wait for the
        following call to the server.
        """
        self._pending_subscriptions: Counter[tuple[SubscriptionKind, str]] = Counter()
        """For each channel or pattern, the number of subscriptions requested but not yet begun."""
        self._unsent_counts: dict[tuple[SubscriptionKind, str], None] = {}
        """The channels and patterns whose numbers of subscribers must be sent to the server."""
        self._servers_missing_messages: dict[Endpoint, float] = {}
        """The servers that have discarded the needed messages, and when each first reported it."""
        self._retry_timer = Timeout()

    def queue_change(self, change: SubscriptionChange) -> None:
        """Queue *change*. It takes effect once the messages published so far are delivered."""
        self._adjust_pending_count(change.action, 1)
        self._queued_changes.append(change)
        if not self._changes_in_flight:
            self._fetch_messages()

    @property
    def has_pending_unsubscribe(self) -> bool:
        """Whether the server still counts a subscriber that has asked to leave."""
        return any(
            change.action.is_unsubscribe
            for change in chain(self._changes_in_flight, self._queued_changes)
        )

    def after_changes(self, job: Steps[None]) -> None:
        """
        Run the generator *job* once the pending subscription changes are done.

        Call this only while at least one change is pending.
        """
        changes = self._queued_changes or self._changes_in_flight
        changes.append(SubscriptionChange(_NO_CHANGE, job, lambda _: self._channels.queue.add(job)))

    def _on_subscribers_changed(self, kind: SubscriptionKind, name: str) -> None:
        self._unsent_counts[kind, name] = None
        self._upstream.flush_soon()

    def resend_all_counts(self) -> None:
        """Mark all numbers of subscribers as unsent, because the proxy has changed servers."""
        subscribed = (
            (kind, name) for kind, names in self._channels.subscribers.items() for name in names
        )
        self._unsent_counts = dict.fromkeys((*subscribed, *self._pending_subscriptions))

    def take_notifications(self) -> Iterator[Audiences]:
        """Yield an ``Audiences`` message with the subscriber counts that may have changed."""
        counts = []
        for kind, name in self._unsent_counts:
            active_count = len(self._channels.subscribers[kind].get(name, ()))
            pending_count = self._pending_subscriptions[kind, name]
            counts.append((kind, name, active_count + pending_count))
        self._unsent_counts.clear()
        if counts:
            yield Audiences(counts)

    def _adjust_pending_count(self, action: Subscribe, delta: int) -> None:
        """
        Adjust the count of pending subscriptions for each channel or pattern in *action*.

        *delta* is the amount to add, 1 or -1. If *action* unsubscribes, no count changes.
        """
        if not action.is_unsubscribe:
            for name in action.names:
                key = (action.kind, name)
                self._pending_subscriptions[key] += delta
                self._unsent_counts[key] = None
                if not self._pending_subscriptions[key]:
                    del self._pending_subscriptions[key]
        self._upstream.flush_soon()

    def _fetch_messages(self) -> None:
        if self._call is not None:
            self._upstream.cancel(self._call)
        self._call = None
        self._changes_in_flight = self._changes_in_flight + self._queued_changes
        self._queued_changes = []
        if self._changes_in_flight or self._channels:
            # Listen is a long poll, unless subscription changes are waiting for its answer.
            build_message = partial(
                Listen, after=self.fetched_link, waits=not self._changes_in_flight
            )
            self._call = self._upstream.add(ServerCall(build_message, self._on_outcome))
        else:
            self.fetched_link = None

    def _on_outcome(self, outcome: Outcome) -> None:
        if isinstance(outcome, Chosen):  # The call has succeeded.
            messages: Any = outcome.result
            self.fetched_link = outcome.link
            self._servers_missing_messages.clear()
            self._channels.publish(_MACHINE, messages)
            for change in tuple(self._changes_in_flight):
                self._channels.queue.add(self._perform(change))
            self._changes_in_flight = []
        elif outcome == MESSAGES_DISCARDED and self._has_other_server():
            self._upstream.avoid_current_server()
        elif outcome == MESSAGES_DISCARDED and self._expects_other_server():
            self._retry_timer.set(self._clock, TICK_SECONDS, self._fetch_messages)
            return
        elif self._upstream.why_unavailable:
            self._refuse(outcome, lambda _: True)
        elif outcome == MESSAGES_DISCARDED or isinstance(outcome, Unknown):
            self._disconnect_subscribers(outcome.reason)
        # The server may have refused because of its limit on patterns, so try without the new ones.
        elif not self._refuse(
            outcome, lambda action: action.kind is PATTERN and not action.is_unsubscribe
        ):
            self._refuse(outcome, lambda _: True)
            self._disconnect_subscribers(outcome.reason)
        self._fetch_messages()

    def _perform(self, change: SubscriptionChange) -> Steps[None]:
        yield from change.job
        self._adjust_pending_count(change.action, -1)

    def _refuse(
        self, outcome: Refused | Unknown, should_refuse: Callable[[Subscribe], bool]
    ) -> bool:
        """Refuse the changes that *should_refuse* selects; return whether there were any."""
        waiting = self._changes_in_flight + self._queued_changes
        self._queued_changes = []
        self._changes_in_flight = [change for change in waiting if not should_refuse(change.action)]
        for change in waiting:
            if should_refuse(change.action):
                self._adjust_pending_count(change.action, -1)
                change.refuse(outcome)
        return len(waiting) > len(self._changes_in_flight)

    def _has_other_server(self) -> bool:
        """Record that this server lacks the messages. Return whether another can be tried."""
        assert self._upstream.current is not None, "it has just answered"
        self._servers_missing_messages.setdefault(
            self._upstream.current.server, self._clock.seconds()
        )
        return any(
            connection.server not in self._servers_missing_messages
            for connection in self._upstream.usable_connections()
        )

    def _expects_other_server(self) -> bool:
        """Return whether to keep waiting for an unreachable server that may have the messages."""
        deadline = max(self._servers_missing_messages.values()) + MISSING_MESSAGES_WAIT_SECONDS
        is_recent = self._clock.seconds() < deadline
        return is_recent and any(
            server not in self._servers_missing_messages for server in self._upstream.connections
        )

    def _disconnect_subscribers(self, why: str) -> None:
        """Disconnect all subscribers, because they have missed messages."""
        self.fetched_link = None
        self._channels.disconnect_all(why)
