"""Defect 7 of the original: after a failed save, a server continued with its unsaved state."""

import resource
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from tests.defects.support import RecordingCluster

from composable_paxos import AcceptorState, Prepare, Promise, ProposalID
from multipaxos.chain.effects import Save
from multipaxos.chain.links import DurableState
from multipaxos.machines.register import Register
from multipaxos.runtime.ports import StorageError
from multipaxos.runtime.storage import LogStorage


def test_a_server_that_cannot_save_sends_nothing_and_halts() -> None:
    """In the original, promises and acceptances that were never saved helped to decide links."""
    cluster = RecordingCluster(manual=True)
    cluster.start()
    cluster.crash("C")
    call = cluster.submit_write("A", "x")
    before = cluster.servers["B"].disk.state
    cluster.servers["B"].disk.is_full = True
    sent_count = len([e for _, e in cluster.sent_envelopes if e.sender == "B"])

    cluster.deliver("A->B", Prepare)

    assert cluster.servers["B"].halted == ("the disk is full: make room and start the server again")
    assert not cluster.servers["B"].up
    assert cluster.servers["B"].disk.state == before
    assert len([e for _, e in cluster.sent_envelopes if e.sender == "B"]) == sent_count
    assert cluster.sent(Promise, by="B") == []
    cluster.servers["B"].disk.is_full = False
    cluster.start("B")
    cluster.end_manual_delivery()
    cluster.wait_for(call)
    assert cluster.written_values("B") == ["x"]


def test_a_proposer_that_cannot_save_sends_no_prepare() -> None:
    """A proposer's own vote counts only once it is saved."""
    cluster = RecordingCluster(manual=True)
    cluster.start()
    cluster.drop_all()
    cluster.servers["A"].disk.is_full = True

    call = cluster.submit_write("A", "x")

    assert cluster.manual.held == []  # No message awaits delivery.
    assert not cluster.servers["A"].up
    assert not call.answered
    assert 1 not in cluster.invariants.chosen  # Link 1 is undecided.


def test_a_storage_refuses_all_saves_after_a_failed_one(tmp_path: Path) -> None:
    def open_storage() -> LogStorage:
        return LogStorage(
            tmp_path, cluster="main", uid="A", machine=Register(), sessions_max=9, history_max=10
        )

    old = DurableState(birth="b")
    new = DurableState(birth="b", acceptor=AcceptorState(promised_id=ProposalID(2, "A")))
    storage = open_storage()
    storage.save(Save(state=old))

    with full_disk(), pytest.raises(StorageError, match="cannot save to"):
        storage.save(Save(state=new))
    with pytest.raises(StorageError, match="an earlier save"):
        storage.save(Save(state=new))
    storage.close()

    reopened = open_storage()
    assert reopened.load() == old
    reopened.close()


@contextmanager
def full_disk() -> Iterator[None]:
    """Let no file of this process grow, as on a full disk."""
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (0, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
