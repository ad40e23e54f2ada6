"""The lab explains even a malicious trace in short, printable strings, and in linear time."""

import gc
from collections.abc import Callable
from cProfile import Profile

import pytest

from multipaxos.instruments.lab.explain import Explanation, explain
from multipaxos.trace import TraceEvent
from multipaxos.trace.descriptions.values import PARAGRAPH_LENGTH_MAX, SENTENCE_LENGTH_MAX

ExplainedRun = tuple[list[TraceEvent], Explanation]
MARKUP = "<script>alert(1)</script>"


def header(*servers: str) -> TraceEvent:
    """Return a header that names *servers*."""
    fields = {
        "version": 3,
        "engine": "scenario",  # What produced the trace.
        "cluster": MARKUP,
        "servers": list(servers),
        "clock": "virtual",
        "about": {"bug": ["no", "name"], "settings": "none"},
    }
    return TraceEvent(seconds=0.0, server="", kind="trace", fields=fields)


def displayed_strings(explanation: Explanation) -> list[str]:
    """Return all strings that the lab displays."""
    as_json = explanation.plain()
    return [
        *as_json["said"],
        *(why[1] for why in as_json["why"] if why),
        *(str(message["text"]) for message in as_json["messages"]),
        *(str(message["reason"]) for message in as_json["messages"]),
        *(str(proposal["text"]) for proposal in as_json["proposals"]),
        *(str(proposal["value"]) for proposal in as_json["proposals"]),
        *(str(violation["text"]) for violation in as_json["violations"]),
    ]


def with_names_replaced(event: TraceEvent, names: dict[str, str]) -> TraceEvent:
    """Return *event* with every name or value in *names* replaced."""

    def rename(value: object) -> object:
        if isinstance(value, str):
            if value in names:
                return names[value]
            number, dot, uid = value.partition(".")
            return f"{number}.{names[uid]}" if dot and number.isdigit() and uid in names else value
        if isinstance(value, dict):
            return {key: rename(item) for key, item in value.items()}
        return [rename(item) for item in value] if isinstance(value, list | tuple) else value

    fields = {
        key: value if key in ("type", "kind") else rename(value)
        for key, value in event.fields.items()
    }
    return TraceEvent(
        seconds=event.seconds,
        server=names.get(event.server, event.server),
        kind=event.kind,
        fields=fields,
    )


def test_long_names_and_values_are_truncated_and_printable(
    run_and_explain: Callable[[str], ExplainedRun],
) -> None:
    events, _ = run_and_explain(
        "master\npropose A x\nread B\nfire A election\ndeliver all\npropose C y\ncrash A\nwipe "
        "A\nrestart A\npause B\npartition A | B C\ndeliver all\nresume B\nadvance 5s\n"
    )
    names = {uid: uid * 1000 for uid in "ABC"} | {
        "x": f"{MARKUP}\n\x1b[2J\ue000{'y' * 100_000}",
        "chain-1": "chain" * 1000,
        "client-1": "\u202e" * 1000,
    }

    explanation = explain([with_names_replaced(event, names) for event in events])

    texts = displayed_strings(explanation)
    assert max(map(len, texts)) <= PARAGRAPH_LENGTH_MAX
    assert max(map(len, explanation.said)) <= SENTENCE_LENGTH_MAX
    assert all(text.isprintable() for text in texts)
    assert any(MARKUP in text for text in texts)


def test_a_value_cannot_forge_the_marker_of_a_broken_rule(
    run_and_explain: Callable[[str], ExplainedRun],
) -> None:
    """The explainer uses U+E000 internally to mark a broken rule."""
    events, _ = run_and_explain("propose A x\ndeliver all\n")

    explanation = explain([with_names_replaced(event, {"x": "\ue000"}) for event in events])

    assert not any("breaks the rule" in text for text in displayed_strings(explanation))


def test_a_server_that_is_cut_off_from_itself_is_no_partition() -> None:
    partition_event = TraceEvent(
        seconds=1.0, server="", kind="wires", fields={"blocked": [["A", "A"]]}
    )

    explanation = explain([header("A", "B", "C"), partition_event])

    assert explanation.said[1] == "The partition is healed: everybody reaches everybody."
    assert "All servers can reach each other" in displayed_strings(explanation)[2]


def accepted_event(number: int, server: str, value: object = "x") -> TraceEvent:
    """Return an acceptance of proposal *number* by *server*."""
    return TraceEvent(
        seconds=1.0,
        server=server,
        kind="accepted",
        fields={"instance": 1, "proposal_id": f"{number}.{server}", "value": value, "text": ""},
    )


def prepare_event(number: int) -> TraceEvent:
    """Return the sending of a Prepare with the proposal *number*."""
    return TraceEvent(
        seconds=1.0,
        server="A",
        kind="sent",
        fields={
            "sender": "A",
            "receiver": "B",
            "chain": "",
            "instance": 1,
            "message": {"type": "Prepare", "proposal_id": f"{number}.A"},
        },
    )


EVENT_FACTORIES: dict[str, Callable[[int], TraceEvent]] = {
    "numbers": lambda n: accepted_event(n + 2, "A"),
    "servers": lambda n: accepted_event(2, f"server-{n}"),
    "requests": lambda n: prepare_event(n + 2),
    "choices": lambda n: TraceEvent(
        seconds=1.0,
        server="A",
        kind="chosen",
        fields={
            "instance": 1,
            "proposal_id": "2.A",
            "value": f"v{n}",
            "acceptors": [f"s{k}" for k in range(5)],
        },
    ),
    "effects": lambda n: TraceEvent(
        seconds=1.0,
        server="A",
        kind="started" if n == 0 else "promised",
        fields={"memory": True}  # The server found a saved state.
        if n == 0
        else {"instance": 1, "proposal_id": "2.A", "accepted_id": "0.", "text": ""},
    ),
    "violations": lambda _: TraceEvent(
        seconds=1.0,
        server="A",
        kind="violated",
        fields={"name": MARKUP, "link": None, "explanation": "A " * 50_000, "text": "A " * 50_000},
    ),
    "masters": lambda n: TraceEvent(
        seconds=1.0,
        server="A",
        kind="resolved",  # A has learned the link. "bid" identifies its attempt to become master.
        fields={
            "instance": n,
            "link": {"type": "NewMaster", "uid": "A", "lease_seconds": 1.0, "bid": "b"},
            "proposal_id": "1.A",
            "acceptors": ["A", "B"],
            "text": "",
        },
    ),
}


def count_function_calls(action: Callable[[], object]) -> int:
    """
    Return how many calls *action* makes, as a measure of cost that is independent of load.

    Garbage collection is off meanwhile, because finalizers from other tests would add calls.
    """
    profile = Profile()
    gc.disable()
    try:
        profile.runcall(action)
    finally:
        gc.enable()
    return sum(entry.callcount for entry in profile.getstats())


@pytest.mark.parametrize("factory_name", EVENT_FACTORIES)
def test_cost_is_linear_in_the_number_of_events_of_one_kind(factory_name: str) -> None:
    many = [header("A", "B", "C"), *(EVENT_FACTORIES[factory_name](n) for n in range(1_000))]
    few = many[:251]
    explain(few)  # Warm the cache of the rules' source code.

    calls_for_many = count_function_calls(lambda: explain(many))
    calls_for_few = count_function_calls(lambda: explain(few))

    assert calls_for_many < 5 * calls_for_few


def test_cost_is_linear_in_the_length_of_a_run(
    run_and_explain: Callable[[str], ExplainedRun],
) -> None:
    # For 4 s, faults are mild, and 3 clients send 20 requests a second.
    events, _ = run_and_explain("seed 3\nfaults calm 4s\nclients 3 20 4s\nadvance 5s\n")
    few = events[: len(events) // 4]

    assert len(events) > 3_000
    calls_for_all = count_function_calls(lambda: explain(events))
    calls_for_few = count_function_calls(lambda: explain(few))
    assert calls_for_all < 6 * calls_for_few
