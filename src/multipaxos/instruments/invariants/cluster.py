"""
Checks the invariants of one cluster from outside, event by event.

The checkers see what no server does: every disk, message and answer. They use none of the
protocol's own logic. The same checkers serve the simulator and the traces of a real cluster.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol

from composable_paxos import LOWEST, Accept, Accepted, PeerID, Prepare, Promise, ProposalID, Quorums
from multipaxos.chain.effects import Answer, Outbox, Save
from multipaxos.chain.events import EventKind
from multipaxos.chain.links import DurableState, EarlyVote, Link, Outcome, Snapshot, tag_of
from multipaxos.chain.messages import Envelope
from multipaxos.chain.replicated_value import MASTERS_NUMBER
from multipaxos.instruments.invariants.applied_state import AppliedStateChecker
from multipaxos.instruments.invariants.durability import check_saved_before_sent
from multipaxos.instruments.invariants.leases import LeaseChecker
from multipaxos.instruments.invariants.names import APPLIED_ONCE
from multipaxos.instruments.invariants.promises import check_accepted_within_promise
from multipaxos.instruments.invariants.quorums import QuorumTables
from multipaxos.instruments.invariants.violation import (
    InvariantViolation,
    OnViolation,
    raise_violation,
    server_violation,
)
from multipaxos.instruments.invariants.vote_records import ChosenLink
from multipaxos.instruments.invariants.votes import VoteTracker
from multipaxos.machines.state_machine import Command, StateMachine
from multipaxos.speed.pipelining import AcceptedEarly

UNSEEN_SNAPSHOT = Snapshot()
"""The placeholder for an unknown snapshot; traces contain none."""

# Looking up an enum member is slow.
ACCEPTED = EventKind.ACCEPTED
ACCEPTED_EARLY = EventKind.ACCEPTED_EARLY
"""An early vote is for a pipelined link. It counts only if the expected predecessor is chosen."""
VOTE_EVENTS = frozenset({ACCEPTED, ACCEPTED_EARLY, EventKind.PROMISED})
"""The kinds of event that are checked in an outbox."""
VOTE_REVEALING_MESSAGES = frozenset({Prepare, Promise, Accept, Accepted, AcceptedEarly})
"""The message types that reveal more than which link their sender has reached."""


class Disk(Protocol):
    """What survives a server's process: the *state* saved last, and how often it was lost."""

    state: DurableState | None
    life: int
    """The incarnation number, which grows each time the disk is lost."""


@dataclass(slots=True)
class ObservedDisk:
    """A :class:`Disk` as a trace or an explored state shows it."""

    state: DurableState | None = None
    life: int = 0


class Invariants:
    """
    The global view of a cluster, and the checks on it.

    The checkers are *quorums*, *votes*, *applied* and *leases*.
    """

    def __init__(
        self,
        disks: Mapping[PeerID, Disk],
        *,
        machine: StateMachine,
        sessions_max: int,
        on_chosen: Callable[[ChosenLink], None],
        unseen: Callable[[int], int] = lambda _link: 0,
        on_violation: OnViolation = raise_violation,
        quorums: QuorumTables | None = None,
    ) -> None:
        """
        Observe *disks*, and call *on_chosen* at the instant when a link is chosen.

        Links are applied to *machine*, which remembers *sessions_max* clients. *quorums* defaults
        to majorities until servers report their own. *unseen* returns a bit set of the servers that
        may have voted on a link unobserved. *on_violation* receives each violation; unless it
        raises, checking continues.
        """
        self.disks = disks
        self.on_violation = on_violation
        self.on_chosen = on_chosen
        self.quorums = quorums or QuorumTables(tuple(disks))
        self.votes = VoteTracker(self.quorums, self._record_chosen, unseen, self._report_violation)
        self.applied = AppliedStateChecker(self.votes, machine, sessions_max=sessions_max)
        self.votes.charter_before = self.applied.model.charter_before
        self.run_check = self.votes.run_check
        self.leases = LeaseChecker()
        self.seen: dict[PeerID, tuple[int, DurableState]] = {}
        """For each server, its incarnation number and the state that was last seen on its disk."""

    @property
    def chosen(self) -> Mapping[int, ChosenLink]:
        """What is chosen, by link."""
        return self.votes.chosen

    def observer(self, uid: PeerID, quorums: Quorums | None = None) -> "ServerCheck":
        """Return the checker for a new process of *uid*, which uses *quorums*."""
        if quorums is not None:
            self.quorums.set_quorums(uid, quorums)
        return ServerCheck(self, uid, self.disks[uid])

    def take_as_chosen(self, link: int, value: Link) -> None:
        """Assume that *value* was chosen before the run, and trust what the disks hold now."""
        for uid, disk in self.disks.items():
            if disk.state is not None:
                self.seen[uid] = (disk.life, disk.state)
        self.votes.chosen[link] = ChosenLink(
            link=link, proposal_id=LOWEST, value=value, acceptors=tuple(self.disks)
        )
        self.applied.extend_model()

    def check_return(
        self, uid: PeerID, command: Command, answer: Answer, *, earlier: Outcome | None
    ) -> None:
        """Check an acknowledgement: it is in the chain, on the disk, and the same each time."""
        self.run_check(partial(self.applied.check_answer, uid, command, answer, earlier=earlier))

    def _report_violation(self, violation: InvariantViolation) -> None:
        self.on_violation(violation)

    def _record_chosen(self, chosen: ChosenLink) -> None:
        self.applied.extend_model()
        self.on_chosen(chosen)


class ServerCheck:
    """Checks what one server process saves and sends."""

    def __init__(self, cluster: Invariants, uid: PeerID, disk: Disk) -> None:
        self.cluster = cluster
        self.uid = uid
        self.disk = disk
        incarnation, before = cluster.seen.get(uid, (disk.life, None))
        self.before = before if incarnation == disk.life else None
        """The durable state before the newest save, as far as it was seen."""
        self._last_counted_votes: tuple[int, object] = (-1, None)
        """The link and the votes that were counted last."""
        self._last_checked_message: tuple[object, int, DurableState | None] = (None, 0, None)
        """The message that was checked last, which most often goes to several servers."""
        if disk.state is not None:
            self._check_start(disk.state)

    def saved(self, outbox: Outbox) -> None:
        """Check the state that is on the disk now against the previous state."""
        assert outbox.save is not None
        state = outbox.save.state
        before = self.before
        acceptor = state.acceptor
        counted_link, counted_acceptor = self._last_counted_votes
        is_counted = counted_acceptor is acceptor and counted_link == state.instance
        # Several votes may have been cast before one save: an acceptance first.
        self._count_votes(state, outbox)
        # This comes last, so that links that are chosen in one save are reported in order.
        if acceptor.accepted_id.number > 0 and not is_counted:
            self._record_acceptance(state.instance, acceptor.accepted_id, acceptor.accepted_value)
        for vote in state.early_votes:
            self.cluster.votes.record_early_vote(vote, self.uid, incarnation=self.disk.life)
        self._check_position(state, is_counted=is_counted)
        if outbox.save.decided or before is None or before.snapshot is not state.snapshot:
            self.cluster.run_check(self._check_applied, outbox.save, before)
        self.before = state
        self._last_counted_votes = (state.instance, state.acceptor)
        self.cluster.seen[self.uid] = (self.disk.life, state)

    def sent(self, envelope: Envelope) -> None:
        """Check what the message reveals against the disk of its sender."""
        message = envelope.message
        link = envelope.instance
        state = self.disk.state
        if (
            type(message) not in VOTE_REVEALING_MESSAGES
            and state is not None
            and link <= state.instance
        ):
            return
        last_message, last_link, last_state = self._last_checked_message
        if last_message is message and last_link == link and last_state is state:
            return
        self._last_checked_message = (message, link, state)
        votes = self.cluster.votes
        try:
            check_saved_before_sent(envelope, state, votes, self.uid)
        except InvariantViolation as violation:
            self.cluster.on_violation(violation)
        if isinstance(message, (Promise, Accepted)):
            votes.record_voter(link, message.proposal_id, self.uid, incarnation=self.disk.life)
        elif isinstance(message, Accept):
            votes.record_accept_request(link, message.proposal_id, message.value)

    def delivered(self, envelope: Envelope) -> None:
        """Record whose promises reach this server: they form the quorum that it will count."""
        message = envelope.message
        if type(message) is Promise and message.proposal_id.uid == self.uid:
            self.cluster.votes.record_promise_delivery(
                envelope.instance, message.proposal_id, message.acceptor
            )

    def _check_applied(self, save: Save, before: DurableState | None) -> None:
        """Check that the saved decisions were chosen, and that the state is their result."""
        state = save.state
        applied = self.cluster.applied
        if save.decided:
            since = 0 if before is None else before.instance
            applied.check_decided(self.uid, save.decided, since=since, until=state.instance)
        if state.snapshot is UNSEEN_SNAPSHOT:
            if before is None or before.instance != state.instance:
                applied.check_position(self.uid, state.instance)
        elif before is None or before.snapshot is not state.snapshot:
            # After one link, compare only what it changed; otherwise compare everything.
            in_full = len(save.decided) != 1 or save.decided[0].number != state.instance - 1
            applied.check_snapshot(self.uid, state.instance, state.snapshot, in_full=in_full)

    def _check_start(self, state: DurableState) -> None:
        """Check that the disk of a starting process holds what was saved before."""
        self._check_no_rollback(state)
        self.cluster.votes.record_promise(
            state.instance, state.acceptor.promised_id, self.uid, incarnation=self.disk.life
        )

    def _check_no_rollback(self, state: DurableState) -> None:
        if self.before is not None and state.instance < self.before.instance:
            action = f"goes back to link {state.instance}"
            why = f"; it was at link {self.before.instance} before"
            self.cluster.on_violation(
                server_violation(APPLIED_ONCE, state.instance, self.uid, action, why)
            )

    def _check_position(self, state: DurableState, *, is_counted: bool) -> None:
        acceptor = state.acceptor
        votes = self.cluster.votes
        link = state.instance
        accepted_id = acceptor.accepted_id
        promised_id = acceptor.promised_id
        if accepted_id > promised_id:
            self.cluster.run_check(
                check_accepted_within_promise, link, accepted_id, promised_id, self.uid
            )
        self._check_no_rollback(state)
        if is_counted:
            return
        # An early vote that takes effect is not a new vote. Early votes use the proposal number
        # that is reserved for the master, and identify their value by its tag, a unique id.
        early_votes = None
        if promised_id.number == MASTERS_NUMBER:
            early_votes = votes.link_record(link).early_votes
        is_promoted = early_votes and (self.uid, tag_of(acceptor.accepted_value)) in early_votes
        if promised_id.number > 0 and not is_promoted:
            votes.record_voter(link, acceptor.promised_id, self.uid, incarnation=self.disk.life)
        votes.record_promise(link, acceptor.promised_id, self.uid, incarnation=self.disk.life)

    def _count_votes(self, state: DurableState, outbox: Outbox) -> None:
        acceptor = state.acceptor
        for event in outbox.events:
            # A vote and the decision of its link may share one save. The saved state is then at a
            # later link, and only the events show the vote.
            if event.kind not in VOTE_EVENTS:
                continue
            details: Mapping[str, Any] = event.details
            link = details["instance"]
            proposal_id = details["proposal_id"]
            if event.kind is ACCEPTED_EARLY:
                after = details["after"]
                value = details["value"]
                vote = EarlyVote(link=link, after=after, proposal_id=proposal_id, value=value)
                self.cluster.votes.record_early_vote(vote, self.uid, incarnation=self.disk.life)
            elif event.kind is ACCEPTED:
                if link != state.instance or proposal_id != acceptor.accepted_id:
                    self._record_acceptance(link, proposal_id, details["value"])
            elif link != state.instance:
                self._record_promise(link, proposal_id)

    def _record_promise(self, link: int, proposal_id: ProposalID) -> None:
        votes = self.cluster.votes
        votes.record_voter(link, proposal_id, self.uid, incarnation=self.disk.life)
        votes.record_promise(link, proposal_id, self.uid, incarnation=self.disk.life)

    def _record_acceptance(self, link: int, proposal_id: ProposalID, value: Any) -> None:
        self.cluster.votes.record_acceptance(
            link, proposal_id, value, self.uid, incarnation=self.disk.life
        )
