"""Tests that a replica applies links in order and once, whether from votes or from a snapshot."""

import pytest
from tests.chain.support import (
    CHAIN_ID,
    LINK_0_WITHOUT_SETTINGS,
    LINK_ELECTING_B,
    ManualReplica,
    events,
    link_with_updates,
    make_request_id,
    read_update,
    stored_state,
    write_update,
)

from composable_paxos import Accepted, AcceptorState, Prepare, ProposalID
from multipaxos.chain.effects import Outbox
from multipaxos.chain.events import EventKind
from multipaxos.chain.links import (
    Chosen,
    DecidedLink,
    Founding,
    Nothing,
    Session,
    Snapshot,
    Unknown,
)
from multipaxos.chain.settings import Settings

B2 = ProposalID(2, "B")
VALUE = link_with_updates(write_update("x"))


# ------------------------------------------------------------------------------------- link by link


def test_a_quorum_of_acceptances_closes_the_link() -> None:
    server = ManualReplica()

    outbox = server.decide(VALUE)

    assert outbox.save is not None
    assert outbox.save.decided == (DecidedLink(number=1, link=VALUE),)
    assert outbox.save.state.instance == 2
    assert outbox.save.state.snapshot.value == "x"
    assert outbox.save.state.acceptor == AcceptorState()


def test_the_resolved_event_lists_the_quorum() -> None:
    (event,) = events(ManualReplica().decide(VALUE), EventKind.RESOLVED)

    assert event.text == "link 1 is decided"
    assert event.details == {
        "instance": 1,
        "link": VALUE,
        "proposal_id": B2,
        "acceptors": ("B", "C"),
    }


def test_one_acceptance_closes_nothing() -> None:
    outbox = ManualReplica().receive(Accepted(acceptor="B", proposal_id=B2, value=VALUE))

    assert outbox == Outbox()


def test_a_client_is_answered_by_whichever_server_it_waits_at() -> None:
    server = ManualReplica()
    server.submit(make_request_id(1, "reader"), ("GET",))

    outbox = server.decide(link_with_updates(write_update("x"), read_update()))

    (answer,) = outbox.answers
    assert answer.request_id == make_request_id(1, "reader")
    assert answer.outcome == Chosen(link=1, result="x")
    assert server.replica.queue == {}


def test_link_0_sets_the_chain_id() -> None:
    server = ManualReplica(state=stored_state(founding=None, instance=0))
    assert server.replica.chain_id == ""

    server.decide(LINK_0_WITHOUT_SETTINGS, acceptors="ABC")

    assert server.replica.chain_id == CHAIN_ID
    assert server.state.founding == LINK_0_WITHOUT_SETTINGS
    assert server.state.instance == 1


def test_the_chain_names_its_master() -> None:
    server = ManualReplica()
    assert server.replica.master is None

    server.decide(LINK_ELECTING_B)

    assert server.replica.master == "B"


def test_votes_belong_to_one_instance() -> None:
    server = ManualReplica()
    server.receive(Prepare(proposal_id=ProposalID(9, "C")), sender="C")

    server.decide(VALUE, proposal_id=ProposalID(9, "C"))
    server.receive(Prepare(proposal_id=B2))

    assert server.state.acceptor == AcceptorState(promised_id=B2)


def test_clients_beyond_sessions_max_are_forgotten() -> None:
    server = ManualReplica(settings=Settings(sessions_max=2))

    server.decide(
        link_with_updates(*(write_update("x", client=name) for name in ("one", "two", "three")))
    )

    assert list(server.state.snapshot.sessions) == ["two", "three"]


# -------------------------------------------------------------------------------------- catching up


def install_snapshot(server: ManualReplica, instance: int, snapshot: Snapshot) -> Outbox:
    server.replica.install(instance, LINK_0_WITHOUT_SETTINGS, snapshot)
    return server.replica.take_outbox()


def test_a_catch_up_replaces_the_whole_state() -> None:
    server = ManualReplica(state=stored_state(founding=None, instance=0))
    server.receive(Prepare(proposal_id=B2))
    snapshot = Snapshot(value="x", master=LINK_ELECTING_B, forgotten_before=3)

    outbox = install_snapshot(server, 8, snapshot)

    assert outbox.save is not None
    assert outbox.save.decided == ()
    assert server.state == stored_state(instance=8, snapshot=snapshot)
    (event,) = events(outbox, EventKind.CAUGHT_UP)
    assert event.text == "caught up with links 0 to 7"
    assert event.details == {"instance": 8, "value": "x"}


def test_clients_whose_updates_are_in_the_skipped_links_are_answered() -> None:
    server = ManualReplica()
    server.write("1", 1, "one")  # The value, the sequence number, and the client.
    server.write("2", 1, "two")
    server.write("3", 1, "three")
    sessions = {
        "one": Session(sequence=1, link=4, result=True),
        "two": Session(sequence=2, link=5, result=True),
    }

    outbox = install_snapshot(server, 8, Snapshot(sessions=sessions))

    assert [(answer.request_id, type(answer.outcome)) for answer in outbox.answers] == [
        (make_request_id(1, "one"), Chosen),
        (make_request_id(1, "two"), Unknown),
    ]
    assert list(server.replica.queue) == [make_request_id(1, "three")]


def test_updates_missing_from_the_skipped_links_are_proposed_next() -> None:
    server = ManualReplica()
    server.write("x")

    install_snapshot(server, 8, Snapshot())

    assert server.replica.paxos.wish == link_with_updates(write_update("x"))


def test_reads_stay_queued_through_a_catch_up() -> None:
    """Sessions hold no results of reads, even if a write had the same sequence number."""
    server = ManualReplica()
    server.submit(make_request_id(1, "one"), ("GET",))

    outbox = install_snapshot(
        server, 8, Snapshot(sessions={"one": Session(sequence=1, link=4, result=True)})
    )

    assert outbox.answers == ()
    assert list(server.replica.queue) == [make_request_id(1, "one")]


@pytest.mark.parametrize("instance", [0, 1])
def test_a_chain_never_goes_back(instance: int) -> None:
    server = ManualReplica()

    violated_invariant = "AppliedOnce"
    with pytest.raises(AssertionError, match=violated_invariant):
        server.replica.install(instance, LINK_0_WITHOUT_SETTINGS, Snapshot())


def test_only_link_0_sets_the_chain_id() -> None:
    server = ManualReplica()

    server.decide(Nothing())

    assert server.state.founding == LINK_0_WITHOUT_SETTINGS
    assert isinstance(server.state.founding, Founding)
