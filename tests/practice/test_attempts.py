"""
Tests that the exercise checker accepts varied correct solutions, and rejects wrong ones.

An *attempt* is a sample solution from attempts.toml.
"""

import re
import tomllib
from pathlib import Path
from string import Template

import pytest

from multipaxos.instruments.practice import checking
from multipaxos.instruments.practice.assessment import Assessment, Outcome

ATTEMPTS = tomllib.loads(Path(__file__).with_name("attempts.toml").read_text(encoding="utf-8"))
FAULT_TESTED_ATTEMPTS = {
    "once/next",
    "lease/others-wait",
    "lease/generous",
    "retry/quick",
    "retry/slow",
}
"""The correct attempts that come closest to failing an attack. All others skip the attacks."""


@pytest.fixture(autouse=True)
def _in_temporary_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def attempts(kind: str) -> list[str]:
    """Return the names of the right or the wrong attempts, such as ``lease/split``."""
    return [f"{name}/{title}" for name in ATTEMPTS for title in ATTEMPTS[name][kind]]


def attempt_source(attempt: str, kind: str) -> str:
    """Return the code of *attempt*."""
    name, title = attempt.split("/")
    # An attempt fills the placeholders of its exercise's template. "parts" has the defaults.
    exercise = ATTEMPTS[name]
    parts = exercise.get("parts", {}) | exercise[kind][title]
    return Template(exercise["template"]).substitute(parts)


def assess(attempt: str, kind: str, monkeypatch: pytest.MonkeyPatch) -> Assessment:
    """Run the checker on *attempt*."""
    name = attempt.partition("/")[0]
    if attempt not in FAULT_TESTED_ATTEMPTS:
        monkeypatch.setattr(checking, "_run_attacks", lambda *_: (None, []))
    Path(f"{name}.py").write_text(attempt_source(attempt, kind))
    return checking.check_solution(name)


@pytest.mark.parametrize("attempt", attempts("right"))
def test_a_right_attempt_passes(attempt: str, monkeypatch: pytest.MonkeyPatch) -> None:
    assessment = assess(attempt, "right", monkeypatch)

    assert assessment.outcome is Outcome.RIGHT, assessment


@pytest.mark.parametrize("attempt", attempts("wrong"))
def test_a_wrong_attempt_fails_and_the_report_quotes_its_lines(
    attempt: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    lines = attempt_source(attempt, "wrong").splitlines()

    assessment = assess(attempt, "wrong", monkeypatch)

    assert assessment.outcome is Outcome.WRONG, assessment
    assert assessment.right != assessment.yours
    quoted_lines = re.findall(r"^(\d+): (.*)$", assessment.code, re.MULTILINE)
    assert quoted_lines
    assert all(lines[int(number) - 1] == text for number, text in quoted_lines)
