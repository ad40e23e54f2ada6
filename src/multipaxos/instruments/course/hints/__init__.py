"""
Derives a hint from a failed run: the step at which the course's protocol stopped or went wrong.

A hint states only what the run shows. It names a cause only if a server broke a rule of the course,
and otherwise says what was seen.

``transcript`` reads the run. ``safety`` checks the rules of Paxos, ``replies`` checks the answers
to clients against the log, and ``progress`` follows a request that was never served.
"""

from multipaxos.instruments.attack.protocol import (
    AGREEMENT,
    LINEARIZABILITY,
    PROGRESS,
    PROTOCOL,
    VALIDITY,
)
from multipaxos.instruments.attack.run import AttackRun
from multipaxos.instruments.course.hints.progress import explain_stall
from multipaxos.instruments.course.hints.replies import explain_wrong_reply
from multipaxos.instruments.course.hints.safety import explain_broken_rule
from multipaxos.instruments.course.hints.transcript import Transcript, UnreadableError, seen


def hint_for(run: AttackRun) -> str | None:
    """Return the hint for the failure of *run*; None if the failure needs or allows none."""
    violation = run.violation
    explained_rules = (AGREEMENT, VALIDITY, LINEARIZABILITY, PROGRESS, PROTOCOL)
    if violation is None or violation.rule not in explained_rules or not run.is_lockstep:
        return None
    # Only the milestones forbid Maelstrom's services. Other programs need not be Paxos at all.
    expects_paxos = not run.setup.services and violation.rule != PROTOCOL
    transcript = Transcript(run)
    try:
        transcript.read_paxos()
    except UnreadableError as error:
        return seen(str(error)) if expects_paxos else None
    if violation.rule == PROTOCOL:
        hint = explain_wrong_reply(transcript)
    elif violation.rule == PROGRESS:
        hint = explain_stall(transcript, violation.request)
    else:
        hint = explain_broken_rule(transcript) or explain_wrong_reply(transcript)
    if hint is None and expects_paxos:
        return seen(f"The messages do not show the cause. {transcript.count_messages()}")
    return hint
