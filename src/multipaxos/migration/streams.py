"""
Splits a Redis stream into *parts*, so that it can be copied from a source server to a target.

A part is a piece of a key's value that is read, written and compared as a unit; see ``parts``. A
stream has parts for its entries, last id, consumer groups, consumers and pending entries.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from typing_extensions import override

from multipaxos.migration.parts import ELEMENTS_MAX, FIRST_ELEMENTS, Part, next_count, read_at_most
from multipaxos.migration.store import Command, Store, halves_of

STREAM, LENGTH_COMMAND = b"stream", b"XLEN"
ID_MAX = b"%d-%d" % (2**64 - 1, 2**64 - 1)
"""The highest possible id of an entry."""


def parts_of(store: Store, key: bytes) -> Iterator[Part]:
    """Yield all parts of the stream at *key*, in the order in which they must be written."""

    def reading(start: bytes, count: int) -> Command:
        return b"XRANGE", key, start, b"+", b"COUNT", b"%d" % count

    start, count, is_empty = b"-", FIRST_ELEMENTS, True
    while entries := read_at_most(count, store, partial(reading, start))[0]:
        part, is_empty = Entries.of(entries), False
        yield from part.split()
        if entries[-1][0] == ID_MAX:
            break
        start, count = _id_after(entries[-1][0]), next_count(len(entries), part.size)
    yield Metadata([], _fields(store.ask(b"XINFO", b"STREAM", key)), is_empty)
    for group in map(_fields, store.ask(b"XINFO", b"GROUPS", key)):
        name = group[b"name"]
        yield Group([name], group)
        consumers = map(_fields, store.ask(b"XINFO", b"CONSUMERS", key, name))
        yield Consumers([consumer[b"name"] for consumer in consumers], name)
        yield from _pending_of(store, key, name)


def _pending_of(store: Store, key: bytes, group: bytes) -> Iterator[Part]:
    """
    Yield the pending entries of *group* in parts, each of which covers a range of ids.

    Together the ranges cover all possible ids. Comparing the parts with the target therefore also
    finds entries that are pending at the target but not at the source.
    """

    def has_any(ids: list[bytes]) -> bool:
        return any([*map(bool, store.replies((b"XRANGE", key, one, one) for one in ids))])

    def reading(start: bytes, count: int) -> Command:
        return b"XPENDING", key, group, start, b"+", b"%d" % count

    start, end = b"-", b""
    while end != ID_MAX:
        rows, count = read_at_most(ELEMENTS_MAX, store, partial(reading, start))
        end = rows[-1][0] if len(rows) == count else ID_MAX
        yield Pending([row[0] for row in rows], group, (start, end), rows, has_any)
        start = _id_after(end)


def _id_after(entry_id: bytes) -> bytes:
    """
    Return the smallest possible id that is greater than *entry_id*.

    This is needed because Redis before 6.2 lacks exclusive ranges (an id prefixed with ``(``).
    """
    milliseconds, sequence = map(int, entry_id.split(b"-"))
    return b"%d-%d" % divmod(milliseconds * 2**64 + sequence + 1, 2**64)


def _fields(reply: list[Any]) -> dict[bytes, Any]:
    return dict(zip(reply[::2], reply[1::2], strict=True))


@dataclass(slots=True)
class Entries(Part):
    """Consecutive entries of a stream. The ``texts`` attribute lists their fields and values."""

    entries: list[Any]
    """Each entry as XRANGE returns it: its id, and a list of its fields and values."""

    overhead_bytes = 16

    @classmethod
    def of(cls, entries: Sequence[Any]) -> "Entries":
        """Build a part from *entries*, which are in the format that XRANGE returns."""
        return cls([text for _, fields in entries for text in fields], [*entries])

    @override
    def halves(self) -> Sequence[Part]:
        return [*map(self.of, halves_of(self.entries))] if len(self.entries) > 1 else ()

    @override
    def writes(self, key: bytes) -> list[Command]:
        return [(b"XADD", key, number, *fields) for number, fields in self.entries]

    @override
    def question(self, key: bytes) -> Command:
        ends = self.entries[0][0], self.entries[-1][0]
        return b"XRANGE", key, *ends, b"COUNT", b"%d" % len(self.entries)

    @override
    def is_shown_by(self, reply: Any) -> bool:
        return bool(reply == self.entries)


@dataclass(slots=True)
class Metadata(Part):
    """A stream's last id and counters, which remain when its entries are deleted."""

    xinfo: dict[bytes, Any]
    """The fields of XINFO STREAM."""
    is_empty: bool
    """Whether the stream has no entries. If so, no XADD creates the key, and this part must."""

    @override
    def writes(self, key: bytes) -> list[Command]:
        words = [self.xinfo[b"last-generated-id"]]
        if b"entries-added" in self.xinfo:  # Since Redis 7.0.
            words += b"ENTRIESADDED", b"%d" % self.xinfo[b"entries-added"]
            words += b"MAXDELETEDID", self.xinfo[b"max-deleted-entry-id"]
        # To create an empty stream, create a consumer group with MKSTREAM, then destroy the group.
        # The only alternative, XADD, would advance the stream's last id.
        creation: list[Command] = [
            (b"XGROUP", b"CREATE", key, b"", b"0", b"MKSTREAM"),
            (b"XGROUP", b"DESTROY", key, b""),
        ]
        return [*(creation if self.is_empty else []), (b"XSETID", key, *words)]

    @override
    def question(self, key: bytes) -> Command:
        return b"XINFO", b"STREAM", key

    @override
    def is_shown_by(self, reply: Any) -> bool:
        found = _fields(reply) if type(reply) is list else {}
        return all(
            found.get(name) == self.xinfo[name] for name in (b"last-generated-id", b"groups")
        )


@dataclass(slots=True)
class Group(Part):
    """A consumer group. The ``texts`` attribute holds only the group's name."""

    xinfo: dict[bytes, Any]
    """Its fields in XINFO GROUPS."""

    @override
    def writes(self, key: bytes) -> list[Command]:
        read = self.xinfo.get(b"entries-read")
        words = () if read is None else (b"ENTRIESREAD", b"%d" % read)
        return [(b"XGROUP", b"CREATE", key, *self.texts, self.xinfo[b"last-delivered-id"], *words)]

    @override
    def question(self, key: bytes) -> Command:
        return b"XINFO", b"GROUPS", key

    @override
    def is_shown_by(self, reply: Any) -> bool:
        names = b"name", b"last-delivered-id"
        groups = map(_fields, reply if type(reply) is list else ())
        return any(all(group[name] == self.xinfo[name] for name in names) for group in groups)


@dataclass(slots=True)
class Consumers(Part):
    """The consumers of a group. The ``texts`` attribute lists their names."""

    group: bytes

    @override
    def writes(self, key: bytes) -> list[Command]:
        return [(b"XGROUP", b"CREATECONSUMER", key, self.group, name) for name in self.texts]

    @override
    def question(self, key: bytes) -> Command:
        return b"XINFO", b"CONSUMERS", key, self.group

    @override
    def is_shown_by(self, reply: Any) -> bool:
        return type(reply) is list and {_fields(one)[b"name"] for one in reply} == {*self.texts}


@dataclass(slots=True)
class Pending(Part):
    """
    The pending entries of a group within a range of ids. The ``texts`` attribute lists their ids.

    In Redis, an entry stays pending even after it is deleted from the stream. No command can
    recreate that state on the target. So the target still counts as a correct copy if the only
    pending entries it lacks are deleted ones.
    """

    group: bytes
    bounds: tuple[bytes, bytes]
    """The first and the last id of the range."""
    rows: list[Any]
    """The reply to XPENDING: each entry's id, consumer, idle time and number of deliveries."""
    has_any: Callable[[list[bytes]], bool]
    """Tells whether the source's stream still has an entry with one of the given ids."""

    overhead_bytes = 64

    @override
    def halves(self) -> Sequence[Part]:
        half, (start, end) = len(self.rows) // 2, self.bounds
        if not half:
            return ()
        ids, rows = self.texts, self.rows
        return (
            replace(self, texts=ids[:half], rows=rows[:half], bounds=(start, ids[half - 1])),
            replace(
                self, texts=ids[half:], rows=rows[half:], bounds=(_id_after(ids[half - 1]), end)
            ),
        )

    @override
    def writes(self, key: bytes) -> list[Command]:
        # Idle times are rounded down to seconds, so that many entries can share one XCLAIM.
        alike: dict[tuple[bytes, int, int], list[bytes]] = {}
        for number, owner, idle, deliveries in self.rows:
            alike.setdefault((owner, idle - idle % 1000, deliveries), []).append(number)
        return [
            (
                *(b"XCLAIM", key, self.group, owner, b"0", *ids, b"FORCE", b"JUSTID"),
                *(b"IDLE", b"%d" % idle, b"RETRYCOUNT", b"%d" % deliveries),
            )
            for (owner, idle, deliveries), ids in alike.items()
        ]

    @override
    def question(self, key: bytes) -> Command:
        return b"XPENDING", key, self.group, *self.bounds, b"%d" % (len(self.rows) + 1)

    @override
    def is_shown_by(self, reply: Any) -> bool:
        if type(reply) is not list:
            return False
        wanted, found = _without_times(self.rows), _without_times(reply)
        return found <= wanted and not self.has_any([row[0] for row in wanted - found])


def _without_times(rows: list[Any]) -> set[tuple[bytes, bytes, int]]:
    return {(number, owner, deliveries) for number, owner, _, deliveries in rows}
