"""
The consumer groups of a stream, whose lines come before its entries.

    "g" group, last id, entries read                        a group
    "h" group / "c" consumer, seen, active                  a consumer
    "h" group / "o" consumer / id                           the index of what it holds
    "h" group / "p" id, consumer, delivered, deliveries     a pending entry

A comma stands for a tab, and a slash for a vertical tab. An unknown number is left empty. Times are
milliseconds of the chain, so no server's clock can make an entry look idle for longer than it is.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

from multipaxos.machines.collections.kinds import ABOVE, Lines
from multipaxos.machines.collections.leaves import TAB
from multipaxos.machines.collections.streams import ENTRY_WORK, ID_DIGITS, ID_MAX, Stream, digits_of
from multipaxos.machines.collections.tree import LINES_MAX
from multipaxos.machines.keyspace.entries import INTEGER_MAX, MILLISECOND
from multipaxos.machines.keyspace.keyspace import Keyspace

_GROUP, _HELD = "g", "h"
_END = "\v"
"""Ends a client's name. It is escaped within one, and sorts before all that is not."""


class Pending(NamedTuple):
    """An entry that awaits its acknowledgement, and when it was last *delivered*."""

    id: int
    consumer: str
    delivered: int
    deliveries: int


class Consumer(NamedTuple):
    """When a consumer was last *seen* to ask, and when it was last *active*: given an entry."""

    name: str
    seen: int
    active: int | None


class Groups(Lines):
    """All groups of a stream."""

    def __init__(self, keys: Keyspace, stream: Stream) -> None:
        """Share the tree of *stream*."""
        self._keys, self._tree, self._stream = keys, stream.tree, stream

    def __len__(self) -> int:
        """Return how many there are."""
        return self._tree.below(_HELD)

    def __iter__(self) -> Iterator["Group"]:
        """Yield them in the order of their names."""
        for line in self._lines(0, len(self)):
            yield Group(self._keys, self._stream, self._value(line[1:].partition(TAB)[0]))


class Group(Lines):
    """
    The group of this *name* on a *stream*, if it *exists*.

    State: the *last_id* that it has delivered, and the number of that entry among all that were
    ever added, as *read*, if that is known. *now* is the time.
    """

    def __init__(self, keys: Keyspace, stream: Stream, name: str) -> None:
        """Share the tree of *stream*."""
        self._keys, self._tree, self.stream, self.name = keys, stream.tree, stream, name
        self.now = keys.time // MILLISECOND
        spelled = self._spelled(name)
        self._name, self._prefix = _GROUP + spelled, _HELD + spelled + _END
        line = self._tree.get(self._name)
        _, last_id, read = line.split(TAB) if line else ("", "0", "")
        self.exists, self.last_id, self.read = bool(line), int(last_id, 16), _number_in(read)

    def destroy(self) -> None:
        """Remove the group with all that it holds."""
        self.stream.cut_lines(*self._span(self._prefix))
        self._tree.merge({self._name: None})

    def _span(self, prefix: str) -> tuple[int, int]:
        return self._tree.below(prefix), self._tree.below(prefix + ABOVE)

    # -- its place in the stream -------------------------------------------------------------------

    def move_to(self, last_id: int, read: int | None) -> None:
        """Set the last id, which creates the group."""
        self.last_id, self.read = last_id, read
        self._tree.merge({self._name: f"{self._name}\t{last_id:x}\t{_text_of(read)}"})

    def advance(self, ids: Sequence[int]) -> None:
        """Move past the next entries, which have these *ids*."""
        read, first_id = self.read, self.stream.first_id()
        for last_id, one in pairwise((self.last_id, *ids)):
            if read is None or last_id < first_id or self._has_gaps_from(last_id, first_id):
                read = self._number_of(one, first_id)
            else:
                read = min(read + 1, INTEGER_MAX)
        self.move_to(ids[-1], read)

    def lag(self) -> int | None:
        """Return how many entries it has yet to deliver; None if deletions hide that."""
        read, first_id = self.read, self.stream.first_id()
        if not len(self.stream) or max(self.last_id, self.stream.deleted_id) < first_id:
            return len(self.stream)
        if read is None or self._has_gaps_from(self.last_id, first_id):
            read = self._number_of(self.last_id, first_id)
        return None if read is None else self.stream.added - read

    def _has_gaps_from(self, entry_id: int, first_id: int) -> bool:
        return self.stream.deleted_id >= max(entry_id, first_id)

    def _number_of(self, entry_id: int, first_id: int) -> int | None:
        """Return how many entries were added up to that id, in the cases in which Redis knows."""
        stream = self.stream
        if entry_id == stream.last_id:
            return stream.added
        return stream.added - len(stream) + 1 if stream.deleted_id < first_id == entry_id else None

    # -- consumers ---------------------------------------------------------------------------------

    def consumer(self, name: str) -> Consumer | None:
        """Return the consumer of that *name*, if there is one."""
        line = self._tree.get(self._name_of(name))
        return None if line is None else self._consumer_in(line)

    def consumers(self) -> list[Consumer]:
        """Return all consumers, in the order of their names."""
        return [*map(self._consumer_in, self._lines(*self._span(f"{self._prefix}c")))]

    def count_consumers(self) -> int:
        """Return how many there are."""
        return len(range(*self._span(f"{self._prefix}c")))

    def see(self, consumer: str, *, is_active: bool = False) -> None:
        """Record that *consumer* has asked for entries, which creates it."""
        active: int | None = self.now
        if not is_active:
            known = self.consumer(consumer)
            active = known.active if known else None
        name = self._name_of(consumer)
        self._tree.merge({name: f"{name}\t{self.now}\t{_text_of(active)}"})

    def remove_consumer(self, consumer: str) -> int:
        """Remove *consumer* with its pending entries; return how many it had."""
        held = self._lines(*self._span(self._index_of(consumer)))
        self._tree.merge({self._name_of(consumer): None})
        return self.release(int(line[-ID_DIGITS:], 16) for line in held)

    def _name_of(self, consumer: str) -> str:
        return f"{self._prefix}c{self._spelled(consumer)}"

    def _consumer_in(self, line: str) -> Consumer:
        self._keys.charge(ENTRY_WORK)
        name, seen, active = line[len(self._prefix) + 1 :].split(TAB)
        return Consumer(self._value(name), int(seen), _number_in(active))

    # -- pending entries ---------------------------------------------------------------------------

    def count_pending(self, consumer: str | None = None) -> int:
        """Return how many entries are pending, at *consumer* or at any."""
        return len(range(*self._span(self._index_of(consumer))))

    def pending(
        self, consumer: str | None = None, start: int = 0, end: int = ID_MAX
    ) -> Iterator[Pending]:
        """Yield those with ids from *start* to *end*, inclusive. Nothing may change meanwhile."""
        prefix, tree = self._index_of(consumer), self._tree
        first, stop = tree.below(prefix + digits_of(start)), tree.below(prefix + digits_of(end + 1))
        for begin in range(first, stop, LINES_MAX):
            for line in tree.lines(begin, min(stop, begin + LINES_MAX)):
                found = line if consumer is None else tree.get(self._index_of() + line[-ID_DIGITS:])
                yield self._pending_in(found or "")

    def last_pending(self) -> Pending:
        """Return the one with the highest id, which must exist."""
        _, end = self._span(self._index_of())
        return self._pending_in(self._lines(end - 1, end)[0])

    def find(self, entry_id: int) -> Pending | None:
        """Return the pending entry with that id, if there is one."""
        line = self._tree.get(self._pending_name(entry_id))
        return None if line is None else self._pending_in(line)

    def hold(self, entries: Iterable[Pending]) -> None:
        """Make *entries* pending, and take them from whoever held them."""
        lines = {}
        for entry_id, consumer, delivered, deliveries in entries:
            name, count = self._pending_name(entry_id), min(deliveries, INTEGER_MAX)
            lines[name] = f"{name}\t{self._spelled(consumer)}\t{delivered}\t{count}"
        old = self._tree.merge(lines, is_last=False)
        index = dict.fromkeys(map(self._indexed, old.values()))
        self._tree.merge(index | {line: line for line in map(self._indexed, lines.values())})

    def release(self, ids: Iterable[int]) -> int:
        """Let these *ids* be pending no longer; return how many were."""
        old = self._tree.merge(dict.fromkeys(map(self._pending_name, ids)), is_last=False)
        return len(self._tree.merge(dict.fromkeys(map(self._indexed, old.values()))))

    def _index_of(self, consumer: str | None = None) -> str:
        """Return what precedes the ids that are pending at *consumer*, or at any."""
        return self._prefix + ("p" if consumer is None else f"o{self._spelled(consumer)}{_END}")

    def _pending_name(self, entry_id: int) -> str:
        self._keys.charge(ENTRY_WORK + 4 * len(self._prefix))
        return self._index_of() + digits_of(entry_id)

    def _indexed(self, line: str) -> str:
        """Return the line in its consumer's index for the *line* of a pending entry."""
        name, consumer, _ = line.split(TAB, 2)
        return f"{self._prefix}o{consumer}{_END}{name[-ID_DIGITS:]}"

    def _pending_in(self, line: str) -> Pending:
        self._keys.charge(ENTRY_WORK)
        name, consumer, delivered, count = line.split(TAB)
        entry_id = int(name[-ID_DIGITS:], 16)
        return Pending(entry_id, self._value(consumer), int(delivered), int(count))


def _number_in(text: str) -> int | None:
    return int(text) if text else None


def _text_of(number: int | None) -> str:
    return "" if number is None else str(number)
