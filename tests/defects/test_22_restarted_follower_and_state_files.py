"""
Defect 22 of the original: three problems with restarts.

A restarted follower did not know the live master, and competed with it. An empty state file
prevented the start. Two processes could share one state file.
"""

import resource
from pathlib import Path

import pytest
from tests.defects.support import MASTERLESS, WITH_MASTER, RecordingCluster, chosen_link

from composable_paxos import Prepare
from multipaxos.chain.effects import Save
from multipaxos.chain.links import DurableState
from multipaxos.composition import compose
from multipaxos.machines.register import Register
from multipaxos.runtime.ports import StorageError
from multipaxos.runtime.storage import LogStorage

# `instance` is the link in progress, and `votes_from` the first link that A may vote on.
STATE = DurableState(birth="b", instance=7, votes_from=3)


def open_storage(directory: Path) -> LogStorage:
    """Return a new storage for server A."""
    return LogStorage(
        directory, cluster="main", uid="A", machine=Register(), sessions_max=9, history_max=10
    )


@pytest.mark.parametrize("restarted_as", [WITH_MASTER, MASTERLESS], ids=["master", "plain"])
def test_a_restarted_follower_knows_the_master(restarted_as: tuple[str, ...]) -> None:
    cluster = RecordingCluster(replica_class=compose(WITH_MASTER))
    cluster.start()
    master = cluster.wait_for_master()
    cluster.run_for(0.2)
    follower = next(uid for uid in cluster.uids if uid != master.uid)
    cluster.crash(follower)
    restarted_at = cluster.time.now
    cluster.switch_strategies(restarted_as)
    cluster.start(follower)

    call = cluster.submit_write(follower, "x")
    cluster.run_for(0.1)
    answered = call.answered
    cluster.run_for(20)

    assert answered
    assert chosen_link(call) > 1
    assert cluster.sent(Prepare, since=restarted_at) == []
    assert cluster.trusting() == [master.uid]
    assert cluster.events("lease ended") == []


def test_a_crash_while_the_file_is_made_does_not_stop_the_next_start(tmp_path: Path) -> None:
    storage = open_storage(tmp_path)
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (0, hard))
    try:
        with pytest.raises(StorageError, match="cannot save to"):
            storage.save(Save(state=STATE))
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
    storage.close()
    leftover_names = [path.name for path in tmp_path.iterdir()]

    reopened = open_storage(tmp_path)

    assert reopened.path.name not in leftover_names
    assert reopened.load() is None
    reopened.save(Save(state=STATE))
    reopened.close()
    once_more = open_storage(tmp_path)
    assert once_more.load() == STATE
    once_more.close()


def test_an_empty_file_counts_as_damaged_not_as_missing(tmp_path: Path) -> None:
    storage = open_storage(tmp_path)
    storage.path.touch()

    with pytest.raises(StorageError) as refused:
        storage.load()
    storage.path.rename(tmp_path / "away")

    assert "is damaged" in str(refused.value)
    assert "You can move the file away and start A without state" in str(refused.value)
    assert storage.load() is None
    storage.close()


def test_one_process_at_a_time_holds_a_state_file(tmp_path: Path) -> None:
    first = open_storage(tmp_path)
    first.save(Save(state=STATE))
    second = open_storage(tmp_path)

    with pytest.raises(StorageError, match="the same server is already running"):
        second.load()
    with pytest.raises(StorageError, match="the same server is already running"):
        second.save(Save(state=DurableState(birth="another")))
    first.close()

    assert second.load() == STATE
    second.close()
