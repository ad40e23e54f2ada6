"""Describe one instant of a simulation as JSON, for a picture in the story."""

import math
from collections.abc import Mapping
from typing import Any, TypeAlias

from composable_paxos import LOWEST, AcceptorState
from multipaxos.chain.effects import Timer
from multipaxos.chain.links import Chosen
from multipaxos.instruments.lab.explain.state import ClusterState
from multipaxos.instruments.lab.explain.state_updates import apply_event
from multipaxos.instruments.lab.story.labels import command_label, link_label, message_labels
from multipaxos.instruments.simulation.servers.calls import ClientCall
from multipaxos.instruments.simulation.servers.server import SimulatedServer
from multipaxos.instruments.simulation.stage import Stage
from multipaxos.trace import TraceEvent, plain
from multipaxos.trace.descriptions.events import Fields

StoryScene: TypeAlias = dict[str, Any]
"""*servers* by name, *orders* of their customers, *chosen* values, and messages *under_way*."""

SOLD_OUT = "sold out"
PAXOS_MESSAGE_TYPES = ("Prepare", "Promise", "Accept", "Accepted", "Nack")


class StoryHistory:
    """The cluster state reconstructed from the trace, plus details that only the story draws."""

    def __init__(self) -> None:
        self.cluster = ClusterState(())
        self.learned_values: dict[str, dict[int, str]] = {}
        """What each server has learned, by slot."""
        self.leases: dict[str, tuple[str, float]] = {}
        """The master and the length of the newest lease that each server knows of."""
        self.wiped: set[str] = set()
        """The servers that have lost their disks."""
        self.non_voting: set[str] = set()
        """The servers that may not vote yet."""
        self.answered: set[str] = set()
        """The requests that were answered since this set was last cleared."""
        self.newest_slot_at_call: dict[str, int] = {}
        """For each request, the newest slot that was chosen before it was made."""

    @property
    def choices(self) -> list[Fields]:
        """What was chosen: the slot, the value, its number, and by whom."""
        return [
            {
                "slot": choice.link,
                "value": link_label(choice.value),
                "number": choice.proposal_id,
                "by": [*choice.acceptors],
            }
            for choice in self.cluster.choices
        ]

    def record_event(self, event: TraceEvent, index: int) -> None:
        """Apply *event*, which has this *index* in the trace."""
        uid = event.server
        fields = event.fields
        apply_event(self.cluster, event, index)
        self._record_learning(event.kind, uid, fields)
        match event.kind:
            case "wiped":
                self.learned_values.pop(uid, None)
                self.wiped.add(uid)
                self.non_voting.add(uid)
            case "rejoined" | "promised":
                self.non_voting.discard(uid)
            case "lease began" | "foreign lease":  # At the master, and at a follower.
                self.leases[uid] = (fields.get("master", uid), fields["seconds"])
            case "crashed":
                self.leases.pop(uid, None)
            case "called":
                newest_slot = max(self.cluster.choices_by_link, default=0)
                self.newest_slot_at_call.setdefault(fields["request"], newest_slot)
            case "returned":
                self.answered.add(fields["request"])

    def _record_learning(self, kind: str, uid: str, fields: Fields) -> None:
        match kind:
            case "saved":
                for decided in fields["decided"]:
                    self._learn(uid, decided["number"], decided["link"])
            case "resolved" | "learned":
                self._learn(uid, fields["instance"], fields["link"])
            case "caught up":
                learned = self.learned_values.setdefault(uid, {})
                for choice in self.choices:
                    if choice["slot"] < fields["instance"]:
                        learned[choice["slot"]] = choice["value"]

    def _learn(self, uid: str, slot: int, link: object) -> None:
        if slot > 0:  # Link 0 only bootstraps the cluster.
            self.learned_values.setdefault(uid, {})[slot] = link_label(link)


class SceneObserver:
    """
    Builds scenes from the disks, network and trace of *stage*, a fresh simulated cluster.

    *is_single_decree* is true until the story has introduced slots; later slots are then not shown.
    """

    def __init__(self, stage: Stage, *, is_single_decree: bool) -> None:
        self.is_single_decree = is_single_decree
        self.history = StoryHistory()
        self._stage = stage
        self._processed_event_count = 0

    def forget_answers(self) -> None:
        """Remove the customers who have been answered."""
        self._process_new_events()
        self.history.answered.clear()

    def current_scene(self) -> StoryScene:
        """Return the current scene."""
        self._process_new_events()
        servers = {
            uid: self._server_view(server) for uid, server in self._stage.cluster.servers.items()
        }
        scene: StoryScene = {
            "servers": servers,
            "orders": self._order_views(),
            "chosen": self._visible_choices(servers),
            "under_way": self._messages_in_flight(),
        }
        proposals = [*self.history.cluster.ballots.in_link(1)] if self.is_single_decree else []
        optional_fields = {
            "asked": proposals,
            "walls": self._partition_boundaries(),
            "has_slots": not self.is_single_decree,
        }
        return scene | {name: value for name, value in optional_fields.items() if value}

    def _is_slot_shown(self, slot: int) -> bool:
        return slot <= 1 or not self.is_single_decree

    def _process_new_events(self) -> None:
        events = self._stage.events
        for index in range(self._processed_event_count, len(events)):
            self.history.record_event(events[index], index)
        self._processed_event_count = len(events)

    def _server_view(self, server: SimulatedServer) -> dict[str, Any]:
        state = server.disk.state
        if not server.up:
            status = "down"
        elif server.gate.is_paused:  # The process is suspended.
            status = "asleep"
        else:
            status = "up"
        current_slot = 0 if state is None else state.instance
        view: dict[str, Any] = {"status": status, "at": current_slot}
        if state is None or state.is_blank:
            return view | {"blank": True}
        if server.uid in self.history.non_voting and not (server.up and server.replica.is_member):
            view["voteless"] = True
        if self._is_slot_shown(state.instance):
            view |= _votes_to_json(state.acceptor)
        learned = sorted(self.history.learned_values.get(server.uid, {}).items())
        if learned:
            view["list"] = [[slot, label] for slot, label in learned if self._is_slot_shown(slot)]
        membership = state.snapshot.charter
        if membership is not None:
            view["members"] = list(membership.voters)
        return view | self._timer_view(server)

    def _timer_view(self, server: SimulatedServer) -> dict[str, Any]:
        """Return what *server* waits for, and how much is left of the lease that it knows of."""
        view: dict[str, Any] = {}
        if server.driver is not None and server.driver.seconds_left(Timer.BACKOFF) > 0:
            view["backs_off"] = self._is_slot_shown(server.replica.instance)
        if server.up and server.uid in self.history.leases:
            master, lease_seconds = self.history.leases[server.uid]
            timer = server.replica.lease if master == server.uid else Timer.FOREIGN_LEASE
            remaining_seconds = 0.0
            if timer:
                remaining_seconds = server.true_seconds_left(timer) * server.clock.rate
            remaining_fraction = round(remaining_seconds / lease_seconds, 3)
            remaining_tenths = math.ceil(10 * round(remaining_seconds, 6))
            view["lease"] = [master, remaining_fraction, remaining_tenths / 10]
            view["trusts"] = server.trusts_lease  # Whether it believes that it holds the lease.
        return view

    def _order_views(self) -> list[dict[str, Any]]:
        """Return the pending orders, and those answered recently."""
        return [
            self._order_view(str(request), call)
            for request, call in self._stage.cluster.calls.items()
            if not call.answered or str(request) in self.history.answered
        ]

    def _order_view(self, request: str, call: ClientCall) -> dict[str, Any]:
        uid = call.tried[-1]
        value = command_label(call.command, request)
        order: dict[str, Any] = {"at": uid, "value": value, "id": request}
        first_slot_value = self.history.learned_values.get(uid, {}).get(1, value)
        # "told" is the reply that the customer received.
        if self.is_single_decree and first_slot_value != value:
            order["told"] = SOLD_OUT
        elif isinstance(call.outcome, Chosen):
            if value == "read":
                order["told"] = plain(call.outcome.result) or "nobody"
            else:
                order["told"] = "yes"
            if call.outcome.link < self.history.newest_slot_at_call[request]:
                order["stale"] = value == "read"
        elif call.answered:
            order["told"] = "nothing"
        elif request not in self.history.cluster.server(uid).pending_requests:
            order["orphaned"] = True  # The server lost the request in a crash.
        return order

    def _visible_choices(self, servers: Mapping[str, Any]) -> list[Mapping[str, Any]]:
        """Return any conflicting choices, or else the newest slot's until all servers know it."""
        slots: dict[int, list[Mapping[str, Any]]] = {}
        for choice in self.history.choices:
            if self._is_slot_shown(choice["slot"]):
                slots.setdefault(choice["slot"], []).append(choice)
        for choices in slots.values():
            if len({choice["value"] for choice in choices}) > 1:
                return choices
        newest = max(slots, default=0)
        if all(server["at"] > newest for server in servers.values() if server["status"] == "up"):
            return []
        return slots.get(newest, [])

    def _messages_in_flight(self) -> list[dict[str, Any]]:
        delivery = self._stage.delivery
        return [
            {
                "id": delivery.number(envelope),
                "from": envelope.sender,
                "to": envelope.receiver,
                **message_labels(plain(envelope.message)),
            }
            for envelope in delivery.undelivered()
            if self._is_slot_shown(envelope.instance)
            or type(envelope.message).__name__ not in PAXOS_MESSAGE_TYPES
        ]

    def _partition_boundaries(self) -> list[int]:
        """Return the positions in the row of servers at which the network is split."""
        uids = self._stage.cluster.uids
        can_send = self._stage.cluster.network.wires.carry
        return [
            index
            for index in range(1, len(uids))
            if not any(
                can_send(left, right) or can_send(right, left)
                for left in uids[:index]
                for right in uids[index:]
            )
        ]


def _votes_to_json(acceptor: AcceptorState) -> dict[str, Any]:
    votes: dict[str, Any] = {}
    if acceptor.promised_id > LOWEST:
        votes["promised"] = str(acceptor.promised_id)
    if acceptor.accepted_id > LOWEST:
        votes["accepted"] = [str(acceptor.accepted_id), link_label(plain(acceptor.accepted_value))]
    return votes
