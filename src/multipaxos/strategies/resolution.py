"""
A strategy that runs Paxos rounds until the current link is decided.

Rounds begin once this server has a value to propose, ``paxos.wish``.
"""

from typing import Any

from typing_extensions import override

from composable_paxos import LOWEST, Accept, Accepted, Nack, Prepare, Promise
from multipaxos.chain.effects import Timer
from multipaxos.chain.events import EventKind
from multipaxos.chain.links import Link, Nothing, Snapshot
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.strategy import Strategy

_PER_INSTANCE_TIMERS = (Timer.RETRANSMIT, Timer.BACKOFF, Timer.TAKEOVER)


class Resolving(BaseReplicatedValue):
    """Starts rounds, retransmits, backs off in a duel, and takes over from a silent proposer."""

    strategy = Strategy("resolution")

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self.is_proposing = False
        """True while this server runs rounds in this instance."""
        self.backoff_seconds = self.settings.backoff_seconds_min
        """
        The longest wait after a lost round.

        It doubles with each lost round of the instance. The random wait gives one of two duelling
        proposers the time to finish. (Paxos Made Simple, 2.4: progress needs a distinguished
        proposer, or luck)
        """

    @override
    def joined(self) -> None:
        """Start to work, now that this server has loaded or received its state."""
        super().joined()
        self._arm_takeover_timer()

    @override
    def propose_next(self) -> None:
        super().propose_next()
        if self.paxos.wish is not None and not self.is_proposing:
            self._begin_round()

    @override
    def vote(self, message: Prepare | Accept) -> Promise | Accepted | Nack | None:
        reply = super().vote(message)
        self._arm_takeover_timer()
        return reply

    @override
    def round_lost(self, prepare: Prepare) -> None:
        """Wait, then begin another round; *prepare* is never sent, so super() is not called."""
        self.cancel_timer(Timer.RETRANSMIT)
        self.set_timer(Timer.BACKOFF, self.rng.uniform(0, self.backoff_seconds))
        self.backoff_seconds = min(2 * self.backoff_seconds, self.settings.backoff_seconds_max)

    @override
    def advance_instance(self, instance: int, snapshot: Snapshot, *, learned: Link | None) -> None:
        # No timer outlives its instance: what it would repeat is decided.
        for timer in _PER_INSTANCE_TIMERS:
            self.cancel_timer(timer)
        self.is_proposing = False
        self.backoff_seconds = self.settings.backoff_seconds_min
        super().advance_instance(instance, snapshot, learned=learned)
        # A vote that was cast ahead of time, for a pipelined link, may have become an acceptance.
        self._arm_takeover_timer()

    def _begin_round(self) -> None:
        # This server may have lost the right to propose since the last round.
        self.is_proposing = self.may_propose()
        if self.is_proposing:
            self.cancel_timer(Timer.TAKEOVER)
            self.set_timer(Timer.RETRANSMIT, self.settings.retransmit_seconds)
            self.start_round()

    def timeout_backoff(self) -> None:
        """Begin the next round."""
        self._begin_round()

    def timeout_retransmit(self) -> None:
        """Repeat the request, or begin another round if a server refused this one."""
        if not self.may_propose():
            self.is_proposing = False
            return
        request = self.paxos.request_in_flight()
        if self.paxos.refused_by:
            # Servers that refused this number will never grant it, and the silent ones may be down.
            # A higher number can win the votes of those that answer.
            self._begin_round()
        elif request is not None:
            self.broadcast(request)
            self.set_timer(Timer.RETRANSMIT, self.settings.retransmit_seconds)

    def _arm_takeover_timer(self) -> None:
        # A value accepted here may be chosen while its proposer is dead, so the acceptor must
        # finish the instance. Without an acceptance there is nothing to finish.
        if not self.is_proposing and self.paxos.state.accepted_id > LOWEST:
            self.set_timer(Timer.TAKEOVER, self.settings.takeover_seconds)

    def timeout_takeover(self) -> None:
        """Take over the link from its silent proposer."""
        if not self.may_propose():
            self._arm_takeover_timer()
            return
        self.note(
            EventKind.TAKEOVER,
            "nothing heard of {accepted_id} for a while",
            accepted_id=self.paxos.state.accepted_id,
        )
        if self.paxos.wish is None:
            link = self.evaluated(self.next_link())  # This runs any Lua scripts in the link.
            self.paxos.propose_value(link or Nothing())  # Nothing is the no-op link.
        self._begin_round()
