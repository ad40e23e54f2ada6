"""
Checks one server step in the model checker against Paxos's safety invariants, such as agreement.

It reuses the simulator's checkers, which normally watch a run event by event. Here there is only a
state, so they are fed the votes that it shows: on the disks, and in the messages that can still be
delivered. Links that all servers have moved past come from the history's list of chosen links.

Each such fact has a bit, so combining the facts of several servers is a bitwise OR. Many states
show the same facts, and most verdicts come from a cache.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import cache
from operator import attrgetter
from typing import Any, Generic, NamedTuple, TypeAlias, TypeVar

from composable_paxos import LOWEST, Accept, Accepted, PeerID, Prepare, Promise, ProposalID, Quorums
from multipaxos.chain.links import DurableState, EarlyVote, Link, tag_of
from multipaxos.chain.messages import Envelope
from multipaxos.composition import throwaway_server
from multipaxos.instruments.exploration.chain.bounds import ChainBounds
from multipaxos.instruments.exploration.chain.events import split_at_save
from multipaxos.instruments.exploration.chain.history import RunHistory
from multipaxos.instruments.exploration.chain.server import ChainServer
from multipaxos.instruments.exploration.chain.states import EventOutcome, LocalState, Transition
from multipaxos.instruments.exploration.roles.network import single_bits
from multipaxos.instruments.exploration.state_keys import Numbering
from multipaxos.instruments.invariants.cluster import Invariants, ObservedDisk, ServerCheck
from multipaxos.instruments.invariants.quorums import QuorumTables
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.invariants.vote_records import ChosenLink
from multipaxos.instruments.invariants.votes import VoteTracker
from multipaxos.speed.pipelining import AcceptedEarly

Vote: TypeAlias = ProposalID | Accept | Accepted | EarlyVote | AcceptedEarly
V = TypeVar("V", bound=Vote)


class CheckResult(NamedTuple):
    """The verdict on a step."""

    violation: InvariantViolation | None = None
    chosen: tuple[tuple[int, Link], ...] = ()
    """The links that became chosen in the step, each with its number."""


@dataclass(frozen=True, slots=True)
class VoteFact(Generic[V]):
    """
    A *vote* of the server *uid* on *link*, cast in the given *incarnation* of its disk.

    A bare ProposalID is a promise. An Accepted may lack its value. An EarlyVote is a pipelined vote
    on a later link; its message, AcceptedEarly, has only a tag that identifies the value.
    """

    link: int
    uid: PeerID
    incarnation: int
    vote: V


def facts_on_disk(disk: DurableState, uid: PeerID, incarnation: int) -> Iterator[VoteFact[Any]]:
    """Yield the votes on the *disk* of *uid*, which is in the given *incarnation*."""
    saved = disk.acceptor
    yield VoteFact(disk.instance, uid, incarnation, saved.promised_id)
    if saved.accepted_id > LOWEST:
        accepted = Accepted(acceptor=uid, proposal_id=saved.accepted_id, value=saved.accepted_value)
        yield VoteFact(disk.instance, uid, incarnation, accepted)
    for vote in disk.early_votes:
        yield VoteFact(vote.link, uid, incarnation, vote)


def facts_in_message(envelope: Envelope, incarnation: int) -> Iterator[VoteFact[Any]]:
    """Yield the votes that *envelope* shows. *incarnation* is that of its sender's disk."""
    link = envelope.instance
    message = envelope.message
    uid = message.acceptor if isinstance(message, Promise | Accepted) else envelope.sender
    if isinstance(message, Prepare | Promise | Accepted):
        yield VoteFact(link, uid, incarnation, message.proposal_id)
    if isinstance(message, Accept | Accepted):
        yield VoteFact(link, uid, incarnation, message)
    if isinstance(message, AcceptedEarly):
        yield VoteFact(message.link, uid, incarnation, message)


def replay_facts(votes: VoteTracker, link: int, facts: Collection[VoteFact[Any]]) -> None:
    """Feed *votes* all *facts* about *link* from before a step."""
    acceptances = _facts_of_type(Accepted, facts)
    accepts = [fact.vote for fact in _facts_of_type(Accept, facts)]
    # If an acceptance carries no value, an Accept or another acceptor's disk supplies it. If
    # neither does, all receivers have moved past the link, and the history holds its chosen value.
    accepted = [fact.vote for fact in acceptances if fact.vote.value is not None]
    value_by_proposal = {accept.proposal_id: accept.value for accept in accepts}
    value_by_proposal |= {vote.proposal_id: vote.value for vote in accepted}
    # Keep every Accept, so that two values under one proposal are noticed.
    proposals = [(accept.proposal_id, accept.value) for accept in accepts]
    proposals += value_by_proposal.items()
    for proposal_id, value in sorted(proposals, key=_proposal_id_of):
        votes.record_ballot_value(link, proposal_id, value)
    _replay_early_votes(votes, facts)
    for fact in sorted(acceptances, key=attrgetter("vote.proposal_id", "uid")):
        vote = fact.vote
        if vote.proposal_id in value_by_proposal:
            votes.record_acceptance(
                link, vote.proposal_id, vote.value, fact.uid, incarnation=fact.incarnation
            )
    _replay_promises(votes, link, facts)


def _replay_early_votes(votes: VoteTracker, facts: Collection[VoteFact[Any]]) -> None:
    """Feed *votes* the early votes in *facts* whose value is still on some disk."""
    on_disk = _facts_of_type(EarlyVote, facts)
    vote_by_tag = {tag_of(fact.vote.value): fact.vote for fact in on_disk}
    early_votes: list[VoteFact[Any]] = [*on_disk, *_facts_of_type(AcceptedEarly, facts)]
    for fact in sorted(early_votes, key=lambda fact: (_tag_in(fact.vote), fact.uid)):
        vote = vote_by_tag.get(_tag_in(fact.vote))
        if vote is not None:
            votes.record_early_vote(vote, fact.uid, incarnation=fact.incarnation)


def _replay_promises(votes: VoteTracker, link: int, facts: Collection[VoteFact[Any]]) -> None:
    for fact in sorted(_facts_of_type(ProposalID, facts), key=attrgetter("uid", "vote")):
        proposal_id = fact.vote
        if proposal_id > LOWEST:
            votes.record_voter(link, proposal_id, fact.uid, incarnation=fact.incarnation)
            votes.record_promise(link, proposal_id, fact.uid, incarnation=fact.incarnation)
            votes.record_promise_delivery(link, proposal_id, fact.uid)


def _facts_of_type(kind: type[V], facts: Iterable[VoteFact[Any]]) -> list[VoteFact[V]]:
    return [fact for fact in facts if isinstance(fact.vote, kind)]


def _proposal_id_of(proposal: tuple[ProposalID, Link]) -> ProposalID:
    proposal_id, _value = proposal
    return proposal_id


def _tag_in(vote: EarlyVote | AcceptedEarly) -> str:
    return tag_of(vote.value) if isinstance(vote, EarlyVote) else vote.tag


class CachedChecker:
    """Checks the steps of *servers*, and caches the verdicts."""

    def __init__(self, bounds: ChainBounds, servers: Sequence[ChainServer]) -> None:
        self.bounds = bounds
        self.servers = servers
        initial_members = bounds.founders
        self.quorums = QuorumTables(bounds.uids, Quorums.majority(initial_members))
        for uid, server in zip(bounds.uids, servers, strict=True):
            # This replica never runs. It only shows which quorums its class would use.
            throwaway = throwaway_server(server.runner.replica_class, initial_members)
            self.quorums.set_policy(uid, throwaway.choose_quorums)
        self._verdicts: dict[object, CheckResult] = {}
        self._facts = Numbering[VoteFact[Any]]()
        """The known facts, each with the number of its bit."""
        self._facts_by_link: dict[int, int] = {}
        """For each link, the bit set of the facts about it."""
        self.facts_about_links = cache(self._facts_about_links)
        self._facts_by_message: list[list[int]] = [[] for _ in servers]
        """For each server, the facts in each message to it."""

    def facts_by_server(self, state: Sequence[int]) -> list[int]:
        """Return the facts that each server shows in *state*, as bits."""
        fact_bits = []
        for server in self.servers:
            local_state = server.local_states[state[server.index]]
            if local_state.fact_bits is None:
                local_state.fact_bits = self._server_facts(server, local_state)
            fact_bits.append(local_state.fact_bits)
        return fact_bits

    def _facts_about_links(self, links: tuple[int, ...]) -> int:
        """Return the bit set of all known facts about *links*."""
        bits = 0
        for link in links:
            bits |= self._facts_by_link.get(link, 0)
        return bits

    def check(
        self, server_index: int, outcome: EventOutcome, history: RunHistory, fact_bits: int
    ) -> CheckResult:
        """Return the verdict on a server's *outcome*, given *history* and the known facts."""
        step = outcome.step
        if step.failure is not None:
            return CheckResult(violation=step.failure)
        key = (
            server_index,
            step.effects_number,  # Equal for steps that look the same to the checkers.
            fact_bits,
            history.chosen,
            history.calls if step.answers else (),
        )
        verdict = self._verdicts.get(key)
        if verdict is None:
            verdict = self._check_uncached(history, server_index, outcome, fact_bits)
            self._verdicts[key] = verdict
        return verdict

    def new_invariants(self, on_chosen: Callable[[ChosenLink], None]) -> Invariants:
        """Return new checkers in which link 0, which bootstraps the cluster, is already chosen."""
        invariants = Invariants(
            {uid: ObservedDisk() for uid in self.bounds.uids},
            machine=self.bounds.machine,
            sessions_max=self.bounds.settings.sessions_max,
            on_chosen=on_chosen,
            quorums=self.quorums,
        )
        invariants.take_as_chosen(0, self.servers[0].runner.founding)
        return invariants

    def _check_uncached(
        self, history: RunHistory, server_index: int, outcome: EventOutcome, fact_bits: int
    ) -> CheckResult:
        newly_chosen: list[ChosenLink] = []
        invariants = self.new_invariants(newly_chosen.append)
        for link, value in history.chosen:
            invariants.take_as_chosen(link, value)
        try:
            # A step may span several links: a decision is saved with the next vote, and one
            # message may both report a decision and ask for a vote on the next link.
            for link in outcome.links:
                facts = self._from_bit_set(fact_bits & self.facts_about_links((link,)))
                replay_facts(invariants.votes, link, facts)
            newly_chosen.clear()  # These links were chosen before the step.
            uid = self.bounds.uids[server_index]
            self._check_transition(invariants, uid, outcome.step, history)
        except InvariantViolation as violation:
            return CheckResult(violation=violation)
        return CheckResult(chosen=tuple((chosen.link, chosen.value) for chosen in newly_chosen))

    def _check_transition(
        self, invariants: Invariants, uid: PeerID, step: Transition, history: RunHistory
    ) -> None:
        """Check *step* of server *uid*, which follows *history*. Raises InvariantViolation."""
        disk = invariants.disks[uid]
        disk.state = step.disk_before
        disk.life = step.disk_losses  # The disk's incarnation.
        check = ServerCheck(invariants, uid, disk)
        for _, outbox in step.outboxes:
            if outbox.before_save is not None:
                for envelope in outbox.before_save.send:
                    check.sent(envelope)
            if outbox.save is not None:
                disk.state = outbox.save.state
                check.saved(outbox)
            for envelope in outbox.send:
                check.sent(envelope)
            for part in split_at_save(outbox):
                for answer in part.answers:
                    call, command = self.bounds.find_request(answer.request_id)
                    earlier_outcome = history.calls[call].outcome
                    invariants.check_return(uid, command, answer, earlier=earlier_outcome)

    # -- facts as bits -----------------------------------------------------------------------------

    def _server_facts(self, server: ChainServer, local_state: LocalState) -> int:
        process = server.processes[local_state.process]
        facts = facts_on_disk(process.disk, server.runner.membership.uid, process.disk_losses)
        fact_bits = self._to_bit_set(facts)
        facts_by_message = self._facts_by_message[server.index]
        # Add the facts of the messages that were discovered since the last call.
        for index in range(len(facts_by_message), len(server.messages)):
            facts = facts_in_message(server.messages[index], server.sender_disk_losses[index])
            facts_by_message.append(self._to_bit_set(facts))
        for index in _bit_positions(local_state.inbox):
            fact_bits |= facts_by_message[index]
        return fact_bits

    def _to_bit_set(self, facts: Iterable[VoteFact[Any]]) -> int:
        bits = 0
        for fact in facts:
            bit = 1 << self._facts[fact]
            link_facts = self._facts_by_link.get(fact.link, 0)
            if not link_facts & bit:
                self._facts_by_link[fact.link] = link_facts | bit
                self.facts_about_links.cache_clear()
            bits |= bit
        return bits

    def _from_bit_set(self, bits: int) -> list[VoteFact[Any]]:
        return [self._facts.by_number[number] for number in _bit_positions(bits)]


def _bit_positions(bits: int) -> list[int]:
    """Return the position of each set bit of *bits*, lowest first."""
    return [bit.bit_length() - 1 for bit in single_bits(bits)]
