"""The "fixed-order" strategy picks a leader without elections."""

import pytest
from tests.chain.support import (
    CLUSTER_CONFIG,
    ManualReplica,
    make_request_id,
    sent_messages,
    stored_state,
    write_update,
)
from tests.strategies.support import chosen_link_number, message_counts, trace_events

from composable_paxos import LOWEST, Prepare, Promise, ProposalID
from multipaxos.chain.effects import Timer
from multipaxos.chain.links import NewMaster, Snapshot, Update
from multipaxos.chain.messages import Forward, Sync
from multipaxos.composition import compose, strategy_names
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.machines.charter import admit_command

# A replica class with these mixins. "resolution" drives the Paxos rounds.
ORDERED = compose(("fixed-order", "forwarding", "resolution"))
STRATEGY_NAMES = strategy_names(master=False, extra=("fixed-order",))
SNAPSHOT_WITH_MEMBERS = Snapshot(charter=CLUSTER_CONFIG)


def started_server(uid: str, *, snapshot: Snapshot = SNAPSHOT_WITH_MEMBERS) -> ManualReplica:
    """Return a started member that uses the fixed order."""
    server = ManualReplica(ORDERED, uid=uid, state=stored_state(uid, snapshot=snapshot))
    server.start()
    return server


def test_the_first_server_proposes_and_the_others_forward_to_it() -> None:
    first = started_server("A")
    second = started_server("B")

    assert {uid for uid, _ in sent_messages(first.write("x"), Prepare)} == {"B", "C"}
    assert sent_messages(second.write("y")) == [("A", Forward(updates=(write_update("y"),)))]


def test_a_leader_that_does_nothing_is_skipped_until_it_votes() -> None:
    """Other messages are not enough, because a server may be up but unable to vote."""
    second = started_server("B")
    second.write("x")

    assert sent_messages(second.timeout(Timer.FORWARD), Prepare)

    position_report = Sync(votes_from=0)
    second.receive(position_report, sender="A")
    assert second.replica.leader() == "B"
    second.receive(
        Promise(
            acceptor="A", proposal_id=ProposalID(2, "B"), accepted_id=LOWEST, accepted_value=None
        ),
        sender="A",
    )
    assert second.replica.leader() == "A"


def test_a_server_that_asks_to_be_admitted_is_skipped_at_once() -> None:
    """A server that asks for admission has lost its disk, and cannot propose."""
    second = started_server("B")
    admission = Update(
        request_id=make_request_id(1, "new-life"),
        command=admit_command("A", incarnation_id="new-life", previous_id="birth-of-A"),
        since=1,  # The link in progress when the request was first sent.
    )

    outbox = second.receive(Forward(updates=(admission,)), sender="A")

    assert sent_messages(outbox, Prepare)


def test_a_master_takes_precedence_over_the_fixed_order() -> None:
    master = NewMaster(uid="C", lease_seconds=1.0, bid="bid")
    second = started_server("B", snapshot=Snapshot(charter=CLUSTER_CONFIG, master=master))

    assert second.replica.leader() == "C"
    assert second.replica.may_propose()


def test_bootstrap_works_with_a_fixed_order() -> None:
    cluster = SimulatedCluster(strategies=STRATEGY_NAMES)
    cluster.start()
    call = cluster.submit("C", ("SET", "x"))

    assert cluster.run_until(lambda: call.answered, limit_seconds=5.0)


@pytest.mark.no_coverage
@pytest.mark.parametrize("seed", range(5))
def test_five_clients_at_once_cause_no_dueling_proposers(seed: int) -> None:
    cluster = SimulatedCluster("ABC", seed=seed, strategies=STRATEGY_NAMES, founded=True)
    cluster.start()
    calls = [cluster.submit("ABC"[n % 3], ("SET", f"v{n}")) for n in range(5)]

    assert cluster.run_until(lambda: not cluster.unanswered, limit_seconds=5.0)
    assert sorted(map(chosen_link_number, calls)) == [1, 2, 3, 4, 5]
    assert not trace_events(cluster, "round lost")
    assert message_counts(cluster, server="B")["Prepare"] == 0


def test_the_next_server_takes_over_and_hands_back() -> None:
    cluster = SimulatedCluster("ABC", strategies=STRATEGY_NAMES, founded=True)
    cluster.start()
    cluster.crash("A")
    call = cluster.submit("C", ("SET", "x"))
    assert cluster.run_until(lambda: call.answered, limit_seconds=10.0)

    cluster.wipe("A")
    cluster.restart("A")
    call = cluster.submit("C", ("SET", "y"))
    assert cluster.run_until(lambda: call.answered, limit_seconds=5.0)
    cluster.run_for(5.0)
    before = cluster.time.now
    call = cluster.submit("C", ("SET", "z"))
    assert cluster.run_until(lambda: call.answered, limit_seconds=5.0)

    assert message_counts(cluster, server="A", since=before)["Accept"]
    assert not message_counts(cluster, server="B", since=before)["Accept"]
