"""What servers that take shortcuts have beyond the textbook: the hooks that only speed needs."""

from typing import Any

from typing_extensions import override

from composable_paxos import Accept, Message, PeerID
from multipaxos.chain.effects import Outbox, Save
from multipaxos.chain.links import DurableState
from multipaxos.chain.messages import ChainMessage, Envelope, FetchPart, SnapshotPart
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.speed.transfer import OutgoingSnapshot


class QuickValue(BaseReplicatedValue):
    """
    Lets strategies send before a save, put a save off, and tell with fewer words.

    By itself it changes nothing. State: the snapshot that is *outgoing* to others in parts, None if
    there is none.
    """

    def __init__(self, **arguments: Any) -> None:
        """Begin without a transfer."""
        super().__init__(**arguments)
        self.outgoing: OutgoingSnapshot | None = None

    # -- saving ------------------------------------------------------------------------------------

    def save_may_wait(self, saved: DurableState, state: DurableState) -> bool:  # noqa: ARG002 - for strategies
        """
        Tell whether *state* need not be saved now, if *saved* is on the disk. By default it must.

        Whatever this server says afterwards must be true of a server that goes back to *saved*.
        """
        return False

    def may_overtake_save(self, message: Message | ChainMessage) -> bool:  # noqa: ARG002 - the same
        """Tell whether *message* may leave before the save of its event. By default nothing may."""
        return False

    def answers_may_overtake_save(self) -> bool:
        """Tell whether clients may be answered before the save of this event. By default not."""
        return False

    @override
    def take_save(self) -> Save | None:
        # Asked before the save, which changes the answers.
        outbox = self.outbox
        first: list[Envelope] = []
        rest: list[Envelope] = []
        for envelope in outbox.send:
            (first if self.may_overtake_save(envelope.message) else rest).append(envelope)
        answers = outbox.answers if self.answers_may_overtake_save() else ()
        saved, state = self.saved, self.durable
        if saved is not None and state is not saved and self.save_may_wait(saved, state):
            return None
        save = super().take_save()
        if save is not None and (first or answers):
            outbox.early, outbox.send = Outbox(send=tuple(first), answers=answers), tuple(rest)
            outbox.answers = () if answers else outbox.answers
        return save

    def take_later(self, message: Message) -> None:
        """Handle *message*, about the instance in progress, before this event ends."""
        self.send(self.uid, message)

    # -- telling with fewer words ------------------------------------------------------------------

    def speaks_plainly(self, uid: PeerID) -> bool:  # noqa: ARG002 - for strategies
        """Tell whether *uid* needs textbook messages. False by default."""
        return False

    # -- a large state -----------------------------------------------------------------------------

    @override
    def receive_other(self, envelope: Envelope) -> None:
        super().receive_other(envelope)
        message = envelope.message
        if isinstance(message, SnapshotPart):
            self.receive_part(envelope, message)
        else:
            assert isinstance(message, FetchPart), "the textbook knows all others"
            self.receive_fetch_part(envelope, message)

    def receive_part(self, envelope: Envelope, message: SnapshotPart) -> None:
        """Handle a part of the state that the links below a later instance lead to."""

    def receive_fetch_part(self, envelope: Envelope, message: FetchPart) -> None:
        """Handle the request for a part."""

    def repeat_request(self, uid: PeerID) -> None:
        """Ask *uid* once more, and alone, to accept what all were asked to accept, if they were."""
        request = self.paxos.request_in_flight()
        # A Prepare may be one that waits for its backoff, and that was not even promised here.
        if isinstance(request, Accept) and self.may_propose():
            self.send(uid, request)
