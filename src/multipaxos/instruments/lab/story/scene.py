"""What a picture of the story shows: one instant of a run, as plain data."""

from collections.abc import Mapping
from typing import Any, TypeAlias

from composable_paxos import LOWEST
from multipaxos.chain.effects import Timer
from multipaxos.chain.links import Chosen
from multipaxos.instruments.lab.story.past import Past
from multipaxos.instruments.lab.story.words import word_of, word_of_command, words_of_message
from multipaxos.instruments.simulation.server import SimulatedServer
from multipaxos.instruments.simulation.stage import Stage
from multipaxos.trace import plain

Scene: TypeAlias = dict[str, Any]
"""*servers* by name, *orders* of their customers, *chosen* values, and messages *under_way*."""


class Onlooker:
    """
    Observes a *stage*: its disks and network for the present, its trace for the past.

    State: the *past*, and the number of *events* in it.
    """

    def __init__(self, stage: Stage) -> None:
        """Look at *stage*, on which nothing has happened yet."""
        self._stage = stage
        self._past = Past()
        self._events = 0

    def forget_answers(self) -> None:
        """Remove the customers who have been answered."""
        self._watch()
        self._past.answered.clear()

    def look(self) -> Scene:
        """Return the current scene."""
        self._watch()
        servers = {uid: self._server(s) for uid, s in self._stage.cluster.servers.items()}
        scene: Scene = {
            "servers": servers,
            "orders": self._orders(),
            "chosen": self._chosen(servers),
            "under_way": self._under_way(),
        }
        slot = min(server["at"] for server in servers.values())
        found = {"asked": [*self._past.asked.get(slot, ())], "walls": self._walls()}
        return scene | {name: value for name, value in found.items() if value}

    def _watch(self) -> None:
        events = self._stage.events
        for event in events[self._events :]:
            self._past.see(event)
        self._events = len(events)

    def _server(self, server: SimulatedServer) -> dict[str, Any]:
        state, now = server.disk.state, self._stage.cluster.time.now
        status = "up" if server.up else "down"
        if self._past.sleeps.get(server.uid, now) < now:
            status = "asleep"
        shown: dict[str, Any] = {"status": status, "at": 0 if state is None else state.instance}
        if state is None or state.is_blank:
            return shown | {"blank": True}
        votes = state.acceptor
        if votes.promised_id > LOWEST:
            shown["promised"] = str(votes.promised_id)
        if votes.accepted_id > LOWEST:
            shown["accepted"] = [str(votes.accepted_id), word_of(plain(votes.accepted_value))]
        learned = self._past.lists.get(server.uid)
        if learned:
            shown["list"] = [[slot, learned[slot]] for slot in sorted(learned)]
        if state.snapshot.charter is not None:
            shown["members"] = list(state.snapshot.charter.voters)
        return shown | self._clocks(server, now)

    def _clocks(self, server: SimulatedServer, now: float) -> dict[str, Any]:
        """Return what *server* waits for, and how much is left of the lease that it knows of."""
        shown: dict[str, Any] = {}
        if server.driver is not None and server.driver.seconds_left(Timer.BACKOFF) > 0:
            shown["backs_off"] = True
        if server.up and server.uid in self._past.leases:
            master, begun, ends = self._past.leases[server.uid]
            shown["lease"] = [master, round(max(0.0, (ends - now) / (ends - begun)), 3)]
            shown["trusts"] = server.trusts_lease
        return shown

    def _orders(self) -> list[dict[str, Any]]:
        """Return the pending orders, and those answered recently."""
        orders = []
        for request, call in self._stage.cluster.calls.items():
            order: dict[str, Any] = {"at": call.tried[-1], "value": word_of_command(call.command)}
            if isinstance(call.outcome, Chosen):
                result = plain(call.outcome.result)
                order["told"] = result if isinstance(result, str) else "yes"
                if call.outcome.link < self._past.chosen_before[str(request)]:
                    order["stale"] = True
            elif call.answered:
                order["told"] = "nothing"
            if not call.answered or str(request) in self._past.answered:
                orders.append(order)
        return orders

    def _chosen(self, servers: Mapping[str, Any]) -> list[Mapping[str, Any]]:
        """Return what is chosen for the newest slot, as long as a server has yet to learn it."""
        choices = self._past.choices
        newest = max((choice["slot"] for choice in choices), default=0)
        if all(server["at"] > newest for server in servers.values() if server["status"] == "up"):
            return []
        return [choice for choice in choices if choice["slot"] == newest]

    def _under_way(self) -> list[dict[str, Any]]:
        hand = self._stage.hand
        return [
            {
                "id": hand.number(envelope),
                "from": envelope.sender,
                "to": envelope.receiver,
                **words_of_message(_fields(plain(envelope.message))),
            }
            for envelope in hand.on_their_way()
        ]

    def _walls(self) -> list[int]:
        """Return the positions in the row of servers at which the network is split."""
        uids, carry = self._stage.cluster.uids, self._stage.cluster.network.wires.carry
        return [
            place
            for place in range(1, len(uids))
            if not any(
                carry(one, other) or carry(other, one)
                for one in uids[:place]
                for other in uids[place:]
            )
        ]


def _fields(message: Any) -> Mapping[str, Any]:
    return dict(message)
