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
class Verdict:
    """
    The verdict on a solution, in strings and numbers only.

    It *passed* some of the *cases*. *said* is one sentence: what is wrong, or what was tried. The
    first failed case has a *situation*, the *right* answer, and *yours*. The run that shows the
    mistake has its *harm*, a lab *script*, a *diagram*, and a *trace* unless that is too long.
    There is one *hint*.
    """

    outcome: Outcome
    said: str
    passed: int = 0
    cases: int = 0
    situation: str = ""
    right: str = ""
    yours: str = ""
    harm: str = ""
    script: str = ""
    diagram: str = ""
    trace: str = ""
    hint: str = ""
