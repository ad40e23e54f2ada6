"""The exception that reports a broken invariant."""

from collections.abc import Callable, Sequence
from typing import TypeAlias

from typing_extensions import override

from multipaxos.instruments.invariants.names import INVARIANT_NAMES


class InvariantViolation(Exception):  # noqa: N818 - "violation" already means an error
    """
    An invariant does not hold.

    *name* is one of :data:`multipaxos.instruments.invariants.names.INVARIANT_NAMES`, and *link*
    the link concerned, if any. *explanation* says which servers, quorums, numbers and values
    conflict. *first_link* is the oldest link that takes part in the conflict, if it is known.
    *calls* are the names of the clients' calls that conflict. The exception can be pickled, so
    that worker processes can return it.
    """

    server = ""
    """The server whose action caused the violation, if any."""
    deed = ""
    """That server's action, in a few words."""

    def __init__(
        self,
        name: str,
        link: int | None,
        explanation: str,
        first_link: int | None = None,
        calls: Sequence[str] = (),
    ) -> None:
        super().__init__(name, link, explanation, first_link)
        self.name = name
        self.link = link
        self.explanation = explanation
        self.first_link = first_link
        self.calls = calls

    @override
    def __str__(self) -> str:
        at = "" if self.link is None else f" at link {self.link}"
        return f"{self.name}{at}: {self.explanation}"

    @property
    def traced(self) -> dict[str, object]:
        """The fields with which a run's trace records this violation."""
        return {
            "name": self.name,
            "link": self.link,
            "explanation": self.explanation,
            "text": str(self),
        }


def server_violation(
    name: str, link: int | None, server: str, action: str, why: str = ""
) -> InvariantViolation:
    """Return a violation by an *action* of *server*. Its explanation continues with *why*."""
    violation = InvariantViolation(name, link, f"{server} {action}{why}")
    violation.server = server
    violation.deed = action
    return violation


OnViolation: TypeAlias = Callable[[InvariantViolation], None]
"""Handles a violation: it raises it, or records it and lets the run continue."""


def raise_violation(violation: InvariantViolation) -> None:
    """Raise *violation*, which ends the run."""
    raise violation


def violation_from_assertion(error: AssertionError) -> InvariantViolation:
    """Return the violation that an assertion names; re-raise an assertion that names none."""
    short_name, _, explanation = str(error).partition(": ")
    for name in INVARIANT_NAMES:
        if name.endswith(f" {short_name}"):
            return InvariantViolation(name, None, explanation)
    raise error
