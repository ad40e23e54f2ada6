"""
Compacts, caches and replays the history of decided links.

The master renews its lease by adding a link to the log. To save space, a lease and its consecutive
renewals are merged into one link in the older part of the history.

The field ``bid`` of such a link normally identifies the master's request for the lease. In a merged
link, it holds the number of renewals instead.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import chain, islice
from math import inf
from operator import attrgetter, itemgetter
from typing import TypeAlias

from multipaxos.chain.ledger import apply_link
from multipaxos.chain.links import (
    MERGED_RENEWALS_PREFIX,
    DecidedLink,
    Link,
    NewMaster,
    Snapshot,
    Updates,
    merged_renewal_count,
)
from multipaxos.machines.charter import version_of_machine
from multipaxos.machines.state_machine import StateMachine
from multipaxos.runtime.codec import decode_link, encode_link

EncodedLink: TypeAlias = tuple[int, bytes]
"""A link's number and its JSON text."""

_LEASE_PREFIX = b'{"kind":"master"'


def merge_renewal(before: DecidedLink, after: DecidedLink) -> DecidedLink | None:
    """Merge two adjacent links if *after* only renews the lease in *before*; else return None."""
    lease = before.link
    renewal = after.link
    if not isinstance(lease, NewMaster) or not isinstance(renewal, NewMaster):
        return None
    renewals = merged_renewal_count(renewal.bid)
    if before.number + 1 != after.number - renewals or replace(lease, bid=renewal.bid) != renewal:
        return None
    bid = f"{MERGED_RENEWALS_PREFIX}{merged_renewal_count(lease.bid) + 1 + renewals}"
    return DecidedLink(number=after.number, link=replace(renewal, bid=bid))


class RecentLinks:
    """
    Keeps the newest *links_max* links in memory, as JSON.

    It keeps fewer links if their total size exceeds *bytes_max*. The newest link is kept whatever
    its size.
    """

    def __init__(self, links_max: int, bytes_max: float = inf) -> None:
        self.size = 0
        """The total size of the links, in bytes."""
        self._links_max = links_max
        self._unmerged_max = links_max // 2
        """How many of the newest links stay unchanged. Older renewals are merged to save space."""
        self._bytes_max = bytes_max
        self._older: deque[EncodedLink] = deque()
        """The older links, in which each lease is merged with its renewals."""
        self._recent: deque[EncodedLink] = deque()
        """The newest links, none of them merged."""

    def __iter__(self) -> Iterator[EncodedLink]:
        """Yield the links, oldest first."""
        return chain(self._older, self._recent)

    def add(self, *links: EncodedLink) -> None:
        """Keep *links*, which are newer than all others."""
        older = self._older
        recent = self._recent
        recent += links
        self.size += sum(map(len, map(itemgetter(1), links)))
        while recent and recent[0][0] <= links[-1][0] - self._unmerged_max:
            older.append(recent.popleft())
            if older[-1][1].startswith(_LEASE_PREFIX) and len(older) > 1:
                self._merge_last_renewal()
        while (count := len(older) + len(recent)) > self._links_max or (
            self.size > self._bytes_max and count > 1
        ):
            self.size -= len((older or recent).popleft()[1])

    def add_decided(self, links: Iterable[DecidedLink]) -> None:
        """Encode *links*, and keep them."""
        if by_number := dict(map(attrgetter("number", "link"), links)):
            self.add(*zip(by_number, map(encode_link, by_number.values()), strict=True))

    def newest(self, count: int) -> list[DecidedLink]:
        """Return the newest *count* links, oldest first."""
        newest_first = islice(chain(reversed(self._recent), reversed(self._older)), max(0, count))
        return [_decode(encoded) for encoded in newest_first][::-1]

    def _merge_last_renewal(self) -> None:
        older = self._older
        if older[-2][1].startswith(_LEASE_PREFIX):
            merged = merge_renewal(_decode(older[-2]), _decode(older[-1]))
            if merged is not None:
                encoded = encode_link(merged.link)
                _, renewal = older.pop()
                _, lease = older.pop()
                self.size += len(encoded) - len(renewal) - len(lease)
                older.append((merged.number, encoded))


def _decode(encoded: EncodedLink) -> DecidedLink:
    number, payload = encoded
    return DecidedLink(number=number, link=decode_link(payload))


def replay(
    snapshot: Snapshot, links: Sequence[DecidedLink], *, machine: StateMachine, sessions_max: int
) -> Snapshot:
    """Apply *links* in order to *snapshot*, the replicated state before them; return the result."""
    for decided in links:
        # Skip the reads. To tell reads from writes, ask the version of the state machine that
        # originally applied this link. A command that is a read today may have been a write in that
        # version. Such a command must be replayed, because it updated its client's session record.
        cluster_configuration = snapshot.charter
        versioned_machine = machine.of_version(version_of_machine(cluster_configuration))
        snapshot = apply_link(
            snapshot,
            decided.number,
            _without_reads(decided.link, versioned_machine),
            machine=machine,
            sessions_max=sessions_max,
        ).snapshot
    return snapshot


def _without_reads(link: Link, machine: StateMachine) -> Link:
    # A replay can skip reads: they change nothing, and nobody waits for their results any more.
    if not isinstance(link, Updates):
        return link
    writes = tuple(update for update in link.updates if not machine.is_read(update.command))
    return replace(link, updates=writes)
