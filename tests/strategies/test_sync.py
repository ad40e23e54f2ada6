"""Tests of ``Synchronization``, the strategy with which a lagging server catches up."""

from typing import Any

import pytest
from tests.chain.support import (
    LINK_0_WITHOUT_SETTINGS,
    LINK_ELECTING_B,
    ManualReplica,
    link_with_updates,
    refusals,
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

from composable_paxos import Accept, Accepted, Nack, Prepare, Promise, ProposalID
from multipaxos.chain.effects import Outbox, Timer
from multipaxos.chain.links import DecidedLink, Founding, Link, Snapshot
from multipaxos.chain.messages import CatchUp, Decided, Sync
from multipaxos.chain.settings import Settings
from multipaxos.composition import compose, strategy_names
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.servers.server import ReplicaSpec
from multipaxos.machines.dictionary import Dictionary
from multipaxos.strategies.sync import Synchronization

OPTIONAL_CATCH_UP_STRATEGIES = ("replay", "parts")
"""Strategies that one server may lack, and the others have."""

WITHOUT_REPLAY = strategy_names(master=False, without=("replay",))

B2 = ProposalID(2, "B")
SNAPSHOT = Snapshot(value="x")


def test_a_server_that_joins_syncs_with_all() -> None:
    outbox = ManualReplica(Synchronization).start()

    assert sent_messages(outbox) == [("B", Sync(votes_from=0)), ("C", Sync(votes_from=0))]
    assert timer_changes(outbox) == {Timer.SYNC: 10.0}


def test_sync_reports_the_first_link_that_the_server_may_vote_on() -> None:
    outbox = ManualReplica(Synchronization, state=stored_state(votes_from=9)).start()

    assert sent_messages(outbox)[0] == ("B", Sync(votes_from=9))


def test_a_single_server_sends_no_sync() -> None:
    assert ManualReplica(Synchronization, servers="A").start() == Outbox()


def test_a_server_syncs_with_one_random_peer_periodically() -> None:
    server = ManualReplica(Synchronization, servers="ABCDE")
    receivers = set()

    for _ in range(50):
        outbox = server.timeout(Timer.SYNC)
        ((receiver, message),) = sent_messages(outbox)
        assert message == Sync(votes_from=0)
        assert timer_changes(outbox) == {Timer.SYNC: 10.0}
        receivers.add(receiver)

    assert receivers == set("BCDE")


def test_servers_send_a_sync_every_sync_seconds() -> None:
    cluster = SimulatedCluster(strategies=STRATEGIES_WITHOUT_MASTER, founded=True)
    cluster.start()

    cluster.run_for(25.0)

    sync_times = [event.seconds for event in trace_events(cluster, "sent", server="A")]
    assert sync_times == pytest.approx([0.0, 0.0, 10.0, 20.0])


# ---------------------------------------------------------------------------------- detecting a lag


def test_a_lagging_server_is_sent_a_snapshot() -> None:
    server = ManualReplica(Synchronization, state=stored_state(instance=5, snapshot=SNAPSHOT))

    outbox = server.receive(Sync(votes_from=0), instance=4)

    assert sent_messages(outbox) == [
        ("B", CatchUp(founding=LINK_0_WITHOUT_SETTINGS, snapshot=SNAPSHOT))
    ]
    assert outbox.send[0].instance == 5


def test_a_server_ahead_is_asked_for_a_catch_up() -> None:
    server = ManualReplica(Synchronization, state=stored_state(instance=5))

    outbox = server.receive(Sync(votes_from=0), instance=6)

    assert sent_messages(outbox) == [("B", Sync(votes_from=0))]
    assert outbox.send[0].instance == 5


def test_a_server_at_the_same_link_needs_nothing() -> None:
    assert ManualReplica(Synchronization).receive(Sync(votes_from=0)) == Outbox()


@pytest.mark.parametrize("message", [Prepare(proposal_id=B2), Accept(proposal_id=B2, value="x")])
def test_a_request_about_a_closed_link_triggers_a_catch_up_at_once(
    message: Prepare | Accept,
) -> None:
    server = ManualReplica(Synchronization, state=stored_state(instance=5, snapshot=SNAPSHOT))

    outbox = server.receive(message, instance=4)

    assert sent_messages(outbox) == [
        ("B", CatchUp(founding=LINK_0_WITHOUT_SETTINGS, snapshot=SNAPSHOT))
    ]


@pytest.mark.parametrize(
    "message",
    [
        Promise(acceptor="B", proposal_id=B2, accepted_id=B2, accepted_value="x"),
        Accepted(acceptor="B", proposal_id=B2, value="x"),
        Nack(acceptor="B", proposal_id=B2, promised_id=B2),
    ],
    ids=type,
)
def test_a_late_reply_does_not_trigger_a_catch_up(message: Promise | Accepted | Nack) -> None:
    """A late reply shows only that the message was slow, not that its sender lags."""
    server = ManualReplica(Synchronization, state=stored_state(instance=5))

    assert server.receive(message, instance=4) == Outbox()


@pytest.mark.parametrize(
    "message",
    [Prepare(proposal_id=B2), Accepted(acceptor="B", proposal_id=B2, value="x")],
    ids=type,
)
def test_any_message_about_a_later_link_shows_that_we_are_behind(
    message: Prepare | Accepted,
) -> None:
    server = ManualReplica(Synchronization)

    outbox = server.receive(message, instance=2)

    assert sent_messages(outbox) == [("B", Sync(votes_from=0))]
    assert timer_changes(outbox) == {Timer.CATCH_UP: 0.5}


def test_requests_for_a_catch_up_are_rate_limited() -> None:
    server = ManualReplica(Synchronization)
    message = Prepare(proposal_id=B2)
    server.receive(message, instance=2)

    again = server.receive(message, instance=2)
    by_sync = server.receive(Sync(votes_from=0), instance=2)
    server.timeout(Timer.CATCH_UP)
    later = server.receive(message, instance=2)

    assert (sent_messages(again), sent_messages(by_sync)) == ([], [])
    assert sent_messages(later) == [("B", Sync(votes_from=0))]


def test_other_timers_do_not_make_a_server_ask_again() -> None:
    server = ManualReplica(Synchronization)
    server.receive(Prepare(proposal_id=B2), instance=2)

    server.timeout(Timer.RETRANSMIT)

    assert sent_messages(server.receive(Prepare(proposal_id=B2), instance=2)) == []


# -------------------------------------------------------------------------------------- catching up


def test_a_catch_up_is_installed() -> None:
    server = ManualReplica(Synchronization)

    server.catch_up(9, SNAPSHOT)

    assert server.state == stored_state(instance=9, snapshot=SNAPSHOT)


@pytest.mark.parametrize("instance", [1, 0])
def test_a_late_catch_up_is_ignored(instance: int) -> None:
    server = ManualReplica(Synchronization)
    server.receive(Prepare(proposal_id=B2))

    assert server.catch_up(instance, Snapshot()) == Outbox()
    assert server.state.acceptor.promised_id == B2


def test_a_jump_that_is_not_plausible_is_refused() -> None:
    """One forged message must not move a server to a link that no chain can have reached."""
    server = ManualReplica(Synchronization, settings=Settings(instance_jump_max=100))

    refused = server.catch_up(102, SNAPSHOT)
    accepted = server.catch_up(101, SNAPSHOT)

    assert refusals(refused) == ["101 links ahead is not plausible"]
    assert refused.save is None
    assert accepted.save is not None


def test_a_catch_up_cannot_change_the_chain() -> None:
    server = ManualReplica(Synchronization)
    other = Founding(chain_id="chain-2", machine_kind="register", founders=())

    outbox = server.receive(CatchUp(founding=other, snapshot=SNAPSHOT), instance=9)

    assert refusals(outbox) == ["it reports a different link 0"]
    assert server.state == stored_state()


def test_a_server_that_was_away_catches_up_when_it_returns() -> None:
    cluster = SimulatedCluster(strategies=STRATEGIES_WITHOUT_MASTER, founded=True)
    cluster.start()
    cluster.crash("C")
    for number in range(5):
        cluster.submit("A", ("SET", str(number)))
    cluster.run_for(2.0)

    cluster.restart("C")
    cluster.run_for(0.1)

    assert current_link_numbers(cluster) == [6, 6, 6]
    assert cluster.servers["C"].replica.snapshot.value == "4"


def test_an_idle_server_that_missed_a_link_learns_it_by_sync() -> None:
    cluster = SimulatedCluster(strategies=STRATEGIES_WITHOUT_MASTER, founded=True)
    cluster.start()
    cluster.run_for(1.0)
    cluster.partition("AB", "C")
    cluster.submit("A", ("SET", "x"))
    cluster.run_for(1.0)
    cluster.heal()

    assert current_link_numbers(cluster) == [2, 2, 1]
    assert cluster.run_until(lambda: current_link_numbers(cluster) == [2, 2, 2], limit_seconds=30.0)


def test_a_proposer_that_is_behind_learns_and_then_gets_its_value_in() -> None:
    cluster = SimulatedCluster(strategies=WITHOUT_REPLAY, founded=True)
    cluster.start()
    cluster.run_for(1.0)
    cluster.partition("AB", "C")
    cluster.submit("A", ("SET", "x"))
    cluster.run_for(1.0)
    cluster.heal()

    call = cluster.submit("C", ("SET", "y"))
    cluster.run_for(0.5)

    assert chosen_link_number(call) == 2
    assert message_counts(cluster, since=2.0)["CatchUp"] >= 1


@pytest.mark.no_coverage
@pytest.mark.parametrize("missing", OPTIONAL_CATCH_UP_STRATEGIES)
def test_a_server_that_lacks_one_catch_up_strategy_still_catches_up(missing: str) -> None:
    limits = {"part_characters": 10}  # The size of a snapshot's chunks.
    full_class = type("Has", (compose(strategy_names(master=True)),), limits)
    reduced_names = strategy_names(master=True, without=(missing,))
    reduced_class = type("Lacks", (compose(reduced_names),), limits)
    cluster = SimulatedCluster(
        replica_class=full_class,
        equipment={"C": ReplicaSpec(reduced_class, Settings())},
        machine=Dictionary(),
        founded=True,
    )
    cluster.start()
    cluster.partition("AB", "C")
    for key in "abcdef":
        cluster.submit("A", ("SET", key, "a value of some length"))
        cluster.run_for(2)
    if missing == "parts":
        # A restarted server has no recent links to replay, and must send a snapshot.
        for uid in "AB":
            cluster.crash(uid)
            cluster.restart(uid)
    newest = max(cluster.invariants.chosen)

    cluster.heal()

    has_caught_up = cluster.run_until(
        lambda: cluster.servers["C"].replica.instance > newest, limit_seconds=30
    )
    assert has_caught_up


def test_no_round_begins_within_a_batch_of_decided_links() -> None:
    """
    The Prepare would be sent without the server's own promise, which a decided instance drops.

    In this set-up, B's lease (``respected_bid``) has expired before the server learns of its link.
    """
    # "resolution" is the strategy that starts and retries Paxos rounds.
    server = ManualReplica(compose(("sync", "lease", "resolution")), state=stored_state(instance=5))
    server.start()
    server.write("mine")
    replica: Any = server.replica
    replica.respected_bid = LINK_ELECTING_B
    others = [link_with_updates(write_update(text, client=text)) for text in "xy"]
    links: tuple[Link, ...] = (LINK_ELECTING_B, *others)

    decided = Decided(
        links=tuple(DecidedLink(number=5 + offset, link=link) for offset, link in enumerate(links))
    )
    outbox = server.receive(decided, instance=8)

    prepared_links = [
        envelope.instance for envelope in outbox.send if isinstance(envelope.message, Prepare)
    ]
    assert set(prepared_links) == {8}
