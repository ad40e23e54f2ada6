"""The events of a run in the order of cause and effect: first the vote, then what it decides."""

from collections.abc import Sequence

from multipaxos.trace import TraceEvent

JUDGED = ("chosen", "violated")
VOTES = ("promised", "accepted")


def votes_first(events: Sequence[TraceEvent]) -> list[TraceEvent]:
    """
    Move each verdict after the vote that causes it.

    An engine inspects a disk as soon as it is written, so it reports a choice before the server
    reports its acceptance.
    """
    ordered: list[TraceEvent] = []
    verdicts: list[TraceEvent] = []
    for event in events:
        if event.kind in JUDGED and (verdicts or (ordered and ordered[-1].kind == "saved")):
            verdicts.append(event)
            continue
        if verdicts and not (event.kind in VOTES and event.server == ordered[-1].server):
            ordered += verdicts
            verdicts = []
        ordered.append(event)
    return ordered + verdicts
