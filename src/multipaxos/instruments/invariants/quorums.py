"""
Lookup tables for the invariant checkers: which sets of servers each server considers a quorum.

This module does not count quorums itself. It asks each server about every set of servers once, and
caches the answers separately for each membership of the cluster.
"""

from collections.abc import Callable, Collection, Sequence
from functools import lru_cache
from itertools import combinations
from typing import TypeAlias

from composable_paxos import PeerID, Quorums
from multipaxos.instruments.invariants.names import QUORUMS_INTERSECT
from multipaxos.instruments.invariants.violation import server_violation
from multipaxos.machines.charter import Charter, Rules, quorums_of
from multipaxos.trace.descriptions.values import join_with_and

QuorumPolicy: TypeAlias = Callable[[Sequence[PeerID], Rules | None], Quorums]
"""How a server derives its quorums from the voters and the rules."""


class QuorumTables:
    """What each of the *servers* considers a quorum. Sets of servers are bit sets."""

    def __init__(self, servers: Sequence[PeerID], default: Quorums | None = None) -> None:
        self.servers = tuple(servers)
        self.bits = {uid: 1 << index for index, uid in enumerate(self.servers)}
        self._default_quorums = default or Quorums.majority(self.servers)
        """The quorums that a server uses until :meth:`set_quorums` is called for it."""
        self._policies: dict[PeerID, QuorumPolicy] = {}
        self._tables_by_membership: dict[tuple[tuple[PeerID, ...], Rules], QuorumTables] = {}
        """The tables for each combination of voters and settings that the cluster has had."""
        self._last_lookup: tuple[Charter | None, QuorumTables] = (None, self)
        promise_table, accept_table = _build_tables(self.servers, self._default_quorums)
        self._promise_tables = dict.fromkeys(self.servers, promise_table)
        """For each server and each set of servers, whether the set is a phase 1 quorum."""
        self._accept_tables = dict.fromkeys(self.servers, accept_table)
        """For each server and each set of servers, whether the set is a phase 2 quorum."""
        self.is_accept_quorum = accept_table
        """For each set of acceptors, whether any server considers it a quorum."""

    def unanimous(self, founders: tuple[PeerID, ...]) -> "QuorumTables":
        """Return the quorums for bootstrapping, which needs all *founders*."""
        size = len(founders)
        quorums = Quorums(acceptors=frozenset(founders), promise_size=size, accept_size=size)
        return QuorumTables(self.servers, quorums)

    def for_membership(self, charter: Charter | None) -> "QuorumTables":
        """Return the quorums that apply under *charter*."""
        if charter is None:
            return self
        last_charter, last_tables = self._last_lookup
        if charter is last_charter:
            return last_tables
        key = (charter.voters, charter.rules)
        tables = self._tables_by_membership.get(key)
        if tables is None:
            tables = self._tables_by_membership[key] = self._build_for_voters(*key)
        self._last_lookup = (charter, tables)
        return tables

    def _build_for_voters(self, voters: tuple[PeerID, ...], rules: Rules) -> "QuorumTables":
        quorums = quorums_of(voters, rules)
        if quorums == self._default_quorums:
            return self
        tables = QuorumTables(self.servers, quorums)
        for uid, policy in self._policies.items():
            tables.set_quorums(uid, policy(voters, rules))
        return tables

    def set_policy(self, uid: PeerID, policy: QuorumPolicy) -> None:
        """Derive the quorums of *uid* from *policy*, for every membership."""
        self._policies[uid] = policy
        founders = [uid for uid in self.servers if uid in self._default_quorums.acceptors]
        self.set_quorums(uid, policy(founders, None))
        for (voters, rules), tables in self._tables_by_membership.items():
            if tables is not self:
                tables.set_quorums(uid, policy(voters, rules))

    def set_quorums(self, uid: PeerID, quorums: Quorums) -> None:
        """Let *uid* use *quorums* from now on."""
        self._promise_tables[uid], self._accept_tables[uid] = _build_tables(self.servers, quorums)
        self.is_accept_quorum = bytes(map(max, zip(*self._accept_tables.values(), strict=True)))

    def is_promise_quorum(self, uid: PeerID, promised_by: int) -> bool:
        """Return whether the promises of *promised_by* suffice for *uid* to send an Accept."""
        return bool(self._promise_tables[uid][promised_by])

    def is_safe_promise_quorum(self, uids: Collection[PeerID]) -> bool:
        """Return whether the promises of *uids* suffice, and the others can choose nothing."""
        members = self.to_bit_set(uids)
        others = (1 << len(self.servers)) - 1 & ~members
        if self.is_accept_quorum[others]:
            return False
        return any(table[members] for table in self._promise_tables.values())

    def can_decide(self, uids: Collection[PeerID]) -> bool:
        """Return whether every server considers *uids* sufficient to decide."""
        members = self.to_bit_set(uids)
        tables = (*self._promise_tables.values(), *self._accept_tables.values())
        return all(is_quorum[members] for is_quorum in tables)

    def to_bit_set(self, uids: Collection[PeerID]) -> int:
        """Return *uids* as bits."""
        return sum(map(self.bits.__getitem__, uids))

    def minimal_promise_quorums(self, uid: PeerID, candidates: int) -> Sequence[int]:
        """Return the smallest sets within *candidates* whose promises suffice for *uid*."""
        return _minimal_quorums(self._promise_tables[uid], candidates)

    def to_uids(self, members: int) -> tuple[PeerID, ...]:
        """Return the uids of *members*."""
        return tuple(uid for uid, bit in self.bits.items() if members & bit)

    def check_intersection(self) -> None:
        """Check that every phase 1 quorum intersects every phase 2 quorum."""
        everybody = (1 << len(self.servers)) - 1
        for proposer, promise_table in self._promise_tables.items():
            for promised_by in _minimal_quorums(promise_table, everybody):
                for learner, accept_table in self._accept_tables.items():
                    if accept_table[everybody & ~promised_by]:
                        accepted_by = _minimal_quorums(accept_table, everybody & ~promised_by)[0]
                        self._raise_disjoint(proposer, promised_by, learner, accepted_by)

    def _raise_disjoint(
        self, proposer: PeerID, promised_by: int, learner: PeerID, accepted_by: int
    ) -> None:
        action = f"takes the promises of {self.format_set(promised_by)} for a quorum"
        why = (
            f", and {learner} takes the acceptances of {self.format_set(accepted_by)} for one: "
            "no server is in both"
        )
        raise server_violation(
            QUORUMS_INTERSECT, link=None, server=proposer, action=action, why=why
        )

    def format_set(self, members: int) -> str:
        """Format the bit set *members*: ``A, B and C``."""
        return format_names(self.to_uids(members))

    def format_complement(self, members: int) -> str:
        """Format the servers that are not in *members*."""
        return self.format_set((1 << len(self.servers)) - 1 & ~members)


def format_names(names: Sequence[PeerID]) -> str:
    """Join *names* with commas and a last "and"; "nobody" if there are none."""
    return join_with_and(names) if names else "nobody"


@lru_cache
def _build_tables(servers: tuple[PeerID, ...], quorums: Quorums) -> tuple[bytes, bytes]:
    """Return, for every set of *servers*, whether it suffices to promise, and to accept."""
    sets = [
        [uid for index, uid in enumerate(servers) if members >> index & 1]
        for members in range(1 << len(servers))
    ]
    return bytes(map(quorums.have_promised, sets)), bytes(map(quorums.have_accepted, sets))


@lru_cache(maxsize=4096)
def _minimal_quorums(is_quorum: bytes, within: int) -> tuple[int, ...]:
    """Return the minimal quorums, smallest first."""
    bits = [1 << index for index in range(within.bit_length()) if within >> index & 1]
    minimal: list[int] = []
    for size in range(len(bits) + 1):
        for members in combinations(bits, size):
            candidate = sum(members)
            if not is_quorum[candidate]:
                continue
            if not any(smaller & candidate == smaller for smaller in minimal):
                minimal.append(candidate)
    return tuple(minimal)
