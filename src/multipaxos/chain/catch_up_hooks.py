"""The hooks for servers that are at different links."""

from composable_paxos import Accept, PeerID, Prepare
from multipaxos.chain.events import Reason, Refusal
from multipaxos.chain.messages import CatchUp, Decided, Envelope, Sync
from multipaxos.chain.position import ChainPosition


class CatchUpHooks(ChainPosition):
    """Notices who is behind. The strategies ``sync``, ``replay`` and ``parts`` do the helping."""

    def take_hint(self, envelope: Envelope) -> None:
        """Handle the hints in any message's *envelope*."""

    def receive_from_behind(self, envelope: Envelope) -> None:
        """Refuse a request about a closed link, and help its sender; a reply may just be late."""
        if isinstance(envelope.message, Prepare | Accept):
            self._refuse_instance(envelope, Reason.BEHIND, "closed")
            self.help_peer(envelope.sender, envelope.instance)

    def receive_from_ahead(self, envelope: Envelope) -> None:
        """Refuse a request about a link to come, and ask the sender of any message for help."""
        if isinstance(envelope.message, Prepare | Accept):
            self._refuse_instance(envelope, Reason.AHEAD, "to come")
        self.ask_for_help(envelope.sender)

    def _refuse_instance(self, envelope: Envelope, reason: Reason, link_status: str) -> None:
        requested_link = envelope.instance
        refusal = Refusal(
            reason, f"link {requested_link} is {link_status} here", {"asked": requested_link}
        )
        self.note_refusal(envelope.message, refusal, sender=envelope.sender)

    def receive_sync(self, envelope: Envelope, message: Sync) -> None:  # noqa: ARG002 - for strategies
        """Help a server that is behind, and ask one that is ahead for help."""
        if envelope.instance < self.instance:
            self.help_peer(envelope.sender, envelope.instance)
        elif envelope.instance > self.instance:
            self.ask_for_help(envelope.sender)

    def ask_for_help(self, uid: PeerID) -> None:
        """Ask *uid*, which is at a later link, for what this server missed."""

    def help_peer(self, uid: PeerID, instance: int) -> None:
        """Tell *uid* what it missed. Its *instance* must be below this server's."""

    def help_outsider(self, uid: PeerID, instance: int) -> None:
        """Tell *uid*, which the chain does not list, at most what happened until its removal."""

    def receive_catch_up(self, envelope: Envelope, message: CatchUp) -> None:
        """Handle a snapshot of the state before the envelope's instance."""

    def receive_decided(self, envelope: Envelope, message: Decided) -> None:
        """Handle links that another server has learned."""
