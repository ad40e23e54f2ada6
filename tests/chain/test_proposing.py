"""The queue of a server's clients, and the rounds of the passive proposer."""

import pytest
from tests.chain.support import (
    LEGACY_LINK_0,
    ManualReplica,
    events,
    link_of,
    read,
    request,
    sent,
    stored_state,
    write,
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
    """Promise to an acceptor that has accepted nothing."""
    return Promise(
        acceptor=acceptor, proposal_id=proposal_id, accepted_id=LOWEST, accepted_value=None
    )


def outcomes(outbox: Outbox) -> list[Outcome]:
    """Return what the clients are told."""
    return [answer.outcome for answer in outbox.answers]


# -------------------------------------------------------------------------------------------- queue


def test_an_update_waits_for_its_link() -> None:
    """A client is not answered before its update is in the chain; the passive server sends none."""
    server = ManualReplica()

    outbox = server.write("x")

    assert outbox == Outbox()
    assert server.replica.queue == {request(): write("x", since=1)}
    assert server.replica.paxos.wish == link_of(write("x"))


def test_a_withdrawn_update_is_not_proposed() -> None:
    """But for the link in progress: that may be chosen, and is fought for until it is decided."""
    server = ManualReplica()
    server.write("x", client="one")
    server.write("y", client="two")

    for client in ("one", "two", "three"):
        server.replica.withdraw_update(request(client=client))

    assert list(server.replica.queue) == [request(client="one")]
    assert outcomes(server.decide(link_of(write("x", client="one")))) == []
    assert server.replica.paxos.wish is None


def test_an_update_records_the_link_at_its_arrival() -> None:
    """That is how the chain can tell later that it cannot be in an earlier link."""
    server = ManualReplica(state=stored_state(instance=7))

    server.write("x")

    assert server.replica.queue[request()].since == 7


def test_a_request_that_is_in_the_chain_is_answered_at_once() -> None:
    """A retry through any server gets the first answer again."""
    server = ManualReplica(state=stored_state(instance=5, snapshot=WITH_REQUEST_IN_LINK_4))

    outbox = server.write("x", 3)

    assert outcomes(outbox) == [Chosen(link=4, result=True)]
    assert server.replica.queue == {}


def test_a_superseded_request_has_an_unknown_outcome() -> None:
    """The chain does not remember whether it holds it: nobody promises anything."""
    server = ManualReplica(state=stored_state(instance=5, snapshot=WITH_REQUEST_IN_LINK_4))

    outbox = server.write("x", 2)

    assert [type(outcome) for outcome in outcomes(outbox)] == [Unknown]
    assert server.replica.queue == {}


def test_a_request_too_old_to_check_is_not_proposed() -> None:
    """A client that asked nobody before then knows that its request is not done."""
    server = ManualReplica(state=stored_state(instance=9, snapshot=Snapshot(forgotten_before=8)))

    server.replica.propose_update(request(), ("SET", "x"), since=7)

    assert outcomes(server.replica.take_outbox()) == [NOT_PROPOSED]
    assert server.replica.queue == {}


def test_a_queued_request_that_is_forgotten_has_an_unknown_outcome() -> None:
    """Another server may have proposed it meanwhile: here that is not known."""
    server = ManualReplica()
    server.write("x")

    server.replica.install(9, LEGACY_LINK_0, Snapshot(forgotten_before=8))

    assert outcomes(server.replica.take_outbox()) == [FORGOTTEN]


def test_a_repeated_read_is_not_answered_from_its_session() -> None:
    """The chain does not remember reads: whatever their number, they go into the next link."""
    server = ManualReplica(state=stored_state(instance=5, snapshot=WITH_REQUEST_IN_LINK_4))

    outbox = server.submit(request(3), ("GET",))

    assert outcomes(outbox) == []
    assert request(3) in server.replica.queue


def test_the_oldest_update_comes_first() -> None:
    """Updates are proposed in the order in which they came in."""
    server = ManualReplica()
    server.write("x", client="one")
    server.write("y", client="two")

    server.decide(link_of(write("x", client="one")))

    assert server.replica.paxos.wish == link_of(write("y", client="two"))


def test_an_update_that_lost_its_link_goes_into_the_next() -> None:
    """Another's value is chosen: ours is not lost, and its client goes on waiting."""
    server = ManualReplica()
    server.write("mine", client="one")

    outbox = server.decide(link_of(write("another", client="two")))

    assert outcomes(outbox) == []
    assert server.state.instance == 2
    assert server.replica.paxos.wish == link_of(write("mine", client="one"))


def test_a_server_with_a_full_queue_says_that_it_is_busy() -> None:
    """The request was not taken, and the client may go elsewhere."""
    server = ManualReplica(settings=Settings(queue_max=2))
    server.write("1", client="one")
    server.write("2", client="two")

    outbox = server.write("3", client="three")

    assert outcomes(outbox) == [Refused(reason="busy: 2 updates wait already")]
    assert request(client="three") not in server.replica.queue


def test_a_retry_of_a_queued_update_fits_a_full_queue() -> None:
    """It waits already: it takes no more room, and refusing it would be a lie."""
    server = ManualReplica(settings=Settings(queue_max=1))
    server.write("1", client="one")

    outbox = server.write("1", client="one")

    assert outcomes(outbox) == []


def test_each_link_makes_room_in_the_queue() -> None:
    """What is in the chain waits no more."""
    server = ManualReplica(settings=Settings(queue_max=1))
    server.write("1", client="one")
    server.decide(link_of(write("1", client="one")))

    server.write("2", client="two")

    assert list(server.replica.queue) == [request(client="two")]


def test_a_forwarded_update_is_queued_like_a_local_one() -> None:
    """It is proposed here; the answer is the other server's affair."""
    server = ManualReplica()

    server.receive(Forward(updates=(write("x"),)))
    outbox = server.decide(link_of(write("x")))

    assert outbox.answers == ()
    assert server.state.snapshot.value == "x"
    assert server.replica.queue == {}


def test_the_answer_to_a_forwarded_read_reaches_the_client() -> None:
    """The master read the value: the read need not go into the chain any more."""
    server = ManualReplica()
    server.submit(read().request_id, ("GET",))

    outbox = server.receive(Answered(request_id=read().request_id, link=4, result="x"))

    assert outcomes(outbox) == [Chosen(link=4, result="x")]
    assert server.replica.queue == {}


def test_an_answer_that_nobody_waits_for_is_ignored() -> None:
    """It may come twice, or after the read was answered another way."""
    outbox = ManualReplica().receive(Answered(request_id=request(), link=4, result="x"))

    assert outbox == Outbox()


# -------------------------------------------------------------------------------------- local reads


LOCAL_READ = LocalRead(
    update=read(),
    origin="A",
    outcome=Chosen(link=4, result="x"),
    lease=Timer.LEASE_LEFT,
)


def test_a_read_under_a_lease_is_answered_when_it_is_released() -> None:
    """The clock was looked at after the value was read."""
    server = ManualReplica()
    server.submit(read().request_id, ("GET",))

    outbox = server.release_read(LOCAL_READ)

    assert outcomes(outbox) == [Chosen(link=4, result="x")]


def test_a_forwarded_read_is_answered_to_the_forwarding_server() -> None:
    """The result travels back to where the client waits."""
    local_read = LocalRead(
        update=read(),
        origin="C",
        outcome=Chosen(link=4, result="x"),
        lease=Timer.LEASE_LEFT,
    )

    outbox = ManualReplica().release_read(local_read)

    assert sent(outbox) == [("C", Answered(request_id=read().request_id, link=4, result="x"))]


def test_only_a_chosen_outcome_is_sent_back() -> None:
    """What is not chosen is no answer to a read."""
    local_read = LocalRead(
        update=read(),
        origin="C",
        outcome=Refused(reason="no"),
        lease=Timer.LEASE_LEFT,
    )

    assert ManualReplica().release_read(local_read) == Outbox()


def test_a_read_whose_lease_ended_is_queued_again() -> None:
    """Its value cannot be vouched for: it goes through the chain."""
    server = ManualReplica()

    outbox = server.retry_read(LOCAL_READ)

    assert outbox.answers == ()
    assert server.replica.queue == {read().request_id: read()}


# ---------------------------------------------------------------------------------------- proposing


def test_a_round_goes_from_promises_to_a_link() -> None:
    """The passive server answers as proposer, but does not begin by itself."""
    server = ManualReplica()
    server.write("x")

    server.replica.start_round()
    prepared = server.replica.take_outbox()
    after_promise = server.receive(promise("B"))
    resolved = server.receive(Accepted(acceptor="B", proposal_id=A2, value=link_of(write("x"))))

    assert sent(prepared) == [(uid, Prepare(proposal_id=A2)) for uid in "BC"]
    assert sent(after_promise, Accept) == [
        (uid, Accept(proposal_id=A2, value=link_of(write("x")))) for uid in "BC"
    ]
    assert outcomes(resolved) == [Chosen(link=1, result=True)]


def test_promises_short_of_a_quorum_change_nothing() -> None:
    """In a cluster of five, the own promise and one more are not enough."""
    server = ManualReplica(servers="ABCDE")
    server.write("x")
    server.replica.start_round()
    server.replica.take_outbox()

    assert server.receive(promise("B")) == Outbox()


def test_ordinary_proposal_numbers_begin_at_2() -> None:
    """Number 1 is the master's."""
    server = ManualReplica()

    server.replica.start_round()

    assert sent(server.replica.take_outbox())[0] == ("B", Prepare(proposal_id=A2))


def test_a_round_that_is_refused_by_too_many_goes_on_with_the_next_number() -> None:
    """The passive server prepares again at once, above what refused it, and says why."""
    server = ManualReplica()
    server.replica.start_round()
    server.replica.take_outbox()
    nacks = [
        Nack(acceptor=uid, proposal_id=A2, promised_id=ProposalID(5, "C")) for uid in ("B", "C")
    ]

    first = server.receive(nacks[0])
    second = server.receive(nacks[1], sender="C")

    assert first == Outbox()
    assert sent(second)[0] == ("B", Prepare(proposal_id=ProposalID(6, "A")))
    (event,) = events(second, EventKind.ROUND_LOST)
    assert event.text == "too many refuse 2.A"
    assert event.details["proposal_id"] == A2
    assert event.details["promised_id"] == ProposalID(5, "C")


def test_nothing_is_proposed_without_state() -> None:
    """Whoever does not know whether it voted before must not begin rounds; its clients wait."""
    server = ManualReplica(empty_disk=True)
    server.start()

    server.write("x")

    assert not server.replica.may_propose()
    assert server.replica.paxos.wish is None
    assert list(server.replica.queue) == [request()]


def test_queued_updates_are_proposed_once_the_server_has_joined() -> None:
    """Joining takes up what came in before."""
    server = ManualReplica()
    server.replica.take_update(write("x"), origin="A")

    server.replica.joined()

    assert isinstance(server.replica.paxos.wish, Updates)


def test_queued_updates_are_proposed_when_another_servers_lease_ends() -> None:
    """The hook by which a strategy tells that rivals need not be respected any more."""
    server = ManualReplica()
    server.replica.queue[request()] = write("x")

    server.replica.foreign_lease_ended()

    assert server.replica.paxos.wish == link_of(write("x"))


def test_nothing_is_proposed_where_votes_may_have_been_forgotten() -> None:
    """Numbers used there before may be forgotten; the update waits for a link with a vote."""
    server = ManualReplica(state=stored_state(votes_from=2))
    server.write("x", client="one")
    assert not server.replica.may_propose()
    assert server.replica.paxos.wish is None

    server.decide(Nothing())

    assert server.replica.may_propose()
    assert server.replica.paxos.wish == link_of(write("x", client="one"))


def test_the_proposed_value_stays_for_the_whole_instance() -> None:
    """A second update does not change what a round may have promised to stand for."""
    server = ManualReplica()

    server.write("x", client="one")
    server.write("y", client="two")

    assert server.replica.paxos.wish == link_of(write("x", client="one"))


def test_a_command_is_proposed_as_the_client_gave_it() -> None:
    """The link holds the request's id and command."""
    server = ManualReplica()

    server.submit(request(9), ("SET", "abc"))

    (update,) = server.replica.paxos.wish.updates
    assert (update.request_id, update.command) == (request(9), ("SET", "abc"))


@pytest.mark.parametrize("timer", list(Timer))
def test_the_base_class_ignores_built_in_timers(timer: Timer) -> None:
    """Time is the strategies' concern."""
    assert ManualReplica().timeout(timer) == Outbox()
