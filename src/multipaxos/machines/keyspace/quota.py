"""
The quota: a limit on the size of the state, which is replicated like the state itself.

All servers measure the state alike, so they refuse the same writes. A write that does not make the
state larger is never refused, so a state above its quota loses nothing, and clients can shrink it.
Some other writes may exceed the quota too: see
:mod:`multipaxos.runtime.node.requests.quota_reserve`.

Along with the size, this module maintains an index of the keys that must be found without a full
scan.

A binary value is charged a third more than its length, because it is stored in base64. The layout
of pages adds about 3 bytes to an element of a list, 12 to one of a set or hash, and 40 to an entry
of a stream (130 while it is pending). A member of a sorted set is charged twice its length plus 50.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from itertools import starmap
from typing import NamedTuple

from multipaxos.machines.keyspace.cost import raise_if_abandoned
from multipaxos.machines.keyspace.databases import isolate_database, other_databases
from multipaxos.machines.keyspace.entries import Entries, Entry, is_held_lock, value_at_time
from multipaxos.machines.keyspace.pages import is_page, size_of_page
from multipaxos.machines.keyspace.valkey_index import VALKEY_PREFIX, ValkeyIndex, valkey_name_of
from multipaxos.machines.maps import Map
from multipaxos.machines.packed_text import PackedText, StoredText
from multipaxos.machines.state_machine import Failure, State
from multipaxos.machines.texts import BASE64_PREFIX

MIB = 2**20
ENTRY_BYTES = 128
"""The approximate memory overhead of one entry, in bytes. It is added to each entry's size."""
ITEM_BYTES = 8
"""The bytes added to the size of each item of a tuple, for its overhead in memory."""
SHORT_VALUE_CHARACTERS_MAX = 512
"""
The maximum number of characters in a value that counts as short.

When a short value is overwritten, the server does not track how much memory is freed. See
:attr:`SizedState.change_marker`.
"""

_OVER_QUOTA = "OOM the state would exceed its quota"


class KeyIndex(NamedTuple):
    """What FLUSHDB or an upgrade must find in a database without visiting all its keys."""

    keys: Entries = Map()
    """The keys for which :func:`is_indexed` holds. The Map is used as a set."""
    valkeys: ValkeyIndex = ValkeyIndex()
    """The keys in which ``multipaxos valkey`` stores the data of external Valkey servers."""

    def with_entry(self, key: str, entry: Entry) -> "KeyIndex":
        """Return the index that results from setting *key* to *entry*."""
        keys, valkeys = self
        if is_indexed(key, entry) != (key in keys):
            keys = keys.delete(key) if key in keys else keys.set(key, None)
        old = valkeys.entries.get(key)
        valkey_name = valkey_name_of(key, entry)
        new = entry if valkey_name else None
        valkey_name = valkey_name or valkey_name_of(key, old)
        if valkey_name:
            valkeys = valkeys.with_entry(valkey_name, key, new, entry_growth_bytes(key, old, new))
        return KeyIndex(keys, valkeys)


class DatabaseSummary(NamedTuple):
    """Facts about one of the databases 1 to 15: its size, and an index of a few special keys."""

    bytes: int
    """The size of the database."""
    key_index: KeyIndex


EMPTY_SUMMARY = DatabaseSummary(0, KeyIndex())


@dataclass(slots=True)
class SizedState:
    """
    A state together with its size, and other facts that are slow to compute from all keys.

    Each write updates these facts incrementally, so they are rarely computed from scratch.
    """

    state: State
    bytes: int
    """The size of the state with all its databases, as it counts against the quota."""
    key_index: KeyIndex
    """The index of database 0."""
    change_marker: object = field(compare=False)
    """
    A marker that stays the same object as long as all writes are routine.

    A routine write adds a string or replaces a short one, and changes no expiry. While the marker
    stays the same, the server need not search for new expiries, or measure the values that were
    replaced.
    """
    replaced_bytes: int = field(default=0, compare=False)
    """
    A running total of the bytes in replaced pages of collections.

    The server cannot work this out from the keys in the commands, because pages are hidden.
    """
    other_databases: Mapping[int, DatabaseSummary] = field(default_factory=dict)
    """The size and the index of special keys of each non-empty database except 0, by number."""

    def database_bytes(self, database: int) -> int:
        """Return the size of *database*."""
        if database:
            return self.other_databases.get(database, EMPTY_SUMMARY).bytes
        return self.bytes - sum(summary.bytes for summary in self.other_databases.values())

    def key_index_of(self, database: int) -> KeyIndex:
        """Return the index of *database*."""
        if database:
            return self.other_databases.get(database, EMPTY_SUMMARY).key_index
        return self.key_index


def measure_state(state: State) -> SizedState:
    """Measure *state* from scratch, which takes long if it is large."""
    key_index = build_key_index(state) if isinstance(state, Map) else KeyIndex()
    others = {
        int(number): DatabaseSummary(size_of(database), build_key_index(database))
        for number, database in other_databases(state).items()
    }
    database_0 = isolate_database(state, 0) if others else state
    size = size_of(database_0) + sum(summary.bytes for summary in others.values())
    return SizedState(state, size, key_index, object(), other_databases=others)


def remeasure_state(before: SizedState, state: State, keys: Iterable[str] | None) -> SizedState:
    """Measure *state*, which differs from *before* only at *keys*; anywhere if that is None."""
    old = before.state
    size = before.bytes
    key_index = before.key_index
    are_maps = type(old) is Map and type(state) is Map
    if keys is None or not are_maps or before.other_databases or other_databases(state):
        return measure_state(state)
    for key in keys:
        size -= _size_of_entry(key, old[key]) if key in old else 0
        size += _size_of_entry(key, state[key]) if key in state else 0
        key_index = key_index.with_entry(key, state.get(key))
    return SizedState(state, size, key_index, object())


def size_of(state: State) -> int:
    """
    Return the size of *state* for the quota: its strings in UTF-8, plus overhead per entry.

    >>> size_of(Map({"key": "é"}))
    133
    """
    if isinstance(state, str):
        if state.isascii():
            return len(state)
        if len(state) > SHORT_VALUE_CHARACTERS_MAX:
            # Measuring large values is the slow part of deleting them. This is the only point at
            # which the server can interrupt such a deletion.
            raise_if_abandoned()
        return len(state.encode(errors="surrogatepass"))
    if not isinstance(state, tuple):
        if type(state) is PackedText:
            return len(state.utf8)
        return sum(starmap(_size_of_entry, state.items())) if isinstance(state, Map) else 0
    if (
        len(state) in (2, 3)
        and isinstance(state[0], StoredText)
        and isinstance(state[1], int)
        and isinstance(state[-1], int)
    ):
        # This is a value with an expiry. The expiry counts as zero bytes, so that a client can set
        # an expiry even when the quota is used up.
        return size_of(state[0])
    return ITEM_BYTES * len(state) + sum(map(size_of, state))


def is_indexed(key: str, entry: Entry) -> bool:
    """
    Return whether *key* is one of the few that must be found without visiting all keys.

    There are two kinds. The keys of held locks must be found because FLUSHDB keeps them. Keys whose
    names are stored in base64 must be found because an upgrade may have to re-encode the names.
    """
    if key.startswith(BASE64_PREFIX):
        return entry is not None and not is_page(key, entry)
    return is_held_lock(entry)


def build_key_index(entries: Entries) -> KeyIndex:
    """Build the index of a database from scratch."""
    keys: dict[str, None] = {}
    valkey_entries: dict[str, Entry] = {}
    sizes: Counter[str] = Counter()
    for key, entry in entries.items():
        if is_indexed(key, entry):
            keys[key] = None
        if key.startswith(VALKEY_PREFIX) and (valkey_name := valkey_name_of(key, entry)):
            valkey_entries[key] = entry
            sizes[valkey_name] += _size_of_entry(key, entry)
    return KeyIndex(Map(keys), ValkeyIndex(Map(valkey_entries), Map(sizes)))


def entry_growth_bytes(key: str, old: Entry, new: Entry) -> int:
    """Return by how many bytes a state grows when the entry of *key* turns from *old* to *new*."""
    if old is None or new is None:
        return _size_of_entry(key, new) if old is None else -_size_of_entry(key, old)
    # An entry is either a bare value, or a tuple of the value and its expiry.
    if type(old) is tuple and type(new) is tuple and old[1:] == new[1:] and old[0] is not new[0]:
        old = old[0]
        new = new[0]
    elif value_at_time(0, old) is value_at_time(0, new):  # At time 0, nothing has expired.
        # Only the expiry changes, so the text need not be measured.
        old = ("", *old[1:]) if type(old) is tuple else ""
        new = ("", *new[1:]) if type(new) is tuple else ""
    return size_of(new) - size_of(old)


def _size_of_entry(key: str, item: State) -> int:
    if type(item) is str and item.isascii() and key.isascii():
        return ENTRY_BYTES + len(key) + len(item)
    if is_page(key, item):
        if type(item[0]) is Map:
            # This hidden entry contains databases 1 to 15. Count only their contents, and no
            # overhead for the databases themselves, so that a key has the same size in any of them.
            return sum(map(size_of, item[0].values()))
        return ENTRY_BYTES + size_of_page(item[0])
    return ENTRY_BYTES + size_of(key) + size_of(item)


def is_over_quota(result: object) -> bool:
    """Return whether *result* says that the quota refused its command."""
    return isinstance(result, Failure) and result.text.startswith(_OVER_QUOTA)


def over_quota_failure(quota_mib: int) -> Failure:
    """Return the result of a command that the quota refuses."""
    return Failure(
        f"{_OVER_QUOTA} of {quota_mib} MiB, so nothing was changed: delete keys, or raise it with "
        "'multipaxos rules set quota_mib'"
    )
