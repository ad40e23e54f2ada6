"""Checks the messages and saves of our teaching server against the spec, ``spec/rules.py``."""

from bisect import bisect
from collections.abc import Callable
from math import inf
from typing import Any, NamedTuple

from typing_extensions import override

from composable_paxos import Accept, Accepted, PeerID, Prepare, Promise
from multipaxos.instruments.example.translation import translate_votes
from multipaxos.instruments.invariants.quorums import QuorumTables
from multipaxos.instruments.invariants.refinement import (
    NO_MASTER,
    LinkNode,
    RefinementChecker,
    to_spec_ballot,
)
from multipaxos.instruments.invariants.specification import rules
from multipaxos.instruments.invariants.violation import InvariantViolation

CLOCK_DRIFT_MAX = 0.05
"""A clock may run this much faster or slower than true time."""
MICROSECONDS = range(3600 * 10**6)
"""The lease durations that are searched: up to an hour."""


class BrokenRule(BaseException):
    """The servers broke a rule. It is a BaseException, so that their code does not catch it."""


def require(rule: str, condition: object, explanation: str) -> None:
    """Raise BrokenRule unless *condition* holds. This is for rules that the specification omits."""
    if not condition:
        raise BrokenRule(f'The rule "{rule}" is broken: {explanation}.')


class SentMessage(NamedTuple):
    """A message that its *sender* sent while at the link *instance*."""

    sender: PeerID
    receiver: PeerID
    instance: int
    message: Any
    translated: Any
    """The message as the checker reads it; see :mod:`.translation`."""
    description: str


class ExampleRefinementChecker(RefinementChecker):
    """
    Raises BrokenRule for a step that the specification does not allow.

    A link that names a master grants a lease, which the master considers valid for
    *trusted_seconds* on its own clock. If that is None, leases are not checked, and their duration
    is measured in *longest_lease_seconds*.

    The example saves every decided link, and every proposal number that it uses, including the
    master's reserved number 1. So a crash loses nothing that the rules rely on, and the
    specification can treat a server as one uninterrupted process run.
    """

    def __init__(self, uids: str, now: Callable[[], float], trusted_seconds: float | None) -> None:
        self.quorums = QuorumTables(uids)
        super().__init__(lambda _: self.quorums, now)
        self.trusted_seconds = trusted_seconds
        self.longest_lease_seconds = 0.0

    @override
    def require(self, rule: str, condition: bool, /) -> None:
        try:
            super().require(rule, condition)
        except InvariantViolation as violation:
            explanation = f"In link {violation.link}, {violation.explanation}."
            # The rules that voters wait for a lease to end, and that a master trusts it no longer.
            if rule in ("wait-out-lease", "lease-runs"):
                explanation += (
                    f" With no faults, your master trusts a lease for {self.trusted_seconds:.2f} s"
                    f" from its proposal. Each clock may be {CLOCK_DRIFT_MAX:.0%} fast or slow."
                )
            raise BrokenRule(explanation) from None

    @override
    def init_link_node(self, node: LinkNode, proposer: rules.Server) -> None:
        # A node is one proposed link in the specification's tree of possible chains.
        if node.content.master is None:
            self.grant_lease(node, NO_MASTER, lease_seconds=0, rate_error=0)
        else:
            # The lease expires when it would on the slowest possible master clock.
            process_run = self.server(node.content.master).run
            self.grant_lease(node, process_run, self.trusted_seconds or 0, -CLOCK_DRIFT_MAX)

    def note_started(self, server: Any) -> None:
        """Record the start of *server*, which has lost the promises that it had received."""
        self.received_promises[self.server(server.uid).uid] = {}
        self.quorums.set_quorums(server.uid, server.paxos.quorums)

    def note_all_stopped(self) -> None:
        """End all leases, since no master outlives its process."""
        for node in (self.chain[-1], *self.chain[-1].descendants()):
            node.expires = -inf

    def note_sent(self, sent: SentMessage, disk: Any) -> None:
        """Check a message against its sender's *disk*, and against all earlier steps."""
        server = self.server(sent.sender)
        number = sent.instance
        message = sent.translated
        if isinstance(message, Prepare):
            self.on_prepare(server, number, to_spec_ballot(message.proposal_id))
        elif isinstance(message, Accept):
            self.on_propose(server, number, message.proposal_id, message.value)
        elif isinstance(message, Promise | Accepted) and message.acceptor == server.uid:
            votes = translate_votes(disk.acceptor)
            saved = votes.promised_id if isinstance(message, Promise) else votes.accepted_id
            is_saved = (disk.instance, saved) >= (number, message.proposal_id)
            require("save-first", is_saved, "a promise or a vote must be on disk before it leaves")

    def note_saved(self, uid: PeerID, old: Any, new: Any) -> None:
        """Check a change of the disk of *uid*."""
        server = self.server(uid)
        votes = translate_votes(new.acceptor)
        was_accepted = translate_votes(old.acceptor).accepted_id
        if new.instance != old.instance:
            self.on_learn(server, new.instance - 1, new.last_link)
        elif votes.accepted_id.uid == uid and votes.accepted_id != was_accepted:
            # A server's Accept to itself need not pass through the network.
            self.on_propose(server, new.instance, votes.accepted_id, votes.accepted_value)
        self.on_disk_state(server, new.instance, votes)

    def note_master(self, uid: PeerID, number: int, is_master_at: Callable[[float], bool]) -> None:
        """Check for how long *uid*, which is at the link *number*, will believe it is master."""
        lease_link = self.decided_link_before(number)
        if self.trusted_seconds is None:
            # Binary search for the first microsecond at which it no longer claims to be master.
            end = bisect(
                MICROSECONDS, 0, key=lambda us: not is_master_at(lease_link.sent_at + us / 1e6)
            )
            self.longest_lease_seconds = max(self.longest_lease_seconds, end / 1e6)
        else:
            too_late = max(self.now(), lease_link.expires + 0.001)
            claimed_at = too_late if is_master_at(too_late) else self.now()
            self.on_lease_trusted(uid, number, claimed_at)
