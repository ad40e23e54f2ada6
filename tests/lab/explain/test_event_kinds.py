"""
The lab can explain every kind of trace event, message and timer.

The samples only need to fit the trace's schema.
"""

import pytest

from multipaxos.chain.effects import Timer
from multipaxos.chain.messages import CORE_MESSAGES, snake_name
from multipaxos.composition import MESSAGES as ALL_MESSAGE_CLASSES
from multipaxos.instruments.lab.explain import explain
from multipaxos.instruments.lab.explain.dispatch import EXPLAINERS
from multipaxos.trace import KINDS, TraceEvent

UPDATE = {"type": "Update", "request_id": "ann/1", "command": ["SET", "x"], "since": 1}
SNAPSHOT = {
    "type": "Snapshot",
    "value": "x",
    "sessions": {},
    "forgotten_before": 0,
    "master": None,
}
BOOTSTRAP_LINK = {
    "type": "Founding",
    "chain_id": "chain-1",
    "machine_kind": "register",
    "founders": [["A", "1"]],
}
MESSAGES: dict[str, dict[str, object]] = {
    "Prepare": {"proposal_id": "2.A"},
    "Promise": {
        "acceptor": "A",
        "proposal_id": "2.B",
        "accepted_id": "0.",
        "accepted_value": None,
    },
    "Accept": {"proposal_id": "2.A", "value": "x"},
    "Accepted": {"acceptor": "A", "proposal_id": "2.B", "value": None},
    "Nack": {"acceptor": "A", "proposal_id": "2.B", "promised_id": "3.C"},
    "Sync": {"votes_from": 0},
    "CatchUp": {"founding": BOOTSTRAP_LINK, "snapshot": SNAPSHOT},
    "Decided": {"links": [{"type": "DecidedLink", "number": 3, "link": {"type": "Nothing"}}]},
    "SnapshotPart": {
        "founding": BOOTSTRAP_LINK,
        "at": 4,
        "number": 0,
        "is_last": True,
        "snapshot": SNAPSHOT,
    },
    "FetchPart": {"at": 4, "number": 1},
    "OtherChain": {},
    "Forward": {"updates": [UPDATE]},
    "Answered": {"request_id": "ann/1", "link": 3, "result": "x"},
    "AskVouch": {"round_id": "r"},
    "Vouch": {"birth": "b", "no_promise_since": 3, "round_id": "", "reads": [UPDATE]},
    "WhereAreYou": {"birth": "b"},
    "IAmAt": {
        "asked_in": "b",
        "birth": "a",
        "newborn": False,
        "may_have_voted_on": 4,
        "founders": [],
        "founding": BOOTSTRAP_LINK,
    },
}
CLUSTER_CONFIGURATION = {
    "type": "Charter",
    "members": [{"type": "Member", "uid": "A", "birth": "1", "peer": "", "client": ""}],
    "rules": {"type": "Rules", "sessions_max": 9, "promise_size": 0, "accept_size": 0},
    "since": 2,
}
SAMPLE_BY_FIELD_TYPE: dict[str, object] = {
    "boolean": True,
    "charter": CLUSTER_CONFIGURATION,
    "count": 3,
    "count or none": 3,
    "decided": [],
    "disk fault": "full",
    "engine": "scenario",
    "list": [["A", "1"]],
    "message": {"type": "Sync", "votes_from": 0},
    "object": {},
    "outcome": {"type": "Chosen", "link": 3, "result": None},
    "pairs": [["A", "B"]],
    "plain": "x",
    "proposal": "2.A",
    "request": "ann/1",
    "seconds": 1.5,
    "status": "ok",
    "text": "text",
    "uid": "A",
    "uid or none": "A",
    "uids": ["A", "B"],
    "value": {"type": "Updates", "updates": [UPDATE]},
}
SAMPLE_OVERRIDES: dict[tuple[str, str], object] = {
    ("refused", "reason"): "no memory",
    ("timer set", "timer"): "retransmit",
    ("timer cancelled", "timer"): "retransmit",
    ("timer fired", "timer"): "retransmit",
}


def event(kind: str, **fields: object) -> TraceEvent:
    """Return an event of *kind* with all fields that it must have."""
    # KINDS has the fields of each kind of event. A trailing "?" marks an optional field.
    required = {
        name: field_type for name, field_type in KINDS[kind].items() if not name.endswith("?")
    }
    samples = {
        name: SAMPLE_OVERRIDES.get((kind, name), SAMPLE_BY_FIELD_TYPE[field_type])
        for name, field_type in required.items()
    }
    return TraceEvent(seconds=1.0, server="A", kind=kind, fields={**samples, **fields})


HEADER = event("trace", servers=["A", "B", "C"], clock="virtual")


@pytest.mark.parametrize("kind", [kind for kind in KINDS if kind != "trace"])
def test_every_kind_has_a_sentence_and_a_reason(kind: str) -> None:
    """The fallback sentence, which only names the kind, is reserved for unknown kinds."""
    explanation = explain([HEADER, event(kind)])

    assert explanation.said[1] != f"A: {kind}."
    assert explanation.why[1] is not None


@pytest.mark.parametrize("kind", ["sent", "delivered", "dropped", "duplicated"])
@pytest.mark.parametrize("name", sorted(MESSAGES))
def test_every_message_has_a_sentence_and_a_reason(kind: str, name: str) -> None:
    message = {"type": name, **MESSAGES[name]}

    explanation = explain([HEADER, event(kind, message=message, sender="A", receiver="B", id=7)])

    assert name in explanation.said[1] or kind == "sent"
    assert explanation.why[1] is not None
    assert explanation.messages[0].plain()["kind"] == name


def test_these_tests_cover_every_message() -> None:
    """Messages that belong to a single server mixin need no explanation of their own."""
    assert {message.__name__ for message in CORE_MESSAGES} <= MESSAGES.keys()


def test_every_message_explainer_is_named_after_an_existing_message() -> None:
    """Explainers are looked up by name, so a misspelled explainer would never be called."""
    name_parts = (name.rpartition("_") for name in EXPLAINERS)
    explained_messages = {
        message for message, _, suffix in name_parts if suffix in ("sent", "arrived")
    }

    assert explained_messages <= set(map(snake_name, ALL_MESSAGE_CLASSES.values()))


@pytest.mark.parametrize("timer", list(Timer))
def test_every_timer_has_a_reason(timer: Timer) -> None:
    events = [
        HEADER,
        event("timer set", timer=timer.value, after=0.001),
        event("timer cancelled", timer=timer.value),
        event("timer fired", timer=timer.value),
    ]

    explanation = explain(events)

    assert [why is not None for why in explanation.why[1:]] == [True, True, True]


def test_an_unknown_kind_or_timer_is_only_named() -> None:
    """A trace may come from a later release."""
    unknown_event = TraceEvent(seconds=1.0, server="A", kind="later", fields={})

    explanation = explain([HEADER, unknown_event, event("timer fired", timer="later")])

    assert explanation.said[1] == "A: later."
    assert explanation.why[1] is None
    assert explanation.why[2] == (
        "strategy-timer",
        # A strategy is a server mixin.
        "The timer 'later' belongs to a user's strategy.",
    )


@pytest.mark.parametrize(
    "blocked, sentence",
    [
        ([], "The partition is healed: everybody reaches everybody."),
        ([["A", "A"]], "The partition is healed: everybody reaches everybody."),
        ([["a", "b"], ["b", "a"]], "Partition: a | b."),
        ([["a", "b"]], "a does not reach b."),
    ],
)
def test_partitions_are_described_in_any_trace(blocked: list[list[str]], sentence: str) -> None:
    event = TraceEvent(seconds=0.0, server="", kind="wires", fields={"blocked": blocked})

    assert explain([event]).said == (sentence,)
