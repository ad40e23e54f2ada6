"""Tests that the storage loses no saved state, and loads no damaged or stale one."""

import errno
import fcntl
import os
import re
import resource
import shutil
import stat
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from tests.runtime import generators

from composable_paxos import AcceptorState, ProposalID
from multipaxos.chain.effects import Save
from multipaxos.chain.links import (
    DecidedLink,
    DurableState,
    Founding,
    Link,
    NewMaster,
    Nothing,
    RequestID,
    Session,
    Snapshot,
    Update,
    Updates,
)
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.register import Register
from multipaxos.runtime.ports import StorageError
from multipaxos.runtime.storage import LogStorage, default_directory
from multipaxos.runtime.storage.base import FileStorage
from multipaxos.runtime.storage.file_system import RealFileSystem

NEEDS_FDATASYNC = pytest.mark.skipif(
    not hasattr(os, "fdatasync"), reason="needs the calls with which Linux syncs"
)
MASTER_LINK = NewMaster(uid="A", lease_seconds=2.0, bid="77aa")
HELLO_LINK = Updates(
    # *since* is the earliest link that may contain the request.
    updates=(Update(request_id=RequestID("c1", 7), command=("SET", "hello"), since=3),)
)
STATE = DurableState(
    birth="4f1c",
    founders=(("A", "4f1c"), ("B", "a200")),
    founding=Founding(chain_id="9c61", machine_kind="register", founders=(("A", "4f1c"),)),
    instance=5,
    votes_from=2,  # The first link on which the server may vote.
    acceptor=AcceptorState(
        promised_id=ProposalID(3, "C"), accepted_id=ProposalID(2, "A"), accepted_value=HELLO_LINK
    ),
    snapshot=Snapshot(
        value="hello, too",
        sessions={"c2": Session(sequence=1, link=4, result=None)},
        forgotten_before=1,  # Client sessions from before this link may have been evicted.
        master=MASTER_LINK,
    ),
)


class Disk:
    """One server's storage, opened and closed as its process would."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.opened: list[FileStorage] = []

    @property
    def path(self) -> Path:
        """The file that holds the state."""
        return self.directory / "A.state"

    def open(self, **changes: Any) -> FileStorage:
        """Return a storage that has opened nothing yet."""
        arguments: dict[str, Any] = {
            "cluster": "main",
            "uid": "A",
            "machine": Register(),
            "sessions_max": 9,
            "history_max": 100,
        } | changes
        storage = LogStorage(self.directory, **arguments)
        self.opened.append(storage)
        return storage

    def close(self) -> None:
        for storage in self.opened:
            storage.close()
        self.opened.clear()

    def reload(self, **changes: Any) -> DurableState | None:
        """Return what the next process would find."""
        self.close()
        return self.open(**changes).load()

    def save_sample_state(self) -> None:
        """Save a state, and end the process."""
        self.open().save(Save(state=STATE, decided=(DecidedLink(number=4, link=HELLO_LINK),)))
        self.close()


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Disk]:
    """Return an empty directory."""
    disk = Disk(tmp_path / "data")
    yield disk
    disk.close()


def save_of_links(*numbers: int) -> Save:
    """Return a save that decides the links *numbers*, and advances past them."""
    return Save(state=replace(STATE, instance=numbers[-1] + 1), decided=decided_links(*numbers))


def decided_links(*numbers: int) -> tuple[DecidedLink, ...]:
    """Return distinct links. Their masters rotate, so that they are not merged as renewals."""
    return tuple(
        DecidedLink(
            number=number, link=replace(MASTER_LINK, uid="ABC"[number % 3], bid=f"b{number}")
        )
        for number in numbers
    )


def save_of_renewals(*numbers: int) -> Save:
    """Return the save of a lease, or of its renewals."""
    leases = tuple(
        DecidedLink(number=number, link=replace(MASTER_LINK, bid=f"b{number}"))
        for number in numbers
    )
    return Save(state=replace(STATE, instance=numbers[-1] + 1), decided=leases)


# ------------------------------------------------------------------------------- saving and loading


def test_an_empty_storage_loads_none(disk: Disk) -> None:
    """A missing state is not an empty one: the protocol must know the difference."""
    storage = disk.open()

    assert storage.load() is None
    assert storage.history(10) == []
    assert disk.reload() is None


def test_the_last_saved_state_is_loaded(disk: Disk) -> None:
    storage = disk.open()
    assert storage.load() is None
    storage.save(Save(state=DurableState(birth="4f1c")))
    storage.save(Save(state=STATE))

    assert storage.load() == STATE
    assert disk.reload() == STATE


@pytest.mark.slow
@settings(max_examples=40)
@given(state=generators.durable_states, later=generators.durable_states)
def test_every_state_survives_the_round_trip(
    disk: Disk, tmp_path_factory: pytest.TempPathFactory, state: DurableState, later: DurableState
) -> None:
    disk.close()
    disk.directory = tmp_path_factory.mktemp("data")
    for saved in (state, later):
        disk.open().save(Save(state=saved))

        loaded = disk.reload()

        assert loaded == saved
        assert list(loaded.snapshot.sessions) == list(saved.snapshot.sessions)
        disk.close()


def test_saves_with_and_without_a_new_snapshot_both_load(disk: Disk) -> None:
    storage = disk.open()
    storage.save(Save(state=STATE))
    voted = replace(STATE, acceptor=AcceptorState(promised_id=ProposalID(9, "B")))
    storage.save(Save(state=voted))
    assert disk.reload() == voted

    moved = replace(voted, instance=6, snapshot=replace(voted.snapshot, value="y"))
    disk.opened[-1].save(Save(state=moved))

    assert disk.reload() == moved


def test_a_restarted_server_continues_saving(disk: Disk) -> None:
    for instance in range(5):
        state = replace(STATE, instance=instance)
        disk.open().save(Save(state=state))
        assert disk.reload() == state
        disk.close()


def test_a_state_that_cannot_be_encoded_fails_the_save(disk: Disk) -> None:
    """A state that could not be read again is an error now, not at the next start."""
    disk.save_sample_state()
    storage = disk.open()
    wrong = replace(STATE, birth="two words")

    with pytest.raises(StorageError, match="cannot save to"):
        storage.save(Save(state=wrong))

    assert disk.reload() == STATE


# ------------------------------------------------------------------------------------------ history


def test_history_is_ordered_and_kept(disk: Disk) -> None:
    storage = disk.open()
    storage.save(save_of_links(0, 1))
    storage.save(Save(state=replace(STATE, instance=2, votes_from=1)))
    storage.save(save_of_links(2))

    assert storage.history(10) == list(decided_links(0, 1, 2))
    assert storage.history(2) == list(decided_links(1, 2))
    assert storage.history(0) == storage.history(-1) == []
    disk.close()
    assert disk.open().history(10) == list(decided_links(0, 1, 2))


def test_history_holds_every_kind_of_link(disk: Disk) -> None:
    assert STATE.founding is not None
    kinds: list[Link] = [STATE.founding, HELLO_LINK, MASTER_LINK, Nothing()]
    decided = tuple(DecidedLink(number=number, link=link) for number, link in enumerate(kinds))

    disk.open().save(Save(state=STATE, decided=decided))
    disk.close()

    assert disk.open().history(10) == list(decided)


def test_history_is_bounded(disk: Disk) -> None:
    storage = disk.open(history_max=3)
    for number in range(10):
        storage.save(save_of_links(number))
    assert storage.history(100) == list(decided_links(7, 8, 9))

    disk.close()
    storage = disk.open(history_max=2)
    storage.save(save_of_links(10))
    assert storage.history(100) == list(decided_links(9, 10))


def test_history_may_have_gaps(disk: Disk) -> None:
    """A server that caught up has not seen the links between."""
    storage = disk.open(history_max=5)
    storage.save(save_of_links(0, 1))
    storage.save(save_of_links(4))
    assert storage.history(10) == list(decided_links(0, 1, 4))

    storage.save(save_of_links(1000))
    assert storage.history(10) == list(decided_links(0, 1, 4, 1000))

    storage.save(save_of_links(1001, 1002))

    assert storage.history(10) == list(decided_links(1, 4, 1000, 1001, 1002))


def test_renewals_of_a_lease_push_nothing_out_of_the_history(disk: Disk) -> None:
    """An idle cluster renews its lease twice a second, possibly for days."""
    hello = DecidedLink(number=0, link=HELLO_LINK)
    storage = disk.open(history_max=6)
    storage.save(Save(state=replace(STATE, instance=1), decided=(hello,)))
    for number in range(1, 201, 10):
        storage.save(save_of_renewals(*range(number, number + 10)))

    first, merged, *newest = storage.history(10)

    assert first == hello
    assert merged == DecidedLink(number=197, link=replace(MASTER_LINK, bid="renewals:196"))
    assert newest == list(save_of_renewals(198, 199, 200).decided)
    disk.close()
    storage = disk.open(history_max=6)
    assert storage.history(10) == [first, merged, *newest]
    storage.save(save_of_renewals(201, 202, 203))
    assert [link.number for link in storage.history(10)] == [0, 200, 201, 202, 203]


def test_the_history_can_be_disabled(disk: Disk) -> None:
    storage = disk.open(history_max=0)
    storage.save(save_of_links(0, 1))

    assert storage.history(10) == []
    assert disk.reload(history_max=0) == replace(STATE, instance=2)


# ------------------------------------------------------------------------------- directory and lock


def test_the_directory_is_private_to_its_owner(disk: Disk) -> None:
    disk.directory = disk.directory / "deeper"

    disk.save_sample_state()
    disk.open().load()

    assert stat.S_IMODE(disk.directory.stat().st_mode) == 0o700
    assert stat.S_IMODE(disk.directory.parent.stat().st_mode) == 0o700
    for path in disk.directory.iterdir():
        assert stat.S_IMODE(path.stat().st_mode) == 0o600, path


def test_no_file_is_created_before_the_first_use(disk: Disk) -> None:
    disk.open()

    assert not disk.directory.exists()


def test_a_setgid_volume_of_our_own_group_is_accepted(disk: Disk) -> None:
    """Kubernetes' fsGroup gives a volume mode 2770, one of our groups, and any owner."""
    disk.directory.mkdir()
    if os.geteuid() == 0:
        os.chown(disk.directory, 12345, os.getegid())
    disk.directory.chmod(0o2770)

    disk.save_sample_state()

    assert disk.reload() == STATE


def test_a_setgid_volume_of_another_group_is_refused(
    disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    disk.directory.mkdir()
    disk.directory.chmod(0o2770)
    monkeypatch.setattr(os, "getegid", lambda: 12345)
    monkeypatch.setattr(os, "getgroups", lambda: [12346])

    with pytest.raises(StorageError, match="run chmod go-w"):
        disk.open().load()


@pytest.mark.parametrize("mode", [0o770, 0o707, 0o777, 0o1777, 0o2777])
def test_a_directory_that_others_may_write_is_refused(disk: Disk, mode: int) -> None:
    """Whoever may replace the state may make a server break its promises."""
    disk.directory.mkdir()
    disk.directory.chmod(mode)

    with pytest.raises(StorageError, match=f"run chmod go-w {disk.directory}"):
        disk.open().load()

    assert list(disk.directory.iterdir()) == []


def test_a_directory_of_another_user_is_refused(
    disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    disk.directory.mkdir(mode=0o700)
    if os.geteuid() == 0:
        os.chown(disk.directory, 12345, -1)
    else:
        monkeypatch.setattr(os, "geteuid", lambda: 12345)

    with pytest.raises(StorageError, match="belongs to another user"):
        disk.open().load()


def test_a_directory_that_others_may_read_is_accepted(disk: Disk) -> None:
    disk.directory.mkdir()
    disk.directory.chmod(0o755)

    disk.save_sample_state()

    assert disk.reload() == STATE


def test_a_file_in_place_of_the_directory_gets_a_clear_error(disk: Disk) -> None:
    disk.directory.write_text("")
    disk.directory.chmod(0o600)

    with pytest.raises(StorageError, match=r"cannot keep state in .*: Not a directory"):
        disk.open().load()


def test_no_error_advises_switching_to_another_directory(
    disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another directory would be empty, so acknowledged writes would be lost."""
    disk.save_sample_state()
    lock = disk.directory / "A.lock"
    refusals: dict[str, StorageError] = {}

    def expect_refusal(case: str, **changes: Any) -> None:
        with pytest.raises(StorageError) as error:
            disk.open(**changes).load()
        refusals[case] = error.value

    def fail(*_: object) -> None:
        raise OSError(errno.EROFS, os.strerror(errno.EROFS))

    with monkeypatch.context() as patch:
        patch.setattr(RealFileSystem, "lock", fail)
        expect_refusal("read-only")
    disk.directory.chmod(0o777)
    expect_refusal("writable by all")
    disk.directory.chmod(0o700)
    expect_refusal("another cluster", cluster="renamed")
    expect_refusal("another kind", machine=Dictionary())
    holder = disk.open()
    holder.load()
    expect_refusal("in use")
    holder.close()
    assert lock.exists()

    for case, error in refusals.items():
        assert "--data" not in str(error) or re.search(
            r"Only a new (server|cluster)|another cluster needs", str(error)
        ), (case, error)


@pytest.mark.slow
def test_a_second_process_gets_the_pid_of_the_lock_holder(disk: Disk) -> None:
    """Two processes with one state would make conflicting promises."""
    disk.open().save(Save(state=STATE))
    code = (
        "from pathlib import Path\n"
        "from multipaxos.machines.register import Register\n"
        "from multipaxos.runtime.storage import LogStorage as Storage\n"
        f"Storage(Path({str(disk.directory)!r}), cluster='main', uid='A',\n"
        "        machine=Register(), sessions_max=9, history_max=1).load()\n"
    )

    second = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=False, timeout=60
    )

    assert f"A.lock is held by process {os.getpid()}: the same server is" in second.stderr
    disk.opened[0].save(Save(state=STATE))


def test_a_second_storage_in_one_process_is_refused_too(disk: Disk) -> None:
    disk.open().load()

    with pytest.raises(StorageError, match=r"A\.lock is held by process"):
        disk.open().save(Save(state=STATE))


def test_two_servers_share_a_directory(disk: Disk) -> None:
    disk.open().save(Save(state=STATE))
    disk.open(uid="B").save(Save(state=replace(STATE, birth="bbbb")))

    assert disk.reload() == STATE
    assert disk.open(uid="B").load() == replace(STATE, birth="bbbb")


def test_a_refused_state_is_not_kept_locked(disk: Disk) -> None:
    disk.save_sample_state()
    text = disk.path.read_bytes()
    disk.path.write_bytes(b"garbage")
    storage = disk.open()
    with pytest.raises(StorageError):
        storage.load()

    disk.path.write_bytes(text)

    assert disk.open().load() == STATE


def test_a_file_system_without_locks_is_refused(
    disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nothing would stop a second process from using the state."""

    def fail(*_: object) -> None:
        raise OSError(errno.ENOLCK, os.strerror(errno.ENOLCK))

    monkeypatch.setattr(fcntl, "flock", fail)

    with pytest.raises(StorageError, match=r"cannot keep state in .*: No locks available"):
        disk.open().load()


def test_a_garbled_lock_file_still_works_as_a_lock(disk: Disk) -> None:
    disk.directory.mkdir(mode=0o700)
    (disk.directory / "A.lock").write_bytes(b"\xff" * 1000)

    first = disk.open()
    first.save(Save(state=STATE))
    (disk.directory / "A.lock").write_bytes(b"who knows")

    with pytest.raises(StorageError, match="held by another process"):
        disk.open().load()


def test_the_default_directory_follows_the_platform(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", "/home/ada/.state")
    if sys.platform == "linux":
        assert default_directory("main") == Path("/home/ada/.state/multipaxos/main")
    assert default_directory("main").name == "main"


# ------------------------------------------------------------------------------------------- damage


def truncate(path: Path) -> None:
    """Cut the file in half."""
    path.write_bytes(path.read_bytes()[: path.stat().st_size // 2])


def corrupt_value(path: Path) -> None:
    """Change one byte of the value."""
    text = path.read_bytes()
    assert text.count(b"hello") >= 1
    path.write_bytes(text.replace(b"hello", b"jello"))


DAMAGE: dict[str, Callable[[Path], object]] = {
    "empty": lambda path: path.write_bytes(b""),
    "truncated": truncate,
    "garbage": lambda path: path.write_bytes(os.urandom(5000)),
    "text": lambda path: path.write_text("hello\n"),
    "zeros": lambda path: path.write_bytes(bytes(path.stat().st_size)),
    "a changed byte": corrupt_value,
}


@pytest.mark.parametrize("name", DAMAGE)
def test_a_damaged_state_is_refused_and_never_taken_for_a_missing_one(
    disk: Disk, name: str
) -> None:
    disk.save_sample_state()
    DAMAGE[name](disk.path)
    damaged = disk.path.read_bytes()

    with pytest.raises(StorageError, match=r"is damaged: .*move the file away"):
        disk.open().load()
    with pytest.raises(StorageError, match=r"is damaged: .*move the file away"):
        disk.open().save(Save(state=STATE))

    assert disk.path.read_bytes() == damaged


def test_moving_a_damaged_state_away_allows_a_fresh_start(disk: Disk) -> None:
    disk.save_sample_state()
    disk.path.write_bytes(b"garbage")
    with pytest.raises(StorageError):
        disk.open().load()

    disk.path.rename(disk.path.with_suffix(".damaged"))

    assert disk.reload() is None
    disk.opened[-1].save(Save(state=STATE))
    assert disk.reload() == STATE


def test_a_state_that_cannot_be_read_is_not_called_damaged(disk: Disk) -> None:
    disk.save_sample_state()
    disk.path.unlink()
    disk.path.mkdir()

    with pytest.raises(StorageError, match=r"cannot read .*The file may be intact"):
        disk.open().load()


# -------------------------------------------------------------------------------- mismatched states


@pytest.mark.parametrize(
    "changes, error_pattern",
    [
        ({"cluster": "test"}, "is the state of server A of cluster main, not of A of test"),
        ({"machine": Dictionary()}, "holds the state machine register, not dictionary"),
    ],
)
def test_the_state_of_another_cluster_or_machine_is_refused(
    disk: Disk, changes: dict[str, Any], error_pattern: str
) -> None:
    disk.save_sample_state()

    with pytest.raises(StorageError, match=error_pattern):
        disk.open(**changes).load()

    assert disk.reload() == STATE


@pytest.mark.parametrize("changes", [{"cluster": "test"}, {"machine": Dictionary()}])
def test_a_state_with_only_an_incarnation_id_accepts_other_settings(
    disk: Disk, changes: dict[str, Any]
) -> None:
    """A wrong option at the first start can be corrected at the next."""
    disk.open().save(Save(state=DurableState(birth="4f1c")))
    machine = changes.get("machine", Register())

    loaded = disk.reload(**changes)

    assert loaded == DurableState(birth="4f1c", snapshot=Snapshot(value=machine.initial()))
    assert disk.reload(**changes) == loaded
    disk.opened[-1].save(Save(state=replace(STATE, snapshot=loaded.snapshot)))
    assert disk.reload(**changes) == replace(STATE, snapshot=loaded.snapshot)


def test_the_state_of_another_server_is_refused(disk: Disk) -> None:
    """Two servers with one state would be one server with two votes."""
    disk.save_sample_state()
    shutil.copy(disk.path, disk.path.with_stem("B"))

    with pytest.raises(StorageError, match="state of server A of cluster main, not of B of main"):
        disk.open(uid="B").load()


def test_an_unknown_format_version_is_refused(disk: Disk, monkeypatch: pytest.MonkeyPatch) -> None:
    for version, error_pattern in (
        (6, "has format 6, from a newer version"),
        (2, "has format 2, from an older version"),
        (0, "is damaged: there is no format 0"),
    ):
        monkeypatch.setattr("multipaxos.runtime.storage.base.FORMAT", version)
        disk.save_sample_state()
        monkeypatch.undo()

        with pytest.raises(StorageError, match=error_pattern):
            disk.open().load()

        disk.path.unlink()


def test_a_wrong_cluster_error_under_join_suggests_no_server_option(disk: Disk) -> None:
    """An application starts this server by calling ``multipaxos.join``, without a command line."""
    disk.save_sample_state()
    disk.close()

    with pytest.raises(StorageError, match=r"give this replica a directory of its own$"):
        disk.open(cluster="joined").load()


def test_a_rolled_back_file_is_refused(disk: Disk) -> None:
    """Restoring a copy would make the server forget its newest promises."""
    disk.save_sample_state()
    copy = disk.path.read_bytes()
    storage = disk.open()
    storage.save(Save(state=replace(STATE, instance=6)))
    disk.close()

    disk.path.write_bytes(copy)

    with pytest.raises(StorageError, match="is an old copy: it was saved 1 times"):
        disk.open().load()


def test_without_the_lock_file_a_rolled_back_file_is_not_detected(disk: Disk) -> None:
    """The lock file holds the save count for the comparison."""
    disk.save_sample_state()
    (disk.directory / "A.lock").unlink()

    assert disk.reload() == STATE


def test_a_fresh_state_ignores_the_save_count_of_the_old_one(disk: Disk) -> None:
    storage = disk.open()
    for _ in range(5):
        storage.save(Save(state=STATE))
    disk.close()
    disk.path.unlink()

    disk.save_sample_state()

    assert disk.reload() == STATE


# ------------------------------------------------------------------------------------ failing saves


@contextmanager
def full_disk() -> Iterator[None]:
    """Let no file grow beyond a few bytes, as on a full disk."""
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (64, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))


@pytest.mark.parametrize("is_first", [True, False])
def test_no_save_is_accepted_after_a_failed_one(disk: Disk, is_first: bool) -> None:
    """After a failed save, the disk's content is uncertain."""
    if not is_first:
        disk.save_sample_state()
    storage = disk.open()
    storage.load()

    with full_disk(), pytest.raises(StorageError, match=r"cannot save to .*The server must stop"):
        storage.save(Save(state=replace(STATE, instance=6)))
    with pytest.raises(StorageError, match=r"an earlier save to .* failed"):
        storage.save(Save(state=replace(STATE, instance=7)))

    assert disk.reload() == (None if is_first else STATE)


def test_the_strongest_sync_of_the_system_is_used(
    disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On macOS fsync leaves data in the drive's cache; F_FULLFSYNC does not."""
    commands: list[int] = []
    monkeypatch.setattr("multipaxos.system.files.FULL_SYNC", 51)
    monkeypatch.setattr(fcntl, "fcntl", lambda _, command: commands.append(command))

    disk.save_sample_state()

    # One sync for the new directory, and two for the file (content and name).
    assert commands == [51] * 3
    assert disk.reload() == STATE


@pytest.mark.parametrize("failing", ["fsync", "replace"])
@NEEDS_FDATASYNC
def test_a_failure_at_any_step_of_the_first_save_leaves_no_state(
    disk: Disk, monkeypatch: pytest.MonkeyPatch, failing: str
) -> None:

    def fail(*_: object, **__: object) -> None:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    storage = disk.open()
    storage.load()
    with monkeypatch.context() as patch:
        patch.setattr(os if failing == "fsync" else Path, failing, fail)
        if failing == "fsync":
            patch.setattr(os, "fdatasync", fail)
        with pytest.raises(StorageError, match=r"cannot save to .*: Input/output error"):
            storage.save(Save(state=STATE))

    assert disk.reload() is None


def test_a_failed_write_to_the_lock_file_does_not_fail_the_save(
    disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The state is safe; only rollback detection is weakened."""

    def fail(*_: object) -> int:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    with monkeypatch.context() as patch:
        patch.setattr("multipaxos.runtime.storage.file_system._RealLockFile.write", fail)
        disk.save_sample_state()

    assert disk.reload() == STATE


# ------------------------------------------------------------------------------------------ crashes


class CrashImages:
    """Copies the directory at every step of the write path, as a kill would leave it."""

    def __init__(self, disk: Disk, directory: Path) -> None:
        self.disk = disk
        self.directory = directory
        self.copies: list[Path] = []

    def copy(self, *_: object) -> None:
        """Keep what is on disk now."""
        copy = self.directory / str(len(self.copies))
        shutil.copytree(self.disk.directory, copy)
        self.copies.append(copy)

    def wrap(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Return *function* with a copy before and after it."""

        def wrapped(*arguments: Any, **keywords: Any) -> Any:
            self.copy()
            try:
                return function(*arguments, **keywords)
            finally:
                self.copy()

        return wrapped

    def load_all(self, **changes: Any) -> Iterator[DurableState | None]:
        """Yield what a restarted server would find in each copy."""
        for copy in self.copies:
            with closing(Disk(copy)) as disk:
                yield disk.reload(**changes)


@NEEDS_FDATASYNC
def test_a_kill_at_any_step_leaves_the_old_state_or_the_new_one(
    disk: Disk, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    images = CrashImages(disk, tmp_path)
    states = [replace(STATE, instance=instance) for instance in range(3)]
    storage = disk.open()
    storage.load()
    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", images.wrap(os.fsync))
        patch.setattr(os, "fdatasync", images.wrap(os.fdatasync))
        patch.setattr(os, "pwrite", images.wrap(os.pwrite))
        patch.setattr(os, "open", images.wrap(os.open))
        patch.setattr(Path, "replace", images.wrap(Path.replace))
        for state in states:
            storage.save(Save(state=state))
            images.copy()
        disk.close()
        images.copy()

    loaded = list(images.load_all())

    order = [-1 if state is None else states.index(state) for state in loaded]
    assert order == sorted(order)
    assert set(order) == {-1, 0, 1, 2}
    assert len(loaded) > 20


@NEEDS_FDATASYNC
def test_a_loaded_state_is_synced_before_it_is_used(
    disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A killed process may have left its last save only in the page cache."""
    disk.save_sample_state()
    disk.close()
    synced: list[int] = []
    fsync = os.fsync

    def record_and_sync(descriptor: int) -> None:
        synced.append(os.fstat(descriptor).st_ino)
        fsync(descriptor)

    monkeypatch.setattr(os, "fsync", record_and_sync)
    monkeypatch.setattr(os, "fdatasync", record_and_sync)

    disk.open().load()

    assert {disk.path.stat().st_ino, disk.directory.stat().st_ino} <= set(synced)
