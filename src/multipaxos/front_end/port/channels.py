"""
Delivers published messages to the subscribers of a client port.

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
from multipaxos.front_end.commands.actions import NameKind, Subscribe
from multipaxos.front_end.containment import contain
from multipaxos.front_end.intake import Intake
from multipaxos.front_end.log import Log
from multipaxos.front_end.port.budget import FREE_BYTES
from multipaxos.front_end.port.delivery import DeliveryQueue, MessageRun, push, runs_of
from multipaxos.front_end.port.output import Output
from multipaxos.front_end.rights import Rights
from multipaxos.loop.reactor import Scheduler
from multipaxos.loop.slices import Slices
from multipaxos.machines.commands.publishing import (
    OF_SENTINEL,
    may_publish,
    messages_in,
)
from multipaxos.machines.keyspace.steps import Steps
from multipaxos.machines.pieces import characters_in
from multipaxos.machines.state_machine import Command, StateMachine
from multipaxos.machines.texts import spelled
from multipaxos.machines.texts.patterns import matcher, searched_length, work_to_match
from multipaxos.system.memory import WORD_BYTES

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
SUBSCRIPTION_WORK = 1000
"""The estimated time, in nanoseconds, of checking one subscription or pattern."""
STEP_WORK = 2_000_000
"""
How long the search for a message's subscribers may run before it pauses to let other clients be
served. The time is in nanoseconds, and is estimated rather than measured.
"""
SUBSCRIPTION_BYTES = 400
"""Roughly how many bytes a subscription takes in memory, not counting its channel or pattern."""
JOB_BYTES = 1000
"""
The approximate memory overhead, in bytes, of queuing one entry of the replicated log for delivery
to subscribers. The requests in that entry are counted separately.
"""
NAMES_TOGETHER = 1000
"""
The number of channels or patterns that a large SUBSCRIBE or UNSUBSCRIBE handles before it pauses to
let other clients be served.
"""

CHANNEL, PATTERN, SHARD = NameKind

Audience: TypeAlias = dict["Subscriber", None]
"""The subscribers of one channel or pattern, as an ordered set."""
Subscription: TypeAlias = tuple["Subscriber", str | None]
"""A subscriber and the pattern that matched. The pattern is None for a subscription by name."""


class Channels:
    """The subscribers of a client port, and the messages that they have yet to get."""

    def __init__(
        self, clock: Scheduler, log: Log, soon: Callable[[Callable[[], None]], None]
    ) -> None:
        """Begin without subscribers. *soon* is a function that schedules writes to subscribers."""
        self.soon, self._log = soon, log
        self.audiences: dict[NameKind, dict[str, Audience]] = {kind: {} for kind in NameKind}
        """The subscribers of each channel and pattern."""
        self.on_change: Callable[[NameKind, str], None] = lambda _kind, _name: None
        """Is called for each channel or pattern that gains or loses a subscriber."""
        self.patterns_of: defaultdict[str, Counter[str]] = defaultdict(Counter)
        """For each user, how many of its connections have subscribed to each pattern."""
        self.queue = DeliveryQueue(Slices(clock))
        self._matchers: dict[str, tuple[Callable[[str], object], int]] = {}
        """
        Maps each pattern to its compiled form and its estimated cost of matching. The cost is in
        nanoseconds per character of the channel's name.
        """

    def __bool__(self) -> bool:
        """Tell whether anybody is subscribed, or about to be."""
        return any(self.audiences.values()) or bool(self.queue)

    def add(self, subscriber: "Subscriber", kind: NameKind, name: str, user: str) -> None:
        """Subscribe *subscriber*, who is logged in as *user*, to the channel or pattern *name*."""
        if kind is PATTERN:
            if name not in self._matchers:
                self._matchers[name] = matcher(spelled(name)), work_to_match(spelled(name))[1]
            self.patterns_of[user][name] += 1
        self.audiences[kind].setdefault(name, {})[subscriber] = None
        self.on_change(kind, name)

    def remove(self, subscriber: "Subscriber", kind: NameKind, name: str, user: str) -> None:
        """
        Unsubscribe *subscriber* from the channel or pattern *name*.

        *user* must be the user that was passed to :meth:`add` for this subscription.
        """
        audiences = self.audiences[kind]
        self.on_change(kind, name)
        del audiences[name][subscriber]
        if not audiences[name]:
            del audiences[name]
        if kind is PATTERN:
            self.patterns_of[user][name] -= 1
            if not self.patterns_of[user][name]:
                del self.patterns_of[user][name]
            if name not in audiences:
                del self._matchers[name]

    def publish(self, machine: StateMachine, requests: Iterable[Command]) -> None:
        """
        Queue for delivery any messages that *requests* publish.

        The state *machine* has already applied these requests.
        """
        requests = [*filter(may_publish, requests)]
        if not requests:
            return
        if self.queue.held_bytes > UNDELIVERED_BYTES_MAX:
            self.queue.shed(self._drop_all("messages come faster than they can be delivered"))
        self.queue.add(self._deliver(messages_in(machine, requests)), size_of_requests(requests))

    def covering(self, kind: NameKind, channel: str) -> Iterator[list[Subscription]]:
        """Yield, in batches, the subscriptions that match *channel* and whose users may read it."""
        name, found, work = spelled(channel), list[Subscription](), 0
        for pattern in (None, *self._matchers) if kind is CHANNEL else (None,):
            if work > STEP_WORK:
                yield found
                found, work = [], 0
            audience = self.audiences[kind].get(channel) if pattern is None else None
            if pattern in self._matchers:
                matches, per_character = self._matchers[pattern]
                work += SUBSCRIPTION_WORK + per_character * len(name)
                audience = self.audiences[PATTERN][pattern] if matches(name) else None
            if audience:
                work += SUBSCRIPTION_WORK * len(audience)
                found += [(one, pattern) for one in audience if one.may_read(channel)]
        yield found

    def interrupt(self, why: str) -> None:
        """
        Disconnect all subscribers, because they may miss a message.

        The messages that are already queued are delivered first.
        """
        self.queue.add(self._drop_all(why))

    def log_drop(self, subscribers: Iterable["Subscriber"], why: str) -> None:
        """Log that *subscribers* are disconnected, and *why*."""
        callers = [one.intake.caller for one in subscribers if one.is_listening]
        if callers:
            count, user, address = len(callers), callers[0].login.user, callers[0].peer
            who = f"{count} subscribers, the first" if count > 1 else "a subscriber"
            text = f"disconnects {who} of user {user} at {address}: {why}"
            fields = {"count": count, "user": user, "address": address}
            self._log.alert("subscribers dropped", text, **fields)

    # -- the jobs in the queue ---------------------------------------------------------------------

    def _deliver(self, messages: Iterable[Command]) -> Steps[None]:
        # Deliver later, because the server is still applying the replicated log's entry that holds
        # these messages.
        yield
        try:
            for kind, channel, texts in runs_of(messages):
                if audience := (yield from self.audience_of(kind, channel)):
                    run = MessageRun(kind, channel, texts)
                    for subscriber, patterns in audience.items():
                        subscriber.hear(run, patterns)
                        yield
        except Exception as error:  # noqa: BLE001 - it is contained
            contain(error)
            yield from self._drop_all("a bug has kept a message from being delivered")

    def audience_of(
        self, kind: NameKind, channel: str
    ) -> Steps[dict["Subscriber", list[str | None]]]:
        """
        Map each subscriber that gets the messages on *channel* to its patterns that match.

        Among the patterns, None stands for a subscription to the channel by name.
        """
        patterns: dict[Subscriber, list[str | None]] = {}
        for found in self.covering(kind, channel):
            for subscriber, pattern in found:
                patterns.setdefault(subscriber, []).append(pattern)
            yield
        return patterns

    def _drop_all(self, why: str) -> Steps[None]:
        """
        Disconnect all subscribers, except those that subscribe only to Redis Sentinel's channels.

        Those subscribers cannot miss a message, because each server generates the messages on
        Sentinel's channels locally. These messages do not pass through the replicated log.
        """
        yield  # Do it later: the replication code may be in the middle of handling an event.
        listed: Audience = {}
        for name, audience in chain(*(one.items() for one in self.audiences.values())):
            listed.update({} if name in OF_SENTINEL else audience)
            yield
        self.log_drop(listed, why)
        for subscriber in filter(attrgetter("is_listening"), listed):
            subscriber.close()
            yield


class Subscriber:
    """The subscriptions of one connection, and the messages that wait to be written to it."""

    def __init__(
        self,
        channels: Channels,
        intake: Intake,
        output: Output,
        *,
        on_turn: Callable[[], None],
        on_error: Callable[[Exception], None],
        close: Callable[[], None],
    ) -> None:
        """
        Begin without subscriptions.

        *on_turn* is called soon after a message arrives, so that the connection can write it.
        *on_error* gets any exception that is raised while the subscriptions change.
        """
        self._names_bytes = 0
        """Roughly how many bytes of memory this subscriber's subscriptions take."""
        self.backlog_bytes = 0
        """The size, in bytes, of the messages that have not been written to the client yet."""
        self._channels, self.intake, self._output = channels, intake, output
        self._on_turn, self._on_error, self.close = on_turn, on_error, close
        self._names: dict[NameKind, dict[str, str]] = defaultdict(dict)
        """
        The subscriptions, grouped by kind. Each inner dict maps a channel or pattern to the user
        who was logged in when the subscription was made.
        """
        self._backlog: list[resp.Reply] = []
        """The encoded messages that have not been written to the client yet."""

    @property
    def held_bytes(self) -> int:
        """Roughly how many bytes the subscriptions and the unsent messages take in memory."""
        return self.backlog_bytes + self._names_bytes

    @property
    def is_listening(self) -> bool:
        """
        Whether this subscriber has any subscriptions.

        This becomes false as soon as :meth:`stop` is called, although :class:`Channels` removes the
        subscriptions only later.
        """
        return self._names_bytes > 0

    def may_read(self, channel: str) -> bool:
        """Tell whether this subscriber's user may get the messages on *channel*."""
        return may_read(self.intake.caller.login.rights, channel)

    def change(self, action: Subscribe, on_reply: Callable[[resp.Reply], None]) -> Steps[None]:
        """
        Subscribe or unsubscribe as *action* says, and then call *on_reply* with the reply.

        This is a generator that yields wherever it may be paused. Any messages that have not been
        written to this subscriber yet are put in front of the reply.
        """
        try:
            yield from self._change(action, on_reply)
        except Exception as error:  # noqa: BLE001 - the connection contains it
            self._on_error(error)

    def _change(self, action: Subscribe, on_reply: Callable[[resp.Reply], None]) -> Steps[None]:
        kind, caller = action.kind, self.intake.caller
        known = self._channels.patterns_of[caller.login.user]
        adds_patterns = kind is PATTERN and not action.ends
        if adds_patterns and (excess := excess_of(known.keys() | action.names)):
            on_reply(resp.error(f"REFUSED {excess}"))
            return
        verb = resp.bulk(f"{kind}{'un' * action.ends}subscribe")
        counted = (SHARD,) if kind is SHARD else (CHANNEL, PATTERN)
        confirmations: list[resp.Reply] = []
        names: Sequence[str | None] = action.names or [*self._names[kind]]
        for name in names or [None]:
            if name is not None:
                (self._remove if action.ends else self._add)(kind, name)
            count = resp.integer(sum(len(self._names[one]) for one in counted))
            confirmations.append(push([verb, caller.encoding.bulk(name), count], caller.encoding))
            if not len(confirmations) % NAMES_TOGETHER:
                yield
        channels, patterns, shards = (len(self._names[one]) for one in NameKind)
        self.intake.become(
            caller._replace(channels=channels, patterns=patterns, shard_channels=shards)
        )
        on_reply(b"".join([*self._take_backlog(), *confirmations]))

    def hear(self, run: MessageRun, patterns: Sequence[str | None]) -> None:
        """Queue the consecutive messages in *run*, once for each of the matching *patterns*."""
        if not self.is_listening:
            return
        if run.size * (len(patterns) - 1) > BACKLOG_BYTES_MAX:
            self._channels.log_drop([self], "too many of its patterns match")
            self.close()
            return
        self._backlog.append(run.pushes(patterns, self.intake.caller.encoding))
        self.backlog_bytes += len(self._backlog[-1])
        if self.backlog_bytes > FREE_BYTES:
            # Notify the connection now, not later, so that it checks this subscriber's memory
            # against the limit before the same messages are queued for thousands of others.
            self._on_turn()
        else:
            self._channels.soon(self._on_turn)

    def flush(self) -> None:
        """Write the waiting messages, unless the output is full or busy with a long reply."""
        if self._backlog and not (self._output.is_full or self._output.is_writing):
            self._output.send(b"".join(self._take_backlog()))

    def stop(self) -> None:
        """End all subscriptions, and drop the messages that wait."""
        self._take_backlog()
        if self.is_listening:
            names, self._names, self._names_bytes = self._names, defaultdict(dict), 0
            self._channels.queue.add(self._forget(names))

    def _forget(self, names: dict[NameKind, dict[str, str]]) -> Steps[None]:
        for kind, users in names.items():
            for count, (name, user) in enumerate(users.items(), 1):
                self._channels.remove(self, kind, name, user)
                if not count % NAMES_TOGETHER:
                    yield

    def _take_backlog(self) -> list[resp.Reply]:
        backlog, self._backlog, self.backlog_bytes = self._backlog, [], 0
        return backlog

    def _add(self, kind: NameKind, name: str) -> None:
        if name not in self._names[kind]:
            user = self.intake.caller.login.user
            self._channels.add(self, kind, name, user)
            self._names[kind][name] = user
            self._names_bytes += SUBSCRIPTION_BYTES + len(name)

    def _remove(self, kind: NameKind, name: str) -> None:
        if name in self._names[kind]:
            user = self._names[kind].pop(name)
            self._names_bytes -= SUBSCRIPTION_BYTES + len(name)
            self._channels.remove(self, kind, name, user)


def size_of_requests(requests: Iterable[Command]) -> int:
    """Estimate the memory, in bytes, taken by the *requests* of one entry of the replicated log."""
    return JOB_BYTES + sum(WORD_BYTES * len(one) + characters_in(one) for one in requests)


def excess_of(patterns: Collection[str]) -> str | None:
    """Return which limit one user would exceed with all these *patterns*; None if they fit."""
    if len(patterns) > PATTERNS_MAX:
        return f"a user has at most {PATTERNS_MAX} distinct patterns at a server"
    if sum(map(searched_length, map(spelled, patterns))) > SEARCHED_CHARACTERS_MAX:
        return f"a user's patterns have at most {SEARCHED_CHARACTERS_MAX} characters after a *"
    return None


def may_read(rights: Rights, channel: str) -> bool:
    """Tell whether a user with these *rights* may get the messages on *channel*."""
    return channel.startswith(rights.read) or channel in OF_SENTINEL
