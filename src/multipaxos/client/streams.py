"""
Let a client's *watches* (feeds of key changes) subscribe to a few shared connections (*streams*).

A watch reports the changes to one key, or to all keys with a prefix. It receives them through a
*subscription* to a stream. These streams have nothing to do with Redis' streams.

Watches of the same key or prefix share a stream. Once there are NARROW_MAX such streams, all
further watches share a *wide* stream, which covers their common prefix. If the user may not read
all keys with that prefix, the watches are split over several wide streams (*branches*), by the
character that follows the prefix.

No thread or task reads in the background. Instead, one of the callers that wait for a change reads
the stream on behalf of all its subscriptions (its *members*). That caller wakes the other callers
when their changes arrive.
"""

from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from itertools import takewhile
from math import inf
from os.path import commonprefix
from typing import Any
from weakref import WeakSet, WeakValueDictionary

from multipaxos.client.calls import Text, as_texts
from multipaxos.client.errors import ClosedError, RefusedError
from multipaxos.client.pool import Pool
from multipaxos.client.watching import Change, Position, Target, Watching
from multipaxos.configuration.limits import END_OF_LINK
from multipaxos.system.forking import notice_fork, tell_after_fork

NARROW_MAX = 6
"""
The maximum number of streams that are dedicated to a single key or prefix (*narrow* streams).
Further watches share a *wide* stream, which covers their common prefix.
"""
KEPT_MAX = 1024
"""
The maximum number of changes in a buffer. There are two kinds of buffer.

Each watch buffers the changes that its caller has not taken yet. Each stream buffers its recent
changes, for new watches that start slightly in the past.
"""
KEPT_VALUE_MAX = 4096
"""
The maximum length, in characters or bytes, of a value in a stream's buffer of recent changes. A
change with a longer value empties that buffer.
"""


class Stream:
    """
    A connection that receives the changes to *target* (a key or prefix) for its subscriptions.

    *branch* is None if the stream is dedicated to a single key or prefix. Otherwise the stream is
    *wide*: it can serve any watch whose key or prefix begins with the string *branch*.
    """

    def __init__(self, pool: Pool, target: Target, position: Position, branch: str | None) -> None:
        """Create a stream of the changes after *position*. It does not connect yet."""
        self.pool, self.branch, self.is_wide = pool, branch, branch is not None
        # The subscriptions that this stream serves, grouped by the key that they watch. Those that
        # watch a prefix are stored under None. All references are weak, so a watch that the program
        # abandons disappears from here.
        self.members = WeakValueDictionary[str | None, WeakSet[Subscription]]()
        self.newcomers: WeakSet[Subscription] = WeakSet()
        """
        The subscriptions that are waiting for this stream to restart, because they need changes
        that it does not provide yet.
        """
        self._start(target, position)
        self.after_fork()
        tell_after_fork(self)

    def after_fork(self) -> None:
        """Forget the calls that were reading or waiting in the parent process before a fork."""
        self.reader: Subscription | None = None
        """The subscription that is currently reading the connection on behalf of all, if any."""
        self.waiting: dict[Subscription, Any] = {}
        """
        The subscriptions that are waiting while another one reads the connection. Each is mapped to
        the event that wakes it.
        """

    def _start(self, target: Target, position: Position) -> None:
        self.target, self.position, self.begin = target, position, position
        """
        *position* is how far the stream has got: its subscriptions have been given all changes up
        to that point.

        *begin* is where the *recent* buffer starts: the buffer holds every change after that point.
        """
        self.recent: deque[tuple[Position, Change]] = deque()
        self.is_interrupted = False
        """Whether the connection was closed. If so, the stream is restarted before it is read."""
        self.session = self.pool.make()
        self.watching = Watching(self.session, self.pool.make_session(), target, position)

    def serves(self, one: "Subscription") -> bool:
        """Tell whether this stream has every change that the given subscription needs."""
        wanted, own = one.target, self.target
        is_wider = own.key is None and wanted.begins_with.startswith(own.begins_with)
        is_alike = wanted.is_in_bytes == own.is_in_bytes and one.position >= self.begin
        return is_alike and (wanted == own or (self.is_wide and is_wider))

    def add(self, one: "Subscription") -> None:
        """Add a subscription. If it needs changes that this stream lacks, force a restart."""
        one.stream = self
        if not self.serves(one):
            self.newcomers.add(one)
            self.interrupt()
            return
        one.same_key_members = self.members.setdefault(one.target.key, WeakSet())
        one.same_key_members.add(one)
        newer = takewhile(lambda each: each[0] > one.position, reversed(self.recent))
        for position, change in reversed([*newer]):
            one.offer(position, change)

    def remove(self, one: "Subscription") -> None:
        """
        Remove a subscription, which may then join another stream.

        The connection is closed if no subscription is left.
        """
        same_key_members, one.same_key_members = one.same_key_members, None
        if same_key_members is not None:
            one.position = max(one.position, self.position)
            same_key_members.remove(one)
        self.newcomers.discard(one)
        one.stream = None
        self.wake(one)
        if not (self.newcomers or any(self.members.values())):
            self.pool.streams.discard(self)
            self.interrupt()
        elif self.reader is one:
            self.interrupt()
        _find_reader(self)

    def wake(self, one: "Subscription") -> None:
        """Wake the thread or task that is waiting on the given subscription, if there is one."""
        if event := self.waiting.pop(one, None):
            event.set()

    def interrupt(self) -> None:
        """Close the connection, aborting any read. The stream restarts before the next read."""
        self.is_interrupted = True
        self.pool.drop(self.session)

    def restart(self) -> None:
        """Prepare a new connection, for the current subscriptions and those waiting to join."""
        members = self._everybody()
        for one in members:
            one.position = max(one.position, self.position)
        members += self.newcomers
        target = self.target
        if any(one.target != target for one in members):
            begins_with = commonprefix([one.target.begins_with for one in members])  # noqa: RUF071
            target = Target(None, begins_with, target.is_in_bytes)
        self._start(target, min(one.position for one in members))
        while self.newcomers:
            self.add(self.newcomers.pop())

    def pass_on(self, change: Change | None) -> None:
        """Pass the *change* that was just read, if any, to the subscriptions that want it."""
        position = self.watching.position
        if change is not None and change.missed:
            self._dissolve_at_gap(position, change)
        elif change is not None:
            for key in {None, _key_of(change)}:
                for one in tuple(self.members.get(key, ())):
                    if len(one.changes) >= KEPT_MAX:
                        self.remove(one)
                    elif one.offer(position, change):
                        self.wake(one)
            self.recent.append((position, change))
            is_long = isinstance(change.value, str | bytes) and len(change.value) > KEPT_VALUE_MAX
            while len(self.recent) > (0 if is_long else KEPT_MAX):
                self.begin, _ = self.recent.popleft()
        self.position = position

    def _dissolve_at_gap(self, position: Position, gap: Change) -> None:
        """
        Remove all subscriptions, because the servers no longer have some of the changes.

        A watch that missed changes must be told the current value of its key. *gap* is the notice
        that changes were missed, and it carries a value only for the key that this stream watches.
        So an affected watch of any other key is marked to get a stream of its own.
        """
        self.pool.streams.discard(self)
        for one in [*self._everybody(), *self.newcomers]:
            has_missed = one not in self.newcomers and one.position <= self.position
            self.remove(one)
            one.is_alone = has_missed and one.target.key != self.target.key
            if has_missed and not one.is_alone:
                one.position = position
                one.changes.append(gap)

    def dissolve(self) -> None:
        """Remove all subscriptions, so that they join other streams."""
        for one in [*self._everybody(), *self.newcomers]:
            self.remove(one)

    def _everybody(self) -> list["Subscription"]:
        return [one for members in self.members.values() for one in members]


class Subscription:
    """A watch's subscription to a stream, which it may share with other watches in *pool*."""

    def __init__(self, pool: Pool, link: int, key: Text | None, prefix: Text | None) -> None:
        """Watch *key*, or all keys with *prefix*, for changes after log entry number *link*."""
        notice_fork()
        what = key if prefix is None else prefix
        text = "" if what is None else as_texts([what])[0]
        if not isinstance(text, str):
            raise TypeError(f"a watch needs a text, not {what!r}")
        is_key = prefix is None and key is not None
        self.target = Target(text if is_key else None, text, isinstance(what, bytes))
        self.position = Position(pool.servers.progress.setbacks, link, END_OF_LINK)
        """
        The log position up to which all changes have been received. Some of them may still be
        waiting in *changes*.
        """
        self.changes: deque[Change] = deque()
        """The changes that were received, and that the caller has not taken yet."""
        self.stream: Stream | None = None
        self.same_key_members: WeakSet[Subscription] | None = None
        """
        The set in which the stream groups this subscription with others that watch the same key.
        The stream holds that set only weakly, so this reference keeps it alive.
        """
        self.is_alone = self._is_closed = False
        """*is_alone* is true if this watch needs a new stream, rather than an existing one."""
        self._pool = pool
        with pool.lock:
            self._join()

    def offer(self, position: Position, change: Change) -> bool:
        """Keep *change* if this watch wants it and has not had it yet; tell whether it was kept."""
        is_due = position > self.position and self.target.covers(_key_of(change))
        if is_due:
            self.position = position
            self.changes.append(change)
        return is_due

    async def next_change(self, until: float = inf) -> Change | None:
        """
        Wait for the next change and return it; return None if the deadline *until* passes first.

        Raises ClosedError if the watch or its client is closed.
        """
        notice_fork()
        seconds = self._pool.seconds
        try:
            while not isinstance(found := self._take(), Change):
                stream, event = found
                if event is None:
                    await self._read(stream, until)
                else:
                    await stream.session.shell.wait(event, until - seconds())
                if not self.changes and seconds() >= until:
                    return None
            return found
        finally:
            self._stop_waiting()

    def _take(self) -> Change | tuple[Stream, Any]:
        """
        Return the next change if there is one, or else the stream and an event.

        If another caller is reading the stream, this caller must wait for the event. Otherwise the
        event is None, and this caller must read the stream itself.
        """
        with self._pool.lock:
            if self._is_closed or self._pool.is_closed:
                raise ClosedError("this client is closed")
            stream = self.stream if self.changes else self.stream or self._join()
            if self.changes or stream is None:
                return self.changes.popleft()
            if stream.reader is not None:
                event = stream.waiting[self] = stream.session.shell.new_event()
                return stream, event
            if stream.is_interrupted:
                stream.restart()
            stream.reader = self
            return stream, None

    async def _read(self, stream: Stream, until: float) -> None:
        """Read one change for all subscriptions of *stream*, then let another caller read."""
        change = None
        try:
            # Ignore ClosedError, since the stream may merely have been interrupted for a restart.
            # If this watch itself was closed, the next call of _take raises the error.
            with suppress(ClosedError):
                change = await stream.watching.next_change(until)
        except RefusedError:
            with self._pool.lock:
                stream.dissolve()
                if stream.target.begins_with == self.target.begins_with:
                    raise
                self._pool.too_wide.add(stream.target.begins_with)
        finally:
            with self._pool.lock:
                stream.reader = None
                stream.pass_on(change)
                if self.stream is not stream:
                    _find_reader(stream)

    def _stop_waiting(self) -> None:
        """Stop waiting. If nobody is reading the stream, wake another caller to read it."""
        with self._pool.lock:
            if self.stream is not None:
                self.stream.wake(self)
                _find_reader(self.stream)

    def close(self) -> None:
        """End the watch, and wake any caller that is waiting for its next change."""
        notice_fork()
        with self._pool.lock:
            self._is_closed = True
            if self.stream is not None:
                self.stream.remove(self)

    def _join(self) -> Stream:
        streams: list[Stream] = [*self._pool.streams]
        is_wide = sum(not each.is_wide for each in streams) >= NARROW_MAX and not self.is_alone
        found = [each for each in streams if each.serves(self) and not self.is_alone]
        branch = _branch_of(self.target.begins_with, self._pool.too_wide) if is_wide else None
        if is_wide:
            kind = branch, self.target.is_in_bytes
            found += [each for each in streams if (each.branch, each.target.is_in_bytes) == kind]
        stream = found[0] if found else Stream(self._pool, self.target, self.position, branch)
        self._pool.streams.add(stream)
        stream.add(self)
        return stream


def _branch_of(text: str, too_wide: Iterable[str]) -> str:
    """
    Return the shortest prefix of *text* that is not known to cover too many keys.

    *too_wide* holds the prefixes that the servers refused to watch. The result is one character
    longer than the longest of those that *text* begins with, or empty if none matches.
    """
    return text[: max((len(each) + 1 for each in too_wide if text.startswith(each)), default=0)]


def _find_reader(stream: Stream) -> None:
    """If nobody reads *stream*, wake the newest waiter to read it: its timeout likely ends last."""
    if stream.reader is None and stream.waiting:
        stream.wake(next(reversed(stream.waiting)))


def _key_of(change: Change) -> str | None:
    return None if change.key is None else as_texts([change.key])[0]
