"""Tests that each exercise accepts its model solution, and explains plausible mistakes."""

import re
from contextlib import redirect_stdout
from io import StringIO
from pathlib import Path

import pytest

from multipaxos.instruments.cli.practice import print_assessment
from multipaxos.instruments.invariants.names import CONSEQUENCES
from multipaxos.instruments.lab.script_runner import run_script
from multipaxos.instruments.practice.assessment import Assessment, Outcome
from multipaxos.instruments.practice.catalogue import exercises
from multipaxos.instruments.practice.checking import check_solution

SOLUTIONS = Path(__file__).with_name("solutions")

SCREEN_LINES = 24
# Internal terms that students have not learned, and that no report may contain.
UNTAUGHT_TERMS = r"\bI\d|Sync|CatchUp|SET|chain|timer|resolve|invariant|snapshot|session"

MISTAKES = {
    # By exercise: a part of the model solution, its wrong replacement, the consequence, and a part
    # of the hint. The consequence is a part of the message, or the id of a violated invariant:
    # I1 agreement, I3 promises are kept, I7 only chosen values are learned, I8 state is saved
    # before replying, I9 requests are applied once, I10 at most one master serves local reads.
    # A bare "I" matches any invariant.
    "promise": [
        (
            "promised_id=number, accepted",
            "promised_id=state.promised_id, accepted",
            "I1",
            "remember",
        ),
        ("if number < state.promised_id:", "if number.number < 0:", "I3", "lower"),
        ("number < state", "number <= state", "", "lost"),
        (
            "accepted_id=state.accepted_id,\n        accepted_value=state.accepted_value,",
            "accepted_id=type(number)(0, ''),\n        accepted_value=None,",
            "I1",
            "hear of x",
        ),
        (
            "accepted_id=state.accepted_id,\n",
            "accepted_id=state.promised_id,\n",
            "",
            "accepted nothing",
        ),
    ],
    "acceptance": [
        ("number < promised", "number.number < 0", "I1", "promised C"),
        ("number < promised", "number != promised", "", "also promises it"),
        ("number < promised", "number <= promised", "", "remembered"),
        ("number < promised", "acceptor.state.accepted_value", "I3", "promised C"),
        ("number < promised", "number.number < promised.number", "I1", "then names"),
    ],
    "quorum": [
        ("> len(servers) / 2", ">= len(servers) / 2", "I1", "Two of four"),
        ("> len(servers) / 2", ">= len(servers) // 2", "I1", "One server"),
        ("len(voters)", "len(votes)", "I1", "duplicated"),
        ("set(votes) & set(servers)", "set(votes)", "", "no vote"),
        ("> len(servers) / 2", "== len(servers)", "", "nobody waits"),
    ],
    "value": [
        (
            "own if highest.accepted_id == LOWEST else highest.accepted_value",
            "own",
            "I1",
            "must propose it",
        ),
        (
            "highest = max(promises, key=lambda promise: promise.accepted_id)",
            "highest = [p for p in promises if p.accepted_id > LOWEST or p is promises[-1]][0]",
            "I1",
            "higher",
        ),
        ("promise.accepted_id)", "str(promise.accepted_id))", "", "not strings"),
        (
            "promise.accepted_id)",
            "[p.accepted_id for p in promises].count(promise.accepted_id))",
            "I1",
            "must propose it",
        ),
    ],
    "learner": [
        ("quorums.have_accepted(voters)", "voters", "I7", "majority"),
        ("quorums.have_accepted(voters)", "len(acceptances) > 1", "I7", "same message"),
        (
            "{each.acceptor for each in acceptances if each.proposal_id == number}",
            "{each.acceptor for each in acceptances}",
            "I7",
            "different proposals",
        ),
    ],
    "saving": [
        (
            "    if server.memory != server.disk:\n        server.save()\n    server.send(reply)",
            "    server.send(reply)\n    server.save()",
            "I1",
            "fails",
        ),
        ("server.memory != server.disk", "isinstance(reply, Accepted)", "I1", "fails"),
        ("server.memory != server.disk", "isinstance(reply, Promise)", "I8", "binds"),
        ("server.memory != server.disk", "True", "", "nothing to save"),
    ],
    "retry": [
        (
            "        proposer.repeat()\n        proposer.wait(1.0)",
            "        proposer.repeat()",
            "no answer",
            "as well",
        ),
        ('"""Wait for answers."""\n    proposer.wait(1.0)', "pass", "no answer", "look again"),
        (
            "proposer.wait(proposer.random.uniform(0, longest))",
            "proposer.begin_round()",
            "undo",
            "Equal waits",
        ),
        (
            "min(2.0, 0.005 * 2**proposer.lost_rounds)",
            "0.005 * 2**proposer.lost_rounds",
            "",
            "years",
        ),
        ("0.005 * 2**proposer.lost_rounds", "0.1", "", "more time"),
    ],
    # Deduplication of retried requests.
    "once": [
        ("known is None or known.sequence < request.sequence", "True", "I9", "original result"),
        (
            "known.sequence < request.sequence",
            "known.sequence != request.sequence",
            "I9",
            "below the newest",
        ),
        (
            "known.result if known.sequence == request.sequence else None",
            "None",
            "",
            "original result",
        ),
        (
            "newest.get(request.client)",
            "max(newest.values(), key=lambda s: s.sequence, default=None)",
            "I9",
            "its own requests",
        ),
    ],
    "lease": [
        (
            "server.lease_seconds * (1 - error) / (1 + error)",
            "server.lease_seconds",
            "I10",
            "slowest",
        ),
        (
            'Do nothing: the time runs since the server asked."""',
            '"""\n    server.trust(9.8)',
            "I10",
            "known of it",
        ),
        ("server.refuse_rivals(server.lease_seconds)", "pass", "I10", "whole lease"),
    ],
    # Catch-up of a lagging server.
    "behind": [
        (
            "if link > server.link:\n        server.install",
            "if True:\n        server.install",
            "I",
            "old news",
        ),
        (
            "if link > server.link:\n        server.install",
            "if link >= server.link:\n        server.install",
            "I1",
            "promised something",
        ),
        (
            "    elif link > server.link:\n        server.tell(sender)",
            "    else:\n        server.tell(sender)",
            "never come to rest",
            "Nobody is behind",
        ),
        ("        server.help(sender)", "        pass", "a minute later", "missed links"),
    ],
}


@pytest.fixture(autouse=True)
def _in_temporary_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def format_report(assessment: Assessment) -> str:
    """Return what a terminal of 80 columns shows of *assessment*."""
    script = Path("run.txt") if assessment.script else None
    with redirect_stdout(StringIO()) as screen:
        print_assessment(assessment, output="", script=script, next_exercise="")
    return screen.getvalue()


@pytest.mark.parametrize("name", list(exercises()))
def test_the_model_solution_is_right(name: str) -> None:
    Path(f"{name}.py").write_text((SOLUTIONS / f"{name}.py").read_text())

    assessment = check_solution(name)

    assert assessment.outcome is Outcome.RIGHT, assessment
    assert assessment.passed == assessment.cases > 0


@pytest.mark.parametrize(
    "name, right, wrong, consequence, hint",
    [(name, *mistake) for name, mistakes in MISTAKES.items() for mistake in mistakes],
)
def test_a_plausible_mistake_is_found_and_shown(
    name: str, right: str, wrong: str, consequence: str, hint: str
) -> None:
    source = (SOLUTIONS / f"{name}.py").read_text()
    assert right in source
    Path(f"{name}.py").write_text(source.replace(right, wrong))

    assessment = check_solution(name)

    assert assessment.outcome is Outcome.WRONG
    assert hint in assessment.hint
    if consequence.startswith("I"):
        violations = run_script(assessment.script).stage.cluster.violations.values()
        assert any(
            v.name.startswith(consequence) and CONSEQUENCES[v.name] == assessment.harm
            for v in violations
        )
    elif consequence:
        assert consequence in assessment.harm
    else:
        assert not assessment.harm
    report = format_report(assessment)
    assert len(report.splitlines()) <= SCREEN_LINES, report
    assert "  line " in report
    untaught = UNTAUGHT_TERMS if name == "behind" else f"{UNTAUGHT_TERMS}|link"
    assert not re.search(untaught, report), report
