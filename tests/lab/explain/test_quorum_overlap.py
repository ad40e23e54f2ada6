"""How the lab explains the overlap between a proposal's quorum and earlier acceptances."""

from collections.abc import Callable

from multipaxos.instruments.lab.explain import Explanation, explain
from multipaxos.trace import TraceEvent

ExplainedRun = tuple[list[TraceEvent], Explanation]


def test_a_first_proposal_overlaps_no_earlier_one(
    run_and_explain: Callable[[str], ExplainedRun],
) -> None:
    events, explanation = run_and_explain("propose A x\ndeliver A->B Prepare, B->A Promise\n")

    (first,) = explanation.proposals

    assert first.choice == "free"
    assert first.meets is None
    assert first.witness == ()
    assert first.promised == ("A", "B")
    assert events[first.place].kind == "accepted"
    assert first.value == '"x"'


def test_a_promise_that_comes_after_the_request_does_not_count(
    run_and_explain: Callable[[str], ExplainedRun],
) -> None:
    _, explanation = run_and_explain(
        "propose A x\ndeliver A->B Prepare, A->C Prepare, B->A Promise, C->A Promise\n"
    )

    assert explanation.proposals[0].promised == ("A", "B")


def test_a_reported_minority_vote_constrains_the_proposer(
    run_and_explain: Callable[[str], ExplainedRun],
) -> None:
    _, explanation = run_and_explain(
        "propose A x\ndeliver A->B Prepare, B->A Promise\npropose C z\ndeliver C->A Prepare, A->C "
        "Promise\n"
    )

    bound = explanation.proposals[-1]

    assert (bound.proposal_id, bound.choice, bound.witness) == ("2.C", "bound", ("A",))
    assert bound.meets is not None
    assert bound.meets.chosen is False
    assert bound.text.endswith(
        'A has accepted 2.A with "x": no quorum, so it was not chosen yet. A is in that group '
        "and also promised 2.C."
    )


def test_a_minority_vote_outside_the_quorum_leaves_the_proposer_free(
    run_and_explain: Callable[[str], ExplainedRun],
) -> None:
    _, explanation = run_and_explain(
        "propose A x\ndeliver A->B Prepare, B->A Promise\npropose C z\ndeliver C->B Prepare, B->C "
        "Promise\n"
    )

    free = explanation.proposals[-1]

    assert (free.choice, free.witness) == ("free", ())
    assert free.text.endswith("The quorum of 2.C includes none of them, and need not.")


def test_the_master_needs_no_promise(run_and_explain: Callable[[str], ExplainedRun]) -> None:
    # Turn off three optimizations, and fire A's election timer. With "brevity", only the proposer
    # would hear of acceptances.
    _, explanation = run_and_explain(
        "master\nwithout batching brevity group-commit\nfire A election\ndeliver "
        "all\npropose A x\ndeliver all\n"
    )

    proposal = explanation.proposals[-1]

    assert (proposal.proposal_id, proposal.choice, proposal.promised) == ("1.A", "number one", ())
    assert explanation.decisions[-1].plain()["proposal"] == "1.A"


def test_facts_missing_from_a_trace_are_unknown(
    run_and_explain: Callable[[str], ExplainedRun],
) -> None:
    """B's trace alone does not show which promises A had received."""
    events, _ = run_and_explain("propose A x\ndeliver A->B Prepare, B->A Promise, A->B Accept\n")
    # The "engine" is what wrote the trace: here a real server, not the simulator.
    header = TraceEvent(
        seconds=0.0, server="B", kind="trace", fields={**events[0].fields, "engine": "server"}
    )
    events_of_b = [event for event in events if event.server == "B" and event.kind != "chosen"]

    explanation = explain([header, *events_of_b])

    (proposal,) = explanation.proposals
    assert proposal.choice == "unknown"
    assert proposal.text == (
        'A asks for "x" under 2.A in link 1. It needs the promises of 2 servers for that, and '
        "this trace shows none of them: what bound it is unknown."
    )


def test_a_decision_has_the_acceptors_that_made_it(
    run_and_explain: Callable[[str], ExplainedRun],
) -> None:
    events, explanation = run_and_explain(
        "propose A x\ndeliver A->B Prepare, B->A Promise, A->B Accept, A->C Accept\n"
    )

    (decision,) = (entry.plain() for entry in explanation.decisions)

    assert decision == {
        "event": next(index for index, event in enumerate(events) if event.kind == "chosen"),
        "link": 1,
        "proposal": "2.A",
        "value": '"x"',
        "acceptors": ["A", "B"],
        "voters": ["A", "B", "C"],
    }


def test_a_trace_fragment_without_a_header_is_explained(
    run_and_explain: Callable[[str], ExplainedRun],
) -> None:
    """An excerpt from a live cluster may begin anywhere."""
    events, _ = run_and_explain("propose A x\ndeliver all\npropose B y\ndeliver all\n")

    explanation = explain(events[20:])

    paragraphs = [why[1] for why in explanation.why if why]
    assert not [paragraph for paragraph in paragraphs if "breaks the rule" in paragraph]
    assert any("a quorum is 2 of 3" in paragraph for paragraph in paragraphs)
