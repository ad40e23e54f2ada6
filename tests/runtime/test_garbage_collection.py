"""
Scheduling Python's garbage collector so that a large state causes no long pauses.

With many keys, only the young generations are collected, unless memory grows faster than the number
of keys.
"""

import gc
import sys
from itertools import pairwise

import pytest
from twisted.internet.task import Clock

from multipaxos.loop import garbage_collection
from multipaxos.loop.garbage_collection import (
    BUSY_INTERVAL_SECONDS,
    FREE_AFTER_SECONDS,
    LARGE_STATE_KEYS,
    MEMORY_CHECK_SECONDS,
    THRESHOLDS,
    THRESHOLDS_WHILE_LARGE,
    YOUNG_INTERVAL_SECONDS,
    GcScheduler,
    HeapTrimmer,
    free_gradually,
)
from multipaxos.machines import trie_map
from multipaxos.machines.maps import Map

YOUNG_GENERATIONS = 1
ALL_GENERATIONS = 2


class FakeProcess:
    """Runs a GcScheduler against a fake ``gc`` module, and records the collections."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.keys = LARGE_STATE_KEYS
        self.allocated_blocks = 3 * LARGE_STATE_KEYS
        self.is_applying_slow_link = False
        self.collected: list[int] = []
        self.thresholds: list[tuple[int, ...]] = []
        monkeypatch.setattr(gc, "freeze", lambda: None)
        monkeypatch.setattr(gc, "collect", self.collected.append)
        monkeypatch.setattr(
            gc, "set_threshold", lambda *thresholds: self.thresholds.append(thresholds)
        )
        monkeypatch.setattr(sys, "getallocatedblocks", lambda: self.allocated_blocks)
        self.clock = Clock()
        GcScheduler(self.clock, lambda: self.keys, lambda: self.is_applying_slow_link).start()

    def run(self) -> list[int]:
        """Run for two memory checks, and return the generations that were collected."""
        self.collected.clear()
        self.clock.pump(
            [YOUNG_INTERVAL_SECONDS] * round(2 * MEMORY_CHECK_SECONDS / YOUNG_INTERVAL_SECONDS)
        )
        return self.collected


@pytest.fixture
def process(monkeypatch: pytest.MonkeyPatch) -> FakeProcess:
    return FakeProcess(monkeypatch)


def test_a_growing_state_is_scanned_incrementally(process: FakeProcess) -> None:
    """More memory for more keys is no sign of garbage."""
    process.keys = 20 * process.keys
    process.allocated_blocks = 20 * process.allocated_blocks

    assert process.run() == [YOUNG_GENERATIONS] * 100
    assert process.thresholds[-1] == THRESHOLDS_WHILE_LARGE


def test_old_garbage_is_collected_before_it_outgrows_the_state(process: FakeProcess) -> None:
    """If the memory turns out to be in use, it becomes the new baseline."""
    process.allocated_blocks = 5 * process.keys
    assert ALL_GENERATIONS not in process.run()

    process.allocated_blocks = 7 * process.keys

    assert process.run().count(ALL_GENERATIONS) == 1
    assert ALL_GENERATIONS not in process.run()


def test_deleting_keys_causes_no_full_collection(process: FakeProcess) -> None:
    """With fewer keys, the server's fixed overhead raises the memory per key."""
    process.keys = 10 * LARGE_STATE_KEYS
    process.allocated_blocks = 30 * LARGE_STATE_KEYS
    process.run()

    process.keys = LARGE_STATE_KEYS
    process.allocated_blocks = 10 * LARGE_STATE_KEYS

    assert ALL_GENERATIONS not in process.run()


def test_memory_allocated_by_a_slow_link_is_scanned_incrementally(process: FakeProcess) -> None:
    """The link's keys are not in the state yet, so their memory is no sign of garbage."""
    process.keys = 0
    process.allocated_blocks = 100 * LARGE_STATE_KEYS
    process.is_applying_slow_link = True

    assert set(process.run()) == {YOUNG_GENERATIONS}

    process.collected.clear()
    process.clock.pump([BUSY_INTERVAL_SECONDS] * 10)
    assert process.collected == [YOUNG_GENERATIONS] * 10


def test_a_collection_does_not_add_to_another_pause(process: FakeProcess) -> None:
    """A collection is deferred only once, or a server that is always late would never collect."""
    process.collected.clear()

    process.clock.advance(2 * YOUNG_INTERVAL_SECONDS)
    assert process.collected == []

    process.clock.advance(2 * YOUNG_INTERVAL_SECONDS)
    assert process.collected == [YOUNG_GENERATIONS]


def test_a_small_state_uses_the_default_collector(process: FakeProcess) -> None:
    process.keys = 0
    assert process.run() == []
    assert process.thresholds[-1] == THRESHOLDS

    process.keys = LARGE_STATE_KEYS

    assert YOUNG_GENERATIONS in process.run()


@pytest.mark.parametrize("kind", [Map, trie_map.Map], ids=["chosen", "stand-in"])
def test_a_dropped_state_is_freed_in_small_steps(kind: type) -> None:
    clock = Clock()
    value = object()
    free_gradually(clock, kind(dict.fromkeys(map(str, range(20_000)), value)))
    reference_counts = [sys.getrefcount(value)]

    clock.rightNow += FREE_AFTER_SECONDS
    while clock.calls:
        clock.calls.pop().func()
        reference_counts.append(sys.getrefcount(value))

    assert reference_counts[0] - reference_counts[-1] == 20_000
    assert max(before - after for before, after in pairwise(reference_counts)) < 500


@pytest.mark.parametrize(
    "resident_mib, state_mib, seconds",
    [
        (200, 128, []),
        (300, 228, []),
        (200, 1, [20, 25, 35, 55, 95, 175, 335]),
        (330, 128, [20, 25, 35, 55, 95, 175, 335]),
    ],
    ids=["idle", "growth", "deletion", "catch-up"],
)
def test_the_heap_is_trimmed_only_after_memory_has_become_free(
    monkeypatch: pytest.MonkeyPatch, resident_mib: int, state_mib: int, seconds: list[int]
) -> None:
    mib = {"resident": 200, "state": 128}
    trimmed: list[float] = []
    clock = Clock()
    monkeypatch.setattr(garbage_collection, "resident_bytes", lambda: mib["resident"] * 2**20)
    monkeypatch.setattr(garbage_collection, "trim_heap", lambda: trimmed.append(clock.seconds()))
    HeapTrimmer(clock, lambda: mib["state"] * 2**20).start()
    clock.pump([MEMORY_CHECK_SECONDS] * 3)

    mib.update(resident=resident_mib, state=state_mib)
    clock.pump([MEMORY_CHECK_SECONDS] * 130)

    assert trimmed == seconds
