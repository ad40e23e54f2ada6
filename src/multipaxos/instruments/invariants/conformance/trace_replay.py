"""Replays the events of server traces through the invariant checkers."""

import json
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

from composable_paxos import LOWEST, Accepted, AcceptorState, PeerID, Promise
from multipaxos.chain.effects import Answer, Outbox, Save
from multipaxos.chain.events import Event, EventKind
from multipaxos.chain.links import Chosen, DecidedLink, DurableState, Outcome
from multipaxos.chain.messages import Envelope
from multipaxos.chain.replicated_value import MASTERS_NUMBER
from multipaxos.instruments.invariants.cluster import (
    UNSEEN_SNAPSHOT,
    Invariants,
    ObservedDisk,
    ServerCheck,
)
from multipaxos.instruments.invariants.conformance.client_history import (
    HistoryBuilder,
    parse_traced_command,
    parse_traced_outcome,
)
from multipaxos.instruments.invariants.conformance.gaps import TraceGaps
from multipaxos.instruments.invariants.conformance.merge import EVENTS_TRACED_WITH_SAVE
from multipaxos.instruments.invariants.conformance.trace_files import BadTracesError, TraceLine
from multipaxos.instruments.invariants.conformance.trace_refinement import TraceRefinementChecker
from multipaxos.instruments.invariants.leases import STOPPED_CLOCK_RATE
from multipaxos.instruments.invariants.promises import check_accepted_within_promise
from multipaxos.machines.charter import Charter
from multipaxos.machines.json_values import freeze
from multipaxos.machines.state_machine import StateMachine
from multipaxos.trace import (
    parse_link,
    parse_message,
    parse_proposal,
    parse_request,
    plain,
    unplain,
)
from multipaxos.trace.quorums import quorums_from_header


def _parse_vote_event(kind: str, fields: Any) -> Event:
    details = {
        "instance": fields["instance"],
        "proposal_id": parse_proposal(fields["proposal_id"]),
    }
    if kind != "promised":
        details["value"] = parse_link(fields["value"])
    if kind == "accepted early":  # A pipelined vote, cast before the previous link was decided.
        details["after"] = fields["after"]
    return Event(kind=EventKind(kind), template="", details=details)


def _parse_link_or_string(value: object) -> Any:
    """Parse *value* as a link. Another program's value becomes a string, for comparing only."""
    try:
        return parse_link(value)
    except ValueError:
        return value if isinstance(value, str) else json.dumps(value, sort_keys=True)


def _needs_a_save(line: TraceLine) -> bool:
    fields = line.event.fields
    if line.event.kind == "sent":
        return fields["message"]["type"] in {"Promise", "Accept", "Accepted"}
    # "resolved" and "learned" both report that a link is decided.
    return line.event.kind in {"promised", "accepted", "resolved", "learned", "caught up"}


@dataclass(eq=False)
class TracedServer:
    """One server, as its trace shows it."""

    uid: PeerID
    invariants: Invariants
    steps: TraceRefinementChecker
    """Checks each step against the specification."""
    disk: ObservedDisk
    """The saved state, and the incarnation number (``life``)."""
    gaps: TraceGaps
    """What the traces are known to lack."""
    process_checker: ServerCheck | None = None
    """The checker of its process, once that has started."""
    may_have_untraced_save: bool = False
    """True until its next save, if its disk may hold more than the trace has shown."""
    first_line_without_save: TraceLine | None = None
    """The first line that shows a vote or decision without a corresponding save."""
    lease_ends_at: float = 0.0
    """The trace time at which its lease ends."""
    clock_rate: float = 1.0
    has_clock_stopped: bool = False
    """Whether the simulator has stopped its clock, so that its leases may last too long."""
    pending_save: TraceLine | None = None
    """The line of a save whose event is not complete yet."""
    _incarnation_count: int = 0
    _votes: list[Event] = field(default_factory=list)
    _pending_catch_ups: list[Any] = field(default_factory=list)

    def process_line(self, line: TraceLine, now: Callable[[], float]) -> None:
        """Process the server's next event; *now* returns the current trace time."""
        fields = line.event.fields
        kind = line.event.kind
        match kind:
            case "started":
                self._start(line, has_saved_state=fields["memory"])
            case "wiped":
                self._lose_disk()
            case "saved":
                self.pending_save = line
            case "promised" | "accepted" | "accepted early" if self.pending_save is not None:
                self._votes.append(_parse_vote_event(kind, fields))
            case "promised" | "accepted":
                self._process_unsaved_vote(line)
            case "caught up":
                # Votes that follow may belong to the same save.
                self._pending_catch_ups.append(fields)
                if self.pending_save is None:
                    self._check_catch_ups()
            case "sent":
                self._check_sent(parse_envelope(fields))
            case "delivered":
                envelope = parse_envelope(fields)
                self._current_checker().delivered(envelope)
                self.steps.on_delivery(envelope)
            case _:
                self._process_other_event(line, now)

    def _process_unsaved_vote(self, line: TraceLine) -> None:
        """Process a vote without a save, which is valid only if it repeats a saved vote."""
        fields = line.event.fields
        link = fields["instance"]
        number = parse_proposal(fields["proposal_id"])
        state = self.disk.state
        is_acceptance = line.event.kind == "accepted"
        if state is not None and link <= state.instance:
            saved = state.acceptor.accepted_id if is_acceptance else state.acceptor.promised_id
            if link < state.instance or number <= saved:
                return
        voters = (uid for uid, _ in self.invariants.votes.link_record(link).early_votes)
        # MASTERS_NUMBER is the proposal number that is reserved for the master.
        if is_acceptance and number.number == MASTERS_NUMBER and self.uid in voters:
            return  # An early (pipelined) vote, which was saved, has taken effect.
        if not self.may_have_untraced_save:
            self.first_line_without_save = self.first_line_without_save or line
            if not self.steps.abandoned_reason:
                self.steps.abandoned_reason = f"saves of {self.uid} are missing"
        if is_acceptance:
            value = _parse_link_or_string(fields["value"])
            self.invariants.votes.record_acceptance(
                link, number, value, self.uid, incarnation=self.disk.life
            )

    def _process_other_event(self, line: TraceLine, now: Callable[[], float]) -> None:
        fields = line.event.fields
        match line.event.kind:
            case "lease began" if not self.has_clock_stopped:
                self.lease_ends_at = fields["until"]
                link = fields["instance"] - 1
                self.invariants.leases.check_server(
                    self.uid, lambda: now() < self.lease_ends_at, link=link
                )
                if self.pending_save is None:  # Otherwise a chosen link granted the lease.
                    self.steps.run_check(
                        self.steps.on_self_renewal, self.uid, link + 1, self.lease_ends_at
                    )
            case "lease ended" | "stopped" | "halted" | "crashed":
                self.lease_ends_at = 0.0
            case "forgot":  # The server has found that its disk was rolled back.
                self._incarnation_count += 1
            case "clock rate" if fields["rate"] == STOPPED_CLOCK_RATE:
                self.has_clock_stopped = True
                self.lease_ends_at = 0.0
            case "clock rate":
                remaining_seconds = max(0.0, self.lease_ends_at - line.event.seconds)
                remaining_seconds = remaining_seconds * self.clock_rate / fields["rate"]
                self.lease_ends_at = line.event.seconds + remaining_seconds
                self.clock_rate = fields["rate"]

    def finish_save(self) -> None:
        """Treat the latest save as complete: no more events belong to it."""
        line = self.pending_save
        self.pending_save = None
        if line is None:
            return
        fields = line.event.fields
        promised = parse_proposal(fields["promised"])
        accepted = parse_proposal(fields["accepted"])
        check_accepted_within_promise(fields["instance"], accepted, promised, self.uid)
        state = DurableState(
            birth=f"life {self._incarnation_count}",  # Traces lack the real incarnation id.
            instance=fields["instance"],
            votes_from=fields["votes_from"],  # The first link on which it may vote.
            acceptor=AcceptorState(
                promised_id=promised,
                accepted_id=accepted,
                accepted_value=None if accepted == LOWEST else parse_link(fields["value"]),
            ),
            snapshot=UNSEEN_SNAPSHOT,  # A placeholder: traces lack the state machine's data.
        )
        # unplain() converts JSON data into objects, and plain() does the reverse.
        decided: tuple[DecidedLink, ...] = unplain(fields["decided"], tuple[DecidedLink, ...])
        vote_events = tuple(self._votes)
        self._votes = []
        checker = self._current_checker()
        self.disk.state = state
        self.may_have_untraced_save = False
        outbox = Outbox(save=Save(state=state, decided=decided), events=vote_events)
        checker.saved(outbox)
        self._check_catch_ups()
        self.steps.run_check(self.steps.on_save, self.uid, outbox)

    def _check_catch_ups(self) -> None:
        caught_up = self._pending_catch_ups
        self._pending_catch_ups = []
        for fields in caught_up:
            immutable_value = freeze(fields["value"])
            self.invariants.applied.check_caught_up_value(
                self.uid, fields["instance"], immutable_value
            )

    def check_answer(self, line: TraceLine, earlier: Outcome | None, called_at: float) -> None:
        """Check the reply to a client request that was first sent at *called_at*."""
        outcome = parse_traced_outcome(line)
        command = parse_traced_command(line)
        request_id = parse_request(line.event.fields["request"])
        answer = Answer(request_id=request_id, outcome=outcome)
        self.invariants.check_return(self.uid, command, answer, earlier=earlier)
        if isinstance(outcome, Chosen):
            self.steps.run_check(self.steps.on_answer, self.uid, outcome.link, command, called_at)

    def _start(self, line: TraceLine, *, has_saved_state: bool) -> None:
        if not has_saved_state and self.disk.state is not None:
            self._lose_disk()
        if not has_saved_state:
            self._incarnation_count += 1
        self.lease_ends_at = 0.0
        is_state_untraced = has_saved_state and self.disk.state is None
        self.may_have_untraced_save = (
            is_state_untraced or line.location in self.gaps.starts_after_kill
        )
        self.process_checker = self.invariants.observer(self.uid)
        if is_state_untraced and self.disk.life:
            self.steps.rolled_back_servers.add(self.uid)
        elif self.may_have_untraced_save:
            first_link = self.disk.state.instance if self.disk.state else 0
            self.steps.allow_untraced_save(first_link)
        self.steps.run_check(self.steps.on_start, self.uid, None)

    def _lose_disk(self) -> None:
        self.disk.state = None
        self.disk.life += 1

    def _current_checker(self) -> ServerCheck:
        if self.process_checker is None:
            # The process was already running when the trace began.
            self.may_have_untraced_save = True
            self.steps.allow_untraced_save(0)
            self.process_checker = self.invariants.observer(self.uid)
        return self.process_checker

    def _check_sent(self, envelope: Envelope) -> None:
        checker = self._current_checker()
        if self.may_have_untraced_save:
            self._record_votes_unchecked(envelope)
        else:
            checker.sent(envelope)
        if type(envelope.message) in self.steps.CHECKED_ON_SEND:
            self.steps.run_check(self.steps.on_send, envelope)

    def _record_votes_unchecked(self, envelope: Envelope) -> None:
        """Trust the vote in *envelope*, because the sender's disk may hold an untraced save."""
        message = envelope.message
        votes = self.invariants.votes
        match message:
            case Accepted():
                votes.record_acceptance(
                    envelope.instance,
                    message.proposal_id,
                    message.value,
                    self.uid,
                    incarnation=self.disk.life,
                )
            case Promise():
                record = votes.link_record(envelope.instance)
                highest_promise = record.promised.get(self.uid, LOWEST)
                record.promised[self.uid] = max(highest_promise, message.proposal_id)


def parse_envelope(fields: Mapping[str, Any]) -> Envelope:
    """Return the envelope of a ``sent`` or ``delivered`` event."""
    return Envelope(
        cluster="",
        chain_id=fields["chain"],
        instance=fields["instance"],
        sender=fields["sender"],
        receiver=fields["receiver"],
        message=parse_message(fields["message"]),
    )


class TraceReplay:
    """Passes the merged lines of all traces to the checkers."""

    def __init__(
        self,
        servers: Sequence[PeerID],
        gaps: TraceGaps,
        *,
        machine: StateMachine,
        sessions_max: int,
        on_chosen: Callable[[Any], None],
    ) -> None:
        disks = {uid: ObservedDisk() for uid in servers}
        self.invariants = Invariants(
            disks,
            machine=machine,
            sessions_max=sessions_max,
            on_chosen=on_chosen,
            unseen=lambda link: gaps.unobserved_voters(self.invariants.quorums.bits, link),
        )
        self.history_builder = HistoryBuilder(machine)
        self.line: TraceLine | None = None
        """The line that is being checked."""
        self.time = 0.0
        self.event_counts: Counter[str] = Counter()
        """The number of events of each kind, for the report."""
        self.lines_by_link: dict[int, list[TraceLine]] = {}
        """For each link, the lines that would explain a violation on it."""
        self.lease_lines: dict[PeerID, TraceLine] = {}
        """For each server, the line that would explain a violation of its lease."""
        self.steps = TraceRefinementChecker(self.invariants.applied, lambda: self.time)
        self.servers = {
            uid: TracedServer(uid, self.invariants, self.steps, disk, gaps)
            for uid, disk in disks.items()
        }
        self._saving_server: TracedServer | None = None
        self._charters: dict[int, Charter] = {}
        """The reported charters (members and shared settings), by the link that created them."""
        self._has_custom_quorums = False
        self._gaps = gaps
        self.invariants.votes.charter_before = self._charter_before

    def process_line(self, line: TraceLine) -> None:
        """Process the next line. Raises InvariantViolation, or BadTracesError if it is invalid."""
        with self._reject_invalid_trace(line):
            self._process_line(line)

    def finish(self) -> None:
        """Treat the last events as complete. Raises as :meth:`process_line` does."""
        with self._reject_invalid_trace(self.line):
            self._finish_pending_save()
        for link, lines in self.lines_by_link.items():
            self._find_decisions_without_votes(link, lines)

    def _find_decisions_without_votes(self, link: int, lines: Sequence[TraceLine]) -> None:
        """Flag the servers that report a decision of *link* which the saved votes do not show."""
        chosen = self.invariants.chosen.get(link)
        if chosen is None and self.invariants.votes.link_record(link).unobserved_voters:
            return
        value = None if chosen is None else plain(chosen.value)
        for line in lines:
            if line.event.kind in ("resolved", "learned") and line.event.fields["link"] != value:
                server = self.servers[line.event.server]
                server.first_line_without_save = server.first_line_without_save or line

    @contextmanager
    def _reject_invalid_trace(self, line: TraceLine | None) -> Iterator[None]:
        try:
            yield
        except (ValueError, ZeroDivisionError) as error:
            current_line = self.line or line
            location = current_line.location if current_line is not None else "the traces"
            raise BadTracesError(f"{location}: this cannot have happened: {error}.") from error

    def _process_line(self, line: TraceLine) -> None:
        event = line.event
        if event.kind == "chosen":
            return  # Merged traces may have this event between the events of one save.
        server = self.servers.get(event.server)
        if self._saving_server is not None and (
            server is not self._saving_server or event.kind not in EVENTS_TRACED_WITH_SAVE
        ):
            self._finish_pending_save()
        self.line = line
        self.time = event.seconds
        if event.kind == "trace":  # The header of a trace.
            self._process_header(line)
            return
        if server is None:
            return
        self._index_line(line)
        if event.server in self._gaps.servers_without_saves and _needs_a_save(line):
            server.first_line_without_save = server.first_line_without_save or line
        if event.kind == "members":
            charter: Charter = unplain(event.fields["charter"], Charter)
            self._charters.setdefault(charter.since, charter)
            self.invariants.applied.model.assume_charter(charter)
        if event.kind == "called":
            self.history_builder.record_call(line)
        elif event.kind == "returned":
            earlier_outcome = self.history_builder.record_return(line)
            server.check_answer(line, earlier_outcome, self.history_builder.called_at(line))
        else:
            if event.kind == "saved":
                self._saving_server = server
            server.process_line(line, lambda: self.time)

    def _finish_pending_save(self) -> None:
        unfinished = self._saving_server
        self._saving_server = None
        if unfinished is not None:
            self.line = unfinished.pending_save or self.line
            unfinished.finish_save()

    def _process_header(self, line: TraceLine) -> None:
        self.use_quorums(line)
        event = line.event
        if event.server:
            # Releases up to 0.14.0 do not say how they read, and use the lease.
            lease_reads = event.fields["about"].get("lease_reads", True)
            self.steps.needs_vouches[event.server] = not lease_reads

    def use_quorums(self, line: TraceLine) -> None:
        """Apply the quorums in a header to its server, or to all servers."""
        servers = line.event.fields["servers"]
        quorums = quorums_from_header(line.event.fields)
        metadata = line.event.fields["about"]
        self._has_custom_quorums = self._has_custom_quorums or "quorums" in metadata
        if line.event.server:
            servers = [line.event.server]
        for uid in servers:
            if uid in self.servers:
                self.invariants.quorums.set_quorums(uid, quorums)

    def _charter_before(self, link: int) -> Charter | None:
        """Return the reported membership for *link*; None means that all servers are members."""
        if self._has_custom_quorums:
            return None  # The header's quorums apply, regardless of the membership.
        since = max((since for since in self._charters if since < link), default=None)
        return None if since is None else self._charters[since]

    def _index_line(self, line: TraceLine) -> None:
        event = line.event
        self.event_counts[event.kind] += 1
        if event.kind in ("promised", "accepted", "resolved", "learned", "saved", "caught up"):
            self.lines_by_link.setdefault(event.fields["instance"], []).append(line)
        elif event.kind == "lease began":
            self.lease_lines[event.server] = line
