"""A strategy with which a server that missed links catches up."""

from typing import Any

from typing_extensions import override

from composable_paxos import PeerID
from multipaxos.chain.effects import Timer
from multipaxos.chain.events import EventKind, Reason, Refusal
from multipaxos.chain.links import Founding, Link
from multipaxos.chain.messages import CatchUp, Decided, Envelope, Sync
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.strategy import Strategy


class Synchronization(BaseReplicatedValue):
    """
    Announces this server's link, catches up peers behind it, and asks peers ahead of it.

    Every *sync_seconds*, a server sends a random peer a Sync message with its position: the number
    of its first undecided link (``instance``). A server that joins sends it to all peers.

    A server that is ahead replies with the missed links, or with a snapshot and the chain's link 0
    (``founding``). It sends only decided links, so the receiver applies them as if it had counted
    the votes itself.
    """

    strategy = Strategy("sync")

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self.is_catch_up_pending = False
        """Suppresses further catch-up requests for *catch_up_seconds*, or until the next link."""

    @override
    def is_steady(self) -> bool:
        # A steady server takes a fast path that skips instance_began(), which must end the
        # pending request.
        return not self.is_catch_up_pending and super().is_steady()

    # -- reporting our position --------------------------------------------------------------------

    @override
    def joined(self) -> None:
        super().joined()
        for uid in self.peers:
            self._send_sync_to(uid)
        self._schedule_next_sync()

    def timeout_sync(self) -> None:
        """Send this server's position to a random peer."""
        if self.peers:
            self._send_sync_to(self.rng.choice(self.peers))
        self._schedule_next_sync()

    def timeout_catch_up(self) -> None:
        """Allow another request for help: the last one got no answer."""
        self.is_catch_up_pending = False

    @override
    def charter_changed(self) -> None:
        super().charter_changed()
        # The charter is new, so a server that was alone may have peers now.
        self._schedule_next_sync()

    def _send_sync_to(self, uid: PeerID) -> None:
        # `votes_from` is the first link on which this server may vote.
        self.send(uid, Sync(votes_from=self.votes_from))

    def _schedule_next_sync(self) -> None:
        if self.peers:
            self.set_timer(Timer.SYNC, self.settings.sync_seconds)

    # -- sending and requesting a catch-up ---------------------------------------------------------

    @override
    def help_peer(self, uid: PeerID, instance: int) -> None:
        super().help_peer(uid, instance)
        assert self.founding is not None, "a server beyond link 0 knows link 0"
        self.send(uid, CatchUp(founding=self.founding, snapshot=self.snapshot))

    @override
    def ask_for_help(self, uid: PeerID) -> None:
        super().ask_for_help(uid)
        if not (self.is_catch_up_pending or self.is_applying):
            self.is_catch_up_pending = True
            self._send_sync_to(uid)
            self.set_timer(Timer.CATCH_UP, self.settings.catch_up_seconds)

    @override
    def instance_began(self, *, learned: Link | None) -> None:
        super().instance_began(learned=learned)
        if self.is_catch_up_pending:
            self.is_catch_up_pending = False
            self.cancel_timer(Timer.CATCH_UP)

    # -- catching up -------------------------------------------------------------------------------

    @override
    def receive_catch_up(self, envelope: Envelope, message: CatchUp) -> None:
        super().receive_catch_up(envelope, message)
        links_ahead = envelope.instance - self.instance
        if self.founding not in (None, message.founding):
            self._refuse_other_chain(envelope, message, message.founding.chain_id)
        elif self.founding is not None and links_ahead > self.settings.instance_jump_max:
            # Only a server that already has the chain can judge the distance.
            explanation = f"{links_ahead} links ahead is not plausible"
            refusal = Refusal(Reason.TOO_FAR, explanation, {"links": links_ahead})
            self.note_refusal(message, refusal, sender=envelope.sender)
        elif links_ahead > 0:
            self.install(envelope.instance, message.founding, message.snapshot)

    @override
    def receive_decided(self, envelope: Envelope, message: Decided) -> None:
        super().receive_decided(envelope, message)
        if self.founding is None or self.instance == 0:
            return  # A stale message from before this server lost its disk: it has no chain yet.
        if any(isinstance(decided.link, Founding) for decided in message.links):
            self._refuse_other_chain(envelope, message, envelope.chain_id)
            return
        self.is_replaying = True
        for decided in message.links:
            number = decided.number
            link = decided.link
            if number == self.instance:
                if not self.may_learn(link):  # A slow link is being applied in the background.
                    self.keep_for_later(envelope)
                    break
                text = f"link {number} is decided, says {envelope.sender}"
                self.note(EventKind.LEARNED, text, link=link, told_by=envelope.sender)
                self.learn_link(link)
        self.is_replaying = False
        self.propose_next()
        if self.instance < envelope.instance:
            self.ask_for_help(envelope.sender)

    def _refuse_other_chain(
        self, envelope: Envelope, message: CatchUp | Decided, chain_id: str
    ) -> None:
        refusal = Refusal(
            Reason.OTHER_FOUNDING, "it reports a different link 0", {"chain": chain_id}
        )
        self.note_refusal(message, refusal, sender=envelope.sender)
