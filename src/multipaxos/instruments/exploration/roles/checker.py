"""
Checks the messages and disks in the model of single-decree Paxos against the invariants.

The rules come from :mod:`multipaxos.instruments.invariants`, which normally sees votes as they are
cast. A state here has no order of votes, so each rule is applied to all of them. Only the check of
what a learner could resolve (consider chosen) is specific to this module.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import combinations
from typing import TypeAlias

from composable_paxos import (
    LOWEST,
    Accept,
    Accepted,
    AcceptorState,
    PeerID,
    ProposalID,
    Quorums,
    Value,
)
from multipaxos.chain.messages import Envelope
from multipaxos.instruments.exploration.roles.learners import LearnerModel, LearnerResolution
from multipaxos.instruments.invariants.accept_requests import check_value_is_safe
from multipaxos.instruments.invariants.durability import check_acceptance_kept, check_vote_saved
from multipaxos.instruments.invariants.names import AGREEMENT, RESOLVED_MEANS_CHOSEN
from multipaxos.instruments.invariants.promises import (
    check_accept_respects_promise,
    check_accepted_within_promise,
    check_promise_not_lowered,
)
from multipaxos.instruments.invariants.quorums import QuorumTables
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.invariants.vote_records import ChosenLink, LinkRecord
from multipaxos.instruments.invariants.votes import check_agreement, check_one_value

LINK = 1
"""The link that is decided; link 0 would only create the chain."""

BrokenInvariant: TypeAlias = tuple[str, str]
"""The name of a broken invariant, and how it broke."""

ServerView: TypeAlias = tuple[ProposalID, tuple[ProposalID, Value] | None]
"""What the checks need of one server: its saved promise and its resolution."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Findings:
    """
    The result of checking one state.

    *broken* is the first broken rule, and *chosen* lists the chosen proposals.
    *wrong_resolutions* are the learners' resolutions that broke the rule, if any did.
    """

    broken: BrokenInvariant | None
    chosen: Sequence[ChosenLink]
    wrong_resolutions: tuple[LearnerResolution, ...] = ()


class RoleChecker:
    """Checks the Paxos roles against the invariants in *checked*, causes before consequences."""

    def __init__(
        self, uids: tuple[PeerID, ...], quorums: Quorums, checked: Collection[str]
    ) -> None:
        self.uids = uids
        self.quorums = quorums
        self.checked = checked
        self.quorum_tables = QuorumTables(uids, quorums)
        self.quorum_violation = self._first_broken([self.quorum_tables.check_intersection])

    def check(
        self,
        proposals: Sequence[Accept | Accepted],
        views: tuple[ServerView, ...],
        learners: LearnerModel | None,
    ) -> Findings:
        """
        Return the verdict on a state with these *proposals* and *views*.

        The resolutions come from *learners* if given, and otherwise from the views.
        """
        accepted = [message for message in proposals if isinstance(message, Accepted)]
        chosen = chosen_proposals(accepted, self.quorums)
        broken = self.quorum_violation or self._first_broken(self._checks(proposals, chosen, views))
        if broken is not None:
            return Findings(broken=broken, chosen=chosen)
        if learners is not None:
            resolutions = learners.possible_resolutions(accepted)
        else:
            resolutions = [
                LearnerResolution(*resolved, ()) for _, resolved in views if resolved is not None
            ]
        violations = (
            *_unchosen_resolutions(resolutions, chosen),
            *_conflicting_resolutions(resolutions),
        )
        for broken, wrong in violations:
            invariant, _ = broken
            if invariant in self.checked:
                return Findings(broken=broken, chosen=chosen, wrong_resolutions=wrong)
        return Findings(broken=None, chosen=chosen)

    def check_step(
        self, uid: PeerID, before: AcceptorState, after: AcceptorState, sent: Iterable[Envelope]
    ) -> BrokenInvariant | None:
        """Check a step of *uid*: its disk *before* and *after*, and what it then *sent*."""
        checks = [
            partial(check_promise_not_lowered, LINK, before.promised_id, after.promised_id, uid),
            partial(check_acceptance_kept, LINK, before.accepted_id, after.accepted_id, uid),
        ]
        if after.accepted_id not in (before.accepted_id, LOWEST):
            accepted = after.accepted_id, after.accepted_value
            checks.append(
                partial(check_accept_respects_promise, LINK, before.promised_id, *accepted, uid)
            )
        checks.append(
            partial(check_accepted_within_promise, LINK, after.accepted_id, after.promised_id, uid)
        )
        checks += [partial(check_vote_saved, envelope, after, uid) for envelope in sent]
        return self._first_broken(checks)

    def _first_broken(self, checks: Iterable[Callable[[], None]]) -> BrokenInvariant | None:
        for check in checks:
            try:
                check()
            except InvariantViolation as violation:
                if violation.name in self.checked:
                    return violation.name, violation.explanation
        return None

    def _checks(
        self,
        proposals: Sequence[Accept | Accepted],
        chosen: Sequence[ChosenLink],
        views: tuple[ServerView, ...],
    ) -> Iterator[Callable[[], None]]:
        promised = {uid: promise for uid, (promise, _) in zip(self.uids, views, strict=True)}
        record = LinkRecord(promised=promised)
        for message in proposals:
            ballot = record.ballot(message.proposal_id)
            if ballot.value is not None:
                yield partial(
                    check_one_value, LINK, message.proposal_id, ballot.value, message.value
                )
            ballot.value = message.value
            if isinstance(message, Accepted):
                ballot.accepted_by |= self.quorum_tables.bits[message.acceptor]
        for message in proposals:
            if isinstance(message, Accept):
                yield partial(
                    check_value_is_safe, self.quorum_tables, record, LINK, message.proposal_id
                )
        for first, second in combinations(chosen, 2):
            yield partial(check_agreement, first, second)


def chosen_proposals(accepted: Iterable[Accepted], quorums: Quorums) -> list[ChosenLink]:
    """Return the proposals that a quorum has accepted, each with its acceptors."""
    votes: dict[tuple[ProposalID, Value], set[PeerID]] = {}
    for message in accepted:
        votes.setdefault((message.proposal_id, message.value), set()).add(message.acceptor)
    return [
        ChosenLink(
            link=LINK, proposal_id=proposal_id, value=value, acceptors=tuple(sorted(acceptors))
        )
        for (proposal_id, value), acceptors in sorted(votes.items(), key=lambda item: item[0][0])
        if quorums.have_accepted(acceptors)
    ]


def _unchosen_resolutions(
    resolutions: Iterable[LearnerResolution], chosen: Sequence[ChosenLink]
) -> Iterator[tuple[BrokenInvariant, tuple[LearnerResolution, ...]]]:
    chosen_pairs = {(proposal.proposal_id, proposal.value) for proposal in chosen}
    for resolution in resolutions:
        if (resolution.proposal_id, resolution.value) not in chosen_pairs:
            text = (
                f"a learner resolves {resolution.value} as {resolution.proposal_id}, "
                "which no quorum has accepted"
            )
            yield (RESOLVED_MEANS_CHOSEN, text), (resolution,)


def _conflicting_resolutions(
    resolutions: Sequence[LearnerResolution],
) -> Iterator[tuple[BrokenInvariant, tuple[LearnerResolution, ...]]]:
    for first, second in combinations(resolutions, 2):
        if first.value != second.value:
            text = (
                f"one learner resolves {first.value} as {first.proposal_id}, "
                f"another {second.value} as {second.proposal_id}"
            )
            yield (AGREEMENT, text), (first, second)
