"""
The keyspace: the interface through which commands read and change the state.

Every key holds a ``str``. For a Redis string, that is the value, encoded in base64 if it is binary
(:mod:`multipaxos.machines.texts`). For a collection, it is a short header that refers to the pages
that hold the elements (:mod:`.pages`). A key's entry holds that ``str`` and its expiry
(:mod:`.entries`). In a server's state, the ``str`` may be packed
(:mod:`multipaxos.machines.packed_text`).
"""

from collections.abc import Callable, Iterable
from typing import Any, TypeAlias

from multipaxos.machines import texts
from multipaxos.machines.keyspace.cost import (
    ESCAPE_COST,
    KEY_COST,
    PAGE_COST,
    PATTERN_MATCH_COST,
    cost_to_copy,
)
from multipaxos.machines.keyspace.database_selection import DatabaseSelection
from multipaxos.machines.keyspace.databases import DATABASE_PREFIXES, other_databases
from multipaxos.machines.keyspace.entries import (
    ATTACHED,
    Entries,
    Entry,
    Expiry,
    TimeToLive,
    as_entries,
    expiry_of,
    expiry_time_or_lease_key,
    make_entry,
    make_stamped_entry,
    stamp_of,
    value_at_time,
)
from multipaxos.machines.keyspace.lock_revocation import flush_survivors
from multipaxos.machines.keyspace.packing import packed_entry
from multipaxos.machines.keyspace.page_store import PageStore
from multipaxos.machines.keyspace.pages import (
    HEADER_PREFIX,
    META_PAGE_KEY,
    OTHER_DATABASES_KEY,
    PAGE_PREFIX,
    STRING,
    CollectionHeader,
    collection_header,
    has_pages_to_free,
    key_count,
    root_page_key,
)
from multipaxos.machines.keyspace.quota import (
    SHORT_VALUE_CHARACTERS_MAX,
    KeyIndex,
    SizedState,
    build_key_index,
    entry_growth_bytes,
    is_indexed,
)
from multipaxos.machines.keyspace.search import KeySearch
from multipaxos.machines.keyspace.valkey_index import VALKEY_PREFIX, ValkeyIndex
from multipaxos.machines.keyspace.version_features import VersionFeatures
from multipaxos.machines.maps import Map
from multipaxos.machines.packed_text import PackedText, StoredText, unpack
from multipaxos.machines.state_machine import CommandFailedError, State
from multipaxos.machines.texts.escapes import has_escapes
from multipaxos.machines.texts.sizes import ESCAPE_BYTES_MAX

WRONG_TYPE = "WRONGTYPE Operation against a key holding the wrong kind of value"

_JSON_QUOTES_BYTES = len('""')

PreservedEntries: TypeAlias = Callable[
    [int, Entries, Entries, VersionFeatures], Iterable[tuple[str, Entry]]
]
"""
A function that returns the entries that survive a FLUSHDB.

It gets the time, all entries, the few keys that may survive (such as held locks), and the
features of the running version.
"""


class Keyspace(PageStore, KeySearch, DatabaseSelection):
    """
    The keys and their values at one point in time. Expired keys count as missing.

    While ``undo_log`` is a list, all writes are recorded in it, so that :meth:`undo` can take them
    back if the command fails.

    A write that may change an expiry or drop a large value sets ``new_change_marker`` to a new
    object. The server then checks the written keys for new expiries and freed memory.
    """

    quota_exempt_bytes = 0
    """The bytes of the state's growth that do not count against the cluster's memory quota."""
    _last_measured = "", 0
    """The value that :meth:`write` stored last, and an upper bound on its size."""
    has_values_to_pack = False
    """Whether the commands have stored a non-ASCII value that :meth:`pack_values` has not seen."""
    _unpacked: dict[int, tuple[PackedText, str]] | None = None
    """The packed values that :meth:`get` has returned, each with its text, by their ``id``."""

    def __init__(
        self,
        state: State,
        time: int,
        features: VersionFeatures,
        sized_state: SizedState | None = None,
    ) -> None:
        """
        Begin with the contents of *state*. Writes go to a copy, so *state* is never changed.

        *sized_state*, if given, holds the size of the state and a list of the few keys that may
        survive a FLUSHDB, such as held locks. Without that list, FLUSHDB must visit all keys to
        find them.
        """
        if type(state) is not Map:
            state = as_entries(state)
            sized_state = None
        self.time = time
        self.features = features
        self.size_max = features.size_max
        """
        The limit, in bytes, on the size of a value that the running command stores.

        A value over the limit is still allowed if it is no larger than one of the command's
        arguments, or than the existing value of one of its keys. Some server has already accepted a
        value of that size.
        """
        self.key_index = sized_state.key_index if sized_state else None
        self.written_keys = []
        self._sized_state = sized_state
        self._original_entries = self._entries = state
        if features.has_legacy_cost_limits:
            self.use_legacy_limits()

    def finish(self) -> Entries | None:
        """Return the entries as they are now; None if they have not changed."""
        if self._saved_databases is None:
            return self._finish_selected()
        finished = {number: self._finish_selected() for number in self._select_each_database()}
        return self._combine_databases(finished)

    def pack_values(self) -> None:
        """Pack the values that the commands have written. Call this after the last command."""
        self.has_values_to_pack = False
        for key in self.select_for_each(dict.fromkeys(self.written_keys)):
            entry = self._entries.get(key)
            # A request that has changed nothing must leave the state the same object.
            if entry is not None and entry is not self._original_entries.get(key):
                self._put(key, entry, packed_entry(key, entry), 0)

    def _finish_selected(self) -> Entries | None:
        if self._mutable_entries is None:
            return None
        if (
            META_PAGE_KEY in self._entries
            and self.features.header_prefixes  # Empty in versions without collections.
            and self.page(META_PAGE_KEY)[0]  # Lists the pages of deleted collections.
        ):
            self._collect_garbage()
        return self._freeze_entries()

    # -- reading -----------------------------------------------------------------------------------

    def get(self, key: str) -> str | None:
        """
        Return the value of *key* in its stored form; None if it is missing.

        If the key holds a collection, raise CommandFailedError with Redis' WRONGTYPE error. The
        methods that build on this one, such as :meth:`read`, do the same.
        """
        value = self.raw_value(key)
        if type(value) is str:
            if value.startswith(self.features.header_prefixes):
                raise CommandFailedError(WRONG_TYPE)
            return value
        return None if value is None else self._unpack_once(value)

    def peek(self, key: str) -> StoredText | None:
        """Return the same as :meth:`get`, but leave a packed value packed."""
        value = self.raw_value(key)
        if value and value.startswith(self.features.header_prefixes):
            raise CommandFailedError(WRONG_TYPE)
        return value

    def _unpack_once(self, packed: Any) -> str:
        # The results share one copy. Otherwise a short request that names a large value many times
        # would fill the memory of every server.
        unpacked = self._unpacked = self._unpacked or {}
        if id(packed) not in unpacked:
            unpacked[id(packed)] = packed, unpack(packed)
        return unpacked[id(packed)][1]

    def exists(self, key: str) -> bool:
        """Return whether *key* holds anything."""
        return self.raw_value(key) is not None

    def type_name(self, key: str) -> str | None:
        """Return the type of *key* as the command TYPE names it; None if it is missing."""
        text = self.raw_value(key)
        if type(text) is str and text.startswith(self.features.header_prefixes):
            return text[len(HEADER_PREFIX) : text.index(" ")]
        return None if text is None else STRING

    def get_if_string(self, key: str) -> str | None:
        """Return the value of *key*; None if it is missing or holds a collection."""
        text = self.raw_value(key)
        if type(text) is str:
            return None if text.startswith(self.features.header_prefixes) else text
        return None if text is None else self._unpack_once(text)

    def header(self, key: str) -> CollectionHeader | None:
        """Return the header of the collection at *key*; None if there is no collection."""
        if not self.features.header_prefixes:
            return None  # This version of the state machine has no collections.
        return collection_header(self.entry(key), self.time)

    def has_value(self, key: str, value: str) -> bool:
        """Return whether the value stored at *key* equals *value*, byte for byte."""
        actual = self.peek(key)
        expected = self.features.as_value(value)
        if (
            actual
            and actual != expected
            and texts.is_base64(expected)
            and len(actual) < len(expected)
        ):
            # Version 3 of the state machine stored binary values with escapes, not in base64. The
            # stored value may be that old, so convert it to the current form before comparing.
            actual = self.features.as_value(unpack(actual))
        return actual == expected

    def length(self, key: str) -> int:
        """Return how many bytes the value of *key* has."""
        text = unpack(self.peek(key) or "")
        self.add_cost(0 if text.isascii() else self._cost_to_convert(text))
        return self.features.byte_length(text)

    def read(self, key: str, begin: int = 0, end: int | None = None) -> bytes:
        """Return the bytes of the value of *key*, or those from *begin* up to *end*."""
        text = unpack(self.peek(key) or "")
        if texts.is_plain_ascii(text):
            text = text[begin:end]
            begin = 0
            end = None
        self.add_cost(self._cost_to_convert(text))
        return self.features.bytes_of(text)[begin:end]

    def value_from_bytes(self, data: bytes) -> str:
        """
        Convert *data* to the text form in which values are stored.

        The estimated time of the conversion counts against the request's limit on running time.
        """
        value = self.features.value_from_bytes(data)
        self.add_cost(cost_to_copy(value))
        return value

    def expiry(self, key: str) -> Expiry:
        """Return the expiry of *key*; the empty tuple if it has none or is missing."""
        entry = self.entry(key)
        return expiry_of(entry) if type(entry) is tuple and self.time < entry[1] else ()

    def time_until(self, expiry: Expiry) -> int | None:
        """
        Return the number of microseconds until *expiry*.

        Return None if *expiry* has no time: the key never expires, or expires with another key.
        """
        return expiry[0] - self.time if expiry and expiry[0] != ATTACHED else None

    def has_reached(self, time: int) -> bool:
        """Return whether the time at which the commands run is *time* or later."""
        return self.time >= time

    def stamp(self, key: str) -> str | None:
        """Return the stamp of *key*, if any: a version id that lasts until the key is written."""
        return stamp_of(self.entry(key)) if self.exists(key) else None

    def count(self) -> int:
        """Return how many keys there are. As in Redis, expired keys count until removed."""
        return key_count(self._freeze_entries())

    # -- writing -----------------------------------------------------------------------------------

    def touch(self, key: str) -> None:
        """Count *key* as written, which aborts the transactions that watch it."""
        self.written_keys.append(DATABASE_PREFIXES[self.database] + key)

    def untouch(self) -> None:
        """
        Stop counting the key of the last :meth:`touch` as written, so that WATCH ignores it.

        This is for a write that has changed nothing.
        """
        self.written_keys.pop()

    def expiry_after(self, ttl: TimeToLive) -> Expiry:
        """Return the expiry that is *ttl* from now."""
        expires_at = self.time + ttl.microseconds
        return (expires_at,) if ttl.unix_ms is None else (expires_at, ttl.unix_ms)

    def put(self, key: str, value: str, expiry: Expiry = ()) -> None:
        """Give *key* this *value* and *expiry*. An expiry in the past deletes the key."""
        if not value.isascii() or ("\0" in value and not value.startswith(texts.BASE64_PREFIX)):
            self.add_cost(0 if value.isascii() else self._cost_to_convert(value))
            value = self.features.as_value(value)
            self.has_values_to_pack |= not value.isascii()
        if (
            ESCAPE_BYTES_MAX * len(value) + _JSON_QUOTES_BYTES > self.size_max
            and value not in self.command
        ):
            self._check_size(value)
        self.touch(key)
        self._store(key, (value, *expiry) if expiry else value)  # make_entry, without the call.

    def write(self, key: str, data: bytes, *, added: int, size_max: int | None = None) -> None:
        """
        Set the value of *key* to *data*, and keep the key's expiry.

        *added* is an upper bound on the number of bytes in *data* that differ from the old value.
        Raise CommandFailedError if the new value is too large. The limit is *size_max* if given, or
        else ``self.size_max``.
        """
        value = self.value_from_bytes(data)
        self.has_values_to_pack |= not value.isascii()
        limit = self.size_max if size_max is None else size_max
        if ESCAPE_BYTES_MAX * len(value) + _JSON_QUOTES_BYTES > limit:
            # Measuring a value takes much longer than copying it. So during a series of changes to
            # one value, keep an upper bound on its size, and measure the value only when the bound
            # exceeds the limit.
            last, size = self._last_measured
            size += ESCAPE_BYTES_MAX * added
            if not (last and last is self.peek(key) and value.isascii() and size <= limit):
                self.add_cost(0 if texts.is_base64(value) else len(data) + cost_to_copy(value))
                size = self.features.size_of(value)
            if size > limit:
                raise _too_large_error(size, limit, self.features)
            self._last_measured = value, size
        expiry = self.expiry(key)
        self.touch(key)
        self._store(key, make_entry(value, expiry))

    def put_header(self, key: str, header: str | None, expiry: Expiry) -> None:
        """
        Store the new *header* of the collection at *key*. If *header* is None, delete the key.

        The pages that the old header refers to are not freed, because the new header still uses
        them.
        """
        old = self.entry(key)
        if header and type(old) is str:
            # The usual case: the key has no expiry, and there are no pages to free.
            self.new_change_marker = object()
            self._put(key, old, header, len(header.encode()) - len(old.encode()))
        else:
            entry = (header, *expiry) if header and expiry else header
            self._store(key, entry, frees_pages=self.raw_value(key) is None)

    def expire(self, key: str, expiry: Expiry) -> None:
        """Give the existing *key* this *expiry*, and keep its value."""
        value = self.raw_value(key)
        self.touch(key)
        self._store(key, make_entry(value, expiry))

    def put_stamp(self, key: str, stamp: str) -> None:
        """Give the existing *key* a *stamp*: a version id that lasts until the key is written."""
        self.touch(key)
        self._store(key, make_stamped_entry(self.raw_value(key), self.expiry(key), stamp))

    def delete(self, key: str) -> bool:
        """Delete *key*; return whether it existed."""
        existed = self.exists(key)
        self._store(key, None)
        return existed

    def move(self, key: str, new_key: str) -> None:
        """Rename the existing *key* to *new_key*, and keep its expiry."""
        text = unpack(self.raw_value(key) or "")
        expiry = self.expiry(key)
        is_string = not self.header(key)
        self._store(key, None, frees_pages=False)
        if is_string:
            self.put(new_key, text, expiry)
        else:
            self.touch(new_key)
            self._store(new_key, make_entry(text, expiry))

    def copy(self, key: str, new_key: str, database: int | None, *, replaces: bool) -> bool:
        """
        Copy the value and expiry of *key* to *new_key*; return whether the copy was made.

        The copy goes to *database*, or to the selected database if *database* is None. An existing
        *new_key* is overwritten only if *replaces* is true. A command must call this method before
        it makes any other write.
        """
        database = self.database if database is None else database
        if (database, new_key) == (self.database, key):
            raise CommandFailedError("ERR source and destination objects are the same")
        text = self.raw_value(key)
        header = self.header(key)
        expiry = self.expiry(key)
        if expiry and expiry[0] == ATTACHED and database != self.database:
            # The source expires together with another key. That cannot work across databases, so
            # the copy gets the other key's current expiry time instead.
            expiry = self.expiry(str(expiry[-1]))[:1] or (self.time,)
        get_entry = self._entries.get
        previous_database = self.select(database)
        try:
            if text is None or (self.exists(new_key) and not replaces):
                return False
            if header and header.root:
                (header.root,) = self._copy_pages([header.root], get_entry)
                text = header.serialize()
            if header is None:
                text = unpack(text)
                # Skip the size check, which the value has already passed once. To do that, add the
                # value to the command's arguments, because put() does not check those.
                self.command = (*self.command, text)
                self.put(new_key, text, expiry)
            else:
                self.touch(new_key)
                self._store(new_key, make_entry(text, expiry))
        except CommandFailedError:
            # The undo log does not record which database a write went to. So undo now, while the
            # target database is still selected.
            self.undo()
            raise
        finally:
            self.select(previous_database)
        return True

    def remove_expired(self, key_names: Iterable[str]) -> int:
        """
        Remove the keys in *key_names* that have expired; return how many there were.

        A key can be set to expire together with another key. Such a key counts as expired once the
        other key is gone.
        """
        # A new marker makes the server look up the expiry again for the keys that are not removed.
        self.new_change_marker = object()
        distinct_keys = dict.fromkeys(key_names)
        expiry_times = [
            expiry_time_or_lease_key(self.entry, self.entry(key))
            for key in self.select_for_each(distinct_keys)
        ]
        expired = [
            key
            for key, expires_at in zip(distinct_keys, expiry_times, strict=True)
            if isinstance(expires_at, int) and expires_at <= self.time
        ]
        for key in self.select_for_each(expired):
            self._store(key, None)
        for _ in self._select_each_database():
            if has_pages_to_free(self._original_entries):
                # Deleted collections have left pages behind. finish() frees some of them, but only
                # if something was written. So rewrite the meta page with its current contents.
                self.put_page(META_PAGE_KEY, self.page(META_PAGE_KEY))
        return len(expired)

    def clear_all(self) -> None:
        """Clear every database."""
        for _ in self._select_each_database():
            self.clear()

    def clear(self, preserved: PreservedEntries = flush_survivors) -> None:
        """
        Delete all keys of the selected database, except the entries that *preserved* returns.

        By default, the locks that are held through our client library are kept. Each is marked to
        show that its holder has lost it. The cluster can also store the data of external Valkey
        servers ("valkeys"). From version 10 of the state machine on, those keys are kept too.
        """
        entries = self._freeze_entries()
        key_index = build_key_index(entries) if self.key_index is None else self.key_index
        surviving: dict[str, Entry] = {}
        for key, entry in preserved(self.time, entries, key_index.keys, self.features):
            cost = KEY_COST + PATTERN_MATCH_COST + len(value_at_time(0, entry) or "")
            self.add_cost(0 if key in surviving else cost)
            surviving[key] = entry
        if self.features.flush_preserves_valkeys:
            valkeys = self._valid_valkeys(key_index.valkeys)
        else:
            valkeys = ValkeyIndex()
        self.growth_bytes = self._growth_if_emptied() + sum(valkeys.sizes.values())
        indexed_keys = Map({key: None for key in key_index.keys if key in valkeys.entries})
        self.key_index = KeyIndex(indexed_keys, valkeys) if self._sized_state else None
        self.new_change_marker = object()
        self._entries = self._mutable_entries = valkeys.entries.mutate()
        if other_databases(entries):
            self._entries[OTHER_DATABASES_KEY] = entries[OTHER_DATABASES_KEY]
        for key, entry in surviving.items():
            if not (self.features.header_prefixes and collection_header(entry)):
                # Restore the preserved key only if it is not a collection. The elements of a
                # collection are in separate entries, which have just been deleted.
                self.touch(key)
                self._store(key, entry)

    def _valid_valkeys(self, valkeys: ValkeyIndex) -> ValkeyIndex:
        """Return *valkeys* without application keys that only resemble a Valkey server's data."""
        self.add_cost(PAGE_COST * len(valkeys.sizes))
        valid_valkey_names = valkeys.valid_valkey_names(self.time)
        if len(valid_valkey_names) == len(valkeys.sizes):
            return valkeys
        self.add_cost((KEY_COST + PATTERN_MATCH_COST) * len(valkeys.entries))
        return valkeys.restricted_to(valid_valkey_names)

    def undo(self) -> None:
        """Roll back the writes in the undo log."""
        undo_log = self.undo_log or []
        self.undo_log = None
        for key, entry in dict(reversed(undo_log)).items():
            if self.features.header_prefixes and key.startswith(PAGE_PREFIX):
                self.put_page(key, entry[0] if entry else None)
            else:
                self._store(key, entry, frees_pages=False)

    def _check_size(self, value: str) -> None:
        replaced = (entry for _, entry in self.undo_log or ())
        old_entries = (*replaced, *map(self._entries.get, self.command))
        stored_values = (value_at_time(0, old_entry) for old_entry in old_entries)
        accepted_values = [*self.command, *filter(None, stored_values)]
        if value not in accepted_values:
            self.add_cost(len(value) + cost_to_copy(value))
            size = self.features.size_of(value)
            accepted_sizes = map(self.features.size_of, map(unpack, accepted_values))
            if size > self.size_max and size > max(accepted_sizes, default=0):
                raise _too_large_error(size, self.size_max, self.features)

    # -- the entries themselves --------------------------------------------------------------------

    def _store(self, key: str, entry: Entry, *, frees_pages: bool = True) -> None:
        """
        Replace the entry of *key* with *entry*. If *entry* is None, delete the key.

        If the key held a collection and *frees_pages* is true, also free the pages that hold the
        collection's elements.
        """
        old = self._entries.get(key)
        if type(old) is str and type(entry) is str and old.isascii() and entry.isascii():
            growth = len(entry) - len(old)
            if len(old) > SHORT_VALUE_CHARACTERS_MAX:
                self.new_change_marker = object()
        elif type(old) is tuple and type(entry) is tuple and self._is_counter_update(old, entry):
            growth = len(entry[0]) - len(old[0])
        else:
            if type(entry) is tuple and entry[1] <= self.time:
                entry = None
            if entry is None and old is None:
                return
            root = frees_pages and old and self.features.header_prefixes and root_page_key(old)
            if root and value_at_time(0, old) is not value_at_time(0, entry):
                self._free_lazily(root)
            growth = entry_growth_bytes(key, old, entry)
            if old is not None or type(entry) is not str:
                self.new_change_marker = object()
            key_index = self.key_index
            if key_index is not None and is_indexed(key, entry) != (key in key_index.keys):
                self.key_index = key_index.with_entry(key, entry)
        if VALKEY_PREFIX in key and self.key_index is not None:
            self.key_index = self.key_index.with_entry(key, entry)
        self._put(key, old, entry, growth)

    def _is_counter_update(self, old: tuple[Any, ...], new: tuple[Any, ...]) -> bool:
        """Return whether *old* and *new* are numbers with the same expiry, as in a rate limiter."""
        return (
            len(old[0]) + len(new[0]) < SHORT_VALUE_CHARACTERS_MAX
            and old[1:] == new[1:]
            and old[0].isascii()
            and new[0].isascii()
            and (old[0] + new[0]).isdigit()
            and self.time < new[1]
        )

    def _cost_to_convert(self, text: str) -> int:
        # Estimate more time for a string with escaped bytes, which is slow to convert. Such strings
        # remain from version 3 of the state machine, which did not use base64 for binary values.
        is_slow = self.features.is_bytewise and not text.isascii() and has_escapes(text)
        return ESCAPE_COST * len(text) if is_slow else cost_to_copy(text)


def _too_large_error(size: int, size_max: float, features: VersionFeatures) -> CommandFailedError:
    if features.allows_large_requests:
        return CommandFailedError(
            f"ERR the text would be too large: it would have {size} bytes, and "
            f"limits.value_bytes_max allows {size_max}"
        )
    return CommandFailedError(
        f"ERR the text would be too large: it would take {size} bytes in a message, and "
        f"{size_max} is the most"
    )
