"""Heartbeats: a master renews its lease without a link, so a cluster at rest writes nothing."""

from dataclasses import replace

import pytest
from tests.chain.support import CHARTER, MASTER_B, Hand, refusals, request, sent, stored
from tests.strategies.support import (
    MASTER,
    instances,
    kind_of,
    master_of,
    messages,
    others,
    result_of,
    running_with_master,
    traced,
)

from composable_paxos import LOWEST, Accept, Accepted, Prepare, Promise, ProposalID
from multipaxos.chain.effects import Outbox, Timer
from multipaxos.chain.links import NewMaster, Nothing, Snapshot
from multipaxos.chain.messages import RELEASE, CatchUp, Envelope, Forward, IAmAt, Sync, WhereAreYou
from multipaxos.composition import SHORTCUTS, compose, strategy_names
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.network import NetworkModel, SimulatedNetwork
from multipaxos.instruments.simulation.servers.server import Equipment
from multipaxos.machines.charter import Charter, name_command
from multipaxos.speed.heartbeats import LeaseRenewed, RenewLease

SERVER = compose(("heartbeats", "reads", "master", "forwarding", "lease", "sync", "resolution"))
OFFER = LeaseRenewed(bid="", count=0)
C2 = ProposalID(2, "C")

# -- a follower ------------------------------------------------------------------------------------

REQUEST = RenewLease(bid=MASTER_B.bid, count=1, members_since=0)
GRANT = LeaseRenewed(bid=MASTER_B.bid, count=1)
REFUSAL = replace(GRANT, is_granted=False)
QUESTION = WhereAreYou(birth="birth-of-B", release=RELEASE)


def restarted() -> Hand:
    """Return server A at link 5, just started under master B."""
    snapshot = Snapshot(master=MASTER_B, charter=CHARTER)
    hand = Hand(SERVER, state=stored(instance=5, snapshot=snapshot))
    hand.start()
    return hand


def follower(*, birth: str | None = None) -> Hand:
    """Return server A at link 5, which has just learned the bid of master B."""
    snapshot = Snapshot(master=replace(MASTER_B, bid="earlier"), charter=CHARTER)
    hand = Hand(SERVER, state=stored(instance=4, snapshot=snapshot, birth=birth))
    hand.start()
    hand.decide(MASTER_B)
    return hand


def promised() -> Hand:
    """Return a follower that has promised its master a higher number."""
    hand = follower()
    hand.receive(Prepare(proposal_id=ProposalID(2, "B")))
    return hand


def moved_on(hand: Hand) -> Hand:
    """Return *hand* after one more link."""
    hand.decide(Nothing())
    return hand


@pytest.mark.parametrize("hand, instance", [(moved_on(follower()), 5), (moved_on(promised()), 6)])
def test_a_grant_needs_only_no_promise_from_the_masters_link_on(hand: Hand, instance: int) -> None:
    """A follower that counts the master's votes is beyond that link most of the time."""
    assert sent(hand.receive(REQUEST, instance=instance)) == [("B", GRANT)]


def test_a_grant_starts_the_wait_again_and_saves_nothing() -> None:
    """The length is that in the master's link."""
    outbox = follower().receive(REQUEST)

    assert sent(outbox) == [("B", GRANT)]
    assert outbox.timers == {Timer.FOREIGN_LEASE: MASTER_B.lease_seconds}
    assert outbox.save is None


@pytest.mark.parametrize(
    "hand, request_, instance",
    [
        pytest.param(promised(), REQUEST, 5, id="promised"),
        pytest.param(restarted(), REQUEST, 5, id="may have granted it before a restart"),
        pytest.param(follower(birth="another life"), REQUEST, 5, id="no member"),
        pytest.param(follower(), replace(REQUEST, members_since=3), 5, id="other members"),
        pytest.param(follower(), replace(REQUEST, bid="another"), 5, id="another bid"),
        pytest.param(moved_on(promised()), REQUEST, 5, id="promised, and beyond the master"),
    ],
)
def test_a_renewal_is_refused(hand: Hand, request_: RenewLease, instance: int) -> None:
    """The server's wait goes on as it was."""
    outbox = hand.receive(request_, instance=instance)

    assert sent(outbox) == [("B", replace(REFUSAL, bid=request_.bid))]
    assert outbox.timers == {}


def test_a_request_that_was_granted_is_ignored_when_it_comes_again() -> None:
    """So is an earlier one. Neither shows that the master still lives."""
    hand = follower()
    hand.receive(replace(REQUEST, count=2))

    assert hand.receive(replace(REQUEST, count=2)) == hand.receive(REQUEST) == Outbox()
    assert sent(hand.receive(replace(REQUEST, count=3))) == [("B", replace(GRANT, count=3))]


def test_a_lease_that_was_waited_out_takes_a_link_again() -> None:
    """The server neither grants nor offers to."""
    hand = follower()
    hand.timeout(Timer.FOREIGN_LEASE)

    assert sent(hand.receive(REQUEST)) == [("B", REFUSAL)]
    assert sent(hand.receive(QUESTION), LeaseRenewed) == []


def test_a_follower_that_is_behind_grants_and_catches_up() -> None:
    """No link follows that would show it the gap."""
    assert sent(follower().receive(REQUEST, instance=7)) == [
        ("B", GRANT),
        ("B", Sync(votes_from=0)),
    ]


def test_only_a_master_that_understands_it_gets_an_offer() -> None:
    """Release 0.3.0 would report it as malformed."""
    hand = follower()

    assert sent(hand.receive(QUESTION), LeaseRenewed) == [("B", OFFER)]
    assert sent(hand.receive(replace(QUESTION, release=3)), LeaseRenewed) == []
    assert sent(hand.receive(QUESTION, sender="C"), LeaseRenewed) == []


def test_a_rival_brings_a_link_and_is_told_of_it() -> None:
    """It may be cut off from the master alone. Only a master that has asked understands this."""
    hand, unasked = follower(), follower()
    hand.receive(REQUEST)
    rival = Prepare(proposal_id=C2)

    assert sent(hand.receive(rival, sender="C")) == [("B", replace(REFUSAL, count=0))]
    assert sent(unasked.receive(rival, sender="C")) == []
    assert [uid for uid, _ in sent(hand.decide(replace(MASTER_B, bid="next")), CatchUp)] == ["C"]


def test_a_rival_brings_a_link_after_a_catch_up_too() -> None:
    """The snapshot has a copy of the bid that was renewed."""
    hand = follower()
    hand.receive(REQUEST)
    hand.catch_up(9, replace(hand.value.snapshot, master=replace(MASTER_B)))

    outbox = hand.receive(Prepare(proposal_id=C2), sender="C")

    assert sent(outbox, LeaseRenewed) == [("B", replace(REFUSAL, count=0))]


def test_a_lost_forward_is_repeated_with_the_next_renewal() -> None:
    """That is sooner than its timer."""
    hand = follower()
    forward = sent(hand.write("x"), Forward)

    assert sent(hand.receive(REQUEST), Forward) == forward != []


# -- a master --------------------------------------------------------------------------------------


def master(*, offers: str = "BC", charter: Charter | None = CHARTER) -> Hand:
    """Return server A, just elected, to which the servers in *offers* have offered grants."""
    hand = Hand(SERVER, state=stored(snapshot=Snapshot(charter=charter)))
    hand.start()
    hand.timeout(Timer.ELECTION)
    number = hand.value.paxos.proposal_id
    hand.receive(Promise(acceptor="B", proposal_id=number, accepted_id=LOWEST, accepted_value=None))
    won(hand)
    for uid in offers:
        hand.receive(OFFER, sender=uid)
    return hand


def won(hand: Hand) -> Outbox:
    """Let B accept the link in flight."""
    paxos = hand.value.paxos
    return hand.receive(Accepted(acceptor="B", proposal_id=paxos.proposal_id, value=paxos.wish))


def asked(hand: Hand) -> LeaseRenewed:
    """Let a renewal be due, and return the grant that the master then asks for."""
    ((_, request_), *_) = sent(hand.timeout(Timer.RENEWAL), RenewLease)
    assert isinstance(request_, RenewLease)
    return LeaseRenewed(bid=request_.bid, count=request_.count)


def bids(outbox: Outbox) -> bool:
    """Tell whether *outbox* proposes a link that renews the lease."""
    accepts = [message for _, message in sent(outbox) if isinstance(message, Accept)]
    return any(isinstance(accept.value, NewMaster) for accept in accepts)


def test_the_next_lease_counts_from_the_request_and_begins_with_a_quorum() -> None:
    """A late grant changes nothing, and neither event saves."""
    hand = master()
    asking = hand.timeout(Timer.RENEWAL)
    ((_, request_), _) = sent(asking)
    assert isinstance(request_, RenewLease)
    assert asking.timers[Timer.LEASE_RIGHT] == hand.settings.held_lease_seconds
    before, grant = hand.value.lease, LeaseRenewed(bid=request_.bid, count=1)

    granted, late = hand.receive(grant), hand.receive(grant, sender="C")

    assert (before, hand.value.lease) == (Timer.LEASE_LEFT, Timer.LEASE_RIGHT)
    assert (granted.timers, late.timers) == ({Timer.LEASE_LEFT: None}, {})
    assert asking.save is granted.save is None


def test_a_grant_counts_only_for_its_own_request() -> None:
    """One from before, or for another bid, says nothing of the next lease."""
    hand = master()
    first = asked(hand)
    hand.receive(first)
    second = asked(hand)

    hand.receive(first)
    hand.receive(replace(second, bid="another"))

    assert hand.value.lease is Timer.LEASE_RIGHT


@pytest.mark.parametrize("timer", [Timer.LEASE_LEFT, Timer.LEASE_RIGHT, Timer.RENEWAL])
def test_a_grant_comes_too_late(timer: Timer) -> None:
    """The old lease or the next one is over, or a bid has taken the request's place."""
    hand = master()
    grant = asked(hand)
    hand.timeout(timer)

    hand.receive(grant)

    assert hand.value.lease is not Timer.LEASE_RIGHT


def test_a_refusal_brings_a_link_at_once() -> None:
    """Afterwards the master asks anew who would grant."""
    hand = master()

    assert bids(hand.receive(replace(asked(hand), is_granted=False)))
    assert [uid for uid, _ in sent(won(hand), WhereAreYou)] == ["B", "C"]


def test_a_silent_peer_is_asked_where_it_is_and_gets_links_if_it_offers_nothing() -> None:
    """It may be plain, or of an older release."""
    hand = master(offers="B")
    outbox = hand.timeout(Timer.RENEWAL)
    assert [(uid, type(said)) for uid, said in sent(outbox)] == [
        ("B", RenewLease),
        ("C", WhereAreYou),
    ]
    assert hand.value.snapshot.master is not None
    hand.receive(LeaseRenewed(bid=hand.value.snapshot.master.bid, count=1))
    place = IAmAt(
        asked_in="", birth="", newborn=False, may_have_voted_on=2, founders=(), founding=None
    )

    hand.receive(place, sender="C")

    assert bids(hand.timeout(Timer.RENEWAL))


def test_links_renew_without_a_willing_quorum_or_named_members() -> None:
    """In a chain of the first release, a new life could be mistaken for the one that granted."""
    assert bids(master(offers="").timeout(Timer.RENEWAL))
    assert bids(master(charter=None).timeout(Timer.RENEWAL))


def test_a_master_refuses_rivals_while_it_counts_itself() -> None:
    """One that has promised a rival asks for no grants."""
    hand, yielding = master(), master()
    hand.receive(asked(hand))
    rival = Prepare(proposal_id=C2)

    refusing = hand.receive(rival, sender="C")

    assert (refusals(refusing), bids(refusing)) == (["its own lease still runs"], True)
    hand.timeout(Timer.LEASE_RIGHT)
    assert sent(hand.receive(rival, sender="C"), Promise)
    assert sent(yielding.receive(rival, sender="C"), Promise)
    assert sent(yielding.timeout(Timer.RENEWAL), RenewLease) == []


def test_a_change_of_members_ends_such_a_lease_and_a_bid_follows() -> None:
    """The lease of a link goes on, and is not renewed without one meanwhile."""
    hand, linked = master(), master()
    hand.receive(asked(hand))

    for each in (hand, linked):
        each.submit(request(), name_command("C", "new-life", "birth-of-C"))

    assert (hand.value.lease, linked.value.lease) == (None, Timer.LEASE_LEFT)
    assert bids(won(hand))
    assert sent(linked.timeout(Timer.RENEWAL), RenewLease) == []


def test_a_link_in_flight_holds_up_no_renewal_unless_it_is_stuck() -> None:
    """A master that cannot get its link decided loses its lease, so that another may try."""
    hand = master()
    hand.write("x")

    hand.receive(asked(hand))

    assert hand.value.lease is Timer.LEASE_RIGHT
    assert sent(hand.timeout(Timer.RENEWAL), RenewLease) == []


def test_a_read_in_the_event_of_a_renewal_is_checked_by_the_new_lease() -> None:
    """The timer of the old one is cancelled before the driver looks at it."""
    hand = master()
    grant = asked(hand)
    hand.value.propose_update(request(), ("GET",))

    assert [read.lease for read in hand.receive(grant).reads] == [Timer.LEASE_RIGHT]


# -- a cluster -------------------------------------------------------------------------------------


@pytest.mark.uncounted
@pytest.mark.parametrize("servers, down", [("A", 0), ("ABC", 0), ("ABC", 1), ("ABCDE", 2)])
def test_a_cluster_at_rest_writes_nothing(servers: str, down: int) -> None:
    """The master keeps its lease, and reads alone, also while a minority is down."""
    cluster, uid = running_with_master(servers=servers)
    for other in others(cluster, uid)[:down]:
        cluster.crash(other)
    cluster.run_for(2)
    since = cluster.time.now

    cluster.run_for(20)
    read = cluster.submit(uid, ("GET",))

    assert result_of(read) is None
    assert traced(cluster, "saved", since=since) == traced(cluster, "lease ended") == []


@pytest.mark.uncounted
@pytest.mark.parametrize("is_restarted", [False, True])
@pytest.mark.parametrize("seconds_apart", [0.0, 0.3])
def test_a_recording_of_a_dead_master_holds_up_no_election(
    monkeypatch: pytest.MonkeyPatch, seconds_apart: float, is_restarted: bool
) -> None:
    """All that it ever sent comes again: at once and repeatedly, or slowly and in order."""
    recorded: list[Envelope] = []
    send = SimulatedNetwork.send

    def record(network: SimulatedNetwork[Envelope], envelope: Envelope) -> None:
        recorded.append(envelope)
        send(network, envelope)

    monkeypatch.setattr(SimulatedNetwork, "send", record)
    cluster, uid = running_with_master()
    cluster.submit(uid, ("SET", "x"))
    cluster.run_for(10)
    cluster.crash(uid)
    for other in others(cluster, uid) if is_restarted else ():
        cluster.crash(other)
        cluster.start(other)
    of_the_dead = [envelope for envelope in recorded if envelope.sender == uid]

    write = cluster.submit(others(cluster, uid)[0], ("SET", "y"))
    for round_ in range(1 if seconds_apart else 10):
        for kind, receiver in {(type(e.message), e.receiver): None for e in of_the_dead}:
            alike = (e for e in of_the_dead if (type(e.message), e.receiver) == (kind, receiver))
            for number, envelope in enumerate(alike):
                cluster.network.carry(envelope, delay_seconds=round_ / 2 + number * seconds_apart)
    cluster.run_for(3)

    assert result_of(write) is True


@pytest.mark.slow
@pytest.mark.uncounted
def test_under_load_no_link_renews_the_lease() -> None:
    """So no write waits behind one, and the master stays on the fast path."""
    cluster, uid = running_with_master()
    bid = cluster.servers[uid].replica.snapshot.master

    for number in range(300):
        cluster.submit(uid, ("SET", str(number)))
        cluster.run_for(0.01)

    assert (master_of(cluster), cluster.servers[uid].replica.snapshot.master) == (uid, bid)


def test_a_change_of_rules_behind_a_write_costs_one_bid_and_no_election() -> None:
    """The others still respect the lease that the master has given up."""
    cluster, uid = running_with_master()
    cluster.run_for(2)
    since, before = cluster.time.now, max(instances(cluster))

    cluster.submit(uid, ("SET", "x"))
    cluster.submit(uid, ("MULTIPAXOS", "RULES", "SET", "0", "sessions_max", "500"))
    cluster.run_for(3)

    assert (master_of(cluster), instances(cluster)) == (uid, [before + 3] * 3)
    assert "Prepare" not in messages(cluster, since=since)


@pytest.mark.uncounted
@pytest.mark.parametrize("without", [SHORTCUTS, "heartbeats"])
def test_a_server_without_heartbeats_gets_links_for_as_long_as_it_runs(without: str) -> None:
    """It is never asked for a grant, and its wait never ends."""
    cluster, uid = running_with_master()
    odd = others(cluster, uid)[0]
    cluster.run_for(2)
    cluster.crash(odd)
    cluster.run_for(2)
    lacking = compose(strategy_names(master=True, without=[without]))
    cluster.equipment[odd] = Equipment(lacking, cluster.settings)
    since, before = cluster.time.now, max(instances(cluster))

    cluster.start(odd)
    cluster.run_for(10)

    assert master_of(cluster) == uid
    assert min(instances(cluster)) >= before + 18
    assert "RenewLease" not in map(kind_of, traced(cluster, "delivered", server=odd, since=since))
    assert "Prepare" not in messages(cluster, since=since)


def test_a_follower_that_was_cut_off_follows_again_without_an_election() -> None:
    """It has promised itself meanwhile, so that takes a link. Then the cluster rests again."""
    cluster, uid = running_with_master()
    cut = others(cluster, uid)[0]
    cluster.run_for(2)
    cluster.partition([cut], others(cluster, cut))
    cluster.run_for(5)
    write = cluster.submit(cut, ("SET", "x"))

    cluster.heal()
    cluster.run_for(3)
    since = cluster.time.now
    cluster.run_for(5)

    assert result_of(write) is True
    assert traced(cluster, "lease ended") == traced(cluster, "saved", since=since) == []


def test_a_distant_master_keeps_its_window_open_at_rest() -> None:
    """It probes its peers with each renewal, link or not."""
    distant = NetworkModel(delay_seconds_min=0.02, delay_seconds_max=0.02)
    cluster = SimulatedCluster(strategies=MASTER, founded=True, weather=distant)
    cluster.start()
    cluster.run_for(5)

    cluster.run_for(5)

    assert messages(cluster, since=5).keys() >= {"RenewLease", "Probe"}
    assert "Accept" not in messages(cluster, since=5)
