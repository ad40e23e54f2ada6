"""``PaxosInstance``: one server's proposer, acceptor and learner for a single Paxos decision."""

import pytest

import composable_paxos
from composable_paxos import (
    LOWEST,
    Accept,
    Accepted,
    AcceptorState,
    Message,
    Nack,
    PaxosInstance,
    Prepare,
    Promise,
    ProposalID,
    Quorums,
    Resolution,
)

FIRST = ProposalID(1, "A")
SECOND = ProposalID(2, "B")
FOURTH = ProposalID(4, "C")


def new_instance(acceptors: str = "ABC", state: AcceptorState | None = None) -> PaxosInstance:
    """Return A's part of an instance, resumed from *state* if there is one."""
    return PaxosInstance("A", Quorums.majority(acceptors), state or AcceptorState())


# ----------------------------------------------------------------------------------------- dispatch


def test_a_prepare_goes_to_the_acceptor() -> None:
    instance = new_instance()

    promised = instance.receive(Prepare(proposal_id=SECOND))
    refused = instance.receive(Prepare(proposal_id=FIRST))

    assert promised == Promise(
        acceptor="A", proposal_id=SECOND, accepted_id=LOWEST, accepted_value=None
    )
    assert refused == Nack(acceptor="A", proposal_id=FIRST, promised_id=SECOND)


def test_an_accept_goes_to_the_acceptor() -> None:
    instance = new_instance()

    accepted = instance.receive(Accept(proposal_id=SECOND, value="y"))
    refused = instance.receive(Accept(proposal_id=FIRST, value="x"))

    assert accepted == Accepted(acceptor="A", proposal_id=SECOND, value="y")
    assert refused == Nack(acceptor="A", proposal_id=FIRST, promised_id=SECOND)


def test_a_promise_goes_to_the_proposer() -> None:
    instance = new_instance()
    instance.propose_value("x")
    instance.prepare()
    replies = [
        instance.receive(
            Promise(acceptor=uid, proposal_id=FIRST, accepted_id=LOWEST, accepted_value=None)
        )
        for uid in "BC"
    ]

    assert replies == [None, Accept(proposal_id=FIRST, value="x")]


def test_a_nack_goes_to_the_proposer() -> None:
    instance = new_instance()
    instance.prepare()
    replies = [
        instance.receive(Nack(acceptor=uid, proposal_id=FIRST, promised_id=SECOND)) for uid in "BC"
    ]

    assert replies == [None, Prepare(proposal_id=ProposalID(3, "A"))]


def test_an_accepted_goes_to_the_learner() -> None:
    instance = new_instance()
    replies = [
        instance.receive(Accepted(acceptor=uid, proposal_id=SECOND, value="y")) for uid in "BC"
    ]

    assert replies == [
        None,
        Resolution(proposal_id=SECOND, value="y", acceptors=frozenset("BC")),
    ]


def test_a_single_server_agrees_with_itself() -> None:
    instance = new_instance("A")
    instance.propose_value("x")
    message: Message = instance.prepare()

    for _ in range(3):
        reply = instance.receive(message)
        assert reply is not None
        assert not isinstance(reply, Resolution)
        message = reply

    assert instance.receive(message) == Resolution(
        proposal_id=FIRST, value="x", acceptors=frozenset("A")
    )


# ------------------------------------------------------------------------------------------ numbers


@pytest.mark.parametrize(
    "message",
    [
        Prepare(proposal_id=FOURTH),
        Accept(proposal_id=FOURTH, value="z"),
        Nack(acceptor="B", proposal_id=FIRST, promised_id=FOURTH),
        Promise(acceptor="B", proposal_id=FIRST, accepted_id=FOURTH, accepted_value="z"),
    ],
    ids=lambda message: type(message).__name__,
)
def test_a_round_is_numbered_above_every_proposal_seen(message: Message) -> None:
    instance = new_instance()

    instance.receive(message)

    assert instance.prepare() == Prepare(proposal_id=ProposalID(5, "A"))


@pytest.mark.parametrize(
    "message", [Prepare(proposal_id=FIRST), Accept(proposal_id=FIRST, value="x")]
)
def test_a_refused_number_does_not_lower_the_next_round(message: Message) -> None:
    instance = new_instance(state=AcceptorState(promised_id=FOURTH))

    reply = instance.receive(message)

    assert reply == Nack(acceptor="A", proposal_id=FIRST, promised_id=FOURTH)
    assert instance.prepare() == Prepare(proposal_id=ProposalID(5, "A"))


def test_proposal_numbers_keep_increasing_after_a_restart() -> None:
    """A number used before the crash must not be used for another value after it."""
    instance = new_instance()
    prepare = instance.prepare()
    instance.receive(prepare)

    restarted = new_instance(state=instance.state)

    assert prepare == Prepare(proposal_id=FIRST)
    assert restarted.prepare() == Prepare(proposal_id=ProposalID(2, "A"))


def test_rounds_of_an_instance_begin_at_its_lowest_number() -> None:
    instance = PaxosInstance("A", Quorums.majority("ABC"), AcceptorState(), lowest_number=2)

    assert instance.prepare() == Prepare(proposal_id=ProposalID(2, "A"))


# ------------------------------------------------------------------------------ values of proposals


def test_an_acceptor_knows_the_value_of_the_proposal_it_accepted() -> None:
    instance = new_instance()
    instance.receive(Accept(proposal_id=SECOND, value="y"))

    assert instance.value_of(SECOND) == "y"


def test_a_proposer_knows_the_value_of_its_proposal() -> None:
    instance = new_instance()
    instance.receive(Accept(proposal_id=FIRST, value="x"))
    instance.skip_prepare(FOURTH, "z")

    assert instance.value_of(FOURTH) == "z"
    assert instance.value_of(FIRST) == "x"


def test_a_proposal_that_was_neither_accepted_nor_proposed_has_no_known_value() -> None:
    instance = new_instance()
    instance.receive(Accept(proposal_id=FIRST, value="x"))
    instance.receive(Accept(proposal_id=FOURTH, value="z"))
    instance.propose_value("wish")
    prepare = instance.prepare()

    unknown = [instance.value_of(number) for number in (FIRST, SECOND, prepare.proposal_id)]

    assert unknown == [None, None, None]


# ----------------------------------------------------------------------------------------- restarts


def test_a_restarted_instance_keeps_what_its_acceptor_remembers() -> None:
    instance = new_instance()
    instance.propose_value("wish")
    instance.receive(Accept(proposal_id=SECOND, value="y"))
    instance.receive(Accepted(acceptor="B", proposal_id=SECOND, value="y"))

    restarted = new_instance(state=instance.state)

    assert restarted.state == AcceptorState(
        promised_id=SECOND, accepted_id=SECOND, accepted_value="y"
    )
    assert restarted.value is None
    assert restarted.request_in_flight() is None
    assert restarted.accepted_by(SECOND) == frozenset()


def test_an_accept_above_the_promise_is_a_promise_after_a_restart() -> None:
    instance = new_instance()
    instance.receive(Prepare(proposal_id=FIRST))
    instance.receive(Accept(proposal_id=FOURTH, value="z"))

    restarted = new_instance(state=instance.state)

    assert restarted.receive(Accept(proposal_id=SECOND, value="y")) == Nack(
        acceptor="A", proposal_id=SECOND, promised_id=FOURTH
    )


def test_the_package_exports_what_it_names() -> None:
    assert len(set(composable_paxos.__all__)) == len(composable_paxos.__all__)
    assert all(hasattr(composable_paxos, name) for name in composable_paxos.__all__)
