"""The acceptor in the chain: what it answers to whom, and what it does not vote on at all."""

import pytest
from tests.chain.support import (
    MASTER_B,
    ManualReplica,
    events,
    link_of,
    refusals,
    sent,
    stored_state,
    write,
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

VALUE = link_of(write("x"))
B2 = ProposalID(2, "B")
C2 = ProposalID(2, "C")


def test_a_promise_goes_to_the_proposer() -> None:
    """Who asked is told what was promised and accepted before."""
    outbox = ManualReplica().receive(Prepare(proposal_id=B2))

    assert sent(outbox) == [
        ("B", Promise(acceptor="A", proposal_id=B2, accepted_id=LOWEST, accepted_value=None))
    ]
    (event,) = events(outbox, EventKind.PROMISED)
    assert event.text == "promised 2.B"
    assert event.details == {"instance": 1, "proposal_id": B2, "accepted_id": LOWEST}


def test_an_acceptance_goes_to_all_learners() -> None:
    """Every server learns of every acceptance; this one without a message."""
    outbox = ManualReplica().receive(Accept(proposal_id=B2, value=VALUE))

    accepted = Accepted(acceptor="A", proposal_id=B2, value=VALUE)
    assert sent(outbox) == [("B", accepted), ("C", accepted)]
    (event,) = events(outbox, EventKind.ACCEPTED)
    assert event.text == "accepted 2.B"
    assert event.details == {"instance": 1, "proposal_id": B2, "value": VALUE}


@pytest.mark.parametrize(
    "message", [Prepare(proposal_id=B2), Accept(proposal_id=B2, value=VALUE)], ids=type
)
def test_a_proposal_below_the_promise_gets_a_nack(message: Prepare | Accept) -> None:
    """The proposer is told what was promised instead, and the trace too."""
    server = ManualReplica()
    server.receive(Prepare(proposal_id=C2), sender="C")

    outbox = server.receive(message)

    assert sent(outbox) == [("B", Nack(acceptor="A", proposal_id=B2, promised_id=C2))]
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
    """It may have forgotten a vote there: it neither answers nor changes, and tells the trace."""
    server = ManualReplica(state=stored_state(votes_from=2))

    outbox = server.receive(message)

    assert sent(outbox) == []
    assert outbox.save is None
    assert refusals(outbox) == ["no votes below link 2: some may have been forgotten"]


def test_a_server_votes_on_the_first_link_without_forgotten_votes() -> None:
    """On the link *votes_from* itself it votes."""
    server = ManualReplica(state=stored_state(votes_from=2, instance=2))

    assert [type(m) for _, m in sent(server.receive(Prepare(proposal_id=B2)))] == [Promise]


def test_a_server_learns_links_that_it_may_not_vote_on() -> None:
    """To count the others' acceptances is no vote."""
    server = ManualReplica(state=stored_state(votes_from=3))

    server.decide(VALUE)

    assert server.state.instance == 2
    assert server.state.snapshot.value == "x"


@pytest.mark.parametrize(
    "snapshot, owner", [(Snapshot(), "nobody"), (Snapshot(master=MASTER_B), "B")]
)
def test_proposal_number_1_is_refused_from_anyone_but_the_master(
    snapshot: Snapshot, owner: str
) -> None:
    """In every instance number 1 belongs to the master that the links before it name."""
    server = ManualReplica(state=stored_state(snapshot=snapshot))

    outbox = server.receive(Accept(proposal_id=ProposalID(1, "C"), value=VALUE), sender="C")

    assert sent(outbox) == []
    assert outbox.save is None
    assert refusals(outbox) == [f"number 1 belongs to the master, {owner}"]


def test_proposal_number_1_is_accepted_from_the_master() -> None:
    """Its owner may go straight to accept."""
    server = ManualReplica(state=stored_state(snapshot=Snapshot(master=MASTER_B)))

    server.receive(Accept(proposal_id=ProposalID(1, "B"), value=VALUE))

    assert server.state.acceptor == AcceptorState(
        promised_id=ProposalID(1, "B"), accepted_id=ProposalID(1, "B"), accepted_value=VALUE
    )


def test_the_master_may_use_other_numbers_too() -> None:
    """Only number 1 has an owner, and ownership takes no other number away."""
    server = ManualReplica(state=stored_state(snapshot=Snapshot(master=MASTER_B)))

    assert [type(m) for _, m in sent(server.receive(Prepare(proposal_id=B2)))] == [Promise]
    assert [type(m) for _, m in sent(server.receive(Prepare(proposal_id=C2)))] == [Promise]
