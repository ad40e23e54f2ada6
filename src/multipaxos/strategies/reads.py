"""A strategy with which the master serves reads under its lease."""

from typing import Any

from typing_extensions import override

from composable_paxos import PeerID
from multipaxos.chain.effects import LocalRead, Timer
from multipaxos.chain.links import Chosen, Link, RequestID, Update, busy_refusal
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.strategy import Strategy
from multipaxos.machines.execution.pipelined import with_read_cost_limit
from multipaxos.machines.state_machine import StateMachine, apply_safely
from multipaxos.machines.texts.sizes import fits_message


class LocalReads(BaseReplicatedValue):
    """
    Answers reads from this server's own state while its lease runs and no link is in flight.

    A link in flight may be chosen already, and learned elsewhere; a read must not be older than
    what another client has seen, so it waits for that link. Without a lease a read goes through the
    chain like a write. The exception is a master that is applying a slow link
    (``awaits_own_link``): it keeps the read, because it may renew its lease before that is done.

    Invariant (Linearizable, I11): at some instant between the read's call and its reply, the value
    was the newest chosen value. That instant is when the runtime finds the lease still running.
    """

    strategy = Strategy("reads", for_masters=True)

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self.pending_reads: dict[tuple[RequestID, PeerID], tuple[Update, int]] = {}
        """By request id and the client's server: each waiting read, and the link that it awaits."""

    @override
    def take_update(self, update: Update, *, origin: PeerID) -> None:
        """Handle the client request *update* if it can be a local read; otherwise call super()."""
        command = update.command
        may_read_locally = self.lease or self.awaits_own_link
        # takes_link(): some reads depend on the time, which only a link can record.
        if not (may_read_locally and self.machine.is_read(command)) or self.takes_link(command):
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

    @override
    def release_read(self, read: LocalRead) -> None:
        """Send the result. If it fits no message, propose the read, so that its origin runs it."""
        outcome = read.outcome
        remote_result = None
        if read.origin != self.uid and isinstance(outcome, Chosen):
            remote_result = outcome.result
        if remote_result is not None and not fits_message(remote_result, self.link_bytes_max):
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
