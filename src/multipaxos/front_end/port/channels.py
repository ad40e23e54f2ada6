"""
Delivers Pub/Sub messages to the subscribers of one server, or of one of our Redis proxies.

A message is delivered once the entry of the replicated log that holds its PUBLISH has been applied.
The delivery is done by *jobs*: generators that run for a few milliseconds at a time, and yield
wherever they may be paused. Subscribing and unsubscribing are jobs in the same queue as deliveries.
So a subscription changes only after all earlier messages have been delivered, and never in the
middle of a delivery.

Invariant: once its subscription is confirmed, a subscriber gets each message once, in the order of
the replicated log. If it would miss a message, its connection is closed.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import chain
from operator import attrgetter
from typing import TypeAlias

from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import Subscribe, SubscriptionKind
from multipaxos.front_end.log import Log
from multipaxos.front_end.port.memory_budget import CLIENT_MEMORY_ALLOWANCE_BYTES
from multipaxos.front_end.port.output import Output
from multipaxos.front_end.port.pubsub_delivery import (
    DeliveryQueue,
    MessageBatch,
    batch_messages,
    encode_push,
)
from multipaxos.front_end.request_input import RequestInput
from multipaxos.front_end.rights import Rights
from multipaxos.front_end.unexpected_errors import report_unexpected_error
from multipaxos.loop.reactor import Scheduler
from multipaxos.loop.time_slices import TimeSlicer
from multipaxos.machines.chunking import count_characters
from multipaxos.machines.commands.publishing import (
    SENTINEL_CHANNELS,
    may_publish,
    publish_commands,
)
from multipaxos.machines.keyspace.incremental_scan import Steps
from multipaxos.machines.state_machine import Command, StateMachine
from multipaxos.machines.texts import as_latin1
from multipaxos.machines.texts.patterns import cost_to_match, length_after_first_star, matcher
from multipaxos.system.memory import STRING_OVERHEAD_BYTES

PATTERNS_MAX = 1024
"""
The most distinct patterns that one user may subscribe to at a server. The limit exists because each
published message must be matched against every pattern.
"""
SEARCHED_CHARACTERS_MAX = 16 * 1024
"""
The maximum total length, in characters, of one user's patterns. Only the part of each pattern after
its first ``*`` is counted.

That part is costly to match, because it is compared at each position of a channel's name.
"""
BACKLOG_BYTES_MAX = 32 * 2**20
"""
The maximum size, in bytes, of the messages that wait to be written to one subscriber. A subscriber
that exceeds it is disconnected, as in Redis.
"""
UNDELIVERED_BYTES_MAX = 128 * 2**20
"""If more bytes of messages than this wait for delivery, all subscribers are disconnected."""
SUBSCRIPTION_CHECK_NS = 1000
"""The estimated time, in nanoseconds, of checking one subscription or pattern."""
TIME_SLICE_NS = 2_000_000
"""
How long the search for a message's subscribers may run before it pauses to let other clients be
served. The time is in nanoseconds, and is estimated rather than measured.
"""
SUBSCRIPTION_BYTES = 400
"""Roughly how many bytes a subscription takes in memory, not counting its channel or pattern."""
DELIVERY_OVERHEAD_BYTES = 1000
"""
The approximate memory overhead, in bytes, of queuing one entry of the replicated log for delivery
to subscribers. The requests in that entry are counted separately.
"""
SUBSCRIPTIONS_PER_SLICE = 1000
"""
The number of channels or patterns that a large SUBSCRIBE or UNSUBSCRIBE handles before it pauses to
let other clients be served.
"""

CHANNEL, PATTERN, SHARD = SubscriptionKind

SubscriberSet: TypeAlias = dict["Subscriber", None]
"""The subscribers of one channel or pattern, as an ordered set."""
Subscription: TypeAlias = tuple["Subscriber", str | None]
"""A subscriber and the pattern that matched. The pattern is None for a subscription by name."""


class Channels:
    """The subscribers of a client port, and the messages that they have yet to get."""

    def __init__(
        self, clock: Scheduler, log: Log, schedule_push: Callable[[Callable[[], None]], None]
    ) -> None:
        """*schedule_push* schedules a callback that writes to a subscriber."""
        self.schedule_push = schedule_push
        self._log = log
        self.subscribers: dict[SubscriptionKind, dict[str, SubscriberSet]] = {
            kind: {} for kind in SubscriptionKind
        }
        """The subscribers of each channel and pattern."""
        self.on_change: Callable[[SubscriptionKind, str], None] = lambda _kind, _name: None
        """Called for each channel or pattern that gains or loses a subscriber."""
        self.patterns_by_user: defaultdict[str, Counter[str]] = defaultdict(Counter)
        """For each user, how many of its connections have subscribed to each pattern."""
        self.queue = DeliveryQueue(TimeSlicer(clock))
        self._matchers: dict[str, tuple[Callable[[str], object], int]] = {}
        """
        Maps each pattern to its compiled form and its estimated cost of matching. The cost is in
        nanoseconds per character of the channel's name.
        """

    def __bool__(self) -> bool:
        """Return whether anybody is subscribed, or about to be."""
        return any(self.subscribers.values()) or bool(self.queue)

    def add(self, subscriber: "Subscriber", kind: SubscriptionKind, name: str, user: str) -> None:
        """Subscribe *subscriber*, who is logged in as *user*, to the channel or pattern *name*."""
        if kind is PATTERN:
            if name not in self._matchers:
                matches = matcher(as_latin1(name))
                _, ns_per_character = cost_to_match(as_latin1(name))
                self._matchers[name] = matches, ns_per_character
            self.patterns_by_user[user][name] += 1
        self.subscribers[kind].setdefault(name, {})[subscriber] = None
        self.on_change(kind, name)

    def remove(
        self, subscriber: "Subscriber", kind: SubscriptionKind, name: str, user: str
    ) -> None:
        """
        Unsubscribe *subscriber* from the channel or pattern *name*.

        *user* must be the user that was passed to :meth:`add` for this subscription.
        """
        by_name = self.subscribers[kind]
        self.on_change(kind, name)
        del by_name[name][subscriber]
        if not by_name[name]:
            del by_name[name]
        if kind is PATTERN:
            self.patterns_by_user[user][name] -= 1
            if not self.patterns_by_user[user][name]:
                del self.patterns_by_user[user][name]
            if name not in by_name:
                del self._matchers[name]

    def publish(self, machine: StateMachine, requests: Iterable[Command]) -> None:
        """
        Queue for delivery any messages that *requests* publish.

        The state *machine* has already applied these requests.
        """
        requests = [*filter(may_publish, requests)]
        if not requests:
            return
        if self.queue.memory_bytes > UNDELIVERED_BYTES_MAX:
            self.queue.drop_waiting_messages(
                self._disconnect_subscribers("messages come faster than they can be delivered")
            )
        job = self._deliver(publish_commands(machine, requests))
        self.queue.add(job, size_of_requests(requests))

    def matching_subscriptions(
        self, kind: SubscriptionKind, channel: str
    ) -> Iterator[list[Subscription]]:
        """Yield, in batches, the subscriptions that match *channel* and whose users may read it."""
        name = as_latin1(channel)
        subscriptions: list[Subscription] = []
        cost_ns = 0
        patterns: list[str | None] = [None]  # None stands for a subscription by name.
        if kind is CHANNEL:
            patterns += self._matchers
        for pattern in patterns:
            if cost_ns > TIME_SLICE_NS:
                yield subscriptions
                subscriptions = []
                cost_ns = 0
            subscribers = self.subscribers[kind].get(channel) if pattern is None else None
            if pattern in self._matchers:
                matches, ns_per_character = self._matchers[pattern]
                cost_ns += SUBSCRIPTION_CHECK_NS + ns_per_character * len(name)
                subscribers = self.subscribers[PATTERN][pattern] if matches(name) else None
            if subscribers:
                cost_ns += SUBSCRIPTION_CHECK_NS * len(subscribers)
                subscriptions += [
                    (subscriber, pattern)
                    for subscriber in subscribers
                    if subscriber.may_read(channel)
                ]
        yield subscriptions

    def disconnect_all(self, why: str) -> None:
        """
        Disconnect all subscribers, because they may miss a message.

        The messages that are already queued are delivered first.
        """
        self.queue.add(self._disconnect_subscribers(why))

    def log_disconnect(self, subscribers: Iterable["Subscriber"], why: str) -> None:
        """Log that *subscribers* are disconnected, and *why*."""
        client_states = [
            subscriber.request_input.client_state
            for subscriber in subscribers
            if subscriber.is_subscribed
        ]
        if client_states:
            count = len(client_states)
            user = client_states[0].login.user
            address = client_states[0].peer_address
            description = f"{count} subscribers, the first" if count > 1 else "a subscriber"
            text = f"disconnects {description} of user {user} at {address}: {why}"
            fields = {"count": count, "user": user, "address": address}
            self._log.warning_event("subscribers dropped", text, **fields)

    # -- the jobs in the queue ---------------------------------------------------------------------

    def _deliver(self, messages: Iterable[Command]) -> Steps[None]:
        # Deliver later, because the server is still applying the replicated log's entry that holds
        # these messages.
        yield
        try:
            for kind, channel, payloads in batch_messages(messages):
                subscribers = yield from self.find_receivers(kind, channel)
                if subscribers:
                    batch = MessageBatch(kind, channel, payloads)
                    for subscriber, patterns in subscribers.items():
                        subscriber.queue_messages(batch, patterns)
                        yield
        except Exception as error:  # noqa: BLE001 - a bug must not stop the process
            report_unexpected_error(error)
            yield from self._disconnect_subscribers("a bug has kept a message from being delivered")

    def find_receivers(
        self, kind: SubscriptionKind, channel: str
    ) -> Steps[dict["Subscriber", list[str | None]]]:
        """
        Map each subscriber that gets the messages on *channel* to its patterns that match.

        Among the patterns, None stands for a subscription to the channel by name.
        """
        patterns: dict[Subscriber, list[str | None]] = {}
        for subscriptions in self.matching_subscriptions(kind, channel):
            for subscriber, pattern in subscriptions:
                patterns.setdefault(subscriber, []).append(pattern)
            yield
        return patterns

    def _disconnect_subscribers(self, why: str) -> Steps[None]:
        """
        Disconnect all subscribers, except those that subscribe only to Redis Sentinel's channels.

        Those subscribers cannot miss a message, because each server generates the messages on
        Sentinel's channels locally. These messages do not pass through the replicated log.
        """
        yield  # Do it later: the replication code may be in the middle of handling an event.
        affected: SubscriberSet = {}
        for name, subscribers in chain(*(by_name.items() for by_name in self.subscribers.values())):
            if name not in SENTINEL_CHANNELS:
                affected.update(subscribers)
            yield
        self.log_disconnect(affected, why)
        for subscriber in filter(attrgetter("is_subscribed"), affected):
            subscriber.close()
            yield


class Subscriber:
    """The subscriptions of one connection, and the messages that wait to be written to it."""

    def __init__(
        self,
        channels: Channels,
        request_input: RequestInput,
        output: Output,
        *,
        on_message: Callable[[], None],
        on_error: Callable[[Exception], None],
        close: Callable[[], None],
    ) -> None:
        """
        *on_message* is called soon after a message arrives, so that the connection can write it.

        *on_error* gets any exception that is raised while the subscriptions change.
        """
        self._subscriptions_bytes = 0
        """Roughly how many bytes of memory this subscriber's subscriptions take."""
        self.backlog_bytes = 0
        """The size, in bytes, of the messages that have not been written to the client yet."""
        self._channels = channels
        self.request_input = request_input
        self._output = output
        self._on_message = on_message
        self._on_error = on_error
        self.close = close
        self._subscriptions: dict[SubscriptionKind, dict[str, str]] = defaultdict(dict)
        """
        The subscriptions, grouped by kind. Each inner dict maps a channel or pattern to the user
        who was logged in when the subscription was made.
        """
        self._backlog: list[resp.Reply] = []
        """The encoded messages that have not been written to the client yet."""

    @property
    def memory_bytes(self) -> int:
        """Roughly how many bytes the subscriptions and the unsent messages take in memory."""
        return self.backlog_bytes + self._subscriptions_bytes

    @property
    def is_subscribed(self) -> bool:
        """
        Whether this subscriber has any subscriptions.

        This becomes false as soon as :meth:`stop` is called, although :class:`Channels` removes the
        subscriptions only later.
        """
        return self._subscriptions_bytes > 0

    def may_read(self, channel: str) -> bool:
        """Return whether this subscriber's user may get the messages on *channel*."""
        return may_read(self.request_input.client_state.login.rights, channel)

    def change_subscriptions(
        self, action: Subscribe, on_reply: Callable[[resp.Reply], None]
    ) -> Steps[None]:
        """
        Subscribe or unsubscribe as *action* says, and then call *on_reply* with the reply.

        This is a generator that yields wherever it may be paused. Any messages that have not been
        written to this subscriber yet are put in front of the reply.
        """
        try:
            yield from self._change_subscriptions(action, on_reply)
        except Exception as error:  # noqa: BLE001 - only this connection fails
            self._on_error(error)

    def _change_subscriptions(
        self, action: Subscribe, on_reply: Callable[[resp.Reply], None]
    ) -> Steps[None]:
        kind = action.kind
        client_state = self.request_input.client_state
        user_patterns = self._channels.patterns_by_user[client_state.login.user]
        if kind is PATTERN and not action.is_unsubscribe:
            limit_error = pattern_limit_error(user_patterns.keys() | action.names)
            if limit_error:
                on_reply(resp.error(f"REFUSED {limit_error}"))
                return
        if action.is_unsubscribe:
            verb = resp.bulk(f"{kind}unsubscribe")
            change = self._remove
        else:
            verb = resp.bulk(f"{kind}subscribe")
            change = self._add
        encoding = client_state.encoding
        counted_kinds = (SHARD,) if kind is SHARD else (CHANNEL, PATTERN)
        confirmations: list[resp.Reply] = []
        names: Sequence[str | None] = action.names or [*self._subscriptions[kind]]
        # As in Redis, unsubscribing from nothing gets one confirmation, with a null name.
        for name in names or [None]:
            if name is not None:
                change(kind, name)
            count = sum(len(self._subscriptions[counted_kind]) for counted_kind in counted_kinds)
            elements = [verb, encoding.bulk(name), resp.integer(count)]
            confirmations.append(encode_push(elements, encoding))
            if not len(confirmations) % SUBSCRIPTIONS_PER_SLICE:
                yield
        new_state = client_state._replace(
            channel_count=len(self._subscriptions[CHANNEL]),
            pattern_count=len(self._subscriptions[PATTERN]),
            shard_channel_count=len(self._subscriptions[SHARD]),
        )
        self.request_input.set_client_state(new_state)
        on_reply(b"".join([*self._take_backlog(), *confirmations]))

    def queue_messages(self, batch: MessageBatch, patterns: Sequence[str | None]) -> None:
        """Queue the consecutive messages in *batch*, once for each of the matching *patterns*."""
        if not self.is_subscribed:
            return
        if batch.size_bytes * (len(patterns) - 1) > BACKLOG_BYTES_MAX:
            self._channels.log_disconnect([self], "too many of its patterns match")
            self.close()
            return
        self._backlog.append(batch.encode(patterns, self.request_input.client_state.encoding))
        self.backlog_bytes += len(self._backlog[-1])
        if self.backlog_bytes > CLIENT_MEMORY_ALLOWANCE_BYTES:
            # Notify the connection now, not later, so that it checks this subscriber's memory
            # against the limit before the same messages are queued for thousands of others.
            self._on_message()
        else:
            self._channels.schedule_push(self._on_message)

    def flush(self) -> None:
        """Write the waiting messages, unless the output is full or busy with a long reply."""
        if self._backlog and not (self._output.is_full or self._output.is_writing):
            self._output.send(b"".join(self._take_backlog()))

    def stop(self) -> None:
        """End all subscriptions, and drop the messages that wait."""
        self._take_backlog()
        if self.is_subscribed:
            names = self._subscriptions
            self._subscriptions = defaultdict(dict)
            self._subscriptions_bytes = 0
            self._channels.queue.add(self._remove_all(names))

    def _remove_all(self, names: dict[SubscriptionKind, dict[str, str]]) -> Steps[None]:
        for kind, users in names.items():
            for count, (name, user) in enumerate(users.items(), 1):
                self._channels.remove(self, kind, name, user)
                if not count % SUBSCRIPTIONS_PER_SLICE:
                    yield

    def _take_backlog(self) -> list[resp.Reply]:
        backlog = self._backlog
        self._backlog = []
        self.backlog_bytes = 0
        return backlog

    def _add(self, kind: SubscriptionKind, name: str) -> None:
        if name not in self._subscriptions[kind]:
            user = self.request_input.client_state.login.user
            self._channels.add(self, kind, name, user)
            self._subscriptions[kind][name] = user
            self._subscriptions_bytes += SUBSCRIPTION_BYTES + len(name)

    def _remove(self, kind: SubscriptionKind, name: str) -> None:
        if name in self._subscriptions[kind]:
            user = self._subscriptions[kind].pop(name)
            self._subscriptions_bytes -= SUBSCRIPTION_BYTES + len(name)
            self._channels.remove(self, kind, name, user)


def size_of_requests(requests: Iterable[Command]) -> int:
    """Estimate the memory, in bytes, taken by the *requests* of one entry of the replicated log."""
    return DELIVERY_OVERHEAD_BYTES + sum(
        STRING_OVERHEAD_BYTES * len(request) + count_characters(request) for request in requests
    )


def pattern_limit_error(patterns: Collection[str]) -> str | None:
    """Return which limit one user would exceed with all these *patterns*; None if they fit."""
    if len(patterns) > PATTERNS_MAX:
        return f"a user has at most {PATTERNS_MAX} distinct patterns at a server"
    if sum(map(length_after_first_star, map(as_latin1, patterns))) > SEARCHED_CHARACTERS_MAX:
        return f"a user's patterns have at most {SEARCHED_CHARACTERS_MAX} characters after a *"
    return None


def may_read(rights: Rights, channel: str) -> bool:
    """Return whether a user with these *rights* may get the messages on *channel*."""
    readable_prefixes = rights.read
    return channel.startswith(readable_prefixes) or channel in SENTINEL_CHANNELS
