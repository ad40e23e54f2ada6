"""
A base class of the replica that applies slow links in the background, so that it stays responsive.

A link's *effect* is the new state and the results of its requests. States are immutable and the
state machine is pure, so any thread can compute the effect, even before the link is chosen. A link
goes through these steps:

1. ``may_learn`` tries to compute the effect at once. If that takes long, the work moves to the
   background.
2. Meanwhile the server learns nothing. It stays an acceptor in its Paxos instance, and
   ``keep_for_later`` holds the messages about later instances. Lease renewals continue.
3. ``link_applied`` stores the effect, learns the link if it is chosen, and replays those messages.
4. ``_effect_of`` hands out the stored effect, but only if this very instance chose that link.

To peers and clients, the decision merely seems late, which is always safe. A master keeps reads
linearizable as during any link in flight: reads of the link's keys wait, and other reads need the
lease.
"""

from abc import abstractmethod
from math import inf
from typing import Any, NamedTuple

from composable_paxos import PaxosInstance, PeerID, Resolution
from multipaxos.chain.evaluation import ComputeEffect, Evaluation
from multipaxos.chain.ledger import LinkEffect
from multipaxos.chain.links import Link, Updates, has_no_reconfiguration
from multipaxos.chain.messages import Envelope

DEFERRED_MESSAGES_MAX = 32
"""Further messages are lost. The server then catches up as usual."""


class BackgroundWork(NamedTuple):
    """The computation of the effect that *link* would have in the instance *paxos*."""

    paxos: PaxosInstance
    link: Link
    started_at: float


class Precomputed(NamedTuple):
    """The *effect* that *link* has if the instance *paxos* chooses it."""

    paxos: PaxosInstance
    link: Link
    effect: LinkEffect


class SlowLinks(Evaluation):
    """Computes a link's effect before it is learned, in the background if that is slow."""

    def __init__(self, **arguments: Any) -> None:
        self._applying: BackgroundWork | None = None
        self._precomputed: Precomputed | None = None
        self._deferred_envelopes: tuple[Envelope, ...] = ()
        """The messages that wait until the background work is done."""
        self._slow_link_number = inf
        """The number of the last slow link."""
        self._peers_done: frozenset[PeerID] = frozenset()
        """The peers that have applied the last slow link, as their later messages show."""
        self._peers_due_at = -inf
        """The time by which the peers should have applied the last slow link."""
        super().__init__(**arguments)

    # -- computing a link's effect -----------------------------------------------------------------

    @property
    def is_applying(self) -> bool:
        """Whether a link is being applied in the background."""
        return self._applying is not None

    def may_learn(self, link: Link) -> bool:
        """Return whether *link* can be learned at once; if not, background work has begun."""
        if self._applying:
            return False
        # Only a batch of ordinary client requests is applied in the background.
        if (
            self.background is not None
            and type(link) is Updates
            and has_no_reconfiguration(link.updates)
        ):
            self._precompute_effect(link)
        return not self._applying

    def _precompute_effect(self, link: Updates) -> None:
        """Compute the effect of *link* now, or start to compute it in the background."""
        if not self.machine.is_built_in:
            return  # A user's state machine is never run speculatively: it may be slow, or print.
        known = self._precomputed
        if known and known.paxos is self.paxos and known.link == link:
            return
        work = self._lazy_effect_of(link)
        if self.background is None:
            self._precomputed = Precomputed(self.paxos, link, work())
        elif effect := self.background.try_inline(work, link.updates):
            self._precomputed = Precomputed(self.paxos, link, effect)
        else:
            self._applying = BackgroundWork(self.paxos, link, started_at=self.now)
            self._slow_link_number = self.instance
            self._peers_done = frozenset()
            self.background.begin(self._with_index_updates(work), self.link_applied)

    def _with_index_updates(self, work: ComputeEffect) -> ComputeEffect:
        """Let a mixin extend a slow link's background *work* to update its own indexes."""
        return work

    def keep_for_later(self, envelope: Envelope) -> None:
        """Receive *envelope* again when the work in the background has ended."""
        self._deferred_envelopes = (*self._deferred_envelopes, envelope)[:DEFERRED_MESSAGES_MAX]

    def link_applied(self, get_effect: ComputeEffect) -> None:
        """Handle the end of the background work. *get_effect* returns its result, or raises."""
        work = self._applying
        assert work is not None, "only work that has begun can end"
        self._applying = None
        self._precomputed = Precomputed(work.paxos, work.link, get_effect())
        # The peers may take twice as long as this server did.
        work_seconds = self.now - work.started_at
        self._peers_due_at = self.now + work_seconds
        deferred = self._deferred_envelopes
        self._deferred_envelopes = ()
        if self.paxos.resolution and self.may_learn(self.paxos.resolution.value):
            self.resolve(self.paxos.resolution)
        for envelope in deferred:
            self.receive(envelope)

    def _effect_of(self, link: Link) -> LinkEffect:
        """Return the effect of *link*, which this instance has chosen."""
        known = self._precomputed
        self._precomputed = None
        # Identity is the usual case, and much cheaper to test than equality.
        if known and known.paxos is self.paxos and (known.link is link or known.link == link):
            return known.effect
        return self._lazy_effect_of(link)()

    # -- waiting for the peers, which apply the same slow link -------------------------------------

    def is_patient_at(self, now: float) -> bool:
        """Return whether a slow link explains a stall, at this server or at its peers."""
        return self.is_applying or (now < self._peers_due_at and not self.have_peers_applied())

    def have_peers_applied(self) -> bool:
        """Return whether the last slow link is applied at our master, or otherwise at a quorum."""
        if self.master not in (None, self.uid):
            return self.master in self._peers_done
        return self.quorums.have_accepted({self.uid, *self._peers_done})

    def note_progress(self, envelope: Envelope) -> None:
        """Record whether the sender of *envelope* has applied the last slow link."""
        if envelope.instance > self._slow_link_number and envelope.sender in self.peers:
            self._peers_done |= {envelope.sender}

    # -- what the replica provides -----------------------------------------------------------------

    @abstractmethod
    def resolve(self, resolution: Resolution) -> None:
        """Learn the chosen link; see :class:`BaseReplicatedValue`."""

    @abstractmethod
    def receive(self, envelope: Envelope) -> None:
        """Handle a message; see :class:`BaseReplicatedValue`."""
