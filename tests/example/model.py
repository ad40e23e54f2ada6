"""
The example's servers as a model for the explorer: every order of events, within small bounds.

A message that was sent can be delivered at any time, again, or never. A timer that is set can fire
at any time, so nothing that is shown here depends on clocks.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from copy import deepcopy
from dataclasses import dataclass, field
from functools import cache
from random import Random
from typing import Any, NamedTuple

from typing_extensions import override

from composable_paxos import Accept, Accepted, Nack, PaxosInstance, PeerID, Promise
from multipaxos.instruments.exploration.model import Model
from multipaxos.instruments.invariants.names import (
    AGREEMENT,
    ONE_VALUE_PER_NUMBER,
    RESOLVED_MEANS_CHOSEN,
)
from multipaxos.instruments.invariants.violation import InvariantViolation

UIDS = ("A", "B", "C")


@dataclass(frozen=True, kw_only=True)
class Bounds:
    """
    What may happen in a run.

    *values* go to a server in order, each at any time. *timers* names those that may fire at each
    server. Proposals stay within the first *links* instances, and within *numbers*. Each server in
    *crashes* may restart once. With a *master*, link 0 names it.
    """

    values: Mapping[PeerID, str]
    timers: Mapping[PeerID, str] = field(default_factory=dict)
    links: int = 1
    numbers: int = 2
    crashes: str = ""
    master: PeerID | None = None


EXPLORATIONS = {
    "duel": Bounds(values={"A": "x", "B": "y"}),
    "proposer restarts": Bounds(values={"A": "xy"}, crashes="A", numbers=3),
    "acceptor restarts": Bounds(values={"A": "x", "B": "y"}, crashes="C"),
    "takeover": Bounds(values={"A": "x"}, timers={"B": "drive"}, numbers=3),
    "two links": Bounds(values={"A": "xy"}, links=2),
    "master restarts": Bounds(values={"A": "xy"}, master="A", crashes="A"),
    "master and rival": Bounds(values={"B": "x"}, master="B", timers={"A": "bid"}),
    "master's chain": Bounds(values={"A": "xyz"}, master="A", links=3, numbers=1),
}


class Sent(NamedTuple):
    """A message in the network."""

    sender: PeerID
    receiver: PeerID
    instance: int
    message: Any


Action = str | Sent


class World(NamedTuple):
    """The number of each server's local state, and one bit for each message that was sent."""

    servers: tuple[int, ...]
    network: int


class RecordingHost:
    """A Host that records what its *server* does, and what the bounds still allow it."""

    random = Random(0)

    def __init__(self, disk: Any, values: str, *, may_crash: bool) -> None:
        self.server: Any = None
        self.disk = disk
        self.values = values
        self.may_crash = may_crash
        self.timers: dict[str, Callable[[], None]] = {}
        self.sent: list[Sent] = []

    def send(self, receiver: PeerID, instance: int, message: object) -> None:
        """Record *message*. Syncs are lost: a proposer that is behind gets a CatchUp anyway."""
        kind = type(message).__name__
        sender = "" if kind == "CatchUp" else self.server.uid  # Who sent it makes no difference.
        if kind != "Sync":
            self.sent.append(Sent(sender, receiver, instance, message))

    def save(self, state: Any) -> None:
        """Keep *state*."""
        self.disk = state

    def now(self) -> float:
        """Stand still, so that a master never stops trusting its lease."""
        return 0

    def set_timer(self, name: str, _seconds: float, action: Callable[[], None]) -> None:
        """Note that *action* may happen."""
        self.timers[name] = action

    def cancel_timer(self, name: str) -> None:
        """Note that the timer *name* cannot fire."""
        self.timers.pop(name, None)

    def log(self, text: str, *, is_routine: bool = False) -> None:
        """Show nothing."""


def frozen(thing: Any) -> Hashable:
    """Return a hashable form of all in *thing* that can affect what happens next."""
    if isinstance(thing, dict):
        ignored: tuple[str, ...] = ("host", "backoff_window")
        if thing.get("asked_to_accept"):
            ignored += ("promised_by",)
        return frozenset((key, frozen(each)) for key, each in thing.items() if key not in ignored)
    if isinstance(thing, set):
        return frozenset(thing)
    if isinstance(thing, list | deque):
        return tuple(thing)
    if isinstance(thing, RecordingHost | PaxosInstance) or hasattr(thing, "paxos"):
        return frozen(vars(thing))
    return thing.__name__ if callable(thing) else thing  # type: ignore[no-any-return]


class ExampleModel(Model[World, Action]):
    """Numbers local states and messages as it meets them, and computes each local step once."""

    def __init__(self, example: Any, bounds: Bounds) -> None:
        self.example = example
        self.bounds = bounds
        self.hosts: list[RecordingHost] = []
        self.messages: list[Sent] = []
        self.numbers: dict[Hashable, int] = {}
        self.inboxes: dict[PeerID, int] = defaultdict(int)
        self.votes = 0
        self._step = cache(self._compute_step)
        self._moves = cache(self._compute_moves)
        self._dead = cache(self._compute_dead)
        self._chosen = cache(self._compute_chosen)
        self.sometimes = {"all learn the last link": self._have_all_learned}

    @override
    def initial(self) -> Iterable[World]:
        disk = self.example.State(last_link=self.example.Link(master=self.bounds.master))
        servers = []
        for uid in UIDS:
            values = self.bounds.values.get(uid, "")
            host = RecordingHost(disk, values, may_crash=uid in self.bounds.crashes)
            self._start(uid, host)
            servers.append(self._number_of(host))
        return [World(tuple(servers), 0)]

    @override
    def successors(self, state: World) -> Iterator[tuple[Action, World]]:
        servers, network = state
        for place, uid in enumerate(UIDS):
            moves = self._moves(servers[place], network & self.inboxes[uid])
            left, right, known = servers[:place], servers[place + 1 :], len(self.messages)
            dead_elsewhere = sum([self._dead(each, known) for each in left + right])
            for action, local, sent in moves:
                dead = dead_elsewhere | self._dead(local, known)
                yield action, World((*left, local, *right), (network | sent) & ~dead)

    @override
    def violation(self, state: World) -> InvariantViolation | None:
        chosen = self._chosen(state.network & self.votes)
        if isinstance(chosen, InvariantViolation):
            return chosen
        for local in state.servers:
            disk = self.hosts[local].disk
            if disk.instance > 1 and chosen.get(disk.instance - 1) != disk.last_link:
                return InvariantViolation(RESOLVED_MEANS_CHOSEN, disk.instance - 1, str(disk))
        return None

    def _have_all_learned(self, state: World) -> bool:
        return all(self.hosts[local].disk.instance > self.bounds.links for local in state.servers)

    def _compute_dead(self, local: int, known: int) -> int:
        """Return the bits of the *known* messages that can never again affect this server."""
        server = self.hosts[local].server
        position, paxos = server.state.instance, server.paxos
        dead = 0
        for bit, (_, receiver, instance, message) in enumerate(self.messages[:known]):
            if isinstance(message, Promise) and instance == position:
                is_dead = message.proposal_id != paxos.proposal_id or paxos.asked_to_accept
            elif isinstance(message, Promise | Nack):
                is_dead = instance < position
            else:
                is_dead = isinstance(message, self.example.CatchUp) and instance <= position
            dead |= (is_dead and receiver == server.uid) << bit
        return dead

    def _compute_chosen(self, votes: int) -> dict[int, Any] | InvariantViolation:
        proposals: dict[Hashable, Any] = {}
        acceptors = defaultdict(set)
        chosen: dict[int, Any] = {}
        for sender, _, instance, message in (self.messages[bit] for bit in bits(votes)):
            key, link = (instance, message.proposal_id), message.value
            if proposals.setdefault(key, link) != link:
                return InvariantViolation(ONE_VALUE_PER_NUMBER, instance, str(message))
            if isinstance(message, Accepted):
                acceptors[key].add(sender)
                if len(acceptors[key]) >= 2 and chosen.setdefault(instance, link) != link:
                    return InvariantViolation(AGREEMENT, instance, f"{chosen[instance]}, {link}")
        return chosen

    def _compute_moves(self, local: int, inbox: int) -> list[tuple[Action, int, int]]:
        host = self.hosts[local]
        uid = host.server.uid
        events = [name for name in host.timers if name in self.bounds.timers.get(uid, "")]
        events += ["propose"] * bool(host.values) + ["crash"] * host.may_crash
        moves: dict[tuple[int, int] | None, Action] = {
            self._step(local, event): f"{uid}: {event}" for event in events
        }
        for bit in bits(inbox):
            for step in self._deliveries(local, bit, inbox):
                moves.setdefault(step, self.messages[bit])
        return [(action, *step) for step, action in moves.items() if step is not None]

    def _deliveries(self, local: int, bit: int, inbox: int) -> Iterator[tuple[int, int] | None]:
        """
        Deliver a message; if it is only counted, deliver others of its kind until they add up.

        No run is lost: a count affects nothing until it is a majority, so it can be made then.
        """
        step, kind = self._step(local, bit), type(self.messages[bit].message)
        if step is None or step == (local, 0):
            return
        counted, sent = step
        if kind in (Promise, Accepted) and not sent and self._disk(counted) == self._disk(local):
            for other in bits(inbox & ~(1 << bit)):
                if isinstance(self.messages[other].message, kind):
                    yield from self._deliveries(counted, other, inbox & ~(1 << bit))
        else:
            yield step

    def _disk(self, local: int) -> Any:
        return self.hosts[local].disk

    def _compute_step(self, local: int, event: str | int) -> tuple[int, int] | None:
        """Return the next local state and the bits of what is sent; None beyond the bounds."""
        disk = self._disk(local)
        host = deepcopy(self.hosts[local], {id(disk): disk})  # A saved state is immutable.
        if isinstance(event, int):
            sender, _, instance, message = self.messages[event]
            host.server.receive(sender, instance, message)
        elif event == "propose":
            value, host.values = host.values[0], host.values[1:]
            host.server.receive("client", 0, self.example.Propose(value))
        elif event == "crash":
            host.may_crash = False
            self._start(host.server.uid, host)
        else:
            host.timers.pop(event)()
        sent, host.sent = host.sent, []
        proposals = [each for each in sent if hasattr(each.message, "proposal_id")]
        if any(each.message.proposal_id.number > self.bounds.numbers for each in proposals):
            return None
        lost = [each for each in proposals if each.instance > self.bounds.links]
        if lost and event in self.hosts[local].timers:
            return None
        network = sum({1 << self._bit_of(each) for each in sent if each not in lost})
        return self._number_of(host), network

    def _start(self, uid: PeerID, host: RecordingHost) -> None:
        server_class = self.example.MasterServer if self.bounds.master else self.example.Server
        host.timers = {}
        host.server = server_class(uid, list(UIDS), host, host.disk)
        host.server.start()
        if uid == self.bounds.master:
            host.server.trusted_until = 1  # Whatever its clock does, agreement must hold.

    def _number_of(self, host: RecordingHost) -> int:
        number = self.numbers.setdefault(frozen(host), len(self.hosts))
        if number == len(self.hosts):
            self.hosts.append(host)
        return number

    def _bit_of(self, sent: Sent) -> int:
        bit = self.numbers.setdefault(sent, len(self.messages))
        if bit == len(self.messages):
            self.messages.append(sent)
            self.inboxes[sent.receiver] |= 1 << bit
            self.votes |= isinstance(sent.message, Accept | Accepted) << bit
        return bit


@cache
def bits(number: int) -> list[int]:
    """Return the positions of the bits that are set in *number*."""
    return [bit for bit in range(number.bit_length()) if number >> bit & 1]
