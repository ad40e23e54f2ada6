"""Tests the simulated disk: what it keeps, and how it fails."""

import pytest
from typing_extensions import override

from multipaxos.chain.effects import Outbox, Save
from multipaxos.chain.links import DecidedLink, DurableState, Nothing
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.disks.disk import CrashPoint, SimulatedCrash, SimulatedDisk
from multipaxos.runtime.ports import StorageError

FIRST = DurableState(birth="b", instance=1)
SECOND = DurableState(birth="b", instance=2)
LINKS = tuple(DecidedLink(number=number, link=Nothing()) for number in range(3))  # No-ops.


def test_a_new_disk_has_no_state() -> None:
    storage = SimulatedDisk().open()

    assert storage.load() is None
    assert storage.history(10) == []


def test_saved_state_survives_a_restart() -> None:
    disk = SimulatedDisk()
    storage = disk.open()
    storage.save(Save(state=FIRST, decided=LINKS[:1]))
    storage.save(Save(state=SECOND, decided=LINKS[1:]))
    storage.close()

    reopened = disk.open()

    assert reopened.load() == SECOND
    assert reopened.history(2) == list(LINKS[1:])
    assert reopened.history(0) == []


def test_one_process_at_a_time_holds_the_file() -> None:
    disk = SimulatedDisk()
    disk.open()

    with pytest.raises(StorageError, match="another process"):
        disk.open()


def test_a_full_disk_refuses_and_keeps_what_it_had() -> None:
    disk = SimulatedDisk()
    storage = disk.open()
    storage.save(Save(state=FIRST))
    disk.is_full = True

    with pytest.raises(StorageError, match="full"):
        storage.save(Save(state=SECOND, decided=LINKS))

    assert storage.load() == FIRST
    assert storage.history(10) == []


@pytest.mark.parametrize(
    "crash_point, state_after", [(CrashPoint.BEFORE_SAVE, FIRST), (CrashPoint.AFTER_SAVE, SECOND)]
)
def test_a_crash_around_a_save_leaves_the_old_state_or_the_new_one(
    crash_point: CrashPoint, state_after: DurableState
) -> None:
    disk = SimulatedDisk()
    storage = disk.open()
    storage.save(Save(state=FIRST))
    disk.crash_point = crash_point

    with pytest.raises(SimulatedCrash):  # noqa: PT012 - the save, and what comes right after it
        storage.save(Save(state=SECOND))
        disk.crash_if_due()

    assert disk.state == state_after
    disk.crash_if_due()


def test_a_wipe_empties_the_disk_and_increments_its_incarnation() -> None:
    disk = SimulatedDisk()
    storage = disk.open()
    storage.save(Save(state=FIRST, decided=LINKS))
    storage.close()

    disk.wipe()

    assert disk.open().load() is None
    assert disk.history == []
    assert disk.life == 1


def test_the_disk_of_a_running_server_cannot_be_wiped() -> None:
    disk = SimulatedDisk()
    disk.open()

    with pytest.raises(AssertionError, match="running"):
        disk.wipe()


def test_a_dead_process_cannot_write() -> None:
    disk = SimulatedDisk()
    storage = disk.open()
    disk.release()

    # The error names the violated invariant.
    with pytest.raises(AssertionError, match="OneProcessOneFile"):
        storage.save(Save(state=FIRST))


def disk_with_unsynced_write(*, fails: bool = False) -> SimulatedDisk:
    """Return a disk whose process died with FIRST synced, and SECOND written but not synced."""
    disk = SimulatedDisk()
    storage = disk.open()
    storage.save(Save(state=FIRST))
    disk.in_flight_outbox = Outbox(save=Save(state=SECOND))
    disk.fails_next_save = fails
    disk.crash_point = None if fails else CrashPoint.IN_SAVE
    with pytest.raises(StorageError if fails else SimulatedCrash):
        storage.save(Save(state=SECOND))
    assert disk.state == FIRST
    storage.close()
    return disk


@pytest.mark.parametrize("fails", [False, True])
def test_unsynced_writes_survive_a_process_crash(fails: bool) -> None:
    disk = disk_with_unsynced_write(fails=fails)

    assert disk.open().load() == SECOND

    # The interrupted event's save has taken effect after all.
    assert disk.recovered_outbox is not None
    assert disk.state == SECOND
    disk.release()
    assert disk.lose_power(0.0) == ""
    assert disk.open().load() == SECOND


@pytest.mark.parametrize(
    "surviving_fraction, damage, state",
    [
        (0.0, "lost writes", FIRST),
        (0.5, "torn write", FIRST),
        (0.79, "torn write", FIRST),
        (0.99, "", SECOND),
    ],
)
def test_a_power_failure_loses_or_tears_what_was_not_synced(
    surviving_fraction: float, damage: str, state: DurableState
) -> None:
    disk = disk_with_unsynced_write()

    assert disk.lose_power(surviving_fraction) == damage

    assert disk.open().load() == state


def test_a_save_after_a_torn_write_is_durable() -> None:
    disk = disk_with_unsynced_write()
    disk.lose_power(0.5)
    storage = disk.open()
    storage.load()

    storage.save(Save(state=SECOND))
    storage.close()

    assert disk.lose_power(0.0) == ""
    assert disk.open().load() == SECOND


def test_synced_state_survives_every_power_failure() -> None:
    disk = SimulatedDisk()
    storage = disk.open()
    storage.save(Save(state=FIRST))
    storage.close()

    assert disk.lose_power(0.0) == ""

    assert disk.open().load() == FIRST


class ForgetsToSync(SimulatedDisk):
    """A disk whose storage returns before the write is synced."""

    @override
    def _sync(self) -> None:
        """Skip the sync."""


def test_a_storage_that_does_not_sync_is_caught() -> None:
    """Invariant number 8 requires that a completed save survives a power failure."""
    disk = ForgetsToSync()
    storage = disk.open()
    storage.save(Save(state=FIRST))
    storage.close()
    disk.lose_power(0.0)

    with pytest.raises(InvariantViolation, match="I8 SavedBeforeSent"):
        disk.open().load()


def test_a_disk_that_fails_once_works_again() -> None:
    disk = disk_with_unsynced_write(fails=True)

    storage = disk.open()
    storage.load()
    storage.save(Save(state=DurableState(birth="b", instance=3)))

    assert storage.load() == DurableState(birth="b", instance=3)
