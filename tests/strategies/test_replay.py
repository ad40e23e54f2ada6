"""Tests of replay, the strategy that catches up a lagging server with recent links."""

from dataclasses import replace

import pytest
from tests.chain.support import (
    CHAIN_ID,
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
    cluster_with_master,
    current_link_numbers,
    message_counts,
    other_uids,
    trace_events,
)

from composable_paxos import LOWEST, Accept, AcceptorState, Nack, Prepare, Promise, ProposalID
from multipaxos.chain.effects import Answer, AppliedCommands, Outbox, Timer
from multipaxos.chain.events import EventKind
from multipaxos.chain.links import (
    Chosen,
    DecidedLink,
    DurableState,
    Founding,
    Link,
    NewMaster,
    Nothing,
    Snapshot,
)
from multipaxos.chain.messages import CatchUp, Decided, Sync
from multipaxos.composition import compose
from multipaxos.instruments.simulation.network import CALM, NONE, NetworkModel
from multipaxos.speed import replay

# "sync" detects lagging servers, and "resolution" runs Paxos rounds.
REPLAYING = compose(["replay", "sync", "resolution"])
A2 = ProposalID(2, "A")
B2 = ProposalID(2, "B")
X, Y, Z = (link_with_updates(write_update(value, client=value)) for value in "xyz")


def decided_message(*links: Link, since: int = 1) -> Decided:
    """Return a ``Decided`` message with *links*, numbered from *since*."""
    return Decided(
        links=tuple(DecidedLink(number=since + n, link=link) for n, link in enumerate(links))
    )


def new_server(*, state: DurableState | None = None) -> ManualReplica:
    return ManualReplica(REPLAYING, state=state)


def promise_to(proposer: ManualReplica) -> Promise:
    """Return B's promise for the current round of *proposer*."""
    number = proposer.replica.paxos.proposal_id
    return Promise(acceptor="B", proposal_id=number, accepted_id=LOWEST, accepted_value=None)


# ------------------------------------------------------------------------------------ sending links


def test_a_server_that_missed_a_few_links_is_sent_them() -> None:
    sender = new_server()
    for link in (X, Y, Z):
        sender.decide(link)

    outbox = sender.receive(Sync(votes_from=0), sender="C", instance=2)

    assert sent_messages(outbox) == [("C", decided_message(Y, Z, since=2))]
    assert outbox.send[0].instance == 4


def test_a_request_about_a_closed_link_is_answered_with_the_link() -> None:
    sender = new_server()
    sender.decide(X)

    outbox = sender.receive(Prepare(proposal_id=B2), instance=1)

    assert sent_messages(outbox) == [("B", decided_message(X))]


def test_links_from_before_a_restart_are_sent_as_a_snapshot() -> None:
    sender = new_server(state=stored_state(instance=5, snapshot=Snapshot(value="x")))
    sender.decide(Y)

    before = sender.receive(Sync(votes_from=0), instance=4)
    since = sender.receive(Sync(votes_from=0), instance=5)

    assert sent_messages(before) == [
        ("B", CatchUp(founding=LINK_0_WITHOUT_SETTINGS, snapshot=sender.replica.snapshot))
    ]
    assert sent_messages(since) == [("B", decided_message(Y, since=5))]


def test_link_0_comes_with_a_catch_up() -> None:
    """Link 0 determines whether a server may take part at all."""
    sender = new_server(state=stored_state(instance=0, founding=None))
    sender.decide(LINK_0_WITHOUT_SETTINGS, acceptors="ABC")

    outbox = sender.receive(Sync(votes_from=0), instance=0)

    assert sent_messages(outbox) == [
        ("B", CatchUp(founding=LINK_0_WITHOUT_SETTINGS, snapshot=Snapshot()))
    ]


def test_a_catch_up_clears_the_kept_links() -> None:
    """There is a gap between the links before the snapshot and the links after it."""
    sender = new_server()
    sender.decide(X)
    sender.catch_up(9, Snapshot(value="y"))
    sender.decide(Z)

    outbox = sender.receive(Sync(votes_from=0), instance=1)
    later = sender.receive(Sync(votes_from=0), instance=9)

    assert sent_messages(outbox) == [
        ("B", CatchUp(founding=LINK_0_WITHOUT_SETTINGS, snapshot=sender.replica.snapshot))
    ]
    assert sent_messages(later) == [("B", decided_message(Z, since=9))]


def test_a_message_holds_as_many_links_as_fit_a_datagram() -> None:
    sender = new_server()
    large_links = [
        link_with_updates(write_update(letter * 20_000, client=letter)) for letter in "abcd"
    ]
    for link in large_links:
        sender.decide(link)

    first = sender.receive(Sync(votes_from=0), instance=1)
    second = sender.receive(Sync(votes_from=0), instance=3)

    assert sent_messages(first) == [("B", decided_message(*large_links[:2]))]
    assert sent_messages(second) == [("B", decided_message(*large_links[2:], since=3))]


def test_links_longer_than_a_datagram_are_sent_four_at_a_time() -> None:
    """A master decides one link in a round trip, so a server that lags must get several."""
    sender = new_server()
    large_links = [
        link_with_updates(write_update(letter * 100_000, client=letter)) for letter in "abcde"
    ]
    for link in large_links:
        sender.decide(link)

    outbox = sender.receive(Sync(votes_from=0), instance=1)

    assert sent_messages(outbox) == [("B", decided_message(*large_links[:4]))]


@pytest.mark.no_coverage
def test_the_number_of_kept_links_is_limited() -> None:
    sender = new_server()
    for _ in range(replay.KEPT_LINKS_MAX + 1):
        sender.decide(Nothing())  # A no-op link.

    lost = sender.receive(Sync(votes_from=0), instance=1)
    kept = sender.receive(Sync(votes_from=0), instance=2)

    assert [type(message) for _, message in sent_messages(lost)] == [CatchUp]
    assert [type(message) for _, message in sent_messages(kept)] == [Decided]


def test_the_size_of_kept_links_is_limited() -> None:
    sender = new_server()
    large = "x" * (replay.KEPT_CHARACTERS_MAX // 4)
    for n in range(4):
        sender.decide(link_with_updates(write_update(large, client=f"client-{n}")))

    lost = sender.receive(Sync(votes_from=0), instance=1)
    kept = sender.receive(Sync(votes_from=0), instance=2)

    assert [type(message) for _, message in sent_messages(lost)] == [CatchUp]
    assert [type(message) for _, message in sent_messages(kept)] == [Decided]


def test_a_lagging_server_is_also_sent_the_accept_in_flight() -> None:
    """The lagging server has missed that Accept too, and its vote may be needed."""
    sender = new_server()
    sender.decide(X)
    sender.write("y")
    (_, accept), *_ = sent_messages(sender.receive(promise_to(sender)), Accept)

    outbox = sender.receive(Sync(votes_from=0), sender="C", instance=1)

    assert sent_messages(outbox) == [("C", decided_message(X)), ("C", accept)]


def test_a_prepare_in_backoff_is_not_sent_with_the_links() -> None:
    """Not even the sender's own acceptor has promised the new proposal number yet."""
    sender = new_server()
    sender.decide(X)
    sender.write("y")
    for uid in ("B", "C"):
        sender.receive(Nack(acceptor=uid, proposal_id=A2, promised_id=B2), sender=uid)

    outbox = sender.receive(Sync(votes_from=0), sender="C", instance=1)

    assert sent_messages(outbox) == [("C", decided_message(X))]


def test_with_nothing_in_flight_no_vote_is_asked_for() -> None:
    sender = new_server()
    sender.decide(X)

    assert len(sent_messages(sender.receive(Sync(votes_from=0), instance=1))) == 1


# ---------------------------------------------------------------------------------- receiving links


def test_replayed_links_are_learned_in_order() -> None:
    lagging = new_server()

    outbox = lagging.receive(decided_message(X, Y, Z), instance=4)

    assert lagging.state.instance == 4
    assert lagging.state.snapshot.value == "z"
    assert outbox.save is not None
    assert outbox.save.decided == decided_message(X, Y, Z).links
    learned = events(outbox, EventKind.LEARNED)
    assert [event.details["link"] for event in learned] == [X, Y, Z]
    assert {event.details["told_by"] for event in learned} == {"B"}


def test_replayed_links_give_the_same_state_as_links_learned_from_votes() -> None:
    by_votes = new_server()
    by_replay = new_server()
    for link in (X, LINK_ELECTING_B, Y):
        by_votes.decide(link)

    by_replay.receive(decided_message(X, LINK_ELECTING_B, Y), instance=4)

    assert by_votes.state == by_replay.state
    assert by_votes.replica.recent_links == by_replay.replica.recent_links  # type: ignore[attr-defined]


def test_requests_in_a_replayed_link_are_answered() -> None:
    lagging = new_server()
    lagging.write("x", client="x")

    outbox = lagging.receive(decided_message(X), instance=2)

    assert outbox.answers == (
        Answer(request_id=make_request_id(1, "x"), outcome=Chosen(link=1, result=True)),
    )
    (change,) = outbox.changes
    assert isinstance(change, AppliedCommands)
    assert (change.link, change.commands, change.before) == (1, (("SET", "x"),), None)
    assert lagging.replica.queue == {}


def test_links_that_are_already_known_are_skipped() -> None:
    lagging = new_server()
    lagging.decide(X)

    new = lagging.receive(decided_message(X, Y), instance=3)
    again = lagging.receive(decided_message(X, Y), instance=3)

    assert new.save is not None
    assert new.save.decided == decided_message(Y, since=2).links
    assert again == Outbox()


def test_a_gap_before_the_replayed_links_is_requested() -> None:
    lagging = new_server()

    outbox = lagging.receive(decided_message(Z, since=3), instance=4)

    assert lagging.state.instance == 1
    assert sent_messages(outbox) == [("B", Sync(votes_from=0))]


def test_the_remaining_links_are_requested_at_once() -> None:
    lagging = new_server()
    lagging.receive(Sync(votes_from=0), instance=4)

    outbox = lagging.receive(decided_message(X, Y), instance=4)

    assert sent_messages(outbox) == [("B", Sync(votes_from=0))]
    assert outbox.send[0].instance == 3
    assert timer_changes(outbox)[Timer.CATCH_UP] == 0.5


def test_after_the_last_link_nothing_is_asked() -> None:
    lagging = new_server()
    lagging.receive(Sync(votes_from=0), instance=3)

    outbox = lagging.receive(decided_message(X, Y), instance=3)

    assert sent_messages(outbox) == []
    assert timer_changes(outbox)[Timer.CATCH_UP] is None


def test_no_round_begins_between_two_replayed_links() -> None:
    lagging = new_server()
    lagging.write("own", client="own")

    outbox = lagging.receive(decided_message(X, Y), instance=3)

    assert [envelope.instance for envelope in outbox.send] == [3, 3]
    assert [type(message) for _, message in sent_messages(outbox)] == [Prepare, Prepare]


def test_a_replayed_link_ends_the_voting_on_it() -> None:
    voted = AcceptorState(promised_id=B2, accepted_id=B2, accepted_value=X)
    lagging = new_server(state=stored_state(acceptor=voted))

    lagging.receive(decided_message(X), instance=2)

    assert lagging.state.acceptor == AcceptorState()


def test_a_replayed_link_0_is_refused() -> None:
    lagging = new_server()
    other = Founding(chain_id="chain-2", machine_kind="register", founders=())

    outbox = lagging.receive(decided_message(X, other), instance=3)

    assert refusals(outbox) == ["it reports a different link 0"]
    assert lagging.state == stored_state()


def test_links_of_another_chain_are_refused() -> None:
    lagging = new_server()

    outbox = lagging.receive(decided_message(X), instance=2, chain_id="chain-2")

    assert refusals(outbox) == [f"it is for chain chain-2, this is chain {CHAIN_ID}"]
    assert lagging.state == stored_state()


def test_a_server_without_link_0_ignores_replayed_links() -> None:
    """The server cannot verify which chain the links belong to."""
    empty_server = new_server(state=stored_state(instance=0, founding=None))

    assert empty_server.receive(decided_message(X), instance=2) == Outbox()
    assert empty_server.state.instance == 0


# ------------------------------------------------------------------------------------ with a master


def candidate_with_pending_lease() -> tuple[ManualReplica, NewMaster]:
    """Return a server that has sent an Accept to become master, and the link in that Accept."""
    candidate = ManualReplica(compose(STRATEGIES_WITH_MASTER))
    candidate.timeout(Timer.ELECTION)
    (_, accept), *_ = sent_messages(candidate.receive(promise_to(candidate)), Accept)
    assert isinstance(accept, Accept)
    return candidate, accept.value


def test_a_replayed_lease_link_counts_from_when_it_was_sent() -> None:
    """The followers cannot have started their lease timers any earlier."""
    candidate, lease_link = candidate_with_pending_lease()

    outbox = candidate.receive(decided_message(lease_link), instance=2)

    assert candidate.replica.lease is Timer.LEASE_LEFT
    assert Timer.LEASE_LEFT not in timer_changes(outbox), "it runs on, and is not set anew"


def test_a_replayed_lease_link_whose_timer_ran_out_gives_no_lease() -> None:
    candidate, lease_link = candidate_with_pending_lease()
    candidate.timeout(Timer.LEASE_LEFT)

    candidate.receive(decided_message(lease_link), instance=2)

    assert candidate.replica.lease is None


def test_a_master_learned_by_replay_is_respected_for_a_full_lease() -> None:
    voter = ManualReplica(compose(STRATEGIES_WITH_MASTER))

    outbox = voter.receive(decided_message(LINK_ELECTING_B), instance=2)

    assert timer_changes(outbox)[Timer.FOREIGN_LEASE] == LINK_ELECTING_B.lease_seconds


# ------------------------------------------------------------------------------------- in a cluster


def test_one_lost_request_costs_one_sync_and_one_reply() -> None:
    cluster, master = cluster_with_master()
    cluster.network.weather = NONE  # Without faults, messages stay in order.
    lost, other = other_uids(cluster, master)
    cluster.run_for(0.2)
    began = cluster.time.now
    cluster.block(master, lost)
    cluster.submit(other, ("SET", "x"))
    cluster.run_for(0.1)
    cluster.heal()
    cluster.submit(other, ("SET", "y"))
    cluster.run_for(0.1)

    assert len(set(current_link_numbers(cluster))) == 1
    assert cluster.servers[lost].replica.snapshot.value == "y"
    assert message_counts(cluster, server=lost, since=began)["Sync"] == 1
    sent_by_master = message_counts(cluster, server=master, since=began)
    assert (sent_by_master["Decided"], sent_by_master["CatchUp"]) == (1, 0)


@pytest.mark.slow
@pytest.mark.no_coverage
@pytest.mark.parametrize("seed", range(5))
def test_no_server_stays_behind_on_a_lossy_network(seed: int) -> None:
    cluster, master = cluster_with_master(seed=seed)
    cluster.network.weather = NetworkModel(
        delay_seconds_min=0.0005, delay_seconds_max=0.001, loss=0.05
    )
    began = cluster.time.now
    for number in range(100):
        cluster.submit(master, ("SET", str(number)))
        cluster.run_for(0.02)
    cluster.network.weather = CALM
    cluster.run_for(1.2)
    cluster.submit(master, ("SET", "last"))
    cluster.run_for(0.2)

    assert len(set(current_link_numbers(cluster))) == 1
    counts = message_counts(cluster, since=began)
    assert counts["Decided"] > 0
    assert counts["CatchUp"] == 0
    assert len(trace_events(cluster, "learned", since=began)) > 0


# ------------------------------------------------------------------------------ postponing messages

B1 = ProposalID(1, "B")


def follower_of_b() -> ManualReplica:
    """Return a server at link 1, whose master is B."""
    state = stored_state()
    return new_server(
        state=replace(state, snapshot=replace(state.snapshot, master=LINK_ELECTING_B))
    )


def test_a_follower_votes_on_a_postponed_request_once_it_has_the_missed_links() -> None:
    server = follower_of_b()
    server.receive(Accept(proposal_id=B1, value=Y), instance=2)
    server.receive(Accept(proposal_id=B1, value=Z), instance=3)

    server.receive(decided_message(X, Y), instance=3)

    assert (server.state.instance, server.state.acceptor.accepted_value) == (3, Z)


def test_only_the_masters_requests_are_postponed() -> None:
    server = follower_of_b()
    server.receive(Accept(proposal_id=ProposalID(2, "C"), value=Y), sender="C", instance=2)

    server.receive(decided_message(X), instance=2)

    assert server.state.acceptor.accepted_value is None


@pytest.mark.parametrize(
    "limit, value",
    [("POSTPONED_MESSAGES_MAX", 1), ("KEPT_CHARACTERS_MAX", 2 * replay.OVERHEAD_CHARACTERS)],
)
def test_the_oldest_postponed_message_is_dropped_at_a_limit(
    monkeypatch: pytest.MonkeyPatch, limit: str, value: int
) -> None:
    monkeypatch.setattr(replay, limit, value)
    server = follower_of_b()
    server.receive(Accept(proposal_id=B1, value=Y), instance=2)
    server.receive(Accept(proposal_id=B1, value=Z), instance=3)

    server.receive(decided_message(X), instance=2)
    assert server.state.acceptor.accepted_value is None
    server.receive(decided_message(Y, since=2), instance=3)
    assert server.state.acceptor.accepted_value == Z
