"""Decides how a part has ended, from its exit code and its log, and formats the table."""

import os
import re
from collections import Counter
from dataclasses import dataclass
from enum import StrEnum

UNAVAILABLE = os.EX_UNAVAILABLE
"""The exit code of a part that did not get its tools."""
SKIPPED_TESTS = re.compile(r"^SKIPPED \[(\d+)\] \S+: (.*)", re.MULTILINE)
"""Matches pytest's summary: how many tests were skipped, and why."""
SKIPPED_ROW = re.compile(r"^\S+: NOT RUN: .*", re.MULTILINE)
"""Matches the report of ``make surroundings``."""
PASSED_TESTS = re.compile(r"^=+ (\d+) passed", re.MULTILINE)
MAKES_OWN_LINE = re.compile(r"^make(\[\d+\])?: (\w+ directory |\*\*\* \[).*", re.MULTILINE)
"""Matches what make adds to the output of a command that has failed."""
INSTALL = "apt-get install "
NAME_WIDTH = 31


class Outcome(StrEnum):
    """How a part has ended, or why it has not run."""

    PASSED = "passed"
    PASSED_BEFORE = "passed before"
    FAILED = "failed"
    COULD_NOT_RUN = "could not run"
    DUE = "due"


@dataclass(frozen=True)
class Result:
    """One row of the table."""

    name: str
    outcome: Outcome
    seconds: float
    note: str

    def row(self) -> str:
        """Return the result as a line of the table."""
        clock = "" if self.outcome is Outcome.DUE else _clock(self.seconds)
        return f"{self.name:<{NAME_WIDTH}}{self.outcome:<14}{clock:>7}  {self.note}".rstrip()


def outcome_of(exit_code: int, log: str, *, may_skip: bool) -> tuple[Outcome, str]:
    """Return the outcome of a part that has ended by itself, and a note for the table."""
    if exit_code:
        last_line = MAKES_OWN_LINE.sub("", log).strip().rpartition("\n")[2].strip("= ")
        return Outcome.COULD_NOT_RUN if exit_code == UNAVAILABLE else Outcome.FAILED, last_line
    notes = SKIPPED_ROW.findall(log)
    if skipped := SKIPPED_TESTS.findall(log):
        notes.append(_summarize_skipped(skipped))
    outcome = Outcome.COULD_NOT_RUN if notes and not may_skip else Outcome.PASSED
    if passed := sum(map(int, PASSED_TESTS.findall(log))):
        notes.insert(0, f"{passed} passed")
    return outcome, "; ".join(notes)


def _summarize_skipped(skipped: list[tuple[str, str]]) -> str:
    """Return how many tests were skipped and why, with one command for all Debian packages."""
    reasons = {reason for _, reason in skipped}
    packages = {package for reason in reasons for package in reason.partition(INSTALL)[2].split()}
    sentences = sorted(reason for reason in reasons if INSTALL not in reason)
    if packages:
        sentences.append(INSTALL + " ".join(sorted(packages)))
    return f"{sum(int(count) for count, _ in skipped)} skipped: {'; '.join(sentences)}"


def format_table(results: list[Result], seconds: float) -> str:
    """Return a row for each of the *results*, and a total for a run that took *seconds*."""
    counts = Counter(result.outcome for result in results)
    total = ", ".join(f"{counts[outcome]} {outcome}" for outcome in Outcome if counts[outcome])
    header = f"{'part':<{NAME_WIDTH}}{'result':<14}{'min:s':>7}"
    return "\n".join([header, *map(Result.row, results), f"{total}, in {_clock(seconds)}"])


def _clock(seconds: float) -> str:
    minutes, rest = divmod(round(seconds), 60)
    return f"{minutes}:{rest:02}"
