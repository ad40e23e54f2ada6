"""A strategy with which the master serves reads from its own state, without a link."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, TypeAlias

from typing_extensions import override

from composable_paxos import PeerID
from multipaxos.chain.effects import LocalRead, Timer
from multipaxos.chain.links import Chosen, Link, RequestID, Update, busy_refusal
from multipaxos.chain.messages import Answered, AskVouch, Envelope, Vouch
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.request_queue import Request
from multipaxos.chain.strategy import Strategy
from multipaxos.machines.execution.pipelined import with_read_cost_limit
from multipaxos.machines.state_machine import StateMachine, apply_safely
from multipaxos.machines.texts.sizes import fits_message

ReadKey: TypeAlias = tuple[RequestID, PeerID]
"""A read's request id, and the server of its client."""

READ_ROUND = Timer("read round")


@dataclass(slots=True)
class ReadRound:
    """The *reads* that were waiting when the master sent an AskVouch, and the replies so far."""

    reads: Sequence[LocalRead]
    vouches: dict[PeerID, Vouch] = field(default_factory=dict)

    @property
    def instance(self) -> int:
        """The link that was in progress when the oldest of the results was computed."""
        return self.reads[0].instance


class LocalReads(BaseReplicatedValue):
    """
    Answers reads from the master's own state, once it is confirmed that no rival has written.

    The master computes the result while it has a lease. Its link in flight may be chosen already,
    and learned elsewhere, so a read waits for that link. Without a lease a read goes through the
    chain like a write. The exception is a master that is applying a slow link
    (``awaits_own_link``): it keeps the read, because it may renew its lease before that is done.

    The result leaves once an accept quorum has *vouched*, after the read arrived, that it has
    promised nothing from the master's link on. A rival needs a promise from that quorum, so it has
    proposed nothing before the read. That argument needs no clock. A follower sends its vouch with
    the reads that it forwards; for all other reads, the master asks in a *round*. A read that is
    not confirmed goes through the chain. (Ongaro, Consensus, 2014, 6.4: the read index)

    With the setting *lease_reads*, the driver checks that the lease still runs instead.

    Invariant (Linearizable, I11): at some instant between the read's call and its reply, the value
    was the newest chosen value.
    """

    strategy = Strategy("reads", for_masters=True)

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self.pending_reads: dict[ReadKey, tuple[Update, int]] = {}
        """Each read that waits for a link, and that link."""
        self.read_rounds: dict[str, ReadRound] = {}
        """The open rounds by their ids, oldest first."""
        self._carried_vouches: dict[ReadKey, Vouch] = {}
        """The vouch that came with each forwarded read."""
        self._rounds_at_timer: tuple[str, ...] = ()
        """The rounds that were open when the timer was set; empty if it does not run."""

    # -- computing the result ----------------------------------------------------------------------

    @override
    def take_update(self, update: Update, *, origin: PeerID) -> None:
        """Handle the client request *update* if it can be a local read; otherwise call super()."""
        command = update.command
        # takes_link(): some reads depend on the time, which only a link can record.
        if not (self._may_read_locally() and self.machine.is_read(command)) or self.takes_link(
            command
        ):
            super().take_update(update, origin=origin)
        elif (update.request_id, origin) in self.pending_reads:
            return  # A follower's forwarded request was retransmitted or duplicated.
        elif len(self.pending_reads) >= self.settings.queue_max:
            refusal = busy_refusal(f"{len(self.pending_reads)} reads are already waiting")
            self.answer(update.request_id, refusal)
        else:
            awaited_link = self.last_link_ahead_of(command)
            if awaited_link < self.instance and self.lease:
                self._read(
                    update, origin, with_read_cost_limit(self.machine, self.time_to_read_at())
                )
            else:
                self.pending_reads[update.request_id, origin] = update, awaited_link

    def _may_read_locally(self) -> bool:
        if not (self.lease or self.awaits_own_link):
            return False
        return self.settings.lease_reads or self.uses_vouches

    @override
    def lease_renewed(self) -> None:
        super().lease_renewed()
        if self.pending_reads and self.lease:
            self.answer_due_reads()

    @override
    def instance_began(self, *, learned: Link | None) -> None:
        super().instance_began(learned=learned)
        if self.lease is None:
            self._requeue_reads()
        else:
            self._redo_reads_of_old_lease()
            self.answer_due_reads()

    @override
    def timeout(self, timer: Timer) -> None:
        super().timeout(timer)
        if self.lease is None:
            self._requeue_reads()

    def _redo_reads_of_old_lease(self) -> None:
        """Redo this event's reads under the previous lease, whose timer may soon be reused."""
        if self.outbox.reads and self.outbox.reads[0].lease is not self.lease:
            for read in self.outbox.reads:
                key = read.update.request_id, read.origin
                self.pending_reads[key] = read.update, self.instance - 1
            self.outbox.reads = ()

    def answer_due_reads(self) -> None:
        """Answer all reads whose link is decided."""
        due = [
            key
            for key, (_, awaited_link) in self.pending_reads.items()
            if awaited_link < self.instance
        ]
        machine = (
            with_read_cost_limit(self.machine, self.time_to_read_at()) if due else self.machine
        )
        for request_id, origin in due:
            update, _ = self.pending_reads.pop((request_id, origin))
            self._read(update, origin, machine)

    def _read(self, update: Update, origin: PeerID, machine: StateMachine) -> None:
        assert self.lease is not None, "only a master reads locally"
        _, result = apply_safely(machine, self.snapshot.value, update.command)
        outcome = Chosen(link=self.instance - 1, result=result)
        read = LocalRead(update=update, origin=origin, outcome=outcome, lease=self.lease)
        self.read_locally(read)

    def _requeue_reads(self) -> None:
        reads = self.pending_reads
        self.pending_reads = {}
        for (_, origin), (update, _) in reads.items():
            self.take_update(update, origin=origin)

    # -- confirming it -----------------------------------------------------------------------------

    @override
    def confirm_reads(self, reads: Sequence[LocalRead]) -> None:
        """Release the reads that their own vouch confirms, and begin one round for the others."""
        unconfirmed = []
        for read in reads:
            carried = self._carried_vouches.pop((read.update.request_id, read.origin), None)
            if self._are_reads_confirmed({read.origin: carried} if carried else {}, read.instance):
                self.release_read(read)
            else:
                unconfirmed.append(read)
        if not self.pending_reads:
            self._carried_vouches.clear()  # Their reads were refused, or went through the chain.
        if unconfirmed:
            self._ask_for_vouches(unconfirmed)

    def _ask_for_vouches(self, reads: Sequence[LocalRead]) -> None:
        request = AskVouch(round_id=self._new_round_id())
        self.read_rounds[request.round_id] = ReadRound(reads)
        for uid in self.peers:
            self.send(uid, request)
        if not self._rounds_at_timer:
            self._set_read_round_timer()

    def _new_round_id(self) -> str:
        """Return a random id, which no reply from before a restart can have."""
        return self.draw_name()

    @override
    def receive_vouch(self, envelope: Envelope, message: Vouch) -> None:
        """Count a reply, or keep the vouch for the reads that it carries."""
        super().receive_vouch(envelope, message)
        if not self.settings.lease_reads and (self.pending_reads or self.outbox.reads):
            for update in message.reads:
                self._carried_vouches[update.request_id, envelope.sender] = message
        read_round = self.read_rounds.get(message.round_id)
        if read_round is None:
            return
        read_round.vouches[envelope.sender] = message
        if self._are_reads_confirmed(read_round.vouches, read_round.instance):
            for read in self.read_rounds.pop(message.round_id).reads:
                self.release_read(read)
        elif not self._may_round_succeed(read_round, message):
            self._give_up_read_round(message.round_id)

    def _are_reads_confirmed(self, vouches: Mapping[PeerID, Vouch], instance: int) -> bool:
        """Return whether *vouches* and this server's own confirm a result from *instance*."""
        vouchers = [
            uid
            for uid, vouch in ((self.uid, self.vouch()), *vouches.items())
            if self._is_vouch_of_member(uid, vouch) and self._does_vouch_cover(vouch, instance)
        ]
        return (
            self._are_enough_vouchers(vouchers)
            and self._has_same_members(instance)
            and self.is_elected
        )

    def _is_vouch_of_member(self, uid: PeerID, vouch: Vouch) -> bool:
        """Require the listed incarnation: one that has lost its disk has forgotten its promises."""
        charter = self.snapshot.charter
        return charter is not None and charter.has_voter(uid, vouch.birth)

    def _does_vouch_cover(self, vouch: Vouch, instance: int) -> bool:
        return vouch.no_promise_since <= instance

    def _are_enough_vouchers(self, vouchers: Sequence[PeerID]) -> bool:
        return self.quorums.have_accepted(vouchers)

    def _has_same_members(self, instance: int) -> bool:
        """Return whether the present quorums are those of *instance*."""
        return self._members_since() < instance

    def _may_round_succeed(self, read_round: ReadRound, vouch: Vouch) -> bool:
        """Return False if a peer has promised, which a link resolves, or the term has ended."""
        instance = read_round.instance
        is_same_term = self.is_elected and self._has_same_members(instance)
        return is_same_term and self._does_vouch_cover(vouch, instance)

    def _set_read_round_timer(self) -> None:
        self._rounds_at_timer = tuple(self.read_rounds)
        if self._rounds_at_timer:
            self.set_timer(READ_ROUND, self.settings.retransmit_seconds / 2)

    def timeout_read_round(self) -> None:
        """Send the reads that no quorum has confirmed in time through the chain."""
        for round_id in self._rounds_at_timer:
            if round_id in self.read_rounds:
                self._give_up_read_round(round_id)
        self._set_read_round_timer()

    def _give_up_read_round(self, round_id: str) -> None:
        for read in self.read_rounds.pop(round_id).reads:
            self.retry_read(read)

    # -- answering ---------------------------------------------------------------------------------

    @override
    def release_read(self, read: LocalRead) -> None:
        """Send the result. If it fits no message, propose the read, so that its origin runs it."""
        if read.origin != self.uid and not fits_message(read.outcome.result, self.link_bytes_max):
            super().take_update(read.update, origin=read.origin)
            self.propose_next()
        else:
            super().release_read(read)

    @override
    def retry_read(self, read: LocalRead) -> None:
        """Send *read* through the chain. A local retry, as in super(), may outlast every lease."""
        awaits_renewal = self.awaits_own_link and not self.lease
        take_update = self.take_update if awaits_renewal else super().take_update
        take_update(read.update, origin=read.origin)
        self.propose_next()

    # -- between events ----------------------------------------------------------------------------

    @override
    def take_reads_at_once(self, requests: Sequence[Request]) -> Sequence[Request]:
        """At the master, compute the results that need not wait, and begin their round."""
        lease = self.lease
        if lease is None or not self.uses_vouches:
            return super().take_reads_at_once(requests)
        results = self.read_at_once({request_id: command for request_id, command, _ in requests})
        reads = []
        for update in self._register_requests(each for each in requests if each[0] in results):
            outcome = Chosen(link=self.instance - 1, result=results[update.request_id])
            reads.append(LocalRead(update=update, origin=self.uid, outcome=outcome, lease=lease))
        self.confirm_reads(reads)
        return [request for request in requests if request[0] not in results]

    @override
    def receive_at_once(self, envelope: Envelope) -> Envelope | None:
        """Handle a vouch, unless one of its reads must wait or may need a link."""
        message = envelope.message
        if type(message) is not Vouch:
            return super().receive_at_once(envelope)
        if message.reads:
            others = self._answer_carried_reads(envelope.sender, message)
            return replace(envelope, message=replace(message, reads=others)) if others else None
        read_round = self.read_rounds.get(message.round_id)
        if read_round is None:
            return None
        # The result of a forwarded read may fit no message, and then needs a link.
        are_local = all(read.origin == self.uid for read in read_round.reads)
        if not (are_local and self._may_round_succeed(read_round, message)):
            return envelope
        self.receive_vouch(envelope, message)
        return None

    def _answer_carried_reads(self, uid: PeerID, vouch: Vouch) -> tuple[Update, ...]:
        """Answer the reads that *vouch* confirms and that need not wait; return the others."""
        if not (self.uses_vouches and self._are_reads_confirmed({uid: vouch}, self.instance)):
            return vouch.reads
        results = self.read_at_once({update.request_id: update.command for update in vouch.reads})
        others = []
        for update in vouch.reads:
            request_id = update.request_id
            if request_id in results and fits_message(results[request_id], self.link_bytes_max):
                link = self.instance - 1
                self.send(
                    uid, Answered(request_id=request_id, link=link, result=results[request_id])
                )
            else:
                others.append(update)
        return tuple(others)
