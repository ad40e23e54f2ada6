"""Numbers a server's states in the model of single-decree Paxos, and caches what events do."""

import pickle
import zlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cache, cached_property
from typing import TypeAlias

from multipaxos.instruments.exploration.roles.bounds import VALUES, BoundsError, RoleBounds
from multipaxos.instruments.exploration.roles.checker import ServerView
from multipaxos.instruments.exploration.roles.network import RoleNetwork, single_bits
from multipaxos.instruments.exploration.roles.server import (
    Deliver,
    Event,
    Propose,
    Restart,
    Retransmit,
    RoleServer,
    RoleState,
    Timeout,
)

LOCAL_STATE_BITS = 20
LOCAL_STATE_MASK = (1 << LOCAL_STATE_BITS) - 1

Effect: TypeAlias = tuple[Event, int, int]
"""An event, the bits of the global state that it flips, and the bits of what it sends."""


class LocalStateEntry:
    """
    One local state of one server, with its cached effects.

    *tried_messages* is the bit set of the messages tried on it, *effective_messages* the subset
    that does something, and *effects* what each effective message does. *round_effects* come from
    beginning or repeating a round, and *restart_effect* from a crash; both are None until computed.
    """

    def __init__(self, number: int, local_state: RoleState, values: Sequence[str]) -> None:
        self.number = number
        self.state = local_state
        self.tried_messages = 0
        self.effective_messages = 0
        self.effects: dict[int, Effect] = {}
        self.round_effects: list[Effect] | None = None
        self.restart_effect: Effect | None = None
        decision = local_state.instance.resolution
        decided = None if decision is None else (decision.proposal_id, decision.value)
        self.view: ServerView = (local_state.saved.promised_id, decided)
        """What the invariant checker needs to know of this state."""
        self.values = frozenset(values).intersection(_flatten(local_state.key))
        """The proposal values that occur anywhere in the state."""

    @cached_property
    def fingerprint(self) -> int:
        """A hash that is the same in every process. Only parallel searches need it."""
        votes = self.state.rounds, self.state.saved, self.state.instance.proposal_id
        return zlib.crc32(repr(votes).encode())

    @cached_property
    def pickled(self) -> bytes:
        """The local state, for another process."""
        return pickle.dumps(self.state, protocol=5)


@dataclass(eq=False)
class LocalStateTable:
    """The known local states of *server*. A global state holds a state's number at bit *shift*."""

    server: RoleServer
    network: RoleNetwork
    bounds: RoleBounds
    shift: int

    def __post_init__(self) -> None:
        self.position = self.network.uids.index(self.server.uid)
        self.values = tuple(VALUES[: self.bounds.values])
        self.entries: list[LocalStateEntry] = []
        """The local states, by number."""
        self.violating_states: set[int] = set()
        """The numbers of the local states that violate an invariant."""
        self._numbers: dict[RoleState, int] = {}
        self.number_of_pickled = cache(self._unpickle)

    def number_of(self, local_state: RoleState) -> int:
        """Return the number of *local_state*, assigning one if it is new."""
        number = self._numbers.get(local_state)
        if number is None:
            number = self._numbers[local_state] = len(self.entries)
            if number > LOCAL_STATE_MASK:
                raise BoundsError(f"a single server has more than {LOCAL_STATE_MASK} states")
            self.entries.append(LocalStateEntry(number, local_state, self.values))
            if local_state.broken is not None:
                self.violating_states.add(number)
        return number

    def _unpickle(self, pickled: bytes) -> int:
        """Return the number of a local state that another process pickled."""
        return self.number_of(pickle.loads(pickled))  # noqa: S301 - written by our own processes

    def entry_in(self, state: int) -> LocalStateEntry:
        """Return the server's entry in the global *state*."""
        return self.entries[state >> self.shift & LOCAL_STATE_MASK]

    def try_messages(self, entry: LocalStateEntry, untried: int) -> None:
        """Compute and cache the effect on *entry* of each message in the bit set *untried*."""
        entry.tried_messages |= untried
        for bit in single_bits(untried):
            effect = self._effect(entry, Deliver(self.server.uid, self.network.messages[bit]))
            if effect is not None:
                entry.effects[bit] = effect
                entry.effective_messages |= bit

    def try_spontaneous_events(self, entry: LocalStateEntry) -> list[Effect]:
        """Compute and cache the effects on *entry* of the events that need no message."""
        uid = self.server.uid
        events: list[Event] = []
        if self.position < self.bounds.proposers:
            events += [Propose(uid, value) for value in self.values]
            events += [Timeout(uid), Retransmit(uid)]
        effects = [self._effect(entry, event) for event in events]
        entry.round_effects = [effect for effect in effects if effect is not None]
        if self.bounds.crashes:
            entry.restart_effect = self._effect(entry, Restart(uid))
        return entry.round_effects

    def _effect(self, entry: LocalStateEntry, event: Event) -> Effect | None:
        step = self.server.run_event(entry.state, event)
        if step is None:
            return None
        flipped = entry.number ^ self.number_of(step.after)
        return event, flipped << self.shift, self.network.to_bit_set(step.sent)


def _flatten(content: object) -> Iterator[object]:
    if isinstance(content, tuple | frozenset):
        for part in content:
            yield from _flatten(part)
    else:
        yield content
