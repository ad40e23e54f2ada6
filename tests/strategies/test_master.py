"""The "master" strategy: elections, leases, and skipping phase 1."""

from functools import partial

import pytest
from tests.chain.support import (
    LINK_0_WITHOUT_SETTINGS,
    LINK_ELECTING_B,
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
    STRATEGIES_WITH_MASTER,
    STRATEGIES_WITHOUT_MASTER,
    chosen_link_number,
    cluster_with_master,
    message_counts,
    other_uids,
    trace_events,
)

from composable_paxos import Accept, Accepted, AcceptorState, Nack, Prepare, Promise, ProposalID
from multipaxos.chain.effects import Outbox, Timer
from multipaxos.chain.events import EventKind
from multipaxos.chain.links import NewMaster, Snapshot, Updates
from multipaxos.chain.settings import Settings
from multipaxos.composition import compose
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.network import NetworkModel
from multipaxos.instruments.simulation.servers.calls import ClientCall
from multipaxos.strategies.master import MasterLease

# "lease" makes a server respect the leases of others, and "resolution" retries rounds.
REPLICA_CLASS = compose(("master", "lease", "resolution"))
A1 = ProposalID(1, "A")
A2 = ProposalID(2, "A")
B2 = ProposalID(2, "B")
FIRST_LEASE_TIMER, SECOND_LEASE_TIMER = Timer.LEASE_LEFT, Timer.LEASE_RIGHT
VALUE = link_with_updates(write_update("x"))
OLD_MASTER_LINK_OF_A = NewMaster(uid="A", lease_seconds=2.0, bid="of an earlier life")
HELD_LEASE_SECONDS = Settings().held_lease_seconds


class Candidate(ManualReplica):
    """A started server that takes part in elections."""

    def __init__(self, **arguments: object) -> None:
        super().__init__(REPLICA_CLASS, **arguments)  # type: ignore[arg-type]
        self.start_outbox = self.start()

    @property
    def master(self) -> MasterLease:
        """The replica, typed as the strategy under test."""
        assert isinstance(self.replica, MasterLease)
        return self.replica

    @property
    def bid(self) -> NewMaster:
        """The pending bid."""
        assert self.master.bid is not None
        return self.master.bid

    def receive_promise(self) -> Outbox:
        """Let B promise the round in progress."""
        number = self.replica.paxos.proposal_id
        return self.receive(
            Promise(
                acceptor="B",
                proposal_id=number,
                accepted_id=ProposalID(0, ""),
                accepted_value=None,
            )
        )

    def receive_accepted(self) -> Outbox:
        """Let B accept the current proposal, which completes a quorum."""
        paxos = self.replica.paxos
        return self.receive(
            Accepted(acceptor="B", proposal_id=paxos.proposal_id, value=paxos.value)
        )

    def elect(self) -> Outbox:
        """Let the server win an election."""
        self.timeout(Timer.ELECTION)
        self.receive_promise()
        return self.receive_accepted()


# ---------------------------------------------------------------------------------------- elections


def test_without_a_master_a_server_bids_after_a_random_wait() -> None:
    server = Candidate()
    wait = timer_changes(server.start_outbox)[Timer.ELECTION]
    assert wait is not None
    assert 0 <= wait <= server.settings.election_seconds_max

    outbox = server.timeout(Timer.ELECTION)

    assert sent_messages(outbox, Prepare) == [(uid, Prepare(proposal_id=A2)) for uid in "BC"]
    assert server.replica.paxos.wish == server.bid
    assert (server.bid.uid, server.bid.lease_seconds) == ("A", server.settings.lease_seconds)


def test_servers_wait_for_different_times() -> None:
    waits = {timer_changes(Candidate(seed=seed).start_outbox)[Timer.ELECTION] for seed in range(5)}

    assert len(waits) == 5


def test_a_server_does_not_bid_while_another_is_master() -> None:
    server = Candidate(state=stored_state(snapshot=Snapshot(master=LINK_ELECTING_B)))
    assert Timer.ELECTION not in timer_changes(server.start_outbox)

    outbox = server.timeout(Timer.FOREIGN_LEASE)

    assert timer_changes(outbox)[Timer.ELECTION] is not None


def test_another_servers_election_cancels_the_own_bid() -> None:
    server = Candidate()
    server.timeout(Timer.ELECTION)

    outbox = server.decide(LINK_ELECTING_B)
    server.timeout(Timer.FOREIGN_LEASE)

    assert timer_changes(outbox)[Timer.ELECTION] is None
    assert server.replica.paxos.wish is None


def test_a_client_goes_first_until_the_election_timer_fires() -> None:
    server = Candidate()

    server.write("x")

    assert server.replica.paxos.wish == link_with_updates(write_update("x"))


def test_a_bid_that_another_value_displaced_is_made_again() -> None:
    server = Candidate()
    server.timeout(Timer.ELECTION)
    first = server.bid

    server.decide(VALUE)

    assert server.replica.paxos.wish == server.bid
    assert server.bid.bid != first.bid


@pytest.mark.no_coverage
def test_a_running_cluster_has_one_master() -> None:
    cluster, master = cluster_with_master()
    assert cluster.time.now < 1.0

    for _ in range(100):
        cluster.run_for(0.3)
        assert cluster.trusting() == [master]


# ----------------------------------------------------------------------------------------- number 1


def test_a_master_goes_straight_to_accept() -> None:
    server = Candidate()
    server.elect()

    outbox = server.write("x")

    assert sent_messages(outbox, Prepare) == []
    # `since` is the link that was in progress when the request was first sent.
    link = link_with_updates(write_update("x", since=2))
    assert sent_messages(outbox, Accept) == [
        (uid, Accept(proposal_id=A1, value=link)) for uid in "BC"
    ]
    assert outbox.save is not None
    assert outbox.save.state.acceptor == AcceptorState(
        promised_id=A1, accepted_id=A1, accepted_value=link
    )


@pytest.mark.parametrize("promised", [A1, A2, B2])
def test_a_master_that_promised_something_prepares(promised: ProposalID) -> None:
    """Number 1 may have been used for another value before a crash."""
    state = stored_state(
        snapshot=Snapshot(master=OLD_MASTER_LINK_OF_A), acceptor=AcceptorState(promised_id=promised)
    )
    server = Candidate(state=state)

    outbox = server.write("x")

    assert sent_messages(outbox, Accept) == []
    assert sent_messages(outbox, Prepare) == [
        (uid, Prepare(proposal_id=ProposalID(promised.number + 1, "A"))) for uid in "BC"
    ]


def test_a_server_that_is_not_master_runs_phase_1() -> None:
    server = Candidate()

    assert sent_messages(server.write("x"), Accept) == []


def test_a_master_whose_number_1_was_refused_goes_on_with_an_ordinary_round() -> None:
    server = Candidate()
    server.elect()
    server.write("x")
    for uid in "BC":
        server.receive(Nack(acceptor=uid, proposal_id=A1, promised_id=B2), sender=uid)

    outbox = server.timeout(Timer.BACKOFF)

    ((_, prepare), _) = sent_messages(outbox, Prepare)
    assert isinstance(prepare, Prepare)
    assert prepare.proposal_id > B2
    assert sent_messages(outbox, Accept) == []


def test_a_master_whose_lease_is_over_may_still_use_number_1() -> None:
    """Ownership of number 1 follows from the chain, so safety depends on no clock."""
    server = Candidate()
    server.elect()

    outbox = server.timeout(FIRST_LEASE_TIMER)

    assert (server.replica.master, server.replica.lease) == ("A", None)
    assert sent_messages(outbox, Accept)[0] == ("B", Accept(proposal_id=A1, value=server.bid))


def test_a_master_elected_before_its_restart_runs_phase_1() -> None:
    """The server may have used number 1 before the restart, without having saved that fact."""
    server = Candidate(state=stored_state(snapshot=Snapshot(master=OLD_MASTER_LINK_OF_A)))

    outbox = server.write("x")

    assert sent_messages(outbox, Accept) == []
    assert sent_messages(outbox, Prepare)[0] == ("B", Prepare(proposal_id=A2))


def test_number_1_is_used_only_once_in_an_instance() -> None:
    server = Candidate()
    server.elect()
    server.write("x")
    assert not server.replica.is_untouched  # It has proposed or promised in this instance.
    for uid in "BC":
        server.receive(Nack(acceptor=uid, proposal_id=A1, promised_id=B2), sender=uid)

    assert sent_messages(server.timeout(Timer.BACKOFF), Accept) == []


def test_under_a_master_a_link_takes_one_round_trip() -> None:
    cluster, master = cluster_with_master()
    cluster.run_for(0.1)
    since = cluster.time.now

    call = cluster.submit(master, ("SET", "x"))
    cluster.run_for(0.1)

    assert chosen_link_number(call) > 0
    counts = message_counts(cluster, since=since)
    # A Sync (position report) announces the decision, unless another request follows.
    assert set(counts) == {"Accept", "Accepted", "Sync"}
    assert counts["Accept"] == 2


# ------------------------------------------------------------------------------------- lease timers


def test_the_lease_timer_starts_when_the_bid_is_sent() -> None:
    server = Candidate()

    prepared = server.timeout(Timer.ELECTION)
    after_promise = server.receive_promise()
    elected = server.receive_accepted()

    assert FIRST_LEASE_TIMER not in timer_changes(prepared)
    assert timer_changes(after_promise)[FIRST_LEASE_TIMER] == pytest.approx(HELD_LEASE_SECONDS)
    assert sent_messages(after_promise, Accept)[0] == (
        "B",
        Accept(proposal_id=A2, value=server.replica.snapshot.master),
    )
    assert FIRST_LEASE_TIMER not in timer_changes(elected)
    assert server.replica.lease is FIRST_LEASE_TIMER
    (event,) = events(elected, EventKind.LEASE_BEGAN)
    assert event.text == "is master"
    assert event.details["lease"] is FIRST_LEASE_TIMER


def test_the_lease_is_held_for_less_than_the_others_respect_it() -> None:
    """The margin covers the drift between two clocks."""
    server = Candidate(settings=Settings(lease_seconds=10.0, clock_rate_error=0.1))
    server.timeout(Timer.ELECTION)

    outbox = server.receive_promise()

    assert server.bid.lease_seconds == 10.0
    assert timer_changes(outbox)[FIRST_LEASE_TIMER] == pytest.approx(10.0 * 0.9 / 1.1)


def test_a_repeated_bid_does_not_restart_the_lease_timer() -> None:
    """The followers may have started their timers after the first transmission."""
    server = Candidate()
    server.timeout(Timer.ELECTION)
    server.receive_promise()

    outbox = server.timeout(Timer.RETRANSMIT)

    assert sent_messages(outbox, Accept) != []
    assert timer_changes(outbox) == {Timer.RETRANSMIT: 1.0}


def test_a_second_round_does_not_restart_the_lease_timer() -> None:
    """The first round's Accept may have won already."""
    server = Candidate()
    server.timeout(Timer.ELECTION)
    server.receive_promise()
    for uid in "BC":
        nack = Nack(acceptor=uid, proposal_id=A2, promised_id=ProposalID(2, "Z"))
        server.receive(nack, sender=uid)
    server.timeout(Timer.BACKOFF)

    outbox = server.receive_promise()

    assert sent_messages(outbox, Accept) != []
    assert not {FIRST_LEASE_TIMER, SECOND_LEASE_TIMER} & set(timer_changes(outbox))


def test_another_value_does_not_start_the_lease_timer() -> None:
    server = Candidate()
    server.timeout(Timer.ELECTION)

    outbox = server.receive(
        Promise(acceptor="B", proposal_id=A2, accepted_id=ProposalID(1, "B"), accepted_value=VALUE)
    )

    assert sent_messages(outbox, Accept) != []
    assert not {FIRST_LEASE_TIMER, SECOND_LEASE_TIMER} & set(timer_changes(outbox))


def test_a_bid_that_wins_after_its_timer_ran_out_gives_no_lease() -> None:
    server = Candidate()
    server.timeout(Timer.ELECTION)
    server.receive_promise()
    late = server.bid
    server.timeout(FIRST_LEASE_TIMER)

    outbox = server.receive_accepted()

    assert server.replica.snapshot.master == late
    assert server.replica.lease is None
    assert events(outbox, EventKind.LEASE_BEGAN) == []
    assert server.bid.bid != late.bid


def test_a_bid_from_before_a_crash_gives_no_lease() -> None:
    """The crash lost the timer, so the remaining lease time is unknown."""
    before = Candidate()
    before.timeout(Timer.ELECTION)
    before.receive_promise()
    old_bid = before.bid
    after = Candidate(state=before.state, seed=1)

    outbox = after.decide(old_bid, proposal_id=A2, acceptors="AB")

    assert after.replica.master == "A"
    assert after.replica.lease is None
    assert events(outbox, EventKind.LEASE_BEGAN) == []
    assert sent_messages(outbox, Prepare)[0] == ("B", Prepare(proposal_id=A2))
    assert after.replica.paxos.wish == after.bid


def test_a_catch_up_gives_no_lease() -> None:
    """A snapshot does not show when the bid was decided."""
    server = Candidate()
    server.timeout(Timer.ELECTION)
    server.receive_promise()
    winning_bid = server.bid

    # Install a peer's snapshot, and continue at link 4.
    server.replica.install(4, LINK_0_WITHOUT_SETTINGS, Snapshot(master=winning_bid))
    outbox = server.replica.take_outbox()

    assert server.replica.lease is None
    assert timer_changes(outbox)[FIRST_LEASE_TIMER] is None
    assert server.bid.bid != winning_bid.bid
    assert timer_changes(server.receive_promise())[FIRST_LEASE_TIMER] is not None


def test_a_catch_up_that_shows_this_server_as_master_makes_it_bid() -> None:
    server = Candidate()

    server.replica.install(4, LINK_0_WITHOUT_SETTINGS, Snapshot(master=OLD_MASTER_LINK_OF_A))
    outbox = server.replica.take_outbox()

    assert server.replica.lease is None
    assert sent_messages(outbox, Prepare)[0] == ("B", Prepare(proposal_id=A2))
    assert server.replica.paxos.wish == server.bid


def test_clients_go_first_after_a_catch_up_that_shows_this_server_as_master() -> None:
    """A server that learns of its bids only by catch-ups would otherwise bid forever."""
    server = Candidate()
    server.timeout(Timer.ELECTION)
    server.receive_promise()
    server.replica.propose_update(make_request_id(1), ("SET", "x"))

    server.replica.install(2, LINK_0_WITHOUT_SETTINGS, Snapshot(master=server.bid))

    assert isinstance(server.replica.paxos.wish, Updates)
    assert server.master.should_bid


def test_winning_an_election_cancels_the_election_timer() -> None:
    server = Candidate()
    assert Timer.ELECTION in timer_changes(server.start_outbox)
    server.replica.install(4, LINK_0_WITHOUT_SETTINGS, Snapshot(master=OLD_MASTER_LINK_OF_A))
    server.replica.take_outbox()
    server.receive_promise()

    outbox = server.receive_accepted()

    assert server.replica.lease is FIRST_LEASE_TIMER
    assert timer_changes(outbox)[Timer.ELECTION] is None


def test_a_catch_up_that_shows_another_master_ends_the_own_lease() -> None:
    server = Candidate()
    server.elect()

    server.replica.install(9, LINK_0_WITHOUT_SETTINGS, Snapshot(master=LINK_ELECTING_B))
    outbox = server.replica.take_outbox()

    assert server.replica.lease is None
    assert events(outbox, EventKind.LEASE_ENDED) != []
    assert timer_changes(outbox)[FIRST_LEASE_TIMER] is None


def test_a_catch_up_without_a_master_keeps_the_server_bidding() -> None:
    server = Candidate()
    server.timeout(Timer.ELECTION)
    first = server.bid

    server.replica.install(4, LINK_0_WITHOUT_SETTINGS, Snapshot())
    outbox = server.replica.take_outbox()

    assert sent_messages(outbox, Prepare) != []
    assert server.bid.bid != first.bid


def test_a_displaced_bid_cancels_its_lease_timer() -> None:
    server = Candidate()
    server.timeout(Timer.ELECTION)
    server.receive_promise()

    outbox = server.decide(VALUE)

    assert timer_changes(outbox)[FIRST_LEASE_TIMER] is None
    assert server.replica.lease is None


# ------------------------------------------------------------------------------------------ renewal


def test_a_renewal_is_proposed_before_the_lease_ends() -> None:
    server = Candidate()

    server.timeout(Timer.ELECTION)

    after_promise = server.receive_promise()
    elected = server.receive_accepted()

    assert timer_changes(after_promise)[Timer.RENEWAL] == pytest.approx(
        HELD_LEASE_SECONDS - server.settings.renewal_head_start_seconds
    )
    assert Timer.RENEWAL not in timer_changes(elected)


def test_asking_for_a_renewal_does_not_extend_the_lease() -> None:
    server = Candidate()
    server.elect()

    outbox = server.timeout(Timer.RENEWAL)

    assert sent_messages(outbox, Accept)[0] == ("B", Accept(proposal_id=A1, value=server.bid))
    assert timer_changes(outbox)[SECOND_LEASE_TIMER] == pytest.approx(HELD_LEASE_SECONDS)
    assert FIRST_LEASE_TIMER not in timer_changes(outbox)
    assert server.replica.lease is FIRST_LEASE_TIMER


def test_a_renewal_switches_to_the_other_lease_timer() -> None:
    server = Candidate()
    server.elect()
    server.timeout(Timer.RENEWAL)

    outbox = server.receive_accepted()

    assert server.replica.lease is SECOND_LEASE_TIMER
    assert timer_changes(outbox)[FIRST_LEASE_TIMER] is None
    assert SECOND_LEASE_TIMER not in timer_changes(outbox)
    server.timeout(Timer.RENEWAL)
    server.receive_accepted()
    assert server.replica.lease is FIRST_LEASE_TIMER


def test_a_renewal_goes_before_queued_updates() -> None:
    """Heavy load must not cost the master its lease."""
    server = Candidate()
    server.elect()
    server.write("1", client="one")
    server.write("2", client="two")
    server.timeout(Timer.RENEWAL)

    outbox = server.receive_accepted()

    assert sent_messages(outbox, Accept)[0] == ("B", Accept(proposal_id=A1, value=server.bid))
    next_outbox = server.receive_accepted()
    assert sent_messages(next_outbox, Accept)[0] == (
        "B",
        Accept(proposal_id=A1, value=link_with_updates(write_update("2", client="two", since=2))),
    )


def test_a_renewal_that_comes_due_before_its_lease_was_won_follows_at_once() -> None:
    server = Candidate()
    server.timeout(Timer.ELECTION)
    server.receive_promise()
    first = server.bid
    server.timeout(Timer.RENEWAL)

    outbox = server.receive_accepted()

    assert server.replica.lease is FIRST_LEASE_TIMER
    assert server.bid.bid != first.bid
    assert timer_changes(outbox)[SECOND_LEASE_TIMER] == pytest.approx(HELD_LEASE_SECONDS)


@pytest.mark.no_coverage
def test_a_master_on_a_slow_network_keeps_its_lease() -> None:
    cluster = SimulatedCluster(
        strategies=STRATEGIES_WITH_MASTER,
        founded=True,
        settings=Settings(lease_seconds=2.0, renewal_head_start_seconds=1.0),
        weather=NetworkModel(delay_seconds_min=0.4, delay_seconds_max=0.42),
    )
    cluster.start()
    assert cluster.run_until(lambda: bool(cluster.trusting()), limit_seconds=20.0)

    cluster.run_for(60.0)

    assert trace_events(cluster, "lease ended") == []
    assert len(cluster.trusting()) == 1


@pytest.mark.no_coverage
def test_slow_renewals_alternate_with_client_links() -> None:
    """If each renewal is due before the previous renewal is decided, clients could starve."""
    cluster = SimulatedCluster(
        strategies=STRATEGIES_WITH_MASTER,
        founded=True,
        weather=NetworkModel(delay_seconds_min=0.3, delay_seconds_max=0.32),
    )
    cluster.start()
    assert cluster.run_until(lambda: bool(cluster.trusting()), limit_seconds=20.0)

    for number in range(12):
        call = cluster.submit("ABC"[number % 3], ("SET", str(number)))
        assert cluster.run_until(partial(_is_answered, call), limit_seconds=10.0)


def _is_answered(call: ClientCall) -> bool:
    return call.answered


@pytest.mark.no_coverage
def test_a_busy_master_keeps_its_lease() -> None:
    cluster, master = cluster_with_master()

    for number in range(100):
        cluster.submit(master, ("SET", str(number)))
        cluster.run_for(0.07)
        assert cluster.trusting() == [master]

    assert trace_events(cluster, "lease ended") == []
    assert len(trace_events(cluster, "lease began")) >= 5


# ---------------------------------------------------------------------------------- loss of a lease


def test_a_lease_ends_with_its_timer() -> None:
    server = Candidate()
    server.elect()

    outbox = server.timeout(FIRST_LEASE_TIMER)

    assert server.replica.lease is None
    (event,) = events(outbox, EventKind.LEASE_ENDED)
    assert event.text == "is no longer master"
    assert event.details["lease"] is FIRST_LEASE_TIMER
    assert sent_messages(outbox, Accept)[0] == ("B", Accept(proposal_id=A1, value=server.bid))


def test_a_pending_renewal_continues_after_the_lease_ends() -> None:
    server = Candidate()
    server.elect()
    server.timeout(Timer.RENEWAL)
    ended = server.timeout(FIRST_LEASE_TIMER)

    outbox = server.receive_accepted()

    assert timer_changes(ended) == {FIRST_LEASE_TIMER: None}
    assert events(ended, EventKind.LEASE_ENDED) != []
    assert server.replica.lease is SECOND_LEASE_TIMER
    assert sent_messages(outbox, Accept) == []


def test_another_master_ends_the_own_lease() -> None:
    server = Candidate()
    server.elect()

    outbox = server.decide(LINK_ELECTING_B)

    assert server.replica.lease is None
    assert timer_changes(outbox)[FIRST_LEASE_TIMER] is None
    assert timer_changes(outbox)[Timer.RENEWAL] is None
    assert events(outbox, EventKind.LEASE_ENDED) != []


def test_ordinary_links_leave_the_lease_alone() -> None:
    server = Candidate()
    server.elect()
    server.write("x")

    server.receive_accepted()

    assert server.replica.lease is FIRST_LEASE_TIMER


def test_an_unused_lease_timer_changes_nothing() -> None:
    server = Candidate(state=stored_state(snapshot=Snapshot(master=LINK_ELECTING_B)))

    assert server.timeout(FIRST_LEASE_TIMER) == Outbox()


def test_a_restarted_master_bids_again() -> None:
    server = Candidate(state=stored_state(snapshot=Snapshot(master=OLD_MASTER_LINK_OF_A)))
    assert server.replica.lease is None
    assert timer_changes(server.start_outbox)[Timer.ELECTION] is not None

    outbox = server.timeout(Timer.ELECTION)

    assert sent_messages(outbox, Prepare)[0] == ("B", Prepare(proposal_id=A2))
    assert server.replica.paxos.wish == server.bid


def test_a_master_that_restarts_is_master_again_soon() -> None:
    cluster, master = cluster_with_master()
    cluster.run_for(0.2)
    cluster.crash(master)
    cluster.restart(master)
    assert cluster.trusting() == []

    assert cluster.run_until(lambda: cluster.trusting() == [master], limit_seconds=1.0)


@pytest.mark.slow
@pytest.mark.no_coverage
@pytest.mark.parametrize("seed", range(3))
def test_a_partitioned_masters_lease_ends_before_the_next_lease_begins(seed: int) -> None:
    cluster = SimulatedCluster(
        seed=seed,
        strategies=STRATEGIES_WITH_MASTER,
        founded=True,
        rates={"A": 0.99, "B": 1.01, "C": 1.0},  # Clock speeds.
    )
    cluster.start()
    cluster.run_for(5.0)

    for _ in range(3):
        (master,) = cluster.trusting()
        cluster.partition((master,), other_uids(cluster, master))
        cluster.run_for(8.0)
        cluster.heal()
        cluster.run_for(8.0)

    assert len({event.server for event in trace_events(cluster, "lease began")}) > 1


def test_mastership_can_be_switched_on_with_a_value_in_flight() -> None:
    cluster = SimulatedCluster(strategies=STRATEGIES_WITHOUT_MASTER, founded=True)
    cluster.start()
    cluster.submit("A", ("SET", "x"))
    cluster.run_until(lambda: len(trace_events(cluster, "accepted")) > 1, limit_seconds=1.0)
    for uid in cluster.uids:
        cluster.crash(uid)
    cluster.replica_class = compose(STRATEGIES_WITH_MASTER)
    cluster.start()

    cluster.run_for(10.0)

    assert {server.replica.snapshot.value for server in cluster.live()} == {"x"}
    assert len(cluster.trusting()) == 1


def test_the_next_link_is_a_bid_only_if_the_server_seeks_mastership() -> None:
    server = Candidate()
    server.replica.queue[make_request_id()] = write_update("x")

    without_bid = server.replica.next_link()
    server.master.should_bid = True
    with_bid = server.replica.next_link()

    assert without_bid == Updates(updates=(write_update("x"),))
    assert isinstance(with_bid, NewMaster)
