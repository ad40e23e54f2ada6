"""Streams the changes of keys, in order, to a client that watches them (a *watcher*)."""

from collections.abc import Callable
from dataclasses import dataclass

from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import StreamKeyChanges
from multipaxos.loop.reactor import Scheduler, Timeout
from multipaxos.machines.json_values import to_json_value
from multipaxos.machines.keyspace.cost import ESCAPE_COST
from multipaxos.machines.keyspace.databases import qualify_key, split_qualified_key
from multipaxos.machines.texts import is_plain_ascii
from multipaxos.runtime.node.change_log import (
    ChangeLog,
    ChangePosition,
    ChangesMissingError,
    LoggedChange,
    is_watched,
)

WRITE_BATCH_BYTES = 4096
"""
The approximate size in bytes of each write to a watcher that is catching up.

A single change is never split between writes.
"""
TIME_SLICE_COST = 20_000_000
"""The most work spent on one watcher before the others are served, in estimated nanoseconds."""
CHANGE_COST = 1500
"""The cost of sending a small change, in estimated nanoseconds."""
INLINE_WATCHERS_MAX = 4
"""
The maximum number of watchers that are sent a write's changes before the writer gets its reply.

If there are more watchers, all of them are served after the reply, so that they do not delay it.
"""
HEARTBEAT_SECONDS = 1.0
"""The number of seconds between two heartbeat messages to a watcher."""
TICK_SECONDS = 0.25
"""
The granularity of heartbeat times, in seconds.

Each time is rounded down to a multiple of it, so that the server wakes only once for many watchers.
"""


@dataclass(eq=False)
class WatchFeed:
    """
    Sends one client the changes that it watches, and a heartbeat every second.

    Nothing is sent while the feed is paused. The changes then wait in *log*, the server's record of
    recent changes. If they are dropped from it before they are sent, the client gets a "gap"
    message, and the watch ends.

    Invariant: a heartbeat carries the number of a link, and is sent only after all changes of
    earlier links. So a client that resumes its watch can skip those earlier links.
    """

    log: ChangeLog
    watch: StreamKeyChanges
    clock: Scheduler
    instance: Callable[[], int]
    """Returns the number of the next link that this server will apply."""
    encoding: resp.Encoding
    write: Callable[[resp.Reply], object]
    on_gap: Callable[[], None]
    """Is called after the client has been told that it has missed some changes (a *gap*)."""
    call_soon: Callable[[Callable[[], None]], None]
    """Schedules a call for a later event loop iteration, unless it is scheduled already."""

    def __post_init__(self) -> None:
        """Find the first change to send; raise ChangesMissingError if it is no longer kept."""
        self._next_number = self.log.number_after(ChangePosition(*self.watch.position))
        """The number of the next change to send. It is not updated while ``_is_caught_up``."""
        self._is_paused = self._is_stopped = False
        self._is_caught_up = False
        """
        Whether the client has been sent all changes so far. The change log notifies this feed of
        new changes only while this is true.
        """
        self._heartbeat_timer = Timeout()
        key = self.watch.key
        self._stored_key = None if key is None else qualify_key(self.watch.database, key)

    def start(self) -> None:
        """Send the backlog, then follow new changes."""
        self.log.open_watches.add(self)
        self._schedule_heartbeat()
        self._send_pending()

    def stop(self) -> None:
        """End the watch."""
        self._is_stopped = True
        self.log.open_watches.discard(self)
        self.log.set_wake_callback(self, None, self._stored_key)
        self._heartbeat_timer.cancel()

    def pause(self) -> None:
        """Stop writing: the watcher is not reading."""
        self._is_paused = True
        self._mark_behind(self.log.next_number)

    def resume(self) -> None:
        """Resume writing."""
        self._is_paused = False
        self._send_pending()

    def _on_changes(self, first_number: int, watcher_count: int) -> None:
        """
        Send the new changes, the first of which has the number *first_number*.

        *watcher_count* is the number of watchers being notified. If it exceeds INLINE_WATCHERS_MAX,
        only schedule the sending.
        """
        self._mark_behind(first_number)
        if watcher_count <= INLINE_WATCHERS_MAX:
            self._send_pending(is_applying_link=True)
        else:
            self.call_soon(self._send_pending)

    def _mark_behind(self, number: int) -> None:
        """If the client was up to date, record *number* as the first change that it lacks."""
        if self._is_caught_up:
            self._next_number = number
            self._is_caught_up = False
            # Turn off notifications of new changes: this feed needs none until it has caught up.
            self.log.set_wake_callback(self, None, self._stored_key)

    def _send_pending(self, *, is_applying_link: bool = False) -> None:
        """Send some of the changes that the client lacks, and schedule the rest."""
        if self._is_caught_up or not self._may_write():
            return
        try:
            self._write_changes(is_applying_link=is_applying_link)
        except ChangesMissingError:
            self.stop()
            gap = resp.integer(self.log.complete_after.link)
            self.write(resp.array([resp.bulk("gap"), gap]))
            self.on_gap()
        if self._may_write():
            self._is_caught_up = self._next_number == self.log.next_number
            if self._is_caught_up:
                self.log.set_wake_callback(self, self._on_changes, self._stored_key)
            else:
                self.call_soon(self._send_pending)

    def _write_changes(self, *, is_applying_link: bool) -> None:
        key = self.watch.key
        prefix = self.watch.prefix
        cache_key = self.encoding.version, self.watch.accepts_base64
        pushes = bytearray()
        cost = 0
        for change in self.log.changes_since(self._next_number):
            # Skip changes up to the position where the watch begins. A lagging server may apply
            # such changes after the watch has begun.
            # The key is None if the state machine holds a single value instead of keys.
            is_wanted = (
                is_watched(change.key, key, prefix, self.watch.database)
                and change.position > self.watch.position
                and not (change.key is None and self.watch.hides_keyless_changes)
            )
            change_cost = CHANGE_COST + _encoding_cost(change.key)
            if is_wanted:
                change_cost += _encoding_cost(change.value)
            if cost + change_cost > TIME_SLICE_COST and (cost or is_applying_link):
                break
            cost += change_cost
            self._next_number += 1
            if is_wanted:
                pushes += change.encoded_pushes.get(cache_key) or self._encode_push(change)
            if len(pushes) >= WRITE_BATCH_BYTES:
                self.write(bytes(pushes))
                pushes.clear()
                # The write may have filled the connection's output buffer, which pauses this feed,
                # or it may have ended the watch. In either case, stop here.
                if not self._may_write():
                    return
        if pushes:
            self.write(bytes(pushes))

    def _may_write(self) -> bool:
        return not (self._is_paused or self._is_stopped)

    def _schedule_heartbeat(self) -> None:
        seconds = HEARTBEAT_SECONDS - self.clock.seconds() % TICK_SECONDS
        self._heartbeat_timer.set(self.clock, seconds, self._queue_heartbeat)

    def _queue_heartbeat(self) -> None:
        self._schedule_heartbeat()
        self.call_soon(self._write_heartbeat)

    def _write_heartbeat(self) -> None:
        self._send_pending()
        if self._is_caught_up and self._may_write():
            link = resp.integer(self.instance())
            self.write(resp.array([resp.bulk("beat"), link]))

    def _encode_push(self, change: LoggedChange) -> resp.Reply:
        """
        Encode *change* as a message for the watcher.

        Cache the message if it is short, since thousands of clients may watch the same key.
        """
        value = resp.as_json(to_json_value(change.value), accepts_base64=self.watch.accepts_base64)
        position = map(resp.integer, change.position)
        unprefixed_key = change.key and split_qualified_key(change.key)[1]
        if self.watch.uses_register_machine and not unprefixed_key:
            # That state machine lets commands omit the key, and stores their value under "".
            unprefixed_key = None
        key = self.encoding.bulk(unprefixed_key)
        push = resp.array([resp.bulk("change"), *position, key, resp.bulk(value)])
        if len(push) < WRITE_BATCH_BYTES:
            change.encoded_pushes[self.encoding.version, self.watch.accepts_base64] = push
        return push


def _encoding_cost(value: object) -> int:
    """Estimate how many nanoseconds it takes to encode *value*, a key or a value."""
    if not isinstance(value, str):
        return 0
    # Other strings may contain escaped bytes, which are slower to convert.
    cost_per_character = 2 if is_plain_ascii(value) else ESCAPE_COST
    return len(value) * cost_per_character
