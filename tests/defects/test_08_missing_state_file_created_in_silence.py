"""
Defect 8 of the original: a server silently recreated a missing state file, and voted at once.

Here, such a server asks its peers for their positions. It votes only after the chain has admitted
its new incarnation.
"""

from pathlib import Path

import pytest
from tests.defects.support import RecordingCluster, chosen_link

from composable_paxos import Accept, Accepted, Prepare, Promise
from multipaxos.chain.effects import Save
from multipaxos.chain.links import DurableState
from multipaxos.chain.messages import WhereAreYou
from multipaxos.machines.register import Register
from multipaxos.runtime.ports import StorageError
from multipaxos.runtime.storage import LogStorage


def test_a_wiped_server_does_not_help_to_choose_a_second_value() -> None:
    """In the original, a wiped server forgot its vote for x, and helped to choose y as well."""
    cluster = RecordingCluster(manual=True)  # Messages wait until the test delivers them.
    cluster.start()
    cluster.submit_write("A", "x")
    cluster.deliver("A->C", Prepare)
    cluster.deliver("C->A", Promise)
    cluster.deliver("A->C", Accept)
    cluster.crash("A")
    cluster.crash("C")
    cluster.wipe("C")
    cluster.end_manual_delivery()
    cluster.run_for(0.01)
    wiped_at = cluster.time.now
    cluster.start("C")

    call = cluster.submit_write("B", "y")
    cluster.run_for(60)

    assert cluster.invariants.chosen[1].acceptors == ("A", "C")
    assert cluster.sent(WhereAreYou, by="C", since=wiped_at) != []
    assert cluster.sent(Promise, by="C", since=wiped_at) == []
    assert cluster.sent(Accepted, by="C", since=wiped_at) == []
    assert [e.fields["text"] for e in cluster.events("waiting", "C")] == [
        "has no chain yet: waits to hear from A, B"
    ]
    assert not call.answered
    cluster.start("A")
    cluster.wait_for(call)
    assert cluster.written_values("B") == ["x", "y"]


def test_a_wiped_server_votes_on_no_link_that_it_may_have_voted_on() -> None:
    cluster = RecordingCluster()
    cluster.start()
    for value in ("1", "2", "3"):
        cluster.write("A", value)
    cluster.run_for(1)
    cluster.crash("C")
    cluster.wipe("C")
    wiped_at = cluster.time.now
    open_link = max(cluster.link_in_progress(uid) for uid in "AB")

    cluster.start("C")
    cluster.run_for(20)

    assert open_link == 4
    state = cluster.servers["C"].disk.state
    assert state is not None
    assert state.votes_from == open_link + 1
    assert state.instance == open_link + 2  # The first undecided link.
    cluster.crash("A")
    call = cluster.write("B", "with C's vote")
    assert chosen_link(call) == open_link + 2
    votes = [
        envelope.instance
        for sent_at, envelope in cluster.sent_envelopes
        if sent_at >= wiped_at
        and envelope.sender == "C"
        and isinstance(envelope.message, Promise | Accepted)
    ]
    assert votes
    assert min(votes) == open_link + 1


def test_the_real_storages_tell_a_missing_file_from_a_damaged_one(tmp_path: Path) -> None:
    def open_storage() -> LogStorage:
        return LogStorage(
            tmp_path, cluster="main", uid="A", machine=Register(), sessions_max=9, history_max=10
        )

    first = open_storage()
    assert first.load() is None
    first.save(Save(state=DurableState(birth="b")))
    first.close()
    path = first.path
    intact = path.read_bytes()

    path.write_bytes(intact.replace(b'"birth":"b"', b'"birth":"c"'))
    damaged = open_storage()
    with pytest.raises(StorageError, match="is damaged"):
        damaged.load()
    path.unlink()
    missing = open_storage()

    assert b'"birth":"b"' in intact
    assert missing.load() is None
    missing.close()
