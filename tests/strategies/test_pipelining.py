"""Tests of pipelining, the strategy with which a master keeps several links in flight."""

from collections import Counter
from dataclasses import replace
from typing import Any

import pytest
from tests.chain.support import (
    CLUSTER_CONFIG,
    LINK_ELECTING_B,
    ManualReplica,
    link_with_updates,
    make_request_id,
    refusals,
    sent_messages,
    stored_state,
    write_update,
)
from tests.strategies.support import (
    STRATEGIES_WITH_MASTER,
    chosen_link_number,
    master_of,
    message_counts,
    other_uids,
    result_of,
    trace_events,
)

from composable_paxos import Accepted, AcceptorState, Nack, PeerID, Prepare, Promise, ProposalID
from multipaxos.chain.effects import Timer
from multipaxos.chain.links import Chosen, EarlyVote, Link, NewMaster, Nothing, Snapshot
from multipaxos.chain.messages import Envelope
from multipaxos.chain.settings import Settings
from multipaxos.composition import NON_TEXTBOOK_GROUP, compose, strategy_names
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.network import ROUGH, NetworkModel
from multipaxos.instruments.simulation.servers.calls import ClientCall
from multipaxos.instruments.simulation.servers.server import ReplicaSpec
from multipaxos.machines.charter import MULTIPAXOS
from multipaxos.machines.dictionary import Dictionary
from multipaxos.speed.pipelining import (
    PACING_TIMER,
    SLOW_LINKS_MAX,
    WINDOW_LINKS_MAX,
    AcceptEarly,
    AcceptedEarly,
    Probed,
)

ROUND_TRIP_SECONDS = 0.04

# -- an acceptor -----------------------------------------------------------------------------------

B1 = ProposalID(1, "B")
C2 = ProposalID(2, "C")
X = replace(link_with_updates(write_update("x", client="x")), tag="x")
Y = replace(link_with_updates(write_update("y", client="y")), tag="y")
LED_BY_B = Snapshot(master=LINK_ELECTING_B, charter=CLUSTER_CONFIG)
Y_AFTER_X = AcceptEarly(link=2, after="x", value=Y, members_since=0)
EARLY_VOTE = EarlyVote(link=2, after="x", proposal_id=B1, value=Y)


def follower(*strategies: str, early_votes: tuple[EarlyVote, ...] = ()) -> ManualReplica:
    """Return server A at link 1 under master B, whose lease it has waited out."""
    state = replace(stored_state(snapshot=LED_BY_B), early_votes=early_votes)
    # "sync" catches up lagging servers, and "resolution" drives Paxos rounds.
    server = ManualReplica(compose(("sync", "resolution", "lease", *strategies)), state=state)
    server.start()
    server.timeout(Timer.FOREIGN_LEASE)
    return server


def value_reported_in_promise(server: ManualReplica) -> object:
    """Return the accepted value that *server* reports to a competing proposer."""
    ((_, promise),) = sent_messages(server.receive(Prepare(proposal_id=C2), sender="C"), Promise)
    assert isinstance(promise, Promise)
    return promise.accepted_value


def test_an_early_vote_is_saved_before_it_is_sent_and_promises_nothing_yet() -> None:
    server = follower("pipelining", "group-commit")

    first = server.receive(Y_AFTER_X)
    again = server.receive(Y_AFTER_X)

    assert first.before_save is None
    assert first.save is not None
    assert (first.save.state.early_votes, first.save.state.acceptor) == (
        (EARLY_VOTE,),
        AcceptorState(),
    )
    assert sent_messages(first) == sent_messages(again) == [("B", AcceptedEarly(link=2, tag="y"))]
    assert again.save is None


@pytest.mark.parametrize(
    "decided, expected_value", [(X, Y), (Nothing(), None), (replace(X, tag="z"), None)]
)
def test_an_early_vote_takes_effect_only_if_its_condition_holds(
    decided: Any, expected_value: Any
) -> None:
    server = follower(early_votes=(EARLY_VOTE,))

    server.decide(decided, proposal_id=C2)

    assert value_reported_in_promise(server) == expected_value
    assert server.state.early_votes == ()


@pytest.mark.parametrize("tag, expected_value", [("x", Y), ("z", None)])
def test_a_snapshot_tells_whether_the_condition_holds(tag: str, expected_value: Any) -> None:
    server = follower(early_votes=(EARLY_VOTE,))

    server.catch_up(2, replace(LED_BY_B, tag=tag))
    server.timeout(Timer.FOREIGN_LEASE)

    assert value_reported_in_promise(server) == expected_value


def test_an_early_vote_that_took_effect_starts_the_takeover_timer() -> None:
    """The value may have been chosen, so the voter must finish the link if the master fails."""
    server = follower(early_votes=(EARLY_VOTE,))
    assert server.decide(X, proposal_id=B1).timers[Timer.TAKEOVER]

    assert sent_messages(server.timeout(Timer.TAKEOVER), Prepare)


def test_a_late_request_is_an_ordinary_accept_if_its_condition_holds() -> None:
    servers = [follower("pipelining") for _ in range(3)]
    links: tuple[Link, ...] = (X, Nothing(), X)
    for server, decided in zip(servers, links, strict=True):
        server.decide(decided, proposal_id=C2)
    value_reported_in_promise(servers[2])

    condition_true, condition_false, preempted = (
        server.receive(Y_AFTER_X, instance=1) for server in servers
    )

    assert ("B", Accepted(acceptor="A", proposal_id=B1, value=Y)) in sent_messages(condition_true)
    assert (sent_messages(condition_false), refusals(condition_false)) == (
        [],
        ["link 1 does not match the vote's condition"],
    )
    assert sent_messages(preempted) == [("B", Nack(acceptor="A", proposal_id=B1, promised_id=C2))]


@pytest.mark.parametrize("beyond, votes", [(0, 1), (1, 0)])
def test_a_server_votes_early_up_to_two_windows_ahead(beyond: int, votes: int) -> None:
    """The limit bounds the number of early votes on disk."""
    server = follower("pipelining")

    outbox = server.receive(replace(Y_AFTER_X, link=1 + 2 * WINDOW_LINKS_MAX + beyond))

    assert len(sent_messages(outbox, AcceptedEarly)) == votes


@pytest.mark.parametrize(
    "request_, sender",
    [
        (replace(Y_AFTER_X, link=0), "B"),
        (replace(Y_AFTER_X, link=1000), "B"),
        (replace(Y_AFTER_X, members_since=5), "B"),  # The membership dates from another link.
        (Y_AFTER_X, "C"),
    ],
    ids=["closed", "far ahead", "other members", "not the master"],
)
def test_ineligible_early_requests_get_no_vote(request_: AcceptEarly, sender: PeerID) -> None:
    server = follower("pipelining")

    outbox = server.receive(request_, sender=sender, instance=2)

    assert len(refusals(outbox)) == 1
    assert (sent_messages(outbox, AcceptedEarly), server.state.early_votes) == ([], ())


@pytest.mark.parametrize("wrong", [{"after": ""}, {"after": "a b"}, {"value": Nothing()}])
def test_an_early_request_without_tags_is_malformed(wrong: dict[str, Any]) -> None:
    """An empty condition would hold after any link that has no tag."""
    with pytest.raises(ValueError, match="need a tag each"):
        replace(Y_AFTER_X, **wrong)


def test_an_answer_to_a_probe_opens_no_window_at_a_follower() -> None:
    """The reply may date from this server's earlier term as master."""
    server = follower("pipelining")

    server.receive(Probed(sent_at=-1.0))

    assert not vars(server.replica)["has_open_window"]


# -- a cluster -------------------------------------------------------------------------------------


def wan_cluster(
    round_trip: float = ROUND_TRIP_SECONDS, servers: str = "ABC", **arguments: Any
) -> tuple[SimulatedCluster, PeerID]:
    """Return a cluster with a *round_trip* in seconds, and its master A, which has sent probes."""
    delay = round_trip / 2
    arguments.setdefault("strategies", STRATEGIES_WITH_MASTER)
    arguments.setdefault("weather", NetworkModel(delay_seconds_min=delay, delay_seconds_max=delay))
    cluster = SimulatedCluster(
        tuple(servers),
        founded=True,
        machine=Dictionary(),
        settings=Settings(election_seconds_max=1000),
        **arguments,
    )
    cluster.start()
    cluster.run_for(1)
    cluster.hurry("A", Timer.ELECTION)
    cluster.run_for(2)
    return cluster, master_of(cluster)


def submit_increments(
    cluster: SimulatedCluster, uid: PeerID, count: int, *, interval_seconds: float = 0.007
) -> list[ClientCall]:
    """Have *count* clients increment one key at *uid*, one after the other."""
    calls = []
    for _ in range(count):
        calls.append(cluster.submit(uid, ("INCR", "n")))
        cluster.run_for(interval_seconds)
    return calls


def max_latency(calls: list[ClientCall]) -> float:
    return max((call.returned_at or 1e9) - call.called_at for call in calls)


@pytest.mark.slow
@pytest.mark.no_coverage
@pytest.mark.parametrize("round_trip", [0.004, 0.04, 0.2])
def test_every_write_takes_about_one_round_trip(round_trip: float) -> None:
    cluster, master = wan_cluster(round_trip)

    calls = submit_increments(cluster, master, 80)
    cluster.run_for(1)

    assert max_latency(calls) < 1.07 * round_trip + 0.001
    assert [result_of(call) for call in calls] == list(range(1, 81))
    assert not trace_events(cluster, "lease ended")


def test_the_window_stays_closed_between_close_servers() -> None:
    """With short round trips, larger batches gain more than pipelining does."""
    cluster, master = wan_cluster(0.0004)

    submit_increments(cluster, master, 20, interval_seconds=0.0001)
    cluster.run_for(0.1)

    assert not cluster.unanswered
    assert "AcceptEarly" not in message_counts(cluster)


@pytest.mark.no_coverage
@pytest.mark.parametrize("delay, opens", [(0.002, False), (0.02, True)])
def test_a_longer_route_opens_the_window_but_busy_servers_do_not(
    delay: float, *, opens: bool
) -> None:
    """Under sustained load, even a probe on loopback takes over a millisecond."""
    cluster, master = wan_cluster(0.0004)
    cluster.network.weather = NetworkModel(delay_seconds_min=delay, delay_seconds_max=delay)
    cluster.run_for(10)

    submit_increments(cluster, master, 10, interval_seconds=0.002)

    assert ("AcceptEarly" in message_counts(cluster)) == opens


def test_a_slow_first_probe_is_repeated_at_once() -> None:
    """Even on loopback the first probe is slow, because the peer is still applying the election."""
    cluster, master = wan_cluster(0.0004)
    driver = cluster.servers[master].driver
    assert driver is not None
    replica = vars(driver.replica)
    replica["_round_trips"].clear()
    header: dict[str, Any] = {"cluster": "", "chain_id": driver.replica.chain_id, "sender": "B"}
    late = Probed(sent_at=driver.clock.seconds() - 0.002)

    driver.receive(Envelope(**header, receiver=master, instance=0, message=late))
    was_open = replica["has_open_window"]
    cluster.run_for(0.0005)

    assert (was_open, replica["has_open_window"]) == (True, False)


@pytest.mark.parametrize(
    "slow_links, is_paced", [(SLOW_LINKS_MAX - 1, True), (SLOW_LINKS_MAX, False)]
)
def test_only_several_slow_links_in_a_row_end_the_pacing(slow_links: int, is_paced: bool) -> None:
    cluster, master = wan_cluster()
    replica: Any = cluster.servers[master].replica
    for seconds in (0.0, *[3 * ROUND_TRIP_SECONDS] * slow_links):
        tag = replica.draw_tag()  # Generates a tag, as for a new proposal.
        replica.now += seconds
        replica.tag_decided(tag)
    replica.outbox.timers.clear()

    replica.draw_tag()

    assert (PACING_TIMER in replica.outbox.timers) is is_paced


def test_a_window_is_closed_until_a_round_trip_was_measured() -> None:
    for strategy in ("pipelining", "batching"):
        assert vars(follower(strategy).replica)["has_open_window"] is False


@pytest.mark.no_coverage
def test_updates_are_batched_while_links_take_much_longer_than_a_round_trip() -> None:
    cluster, master = wan_cluster()
    usual_network = cluster.network.weather
    cluster.network.weather = replace(usual_network, delay_seconds_min=0.05, delay_seconds_max=0.05)
    submit_increments(cluster, master, 40)

    batched = submit_increments(cluster, master, 30)
    cluster.network.weather = usual_network
    submit_increments(cluster, master, 30)
    quick = submit_increments(cluster, master, 30)
    cluster.run_for(1)

    assert len(set(map(chosen_link_number, batched))) <= 4
    assert max_latency(quick) < 1.1 * ROUND_TRIP_SECONDS


def test_an_accept_does_not_overtake_the_decisions_of_the_links_before_it() -> None:
    """Followers would refuse it, and the master would wait a second before it asked again."""
    cluster, master = wan_cluster()
    cluster.run_for(0.1)
    cluster.partition([master], other_uids(cluster, master))
    submit_increments(cluster, master, 1)
    cluster.heal()
    submit_increments(cluster, master, 2, interval_seconds=ROUND_TRIP_SECONDS)
    behind_window = cluster.submit(master, (MULTIPAXOS, "MEMBERS", "REMOVE", "0", "C"))

    cluster.hurry(master, Timer.RETRANSMIT)  # Its answer decides three links at once.
    cluster.run_for(2.1 * ROUND_TRIP_SECONDS)

    assert behind_window.returned_at is not None
    assert not [
        event for event in trace_events(cluster, "refused") if event.fields["reason"] == "ahead"
    ]


def test_a_chain_of_an_older_version_sees_no_new_message() -> None:
    """An ``inherited`` chain comes from an older release, which some servers may still run."""
    strategies = strategy_names(master=True, without=("upgrade",))
    cluster = SimulatedCluster(strategies=strategies, founded=True, inherited=True)
    cluster.start()
    cluster.run_for(2)

    for text in "xyz":
        cluster.submit(master_of(cluster), ("SET", text))
    cluster.run_for(1)

    assert not cluster.unanswered
    assert not message_counts(cluster).keys() & {"Probe", "AcceptEarly"}


@pytest.mark.no_coverage
def test_a_follower_reads_and_writes_in_one_round_trip() -> None:
    """A read waits only for the links in flight that touch its key."""
    cluster, master = wan_cluster()
    submit_increments(cluster, master, 10)

    master_read = cluster.submit(master, ("GET", "k"))
    follower_read = cluster.submit("B", ("GET", "k"))
    conflicting_read = cluster.submit(master, ("GET", "n"))
    written = cluster.submit("B", ("SET", "j", "v"))
    submit_increments(cluster, master, 20)

    assert max_latency([master_read]) == pytest.approx(ROUND_TRIP_SECONDS)
    assert max_latency([follower_read]) == pytest.approx(ROUND_TRIP_SECONDS)
    assert max_latency([written]) < 1.1 * ROUND_TRIP_SECONDS
    assert max_latency([conflicting_read]) < 2 * ROUND_TRIP_SECONDS
    assert result_of(conflicting_read) == "10"


@pytest.mark.parametrize("key, is_immediate", [("ending", False), ("later", False), ("k", True)])
def test_a_read_waits_for_a_link_in_flight_whose_time_passes_an_expiry(
    key: str, is_immediate: bool
) -> None:
    """A follower may have seen the link's timestamp, and so have expired the key already."""
    cluster, master = wan_cluster()
    cluster.submit(master, ("SET", "later", "v", "PX", "9000"))
    cluster.submit(master, ("SET", "ending", "v", "PX", "100"))
    cluster.run_for(0.104)
    cluster.submit(master, ("INCR", "n"))
    cluster.run_for(0.0001)
    replica = cluster.servers[master].replica
    in_flight = replica.instance + len(replica.links_in_flight()) - 1

    read = cluster.submit(master, ("PTTL", key))
    cluster.run_for(2 * ROUND_TRIP_SECONDS)

    assert isinstance(read.outcome, Chosen)
    assert (read.outcome.link < in_flight) == is_immediate
    assert (result_of(read) == -2) == (key != "later")


def test_a_read_waits_for_the_time_of_all_links_if_one_of_them_may_set_an_expiry() -> None:
    """The first link sets the key's TTL, and the second link's timestamp expires the key."""
    cluster, master = wan_cluster()
    cluster.submit(master, ("SET", "brief", "v", "PX", "5"))
    cluster.run_for(0.01)
    cluster.submit(master, ("INCR", "n"))
    cluster.run_for(0.001)

    read = cluster.submit(master, ("GET", "brief"))
    cluster.run_for(2 * ROUND_TRIP_SECONDS)

    assert result_of(read) is None


def test_the_masters_time_never_goes_back_while_links_are_in_flight() -> None:
    cluster, master = wan_cluster()
    replica = cluster.servers[master].replica
    times = []

    for _ in range(20):
        cluster.submit(master, ("INCR", "n"))
        cluster.run_for(ROUND_TRIP_SECONDS / 4)
        times.append(replica.time_to_read_at())

    assert len(replica.links_in_flight()) > 1
    assert times == sorted(times)
    assert times[-1] - times[0] > 4 * ROUND_TRIP_SECONDS * 10**6


@pytest.mark.no_coverage
def test_a_sort_waits_for_the_keys_that_it_does_not_name() -> None:
    """A follower may already have acknowledged a write to one of them."""
    cluster, master = wan_cluster()
    cluster.submit(master, ("RPUSH", "names", "n"))
    cluster.run_for(1)
    submit_increments(cluster, master, 10)

    read = cluster.submit(master, ("SORT_RO", "names", "ALPHA", "GET", "*"))
    submit_increments(cluster, master, 20)

    assert result_of(read) == ("10",)


@pytest.mark.slow
@pytest.mark.no_coverage
@pytest.mark.parametrize(
    "strategies",
    [strategy_names(master=True, without=(name,)) for name in ("pipelining", NON_TEXTBOOK_GROUP)],
    ids=["fast", "plain"],
)
def test_a_server_without_the_strategy_stays_a_full_member(strategies: tuple[str, ...]) -> None:
    replica_specs = {"C": ReplicaSpec(compose(strategies), Settings(election_seconds_max=1000))}
    cluster, master = wan_cluster(equipment=replica_specs)
    quick = submit_increments(cluster, master, 30)
    cluster.run_for(0.1)

    cluster.crash("B")
    submit_increments(cluster, master, 30, interval_seconds=0.1)
    cluster.run_for(2)
    began = cluster.time.now
    last = submit_increments(cluster, master, 10)
    cluster.run_for(1)

    assert max_latency(quick) < 1.1 * ROUND_TRIP_SECONDS
    assert result_of(last[-1]) == 70
    assert "AcceptEarly" not in message_counts(cluster, since=began)


def test_a_read_is_made_again_if_its_event_also_renews_the_lease() -> None:
    """The old lease's timer is no longer valid, and may already be timing the next renewal."""
    # Without heartbeats, each renewal takes a link.
    cluster, master = wan_cluster(strategies=strategy_names(master=True, without=["heartbeats"]))
    cluster.run_for(0.1)
    cluster.partition([master], other_uids(cluster, master))
    cluster.hurry(master, Timer.RENEWAL)
    cluster.run_for(0.001)
    replica = cluster.servers[master].replica
    old = replica.lease
    vote = Accepted(acceptor="B", proposal_id=ProposalID(1, master), value=replica.paxos.wish)
    header: dict[str, Any] = {"cluster": "", "sender": "B", "receiver": master}

    replica.propose_update(make_request_id(), ("GET", "k"))
    replica.receive(
        Envelope(**header, chain_id=replica.chain_id, instance=replica.instance, message=vote)
    )

    assert replica.lease is not old
    assert [read.lease for read in replica.take_outbox().reads] == [replica.lease]


@pytest.mark.no_coverage
def test_votes_that_overtake_each_other_count_when_their_link_is_reached() -> None:
    cluster, master = wan_cluster(
        weather=replace(ROUGH, loss=0.0, detour_seconds_max=ROUND_TRIP_SECONDS)
    )

    calls = submit_increments(cluster, master, 60, interval_seconds=0.001)
    cluster.run_for(2)

    assert [result_of(call) for call in calls] == list(range(1, 61))


def test_a_window_without_probes_is_always_open() -> None:
    """The model checker runs pipelining in this mode."""
    always_pipelining = type("Always", (compose(STRATEGIES_WITH_MASTER),), {"sends_probes": False})
    cluster, master = wan_cluster(replica_class=always_pipelining)

    calls = submit_increments(cluster, master, 5, interval_seconds=0)
    cluster.run_for(1.01 * ROUND_TRIP_SECONDS)

    assert len(set(map(chosen_link_number, calls))) == 5


def test_a_window_that_was_lost_is_sent_again_as_a_whole() -> None:
    cluster, master = wan_cluster()
    cluster.partition([master], other_uids(cluster, master))
    calls = submit_increments(cluster, master, 5)
    cluster.heal()

    cluster.hurry(master, Timer.RETRANSMIT)
    cluster.run_for(1.1 * ROUND_TRIP_SECONDS)

    assert [result_of(call) for call in calls] == [1, 2, 3, 4, 5]


def test_an_early_request_is_repeated_only_to_those_that_have_not_voted() -> None:
    cluster, master = wan_cluster(servers="ABCDE")
    cluster.run_for(0.1)
    calls = submit_increments(cluster, master, 1, interval_seconds=0.6 * ROUND_TRIP_SECONDS)
    cluster.set_blocked((master, uid) for uid in "CDE")
    calls += submit_increments(cluster, master, 2)
    cluster.run_for(2 * ROUND_TRIP_SECONDS)
    cluster.heal()
    began = cluster.time.now

    cluster.hurry(master, Timer.RETRANSMIT)
    cluster.run_for(1.1 * ROUND_TRIP_SECONDS)

    assert [result_of(call) for call in calls] == [1, 2, 3]
    assert message_counts(cluster, since=began)["AcceptEarly"] == 3


@pytest.mark.parametrize("size", [1, 300_000])
def test_a_master_that_is_cut_off_stops_filling_its_window(size: int) -> None:
    cluster, master = wan_cluster(traced=False)
    cluster.partition([master], other_uids(cluster, master))

    for number in range(50):
        cluster.submit(master, ("SET", str(number), "v" * size))
        cluster.run_for(0.003)

    links = cluster.servers[master].replica.links_in_flight()
    if size == 1:
        assert len(links) == 32
    else:
        assert len(links) <= 8


@pytest.mark.no_coverage
@pytest.mark.parametrize("round_trip, grows", [(0.04, True), (0.2, False)])
def test_links_outgrow_a_datagram_only_if_tcp_gets_up_to_speed_in_time(
    round_trip: float, *, grows: bool
) -> None:
    """A lease renewal queues behind large links, so the lease could expire."""
    cluster, master = wan_cluster(round_trip, traced=False)

    calls = [cluster.submit(master, ("SET", str(number), "v" * 4096)) for number in range(100)]
    cluster.run_for(1.5 * round_trip)

    assert (max(Counter(map(chosen_link_number, calls)).values()) > 15) == grows


def test_writes_that_a_dead_master_acknowledged_survive_in_early_votes() -> None:
    cluster, master = wan_cluster()
    calls = submit_increments(cluster, master, 3, interval_seconds=0.003)
    cluster.run_for(ROUND_TRIP_SECONDS - 0.002)
    assert [result_of(call) for call in calls] == [1, 2, 3]

    for uid in "ABC":
        cluster.crash(uid)
    cluster.run_for(1)
    cluster.start("B", "C")
    read = cluster.submit("B", ("GET", "n"))
    cluster.run_for(5)

    assert result_of(read) == "3"


@pytest.mark.no_coverage
@pytest.mark.parametrize("servers", ["ABC", "ABCDE"])
def test_the_survivors_learn_a_whole_window_from_each_other(servers: str) -> None:
    """A round for each link would add seconds to a failover between distant servers."""
    cluster, master = wan_cluster(servers=servers)
    submit_increments(cluster, master, 30, interval_seconds=0.002)
    cluster.crash(master)
    began = cluster.time.now

    cluster.run_for(1 + 2 * ROUND_TRIP_SECONDS)

    assert "Prepare" not in message_counts(cluster, since=began)
    for uid in other_uids(cluster, master):
        assert cluster.servers[uid].replica.snapshot.value["n"] >= "29"
        assert not cluster.servers[uid].replica.early_votes


def test_a_peers_early_vote_counts_only_for_the_same_tag_and_a_true_condition() -> None:
    """A request with a false condition may use the same proposal number for another value."""
    link_numbers = []
    for tag, decided in (("y", X), ("z", X), ("y", replace(X, tag="w"))):
        server = follower("pipelining", early_votes=(EARLY_VOTE,))
        server.receive(AcceptedEarly(link=2, tag=tag), sender="C")
        server.decide(decided, proposal_id=B1)
        server.receive(AcceptedEarly(link=2, tag=tag), sender="C")
        link_numbers.append(server.replica.instance)

    assert link_numbers == [3, 2, 2]


def test_a_recovery_keeps_the_early_votes() -> None:
    cluster, master = wan_cluster(servers="AB")
    calls = submit_increments(cluster, master, 3, interval_seconds=0.003)
    cluster.run_for(ROUND_TRIP_SECONDS - 0.002)
    assert [result_of(call) for call in calls] == [1, 2, 3]
    cluster.partition(["A"], ["B"])
    cluster.crash("A")

    cluster.recover("B")
    read = cluster.submit("B", ("GET", "n"))
    cluster.run_for(5)

    assert result_of(read) == "3"


def test_a_recovery_drops_early_votes_behind_a_gap() -> None:
    server = follower("recovery", early_votes=(EARLY_VOTE,))

    server.replica.go_on_alone()
    server.replica.take_outbox()

    assert (server.state.snapshot.value, server.state.early_votes) == (None, ())


@pytest.mark.no_coverage
def test_a_master_hands_over_once_its_window_is_empty() -> None:
    cluster, master = wan_cluster()
    calls = submit_increments(cluster, master, 10)

    driver = cluster.servers[master].driver
    assert driver is not None
    driver.run(driver.replica.hand_over, "B")
    calls += submit_increments(cluster, master, 30)
    cluster.run_for(0.5)

    assert master_of(cluster) == "B"
    assert sorted(map(str, map(result_of, calls))) == sorted(map(str, range(1, 41)))


def test_nothing_is_in_flight_beside_a_change_of_members() -> None:
    """The change waits for the window to drain, and later writes wait for the change."""
    cluster, master = wan_cluster()
    before = submit_increments(cluster, master, 5)

    change = cluster.submit(master, (MULTIPAXOS, "MEMBERS", "REMOVE", "0", "C"))
    cluster.run_for(ROUND_TRIP_SECONDS)
    after = submit_increments(cluster, master, 5)
    cluster.run_for(1)

    assert (
        chosen_link_number(before[-1]) < chosen_link_number(change) < chosen_link_number(after[0])
    )
    assert max_latency(after[:1]) > 1.5 * ROUND_TRIP_SECONDS
    assert cluster.servers[master].replica.voters == ("A", "B")


def test_a_master_that_receives_nothing_proposes_only_one_renewal() -> None:
    """The followers would choose a whole window of renewals, and wait out a lease for each."""
    cluster, master = wan_cluster()
    lease_seconds = cluster.settings.lease_seconds
    submit_increments(cluster, master, 3)

    for uid in "BC":
        cluster.network.wires.block(uid, master)
    submit_increments(cluster, master, 12, interval_seconds=lease_seconds / 2)

    in_flight = cluster.servers[master].replica.links_in_flight()
    assert [type(link) for link in in_flight].count(NewMaster) == 1
