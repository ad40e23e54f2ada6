"""
Tests how the replica's base class queues updates and proposes them.

The base class never starts the first Paxos round by itself.
"""

import pytest
from tests.chain.support import (
    LINK_0_WITHOUT_SETTINGS,
    ManualReplica,
    events,
    link_with_updates,
    make_request_id,
    read_update,
    sent_messages,
    stored_state,
    write_update,
)

from composable_paxos import (
    LOWEST,
    Accept,
    Accepted,
    Nack,
    Prepare,
    Promise,
    ProposalID,
)
from multipaxos.chain.effects import LocalRead, Outbox, Timer
from multipaxos.chain.events import EventKind
from multipaxos.chain.links import (
    FORGOTTEN,
    NOT_PROPOSED,
    Chosen,
    Nothing,
    Outcome,
    Refused,
    Session,
    Snapshot,
    Unknown,
    Updates,
)
from multipaxos.chain.messages import Answered, Forward
from multipaxos.chain.settings import Settings

A2 = ProposalID(2, "A")
WITH_REQUEST_IN_LINK_4 = Snapshot(
    value="x", sessions={"client": Session(sequence=3, link=4, result=True)}
)


def promise(acceptor: str, proposal_id: ProposalID = A2) -> Promise:
    """Return the promise of an acceptor that has accepted nothing."""
    return Promise(
        acceptor=acceptor, proposal_id=proposal_id, accepted_id=LOWEST, accepted_value=None
    )


def outcomes(outbox: Outbox) -> list[Outcome]:
    return [answer.outcome for answer in outbox.answers]


# -------------------------------------------------------------------------------------------- queue


def test_an_update_waits_for_its_link() -> None:
    server = ManualReplica()

    outbox = server.write("x")

    assert outbox == Outbox()
    assert server.replica.queue == {make_request_id(): write_update("x", since=1)}
    assert server.replica.paxos.wish == link_with_updates(write_update("x"))


def test_a_withdrawn_update_is_not_proposed() -> None:
    """The update for the link in progress stays queued, because it may still be chosen."""
    server = ManualReplica()
    server.write("x", client="one")
    server.write("y", client="two")

    for client in ("one", "two", "three"):
        server.replica.withdraw_update(make_request_id(client=client))

    assert list(server.replica.queue) == [make_request_id(client="one")]
    assert outcomes(server.decide(link_with_updates(write_update("x", client="one")))) == []
    assert server.replica.paxos.wish is None


def test_an_update_records_the_link_at_its_arrival() -> None:
    """No earlier link can hold the update, which limits the search for duplicates."""
    server = ManualReplica(state=stored_state(instance=7))

    server.write("x")

    assert server.replica.queue[make_request_id()].since == 7


def test_a_request_that_is_in_the_chain_is_answered_at_once() -> None:
    server = ManualReplica(state=stored_state(instance=5, snapshot=WITH_REQUEST_IN_LINK_4))

    outbox = server.write("x", 3)

    assert outcomes(outbox) == [Chosen(link=4, result=True)]
    assert server.replica.queue == {}


def test_a_superseded_request_has_an_unknown_outcome() -> None:
    server = ManualReplica(state=stored_state(instance=5, snapshot=WITH_REQUEST_IN_LINK_4))

    outbox = server.write("x", 2)

    assert [type(outcome) for outcome in outcomes(outbox)] == [Unknown]
    assert server.replica.queue == {}


def test_a_request_too_old_to_check_is_not_proposed() -> None:
    server = ManualReplica(state=stored_state(instance=9, snapshot=Snapshot(forgotten_before=8)))

    server.replica.propose_update(make_request_id(), ("SET", "x"), since=7)

    assert outcomes(server.replica.take_outbox()) == [NOT_PROPOSED]
    assert server.replica.queue == {}


def test_a_queued_request_that_is_forgotten_has_an_unknown_outcome() -> None:
    """Another server may have proposed the request meanwhile."""
    server = ManualReplica()
    server.write("x")

    # Catch up to link 9 from a snapshot.
    server.replica.install(9, LINK_0_WITHOUT_SETTINGS, Snapshot(forgotten_before=8))

    assert outcomes(server.replica.take_outbox()) == [FORGOTTEN]


def test_a_repeated_read_is_not_answered_from_its_session() -> None:
    server = ManualReplica(state=stored_state(instance=5, snapshot=WITH_REQUEST_IN_LINK_4))

    outbox = server.submit(make_request_id(3), ("GET",))

    assert outcomes(outbox) == []
    assert make_request_id(3) in server.replica.queue


def test_the_oldest_update_comes_first() -> None:
    server = ManualReplica()
    server.write("x", client="one")
    server.write("y", client="two")

    server.decide(link_with_updates(write_update("x", client="one")))

    assert server.replica.paxos.wish == link_with_updates(write_update("y", client="two"))


def test_an_update_that_lost_its_link_goes_into_the_next() -> None:
    server = ManualReplica()
    server.write("mine", client="one")

    outbox = server.decide(link_with_updates(write_update("another", client="two")))

    assert outcomes(outbox) == []
    assert server.state.instance == 2
    assert server.replica.paxos.wish == link_with_updates(write_update("mine", client="one"))


def test_a_server_with_a_full_queue_says_that_it_is_busy() -> None:
    server = ManualReplica(settings=Settings(queue_max=2))
    server.write("1", client="one")
    server.write("2", client="two")

    outbox = server.write("3", client="three")

    assert outcomes(outbox) == [Refused(reason="busy: 2 updates are already waiting")]
    assert make_request_id(client="three") not in server.replica.queue


def test_a_retry_of_a_queued_update_fits_a_full_queue() -> None:
    """A refusal would wrongly promise that the update will not be applied."""
    server = ManualReplica(settings=Settings(queue_max=1))
    server.write("1", client="one")

    outbox = server.write("1", client="one")

    assert outcomes(outbox) == []


def test_each_link_makes_room_in_the_queue() -> None:
    server = ManualReplica(settings=Settings(queue_max=1))
    server.write("1", client="one")
    server.decide(link_with_updates(write_update("1", client="one")))

    server.write("2", client="two")

    assert list(server.replica.queue) == [make_request_id(client="two")]


def test_a_forwarded_update_is_queued_like_a_local_one() -> None:
    server = ManualReplica()

    server.receive(Forward(updates=(write_update("x"),)))
    outbox = server.decide(link_with_updates(write_update("x")))

    assert outbox.answers == ()
    assert server.state.snapshot.value == "x"
    assert server.replica.queue == {}


def test_the_answer_to_a_forwarded_read_reaches_the_client() -> None:
    server = ManualReplica()
    server.submit(read_update().request_id, ("GET",))

    outbox = server.receive(Answered(request_id=read_update().request_id, link=4, result="x"))

    assert outcomes(outbox) == [Chosen(link=4, result="x")]
    assert server.replica.queue == {}


def test_an_answer_that_nobody_waits_for_is_ignored() -> None:
    outbox = ManualReplica().receive(Answered(request_id=make_request_id(), link=4, result="x"))

    assert outbox == Outbox()


# -------------------------------------------------------------------------------------- local reads


LOCAL_READ = LocalRead(
    update=read_update(),
    origin="A",
    outcome=Chosen(link=4, result="x"),
    lease=Timer.LEASE_LEFT,  # One of the master's two lease timers, "left" and "right".
)


def test_a_read_under_a_lease_is_answered_when_it_is_released() -> None:
    server = ManualReplica()
    server.submit(read_update().request_id, ("GET",))

    outbox = server.release_read(LOCAL_READ)

    assert outcomes(outbox) == [Chosen(link=4, result="x")]


def test_a_forwarded_read_is_answered_to_the_forwarding_server() -> None:
    local_read = LocalRead(
        update=read_update(),
        origin="C",
        outcome=Chosen(link=4, result="x"),
        lease=Timer.LEASE_LEFT,
    )

    outbox = ManualReplica().release_read(local_read)

    assert sent_messages(outbox) == [
        ("C", Answered(request_id=read_update().request_id, link=4, result="x"))
    ]


def test_without_the_strategy_for_reads_a_local_read_is_confirmed_by_a_link() -> None:
    server = ManualReplica()
    outcome = Chosen(link=0, result="x")
    local_read = LocalRead(
        update=read_update(), origin="C", outcome=outcome, lease=Timer.LEASE_LEFT
    )

    server.replica.confirm_reads([local_read])

    assert server.replica.paxos.wish == link_with_updates(read_update())


def test_a_read_whose_lease_ended_is_queued_again() -> None:
    server = ManualReplica()

    outbox = server.retry_read(LOCAL_READ)

    assert outbox.answers == ()
    assert server.replica.queue == {read_update().request_id: read_update()}


# ---------------------------------------------------------------------------------------- proposing


def test_a_round_goes_from_promises_to_a_link() -> None:
    server = ManualReplica()
    server.write("x")

    server.replica.start_round()
    prepared = server.replica.take_outbox()
    after_promise = server.receive(promise("B"))
    resolved = server.receive(
        Accepted(acceptor="B", proposal_id=A2, value=link_with_updates(write_update("x")))
    )

    assert sent_messages(prepared) == [(uid, Prepare(proposal_id=A2)) for uid in "BC"]
    assert sent_messages(after_promise, Accept) == [
        (uid, Accept(proposal_id=A2, value=link_with_updates(write_update("x")))) for uid in "BC"
    ]
    assert outcomes(resolved) == [Chosen(link=1, result=True)]


def test_promises_short_of_a_quorum_change_nothing() -> None:
    server = ManualReplica(servers="ABCDE")
    server.write("x")
    server.replica.start_round()
    server.replica.take_outbox()

    assert server.receive(promise("B")) == Outbox()


def test_ordinary_proposal_numbers_begin_at_2() -> None:
    """Number 1 is reserved for the master."""
    server = ManualReplica()

    server.replica.start_round()

    assert sent_messages(server.replica.take_outbox())[0] == ("B", Prepare(proposal_id=A2))


def test_a_round_that_is_refused_by_too_many_goes_on_with_the_next_number() -> None:
    server = ManualReplica()
    server.replica.start_round()
    server.replica.take_outbox()
    nacks = [
        Nack(acceptor=uid, proposal_id=A2, promised_id=ProposalID(5, "C")) for uid in ("B", "C")
    ]

    first = server.receive(nacks[0])
    second = server.receive(nacks[1], sender="C")

    assert first == Outbox()
    assert sent_messages(second)[0] == ("B", Prepare(proposal_id=ProposalID(6, "A")))
    (event,) = events(second, EventKind.ROUND_LOST)
    assert event.text == "too many refuse 2.A"
    assert event.details["proposal_id"] == A2
    assert event.details["promised_id"] == ProposalID(5, "C")


def test_nothing_is_proposed_without_state() -> None:
    server = ManualReplica(empty_disk=True)
    server.start()

    server.write("x")

    assert not server.replica.may_propose()
    assert server.replica.paxos.wish is None
    assert list(server.replica.queue) == [make_request_id()]


def test_queued_updates_are_proposed_once_the_server_has_joined() -> None:
    server = ManualReplica()
    server.replica.take_update(write_update("x"), origin="A")

    server.replica.joined()

    assert isinstance(server.replica.paxos.wish, Updates)


def test_queued_updates_are_proposed_when_another_servers_lease_ends() -> None:
    server = ManualReplica()
    server.replica.queue[make_request_id()] = write_update("x")

    server.replica.foreign_lease_ended()

    assert server.replica.paxos.wish == link_with_updates(write_update("x"))


def test_nothing_is_proposed_where_votes_may_have_been_forgotten() -> None:
    """The server could reuse a proposal number that it has forgotten."""
    server = ManualReplica(state=stored_state(votes_from=2))
    server.write("x", client="one")
    assert not server.replica.may_propose()
    assert server.replica.paxos.wish is None

    noop_link = Nothing()
    server.decide(noop_link)

    assert server.replica.may_propose()
    assert server.replica.paxos.wish == link_with_updates(write_update("x", client="one"))


def test_the_proposed_value_stays_for_the_whole_instance() -> None:
    server = ManualReplica()

    server.write("x", client="one")
    server.write("y", client="two")

    assert server.replica.paxos.wish == link_with_updates(write_update("x", client="one"))


def test_a_command_is_proposed_as_the_client_gave_it() -> None:
    server = ManualReplica()

    server.submit(make_request_id(9), ("SET", "abc"))

    (update,) = server.replica.paxos.wish.updates
    assert (update.request_id, update.command) == (make_request_id(9), ("SET", "abc"))


@pytest.mark.parametrize("timer", list(Timer))
def test_the_base_class_ignores_built_in_timers(timer: Timer) -> None:
    assert ManualReplica().timeout(timer) == Outbox()
