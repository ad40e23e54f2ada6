"""What a run measures, and the verdict on a row."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

KINDS = ("store", "lock", "django", "proxy", "direct")
"""The kinds of client."""
RATE_SHARE_MIN = 0.5
"""The share of the old release's rate that each kind of client must get."""

Side = Literal["new", "old"]


class SetupError(Exception):
    """A run could not be made as planned, so it says nothing about the release."""


class Tally(NamedTuple):
    """The calls of one kind of client in one run."""

    acknowledged: int
    failed: int
    stall_seconds: float
    """The longest time in which no call was acknowledged."""


@dataclass
class Run:
    """The result of the workload on one side."""

    tallies: dict[str, Tally] = field(default_factory=dict)
    """The figures of each kind of client that has run."""
    faults: list[str] = field(default_factory=list)
    """What the release did wrong, such as a halt or a lost write."""
    error: str = ""
    """Why the run could not be made as planned."""


class Pair(NamedTuple):
    """A run of each side. *old* is empty if the new release runs alone."""

    new: Run
    old: Run

    def slow_kinds(self) -> set[str]:
        """Return the kinds of client that the new release serves too slowly, or not at all."""
        slow = set()
        for kind, tally in self.new.tallies.items():
            old = self.old.tallies.get(kind)
            needed = RATE_SHARE_MIN * old.acknowledged if old else 0
            if tally.acknowledged < max(needed, 1):
                slow.add(kind)
        return slow

    def faults(self) -> list[str]:
        """Return the failures that need no second run."""
        failures = [f"the new release {fault}" for fault in self.new.faults]
        for side, run in (("new", self.new), ("old", self.old)):
            if run.error:
                failures.append(f"the {side} release's run did not finish: {run.error}")
        return failures


def measure_row(run: Callable[[Side], Run]) -> list[Pair]:
    """Run both sides, and run them again if only a rate falls short."""
    first = Pair(new=run("new"), old=run("old"))
    if first.faults() or not first.slow_kinds():
        return [first]
    return [first, Pair(new=run("new"), old=run("old"))]


def failures(pairs: list[Pair]) -> list[str]:
    """Return why the row with these runs fails. The list is empty if it passes."""
    reasons = [fault for pair in pairs for fault in pair.faults()]
    if len(pairs) > 1:
        slow_twice = set.intersection(*(pair.slow_kinds() for pair in pairs))
        reasons += [_describe_shortfall(kind, pairs) for kind in KINDS if kind in slow_twice]
    return reasons


def _describe_shortfall(kind: str, pairs: list[Pair]) -> str:
    counts = []
    for new, old in pairs:
        count = str(new.tallies[kind].acknowledged)
        if kind in old.tallies:
            count += f" against {old.tallies[kind].acknowledged}"
        counts.append(count)
    return f"{kind} got too few calls acknowledged in both runs: {', and '.join(counts)}"
