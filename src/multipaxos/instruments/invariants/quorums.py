"""
The quorums in use: the sets of servers that each server considers sufficient (I6).

This module does not count quorums itself. It asks each server about every set of servers once, and
caches the answers separately for each membership of the chain.
"""

from collections.abc import Callable, Collection, Sequence
from functools import lru_cache
from itertools import combinations
from typing import TypeAlias

from composable_paxos import PeerID, Quorums
from multipaxos.instruments.invariants.names import QUORUMS_INTERSECT
from multipaxos.instruments.invariants.violation import blame
from multipaxos.machines.charter import Charter, Rules, quorums_of
from multipaxos.trace.words.values import phrase

Choice: TypeAlias = Callable[[Sequence[PeerID], Rules | None], Quorums]
"""A server's function from voters and rules to quorums."""


class QuorumsInUse:
    """What each of the *servers* takes for a quorum; sets of servers are bits of a number."""

    def __init__(self, servers: Sequence[PeerID], usual: Quorums | None = None) -> None:
        """Begin with majorities of *servers*, or other quorums of some of them."""
        self.servers = tuple(servers)
        self.bits = {uid: 1 << place for place, uid in enumerate(self.servers)}
        self._usual = usual or Quorums.majority(self.servers)
        """The quorums that a server uses until it says otherwise."""
        self._choices: dict[PeerID, Choice] = {}
        self._groups: dict[tuple[tuple[PeerID, ...], Rules], QuorumsInUse] = {}
        """An object like this one for each other group of members and rules that the chain had."""
        self._last: tuple[Charter | None, QuorumsInUse] = (None, self)
        promising, accepting = _tables(self.servers, self._usual)
        self._promising = dict.fromkeys(self.servers, promising)
        """
        For each server and each set of servers, whether it takes that for a quorum in phase 1.
        """
        self._accepting = dict.fromkeys(self.servers, accepting)
        """
        For each server and each set of servers, whether it takes that for a quorum in phase 2.
        """
        self.chosen = accepting
        """For each set of acceptors, whether any server considers it a quorum."""

    def all_of(self, founders: tuple[PeerID, ...]) -> "QuorumsInUse":
        """Return the quorums for founding a chain, which takes all *founders*."""
        size = len(founders)
        quorums = Quorums(acceptors=frozenset(founders), promise_size=size, accept_size=size)
        return QuorumsInUse(self.servers, quorums)

    def of(self, charter: Charter | None) -> "QuorumsInUse":
        """Return the quorums in use on a link before which the chain has *charter*."""
        if charter is None:
            return self
        if charter is self._last[0]:
            return self._last[1]
        key = (charter.voters, charter.rules)
        group = self._groups.get(key)
        if group is None:
            group = self._groups[key] = self._group(*key)
        self._last = (charter, group)
        return group

    def _group(self, voters: tuple[PeerID, ...], rules: Rules) -> "QuorumsInUse":
        quorums = quorums_of(voters, rules)
        if quorums == self._usual:
            return self
        group = QuorumsInUse(self.servers, quorums)
        for uid, choose in self._choices.items():
            group.use(uid, choose(voters, rules))
        return group

    def choose(self, uid: PeerID, choice: Choice) -> None:
        """Let *uid* make its own *choice* for each group of voters from now on."""
        self._choices[uid] = choice
        founders = [uid for uid in self.servers if uid in self._usual.acceptors]
        self.use(uid, choice(founders, None))
        for (voters, rules), group in self._groups.items():
            if group is not self:
                group.use(uid, choice(voters, rules))

    def use(self, uid: PeerID, quorums: Quorums) -> None:
        """Let *uid* use *quorums* from now on."""
        self._promising[uid], self._accepting[uid] = _tables(self.servers, quorums)
        self.chosen = bytes(map(max, zip(*self._accepting.values(), strict=True)))

    def may_ask(self, uid: PeerID, promised_by: int) -> bool:
        """Tell whether the promises of *promised_by* suffice for *uid* to ask for acceptance."""
        return bool(self._promising[uid][promised_by])

    def meets_all(self, uids: Collection[PeerID]) -> bool:
        """Tell whether the promises of *uids* suffice, and the others can choose nothing."""
        members = self.bits_of(uids)
        others = (1 << len(self.servers)) - 1 & ~members
        return not self.chosen[others] and any(each[members] for each in self._promising.values())

    def can_decide(self, uids: Collection[PeerID]) -> bool:
        """Tell whether every server considers *uids* sufficient to decide."""
        members = self.bits_of(uids)
        tables = (*self._promising.values(), *self._accepting.values())
        return all(suffices[members] for suffices in tables)

    def bits_of(self, uids: Collection[PeerID]) -> int:
        """Return *uids* as bits."""
        return sum(map(self.bits.__getitem__, uids))

    def quorums_within(self, uid: PeerID, able: int) -> Sequence[int]:
        """Return the smallest sets within *able* whose promises suffice for *uid*."""
        return _smallest(self._promising[uid], able)

    def names(self, members: int) -> tuple[PeerID, ...]:
        """Return the uids of *members*."""
        return tuple(uid for uid, bit in self.bits.items() if members & bit)

    def check(self) -> None:
        """I6: every set that suffices to promise meets every set that suffices to accept."""
        everybody = (1 << len(self.servers)) - 1
        for asker, promising in self._promising.items():
            for promised_by in _smallest(promising, everybody):
                for counter, accepting in self._accepting.items():
                    if accepting[everybody & ~promised_by]:
                        apart = _smallest(accepting, everybody & ~promised_by)[0]
                        self._violate(asker, promised_by, counter, apart)

    def _violate(self, asker: PeerID, promised_by: int, counter: PeerID, apart: int) -> None:
        deed = f"takes the promises of {self.shown(promised_by)} for a quorum"
        why = (
            f", and {counter} takes the acceptances of {self.shown(apart)} for one: no server is "
            "in both"
        )
        raise blame(QUORUMS_INTERSECT, None, asker, deed, why)

    def shown(self, members: int) -> str:
        """Write *members* as people do: ``A, B and C``."""
        return in_words(self.names(members))

    def others(self, members: int) -> str:
        """Write who is not among *members*."""
        return self.shown((1 << len(self.servers)) - 1 & ~members)


def in_words(names: Sequence[PeerID]) -> str:
    """Join *names* with commas and a last "and"; "nobody" if there are none."""
    return phrase(names) if names else "nobody"


@lru_cache
def _tables(servers: tuple[PeerID, ...], quorums: Quorums) -> tuple[bytes, bytes]:
    """Return, for every set of *servers*, whether it suffices to promise, and to accept."""
    sets = [
        [uid for place, uid in enumerate(servers) if members >> place & 1]
        for members in range(1 << len(servers))
    ]
    return bytes(map(quorums.have_promised, sets)), bytes(map(quorums.have_accepted, sets))


@lru_cache(maxsize=4096)
def _smallest(suffices: bytes, within: int) -> tuple[int, ...]:
    """Return the minimal quorums, smallest first."""
    bits = [1 << place for place in range(within.bit_length()) if within >> place & 1]
    found: list[int] = []
    for size in range(len(bits) + 1):
        for members in combinations(bits, size):
            whole = sum(members)
            if suffices[whole] and not any(part & whole == part for part in found):
                found.append(whole)
    return tuple(found)
