"""
Lists, counts and pages the keys with a prefix, for stores, dicts, atomic functions and recipes.

A server answers these reads from an index, so each costs what it returns. COUNTPREFIX and KEYPAGE
are unknown to the servers of release 0.15.0 and to users' own machines, and cannot be part of a
transaction. The client then computes the same result from a full listing.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, TypeAlias

from multipaxos.client.calls import StrOrBytes, expect_strings, parse_scan_result
from multipaxos.client.errors import CommandError
from multipaxos.client.wire import strings_to_bytes
from multipaxos.machines.keyspace.recipe_formats import RESERVATION_SUFFIX
from multipaxos.machines.state_machine import Command
from multipaxos.machines.texts.patterns import fixed_start, prefix_pattern

Send: TypeAlias = Callable[[Any], Awaitable[Any]]
"""Sends a command to the cluster, and returns its result or raises its error."""

KEYS_PER_BATCH = 1000
"""How many keys with a fixed start :func:`scan_keys` fetches at a time."""
SCAN_COUNT = 100
"""The approximate number of keys that one SCAN returns."""
SCAN_START = SCAN_END = "0"


@dataclass(frozen=True, slots=True)
class AllItems:
    """The keys that begin with *prefix* and hold strings, with their values."""

    prefix: str

    @property
    def command(self) -> Command:
        """The read whose result has each key, followed by its value."""
        return "GETPREFIX", self.prefix


@dataclass(frozen=True, slots=True)
class Page:
    """The first *limit* of the items with *prefix* that follow the key *after*."""

    prefix: str
    after: str | None = None
    limit: int = 1
    reverse: bool = False

    @property
    def command(self) -> Command:
        """The read whose result has each key, followed by its value."""
        after = () if self.after is None else ("AFTER", self.after)
        reverse = ("REV",) if self.reverse else ()
        pattern = prefix_pattern(self.prefix)
        return "KEYPAGE", pattern, str(self.limit), *after, *reverse, "WITHVALUES"

    def among(self, keys: Iterable[str]) -> list[str]:
        """Return the page's keys, given all *keys* with its prefix."""
        following = [
            key for key in visible_keys(keys) if _follows(key, self.after, reverse=self.reverse)
        ]
        return sorted(following, key=strings_to_bytes, reverse=self.reverse)[: self.limit]


@dataclass(frozen=True, slots=True)
class Count:
    """The number of keys that begin with *prefix*."""

    prefix: str

    @property
    def command(self) -> Command:
        """The read whose result is that number."""
        return "COUNTPREFIX", self.prefix

    def among(self, keys: Iterable[str]) -> int:
        """Return the number, given all *keys* with the prefix."""
        return len(visible_keys(keys))


Listing: TypeAlias = AllItems | Page | Count


def visible_keys(keys: Iterable[str]) -> list[str]:
    """Return *keys* without those with which atomic functions reserve other keys."""
    return [key for key in keys if not key.endswith(RESERVATION_SUFFIX)]


def items_of(result: object) -> dict[Any, Any]:
    """Return the items in a *result* that has each key, followed by its value."""
    keys_and_values = expect_strings(result)
    return dict(zip(keys_and_values[::2], keys_and_values[1::2], strict=True))


async def list_keys(send: Send, prefix: str) -> list[str]:
    """Return the keys that begin with *prefix*, in order, at one moment."""
    return expect_strings(await send(("KEYS", prefix_pattern(prefix))))


async def read_count(send: Send, count: Count) -> int:
    """Return the *count*."""
    with suppress(CommandError):
        return int(await send(count.command))
    return count.among(await list_keys(send, count.prefix))


async def read_page(send: Send, page: Page) -> Mapping[str, str]:
    """Return the items of *page*, at one moment."""
    with suppress(CommandError):
        return items_of(await send(page.command))
    items = items_of(await send(AllItems(page.prefix).command))
    return {key: items[key] for key in page.among(items)}


async def read_page_keys(send: Send, page: Page) -> list[str]:
    """Return the keys of *page*. Unlike :func:`read_page`, this never reads all values."""
    with suppress(CommandError):
        return [*items_of(await send(page.command))]
    return page.among(await list_keys(send, page.prefix))


async def scan_keys(send: Send, pattern: StrOrBytes) -> AsyncIterator[Any]:
    """Yield the keys that match *pattern*, fetched in batches."""
    last_key = None
    if fixed_start(strings_to_bytes(pattern).decode("latin-1")):
        while True:
            after = () if last_key is None else ("AFTER", last_key)
            try:
                batch = expect_strings(
                    await send(("KEYPAGE", pattern, str(KEYS_PER_BATCH), *after))
                )
            except CommandError:
                break
            for key in batch:
                yield key
            if len(batch) < KEYS_PER_BATCH:
                return
            last_key = batch[-1]
    cursor = SCAN_START
    while True:
        result = await send(("SCAN", cursor, "MATCH", pattern, "COUNT", str(SCAN_COUNT)))
        cursor, batch = parse_scan_result(result)
        for key in batch:
            if _follows(key, last_key, reverse=False):
                yield key
        if cursor == SCAN_END:
            return


def _follows(key: StrOrBytes, other: StrOrBytes | None, *, reverse: bool) -> bool:
    """Return whether *key* comes after *other*. Every key follows None."""
    if other is None:
        return True
    key_bytes: bytes = strings_to_bytes(key)
    other_bytes: bytes = strings_to_bytes(other)
    return key_bytes < other_bytes if reverse else key_bytes > other_bytes
