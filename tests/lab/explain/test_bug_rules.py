"""The lab blames the injected bug for an event that breaks a rule, and shows the bug's source."""

from collections.abc import Callable
from pathlib import Path

import pytest

from multipaxos.instruments.bugs import BUGS
from multipaxos.instruments.lab.catalogue import LAB_BUGS
from multipaxos.instruments.lab.explain import RULES, Explanation, explain
from multipaxos.instruments.lab.explain.bug_rules import RULES_BROKEN_BY_BUG
from multipaxos.instruments.simulation.scenario import read_scenario
from multipaxos.trace import TraceEvent

ExplainedRun = tuple[list[TraceEvent], Explanation]
SCENARIO_DIRECTORY = Path(__file__).parents[3] / "src/multipaxos/instruments/scenarios"

PREEMPTED_ACCEPT_SCRIPT = (
    "propose A x\ndeliver A->B Prepare, B->A Promise\npropose C y\ndeliver C->B Prepare, A->B "
    "Accept\n"
)
"""B promises C's higher number before A's Accept arrives."""

TWO_REPORTED_VALUES_SCRIPT = """
servers A B C D E
propose A x
deliver A->B Prepare, A->D Prepare, B->A Promise, D->A Promise, A->B Accept
drop all
propose D y
deliver D->C Prepare, D->E Prepare, C->D Promise, E->D Promise, D->C Accept
drop all
fire B takeover
deliver B->C Prepare, C->B Nack
drop all
advance 1s
deliver B->A Prepare, B->C Prepare, C->B Promise, A->B Promise
"""
"""The promises to B report x under 2.A and y under 3.D, so only y is safe."""
STALE_READ_SCRIPT = """
propose A x
deliver A->B Prepare, B->A Promise, A->B Accept, B->A Accepted
read C
"""
"""C has not learned x, although the write has been acknowledged."""
HALF_ACCEPTED_SCRIPT = """
servers A B C D
propose A x
deliver A->B Prepare, B->A Promise, A->B Accept
"""

# The bug, the scenario or script, the kind of event, and a part of its explanation.
CASES = [
    ("own-value", "04_value_survives_its_proposer", "sent", 'Yet C asks for "z".'),
    ("silent-promise", "04_value_survives_its_proposer", "promised", "does not report it."),
    ("forgetful-acceptor", "01_happy_path", "sent", "Its disk records nothing of this link"),
    ("gullible-acceptor", "", "accepted", "a correct acceptor refuses here."),
    ("prepare-before-save", "01_happy_path", "sent", "it would have forgotten what it says here."),
    ("no-phase-one", "13_master_election", "sent", "has received no promise of 2.A"),
    (
        "number-one-for-all",
        "13_master_election",
        "sent",
        "though the earlier links name no master.",
    ),
    (
        "lease-from-learning",
        "14_lease_counts_from_the_bid",
        "lease began",
        "A trusts its lease, too",
    ),
    ("lease-from-asking", "14_lease_counts_from_the_bid", "timer set", "longer than the others"),
    ("any-value", TWO_REPORTED_VALUES_SCRIPT, "sent", 'Yet B asks for "x".'),
    ("read-from-anybody", STALE_READ_SCRIPT, "returned", "this answer is out of date."),
    ("half-is-enough", HALF_ACCEPTED_SCRIPT, "chosen", "but a quorum is 3 of 4"),
]
DIRECTLY_VISIBLE_BUGS = {"no-phase-one", "own-value", "any-value", "silent-promise"}
"""Bugs that show in the event that breaks the rule, and make no other explanation false."""


def script_without_expectations(name: str) -> str:
    """Return the script of scenario *name* without what it expects of correct servers."""
    script = read_scenario(SCENARIO_DIRECTORY / f"{name}.txt").script
    return "\n".join(line for line in script.splitlines() if not line.startswith("expect"))


@pytest.mark.parametrize("bug,scenario,kind,expected", CASES)
def test_an_event_that_breaks_a_rule_is_attributed_to_the_bug(
    bug: str,
    scenario: str,
    kind: str,
    expected: str,
    run_and_explain: Callable[[str], ExplainedRun],
) -> None:
    if "\n" in scenario:
        script = scenario
    elif scenario:
        script = script_without_expectations(scenario)
    else:
        script = PREEMPTED_ACCEPT_SCRIPT

    events, explanation = run_and_explain(f"bug {bug}\n{script}")

    broken = [
        why
        for event, why in zip(events, explanation.why, strict=True)
        if why is not None and event.kind == kind and "breaks the rule" in why[1]
    ]
    assert any(expected in paragraph for _, paragraph in broken)
    assert {rule for rule, _ in broken} == {f"bug {bug}"}
    assert all(f"the bug {bug} is switched on" in paragraph for _, paragraph in broken)
    rule = explanation.plain()["rules"][f"bug {bug}"]
    assert "def " in str(rule["source"])
    assert rule["file"] == f"{BUGS[bug].culprit.__module__.replace('.', '/')}.py"
    assert rule["invariant"] == BUGS[bug].breaks[0]


def test_a_broken_rule_is_explained_even_without_a_bug(
    run_and_explain: Callable[[str], ExplainedRun],
) -> None:
    """A trace from another implementation names no bug."""
    # With the bug "own-value", a proposer ignores the values that promises report.
    script = script_without_expectations("04_value_survives_its_proposer")
    events, _ = run_and_explain(f"bug own-value\n{script}")
    header = events[0]
    about = {"seed": 0}
    header_without_bug = TraceEvent(
        seconds=0.0, server="", kind="trace", fields={**header.fields, "about": about}
    )

    explanation = explain([header_without_bug, *events[1:]])

    broken = [why for why in explanation.why if why is not None and "breaks the rule" in why[1]]
    assert {rule for rule, _ in broken} == {"bound-choice"}
    assert broken[0][1].endswith('Yet C asks for "z". This breaks the rule.')


def test_a_second_chosen_value_is_explained_as_a_violation(
    run_and_explain: Callable[[str], ExplainedRun],
) -> None:
    script = script_without_expectations("04_value_survives_its_proposer")

    events, explanation = run_and_explain(f"bug own-value\n{script}")

    broken = next(v for v in explanation.violations if v.name == "I1 Agreement").plain()
    assert broken["link"] == 1
    assert broken["servers"] == ["A", "B", "C"]
    assert broken["proposals"] == ["2.A", "3.C"]
    assert events[int(str(broken["event"]))].kind == "violated"
    assert str(broken["text"]).startswith("I1 Agreement at link 1: two values are chosen")


def test_a_server_is_highlighted_only_if_its_whole_name_appears(
    run_and_explain: Callable[[str], ExplainedRun],
) -> None:
    events, _ = run_and_explain("propose A x\n")
    violated = TraceEvent(
        seconds=0.0,
        server="",
        kind="violated",
        fields={
            "name": "I3 PromiseKept",
            "link": 1,
            "explanation": "B votes on 2.A, and not on 3.A or 22.A; Another ABC does not.",
            "text": "",
        },
    )

    explanation = explain([*events, violated])

    assert explanation.violations[0].servers == ("B",)
    assert explanation.violations[0].proposals == ("2.A",)


def test_explaining_a_rule_warns_of_an_enabled_bug_that_breaks_it(
    run_and_explain: Callable[[str], ExplainedRun],
) -> None:
    _, explanation = run_and_explain("bug promise-left-behind\npropose A x\ndeliver all\n")

    accepted = [why[1] for why in explanation.why if why is not None and why[0] == "accept"]
    assert accepted
    warning = "But the bug promise-left-behind is switched on: each server accepts a number without"
    assert all(warning in paragraph for paragraph in accepted)


def test_every_bug_is_known_to_the_explanations() -> None:
    assert {*LAB_BUGS} - RULES_BROKEN_BY_BUG.keys() == DIRECTLY_VISIBLE_BUGS
    assert RULES_BROKEN_BY_BUG.keys() <= BUGS.keys()
    assert {rule for rules in RULES_BROKEN_BY_BUG.values() for rule in rules} <= RULES.keys()


def test_a_proposals_explanation_names_a_vote_that_a_promise_omitted(
    run_and_explain: Callable[[str], ExplainedRun],
) -> None:
    script = script_without_expectations("04_value_survives_its_proposer")

    _, explanation = run_and_explain(f"bug silent-promise\n{script}")

    proposal = next(
        candidate for candidate in explanation.proposals if candidate.proposal_id == "3.C"
    )
    assert 'In fact B has accepted 2.A with "x".' in proposal.text


def test_a_proposal_against_the_rules_is_marked(
    run_and_explain: Callable[[str], ExplainedRun],
) -> None:
    """Otherwise the lab would claim that the rules required the proposal."""
    script = script_without_expectations("04_value_survives_its_proposer")

    _, explanation = run_and_explain(f"bug own-value\n{script}")

    proposal = next(
        candidate for candidate in explanation.proposals if candidate.proposal_id == "3.C"
    )
    assert proposal.choice == "broken"
