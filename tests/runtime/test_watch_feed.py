"""
Tests the stream of key changes that a server sends to a watching client.

The client gets each change once and in order, as ["change", link, offset in the link, key, value].
A heartbeat is ["beat", link in progress]. If the server's bounded change log lacks some changes,
the stream ends with ["gap", last missing link]. The key None stands for the whole state.
"""

import json
from collections.abc import Callable

import pytest
from hiredis import Reader
from twisted.internet.task import Clock

from multipaxos.chain.effects import Changes
from multipaxos.configuration.limits import END_OF_LINK
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import StreamKeyChanges
from multipaxos.runtime.node import change_log
from multipaxos.runtime.node.change_log import (
    ChangeLog,
    ChangePosition,
    ChangesMissingError,
)
from multipaxos.runtime.serving.watch_feed import (
    HEARTBEAT_SECONDS,
    INLINE_WATCHERS_MAX,
    WRITE_BATCH_BYTES,
    WatchFeed,
)


class Watcher:
    """A watching client that records the messages it receives."""

    def __init__(
        self,
        log: ChangeLog,
        position: ChangePosition,
        key: str | None = None,
        *,
        prefix: str = "",
        resp_version: int = 2,
        call_soon: Callable[[Callable[[], None]], None] = lambda action: action(),
    ) -> None:
        self.clock = Clock()
        self.received: list[list[object]] = []
        self.gaps = 0
        self.on_write: Callable[[], None] = lambda: None
        self._reader = Reader(encoding="utf-8")
        self.feed = WatchFeed(
            log,
            StreamKeyChanges(position=position, key=key, prefix=prefix),
            clock=self.clock,
            instance=lambda: 7,
            encoding=resp.Encoding(resp_version),
            write=self._write,
            on_gap=self._on_gap,
            call_soon=call_soon,
        )
        self.feed.start()

    def _write(self, push: bytes) -> None:
        self._reader.feed(push)
        while self._reader.has_data():
            kind, *rest = self._reader.gets()
            if kind == "change":
                rest[-1] = json.loads(rest[-1])
            self.received.append([kind, *rest])
        self.on_write()

    def _on_gap(self) -> None:
        self.gaps += 1


def record_changes(log: ChangeLog, link: int, *changes: tuple[str | None, object]) -> None:
    log.record(Changes(link=link, changes=changes))


def test_past_and_new_changes_are_sent_in_order() -> None:
    log = ChangeLog(1)
    record_changes(log, 1, (None, "a"))
    record_changes(log, 2, (None, "b"))
    watcher = Watcher(log, ChangePosition(1, END_OF_LINK))
    record_changes(log, 3, (None, "c"))

    assert watcher.received == [["change", 2, 0, None, "b"], ["change", 3, 0, None, "c"]]


def test_a_watch_on_a_key_gets_only_that_key() -> None:
    log = ChangeLog(1)
    watcher = Watcher(log, ChangePosition(0, END_OF_LINK), "k", resp_version=3)
    record_changes(log, 1, ("j", "1"), ("k", "2"), ("k", None))

    assert watcher.received == [["change", 1, 1, "k", "2"], ["change", 1, 2, "k", None]]


def test_a_watch_on_a_key_survives_many_changes_of_other_keys(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(change_log, "CHANGES_MAX", 3)
    log = ChangeLog(1)
    watcher = Watcher(log, ChangePosition(0, END_OF_LINK), "k")
    for link in range(1, 9):
        record_changes(log, link, ("j", "1"))
    record_changes(log, 9, ("k", "2"))
    watcher.feed.pause()
    record_changes(log, 10, ("k", "3"))
    record_changes(log, 11, ("j", "1"))
    watcher.feed.resume()
    for link in range(12, 20):
        record_changes(log, link, ("j", "1"))
    watcher.feed.pause()
    watcher.feed.resume()
    record_changes(log, 20, ("k", "4"))
    assert watcher.received == [
        ["change", link, 0, "k", str(n)] for link, n in ((9, 2), (10, 3), (20, 4))
    ]
    assert not watcher.gaps

    watcher.feed.pause()
    for link in range(21, 30):
        record_changes(log, link, ("j", "1"))
    watcher.feed.resume()

    assert watcher.received[3:] == [["gap", 26]]


def test_a_watch_on_a_prefix_gets_only_matching_keys() -> None:
    log = ChangeLog(1)
    watcher = Watcher(log, ChangePosition(0, END_OF_LINK), prefix="config/")
    record_changes(log, 1, ("config/a", "1"), ("conf", "2"), ("config/", "3"))
    record_changes(log, 2, (None, None))

    assert watcher.received == [
        ["change", 1, 0, "config/a", "1"],
        ["change", 1, 2, "config/", "3"],
        ["change", 2, 0, None, None],
    ]


def test_a_server_that_is_behind_does_not_repeat_what_the_watcher_knows() -> None:
    """The watcher has reconnected from a server that was further ahead."""
    log = ChangeLog(1)
    watcher = Watcher(log, ChangePosition(2, 0))
    record_changes(log, 1, (None, "a"))
    record_changes(log, 2, (None, "b"))
    record_changes(log, 3, (None, "c"))

    assert watcher.received == [["change", 3, 0, None, "c"]]


def test_a_heartbeat_is_sent_every_second() -> None:
    watcher = Watcher(ChangeLog(1), ChangePosition(0, END_OF_LINK))

    watcher.clock.advance(HEARTBEAT_SECONDS)
    watcher.clock.advance(HEARTBEAT_SECONDS)
    watcher.feed.stop()
    watcher.clock.advance(10 * HEARTBEAT_SECONDS)

    assert watcher.received == [["beat", 7], ["beat", 7]]
    assert watcher.clock.getDelayedCalls() == []


def test_watchers_that_began_at_about_the_same_time_get_their_heartbeats_together() -> None:
    """The server then wakes up only a few times a second, however many watchers it has."""
    watchers = [Watcher(ChangeLog(1), ChangePosition(0, END_OF_LINK)) for _ in range(2)]

    for watcher, late_seconds in zip(watchers, (0.01, 0.2), strict=True):
        watcher.clock.advance(HEARTBEAT_SECONDS + late_seconds)

    due = [call.time for watcher in watchers for call in watcher.clock.calls]
    assert due == pytest.approx([2 * HEARTBEAT_SECONDS] * 2)


@pytest.mark.parametrize(
    "count, at_once", [(INLINE_WATCHERS_MAX, INLINE_WATCHERS_MAX), (INLINE_WATCHERS_MAX + 1, 0)]
)
def test_only_a_few_watchers_are_notified_inline(count: int, at_once: int) -> None:
    log = ChangeLog(6)
    keys = [f"key-{number}" for number in range(count)]
    scheduled: list[Callable[[], None]] = []
    watchers = [
        Watcher(log, ChangePosition(5, END_OF_LINK), key, call_soon=scheduled.append)
        for key in keys
    ]

    record_changes(log, 6, *((key, "a") for key in keys))

    assert sum(len(watcher.received) for watcher in watchers) == at_once
    for callback in scheduled:
        callback()
    assert [len(watcher.received) for watcher in watchers] == [1] * count


@pytest.mark.parametrize("beat_first", [False, True])
def test_a_heartbeat_never_overtakes_a_change(*, beat_first: bool) -> None:
    """A watcher skips all links below a heartbeat's link, so it would drop the queued change."""
    log = ChangeLog(6)
    scheduled: list[Callable[[], None]] = []
    watcher, *_ = (
        Watcher(log, ChangePosition(5, END_OF_LINK), call_soon=scheduled.append)
        for _ in range(INLINE_WATCHERS_MAX + 1)
    )
    events: list[Callable[[], object]] = [
        lambda: record_changes(log, 6, (None, "a")),
        lambda: watcher.clock.advance(HEARTBEAT_SECONDS),
    ]
    if beat_first:
        events.reverse()
    for event in events:
        event()

    for callback in scheduled:
        callback()

    assert watcher.received == [["change", 6, 0, None, "a"], ["beat", 7]]


def test_a_paused_watcher_gets_all_changes_when_it_resumes() -> None:
    log = ChangeLog(1)
    watcher = Watcher(log, ChangePosition(0, END_OF_LINK))
    watcher.on_write = watcher.feed.pause
    for link in (1, 2, 3):
        record_changes(log, link, (None, str(link)))
    watcher.clock.advance(HEARTBEAT_SECONDS)

    assert watcher.received == [["change", 1, 0, None, "1"]]
    watcher.on_write = lambda: None
    watcher.feed.resume()
    assert [message[-1] for message in watcher.received] == ["1", "2", "3"]


def test_a_slow_watcher_is_notified_of_the_gap(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(change_log, "CHANGES_MAX", 2)
    log = ChangeLog(1)
    watcher = Watcher(log, ChangePosition(0, END_OF_LINK))
    watcher.feed.pause()
    for link in range(1, 6):
        record_changes(log, link, (None, str(link)))
    watcher.feed.resume()
    record_changes(log, 6, (None, "6"))

    assert watcher.received == [["gap", 3]]
    assert watcher.gaps == 1


def test_a_catch_up_ends_every_watch() -> None:
    """A catch-up from a snapshot skips links, whose changes the server never sees."""
    log = ChangeLog(1)
    watcher = Watcher(log, ChangePosition(0, END_OF_LINK))
    log.record(Changes(link=9, changes=None))

    assert watcher.received == [["gap", 9]]


def test_a_watch_cannot_begin_in_a_gap() -> None:
    with pytest.raises(ChangesMissingError):
        Watcher(ChangeLog(5), ChangePosition(3, END_OF_LINK))


def test_large_changes_are_not_written_together() -> None:
    """The output buffer of a stalled watcher then holds only one large change."""
    log = ChangeLog(1)
    watcher = Watcher(log, ChangePosition(0, END_OF_LINK))
    watcher.feed.pause()
    for link in (1, 2, 3):
        record_changes(log, link, ("k", str(link) * WRITE_BATCH_BYTES))
    watcher.on_write = watcher.feed.pause
    watcher.feed.resume()

    assert len(watcher.received) == 1


def test_costly_changes_are_sent_in_separate_loop_iterations() -> None:
    log = ChangeLog(1)
    scheduled = list[Callable[[], None]]()
    watcher = Watcher(log, ChangePosition(0, END_OF_LINK), call_soon=scheduled.append)
    large_value = "é" * 500_000

    for link, value in enumerate(("short", large_value, large_value, large_value), 1):
        record_changes(log, link, ("k", value))
    assert (len(watcher.received), len(scheduled)) == (1, 1)
    watcher.clock.advance(HEARTBEAT_SECONDS)
    scheduled.pop()()

    assert [message[:2] for message in watcher.received] == [["change", 1], ["change", 2]]
    while scheduled:
        scheduled.pop()()
    assert [message[1] for message in watcher.received] == [1, 2, 3, 4]
