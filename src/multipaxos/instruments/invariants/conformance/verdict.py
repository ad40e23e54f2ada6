"""Checks a cluster's traces against the invariants, and reports what could not be checked."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from multipaxos.chain.links import Link, Nothing
from multipaxos.chain.settings import Settings
from multipaxos.instruments.invariants.conformance.constants import traced_constants
from multipaxos.instruments.invariants.conformance.gaps import find_gaps
from multipaxos.instruments.invariants.conformance.merge import CausalMerge, MergedTrace
from multipaxos.instruments.invariants.conformance.stale_reads import (
    check_reads,
    count_calls_beyond,
    keys_of_timed_reads,
)
from multipaxos.instruments.invariants.conformance.trace_files import (
    ParsedTrace,
    TraceLine,
    all_lines,
    check_strategies,
    read_trace_files,
    traced_state_machine,
)
from multipaxos.instruments.invariants.conformance.trace_replay import TraceReplay
from multipaxos.instruments.invariants.formatting import format_result
from multipaxos.instruments.invariants.leases import STOPPED_CLOCK_RATE
from multipaxos.instruments.invariants.linearizability import (
    History,
    UndecidedError,
    check_linearizable,
)
from multipaxos.instruments.invariants.names import (
    ACCEPTED_WITHIN_PROMISE,
    AGREEMENT,
    APPLIED_ONCE,
    INVARIANT_NAMES,
    LINEARIZABLE,
    NOTHING_ENDS_EARLY,  # No TTL expires too soon.
    ONE_READER,  # At most one server relies on a lease.
    ONE_VALUE_PER_NUMBER,
    PROGRESS,
    PROMISE_KEPT,
    QUORUMS_INTERSECT,
    RESOLVED_MEANS_CHOSEN,
    SAVED_BEFORE_SENT,
    STEPS_ALLOWED,  # The servers refine the formal specification.
    VALUE_IS_SAFE,
)
from multipaxos.instruments.invariants.patching import patch_globals
from multipaxos.instruments.invariants.quorums import format_names
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.machines.execution.pipelined import unwrap_machine
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import StateMachine
from multipaxos.trace import TraceEvent
from multipaxos.trace.descriptions.events import event_sentence
from multipaxos.trace.descriptions.values import pluralize

EVIDENCE_LINES_MAX = 12
NAMED_KEYS_MAX = 10
EVENTS_PER_PROGRESS_REPORT = 1000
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
"""The invariants whose checks need the trace events of servers saving their state to disk."""


@dataclass(slots=True)
class Verdict:
    """
    The result of checking traces.

    *events*, *links* and *calls* are counts. For each invariant, *seen* says what was checked, or
    *not_judged* why nothing was; *remarks* lists other limits. *undecided* gives the reason if the
    linearizability check gave up. A *violation* comes with trace lines as *evidence*. *history* is
    the clients' view of *machine*. *merged* holds all events in order; the first *violated_at* of
    them show the violation.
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
        left_out = set(self.not_judged)
        if self.undecided:
            left_out.add(LINEARIZABLE)
        return tuple(name for name in INVARIANT_NAMES if name not in left_out)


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
    if they cannot be checked, or if their servers lack a strategy (protocol feature) in *extra* or
    have one in *without*. *on_progress* is called every thousand events.
    """
    traces = read_trace_files(paths)
    check_strategies(traces, extra=extra, without=without)
    return check_parsed_traces(traces, machine=machine, on_progress=on_progress)


def check_parsed_traces(
    traces: Sequence[ParsedTrace],
    *,
    machine: StateMachine | None = None,
    on_progress: Callable[[int], None] = lambda _events: None,
) -> Verdict:
    """Do what :func:`judge` does, for traces that were read and validated already."""
    with patch_globals(traced_constants(traces)):
        return _TraceChecker(traces, traced_state_machine(traces, machine)).run(on_progress)


class _TraceChecker:
    """Checks the traces once, and fills in the *verdict*."""

    def __init__(self, traces: Sequence[ParsedTrace], machine: StateMachine) -> None:
        self.traces = traces
        self.machine = machine
        servers = tuple(dict.fromkeys(uid for trace in traces for uid in trace.servers))
        self.gaps = find_gaps(traces, servers)
        self.merge = CausalMerge(traces)
        self.verdict = Verdict(servers=servers, files=len(traces), machine=machine)
        self.merged_trace = MergedTrace(traces, self.merge.clocks, servers)
        self.replay = TraceReplay(
            servers,
            self.gaps,
            machine=machine,
            sessions_max=_sessions_max(traces),
            on_chosen=self.merged_trace.add_chosen_event,
        )
        self.covers_whole_chain = self.gaps.first_link in (0, 1)
        if self.gaps.first_link == 1:
            # Link 0, the founding, only creates the chain. Treat it as a no-op.
            self.replay.invariants.applied.model.add(Nothing())
        self._record_limitations()
        self._configure_refinement_check()

    def run(self, on_progress: Callable[[int], None]) -> Verdict:
        verdict = self.verdict
        replay = self.replay
        try:
            self._check_quorums()
            for line in self.merge.lines():
                verdict.events += 1
                self.merged_trace.add(line)
                if verdict.violation is None:
                    self._process_line(line)
                if verdict.events % EVENTS_PER_PROGRESS_REPORT == 0:
                    on_progress(verdict.events)
            if verdict.violation is None:
                replay.finish()
        except InvariantViolation as violation:
            self._record_violation(violation)
        verdict.merged = self.merged_trace.events
        verdict.history = replay.history_builder.history(self._chosen_links())
        if not self.covers_whole_chain and not self._uses_only_the_register():
            verdict.not_judged.setdefault(LINEARIZABLE, "the state at the beginning is unknown")
        if verdict.violation is None and LINEARIZABLE not in verdict.not_judged:
            self._check_history()
        if replay.steps.abandoned_reason:
            verdict.not_judged[STEPS_ALLOWED] = replay.steps.abandoned_reason
        elif replay.steps.unverified_links:
            unverified = replay.steps.unverified_links
            verdict.remarks.append(
                f"{STEPS_ALLOWED} takes {pluralize(len(unverified), 'link')} on trust, from "
                f"link {min(unverified)} on: a kill may have left a save untraced."
            )
        self._exclude_checks_needing_saves()
        self._record_totals()
        return verdict

    def _process_line(self, line: TraceLine) -> None:
        try:
            self.replay.process_line(line)
        except InvariantViolation as violation:
            self._record_violation(violation)

    def _check_quorums(self) -> None:
        quorums = self.replay.invariants.quorums
        for trace in self.traces:
            self.replay.use_quorums(trace.lines[0])
        header_lines = all_lines(self.traces, "trace")
        for line in header_lines:
            self.replay.line = line
            self.replay.use_quorums(line)
            quorums.check_intersection()
        self.replay.line = None

    def _uses_only_the_register(self) -> bool:
        # Only a register, a single value without a key, can be checked from an unknown state.
        is_register = isinstance(unwrap_machine(self.machine), Register)
        return is_register and self.replay.history_builder.are_keyless

    def _check_history(self) -> None:
        try:
            if self._uses_only_the_register():  # Then nothing expires.
                self._search_for_an_order()
            else:
                self._check_order_of_chain()
        except InvariantViolation as violation:
            self.replay.line = None
            self._record_violation(violation)
        except UndecidedError as error:
            self.verdict.undecided = str(error)

    def _search_for_an_order(self) -> None:
        untraced_writes = self.replay.history_builder.untraced_writes(
            self._chosen_links(), covers_whole_chain=self.covers_whole_chain
        )
        check_linearizable([*self.verdict.history, *untraced_writes], self.machine)

    def _check_order_of_chain(self) -> None:
        verdict = self.verdict
        model = self.replay.invariants.applied.model
        if count := count_calls_beyond(verdict.history, model):
            verdict.remarks.append(
                f"{LINEARIZABLE} leaves out {pluralize(count, 'call')}: the traces do not show "
                f"what link {model.length} holds."
            )
        if keys := [*map(format_result, keys_of_timed_reads(verdict.history, model.machine))]:
            if len(keys) > NAMED_KEYS_MAX:
                keys[NAMED_KEYS_MAX:] = [f"{len(keys) - NAMED_KEYS_MAX} more"]
            verdict.remarks.append(
                f"{LINEARIZABLE} leaves out the reads that depend on a server's clock, such as "
                f"TTL, of {format_names(keys)}."
            )
        check_reads(verdict.history, model, self._chosen_links())

    def _chosen_links(self) -> dict[int, Link]:
        return {number: link.value for number, link in self.replay.invariants.chosen.items()}

    # -- the limits of the check -------------------------------------------------------------------

    def _record_limitations(self) -> None:
        verdict = self.verdict
        gaps = self.gaps
        verdict.not_judged[PROGRESS] = "a trace does not tell when faults stop"
        verdict.not_judged[NOTHING_ENDS_EARLY] = "servers' clocks are not true time"
        if len(self.merge.clocks) > 1:
            reason = f"the events were timed by {len(self.merge.clocks)} clocks"
            verdict.not_judged[ONE_READER] = f"{reason}, which cannot be compared"
            verdict.not_judged[LINEARIZABLE] = f"{reason}, which cannot be compared"
            verdict.remarks.append(
                f"The events were timed by {len(self.merge.clocks)} clocks (machines, or boots of "
                "one): only their causal order is known."
            )
        if gaps.untraced_servers:
            missing = format_names(gaps.untraced_servers)
            pronoun = "its" if len(gaps.untraced_servers) == 1 else "their"
            verdict.remarks.append(
                f"There is no trace of {missing}: what is not seen of "
                f"{pronoun} votes is believed, so a "
                "broken rule may go unnoticed; what is reported is broken all the same."
            )
        if not self.covers_whole_chain:
            if gaps.first_link is None:
                remark = "The traces have no save, so the state of the chain is not known."
            else:
                remark = (
                    f"The traces begin at link {gaps.first_link}: the earlier state of the chain "
                    "is not known, and values are compared only from there on."
                )
            verdict.remarks.append(remark)
        truncated = [str(trace.path) for trace in self.traces if trace.is_truncated]
        if truncated:
            verdict.remarks.append(
                f"The last line of {format_names(truncated)} is cut off, as a killed "
                "process leaves it: it was left out."
            )

    def _configure_refinement_check(self) -> None:
        """Configure the check against the specification for the traces' gaps and clock drift."""
        steps = self.replay.steps
        gaps = self.gaps
        if gaps.untraced_servers or gaps.servers_without_saves or not self.covers_whole_chain:
            steps.abandoned_reason = "it needs the traces of all servers, from the founding on"
        steps.has_shared_clock = len(self.merge.clocks) == 1
        rate_changes = all_lines(self.traces, "clock rate")
        rates = {line.event.fields["rate"] for line in rate_changes} - {STOPPED_CLOCK_RATE}
        errors = (abs(rate - 1) for rate in rates)
        steps.rate_error = max(errors, default=0.0)

    def _exclude_checks_needing_saves(self) -> None:
        """Mark the invariants that depend on saves as unchecked, if the traces lack saves."""
        verdict = self.verdict
        lines_without_save = {
            uid: server.first_line_without_save
            for uid, server in self.replay.servers.items()
            if server.first_line_without_save
        }
        if lines_without_save:
            names = format_names(list(lines_without_save))
            why = f"saves of {names} are missing"
            first_line = next(iter(lines_without_save.values()))
            verdict.remarks.append(
                f"The traces show {names} taking part without the saves that record it, first at "
                f'{first_line.location}. The checks rely on "saved" events.'
            )
        elif self.gaps.first_link is None:
            why = "the traces have no save"
        else:
            return
        violated = None if verdict.violation is None else verdict.violation.name
        verdict.not_judged |= {name: why for name in CHECKED_BY_SAVES if name != violated}

    def _record_totals(self) -> None:
        verdict = self.verdict
        verdict.links = len(self.replay.invariants.chosen)
        verdict.calls = len(self.replay.history_builder.lines_by_request)
        verdict.seen = self._coverage_by_invariant()
        unsent = self.merge.deliveries_without_send
        if unsent:
            verdict.remarks.append(
                f"{len(unsent)} of {self.merge.delivery_count} messages arrived that their "
                f"senders' traces do not show as sent before, first {unsent[0].location}."
            )
        unanswered_count = self.replay.history_builder.unanswered_count
        if unanswered_count:
            verdict.remarks.append(
                f"{pluralize(unanswered_count, 'call')} had no answer when the traces end."
            )

    def _coverage_by_invariant(self) -> dict[str, str]:
        event_counts = self.replay.event_counts
        records = self.replay.invariants.votes.records.values()
        ballots = [ballot for record in records for ballot in record.ballots.values()]
        proposal_count = sum(ballot.value is not None for ballot in ballots)
        accept_count = sum(ballot.is_accept_sent for ballot in ballots)
        catch_ups = pluralize(event_counts["caught up"], "catch-up")
        lease_remark = "" if self.replay.steps.has_shared_clock else "; no lease"
        saves = pluralize(event_counts["saved"], "save")
        resolved = pluralize(event_counts["resolved"], "link") + " resolved"
        answers = pluralize(self.replay.history_builder.return_count, "answer")
        return {
            AGREEMENT: pluralize(self.verdict.links, "link") + " chosen",
            ONE_VALUE_PER_NUMBER: pluralize(proposal_count, "number"),
            PROMISE_KEPT: saves,
            VALUE_IS_SAFE: pluralize(accept_count, "request") + " to accept",
            ACCEPTED_WITHIN_PROMISE: saves,
            QUORUMS_INTERSECT: f"quorums of {pluralize(len(self.verdict.servers), 'server')}",
            RESOLVED_MEANS_CHOSEN: resolved,
            SAVED_BEFORE_SENT: pluralize(event_counts["sent"], "message") + f" and {answers}",
            APPLIED_ONCE: f"{resolved}, {catch_ups}, {answers}",
            ONE_READER: pluralize(event_counts["lease began"], "lease"),
            LINEARIZABLE: pluralize(self.verdict.calls, "call"),
            STEPS_ALLOWED: f"{saves}, {answers}{lease_remark}",
        }

    # -- evidence ----------------------------------------------------------------------------------

    def _record_violation(self, violation: InvariantViolation) -> None:
        self.verdict.violation = violation
        self.verdict.violated_at = len(self.merged_trace.events)
        current_line = self.replay.line
        lines = [current_line] if current_line is not None else []
        lines += self._evidence_lines(violation)
        servers = self.verdict.servers
        evidence = dict.fromkeys(
            f"{line.location}: at {line.event.seconds:.6f} s, {event_sentence(line.event, servers)}"
            for line in lines
        )
        self.verdict.evidence = list(evidence)[:EVIDENCE_LINES_MAX]

    def _evidence_lines(self, violation: InvariantViolation) -> list[TraceLine]:
        if violation.name == ONE_READER:
            return list(self.replay.lease_lines.values())
        if violation.name == QUORUMS_INTERSECT and violation.link is None:
            return [trace.lines[0] for trace in self.traces]
        if violation.name == LINEARIZABLE:
            evidence: list[TraceLine] = []
            for request, lines in self.replay.history_builder.lines_by_request.items():
                if request in violation.calls:
                    evidence += lines
            return evidence
        if violation.link is None:
            return []
        return self.replay.lines_by_link.get(violation.link, [])


def _sessions_max(traces: Sequence[ParsedTrace]) -> int:
    """Return how many clients the traced servers remember, to detect repeated requests."""
    for trace in traces:
        if isinstance(trace.metadata.get("sessions_max"), int):
            return int(trace.metadata["sessions_max"])
    return Settings().sessions_max
