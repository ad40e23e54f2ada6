"""Forwarding: a server that must not propose hands its clients' updates to the master."""

from dataclasses import replace
from functools import partial

import pytest
from tests.chain.support import (
    INITIAL_MEMBERS,
    LEGACY_LINK_0,
    MASTER_B,
    ManualReplica,
    events,
    link_of,
    read,
    request,
    sent,
    stored_state,
    timers,
    write,
)
from tests.strategies.support import (
    cluster_with_master,
    link_of_call,
    message_counts,
    other_uids,
    result_of,
)

from multipaxos.chain.effects import Outbox, Timer
from multipaxos.chain.events import EventKind
from multipaxos.chain.links import NewMaster, Snapshot, Unknown, Updates
from multipaxos.chain.messages import RELEASE, Forward, IAmAt, Sync, WhereAreYou
from multipaxos.composition import compose
from multipaxos.instruments.simulation.servers.calls import ClientCall
from multipaxos.strategies.forwarding import (
    FORWARD_CHARACTERS_MAX,
    FORWARDS_AT_ONCE_MAX,
    RESENT_CHARACTERS_MAX,
)

FORWARDING = compose(("detours", "forwarding", "lease"))
LED_BY_B = stored_state(snapshot=Snapshot(master=MASTER_B))
POSITION_OF_B = IAmAt(
    asked_in="birth-of-A",
    birth="birth-of-B",
    newborn=False,
    may_have_voted_on=1,
    founders=INITIAL_MEMBERS,
    founding=LEGACY_LINK_0,
)
MASTER_C = NewMaster(uid="C", lease_seconds=2.0, bid="bid-of-C")


def follower() -> ManualReplica:
    """Return a server that respects B's lease."""
    server = ManualReplica(FORWARDING, state=LED_BY_B)
    server.start()
    return server


def test_an_update_goes_to_the_master() -> None:
    """It stays here as well, until it is in the chain."""
    server = follower()

    outbox = server.write("x")

    assert sent(outbox) == [("B", Forward(updates=(write("x"),)))]
    assert list(server.replica.queue) == [request()]
    assert timers(outbox) == {Timer.FORWARD: server.settings.retransmit_seconds}
    (event,) = events(outbox, EventKind.FORWARDED)
    assert event.text == "request client/1 goes to B"
    assert event.details["request_id"] == request()
    assert event.details["master"] == "B"


def test_only_the_new_update_is_forwarded_at_once() -> None:
    """The others are on their way already: they have their own time."""
    server = follower()
    server.write("x", client="one")

    outbox = server.write("y", client="two")

    assert sent(outbox) == [("B", Forward(updates=(write("y", client="two"),)))]
    assert timers(outbox) == {}


def test_an_undecided_update_is_forwarded_again() -> None:
    """Every second, and to all: a Forward may be lost, and nobody answers it."""
    server = follower()
    server.write("x", client="one")
    server.write("y", client="two")

    for _ in range(2):
        outbox = server.timeout(Timer.FORWARD)
        both = Forward(updates=(write("x", client="one"), write("y", client="two")))
        assert sent(outbox, Forward) == [("B", both), ("C", both)]
        assert timers(outbox) == {Timer.FORWARD: 1.0}


def test_forwarding_stops_when_the_update_is_in_the_chain() -> None:
    """The next time there is nothing to forward, and no time is set."""
    server = follower()
    server.write("x")
    server.decide(link_of(write("x")))

    assert server.timeout(Timer.FORWARD) == Outbox()


def test_a_later_update_restarts_the_forward_timer() -> None:
    """After a pause without anything to forward, time is set anew."""
    server = follower()
    server.write("x")
    server.decide(link_of(write("x")))
    server.timeout(Timer.FORWARD)

    assert timers(server.write("y", 2)) == {Timer.FORWARD: 1.0}


@pytest.mark.parametrize("links_behind, is_helped", [(1, True), (0, False)])
def test_a_server_that_forwards_a_decided_update_is_caught_up_if_behind(
    links_behind: int, is_helped: bool
) -> None:
    """It waits only because it has not learned of it."""
    server = ManualReplica(compose(("forwarding", "sync", "lease")), state=LED_BY_B)
    server.start()
    server.decide(link_of(write("x")))

    outbox = server.receive(
        Forward(updates=(write("x"),)), sender="C", instance=server.replica.instance - links_behind
    )

    assert bool(sent(outbox)) == is_helped


@pytest.mark.parametrize("reason", [Timer.FORWARD, MASTER_C])
def test_a_superseded_request_is_answered_instead_of_forwarded(
    reason: Timer | NewMaster,
) -> None:
    """Its client gave up and went on elsewhere: the master has nobody to tell that."""
    server = follower()
    server.write("x", 1)
    server.decide(link_of(write("y", 2)))

    outbox = server.timeout(reason) if isinstance(reason, Timer) else server.decide(reason)

    assert sent(outbox) == []
    assert [type(answer.outcome) for answer in outbox.answers] == [Unknown]
    assert server.replica.queue == {}


def test_other_timers_forward_nothing() -> None:
    """A repetition has its own time."""
    server = follower()
    server.write("x")

    assert server.timeout(Timer.RETRANSMIT) == Outbox()


def test_a_new_master_gets_the_queued_updates() -> None:
    """Without waiting for the next repetition."""
    server = follower()
    server.write("x")

    outbox = server.decide(MASTER_C)

    assert sent(outbox) == [("C", Forward(updates=(write("x"),)))]


def test_links_of_other_kinds_forward_nothing() -> None:
    """Only a change of masters is a reason to hurry."""
    server = follower()
    server.write("x", client="one")

    assert sent(server.decide(link_of(write("y", client="two")))) == []


def test_forwarding_is_limited_to_a_batch_at_a_time() -> None:
    """A long queue must not become one burst of datagrams."""
    server = follower()
    for number in range(100):
        server.write("x", client=f"client-{number}")

    outbox = server.timeout(Timer.FORWARD)

    (uid, forward), (another, same) = sent(outbox, Forward)
    assert (uid, another) == ("B", "C")
    assert forward == same
    assert isinstance(forward, Forward)
    assert len(forward.updates) == FORWARDS_AT_ONCE_MAX == 64
    assert forward.updates[0] == write("x", client="client-0")


def test_an_update_is_not_sent_straight_back_to_where_it_came_from() -> None:
    """The master sent it: it knows it."""
    server = follower()

    outbox = server.receive(Forward(updates=(write("x"),)), sender="B")

    assert sent(outbox) == []
    assert list(server.replica.queue) == [request()]


def test_large_updates_are_resent_one_at_a_time_and_not_at_renewals() -> None:
    """A server that encoded them all at each renewal would have no time left to send them."""
    server, value = follower(), "x" * RESENT_CHARACTERS_MAX
    server.write(value, client="first")
    server.write(value, client="second")

    at_renewal = sent(server.decide(replace(MASTER_B, bid="renewal")))
    at_timeout = sent(server.timeout(Timer.FORWARD))

    assert not [message for _, message in at_renewal if isinstance(message, Forward)]
    repeated = {message.updates for _, message in at_timeout if isinstance(message, Forward)}
    assert [update.request_id.client for updates in repeated for update in updates] == ["first"]


def test_an_update_of_a_third_server_goes_on_to_the_master() -> None:
    """Its sender believed in another master; this one knows better."""
    server = follower()

    outbox = server.receive(Forward(updates=(write("x"),)), sender="C")

    assert sent(outbox) == [("B", Forward(updates=(write("x"),)))]


@pytest.mark.parametrize("master", [None, "A"])
def test_nothing_is_forwarded_without_another_master(master: str | None) -> None:
    """Who may propose itself does so."""
    master_link = NewMaster(uid="A", lease_seconds=2.0, bid="b") if master else None
    server = ManualReplica(FORWARDING, state=stored_state(snapshot=Snapshot(master=master_link)))
    server.start()

    outbox = server.write("x")

    assert outbox == Outbox()
    assert server.replica.paxos.wish == link_of(write("x"))


def test_a_master_that_may_not_vote_yet_forwards_nothing() -> None:
    """Least of all to itself: its updates wait until it votes again."""
    master_link = NewMaster(uid="A", lease_seconds=2.0, bid="b")
    server = ManualReplica(
        FORWARDING, state=stored_state(votes_from=9, snapshot=Snapshot(master=master_link))
    )
    server.start()

    outbox = server.receive(Forward(updates=(write("x"),)))

    assert outbox == Outbox()
    assert list(server.replica.queue) == [request()]


def test_nothing_is_forwarded_when_the_lease_has_ended() -> None:
    """The named master may be dead: this server proposes by itself."""
    server = follower()
    server.timeout(Timer.FOREIGN_LEASE)

    assert sent(server.write("x")) == []
    assert server.replica.paxos.wish == link_of(write("x"))


def test_a_refused_update_is_not_forwarded() -> None:
    """A retry of what is in the chain is answered here."""
    server = follower()
    server.write("x")
    server.decide(link_of(write("x")))

    outbox = server.write("x")

    assert sent(outbox) == []
    assert len(outbox.answers) == 1


def test_a_read_is_forwarded_like_an_update() -> None:
    """The master answers it from its own state."""
    server = follower()

    outbox = server.submit(read().request_id, ("GET",))

    assert sent(outbox) == [("B", Forward(updates=(read(),)))]


# ------------------------------------------------------------------------------- on a whole cluster


def test_clients_of_all_servers_are_served_under_a_master() -> None:
    """Whichever server they ask, their updates reach the chain, each once."""
    cluster, _ = cluster_with_master()

    calls = [cluster.submit(uid, ("SET", f"{uid}{n}")) for n in range(10) for uid in "ABC"]
    cluster.run_for(3.0)

    link_numbers = {link_of_call(call) for call in calls}
    requests = []
    for link in link_numbers:
        chosen = cluster.invariants.chosen[link].value
        assert isinstance(chosen, Updates)
        requests += [update.request_id for update in chosen.updates]
    assert len(requests) == 30
    assert set(requests) == {call.request_id for call in calls}


def test_a_forward_that_was_lost_is_repeated() -> None:
    """A second later the update is on its way again, and its client hears of it."""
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
    """The master dies with the update: its server goes on without it."""
    cluster, master = cluster_with_master()
    (other, _) = other_uids(cluster, master)
    cluster.crash(master)

    call = cluster.submit(other, ("SET", "x"))
    cluster.run_for(5.0)
    read_call = cluster.submit(other, ("GET",))
    cluster.run_for(1.0)

    assert link_of_call(call) > 0
    assert result_of(read_call) == "x"


@pytest.mark.parametrize("excess, sizes", [(0, [2]), (1, [1, 1])])
def test_a_message_takes_updates_up_to_its_limit(excess: int, sizes: list[int]) -> None:
    """One character more, and the last update goes alone."""
    server = follower()
    server.write("", client="first")
    server.write(
        "x" * (FORWARD_CHARACTERS_MAX - 2 * write("").characters + excess), client="second"
    )

    forwards = [message for uid, message in sent(server.timeout(Timer.FORWARD)) if uid == "B"]

    assert [len(message.updates) for message in forwards if isinstance(message, Forward)] == sizes


def test_large_updates_do_not_share_a_message() -> None:
    """Sixty-four values of a megabyte in one message would fit no transport, ever."""
    server = follower()
    third, full_length = FORWARD_CHARACTERS_MAX // 3, FORWARD_CHARACTERS_MAX
    for number, length in enumerate([third] * 4 + [full_length] * 2 + [1] * 3):
        server.write("x" * length, client=f"client-{number}")

    outbox = server.timeout(Timer.FORWARD)

    forwards = [
        forward.updates
        for uid, forward in sent(outbox)
        if uid == "B" and isinstance(forward, Forward)
    ]
    assert [len(updates) for updates in forwards] == [2, 2, 1, 1, 3]
    assert [u.request_id.client for updates in forwards for u in updates] == [
        f"client-{number}" for number in range(9)
    ]


# ---------------------------------------------------------------------------------- taking a detour


@pytest.mark.parametrize("cut", ["both", "to the master", "from the master"])
def test_a_follower_that_is_cut_off_from_the_master_alone_is_served(cut: str) -> None:
    """Its updates and reads go through the third server, which tells it what became of them."""
    cluster, master = cluster_with_master()
    (follower, _) = other_uids(cluster, master)
    if cut != "from the master":
        cluster.network.wires.block(follower, master)
    if cut != "to the master":
        cluster.network.wires.block(master, follower)

    for number in range(4):
        write_call = cluster.submit(follower, ("SET", str(number)))
        assert cluster.run_until(partial(is_answered, write_call), limit_seconds=3.0)
        read_call = cluster.submit(follower, ("GET",))
        assert cluster.run_until(partial(is_answered, read_call), limit_seconds=3.0)
        assert result_of(read_call) == str(number)

    assert cluster.trusting() == [master]


@pytest.mark.uncounted
@pytest.mark.parametrize("cut", ["both", "to the master", "from the master"])
def test_updates_are_relayed_through_peers_at_once_until_the_master_answers(cut: str) -> None:
    """Only the first update waits to find out, though the master itself may still be heard."""
    cluster, master = cluster_with_master()
    (follower, _) = other_uids(cluster, master)
    if cut != "from the master":
        cluster.network.wires.block(follower, master)
    if cut != "to the master":
        cluster.network.wires.block(master, follower)
    cluster.submit(follower, ("SET", "first"))
    cluster.run_for(3.0)

    for number in range(10):
        call = cluster.submit(follower, ("SET", str(number)))
        assert cluster.run_until(partial(is_answered, call), limit_seconds=0.1)
        cluster.run_for(0.3)


def test_relaying_ends_when_the_master_answers() -> None:
    """The straight way costs fewer messages. Another's answer, or mere news, does not end it."""
    server = follower()
    server.write("x", client="one")
    first = server.timeout(Timer.FORWARD)

    server.receive(Sync(votes_from=0), sender="B")
    server.receive(POSITION_OF_B, sender="C")
    second = server.write("y", client="two")
    server.receive(POSITION_OF_B, sender="B")
    direct = server.write("z", client="three")

    for relayed in (first, second):
        position_request = WhereAreYou(birth="birth-of-A", release=RELEASE)
        assert sent(relayed, WhereAreYou) == [("B", position_request)]
        assert [uid for uid, _ in sent(relayed, Forward)] == ["B", "C"]
    assert [uid for uid, _ in sent(direct)] == ["B"]


def test_a_healed_cluster_uses_the_direct_route_again() -> None:
    """After one more update on the detour."""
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
    """Two servers that both take a detour would send it to each other for ever."""
    server = follower()

    first = server.receive(Forward(updates=(write("x"),)), sender="C")
    second = server.receive(Forward(updates=(write("x"),)), sender="C")

    assert sent(first) == [("B", Forward(updates=(write("x"),)))]
    assert sent(second) == []


def is_answered(call: ClientCall) -> bool:
    """Tell whether *call* has its answer."""
    return call.answered
