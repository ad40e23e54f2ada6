"""The verdict on the traces of a cluster: what was checked, what could not be, what is wrong."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from multipaxos.chain.links import Link, Nothing
from multipaxos.chain.settings import Settings
from multipaxos.instruments.invariants.conformance.feed import Feed
from multipaxos.instruments.invariants.conformance.gaps import find_gaps
from multipaxos.instruments.invariants.conformance.merge import Combined, Merge
from multipaxos.instruments.invariants.conformance.source import (
    Line,
    Source,
    check_stack,
    lines_of,
    machine_of,
    read_sources,
)
from multipaxos.instruments.invariants.linearizability import (
    History,
    UndecidedError,
    check_linearizable,
)
from multipaxos.instruments.invariants.names import (
    ACCEPTED_WITHIN_PROMISE,
    AGREEMENT,
    APPLIED_ONCE,
    LINEARIZABLE,
    NAMES,
    NOTHING_ENDS_EARLY,
    ONE_READER,
    ONE_VALUE_PER_NUMBER,
    PROGRESS,
    PROMISE_KEPT,
    QUORUMS_INTERSECT,
    RESOLVED_MEANS_CHOSEN,
    SAVED_BEFORE_SENT,
    STEPS_ALLOWED,
    VALUE_IS_SAFE,
)
from multipaxos.instruments.invariants.quorums import in_words
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.machines.execution.pipelined import inner
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import StateMachine
from multipaxos.trace import TraceEvent
from multipaxos.trace.words.events import sentence
from multipaxos.trace.words.values import counted

LINES_SHOWN = 12
CHECKED_BY_SAVES = (
    AGREEMENT,
    ONE_VALUE_PER_NUMBER,
    PROMISE_KEPT,
    VALUE_IS_SAFE,
    ACCEPTED_WITHIN_PROMISE,
    RESOLVED_MEANS_CHOSEN,
    SAVED_BEFORE_SENT,
    APPLIED_ONCE,
    STEPS_ALLOWED,
)


@dataclass(slots=True)
class Verdict:
    """
    What was found.

    *events*, *links* and *calls* are counts. For each invariant, *seen* says what was checked, or
    *not_judged* why nothing was; *remarks* lists other limits. *undecided* gives the reason if the
    check of I11 gave up. A *violation* comes with trace lines as *evidence*. *history* is the
    clients' view of *machine*. *merged* holds all events in order; the first *violated_at* of them
    show the violation.
    """

    servers: tuple[str, ...]
    files: int
    machine: StateMachine
    events: int = 0
    links: int = 0
    calls: int = 0
    seen: dict[str, str] = field(default_factory=dict)
    not_judged: dict[str, str] = field(default_factory=dict)
    remarks: list[str] = field(default_factory=list)
    violation: InvariantViolation | None = None
    undecided: str | None = None
    evidence: list[str] = field(default_factory=list)
    history: History = ()
    merged: list[TraceEvent] = field(default_factory=list)
    violated_at: int = 0

    @property
    def judged(self) -> tuple[str, ...]:
        """The invariants that were checked."""
        left_out = {*self.not_judged, *([LINEARIZABLE] if self.undecided else [])}
        return tuple(name for name in NAMES if name not in left_out)


def judge(
    paths: Sequence[Path],
    *,
    machine: StateMachine | None = None,
    extra: Sequence[str] = (),
    without: Sequence[str] = (),
    on_progress: Callable[[int], None] = lambda _events: None,
) -> Verdict:
    """
    Check the traces at *paths*: all of one cluster, one file for each server, or one for all.

    The traces name their state machine; pass *machine* if it is not built in. Raises BadTracesError
    if they cannot be checked, or if their servers lack a strategy in *extra* or have one in
    *without*. *on_progress* is called every thousand events.
    """
    sources = read_sources(paths)
    check_stack(sources, extra=extra, without=without)
    return check_sources(sources, machine=machine, on_progress=on_progress)


def check_sources(
    sources: Sequence[Source],
    *,
    machine: StateMachine | None = None,
    on_progress: Callable[[int], None] = lambda _events: None,
) -> Verdict:
    """Do what :func:`judge` does, for traces that were read and validated already."""
    return _Checker(sources, machine_of(sources, machine)).run(on_progress)


class _Checker:
    """One check of the traces; all state is the *verdict* and what feeds it."""

    def __init__(self, sources: Sequence[Source], machine: StateMachine) -> None:
        self.sources = sources
        self.machine = machine
        servers = tuple(dict.fromkeys(uid for source in sources for uid in source.servers))
        self.gaps = find_gaps(sources, servers)
        self.merge = Merge(sources)
        self.verdict = Verdict(servers=servers, files=len(sources), machine=machine)
        self.combined = Combined(sources, self.merge.clocks, servers)
        self.feed = Feed(
            servers,
            self.gaps,
            machine=machine,
            sessions_max=_sessions_max(sources),
            on_chosen=self.combined.choose,
        )
        self.is_whole = self.gaps.first_link in (0, 1)
        if self.gaps.first_link == 1:
            # Link 0 gives the chain its name, and changes nothing.
            self.feed.invariants.applied.model.add(Nothing())
        self._limit()
        self._prepare_steps()

    def run(self, on_progress: Callable[[int], None]) -> Verdict:
        verdict, feed = self.verdict, self.feed
        try:
            self._check_quorums()
            for line in self.merge.lines():
                verdict.events += 1
                self.combined.add(line)
                if verdict.violation is None:
                    self._take(line)
                if verdict.events % 1000 == 0:
                    on_progress(verdict.events)
            if verdict.violation is None:
                feed.finish()
        except InvariantViolation as violation:
            self._violated(violation)
        verdict.merged = self.combined.events
        verdict.history = feed.calls.history(self._links())
        if verdict.violation is None and LINEARIZABLE not in verdict.not_judged:
            self._check_history()
        if feed.steps.lost:
            verdict.not_judged[STEPS_ALLOWED] = feed.steps.lost
        elif feed.steps.trusted:
            verdict.remarks.append(
                f"{STEPS_ALLOWED} takes {counted(len(feed.steps.trusted), 'link')} on trust, from "
                f"link {min(feed.steps.trusted)} on: a kill may have left a save untraced."
            )
        self._limit_to_saves()
        self._count()
        return verdict

    def _take(self, line: Line) -> None:
        try:
            self.feed.take(line)
        except InvariantViolation as violation:
            self._violated(violation)

    def _check_quorums(self) -> None:
        quorums = self.feed.invariants.quorums
        for source in self.sources:
            self.feed.use_quorums(source.lines[0])
        for line in lines_of(self.sources, "trace"):
            self.feed.line = line
            self.feed.use_quorums(line)
            quorums.check()
        self.feed.line = None

    def _check_history(self) -> None:
        unseen = self.feed.calls.unseen(self._links(), begins_anew=self.is_whole)
        try:
            check_linearizable([*self.verdict.history, *unseen], self.machine)
        except InvariantViolation as violation:
            self.feed.line = None
            self._violated(violation)
        except UndecidedError as error:
            self.verdict.undecided = str(error)

    def _links(self) -> dict[int, Link]:
        return {number: link.value for number, link in self.feed.invariants.chosen.items()}

    # -- the limits of the check -- ----------------------------------------------------------------

    def _limit(self) -> None:
        verdict, gaps = self.verdict, self.gaps
        verdict.not_judged[PROGRESS] = "a trace does not tell when faults stop"
        verdict.not_judged[NOTHING_ENDS_EARLY] = "servers' clocks are not true time"
        if len(self.merge.clocks) > 1:
            timed = f"the events were timed by {len(self.merge.clocks)} clocks"
            verdict.not_judged[ONE_READER] = f"{timed}, which cannot be compared"
            verdict.not_judged[LINEARIZABLE] = f"{timed}, which cannot be compared"
            verdict.remarks.append(
                f"The events were timed by {len(self.merge.clocks)} clocks (machines, or boots of "
                "one): only their causal order is known."
            )
        if gaps.missing:
            missing = in_words(gaps.missing)
            verdict.remarks.append(
                f"There is no trace of {missing}: what is not seen of "
                f"{'its' if len(gaps.missing) == 1 else 'their'} votes is believed, so a "
                "broken rule may go unnoticed; what is reported is broken all the same."
            )
        if not self.is_whole:
            if not (isinstance(inner(self.machine), Register) and self.feed.calls.are_bare):
                verdict.not_judged.setdefault(LINEARIZABLE, "the state at the beginning is unknown")
            verdict.remarks.append(
                "The traces have no save, so the state of the chain is not known."
                if gaps.first_link is None
                else f"The traces begin at link {gaps.first_link}: the earlier state of the chain "
                "is not known, and values are compared only from there on."
            )
        cut = [source.path for source in self.sources if source.is_cut]
        if cut:
            verdict.remarks.append(
                f"The last line of {in_words([str(path) for path in cut])} is cut off, as a killed "
                "process leaves it: it was left out."
            )

    def _prepare_steps(self) -> None:
        """Tell the check of I14 what the traces lack, and how far their clocks drift."""
        steps, gaps = self.feed.steps, self.gaps
        if gaps.missing or gaps.without_saves or not self.is_whole:
            steps.lost = "it needs the traces of all servers, from the founding on"
        steps.is_timed = len(self.merge.clocks) == 1
        errors = (abs(one.event.fields["rate"] - 1) for one in lines_of(self.sources, "clock rate"))
        steps.rate_error = max(errors, default=0.0)

    def _limit_to_saves(self) -> None:
        """Give no verdict that rests on saves which the traces leave out."""
        verdict = self.verdict
        unbacked = {uid: each.unbacked for uid, each in self.feed.servers.items() if each.unbacked}
        if unbacked:
            names = in_words(list(unbacked))
            why = f"saves of {names} are missing"
            verdict.remarks.append(
                f"The traces show {names} taking part without the saves that record it, first at "
                f'{next(iter(unbacked.values())).place}. The checks rely on "saved" events.'
            )
        elif self.gaps.first_link is None:
            why = "the traces have no save"
        else:
            return
        broken = None if verdict.violation is None else verdict.violation.name
        verdict.not_judged |= {name: why for name in CHECKED_BY_SAVES if name != broken}

    def _count(self) -> None:
        verdict, merge = self.verdict, self.merge
        verdict.links = len(self.feed.invariants.chosen)
        verdict.calls = len(self.feed.calls.lines)
        verdict.seen = self._seen()
        if merge.unsent:
            verdict.remarks.append(
                f"{len(merge.unsent)} of {merge.arrivals} messages arrived that their senders' "
                f"traces do not show as sent before, first {merge.unsent[0].place}."
            )
        if self.feed.calls.open_count:
            verdict.remarks.append(
                f"{counted(self.feed.calls.open_count, 'call')} had no answer when the traces end."
            )

    def _seen(self) -> dict[str, str]:
        happened, invariants = self.feed.happened, self.feed.invariants
        ballots = [b for each in invariants.votes.records.values() for b in each.ballots.values()]
        saves = counted(happened["saved"], "save")
        resolved = counted(happened["resolved"], "link") + " resolved"
        answers = counted(self.feed.calls.returns, "answer")
        return {
            AGREEMENT: counted(self.verdict.links, "link") + " chosen",
            ONE_VALUE_PER_NUMBER: counted(sum(b.value is not None for b in ballots), "number"),
            PROMISE_KEPT: saves,
            VALUE_IS_SAFE: counted(sum(b.is_asked for b in ballots), "request") + " to accept",
            ACCEPTED_WITHIN_PROMISE: saves,
            QUORUMS_INTERSECT: f"quorums of {counted(len(self.verdict.servers), 'server')}",
            RESOLVED_MEANS_CHOSEN: resolved,
            SAVED_BEFORE_SENT: counted(happened["sent"], "message") + f" and {answers}",
            APPLIED_ONCE: f"{resolved}, {counted(happened['caught up'], 'catch-up')}, {answers}",
            ONE_READER: counted(happened["lease began"], "lease"),
            LINEARIZABLE: counted(self.verdict.calls, "call"),
            STEPS_ALLOWED: f"{saves}, {answers}"
            + ("" if self.feed.steps.is_timed else "; no lease"),
        }

    # -- evidence ----------------------------------------------------------------------------------

    def _violated(self, violation: InvariantViolation) -> None:
        self.verdict.violation = violation
        self.verdict.violated_at = len(self.combined.events)
        here = self.feed.line
        lines = [here] if here is not None else []
        lines += self._lines_of(violation)
        servers = self.verdict.servers
        places = dict.fromkeys(
            f"{line.place}: at {line.event.seconds:.6f} s, {sentence(line.event, servers)}"
            for line in lines
        )
        self.verdict.evidence = list(places)[:LINES_SHOWN]

    def _lines_of(self, violation: InvariantViolation) -> list[Line]:
        if violation.name == ONE_READER:
            return list(self.feed.leases.values())
        if violation.name == QUORUMS_INTERSECT and violation.link is None:
            return [source.lines[0] for source in self.sources]
        if violation.name == LINEARIZABLE:
            named = self.feed.calls.lines
            return [line for call in named if call in violation.calls for line in named[call]]
        if violation.link is None:
            return []
        return self.feed.by_link.get(violation.link, [])


def _sessions_max(sources: Sequence[Source]) -> int:
    for source in sources:
        if isinstance(source.about.get("sessions_max"), int):
            return int(source.about["sessions_max"])
    return Settings().sessions_max
