"""A path through the chain model as a trace: what a viewer needs to draw and explain it."""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

from typing_extensions import override

from composable_paxos import Accept, Accepted, PeerID, ProposalID
from multipaxos.chain.effects import Answer, Timer
from multipaxos.chain.events import EventKind
from multipaxos.chain.links import Link, RequestID
from multipaxos.chain.messages import Envelope
from multipaxos.composition import quorums_in
from multipaxos.instruments.exploration.chain_contents import WHOLE
from multipaxos.instruments.exploration.chain_echo import with_echoes
from multipaxos.instruments.exploration.chain_events import (
    CLUSTER,
    Call,
    Event,
    Fire,
    Forget,
    Look,
    Played,
    Receive,
    Restart,
)
from multipaxos.instruments.exploration.chain_model import Action, ChainModel
from multipaxos.instruments.invariants.model import ChainModel as LinksSoFar
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.machines.register import Register
from multipaxos.trace import TraceEvent
from multipaxos.trace.events import TraceObserver
from multipaxos.trace.quorums import told_quorums

CLOCK = "steps"
CLAIMS = {
    EventKind.LEASE_BEGAN.value: None,
    EventKind.FOREIGN_LEASE.value: Timer.FOREIGN_LEASE.value,
}
"""The events that claim a lease, each with the timer that ends it (None: the event names it)."""


class Watcher(TraceObserver):
    """Traces one server, numbering its messages through the shared *ids*."""

    ids: dict[object, int]

    @override
    def traffic(self, envelope: Envelope) -> dict[str, object]:
        number = self.ids.setdefault(WHOLE.of(envelope), len(self.ids) + 1)
        return {"id": number, **super().traffic(envelope)}


class ChainStory:
    """
    Replays a path and records its trace.

    State: the *events* so far, the current *step*, each server's process, who *accepted* what, the
    *chosen* links, the resulting *chain*, and the messages that *arrived*.
    """

    def __init__(self, model: ChainModel, about: Mapping[str, object]) -> None:
        """Begin with the header, which says what the run is *about*, and the servers' start."""
        self.model = model
        self.events: list[TraceEvent] = []
        self.step = 0
        self.arrived: set[object] = set()
        self.accepted: dict[tuple[object, ...], set[PeerID]] = {}
        self.asked: dict[tuple[int, ProposalID], Link] = {}
        self.chosen: set[object] = set()
        self.quorums = quorums_in(model.servers[0].stage.replica_class, model.bounds.founders)
        self.chain = LinksSoFar(Register(), model.bounds.settings.sessions_max)
        self.chain.add(model.founding)
        ids: dict[object, int] = {}
        self.everything = self._watcher("", ids)
        self.watchers = [self._watcher(uid, ids) for uid in model.bounds.uids]
        self.everything.header(
            "exploration",
            cluster=CLUSTER,
            servers=model.bounds.uids,
            clock=CLOCK,
            about={**told_quorums(self.quorums), **about},
        )
        self.processes = []
        for n, server in enumerate(model.servers):
            played = server.stage.start(model.disk(n))
            self.watchers[n].started(memory=True)
            self._tell(n, played)
            self.processes.append(played.process)

    def write(self, event: TraceEvent) -> None:
        """Record an *event* from one of the watchers."""
        self.events.append(event)

    def close(self) -> None:
        """Do nothing: the events are in memory."""

    def play(self, path: Sequence[Action]) -> None:
        """Trace the steps of *path*, including the echoes that it omits."""
        tuple(self.model.initial())  # plays the prologue
        for n, event in with_echoes(self.model, path):
            self.step += 1
            self._tell_cause(n, event)
            played = self.model.servers[n].stage.play(self.processes[n], event)
            if isinstance(event, Forget):
                watcher = self.watchers[n]
                watcher.record("crashed", {})
                watcher.record("wiped", {})
                watcher.started(memory=False)
            self._tell(n, played, is_restart=isinstance(event, Restart))
            self.processes[n] = played.process
        self.events = _with_ends(self.events, self.step + 1)

    def _watcher(self, uid: PeerID, ids: dict[object, int]) -> Watcher:
        watcher = Watcher(uid, lambda: float(self.step), [self])
        watcher.ids = ids
        return watcher

    def _tell_cause(self, n: int, event: Event) -> None:
        watcher = self.watchers[n]
        match event:
            case Receive(envelope):
                key = WHOLE.of(envelope)
                if key in self.arrived:
                    watcher.duplicated(envelope)
                self.arrived.add(key)
                watcher.delivered(envelope)
            case Fire(timer):
                watcher.timer_fired(timer)
            case Call(request_id, command):
                watcher.called(request_id, command)
            case Restart(during=during):
                if during is not None:
                    self._tell_cause(n, during)
            case Look(runs):
                lease = self.processes[n].reads[0].lease
                if not runs and lease in self.processes[n].timers:
                    watcher.timer_fired(lease)

    def _tell(self, n: int, played: Played, *, is_restart: bool = False) -> None:
        watcher = self.watchers[n]
        for place, (_, outbox) in enumerate(played.outboxes):
            if place == played.before_crash and is_restart:
                watcher.record("crashed", {})
                watcher.started(memory=True)
            if outbox.early is not None:
                self._tell_sent(watcher, outbox.early.send)
                self._tell_answers(watcher, outbox.early.answers)
            if outbox.save is not None:
                watcher.saved(outbox)
            for happening in outbox.events:
                watcher.happened(happening)
            self._tell_sent(watcher, outbox.send)
            for timer, seconds in outbox.timers.items():
                if seconds is not None:
                    watcher.timer_set(timer, seconds)
                elif timer in self._running(n):
                    watcher.timer_cancelled(timer)
            self._tell_answers(watcher, outbox.answers)

    def _tell_sent(self, watcher: Watcher, envelopes: Iterable[Envelope]) -> None:
        for envelope in envelopes:
            watcher.sent(envelope)
            self._count(envelope)

    def _tell_answers(self, watcher: Watcher, answers: Iterable[Answer]) -> None:
        for answer in answers:
            watcher.answered(answer)
            watcher.returned(answer.request_id, self._command(answer.request_id), answer.outcome)

    def _running(self, n: int) -> frozenset[Timer]:
        return self.processes[n].timers if n < len(self.processes) else frozenset()

    def _command(self, request_id: RequestID) -> Any:
        return next(call.command for _, call in self.model.calls if call.request_id == request_id)

    def _count(self, envelope: Envelope) -> None:
        message = envelope.message
        if isinstance(message, Accept):
            self.asked[envelope.instance, message.proposal_id] = message.value
        if not isinstance(message, Accepted):
            return
        value = message.value or self.asked.get((envelope.instance, message.proposal_id))
        under = (envelope.instance, message.proposal_id, WHOLE.of(value))
        accepted_by = self.accepted.setdefault(under, set())
        accepted_by.add(message.acceptor)
        charter = self.chain.charter_before(envelope.instance)
        quorums = self.model.verdicts.quorums.of(charter)
        if quorums.chosen[quorums.bits_of(accepted_by)] and under not in self.chosen:
            self.chosen.add(under)
            if envelope.instance == self.chain.length and value is not None:
                # A link that applies a request twice is the violation that this path ends with.
                with suppress(InvariantViolation):
                    self.chain.add(value)
            self.everything.record(
                "chosen",
                {
                    "instance": envelope.instance,
                    "proposal_id": message.proposal_id,
                    "value": value,
                    "acceptors": tuple(sorted(accepted_by)),
                },
            )


def _with_ends(events: Sequence[TraceEvent], end: int) -> list[TraceEvent]:
    """Let each claim of a lease last as long as its timer runs in this run, or to its *end*."""
    return [
        event
        if event.kind not in CLAIMS
        else replace(event, fields={**event.fields, "until": _end_of(event, events[n + 1 :], end)})
        for n, event in enumerate(events)
    ]


def _end_of(claim: TraceEvent, later: Iterable[TraceEvent], end: int) -> float:
    timer = CLAIMS[claim.kind] or claim.fields["lease"]
    for event in later:
        ends = event.kind in ("timer fired", "timer cancelled") and event.fields["timer"] == timer
        if event.server == claim.server and (ends or event.kind == "crashed"):
            return event.seconds
    return float(end)
