"""Crash safety of the real storage code, on a simulated file system that loses unsynced writes."""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from typing_extensions import override

from multipaxos.chain.effects import Outbox, Save
from multipaxos.chain.links import DurableState
from multipaxos.instruments.cli.simulated_storage import disk_factory, log_storage
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.disks.disk import CrashPoint, SimulatedCrash
from multipaxos.instruments.simulation.disks.file_disk import FAULTY_OPERATION_NUMBERS, FileDisk
from multipaxos.instruments.simulation.disks.file_system import SimulatedFileSystem
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun
from multipaxos.machines.register import Register
from multipaxos.runtime.ports import Storage, StorageError
from multipaxos.runtime.storage import LogStorage

FIRST = DurableState(birth="b", instance=1)
SECOND = DurableState(birth="b", instance=2)
WRITTEN_FRACTIONS = [
    (step - 1) / len(FAULTY_OPERATION_NUMBERS) for step in FAULTY_OPERATION_NUMBERS
]
"""For each file operation of a save, the ``written_fraction`` that makes the fault occur there."""


def register_storage(files: SimulatedFileSystem, uid: str) -> Storage:
    return log_storage(files, uid, machine=Register(), sessions_max=9)


def outbox_with_save(state: DurableState) -> Outbox:
    return Outbox(save=Save(state=state))


def save_and_crash(
    written_fraction: float,
    make_storage: Callable[[SimulatedFileSystem, str], Storage] = register_storage,
) -> FileDisk:
    """Return a disk with FIRST on it, whose process died at some step of the save of SECOND."""
    disk = FileDisk("A", make_storage)
    storage = disk.open()
    storage.load()
    storage.save(Save(state=FIRST))
    disk.in_flight_outbox = outbox_with_save(SECOND)
    disk.crash_point = CrashPoint.IN_SAVE
    disk.written_fraction = written_fraction
    try:
        storage.save(Save(state=SECOND))
    except SimulatedCrash:
        assert disk.state == FIRST
    storage.close()
    return disk


@pytest.mark.parametrize("written_fraction", WRITTEN_FRACTIONS)
@pytest.mark.parametrize("surviving_fraction", [0.0, 0.3, 0.6, 0.99])
def test_a_power_cut_at_any_step_leaves_the_old_state_or_the_new_one(
    written_fraction: float, surviving_fraction: float
) -> None:
    disk = save_and_crash(written_fraction)
    last_saved = disk.state

    disk.lose_power(surviving_fraction)

    assert disk.open().load() in ([SECOND] if last_saved == SECOND else [FIRST, SECOND])


def test_both_the_old_and_the_new_state_occur() -> None:
    loaded_instances = set()
    for written_fraction in WRITTEN_FRACTIONS:
        disk = save_and_crash(written_fraction)
        disk.lose_power(0.0)
        state = disk.open().load()
        assert state is not None
        loaded_instances.add(state.instance)

    assert loaded_instances == {1, 2}


@pytest.mark.parametrize("written_fraction", WRITTEN_FRACTIONS)
def test_a_loaded_state_survives_a_power_cut(written_fraction: float) -> None:
    """A loaded state may come from an interrupted save, so loading must make it durable."""
    disk = save_and_crash(written_fraction)
    storage = disk.open()
    loaded = storage.load()
    storage.close()

    disk.lose_power(0.0)

    assert disk.open().load() == loaded


@pytest.mark.parametrize("written_fraction", WRITTEN_FRACTIONS)
def test_a_failed_write_raises_and_leaves_either_state(written_fraction: float) -> None:
    disk = FileDisk("A", register_storage)
    storage = disk.open()
    storage.load()
    storage.save(Save(state=FIRST))
    disk.in_flight_outbox = outbox_with_save(SECOND)
    disk.fails_next_save = True
    disk.written_fraction = written_fraction
    try:
        storage.save(Save(state=SECOND))
    except StorageError as error:
        assert "Input/output error" in str(error)  # noqa: PT017 - a late step fails nothing
    storage.close()

    assert disk.open().load() in (FIRST, SECOND)


@pytest.mark.parametrize("written_fraction", WRITTEN_FRACTIONS)
def test_a_disk_that_breaks_just_before_a_save_keeps_the_old_state(written_fraction: float) -> None:
    disk = FileDisk("A", register_storage)
    storage = disk.open()
    storage.load()
    storage.save(Save(state=FIRST))

    def break_disk() -> None:
        disk.fails_next_save = True
        disk.written_fraction = written_fraction

    disk.before_next_save = break_disk
    with pytest.raises(StorageError):
        storage.save(Save(state=SECOND))
    storage.close()

    assert disk.open().load() == FIRST


@pytest.mark.parametrize("written_fraction", WRITTEN_FRACTIONS)
def test_a_state_loaded_after_a_failed_write_survives_a_power_cut(written_fraction: float) -> None:
    """A later fsync does not repair a failed fsync, so loading must rewrite the state."""
    disk = FileDisk("A", register_storage)
    storage = disk.open()
    storage.load()
    storage.save(Save(state=FIRST))
    disk.in_flight_outbox = outbox_with_save(SECOND)
    disk.fails_next_save = True
    disk.written_fraction = written_fraction
    with suppress(StorageError):
        storage.save(Save(state=SECOND))
    storage.close()
    storage = disk.open()
    loaded = storage.load()
    storage.close()

    disk.lose_power(0.0)

    assert disk.open().load() == loaded


def test_a_full_disk_keeps_what_it_had() -> None:
    disk = FileDisk("A", register_storage)
    storage = disk.open()
    storage.load()
    storage.save(Save(state=FIRST))
    disk.is_full = True

    with pytest.raises(StorageError, match="No space left on device"):
        storage.save(Save(state=SECOND))

    storage.close()
    disk.is_full = False
    assert disk.open().load() == FIRST


def test_a_wiped_disk_has_no_file() -> None:
    disk = save_and_crash(0.99)

    disk.wipe()

    assert disk.open().load() is None
    times_wiped = disk.life
    assert times_wiped == 1


class WithoutDirectorySync(SimulatedFileSystem):
    """Ignores directory syncs, as if the storage had omitted them."""

    @override
    def sync_directory(self, directory: Path) -> None:
        """Leave the directory entries unsynced."""


def test_a_storage_that_does_not_sync_the_directory_is_caught() -> None:
    disk = FileDisk("A", register_storage)
    disk.files = WithoutDirectorySync()
    storage = disk.open()
    storage.load()

    # Invariant 8: a state must be durable before any message that depends on it is sent.
    with pytest.raises(InvariantViolation, match=r"I8 SavedBeforeSent.* would load None"):
        storage.save(Save(state=FIRST))


class RenamesBeforeSync(LogStorage):
    """A storage that renames a file whose content it has not synced."""

    @override
    def _create_temporary(self) -> Any:
        file: Any = super()._create_temporary()
        file.sync = lambda: None
        return file


def test_a_storage_that_renames_before_it_syncs_is_left_with_a_torn_file() -> None:

    def make_storage(files: Any, uid: str) -> Storage:
        return RenamesBeforeSync(
            Path("/state"),
            cluster="simulated",
            uid=uid,
            machine=Register(),
            sessions_max=9,
            history_max=10,
            files=files,
        )

    disk = FileDisk("A", make_storage)
    storage = disk.open()
    storage.load()
    with pytest.raises(InvariantViolation, match="could not load it"):
        storage.save(Save(state=FIRST))
    storage.close()

    assert disk.lose_power(0.5) == "torn write"

    with pytest.raises(StorageError, match="is damaged"):
        disk.open().load()


@pytest.mark.parametrize("master, state_machine", [(True, "register"), (False, "dictionary")])
def test_no_fault_breaks_an_invariant_on_real_storage(master: bool, state_machine: str) -> None:
    lost = 0
    for seed in range(4):
        plan = RunPlan(
            seed=seed,
            faults="cruel",
            master=master,
            storage="log",
            state=state_machine,
            sessions=None if seed % 2 else 2,
            seconds=30,
            traced=True,
        )
        run = RandomRun(plan, disks=disk_factory(plan))
        run.play()
        lost += sum(
            event.fields.get("fault") in ("lost writes", "torn write")
            for event in run.cluster.trace.events
        )

    assert lost > 0


def test_the_storage_does_not_change_what_happens() -> None:
    traces = []
    for storage in ("simulated", "log"):
        plan = RunPlan(seed=1, faults="calm", storage=storage, traced=True, seconds=20)
        run = RandomRun(plan, disks=disk_factory(plan))
        run.play()
        traces.append(run.cluster.trace.events[1:])

    assert traces[0] == traces[1]
