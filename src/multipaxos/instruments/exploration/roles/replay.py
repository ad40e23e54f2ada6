"""A path through the roles model as a trace: what a viewer needs to draw and explain it."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from composable_paxos import Accept, Accepted, Message, Nack, PeerID, Prepare, Promise, Resolution
from multipaxos.chain.effects import Outbox, Save, Timer
from multipaxos.chain.links import DurableState, RequestID
from multipaxos.instruments.exploration.roles.checker import LINK, choices
from multipaxos.instruments.exploration.roles.learners import Belief
from multipaxos.instruments.exploration.roles.model import RolesModel
from multipaxos.instruments.exploration.roles.server import (
    Begin,
    Deliver,
    Event,
    Local,
    Repeat,
    Reply,
    Restart,
    RoleTransition,
    Sent,
    Timeout,
)
from multipaxos.instruments.exploration.step_trace import StepTrace
from multipaxos.trace.words.values import number

TIMERS = {Timeout: Timer.BACKOFF, Repeat: Timer.RETRANSMIT}


class RoleReplay(StepTrace):
    """Replays a path on servers that also learn, and records its trace."""

    def __init__(self, model: RolesModel, about: Mapping[str, object]) -> None:
        """Begin with the header, in which *about* describes the run."""
        super().__init__(model.uids, about)
        self.quorums = model.quorums
        self.servers = {uid: model.new_server(uid, learners_apart=False) for uid in model.uids}
        self.local: dict[PeerID, Local] = {}
        """The state of each server."""
        self.sent: dict[tuple[Message, PeerID], Sent] = {}
        """The messages that were sent, by content and receiver."""
        self.accepted: dict[Accepted, None] = {}
        self.chosen: set[object] = set()
        """The proposals that were chosen."""
        self.calls = Counter[PeerID]()
        for uid, server in self.servers.items():
            self.local[uid] = server.initial()
            self.watchers[uid].started(memory=True)

    def play(self, path: Iterable[Event]) -> None:
        """Trace the steps of *path*."""
        for event in path:
            self.step += 1
            self._play(event)

    def lead_astray(self, beliefs: Sequence[Belief]) -> None:
        """
        Trace the deliveries that make a different server resolve each of *beliefs*.

        They belong to the last step, because the model does not count what learners hear. A server
        receives its own acceptance at once, so it may have resolved a value already.
        """
        free = list(self.servers)
        for belief in beliefs:
            ways = [(uid, self._way_to(uid, belief)) for uid in free]
            possible = [(uid, way) for uid, way in ways if way is not None]
            if possible:
                uid, way = min(possible, key=lambda found: len(found[1]))
                free.remove(uid)
                for event in way:
                    self._play(event)

    def _way_to(self, uid: PeerID, belief: Belief) -> list[Event] | None:
        local, way = self.local[uid], []
        for message in belief.heard:
            if message.acceptor == uid or _believes(local, belief):
                continue
            way.append(Deliver(uid, self.sent[message, uid]))
            step = self.servers[uid].play(local, way[-1])
            local = local if step is None else step.after
        return list(way) if _believes(local, belief) else None

    def _play(self, event: Event) -> None:
        self._tell_cause(event)
        step = self.servers[event.server].play(self.local[event.server], event)
        if step is not None:
            self._tell_step(event.server, self.local[event.server], step)
            self.local[event.server] = step.after

    def _tell_cause(self, event: Event) -> None:
        uid, watcher = event.server, self.watchers[event.server]
        match event:
            case Begin(value=value):
                self.calls[uid] += 1
                watcher.called(RequestID(f"client-{uid}", self.calls[uid]), ("SET", value))
            case Timeout() | Repeat():
                watcher.timer_fired(TIMERS[type(event)])
            case Deliver(sent=sent):
                self._tell_arrival(replace(sent.envelope, receiver=uid))
            case Restart():
                watcher.record("crashed", {})
                watcher.started(memory=True)

    def _tell_step(self, uid: PeerID, before: Local, step: RoleTransition) -> None:
        watcher = self.watchers[uid]
        if step.after.saved != before.saved:
            state = DurableState(birth=uid, instance=LINK, acceptor=step.after.saved)
            watcher.saved(Outbox(save=Save(state=state)))
        for message, reply in step.handled:
            for kind, details in _said(message, reply):
                watcher.record(kind, {"instance": LINK, **details})
            if isinstance(reply, Accepted):
                self._count(reply)
        for sent in step.sent:
            for receiver in sent.receivers:
                self.sent[sent.message, receiver] = sent
                watcher.sent(replace(sent.envelope, receiver=receiver))

    def _count(self, acceptance: Accepted) -> None:
        self.accepted[acceptance] = None
        for choice in choices(self.accepted, self.quorums):
            if (choice.proposal_id, choice.value) not in self.chosen:
                self.chosen.add((choice.proposal_id, choice.value))
                self.watchers[""].record("chosen", choice.traced)


def _believes(local: Local, belief: Belief) -> bool:
    resolution = local.instance.resolution
    return resolution is not None and (resolution.proposal_id, resolution.value) == (
        belief.proposal_id,
        belief.value,
    )


def _said(message: Message, reply: Reply) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the trace events for a role that answers *message* with *reply*."""
    match message, reply:
        case _, Promise():
            told = {"proposal_id": reply.proposal_id, "accepted_id": reply.accepted_id}
            yield "promised", {**told, "text": f"promised {reply.proposal_id}"}
        case _, Accepted():
            told = {"proposal_id": reply.proposal_id, "value": reply.value}
            yield "accepted", {**told, "text": f"accepted {reply.proposal_id}"}
        case Prepare() | Accept(), Nack():
            asked = f"{type(message).__name__} {message.proposal_id}"
            yield (
                "refused",
                {
                    "message": message,
                    "sender": message.proposal_id.uid,
                    "reason": "promised",
                    "promised_id": reply.promised_id,
                    "text": f"refused {asked}: promised {number(str(reply.promised_id))}",
                },
            )
        case Nack(), Prepare() | Accept():
            told = {"proposal_id": message.proposal_id, "promised_id": message.promised_id}
            yield "round lost", {**told, "text": f"too many refuse {message.proposal_id}"}
        case Accepted(), Resolution():
            told = {"link": reply.value, "proposal_id": reply.proposal_id}
            text = f"resolved {reply.value} as {reply.proposal_id}"
            yield "resolved", {**told, "acceptors": reply.acceptors, "text": text}
