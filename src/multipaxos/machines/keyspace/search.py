"""Finds the keys that match a pattern, for commands such as KEYS and SCAN."""

from collections.abc import Iterable, Iterator
from itertools import compress, filterfalse, islice

from multipaxos.machines import texts
from multipaxos.machines.keyspace.cost import ESCAPE_COST, KEY_COST, PATTERN_MATCH_COST
from multipaxos.machines.keyspace.incremental_scan import (
    KEYS_PER_STEP,
    ScanIndex,
    filter_by_checksum,
)
from multipaxos.machines.keyspace.working_copy import WorkingCopy
from multipaxos.machines.texts.patterns import cost_to_compile, cost_to_match, matcher

NON_ASCII_KEYS_PER_STEP = 25
"""
How many keys a search visits in one step if some of them are not ASCII.

Such keys are slow to convert, and the search can be paused only between steps.
"""


class KeySearch(WorkingCopy):
    """Adds the search by pattern to the working copy of the state, on which a command runs."""

    scan_index: ScanIndex | None = None
    """An optional index of the keys in SCAN order. With it, SCAN need not visit all keys."""

    def matching_keys(
        self, pattern: str, checksum_range: range | None = None
    ) -> Iterator[list[str]]:
        """
        Yield the keys that match *pattern*, a few at a time.

        If the range *checksum_range* is given, yield only the keys whose CRC-32 is in it. Each call
        of SCAN covers one such range.
        """
        pattern = self.features.as_latin1(pattern)
        per_key, per_character = cost_to_match(pattern)
        self.add_cost(cost_to_compile(pattern) + (KEY_COST + per_key) * len(self._entries))
        matches = matcher(pattern)
        # The costlier the pattern, the fewer keys are matched between two pauses.
        batch_size = max(1, KEYS_PER_STEP // (1 + per_character // 8))
        for batch in self._key_batches(checksum_range, batch_size):
            self.add_cost(per_character and per_character * sum(map(len, batch)))
            candidates = [*filter_by_checksum(checksum_range, batch)]
            matched = compress(candidates, map(matches, self.as_latin1(candidates)))
            live_keys = [key for key in matched if self.raw_value(key) is not None]
            self.add_cost(PATTERN_MATCH_COST * len(live_keys))
            yield live_keys

    def as_latin1(self, keys: list[str]) -> list[str]:
        """
        Return *keys* with one character for each of their bytes, for matching and sorting.

        If all are ASCII, return the same list object.
        """
        # Old versions of the state machine match by character.
        if not self.features.is_bytewise or _are_plain_ascii(keys):
            return keys
        # Count the estimated time only for the keys that are not ASCII, although all are converted.
        # All servers must arrive at the same total, but each groups the keys into different lists.
        self.add_cost(ESCAPE_COST * sum(map(len, filterfalse(texts.is_plain_ascii, keys))))
        return [*map(self.features.as_latin1, keys)]

    def _key_batches(
        self, checksum_range: range | None, batch_size: int
    ) -> Iterator[tuple[str, ...]]:
        buckets: Iterable[Iterable[str]] = [self._freeze_entries()]
        if checksum_range is not None and self.scan_index is not None:
            # Yield empty batches, so that the caller can pause while the index is built.
            yield from (() for _ in self.scan_index.build())
            buckets = self.scan_index.buckets_in_range(checksum_range)
        for bucket in map(iter, buckets):
            while batch := tuple(islice(bucket, batch_size)):
                step = len(batch) if _are_plain_ascii(batch) else NON_ASCII_KEYS_PER_STEP
                yield from (batch[begin : begin + step] for begin in range(0, len(batch), step))


def _are_plain_ascii(keys: Iterable[str]) -> bool:
    """Return whether all *keys* are ASCII, and none is a binary key that is stored in base64."""
    joined = "".join(keys)
    return joined.isascii() and texts.BASE64_PREFIX not in joined
