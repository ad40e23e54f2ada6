"""Runs the teaching example's servers on a simulated network, and checks each of their steps."""

from collections import defaultdict
from collections.abc import Callable
from heapq import heappop, heappush
from random import Random
from typing import Any

from composable_paxos import Accept, Message, PeerID, Prepare, Promise
from multipaxos.instruments.example.refinement import ExampleRefinementChecker, SentMessage, require
from multipaxos.instruments.example.request_tracker import RequestTracker
from multipaxos.instruments.example.run_diagram import Row
from multipaxos.instruments.example.translation import translate_message

DELAY_SECONDS = 0.001
EVENTS_MAX = 100_000


class ExampleCluster:
    """
    Servers of *server_class*, not yet started. A violated invariant raises an exception.

    *example* holds the names that the example's modules define. Each letter of *uids* names a
    server. *trusted_seconds* is how long a master considers its lease valid, or None to measure
    that.
    """

    def __init__(
        self, example: Any, server_class: Any, uids: str, seed: int, trusted_seconds: float | None
    ) -> None:
        self.example = example
        self.server_class = server_class
        self.now = 0.0
        self.event_count = 0
        self.checker = ExampleRefinementChecker(uids, lambda: self.now, trusted_seconds)
        self.requests = RequestTracker(self.checker)
        self.hosts = {uid: SimulatedHost(self, uid, Random(f"{seed}/{uid}")) for uid in uids}
        self.should_drop: Callable[[SentMessage], bool] = lambda _: False
        self.delay: Callable[[SentMessage], float] = lambda _: DELAY_SECONDS
        self.sent: list[SentMessage] = []
        self.sent_by_route_and_type: dict[tuple[PeerID, PeerID, type], list[SentMessage]] = (
            defaultdict(list)
        )
        self.history: list[Row] = []
        self._in_flight: list[tuple[float, int, SentMessage]] = []

    def start(self, uids: str = "") -> "ExampleCluster":
        """Start *uids*, or all, unless they are running."""
        for uid in uids or self.hosts:
            if self.hosts[uid].server is None:
                self.hosts[uid].start()
        return self

    def crash(self, uids: str = "") -> None:
        """Crash the servers *uids*, or all servers. Only their disks survive."""
        for uid in uids or self.hosts:
            self.hosts[uid].server = None
            self.hosts[uid].timers = {}
            self.requests.unanswered[uid].clear()
        if not uids:
            self.checker.note_all_stopped()

    def add_history_row(self, uid: PeerID, description: str, receiver: PeerID = "") -> None:
        """Add a row to the history."""
        self.history.append(Row(uid, description, receiver, self.now))

    def propose(self, uid: PeerID, value: str) -> None:
        """Hand a client's *value* to *uid*."""
        host = self.hosts[uid]
        self.add_history_row(uid, f"gets {value!r} from a client")
        before = set(map(str, host.server.waiting))
        host.handle_event(host.server.receive, "client", 0, self.example.Propose(value))
        for queued in set(map(str, host.server.waiting)) - before:
            tracked_value = value if value in queued else queued
            self.requests.note_queued(uid, tracked_value)

    def send(self, sent: SentMessage) -> None:
        """Check a message, and schedule its delivery."""
        # This row is removed below, unless a check raises first.
        self.add_history_row(sent.sender, f"sends {sent.description}")
        self.checker.note_sent(sent, self.hosts[sent.sender].disk)
        if not isinstance(sent.translated, Message):  # It is not a message of basic Paxos.
            self.requests.forwarded.add(str(getattr(sent.message, "value", "")))
        same_kind = self.sent_by_route_and_type[sent.sender, sent.receiver, type(sent.message)]
        if sent.receiver in self.hosts and not same_kind:  # Try the example's wire encoding.
            datagram = self.example.encode(sent.instance, sent.message)
            self.example.decode(datagram, self.example.MasterServer)
        row = self.history.pop()
        if isinstance(sent.translated, Prepare | Accept):
            self.history.append(row._replace(request=sent.description))
        self.sent.append(sent)
        same_kind.append(sent)
        if not self.should_drop(sent):
            heappush(self._in_flight, (self.now + self.delay(sent), len(self.sent), sent))

    def deliver(self, sent: SentMessage) -> None:
        """Deliver *sent* now, if its receiver is running."""
        host = self.hosts.get(sent.receiver)
        if host is None or host.server is None:
            return
        method = self.example.method_name(type(sent.message).__name__)
        if hasattr(self.example.MasterServer, method) and not hasattr(host.server, method):
            # It is left over from a run with master election. A real server ignores it too.
            return
        self.add_history_row(sent.sender, sent.description, sent.receiver)
        if isinstance(sent.translated, Promise):
            receiver = self.checker.server(sent.receiver)
            self.checker.on_promise_received(receiver, sent.instance, sent.translated)
        host.handle_event(host.server.receive, sent.sender, sent.instance, sent.message)

    def timers(self) -> list[tuple[float, PeerID, str]]:
        """Return when each timer is due, with its server and its name; the earliest is first."""
        hosts = self.hosts.values()
        return sorted(
            (due, host.uid, name) for host in hosts for name, (due, _) in host.timers.items()
        )

    def fire(self, uid: PeerID, name: str) -> None:
        """Fire the timer *name* of *uid*, after advancing the time until it is due."""
        due, action = self.hosts[uid].timers.pop(name)
        self.now = max(self.now, due)
        self.add_history_row(uid, f"wakes up for its timer {name!r}")
        self.hosts[uid].handle_event(action)

    def run(self, seconds: float) -> None:
        """Let *seconds* pass, in which messages and timers are on time."""
        end = self.now + seconds
        while self.now < end:
            due, uid, name = min([*self.timers(), (end, "", "")])
            if self._in_flight and self._in_flight[0][0] <= due:
                self.now, _, sent = heappop(self._in_flight)
                self.deliver(sent)
            elif uid:
                self.fire(uid, name)
            else:
                self.now = end

    def masters(self) -> list[PeerID]:
        """Return the servers that believe they are master."""
        return [uid for uid, host in self.hosts.items() if getattr(host.server, "is_master", False)]


class SimulatedHost:
    """One server's clock, disk and network, as the example's ``Host`` interface requires."""

    def __init__(self, cluster: ExampleCluster, uid: PeerID, random: Random) -> None:
        self.cluster = cluster
        self.uid = uid
        self.random = random
        self.clock_rate = 1.0
        self.disk = cluster.example.State()
        self.server: Any = None
        self.timers: dict[str, tuple[float, Callable[[], None]]] = {}

    def start(self) -> None:
        """Start the server from its disk."""
        self.server = self.cluster.server_class(self.uid, list(self.cluster.hosts), self, self.disk)
        self.cluster.requests.watch(self.server)
        self.handle_event(self.server.start)
        self.cluster.checker.note_started(self.server)

    def handle_event(self, event: Callable[..., None], *arguments: object) -> None:
        """Let the server handle one *event*."""
        self.cluster.event_count += 1
        require("progress", self.cluster.event_count < EVENTS_MAX, "the servers never come to rest")
        event(*arguments)
        require("save-first", self.server.state == self.disk, "self.state has an unsaved change")
        if getattr(self.server, "is_master", False):
            self.cluster.checker.note_master(self.uid, self.disk.instance, self._is_master_at)

    def _is_master_at(self, true_time: float) -> bool:
        now = self.cluster.now
        self.cluster.now = true_time
        is_master = bool(self.server.is_master)
        self.cluster.now = now
        return is_master

    def send(self, receiver: PeerID, instance: int, message: Any) -> None:
        """Hand *message* to the network."""
        prefix = f"link {instance}: " if instance > 1 else ""
        description = prefix + self.cluster.example.describe(message)
        translated = translate_message(message)
        self.cluster.send(
            SentMessage(self.uid, receiver, instance, message, translated, description)
        )

    def save(self, state: Any) -> None:
        """Check *state*, and write it to the simulated disk."""
        self.cluster.checker.note_saved(self.uid, self.disk, state)
        self.cluster.requests.note_decisions()
        self.disk = state

    def now(self) -> float:
        """Read this server's clock."""
        return self.cluster.now * self.clock_rate

    def set_timer(self, name: str, seconds: float, action: Callable[[], None]) -> None:
        """Schedule *action* after *seconds* on this server's clock."""
        due = self.cluster.now + seconds / self.clock_rate
        self.timers[name] = (due, action)

    def cancel_timer(self, name: str) -> None:
        """Cancel the timer *name*."""
        self.timers.pop(name, None)

    def log(self, text: str, *, is_routine: bool = False) -> None:
        """Record a line of console output. Routine lines are left out of the history."""
        self.cluster.requests.note_printed(self.uid, str(text))
        if not is_routine:
            self.cluster.add_history_row(self.uid, f"prints: {text}")
