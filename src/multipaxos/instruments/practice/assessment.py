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
    The verdict on a solution, in strings and numbers only.

    It *passed* some of the *cases*. *said* is one sentence: what is wrong, or what was tried. The
    first failed case has a *situation*, the *right* answer, and *yours*. *code* holds the lines
    that gave that answer or an error, each as ``number: text``. The run that shows the mistake has
    its *harm*, a *story* of one step per line, a lab *script*, and a *trace* unless that is too
    long. There is one *hint*.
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
