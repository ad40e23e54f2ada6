"""The lab explains each reason for which a server refuses a message."""

import pytest

from multipaxos.chain.events import Reason
from multipaxos.instruments.lab.explain import RULES, explain
from multipaxos.trace import TraceEvent

HEADER = TraceEvent(
    seconds=0.0,
    server="",
    kind="trace",
    fields={
        "version": 3,
        "engine": "scenario",
        "cluster": "test",
        "servers": ["A", "B", "C"],
        "clock": "virtual",
        "about": {},
    },
)

DETAILS: dict[Reason, tuple[dict[str, object], str]] = {
    Reason.PROMISED: ({"promised_id": "3.C"}, "B has promised 3.C, and 3.C > 2.A."),
    Reason.LEASE: ({"master": "C"}, "the lease of C still runs here"),
    Reason.NUMBER_ONE: ({"master": "C"}, "it belongs to C"),
    Reason.VOTES_FROM: ({"votes_from": 7}, "It votes from link 7 on."),
    Reason.FOUNDERS: ({}, "that A founds without B"),
    Reason.NO_MEMORY: ({}, "B has no memory yet, so it ignores the Accept."),
    Reason.NO_MEMBER: ({}, "The chain names others there, not the current life of B."),
    Reason.UNSURE: ({}, "B has just started, and its disk may be an older copy."),
    Reason.NO_STRATEGY: ({}, "A runs a strategy that B lacks"),
    Reason.OTHER_CHAIN: ({"chain": "other"}, "about chain other, and B keeps another one"),
    Reason.OTHER_FOUNDING: ({"chain": "other"}, "another link 0, that of chain other"),
    Reason.TOO_FAR: ({"links": 999}, "A offers a jump over 999 links."),
    Reason.BEHIND: ({"asked": 3}, "B knows what that link decided and is at link 5"),
    # A pipelined Accept is valid only if the previous link was decided as its sender expected.
    Reason.CONDITION: ({}, "on the condition that link 4 is its own proposal"),
    Reason.AHEAD: (
        {"asked": 9},
        "in link 9. B is at link 5 and does not know the earlier links yet",
    ),
}


def refusal_event(reason: Reason, details: dict[str, object]) -> TraceEvent:
    """Return the event in which B refuses an Accept of A."""
    return TraceEvent(
        seconds=1.0,
        server="B",
        kind="refused",
        fields={
            "instance": 5,
            "message": {"type": "Accept", "proposal_id": "2.A", "value": "x"},
            "sender": "A",
            "reason": reason.value,
            "text": "refused Accept 2.A: because",
            **details,
        },
    )


@pytest.mark.parametrize("reason", list(Reason))
def test_a_refusal_is_explained_by_its_own_rule(reason: Reason) -> None:
    details, expected = DETAILS[reason]

    explanation = explain([HEADER, refusal_event(reason, details)])

    why = explanation.why[1]
    assert why is not None
    rule_id = f"refuse-{reason.value.replace(' ', '-')}"
    assert why[0] == ("forgot" if reason is Reason.UNSURE else rule_id)
    assert why[0] in RULES
    assert expected in why[1]


def test_proposal_number_1_is_refused_while_there_is_no_master() -> None:
    explanation = explain([HEADER, refusal_event(Reason.NUMBER_ONE, {"master": None})])

    why = explanation.why[1]
    assert why is not None
    assert "the chain names no master yet" in why[1]
