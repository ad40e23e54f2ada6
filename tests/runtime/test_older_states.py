"""
The states and backups that earlier releases have written still open, without loss.

The scripts in tests/live/states create the archives, which are named for the release or the commit
that wrote them. The first release stored no charter. Its SQLite archive has a master and key-value
data ("dictionary"). Its JSON archive has no master ("plain") and a single value ("register").
"""

import shutil
import tarfile
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from harness.virtual.cluster import Cluster
from tests.runtime.test_old_releases import finish_upgrade

from multipaxos.chain.links import DurableState
from multipaxos.machines import find_machine
from multipaxos.machines.keyspace.databases import append_database, database_entries
from multipaxos.machines.state_machine import StateMachine
from multipaxos.machines.texts import bytes_of
from multipaxos.machines.version_gates import NEWEST_VERSION
from multipaxos.runtime.operations.restore import load_backup
from multipaxos.runtime.storage import LogStorage
from multipaxos.runtime.storage.backup_file import open_backup

RELEASES = [f"0.{minor}.0" for minor in range(2, 16)]
"""The releases for which make_release.py has written an archive."""
ARCHIVE_DIRECTORY = Path(__file__).parent.parent / "live" / "states"


def unpack(name: str, directory: Path) -> None:
    directory.mkdir(mode=0o700, exist_ok=True)
    with tarfile.open(ARCHIVE_DIRECTORY / f"{name}.tar.xz") as states:
        # Python has the filter since 3.11.4; Debian 12 ships 3.11.2.
        states.extraction_filter = getattr(tarfile, "data_filter", None)
        states.extractall(directory)  # noqa: S202 - our own archive


@pytest.fixture(params=["sqlite-master", "json-plain"])
def directory(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    unpack(f"d8cd3fa-{request.param}", tmp_path)
    return tmp_path


def open_log(directory: Path, uid: str, machine: StateMachine) -> LogStorage:
    return LogStorage(
        directory, cluster="old", uid=uid, machine=machine, sessions_max=1024, history_max=100
    )


def machine_of(directory: Path) -> str:
    return "dictionary" if any(directory.glob("A.sqlite3*")) else "register"


def load_state(directory: Path, uid: str) -> DurableState:
    with closing(open_log(directory, uid, find_machine(machine_of(directory)))) as storage:
        state = storage.load()
    assert state is not None
    return state


def test_old_states_keep_their_values_and_votes(directory: Path) -> None:
    """Server C had lost its disk, so it may vote only from a later link on (``votes_from``)."""
    states = {uid: load_state(directory, uid) for uid in "ABC"}

    for state in states.values():
        assert state.snapshot.charter is None
        assert state.founding is not None
        assert state.founding.rules is None
    assert [uid for uid, state in states.items() if state.votes_from] == ["C"]
    newest = max(states.values(), key=lambda state: state.instance).snapshot.value
    assert newest == "after" or dict(newest) == {
        "first": "before",
        "key-1": "value 1",
        "key-2": "value 2",
        "key-3": "value 3",
        "last": "after",
    }


def test_logs_of_the_oldest_format_can_be_opened(tmp_path: Path) -> None:
    unpack("8e4dbd4-log-master", tmp_path)

    for uid in "AB":
        with closing(open_log(tmp_path, uid, find_machine("dictionary"))) as log:
            state = log.load()

            assert state is not None
            assert state.snapshot.charter is not None
            assert {"first": "before", "key-3": "value 3"}.items() <= set(
                state.snapshot.value.items()
            )
            assert log.history(100)[-1].number == state.instance - 1


@pytest.mark.slow
@pytest.mark.parametrize("file", ["A.state", "B.sqlite3", "old.backup"])
@pytest.mark.parametrize("commit, database", [("8e1856b0", 0), ("19d17d22", 15), ("418bc40b", 15)])
def test_old_collections_and_databases_open(
    file: str, commit: str, database: int, tmp_path: Path
) -> None:
    """tests/live/states/make_collections.py wrote the data that this test expects."""
    unpack(f"{commit}-collections", tmp_path)
    machine = find_machine("dictionary")
    names = [f"n{number}" for number in range(600)]
    others = [name for name in names if name != "n7"]
    if file == "old.backup":
        with open_backup(tmp_path / file) as reader:
            now_microseconds = 0
            snapshot = load_backup(reader, machine, now_microseconds).snapshot
    else:
        with closing(open_log(tmp_path, file[0], machine)) as storage:
            snapshot = (storage.load() or DurableState(birth="")).snapshot

    def execute(line: str) -> Any:
        command = append_database(tuple(line.split()), database)
        return machine.at(snapshot.time).apply(snapshot.value, command)[1]

    assert execute("DBSIZE") == 7 < len(database_entries(snapshot.value, database)) - 20
    assert execute("LRANGE list 0 -1") == (*names[1:], "n0")
    assert [execute(f"HGET hash {name}") for name in others] == [name.upper() for name in others]
    assert (execute("HLEN hash"), execute("SISMEMBER set n599")) == (599, 1)
    assert (execute("SMEMBERS set"), execute("SMEMBERS single")) == (tuple(sorted(others)), ("n7",))
    assert execute("ZRANGE zset 0 -1") == (*reversed(others), "n7")
    assert execute("ZMSCORE zset n7 n599") == ("inf", "-149.75")
    assert [*map(bytes_of, execute("LRANGE small 0 -1"))] == [b"\xff\x00", b"two\nlines\t", b""]
    assert 10**9 - 100 < execute("TTL small") <= 10**9


# ------------------------------------------------------------------- all servers restarted together


def start_old_cluster(directory: Path, *, is_held: bool, state: str = "register") -> Cluster:
    """Start all servers in *directory*; finish the upgrade if they hold an old version."""
    cluster = Cluster(directory, starts=False, options={"state": state}, cluster="old")
    cluster.config = replace(cluster.config, hold_version=is_held)
    cluster.start("ABC")
    cluster.run(10)
    if is_held and cluster.server.replica.machine.version < NEWEST_VERSION:
        assert "upgrade finish" in cluster.ask("GET text")
        finish_upgrade(cluster)
        cluster.run(10)
    assert [server.why_not_ready() for server in cluster.servers.values()] == [None] * 3
    return cluster


def after_a_kill(directory: Path) -> Path:
    """Return a copy of the *directory* of running servers, which is what a kill would leave."""
    return Path(shutil.copytree(directory, directory.with_name("killed")))


def assert_has_sample_values(cluster: Cluster, count: int) -> None:
    """Check the values that make_release.py wrote, in the state of each server."""
    expected = {f"key-{number}": f"{number:04}" * 1000 for number in range(200) if number != 7}
    expected |= {"text": "é", "expiring": "soon", "count": str(count)}
    for uid, server in cluster.servers.items():
        replica = server.replica
        _, values = replica.machine.apply(replica.snapshot.value, ("MGET", *expected, "binary"))
        assert isinstance(values, tuple)
        assert [bytes_of(str(value)) for value in values] == [
            *map(str.encode, expected.values()),
            b"\xff\x00",
        ]
        assert cluster.ask("DBSIZE", uid) == len(expected) + 1
        assert 10**6 - 1000 < cluster.ask("TTL expiring", uid) <= 10**6


@pytest.mark.slow
@pytest.mark.parametrize("is_held", [False, True])
@pytest.mark.parametrize("release", RELEASES)
def test_the_killed_servers_of_each_release_continue(
    tmp_path: Path, release: str, is_held: bool
) -> None:
    directory = tmp_path / "state"
    unpack(release, directory)
    converted = {f"{name}.old" for name in ("B.sqlite3", "C.json") if (directory / name).exists()}

    with start_old_cluster(directory, is_held=is_held) as cluster:
        assert_has_sample_values(cluster, count=3)
        assert cluster.ask("INCR count") == 4
        directory = after_a_kill(directory)

    assert {path.name for path in directory.glob("*.old")} == converted
    assert_has_sample_values(start_old_cluster(directory, is_held=is_held), count=4)


@pytest.mark.slow
@pytest.mark.parametrize("release", RELEASES)
def test_the_backup_of_each_release_is_restored(tmp_path: Path, release: str) -> None:
    """The servers hold their version, but convert a backup whose version they do not serve."""
    unpack(release, tmp_path)
    directory = tmp_path / "state"
    directory.mkdir(mode=0o700)
    (tmp_path / "old.backup").rename(directory / "A.backup")
    (directory / "A.keep-expired").touch()  # The sample's age would count against its TTL.

    with start_old_cluster(directory, is_held=True) as cluster:
        assert "MULTIPAXOS" not in cluster.applied_commands()
        assert_has_sample_values(cluster, count=3)
        directory = after_a_kill(directory)

    assert_has_sample_values(start_old_cluster(directory, is_held=True), count=3)


@pytest.mark.parametrize("is_held", [False, True])
@pytest.mark.parametrize(
    "archive, state, read",
    [
        ("d8cd3fa-sqlite-master", "dictionary", "GET last"),
        ("d8cd3fa-json-plain", "register", "GET"),
        ("8e4dbd4-log-master", "dictionary", "GET last"),
    ],
)
def test_the_first_clusters_continue_and_learn_their_members(
    tmp_path: Path, archive: str, state: str, read: str, is_held: bool
) -> None:
    directory = tmp_path / "state"
    unpack(archive, directory)

    with start_old_cluster(directory, is_held=is_held, state=state):
        directory = after_a_kill(directory)
    cluster = start_old_cluster(directory, is_held=is_held, state=state)

    assert [cluster.ask(read, uid) for uid in "ABC"] == ["after"] * 3
    status = cluster.server.status().to_dict()
    assert [member["uid"] for member in status["members"] if member["votes"]] == [*"ABC"]
    assert status["rules"]["quota_mib"] > 0
