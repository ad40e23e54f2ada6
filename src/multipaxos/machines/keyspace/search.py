"""Finds the keys that match a pattern."""

from collections.abc import Iterable, Iterator
from itertools import compress, filterfalse, islice

from multipaxos.machines import texts
from multipaxos.machines.keyspace.draft import Draft
from multipaxos.machines.keyspace.steps import KEYS_TOGETHER, ScanOrder, within
from multipaxos.machines.keyspace.work import ESCAPE_WORK, FOUND_WORK, KEY_WORK
from multipaxos.machines.texts.patterns import matcher, work_to_compile, work_to_match

SPELLED_TOGETHER = 25
"""The keys visited in one step, if they are not all plain."""


class KeySearch(Draft):
    """Visits the keys, in their *order* for scans if there is one."""

    order: ScanOrder | None = None

    def matching(self, pattern: str, part: range | None = None) -> Iterator[list[str]]:
        """Yield the keys that match *pattern* and are in *part* of a scan, a few at a time."""
        pattern = self.coding.spelled(pattern)
        per_key, per_character = work_to_match(pattern)
        self.spend(work_to_compile(pattern) + (KEY_WORK + per_key) * len(self._entries))
        matches = matcher(pattern)
        for some in self._groups(part, max(1, KEYS_TOGETHER // (1 + per_character // 8))):
            self.spend(per_character and per_character * sum(map(len, some)))
            named = [*within(part, some)]
            matched = compress(named, map(matches, self.spelled(named)))
            found = [key for key in matched if self.stored(key) is not None]
            self.spend(FOUND_WORK * len(found))
            yield found

    def spelled(self, keys: list[str]) -> list[str]:
        """Return *keys* with a character for each byte; the same list if they are all plain."""
        if not self.coding.is_bytewise or _are_plain(keys):
            return keys
        # Plain keys count nothing: which of them come together differs from server to server.
        self.spend(ESCAPE_WORK * sum(map(len, filterfalse(texts.is_plain, keys))))
        return [*map(self.coding.spelled, keys)]

    def _groups(self, part: range | None, together: int) -> Iterator[tuple[str, ...]]:
        groups: Iterable[Iterable[str]] = [self._all()]
        if part is not None and self.order is not None:
            yield from (() for _ in self.order.complete())
            groups = self.order.between(part)
        for group in map(iter, groups):
            while some := tuple(islice(group, together)):
                step = len(some) if _are_plain(some) else SPELLED_TOGETHER
                yield from (some[begin : begin + step] for begin in range(0, len(some), step))


def _are_plain(keys: Iterable[str]) -> bool:
    joined = "".join(keys)
    return joined.isascii() and texts.PACKED not in joined
