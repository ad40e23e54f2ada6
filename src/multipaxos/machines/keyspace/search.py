"""Finds, sorts and counts the keys that match a pattern, for commands such as KEYS and SCAN."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import compress, filterfalse, islice

from multipaxos.machines import texts
from multipaxos.machines.keyspace.cost import ESCAPE_COST, KEY_COST, PATTERN_MATCH_COST
from multipaxos.machines.keyspace.incremental_scan import (
    KEYS_PER_STEP,
    KEYS_SORTED_PER_STEP,
    ScanIndex,
    Steps,
    filter_by_checksum,
    sort_incrementally,
)
from multipaxos.machines.keyspace.key_order import KeyOrder, KeyRange, is_reservation
from multipaxos.machines.keyspace.working_copy import WorkingCopy
from multipaxos.machines.texts.patterns import cost_to_compile, cost_to_match, fixed_start, matcher

NON_ASCII_KEYS_PER_STEP = 25
"""
How many keys a search visits in one step if some of them are not ASCII.

Such keys are slow to convert, and the search can be paused only between steps.
"""


class KeySearch(WorkingCopy):
    """Adds the search by pattern to the working copy of the state, on which a command runs."""

    scan_index: ScanIndex | None = None
    """An optional index of the keys in SCAN order. With it, SCAN need not visit all keys."""
    key_order: KeyOrder | None = None
    """An optional index of the keys by their bytes. With it, a listing visits only its prefix."""

    def matching_keys(
        self, pattern: str, checksum_range: range | None = None
    ) -> Iterator[list[str]]:
        """
        Yield the keys that match *pattern*, a few at a time.

        If the range *checksum_range* is given, yield only the keys whose CRC-32 is in it. Each call
        of SCAN covers one such range.
        """
        pattern = self.features.as_latin1(pattern)
        per_key, _ = cost_to_match(pattern)
        self.add_cost(cost_to_compile(pattern) + (KEY_COST + per_key) * len(self._entries))
        buckets: Iterable[Iterable[str]] = [self._freeze_entries()]
        if checksum_range is not None and self.scan_index is not None:
            # Yield empty batches, so that the caller can pause while the index is built.
            yield from ([] for _ in self.scan_index.build())
            buckets = self.scan_index.buckets_in_range(checksum_range)
        elif self.key_order is not None:
            buckets = [self.key_order.within(_range_of(pattern))]
        for bucket in buckets:
            yield from self._live_matches(pattern, bucket, checksum_range=checksum_range)

    def key_page(
        self,
        pattern: str,
        count: int,
        *,
        after: str | None,
        reverse: bool,
        accepts: Callable[[str], bool],
    ) -> Steps[Sequence[str]]:
        """Return the first *count* keys that follow *after*, match *pattern* and pass *accepts*."""
        latin1_pattern = texts.as_latin1(pattern)
        key_range = _range_of(latin1_pattern)
        if after is not None:
            key_range = key_range.after(texts.as_latin1(after), reverse=reverse)
        if self.key_order is None:
            batches = self.matching_keys(pattern)
            return (
                yield from self._first_keys(batches, key_range, count, accepts, reverse=reverse)
            )
        candidates = self.key_order.within(key_range, reverse=reverse)
        page: list[str] = []
        for batch in self._live_matches(latin1_pattern, candidates, batch_size_max=count):
            page += filter(accepts, batch)
            if len(page) >= count:
                break
            yield
        return page[:count]

    def count_keys(self, pattern: str) -> Steps[int]:
        """Count the keys that match *pattern*, a prefix and a star. Reservations do not count."""
        order = self.key_order
        count = 0
        if order is None or order.maybe_expired is None:
            for batch in self.matching_keys(pattern):
                count += len(batch) - sum(map(is_reservation, batch))
                yield
            return count
        key_range = _range_of(texts.as_latin1(pattern))
        count = order.count(key_range)
        for key in order.maybe_expired:
            has_expired = self.entry(key) is not None and self.raw_value(key) is None
            if has_expired and key_range.includes(key) and not is_reservation(key):
                count -= 1
            yield
        return count

    def sort_keys(self, batches: Iterable[list[str]]) -> Steps[tuple[str, ...]]:
        """Return the keys in *batches*, in the order of their bytes."""
        unsorted: list[str] = []
        originals: dict[str, str] = {}
        for batch in batches:
            latin1_keys = self.as_latin1(batch)  # One character per byte.
            unsorted += latin1_keys
            if latin1_keys is not batch:
                originals.update(zip(latin1_keys, batch, strict=True))
            yield
        ordered = yield from sort_incrementally(unsorted)
        if not originals:
            return tuple(ordered)
        for begin in range(0, len(ordered), KEYS_PER_STEP):
            batch = ordered[begin : begin + KEYS_PER_STEP]
            ordered[begin : begin + KEYS_PER_STEP] = map(originals.pop, batch, batch)
            yield
        return tuple(ordered)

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

    def _first_keys(
        self,
        batches: Iterable[list[str]],
        key_range: KeyRange,
        count: int,
        accepts: Callable[[str], bool],
        *,
        reverse: bool,
    ) -> Steps[Sequence[str]]:
        """Select a page from unordered *batches*, without sorting all their keys."""
        candidates: list[str] = []
        for batch in batches:
            start, stop = key_range
            pairs = zip(batch, self.as_latin1(batch), strict=True)
            candidates += [key for key, latin1 in pairs if start <= latin1 < stop and accepts(key)]
            if count < KEYS_SORTED_PER_STEP < len(candidates) - count:
                candidates.sort(key=texts.as_latin1, reverse=reverse)
                # No key beyond this one can be on the page any more.
                beyond = texts.as_latin1(candidates[count])
                key_range = key_range.after(beyond, reverse=not reverse)
                del candidates[count:]
            yield
        ordered = yield from self.sort_keys(map(list, _batches(iter(candidates), KEYS_PER_STEP)))
        return (ordered[::-1] if reverse else ordered)[:count]

    def _live_matches(
        self,
        pattern: str,
        keys: Iterable[str],
        *,
        checksum_range: range | None = None,
        batch_size_max: int = KEYS_PER_STEP,
    ) -> Iterator[list[str]]:
        """Yield those *keys* that exist and match *pattern*, which is in Latin-1."""
        _, per_character = cost_to_match(pattern)
        matches = matcher(pattern)
        # The costlier the pattern, the fewer keys are matched between two pauses.
        batch_size = max(1, KEYS_PER_STEP // (1 + per_character // 8))
        for batch in _batches(iter(keys), min(batch_size, batch_size_max)):
            self.add_cost(per_character and per_character * sum(map(len, batch)))
            candidates = [*filter_by_checksum(checksum_range, batch)]
            matched = compress(candidates, map(matches, self.as_latin1(candidates)))
            live_keys = [key for key in matched if self.raw_value(key) is not None]
            self.add_cost(PATTERN_MATCH_COST * len(live_keys))
            yield live_keys


def _range_of(pattern: str) -> KeyRange:
    return KeyRange.with_prefix(fixed_start(pattern))


def _batches(keys: Iterator[str], batch_size: int) -> Iterator[tuple[str, ...]]:
    while batch := tuple(islice(keys, batch_size)):
        step = len(batch) if _are_plain_ascii(batch) else NON_ASCII_KEYS_PER_STEP
        yield from (batch[begin : begin + step] for begin in range(0, len(batch), step))


def _are_plain_ascii(keys: Iterable[str]) -> bool:
    """Return whether all *keys* are ASCII, and none is a binary key that is stored in base64."""
    joined = "".join(keys)
    return joined.isascii() and texts.BASE64_PREFIX not in joined
