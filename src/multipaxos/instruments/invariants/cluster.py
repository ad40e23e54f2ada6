"""
The invariants of one cluster, watched from outside, event by event.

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
from multipaxos.instruments.invariants.applied import Applied
from multipaxos.instruments.invariants.durability import check_saved
from multipaxos.instruments.invariants.leases import LeaseWatch
from multipaxos.instruments.invariants.names import APPLIED_ONCE
from multipaxos.instruments.invariants.promises import check_within_promise
from multipaxos.instruments.invariants.quorums import QuorumsInUse
from multipaxos.instruments.invariants.records import ChosenLink
from multipaxos.instruments.invariants.violation import (
    InvariantViolation,
    OnViolation,
    blame,
    raise_it,
)
from multipaxos.instruments.invariants.votes import Votes
from multipaxos.machines.state_machine import Command, StateMachine
from multipaxos.speed.pipelining import AcceptedEarly

__all__ = ["UNSEEN_SNAPSHOT", "ChosenLink", "Disk", "Invariants", "ServerCheck"]

UNSEEN_SNAPSHOT = Snapshot()
"""The placeholder for an unknown snapshot; traces contain none."""

ACCEPTED, ACCEPTED_EARLY = EventKind.ACCEPTED, EventKind.ACCEPTED_EARLY  # Enums are slow.
VOTES = frozenset({ACCEPTED, ACCEPTED_EARLY, EventKind.PROMISED})
"""The kinds of outbox event that are checked."""
REVEALING = frozenset({Prepare, Promise, Accept, Accepted, AcceptedEarly})
"""The kinds of message that tell of more than their sender's link."""


class Disk(Protocol):
    """What survives a server's process: the *state* saved last, and how often it was lost."""

    state: DurableState | None
    life: int


@dataclass(slots=True)
class ShownDisk:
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
        on_violation: OnViolation = raise_it,
        quorums: QuorumsInUse | None = None,
    ) -> None:
        """
        Watch *disks*; tell *on_chosen* of each choice at the instant it is made.

        Links are applied to *machine*, which remembers *sessions_max* clients. *quorums* defaults
        to majorities until servers report their own. *unseen* returns a bit set of the servers that
        may have voted on a link unobserved. *on_violation* receives each violation; unless it
        raises, checking continues.
        """
        self.disks = disks
        self.on_violation = on_violation
        self.on_chosen = on_chosen
        self.quorums = quorums or QuorumsInUse(tuple(disks))
        self.votes = Votes(self.quorums, self._chosen, unseen, self._violated)
        self.applied = Applied(self.votes, machine, sessions_max=sessions_max)
        self.votes.charter_before = self.applied.model.charter_before
        self.run_check = self.votes.run_check
        self.leases = LeaseWatch()
        self.seen: dict[PeerID, tuple[int, DurableState]] = {}
        """For each server, the life of its disk and the state that was last seen on it."""

    @property
    def chosen(self) -> Mapping[int, ChosenLink]:
        """What is chosen, by link."""
        return self.votes.chosen

    def observer(self, uid: PeerID, quorums: Quorums | None = None) -> "ServerCheck":
        """Return the checker for a new process of *uid*, which uses *quorums*."""
        if quorums is not None:
            self.quorums.use(uid, quorums)
        return ServerCheck(self, uid, self.disks[uid])

    def take_as_chosen(self, link: int, value: Link) -> None:
        """Take *value*, and what the disks hold now, as given: the run begins after it."""
        for uid, disk in self.disks.items():
            if disk.state is not None:
                self.seen[uid] = (disk.life, disk.state)
        self.votes.chosen[link] = ChosenLink(
            link=link, proposal_id=LOWEST, value=value, acceptors=tuple(self.disks)
        )
        self.applied.extend()

    def check_return(
        self, uid: PeerID, command: Command, answer: Answer, *, earlier: Outcome | None
    ) -> None:
        """Check an acknowledgement: it is in the chain, on the disk, and the same each time."""
        self.run_check(partial(self.applied.answer, uid, command, answer, earlier=earlier))

    def _violated(self, violation: InvariantViolation) -> None:
        self.on_violation(violation)

    def _chosen(self, chosen: ChosenLink) -> None:
        self.applied.extend()
        self.on_chosen(chosen)


class ServerCheck:
    """Watches one process: what it makes durable, and what it sends."""

    def __init__(self, cluster: Invariants, uid: PeerID, disk: Disk) -> None:
        """Begin with what *disk* holds when the process starts."""
        self.cluster = cluster
        self.uid = uid
        self.disk = disk
        life, before = cluster.seen.get(uid, (disk.life, None))
        """The durable state before the newest save, as far as it was seen."""
        self.before = before if life == disk.life else None
        self._counted: tuple[int, object] = (-1, None)
        """The link and the votes that were counted last."""
        self._checked: tuple[object, int, DurableState | None] = (None, 0, None)
        """The message that was checked last, which most often goes to several servers."""
        if disk.state is not None:
            self._check_start(disk.state)

    def saved(self, outbox: Outbox) -> None:
        """Check the state that is on the disk now against the one before."""
        assert outbox.save is not None
        state, before = outbox.save.state, self.before
        acceptor = state.acceptor
        is_counted = self._counted[1] is acceptor and self._counted[0] == state.instance
        # Several votes may have been cast before one save: an acceptance first.
        self._count_votes(state, outbox)
        # This comes last, so that links that are chosen in one save are reported in order.
        if acceptor.accepted_id.number > 0 and not is_counted:
            self._accepted(state.instance, acceptor.accepted_id, acceptor.accepted_value)
        for vote in state.early_votes:
            self.cluster.votes.accepted_early(vote, self.uid, life=self.disk.life)
        self._check_position(state, is_counted=is_counted)
        if outbox.save.decided or before is None or before.snapshot is not state.snapshot:
            self.cluster.run_check(self._check_applied, outbox.save, before)
        self.before = state
        self._counted = (state.instance, state.acceptor)
        self.cluster.seen[self.uid] = (self.disk.life, state)

    def sent(self, envelope: Envelope) -> None:
        """Check what the message reveals against the disk of its sender."""
        message, link, state = envelope.message, envelope.instance, self.disk.state
        if type(message) not in REVEALING and state is not None and link <= state.instance:
            return
        checked = self._checked
        if checked[0] is message and checked[1] == link and checked[2] is state:
            return
        self._checked = (message, link, state)
        votes = self.cluster.votes
        try:
            check_saved(envelope, state, votes, self.uid)
        except InvariantViolation as violation:
            self.cluster.on_violation(violation)
        if isinstance(message, (Promise, Accepted)):
            votes.voted(link, message.proposal_id, self.uid, life=self.disk.life)
        elif isinstance(message, Accept):
            votes.asked(link, message.proposal_id, message.value)

    def delivered(self, envelope: Envelope) -> None:
        """Note whose promises reach this server: they are the quorum that it will count."""
        message = envelope.message
        if type(message) is Promise and message.proposal_id.uid == self.uid:
            self.cluster.votes.promise_reached(
                envelope.instance, message.proposal_id, message.acceptor
            )

    def _check_applied(self, save: Save, before: DurableState | None) -> None:
        """I7, I9: the resolved links were chosen, and the state is their result."""
        state, applied = save.state, self.cluster.applied
        if save.decided:
            since = 0 if before is None else before.instance
            applied.decided(self.uid, save.decided, since=since, until=state.instance)
        if state.snapshot is UNSEEN_SNAPSHOT:
            if before is None or before.instance != state.instance:
                applied.position(self.uid, state.instance)
        elif before is None or before.snapshot is not state.snapshot:
            # After one link, compare only what it changed; otherwise compare everything.
            in_full = len(save.decided) != 1 or save.decided[0].number != state.instance - 1
            applied.snapshot(self.uid, state.instance, state.snapshot, in_full=in_full)

    def _check_start(self, state: DurableState) -> None:
        """I3, I9: the disk of a process that starts holds what was saved before."""
        self._check_forward(state)
        self.cluster.votes.promised(
            state.instance, state.acceptor.promised_id, self.uid, life=self.disk.life
        )

    def _check_forward(self, state: DurableState) -> None:
        if self.before is not None and state.instance < self.before.instance:
            deed = f"goes back to link {state.instance}"
            why = f"; it was at link {self.before.instance} before"
            self.cluster.on_violation(blame(APPLIED_ONCE, state.instance, self.uid, deed, why))

    def _check_position(self, state: DurableState, *, is_counted: bool) -> None:
        acceptor, votes, link = state.acceptor, self.cluster.votes, state.instance
        accepted_id, promised_id = acceptor.accepted_id, acceptor.promised_id
        if accepted_id > promised_id:
            self.cluster.run_check(check_within_promise, link, accepted_id, promised_id, self.uid)
        self._check_forward(state)
        if is_counted:
            return
        # An early vote that takes effect is not cast anew.
        early = votes.record(link).early if promised_id.number == MASTERS_NUMBER else None
        is_promoted = early and (self.uid, tag_of(acceptor.accepted_value)) in early
        if promised_id.number > 0 and not is_promoted:
            votes.voted(link, acceptor.promised_id, self.uid, life=self.disk.life)
        votes.promised(link, acceptor.promised_id, self.uid, life=self.disk.life)

    def _count_votes(self, state: DurableState, outbox: Outbox) -> None:
        acceptor = state.acceptor
        for event in outbox.events:
            # An acceptance that completes a quorum closes its link in the same save, and so do
            # votes that were counted at last: what was promised there is on no disk any more.
            if event.kind not in VOTES:
                continue
            details: Mapping[str, Any] = event.details
            link, proposal_id = details["instance"], details["proposal_id"]
            if event.kind is ACCEPTED_EARLY:
                after, value = details["after"], details["value"]
                vote = EarlyVote(link=link, after=after, proposal_id=proposal_id, value=value)
                self.cluster.votes.accepted_early(vote, self.uid, life=self.disk.life)
            elif event.kind is ACCEPTED:
                if link != state.instance or proposal_id != acceptor.accepted_id:
                    self._accepted(link, proposal_id, details["value"])
            elif link != state.instance:
                self._promised(link, proposal_id)

    def _promised(self, link: int, proposal_id: ProposalID) -> None:
        votes = self.cluster.votes
        votes.voted(link, proposal_id, self.uid, life=self.disk.life)
        votes.promised(link, proposal_id, self.uid, life=self.disk.life)

    def _accepted(self, link: int, proposal_id: ProposalID, value: Any) -> None:
        self.cluster.votes.accepted(link, proposal_id, value, self.uid, life=self.disk.life)
