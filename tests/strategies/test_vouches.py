"""By default, a master answers a read once a quorum has vouched, whatever its clock shows."""

from dataclasses import replace
from typing import Any

import pytest
from tests.strategies.support import (
    STRATEGIES_WITH_MASTER,
    cluster_with_master,
    message_counts,
    other_uids,
    result_of,
    trace_events,
)

from composable_paxos import PeerID, Prepare, ProposalID
from multipaxos.chain.effects import LocalRead, Timer
from multipaxos.chain.links import Chosen, RequestID, Update
from multipaxos.chain.messages import AskVouch
from multipaxos.chain.settings import Settings
from multipaxos.composition import compose, strategy_names, with_quorums
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.network import NONE
from multipaxos.instruments.simulation.servers.calls import ClientCall
from multipaxos.instruments.simulation.servers.server import ReplicaSpec
from multipaxos.machines.charter import MULTIPAXOS
from multipaxos.runtime.driver import SLOW_SAVE_SECONDS

ROUND_TRIP_SECONDS = 2 * NONE.delay_seconds_max
GET = ("GET", "k")


def cluster_with_value(servers: str = "ABC", **options: Any) -> tuple[SimulatedCluster, PeerID]:
    """Return an idle cluster in which k is "old", and its master. The specification checks it."""
    cluster, master = cluster_with_master(servers=servers, weather=NONE, audited=True, **options)
    cluster.submit(master, ("SET", "k", "old"))
    cluster.run_for(1.2)
    return cluster, master


def finish(cluster: SimulatedCluster, call: ClientCall) -> float:
    """Run until *call* is answered, and return how many round trips it took."""
    assert cluster.run_until(lambda: call.answered, limit_seconds=10)
    assert call.returned_at is not None
    return round((call.returned_at - call.called_at) / ROUND_TRIP_SECONDS, 3)


def replica_of(cluster: SimulatedCluster, uid: PeerID) -> Any:
    return cluster.servers[uid].replica


def deliver(cluster: SimulatedCluster, sender: PeerID, receiver: PeerID, message: Any) -> None:
    cluster.servers[receiver].driver.receive(
        replica_of(cluster, sender).envelope_to(receiver, message)
    )


# -- the usual cases -------------------------------------------------------------------------------


@pytest.mark.parametrize("without", [(), ("express",), ("shortcuts",)])
@pytest.mark.parametrize(
    "servers, is_at_master, round_trips, messages",
    [
        ("A", True, 0, {}),
        ("AB", True, 1, {"AskVouch": 1, "Vouch": 1}),
        ("AB", False, 1, {"Vouch": 1, "Answered": 1}),
        ("ABC", True, 1, {"AskVouch": 2, "Vouch": 2}),
        ("ABC", False, 1, {"Vouch": 1, "Answered": 1}),
        ("ABCDE", True, 1, {"AskVouch": 4, "Vouch": 4}),
        ("ABCDE", False, 2, {"Forward": 1, "AskVouch": 4, "Vouch": 4, "Answered": 1}),
    ],
)
def test_a_read_takes_vouches_and_no_save(
    servers: str, is_at_master: bool, round_trips: int, messages: dict[str, int], without: Any
) -> None:
    strategies = strategy_names(master=True, without=without)
    cluster, master = cluster_with_value(servers, strategies=strategies)
    since = cluster.time.now

    call = cluster.submit(master if is_at_master else other_uids(cluster, master)[0], GET)

    assert finish(cluster, call) == round_trips
    assert result_of(call) == "old"
    assert message_counts(cluster, since=since) == messages
    assert trace_events(cluster, "saved", since=since) == []


@pytest.mark.parametrize(
    "accept_size, stopped, is_local", [(1, 2, True), (2, 1, True), (3, 0, True), (3, 1, False)]
)
def test_the_vouches_must_be_an_accept_quorum(
    accept_size: int, stopped: int, is_local: bool
) -> None:
    sizes = {"promise_size": 4 - accept_size, "accept_size": accept_size}
    replica_class = with_quorums(compose(STRATEGIES_WITH_MASTER), **sizes)
    cluster, master = cluster_with_value(replica_class=replica_class)
    for uid in other_uids(cluster, master)[:stopped]:
        cluster.crash(uid)

    call = cluster.submit(master, GET)
    cluster.run_for(0.1)

    assert call.answered is is_local


def test_reads_that_arrive_together_share_one_round() -> None:
    cluster, master = cluster_with_value()
    calls = [
        cluster.open_call(f"reader-{number}", 1, GET, on_return=lambda: None) for number in range(5)
    ]
    since = cluster.time.now

    cluster.servers[master].driver.submit_reads([(call.request_id, GET, None) for call in calls])
    cluster.run_for(2 * ROUND_TRIP_SECONDS)

    assert [result_of(call) for call in calls] == ["old"] * 5
    assert message_counts(cluster, since=since)["AskVouch"] == 2


def test_a_read_does_not_join_a_round_that_began_before_it() -> None:
    cluster, master = cluster_with_value()
    cluster.submit(master, GET)
    cluster.run_for(0.75 * ROUND_TRIP_SECONDS)

    assert finish(cluster, cluster.submit(master, GET)) == 1


@pytest.mark.parametrize("is_at_master", [True, False])
def test_a_read_waits_for_no_disk(is_at_master: bool) -> None:
    cluster, master = cluster_with_value()
    for server in cluster.live():
        server.disk.save_seconds = 5 * SLOW_SAVE_SECONDS
    finish(cluster, cluster.submit(master, ("SET", "other", "1")))
    cluster.submit(master, ("SET", "other", "2"))
    cluster.run_for(ROUND_TRIP_SECONDS)
    assert all(server.driver.is_saving for server in cluster.live())

    call = cluster.submit(master if is_at_master else other_uids(cluster, master)[0], GET)

    assert finish(cluster, call) == 1


def test_a_forwarded_read_keeps_its_vouch_while_it_waits_for_a_link() -> None:
    cluster, master = cluster_with_value()
    since = cluster.time.now
    cluster.submit(master, ("SET", "k", "new"))

    call = cluster.submit(other_uids(cluster, master)[0], GET)

    assert finish(cluster, call) == 1.5
    assert result_of(call) == "new"
    assert "AskVouch" not in message_counts(cluster, since=since)


def test_writes_that_wait_beside_a_read_are_forwarded_without_the_vouch() -> None:
    cluster, master = cluster_with_value()
    follower = other_uids(cluster, master)[0]
    cluster.block(follower, master)
    calls = [cluster.submit(follower, GET), cluster.submit(follower, ("SET", "other", "1"))]
    cluster.run_for(0.01)
    cluster.heal()

    cluster.hurry(follower, Timer.FORWARD)
    cluster.run_for(0.01)

    assert [cluster.was_read_locally(call) for call in calls] == [True, False]
    assert all(call.answered for call in calls)


def test_a_result_that_fits_no_message_takes_a_link() -> None:
    cluster, master = cluster_with_value()
    cluster.submit(master, ("SET", "k", "x" * 3000))
    cluster.run_for(0.1)
    replica_of(cluster, master).link_bytes_max = 2000

    call = cluster.submit(other_uids(cluster, master)[0], GET)
    finish(cluster, call)

    assert result_of(call) == "x" * 3000
    assert not cluster.was_read_locally(call)


# -- a master that has been replaced ---------------------------------------------------------------


def replace_paused_master(cluster: SimulatedCluster, master: PeerID) -> None:
    """Stop the clock of *master* while the others elect a successor, which sets k to "new"."""
    others = other_uids(cluster, master)
    cluster.pause(master, stops_clock=True)
    cluster.partition([master], others)
    finish(cluster, cluster.submit(others[0], ("SET", "k", "new")))
    cluster.run_for(2)
    cluster.resume(master)
    assert cluster.servers[master].trusts_lease


@pytest.mark.parametrize("servers", ["ABC", "ABCDE"])
def test_a_master_whose_clock_has_stopped_returns_no_old_value(servers: str) -> None:
    cluster, master = cluster_with_value(servers)
    replace_paused_master(cluster, master)
    cluster.heal()

    call = cluster.submit(master, GET)

    assert finish(cluster, call) < 10
    assert result_of(call) == "new"


def test_with_lease_reads_such_a_master_returns_the_old_value() -> None:
    cluster, master = cluster_with_master(settings=Settings(lease_reads=True), tolerant=True)
    finish(cluster, cluster.submit(master, ("SET", "k", "old")))
    replace_paused_master(cluster, master)

    assert result_of(cluster.submit(master, GET)) == "old"


def test_the_vouch_of_a_follower_that_has_restarted_still_shows_its_promise() -> None:
    cluster, master = cluster_with_value()
    replace_paused_master(cluster, master)
    for uid in other_uids(cluster, master):
        cluster.crash(uid)
        cluster.start(uid)
    cluster.run_for(0.55)
    cluster.heal()

    call = cluster.submit(master, GET)
    finish(cluster, call)

    assert result_of(call) == "new"


# -- vouches that do not count ---------------------------------------------------------------------


def open_round(cluster: SimulatedCluster, master: PeerID) -> tuple[ClientCall, str]:
    """Cut *master* off, and return a read there and the id of its round."""
    cluster.partition([master], other_uids(cluster, master))
    call = cluster.submit(master, GET)
    (round_id,) = replica_of(cluster, master).read_rounds
    return call, round_id


@pytest.mark.parametrize("flaw", [{"birth": "after a lost disk"}, {"round_id": "before a restart"}])
def test_a_flawed_vouch_confirms_nothing(flaw: dict[str, Any]) -> None:
    cluster, master = cluster_with_value()
    follower = other_uids(cluster, master)[0]
    call, round_id = open_round(cluster, master)
    vouch = replica_of(cluster, follower).vouch(round_id=round_id)

    deliver(cluster, follower, master, replace(vouch, **flaw))
    is_answered = call.answered
    cluster.heal()
    deliver(cluster, master, follower, AskVouch(round_id=round_id))

    assert not is_answered
    assert finish(cluster, call) == 0.5


def test_a_vouch_of_another_chain_confirms_nothing() -> None:
    cluster, master = cluster_with_value()
    follower = replica_of(cluster, other_uids(cluster, master)[0])
    call, round_id = open_round(cluster, master)
    envelope = follower.envelope_to(master, follower.vouch(round_id=round_id))

    cluster.servers[master].driver.receive(replace(envelope, chain_id="a copy"))

    assert not call.answered


def test_a_promise_to_a_rival_sends_the_read_through_a_link_at_once() -> None:
    cluster, master = cluster_with_value()
    follower, rival = other_uids(cluster, master)
    cluster.audit = None  # The specification knows no such round.
    cluster.crash(rival)
    voter = replica_of(cluster, follower)
    promise = Prepare(proposal_id=ProposalID(2, rival))
    cluster.servers[follower].driver.run(lambda: voter.paxos.receive_prepare(promise) and None)

    call = cluster.submit(follower, GET)
    cluster.run_for(2 * ROUND_TRIP_SECONDS)
    was_answered = call.answered
    finish(cluster, call)

    assert not was_answered
    assert not cluster.was_read_locally(call)


def test_a_read_that_nobody_confirms_goes_through_a_link() -> None:
    cluster, master = cluster_with_value(settings=Settings(retransmit_seconds=0.1))
    first, _ = open_round(cluster, master)
    cluster.run_for(0.01)
    second = cluster.submit(master, GET)
    cluster.run_for(0.01)
    cluster.heal()

    waits = [finish(cluster, call) * ROUND_TRIP_SECONDS for call in (first, second)]

    assert all(0.05 <= seconds <= 0.11 for seconds in waits)
    assert not cluster.was_read_locally(first)
    assert not cluster.was_read_locally(second)


def test_a_round_ends_with_a_change_of_the_charter() -> None:
    cluster, master = cluster_with_value()
    follower = other_uids(cluster, master)[0]
    call, round_id = open_round(cluster, master)
    cluster.run_for(ROUND_TRIP_SECONDS)
    cluster.heal()
    change = (MULTIPAXOS, "RULES", "SET", "0", "sessions_max", "2000")
    finish(cluster, cluster.submit(master, change))

    deliver(cluster, master, follower, AskVouch(round_id=round_id))
    cluster.run_for(0.1)

    assert result_of(call) == "old"
    assert not cluster.was_read_locally(call)


# -- servers that differ ---------------------------------------------------------------------------


@pytest.mark.parametrize(
    "spec, is_local",
    [
        (ReplicaSpec(compose(STRATEGIES_WITH_MASTER), Settings(lease_reads=True)), True),
        (ReplicaSpec(compose(strategy_names(master=True, without=["reads"])), Settings()), False),
    ],
)
def test_a_master_that_uses_no_vouches_still_answers_the_reads_in_one(
    spec: ReplicaSpec, is_local: bool
) -> None:
    follower_spec = ReplicaSpec(compose(strategy_names(master=False)), Settings())
    cluster, master = cluster_with_value("AB", equipment={"A": spec, "B": follower_spec})
    since = cluster.time.now

    call = cluster.submit("B", GET)
    finish(cluster, call)

    assert (master, result_of(call), cluster.was_read_locally(call)) == ("A", "old", is_local)
    assert message_counts(cluster, since=since)["Vouch"] == 1


def test_only_a_master_counts_as_elected_and_only_until_it_restarts() -> None:
    spec = ReplicaSpec(compose(strategy_names(master=False)), Settings())
    cluster, master = cluster_with_value(equipment={"C": spec})
    assert [uid for uid in "ABC" if replica_of(cluster, uid).is_elected] == [master]

    cluster.crash(master)
    cluster.start(master)

    assert not replica_of(cluster, master).is_elected


def test_a_confirmed_result_is_not_sent_to_a_server_that_is_no_member() -> None:
    cluster, master = cluster_with_value()
    replica = replica_of(cluster, master)
    update = Update(request_id=RequestID("client", 1), command=GET, since=replica.instance)
    outcome = Chosen(link=replica.instance - 1, result="old")
    member = other_uids(cluster, master)[0]

    for origin in (member, "removed"):
        read = LocalRead(update=update, origin=origin, outcome=outcome, lease=replica.lease)
        replica.release_read(read)

    assert [envelope.receiver for envelope in replica.take_outbox().send] == [member]
