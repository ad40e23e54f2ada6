"""Synchronization: a server that missed links catches up."""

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
    Tells others where this server is, helps those behind, asks those ahead.

    Every *sync_seconds* it tells one random server its link; a server that joins tells all.

    A helper sends its state, or the missed links. It sends only decided links, so the receiver
    applies them as if it had counted the votes itself.

    *asked*: true while a request for help is pending. This server asks again after
    *catch_up_seconds*, or after the next link.
    """

    strategy = Strategy("sync")

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self.is_catch_up_pending = False

    @override
    def is_steady(self) -> bool:
        return not self.is_catch_up_pending and super().is_steady()

    # -- telling where we are ----------------------------------------------------------------------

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
        # A server that was alone may have peers now.
        self._schedule_next_sync()

    def _send_sync_to(self, uid: PeerID) -> None:
        self.send(uid, Sync(votes_from=self.votes_from))

    def _schedule_next_sync(self) -> None:
        if self.peers:
            self.set_timer(Timer.SYNC, self.settings.sync_seconds)

    # -- who is behind, and who is ahead -----------------------------------------------------------

    @override
    def help_peer(self, uid: PeerID, instance: int) -> None:
        super().help_peer(uid, instance)
        assert self.founding is not None, "a server beyond link 0 knows it"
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

    # -- being helped ------------------------------------------------------------------------------

    @override
    def receive_catch_up(self, envelope: Envelope, message: CatchUp) -> None:
        super().receive_catch_up(envelope, message)
        links_ahead = envelope.instance - self.instance
        if self.founding not in (None, message.founding):
            self._refuse_other_chain(envelope, message, message.founding.chain_id)
        elif self.founding is not None and links_ahead > self.settings.instance_jump_max:
            # (A server that is new to the chain cannot tell how far it should be.)
            explanation = f"{links_ahead} links ahead is not plausible"
            refusal = Refusal(Reason.TOO_FAR, explanation, {"links": links_ahead})
            self.note_refusal(message, refusal, sender=envelope.sender)
        elif links_ahead > 0:
            self.install(envelope.instance, message.founding, message.snapshot)

    @override
    def receive_decided(self, envelope: Envelope, message: Decided) -> None:
        super().receive_decided(envelope, message)
        if self.founding is None or self.instance == 0:
            return  # A stale message for an earlier life: this server is in no chain yet.
        if any(isinstance(decided.link, Founding) for decided in message.links):
            self._refuse_other_chain(envelope, message, envelope.chain_id)
            return
        self.is_replaying = True
        for decided in message.links:
            number, link = decided.number, decided.link
            if number == self.instance:
                if not self.may_learn(link):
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
        refusal = Refusal(Reason.OTHER_FOUNDING, "it tells of another link 0", {"chain": chain_id})
        self.note_refusal(message, refusal, sender=envelope.sender)
