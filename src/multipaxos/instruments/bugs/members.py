"""Deliberate bugs in membership changes, restores from backups, and recoveries."""

from dataclasses import replace

from typing_extensions import override

from composable_paxos import Accept, PeerID
from multipaxos.chain.ledger import apply_link
from multipaxos.chain.links import Link
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.successor_chains import SuccessorChain
from multipaxos.instruments.bugs.bug import bug
from multipaxos.instruments.invariants.names import (
    AGREEMENT,
    HARMLESS_COPY,
    NEWEST_USERS,
    NOTHING_AFTER_REMOVAL,
    ONE_CHAIN,
    PROGRESS,
    QUORUMS_INTERSECT,
    RESOLVED_MEANS_CHOSEN,
    SAVED_BEFORE_SENT,
    VALUE_IS_SAFE,
)
from multipaxos.machines.charter import Charter


@bug(
    "change-counts-early",
    breaks=(RESOLVED_MEANS_CHOSEN, VALUE_IS_SAFE, AGREEMENT, PROGRESS),
    # "cruel" is the highest fault level. Spares are extra servers that may join.
    plan={"faults": "cruel", "spares": 2, "servers": 1},
    bounds={"joins": 1, "leaves": 1, "links": 3, "writes": 0, "firings": 0},
    shortest={RESOLVED_MEANS_CHOSEN: (4, 5)},
)
class ChangesAtOnce(BaseReplicatedValue):
    """
    Counts new members one link too early.

    Mistake: "the change is in the message, so why wait". The new members accept the change and
    consider it decided. The old members have not, and decide something else for the same link.

    Rule: the earlier links determine who votes on a link, so a change applies only to later links
    (Paxos Made Simple, 3; Lamport, Malkhi, Zhou, Reconfiguring a State Machine, 2010, section 3).

    Met: where a configuration counts as soon as it is written to the log, not when it is committed:
    that needs changes of one server at a time, and Raft had to add a rule even so (Ongaro, 2015,
    "bug in single-server membership changes").
    """

    @override
    def send_accept(self, accept: Accept) -> None:
        self._adopt_proposed_members(accept.value)
        super().send_accept(accept)

    @override
    def receive_accept(self, message: Accept) -> None:
        self._adopt_proposed_members(message.value)
        super().receive_accept(message)

    def _adopt_proposed_members(self, link: Link) -> None:
        # Compute the membership after the proposed link, and let it vote on that link itself.
        after = apply_link(
            self.snapshot,
            self.instance,
            link,
            machine=self.newest_machine,  # The newest version of the state machine.
            sessions_max=self.sessions_max,
        )
        charter = after.snapshot.charter
        if charter is not None and charter != self.snapshot.charter:
            self._set_voters(charter.voters)
            self.is_member = charter.has_voter(self.uid, self.birth)
            self.quorums = self.paxos.quorums = self.choose_quorums(self.voters, charter.rules)


@bug(
    "votes-before-named",
    breaks=(QUORUMS_INTERSECT, RESOLVED_MEANS_CHOSEN, SAVED_BEFORE_SENT, AGREEMENT, PROGRESS),
    plan={"faults": "cruel", "spares": 2},
    bounds={"joins": 1, "leaves": 1, "writes": 1, "firings": 0},
    shortest={RESOLVED_MEANS_CHOSEN: (3, 7)},
)
class VotesBeforeItIsNamed(BaseReplicatedValue):
    """
    Votes before the chain has named it.

    Mistake: an operator asks for a new server in place of an old one, and the new one begins to
    work at once. The others keep using the old one until the new one has caught up, so the two
    groups count different members.

    Rule: a server votes only after the link that names it a member; all voters of a
    link then agree on who they are (Paxos Made Simple, 3).

    Met: where a new machine finds its own name in the configuration, and treats that as permission;
    and where a server is replaced by an unordered removal and addition.
    """

    @override
    def _derive_membership(self) -> None:
        super()._derive_membership()
        charter = self.snapshot.charter
        # A server is expected once an operator has added it, until a link names it a member. This
        # one already votes, and counts quorums as if all pending changes were complete.
        if charter is not None and _is_pending_member(charter, self.uid):
            self.is_member = True
            self._set_voters(charter.expected_voters)
            self.quorums = self.choose_quorums(self.voters, charter.rules)


@bug(
    "outsider-is-helped",
    breaks=(NOTHING_AFTER_REMOVAL,),
    plan={"spares": 2},
    bounds={"leaves": 1, "links": 3, "writes": 0, "firings": 0},
    shortest={NOTHING_AFTER_REMOVAL: (6, 11)},
)
class HelpsAnybody(BaseReplicatedValue):
    """
    Lets a removed server catch up.

    Mistake: "it has no vote, so it can do no harm". But nobody updates the users of a removed
    server any more. It follows all new writes, and shows them to users who were revoked since.

    Rule: a server gets links and snapshots only while the chain lists it. A former member gets at
    most the links up to its removal.

    Met: where replication trusts a shared secret, and the list of members only counts votes.
    """

    @override
    def lists(self, uid: PeerID) -> bool:
        # The correct server sends the chain's data only to members, and to servers about to join.
        return True


@bug(
    "old-chain-serves",
    breaks=(ONE_CHAIN,),
    # A simulated operator, random delays as the only faults, and 0.5 requests a second.
    plan={"operations": True, "spares": 1, "faults": "calm", "rate": 0.5},
    not_explored="the explorer knows only one chain; multipaxos simulate has an operator.",
)
class IgnoresItsSuccessor(BaseReplicatedValue):
    """
    Keeps a chain that was given up.

    Mistake: "a majority cannot be wrong". Servers that were given up return together, and serve the
    old chain beside the new one. What they acknowledge is lost when their clients move on.

    Rule: a recovery or a restore declares the old chain to be over. Its servers stop when they hear
    of the successor, however many they are.

    Met: after a forced new cluster, or a forced failover, whose old machines nobody has fenced.
    """

    @override
    def hear_of_successor(self, successor: SuccessorChain, *, told_by: str) -> None:
        # The correct server halts here if the successor has replaced its chain.
        pass


@bug(
    "copy-succeeds",
    breaks=(HARMLESS_COPY,),
    plan={"operations": True, "spares": 2, "faults": "calm", "rate": 0.5},
    not_explored="the explorer knows only one chain; multipaxos simulate has an operator.",
)
class CopiesAsSuccessor(BaseReplicatedValue):
    """
    Lets a copy replace its original.

    Mistake: "whoever restores a backup has lost the cluster". An operator tries a backup on a spare
    host. As soon as the real servers hear of the copy, they take it for their successor and stop.

    Rule: a backup does not say what it is restored for, so the operator does. A copy gets an origin
    of its own, and is the successor of no chain.

    Met: when a restored test system keeps the identity and the keys of production.
    """

    @override
    def chain_to_succeed(self) -> str:
        # super() checks whether the backup is restored as a copy. This always names the backup's
        # chain as the one that the new chain replaces.
        return "" if self.backup is None else self.backup.chain_id


@bug(
    "users-left-behind",
    breaks=(NEWEST_USERS,),
    plan={"operations": True, "spares": 2, "faults": "calm", "rate": 0.5},
    not_explored="the explorer knows only one chain; multipaxos simulate has an operator.",
)
class RecoversWithoutUsers(BaseReplicatedValue):
    """
    Drops the shared users in a recovery.

    Mistake: "the survivor has a users' file of its own". That file may be older than the one that
    the chain had, so a revoked user gets in again.

    Rule: the newest users' file is part of the replicated state, and a successor inherits it.

    Met: where a disaster recovery rebuilds the access rights from one host's configuration.
    """

    @override
    def go_on_alone(self) -> None:
        # This method forces a new cluster. super() copies the shared users into the new chain, so
        # erase them first.
        if (charter := self.snapshot.charter) is not None:
            self.snapshot = replace(self.snapshot, charter=replace(charter, users=None))
        super().go_on_alone()


def _is_pending_member(charter: Charter, uid: str) -> bool:
    member = charter.member(uid)
    return member is not None and not member.birth
