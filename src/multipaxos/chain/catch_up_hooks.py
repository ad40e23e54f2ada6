"""A base class of the replica, with the hooks that let a lagging server catch up with its peers."""

from composable_paxos import Accept, PeerID, Prepare
from multipaxos.chain.events import Reason, Refusal
from multipaxos.chain.messages import CatchUp, Decided, Envelope, Sync
from multipaxos.chain.position import ChainPosition


class CatchUpHooks(ChainPosition):
    """
    Detects that this server or a peer lags, by comparing their link numbers.

    The hooks that transfer data do nothing here. Strategies override them, to send either the
    missed links or a snapshot.
    """

    def take_hint(self, envelope: Envelope) -> None:
        """Handle what is piggybacked on *envelope*: which proposal decided the previous link."""

    def receive_from_behind(self, envelope: Envelope) -> None:
        """Refuse a request about a decided link, and catch its sender up. Ignore a late reply."""
        if isinstance(envelope.message, Prepare | Accept):
            self._refuse_instance(envelope, Reason.BEHIND, "already decided")
            self.help_peer(envelope.sender, envelope.instance)

    def receive_from_ahead(self, envelope: Envelope) -> None:
        """Refuse a request about a future link. After any message, catch up from its sender."""
        if isinstance(envelope.message, Prepare | Accept):
            self._refuse_instance(envelope, Reason.AHEAD, "ahead of this server")
        self.ask_for_help(envelope.sender)

    def _refuse_instance(self, envelope: Envelope, reason: Reason, link_status: str) -> None:
        requested_link = envelope.instance
        refusal = Refusal(
            reason, f"link {requested_link} is {link_status}", {"asked": requested_link}
        )
        self.note_refusal(envelope.message, refusal, sender=envelope.sender)

    def receive_sync(self, envelope: Envelope, message: Sync) -> None:  # noqa: ARG002 - for mixins
        """Handle a peer's report of its link number: catch up whichever server is behind."""
        if envelope.instance < self.instance:
            self.help_peer(envelope.sender, envelope.instance)
        elif envelope.instance > self.instance:
            self.ask_for_help(envelope.sender)

    def ask_for_help(self, uid: PeerID) -> None:
        """Ask *uid*, which is at a later link, for what this server missed."""

    def help_peer(self, uid: PeerID, instance: int) -> None:
        """Send *uid* what it missed. Its *instance* must be below this server's."""

    def help_outsider(self, uid: PeerID, instance: int) -> None:
        """Catch up the non-member *uid*, but no further than the link that removed it."""

    def receive_catch_up(self, envelope: Envelope, message: CatchUp) -> None:
        """Handle a snapshot of the state before the envelope's instance."""

    def receive_decided(self, envelope: Envelope, message: Decided) -> None:
        """Handle links that another server has learned."""
