"""
Splits a Redis stream into chunks, so that it can be copied from a source server to a target.

A stream has chunks for its entries, last id, consumer groups, consumers and pending entries.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from typing_extensions import override

from multipaxos.migration.chunks import (
    ELEMENTS_MAX,
    FIRST_READ_ELEMENTS,
    ValueChunk,
    next_count,
    read_at_most,
)
from multipaxos.migration.store_client import Command, StoreClient, halves_of

STREAM = b"stream"
LENGTH_COMMAND = b"XLEN"
ID_MAX = b"%d-%d" % (2**64 - 1, 2**64 - 1)
"""The highest possible id of an entry."""


def read_chunks(store: StoreClient, key: bytes) -> Iterator[ValueChunk]:
    """Yield all chunks of the stream at *key*, in the order in which they must be written."""

    def build_read(start: bytes, count: int) -> Command:
        return b"XRANGE", key, start, b"+", b"COUNT", b"%d" % count

    start = b"-"
    count = FIRST_READ_ELEMENTS
    is_empty = True
    while entries := read_at_most(count, store, partial(build_read, start))[0]:
        chunk = EntriesChunk.from_entries(entries)
        is_empty = False
        yield from chunk.split()
        last_id = entries[-1][0]
        if last_id == ID_MAX:
            break
        start = _id_after(last_id)
        count = next_count(len(entries), chunk.size)
    yield MetadataChunk([], _pairs_to_dict(store.execute(b"XINFO", b"STREAM", key)), is_empty)
    for group in map(_pairs_to_dict, store.execute(b"XINFO", b"GROUPS", key)):
        name = group[b"name"]
        yield GroupChunk([name], group)
        consumers = map(_pairs_to_dict, store.execute(b"XINFO", b"CONSUMERS", key, name))
        yield ConsumersChunk([consumer[b"name"] for consumer in consumers], name)
        yield from _read_pending(store, key, name)


def _read_pending(store: StoreClient, key: bytes, group: bytes) -> Iterator[ValueChunk]:
    """
    Yield the pending entries of *group* in chunks, each of which covers a range of ids.

    Together the ranges cover all possible ids. Comparing the chunks with the target therefore also
    finds entries that are pending at the target but not at the source.
    """

    def source_has_any(ids: list[bytes]) -> bool:
        commands = ((b"XRANGE", key, entry_id, entry_id) for entry_id in ids)
        is_present = [bool(reply) for reply in store.pipeline(commands)]
        return any(is_present)

    def build_read(start: bytes, count: int) -> Command:
        return b"XPENDING", key, group, start, b"+", b"%d" % count

    start = b"-"
    end = b""
    while end != ID_MAX:
        rows, count = read_at_most(ELEMENTS_MAX, store, partial(build_read, start))
        end = rows[-1][0] if len(rows) == count else ID_MAX
        yield PendingChunk([row[0] for row in rows], group, (start, end), rows, source_has_any)
        start = _id_after(end)


def _id_after(entry_id: bytes) -> bytes:
    """
    Return the smallest possible id that is greater than *entry_id*.

    This is needed because Redis before 6.2 lacks exclusive ranges (an id prefixed with ``(``).
    """
    milliseconds, sequence = map(int, entry_id.split(b"-"))
    return b"%d-%d" % divmod(milliseconds * 2**64 + sequence + 1, 2**64)


def _pairs_to_dict(reply: list[Any]) -> dict[bytes, Any]:
    return dict(zip(reply[::2], reply[1::2], strict=True))


@dataclass(slots=True)
class EntriesChunk(ValueChunk):
    """Consecutive entries of a stream. The ``strings`` attribute lists their fields and values."""

    entries: list[Any]
    """Each entry as XRANGE returns it: its id, and a list of its fields and values."""

    overhead_bytes = 16

    @classmethod
    def from_entries(cls, entries: Sequence[Any]) -> "EntriesChunk":
        """Build a chunk from *entries*, which are in the format that XRANGE returns."""
        return cls([text for _, fields in entries for text in fields], [*entries])

    @override
    def halves(self) -> Sequence[ValueChunk]:
        if len(self.entries) <= 1:
            return ()
        return [*map(self.from_entries, halves_of(self.entries))]

    @override
    def write_commands(self, key: bytes) -> list[Command]:
        return [(b"XADD", key, entry_id, *fields) for entry_id, fields in self.entries]

    @override
    def verify_command(self, key: bytes) -> Command:
        id_range = self.entries[0][0], self.entries[-1][0]
        return b"XRANGE", key, *id_range, b"COUNT", b"%d" % len(self.entries)

    @override
    def matches_reply(self, reply: Any) -> bool:
        return bool(reply == self.entries)


@dataclass(slots=True)
class MetadataChunk(ValueChunk):
    """A stream's last id and counters, which remain when its entries are deleted."""

    xinfo: dict[bytes, Any]
    """The fields of XINFO STREAM."""
    is_empty: bool
    """Whether the stream has no entries. If so, no XADD creates the key, and this chunk must."""

    @override
    def write_commands(self, key: bytes) -> list[Command]:
        arguments = [self.xinfo[b"last-generated-id"]]
        if b"entries-added" in self.xinfo:  # Since Redis 7.0.
            arguments += b"ENTRIESADDED", b"%d" % self.xinfo[b"entries-added"]
            arguments += b"MAXDELETEDID", self.xinfo[b"max-deleted-entry-id"]
        commands: list[Command] = []
        if self.is_empty:
            # To create an empty stream, create a consumer group with MKSTREAM, then destroy the
            # group. The only alternative, XADD, would advance the stream's last id.
            commands.append((b"XGROUP", b"CREATE", key, b"", b"0", b"MKSTREAM"))
            commands.append((b"XGROUP", b"DESTROY", key, b""))
        commands.append((b"XSETID", key, *arguments))
        return commands

    @override
    def verify_command(self, key: bytes) -> Command:
        return b"XINFO", b"STREAM", key

    @override
    def matches_reply(self, reply: Any) -> bool:
        actual = _pairs_to_dict(reply) if type(reply) is list else {}
        return all(
            actual.get(name) == self.xinfo[name] for name in (b"last-generated-id", b"groups")
        )


@dataclass(slots=True)
class GroupChunk(ValueChunk):
    """A consumer group. The ``strings`` attribute holds only the group's name."""

    xinfo: dict[bytes, Any]
    """Its fields in XINFO GROUPS."""

    @override
    def write_commands(self, key: bytes) -> list[Command]:
        entries_read = self.xinfo.get(b"entries-read")
        arguments = () if entries_read is None else (b"ENTRIESREAD", b"%d" % entries_read)
        last_id = self.xinfo[b"last-delivered-id"]
        return [(b"XGROUP", b"CREATE", key, *self.strings, last_id, *arguments)]

    @override
    def verify_command(self, key: bytes) -> Command:
        return b"XINFO", b"GROUPS", key

    @override
    def matches_reply(self, reply: Any) -> bool:
        if type(reply) is not list:
            return False
        names = b"name", b"last-delivered-id"
        groups = map(_pairs_to_dict, reply)
        return any(all(group[name] == self.xinfo[name] for name in names) for group in groups)


@dataclass(slots=True)
class ConsumersChunk(ValueChunk):
    """The consumers of a group. The ``strings`` attribute lists their names."""

    group: bytes

    @override
    def write_commands(self, key: bytes) -> list[Command]:
        return [(b"XGROUP", b"CREATECONSUMER", key, self.group, name) for name in self.strings]

    @override
    def verify_command(self, key: bytes) -> Command:
        return b"XINFO", b"CONSUMERS", key, self.group

    @override
    def matches_reply(self, reply: Any) -> bool:
        if type(reply) is not list:
            return False
        names = {_pairs_to_dict(consumer)[b"name"] for consumer in reply}
        return names == set(self.strings)


@dataclass(slots=True)
class PendingChunk(ValueChunk):
    """
    The pending entries of a group within a range of ids. ``strings`` lists their ids.

    In Redis, an entry stays pending even after it is deleted from the stream. No command can
    recreate that state on the target. So the target still counts as a correct copy if the only
    pending entries it lacks are deleted ones.
    """

    group: bytes
    bounds: tuple[bytes, bytes]
    """The first and the last id of the range."""
    rows: list[Any]
    """The reply to XPENDING: each entry's id, consumer, idle time and number of deliveries."""
    source_has_any: Callable[[list[bytes]], bool]
    """Returns whether the source's stream still has an entry with one of the given ids."""

    overhead_bytes = 64

    @override
    def halves(self) -> Sequence[ValueChunk]:
        half = len(self.rows) // 2
        start, end = self.bounds
        if not half:
            return ()
        ids = self.strings
        rows = self.rows
        middle = ids[half - 1]
        first = replace(self, strings=ids[:half], rows=rows[:half], bounds=(start, middle))
        second = replace(
            self, strings=ids[half:], rows=rows[half:], bounds=(_id_after(middle), end)
        )
        return first, second

    @override
    def write_commands(self, key: bytes) -> list[Command]:
        # Idle times are rounded down to seconds, so that many entries can share one XCLAIM.
        ids_by_claim: dict[tuple[bytes, int, int], list[bytes]] = {}
        for entry_id, owner, idle, deliveries in self.rows:
            ids_by_claim.setdefault((owner, idle - idle % 1000, deliveries), []).append(entry_id)
        return [
            (
                *(b"XCLAIM", key, self.group, owner, b"0", *ids, b"FORCE", b"JUSTID"),
                *(b"IDLE", b"%d" % idle, b"RETRYCOUNT", b"%d" % deliveries),
            )
            for (owner, idle, deliveries), ids in ids_by_claim.items()
        ]

    @override
    def verify_command(self, key: bytes) -> Command:
        return b"XPENDING", key, self.group, *self.bounds, b"%d" % (len(self.rows) + 1)

    @override
    def matches_reply(self, reply: Any) -> bool:
        if type(reply) is not list:
            return False
        expected = _without_times(self.rows)
        actual = _without_times(reply)
        return actual <= expected and not self.source_has_any([row[0] for row in expected - actual])


def _without_times(rows: list[Any]) -> set[tuple[bytes, bytes, int]]:
    return {(entry_id, owner, deliveries) for entry_id, owner, _, deliveries in rows}
