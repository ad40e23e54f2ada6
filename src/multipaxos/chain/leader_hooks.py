"""A base class of the replica, with the hooks for leadership, forwarding and local reads."""

from collections.abc import Mapping, Sequence
from math import inf
from typing import Any, TypeVar

from composable_paxos import PeerID
from multipaxos.chain.effects import LocalRead, Outbox, Timer
from multipaxos.chain.events import EventKind
from multipaxos.chain.links import Chosen, Link, Update
from multipaxos.chain.messages import Answered, AskVouch, Envelope, Forward, Vouch
from multipaxos.chain.position import LOWEST_ORDINARY_NUMBER
from multipaxos.chain.request_queue import Request, RequestQueue
from multipaxos.machines.charter import admitted_by
from multipaxos.machines.state_machine import Command, Result

K = TypeVar("K")


class LeaderHooks(RequestQueue):
    """The state and hooks that the leadership strategies share."""

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self.lease: Timer | None = None
        """The timer that runs while this server may serve reads locally; None if it may not."""
        self.renewed_at = 0.0
        """When this server last took part in a lease renewal by heartbeat."""
        self._no_promise_since = self.instance
        """This server has made no promise in any finished instance from this link on."""

    @property
    def is_elected(self) -> bool:
        """Whether this server is master through a bid that it has made since its last start."""
        return False

    def leader(self) -> PeerID | None:
        """
        Return the server that proposes for all clients: the master, or else :meth:`whose_turn`.

        None means that each server proposes for its own clients, as before the founding.
        """
        return self.master or (None if self.founding is None else self.whose_turn())

    def whose_turn(self) -> PeerID | None:
        """Return the designated proposer while there is no master; None if all may propose."""
        return None

    def takes_part(self, uid: PeerID) -> bool:
        """
        Return whether *uid* may vote and propose in this instance, as far as this server knows.

        A server that has lost its disk (``memoryless``) may not until a command readmits it;
        ``admitted_by`` returns the server that a command admits.
        """
        if uid == self.uid:
            return not self.memoryless and self.is_member and self.instance >= self.votes_from
        queued_commands = (update.command for update in self.queue.values())
        return uid in self.voters and not any(
            admitted_by(command) == uid for command in queued_commands
        )

    # -- handing over ------------------------------------------------------------------------------

    def hand_over(self, *candidates: PeerID) -> None:
        """Pass mastership to the first of the *candidates* to answer, if this server is master."""

    @property
    def is_handing_over(self) -> bool:
        """Whether a leadership transfer is in progress."""
        return False

    @property
    def is_ready_to_stop(self) -> bool:
        """Whether the work that ``prepare_to_stop`` began is done, and no update is queued."""
        return not (self.queue or self.is_handing_over)

    # -- forwarding --------------------------------------------------------------------------------

    def receive_forward(self, envelope: Envelope, message: Forward) -> None:
        """Queue the updates that another server has forwarded."""
        for update in message.updates:
            self.take_update(update, origin=envelope.sender)
        self.propose_next()

    def receive_answered(self, message: Answered) -> None:
        """Pass the result of a forwarded read to its client."""
        self.queue.pop(message.request_id, None)
        self.answer(message.request_id, Chosen(link=message.link, result=message.result))

    def ways_to(self, uid: PeerID) -> tuple[PeerID, ...]:
        """Return the servers that relay forwarded updates to *uid*: itself, by default."""
        return (uid,)

    def leader_is_late(self, uid: PeerID) -> None:
        """Note that the leader *uid* has not put forwarded updates into the chain in time."""

    # -- vouching ----------------------------------------------------------------------------------

    @property
    def uses_vouches(self) -> bool:
        """Whether vouches confirm reads: that takes a chain which lists its members."""
        return not self.settings.lease_reads and self.snapshot.charter is not None

    @property
    def _has_promised_in_instance(self) -> bool:
        """Whether this server has promised in this instance. The master's number needs none."""
        return self.paxos.state.promised_id.number >= LOWEST_ORDINARY_NUMBER

    def vouch(self, *, round_id: str = "", reads: tuple[Update, ...] = ()) -> Vouch:
        """Return the link from which on this server has promised nothing, saved or not."""
        since = self.instance + 1 if self._has_promised_in_instance else self._no_promise_since
        return Vouch(birth=self.birth, no_promise_since=since, round_id=round_id, reads=reads)

    def receive_ask_vouch(self, envelope: Envelope, message: AskVouch) -> None:
        """Reply with a vouch. It only states a fact, and the master decides whether it counts."""
        self.send(envelope.sender, self.vouch(round_id=message.round_id))

    def receive_vouch(self, envelope: Envelope, message: Vouch) -> None:
        """Handle the reads that *message* carries like any forwarded updates."""
        if message.reads:
            self.receive_forward(envelope, Forward(updates=message.reads))

    # -- leases and local reads --------------------------------------------------------------------

    def _start_next_lease_timer(self) -> Timer:
        """Start and return the idle one of two alternating timers, before requesting a lease."""
        timer = Timer.LEASE_RIGHT if self.lease is Timer.LEASE_LEFT else Timer.LEASE_LEFT
        held_seconds = self.settings.held_lease_seconds
        self.set_timer(timer, held_seconds)
        self.set_timer(Timer.RENEWAL, self.settings.renewal_seconds)
        return timer

    def _trust_lease(self, timer: Timer) -> None:
        """Switch to the lease of *timer*, which must have started before the lease request."""
        if self.lease is not None:
            self.cancel_timer(self.lease)
        self.lease = timer
        held_seconds = self.settings.held_lease_seconds
        self.note(EventKind.LEASE_BEGAN, "is master", lease=timer, seconds=held_seconds)

    def _end_lease(self) -> None:
        """Stop serving reads locally. This is always safe, and required before a lease expires."""
        if self.lease is not None:
            self.note(EventKind.LEASE_ENDED, "is no longer master", lease=self.lease)
            self.cancel_timer(self.lease)
            self.lease = None

    def lease_renewed(self) -> None:
        """Handle a lease renewal by heartbeat, which this server has granted, or won as master."""
        self.renewed_at = self.now

    def foreign_lease_ended(self) -> None:
        """Handle the end of another server's lease. By default, propose queued updates."""
        self.propose_next()

    def voted_early(self, link: Link) -> None:
        """Handle this server's pipelined vote for a future *link*, possibly its own proposal."""

    def last_link_ahead_of(self, read: Command) -> int:  # noqa: ARG002 - for strategies
        """Return the last link that a master must have learned before it answers *read*."""
        # Once this server has proposed or promised in this instance, its link may be chosen.
        return self.instance - 1 if self.is_untouched else self.instance

    def time_to_read_at(self) -> int:
        """Return the replicated clock's time for a read; by default, the newest link's time."""
        return self.snapshot.time

    def keys_to_remove(self, count_max: int) -> list[str] | None:  # noqa: ARG002 - for a strategy
        """Return the stored keys that have expired; None if unknown, or more than *count_max*."""
        return None

    def _seconds_until_expiry(self) -> float:
        """Return the time until the next key expires; negative if its removal is overdue."""
        return inf

    def confirm_reads(self, reads: Sequence[LocalRead]) -> None:
        """Confirm *reads* without a clock. By default, queue them for a link."""
        for read in reads:
            RequestQueue.take_update(self, read.update, origin=read.origin)
        self.propose_next()

    def release_read(self, read: LocalRead) -> None:
        """Answer *read*, which a quorum or the lease has confirmed."""
        request_id = read.update.request_id
        outcome = read.outcome
        if read.origin == self.uid:
            self.answer(request_id, outcome)
        elif self.lists(read.origin):  # Only members may get data.
            answered = Answered(request_id=request_id, link=outcome.link, result=outcome.result)
            self.send(read.origin, answered)

    def retry_read(self, read: LocalRead) -> None:
        """Start *read* over: it could not be confirmed."""
        self.take_update(read.update, origin=read.origin)
        self.propose_next()

    # -- between events ----------------------------------------------------------------------------
    #
    # The driver calls these methods even while the last event's save is running. So they must not
    # vote, propose or learn, and may only send what is true whether or not that save succeeds.

    def read_at_once(self, commands: Mapping[K, Command]) -> dict[K, Result]:  # noqa: ARG002
        """
        Return the results of the reads in *commands* that can be served now; none by default.

        It changes nothing. The caller must confirm the results, by vouches or by the lease.
        """
        return {}

    def take_reads_at_once(self, requests: Sequence[Request]) -> Sequence[Request]:
        """Begin the reads in *requests* that need no event; return the others, by default all."""
        return requests

    def receive_at_once(self, envelope: Envelope) -> Envelope | None:
        """Handle one of this chain's READ_MESSAGES; return what is left of it for an event."""
        message = envelope.message
        if type(message) is AskVouch:
            self.receive_ask_vouch(envelope, message)
        elif type(message) is Answered:
            self.receive_answered(message)
        else:
            return envelope
        return None

    def take_outbox_at_once(self) -> Outbox:
        """Return the effects of these methods, which include no save, and forget them."""
        outbox = self.outbox
        self.outbox = Outbox()
        return outbox
