"""
Answers to clients report only chosen links (I7), and are the same on every retry (I9).

A link is chosen once it is on a quorum's disks, and an answer reveals no more than that (I8). The
answering server need not have saved it, because its crash cannot undo what the others hold.
"""

from composable_paxos import PeerID
from multipaxos.chain.effects import Answer
from multipaxos.chain.links import Chosen, Outcome, RequestID
from multipaxos.instruments.invariants.applied import Applied
from multipaxos.instruments.invariants.model import holds
from multipaxos.instruments.invariants.names import APPLIED_ONCE, RESOLVED_MEANS_CHOSEN
from multipaxos.instruments.invariants.results import is_remembered_as, same
from multipaxos.instruments.invariants.shown import shown, shown_command, shown_result
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.machines.state_machine import Command


def check_answer(
    applied: Applied, uid: PeerID, command: Command, answer: Answer, *, earlier: Outcome | None
) -> None:
    """
    Check what *uid* answers to a *command* against the chain in *applied*.

    *earlier* is the previous answer to the same request, if any. A read must return what the
    chain held at the link it names; the linearizability check decides whether that is recent
    enough.
    """
    request_id, outcome = answer.request_id, answer.outcome
    if not isinstance(outcome, Chosen):
        return
    if applied.model.machine.is_read(command):
        _check_read(applied, uid, request_id, command, outcome)
        return
    _check_write(applied, uid, request_id, outcome, earlier)


def _check_write(
    applied: Applied, uid: PeerID, request_id: RequestID, outcome: Chosen, earlier: Outcome | None
) -> None:
    chosen = applied.votes.chosen.get(outcome.link)
    if chosen is None and applied.votes.is_chosen_unseen(outcome.link):
        return
    if chosen is None or not holds(chosen.value, request_id):
        held = "nothing is chosen there" if chosen is None else f"it holds {shown(chosen.value)}"
        raise InvariantViolation(
            RESOLVED_MEANS_CHOSEN,
            outcome.link,
            f"{uid} says that request {request_id} is in it, and {held}",
        )
    if isinstance(earlier, Chosen) and earlier.link != outcome.link:
        raise InvariantViolation(
            APPLIED_ONCE,
            outcome.link,
            f"request {request_id} was answered with link {earlier.link} before, and by {uid} "
            f"with link {outcome.link} now: it was applied twice",
        )
    _check_result(applied, uid, request_id, outcome)


def _check_result(applied: Applied, uid: PeerID, request_id: RequestID, outcome: Chosen) -> None:
    """I9: every retry gets the result of the first application."""
    model = applied.model
    if outcome.link >= model.length:
        return  # The trace begins in the middle of the chain, so the state is unknown.
    done = model.done.get(request_id)
    if done is None or done.link != outcome.link:
        there = "skipped in every link" if done is None else f"applied in link {done.link}"
        raise InvariantViolation(
            APPLIED_ONCE,
            outcome.link,
            f"{uid} answers {request_id} with it, and the request was {there}",
        )
    told = outcome.result
    if not (same(told, done.result) or is_remembered_as(done.result, told)):
        raise InvariantViolation(
            APPLIED_ONCE,
            outcome.link,
            f"{uid} answers {request_id} with {shown_result(told)}; by the chosen links it "
            f"comes to {shown_result(done.result)}",
        )


def _check_read(
    applied: Applied, uid: PeerID, request_id: RequestID, read: Command, outcome: Chosen
) -> None:
    model = applied.model
    applied.position(uid, outcome.link + 1)
    if outcome.link >= model.length:
        return  # The trace begins in the middle of the chain, so the state is unknown.
    form = model.machine.forms.get(read[0])
    if form is not None and form.tells_time:
        return
    right = list(model.results_in(outcome.link, read))
    if not any(same(outcome.result, result) for result in right):
        raise InvariantViolation(
            APPLIED_ONCE,
            outcome.link,
            f"{uid} answers the read {request_id} ({shown_command(read)}) with "
            f"{shown_result(outcome.result)} as of it; by the chosen links it comes to "
            f"{shown_result(right[0])}",
        )
