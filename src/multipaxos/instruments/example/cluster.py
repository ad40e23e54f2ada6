"""The example's servers on the simulator's clock and network, with their invariants."""

from collections import defaultdict
from collections.abc import Callable
from random import Random
from typing import Any

from composable_paxos import Accept, Accepted, PeerID, Prepare, Promise, ProposalID
from multipaxos.chain.messages import Envelope
from multipaxos.instruments.simulation.clock import Gate, SimulatedClock, VirtualTime
from multipaxos.instruments.simulation.network import SimulatedNetwork
from multipaxos.instruments.simulation.network_model import NONE, NetworkModel

STEPS_MAX = 200_000


class Cluster:
    """Servers of *server_class*, not yet started. A broken invariant raises AssertionError."""

    def __init__(
        self,
        example: Any,
        server_class: Any,
        *,
        uids: str = "ABC",
        seed: int = 0,
        weather: NetworkModel = NONE,
    ) -> None:
        self.example = example
        self.server_class = server_class
        self.time = VirtualTime()
        self.time.steps_max = STEPS_MAX
        self.network = SimulatedNetwork(
            self.time, seed=str(seed), weather=weather, deliver=self._deliver, postal=self
        )
        self.hosts = {uid: SimulatedHost(self, uid, Random(f"{seed}/{uid}")) for uid in uids}
        self.loses: Callable[[Envelope], bool] = lambda _: False
        self.sent: list[Envelope] = []
        self.links: dict[int, Any] = {}
        self.proposals: dict[tuple[int, ProposalID], Any] = {}
        self.users: dict[tuple[int, ProposalID], Any] = {}
        self.acceptors: dict[tuple[int, ProposalID], set[PeerID]] = defaultdict(set)
        self.chosen: dict[int, Any] = {}

    def start(self, uids: str = "") -> "Cluster":
        """Start *uids*, or all, unless they are running."""
        for uid in uids or self.hosts:
            if self.hosts[uid].server is None:
                self.hosts[uid].start()
        return self

    def crash(self, uids: str = "") -> None:
        """Crash *uids*, or all."""
        for uid in uids or self.hosts:
            self.hosts[uid].crash()

    def propose(self, uid: PeerID, value: str) -> None:
        """Hand a client's *value* to *uid*."""
        host = self.hosts[uid]
        host.gate.run(lambda: host.server.receive("client", 0, self.example.Propose(value)))

    def run(self, seconds: float) -> None:
        """Let *seconds* pass."""
        self.time.run_until(self.time.now + seconds)

    def values(self) -> dict[PeerID, str]:
        """Return the value of each running server."""
        return {uid: h.disk.last_link.value for uid, h in self.hosts.items() if h.server}

    def masters(self) -> list[PeerID]:
        """Return the servers that believe they are master."""
        return [uid for uid, h in self.hosts.items() if getattr(h.server, "is_master", False)]

    def note_sent(self, envelope: Envelope, disk: Any) -> None:
        """Check a message against its sender's *disk*, and against all earlier ones."""
        self.sent.append(envelope)
        message, instance = envelope.message, envelope.instance
        if isinstance(message, Promise | Accepted):
            assert disk.instance == instance, "SavedBeforeSent: the instance is not saved"
            assert disk.acceptor.promised_id >= message.proposal_id, "SavedBeforeSent: no promise"
        if isinstance(message, Prepare | Accept):
            self._note_number(envelope.sender, instance, message.proposal_id, disk.last_link.master)
        if isinstance(message, Accept):
            first = self.proposals.setdefault((instance, message.proposal_id), message.value)
            assert first == message.value, f"OneValuePerNumber: {first} and {message.value}"
        if isinstance(message, Accepted):
            acceptors = self.acceptors[instance, message.proposal_id]
            acceptors.add(envelope.sender)
            if 2 * len(acceptors) > len(self.hosts):
                first = self.chosen.setdefault(instance, message.value)
                assert first == message.value, f"Agreement: {first} and {message.value} are chosen"

    def _note_number(self, uid: PeerID, link: int, number: ProposalID, master: Any) -> None:
        """Check the rules about numbers, whose breach does damage in very few runs."""
        if number.uid == uid:
            user = self.users.setdefault((link, number), self.hosts[uid].server)
            assert user is self.hosts[uid].server, (
                f"OneValuePerNumber: {uid} uses {number} again in link {link}, after a restart"
            )
            assert number.number > 1 or master in (None, uid), (
                f"NumberOne: {uid} uses {number} in link {link}, where the master is {master}"
            )

    def note_saved(self, old: Any, new: Any) -> None:
        """Check a change of a server's disk."""
        before, after = ((each.instance, each.acceptor.promised_id) for each in (old, new))
        assert before <= after, f"PromiseKept: (link, promise) went from {before} back to {after}"
        if new.instance > old.instance:
            number = new.instance - 1
            assert self.chosen.get(number) == new.last_link, (
                f"ResolvedMeansChosen: no majority has accepted {new.last_link} as link {number}"
            )
            self.links[number] = new.last_link

    def dropped(self, envelope: Envelope, reason: str) -> None:
        """Ignore the network's report."""

    def duplicated(self, envelope: Envelope) -> None:
        """Ignore the network's report."""

    def _deliver(self, envelope: Envelope) -> bool:
        host = self.hosts.get(envelope.receiver)
        if host is None or host.server is None:
            return False
        method = self.example.method_name(type(envelope.message).__name__)
        if hasattr(self.example.MasterServer, method) and not hasattr(host.server, method):
            return False  # It is left over from a run with --master; the messenger ignores it too.
        arguments = (envelope.sender, envelope.instance, envelope.message)
        host.gate.run(lambda: host.server.receive(*arguments))
        return True


class SimulatedHost:
    """The example's Host for one server. Its *disk* survives a crash; *lines* is its console."""

    def __init__(self, cluster: Cluster, uid: PeerID, random: Random) -> None:
        self.cluster = cluster
        self.uid = uid
        self.random = random
        self.gate = Gate(self._perform)
        self.clock = SimulatedClock(cluster.time, gate=self.gate)
        self.disk = cluster.example.State()
        self.server: Any = None
        self.lines: list[str] = []
        self.timers: dict[str, Callable[[], None]] = {}

    def start(self) -> None:
        """Start the server from its disk."""
        self.server = self.cluster.server_class(self.uid, list(self.cluster.hosts), self, self.disk)
        self.gate.run(self.server.start)

    def crash(self) -> None:
        """Lose all but the disk."""
        self.server = None
        self.clock.cancel_all()
        self.gate.forget()

    def _perform(self, event: Callable[[], None]) -> None:
        event()
        assert self.server.state == self.disk, "SavedBeforeSent: memory is ahead of the disk"
        # Only an event makes a server master, so this sees every overlap.
        assert len(self.cluster.masters()) <= 1, f"OneReader: {self.cluster.masters()} hold a lease"

    def send(self, receiver: PeerID, instance: int, message: Any) -> None:
        """Check *message*, and hand it to the network."""
        envelope = Envelope(
            cluster="",
            chain_id="",
            instance=instance,
            sender=self.uid,
            receiver=receiver,
            message=message,
        )
        self.cluster.note_sent(envelope, self.disk)
        if not self.cluster.loses(envelope):
            self.cluster.network.send(envelope)

    def save(self, state: Any) -> None:
        """Check *state*, and keep it."""
        self.cluster.note_saved(self.disk, state)
        self.disk = state

    def now(self) -> float:
        """Read this server's clock."""
        return self.clock.peek()

    def set_timer(self, name: str, seconds: float, action: Callable[[], None]) -> None:
        """Plan *action* on this server's clock."""
        self.cancel_timer(name)
        self.timers[name] = self.clock.call_later(seconds, action)

    def cancel_timer(self, name: str) -> None:
        """Cancel the timer *name*."""
        self.timers.pop(name, lambda: None)()

    def log(self, text: str, *, is_routine: bool = False) -> None:
        """Keep what the console would show."""
        if not is_routine:
            self.lines.append(text)
