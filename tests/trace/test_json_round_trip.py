"""Protocol objects survive the conversion to a trace's JSON (``plain``) and back (``unplain``)."""

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.runtime import generators

from composable_paxos import LOWEST, Message, ProposalID
from multipaxos.chain.links import Chosen, Code, DecidedLink, Outcome, Refused, RequestID, Unknown
from multipaxos.chain.messages import ChainMessage
from multipaxos.composition import MESSAGES
from multipaxos.trace import (
    parse_link,
    parse_message,
    parse_outcome,
    parse_proposal,
    parse_request,
    plain,
    unplain,
)

OUTCOMES = (
    st.builds(Chosen, link=generators.integers, result=generators.results)
    | st.builds(Refused, reason=generators.strings)
    | st.builds(Unknown, reason=generators.strings)
)


def through_json(value: object) -> Any:
    """Return *value* as a reader of a trace file gets it."""
    return json.loads(json.dumps(plain(value)))


@given(st.one_of(*generators.messages.values()))
def test_every_message_round_trips(message: Message | ChainMessage) -> None:
    assert parse_message(through_json(message)) == message


def test_the_round_trip_covers_every_message() -> None:
    names = set(MESSAGES)

    assert {name.replace("_", "") for name in generators.messages} == {n.lower() for n in names}


@given(generators.links, OUTCOMES, generators.proposal_ids, generators.request_ids)
def test_links_outcomes_and_ids_round_trip(
    link: Any, outcome: Outcome, proposal_id: ProposalID, request_id: RequestID
) -> None:
    assert parse_link(through_json(link)) == link
    assert parse_outcome(through_json(outcome)) == outcome
    assert parse_proposal(through_json(proposal_id)) == proposal_id
    assert parse_request(through_json(request_id)) == request_id
    decided = (DecidedLink(number=3, link=link),)
    assert unplain(through_json(decided), tuple[DecidedLink, ...]) == decided


def test_the_lowest_proposal_round_trips() -> None:
    # A proposal id is written "number.server". LOWEST is below all real ids.
    assert parse_proposal("0.") == LOWEST


@pytest.mark.parametrize(
    "message",
    [
        None,
        7,
        "Prepare",
        [],
        {},
        {"type": "Prepare"},
        {"type": "Prepare", "proposal_id": 2},
        {"type": "Prepare", "proposal_id": "A"},
        {"type": "Prepare", "proposal_id": "-1.A"},
        {"type": "Prepare", "proposal_id": "2.A", "value": 1},
        {"type": "Sing a song", "proposal_id": "2.A"},
        {"type": "Sing", "value": [{"type": "Updates", "updates": "x"}]},
        {"type": ["Prepare"], "proposal_id": "2.A"},
        # Sync reports a server's position, and "votes_from" must be a link number.
        {"type": "Sync", "votes_from": True},
        {"type": "Sync", "votes_from": 1.5},
        {"type": "Answered", "request_id": "client", "link": 1, "result": None},
        {"type": "Answered", "request_id": "client/7", "link": 1, "result": 7.5},
        # "Updates" is a link with a list of client requests.
        {"type": "Accept", "proposal_id": "2.A", "value": {"type": "Updates", "updates": "x"}},
        {
            "type": "CatchUp",
            "founding": {
                "type": "Founding",
                "chain_id": "c",
                "machine_kind": "register",
                "founders": [["A"]],
            },
            "snapshot": {},
        },
    ],
)
def test_an_invalid_message_gives_a_clear_error(message: object) -> None:
    with pytest.raises(ValueError, match=r" is not a "):
        parse_message(message)


def test_a_long_value_is_truncated_in_the_error() -> None:
    with pytest.raises(ValueError, match=r"x\.\.\. is not a proposal") as error:
        parse_proposal("x" * 10_000)

    assert len(str(error.value)) < 200


def test_an_unsupported_type_is_an_internal_error() -> None:
    """A developer who gives a message a field of a new type must also add a parser for it."""
    with pytest.raises(AssertionError, match="cannot convert back"):
        unplain({}, set[int])


@pytest.mark.parametrize("kind", [Refused, Unknown])
def test_an_outcome_is_traced_without_its_code(kind: type[Refused | Unknown]) -> None:
    """Leaving out the error code keeps traces readable by all releases."""
    outcome = kind(reason="busy", code=Code.BUSY)

    assert through_json(outcome) == {"type": kind.__name__, "reason": "busy"}
    assert parse_outcome(through_json(outcome)) == outcome
