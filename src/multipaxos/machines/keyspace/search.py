"""
Finds the keys that match a pattern.

*Work* is an estimate of the time that commands take, in units of about a nanosecond.
"""

from collections.abc import Iterable, Iterator
from itertools import compress, filterfalse, islice

from multipaxos.machines import texts
from multipaxos.machines.keyspace.draft import Draft
from multipaxos.machines.keyspace.steps import KEYS_TOGETHER, ScanOrder, within
from multipaxos.machines.keyspace.work import ESCAPE_WORK, FOUND_WORK, KEY_WORK
from multipaxos.machines.texts.patterns import matcher, work_to_compile, work_to_match

SPELLED_TOGETHER = 25
"""
How many keys a search visits in one step if some of them are not ASCII.

Such keys are slow to convert, and the search can be paused only between steps.
"""


class KeySearch(Draft):
    """The part of the keyspace that finds keys by pattern."""

    order: ScanOrder | None = None
    """An optional index of the keys in SCAN order. With it, SCAN need not visit all keys."""

    def matching(self, pattern: str, part: range | None = None) -> Iterator[list[str]]:
        """
        Yield the keys that match *pattern*, a few at a time.

        If the range *part* is given, yield only the keys whose CRC-32 is in it. Each call of SCAN
        covers one such range.
        """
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
        """
        Return *keys* with one character for each of their bytes, for matching and sorting.

        If all are ASCII, return the same list object.
        """
        if not self.coding.is_bytewise or _are_plain(keys):
            return keys
        # Count the estimated time only for the keys that are not ASCII, although all are converted.
        # All servers must arrive at the same total, but each groups the keys into different lists.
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
