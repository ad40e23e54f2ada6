"""The history that a storage keeps in memory: the newest decided links, as they are encoded."""

from collections import deque
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from math import inf
from operator import attrgetter, itemgetter
from typing import TypeAlias

from multipaxos.chain.links import DecidedLink
from multipaxos.runtime.codec import decode_link, encode_link
from multipaxos.runtime.storage.history import join, listed_max

KeptLink: TypeAlias = tuple[int, bytes]
"""A link's number and text."""

_LEASE = b'{"kind":"master"'


class KeptLinks:
    """
    The newest *links_max* links, or fewer if they exceed *bytes_max*; but at least the last one.

    State: the *recent* links, one by one; the *older* ones, where one link stands for a lease and
    its consecutive renewals; and the *size* of all.
    """

    def __init__(self, links_max: int, bytes_max: float = inf) -> None:
        """Begin without links."""
        self.size = 0
        self._links_max = links_max
        self._listed_max = listed_max(links_max)
        self._bytes_max = bytes_max
        self._older: deque[KeptLink] = deque()
        self._recent: deque[KeptLink] = deque()

    def __iter__(self) -> Iterator[KeptLink]:
        """Yield the links, oldest first."""
        return chain(self._older, self._recent)

    def add(self, *links: KeptLink) -> None:
        """Keep *links*, which are newer than all others."""
        older, recent = self._older, self._recent
        recent += links
        self.size += sum(map(len, map(itemgetter(1), links)))
        while recent and recent[0][0] <= links[-1][0] - self._listed_max:
            older.append(recent.popleft())
            if older[-1][1].startswith(_LEASE) and len(older) > 1:
                self._join_renewal()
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
        return [_decoded(kept) for kept in newest_first][::-1]

    def _join_renewal(self) -> None:
        older = self._older
        if older[-2][1].startswith(_LEASE):
            both = join(_decoded(older[-2]), _decoded(older[-1]))
            if both is not None:
                text = encode_link(both.link)
                self.size += len(text) - len(older.pop()[1]) - len(older.pop()[1])
                older.append((both.number, text))


def _decoded(kept: KeptLink) -> DecidedLink:
    return DecidedLink(number=kept[0], link=decode_link(kept[1]))
