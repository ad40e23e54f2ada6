"""Tests of ``Resolving``, the strategy that drives Paxos rounds to a decision."""

import pytest
from tests.chain.support import (
    ManualReplica,
    events,
    link_with_updates,
    make_request_id,
    sent_messages,
    stored_state,
    timer_changes,
    write_update,
)
from tests.strategies.support import (
    STRATEGIES_WITHOUT_MASTER,
    chosen_link_number,
    current_link_numbers,
    message_counts,
    trace_events,
)

from composable_paxos import (
    LOWEST,
    Accept,
    Accepted,
    AcceptorState,
    Nack,
    Prepare,
    Promise,
    ProposalID,
)
from multipaxos.chain.effects import Outbox, Timer
from multipaxos.chain.events import EventKind
from multipaxos.chain.links import Nothing, Updates
from multipaxos.chain.settings import Settings
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.network import NetworkModel
from multipaxos.strategies.resolution import Resolving

A2 = ProposalID(2, "A")
B2 = ProposalID(2, "B")
VALUE = link_with_updates(write_update("x"))
ACCEPTED_FROM_B = AcceptorState(promised_id=B2, accepted_id=B2, accepted_value=VALUE)


def promise(server: ManualReplica, acceptor: str = "B") -> Promise:
    """Return a promise for the current round, with no accepted value."""
    return Promise(
        acceptor=acceptor,
        proposal_id=server.replica.paxos.proposal_id,
        accepted_id=LOWEST,
        accepted_value=None,
    )


def lose_round(server: ManualReplica) -> Outbox:
    """Let B and C refuse the round in progress."""
    lost = server.replica.paxos.proposal_id
    outbox = Outbox()
    for uid in ("B", "C"):
        nack = Nack(acceptor=uid, proposal_id=lost, promised_id=ProposalID(lost.number, "Z"))
        outbox = server.receive(nack, sender=uid)
    return outbox


def lose_rounds(server: ManualReplica, count: int) -> list[float]:
    """Lose *count* rounds in a row, and return the backoff after each, in seconds."""
    waits = []
    for _ in range(count):
        seconds = timer_changes(lose_round(server))[Timer.BACKOFF]
        assert seconds is not None
        waits.append(seconds)
        server.timeout(Timer.BACKOFF)
    return waits


# ------------------------------------------------------------------------------------------- rounds


def test_a_request_begins_a_round() -> None:
    server = ManualReplica(Resolving)

    outbox = server.write("x")

    assert sent_messages(outbox) == [(uid, Prepare(proposal_id=A2)) for uid in "BC"]
    assert server.state.acceptor.promised_id == A2
    assert timer_changes(outbox) == {
        Timer.TAKEOVER: None,
        Timer.RETRANSMIT: server.settings.retransmit_seconds,
    }


def test_without_faults_a_link_takes_two_round_trips() -> None:
    cluster = SimulatedCluster(strategies=STRATEGIES_WITHOUT_MASTER, founded=True)
    cluster.start()
    cluster.run_for(0.5)

    call = cluster.submit("A", ("SET", "x"))
    cluster.run_for(0.9)

    assert chosen_link_number(call) == 1
    counts = message_counts(cluster, since=0.5)
    assert (counts["Prepare"], counts["Promise"]) == (2, 2)
    assert (counts["Accept"], counts["Nack"]) == (2, 0)
    assert current_link_numbers(cluster) == [2, 2, 2]


def test_more_requests_do_not_restart_the_round() -> None:
    """Otherwise a flood of requests would cause a livelock."""
    server = ManualReplica(Resolving)
    server.write("1", client="one")

    assert server.write("2", client="two") == Outbox()
    assert server.write("1", client="one") == Outbox()


@pytest.mark.no_coverage
def test_a_flood_of_requests_is_answered() -> None:
    cluster = SimulatedCluster(strategies=STRATEGIES_WITHOUT_MASTER, founded=True)
    cluster.start()

    calls = [cluster.submit("A", ("SET", str(number))) for number in range(100)]
    cluster.run_for(5.0)

    assert [chosen_link_number(call) for call in calls] == list(range(1, 101))


def test_the_next_request_begins_when_the_link_is_decided() -> None:
    server = ManualReplica(Resolving)
    server.write("1", client="one")
    server.write("2", client="two")

    outbox = server.decide(link_with_updates(write_update("1", client="one")))

    assert outbox.send[0].instance == 2
    assert sent_messages(outbox, Prepare) == [(uid, Prepare(proposal_id=A2)) for uid in "BC"]
    assert timer_changes(outbox)[Timer.RETRANSMIT] == server.settings.retransmit_seconds


# ----------------------------------------------------------------------------------- retransmission


def test_an_unanswered_prepare_is_repeated() -> None:
    server = ManualReplica(Resolving)
    server.write("x")

    for _ in range(2):
        outbox = server.timeout(Timer.RETRANSMIT)
        assert sent_messages(outbox, Prepare) == [(uid, Prepare(proposal_id=A2)) for uid in "BC"]
        assert timer_changes(outbox)[Timer.RETRANSMIT] == 1.0


def test_an_unanswered_accept_is_repeated() -> None:
    server = ManualReplica(Resolving)
    server.write("x")
    server.receive(promise(server))

    outbox = server.timeout(Timer.RETRANSMIT)

    assert sent_messages(outbox, Prepare) == []
    assert sent_messages(outbox, Accept) == [
        (uid, Accept(proposal_id=A2, value=VALUE)) for uid in "BC"
    ]
    assert timer_changes(outbox)[Timer.RETRANSMIT] == 1.0


def test_a_refused_request_is_retried_with_a_higher_number() -> None:
    """B refuses and C is silent, so only a higher number can win a majority."""
    server = ManualReplica(Resolving)
    server.write("x")
    refused = server.receive(Nack(acceptor="B", proposal_id=A2, promised_id=ProposalID(5, "B")))

    outbox = server.timeout(Timer.RETRANSMIT)

    higher = Prepare(proposal_id=ProposalID(6, "A"))
    assert sent_messages(refused) == []
    assert sent_messages(outbox, Prepare) == [(uid, higher) for uid in "BC"]
    assert timer_changes(outbox)[Timer.RETRANSMIT] == 1.0


def test_nothing_is_retransmitted_without_a_round() -> None:
    server = ManualReplica(Resolving)

    assert sent_messages(server.timeout(Timer.RETRANSMIT)) == []


@pytest.mark.no_coverage
@pytest.mark.parametrize("seed", range(3))
def test_requests_survive_a_lossy_network(seed: int) -> None:
    cluster = SimulatedCluster(
        strategies=STRATEGIES_WITHOUT_MASTER,
        founded=True,
        seed=seed,
        weather=NetworkModel(loss=0.5),
    )
    cluster.start()
    calls = [cluster.submit("A", ("SET", str(number))) for number in range(5)]

    assert cluster.run_until(lambda: all(c.answered for c in calls), limit_seconds=120.0)


def test_retransmission_happens_after_a_second() -> None:
    cluster = SimulatedCluster(
        strategies=STRATEGIES_WITHOUT_MASTER, founded=True, weather=NetworkModel(loss=1.0)
    )
    cluster.start()
    cluster.submit("A", ("SET", "x"))

    cluster.run_for(3.5)

    prepares = [e for e in trace_events(cluster, "sent") if e.fields["receiver"] == "B"]
    times = [e.seconds for e in prepares if "Prepare" in str(e.fields["message"])]
    assert times == pytest.approx([0.0, 1.0, 2.0, 3.0])


# ------------------------------------------------------------------------------------------ backoff


def test_a_lost_round_is_followed_by_a_backoff() -> None:
    server = ManualReplica(Resolving)
    server.write("x")

    outbox = lose_round(server)

    assert sent_messages(outbox) == []
    waits = timer_changes(outbox)
    assert set(waits) == {Timer.RETRANSMIT, Timer.BACKOFF}
    assert waits[Timer.RETRANSMIT] is None
    wait = waits[Timer.BACKOFF]
    assert wait is not None
    assert 0 <= wait <= server.settings.backoff_seconds_min


def test_after_a_backoff_the_next_round_uses_a_higher_number() -> None:
    server = ManualReplica(Resolving)
    server.write("x")
    lose_round(server)
    seen = server.replica.paxos.highest_seen

    outbox = server.timeout(Timer.BACKOFF)

    (_, prepare), _ = sent_messages(outbox, Prepare)
    assert isinstance(prepare, Prepare)
    assert prepare.proposal_id.number == seen.number + 1
    assert timer_changes(outbox)[Timer.RETRANSMIT] == 1.0


def test_the_backoff_window_doubles_up_to_a_limit() -> None:
    server = ManualReplica(
        Resolving, settings=Settings(backoff_seconds_min=0.5, backoff_seconds_max=2.0)
    )
    assert isinstance(server.replica, Resolving)
    server.write("x")
    windows = []

    for _ in range(4):
        lose_rounds(server, 1)
        windows.append(server.replica.backoff_seconds)

    assert windows == [1.0, 2.0, 2.0, 2.0]


def test_backoffs_are_drawn_from_the_whole_window() -> None:
    """Servers that lost at the same time must not retry at the same time."""
    settings = Settings(backoff_seconds_min=1.0, backoff_seconds_max=1.0)
    waits = []
    for seed in range(10):
        server = ManualReplica(Resolving, settings=settings, seed=seed)
        server.write("x")
        waits += lose_rounds(server, 5)

    assert 0.0 <= min(waits) < 0.2
    assert 0.8 < max(waits) <= 1.0


def test_the_backoff_window_resets_with_each_instance() -> None:
    server = ManualReplica(Resolving)
    assert isinstance(server.replica, Resolving)
    server.write("x")
    lose_rounds(server, 3)

    server.decide(VALUE)

    assert server.replica.backoff_seconds == server.settings.backoff_seconds_min


@pytest.mark.no_coverage
@pytest.mark.parametrize("seed", range(3))
def test_duelling_servers_all_get_their_values_in(seed: int) -> None:
    cluster = SimulatedCluster(strategies=STRATEGIES_WITHOUT_MASTER, founded=True, seed=seed)
    cluster.start()
    calls = [cluster.submit(uid, ("SET", f"{uid}{n}")) for n in range(10) for uid in "ABC"]

    cluster.run_for(30.0)

    assert sorted(chosen_link_number(call) for call in calls) == list(range(1, 31))


# ------------------------------------------------------------------------ timers and their instance


def test_no_timer_outlives_its_instance() -> None:
    server = ManualReplica(Resolving)
    server.write("x")

    outbox = server.decide(VALUE)

    assert timer_changes(outbox) == {
        Timer.RETRANSMIT: None,
        Timer.BACKOFF: None,
        Timer.TAKEOVER: None,
    }
    assert sent_messages(outbox) == []


def test_an_idle_cluster_is_silent() -> None:
    cluster = SimulatedCluster(strategies=STRATEGIES_WITHOUT_MASTER, founded=True)
    cluster.start()
    cluster.submit("A", ("SET", "x"))
    cluster.run_for(2.0)

    cluster.run_for(100.0)

    # Sync is the periodic message with which servers compare their positions in the chain.
    assert set(message_counts(cluster, since=2.0)) == {"Sync"}


# ----------------------------------------------------------------------------------------- takeover


def test_an_acceptance_starts_the_takeover_timer() -> None:
    """The accepted value may be chosen, and its proposer may have crashed."""
    server = ManualReplica(Resolving)

    outbox = server.receive(Accept(proposal_id=B2, value=VALUE))

    assert timer_changes(outbox) == {Timer.TAKEOVER: server.settings.takeover_seconds}


def test_without_an_acceptance_there_is_nothing_to_take_over() -> None:
    assert timer_changes(ManualReplica(Resolving).receive(Prepare(proposal_id=B2))) == {}


@pytest.mark.parametrize(
    "message",
    [Prepare(proposal_id=ProposalID(3, "C")), Accept(proposal_id=B2, value=VALUE)],
    ids=type,
)
def test_a_message_from_the_proposer_restarts_the_takeover_timer(message: Prepare | Accept) -> None:
    server = ManualReplica(Resolving)
    server.receive(Accept(proposal_id=B2, value=VALUE))

    assert timer_changes(server.receive(message)) == {Timer.TAKEOVER: 3.0}


def test_a_proposing_server_has_no_takeover_timer() -> None:
    server = ManualReplica(Resolving)
    server.write("x")

    outbox = server.receive(Accept(proposal_id=B2, value=VALUE))

    assert sent_messages(outbox, Accepted) != []
    assert timer_changes(outbox) == {}


def test_a_takeover_proposes_the_accepted_value() -> None:
    server = ManualReplica(Resolving, state=stored_state(acceptor=ACCEPTED_FROM_B))
    server.start()

    outbox = server.timeout(Timer.TAKEOVER)
    after_promise = server.receive(promise(server, "C"), sender="C")

    (event,) = events(outbox, EventKind.TAKEOVER)
    # "2.B" is proposal number 2 of server B.
    assert event.text == "nothing heard of 2.B for a while"
    assert event.details["accepted_id"] == B2
    proposal_id = ProposalID(3, "A")
    assert sent_messages(outbox, Prepare) == [
        (uid, Prepare(proposal_id=proposal_id)) for uid in "BC"
    ]
    assert sent_messages(after_promise, Accept)[0] == (
        "B",
        Accept(proposal_id=proposal_id, value=VALUE),
    )
    assert timer_changes(outbox)[Timer.TAKEOVER] is None


@pytest.mark.parametrize("waiting", [True, False])
def test_a_takeover_proposes_a_queued_update_or_a_noop(waiting: bool) -> None:
    server = ManualReplica(Resolving, state=stored_state(acceptor=ACCEPTED_FROM_B))
    if waiting:
        server.replica.queue[make_request_id()] = write_update("mine")

    server.timeout(Timer.TAKEOVER)

    assert server.replica.paxos.wish == (
        Updates(updates=(write_update("mine"),)) if waiting else Nothing()
    )


def test_a_takeover_waits_while_this_server_may_not_propose() -> None:
    server = ManualReplica(Resolving, state=stored_state(acceptor=ACCEPTED_FROM_B, votes_from=2))

    outbox = server.timeout(Timer.TAKEOVER)

    assert sent_messages(outbox) == []
    assert timer_changes(outbox) == {Timer.TAKEOVER: 3.0}
    assert events(outbox, EventKind.TAKEOVER) == []


def test_a_takeover_keeps_an_existing_proposal() -> None:
    server = ManualReplica(Resolving)
    server.write("mine")

    server.timeout(Timer.TAKEOVER)

    assert server.replica.paxos.wish == link_with_updates(write_update("mine"))


def test_a_restarted_acceptor_starts_the_takeover_timer() -> None:
    """The proposer may have crashed at the same time."""
    accepted = ManualReplica(Resolving, state=stored_state(acceptor=ACCEPTED_FROM_B))
    idle = ManualReplica(Resolving)

    assert timer_changes(accepted.start()) == {Timer.TAKEOVER: 3.0}
    assert timer_changes(idle.start()) == {}


def test_a_value_whose_proposer_died_is_decided_without_another_request() -> None:
    cluster = SimulatedCluster(strategies=STRATEGIES_WITHOUT_MASTER, founded=True)
    cluster.start()
    cluster.submit("A", ("SET", "x"))
    accepted = cluster.run_until(
        lambda: bool(trace_events(cluster, "accepted", server="B")), limit_seconds=1.0
    )
    assert accepted
    cluster.crash("A")
    cluster.crash("C")
    cluster.restart("C")

    cluster.run_for(8.0)

    assert [cluster.servers[uid].replica.snapshot.value for uid in "BC"] == ["x", "x"]


def test_a_whole_cluster_that_lost_power_finishes_its_link() -> None:
    cluster = SimulatedCluster(strategies=STRATEGIES_WITHOUT_MASTER, founded=True)
    cluster.start()
    cluster.submit("A", ("SET", "x"))
    cluster.run_until(lambda: bool(trace_events(cluster, "accepted")), limit_seconds=1.0)
    for uid in cluster.uids:
        cluster.crash(uid)
    cluster.start()

    cluster.run_for(10.0)

    assert {server.replica.snapshot.value for server in cluster.live()} == {"x"}
    assert current_link_numbers(cluster) == [2, 2, 2]


@pytest.mark.parametrize("timer", [Timer.RETRANSMIT, Timer.BACKOFF])
def test_a_server_that_may_no_longer_propose_abandons_its_round(timer: Timer) -> None:
    """The server's own acceptor would not record the proposal number."""
    server = ManualReplica(Resolving)
    server.write("x")
    server.replica.votes_from = 2

    outbox = server.timeout(timer)
    server.replica.votes_from = 0
    server.replica.propose_next()

    assert (sent_messages(outbox), timer_changes(outbox)) == ([], {})
    assert sent_messages(server.replica.take_outbox(), Prepare) != []
