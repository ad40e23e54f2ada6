"""
Gaps in the traces: the votes of missing servers, and votes that were never traced.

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
halt, where a failed save may still have reached the disk.
"""

POST_SAVE_EVENTS = frozenset(
    {"sent", "delivered", "timer set", "timer cancelled", "timer fired", "answered"}
)
"""Events that show the process survived long enough to trace all events of its latest save."""


@dataclass(slots=True)
class TraceGaps:
    """
    On which links which server may have voted unseen.

    *untraced_servers* servers have no trace and may have voted on any link. *untraced_link_ranges* are half open, by
    server. *first_link* is the lowest link in any save. *starts_after_kill* holds the ``started`` lines
    of processes whose disks may contain an untraced save. *servers_without_saves* holds the servers whose
    traces show no save at all.
    """

    untraced_servers: tuple[str, ...] = ()
    untraced_link_ranges: dict[str, list[tuple[int, int]]] = field(default_factory=dict)
    first_link: int | None = None
    starts_after_kill: set[str] = field(default_factory=set)
    servers_without_saves: set[str] = field(default_factory=set)

    def update_first_link(self, saved: Mapping[str, Any]) -> None:
        """Note the lowest link in a *saved* state. A newcomer's blank one shows no founding."""
        link = _LastSave.from_event(saved).lowest_link
        is_blank = not saved["chain"] and saved["promised"] == NO_PROPOSAL
        if not is_blank and (self.first_link is None or link < self.first_link):
            self.first_link = link

    def unobserved_voters(self, bits: Mapping[str, int], link: int) -> int:
        """Return who may have voted on *link* unseen, as a set of *bits*."""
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
    return bool(starts) and bool(starts[0].fields["memory"])


def _find_server_gaps(
    gaps: TraceGaps, uid: str, lines: Sequence[TraceLine], *, chain_predates_traces: bool
) -> None:
    """
    Find the possible gap between the saves before and after each process start.

    If the chain *chain_predates_traces* than the traces, earlier processes may have voted too.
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
                gaps.untraced_link_ranges.setdefault(uid, []).append(
                    (gap_from, last_save.highest_link)
                )
                gap_from = None
        elif event.kind in POST_SAVE_EVENTS:
            last_save.is_complete = True
    if not last_save.exists:
        gaps.servers_without_saves.add(uid)
    elif not last_save.is_complete:
        # That save may also hold votes on the links that it closed.
        gaps.untraced_link_ranges.setdefault(uid, []).append(
            (last_save.lowest_link, last_save.highest_link)
        )


def _gap_start_after_kill(
    line: TraceLine, gaps: TraceGaps, last_save: "_LastSave", gap_from: int | None
) -> int | None:
    """Return from which link on a process that starts after a kill may have voted unseen."""
    has_saved_state = bool(line.event.fields["memory"])
    if has_saved_state:
        gaps.starts_after_kill.add(line.location)
    return last_save.first_uncertain_link if has_saved_state or last_save.exists else gap_from


@dataclass(slots=True)
class _LastSave:
    """
    The newest save: the *lowest_link* link it deals with, the *highest_link* below which it may vote unseen.

    It is complete once an unrelated event follows. Until then, some of its events may have been cut
    off.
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
        lowest = min([saved["instance"], *(link["number"] for link in saved["decided"])])
        return cls(lowest, max(saved["instance"], saved["votes_from"]), exists=True)
