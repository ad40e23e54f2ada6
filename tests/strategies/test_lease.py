"""The "lease" strategy is the follower's side of the master's lease."""

from dataclasses import replace

import pytest
from tests.chain.support import (
    LINK_0_WITHOUT_SETTINGS,
    LINK_ELECTING_B,
    ManualReplica,
    events,
    link_with_updates,
    make_request_id,
    refusals,
    sent_messages,
    stored_state,
    timer_changes,
    write_update,
)
from tests.strategies.support import (
    STRATEGIES_WITH_MASTER,
    STRATEGIES_WITHOUT_MASTER,
    cluster_with_master,
    other_uids,
    trace_events,
)

from composable_paxos import LOWEST, Accept, Accepted, Prepare, Promise, ProposalID
from multipaxos.chain.effects import Timer
from multipaxos.chain.events import EventKind
from multipaxos.chain.links import DurableState, NewMaster, Snapshot
from multipaxos.chain.settings import Settings
from multipaxos.composition import compose
from multipaxos.strategies.lease import LeaseRespect

C2 = ProposalID(2, "C")
MASTERS_PROPOSAL_ID = ProposalID(1, "B")
RENEWAL = replace(LINK_ELECTING_B, bid="next-bid-of-B")
VALUE = link_with_updates(write_update("x"))
LED_BY_B = stored_state(snapshot=Snapshot(master=LINK_ELECTING_B))
LED_BY_A = stored_state(snapshot=Snapshot(master=NewMaster(uid="A", lease_seconds=2.0, bid="b")))


def follower_of_b() -> ManualReplica:
    """Return a server that has just learned that B is master."""
    server = ManualReplica(LeaseRespect)
    server.start()
    server.decide(LINK_ELECTING_B)
    return server


@pytest.mark.parametrize(
    "message", [Prepare(proposal_id=C2), Accept(proposal_id=C2, value=VALUE)], ids=type
)
def test_a_competitor_of_the_master_gets_no_reply(message: Prepare | Accept) -> None:
    """A Nack would make the competitor retry with a higher number."""
    server = follower_of_b()

    outbox = server.receive(message, sender="C")

    assert sent_messages(outbox) == []
    assert outbox.save is None
    assert refusals(outbox) == ["the lease of B has not expired"]


def test_a_competing_prepare_is_answered_when_the_lease_ends() -> None:
    server = follower_of_b()
    server.receive(Prepare(proposal_id=C2), sender="C")

    outbox = server.timeout(Timer.FOREIGN_LEASE)

    assert sent_messages(outbox) == [
        ("C", Promise(acceptor="A", proposal_id=C2, accepted_id=LOWEST, accepted_value=None))
    ]


def test_a_competing_prepare_for_a_closed_link_is_dropped() -> None:
    server = follower_of_b()
    server.receive(Prepare(proposal_id=C2), sender="C")

    server.decide(VALUE)

    assert sent_messages(server.timeout(Timer.FOREIGN_LEASE)) == []


def test_the_master_gets_votes() -> None:
    server = follower_of_b()

    prepared = server.receive(Prepare(proposal_id=ProposalID(2, "B")))
    accepted = server.receive(Accept(proposal_id=ProposalID(2, "B"), value=VALUE))

    assert [type(message) for _, message in sent_messages(prepared)] == [Promise]
    assert sent_messages(accepted, Accepted) != []


def test_proposal_number_1_stays_the_masters_when_its_lease_has_ended() -> None:
    """Ownership of number 1 follows from the chain, and depends on no clock."""
    server = follower_of_b()
    server.timeout(Timer.FOREIGN_LEASE)

    outbox = server.receive(Accept(proposal_id=ProposalID(1, "C"), value=VALUE), sender="C")

    assert refusals(outbox) == ["number 1 belongs to the master, B"]


def test_forgotten_votes_take_precedence_over_the_lease_as_refusal_reason() -> None:
    """A server that has lost its disk may vote only from link *votes_from* on."""
    server = ManualReplica(
        LeaseRespect, state=stored_state(votes_from=9, snapshot=Snapshot(master=LINK_ELECTING_B))
    )
    server.start()

    outbox = server.receive(Prepare(proposal_id=C2), sender="C")

    assert refusals(outbox) == ["no votes below link 9: some may have been forgotten"]


def test_a_server_does_not_propose_during_another_servers_lease() -> None:
    server = follower_of_b()
    server.write("x")
    assert not server.replica.may_propose()
    assert server.replica.paxos.wish is None

    server.timeout(Timer.FOREIGN_LEASE)

    assert server.replica.may_propose()
    assert server.replica.paxos.wish is not None


def test_an_expired_lease_is_no_longer_respected() -> None:
    server = follower_of_b()

    server.timeout(Timer.FOREIGN_LEASE)

    outbox = server.receive(Prepare(proposal_id=C2), sender="C")
    assert [type(message) for _, message in sent_messages(outbox)] == [Promise]


def test_other_timers_do_not_end_another_servers_lease() -> None:
    server = follower_of_b()

    server.timeout(Timer.RETRANSMIT)

    assert not server.replica.may_propose()


# -------------------------------------------------------------------------------- how long it lasts


def test_a_full_lease_counts_from_learning() -> None:
    """The duration comes from the link, not from the follower's own settings."""
    server = ManualReplica(LeaseRespect, settings=Settings(lease_seconds=2.0))

    outbox = server.decide(NewMaster(uid="B", lease_seconds=7.0, bid="b"))

    assert timer_changes(outbox) == {Timer.FOREIGN_LEASE: 7.0}
    (event,) = events(outbox, EventKind.FOREIGN_LEASE)
    assert event.text == "respects the lease of B"
    assert (event.details["master"], event.details["seconds"]) == ("B", 7.0)


def test_a_renewal_restarts_the_lease_timer() -> None:
    server = follower_of_b()

    outbox = server.decide(NewMaster(uid="B", lease_seconds=2.0, bid="next"))

    assert timer_changes(outbox) == {Timer.FOREIGN_LEASE: 2.0}


def test_ordinary_links_do_not_restart_the_lease_timer() -> None:
    server = follower_of_b()

    outbox = server.decide(VALUE)

    assert timer_changes(outbox) == {}
    assert not server.replica.may_propose()


def test_a_restart_restarts_the_lease_timer() -> None:
    """A restarted server does not know how much of the lease has elapsed."""
    server = ManualReplica(LeaseRespect, state=LED_BY_B)

    outbox = server.start()

    assert timer_changes(outbox) == {Timer.FOREIGN_LEASE: 2.0}
    assert sent_messages(server.receive(Prepare(proposal_id=C2), sender="C")) == []


def test_a_catch_up_restarts_the_lease_timer() -> None:
    """A renewal may be among the links that were skipped."""
    server = ManualReplica(LeaseRespect, state=LED_BY_B)
    server.start()
    server.timeout(Timer.FOREIGN_LEASE)

    server.replica.install(
        9, LINK_0_WITHOUT_SETTINGS, Snapshot(master=RENEWAL)
    )  # Skip ahead to link 9.
    outbox = server.replica.take_outbox()

    assert timer_changes(outbox) == {Timer.FOREIGN_LEASE: 2.0}
    assert not server.replica.may_propose()


def test_a_catch_up_without_a_renewal_keeps_the_lease_timer() -> None:
    server = ManualReplica(LeaseRespect, state=LED_BY_B)
    server.start()
    server.timeout(Timer.FOREIGN_LEASE)

    server.replica.install(9, LINK_0_WITHOUT_SETTINGS, LED_BY_B.snapshot)
    outbox = server.replica.take_outbox()

    assert timer_changes(outbox) == {}
    assert server.replica.may_propose()


def test_a_renewal_counts_from_its_acceptance() -> None:
    """The master starts its own timer before it sends the Accept."""
    server = follower_of_b()

    accepted = server.receive(Accept(proposal_id=MASTERS_PROPOSAL_ID, value=RENEWAL))
    learned = server.decide(RENEWAL, proposal_id=MASTERS_PROPOSAL_ID)

    assert timer_changes(accepted) == {Timer.FOREIGN_LEASE: 2.0}
    assert timer_changes(learned) == {}
    assert not server.replica.may_propose()


def test_a_shorter_renewal_does_not_shorten_the_wait() -> None:
    """The renewal may be a delayed message from before the master's restart."""
    server = follower_of_b()
    shorter = replace(RENEWAL, lease_seconds=LINK_ELECTING_B.lease_seconds / 10)

    outbox = server.receive(Accept(proposal_id=MASTERS_PROPOSAL_ID, value=shorter), sender="B")

    assert Timer.FOREIGN_LEASE not in outbox.timers


def test_a_repeated_accept_does_not_restart_the_lease_timer() -> None:
    server = follower_of_b()
    server.receive(Accept(proposal_id=MASTERS_PROPOSAL_ID, value=RENEWAL))

    repeated = server.receive(Accept(proposal_id=MASTERS_PROPOSAL_ID, value=RENEWAL))

    assert timer_changes(repeated) == {}


def test_a_dead_masters_last_renewal_grants_it_no_further_lease() -> None:
    """The survivors must complete the renewal, since it may be chosen, but its time has run out."""
    server = follower_of_b()
    server.receive(Accept(proposal_id=MASTERS_PROPOSAL_ID, value=RENEWAL))
    server.timeout(Timer.FOREIGN_LEASE)

    outbox = server.decide(RENEWAL, proposal_id=C2)

    assert timer_changes(outbox) == {}
    assert server.replica.may_propose()


def test_a_server_that_completes_a_dead_masters_renewal_starts_an_election() -> None:
    """The cluster would otherwise have no master until the next write."""
    server = ManualReplica(compose(STRATEGIES_WITH_MASTER), state=LED_BY_B)
    server.start()
    server.receive(Accept(proposal_id=MASTERS_PROPOSAL_ID, value=RENEWAL))
    server.timeout(Timer.FOREIGN_LEASE)

    outbox = server.decide(RENEWAL, proposal_id=C2)

    assert timer_changes(outbox)[Timer.ELECTION] is not None


def test_a_competitors_lease_counts_from_when_it_is_learned() -> None:
    server = follower_of_b()

    accepted = server.receive(
        Accept(proposal_id=MASTERS_PROPOSAL_ID, value=replace(RENEWAL, uid="C"))
    )

    assert timer_changes(accepted) == {}


def test_a_restarted_server_waits_out_the_lease_before_it_proposes() -> None:
    # The mixin "resolution" starts a Paxos round for queued requests.
    server = ManualReplica(compose(("lease", "resolution")), state=LED_BY_B)
    server.replica.queue[make_request_id()] = write_update("x")

    outbox = server.start()

    assert sent_messages(outbox) == []


# ------------------------------------------------------------------------------- whose lease counts


@pytest.mark.parametrize("state", [LED_BY_A, stored_state()], ids=["own", "nobody's"])
def test_no_lease_is_respected_unless_another_server_is_master(state: DurableState) -> None:
    server = ManualReplica(LeaseRespect, state=state)

    outbox = server.start()

    assert timer_changes(outbox) == {Timer.FOREIGN_LEASE: None}
    assert server.replica.may_propose()
    reply = server.receive(Prepare(proposal_id=C2), sender="C")
    assert [type(message) for _, message in sent_messages(reply)] == [Promise]


def test_winning_an_election_ends_the_old_masters_lease() -> None:
    server = follower_of_b()

    outbox = server.decide(NewMaster(uid="A", lease_seconds=2.0, bid="b"))

    assert timer_changes(outbox) == {Timer.FOREIGN_LEASE: None}
    assert server.replica.may_propose()


def test_the_newest_master_is_respected() -> None:
    server = follower_of_b()
    server.decide(NewMaster(uid="C", lease_seconds=2.0, bid="b"))

    reply_to_c = server.receive(Prepare(proposal_id=C2), sender="C")
    reply_to_b = server.receive(Prepare(proposal_id=ProposalID(3, "B")))

    assert [type(message) for _, message in sent_messages(reply_to_c)] == [Promise]
    assert refusals(reply_to_b) == ["the lease of C has not expired"]


def test_a_server_without_the_master_strategy_respects_leases_too() -> None:
    cluster, master = cluster_with_master()
    (non_candidate, *_) = other_uids(cluster, master)
    cluster.crash(non_candidate)
    # Omit the mixins that run for master and serve reads under its lease.
    cluster.replica_class = compose(
        [name for name in STRATEGIES_WITH_MASTER if name not in ("master", "reads")]
    )
    cluster.restart(non_candidate)
    started_at = cluster.time.now

    cluster.run_for(3.0)

    lease_events = trace_events(cluster, "foreign lease", server=non_candidate, since=started_at)
    assert {event.fields["master"] for event in lease_events} == {master}
    assert cluster.trusting() == [master]


def test_a_dead_masters_lease_is_waited_out() -> None:
    cluster, master = cluster_with_master()
    cluster.run_for(5.0)
    last_lease_start = max(event.seconds for event in trace_events(cluster, "lease began"))
    cluster.crash(master)
    crashed_at = cluster.time.now

    assert cluster.run_until(lambda: bool(cluster.trusting()), limit_seconds=10.0)

    assert cluster.trusting() != [master]
    assert cluster.time.now >= last_lease_start + cluster.settings.lease_seconds
    assert cluster.time.now <= crashed_at + 5.0


def test_the_chain_continues_when_mastership_is_switched_off() -> None:
    cluster, _ = cluster_with_master()
    for uid in cluster.uids:
        cluster.crash(uid)
    cluster.replica_class = compose(STRATEGIES_WITHOUT_MASTER)
    cluster.start()

    calls = [cluster.submit(uid, ("SET", uid)) for uid in cluster.uids]
    cluster.run_for(6.0)

    assert all(call.answered for call in calls)
    assert cluster.trusting() == []
