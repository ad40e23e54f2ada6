"""Splits a large snapshot into chunks for a lagging server, and reassembles it at the receiver."""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import replace
from heapq import merge
from itertools import accumulate, chain, filterfalse, islice, repeat
from operator import itemgetter
from typing import Any, TypeAlias

from composable_paxos import PeerID
from multipaxos.chain.links import Founding, Snapshot
from multipaxos.machines.json_values import is_same
from multipaxos.machines.keyspace.flat_view import StateBuilder, entry_count, flatten_databases
from multipaxos.machines.loader import is_built_in_kind
from multipaxos.machines.maps import Map
from multipaxos.machines.packed_text import PackedText
from multipaxos.machines.state_machine import State

PART_CHARACTERS = 2**19
"""The approximate size of a chunk: worth a round trip, and handled in a few milliseconds."""
SINGLE_MESSAGE_CHARACTERS_MAX = 64 * 2**20
"""A longer state fits no message, and trying to encode it takes seconds."""
SAMPLE_ENTRIES = 1000
ENTRIES_PER_STEP = 2**14
"""About how many entries the sender handles in one event."""
ENTRY_OVERHEAD_CHARACTERS = 8
"""The overhead of an entry, in addition to its key and its strings."""
SUFFIX_LENGTH = 2
"""How many trailing characters of a key decide its group in the sort order."""

_Entry: TypeAlias = tuple[str, State]
_FlatEntries: TypeAlias = list[Any]
"""Keys and values alternating, which takes a quarter of the memory of a list of pairs."""

_ABSENT = object()


def characters_of_state(state: State, *, limit: int | None = None) -> int:
    """Estimate how many characters *state* takes in a message; stop counting above *limit*."""
    match state:
        case str() | PackedText():
            return len(state) + ENTRY_OVERHEAD_CHARACTERS
        case Map():
            entries = flatten_databases(state).items()
            sizes = (len(key) + characters_of_state(item) for key, item in entries)
        case tuple():
            sizes = (characters_of_state(item) for item in state)
        case _:
            return ENTRY_OVERHEAD_CHARACTERS
    total = 0
    for total in accumulate(sizes):
        if limit is not None and total > limit:
            break
    return total + ENTRY_OVERHEAD_CHARACTERS


def needs_chunking(snapshot: Snapshot, chunk_characters: int = PART_CHARACTERS) -> bool:
    """Return whether *snapshot* has several entries and is too long for one message."""
    state = snapshot.value
    return (
        entry_count(state) > 1
        and characters_of_state(state, limit=chunk_characters) > chunk_characters
    )


class OutgoingSnapshot:
    """
    The immutable *snapshot* at link *instance*, split into chunks as they are requested.

    Chunk 0 has only the metadata. The other chunks have the entries, sorted by the last characters
    of their keys and then by key. That order must never change: a sender that was restarted, or
    upgraded, continues a transfer with the next chunk. (A Map's own order differs between runs.)

    Sorting a million entries takes longer than the master's lease, so the work is done in steps.
    """

    def __init__(
        self, instance: int, snapshot: Snapshot, chunk_characters: int = PART_CHARACTERS
    ) -> None:
        self.at_link = instance
        self.characters = 0
        """The size of the chunks built so far."""
        self.highest_sent: dict[PeerID, int] = {}
        """The highest chunk number sent to each receiver."""
        self.is_large = entry_count(snapshot.value) > ENTRIES_PER_STEP
        self._snapshot = snapshot
        self._chunk_characters = chunk_characters
        self._chunks: list[_FlatEntries] = [[]]
        self._entries_left = entry_count(snapshot.value)
        self._sorting = _sort_in_steps(flatten_databases(snapshot.value))

    def fits_one_message(self) -> bool:
        """Estimate from a sample of its entries whether the state could be sent at once."""
        state = flatten_databases(self._snapshot.value)
        sample = Map(islice(state.items(), SAMPLE_ENTRIES))
        sample_characters = characters_of_state(sample)
        return sample_characters * len(state) <= SINGLE_MESSAGE_CHARACTERS_MAX * len(sample)

    def record_sent(self, uid: PeerID, number: int) -> bool:
        """Record that chunk *number* is sent to *uid*; return whether that is progress."""
        is_further = number > self.highest_sent.get(uid, -1)
        if is_further:
            self.highest_sent[uid] = number
        return is_further

    def prepare(self, number: int) -> bool:
        """Do one step of the work that chunk *number* needs; return whether it is finished."""
        stop_at = self._entries_left - ENTRIES_PER_STEP
        while len(self._chunks) <= number and self._entries_left:
            entries = next(self._sorting)
            if entries is None or self._entries_left <= stop_at:
                return False
            self._build_chunk(entries)
        return True

    def chunk(self, number: int) -> tuple[Snapshot, bool] | None:
        """Return the prepared chunk *number* and whether it is the last; None if there is none."""
        if number >= len(self._chunks):
            return None
        is_last = number == len(self._chunks) - 1 and not self._entries_left
        entries = Map(_pairs(self._chunks[number]))
        if number == 0:
            return replace(self._snapshot, value=entries), is_last
        return Snapshot(value=entries), is_last

    def _build_chunk(self, entries: Iterator[_Entry]) -> None:
        chunk: _FlatEntries = []
        characters = 0
        for entry in entries:
            chunk += entry
            key, item = entry
            if type(item) is str:  # The common case, inlined for speed.
                size = len(item) + ENTRY_OVERHEAD_CHARACTERS
            else:
                size = characters_of_state(item)
            characters += len(key) + size
            if characters >= self._chunk_characters:
                break
        self._chunks.append(chunk)
        self._entries_left -= len(chunk) // 2
        self.characters += characters


def _sort_in_steps(state: Mapping[str, State]) -> Iterator[Iterator[_Entry] | None]:
    """
    Yield None after each step but the last. Then keep yielding one iterator of the sorted entries.

    They are grouped by suffix first, and a group is sorted by key when that is needed. A group that
    grows too large for one step (all keys may end alike) is sorted in runs, which are merged.
    """
    groups: defaultdict[str, _FlatEntries] = defaultdict(list)
    runs: defaultdict[str, list[_FlatEntries]] = defaultdict(list)
    ungrouped = iter(state.items())
    group_length_max = 2 * ENTRIES_PER_STEP  # Each entry takes two list items.
    for remaining in range(len(state), 0, -ENTRIES_PER_STEP):
        for entry in islice(ungrouped, ENTRIES_PER_STEP):
            suffix = entry[0][-SUFFIX_LENGTH:]
            group = groups[suffix]
            group += entry
            if len(group) >= group_length_max:
                runs[suffix].append(list(chain.from_iterable(_sorted_by_key(group))))
                group.clear()
        if remaining > ENTRIES_PER_STEP:
            yield None
    in_order = chain.from_iterable(
        merge(_sorted_by_key(groups.pop(suffix)), *map(_pairs, runs.pop(suffix, ())))
        for suffix in sorted(groups)
    )
    yield from repeat(in_order)


def _pairs(items: _FlatEntries) -> Iterator[_Entry]:
    iterator = iter(items)
    return zip(iterator, iterator, strict=True)


def _sorted_by_key(items: _FlatEntries) -> list[_Entry]:
    return sorted(_pairs(items), key=itemgetter(0))


class IncomingSnapshot:
    """
    The chunks that *sender* has sent so far of the snapshot at link *instance*.

    They are applied as changes to the receiver's own, older state. The two states then share the
    entries that did not change, so these take no memory twice.
    """

    def __init__(
        self,
        instance: int,
        sender: PeerID,
        founding: Founding,
        metadata: Snapshot,
        old: State = None,
    ) -> None:
        """Begin with chunk 0, the *metadata*. The receiver's *old* state is not changed."""
        self.at_link = instance
        self.sender = sender
        self.founding = founding
        """Link 0, which identifies the chain."""
        self.next_chunk = 1
        self.retries = 0
        """How many requests for the next chunk have timed out."""
        self._metadata = metadata
        entries: Map[str, State] = old if isinstance(old, Map) else Map()
        self._entries = StateBuilder(entries, packs=is_built_in_kind(founding.machine_kind))
        """The entries of the state so far."""
        self._unseen_old_entries = dict(flatten_databases(entries).items())
        """The entries of the old state whose keys have not been in any chunk yet."""

    def add(self, entries: Map[str, State]) -> bool:
        """Add the next chunk's *entries*. Return False instead if it is empty or repeats a key."""
        builder = self._entries
        unseen = self._unseen_old_entries
        new_or_repeated_keys = filterfalse(unseen.__contains__, entries)
        if not entries or any(map(builder.__contains__, new_or_repeated_keys)):
            return False
        builder.update(dict(self._changes(entries)) if unseen else entries)
        self.next_chunk += 1
        self.retries = 0
        return True

    def _changes(self, entries: Map[str, State]) -> list[_Entry]:
        """Note that *entries* have arrived, and return those that differ from the old state."""
        old_values = list(map(self._unseen_old_entries.pop, entries, repeat(_ABSENT)))
        return [
            (key, item)
            for (key, item), old in zip(entries.items(), old_values, strict=True)
            if old != item or not (type(item) is str or is_same(old, item))
        ]

    def finish(self) -> Snapshot:
        """Return the whole snapshot; nothing can be added afterwards."""
        self._entries.remove(self._unseen_old_entries)
        return replace(self._metadata, value=self._entries.finish())
