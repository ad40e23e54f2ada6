"""
The example's servers as input for the model checker, which tries every order of events.

A message that was sent can be delivered at any time, again, or never. A timer that is set can fire
at any time, so no result depends on clocks.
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

    Each character of a server's *values* is proposed there, in order and at any time. *timers*
    names the timers that may fire at each server. Proposals stay within the first *links_max*
    instances, and within *proposal_number_max*. Each server in *crashes* may restart once. *master*
    is the initial master, if any.
    """

    values: Mapping[PeerID, str]
    timers: Mapping[PeerID, str] = field(default_factory=dict)
    links_max: int = 1
    proposal_number_max: int = 2
    crashes: str = ""
    master: PeerID | None = None


EXPLORATIONS = {
    "duel": Bounds(values={"A": "x", "B": "y"}),
    "proposer restarts": Bounds(values={"A": "xy"}, crashes="A", proposal_number_max=3),
    "acceptor restarts": Bounds(values={"A": "x", "B": "y"}, crashes="C"),
    "takeover": Bounds(values={"A": "x"}, timers={"B": "drive"}, proposal_number_max=3),
    "two links": Bounds(values={"A": "xy"}, links_max=2),
    "master restarts": Bounds(values={"A": "xy"}, master="A", crashes="A"),
    "master and rival": Bounds(values={"B": "x"}, master="B", timers={"A": "bid"}),
    "master's chain": Bounds(values={"A": "xyz"}, master="A", links_max=3, proposal_number_max=1),
}


class SentMessage(NamedTuple):
    """A message in the network."""

    sender: PeerID
    receiver: PeerID
    instance: int
    message: Any


Action = str | SentMessage


class GlobalState(NamedTuple):
    """The number of each server's local state, and one bit for each message that was sent."""

    servers: tuple[int, ...]
    network: int


class RecordingHost:
    """A fake network, disk and clock for one *server*, with its remaining proposals and crash."""

    random = Random(0)

    def __init__(self, disk: Any, values: str, *, may_crash: bool) -> None:
        self.server: Any = None
        self.disk = disk
        self.values = values
        self.may_crash = may_crash
        self.timers: dict[str, Callable[[], None]] = {}
        self.sent: list[SentMessage] = []

    def send(self, receiver: PeerID, instance: int, message: object) -> None:
        """Record *message*. Syncs are lost: a proposer that is behind gets a CatchUp anyway."""
        kind = type(message).__name__
        sender = "" if kind == "CatchUp" else self.server.uid  # Who sent it makes no difference.
        if kind != "Sync":
            self.sent.append(SentMessage(sender, receiver, instance, message))

    def save(self, state: Any) -> None:
        self.disk = state

    def now(self) -> float:
        """Return a constant time, so that a master never stops trusting its lease."""
        return 0

    def set_timer(self, name: str, _seconds: float, action: Callable[[], None]) -> None:
        self.timers[name] = action

    def cancel_timer(self, name: str) -> None:
        self.timers.pop(name, None)

    def log(self, text: str, *, is_routine: bool = False) -> None:
        """Discard the line."""


def state_key(value: Any) -> Hashable:
    """Return a hashable form of everything in *value* that can affect what happens next."""
    if isinstance(value, dict):
        ignored: tuple[str, ...] = ("host", "backoff_window")
        if value.get("asked_to_accept"):
            ignored += ("promised_by",)
        return frozenset(
            (key, state_key(item)) for key, item in value.items() if key not in ignored
        )
    if isinstance(value, set):
        return frozenset(value)
    if isinstance(value, list | deque):
        return tuple(value)
    if isinstance(value, RecordingHost | PaxosInstance) or hasattr(value, "paxos"):
        return state_key(vars(value))
    return value.__name__ if callable(value) else value  # type: ignore[no-any-return]


class ExampleModel(Model[GlobalState, Action]):
    """Numbers local states and messages on discovery, and computes each local step once."""

    def __init__(self, example: Any, bounds: Bounds) -> None:
        self.example = example
        self.bounds = bounds
        self.hosts: list[RecordingHost] = []
        self.messages: list[SentMessage] = []
        self.ids: dict[Hashable, int] = {}
        self.inbox_masks: dict[PeerID, int] = defaultdict(int)
        self.vote_mask = 0
        self._step = cache(self._compute_step)
        self._transitions = cache(self._compute_transitions)
        self._obsolete = cache(self._compute_obsolete)
        self._chosen = cache(self._compute_chosen)
        self.sometimes = {"all learn the last link": self._have_all_learned}

    @override
    def initial(self) -> Iterable[GlobalState]:
        disk = self.example.State(last_link=self.example.Link(master=self.bounds.master))
        servers = []
        for uid in UIDS:
            values = self.bounds.values.get(uid, "")
            host = RecordingHost(disk, values, may_crash=uid in self.bounds.crashes)
            self._start(uid, host)
            servers.append(self._intern_state(host))
        return [GlobalState(tuple(servers), 0)]

    @override
    def successors(self, state: GlobalState) -> Iterator[tuple[Action, GlobalState]]:
        servers, network = state
        for index, uid in enumerate(UIDS):
            transitions = self._transitions(servers[index], network & self.inbox_masks[uid])
            left = servers[:index]
            right = servers[index + 1 :]
            message_count = len(self.messages)
            obsolete_elsewhere = sum(
                [self._obsolete(other_id, message_count) for other_id in left + right]
            )
            for action, state_id, sent in transitions:
                obsolete = obsolete_elsewhere | self._obsolete(state_id, message_count)
                yield action, GlobalState((*left, state_id, *right), (network | sent) & ~obsolete)

    @override
    def violation(self, state: GlobalState) -> InvariantViolation | None:
        chosen = self._chosen(state.network & self.vote_mask)
        if isinstance(chosen, InvariantViolation):
            return chosen
        for state_id in state.servers:
            disk = self.hosts[state_id].disk
            if disk.instance > 1 and chosen.get(disk.instance - 1) != disk.last_link:
                return InvariantViolation(RESOLVED_MEANS_CHOSEN, disk.instance - 1, str(disk))
        return None

    def _have_all_learned(self, state: GlobalState) -> bool:
        return all(
            self.hosts[state_id].disk.instance > self.bounds.links_max for state_id in state.servers
        )

    def _compute_obsolete(self, state_id: int, message_count: int) -> int:
        """Return the bits of the messages so far that can never again affect this server."""
        server = self.hosts[state_id].server
        position, paxos = server.state.instance, server.paxos
        obsolete = 0
        for bit, (_, receiver, instance, message) in enumerate(self.messages[:message_count]):
            if isinstance(message, Promise) and instance == position:
                is_obsolete = message.proposal_id != paxos.proposal_id or paxos.asked_to_accept
            elif isinstance(message, Promise | Nack):
                is_obsolete = instance < position
            else:
                is_obsolete = isinstance(message, self.example.CatchUp) and instance <= position
            obsolete |= (is_obsolete and receiver == server.uid) << bit
        return obsolete

    def _compute_chosen(self, votes: int) -> dict[int, Any] | InvariantViolation:
        proposals: dict[Hashable, Any] = {}
        acceptors = defaultdict(set)
        chosen: dict[int, Any] = {}
        for sender, _, instance, message in (self.messages[bit] for bit in set_bits(votes)):
            key, link = (instance, message.proposal_id), message.value
            if proposals.setdefault(key, link) != link:
                return InvariantViolation(ONE_VALUE_PER_NUMBER, instance, str(message))
            if isinstance(message, Accepted):
                acceptors[key].add(sender)
                if len(acceptors[key]) >= 2 and chosen.setdefault(instance, link) != link:
                    return InvariantViolation(AGREEMENT, instance, f"{chosen[instance]}, {link}")
        return chosen

    def _compute_transitions(self, state_id: int, inbox: int) -> list[tuple[Action, int, int]]:
        host = self.hosts[state_id]
        uid = host.server.uid
        events = [name for name in host.timers if name in self.bounds.timers.get(uid, "")]
        if host.values:
            events.append("propose")
        if host.may_crash:
            events.append("crash")
        transitions: dict[tuple[int, int] | None, Action] = {
            self._step(state_id, event): f"{uid}: {event}" for event in events
        }
        for bit in set_bits(inbox):
            for step in self._deliveries(state_id, bit, inbox):
                transitions.setdefault(step, self.messages[bit])
        return [(action, *step) for step, action in transitions.items() if step is not None]

    def _deliveries(self, state_id: int, bit: int, inbox: int) -> Iterator[tuple[int, int] | None]:
        """
        Deliver a message. If it is a vote without effect, deliver more until they form a quorum.

        This omits no behavior: votes have no effect before they form a quorum, so they may as well
        all arrive at that moment.
        """
        step = self._step(state_id, bit)
        kind = type(self.messages[bit].message)
        if step is None or step == (state_id, 0):
            return
        next_state_id, sent = step
        if (
            kind in (Promise, Accepted)
            and not sent
            and self._disk(next_state_id) == self._disk(state_id)
        ):
            for other in set_bits(inbox & ~(1 << bit)):
                if isinstance(self.messages[other].message, kind):
                    yield from self._deliveries(next_state_id, other, inbox & ~(1 << bit))
        else:
            yield step

    def _disk(self, state_id: int) -> Any:
        return self.hosts[state_id].disk

    def _compute_step(self, state_id: int, event: str | int) -> tuple[int, int] | None:
        """Return the next local state and the bits of what is sent; None beyond the bounds."""
        disk = self._disk(state_id)
        host = deepcopy(self.hosts[state_id], {id(disk): disk})  # A saved state is immutable.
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
        proposals = [packet for packet in sent if hasattr(packet.message, "proposal_id")]
        if any(
            packet.message.proposal_id.number > self.bounds.proposal_number_max
            for packet in proposals
        ):
            return None
        lost = [packet for packet in proposals if packet.instance > self.bounds.links_max]
        if lost and event in self.hosts[state_id].timers:
            return None
        network = sum({1 << self._intern_message(packet) for packet in sent if packet not in lost})
        return self._intern_state(host), network

    def _start(self, uid: PeerID, host: RecordingHost) -> None:
        server_class = self.example.MasterServer if self.bounds.master else self.example.Server
        host.timers = {}
        host.server = server_class(uid, list(UIDS), host, host.disk)
        host.server.start()
        if uid == self.bounds.master:
            host.server.trusted_until = 1  # The lease never expires; agreement must still hold.

    def _intern_state(self, host: RecordingHost) -> int:
        number = self.ids.setdefault(state_key(host), len(self.hosts))
        if number == len(self.hosts):
            self.hosts.append(host)
        return number

    def _intern_message(self, sent: SentMessage) -> int:
        bit = self.ids.setdefault(sent, len(self.messages))
        if bit == len(self.messages):
            self.messages.append(sent)
            self.inbox_masks[sent.receiver] |= 1 << bit
            self.vote_mask |= isinstance(sent.message, Accept | Accepted) << bit
        return bit


@cache
def set_bits(number: int) -> list[int]:
    """Return the positions of the bits that are set in *number*."""
    return [bit for bit in range(number.bit_length()) if number >> bit & 1]
