"""Tests state files that are missing, moved, linked or replaced, before or after a start."""

import errno
import fcntl
import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import nullcontext, suppress
from pathlib import Path

import pytest
from tests.runtime.test_storage import STATE, Disk, save_of_links

from multipaxos.chain.effects import Save
from multipaxos.runtime.ports import StorageError
from multipaxos.runtime.storage.base import FileStorage
from multipaxos.system.files import sync_file

NEWEST_SAVE = save_of_links(6)


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Disk]:
    """Return a directory that holds a state."""
    disk = Disk(tmp_path / "data")
    disk.save_sample_state()
    shutil.copytree(disk.directory, tmp_path / "old")
    yield disk
    disk.close()


def running_storage(disk: Disk, warnings: list[str] | None = None) -> FileStorage:
    """Return a storage that has saved NEWEST_SAVE, and appends its warnings to *warnings*."""
    disk.open().save(save_of_links(5))
    disk.close()
    storage = disk.open(tell=([] if warnings is None else warnings).append)
    storage.save(NEWEST_SAVE)
    return storage


def restart_finds_newest(disk: Disk) -> bool:
    """Return whether a restart loads the state of NEWEST_SAVE."""
    state = disk.reload(is_only_copy=True)
    return state is not None and state.instance == NEWEST_SAVE.state.instance


# --------------------------------------------------------------------------------------- at a start


def test_a_missing_state_is_reported(disk: Disk) -> None:
    warnings: list[str] = []
    disk.path.unlink()

    assert disk.reload(tell=warnings.append) is None
    assert [f"{disk.path} is missing" in warning for warning in warnings] == [True]


def test_a_missing_only_copy_is_refused_until_all_files_are_gone(disk: Disk) -> None:
    disk.path.unlink()

    for _ in range(2):
        with pytest.raises(StorageError, match=r"is missing.*no other server has a copy"):
            disk.reload(is_only_copy=True)

    (disk.directory / "A.lock").unlink()
    assert disk.reload(is_only_copy=True) is None


@pytest.mark.parametrize("name", ["A.state", "A.sqlite3", "A.json"])
@pytest.mark.parametrize("target", ["unmounted/state", None])
def test_a_dangling_symlink_is_not_a_missing_state(
    disk: Disk, name: str, target: str | None
) -> None:
    """The target's volume may be unmounted, or the symlink may be a loop."""
    disk.path.unlink()
    link = disk.path.with_name(name)
    link.symlink_to(target or link)

    with pytest.raises(StorageError, match="is not accessible"):
        disk.open().load()

    assert link.is_symlink()


def test_a_symlink_to_a_missing_directory_is_refused(disk: Disk, tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to("unmounted")

    for disk.directory in (tmp_path / "link", tmp_path / "link/data"):
        with pytest.raises(StorageError, match="is a link to unmounted, which is not accessible"):
            disk.reload()


def test_a_pipe_in_place_of_the_state_is_refused(disk: Disk) -> None:
    """Reading a pipe would block forever."""
    disk.path.unlink()
    os.mkfifo(disk.path)

    with pytest.raises(StorageError, match="not a regular file"):
        disk.reload()


def test_a_symlinked_state_stays_at_its_target(disk: Disk, tmp_path: Path) -> None:
    """Replacing the symlink would move the state to another disk, and leave a stale copy."""
    (tmp_path / "volume").mkdir(mode=0o700)
    target = disk.path.rename(tmp_path / "volume" / disk.path.name)
    disk.path.symlink_to(target)

    running_storage(disk)
    disk.close()

    assert disk.path.readlink() == target
    disk.directory = target.parent
    assert restart_finds_newest(disk)


def test_the_state_of_an_earlier_incarnation_is_reported(disk: Disk, tmp_path: Path) -> None:
    """The lock file refers to another state file, so the save counts cannot be compared."""
    warnings: list[str] = []
    disk.path.unlink()
    disk.save_sample_state()
    shutil.copy(tmp_path / "old" / disk.path.name, disk.path)

    assert disk.reload(tell=warnings.append) == STATE
    assert ["is not the state that A used last" in warning for warning in warnings] == [True]


def test_a_dropped_tail_is_reported_once(tmp_path: Path) -> None:
    """The zeros that a log preallocates do not count as dropped bytes."""
    warnings: list[str] = []
    disk = Disk(tmp_path)
    running_storage(disk)
    disk.close()
    # Append a torn record of five bytes.
    disk.path.write_bytes(disk.path.read_bytes().rstrip(b"\0") + b"\x1e1234" + bytes(99))

    for _ in range(2):
        disk.reload(tell=warnings.append)
        disk.opened[0].save(Save(state=STATE))
    disk.close()

    assert [warning.partition(":")[0] for warning in warnings] == [
        f"dropped the last 5 bytes of {disk.path}"
    ]


# ------------------------------------------------------------------------------ while a server runs


def _swap_directory(state: Path, old: Path) -> None:
    shutil.rmtree(state.parent)
    old.parent.rename(state.parent)


LOSSES: dict[str, Callable[[Path, Path], object]] = {
    "file deleted": lambda state, _: state.unlink(),
    "file moved": lambda state, old: state.rename(old),
    "file replaced": lambda state, old: old.replace(state),
    "file overwritten": lambda state, old: shutil.copy2(old, state),
    "file emptied": lambda state, _: os.truncate(state, 0),
    "directory deleted": lambda state, _: shutil.rmtree(state.parent),
    "directory replaced": _swap_directory,
}


@pytest.mark.parametrize("loss", LOSSES)
def test_a_lost_state_is_recovered_to_a_copy_and_nothing_more_is_saved(
    disk: Disk, tmp_path: Path, loss: str
) -> None:
    storage = running_storage(disk)
    LOSSES[loss](disk.path, tmp_path / "old" / disk.path.name)

    with pytest.raises(StorageError, match=r"by another program.*was rescued"):
        storage.save(save_of_links(7))
    with pytest.raises(StorageError, match="nothing more is saved"):
        storage.save(save_of_links(7))
    with suppress(StorageError):
        assert restart_finds_newest(disk), "an older state was accepted"

    disk.close()
    rescued = (disk.directory / "A.rescued").rename(tmp_path / "rescued")
    shutil.rmtree(disk.directory)
    rescued.rename(disk.directory)
    assert restart_finds_newest(disk)


def test_an_idle_server_recovers_its_deleted_state_when_it_stops(disk: Disk) -> None:
    warnings: list[str] = []
    running_storage(disk, warnings)
    shutil.rmtree(disk.directory)

    disk.close()

    assert ["was rescued" in warning for warning in warnings] == [True]
    disk.directory /= "A.rescued"
    assert restart_finds_newest(disk)


def test_a_moved_directory_keeps_the_only_state(disk: Disk, tmp_path: Path) -> None:
    storage = running_storage(disk)
    disk.directory.rename(tmp_path / "moved")

    with pytest.raises(StorageError, match="name its new place"):
        storage.save(save_of_links(7))

    assert not disk.directory.exists()
    disk.directory = tmp_path / "moved"
    assert restart_finds_newest(disk)


@pytest.mark.parametrize("is_saving", [False, True])
@pytest.mark.parametrize("is_renamed", [False, True])
def test_a_server_stops_without_its_lock_file(
    disk: Disk, is_renamed: bool, is_saving: bool
) -> None:
    """Without the lock file, a second process could open the same state."""
    storage = running_storage(disk)
    lock = disk.directory / "A.lock"
    if is_renamed:
        lock.rename(lock.with_name("other"))
    else:
        lock.unlink()

    with pytest.raises(StorageError, match=r"A\.lock was deleted.*The state is intact"):
        storage.save(save_of_links(7)) if is_saving else storage.check()

    assert restart_finds_newest(disk)


def test_copies_and_a_change_of_directory_do_no_harm(
    disk: Disk, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Backup tools read files and make hard links, and embedding programs change directory."""
    monkeypatch.chdir(tmp_path)
    disk.directory = Path("data")
    storage = running_storage(disk)
    shutil.copytree("data", "linked", copy_function=os.link)
    monkeypatch.chdir("linked")

    storage.save(save_of_links(7))

    storage.check()


# ----------------------------------------------------------------------------------- other systems


@pytest.mark.parametrize("number", [errno.ENOTSUP, errno.EINVAL, errno.ENOTTY, errno.EIO])
def test_a_file_system_without_full_sync_gets_an_ordinary_one(
    monkeypatch: pytest.MonkeyPatch, number: int
) -> None:
    """On macOS, network shares lack F_FULLFSYNC. A sync that really failed is never retried."""
    synced: list[int] = []

    def fail(*_: int) -> None:
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr("multipaxos.system.files.FULL_SYNC", 51)
    monkeypatch.setattr(fcntl, "fcntl", fail)
    monkeypatch.setattr(os, "fsync", synced.append)

    with pytest.raises(OSError, match="Input/output") if number == errno.EIO else nullcontext():
        sync_file(7)

    assert synced == ([] if number == errno.EIO else [7])
