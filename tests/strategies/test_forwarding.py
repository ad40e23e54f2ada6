"""
The "forwarding" strategy sends a follower's requests to the master.

If the master is unreachable, the "detours" strategy relays the requests through peers.
"""

from dataclasses import replace
from functools import partial

import pytest
from tests.chain.support import (
    INITIAL_MEMBERS,
    LINK_0_WITHOUT_SETTINGS,
    LINK_ELECTING_B,
    ManualReplica,
    events,
    link_with_updates,
    make_request_id,
    read_update,
    sent_messages,
    stored_state,
    timer_changes,
    write_update,
)
from tests.strategies.support import (
    chosen_link_number,
    cluster_with_master,
    message_counts,
    other_uids,
    result_of,
)

from multipaxos.chain.effects import Outbox, Timer
from multipaxos.chain.events import EventKind
from multipaxos.chain.links import NewMaster, Snapshot, Unknown, Updates
from multipaxos.chain.messages import CURRENT_RELEASE, Forward, IAmAt, Sync, WhereAreYou
from multipaxos.composition import compose
from multipaxos.instruments.simulation.servers.calls import ClientCall
from multipaxos.strategies.forwarding import (
    FORWARD_CHARACTERS_MAX,
    FORWARDS_AT_ONCE_MAX,
    PROBE_CHARACTERS_MAX,
    RESENT_CHARACTERS_MAX,
)

FORWARDING = compose(("detours", "forwarding", "lease"))
LED_BY_B = stored_state(snapshot=Snapshot(master=LINK_ELECTING_B))
POSITION_OF_B = IAmAt(
    asked_in="birth-of-A",  # Echoes the incarnation id in the probe.
    birth="birth-of-B",
    newborn=False,  # B already knows the chain.
    may_have_voted_on=1,
    founders=INITIAL_MEMBERS,
    founding=LINK_0_WITHOUT_SETTINGS,
)
MASTER_C = NewMaster(uid="C", lease_seconds=2.0, bid="bid-of-C")


def follower() -> ManualReplica:
    """Return a started follower of the master B."""
    server = ManualReplica(FORWARDING, state=LED_BY_B)
    server.start()
    return server


def resend_backlog(server: ManualReplica) -> Outbox:
    """Let the master decide only the updates of a first retransmission, and return the second."""
    _, probe = sent_messages(server.timeout(Timer.FORWARD), Forward)[0]
    assert isinstance(probe, Forward)
    server.decide(link_with_updates(*probe.updates))
    return server.timeout(Timer.FORWARD)


def follower_with_large_update() -> ManualReplica:
    """Return a follower whose first retransmission has room for only this update."""
    server = follower()
    server.write("x" * PROBE_CHARACTERS_MAX, client="probe")
    return server


def test_an_update_goes_to_the_master() -> None:
    server = follower()

    outbox = server.write("x")

    assert sent_messages(outbox) == [("B", Forward(updates=(write_update("x"),)))]
    assert list(server.replica.queue) == [make_request_id()]
    assert timer_changes(outbox) == {Timer.FORWARD: server.settings.retransmit_seconds}
    (event,) = events(outbox, EventKind.FORWARDED)
    assert event.text == "request client/1 goes to B"
    assert event.details["request_id"] == make_request_id()
    assert event.details["master"] == "B"


def test_only_the_new_update_is_forwarded_at_once() -> None:
    server = follower()
    server.write("x", client="one")

    outbox = server.write("y", client="two")

    assert sent_messages(outbox) == [("B", Forward(updates=(write_update("y", client="two"),)))]
    assert timer_changes(outbox) == {}


def test_an_undecided_update_is_forwarded_again() -> None:
    """A Forward may be lost, and is never acknowledged."""
    server = follower()
    server.write("x", client="one")
    server.write("y", client="two")

    for _ in range(2):
        outbox = server.timeout(Timer.FORWARD)
        both = Forward(updates=(write_update("x", client="one"), write_update("y", client="two")))
        assert sent_messages(outbox, Forward) == [("B", both), ("C", both)]
        assert timer_changes(outbox) == {Timer.FORWARD: 1.0}


def test_forwarding_stops_when_the_update_is_in_the_chain() -> None:
    server = follower()
    server.write("x")
    server.decide(link_with_updates(write_update("x")))

    assert server.timeout(Timer.FORWARD) == Outbox()


def test_a_later_update_restarts_the_forward_timer() -> None:
    server = follower()
    server.write("x")
    server.decide(link_with_updates(write_update("x")))
    server.timeout(Timer.FORWARD)

    assert timer_changes(server.write("y", 2)) == {Timer.FORWARD: 1.0}


@pytest.mark.parametrize("links_behind, is_caught_up", [(1, True), (0, False)])
def test_a_server_that_forwards_a_decided_update_is_caught_up_if_behind(
    links_behind: int, is_caught_up: bool
) -> None:
    # "sync" is the catch-up strategy.
    server = ManualReplica(compose(("forwarding", "sync", "lease")), state=LED_BY_B)
    server.start()
    server.decide(link_with_updates(write_update("x")))

    outbox = server.receive(
        Forward(updates=(write_update("x"),)),
        sender="C",
        instance=server.replica.instance - links_behind,
    )

    assert bool(sent_messages(outbox)) == is_caught_up


@pytest.mark.parametrize("reason", [Timer.FORWARD, MASTER_C])
def test_a_superseded_request_is_answered_instead_of_forwarded(
    reason: Timer | NewMaster,
) -> None:
    """The client has sent its next request elsewhere, and the master would not report that."""
    server = follower()
    server.write("x", 1)
    server.decide(link_with_updates(write_update("y", 2)))

    outbox = server.timeout(reason) if isinstance(reason, Timer) else server.decide(reason)

    assert sent_messages(outbox) == []
    assert [type(answer.outcome) for answer in outbox.answers] == [Unknown]
    assert server.replica.queue == {}


def test_other_timers_forward_nothing() -> None:
    server = follower()
    server.write("x")

    assert server.timeout(Timer.RETRANSMIT) == Outbox()


def test_a_new_master_gets_the_queued_updates() -> None:
    server = follower()
    server.write("x")

    outbox = server.decide(MASTER_C)

    assert sent_messages(outbox) == [("C", Forward(updates=(write_update("x"),)))]


def test_links_of_other_kinds_forward_nothing() -> None:
    server = follower()
    server.write("x", client="one")

    assert sent_messages(server.decide(link_with_updates(write_update("y", client="two")))) == []


def test_forwarding_is_limited_to_a_batch_at_a_time() -> None:
    """A long queue must not become one burst of datagrams."""
    server = follower_with_large_update()
    for number in range(100):
        server.write("x", client=f"client-{number}")

    outbox = resend_backlog(server)

    (uid, forward), (another, same) = sent_messages(outbox, Forward)
    assert (uid, another) == ("B", "C")
    assert forward == same
    assert isinstance(forward, Forward)
    assert len(forward.updates) == FORWARDS_AT_ONCE_MAX == 64
    assert forward.updates[0] == write_update("x", client="client-0")


@pytest.mark.parametrize("decided_count", [0, 3, 20])
def test_a_master_that_is_only_slow_does_not_get_the_backlog_again(decided_count: int) -> None:
    server = follower()
    updates = [write_update("x" * 3000, client=f"client-{number}") for number in range(50)]
    for update in updates:
        server.write("x" * 3000, client=update.client)
    server.timeout(Timer.FORWARD)
    if decided_count:
        server.decide(link_with_updates(*updates[:decided_count]))

    outbox = server.timeout(Timer.FORWARD)

    resent = {forward for _, forward in sent_messages(outbox, Forward)}
    assert resent == {Forward(updates=(updates[decided_count],))}


def test_an_update_is_not_sent_straight_back_to_where_it_came_from() -> None:
    server = follower()

    outbox = server.receive(Forward(updates=(write_update("x"),)), sender="B")

    assert sent_messages(outbox) == []
    assert list(server.replica.queue) == [make_request_id()]


def test_large_updates_are_resent_one_at_a_time_and_not_at_renewals() -> None:
    """Encoding all of them at each lease renewal would leave no time to send them."""
    server = follower()
    value = "x" * RESENT_CHARACTERS_MAX
    server.write(value, client="first")
    server.write(value, client="second")

    at_renewal = sent_messages(server.decide(replace(LINK_ELECTING_B, bid="renewal")))
    at_timeout = sent_messages(server.timeout(Timer.FORWARD))

    assert not [message for _, message in at_renewal if isinstance(message, Forward)]
    repeated = {message.updates for _, message in at_timeout if isinstance(message, Forward)}
    assert [update.request_id.client for updates in repeated for update in updates] == ["first"]


def test_an_update_of_a_third_server_goes_on_to_the_master() -> None:
    server = follower()

    outbox = server.receive(Forward(updates=(write_update("x"),)), sender="C")

    assert sent_messages(outbox) == [("B", Forward(updates=(write_update("x"),)))]


@pytest.mark.parametrize("master", [None, "A"])
def test_nothing_is_forwarded_without_another_master(master: str | None) -> None:
    master_link = NewMaster(uid="A", lease_seconds=2.0, bid="b") if master else None
    server = ManualReplica(FORWARDING, state=stored_state(snapshot=Snapshot(master=master_link)))
    server.start()

    outbox = server.write("x")

    assert outbox == Outbox()
    assert server.replica.paxos.wish == link_with_updates(write_update("x"))


def test_a_master_that_may_not_vote_yet_forwards_nothing() -> None:
    master_link = NewMaster(uid="A", lease_seconds=2.0, bid="b")
    # `votes_from` is the first link on which the server may vote.
    server = ManualReplica(
        FORWARDING, state=stored_state(votes_from=9, snapshot=Snapshot(master=master_link))
    )
    server.start()

    outbox = server.receive(Forward(updates=(write_update("x"),)))

    assert outbox == Outbox()
    assert list(server.replica.queue) == [make_request_id()]


def test_nothing_is_forwarded_when_the_lease_has_ended() -> None:
    server = follower()
    server.timeout(Timer.FOREIGN_LEASE)  # B's lease expires.

    assert sent_messages(server.write("x")) == []
    assert server.replica.paxos.wish == link_with_updates(write_update("x"))


def test_a_refused_update_is_not_forwarded() -> None:
    server = follower()
    server.write("x")
    server.decide(link_with_updates(write_update("x")))

    outbox = server.write("x")

    assert sent_messages(outbox) == []
    assert len(outbox.answers) == 1


def test_a_read_is_forwarded_like_an_update() -> None:
    server = follower()

    outbox = server.submit(read_update().request_id, ("GET",))

    assert sent_messages(outbox) == [("B", Forward(updates=(read_update(),)))]


# ------------------------------------------------------------------------------- on a whole cluster


def test_clients_of_all_servers_are_served_under_a_master() -> None:
    cluster, _ = cluster_with_master()

    calls = [cluster.submit(uid, ("SET", f"{uid}{n}")) for n in range(10) for uid in "ABC"]
    cluster.run_for(3.0)

    link_numbers = {chosen_link_number(call) for call in calls}
    requests = []
    for link in link_numbers:
        chosen = cluster.invariants.chosen[link].value
        assert isinstance(chosen, Updates)
        requests += [update.request_id for update in chosen.updates]
    assert len(requests) == 30
    assert set(requests) == {call.request_id for call in calls}


def test_a_forward_that_was_lost_is_repeated() -> None:
    cluster, master = cluster_with_master()
    (other, _) = other_uids(cluster, master)
    cluster.block(other, master)
    call = cluster.submit(other, ("SET", "x"))
    cluster.run_for(0.5)
    assert cluster.unanswered == [call]
    cluster.heal()

    cluster.run_for(1.0)

    assert cluster.unanswered == []
    assert message_counts(cluster, server=other)["Forward"] >= 2


def test_updates_that_wait_for_a_dead_master_are_proposed_after_its_lease() -> None:
    cluster, master = cluster_with_master()
    (other, _) = other_uids(cluster, master)
    cluster.crash(master)

    call = cluster.submit(other, ("SET", "x"))
    cluster.run_for(5.0)
    read_call = cluster.submit(other, ("GET",))
    cluster.run_for(1.0)

    assert chosen_link_number(call) > 0
    assert result_of(read_call) == "x"


@pytest.mark.parametrize("excess, sizes", [(0, [2]), (1, [1, 1])])
def test_a_message_takes_updates_up_to_its_limit(excess: int, sizes: list[int]) -> None:
    server = follower_with_large_update()
    server.write("", client="first")
    server.write(
        "x" * (FORWARD_CHARACTERS_MAX - 2 * write_update("").characters + excess), client="second"
    )

    forwards = [message for uid, message in sent_messages(resend_backlog(server)) if uid == "B"]

    assert [len(message.updates) for message in forwards if isinstance(message, Forward)] == sizes


def test_large_updates_do_not_share_a_message() -> None:
    """A message with 64 values of a megabyte each would exceed every transport's limit."""
    server = follower_with_large_update()
    third = FORWARD_CHARACTERS_MAX // 3
    full_length = FORWARD_CHARACTERS_MAX
    for number, length in enumerate([third] * 4 + [full_length] * 2 + [1] * 3):
        server.write("x" * length, client=f"client-{number}")

    outbox = resend_backlog(server)

    forwards = [
        forward.updates
        for uid, forward in sent_messages(outbox)
        if uid == "B" and isinstance(forward, Forward)
    ]
    assert [len(updates) for updates in forwards] == [2, 2, 1, 1, 3]
    assert [u.request_id.client for updates in forwards for u in updates] == [
        f"client-{number}" for number in range(9)
    ]


# --------------------------------------------------------------------------- relaying through peers


@pytest.mark.parametrize("blocked_direction", ["both", "to the master", "from the master"])
def test_a_follower_that_is_cut_off_from_the_master_alone_is_served(blocked_direction: str) -> None:
    cluster, master = cluster_with_master()
    (follower, _) = other_uids(cluster, master)
    if blocked_direction != "from the master":
        cluster.network.wires.block(follower, master)
    if blocked_direction != "to the master":
        cluster.network.wires.block(master, follower)

    for number in range(4):
        write_call = cluster.submit(follower, ("SET", str(number)))
        assert cluster.run_until(partial(is_answered, write_call), limit_seconds=3.0)
        read_call = cluster.submit(follower, ("GET",))
        assert cluster.run_until(partial(is_answered, read_call), limit_seconds=3.0)
        assert result_of(read_call) == str(number)

    assert cluster.trusting() == [master]


@pytest.mark.no_coverage
@pytest.mark.parametrize("blocked_direction", ["both", "to the master", "from the master"])
def test_updates_are_relayed_through_peers_at_once_until_the_master_answers(
    blocked_direction: str,
) -> None:
    cluster, master = cluster_with_master()
    (follower, _) = other_uids(cluster, master)
    if blocked_direction != "from the master":
        cluster.network.wires.block(follower, master)
    if blocked_direction != "to the master":
        cluster.network.wires.block(master, follower)
    cluster.submit(follower, ("SET", "first"))
    cluster.run_for(3.0)

    for number in range(10):
        call = cluster.submit(follower, ("SET", str(number)))
        assert cluster.run_until(partial(is_answered, call), limit_seconds=0.1)
        cluster.run_for(0.3)


def test_relaying_ends_when_the_master_answers() -> None:
    server = follower()
    server.write("x", client="one")
    first = server.timeout(Timer.FORWARD)

    server.receive(Sync(votes_from=0), sender="B")  # A position report, but no reply to the probe.
    server.receive(POSITION_OF_B, sender="C")
    second = server.write("y", client="two")
    server.receive(POSITION_OF_B, sender="B")
    direct = server.write("z", client="three")

    for relayed in (first, second):
        position_request = WhereAreYou(birth="birth-of-A", release=CURRENT_RELEASE)
        assert sent_messages(relayed, WhereAreYou) == [("B", position_request)]
        assert [uid for uid, _ in sent_messages(relayed, Forward)] == ["B", "C"]
    assert [uid for uid, _ in sent_messages(direct)] == ["B"]


def test_a_healed_cluster_uses_the_direct_route_again() -> None:
    cluster, master = cluster_with_master()
    (follower, third) = other_uids(cluster, master)
    cluster.network.wires.block(follower, master)
    cluster.submit(follower, ("SET", "first"))
    cluster.run_for(3.0)
    cluster.heal()
    cluster.submit(follower, ("SET", "second"))
    cluster.run_for(0.5)
    healed_at = cluster.time.now

    call = cluster.submit(follower, ("SET", "third"))
    cluster.run_for(0.5)

    assert call.answered
    assert message_counts(cluster, server=follower, since=healed_at)["Forward"] == 1
    assert message_counts(cluster, server=third, since=healed_at)["Forward"] == 0


def test_an_update_is_relayed_once() -> None:
    """Two relaying servers would otherwise send the update back and forth forever."""
    server = follower()

    first = server.receive(Forward(updates=(write_update("x"),)), sender="C")
    second = server.receive(Forward(updates=(write_update("x"),)), sender="C")

    assert sent_messages(first) == [("B", Forward(updates=(write_update("x"),)))]
    assert sent_messages(second) == []


def is_answered(call: ClientCall) -> bool:
    return call.answered
