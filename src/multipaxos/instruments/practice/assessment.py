"""The result of checking a student's solution to an exercise."""

from dataclasses import dataclass
from enum import StrEnum


class Outcome(StrEnum):
    """How a check ended."""

    RIGHT = "right"
    WRONG = "wrong"
    FAILED = "failed"
    """The solution could not be loaded, or raised an error."""
    UNWRITTEN = "unwritten"
    """The solution still raises NotImplementedError."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Assessment:
    """The result of checking a solution, in strings and numbers only."""

    outcome: Outcome
    said: str
    """A one-sentence summary of what is wrong, or of what was tested."""
    passed: int = 0
    """The number of test cases that passed, out of :attr:`cases`."""
    cases: int = 0
    situation: str = ""
    """The description of the first failed case."""
    right: str = ""
    """The expected answer in that case."""
    yours: str = ""
    """The solution's answer in that case."""
    code: str = ""
    """The source lines that gave the wrong answer or an error, each as ``number: text``."""
    harm: str = ""
    """What went wrong in the simulation that exposes the mistake."""
    story: str = ""
    """The steps of that simulation, in prose."""
    script: str = ""
    """The simulator commands that reproduce the simulation."""
    trace: str = ""
    """The simulation's events, unless there are too many."""
    hint: str = ""

    @property
    def headline(self) -> str:
        """The first line for a solution that is not right: what goes wrong."""
        if self.outcome is not Outcome.WRONG:
            return self.said
        return f"Not yet: {self.harm or 'one of its answers is wrong'}."
