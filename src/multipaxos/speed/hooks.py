"""
The base class of the strategies that optimize textbook multi-Paxos.

It has their shared state and hooks. With pipelining, a master may propose a link *early*, before
the previous link is decided.
"""

from collections.abc import Sequence
from typing import Any, ClassVar, TypeAlias

from typing_extensions import override

from composable_paxos import Accept, Message, PeerID
from multipaxos.chain.effects import Outbox, Save
from multipaxos.chain.links import DurableState, EarlyVote, Link, Update, has_no_reconfiguration
from multipaxos.chain.messages import ChainMessage, Envelope
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.machines.chunking import IndexedKeyTuple
from multipaxos.machines.requests import keys_read_by
from multipaxos.machines.state_machine import Command
from multipaxos.speed.transfer import OutgoingSnapshot

ChangedKeys: TypeAlias = frozenset[str] | IndexedKeyTuple | None
"""The keys that a link may change; None if it may change anything."""


class SpeedHooks(BaseReplicatedValue):
    """
    Lets strategies send before a save, defer a save, and send shorter messages.

    The replica handles one event (a message, timer or request) at a time. Normally, the event's
    messages wait until its state is saved to disk. By itself this class does not change that.
    """

    _reorders_saves: ClassVar = False
    """Whether a strategy overrides one of the hooks that defer a save or send before it."""

    @override
    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        hooks = ("save_may_wait", "may_overtake_save", "answers_may_overtake_save")
        cls._reorders_saves = any(
            getattr(cls, hook) is not getattr(SpeedHooks, hook) for hook in hooks
        )

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self.outgoing_snapshot: OutgoingSnapshot | None = None
        """The snapshot that is being sent to another server in chunks; None if there is none."""
        self.has_open_window = False
        """Whether this server, as master, may have several undecided links in flight."""
        self.round_trip_seconds = 0.0
        """The round trip to the nearest quorum that supports pipelining; 0 if there is none."""
        self.window: list[EarlyVote] = []
        """This master's early proposals that are in flight, from the link in progress on."""
        self.may_learn_first: set[PeerID] = set()
        """The peers that still renew the lease if they learn a link before this master does."""
        self.learners: dict[PeerID, int] = {}
        """The peers that get this server's votes, each with the last link that it waits for."""

    def draw_tag(self) -> str:
        """Return a unique id for a link that is proposed while several links may be in flight."""
        return self.draw_name()  # 64 random bits.

    def tag_decided(self, tag: str) -> None:
        """Handle the decision of the link with *tag*. Does nothing by default."""

    def _postpone(self, envelope: Envelope, number: int, link: Link | None) -> None:
        """
        Receive *envelope* again once this server has caught up. Does nothing by default.

        The message is about the link *number*, and proposes *link*, if any.
        """

    # -- saving ------------------------------------------------------------------------------------

    def save_may_wait(self, saved: DurableState, state: DurableState) -> bool:  # noqa: ARG002 - for strategies
        """
        Return whether saving *state* can wait, given *saved* on disk. False by default.

        Anything this server sends afterwards must stay true if it restarts from *saved*.
        """
        return False

    def may_overtake_save(self, message: Message | ChainMessage) -> bool:  # noqa: ARG002 - for strategies
        """Return whether *message* may leave before its event's save. False by default."""
        return False

    def answers_may_overtake_save(self) -> bool:
        """Return whether clients may be answered before this event's save. False by default."""
        return False

    @override
    def take_save(self) -> Save | None:
        saved = self.saved
        state = self.durable
        if state is saved:
            return None
        if not self._reorders_saves:
            return super().take_save()
        # Call the hooks first, because super().take_save() changes what they return.
        outbox = self.outbox
        before_save: list[Envelope] = []
        after_save: list[Envelope] = []
        for envelope in outbox.send:
            if self.may_overtake_save(envelope.message):
                before_save.append(envelope)
            else:
                after_save.append(envelope)
        answers = outbox.answers if self.answers_may_overtake_save() else ()
        if saved is not None and self.save_may_wait(saved, state):
            return None
        save = super().take_save()
        if save is not None and (before_save or answers):
            outbox.before_save = Outbox(send=tuple(before_save), answers=answers)
            outbox.send = tuple(after_save)
            outbox.answers = () if answers else outbox.answers
        return save

    # -- shorter messages --------------------------------------------------------------------------

    def seconds_to_tell(self, decided: Link) -> float:  # noqa: ARG002 - for strategies
        """
        Return how long the announcement of the link *decided* may be delayed.

        Meanwhile it can be piggybacked on another message.
        """
        return self.settings.tell_seconds

    def add_learners(self, number: int, link: Link) -> None:
        """
        Add to ``learners`` the peers whose clients wait for *link*.

        This master is proposing it as link *number*. Does nothing by default.
        """

    def speaks_plainly(self, uid: PeerID) -> bool:  # noqa: ARG002 - for strategies
        """Return whether *uid* needs the full messages of textbook Paxos. False by default."""
        return False

    def found_plain(self, uid: PeerID) -> None:
        """Handle the discovery, in the middle of a link, that *uid* needs textbook messages."""

    # -- reads that need not wait ------------------------------------------------------------------

    def keys_changed_by(self, updates: Sequence[Update]) -> ChangedKeys:
        """Return the keys that *updates* may change; None for anything."""
        if not (self.machine.is_keyed and has_no_reconfiguration(updates)):
            return None
        keys = self.machine.keys_of_all([update.command for update in updates])
        return keys if keys is None or type(keys) is IndexedKeyTuple else frozenset(keys)

    def is_read_unaffected(self, read: Command, changed_keys: ChangedKeys) -> bool:
        """
        Return whether *read* touches none of the *changed_keys*.

        A read that names no keys counts as reading all of them.
        """
        keys = keys_read_by(self.machine, read)
        return changed_keys is not None and keys is not None and changed_keys.isdisjoint(keys)

    # -- catching up a peer ------------------------------------------------------------------------

    def repeat_request(self, uid: PeerID) -> None:
        """Resend the Accept in flight, if there is one, to *uid* alone."""
        request = self.paxos.request_in_flight()
        # A Prepare is never resent here: it may still be waiting for its backoff, and this server
        # may not even have promised it yet.
        if isinstance(request, Accept) and self.may_propose():
            self.send(uid, request)
