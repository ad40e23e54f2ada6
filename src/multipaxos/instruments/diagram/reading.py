"""Reads the trace files of several servers and merges them."""

from collections.abc import Iterator, Sequence
from heapq import merge
from operator import attrgetter
from pathlib import Path
from typing import Any

from multipaxos.trace.events import TraceEvent
from multipaxos.trace.file import read_trace
from multipaxos.trace.quorums import QuorumsByLink, largest_quorums
from multipaxos.trace.schema import TraceError

COMPARED = {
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
    if len(traces) == 1:
        (events,) = traces
    else:
        _check_mergeable(paths, traces)
        events = list(merge(*traces, key=attrgetter("seconds")))
    return list(with_choices(events))


def _check_mergeable(paths: Sequence[Path], traces: Sequence[Sequence[TraceEvent]]) -> None:
    for field, problem in COMPARED.items():
        first: object = None
        for path, trace in zip(paths, traces, strict=True):
            for header in (event.fields for event in trace if event.kind == "trace"):
                first = header[field] if first is None else first
                if header[field] != first:
                    raise TraceError(
                        f"{paths[0]} and {path} cannot be merged: {problem} "
                        f"({first!r} and {header[field]!r}); draw them one by one"
                    )


def with_choices(events: Sequence[TraceEvent]) -> Iterator[TraceEvent]:
    """
    Yield *events*; if they have no ``chosen`` events, infer those from the votes.

    A link is chosen when a quorum of its cluster has accepted one proposal.
    """
    if any(event.kind == "chosen" for event in events):
        yield from events
        return
    usual = largest_quorums(event.fields for event in events if event.kind == "trace")
    quorums = QuorumsByLink(events, usual)
    accepted_by: dict[tuple[Any, ...], dict[str, None]] = {}
    chosen: set[Any] = set()
    for event in events:
        yield event
        if event.kind != "accepted":
            continue
        fields: Any = event.fields
        instance, proposal_id = fields["instance"], fields["proposal_id"]
        acceptors = accepted_by.setdefault((instance, proposal_id), {})
        acceptors[event.server] = None
        if instance not in chosen and quorums.of(instance).have_accepted(acceptors):
            chosen.add(instance)
            yield TraceEvent(
                seconds=event.seconds,
                server=event.server,
                kind="chosen",
                fields={
                    "instance": instance,
                    "proposal_id": proposal_id,
                    "value": event.fields["value"],
                    "acceptors": sorted(acceptors),
                },
            )
