"""
A write at a follower takes one round trip, because the follower acts as a learner.

The master sends its own vote to the follower whose client waits. With the follower's vote, that
makes a quorum.
"""

from dataclasses import replace

import pytest
from tests.chain.support import (
    CLUSTER_CONFIG,
    LINK_ELECTING_B,
    ManualReplica,
    link_with_updates,
    make_request_id,
    sent_messages,
    stored_state,
    write_update,
)
from tests.strategies.support import (
    STRATEGIES_WITH_MASTER,
    master_of,
    message_counts,
    message_type,
    result_of,
    trace_events,
)
from tests.strategies.test_pipelining import (
    ROUND_TRIP_SECONDS,
    max_latency,
    submit_increments,
    wan_cluster,
)

from composable_paxos import Accept, Accepted, ProposalID
from multipaxos.chain.effects import Answer, Outbox, Timer
from multipaxos.chain.links import Chosen, Snapshot
from multipaxos.chain.messages import Forward
from multipaxos.composition import compose, strategy_names
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.disks.disk import CrashPoint
from multipaxos.instruments.simulation.servers.calls import ClientCall
from multipaxos.machines.charter import MULTIPAXOS
from multipaxos.speed.pipelining import AcceptedEarly

WITH_AND_WITHOUT_FAST_PATH = pytest.mark.parametrize(
    "strategies",
    [STRATEGIES_WITH_MASTER, strategy_names(master=True, without=["express"])],
    ids=["fast", "slow"],
)

# -- a follower ------------------------------------------------------------------------------------

B1 = ProposalID(1, "B")
ACCEPT = Accept(proposal_id=B1, value=link_with_updates(write_update("x")))
MASTERS_VOTE = Accepted(acceptor="B", proposal_id=B1, value=None)
ANSWER = Answer(request_id=make_request_id(1), outcome=Chosen(link=1, result=True))


def waiting_follower(strategies: tuple[str, ...], servers: str = "ABC") -> ManualReplica:
    """Return server A, which has forwarded a write to its master B."""
    members = tuple(replace(CLUSTER_CONFIG.members[0], uid=uid) for uid in servers[1:])
    config = replace(CLUSTER_CONFIG, members=(CLUSTER_CONFIG.members[0], *members))
    state = stored_state(snapshot=Snapshot(master=LINK_ELECTING_B, charter=config))
    server = ManualReplica(compose(strategies), state=state, servers=servers)
    server.start()
    server.receive(replace(MASTERS_VOTE, acceptor="C"), sender="C", instance=0)  # It is not alone.
    server.write("x")
    return server


def receive_together(server: ManualReplica, *batch: Accept | Accepted) -> Outbox:
    """Deliver these messages of B in one event."""
    for message in batch:
        server.replica.receive(replace(server.replica.envelope_to("A", message), sender="B"))
    return server.replica.take_outbox()


@WITH_AND_WITHOUT_FAST_PATH
@pytest.mark.parametrize("first, second", [(ACCEPT, MASTERS_VOTE), (MASTERS_VOTE, ACCEPT)])
def test_a_follower_answers_once_it_has_the_accept_and_the_masters_vote(
    strategies: tuple[str, ...], first: Accept | Accepted, second: Accept | Accepted
) -> None:
    """An Accept is not a vote. A large Accept travels by TCP, so the vote may arrive first."""
    server = waiting_follower(strategies)

    before = server.receive(first)
    after = server.receive(second)

    assert (before.answers, before.learned) == ((), ())
    assert after.answers == (ANSWER,)


@WITH_AND_WITHOUT_FAST_PATH
def test_an_answer_waits_for_the_save_of_the_followers_deciding_vote(
    strategies: tuple[str, ...],
) -> None:
    """The new state must not be read before it is durable, which rules out a background save."""
    server = waiting_follower(strategies)

    outbox = receive_together(server, ACCEPT, MASTERS_VOTE)

    assert outbox.save is not None
    assert [decided.link for decided in outbox.save.decided] == [ACCEPT.value]
    assert (outbox.before_save, outbox.answers) == (None, (ANSWER,))
    assert sent_messages(outbox) == [("B", replace(MASTERS_VOTE, acceptor="A"))]
    reads_must_wait_for_save = server.replica.save_decides
    assert reads_must_wait_for_save


@WITH_AND_WITHOUT_FAST_PATH
def test_two_votes_of_five_decide_nothing(strategies: tuple[str, ...]) -> None:
    server = waiting_follower(strategies, "ABCDE")

    assert receive_together(server, ACCEPT, MASTERS_VOTE).learned == ()


# -- the master ------------------------------------------------------------------------------------


def receivers_of_masters_votes(cluster: SimulatedCluster, since: float) -> list[object]:
    """Return the receiver of each vote that the master A has sent."""
    events = trace_events(cluster, "sent", server="A", since=since)
    return [
        event.fields["receiver"] for event in events if message_type(event).startswith("Accepted")
    ]


@WITH_AND_WITHOUT_FAST_PATH
def test_the_master_sends_its_accept_before_its_save_and_its_vote_after(
    strategies: tuple[str, ...],
) -> None:
    cluster, _ = wan_cluster(strategies=strategies)
    master = cluster.servers["A"].replica
    forward = Forward(updates=(replace(write_update("x"), command=("SET", "k", "x")),))

    master.receive(replace(master.envelope_to("A", forward), sender="B"))
    outbox = master.take_outbox()

    assert outbox.before_save is not None
    assert [type(envelope.message) for envelope in outbox.before_save.send] == [Accept, Accept]
    assert [(envelope.receiver, envelope.message) for envelope in outbox.send] == [
        ("B", Accepted(acceptor="A", proposal_id=ProposalID(1, "A"), value=None))
    ]


@pytest.mark.slow
@pytest.mark.no_coverage
@pytest.mark.parametrize("round_trip", [0.0004, 0.002, 0.04])
def test_a_write_at_a_follower_takes_one_round_trip(round_trip: float) -> None:
    cluster, _ = wan_cluster(round_trip)
    since = cluster.time.now
    master_link = cluster.servers["A"].replica.snapshot.master

    calls = submit_increments(cluster, "B", 90)

    assert cluster.run_until(lambda: not cluster.unanswered, limit_seconds=1)
    counts = message_counts(cluster, since=since)
    assert max_latency(calls) < 1.05 * round_trip
    assert [result_of(call) for call in calls] == list(range(1, 91))
    assert ("AcceptEarly" in counts) == (round_trip == 0.04)
    assert counts["LeaseRenewed"] > 0
    assert cluster.servers["A"].replica.snapshot.master == master_link
    assert not counts.keys() & {"Decided", "CatchUp"}


@pytest.mark.no_coverage
@pytest.mark.parametrize("busy", ["A", "C"])
def test_a_follower_also_gets_the_votes_on_the_links_before_its_own(busy: str) -> None:
    """A follower learns links in order."""
    cluster, _ = wan_cluster()
    since = cluster.time.now
    submit_increments(cluster, busy, 10)

    calls = submit_increments(cluster, "B", 2)
    submit_increments(cluster, busy, 10)
    cluster.run_for(0.1)

    assert max_latency(calls) < 1.05 * ROUND_TRIP_SECONDS
    # For each of about seven links in flight, the master sends an AcceptedEarly and an Accepted.
    assert 7 <= receivers_of_masters_votes(cluster, since).count("B") <= 2 * 9


def test_writes_that_arrive_together_share_the_masters_vote_on_the_first_link() -> None:
    cluster, _ = wan_cluster(
        strategies=strategy_names(master=True, without=["express", "batching"])
    )
    master = cluster.servers["A"].replica
    vars(master).update(sends_probes=False)  # So it makes no pause between links.
    for uid in "BC":
        forward = Forward(
            updates=(replace(write_update(uid, client=uid), command=("SET", "k", uid)),)
        )
        master.receive(replace(master.envelope_to("A", forward), sender=uid))

    votes = sent_messages(master.take_outbox(), Accepted, AcceptedEarly)

    assert sorted((uid, type(vote).__name__) for uid, vote in votes) == [
        ("B", "Accepted"),
        ("C", "Accepted"),
        ("C", "AcceptedEarly"),
    ]


@pytest.mark.no_coverage
@pytest.mark.parametrize("is_flexible, round_trips", [(False, 2), (True, 1)])
def test_five_servers_take_one_round_trip_only_if_two_votes_decide(
    round_trips: int, *, is_flexible: bool
) -> None:
    cluster, _ = wan_cluster(servers="ABCDE")
    if is_flexible:
        for rule in (("promise_size", "4"), ("accept_size", "2")):
            assert cluster.charter is not None
            config_version = str(cluster.charter.since)
            cluster.submit("A", (MULTIPAXOS, "RULES", "SET", config_version, *rule))
            cluster.run_for(0.5)
    since = cluster.time.now

    calls = submit_increments(cluster, "B", 10)
    cluster.run_for(0.1)

    assert max_latency(calls) == pytest.approx(round_trips * ROUND_TRIP_SECONDS, rel=0.05)
    assert bool(receivers_of_masters_votes(cluster, since)) == is_flexible


def test_the_master_is_the_first_to_learn_a_settings_change() -> None:
    """The operator's next command must find the change at the master."""
    cluster, _ = wan_cluster()

    call = cluster.submit("B", (MULTIPAXOS, "RULES", "SET", "0", "sessions_max", "7"))

    assert cluster.run_until(lambda: call.answered, limit_seconds=1)
    assert cluster.servers["A"].replica.sessions_max == 7


# -- what the master does not know yet -------------------------------------------------------------


def cluster_with_write_unknown_to_master() -> SimulatedCluster:
    """Return a cluster whose follower B has answered a write that A does not know to be chosen."""
    cluster, _ = wan_cluster()
    call = cluster.submit("B", ("SET", "k", "new"))
    cluster.run_for(0.75 * ROUND_TRIP_SECONDS)
    cluster.set_blocked([("B", "A"), ("C", "A")])
    assert cluster.run_until(lambda: call.answered, limit_seconds=0.1)
    assert cluster.servers["A"].replica.instance < cluster.servers["B"].replica.instance
    return cluster


def await_result(cluster: SimulatedCluster, call: ClientCall) -> object:
    assert cluster.run_until(lambda: call.answered, limit_seconds=10)
    return result_of(call)


def test_a_read_at_the_master_waits_for_a_write_that_a_follower_has_answered() -> None:
    cluster = cluster_with_write_unknown_to_master()
    cluster.run_for(ROUND_TRIP_SECONDS)  # The votes are lost.
    cluster.heal()

    read = cluster.submit("A", ("GET", "k"))
    other = cluster.submit("A", ("GET", "other"))
    cluster.run_for(0.1)

    assert (read.answered, other.answered) == (False, True)
    assert await_result(cluster, read) == "new"


@pytest.mark.parametrize("hands_over", [False, True])
def test_the_next_master_reads_a_write_that_only_a_follower_knew(*, hands_over: bool) -> None:
    cluster = cluster_with_write_unknown_to_master()
    cluster.crash("B")
    cluster.heal()

    if hands_over:
        driver = cluster.servers["A"].driver
        assert driver is not None
        driver.run(driver.replica.hand_over, "C")
    else:
        cluster.crash("A")
        cluster.start("A")
        cluster.run_for(1.5)
        cluster.hurry("C", Timer.ELECTION)
    cluster.run_for(2)

    assert master_of(cluster) == "C"
    assert await_result(cluster, cluster.submit("C", ("GET", "k"))) == "new"


def test_a_follower_gives_no_answer_if_the_master_dies_before_its_save() -> None:
    cluster, _ = wan_cluster()
    cluster.cut_at_save("A", CrashPoint.BEFORE_SAVE)

    call = cluster.submit("B", ("SET", "k", "new"))
    cluster.run_for(5 * ROUND_TRIP_SECONDS)

    assert cluster.servers["B"].replica.paxos.state.accepted_value is not None
    assert not call.answered
