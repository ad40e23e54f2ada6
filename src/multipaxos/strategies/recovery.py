"""Recovery: a chain continues when a majority of its members is gone for good."""

from dataclasses import replace
from typing import Any

from typing_extensions import override

from multipaxos.chain.effects import Timer
from multipaxos.chain.joining_hooks import how_to_join
from multipaxos.chain.links import Founding, Link, Nothing, Updates, tag_of
from multipaxos.chain.messages import Envelope, OtherChain
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.strategy import Strategy
from multipaxos.chain.succession import first_link_after, is_copy, successor_name, successor_of
from multipaxos.machines.charter import Charter, Member


class Recovering(BaseReplicatedValue):
    """Continues alone on an operator's request, and detects peers on another chain."""

    strategy = Strategy("recovery", is_plain=False, is_explored=False)

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self._is_checking_chain = False
        """True while this server asks its peers whether its own chain continues."""
        self._rescued: list[Link] = []
        """The updates that it had voted for early, until it proposes them in the new chain."""

    @override
    def go_on_alone(self) -> None:
        """
        Begin another chain with this server's state, and with itself as the only member.

        Links decided without this server are lost. The updates that it accepted last stay, because
        they may have been chosen. The new name keeps the old chain's servers out, and the new chain
        begins far above the lost links.
        """
        super().go_on_alone()
        assert self.founding is not None, "recovery needs a chain"
        before, others, votes = self.snapshot.charter, self.peers, self.paxos.state
        rescued = self._updates_ahead()
        rules = self.first_rules() if before is None else before.rules
        rules = replace(rules, promise_size=0, accept_size=0)
        first = first_link_after(self.instance, self.wall_microseconds)
        self._begin_incarnation(votes_from=first)
        known = None if before is None else before.member(self.uid)
        member = replace(known or Member(uid=self.uid), birth=self.birth, replaces="")
        founding = Founding(
            chain_id=successor_name(self.chain_id, self.draw_name()),
            machine_kind=self.founding.machine_kind,
            founders=((self.uid, self.birth),),
            rules=rules,
            succeeds=self.chain_id,
        )
        users = None if before is None else before.users
        charter = Charter(members=(member,), rules=rules, since=first - 1, users=users)
        self.is_replaying = True  # No round begins before the accepted updates are back.
        self.install(first, founding, replace(self.snapshot, charter=charter, master=None))
        self.is_replaying = False
        if isinstance(votes.accepted_value, Updates):
            self._carry_over(votes)
            self.paxos.propose_value(Nothing())
        self._rescued = rescued
        for uid in others:
            # A peer that is alive after all asks for the details, and halts.
            self.send(uid, OtherChain())
        self.propose_next()

    def _updates_ahead(self) -> list[Link]:
        """Return the updates in the early votes that follow the accepted value without a gap."""
        links: list[Link] = [self.paxos.state.accepted_value]
        for vote in sorted(self.early_votes, key=lambda vote: vote.link):
            if (vote.link, vote.after) == (self.instance + len(links), tag_of(links[-1])):
                links.append(vote.value)
        return [link for link in links[1:] if isinstance(link, Updates)]

    @override
    def is_steady(self) -> bool:
        return not (self._is_checking_chain or self._rescued) and super().is_steady()

    @override
    def propose_next(self) -> None:
        if self._rescued and self.paxos.wish is None:
            self.paxos.propose_value(self._rescued.pop(0))
        super().propose_next()

    def timeout_doubt(self) -> None:
        """Evaluate the peers' replies."""
        self._is_checking_chain = False
        self._give_way_to_quorum()

    @override
    def instance_began(self, *, learned: Link | None) -> None:
        super().instance_began(learned=learned)
        self._is_checking_chain = False

    @override
    def receive_other_chain(self, envelope: Envelope) -> None:
        if envelope.chain_id == self.chain_id or self._is_checking_chain:
            super().receive_other_chain(envelope)
        else:
            # The news may be stale, or the others may have begun anew. Ask all who are left.
            self._is_checking_chain = True
            self.whereabouts.clear()
            self.ask_around()
            self.set_timer(Timer.DOUBT, self.settings.rejoin_seconds)

    def _give_way_to_quorum(self) -> None:
        """Halt if a quorum has answered with one other chain, unless that is earlier, or a copy."""
        own = successor_of(self.founding, self.instance)
        told = {uid: at.founding.chain_id for uid, at in self.whereabouts.items() if at.founding}
        for uid, theirs in told.items():
            link = self.whereabouts[uid].may_have_voted_on
            is_harmless = is_copy(theirs) or (own and own.supersedes(theirs, link))
            is_rival = self.chain_id not in ("", theirs) and not is_harmless
            others = [each for each in self.peers if told.get(each) == theirs]
            if is_rival and self.quorums.can_decide(others):
                self.halt(
                    f"The other servers keep chain {theirs}, at link {link}; this server's state "
                    f"is of chain {self.chain_id}, at link {self.instance}. A majority must have "
                    "lost its state and begun a new chain: this server may hold the only copy of "
                    f"values that clients were told are chosen. {how_to_join(self.uid)}."
                )
                return
