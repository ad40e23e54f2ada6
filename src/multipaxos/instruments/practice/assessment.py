"""The result of a check."""

from dataclasses import dataclass
from enum import StrEnum


class Outcome(StrEnum):
    """How a check ended."""

    RIGHT = "right"
    WRONG = "wrong"
    FAILED = "failed"
    """It could not be used, or raised an error."""
    UNWRITTEN = "unwritten"


@dataclass(frozen=True, slots=True, kw_only=True)
class Assessment:
    """
    The result of checking a solution, in strings and numbers only.

    *cases* counts the cases, and *passed* those that passed. *said* is one sentence: what is wrong,
    or what was tried. *situation* describes the first failed case, *right* is its answer, and
    *yours* the solution's. *code* holds the lines that gave that answer or an error, each as
    ``number: text``. For the run that shows the mistake, *harm* says what went wrong, *story* lists
    its steps, *script* plays it in the lab, and *trace* holds its events unless they are too many.
    *hint* suggests where to look.
    """

    outcome: Outcome
    said: str
    passed: int = 0
    cases: int = 0
    situation: str = ""
    right: str = ""
    yours: str = ""
    code: str = ""
    harm: str = ""
    story: str = ""
    script: str = ""
    trace: str = ""
    hint: str = ""

    @property
    def headline(self) -> str:
        """The first line for a solution that is not right: what goes wrong."""
        if self.outcome is not Outcome.WRONG:
            return self.said
        return f"Not yet: {self.harm or 'one of its answers is wrong'}."
