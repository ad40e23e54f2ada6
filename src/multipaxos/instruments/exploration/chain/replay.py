"""
Replays a path that the model checker found as a trace, for a viewer to draw and explain.

A path omits stateless replies: deliveries whose only effect is a reply. The replay restores them.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from composable_paxos import Accept, Accepted
from multipaxos.chain.effects import Answer, Timer
from multipaxos.chain.events import EventKind
from multipaxos.chain.messages import Envelope
from multipaxos.composition import throwaway_server
from multipaxos.instruments.exploration.chain.events import (
    CheckLease,
    ClientRequest,
    Event,
    EventResult,
    FireTimer,
    LoseDisk,
    Receive,
    Restart,
)
from multipaxos.instruments.exploration.chain.model import Action, ChainModel
from multipaxos.instruments.exploration.chain.process import ProcessState
from multipaxos.instruments.exploration.state_keys import PORTABLE_KEYS
from multipaxos.instruments.exploration.step_trace import StepTrace
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.invariants.vote_records import ChosenLink
from multipaxos.trace import TraceEvent
from multipaxos.trace.events import TraceObserver
from multipaxos.trace.quorums import quorums_for_header


def _add_sent_messages(network: dict[object, Envelope], result: EventResult) -> list[object]:
    """Add what was sent to the *network*, each message once; return the new messages' keys."""
    # A portable key is a hashable form of an object that is the same in every search.
    sent = {PORTABLE_KEYS.key(envelope): envelope for envelope in result.sent}
    new: dict[object, Envelope] = {
        key: message for key, message in sent.items() if key not in network
    }
    network |= new
    return list(new)


def with_stateless_replies(model: ChainModel, path: Sequence[Action]) -> list[Action]:
    """Return the model's set-up steps (its prologue) and *path*, with the replies they need."""
    if not model.prologue:
        tuple(model.initial())  # Computes the prologue, if this model has not been explored.
    steps: list[tuple[Action, list[object] | None]] = []
    network: dict[object, Envelope] = {}
    processes: list[ProcessState] = []
    for server in model.servers:
        result = server.runner.start()
        processes.append(result.process)
        _add_sent_messages(network, result)
    steps.extend(_stateless_replies(model, processes, network))
    for index, event in (*model.prologue, *path):
        result = model.servers[index].runner.run_event(processes[index], event)
        processes[index] = result.process
        _add_sent_messages(network, result)
        steps.append(((index, event), None))
        steps.extend(_stateless_replies(model, processes, network))
    return _drop_unused_replies(steps)


def _drop_unused_replies(steps: Sequence[tuple[Action, list[object] | None]]) -> list[Action]:
    needed: list[Action] = []
    delivered: set[object] = set()
    for (index, event), reply_keys in reversed(steps):
        if reply_keys is None or not delivered.isdisjoint(reply_keys):
            needed.append((index, event))
            if isinstance(event, Receive):
                delivered.add(PORTABLE_KEYS.key(event.envelope))
    return needed[::-1]


def _stateless_replies(
    model: ChainModel, processes: Sequence[ProcessState], network: dict[object, Envelope]
) -> Iterator[tuple[Action, list[object]]]:
    """Yield the deliveries that only send new messages, each with the keys of those messages."""
    uids = model.bounds.uids
    has_new_messages = True
    while has_new_messages:
        has_new_messages = False
        for envelope in tuple(network.values()):
            index = uids.index(envelope.receiver)
            if not processes[index].is_listening:
                continue
            result = model.servers[index].runner.run_event(processes[index], Receive(envelope))
            if result.process.key() != processes[index].key() or result.timer_changes:
                continue
            new = _add_sent_messages(network, result)
            if new:
                has_new_messages = True
                yield (index, Receive(envelope)), new


LEASE_START_EVENTS = {
    EventKind.LEASE_BEGAN.value: None,
    EventKind.FOREIGN_LEASE.value: Timer.FOREIGN_LEASE.value,  # A follower respects a lease.
}
"""The events that start a lease, each with the timer that ends it (None: the event names it)."""


class ChainReplay(StepTrace):
    """Replays a path and records its trace."""

    def __init__(self, model: ChainModel, metadata: Mapping[str, object]) -> None:
        """Trace the header, in which *metadata* describes the run, and the servers' start."""
        initial_members = model.bounds.founders
        sample_server = throwaway_server(model.servers[0].runner.replica_class, initial_members)
        quorums_after_bootstrap = sample_server.usual_quorums
        quorum_fields = quorums_for_header(quorums_after_bootstrap)
        super().__init__(model.bounds.uids, {**quorum_fields, **metadata})
        self.model = model
        invariants = model.checker.new_invariants(lambda _: None)
        self.votes = invariants.votes
        """Counts the votes, to find out when a link is chosen."""
        self._applied = invariants.applied
        self.votes.on_chosen = self._trace_chosen
        self.votes.on_violation = lambda _: None
        self.processes = []
        for index, server in enumerate(model.servers):
            result = server.runner.start()
            # *memory* says whether the server starts with saved state.
            self.observers[self.model.bounds.uids[index]].started(memory=True)
            self._trace_effects(index, result)
            self.processes.append(result.process)

    def replay(self, path: Sequence[Action]) -> list[TraceEvent]:
        """Return the trace of *path*, including the stateless replies that the path omits."""
        for index, event in with_stateless_replies(self.model, path):
            self.step += 1
            self._trace_cause(index, event)
            result = self.model.servers[index].runner.run_event(self.processes[index], event)
            if isinstance(event, LoseDisk):
                observer = self.observers[self.model.bounds.uids[index]]
                observer.record("crashed", {})
                observer.record("wiped", {})
                observer.started(memory=False)
            self._trace_effects(index, result, is_restart=isinstance(event, Restart))
            self.processes[index] = result.process
        return _with_lease_end_times(self.trace.events, self.step + 1)

    def _trace_cause(self, index: int, event: Event) -> None:
        observer = self.observers[self.model.bounds.uids[index]]
        match event:
            case Receive(envelope):
                self._trace_delivery(envelope)
            case FireTimer(timer):
                observer.timer_fired(timer)
            case ClientRequest(request_id, command):
                observer.called(request_id, command)
            case Restart(during=interrupted_event):
                if interrupted_event is not None:
                    self._trace_cause(index, interrupted_event)
            case CheckLease(is_valid):
                lease = self.processes[index].pending_reads[0].lease
                if not is_valid and lease in self.processes[index].timers:
                    observer.timer_fired(lease)

    def _trace_effects(self, index: int, result: EventResult, *, is_restart: bool = False) -> None:
        observer = self.observers[self.model.bounds.uids[index]]
        for outbox_index, (_, outbox) in enumerate(result.outboxes):
            if outbox_index == result.outboxes_before_crash and is_restart:
                observer.record("crashed", {})
                observer.started(memory=True)
            if outbox.before_save is not None:
                self._trace_sent(observer, outbox.before_save.send)
                self._trace_answers(observer, outbox.before_save.answers)
            if outbox.save is not None:
                observer.saved(outbox)
            for protocol_event in outbox.events:
                observer.happened(protocol_event)
            self._trace_sent(observer, outbox.send)
            for timer, seconds in outbox.timers.items():
                if seconds is not None:
                    observer.timer_set(timer, seconds)
                elif timer in self._running_timers(index):
                    observer.timer_cancelled(timer)
            self._trace_answers(observer, outbox.answers)

    def _trace_sent(self, observer: TraceObserver, envelopes: Iterable[Envelope]) -> None:
        for envelope in envelopes:
            observer.sent(envelope)
            self._count_vote(envelope)

    def _trace_answers(self, observer: TraceObserver, answers: Iterable[Answer]) -> None:
        for answer in answers:
            observer.answered(answer)
            _, command = self.model.bounds.find_request(answer.request_id)
            observer.returned(answer.request_id, command, answer.outcome)

    def _running_timers(self, index: int) -> frozenset[Timer]:
        return self.processes[index].timers if index < len(self.processes) else frozenset()

    def _count_vote(self, envelope: Envelope) -> None:
        link = envelope.instance
        message = envelope.message
        if isinstance(message, Accept):
            self.votes.record_ballot_value(link, message.proposal_id, message.value)
        elif isinstance(message, Accepted):
            self.votes.record_acceptance(
                link, message.proposal_id, message.value, message.acceptor, incarnation=0
            )

    def _trace_chosen(self, chosen: ChosenLink) -> None:
        cluster_observer = self.observers[""]
        cluster_observer.record("chosen", chosen.traced)
        # A link that applies a request twice is the violation that this path ends with.
        with suppress(InvariantViolation):
            self._applied.extend_model()  # Apply the link to the checker's reference state.


def _with_lease_end_times(events: Sequence[TraceEvent], end: int) -> list[TraceEvent]:
    """Return *events*, with each lease lasting until its timer stops, or else until *end*."""
    updated = list(events)
    for index, event in enumerate(events):
        if event.kind in LEASE_START_EVENTS:
            until = _lease_end_time(event, events[index + 1 :], end)
            updated[index] = replace(event, fields={**event.fields, "until": until})
    return updated


def _lease_end_time(lease_event: TraceEvent, later: Iterable[TraceEvent], end: int) -> float:
    timer = LEASE_START_EVENTS[lease_event.kind] or lease_event.fields["lease"]
    for event in later:
        ends = event.kind in ("timer fired", "timer cancelled") and event.fields["timer"] == timer
        if event.server == lease_event.server and (ends or event.kind == "crashed"):
            return event.seconds
    return float(end)
