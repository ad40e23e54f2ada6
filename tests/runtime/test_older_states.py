"""
State files written by older releases still load without loss.

tests/live/states/make.sh creates the archives, which are named for the commit that wrote them. The
first release stored no charter. The SQLite archive has a master and key-value data ("dictionary").
The JSON archive has no master ("plain") and a single value ("register").
"""

import tarfile
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from tests.strategies.support import STRATEGIES_WITH_MASTER, STRATEGIES_WITHOUT_MASTER, result_of

from multipaxos.chain.effects import Save
from multipaxos.chain.links import DurableState
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.disks.disk import SimulatedDisk
from multipaxos.machines import find_machine
from multipaxos.machines.keyspace.databases import append_database, database_entries
from multipaxos.machines.state_machine import Command, StateMachine
from multipaxos.machines.texts import bytes_of
from multipaxos.runtime.operations.restore import load_backup
from multipaxos.runtime.storage import JsonStorage, LogStorage, SqliteStorage
from multipaxos.runtime.storage.backup_file import open_backup

ARCHIVE_DIRECTORY = Path(__file__).parent.parent / "live" / "states"


def unpack(name: str, directory: Path) -> None:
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


def open_storage(directory: Path, uid: str) -> SqliteStorage | JsonStorage:
    is_sqlite = (directory / f"{uid}.sqlite3").exists()
    storage_class = SqliteStorage if is_sqlite else JsonStorage
    return storage_class(
        directory,
        cluster="old",
        uid=uid,
        machine=find_machine("dictionary" if is_sqlite else "register"),
        sessions_max=1024,
        history_max=100,
    )


def load_state(directory: Path, uid: str) -> DurableState:
    storage = open_storage(directory, uid)
    state = storage.load()
    storage.close()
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


def test_old_states_are_converted_to_a_log_without_loss(directory: Path) -> None:
    for uid in "ABC":
        with closing(open_storage(directory, uid)) as old:
            expected = old.load(), old.history(100)
        assert expected[1]

        for _ in ("converts", "opens"):
            with closing(open_log(directory, uid, old.machine)) as log:
                assert (log.load(), log.history(100)) == expected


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
        kind = LogStorage if file == "A.state" else SqliteStorage
        options: Any = {"cluster": "old", "sessions_max": 1024, "history_max": 100}
        with closing(kind(tmp_path, uid=file[0], machine=machine, **options)) as storage:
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


def test_an_old_cluster_continues_and_learns_its_members(directory: Path) -> None:
    states = {uid: load_state(directory, uid) for uid in "ABC"}
    is_keyed = (directory / "A.sqlite3").exists()
    read: Command = ("GET", "last") if is_keyed else ("GET",)
    cluster = SimulatedCluster(
        strategies=STRATEGIES_WITH_MASTER if is_keyed else STRATEGIES_WITHOUT_MASTER,
        machine=find_machine("dictionary" if is_keyed else "register"),
        disks=lambda uid: SimulatedDisk(states[uid]),
        tolerant=True,  # The checker has not seen how the existing links were decided.
    )
    cluster.start()
    cluster.run_for(15.0)
    call = cluster.submit("B", read)
    cluster.run_for(3.0)

    assert result_of(call) == "after"
    assert all(server.replica.is_member for server in cluster.live())
    assert {"".join(server.replica.voters) for server in cluster.live()} == {"ABC"}


def test_a_file_keeps_its_format_until_the_chain_knows_its_members(directory: Path) -> None:
    """Until the format changes, a downgrade to the older release remains possible."""
    old = open_storage(directory, "A")
    state = old.load()
    assert state is not None
    old.save(Save(state=state))
    before = old.identity.format
    bootstrapped = SimulatedCluster(founded=True).servers["A"].disk.state
    assert bootstrapped is not None
    with_members = DurableState(
        birth=state.birth,
        founding=bootstrapped.founding,
        instance=1,
        snapshot=bootstrapped.snapshot,
    )
    old.save(Save(state=with_members))
    old.close()

    reopened = open_storage(directory, "A")
    reopened.load()
    reopened.close()
    # These are versions of the file format. The new state has a quota as well as members.
    assert (before, reopened.identity.format) == (3, 5)
