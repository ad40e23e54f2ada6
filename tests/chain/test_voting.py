"""Tests a replica as a Paxos acceptor: its replies, and when it must not vote."""

import pytest
from tests.chain.support import (
    LINK_ELECTING_B,
    ManualReplica,
    events,
    link_with_updates,
    refusals,
    sent_messages,
    stored_state,
    write_update,
)

from composable_paxos import (
    LOWEST,
    Accept,
    Accepted,
    AcceptorState,
    Nack,
    Prepare,
    Promise,
    ProposalID,
)
from multipaxos.chain.events import EventKind
from multipaxos.chain.links import Snapshot

VALUE = link_with_updates(write_update("x"))
B2 = ProposalID(2, "B")
C2 = ProposalID(2, "C")


def test_a_promise_goes_to_the_proposer() -> None:
    outbox = ManualReplica().receive(Prepare(proposal_id=B2))

    assert sent_messages(outbox) == [
        ("B", Promise(acceptor="A", proposal_id=B2, accepted_id=LOWEST, accepted_value=None))
    ]
    (event,) = events(outbox, EventKind.PROMISED)
    assert event.text == "promised 2.B"
    assert event.details == {"instance": 1, "proposal_id": B2, "accepted_id": LOWEST}


def test_an_acceptance_goes_to_all_learners() -> None:
    outbox = ManualReplica().receive(Accept(proposal_id=B2, value=VALUE))

    accepted = Accepted(acceptor="A", proposal_id=B2, value=VALUE)
    assert sent_messages(outbox) == [("B", accepted), ("C", accepted)]
    (event,) = events(outbox, EventKind.ACCEPTED)
    assert event.text == "accepted 2.B"
    assert event.details == {"instance": 1, "proposal_id": B2, "value": VALUE}


@pytest.mark.parametrize(
    "message", [Prepare(proposal_id=B2), Accept(proposal_id=B2, value=VALUE)], ids=type
)
def test_a_proposal_below_the_promise_gets_a_nack(message: Prepare | Accept) -> None:
    server = ManualReplica()
    server.receive(Prepare(proposal_id=C2), sender="C")

    outbox = server.receive(message)

    assert sent_messages(outbox) == [("B", Nack(acceptor="A", proposal_id=B2, promised_id=C2))]
    assert refusals(outbox) == ["promised 2.C"]
    (event,) = events(outbox, EventKind.REFUSED)
    assert event.details["promised_id"] == C2
    assert event.details["sender"] == "B"
    assert outbox.save is None


@pytest.mark.parametrize(
    "message", [Prepare(proposal_id=B2), Accept(proposal_id=B2, value=VALUE)], ids=type
)
def test_a_server_does_not_vote_where_it_may_have_forgotten_votes(
    message: Prepare | Accept,
) -> None:
    server = ManualReplica(state=stored_state(votes_from=2))

    outbox = server.receive(message)

    assert sent_messages(outbox) == []
    assert outbox.save is None
    assert refusals(outbox) == ["no votes below link 2: some may have been forgotten"]


def test_a_server_votes_on_the_first_link_without_forgotten_votes() -> None:
    server = ManualReplica(state=stored_state(votes_from=2, instance=2))

    outbox = server.receive(Prepare(proposal_id=B2))
    assert [type(message) for _, message in sent_messages(outbox)] == [Promise]


def test_a_server_learns_links_that_it_may_not_vote_on() -> None:
    server = ManualReplica(state=stored_state(votes_from=3))

    server.decide(VALUE)

    assert server.state.instance == 2
    assert server.state.snapshot.value == "x"


@pytest.mark.parametrize(
    "snapshot, owner", [(Snapshot(), "nobody"), (Snapshot(master=LINK_ELECTING_B), "B")]
)
def test_proposal_number_1_is_refused_from_anyone_but_the_master(
    snapshot: Snapshot, owner: str
) -> None:
    server = ManualReplica(state=stored_state(snapshot=snapshot))

    outbox = server.receive(Accept(proposal_id=ProposalID(1, "C"), value=VALUE), sender="C")

    assert sent_messages(outbox) == []
    assert outbox.save is None
    assert refusals(outbox) == [f"number 1 belongs to the master, {owner}"]


def test_proposal_number_1_is_accepted_from_the_master() -> None:
    server = ManualReplica(state=stored_state(snapshot=Snapshot(master=LINK_ELECTING_B)))

    server.receive(Accept(proposal_id=ProposalID(1, "B"), value=VALUE))

    assert server.state.acceptor == AcceptorState(
        promised_id=ProposalID(1, "B"), accepted_id=ProposalID(1, "B"), accepted_value=VALUE
    )


def test_the_master_may_use_other_numbers_too() -> None:
    server = ManualReplica(state=stored_state(snapshot=Snapshot(master=LINK_ELECTING_B)))

    outbox = server.receive(Prepare(proposal_id=B2))
    assert [type(message) for _, message in sent_messages(outbox)] == [Promise]
    outbox = server.receive(Prepare(proposal_id=C2))
    assert [type(message) for _, message in sent_messages(outbox)] == [Promise]
