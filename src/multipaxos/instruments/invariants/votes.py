"""
All votes on each link, and the checks on them: I1 to I3, I5.

It defines promised, accepted and chosen by itself, without using the roles' code.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TypeVarTuple

from composable_paxos import LOWEST, Accepted, PeerID, ProposalID
from multipaxos.chain.ledger import charter_of
from multipaxos.chain.links import EarlyVote, Founding, Link, tag_of
from multipaxos.instruments.invariants.names import (
    AGREEMENT,
    ONE_VALUE_PER_NUMBER,
    PROMISE_KEPT,
    RESOLVED_MEANS_CHOSEN,
)
from multipaxos.instruments.invariants.promises import check_binding, check_kept
from multipaxos.instruments.invariants.quorums import QuorumsInUse, in_words
from multipaxos.instruments.invariants.records import Ballot, ChosenLink, LinkRecord
from multipaxos.instruments.invariants.safety import check_asked, check_meet
from multipaxos.instruments.invariants.shown import shown, shown_apart
from multipaxos.instruments.invariants.violation import (
    InvariantViolation,
    OnViolation,
    blame,
    raise_it,
)
from multipaxos.machines.charter import Charter

Ts = TypeVarTuple("Ts")


@dataclass(eq=False)
class Votes:
    """
    The votes of the whole cluster, and the links that they have chosen.

    A cluster has one chain, so a number identifies a link. *on_chosen* is called at the instant of
    each choice. *unseen* returns the servers that may have voted on a link unobserved: none, if all
    disks are watched. *on_violation* receives each violation; if it does not raise, the vote still
    counts. *charter_before* returns who votes on a link.
    """

    quorums: QuorumsInUse
    on_chosen: Callable[[ChosenLink], None]
    unseen: Callable[[int], int] = lambda _link: 0
    on_violation: OnViolation = raise_it
    charter_before: Callable[[int], Charter | None] = lambda _link: None
    chosen: dict[int, ChosenLink] = field(default_factory=dict, init=False)
    records: dict[int, LinkRecord] = field(default_factory=dict, init=False)

    def quorums_on(self, link: int, value: Link | None = None) -> QuorumsInUse:
        """Return the quorums in use on *link*, where *value* is voted on."""
        if isinstance(value, Founding) and value.rules is not None:
            return self.quorums.all_of(tuple(uid for uid, _ in value.founders))
        return self.quorums.of(self.charter_before(link))

    def record(self, link: int) -> LinkRecord:
        """Return the record of *link*."""
        record = self.records.get(link)
        if record is None:
            record = self.records[link] = LinkRecord(unseen=self.unseen(link))
        return record

    def is_chosen_unseen(self, link: int, value: Link | None = None) -> bool:
        """
        Tell whether *value*, or any, may have been chosen for *link* by votes that were not seen.

        If so, *value* is taken as chosen from now on.
        """
        record = self.record(link)
        if not record.unseen:
            return False
        possible = [
            (proposal_id, ballot)
            for proposal_id, ballot in record.ballots.items()
            if (value is None or ballot.value == value)
            and self.quorums_on(link, ballot.value).chosen[ballot.accepted_by | record.unseen]
        ]
        if self.quorums_on(link, value).chosen[record.unseen]:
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

    def accepted(
        self, link: int, proposal_id: ProposalID, value: Link | None, uid: PeerID, *, life: int
    ) -> None:
        """
        Count that *uid*, in this *life* of its disk, has accepted durably: I1, I2, I3.

        *value* is None if only the proposal number is known. The vote is then ignored unless that
        proposal's value was seen earlier.
        """
        if value is None:
            ballot = self.record(link).ballot(proposal_id)
            if ballot.value is None:
                return
        else:
            ballot = self.travelled(link, proposal_id, value)
        bit = self.quorums.bits[uid]
        if ballot.accepted_by & bit:
            return
        record = self.records[link]
        if record.early and value is not None and proposal_id.number == 1:
            self._check_condition(link, proposal_id, value, uid)
        promised = record.promised.get(uid, LOWEST)
        if proposal_id < promised and record.voted.get(uid, life) == life:
            self.run_check(check_binding, link, promised, proposal_id, value, uid)
        suffices = self.quorums_on(link, ballot.value).chosen
        was_chosen = suffices[ballot.accepted_by]
        ballot.accepted_by |= bit
        ballot.acceptors.append(uid)
        if not was_chosen and suffices[ballot.accepted_by]:
            self._choose(link, proposal_id, ballot)

    def _check_condition(
        self, link: int, proposal_id: ProposalID, value: Link, uid: PeerID
    ) -> None:
        """I2: an early request is void once another value is chosen before it."""
        known = self.record(link).early.get((proposal_id.uid, tag_of(value)))
        before = self.chosen.get(link - 1)
        if known and before and tag_of(before.value) != known[0].after:
            deed = "accepts an early request"
            why = f" although its condition is false: {proposal_id} may stand for another value now"
            self.on_violation(blame(ONE_VALUE_PER_NUMBER, link, uid, deed, why))

    def accepted_early(self, vote: EarlyVote, uid: PeerID, *, life: int) -> None:
        """Note a durable early *vote*, which counts once its condition is chosen."""
        early = self.record(vote.link).early
        if (uid, tag_of(vote.value)) not in early:
            early[uid, tag_of(vote.value)] = vote, life
            self._count_if_condition_holds(vote, uid, life)

    def _count_if_condition_holds(self, vote: EarlyVote, uid: PeerID, life: int) -> None:
        before = self.chosen.get(vote.link - 1)
        if before is not None and tag_of(before.value) == vote.after:
            self.voted(vote.link, vote.proposal_id, uid, life=life)
            self.accepted(vote.link, vote.proposal_id, vote.value, uid, life=life)

    def _count_early_votes(self, link: int) -> None:
        """Count the early votes on *link*, now that the link before it is known."""
        for (uid, _), (vote, life) in self.records.get(link, _NOTHING).early.items():
            self._count_if_condition_holds(vote, uid, life)

    def travelled(self, link: int, proposal_id: ProposalID, value: Link) -> Ballot:
        """I2: under one number travels one value; number 1 has one owner."""
        record = self.record(link)
        ballot = record.ballot(proposal_id)
        known = ballot.value
        if known is None:
            ballot.value = value
            if proposal_id.number == 1:
                self._check_owner(link, proposal_id, record)
        elif known is not value:
            self.run_check(check_one_value, link, proposal_id, known, value)
        return ballot

    def counted(self, link: int, vote: Accepted, learner: PeerID) -> None:
        """I2: a *learner* counts a *vote* only for the value that was proposed under its number."""
        ballot = self.records.get(link, _NOTHING).ballots.get(vote.proposal_id)
        # A proposer counts its own vote before the proposal is saved or sent.
        if ballot is None or ballot.value is None or vote.value in (ballot.value, None):
            return
        counted, proposed = shown_apart(vote.value, ballot.value)
        deed = f"counts {vote.acceptor}'s acceptance of {vote.proposal_id} as a vote for {counted}"
        why = f", but that number stands for {proposed}"
        self.on_violation(blame(ONE_VALUE_PER_NUMBER, link, learner, deed, why))

    def announced(self, link: int, proposal_id: ProposalID, uid: PeerID) -> None:
        """I7: a quorum has accepted the proposal that, as *uid* tells others, decided *link*."""
        ballot = self.records.get(link, _NOTHING).ballots.get(proposal_id)
        if ballot is None or not self.quorums_on(link, ballot.value).chosen[ballot.accepted_by]:
            deed = f"announces that {proposal_id} has decided it"
            why = ", but no quorum accepted that"
            self.on_violation(blame(RESOLVED_MEANS_CHOSEN, link, uid, deed, why))

    def _check_owner(self, link: int, proposal_id: ProposalID, record: LinkRecord) -> None:
        for other, ballot in record.ballots.items():
            if other.number == 1 and other != proposal_id and ballot.value is not None:
                said = (
                    f"number 1 belongs to the one master of the link, and two used it: {other.uid}"
                    f" for {shown(ballot.value)}, {proposal_id.uid} for "
                    f"{shown(record.ballots[proposal_id].value)}"
                )
                self.on_violation(InvariantViolation(ONE_VALUE_PER_NUMBER, link, said))

    def _choose(self, link: int, proposal_id: ProposalID, ballot: Ballot) -> None:
        assert ballot.value is not None
        now = ChosenLink(
            link=link,
            proposal_id=proposal_id,
            value=ballot.value,
            acceptors=tuple(ballot.acceptors),
        )
        for higher, other in self.records[link].ballots.items():
            if higher > proposal_id and other.is_asked:
                asking, accepted = (higher, other), (proposal_id, ballot)
                self.run_check(check_meet, self.quorums_on(link), link, asking, accepted)
        before = self.chosen.get(link)
        if before is None:
            self.chosen[link] = now
            self.on_chosen(now)
            self._count_early_votes(link + 1)
        elif before.value != now.value:
            self.on_chosen(now)
            self.run_check(check_agreement, before, now)

    # -- promises ----------------------------------------------------------------------------------

    def promise_reached(self, link: int, proposal_id: ProposalID, acceptor: PeerID) -> None:
        """Note that the promise of *acceptor* reached the proposer."""
        bit = self.quorums.bits.get(acceptor, 0)
        self.record(link).ballot(proposal_id).promises |= bit

    def promised(self, link: int, promised_id: ProposalID, uid: PeerID, *, life: int) -> None:
        """Note what *uid* has promised durably: I3 while its disk has the same *life*."""
        record = self.records.get(link)
        if record is None:
            record = self.record(link) if promised_id.number > 0 else _NOTHING
        before = record.promised.get(uid, LOWEST)
        if before == promised_id:
            return
        if promised_id < before and record.voted.get(uid) == life:
            self.run_check(check_kept, link, before, promised_id, uid)
        if promised_id > before:
            record.promised[uid] = promised_id

    def voted(self, link: int, proposal_id: ProposalID, uid: PeerID, *, life: int) -> None:
        """I3 across a loss of memory: nobody votes twice on a link of which it forgot a vote."""
        record = self.record(link)
        if record.voted.setdefault(uid, life) != life and not self._is_founded_by_all(link):
            promised = record.promised.get(uid, LOWEST)
            deed = f"votes on {proposal_id}"
            why = (
                " although it has lost its memory since it voted there: it had promised "
                f"{promised}, and cannot know that"
            )
            self.on_violation(blame(PROMISE_KEPT, link, uid, deed, why))

    def _is_founded_by_all(self, link: int) -> bool:
        """
        Tell whether *link* needs every server's vote, so that one may safely forget its own.

        All others remember theirs. Where nobody was asked to accept anything, nothing can be lost.
        """
        if link > 0:
            return False
        values = [ballot.value for ballot in self.record(link).ballots.values()]
        return not any(isinstance(value, Founding) and value.rules is None for value in values)

    # -- requests to accept ------------------------------------------------------------------------

    def asked(self, link: int, proposal_id: ProposalID, value: Link) -> None:
        """Check a request to accept: I2; and, the first time, I4 and I6."""
        ballot = self.travelled(link, proposal_id, value)
        if ballot.is_asked:
            # Promises only grow: what was safe once is safe for ever.
            return
        ballot.is_asked = True
        if proposal_id.number <= 1 or proposal_id.uid not in self.quorums.bits:
            return
        # A founder may lose its disk, and with it an acceptance of link 0. That is safe, because
        # all must accept, so the founders' ordinary quorums decide which value is safe.
        charter = charter_of(value) if isinstance(value, Founding) else self.charter_before(link)
        self.run_check(check_asked, self.quorums.of(charter), self.records[link], link, proposal_id)

    def run_check(self, check: Callable[[*Ts], object], *arguments: *Ts) -> None:
        """Run *check* with *arguments*, and report any violation that it raises."""
        try:
            check(*arguments)
        except InvariantViolation as violation:
            self.on_violation(violation)


_NOTHING = LinkRecord()
"""The record of a link on which nobody has voted: never changed."""


def check_one_value(link: int, proposal_id: ProposalID, known: object, value: object) -> None:
    """I2: the *value* that travels under *proposal_id* is the one that is *known*."""
    if known != value:
        one, other = shown_apart(known, value)
        raise InvariantViolation(
            ONE_VALUE_PER_NUMBER,
            link,
            f"{proposal_id} stands for {one} and for {other}: "
            f"{proposal_id.uid} used one number for two values",
        )


def check_agreement(one: ChosenLink, other: ChosenLink) -> None:
    """I1: two proposals that are chosen for the same link have the same value."""
    if one.value != other.value:
        first, second = shown_apart(one.value, other.value)
        raise InvariantViolation(
            AGREEMENT,
            one.link,
            f"two values are chosen: {first} under {one.proposal_id}, accepted by "
            f"{in_words(one.acceptors)}, and {second} under {other.proposal_id}, accepted by "
            f"{in_words(other.acceptors)}",
        )
