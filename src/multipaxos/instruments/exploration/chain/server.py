"""
One server in the model checker: its local states, and the effect of each event on them.

A local state is a process and an inbox, which holds all messages to it that may still matter. An
event's effect, its outbox, depends only on the process. So it is computed once and cached.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from functools import cache

from composable_paxos import Accept, Accepted, Nack, Prepare, Promise
from multipaxos.chain.effects import Outbox
from multipaxos.chain.links import DurableState
from multipaxos.chain.messages import Answered, CatchUp, Decided, Envelope, Forward, Sync
from multipaxos.chain.replicated_value import MASTERS_NUMBER, BaseReplicatedValue
from multipaxos.instruments.exploration.chain.bounds import UNCOUNTED_TIMERS, ChainBounds
from multipaxos.instruments.exploration.chain.events import (
    CheckLease,
    ClientRequest,
    Event,
    EventResult,
    EventRunner,
    FinishApplying,
    FireTimer,
    HandOver,
    LoseDisk,
    Receive,
    Restart,
    effects_before_save,
    split_at_save,
)
from multipaxos.instruments.exploration.chain.lease_timers import LeaseTimerModel, timer_bit
from multipaxos.instruments.exploration.chain.process import ProcessState
from multipaxos.instruments.exploration.chain.states import (
    EventOutcome,
    LocalState,
    MessagesByReceiver,
    Outboxes,
    OutcomeCache,
    Transition,
)
from multipaxos.instruments.exploration.roles.network import single_bits
from multipaxos.instruments.exploration.state_keys import KeyBuilder
from multipaxos.instruments.invariants.cluster import VOTE_EVENTS
from multipaxos.instruments.invariants.names import INVARIANT_NAMES
from multipaxos.instruments.invariants.non_members import check_receiver_is_member
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.speed.heartbeats import RenewLease
from multipaxos.speed.pipelining import AcceptEarly, AcceptedEarly, Pipelining

PAXOS_MESSAGES = (Prepare, Promise, Accept, Accepted, Nack)


@dataclass(eq=False)
class ChainServer:
    """The states and transitions discovered so far for the server at position *index*."""

    index: int
    bounds: ChainBounds
    replica_class: type[BaseReplicatedValue]
    lease_timers: LeaseTimerModel
    key_builder: KeyBuilder

    def __post_init__(self) -> None:
        self.runner = EventRunner(self.index, self.bounds, self.replica_class)
        self.all_servers: list[ChainServer] = []
        self.processes: list[ProcessState] = []
        self.messages: list[Envelope] = []
        """The messages to this server. Each has one bit in a set of messages."""
        self.sender_disk_losses: list[int] = []
        """For each message, how often its sender had lost its disk."""
        self.local_states: list[LocalState] = []
        """The local states, by number."""
        self.process_numbers: dict[object, int] = {}
        self._message_bits: dict[object, int] = {}
        self._local_numbers: dict[tuple[int, int], int] = {}
        self._outcome_caches: dict[int, OutcomeCache] = {}
        """The cached event outcomes, by process number."""
        self._relevant_messages_by_link: list[int] = [0] * (self.bounds.links + 2)
        self._observable_effects: dict[object, tuple[int, Outboxes]] = {}
        """The number and the outboxes of each kind of step that the checkers can tell apart."""
        self.receive = cache(self._receive)

    def local_state_number(self, process: int, inbox: int) -> int:
        """Return the number of the state with *process* and what still matters of *inbox*."""
        replica = self.processes[process].replica
        inbox &= self._relevant_messages_by_link[min(replica.instance, self.bounds.links + 1)]
        number = self._local_numbers.get((process, inbox))
        if number is None:
            number = self._local_numbers[process, inbox] = len(self.local_states)
            trusted_lease = 0 if replica.lease is None else timer_bit(self.index, replica.lease)
            self.local_states.append(LocalState(process, inbox, trusted_lease))
        return number

    def initial_state(self, result: EventResult) -> tuple[int, Transition]:
        """Return the local state of a server that has just started, and the step of starting."""
        step = self._build_transition(result)
        assert step is not None, "nothing is proposed at the start"
        return self.local_state_number(step.process, 0), step

    def _receive(self, local_state: int, messages: int) -> int:
        """Return the number of the state *local_state* with *messages* in its inbox."""
        before = self.local_states[local_state]
        return self.local_state_number(before.process, before.inbox | messages)

    # -- what can happen ---------------------------------------------------------------------------

    def outcomes(self, local_state: int) -> Iterator[tuple[EventOutcome, int]]:
        """Yield (outcome, next local state) for each effective event except client requests."""
        before = self.local_states[local_state]
        if before.outcomes is None:
            cached = self._outcome_cache(before)
            outcomes = cached.spontaneous
            for bit in sorted(cached.deliveries):
                if bit & before.inbox:
                    outcomes += cached.deliveries[bit]
            before.outcomes = outcomes
            next_states = [
                self.local_state_number(outcome.step.process, before.inbox) for outcome in outcomes
            ]
            before.next_states = tuple(next_states)
        return zip(before.outcomes, before.next_states, strict=True)

    def stateless_replies(self, local_state: LocalState) -> MessagesByReceiver:
        """
        Return the replies to those messages in the inbox that leave *local_state* unchanged.

        The model sends them at once. That rules out no run, because the network may delay them.
        """
        if local_state.stateless_replies is None:
            replies_by_receiver: dict[int, int] = {}
            for bit, replies in sorted(self._outcome_cache(local_state).stateless_replies.items()):
                if bit & local_state.inbox:
                    for receiver, messages in replies:
                        earlier_messages = replies_by_receiver.get(receiver, 0)
                        replies_by_receiver[receiver] = earlier_messages | messages
            local_state.stateless_replies = tuple(replies_by_receiver.items())
        return local_state.stateless_replies

    def call_outcomes(
        self, local_state: int, call: ClientRequest, *, may_crash: bool
    ) -> Iterator[tuple[EventOutcome, int]]:
        """Yield the outcomes of *call*, complete or interrupted, each with the next local state."""
        before = self.local_states[local_state]
        calls = self._outcome_cache(before).calls
        outcomes = calls.get((call, may_crash))
        if outcomes is None:
            is_listening = self.processes[before.process].is_listening
            uninterrupted = self._outcome(before.process, call) if is_listening else None
            outcomes = () if uninterrupted is None else (uninterrupted,)
            if uninterrupted is not None and may_crash:
                outcomes += self._crash_outcomes(before.process, uninterrupted)
            calls[call, may_crash] = outcomes
        for outcome in outcomes:
            yield outcome, self.local_state_number(outcome.step.process, before.inbox)

    def _outcome_cache(self, local_state: LocalState) -> OutcomeCache:
        """Return the cache for the process of *local_state*, filled for its whole inbox."""
        process = local_state.process
        cached = self._outcome_caches.get(process)
        if cached is None:
            cached = OutcomeCache(tuple(self._spontaneous_outcomes(process)))
            self._outcome_caches[process] = cached
        untried = local_state.inbox & ~cached.tried_messages
        if untried and self.processes[process].is_listening:
            cached.tried_messages |= untried
            for bit in single_bits(untried):
                self._try_message(process, bit, cached)
        return cached

    def _try_message(self, process: int, bit: int, cached: OutcomeCache) -> None:
        uninterrupted = self._outcome(process, Receive(self.messages[bit.bit_length() - 1]))
        if uninterrupted is None:
            return
        outcomes = self._crash_outcomes(process, uninterrupted)
        if not _only_sends(uninterrupted.step, process):
            outcomes += (uninterrupted,)
        elif uninterrupted.step.messages:
            cached.stateless_replies[bit] = uninterrupted.step.messages
        if outcomes:
            cached.deliveries[bit] = outcomes

    def _spontaneous_outcomes(self, process: int) -> Iterator[EventOutcome]:
        for event in self._spontaneous_events(self.processes[process]):
            uninterrupted = self._outcome(process, event)
            if uninterrupted is not None:
                yield from self._crash_outcomes(process, uninterrupted)
                is_crash = isinstance(event, Restart | LoseDisk)
                step = uninterrupted.step
                if is_crash or step.messages or not _only_sends(step, process):
                    yield uninterrupted

    def _crash_outcomes(
        self, process: int, uninterrupted: EventOutcome
    ) -> tuple[EventOutcome, ...]:
        """Return the outcome of a crash during the event, unless it equals a crash before it."""
        if not (self.bounds.crashes and effects_before_save(uninterrupted.step.outboxes)):
            return ()
        event = uninterrupted.event
        assert not isinstance(event, Restart | LoseDisk), "a start saves before it sends"
        interrupted = self._outcome(process, Restart(during=event))
        assert interrupted is not None, "it sends no more than the whole event"
        return (interrupted,)

    def _spontaneous_events(self, process: ProcessState) -> Iterator[Event]:
        if process.halted:
            return
        if self.bounds.crashes:
            yield Restart()
        if self.bounds.losses:
            yield LoseDisk()
        if process.pending_reads:
            # The process has read the value, and has yet to check the clock.
            yield CheckLease(is_valid=True)
            yield CheckLease(is_valid=False)
            return
        if self.bounds.handovers and process.replica.master == process.replica.uid:
            yield HandOver()
        if process.replica.is_applying:
            yield FinishApplying()
        is_proposer = self.index < self.bounds.proposer_count
        for timer in sorted(process.timers):
            # Every server may fire the timers that end a lease, or save or announce a decision.
            if is_proposer or timer in UNCOUNTED_TIMERS:
                yield FireTimer(timer)

    def _outcome(self, process: int, event: Event) -> EventOutcome | None:
        before = self.processes[process]
        try:
            result = self.runner.run_event(before, event)
            step = self._build_transition(result)
            _check_receivers(result)
        except AssertionError as error:
            step = self._failing_transition(process, self._assertion_violation(error, before))
        except InvariantViolation as violation:
            step = self._failing_transition(process, violation)
        if step is None:
            return None
        needs_timer = 0
        if isinstance(event, CheckLease) and event.is_valid:
            needs_timer = timer_bit(self.index, before.pending_reads[0].lease)
        first = before.replica.instance
        last = max(first, self.processes[step.process].replica.instance)
        if isinstance(event, FireTimer | CheckLease) and last > max(first, self.bounds.links + 1):
            # A sole member decides without messages, and would renew its lease for ever.
            return None
        if isinstance(before.replica, Pipelining):
            # One vote may make the pipelined ("early") votes on later links take effect.
            last = max(last, self.bounds.links)
        return EventOutcome(event, step, tuple(range(first, last + 1)), needs_timer)

    def _build_transition(self, result: EventResult) -> Transition | None:
        """Turn *result* into a step, or return None if it exceeds the bounds."""
        sent = tuple(result.sent)
        if any(self._exceeds_round_bound(envelope) for envelope in sent):
            return None
        outboxes = tuple(result.outboxes)
        disk_before, _ = outboxes[0]
        disk_after = result.process.disk
        effects_key = self.key_builder.key(
            tuple(_checker_view(outbox, disk) for disk, outbox in outboxes)
        )
        # Steps that look the same to the checkers share their outboxes, which saves much memory.
        number, outboxes = self._observable_effects.setdefault(
            (effects_key, result.process.disk_losses), (len(self._observable_effects), outboxes)
        )
        affects_votes = (
            disk_before.snapshot is not disk_after.snapshot
            or disk_before.instance != disk_after.instance
            or disk_before.acceptor.accepted_id != disk_after.acceptor.accepted_id
            or disk_before.early_votes != disk_after.early_votes
            or any(isinstance(outgoing.message, Accept | Accepted) for outgoing in sent)
        )
        return Transition(
            effects_number=number,
            process=self._process_number(result.process),
            messages=self._messages_by_receiver(
                (outgoing for outgoing in sent if not self._is_dropped(outgoing)),
                disk_losses=result.process.disk_losses,
            ),
            timer_update=self.lease_timers.update_number(self.index, result.timer_changes),
            answers=tuple(
                answer
                for _, outbox in outboxes
                for part in split_at_save(outbox)
                for answer in part.answers
            ),
            outboxes=outboxes,
            affects_votes=affects_votes,
            disk_losses=result.process.disk_losses,
        )

    def _assertion_violation(
        self, error: AssertionError, before: ProcessState
    ) -> InvariantViolation:
        """Return the violation that a failed assertion of the server names."""
        rule, _, explanation = str(error).partition(": ")
        name = next((name for name in INVARIANT_NAMES if name.endswith(f" {rule}")), rule)
        description = f"{self.runner.membership.uid} stops: {explanation}"
        return InvariantViolation(name, before.replica.instance, description)

    def _failing_transition(self, process: int, violation: InvariantViolation) -> Transition:
        """Return a step that reports a *violation* detected on this server alone."""
        before = self.processes[process]
        return Transition(
            effects_number=-1,
            process=process,
            messages=(),
            timer_update=0,
            answers=(),
            outboxes=((before.disk, Outbox()),),
            affects_votes=True,
            failure=violation,
        )

    def _exceeds_round_bound(self, envelope: Envelope) -> bool:
        message = envelope.message
        if isinstance(message, RenewLease):
            return message.count > self.bounds.rounds
        # Rounds are numbered upward from the proposal number that is reserved for the master.
        return (
            isinstance(message, Prepare | Accept)
            and message.proposal_id.number > MASTERS_NUMBER + self.bounds.rounds
        )

    def _is_dropped(self, envelope: Envelope) -> bool:
        """Return whether *envelope* is beyond the last link, or is a redundant position report."""
        if isinstance(envelope.message, Sync):
            # With ``decided_by``, it also announces which proposal decided the previous link.
            return envelope.instance > 1 and envelope.decided_by is None
        return (
            isinstance(envelope.message, PAXOS_MESSAGES) and envelope.instance > self.bounds.links
        )

    def _process_number(self, process: ProcessState) -> int:
        key = process.key(self.key_builder)
        number = self.process_numbers.setdefault(key, len(self.processes))
        if number == len(self.processes):
            self.processes.append(process)
        return number

    # -- messages ----------------------------------------------------------------------------------

    def _messages_by_receiver(
        self, sent: Iterable[Envelope], *, disk_losses: int
    ) -> MessagesByReceiver:
        messages: dict[int, int] = {}
        for envelope in sent:
            receiver = self.bounds.uids.index(envelope.receiver)
            bit = self.all_servers[receiver].message_bit(envelope, disk_losses=disk_losses)
            messages[receiver] = messages.get(receiver, 0) | bit
        return tuple(messages.items())

    def message_bit(self, envelope: Envelope, *, disk_losses: int) -> int:
        """
        Return the bit of *envelope*, which is addressed to this server.

        *disk_losses* is the sender's count: votes before and after a disk loss are distinct.
        """
        comparable = envelope
        if isinstance(envelope.message, Forward | Answered):
            # A request forwarded to the master, or its reply: the sender's link is ignored.
            comparable = replace(envelope, instance=0)
        key: object = self.key_builder.key(comparable)
        if isinstance(envelope.message, (*PAXOS_MESSAGES, AcceptedEarly)):
            key = (key, disk_losses)
        bit = self._message_bits.get(key)
        if bit is None:
            bit = self._message_bits[key] = 1 << len(self.messages)
            self.messages.append(envelope)
            self.sender_disk_losses.append(disk_losses)
            for instance in range(len(self._relevant_messages_by_link)):
                if self._is_relevant(envelope, instance):
                    self._relevant_messages_by_link[instance] |= bit
        return bit

    def _is_relevant(self, envelope: Envelope, instance: int) -> bool:
        """
        Return whether *envelope* can still affect a receiver that is at link *instance*.

        Votes on a decided link no longer count. A request about a decided link only triggers a
        catch-up, as does the initial Sync of each server, which is always deliverable.
        """
        if isinstance(envelope.message, PAXOS_MESSAGES):
            return envelope.instance >= instance
        if isinstance(envelope.message, AcceptEarly | AcceptedEarly):
            return envelope.message.link >= instance
        is_catch_up = isinstance(envelope.message, CatchUp | Decided)
        return not is_catch_up or envelope.instance > instance


def _check_receivers(result: EventResult) -> None:
    """
    Check that no data goes to a server that was removed from the charter.

    This is checked here because the other checkers do not see steps that only reply.
    """
    charter = result.process.replica.snapshot.charter
    for envelope in result.sent:
        check_receiver_is_member(
            envelope, lambda link: charter if charter and link > charter.since else None
        )


def _only_sends(step: Transition, process: int) -> bool:
    """Return whether *step* leaves *process*, the clocks, the clients and the votes unchanged."""
    return step.process == process and not (step.timer_update or step.answers or step.affects_votes)


def _checker_view(outbox: Outbox, disk: DurableState) -> tuple[object, ...]:
    """Return all that the checkers see of *outbox* and of the *disk* before it."""
    votes = tuple(event for event in outbox.events if event.kind in VOTE_EVENTS)
    outputs = tuple((part.send, part.answers) for part in split_at_save(outbox))
    return disk, outbox.save, votes, outputs
