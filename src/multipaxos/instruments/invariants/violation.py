"""The exception that reports a broken invariant."""

from collections.abc import Callable
from typing import TypeAlias

from typing_extensions import override

from multipaxos.instruments.invariants.names import NAMES


class InvariantViolation(Exception):  # noqa: N818 - it is one, and the name says so
    """
    An invariant does not hold.

    *name* is one of :data:`multipaxos.instruments.invariants.names.NAMES`, and *link* the link
    concerned, if any. *explanation* says which servers, quorums, numbers and values conflict.
    *first_link* is the oldest link that takes part in the conflict, if it is known. The exception
    can be pickled, so that a campaign's workers can return it.
    """

    def __init__(
        self, name: str, link: int | None, explanation: str, first_link: int | None = None
    ) -> None:
        """Describe a violation of the invariant *name* at *link*."""
        super().__init__(name, link, explanation, first_link)
        self.name = name
        self.link = link
        self.explanation = explanation
        self.first_link = first_link

    @override
    def __str__(self) -> str:
        """Write the name, the link and the explanation in one line."""
        at = "" if self.link is None else f" at link {self.link}"
        return f"{self.name}{at}: {self.explanation}"

    @property
    def traced(self) -> dict[str, object]:
        """The fields of its ``violated`` event."""
        return {
            "name": self.name,
            "link": self.link,
            "explanation": self.explanation,
            "text": str(self),
        }


OnViolation: TypeAlias = Callable[[InvariantViolation], None]
"""Handles a violation: it raises it, or records it and lets the run continue."""


def raise_it(violation: InvariantViolation) -> None:
    """Raise *violation*, which ends the run."""
    raise violation


def violation_of(error: AssertionError) -> InvariantViolation:
    """Return the violation that an assertion names; re-raise an assertion that names none."""
    word, _, explanation = str(error).partition(": ")
    for name in NAMES:
        if name.endswith(f" {word}"):
            return InvariantViolation(name, None, explanation)
    raise error
