"""
Gaps in the traces: the votes of missing servers, and votes that were never traced.

A killed process may have saved a state without tracing it. It has not sent anything about that
state either, so a gap covers at most what happened between two traced saves.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from multipaxos.instruments.invariants.conformance.source import Line, Source
from multipaxos.trace.words.values import NOTHING

ENDED = "stopped"
"""
After this event, all saves of the process are traced. That is not so after a kill, nor after a
halt, where a failed save may still have reached the disk.
"""

ALIVE = frozenset({"sent", "delivered", "timer set", "timer cancelled", "timer fired", "answered"})
"""Events that show the process survived long enough to trace all events of its latest save."""


@dataclass(slots=True)
class Gaps:
    """
    On which links which server may have voted unseen.

    *missing* servers have no trace and may have voted on any link. *ranges* are half open, by
    server. *first_link* is the lowest link in any save. *may_know_more* holds the ``started`` lines
    of processes whose disks may contain an untraced save. *without_saves* holds the servers whose
    traces show no save at all.
    """

    missing: tuple[str, ...] = ()
    ranges: dict[str, list[tuple[int, int]]] = field(default_factory=dict)
    first_link: int | None = None
    may_know_more: set[str] = field(default_factory=set)
    without_saves: set[str] = field(default_factory=set)

    def begin_with(self, saved: Mapping[str, Any]) -> None:
        """Note the lowest link in a *saved* state. A newcomer's blank one shows no founding."""
        link = _Newest.of(saved).lowest
        is_blank = not saved["chain"] and saved["promised"] == NOTHING
        if not is_blank and (self.first_link is None or link < self.first_link):
            self.first_link = link

    def unseen(self, bits: Mapping[str, int], link: int) -> int:
        """Return who may have voted on *link* unseen, as a set of *bits*."""
        found = 0
        for uid in self.missing:
            found |= bits[uid]
        for uid, ranges in self.ranges.items():
            if any(start <= link < end for start, end in ranges):
                found |= bits[uid]
        return found


def find_gaps(sources: Sequence[Source], servers: Sequence[str]) -> Gaps:
    """Find which votes of *servers* may be missing from *sources*."""
    told = {uid: source for source in sources for uid in source.tellers}
    gaps = Gaps(missing=tuple(uid for uid in servers if uid not in told))
    histories = {
        uid: [line for line in source.lines if line.event.server == uid]
        for uid, source in told.items()
    }
    is_older = any(_begins_with_memory(lines) for lines in histories.values())
    for uid, lines in histories.items():
        _find_of_server(gaps, uid, lines, is_older=is_older)
    return gaps


def _begins_with_memory(lines: Sequence[Line]) -> bool:
    starts = [line.event for line in lines if line.event.kind == "started"]
    return bool(starts) and bool(starts[0].fields["memory"])


def _find_of_server(gaps: Gaps, uid: str, lines: Sequence[Line], *, is_older: bool) -> None:
    """
    Find the possible gap between the saves before and after each process start.

    If the chain *is_older* than the traces, earlier processes may have voted too.
    """
    newest = _Newest()
    gap_from: int | None = 0 if is_older else None
    has_ended = False
    for line in lines:
        event = line.event
        if event.kind == ENDED:
            has_ended = True
        elif event.kind == "started":
            if not has_ended:
                gap_from = _gap_at(line, gaps, newest, gap_from)
            has_ended = False
        elif event.kind == "saved":
            newest = _Newest.of(event.fields)
            gaps.begin_with(event.fields)
            if gap_from is not None:
                gaps.ranges.setdefault(uid, []).append((gap_from, newest.highest))
                gap_from = None
        elif event.kind in ALIVE:
            newest.is_complete = True
    if not newest.is_there:
        gaps.without_saves.add(uid)
    elif not newest.is_complete:
        # That save may also hold votes on the links that it closed.
        gaps.ranges.setdefault(uid, []).append((newest.lowest, newest.highest))


def _gap_at(line: Line, gaps: Gaps, newest: "_Newest", gap_from: int | None) -> int | None:
    """Return from which link on a process that starts after a kill may have voted unseen."""
    memory = bool(line.event.fields["memory"])
    if memory:
        gaps.may_know_more.add(line.place)
    return newest.unsure_from if memory or newest.is_there else gap_from


@dataclass(slots=True)
class _Newest:
    """
    The newest save: the *lowest* link it deals with, the *highest* below which it may vote unseen.

    It is complete once an unrelated event follows. Until then, some of its events may have been cut
    off.
    """

    lowest: int = 0
    highest: int = 0
    is_there: bool = False
    is_complete: bool = False

    @property
    def unsure_from(self) -> int:
        return self.highest if self.is_complete else self.lowest

    @classmethod
    def of(cls, saved: Mapping[str, Any]) -> "_Newest":
        lowest = min([saved["instance"], *(link["number"] for link in saved["decided"])])
        return cls(lowest, max(saved["instance"], saved["votes_from"]), is_there=True)
