"""The "heartbeats" strategy renews the master's lease without a link."""

from dataclasses import replace

import pytest
from tests.chain.support import (
    CLUSTER_CONFIG,
    LINK_ELECTING_B,
    ManualReplica,
    make_request_id,
    refusals,
    sent_messages,
    stored_state,
)
from tests.strategies.support import (
    STRATEGIES_WITH_MASTER,
    cluster_with_master,
    current_link_numbers,
    master_of,
    message_counts,
    message_type,
    other_uids,
    result_of,
    trace_events,
)

from composable_paxos import LOWEST, Accept, Accepted, Prepare, Promise, ProposalID
from multipaxos.chain.effects import Outbox, Timer
from multipaxos.chain.links import NewMaster, Nothing, Snapshot
from multipaxos.chain.messages import (
    CURRENT_RELEASE,
    CatchUp,
    Envelope,
    Forward,
    IAmAt,
    Sync,
    WhereAreYou,
)
from multipaxos.composition import NON_TEXTBOOK_GROUP, compose, strategy_names
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.network import NetworkModel, SimulatedNetwork
from multipaxos.instruments.simulation.servers.server import ReplicaSpec
from multipaxos.machines.charter import Charter, admit_command
from multipaxos.speed.heartbeats import LeaseRenewed, RenewLease

# "reads" serves local reads, "sync" catches up lagging servers, and "resolution" runs Paxos rounds.
REPLICA_CLASS = compose(
    ("heartbeats", "reads", "master", "forwarding", "lease", "sync", "resolution")
)
OFFER_TO_GRANT = LeaseRenewed(bid="", count=0)
C2 = ProposalID(2, "C")

# -- a follower ------------------------------------------------------------------------------------

# *count* numbers the renewals, and *members_since* is the version of the membership.
RENEWAL_REQUEST = RenewLease(bid=LINK_ELECTING_B.bid, count=1, members_since=0)
GRANT = LeaseRenewed(bid=LINK_ELECTING_B.bid, count=1)
REFUSAL = replace(GRANT, is_granted=False)
POSITION_REQUEST = WhereAreYou(birth="birth-of-B", release=CURRENT_RELEASE)


def restarted_follower() -> ManualReplica:
    """Return server A at link 5, just started under master B."""
    snapshot = Snapshot(master=LINK_ELECTING_B, charter=CLUSTER_CONFIG)
    server = ManualReplica(REPLICA_CLASS, state=stored_state(instance=5, snapshot=snapshot))
    server.start()
    return server


def follower(*, birth: str | None = None) -> ManualReplica:
    """Return server A at link 5, which has just learned the bid of master B."""
    snapshot = Snapshot(master=replace(LINK_ELECTING_B, bid="earlier"), charter=CLUSTER_CONFIG)
    server = ManualReplica(
        REPLICA_CLASS, state=stored_state(instance=4, snapshot=snapshot, birth=birth)
    )
    server.start()
    server.decide(LINK_ELECTING_B)
    return server


def follower_with_promise() -> ManualReplica:
    """Return a follower that has promised its master a higher number."""
    server = follower()
    server.receive(Prepare(proposal_id=ProposalID(2, "B")))
    return server


def advance_one_link(server: ManualReplica) -> ManualReplica:
    server.decide(Nothing())  # A no-op link.
    return server


@pytest.mark.parametrize(
    "server, instance",
    [(advance_one_link(follower()), 5), (advance_one_link(follower_with_promise()), 6)],
)
def test_a_renewal_is_granted_if_nothing_is_promised_from_the_masters_link_on(
    server: ManualReplica, instance: int
) -> None:
    """A follower that counts the master's votes itself is often a link ahead of the master."""
    assert sent_messages(server.receive(RENEWAL_REQUEST, instance=instance)) == [("B", GRANT)]


def test_a_grant_restarts_the_lease_timer_and_saves_nothing() -> None:
    outbox = follower().receive(RENEWAL_REQUEST)

    assert sent_messages(outbox) == [("B", GRANT)]
    assert outbox.timers == {Timer.FOREIGN_LEASE: LINK_ELECTING_B.lease_seconds}
    assert outbox.save is None


@pytest.mark.parametrize(
    "server, renewal, instance",
    [
        pytest.param(follower_with_promise(), RENEWAL_REQUEST, 5, id="promised"),
        pytest.param(
            restarted_follower(), RENEWAL_REQUEST, 5, id="may have granted it before a restart"
        ),
        pytest.param(follower(birth="another life"), RENEWAL_REQUEST, 5, id="no member"),
        pytest.param(follower(), replace(RENEWAL_REQUEST, members_since=3), 5, id="other members"),
        pytest.param(follower(), replace(RENEWAL_REQUEST, bid="another"), 5, id="another bid"),
        pytest.param(
            advance_one_link(follower_with_promise()),
            RENEWAL_REQUEST,
            5,
            id="promised, and beyond the master",
        ),
    ],
)
def test_a_refused_renewal_does_not_restart_the_lease_timer(
    server: ManualReplica, renewal: RenewLease, instance: int
) -> None:
    outbox = server.receive(renewal, instance=instance)

    assert sent_messages(outbox) == [("B", replace(REFUSAL, bid=renewal.bid))]
    assert outbox.timers == {}


def test_a_request_that_was_granted_is_ignored_when_it_comes_again() -> None:
    """A repeated or older request does not prove that the master is still alive."""
    server = follower()
    server.receive(replace(RENEWAL_REQUEST, count=2))

    repeated = server.receive(replace(RENEWAL_REQUEST, count=2))
    older = server.receive(RENEWAL_REQUEST)
    assert repeated == older == Outbox()
    newer = server.receive(replace(RENEWAL_REQUEST, count=3))
    assert sent_messages(newer) == [("B", replace(GRANT, count=3))]


def test_an_expired_lease_can_only_be_renewed_by_a_link() -> None:
    server = follower()
    server.timeout(Timer.FOREIGN_LEASE)

    assert sent_messages(server.receive(RENEWAL_REQUEST)) == [("B", REFUSAL)]
    assert sent_messages(server.receive(POSITION_REQUEST), LeaseRenewed) == []


def test_a_follower_that_is_behind_grants_and_catches_up() -> None:
    """In an idle cluster, no later link would reveal the gap."""
    assert sent_messages(follower().receive(RENEWAL_REQUEST, instance=7)) == [
        ("B", GRANT),
        ("B", Sync(votes_from=0)),  # Requests the missing links.
    ]


def test_a_competing_proposer_forces_a_renewal_by_link_and_is_caught_up() -> None:
    """The competitor may be partitioned from the master only."""
    server = follower()
    without_request = follower()
    server.receive(RENEWAL_REQUEST)
    competing_prepare = Prepare(proposal_id=C2)

    assert sent_messages(server.receive(competing_prepare, sender="C")) == [
        ("B", replace(REFUSAL, count=0))
    ]
    assert sent_messages(without_request.receive(competing_prepare, sender="C")) == []
    assert [
        uid
        for uid, _ in sent_messages(server.decide(replace(LINK_ELECTING_B, bid="next")), CatchUp)
    ] == ["C"]


def test_a_competing_proposer_forces_a_renewal_by_link_after_a_catch_up_too() -> None:
    """The snapshot's bid equals the renewed bid, but is a different object."""
    server = follower()
    server.receive(RENEWAL_REQUEST)
    server.catch_up(9, replace(server.replica.snapshot, master=replace(LINK_ELECTING_B)))

    outbox = server.receive(Prepare(proposal_id=C2), sender="C")

    assert sent_messages(outbox, LeaseRenewed) == [("B", replace(REFUSAL, count=0))]


def test_a_lost_forward_is_repeated_with_the_next_renewal() -> None:
    server = follower()
    forward = sent_messages(server.write("x"), Forward)

    assert sent_messages(server.receive(RENEWAL_REQUEST), Forward) == forward != []


# -- a master --------------------------------------------------------------------------------------


def elected_master(*, offers: str = "BC", config: Charter | None = CLUSTER_CONFIG) -> ManualReplica:
    """Return server A, just elected, to which the servers in *offers* have offered grants."""
    server = ManualReplica(REPLICA_CLASS, state=stored_state(snapshot=Snapshot(charter=config)))
    server.start()
    server.timeout(Timer.ELECTION)
    number = server.replica.paxos.proposal_id
    server.receive(
        Promise(acceptor="B", proposal_id=number, accepted_id=LOWEST, accepted_value=None)
    )
    accept_link_in_flight(server)
    for uid in offers:
        server.receive(OFFER_TO_GRANT, sender=uid)
    return server


def accept_link_in_flight(server: ManualReplica) -> Outbox:
    """Let B accept the link in flight."""
    paxos = server.replica.paxos
    return server.receive(Accepted(acceptor="B", proposal_id=paxos.proposal_id, value=paxos.wish))


def request_renewal(server: ManualReplica) -> LeaseRenewed:
    """Fire the renewal timer, and return the grant that would answer the master's request."""
    ((_, renewal), *_) = sent_messages(server.timeout(Timer.RENEWAL), RenewLease)
    assert isinstance(renewal, RenewLease)
    return LeaseRenewed(bid=renewal.bid, count=renewal.count)


def proposes_lease_link(outbox: Outbox) -> bool:
    """Return whether *outbox* proposes a link that renews the lease."""
    accepts = [message for _, message in sent_messages(outbox) if isinstance(message, Accept)]
    return any(isinstance(accept.value, NewMaster) for accept in accepts)


def test_the_next_lease_counts_from_the_request_and_begins_with_a_quorum() -> None:
    server = elected_master()
    renewal_outbox = server.timeout(Timer.RENEWAL)
    ((_, renewal), _) = sent_messages(renewal_outbox)
    assert isinstance(renewal, RenewLease)
    assert renewal_outbox.timers[Timer.LEASE_RIGHT] == server.settings.held_lease_seconds
    before = server.replica.lease
    grant = LeaseRenewed(bid=renewal.bid, count=1)

    granted = server.receive(grant)
    late = server.receive(grant, sender="C")

    assert (before, server.replica.lease) == (Timer.LEASE_LEFT, Timer.LEASE_RIGHT)
    assert (granted.timers, late.timers) == ({Timer.LEASE_LEFT: None}, {})
    assert renewal_outbox.save is granted.save is None


def test_a_grant_counts_only_for_its_own_request() -> None:
    server = elected_master()
    first = request_renewal(server)
    server.receive(first)
    second = request_renewal(server)

    server.receive(first)
    server.receive(replace(second, bid="another"))

    assert server.replica.lease is Timer.LEASE_RIGHT


@pytest.mark.parametrize("timer", [Timer.LEASE_LEFT, Timer.LEASE_RIGHT, Timer.RENEWAL])
def test_a_late_grant_does_not_renew_the_lease(timer: Timer) -> None:
    server = elected_master()
    grant = request_renewal(server)
    server.timeout(timer)

    server.receive(grant)

    assert server.replica.lease is not Timer.LEASE_RIGHT


def test_a_refusal_forces_a_renewal_by_link_at_once() -> None:
    server = elected_master()

    assert proposes_lease_link(server.receive(replace(request_renewal(server), is_granted=False)))
    assert [uid for uid, _ in sent_messages(accept_link_in_flight(server), WhereAreYou)] == [
        "B",
        "C",
    ]


def test_a_peer_that_answers_but_offers_no_grants_forces_renewals_by_link() -> None:
    """The peer may run textbook Paxos, or an older release."""
    server = elected_master(offers="B")
    outbox = server.timeout(Timer.RENEWAL)
    assert [(uid, type(message)) for uid, message in sent_messages(outbox)] == [
        ("B", RenewLease),
        ("C", WhereAreYou),
    ]
    assert server.replica.snapshot.master is not None
    server.receive(LeaseRenewed(bid=server.replica.snapshot.master.bid, count=1))
    # Only the arrival of this reply matters; its fields are placeholders.
    position_report = IAmAt(
        asked_in="", birth="", newborn=False, may_have_voted_on=2, founders=(), founding=None
    )

    server.receive(position_report, sender="C")

    assert proposes_lease_link(server.timeout(Timer.RENEWAL))


def test_renewals_use_links_without_a_quorum_of_offers_or_a_stored_membership() -> None:
    """Without a stored membership, a new incarnation could be mistaken for the grantor."""
    assert proposes_lease_link(elected_master(offers="").timeout(Timer.RENEWAL))
    assert proposes_lease_link(elected_master(config=None).timeout(Timer.RENEWAL))


def test_a_master_refuses_competing_proposers_during_a_heartbeat_lease() -> None:
    server = elected_master()
    without_renewal = elected_master()
    server.receive(request_renewal(server))
    competing_prepare = Prepare(proposal_id=C2)

    outbox = server.receive(competing_prepare, sender="C")

    assert (refusals(outbox), proposes_lease_link(outbox)) == (
        ["its own lease has not expired"],
        True,
    )
    server.timeout(Timer.LEASE_RIGHT)
    assert sent_messages(server.receive(competing_prepare, sender="C"), Promise)
    assert sent_messages(without_renewal.receive(competing_prepare, sender="C"), Promise)
    assert sent_messages(without_renewal.timeout(Timer.RENEWAL), RenewLease) == []


def test_a_membership_change_ends_a_heartbeat_lease_and_a_link_renews_it() -> None:
    server = elected_master()
    with_link_lease = elected_master()
    server.receive(request_renewal(server))

    for master_server in (server, with_link_lease):
        master_server.submit(make_request_id(), admit_command("C", "new-life", "birth-of-C"))

    assert (server.replica.lease, with_link_lease.replica.lease) == (None, Timer.LEASE_LEFT)
    assert proposes_lease_link(accept_link_in_flight(server))
    assert sent_messages(with_link_lease.timeout(Timer.RENEWAL), RenewLease) == []


def test_a_link_in_flight_holds_up_no_renewal_unless_it_is_stuck() -> None:
    """A master whose link is stuck must lose its lease, so that another server can try."""
    server = elected_master()
    server.write("x")

    server.receive(request_renewal(server))

    assert server.replica.lease is Timer.LEASE_RIGHT
    assert sent_messages(server.timeout(Timer.RENEWAL), RenewLease) == []


def test_a_read_in_the_event_of_a_renewal_is_checked_by_the_new_lease() -> None:
    """The old lease's timer is cancelled before the read is checked against it."""
    server = elected_master()
    grant = request_renewal(server)
    server.replica.propose_update(make_request_id(), ("GET",))

    assert [read.lease for read in server.receive(grant).reads] == [Timer.LEASE_RIGHT]


# -- a cluster -------------------------------------------------------------------------------------


@pytest.mark.no_coverage
@pytest.mark.parametrize("servers, down", [("A", 0), ("ABC", 0), ("ABC", 1), ("ABCDE", 2)])
def test_an_idle_cluster_writes_nothing(servers: str, down: int) -> None:
    cluster, uid = cluster_with_master(servers=servers)
    for other in other_uids(cluster, uid)[:down]:
        cluster.crash(other)
    cluster.run_for(2)
    since = cluster.time.now

    cluster.run_for(20)
    read = cluster.submit(uid, ("GET",))
    cluster.run_for(0.1)

    assert result_of(read) is None
    assert trace_events(cluster, "saved", since=since) == trace_events(cluster, "lease ended") == []


@pytest.mark.no_coverage
@pytest.mark.parametrize("is_restarted", [False, True])
@pytest.mark.parametrize("seconds_apart", [0.0, 0.3])
def test_replayed_messages_of_a_dead_master_do_not_delay_the_election(
    monkeypatch: pytest.MonkeyPatch, seconds_apart: float, is_restarted: bool
) -> None:
    recorded: list[Envelope] = []
    send = SimulatedNetwork.send

    def record(network: SimulatedNetwork[Envelope], envelope: Envelope) -> None:
        recorded.append(envelope)
        send(network, envelope)

    monkeypatch.setattr(SimulatedNetwork, "send", record)
    cluster, uid = cluster_with_master()
    cluster.submit(uid, ("SET", "x"))
    cluster.run_for(10)
    cluster.crash(uid)
    if is_restarted:
        for other in other_uids(cluster, uid):
            cluster.crash(other)
            cluster.start(other)
    from_dead_master = [envelope for envelope in recorded if envelope.sender == uid]

    write = cluster.submit(other_uids(cluster, uid)[0], ("SET", "y"))
    for round_ in range(1 if seconds_apart else 10):
        for kind, receiver in {(type(e.message), e.receiver): None for e in from_dead_master}:
            same_kind = (
                e for e in from_dead_master if (type(e.message), e.receiver) == (kind, receiver)
            )
            for number, envelope in enumerate(same_kind):
                cluster.network.carry(envelope, delay_seconds=round_ / 2 + number * seconds_apart)
    cluster.run_for(3)

    assert result_of(write) is True


@pytest.mark.slow
@pytest.mark.no_coverage
def test_under_load_no_link_renews_the_lease() -> None:
    cluster, uid = cluster_with_master()
    bid = cluster.servers[uid].replica.snapshot.master

    for number in range(300):
        cluster.submit(uid, ("SET", str(number)))
        cluster.run_for(0.01)

    assert (master_of(cluster), cluster.servers[uid].replica.snapshot.master) == (uid, bid)


def test_a_settings_change_behind_a_write_costs_one_lease_link_and_no_election() -> None:
    cluster, uid = cluster_with_master()
    cluster.run_for(2)
    since = cluster.time.now
    before = max(current_link_numbers(cluster))

    cluster.submit(uid, ("SET", "x"))
    cluster.submit(uid, ("MULTIPAXOS", "RULES", "SET", "0", "sessions_max", "500"))
    cluster.run_for(3)

    assert (master_of(cluster), current_link_numbers(cluster)) == (uid, [before + 3] * 3)
    assert "Prepare" not in message_counts(cluster, since=since)


@pytest.mark.no_coverage
@pytest.mark.parametrize("without", [NON_TEXTBOOK_GROUP, "heartbeats"])
def test_a_server_without_heartbeats_gets_links_for_as_long_as_it_runs(without: str) -> None:
    cluster, uid = cluster_with_master()
    legacy_uid = other_uids(cluster, uid)[0]
    cluster.run_for(2)
    cluster.crash(legacy_uid)
    cluster.run_for(2)
    legacy_class = compose(strategy_names(master=True, without=[without]))
    cluster.equipment[legacy_uid] = ReplicaSpec(legacy_class, cluster.settings)
    since = cluster.time.now
    before = max(current_link_numbers(cluster))

    cluster.start(legacy_uid)
    cluster.run_for(10)

    assert master_of(cluster) == uid
    assert min(current_link_numbers(cluster)) >= before + 18
    assert "RenewLease" not in map(
        message_type, trace_events(cluster, "delivered", server=legacy_uid, since=since)
    )
    assert "Prepare" not in message_counts(cluster, since=since)


def test_a_follower_that_was_cut_off_follows_again_without_an_election() -> None:
    cluster, uid = cluster_with_master()
    isolated = other_uids(cluster, uid)[0]
    cluster.run_for(2)
    cluster.partition([isolated], other_uids(cluster, isolated))
    cluster.run_for(5)
    write = cluster.submit(isolated, ("SET", "x"))

    cluster.heal()
    cluster.run_for(3)
    since = cluster.time.now
    cluster.run_for(5)

    assert result_of(write) is True
    assert trace_events(cluster, "lease ended") == trace_events(cluster, "saved", since=since) == []


def test_a_distant_master_keeps_probing_its_peers_when_idle() -> None:
    distant = NetworkModel(delay_seconds_min=0.02, delay_seconds_max=0.02)
    cluster = SimulatedCluster(strategies=STRATEGIES_WITH_MASTER, founded=True, weather=distant)
    cluster.start()
    cluster.run_for(5)

    cluster.run_for(5)

    assert message_counts(cluster, since=5).keys() >= {"RenewLease", "Probe"}
    assert "Accept" not in message_counts(cluster, since=5)
