"""
Gaps in the servers' traces: the votes of missing servers, and untraced votes.

A killed process may have saved a state without tracing it. It has not sent anything about that
state either, so a gap covers at most what happened between two traced saves.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from multipaxos.instruments.invariants.conformance.trace_files import ParsedTrace, TraceLine
from multipaxos.trace.descriptions.values import NO_PROPOSAL

CLEAN_STOP_EVENT = "stopped"
"""
After this event, all saves of the process are traced. That is not so after a kill, nor after a
halt on a fatal error, where a failed save may still have reached the disk.
"""

POST_SAVE_EVENTS = frozenset(
    {"sent", "delivered", "timer set", "timer cancelled", "timer fired", "answered"}
)
"""Events that show the process survived long enough to trace all events of its latest save."""


@dataclass(slots=True)
class TraceGaps:
    """Which server may have cast untraced votes on which links."""

    untraced_servers: tuple[str, ...] = ()
    """The servers without a trace, which may have voted on any link."""
    untraced_link_ranges: dict[str, list[tuple[int, int]]] = field(default_factory=dict)
    """Half-open ranges of links, by server."""
    first_link: int | None = None
    """The lowest link in any save."""
    starts_after_kill: set[str] = field(default_factory=set)
    """The locations of the ``started`` events of processes that may have an untraced save."""
    servers_without_saves: set[str] = field(default_factory=set)

    def update_first_link(self, saved: Mapping[str, Any]) -> None:
        """Record the lowest link in a *saved* state, unless it is a new server's blank state."""
        link = _LastSave.from_event(saved).lowest_link
        is_blank = not saved["chain"] and saved["promised"] == NO_PROPOSAL
        if not is_blank and (self.first_link is None or link < self.first_link):
            self.first_link = link

    def unobserved_voters(self, bits: Mapping[str, int], link: int) -> int:
        """Return the bit set of the servers that may have cast untraced votes on *link*."""
        voters = 0
        for uid in self.untraced_servers:
            voters |= bits[uid]
        for uid, ranges in self.untraced_link_ranges.items():
            if any(start <= link < end for start, end in ranges):
                voters |= bits[uid]
        return voters


def find_gaps(trace_files: Sequence[ParsedTrace], servers: Sequence[str]) -> TraceGaps:
    """Find which votes of *servers* may be missing from *trace_files*."""
    file_by_server = {
        uid: trace_file for trace_file in trace_files for uid in trace_file.traced_servers
    }
    gaps = TraceGaps(untraced_servers=tuple(uid for uid in servers if uid not in file_by_server))
    histories = {
        uid: [line for line in trace_file.lines if line.event.server == uid]
        for uid, trace_file in file_by_server.items()
    }
    chain_predates_traces = any(_starts_with_saved_state(lines) for lines in histories.values())
    for uid, lines in histories.items():
        _find_server_gaps(gaps, uid, lines, chain_predates_traces=chain_predates_traces)
    return gaps


def _starts_with_saved_state(lines: Sequence[TraceLine]) -> bool:
    starts = [line.event for line in lines if line.event.kind == "started"]
    # The field "memory" is true if the process found saved state on its disk.
    return bool(starts) and bool(starts[0].fields["memory"])


def _find_server_gaps(
    gaps: TraceGaps, uid: str, lines: Sequence[TraceLine], *, chain_predates_traces: bool
) -> None:
    """
    Find the possible gap between the saves before and after each process start.

    If the chain is older than the traces, earlier processes may have voted too.
    """
    last_save = _LastSave()
    gap_from: int | None = 0 if chain_predates_traces else None
    has_ended = False
    for line in lines:
        event = line.event
        if event.kind == CLEAN_STOP_EVENT:
            has_ended = True
        elif event.kind == "started":
            if not has_ended:
                gap_from = _gap_start_after_kill(line, gaps, last_save, gap_from)
            has_ended = False
        elif event.kind == "saved":
            last_save = _LastSave.from_event(event.fields)
            gaps.update_first_link(event.fields)
            if gap_from is not None:
                gap = (gap_from, last_save.highest_link)
                gaps.untraced_link_ranges.setdefault(uid, []).append(gap)
                gap_from = None
        elif event.kind in POST_SAVE_EVENTS:
            last_save.is_complete = True
    if not last_save.exists:
        gaps.servers_without_saves.add(uid)
    elif not last_save.is_complete:
        # That save may also hold votes on the links that it decided.
        gap = (last_save.lowest_link, last_save.highest_link)
        gaps.untraced_link_ranges.setdefault(uid, []).append(gap)


def _gap_start_after_kill(
    line: TraceLine, gaps: TraceGaps, last_save: "_LastSave", gap_from: int | None
) -> int | None:
    """Return the first link that may have untraced votes, for a start after a kill."""
    has_saved_state = bool(line.event.fields["memory"])
    if has_saved_state:
        gaps.starts_after_kill.add(line.location)
    if has_saved_state or last_save.exists:
        return last_save.first_uncertain_link
    return gap_from


@dataclass(slots=True)
class _LastSave:
    """
    A server's newest save.

    *lowest_link* is the first link that it concerns. Any untraced votes are below *highest_link*.
    The save is complete once an unrelated event follows. Until then, some of its events may have
    been cut off.
    """

    lowest_link: int = 0
    highest_link: int = 0
    exists: bool = False
    is_complete: bool = False

    @property
    def first_uncertain_link(self) -> int:
        return self.highest_link if self.is_complete else self.lowest_link

    @classmethod
    def from_event(cls, saved: Mapping[str, Any]) -> "_LastSave":
        # "instance" is the link in progress, and "votes_from" the first link open to its votes.
        lowest = min([saved["instance"], *(link["number"] for link in saved["decided"])])
        return cls(lowest, max(saved["instance"], saved["votes_from"]), exists=True)
