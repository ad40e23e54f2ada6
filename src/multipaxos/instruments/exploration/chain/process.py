"""A server process in the model checker: copied before each event, and compared by content."""

from collections.abc import Hashable
from random import Random
from typing import Any, NamedTuple

from typing_extensions import override

from multipaxos.chain.effects import LocalRead, Outbox, Timer
from multipaxos.chain.links import DurableState
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.instruments.exploration.state_keys import (
    PORTABLE_KEYS,
    KeyBuilder,
    UnsupportedRandomnessError,
)

IGNORED_TIMERS = frozenset({Timer.SYNC, Timer.CATCH_UP, Timer.REJOIN})
"""
Timers that only serve to find out who is behind, which the model covers without them.

At its start, each server reports its position to all others in a Sync message, which the network
keeps for ever. A server at a later link can therefore answer with its state at any moment. Any
further Sync gets the same answer and has no other effect. Nor does a repeated request to become a
member add anything.
"""

RANDOM_ID_BITS = 64


class DeterministicRandom(Random):
    """
    A deterministic stand-in for the random generator of a server.

    Delays do not matter, because a timer may fire at any moment. A random id is built from the
    server, its restart count, the link and a counter. Such an id is as unique as 64 random bits,
    and independent of what happened on other servers.

    One instance serves all processes of a server. Set *restarts*, *id_counter* and *owner* before
    each event.
    """

    def __init__(self, server: int) -> None:
        super().__init__(0)
        self.server = server
        self.restarts = 0
        self.id_counter = (0, 0)
        """The link in which the last id was generated, and the number of ids in that link."""
        self.owner: BaseReplicatedValue | None = None

    @override
    def uniform(self, a: float, b: float) -> float:
        """Return *a*: timers fire at any moment anyway."""
        return a

    @override
    def choice(self, seq: Any) -> Any:
        """Raise: each option would need exploring. Only the ignored SYNC timer calls this."""
        raise UnsupportedRandomnessError

    @override
    def random(self) -> float:
        """Raise, because the result would be the same each time."""
        raise UnsupportedRandomnessError

    @override
    def getrandbits(self, k: int, /) -> int:
        """Generate an id of *k* = 64 bits: 16 each for server, restarts, link and count."""
        if k != RANDOM_ID_BITS:
            raise UnsupportedRandomnessError
        assert self.owner is not None, "the random source belongs to a process"
        last_link, count = self.id_counter
        link = self.owner.instance
        count = count + 1 if link == last_link else 1
        self.id_counter = (link, count)
        return (self.server + 1) << 48 | self.restarts << 32 | link << 16 | count


class ProcessState(NamedTuple):
    """
    One server between two events.

    Run events only on a clone of *replica*. *disk* is the last saved state, *timers* the running
    timers, and *pending_reads* the reads that have yet to check their lease. *disk_losses* counts
    the restarts with an empty disk. *id_counter* is the state of :class:`DeterministicRandom`.
    """

    replica: BaseReplicatedValue
    disk: DurableState
    timers: frozenset[Timer] = frozenset()
    pending_reads: tuple[LocalRead, ...] = ()
    restarts: int = 0
    id_counter: tuple[int, int] = (0, 0)
    halted: bool = False
    disk_losses: int = 0

    @property
    def is_listening(self) -> bool:
        """Whether the process can handle messages and client requests."""
        return not (self.pending_reads or self.halted)

    def key(self, key_builder: KeyBuilder = PORTABLE_KEYS) -> Hashable:
        """Return a hashable key that is equal for processes with equal content."""
        return (
            key_builder.key(self.replica),
            key_builder.key(self.disk),
            self.timers,
            key_builder.key(self.pending_reads),
            self.restarts,
            self.id_counter,
            self.halted,
            self.disk_losses,
        )

    def after_outbox(self, outbox: Outbox) -> "ProcessState":
        """Return the process after the effects in *outbox* have been performed."""
        timers = set(self.timers)
        for timer, seconds in outbox.timers.items():
            timers.discard(timer)
            if seconds is not None and timer not in IGNORED_TIMERS:
                timers.add(timer)
        disk = self.disk if outbox.save is None else outbox.save.state
        return self._replace(
            disk=disk,
            timers=frozenset(timers),
            pending_reads=outbox.reads + self.pending_reads,
            halted=self.halted or outbox.halt is not None,
        )
