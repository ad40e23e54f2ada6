"""
A strategy that lets the processes beside a server answer reads from their own copies of values.

Each server has a *fence*: the newest link that it has voted for or applied, and that may change a
copied key. A server whose processes want copies is a *holder*. It lets them use their copies only
while it has applied its fence, and has a lease from **every** other voter. A server that has
granted a lease answers a write only once the holder's fence has reached that write, or the lease
has run out. So whichever server answers, each holder has either applied the write, or uses no
copies. Only answers wait, and no decision does. (Compare Moraru, Andersen and Kaminsky, Paxos
Quorum Leases, 2014.)

A server grants no lease to a holder whose fence is below its own. So once a quorum has voted for a
link, a holder that has missed it uses its copies for at most one more lease. A server that cannot
know the leases therefore waits for that long. It does so after a start, after a change of the
members, and for each write while it is no voter.

A voter that lacks this strategy grants nothing, so nobody uses copies. But a server can wait for
unknown leases only if it has the strategy and finds the rule. So processes must stop using copies
before the rule is deleted, or a server starts without the strategy.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace
from math import inf
from typing import Any

from typing_extensions import override

from composable_paxos import PeerID
from multipaxos.chain.effects import Answer, CopyReport, Outbox, Timer
from multipaxos.chain.links import Chosen, Link, RequestID, Update, updates_in
from multipaxos.chain.message_fields import Natural
from multipaxos.chain.messages import Envelope
from multipaxos.chain.request_queue import Request
from multipaxos.chain.strategy import Strategy
from multipaxos.machines.keyspace.copy_rule import (
    RULE_KEYS,
    copied_databases,
    databases_of,
)
from multipaxos.machines.requests import databases_written_by
from multipaxos.machines.state_machine import Command
from multipaxos.speed.hooks import SpeedHooks

LEASE_SECONDS = 0.5
"""How long a server respects a lease. It is no setting, because all servers must agree on it."""
RENEWAL_SECONDS = 0.15
"""How often a holder should ask for its leases."""
REMINDER_SECONDS = 0.02
"""How often a server with waiting answers asks the holders to raise their fences."""
REMINDER_TIMER = Timer("copy reminder")


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestCopyLease:
    """
    Holder to its peers: grant me a lease on *databases*. My clock shows *sent_at*.

    *holder* is a random id, so that no message applies to a later process of the same server.
    """

    holder: str
    databases: tuple[Natural, ...]
    fence: Natural
    sent_at: float


@dataclass(frozen=True, slots=True, kw_only=True)
class CopyLeaseGranted:
    """Reply to that :class:`RequestCopyLease`."""

    holder: str
    sent_at: float


@dataclass(frozen=True, slots=True, kw_only=True)
class RaiseFence:
    """Any server to a holder: use no copies until you have applied the link *fence*."""

    fence: Natural


@dataclass(frozen=True, slots=True, kw_only=True)
class FenceRaised:
    """Holder to a server that has asked, or whose proposal it has voted for: this is my *fence*."""

    holder: str
    fence: Natural


@dataclass(frozen=True, slots=True, kw_only=True)
class GrantedLease:
    """A lease of the server *uid*, with the highest *fence* that it has reported."""

    uid: PeerID
    databases: frozenset[int]
    ends_at: float
    fence: int


@dataclass(frozen=True, slots=True, kw_only=True)
class WaitingAnswer:
    """An *answer* to a write to *databases*. It waits for each holder there to reach *fence*."""

    answer: Answer
    databases: frozenset[int]
    fence: int
    not_before: float
    """When the leases that this server cannot know of have run out."""


class LocalCopies(SpeedHooks):
    """
    Tells the processes beside this server when they may use their own copies of values.

    It does nothing until a replicated rule allows copies of a database. It only reads the effects
    of each event, so it also works with the fast path.

    Invariant (FreshCopies, I24): once a write is answered, no server lets its processes use a copy
    from before that write.
    """

    strategy = Strategy("local-copies", is_usual=False)

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self.copied_databases: frozenset[int] = frozenset()
        self._fence = 0
        self._has_new_charter = False
        """True if this event has started the server, or changed the members or rules."""
        self._examined_votes: dict[int, Link] = {}
        """The values that this server has voted for, and whose keys the fence has considered."""

        # The state of a holder.
        self._holder_id = ""
        """Empty until this server's processes want copies of the present databases."""
        self._requested_at = -inf
        self._granted_at: dict[PeerID, float] = {}
        """For each peer, when the newest request that it has granted was sent."""
        self._reported: tuple[str, float] = ("", 0.0)
        """The holder's id and the end of the copies' use, as of the last report."""

        # The state of a server that grants leases.
        self._leases: dict[str, GrantedLease] = {}
        """By the holder's id."""
        self._unknown_leases_end_at = -inf
        self._unanswered: dict[RequestID, Command] = {}
        """The requests of this server's clients that have no outcome yet."""
        self._waiting_answers: dict[RequestID, WaitingAnswer] = {}

    # -- as a holder -------------------------------------------------------------------------------

    def request_copy_leases(self) -> None:
        """Ask all peers for a lease. Call this every RENEWAL_SECONDS while copies are wanted."""
        if not (self.copied_databases and self.is_member):
            return
        self._holder_id = self._holder_id or self.draw_name()
        self._requested_at = self.now
        request = RequestCopyLease(
            holder=self._holder_id,
            databases=tuple(sorted(self.copied_databases)),
            fence=self._reached_fence(),
            sent_at=self.now,
        )
        for uid in self.peers:
            self.send(uid, request)

    def receive_copy_lease_granted(self, envelope: Envelope, message: CopyLeaseGranted) -> None:
        """Count the lease from when it was requested."""
        if message.holder == self._holder_id:
            previous = self._granted_at.get(envelope.sender, -inf)
            self._granted_at[envelope.sender] = max(previous, message.sent_at)

    def receive_raise_fence(self, envelope: Envelope, message: RaiseFence) -> None:
        """Raise the fence and say so. The report to the processes precedes the reply."""
        if self._holder_id:
            self._fence = max(self._fence, message.fence)
            self.send(envelope.sender, self._fence_raised())

    def peers_without_grant(self) -> list[PeerID]:
        """Return the peers from which this server wants a lease for copies, but has none."""
        if self.now >= self._requested_at + LEASE_SECONDS:
            return []
        earliest = self.now - LEASE_SECONDS
        return [uid for uid in self.peers if self._granted_at.get(uid, -inf) <= earliest]

    def _copies_usable_until(self) -> float:
        if self._fence >= self.instance or not (self._holder_id and self.is_member):
            return 0.0
        error = self.settings.clock_rate_error
        trusted_seconds = LEASE_SECONDS * (1 - error) / (1 + error)
        grants = [self._granted_at.get(uid, -inf) for uid in self.peers]
        # The link that removes an expired key outdates its copies, but that link may be late.
        next_expiry_at = self.now + self._seconds_until_expiry()
        return max(0.0, min(self._requested_at, next_expiry_at, *grants) + trusted_seconds)

    def _reached_fence(self) -> int:
        """Return the newest link whose changes this server's processes cannot miss."""
        return max(self._fence, self.instance - 1)

    def _fence_raised(self) -> FenceRaised:
        return FenceRaised(holder=self._holder_id, fence=self._reached_fence())

    # -- granting leases ---------------------------------------------------------------------------

    def receive_request_copy_lease(self, envelope: Envelope, message: RequestCopyLease) -> None:
        """Grant the lease, unless the holder may miss a write that this server knows of."""
        uid = envelope.sender
        databases = frozenset(message.databases)
        if not (self.is_member and uid in self.peers and databases == self.copied_databases):
            return
        if message.fence < self._fence:
            self.send(uid, RaiseFence(fence=self._fence))
            return
        self._leases = {
            holder: lease for holder, lease in self._leases.items() if self.now < lease.ends_at
        }
        self._leases[message.holder] = GrantedLease(
            uid=uid, databases=databases, ends_at=self.now + LEASE_SECONDS, fence=message.fence
        )
        self.send(uid, CopyLeaseGranted(holder=message.holder, sent_at=message.sent_at))

    def receive_fence_raised(self, envelope: Envelope, message: FenceRaised) -> None:  # noqa: ARG002 - fixed signature
        """Note the holder's fence. The end of this event releases the answers that it allows."""
        lease = self._leases.get(message.holder)
        if lease is not None and message.fence > lease.fence:
            self._leases[message.holder] = replace(lease, fence=message.fence)

    @override
    def start(self) -> None:
        self._has_new_charter = True
        super().start()

    @override
    def charter_changed(self) -> None:
        self._has_new_charter = True
        super().charter_changed()

    # -- following the links -----------------------------------------------------------------------

    @override
    def take_outbox(self) -> Outbox:
        outbox = super().take_outbox()
        changed_keys = self._follow_links(outbox)
        if self.copied_databases:
            self._follow_votes(outbox)
        if self._holder_id or self._reported[0]:
            self._report(outbox, changed_keys)
        if self.copied_databases or self._leases or self._waiting_answers:
            self._delay_answers(outbox)
        elif self._unanswered:
            for answer in _all_answers(outbox):
                self._unanswered.pop(answer.request_id, None)
        if len(self._unanswered) > len(self._awaiting_answer):  # A request was withdrawn.
            for request_id in self._unanswered.keys() - self._awaiting_answer:
                del self._unanswered[request_id]
        return outbox

    def _follow_links(self, outbox: Outbox) -> list[str] | None:
        """Update the fence and the rule. Return the keys that may have copies; None for all."""
        changed_keys: list[str] = []
        is_all_changed = self._has_new_charter
        for change in outbox.changes:
            keys = change.keys
            if keys is None or not RULE_KEYS.isdisjoint(keys):
                is_all_changed = True
            elif self._may_have_copies(keys):
                changed_keys += keys
                self._fence = max(self._fence, change.link)
        if self._has_new_charter:
            self._has_new_charter = False
            self._unknown_leases_end_at = self.now + LEASE_SECONDS
        if not is_all_changed:
            return changed_keys
        self._fence = self._reached_fence()
        databases = copied_databases(self.snapshot.value)
        if databases != self.copied_databases:
            self.copied_databases = databases
            self._holder_id = ""
            self._granted_at = {}
            self._examined_votes = {}
        return None

    def _follow_votes(self, outbox: Outbox) -> None:
        """Raise the fence to the links that this server has voted for, and tell the proposer."""
        acceptor = self.paxos.state
        votes = [(self.instance, acceptor.accepted_id.uid, acceptor.accepted_value)]
        votes += [(vote.link, vote.proposal_id.uid, vote.value) for vote in self.early_votes]
        proposer = self.uid
        for number, uid, link in votes:
            if link is None or number <= self._fence or self._examined_votes.get(number) is link:
                continue
            keys = self.keys_changed_by(updates_in(link))
            if keys is None or not RULE_KEYS.isdisjoint(keys) or self._may_have_copies(keys):
                self._fence = number
                proposer = uid
        self._examined_votes = {number: link for number, _, link in votes}
        # This spares the proposer a round trip, once the link is decided.
        may_have_leases = self._holder_id and self.now < self._requested_at + LEASE_SECONDS
        if proposer != self.uid and may_have_leases:
            outbox.send += (self.envelope_to(proposer, self._fence_raised()),)

    def _may_have_copies(self, keys: Collection[str]) -> bool:
        return bool(self.copied_databases and self.copied_databases & databases_of(keys))

    def _report(self, outbox: Outbox, changed_keys: list[str] | None) -> None:
        usable_until = self._copies_usable_until()
        if self._holder_id != self._reported[0]:
            changed_keys = None  # No changes were reported while this server was no holder.
        if changed_keys != [] or usable_until != self._reported[1]:
            self._reported = self._holder_id, usable_until
            outbox.copy_report = CopyReport(self.copied_databases, changed_keys, usable_until)

    # -- delaying answers --------------------------------------------------------------------------

    @override
    def _register_requests(self, requests: Iterable[Request]) -> list[Update]:
        updates = super()._register_requests(requests)
        for update in updates:
            self._unanswered[update.request_id] = update.command
        return updates

    @property
    @override
    def is_ready_to_stop(self) -> bool:
        return not self._waiting_answers and super().is_ready_to_stop

    def timeout_copy_reminder(self) -> None:
        """Ask the holders that answers wait for to raise their fences."""
        self._remind_holders(self.outbox)
        self.set_timer(REMINDER_TIMER, REMINDER_SECONDS)  # The last answer cancels the timer.

    def _delay_answers(self, outbox: Outbox) -> None:
        """Take the answers to writes of copied keys out of *outbox*, and add those that are due."""
        was_waiting = bool(self._waiting_answers)
        self._note_effects_of_scripts(outbox.learned)
        delayed = [answer.request_id for answer in _all_answers(outbox) if self._delay(answer)]
        if delayed:
            _remove_answers(outbox, {*delayed})
        # Even an answer that is due at once follows the save, because the report does.
        for request_id, waiting in tuple(self._waiting_answers.items()):
            if self.now >= waiting.not_before and not self._awaited_holders(waiting):
                outbox.answers += (self._waiting_answers.pop(request_id).answer,)
        outbox.delayed_answers = tuple(filter(self._waiting_answers.__contains__, delayed))
        if outbox.delayed_answers and self.master != self.uid:
            self._remind_holders(outbox)  # By themselves, the holders tell only the proposer.
        if bool(self._waiting_answers) != was_waiting:
            outbox.timers[REMINDER_TIMER] = None if was_waiting else REMINDER_SECONDS

    def _note_effects_of_scripts(self, links: Iterable[Link]) -> None:
        """Replace requests by what *links* hold, because only a script's effects name its keys."""
        for link in links:
            for update in updates_in(link):
                if update.request_id in self._unanswered:
                    self._unanswered[update.request_id] = update.command

    def _delay(self, answer: Answer) -> bool:
        """Keep *answer* if it acknowledges a write that may outdate copies; return whether."""
        command = self._unanswered.pop(answer.request_id, None)
        if not isinstance(answer.outcome, Chosen):
            return False
        databases = databases_written_by(self.machine, command) if command else databases_of(None)
        is_copied = not databases.isdisjoint(self.copied_databases)
        if not (is_copied or any(databases & lease.databases for lease in self._leases.values())):
            return False
        not_before = self._unknown_leases_end_at if self.is_member else self.now + LEASE_SECONDS
        self._waiting_answers[answer.request_id] = WaitingAnswer(
            answer=answer,
            databases=databases,
            fence=min(answer.outcome.link, self._fence),
            not_before=not_before,
        )
        return True

    def _awaited_holders(self, waiting: WaitingAnswer) -> set[PeerID]:
        """Return the servers whose processes may still use a copy from before that write."""
        return {
            lease.uid
            for lease in self._leases.values()
            if self.now < lease.ends_at
            and lease.fence < waiting.fence
            and not lease.databases.isdisjoint(waiting.databases)
        }

    def _remind_holders(self, outbox: Outbox) -> None:
        holders = set[PeerID]().union(*map(self._awaited_holders, self._waiting_answers.values()))
        for uid in sorted(holders):
            outbox.send += (self.envelope_to(uid, RaiseFence(fence=self._fence)),)


def _all_answers(outbox: Outbox) -> tuple[Answer, ...]:
    return outbox.before_save.answers + outbox.answers if outbox.before_save else outbox.answers


def _remove_answers(outbox: Outbox, request_ids: Collection[RequestID]) -> None:
    for part in filter(None, (outbox.before_save, outbox)):
        part.answers = tuple(each for each in part.answers if each.request_id not in request_ids)
