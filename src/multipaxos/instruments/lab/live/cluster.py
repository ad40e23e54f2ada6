"""The running cluster behind the page: what happens in it, and what is done to it."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import replace
from threading import Lock
from typing import Any, NamedTuple, Protocol

from multipaxos.errors import MultipaxosError
from multipaxos.instruments.diagram.reading import with_choices
from multipaxos.instruments.lab.live.stream import Stream
from multipaxos.instruments.lab.run import Run, run_of_trace
from multipaxos.runtime.peers.faults import NetworkFaults, faults_of
from multipaxos.system.platforms import IS_WINDOWS
from multipaxos.trace import TraceEvent
from multipaxos.trace.file import plain_event
from multipaxos.trace.words.events import sentence

TOLD_MAX = 2_000
"""Maximum events per response; the page asks again for the rest."""

VALUE_LENGTH_MAX = 1_000
HALTS, GOES_ON = ("crashed", "halted", "stopped", "paused"), ("started", "resumed")


class ProcessAction(NamedTuple):
    """
    An action on a process. *states* are those that allow it, and *done* is its confirmation.

    *traced* is the kind of event to record if the server cannot report it itself.
    """

    states: tuple[str, ...]
    done: str
    traced: str | None


ACTIONS: Mapping[str, ProcessAction] = {
    "kill": ProcessAction(("up", "paused"), "killed", "crashed"),
    "restart": ProcessAction(("down",), "started", None),
    "pause": ProcessAction(("up",), "paused", "paused"),
    "resume": ProcessAction(("paused",), "resumed", "resumed"),
}


class RequestError(MultipaxosError, ValueError):
    """That cannot be done; the message says why."""


class Processes(Protocol):
    """Controls the server processes."""

    def state(self, uid: str) -> str:
        """Return ``up``, ``down`` or ``paused``."""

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

    def __init__(self, uids: Sequence[str], stream: Stream, processes: Processes) -> None:
        """Watch the cluster, starting without network faults."""
        self.uids = tuple(uids)
        self.faults = NetworkFaults()
        """The network faults that are being injected."""
        self._stream = stream
        self._processes = processes
        self._lock = Lock()

    def events_since(self, number: int) -> Mapping[str, Any]:
        """Return the events from *number* on that are still kept, and the servers' status."""
        with self._lock:
            stream = self._stream
            stream.look()
            # A page that has seen none is shown the newest ones.
            wanted = number or max(0, stream.were - TOLD_MAX)
            first = min(max(wanted, stream.oldest), stream.were)
            events = stream.between(first, first + TOLD_MAX)
            return {
                "first": first,
                "events": [plain_event(event) for event in events],
                "said": [sentence(event, self.uids) for event in events],
                "next": first + len(events),
                "servers": {uid: self._processes.state(uid) for uid in self.uids},
                "faults": self.faults.plain(),
            }

    def fault(self, request: Mapping[str, Any]) -> Mapping[str, Any]:
        """Carry out *request* and describe the outcome. Raises ValueError if that is impossible."""
        match dict(request):
            case {"action": str(action), "server": str(server)} if action in ACTIONS:
                return {"text": self._control(action, self._known(server))}
            case {"action": "network", **faults}:
                return {"text": self._set_network_faults(faults_of(faults, self.uids))}
            case {"action": "propose", "server": str(server), "value": str(value)}:
                if not 0 < len(value) <= VALUE_LENGTH_MAX:
                    raise RequestError(f"a value has 1 to {VALUE_LENGTH_MAX:,} characters here")
                if self._processes.state(self._known(server)) == "down":
                    raise RequestError(f"{server} is down: nobody can ask it")
                return {"text": self._processes.ask(server, value)}
        raise RequestError(
            f"an action is one of {', '.join(ACTIONS)}, each of a server; network; or propose, "
            "of a server and a value"
        )

    def freeze(self, since: int, until: int) -> Run:
        """Return the events from *since* to *until* as a read-only run. Raises ValueError."""
        with self._lock:
            self._stream.look()
            events = self._stream.between(since, until)
            before = self._stream.between(0, since)
            header, members = self._stream.header, self._stream.members
        if header is None or not events:
            raise RequestError("nothing has happened there that is still known")
        first, last = events[0].seconds, events[-1].seconds
        title = f"{last - first:.1f} s of the running cluster"
        stretch = [event for event in events if event.kind != "trace"]
        # The excerpt starts with the header, no matter when the server wrote it.
        beginning = [
            replace(event, seconds=first) for event in (header, *_standing(before, members))
        ]
        merged = list(with_choices([*beginning, *stretch]))
        return run_of_trace(merged, title=title, source="live")

    def _known(self, server: str) -> str:
        if server not in self.uids:
            known = ", ".join(self.uids)
            raise RequestError(f"there is no server {server[:60]!r}; there are {known}")
        return server

    def _control(self, action: str, server: str) -> str:
        state = self._processes.state(server)
        states, done, traced = ACTIONS[action]
        if state not in states:
            raise RequestError(f"{server} is {state}: there is nothing to {action}")
        if action == "pause" and IS_WINDOWS:
            raise RequestError(f"Windows cannot pause {server}: cut it off instead")
        if action == "resume":
            # A paused server reads nothing, so it gets the faults when it resumes.
            self._tell(server)
        self._processes.strike(action, server)
        if traced is not None:
            with self._lock:
                self._stream.note(traced, server, {})
        if action == "restart":
            # A new process does not know the current network faults.
            self._tell(server)
        return f"{server} was {done}."

    def _set_network_faults(self, faults: NetworkFaults) -> str:
        if faults.blocked != self.faults.blocked:
            with self._lock:
                blocked = [list(pair) for pair in sorted(faults.blocked)]
                self._stream.note("wires", "", {"blocked": blocked})
        self.faults = faults
        for uid in self.uids:
            # Writing to a paused server could fill its pipe and block us.
            if self._processes.state(uid) == "up":
                self._tell(uid)
        return "The network is whole." if faults == NetworkFaults() else "The network is faulty."

    def _tell(self, uid: str) -> None:
        self._processes.tell(uid, json.dumps(self.faults.plain()))


def _standing(before: Sequence[TraceEvent], members: TraceEvent | None) -> list[TraceEvent]:
    """Return the events *before* an excerpt that are still in effect at its start."""
    lives = {event.server: event for event in before if event.kind in HALTS + GOES_ON}
    newest = {event.kind: event for event in before}
    members, wires = newest.get("members", members), newest.get("wires")
    return [
        *([members] if members else []),
        *(event for event in lives.values() if event.kind in HALTS),
        *([wires] if wires and wires.fields["blocked"] else []),
    ]
