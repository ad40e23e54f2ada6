"""
Multiplexes a client's watches over a few shared connections (*streams*).

A watch reports the changes to one key, or to all keys with a prefix. It receives them through a
*subscription* to a stream. These streams have nothing to do with Redis' streams.

Watches of the same key or prefix share a dedicated stream. Once there are DEDICATED_STREAMS_MAX
such streams, all further watches share a multiplexed stream, which covers their common prefix. If
the user may not read all keys with that prefix, the watches are split over several multiplexed
streams, by the character that follows the prefix.

No thread or task reads in the background. Instead, one of the callers that wait for a change reads
the stream on behalf of all its subscriptions. That caller wakes the other callers when their
changes arrive.
"""

from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from itertools import takewhile
from math import inf
from typing import Any
from weakref import WeakSet, WeakValueDictionary

from multipaxos.client.calls import StrOrBytes, to_strings
from multipaxos.client.errors import ClosedError, RefusedError
from multipaxos.client.sessions.pool import SessionPool
from multipaxos.client.watching import Change, FailoverWatcher, WatchPosition, WatchTarget
from multipaxos.configuration.limits import END_OF_LINK
from multipaxos.machines.texts import common_prefix
from multipaxos.system.forking import check_for_fork, reset_after_fork

DEDICATED_STREAMS_MAX = 6
"""The maximum number of streams that are dedicated to a single key or prefix."""
BUFFERED_CHANGES_MAX = 1024
"""
The maximum number of changes in a buffer. There are two kinds of buffer.

Each watch buffers the changes that its caller has not taken yet. Each stream buffers its recent
changes, for new watches that start slightly in the past.
"""
BUFFERED_VALUE_LENGTH_MAX = 4096
"""
The maximum length, in characters or bytes, of a value in a stream's buffer of recent changes. A
change with a longer value empties that buffer.
"""


class WatchStream:
    """
    A connection that receives the changes to *target* (a key or prefix) for its subscriptions.

    *shared_prefix* is None if the stream is dedicated to a single key or prefix. Otherwise it is
    multiplexed: it can serve any watch whose key or prefix begins with *shared_prefix*.
    """

    def __init__(
        self,
        pool: SessionPool,
        target: WatchTarget,
        position: WatchPosition,
        shared_prefix: str | None,
    ) -> None:
        """Create a stream of the changes after *position*. It does not connect yet."""
        self.pool = pool
        self.shared_prefix = shared_prefix
        self.is_multiplexed = shared_prefix is not None
        # The subscriptions that this stream serves, grouped by the key that they watch. Those that
        # watch a prefix are stored under None. All references are weak, so a watch that the program
        # abandons disappears from here.
        self.subscriptions_by_key = WeakValueDictionary[str | None, WeakSet[Subscription]]()
        self.pending_subscriptions: WeakSet[Subscription] = WeakSet()
        """
        The subscriptions that are waiting for this stream to restart, because they need changes
        that it does not provide yet.
        """
        self._start(target, position)
        self.after_fork()
        reset_after_fork(self)

    def after_fork(self) -> None:
        """Forget the calls that were reading or waiting in the parent process before a fork."""
        self.reader: Subscription | None = None
        """The subscription that is currently reading the connection on behalf of all, if any."""
        self.waiting: dict[Subscription, Any] = {}
        """
        The subscriptions that are waiting while another one reads the connection. Each is mapped to
        the event that wakes it.
        """

    def _start(self, target: WatchTarget, position: WatchPosition) -> None:
        self.target = target
        self.position = position
        """The subscriptions have been given all changes up to this position."""
        self.buffer_start = position
        """*recent_changes* holds every change after this position."""
        self.recent_changes: deque[tuple[WatchPosition, Change]] = deque()
        self.is_interrupted = False
        """Whether the connection was closed. If so, the stream is restarted before it is read."""
        # A session sends requests, with failover. Closing the pool closes its tracked sessions.
        self.session = self.pool.new_tracked_session()
        self.watcher = FailoverWatcher(
            self.session, self.pool.new_untracked_session(), target, position
        )

    def can_serve(self, subscription: "Subscription") -> bool:
        """Return whether this stream has every change that *subscription* needs."""
        wanted = subscription.target
        provided = self.target
        covers_prefix = provided.key is None and wanted.prefix.startswith(provided.prefix)
        is_compatible = (
            wanted.wants_bytes == provided.wants_bytes
            and subscription.position >= self.buffer_start
        )
        return is_compatible and (wanted == provided or (self.is_multiplexed and covers_prefix))

    def add(self, subscription: "Subscription") -> None:
        """Add a subscription. If it needs changes that this stream lacks, force a restart."""
        subscription.stream = self
        if not self.can_serve(subscription):
            self.pending_subscriptions.add(subscription)
            self.interrupt()
            return
        group = self.subscriptions_by_key.setdefault(subscription.target.key, WeakSet())
        subscription.same_key_group = group
        group.add(subscription)
        newer = takewhile(
            lambda buffered: buffered[0] > subscription.position, reversed(self.recent_changes)
        )
        for position, change in reversed([*newer]):
            subscription.buffer_if_wanted(position, change)

    def remove(self, subscription: "Subscription") -> None:
        """
        Remove a subscription, which may then join another stream.

        The connection is closed if no subscription is left.
        """
        same_key_group = subscription.same_key_group
        subscription.same_key_group = None
        if same_key_group is not None:
            subscription.position = max(subscription.position, self.position)
            same_key_group.remove(subscription)
        self.pending_subscriptions.discard(subscription)
        subscription.stream = None
        self.wake(subscription)
        if not (self.pending_subscriptions or any(self.subscriptions_by_key.values())):
            self.pool.watch_streams.discard(self)
            self.interrupt()
        elif self.reader is subscription:
            self.interrupt()
        _wake_next_reader(self)

    def wake(self, subscription: "Subscription") -> None:
        """Wake the thread or task that is waiting on the given subscription, if there is one."""
        if event := self.waiting.pop(subscription, None):
            event.set()

    def interrupt(self) -> None:
        """Close the connection, aborting any read. The stream restarts before the next read."""
        self.is_interrupted = True
        self.pool.close_session(self.session)

    def restart(self) -> None:
        """Prepare a new connection, for the current subscriptions and those waiting to join."""
        subscriptions = self._active_subscriptions()
        for subscription in subscriptions:
            subscription.position = max(subscription.position, self.position)
        subscriptions += self.pending_subscriptions
        target = self.target
        if any(subscription.target != target for subscription in subscriptions):
            prefixes = [subscription.target.prefix for subscription in subscriptions]
            target = WatchTarget(None, common_prefix(prefixes), target.wants_bytes)
        self._start(target, min(subscription.position for subscription in subscriptions))
        while self.pending_subscriptions:
            self.add(self.pending_subscriptions.pop())

    def dispatch(self, change: Change | None) -> None:
        """Pass the *change* that was just read, if any, to the subscriptions that want it."""
        position = self.watcher.position
        if change is not None and change.missed:
            self._remove_all_at_gap(position, change)
        elif change is not None:
            for key in {None, _key_as_string(change)}:
                for subscription in tuple(self.subscriptions_by_key.get(key, ())):
                    if len(subscription.changes) >= BUFFERED_CHANGES_MAX:
                        self.remove(subscription)
                    elif subscription.buffer_if_wanted(position, change):
                        self.wake(subscription)
            self.recent_changes.append((position, change))
            value = change.value
            is_large = isinstance(value, str | bytes) and len(value) > BUFFERED_VALUE_LENGTH_MAX
            buffer_size = 0 if is_large else BUFFERED_CHANGES_MAX
            while len(self.recent_changes) > buffer_size:
                self.buffer_start, _ = self.recent_changes.popleft()
        self.position = position

    def _remove_all_at_gap(self, position: WatchPosition, gap: Change) -> None:
        """
        Remove all subscriptions, because the servers no longer have some of the changes.

        A watch that missed changes must be told the current value of its key. *gap* is the notice
        that changes were missed, and it carries a value only for the key that this stream watches.
        So an affected watch of any other key is marked to get a stream of its own.
        """
        self.pool.watch_streams.discard(self)
        for subscription in [*self._active_subscriptions(), *self.pending_subscriptions]:
            is_active = subscription not in self.pending_subscriptions
            has_missed = is_active and subscription.position <= self.position
            self.remove(subscription)
            has_other_key = subscription.target.key != self.target.key
            subscription.needs_own_stream = has_missed and has_other_key
            if has_missed and not subscription.needs_own_stream:
                subscription.position = position
                subscription.changes.append(gap)

    def remove_all(self) -> None:
        """Remove all subscriptions, so that they join other streams."""
        for subscription in [*self._active_subscriptions(), *self.pending_subscriptions]:
            self.remove(subscription)

    def _active_subscriptions(self) -> list["Subscription"]:
        groups = self.subscriptions_by_key.values()
        return [subscription for group in groups for subscription in group]


class Subscription:
    """A watch's subscription to a stream, which it may share with other watches in *pool*."""

    def __init__(
        self, pool: SessionPool, link: int, key: StrOrBytes | None, prefix: StrOrBytes | None
    ) -> None:
        """Watch *key*, or all keys with *prefix*, for changes after log entry number *link*."""
        check_for_fork()
        key_or_prefix = key if prefix is None else prefix
        string = "" if key_or_prefix is None else to_strings([key_or_prefix])[0]
        if not isinstance(string, str):
            raise TypeError(f"a watch needs a string, not {key_or_prefix!r}")
        is_key = prefix is None and key is not None
        exact_key = string if is_key else None
        self.target = WatchTarget(exact_key, string, isinstance(key_or_prefix, bytes))
        # The rewind count orders positions across restores from backup, after which link numbers
        # may be lower. END_OF_LINK is an index beyond all changes within the link.
        self.position = WatchPosition(pool.servers.progress.rewind_count, link, END_OF_LINK)
        """
        The log position up to which all changes have been received. Some of them may still be
        waiting in *changes*.
        """
        self.changes: deque[Change] = deque()
        """The changes that were received, and that the caller has not taken yet."""
        self.stream: WatchStream | None = None
        self.same_key_group: WeakSet[Subscription] | None = None
        """
        The set in which the stream groups this subscription with others that watch the same key.
        The stream holds that set only weakly, so this reference keeps it alive.
        """
        self.needs_own_stream = False
        """Whether this watch needs a new stream, rather than an existing stream."""
        self._is_closed = False
        self._pool = pool
        with pool.lock:
            self._join_stream()

    def buffer_if_wanted(self, position: WatchPosition, change: Change) -> bool:
        """Buffer *change* if it is new and this watch covers it; return whether it was buffered."""
        is_wanted = position > self.position and self.target.covers(_key_as_string(change))
        if is_wanted:
            self.position = position
            self.changes.append(change)
        return is_wanted

    async def next_change(self, deadline: float = inf) -> Change | None:
        """
        Wait for the next change and return it; return None if *deadline* passes first.

        Raises ClosedError if the watch or its client is closed.
        """
        check_for_fork()
        clock = self._pool.clock
        try:
            while True:
                result = self._pop_change_or_register()
                if isinstance(result, Change):
                    return result
                stream, event = result
                if event is None:
                    await self._read(stream, deadline)
                else:
                    await stream.session.backend.wait(event, deadline - clock())
                if not self.changes and clock() >= deadline:
                    return None
        finally:
            self._stop_waiting()

    def _pop_change_or_register(self) -> Change | tuple[WatchStream, Any]:
        """
        Return the next change if there is one, or else the stream and an event.

        If another caller is reading the stream, this caller must wait for the event. Otherwise the
        event is None, and this caller must read the stream itself.
        """
        with self._pool.lock:
            if self._is_closed or self._pool.is_closed:
                raise ClosedError("this store is closed")
            stream = self.stream
            if stream is None and not self.changes:
                stream = self._join_stream()  # This may deliver the stream's recent changes.
            if self.changes or stream is None:
                return self.changes.popleft()
            if stream.reader is not None:
                event = stream.waiting[self] = stream.session.backend.new_event()
                return stream, event
            if stream.is_interrupted:
                stream.restart()
            stream.reader = self
            return stream, None

    async def _read(self, stream: WatchStream, deadline: float) -> None:
        """Read one change for all subscriptions of *stream*, then let another caller read."""
        change = None
        try:
            # Ignore ClosedError, since the stream may merely have been interrupted for a restart.
            # If this watch itself was closed, _pop_change_or_register raises the error.
            with suppress(ClosedError):
                change = await stream.watcher.next_change(deadline)
        except RefusedError:
            with self._pool.lock:
                stream.remove_all()
                if stream.target.prefix == self.target.prefix:
                    raise
                self._pool.forbidden_prefixes.add(stream.target.prefix)
        finally:
            with self._pool.lock:
                stream.reader = None
                stream.dispatch(change)
                if self.stream is not stream:
                    _wake_next_reader(stream)

    def _stop_waiting(self) -> None:
        """Stop waiting. If nobody is reading the stream, wake another caller to read it."""
        with self._pool.lock:
            if self.stream is not None:
                self.stream.wake(self)
                _wake_next_reader(self.stream)

    def close(self) -> None:
        """End the watch, and wake any caller that is waiting for its next change."""
        check_for_fork()
        with self._pool.lock:
            self._is_closed = True
            if self.stream is not None:
                self.stream.remove(self)

    def _join_stream(self) -> WatchStream:
        streams: list[WatchStream] = [*self._pool.watch_streams]
        candidates = []
        shared_prefix = None
        if not self.needs_own_stream:
            dedicated_count = sum(not candidate.is_multiplexed for candidate in streams)
            candidates = [candidate for candidate in streams if candidate.can_serve(self)]
            if dedicated_count >= DEDICATED_STREAMS_MAX:
                forbidden_prefixes = self._pool.forbidden_prefixes
                shared_prefix = _shortest_allowed_prefix(self.target.prefix, forbidden_prefixes)
                stream_key = shared_prefix, self.target.wants_bytes
                for candidate in streams:
                    if (candidate.shared_prefix, candidate.target.wants_bytes) == stream_key:
                        candidates.append(candidate)
        if candidates:
            stream = candidates[0]
        else:
            stream = WatchStream(self._pool, self.target, self.position, shared_prefix)
        self._pool.watch_streams.add(stream)
        stream.add(self)
        return stream


def _shortest_allowed_prefix(key: str, forbidden_prefixes: Iterable[str]) -> str:
    """
    Return the shortest prefix of *key* that is not known to cover too many keys.

    The servers have refused to watch the *forbidden_prefixes*. The result is one character longer
    than the longest such prefix of *key*, or empty if there is none.
    """
    lengths = [len(prefix) + 1 for prefix in forbidden_prefixes if key.startswith(prefix)]
    return key[: max(lengths, default=0)]


def _wake_next_reader(stream: WatchStream) -> None:
    """If nobody reads *stream*, wake the newest waiter to read it: its timeout likely ends last."""
    if stream.reader is None and stream.waiting:
        stream.wake(next(reversed(stream.waiting)))


def _key_as_string(change: Change) -> str | None:
    return None if change.key is None else to_strings([change.key])[0]
