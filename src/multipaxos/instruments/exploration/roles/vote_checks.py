"""Checks the votes in one step of one server against the invariants."""

from collections.abc import Callable, Collection, Iterable, Iterator
from functools import partial
from typing import TypeAlias

from composable_paxos import LOWEST, AcceptorState, PeerID
from multipaxos.chain.messages import Envelope
from multipaxos.instruments.invariants.durability import check_acceptance_kept, check_vote_saved
from multipaxos.instruments.invariants.promises import (
    check_binding,
    check_kept,
    check_within_promise,
)
from multipaxos.instruments.invariants.violation import InvariantViolation, violation_of

LINK = 1
"""The link that is decided; link 0 would only name the chain."""

Broken: TypeAlias = tuple[str, str]
"""The name of a broken invariant, and how it broke."""


def first_broken(checks: Iterable[Callable[[], None]], checked: Collection[str]) -> Broken | None:
    """Return the first of the invariants *checked* that one of *checks* finds broken."""
    for check in checks:
        try:
            check()
        except InvariantViolation as violation:
            if violation.name in checked:
                return violation.name, violation.explanation
    return None


def broken_by(
    before: AcceptorState,
    after: AcceptorState,
    sent: Iterable[Envelope],
    *,
    checked: Collection[str],
    uid: PeerID,
    assertion: AssertionError | None = None,
) -> Broken | None:
    """
    Return the first of the *checked* invariants that a step broke, or None.

    In the step, the disk of *uid* changed from *before* to *after*, and then it *sent* messages.
    *assertion* is a failed assertion of the roles, if any.
    """
    return first_broken(_checks(before, after, sent, uid, assertion), checked)


def _checks(
    before: AcceptorState,
    after: AcceptorState,
    sent: Iterable[Envelope],
    uid: PeerID,
    assertion: AssertionError | None,
) -> Iterator[Callable[[], None]]:
    if assertion is not None:
        yield partial(_tell, assertion)
    yield partial(check_kept, LINK, before.promised_id, after.promised_id, uid)
    yield partial(check_acceptance_kept, LINK, before.accepted_id, after.accepted_id, uid)
    if after.accepted_id not in (before.accepted_id, LOWEST):
        accepted = after.accepted_id, after.accepted_value
        yield partial(check_binding, LINK, before.promised_id, *accepted, uid)
    yield partial(check_within_promise, LINK, after.accepted_id, after.promised_id, uid)
    for envelope in sent:
        yield partial(check_vote_saved, envelope, after, uid)


def _tell(assertion: AssertionError) -> None:
    raise violation_of(assertion)
