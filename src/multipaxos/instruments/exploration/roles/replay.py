"""
Turns a path from the model checker of single-decree Paxos into a trace that a viewer can draw.

A learner *resolves* a value when it learns that the value is chosen. The trace shows the single
decree as link number ``LINK``.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from composable_paxos import Accept, Accepted, Message, Nack, PeerID, Prepare, Promise, Resolution
from multipaxos.chain.effects import Outbox, Save, Timer
from multipaxos.chain.links import DurableState, RequestID
from multipaxos.instruments.exploration.roles.checker import LINK, chosen_proposals
from multipaxos.instruments.exploration.roles.learners import LearnerResolution
from multipaxos.instruments.exploration.roles.model import RolesModel
from multipaxos.instruments.exploration.roles.server import (
    Deliver,
    Event,
    Propose,
    Reply,
    Restart,
    Retransmit,
    RoleState,
    RoleTransition,
    SentMessage,
    Timeout,
)
from multipaxos.instruments.exploration.step_trace import StepTrace
from multipaxos.trace.descriptions.values import format_proposal

TIMERS = {Timeout: Timer.BACKOFF, Retransmit: Timer.RETRANSMIT}


class RoleReplay(StepTrace):
    """Replays a path on servers that also learn, and records its trace."""

    def __init__(self, model: RolesModel, metadata: Mapping[str, object]) -> None:
        """Trace the header, in which *metadata* describes the run, and the servers' start."""
        super().__init__(model.uids, metadata)
        self.quorums = model.quorums
        self.servers = {uid: model.new_server(uid, separate_learners=False) for uid in model.uids}
        self.local_states: dict[PeerID, RoleState] = {}
        self.sent: dict[tuple[Message, PeerID], SentMessage] = {}
        """The messages that were sent, by content and receiver."""
        self.accepted: dict[Accepted, None] = {}
        self.chosen: set[object] = set()
        """The proposals that were chosen."""
        self.calls = Counter[PeerID]()
        for uid, server in self.servers.items():
            self.local_states[uid] = server.initial()
            self.observers[uid].started(memory=True)  # It starts with a saved state.

    def replay(self, path: Iterable[Event]) -> None:
        """Trace the steps of *path*."""
        for event in path:
            self.step += 1
            self._replay_event(event)

    def trace_wrong_resolutions(self, targets: Sequence[LearnerResolution]) -> None:
        """
        Trace the deliveries that make a different server resolve each of *targets*.

        They belong to the last step, because the model has no steps for learning. A server
        receives its own acceptance at once, so it may have resolved a value already.
        """
        unused_servers = list(self.servers)
        for target in targets:
            possible = []
            for uid in unused_servers:
                needed = self._deliveries_to_resolve(uid, target)
                if needed is not None:
                    possible.append((uid, needed))
            if possible:
                uid, deliveries = min(possible, key=lambda candidate: len(candidate[1]))
                unused_servers.remove(uid)
                for event in deliveries:
                    self._replay_event(event)

    def _deliveries_to_resolve(self, uid: PeerID, target: LearnerResolution) -> list[Event] | None:
        local_state = self.local_states[uid]
        deliveries: list[Event] = []
        for message in target.acceptances:
            if message.acceptor == uid or _has_resolved(local_state, target):
                continue
            deliveries.append(Deliver(uid, self.sent[message, uid]))
            step = self.servers[uid].run_event(local_state, deliveries[-1])
            if step is not None:
                local_state = step.after
        return deliveries if _has_resolved(local_state, target) else None

    def _replay_event(self, event: Event) -> None:
        self._trace_cause(event)
        step = self.servers[event.server].run_event(self.local_states[event.server], event)
        if step is not None:
            self._trace_transition(event.server, self.local_states[event.server], step)
            self.local_states[event.server] = step.after

    def _trace_cause(self, event: Event) -> None:
        uid = event.server
        observer = self.observers[uid]
        match event:
            case Propose(value=value):
                self.calls[uid] += 1
                observer.called(RequestID(f"client-{uid}", self.calls[uid]), ("SET", value))
            case Timeout() | Retransmit():
                observer.timer_fired(TIMERS[type(event)])
            case Deliver(sent=sent):
                self._trace_delivery(replace(sent.envelope, receiver=uid))
            case Restart():
                observer.record("crashed", {})
                observer.started(memory=True)

    def _trace_transition(self, uid: PeerID, before: RoleState, step: RoleTransition) -> None:
        observer = self.observers[uid]
        if step.after.saved != before.saved:
            # The model loses no disks, so the uid can serve as the birth.
            state = DurableState(birth=uid, instance=LINK, acceptor=step.after.saved)
            observer.saved(Outbox(save=Save(state=state)))
        for message, reply in step.handled:
            for kind, details in _reply_events(message, reply):
                observer.record(kind, {"instance": LINK, **details})
            if isinstance(reply, Accepted):
                self._count_acceptance(reply)
        for sent in step.sent:
            for receiver in sent.receivers:
                self.sent[sent.message, receiver] = sent
                observer.sent(replace(sent.envelope, receiver=receiver))

    def _count_acceptance(self, acceptance: Accepted) -> None:
        self.accepted[acceptance] = None
        for proposal in chosen_proposals(self.accepted, self.quorums):
            if (proposal.proposal_id, proposal.value) not in self.chosen:
                self.chosen.add((proposal.proposal_id, proposal.value))
                cluster_observer = self.observers[""]  # For events that belong to no server.
                cluster_observer.record("chosen", proposal.traced)


def _has_resolved(local_state: RoleState, target: LearnerResolution) -> bool:
    resolution = local_state.instance.resolution
    if resolution is None:
        return False
    return resolution.proposal_id == target.proposal_id and resolution.value == target.value


def _reply_events(message: Message, reply: Reply) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the trace events for a role that answers *message* with *reply*."""
    match message, reply:
        case _, Promise():
            details = {"proposal_id": reply.proposal_id, "accepted_id": reply.accepted_id}
            yield "promised", {**details, "text": f"promised {reply.proposal_id}"}
        case _, Accepted():
            details = {"proposal_id": reply.proposal_id, "value": reply.value}
            yield "accepted", {**details, "text": f"accepted {reply.proposal_id}"}
        case Prepare() | Accept(), Nack():
            request = f"{type(message).__name__} {message.proposal_id}"
            refusal = {
                "message": message,
                "sender": message.proposal_id.uid,
                "reason": "promised",
                "promised_id": reply.promised_id,
                "text": f"refused {request}: promised {format_proposal(str(reply.promised_id))}",
            }
            yield "refused", refusal
        case Nack(), Prepare() | Accept():
            details = {"proposal_id": message.proposal_id, "promised_id": message.promised_id}
            yield "round lost", {**details, "text": f"too many refuse {message.proposal_id}"}
        case Accepted(), Resolution():
            details = {"link": reply.value, "proposal_id": reply.proposal_id}
            text = f"resolved {reply.value} as {reply.proposal_id}"
            yield "resolved", {**details, "acceptors": reply.acceptors, "text": text}
