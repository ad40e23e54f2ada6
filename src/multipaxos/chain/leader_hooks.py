"""The hooks for clusters in which one server proposes for all."""

from collections.abc import Mapping
from typing import Any, TypeVar

from composable_paxos import PeerID
from multipaxos.chain.effects import LocalRead, Timer
from multipaxos.chain.events import EventKind
from multipaxos.chain.links import Chosen, Link
from multipaxos.chain.messages import Answered, Envelope, Forward
from multipaxos.chain.request_queue import RequestQueue
from multipaxos.machines.charter import admitted_by
from multipaxos.machines.state_machine import Command, Result

K = TypeVar("K")


class LeaderHooks(RequestQueue):
    """
    What the strategies ``master``, ``hand-over``, ``lease``, ``reads`` and ``forwarding`` share.

    *lease*: the timer that runs while this server may answer reads alone; None if it may not.
    *renewed_at*: when it last took part in a renewal without a link.
    """

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self.lease: Timer | None = None
        self.renewed_at = 0.0

    def leader(self) -> PeerID | None:
        """
        Return the server that proposes for all clients: the master, or whose turn it is.

        None: each server proposes for its own clients.
        """
        return self.master or (None if self.founding is None else self.whose_turn())

    def whose_turn(self) -> PeerID | None:
        """Return who proposes for all while there is no master; None: every server may."""
        return None

    def takes_part(self, uid: PeerID) -> bool:
        """
        Tell whether *uid* may vote and propose in this instance, as far as this server knows.

        A server that lost its memory may not while its request to be readmitted is pending.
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
        """Whether a hand-over is under way."""
        return False

    @property
    def is_ready_to_stop(self) -> bool:
        """Whether the work that ``prepare_to_stop`` began is done, and no update is queued."""
        return not (self.queue or self.is_handing_over)

    # -- forwarding --------------------------------------------------------------------------------

    def receive_forward(self, envelope: Envelope, message: Forward) -> None:
        """Take updates of another server's clients."""
        for update in message.updates:
            self.take_update(update, origin=envelope.sender)
        self.propose_next()

    def receive_answered(self, message: Answered) -> None:
        """Take the result of a read that was forwarded."""
        self.queue.pop(message.request_id, None)
        self.answer(message.request_id, Chosen(link=message.link, result=message.result))

    def ways_to(self, uid: PeerID) -> tuple[PeerID, ...]:
        """Return the servers that relay forwarded updates to *uid*: itself, by default."""
        return (uid,)

    def leader_is_late(self, uid: PeerID) -> None:
        """Note that the leader *uid* has not put forwarded updates into the chain in time."""

    # -- leases and local reads --------------------------------------------------------------------

    def _start_next_lease_timer(self) -> Timer:
        """Start the spare one of the two lease timers, before the request leaves; return it."""
        timer = Timer.LEASE_RIGHT if self.lease is Timer.LEASE_LEFT else Timer.LEASE_LEFT
        held_seconds = self.settings.held_lease_seconds
        self.set_timer(timer, held_seconds)
        self.set_timer(Timer.RENEWAL, held_seconds - self.settings.renewal_head_start_seconds)
        return timer

    def _trust_lease(self, timer: Timer) -> None:
        """Go over to the lease that *timer* has measured since before its request (OneReader)."""
        if self.lease is not None:
            self.cancel_timer(self.lease)
        self.lease, held_seconds = timer, self.settings.held_lease_seconds
        self.note(EventKind.LEASE_BEGAN, "is master", lease=timer, seconds=held_seconds)

    def _end_lease(self) -> None:
        """Stop answering reads alone. This is always safe, and is due before a lease runs out."""
        if self.lease is not None:
            self.note(EventKind.LEASE_ENDED, "is master no more", lease=self.lease)
            self.cancel_timer(self.lease)
            self.lease = None

    def lease_renewed(self) -> None:
        """Handle a renewal without a link, which this server has granted, or won as master."""
        self.renewed_at = self.now

    def foreign_lease_ended(self) -> None:
        """Handle the end of another server's lease: propose what waits, by default."""
        self.propose_next()

    def voted_early(self, link: Link) -> None:
        """Handle this server's early vote for *link*, which may be its own proposal."""

    def last_link_ahead_of(self, read: Command) -> int:  # noqa: ARG002 - for strategies
        """Return the last link that a master must have learned before it answers *read*."""
        return self.instance - 1 if self.is_untouched else self.instance

    def time_to_read_at(self) -> int:
        """Return the chain's time for a read made now: by default that of the newest link."""
        return self.snapshot.time

    def read_at_once(self, commands: Mapping[K, Command]) -> dict[K, Result]:  # noqa: ARG002
        """
        Return the results of those *commands* that are reads and need no event; none by default.

        It changes nothing. The caller must check that :attr:`lease` still runs afterwards.
        """
        return {}

    def release_read(self, read: LocalRead) -> None:
        """Answer *read*: the lease still ran after its value was read."""
        request_id, outcome = read.update.request_id, read.outcome
        if read.origin == self.uid:
            self.answer(request_id, outcome)
        elif isinstance(outcome, Chosen) and self.lists(read.origin):
            answered = Answered(request_id=request_id, link=outcome.link, result=outcome.result)
            self.send(read.origin, answered)

    def retry_read(self, read: LocalRead) -> None:
        """Start *read* over: the lease ended before the read could be answered."""
        self.take_update(read.update, origin=read.origin)
        self.propose_next()
