"""
A base class of the replica that applies slow links in the background, so that it stays responsive.

States are immutable and the state machine is pure, so any thread can compute a link's effect (the
new state and the results), even before the link is chosen. Until that is done, the server learns
nothing: it stays an acceptor in its Paxos instance, and defers the messages about later instances.
Lease renewals continue. To peers and clients, the decision merely seems late, which is always safe.
A master keeps reads linearizable as during any link in flight: reads of the link's keys wait, and
other reads need the lease. The effect is used only if this very instance chooses that link.
"""

from abc import abstractmethod
from math import inf
from typing import Any

from composable_paxos import PaxosInstance, PeerID, Resolution
from multipaxos.chain.evaluation import ComputeEffect, Evaluation
from multipaxos.chain.ledger import LinkEffect
from multipaxos.chain.links import Link, Updates, has_no_reconfiguration
from multipaxos.chain.messages import Envelope

DEFERRED_MESSAGES_MAX = 32
"""Further messages are lost. The server then catches up as usual."""

_NOT_PRECOMPUTED = None, None, None


class SlowLinks(Evaluation):
    """Computes a link's effect before it is learned, in the background if that is slow."""

    def __init__(self, **arguments: Any) -> None:
        self._precomputed: tuple[PaxosInstance | None, Link | None, Any] = _NOT_PRECOMPUTED
        """A Paxos instance, a link, and the effect that this link would have in that instance."""
        self._applying: tuple[PaxosInstance, Link, float] | None = None
        """The instance and the link whose effect is being computed, and the start time."""
        self._deferred_envelopes: tuple[Envelope, ...] = ()
        """The messages that wait until the background work is done."""
        self._peers_done_at = -inf
        """The time by which the peers should have applied the last slow link."""
        self._slow_link_number = inf
        """The number of the last slow link."""
        self._peers_done: frozenset[PeerID] = frozenset()
        """The peers that have applied the last slow link, as their later messages show."""
        super().__init__(**arguments)

    @property
    def is_applying(self) -> bool:
        """Whether a link is being applied in the background."""
        return self._applying is not None

    def is_patient_at(self, now: float) -> bool:
        """Return whether a slow link explains a stall. Peers may take twice as long as we did."""
        return self.is_applying or (now < self._peers_done_at and not self.have_peers_applied())

    def have_peers_applied(self) -> bool:
        """Return whether the last slow link is applied at our master, or otherwise at a quorum."""
        if self.master not in (None, self.uid):
            return self.master in self._peers_done
        return self.quorums.have_accepted({self.uid, *self._peers_done})

    def note_progress(self, envelope: Envelope) -> None:
        """Record whether the sender of *envelope* has applied the last slow link."""
        if envelope.instance > self._slow_link_number and envelope.sender in self.peers:
            self._peers_done |= {envelope.sender}

    def may_learn(self, link: Link) -> bool:
        """Return whether *link* can be learned at once; if not, background work has begun."""
        if self.background is None or self._applying:
            return not self._applying
        # Only a batch of ordinary client requests is applied in the background.
        if type(link) is Updates and has_no_reconfiguration(link.updates):
            self._precompute_effect(link)
        return not self._applying

    def _with_index_updates(self, work: ComputeEffect) -> ComputeEffect:
        """Let a mixin extend a slow link's background *work* to update its own indexes."""
        return work

    def keep_for_later(self, envelope: Envelope) -> None:
        """Receive *envelope* again when the work in the background has ended."""
        self._deferred_envelopes = (*self._deferred_envelopes, envelope)[:DEFERRED_MESSAGES_MAX]

    def link_applied(self, effect: ComputeEffect) -> None:
        """Handle the end of the work in the background, which returns its *effect* or raises."""
        assert self._applying is not None, "only work that has begun can end"
        paxos, link, started_at = self._applying
        self._applying = None
        self._precomputed = paxos, link, effect()
        self._peers_done_at = self.now + (self.now - started_at)
        deferred = self._deferred_envelopes
        self._deferred_envelopes = ()
        if self.paxos.resolution and self.may_learn(self.paxos.resolution.value):
            self.resolve(self.paxos.resolution)
        for envelope in deferred:
            self.receive(envelope)

    def _precompute_effect(self, link: Updates) -> None:
        """Compute the effect of *link* now, or start to compute it in the background."""
        paxos, precomputed_link, _ = self._precomputed
        # A custom state machine is never run speculatively: it may be slow, or print.
        if self.machine.is_built_in and not (paxos is self.paxos and precomputed_link == link):
            work = self._lazy_effect_of(link)
            background = self.background
            effect = work() if background is None else background.try_inline(work, link.updates)
            if background is None or effect:
                self._precomputed = self.paxos, link, effect
            else:
                self._applying = self.paxos, link, self.now
                self._slow_link_number = self.instance
                self._peers_done = frozenset()
                background.begin(self._with_index_updates(work), self.link_applied)

    def _effect_of(self, link: Link) -> LinkEffect:
        """Return the effect of *link*, which this instance has chosen."""
        paxos, precomputed_link, effect = self._precomputed
        self._precomputed = _NOT_PRECOMPUTED
        is_precomputed = paxos is self.paxos and (
            precomputed_link is link or precomputed_link == link
        )
        return effect if is_precomputed else self._lazy_effect_of(link)()

    @abstractmethod
    def resolve(self, resolution: Resolution) -> None:
        """Learn the chosen link; see :class:`BaseReplicatedValue`."""

    @abstractmethod
    def receive(self, envelope: Envelope) -> None:
        """Handle a message; see :class:`BaseReplicatedValue`."""
