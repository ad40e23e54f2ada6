"""
The model checker's model of single-decree Paxos, with its roles: proposer, acceptor and learner.

The servers are real :class:`composable_paxos.PaxosInstance` objects, possibly with an injected bug.
A client may ask a proposer for a value, a proposer may time out and begin another round, a message
may arrive, and a server may crash and restart from its disk.

**The network only grows.** Once sent, a message may reach each of its receivers at any time, in any
order and any number of times. That covers loss (never delivered), delay, reordering and
duplication. No message is forged or altered.

**Messages to oneself** are delivered at once, as in a real server. Paxos allows any delay,
including none.

**Saving** happens at the end of each event, before anything is sent. A crash during an event
therefore equals a crash before it. Being down equals receiving nothing for a while, so a crash and
its restart are one step.

**A refused round.** The proposer of :mod:`composable_paxos` begins a new round as soon as the
current one cannot succeed. A real server backs off first, which equals a refusal that arrives
later.

There are two reductions. Tests compare the verdicts with and without them.

**Separate learners** (*separate_learners*). Learning sends nothing, and neither proposer nor
acceptor reads the learner's state. What a learner can conclude thus depends only on the set of
acceptances sent. So the model delivers no acceptances to the servers. For each set that occurs, it
runs all delivery orders on one learner, once, and checks each conclusion against what is chosen.

**Value symmetry** (*value_symmetry*). Roles only compare values for equality, so renaming the
values of a run gives another run. Of the values that occur in no server and no message, a client
therefore proposes only the first.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import KW_ONLY, dataclass, field, fields
from functools import cache, partial, reduce
from operator import or_
from typing import Any

from typing_extensions import override

from composable_paxos import Accept, PaxosInstance, PeerID, Quorums
from multipaxos.instruments.exploration.model import Model
from multipaxos.instruments.exploration.roles.bounds import SERVER_NAMES, VALUES, RoleBounds
from multipaxos.instruments.exploration.roles.checker import LINK, Findings, RoleChecker, ServerView
from multipaxos.instruments.exploration.roles.learners import LearnerModel
from multipaxos.instruments.exploration.roles.network import RoleNetwork, single_bits
from multipaxos.instruments.exploration.roles.server import Event, Propose, RoleServer
from multipaxos.instruments.exploration.roles.states import (
    LOCAL_STATE_BITS,
    LOCAL_STATE_MASK,
    LocalStateTable,
)
from multipaxos.instruments.invariants.names import INVARIANT_NAMES
from multipaxos.instruments.invariants.violation import InvariantViolation

CRASH_BITS = 4
"""How many of a state's lowest bits count the crashes."""
CRASH_MASK = (1 << CRASH_BITS) - 1


@dataclass(eq=False)
class RolesModel(Model[int, Event]):
    """
    Servers that agree on one value, within *bounds*; the invariants *checked* must hold.

    A state is an int. From its lowest bits up, it holds the number of crashes so far, the number of
    each server's local state, and a bit for each message that was sent. Local states and messages
    are numbered on discovery. The hot loops inline ``table.entry_in(state)`` as a shift and a mask.
    """

    bounds: RoleBounds = field(default_factory=RoleBounds)
    _: KW_ONLY
    roles: type[PaxosInstance] = PaxosInstance
    quorums_of: Callable[[Sequence[PeerID]], Quorums] = Quorums.majority
    checked: Collection[str] = INVARIANT_NAMES
    separate_learners: bool = True
    value_symmetry: bool = True

    def __post_init__(self) -> None:
        self.uids = tuple(SERVER_NAMES[: self.bounds.servers])
        self.values = tuple(VALUES[: self.bounds.values])
        self.quorums = self.quorums_of(self.uids)
        self.checker = RoleChecker(self.uids, self.quorums, self.checked)
        message_shift = CRASH_BITS + LOCAL_STATE_BITS * len(self.uids)
        self.network = RoleNetwork(self.uids, first_bit=1 << message_shift)
        self._message_mask = ~(self.network.first_bit - 1)
        """The bits of a state that stand for messages."""
        self.state_tables = [self._new_state_table(position) for position in range(len(self.uids))]
        self.learners: LearnerModel | None = None
        if self.separate_learners:
            first_server = self.state_tables[0].server
            self.learners = LearnerModel(lambda: first_server.initial().instance, self.quorums)
        self._cached_check = cache(self._check)
        self.sometimes = dict(self._sometimes_properties())

    def new_server(self, uid: PeerID, *, separate_learners: bool) -> RoleServer:
        """Return the object that runs events on server *uid*."""
        return RoleServer(
            uid,
            quorums=self.quorums,
            roles=self.roles,
            rounds=self.bounds.rounds,
            separate_learners=separate_learners,
            checker=self.checker,
        )

    def _new_state_table(self, position: int) -> LocalStateTable:
        server = self.new_server(self.uids[position], separate_learners=self.separate_learners)
        return LocalStateTable(
            server, self.network, self.bounds, shift=CRASH_BITS + LOCAL_STATE_BITS * position
        )

    @override
    def __reduce__(self) -> tuple[object, ...]:
        # A copy in another process does its own numbering.
        arguments = {declared.name: getattr(self, declared.name) for declared in fields(self)}
        return partial(RolesModel, **arguments), ()

    @override
    def initial(self) -> Iterable[int]:
        state = 0
        for table in self.state_tables:
            state += table.number_of(table.server.initial()) << table.shift
        return [state]

    @override
    def successors(self, state: int) -> Iterable[tuple[Event, int]]:
        transitions: list[tuple[Event, int]] = []
        deliverable = self.network.deliverable
        for table in self.state_tables:
            entry = table.entries[state >> table.shift & LOCAL_STATE_MASK]
            untried = state & deliverable[table.position] & ~entry.tried_messages
            if untried:
                table.try_messages(entry, untried)
            effects = entry.effects
            bits = state & entry.effective_messages
            while bits:
                bit = bits & -bits  # The lowest set bit: single_bits(), inlined.
                bits ^= bit
                # Bit masks: what changes in the server's local state, and the messages it sends.
                event, flipped, sent = effects[bit]
                after = (state ^ flipped) | sent
                # An answer that was sent before changes nothing.
                if after != state:
                    transitions.append((event, after))
            round_effects = entry.round_effects
            if round_effects is None:
                round_effects = table.try_spontaneous_events(entry)
            for event, flipped, sent in round_effects:
                after = (state ^ flipped) | sent
                if after != state and self._is_allowed_by_symmetry(event, state):
                    transitions.append((event, after))
            if entry.restart_effect is not None and (state & CRASH_MASK) < self.bounds.crashes:
                event, flipped, _ = entry.restart_effect
                # The lowest bits count the crashes.
                transitions.append((event, (state ^ flipped) + 1))
        return transitions

    @override
    def violation(self, state: int) -> InvariantViolation | None:
        # LINK is the number under which this model reports its only Paxos instance.
        for table in self.state_tables:
            violating = table.violating_states
            if violating and (state >> table.shift & LOCAL_STATE_MASK) in violating:
                broken = table.entry_in(state).state.broken
                assert broken is not None
                name, explanation = broken
                return InvariantViolation(name, LINK, explanation)
        broken = self.verdict(state).broken
        if broken is None:
            return None
        name, explanation = broken
        return InvariantViolation(name, LINK, explanation)

    def verdict(self, state: int) -> Findings:
        """Return the verdict on the proposals and disks of *state*."""
        views = [
            table.entries[state >> table.shift & LOCAL_STATE_MASK].view
            for table in self.state_tables
        ]
        return self._cached_check(state & self.network.proposals, tuple(views))

    def _check(self, proposals: int, views: tuple[ServerView, ...]) -> Findings:
        messages: Any = [sent.message for sent in self.network.from_bit_set(proposals)]
        return self.checker.check(messages, views, self.learners)

    def has_new_accept(self, before: int, after: int) -> bool:
        """Return whether an Accept was sent between the states *before* and *after*."""
        new_messages = self.network.from_bit_set(after & ~before & self.network.proposals)
        return any(isinstance(sent.message, Accept) for sent in new_messages)

    # -- value symmetry ----------------------------------------------------------------------------

    def _is_allowed_by_symmetry(self, event: Event, state: int) -> bool:
        if not self.value_symmetry or not isinstance(event, Propose):
            return True
        earlier_values = self.values[: self.values.index(event.value)]
        if not earlier_values:
            return True
        used = self._values_used(state)
        return event.value in used or used.issuperset(earlier_values)

    def _values_used(self, state: int) -> set[str]:
        used: set[str] = set()
        for table in self.state_tables:
            used |= table.entry_in(state).values
        used.update(value for value, bits in self.network.messages_by_value.items() if state & bits)
        return used

    # -- several processes -------------------------------------------------------------------------

    @override
    def fingerprint(self, state: int) -> int:
        # The local states spread the work well enough without the messages.
        fingerprint = state & CRASH_MASK
        for table in self.state_tables:
            entry = table.entries[state >> table.shift & LOCAL_STATE_MASK]
            fingerprint ^= entry.fingerprint << table.position
        return fingerprint

    @override
    def portable(self, states: Sequence[int]) -> Any:
        # Send the states unchanged, with the meaning of their numbers and bits.
        bits = single_bits(reduce(or_, states) & self._message_mask)
        pickled_states = []
        for table in self.state_tables:
            numbers = {state >> table.shift & LOCAL_STATE_MASK for state in states}
            pickled_states.append({number: table.entries[number].pickled for number in numbers})
        return states, pickled_states, {bit: self.network.messages[bit] for bit in bits}

    @override
    def resident(self, portable: Any) -> list[int]:
        # Translate the result of portable() in another process into this process's numbering.
        states, pickled_states, messages = portable
        bits = {bit: self.network.message_bit(sent) for bit, sent in messages.items()}
        # Many states have the same messages.
        translate = cache(
            lambda foreign_bits: sum(map(bits.__getitem__, single_bits(foreign_bits)))
        )
        translated = []
        for state in states:
            new = (state & CRASH_MASK) | translate(state & self._message_mask)
            for table, pickled in zip(self.state_tables, pickled_states, strict=True):
                foreign_number = state >> table.shift & LOCAL_STATE_MASK
                new |= table.number_of_pickled(pickled[foreign_number]) << table.shift
            translated.append(new)
        return translated

    # -- properties that some state must have, or the search passes vacuously ----------------------

    def _sometimes_properties(self) -> Iterator[tuple[str, Callable[[int], bool]]]:
        network = self.network
        yield "a value is chosen", lambda state: bool(self.verdict(state).chosen)
        if self.bounds.proposers > 1:
            yield "a proposal is refused", lambda state: bool(state & network.nacks)
            yield (
                "a promise reports an acceptance",
                lambda state: bool(state & network.promises_with_value),
            )
        if self.bounds.crashes:
            yield "a server restarts", lambda state: bool(state & CRASH_MASK)
