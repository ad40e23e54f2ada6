"""
A strategy for disaster recovery, like etcd's ``--force-new-cluster``.

After the permanent loss of a majority, one server starts a successor chain. It writes a new
founding and a new charter, and takes a new birth.
"""

from dataclasses import replace
from typing import Any

from typing_extensions import override

from multipaxos.chain.effects import Timer
from multipaxos.chain.joining_hooks import rejoin_instructions
from multipaxos.chain.links import Founding, Link, Nothing, Updates, tag_of
from multipaxos.chain.messages import Envelope, OtherChain
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.strategy import Strategy
from multipaxos.chain.successor_chains import (
    as_successor,
    first_link_after,
    is_copy,
    successor_name,
)
from multipaxos.machines.charter import Charter, Member


class Recovering(BaseReplicatedValue):
    """Continues alone on an operator's request, and detects peers on another chain."""

    # Not part of textbook multi-Paxos, and model-checked only on request.
    strategy = Strategy("recovery", is_plain=False, is_explored=False)

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self._is_checking_chain = False
        """True while this server asks its peers whether its own chain continues."""
        self._links_to_repropose: list[Link] = []
        """The links of its early (pipelined) votes, until it proposes them in the new chain."""

    @override
    def go_on_alone(self) -> None:
        """
        Begin another chain with this server's state, and with itself as the only member.

        Links decided without this server are lost. The updates that it accepted last stay, because
        they may have been chosen. The new chain id keeps the old chain's servers out, and the new
        chain begins far above the lost links.
        """
        super().go_on_alone()
        assert self.founding is not None, "recovery needs a chain"
        old_charter = self.snapshot.charter
        old_peers = self.peers
        votes = self.paxos.state
        to_repropose = self._early_voted_updates()
        rules = self.first_rules() if old_charter is None else old_charter.rules
        rules = replace(rules, promise_size=0, accept_size=0)  # Quorum sizes; 0 means a majority.
        first_link = first_link_after(self.instance, self.wall_microseconds())
        self._begin_incarnation(votes_from=first_link)
        old_member = None if old_charter is None else old_charter.member(self.uid)
        member = replace(old_member or Member(uid=self.uid), birth=self.birth, replaces="")
        founding = Founding(
            chain_id=successor_name(self.chain_id, self.draw_name()),  # A random id.
            machine_kind=self.founding.machine_kind,
            founders=((self.uid, self.birth),),
            rules=rules,
            succeeds=self.chain_id,
        )
        users = None if old_charter is None else old_charter.users
        charter = Charter(members=(member,), rules=rules, since=first_link - 1, users=users)
        self.is_replaying = True  # No round begins before the accepted updates are back.
        self.install(first_link, founding, replace(self.snapshot, charter=charter, master=None))
        self.is_replaying = False
        if isinstance(votes.accepted_value, Updates):
            self._carry_over_votes(votes)
            # Phase 1 replaces this no-op by the accepted value.
            self.paxos.propose_value(Nothing())
        self._links_to_repropose = to_repropose
        for uid in old_peers:
            # A peer that is alive after all asks for the details, and halts.
            self.send(uid, OtherChain())
        self.propose_next()

    def _early_voted_updates(self) -> list[Link]:
        """Return the updates in the early votes that follow the accepted value without a gap."""
        links: list[Link] = [self.paxos.state.accepted_value]
        for vote in sorted(self.early_votes, key=lambda vote: vote.link):
            # An early vote names the link that it must follow by that link's unique tag.
            if (vote.link, vote.after) == (self.instance + len(links), tag_of(links[-1])):
                links.append(vote.value)
        return [link for link in links[1:] if isinstance(link, Updates)]

    @override
    def is_steady(self) -> bool:
        # False disables the fast path for ordinary writes.
        return not (self._is_checking_chain or self._links_to_repropose) and super().is_steady()

    @override
    def propose_next(self) -> None:
        has_own_value = self.paxos.wish is not None
        if self._links_to_repropose and not has_own_value:
            self.paxos.propose_value(self._links_to_repropose.pop(0))
        super().propose_next()

    def timeout_doubt(self) -> None:
        """Evaluate the peers' replies about which chain they are on."""
        self._is_checking_chain = False
        self._halt_if_quorum_on_other_chain()

    @override
    def instance_began(self, *, learned: Link | None) -> None:
        super().instance_began(learned=learned)
        self._is_checking_chain = False

    @override
    def receive_other_chain(self, envelope: Envelope) -> None:
        if envelope.chain_id == self.chain_id or self._is_checking_chain:
            super().receive_other_chain(envelope)
        else:
            # The message may be stale, or the peers may have begun a new chain. Request their
            # positions (``whereabouts``) again, and evaluate them when the timer fires.
            self._is_checking_chain = True
            self.whereabouts.clear()
            self.ask_around()
            self.set_timer(Timer.DOUBT, self.settings.rejoin_seconds)

    def _halt_if_quorum_on_other_chain(self) -> None:
        """
        Halt if a quorum reports the same other chain, unless that chain is older or a copy.

        A copy was restored from a backup to run beside the original cluster, not to replace it.
        """
        own_chain = as_successor(self.founding, self.instance)
        chain_by_peer = {
            uid: position.founding.chain_id
            for uid, position in self.whereabouts.items()
            if position.founding
        }
        for uid, peer_chain_id in chain_by_peer.items():
            link = self.whereabouts[uid].may_have_voted_on
            is_harmless = is_copy(peer_chain_id) or (
                own_chain and own_chain.supersedes(peer_chain_id, link)
            )
            is_rival = self.chain_id not in ("", peer_chain_id) and not is_harmless
            others = [peer for peer in self.peers if chain_by_peer.get(peer) == peer_chain_id]
            if is_rival and self.quorums.can_decide(others):
                self.halt(
                    f"The other servers keep chain {peer_chain_id}, at link {link}; "
                    "this server's state "
                    f"is of chain {self.chain_id}, at link {self.instance}. A majority must have "
                    "lost its state and begun a new chain: this server may hold the only copy of "
                    f"values that clients were told are chosen. {rejoin_instructions(self.uid)}."
                )
                return
