"""Reads the traces of several servers, and merges them for a sequence diagram."""

from collections.abc import Iterator, Sequence
from heapq import merge
from operator import attrgetter
from pathlib import Path

from multipaxos.trace.events import TraceEvent
from multipaxos.trace.file import read_trace
from multipaxos.trace.quorums import QuorumsByLink
from multipaxos.trace.schema import TraceError

CHOICES_MAX = 16
"""The most chosen values compared per link. Two different values already violate agreement."""

HEADER_MISMATCH_REASONS = {
    "cluster": "they are from different clusters",
    "clock": "their clocks are not comparable",
}


def read_traces(paths: Sequence[Path]) -> list[TraceEvent]:
    """
    Return the events of the traces at *paths*, one per server, merged by time.

    Missing ``chosen`` events are inferred. Raises TraceError for an invalid trace or for traces
    that cannot be merged, and OSError for an unreadable file.
    """
    traces = [list(read_trace(path)) for path in paths]
    if len(traces) > 1:
        _check_mergeable(paths, traces)
    events = list(merge(*traces, key=attrgetter("seconds")))
    return list(infer_choices_if_absent(events))


def _check_mergeable(paths: Sequence[Path], traces: Sequence[Sequence[TraceEvent]]) -> None:
    for field, problem in HEADER_MISMATCH_REASONS.items():
        expected: object = None
        for path, trace in zip(paths, traces, strict=True):
            for header in (event.fields for event in trace if event.kind == "trace"):
                if expected is None:
                    expected = header[field]
                if header[field] != expected:
                    raise TraceError(
                        f"{paths[0]} and {path} cannot be merged: {problem} "
                        f"({expected!r} and {header[field]!r}); draw them one by one"
                    )


def infer_choices_if_absent(events: Sequence[TraceEvent]) -> Iterator[TraceEvent]:
    """Yield *events*; if they have no ``chosen`` events, infer those from the votes."""
    has_choices = any(event.kind == "chosen" for event in events)
    return iter(events) if has_choices else insert_missing_choices(events)


def insert_missing_choices(events: Sequence[TraceEvent]) -> Iterator[TraceEvent]:
    """
    Yield *events*, adding a ``chosen`` event where a quorum's votes choose an unreported value.

    A second value for one link is added too, since that is the violation a reader should see.
    """
    reported = {_proposal_key(event) for event in events if event.kind == "chosen"}
    quorums = QuorumsByLink(events)
    chosen_by_link: dict[object, list[object]] = {}
    votes: dict[object, set[str]] = {}
    for event in events:
        yield event
        if event.kind not in ("chosen", "accepted"):
            continue
        fields = event.fields
        chosen = chosen_by_link.setdefault(fields["instance"], [])
        value = fields["value"]
        if event.kind == "chosen":
            chosen.append(value)
            continue
        acceptors = votes.setdefault(_proposal_key(event), set())
        acceptors.add(event.server)
        if (
            _proposal_key(event) not in reported
            and len(chosen) < CHOICES_MAX
            and value not in chosen
            and quorums.for_link(fields["instance"]).have_accepted(acceptors)
        ):
            chosen.append(value)
            yield make_chosen_event(event, value=value, acceptors=sorted(acceptors))


def make_chosen_event(event: TraceEvent, *, value: object, acceptors: object) -> TraceEvent:
    """Return a ``chosen`` event for *value*, with the time, link and proposal id of *event*."""
    link, proposal_id = _proposal_key(event)
    fields = {"instance": link, "proposal_id": proposal_id, "value": value, "acceptors": acceptors}
    return TraceEvent(seconds=event.seconds, server=event.server, kind="chosen", fields=fields)


def _proposal_key(event: TraceEvent) -> tuple[object, object]:
    return event.fields["instance"], event.fields["proposal_id"]
