"""Members that are wrong on purpose: who votes, and from which link on."""

from typing_extensions import override

from composable_paxos import Accept
from multipaxos.chain.ledger import apply_link
from multipaxos.chain.links import Link
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.instruments.bugs.bug import bug
from multipaxos.instruments.invariants.names import (
    AGREEMENT,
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
        self._count_with(accept.value)
        super().send_accept(accept)

    @override
    def receive_accept(self, message: Accept) -> None:
        self._count_with(message.value)
        super().receive_accept(message)

    def _count_with(self, link: Link) -> None:
        after = apply_link(
            self.snapshot,
            self.instance,
            link,
            machine=self.newest_machine,
            sessions_max=self.sessions_max,
        )
        charter = after.snapshot.charter
        if charter is not None and charter != self.snapshot.charter:
            self._name_voters(charter.voters)
            self.is_member = charter.names(self.uid, self.birth)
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
    def _take_place(self) -> None:
        super()._take_place()
        charter = self.snapshot.charter
        if charter is not None and _is_expected(charter, self.uid):
            self.is_member = True
            self._name_voters(charter.expected_voters)
            self.quorums = self.choose_quorums(self.voters, charter.rules)


def _is_expected(charter: Charter, uid: str) -> bool:
    member = charter.member(uid)
    return member is not None and not member.birth
