"""
A link that takes long is applied in the background, while its server answers and renewals go on.

States are immutable and the machine is pure, so a link's effect can be worked out anywhere, even
before the link is chosen. Until that is done, the server learns nothing: it stays an acceptor in
its instance, and keeps the messages about later ones. To its peers and clients, the news of the
decision is merely late, which is always safe. A master's reads go on as during any link in flight:
those of the link's keys wait, and the others need the lease (Linearizable, I11). The effect is used
only if this very instance chooses that link (ResolvedMeansChosen).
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
    """Works out a link's effect before it is learned; in the *background* if that takes long."""

    def __init__(self, **arguments: Any) -> None:
        """Begin with no work."""
        self._precomputed: tuple[PaxosInstance | None, Link | None, Any] = _NOT_PRECOMPUTED
        """A Paxos instance, a link, and the effect that this link would have in that instance."""
        self._applying: tuple[PaxosInstance, Link, float] | None = None
        """The instance and the link whose effect is being worked out, and when that began."""
        self._deferred_envelopes: tuple[Envelope, ...] = ()
        """The messages that wait until that work is done."""
        self._peers_done_at = -inf
        """The time by which the peers should have applied the last long link."""
        self._slow_link_number = inf
        """The number of that link."""
        self._peers_done: frozenset[PeerID] = frozenset()
        """The peers that have applied it, as their messages about later links show."""
        super().__init__(**arguments)

    @property
    def is_applying(self) -> bool:
        """Whether a link is being applied in the background."""
        return self._applying is not None

    def is_patient_at(self, now: float) -> bool:
        """Tell whether a long link explains a lack of progress. Peers get up to twice our time."""
        return self.is_applying or (now < self._peers_done_at and not self.have_peers_applied())

    def have_peers_applied(self) -> bool:
        """Tell whether those that this server depends on are beyond the last long link."""
        if self.master not in (None, self.uid):
            return self.master in self._peers_done
        return self.quorums.have_accepted({self.uid, *self._peers_done})

    def note_progress(self, envelope: Envelope) -> None:
        """Note whether the sender of *envelope* has applied the last long link."""
        if envelope.instance > self._slow_link_number and envelope.sender in self.peers:
            self._peers_done |= {envelope.sender}

    def may_learn(self, link: Link) -> bool:
        """Tell whether *link* can be learned at once; if not, work in the background has begun."""
        if self.background is None or self._applying:
            return not self._applying
        if type(link) is Updates and has_no_reconfiguration(link.updates):
            self._precompute_effect(link)
        return not self._applying

    def _with_index_updates(self, work: ComputeEffect) -> ComputeEffect:
        """Add to a long link's *work* what a strategy derives from its effect, if anything."""
        return work

    def keep_for_later(self, envelope: Envelope) -> None:
        """Receive *envelope* again when the work in the background has ended."""
        self._deferred_envelopes = (*self._deferred_envelopes, envelope)[:DEFERRED_MESSAGES_MAX]

    def link_applied(self, effect: ComputeEffect) -> None:
        """Handle the end of the work in the background, which returns its *effect* or raises."""
        assert self._applying is not None, "only work that has begun can end"
        (paxos, link, started_at), self._applying = self._applying, None
        self._precomputed = paxos, link, effect()
        self._peers_done_at = self.now + (self.now - started_at)
        deferred, self._deferred_envelopes = self._deferred_envelopes, ()
        if self.paxos.resolution and self.may_learn(self.paxos.resolution.value):
            self.resolve(self.paxos.resolution)
        for envelope in deferred:
            self.receive(envelope)

    def _precompute_effect(self, link: Updates) -> None:
        """Foresee the effect of *link*, or begin to. A user's machine may be slow, or print."""
        paxos, precomputed_link, _ = self._precomputed
        if self.machine.is_built_in and not (paxos is self.paxos and precomputed_link == link):
            work, background = self._lazy_effect_of(link), self.background
            effect = work() if background is None else background.try_inline(work, link.updates)
            if background is None or effect:
                self._precomputed = self.paxos, link, effect
            else:
                self._applying = self.paxos, link, self.now
                self._slow_link_number, self._peers_done = self.instance, frozenset()
                background.begin(self._with_index_updates(work), self.link_applied)

    def _effect_of(self, link: Link) -> LinkEffect:
        """Return what *link* does, which this instance has chosen."""
        (paxos, precomputed_link, effect), self._precomputed = self._precomputed, _NOT_PRECOMPUTED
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
