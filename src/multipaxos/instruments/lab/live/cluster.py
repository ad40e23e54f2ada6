"""The web UI's view of a cluster of real processes: reports its events, and injects faults."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from threading import Lock
from typing import Any, NamedTuple, Protocol

from multipaxos.errors import MultipaxosError
from multipaxos.instruments.diagram.trace_merge import infer_choices_if_absent
from multipaxos.instruments.lab.live.cards import Card
from multipaxos.instruments.lab.live.stream import EventStream
from multipaxos.instruments.lab.run_json import RunJson, trace_to_json
from multipaxos.runtime.peers.faults import NetworkFaults, faults_from_json
from multipaxos.system.platforms import IS_WINDOWS
from multipaxos.trace import TraceEvent
from multipaxos.trace.descriptions.events import event_sentence
from multipaxos.trace.file import plain_event

TOLD_MAX = 2_000
"""Maximum events per response; the page asks again for the rest."""

VALUE_LENGTH_MAX = 1_000
DECISION_KINDS = ("resolved", "learned")
STOP_EVENT_KINDS = ("crashed", "halted", "stopped", "paused")
START_EVENT_KINDS = ("started", "resumed")


class ProcessAction(NamedTuple):
    """An action on a server process, such as killing it."""

    allowed_states: tuple[str, ...]
    past_participle: str
    """The verb in the confirmation message."""
    event_kind: str | None
    """The kind of trace event to record, if the server cannot report the action itself."""


ACTIONS: Mapping[str, ProcessAction] = {
    "kill": ProcessAction(("up", "paused"), "killed", "crashed"),
    "restart": ProcessAction(("down",), "started", None),
    "pause": ProcessAction(("up",), "paused", "paused"),
    "resume": ProcessAction(("paused",), "resumed", "resumed"),
}


class RequestError(MultipaxosError, ValueError):
    """The request is invalid or impossible; the message says why."""


class Processes(Protocol):
    """Controls the server processes."""

    def state(self, uid: str) -> str:
        """Return ``up``, ``down`` or ``paused``."""

    def card(self, uid: str) -> Card | None:
        """Return the newest card of *uid* without blocking; None if it does not answer."""

    def strike(self, action: str, uid: str) -> None:
        """Kill, restart, pause or resume the process of *uid*."""

    def tell(self, uid: str, line: str) -> None:
        """Write *line* to the standard input of *uid*, if it is up."""

    def ask(self, uid: str, value: str) -> str:
        """Ask *uid* to set *value*, and describe the outcome."""


class LiveCluster:
    """
    The servers *uids*, with their traces in *stream*.

    Thread-safe.
    """

    def __init__(self, uids: Sequence[str], stream: EventStream, processes: Processes) -> None:
        self.uids = tuple(uids)
        self.faults = NetworkFaults()
        """The network faults that are being injected."""
        self._stream = stream
        self._processes = processes
        self._cards = {uid: Card() for uid in uids}
        self._newest_link = 0
        self._newest_decision_index = 0
        """The number of the first event in which a server learned the newest link."""
        self._lock = Lock()

    def events_since(self, number: int) -> Mapping[str, Any]:
        """Return the events from *number* on that are still kept, and the servers' status."""
        with self._lock:
            stream = self._stream
            self._poll()
            self._update_cards()
            # A newly opened page starts with the events around the newest link.
            requested = number or self._newest_decision_index - TOLD_MAX // 2
            first = min(max(requested, stream.oldest_index), stream.total_count)
            events = stream.between(first, first + TOLD_MAX)
            return {
                "first": first,
                "events": [plain_event(event) for event in events],
                "said": [event_sentence(event, self.uids) for event in events],
                "next": first + len(events),
                "servers": {uid: self._processes.state(uid) for uid in self.uids},
                "cards": {uid: asdict(card) for uid, card in self._cards.items()},
                "faults": self.faults.to_dict(),
            }

    def fault(self, request: Mapping[str, Any]) -> Mapping[str, Any]:
        """Carry out *request* and describe the outcome. Raises ValueError if that is impossible."""
        match dict(request):
            case {"action": str(action), "server": str(server)} if action in ACTIONS:
                return {"text": self._control_process(action, self._validate_server(server))}
            case {"action": "network", **faults}:
                return {"text": self._set_network_faults(faults_from_json(faults, self.uids))}
            case {"action": "propose", "server": str(server), "value": str(value)}:
                if not 0 < len(value) <= VALUE_LENGTH_MAX:
                    raise RequestError(f"a value has 1 to {VALUE_LENGTH_MAX:,} characters here")
                if self._processes.state(self._validate_server(server)) == "down":
                    raise RequestError(f"{server} is down: nobody can ask it")
                return {"text": self._processes.ask(server, value)}
        raise RequestError(
            f"an action is one of {', '.join(ACTIONS)}, each of a server; network; or propose, "
            "of a server and a value"
        )

    def freeze(self, since: int, until: int) -> RunJson:
        """Return the events from *since* to *until* as an explained trace. Raises ValueError."""
        with self._lock:
            self._poll()
            events = self._stream.between(since, until)
            earlier_events = self._stream.between(0, since)
            header = self._stream.header
            members = self._stream.membership_event
        if header is None or not events:
            raise RequestError("nothing has happened there that is still known")
        first = events[0].seconds
        last = events[-1].seconds
        title = f"{last - first:.1f} s of the running cluster"
        excerpt = [event for event in events if event.kind != "trace"]  # Drop the headers.
        # The excerpt starts with the header, no matter when the server wrote it.
        preamble = [
            replace(event, seconds=first)
            for event in (header, *_events_still_in_effect(earlier_events, members))
        ]
        # No real server records the moment when a value is chosen, so infer it from the votes.
        merged = list(infer_choices_if_absent([*preamble, *excerpt]))
        return trace_to_json(merged, title=title, source="live") | {"preamble": len(preamble)}

    def _poll(self) -> None:
        first_index = self._stream.total_count
        for index, event in enumerate(self._stream.poll(), start=first_index):
            if event.kind in DECISION_KINDS and event.fields["instance"] > self._newest_link:
                self._newest_link = event.fields["instance"]
                self._newest_decision_index = index

    def _update_cards(self) -> None:
        for uid in self.uids:
            card = self._processes.card(uid)
            if card is None:
                # A silent server keeps its value, but its lease expires.
                self._cards[uid] = replace(self._cards[uid], is_master=False)
            else:
                self._cards[uid] = card

    def _validate_server(self, server: str) -> str:
        if server not in self.uids:
            names = ", ".join(self.uids)
            raise RequestError(f"there is no server {server[:60]!r}; there are {names}")
        return server

    def _control_process(self, action: str, server: str) -> str:
        state = self._processes.state(server)
        allowed_states, past_participle, event_kind = ACTIONS[action]
        if state not in allowed_states:
            raise RequestError(f"{server} is {state}: there is nothing to {action}")
        if action == "pause" and IS_WINDOWS:
            raise RequestError(f"Windows cannot pause {server}: cut it off instead")
        if action == "resume":
            # A paused server reads nothing, so it gets the faults when it resumes.
            self._send_faults(server)
        self._processes.strike(action, server)
        if event_kind is not None:
            with self._lock:
                self._stream.add_event(event_kind, server, {})
        if action == "restart":
            # A new process does not know the current network faults.
            self._send_faults(server)
        return f"{server} was {past_participle}."

    def _set_network_faults(self, faults: NetworkFaults) -> str:
        if faults.blocked != self.faults.blocked:
            with self._lock:
                blocked = [list(pair) for pair in sorted(faults.blocked)]
                # A "wires" event records the current partition.
                self._stream.add_event("wires", "", {"blocked": blocked})
        self.faults = faults
        for uid in self.uids:
            # Writing to a paused server could fill its pipe and block us.
            if self._processes.state(uid) == "up":
                self._send_faults(uid)
        return "The network is whole." if faults == NetworkFaults() else "The network is faulty."

    def _send_faults(self, uid: str) -> None:
        self._processes.tell(uid, json.dumps(self.faults.to_dict()))


def _events_still_in_effect(
    earlier_events: Sequence[TraceEvent], members: TraceEvent | None
) -> list[TraceEvent]:
    """Return the membership, outages and partition that are in effect after *earlier_events*."""
    process_events = {
        event.server: event
        for event in earlier_events
        if event.kind in STOP_EVENT_KINDS + START_EVENT_KINDS
    }
    newest = {event.kind: event for event in earlier_events}
    members = newest.get("members", members)
    partition = newest.get("wires")
    in_effect = []
    if members:
        in_effect.append(members)
    in_effect += [event for event in process_events.values() if event.kind in STOP_EVENT_KINDS]
    if partition and partition.fields["blocked"]:
        in_effect.append(partition)
    return in_effect
