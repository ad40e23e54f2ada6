"""
Tracks all votes on each link, and checks them against the safety invariants of Paxos.

It defines promised, accepted and chosen by itself, without using the code under test. Proposal
number 1 is reserved for the master. An early vote is a pipelined acceptance: it counts only on the
condition that the value with a given tag (unique id) is chosen for the previous link.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TypeVarTuple

from composable_paxos import LOWEST, Accepted, PeerID, ProposalID
from multipaxos.chain.ledger import initial_charter
from multipaxos.chain.links import EarlyVote, Founding, Link, tag_of
from multipaxos.instruments.invariants.accept_requests import (
    check_accept_request,
    check_quorums_intersect,
)
from multipaxos.instruments.invariants.formatting import format_differing_links, format_link
from multipaxos.instruments.invariants.names import (
    AGREEMENT,
    ONE_VALUE_PER_NUMBER,
    PROMISE_KEPT,
    RESOLVED_MEANS_CHOSEN,
)
from multipaxos.instruments.invariants.promises import (
    check_accept_respects_promise,
    check_promise_not_lowered,
)
from multipaxos.instruments.invariants.quorums import QuorumTables, format_names
from multipaxos.instruments.invariants.violation import (
    InvariantViolation,
    OnViolation,
    raise_violation,
    server_violation,
)
from multipaxos.instruments.invariants.vote_records import Ballot, ChosenLink, LinkRecord
from multipaxos.machines.charter import Charter

Ts = TypeVarTuple("Ts")


@dataclass(eq=False)
class VoteTracker:
    """
    The votes of the whole cluster, and the links that they have chosen.

    A cluster has one chain, so a number identifies a link. *on_chosen* is called at the instant of
    each choice. *unobserved_voters* returns the servers that may have voted on a link unobserved:
    none, if all disks are observed. *on_violation* receives each violation; if it does not raise,
    the vote still counts. *charter_before* returns the charter for a link.
    """

    quorums: QuorumTables
    on_chosen: Callable[[ChosenLink], None]
    unobserved_voters: Callable[[int], int] = lambda _link: 0
    on_violation: OnViolation = raise_violation
    charter_before: Callable[[int], Charter | None] = lambda _link: None
    also_chosen: dict[int, list[Link]] = field(default_factory=dict, init=False)
    """The values that were chosen for a link after its first one. Each has violated Agreement."""
    chosen: dict[int, ChosenLink] = field(default_factory=dict, init=False)
    records: dict[int, LinkRecord] = field(default_factory=dict, init=False)

    def quorums_on(self, link: int, value: Link | None = None) -> QuorumTables:
        """Return the quorums in use on *link*, where *value* is voted on."""
        if isinstance(value, Founding) and value.rules is not None:
            # The founding needs the votes of all founders. In older releases it had no rules, and
            # needed only a quorum.
            return self.quorums.unanimous(tuple(uid for uid, _ in value.founders))
        return self.quorums.for_membership(self.charter_before(link))

    def link_record(self, link: int) -> LinkRecord:
        """Return the record of *link*."""
        record = self.records.get(link)
        if record is None:
            record = self.records[link] = LinkRecord(unobserved_voters=self.unobserved_voters(link))
        return record

    def may_be_chosen_unobserved(self, link: int, value: Link | None = None) -> bool:
        """
        Return whether unobserved votes may have chosen *value* (None: any value) for *link*.

        If so, *value* is taken as chosen from now on.
        """
        record = self.link_record(link)
        if not record.unobserved_voters:
            return False
        possible = []
        for proposal_id, ballot in record.ballots.items():
            if value is None or ballot.value == value:
                possible_voters = ballot.accepted_by | record.unobserved_voters
                if self.quorums_on(link, ballot.value).is_accept_quorum[possible_voters]:
                    possible.append((proposal_id, ballot))
        if self.quorums_on(link, value).is_accept_quorum[record.unobserved_voters]:
            possible = [(LOWEST, Ballot())]
        if possible and value is not None:
            proposal_id, ballot = possible[0]
            self.chosen[link] = ChosenLink(
                link=link,
                proposal_id=proposal_id,
                value=value,
                acceptors=tuple(ballot.acceptors),
            )
            self._count_early_votes(link + 1)
        return bool(possible)

    # -- acceptances -------------------------------------------------------------------------------

    def record_acceptance(
        self,
        link: int,
        proposal_id: ProposalID,
        value: Link | None,
        uid: PeerID,
        *,
        incarnation: int,
    ) -> None:
        """
        Count and check a durable acceptance by this *incarnation* of *uid*.

        *value* is None if only the proposal number is known. The vote is then ignored unless that
        proposal's value was seen earlier.
        """
        if value is None:
            ballot = self.link_record(link).ballot(proposal_id)
            if ballot.value is None:
                return
        else:
            ballot = self.record_ballot_value(link, proposal_id, value)
        bit = self.quorums.bits[uid]
        if ballot.accepted_by & bit:
            return
        record = self.records[link]
        if record.early_votes and value is not None and proposal_id.number == 1:
            self._check_early_vote_condition(link, proposal_id, value, uid)
        promised = record.promised.get(uid, LOWEST)
        if (
            proposal_id < promised
            and record.voter_incarnations.get(uid, incarnation) == incarnation
        ):
            self.run_check(check_accept_respects_promise, link, promised, proposal_id, value, uid)
        is_quorum = self.quorums_on(link, ballot.value).is_accept_quorum
        was_chosen = is_quorum[ballot.accepted_by]
        ballot.accepted_by |= bit
        ballot.acceptors.append(uid)
        if not was_chosen and is_quorum[ballot.accepted_by]:
            self._record_chosen(link, proposal_id, ballot)

    def _check_early_vote_condition(
        self, link: int, proposal_id: ProposalID, value: Link, uid: PeerID
    ) -> None:
        """Check that *uid* does not accept an early request whose condition has failed."""
        recorded = self.link_record(link).early_votes.get((proposal_id.uid, tag_of(value)))
        previous_link = self.chosen.get(link - 1)
        if not recorded or not previous_link:
            return
        early_vote, _ = recorded
        required_tag = early_vote.after
        if tag_of(previous_link.value) != required_tag:
            action = "accepts an early request"
            why = f" although its condition is false: {proposal_id} may stand for another value now"
            self.on_violation(server_violation(ONE_VALUE_PER_NUMBER, link, uid, action, why))

    def record_early_vote(self, vote: EarlyVote, uid: PeerID, *, incarnation: int) -> None:
        """Record a durable early *vote*, which counts once its condition holds."""
        early = self.link_record(vote.link).early_votes
        if (uid, tag_of(vote.value)) not in early:
            early[uid, tag_of(vote.value)] = vote, incarnation
            self._count_if_condition_holds(vote, uid, incarnation)

    def _count_if_condition_holds(self, vote: EarlyVote, uid: PeerID, incarnation: int) -> None:
        before = self.chosen.get(vote.link - 1)
        if before is not None and tag_of(before.value) == vote.after:
            self.record_voter(vote.link, vote.proposal_id, uid, incarnation=incarnation)
            self.record_acceptance(
                vote.link, vote.proposal_id, vote.value, uid, incarnation=incarnation
            )

    def _count_early_votes(self, link: int) -> None:
        """Count the early votes on *link*, now that the link before it is known."""
        record = self.records.get(link, _EMPTY_RECORD)
        for (uid, _), (vote, incarnation) in record.early_votes.items():
            self._count_if_condition_holds(vote, uid, incarnation)

    def record_ballot_value(self, link: int, proposal_id: ProposalID, value: Link) -> Ballot:
        """Record *value*. Check that a ballot has one value, and that one server uses number 1."""
        record = self.link_record(link)
        ballot = record.ballot(proposal_id)
        earlier_value = ballot.value
        if earlier_value is None:
            ballot.value = value
            if proposal_id.number == 1:
                self._check_single_master(link, proposal_id, record)
        elif earlier_value is not value:
            self.run_check(check_one_value, link, proposal_id, earlier_value, value)
        return ballot

    def check_counted_vote(self, link: int, vote: Accepted, learner: PeerID) -> None:
        """Check that *learner* counts *vote* only for the value proposed under its number."""
        ballot = self.records.get(link, _EMPTY_RECORD).ballots.get(vote.proposal_id)
        # A proposer counts its own vote before the proposal is saved or sent.
        if ballot is None or ballot.value is None or vote.value in (ballot.value, None):
            return
        counted, proposed = format_differing_links(vote.value, ballot.value)
        action = (
            f"counts {vote.acceptor}'s acceptance of {vote.proposal_id} as a vote for {counted}"
        )
        why = f", but that number stands for {proposed}"
        self.on_violation(server_violation(ONE_VALUE_PER_NUMBER, link, learner, action, why))

    def check_announced_decision(self, link: int, proposal_id: ProposalID, uid: PeerID) -> None:
        """Check that a quorum has accepted the proposal that *uid* announces as the decision."""
        ballot = self.records.get(link, _EMPTY_RECORD).ballots.get(proposal_id)
        if (
            ballot is None
            or not self.quorums_on(link, ballot.value).is_accept_quorum[ballot.accepted_by]
        ):
            action = f"announces that {proposal_id} has decided it"
            why = ", but no quorum accepted that"
            self.on_violation(server_violation(RESOLVED_MEANS_CHOSEN, link, uid, action, why))

    def _check_single_master(self, link: int, proposal_id: ProposalID, record: LinkRecord) -> None:
        for other, ballot in record.ballots.items():
            if other.number == 1 and other != proposal_id and ballot.value is not None:
                explanation = (
                    f"number 1 belongs to the one master of the link, and two used it: {other.uid}"
                    f" for {format_link(ballot.value)}, {proposal_id.uid} for "
                    f"{format_link(record.ballots[proposal_id].value)}"
                )
                self.on_violation(InvariantViolation(ONE_VALUE_PER_NUMBER, link, explanation))

    def _record_chosen(self, link: int, proposal_id: ProposalID, ballot: Ballot) -> None:
        assert ballot.value is not None
        newly_chosen = ChosenLink(
            link=link,
            proposal_id=proposal_id,
            value=ballot.value,
            acceptors=tuple(ballot.acceptors),
        )
        for higher, other in self.records[link].ballots.items():
            if higher > proposal_id and other.is_accept_sent:
                proposal = (higher, other)
                accepted = (proposal_id, ballot)
                self.run_check(
                    check_quorums_intersect, self.quorums_on(link), link, proposal, accepted
                )
        already_chosen = self.chosen.get(link)
        if already_chosen is None:
            self.chosen[link] = newly_chosen
            self.on_chosen(newly_chosen)
            self._count_early_votes(link + 1)
        elif already_chosen.value != newly_chosen.value:
            self.also_chosen.setdefault(link, []).append(newly_chosen.value)
            self.on_chosen(newly_chosen)
            self.run_check(check_agreement, already_chosen, newly_chosen)

    # -- promises ----------------------------------------------------------------------------------

    def record_promise_delivery(self, link: int, proposal_id: ProposalID, acceptor: PeerID) -> None:
        """Record that the promise of *acceptor* reached the proposer."""
        bit = self.quorums.bits.get(acceptor, 0)
        self.link_record(link).ballot(proposal_id).promises |= bit

    def record_promise(
        self, link: int, promised_id: ProposalID, uid: PeerID, *, incarnation: int
    ) -> None:
        """Record a durable promise. Check that it never decreases within one *incarnation*."""
        record = self.records.get(link)
        if record is None:
            record = self.link_record(link) if promised_id.number > 0 else _EMPTY_RECORD
        before = record.promised.get(uid, LOWEST)
        if before == promised_id:
            return
        if promised_id < before and record.voter_incarnations.get(uid) == incarnation:
            self.run_check(check_promise_not_lowered, link, before, promised_id, uid)
        if promised_id > before:
            record.promised[uid] = promised_id

    def record_voter(
        self, link: int, proposal_id: ProposalID, uid: PeerID, *, incarnation: int
    ) -> None:
        """Check that *uid* does not vote on *link* again after a disk loss erased its vote."""
        record = self.link_record(link)
        first_incarnation = record.voter_incarnations.setdefault(uid, incarnation)
        if first_incarnation != incarnation and not self._needs_unanimity(link):
            promised = record.promised.get(uid, LOWEST)
            action = f"votes on {proposal_id}"
            why = (
                " although it has lost its memory since it voted there: it had promised "
                f"{promised}, and cannot know that"
            )
            self.on_violation(server_violation(PROMISE_KEPT, link, uid, action, why))

    def _needs_unanimity(self, link: int) -> bool:
        """
        Return whether *link* needs every server's vote, so that a server may safely forget its own.

        All others remember their votes. If no Accept was sent yet, nothing can be lost.
        """
        if link > 0:
            return False
        values = [ballot.value for ballot in self.link_record(link).ballots.values()]
        return not any(isinstance(value, Founding) and value.rules is None for value in values)

    # -- requests to accept ------------------------------------------------------------------------

    def record_accept_request(self, link: int, proposal_id: ProposalID, value: Link) -> None:
        """Record an Accept. The first time, check its quorum and that its value is safe."""
        ballot = self.record_ballot_value(link, proposal_id, value)
        if ballot.is_accept_sent:
            # Promises only grow: what was safe once is safe for ever.
            return
        ballot.is_accept_sent = True
        if proposal_id.number <= 1 or proposal_id.uid not in self.quorums.bits:
            return
        # A founder may lose its disk, and with it an acceptance of link 0. That is safe, because
        # all must accept, so the founders' ordinary quorums decide which value is safe.
        if isinstance(value, Founding):
            quorums = self.quorums.for_membership(initial_charter(value))
        else:
            quorums = self.quorums.for_membership(self.charter_before(link))
        self.run_check(check_accept_request, quorums, self.records[link], link, proposal_id)

    def run_check(self, check: Callable[[*Ts], object], *arguments: *Ts) -> None:
        """Run *check* with *arguments*, and report any violation that it raises."""
        try:
            check(*arguments)
        except InvariantViolation as violation:
            self.on_violation(violation)


_EMPTY_RECORD = LinkRecord()
"""The record of a link on which nobody has voted: never changed."""


def check_one_value(
    link: int, proposal_id: ProposalID, earlier_value: object, value: object
) -> None:
    """Check that *value* equals the *earlier_value* that was seen under *proposal_id*."""
    if earlier_value != value:
        first, second = format_differing_links(earlier_value, value)
        raise InvariantViolation(
            ONE_VALUE_PER_NUMBER,
            link,
            f"{proposal_id} stands for {first} and for {second}: "
            f"{proposal_id.uid} used one number for two values",
        )


def check_agreement(earlier: ChosenLink, later: ChosenLink) -> None:
    """Check that two proposals that are chosen for the same link have the same value."""
    if earlier.value != later.value:
        first, second = format_differing_links(earlier.value, later.value)
        raise InvariantViolation(
            AGREEMENT,
            earlier.link,
            f"two values are chosen: {first} under {earlier.proposal_id}, accepted by "
            f"{format_names(earlier.acceptors)}, and {second} under {later.proposal_id}, "
            f"accepted by {format_names(later.acceptors)}",
        )
