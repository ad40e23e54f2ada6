"""Tests of when a master computes a read, and of lease reads. ``test_vouches`` has the default."""

import pytest
from tests.chain.support import (
    LINK_ELECTING_B,
    ManualReplica,
    link_with_updates,
    make_request_id,
    read_update,
    stored_state,
    write_update,
)
from tests.strategies.support import (
    chosen_link_number,
    cluster_with_master,
    message_counts,
    other_uids,
    result_of,
    trace_events,
)

from composable_paxos import LOWEST, Accept, AcceptorState, Prepare, ProposalID
from multipaxos.chain.effects import LocalRead, Outbox, Timer
from multipaxos.chain.links import Chosen, NewMaster, Refused, Session, Snapshot
from multipaxos.chain.messages import Forward
from multipaxos.chain.settings import Settings
from multipaxos.composition import compose
from multipaxos.instruments.invariants.linearizability import find_violation
from multipaxos.instruments.simulation.workloads.clients import client_history
from multipaxos.strategies.reads import LocalReads

LEASE_TIMER = Timer.LEASE_LEFT
# The replica's mixins. "resolution" drives Paxos rounds to a decision.
MASTER_WITH_LOCAL_READS = compose(("reads", "master", "lease", "resolution"))
VALUE_X = Snapshot(value="x")
LEASE_READS = Settings(lease_reads=True)


def server_with_lease(**arguments: object) -> ManualReplica:
    """Return a server at link 5 that has the value x and holds a lease."""
    state = stored_state(instance=5, snapshot=VALUE_X)
    arguments = {"state": state, "settings": LEASE_READS, **arguments}
    server = ManualReplica(LocalReads, **arguments)  # type: ignore[arg-type]
    server.replica.lease = LEASE_TIMER
    return server


def local_read(number: int = 1, *, origin: str = "A", since: int = 5, link: int = 4) -> LocalRead:
    """Return the expected local read: the value x, as of *link*."""
    return LocalRead(
        update=read_update(number, since=since),
        origin=origin,
        outcome=Chosen(link=link, result="x"),
        lease=LEASE_TIMER,
    )


# --------------------------------------------------------------------------------- a single replica


def test_under_a_lease_a_read_needs_no_round() -> None:
    server = server_with_lease()

    outbox = server.read()

    assert outbox == Outbox(reads=(local_read(),))
    assert server.replica.queue == {}


def test_without_a_lease_a_read_goes_through_the_chain() -> None:
    server = ManualReplica(LocalReads)

    outbox = server.read()

    assert outbox.reads == ()
    assert server.replica.paxos.wish == link_with_updates(read_update())


def test_a_write_goes_through_the_chain_under_a_lease_too() -> None:
    server = server_with_lease()

    outbox = server.write("y")

    assert outbox.reads == ()
    assert server.replica.paxos.wish == link_with_updates(write_update("y", since=5))


@pytest.mark.parametrize(
    "message",
    [
        Prepare(proposal_id=ProposalID(2, "B")),
        Accept(proposal_id=ProposalID(2, "B"), value=link_with_updates(write_update("y"))),
    ],
    ids=type,
)
def test_a_read_waits_for_the_link_in_flight(message: Prepare | Accept) -> None:
    """The link may already be chosen, and another client may have seen its effect."""
    server = server_with_lease()
    server.receive(message)

    waiting = server.read()
    released = server.decide(link_with_updates(write_update("y")))

    assert waiting.reads == ()
    assert [r.outcome for r in released.reads] == [Chosen(link=5, result="y")]


def test_each_waiting_read_is_answered_once() -> None:
    server = server_with_lease()
    server.receive(Prepare(proposal_id=ProposalID(2, "B")))
    server.read(1)
    server.read(2)

    first = server.decide(link_with_updates(write_update("y")))
    second = server.decide(link_with_updates(write_update("z", 2)))

    assert [r.update.request_id for r in first.reads] == [
        read_update(1).request_id,
        read_update(2).request_id,
    ]
    assert second.reads == ()


def test_after_a_restart_a_link_that_was_in_flight_is_waited_for() -> None:
    acceptor = AcceptorState(promised_id=ProposalID(1, "A"))
    server = server_with_lease(state=stored_state(instance=5, acceptor=acceptor, snapshot=VALUE_X))

    assert server.read().reads == ()


def test_a_forwarded_read_is_answered_to_the_forwarding_server() -> None:
    server = server_with_lease()

    outbox = server.receive(Forward(updates=(read_update(),)), sender="C")

    assert outbox.reads == (local_read(origin="C", since=1),)


@pytest.mark.parametrize("queue_max", [1, Settings().queue_max])
def test_too_many_waiting_reads_make_a_server_busy(queue_max: int) -> None:
    server = server_with_lease(settings=Settings(queue_max=queue_max, lease_reads=True))
    server.receive(Prepare(proposal_id=ProposalID(2, "B")))
    for number in range(queue_max):
        server.read(number + 1)

    outbox = server.read(queue_max + 1)

    assert [answer.outcome for answer in outbox.answers] == [
        Refused(reason=f"busy: {queue_max} reads are already waiting")
    ]


def test_a_read_sees_its_clients_earlier_writes() -> None:
    """A read's sequence number is not compared with its client's session."""
    sessions = {"reader": Session(sequence=9, link=3, result=None)}
    server = server_with_lease(
        state=stored_state(instance=5, snapshot=Snapshot(value="x", sessions=sessions))
    )

    assert server.read(1).reads == (local_read(),)


def test_waiting_reads_are_requeued_when_the_lease_expires() -> None:
    server = master_with_pending_read()

    outbox = server.timeout(LEASE_TIMER)

    assert outbox.reads == ()
    assert list(server.replica.queue) == [make_request_id(1, "writer"), read_update().request_id]


def test_waiting_reads_are_requeued_when_another_is_elected() -> None:
    server = master_with_pending_read()

    outbox = server.decide(LINK_ELECTING_B)

    assert outbox.reads == ()
    assert read_update().request_id in server.replica.queue


def test_waiting_reads_are_answered_under_a_renewed_lease() -> None:
    server = master_with_pending_read()
    assert isinstance(server.replica, LocalReads)
    server.timeout(Timer.RENEWAL)
    server.decide(link_with_updates(write_update("x", 1, "writer", since=2)))

    waiting = server.read(2)
    renewal = server.replica.paxos.wish
    assert isinstance(renewal, NewMaster)
    outbox = server.decide(renewal)

    assert waiting.reads == ()
    assert [r.lease for r in outbox.reads] == [Timer.LEASE_RIGHT]


def test_other_timers_leave_waiting_reads_alone() -> None:
    server = master_with_pending_read()
    assert isinstance(server.replica, LocalReads)

    server.timeout(Timer.RETRANSMIT)

    assert len(server.replica.pending_reads) == 1


def test_a_read_that_is_forwarded_again_waits_once() -> None:
    """Duplicates must not fill the queue that other clients' reads need."""
    server = master_with_pending_read()
    assert isinstance(server.replica, LocalReads)

    server.receive(Forward(updates=(read_update(7),)), sender="B")
    server.receive(Forward(updates=(read_update(7),)), sender="B")

    assert len(server.replica.pending_reads) == 2


def test_a_read_that_missed_its_lease_goes_through_the_chain() -> None:
    """A later lease does not help: the first result may be stale, and the read may be slow."""
    server = server_with_lease()
    (first,) = server.read().reads
    server.decide(link_with_updates(write_update("y")))

    outbox = server.retry_read(first)

    assert (outbox.reads, list(server.replica.queue.values())) == ((), [first.update])


def test_a_retried_read_of_another_server_is_answered_by_its_link() -> None:
    server = server_with_lease()
    server.retry_read(local_read(origin="C"))

    outbox = server.decide(server.replica.paxos.wish)

    assert (outbox.learned, outbox.answers) == ((link_with_updates(local_read().update),), ())


def master_with_pending_read() -> ManualReplica:
    """Return a master with a write of its own in flight and a read that waits for it."""
    server = ManualReplica(MASTER_WITH_LOCAL_READS, settings=LEASE_READS)
    server.start()
    server.timeout(Timer.ELECTION)
    master_link = server.replica.paxos.wish
    # Our own Accept must have left: that is what starts the lease timer.
    server.replica.send_accept(Accept(proposal_id=ProposalID(2, "A"), value=master_link))
    server.replica.take_outbox()
    server.decide(master_link, proposal_id=ProposalID(2, "A"))
    assert server.replica.lease is LEASE_TIMER
    server.write("x", 1, "writer")
    assert server.replica.paxos.state.promised_id > LOWEST  # It has promised something.
    assert server.read().reads == ()
    return server


# ------------------------------------------------------------------------------- on a whole cluster


def test_a_master_reads_without_a_message() -> None:
    cluster, master = cluster_with_master(settings=LEASE_READS)
    cluster.submit(master, ("SET", "x"))
    cluster.run_for(0.2)
    since = cluster.time.now

    call = cluster.submit(master, ("GET",))

    assert result_of(call) == "x"
    assert call.returned_at == since
    assert not message_counts(cluster, since=since)


def test_a_read_at_another_server_is_answered_by_the_master() -> None:
    cluster, master = cluster_with_master(settings=LEASE_READS)
    cluster.submit(master, ("SET", "x"))
    cluster.run_for(0.2)
    since = cluster.time.now

    call = cluster.submit(other_uids(cluster, master)[0], ("GET",))
    cluster.run_for(0.1)

    assert result_of(call) == "x"
    assert message_counts(cluster, since=since) == {"Forward": 1, "Answered": 1}


@pytest.mark.no_coverage
def test_a_master_paused_between_reading_and_answering_does_not_answer() -> None:
    """The lease expires during the pause, and a new master overwrites the value."""
    cluster, master = cluster_with_master(settings=LEASE_READS)
    (other, _) = other_uids(cluster, master)
    cluster.submit(master, ("SET", "old"))
    cluster.run_for(0.5)
    newer = []

    # Pause the master for 8 s at its second clock reading, which is the check of the lease.
    cluster.stall_at_reading(master, 2, 8.0)
    cluster.time.call_at(
        cluster.time.now + 4.0, lambda: newer.append(cluster.submit(other, ("SET", "new")))
    )
    call = cluster.submit(master, ("GET",))
    cluster.run_for(10.0)

    assert result_of(call) == "new"
    assert chosen_link_number(newer[0]) <= chosen_link_number(call)
    assert trace_events(cluster, "lease ended", server=master) != []


@pytest.mark.no_coverage
def test_reads_and_writes_are_linearizable_across_a_change_of_masters() -> None:
    cluster, master = cluster_with_master(settings=LEASE_READS)
    calls = []
    for step in range(60):
        if step == 20:
            cluster.partition((master,), other_uids(cluster, master))
        if step == 45:
            cluster.heal()
        uid = cluster.uids[step % 3]
        calls.append(cluster.submit(uid, ("SET", str(step)) if step % 4 == 0 else ("GET",)))
        cluster.run_for(0.2)
    cluster.run_for(10.0)

    assert all(call.answered for call in calls)
    assert find_violation(client_history(cluster)) == ()
