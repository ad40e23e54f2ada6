"""
The keyspace: the interface through which commands read and change the state.

Every key holds a text. For a Redis string, the text is the value, and a binary value is *packed* in
base64 (:mod:`multipaxos.machines.texts`). For a collection, the text is its *head*: a short summary
that refers to the *pages*, the tree nodes that hold the elements (:mod:`.pages`).

*Work* is an estimate of the time that commands take, in units of about a nanosecond.
"""

from collections.abc import Callable, Iterable
from itertools import compress
from typing import Any, TypeAlias

from immutables import Map

from multipaxos.machines import texts
from multipaxos.machines.keyspace.codings import Coding
from multipaxos.machines.keyspace.databases import TAGS, others_in
from multipaxos.machines.keyspace.entries import (
    TIED,
    Entries,
    Entry,
    Expiry,
    Span,
    by_key,
    due,
    expiry_of,
    stamp_of,
    text_at,
)
from multipaxos.machines.keyspace.page_store import PageStore
from multipaxos.machines.keyspace.pages import (
    HEAD,
    OTHERS,
    PAGE,
    ROLL,
    STRING,
    Head,
    has_pages_to_free,
    head_in,
    key_count,
    root_in,
)
from multipaxos.machines.keyspace.quota import (
    ROUTINE_CHARACTERS,
    Notable,
    SizedState,
    growth_of,
    is_notable,
    notable_in,
)
from multipaxos.machines.keyspace.revocation import survivors
from multipaxos.machines.keyspace.search import KeySearch
from multipaxos.machines.keyspace.selection import Selection
from multipaxos.machines.keyspace.valkeys import PREFIX, Valkeys
from multipaxos.machines.keyspace.work import (
    ESCAPE_WORK,
    FOUND_WORK,
    KEY_WORK,
    PAGE_WORK,
    work_to_copy,
)
from multipaxos.machines.state_machine import FailedError, State
from multipaxos.machines.texts.escapes import has_escapes
from multipaxos.machines.texts.sizes import ESCAPE_BYTES_MAX

WRONG_TYPE = "WRONGTYPE Operation against a key holding the wrong kind of value"

_QUOTES = len('""')

Spared: TypeAlias = Callable[[int, Entries, Entries, Coding], Iterable[tuple[str, Entry]]]
"""
A function that returns the entries that survive a FLUSHDB.

It gets the time, all entries, the few keys that may survive (such as held locks), and a
:class:`Coding`, which says how the running version of the state machine stores bytes as text.
"""


class Keyspace(PageStore, KeySearch, Selection):
    """
    The keys and their values at one point in time. Expired keys count as missing.

    While ``journal`` is a list, all writes are recorded in it, so that :meth:`undo` can take them
    back if the command fails.
    """

    exempt = 0
    """The bytes of the state's growth that do not count against the quota."""
    _measured = "", 0
    """The value that :meth:`write` stored last, and an upper bound on its size."""

    def __init__(
        self, state: State, time: int, coding: Coding, sized: SizedState | None = None
    ) -> None:
        """
        Begin with the contents of *state*. Writes go to a copy, so *state* is never changed.

        *sized*, if given, holds the size of the state and a list of the few keys that may survive a
        FLUSHDB, such as held locks. Without that list, FLUSHDB must visit all keys to find them.
        """
        if type(state) is not Map:
            state, sized = by_key(state), None
        self.time = time
        self.coding = coding
        self.size_max = coding.size_max
        """
        The limit, in bytes, on the size of a value that the running command stores.

        A value over the limit is still allowed if it is no larger than one of the command's
        arguments, or than the existing value of one of its keys. Some server has already accepted a
        value of that size.
        """
        self.notable = sized.notable if sized else None
        self.written = []
        self._sized = sized
        self._before = self._entries = state
        if coding.has_allowances:
            self.keep_old_limits()

    def finish(self) -> Entries | None:
        """Return the entries as they are now; None if they have not changed."""
        if self._parked is None:
            return self._finish_selected()
        return self._joined({number: self._finish_selected() for number in self._each_database()})

    def _finish_selected(self) -> Entries | None:
        if self._changed is None:
            return None
        if ROLL in self._entries and self.coding.heads and self.page(ROLL)[0]:
            self._free_waiting()
        return self._all()

    # -- reading -----------------------------------------------------------------------------------

    def get(self, key: str) -> str | None:
        """
        Return the value of *key* in its stored form; None if it is missing.

        If the key holds a collection, raise FailedError with Redis' WRONGTYPE error. The methods
        that build on this one, such as :meth:`read`, do the same.
        """
        value = self.stored(key)
        if value and value.startswith(self.coding.heads):
            raise FailedError(WRONG_TYPE)
        return value

    def exists(self, key: str) -> bool:
        """Tell whether *key* holds anything."""
        return self.stored(key) is not None

    def kind(self, key: str) -> str | None:
        """Return the type of *key* as the command TYPE names it; None if it is missing."""
        text = self.stored(key)
        if text and text.startswith(self.coding.heads):
            return text[len(HEAD) : text.index(" ")]
        return None if text is None else STRING

    def string(self, key: str) -> str | None:
        """Return the value of *key*; None if it is missing or holds a collection."""
        text = self.stored(key)
        return None if text and text.startswith(self.coding.heads) else text

    def head(self, key: str) -> Head | None:
        """Return the head (the summary) of the collection at *key*; None if there is none."""
        return head_in(self.entry(key), self.time) if self.coding.heads else None

    def holds(self, key: str, value: str) -> bool:
        """Tell whether the value stored at *key* equals *value*, byte for byte."""
        found, wanted = self.get(key), self.coding.as_value(value)
        if found and found != wanted and texts.is_packed(wanted) and len(found) < len(wanted):
            # Version 3 of the state machine stored binary values with escapes, not in base64. The
            # stored value may be that old, so convert it to the current form before comparing.
            found = self.coding.as_value(found)
        return found == wanted

    def length(self, key: str) -> int:
        """Return how many bytes the value of *key* has."""
        text = self.get(key) or ""
        self.spend(0 if text.isascii() else self._work_to_convert(text))
        return self.coding.length_of(text)

    def read(self, key: str, begin: int = 0, end: int | None = None) -> bytes:
        """Return the bytes of the value of *key*, or those from *begin* up to *end*."""
        text = self.get(key) or ""
        if texts.is_plain(text):
            text, begin, end = text[begin:end], 0, None
        self.spend(self._work_to_convert(text))
        return self.coding.bytes_of(text)[begin:end]

    def value_of(self, data: bytes) -> str:
        """
        Convert *data* to the text form in which values are stored.

        The estimated time of the conversion counts against the request's limit on running time.
        """
        value = self.coding.value_of(data)
        self.spend(work_to_copy(value))
        return value

    def expiry(self, key: str) -> Expiry:
        """Return the expiry of *key*; the empty tuple if it has none or is missing."""
        entry = self.entry(key)
        return expiry_of(entry) if type(entry) is tuple and self.time < entry[1] else ()

    def left(self, expiry: Expiry) -> int | None:
        """
        Return the number of microseconds until *expiry*.

        Return None if *expiry* has no time: the key never expires, or expires with another key.
        """
        return expiry[0] - self.time if expiry and expiry[0] != TIED else None

    def has_reached(self, time: int) -> bool:
        """Tell whether the time at which the commands run is *time* or later."""
        return self.time >= time

    def stamp(self, key: str) -> str | None:
        """Return the stamp of *key*, if any: a version id that lasts until the key is written."""
        return stamp_of(self.entry(key)) if self.exists(key) else None

    def count(self) -> int:
        """Return how many keys there are. As in Redis, expired ones count until removed."""
        return key_count(self._all())

    # -- writing -----------------------------------------------------------------------------------

    def touch(self, key: str) -> None:
        """Count *key* as written, which aborts the transactions that watch it."""
        self.written.append(TAGS[self.database] + key)

    def untouch(self) -> None:
        """
        Stop counting the key of the last :meth:`touch` as written, so that WATCH ignores it.

        This is for a write that has changed nothing.
        """
        self.written.pop()

    def ending(self, span: Span) -> Expiry:
        """Return the expiry that is *span* from now."""
        end = self.time + span.microseconds
        return (end,) if span.moment is None else (end, span.moment)

    def put(self, key: str, value: str, expiry: Expiry = ()) -> None:
        """Give *key* this *value* and *expiry*. An expiry in the past deletes the key."""
        if not value.isascii() or ("\0" in value and not value.startswith(texts.PACKED)):
            self.spend(0 if value.isascii() else self._work_to_convert(value))
            value = self.coding.as_value(value)
        if ESCAPE_BYTES_MAX * len(value) + _QUOTES > self.size_max and value not in self.command:
            self._check_size(value)
        self.touch(key)
        self._store(key, (value, *expiry) if expiry else value)

    def write(self, key: str, data: bytes, *, added: int, size_max: int | None = None) -> None:
        """
        Set the value of *key* to *data*, and keep the key's expiry.

        *added* is an upper bound on the number of bytes in *data* that differ from the old value.
        Raise FailedError if the new value is too large. The limit is *size_max* if given, or else
        ``self.size_max``.
        """
        value, limit = self.value_of(data), self.size_max if size_max is None else size_max
        if ESCAPE_BYTES_MAX * len(value) + _QUOTES > limit:
            # Measuring a value takes much longer than copying it. So during a series of changes to
            # one value, keep an upper bound on its size, and measure the value only when the bound
            # exceeds the limit.
            last, size = self._measured
            size += ESCAPE_BYTES_MAX * added
            if not (last and last is self.get(key) and value.isascii() and size <= limit):
                self.spend(0 if texts.is_packed(value) else len(data) + work_to_copy(value))
                size = self.coding.size_of(value)
            if size > limit:
                raise _too_large(size, limit, self.coding)
            self._measured = value, size
        expiry = self.expiry(key)
        self.touch(key)
        self._store(key, (value, *expiry) if expiry else value)

    def put_head(self, key: str, head: str | None, expiry: Expiry) -> None:
        """
        Store *head*, the new summary of the collection at *key*. If *head* is None, delete the key.

        The tree nodes (pages) that the old summary refers to are not freed, because the new summary
        goes on using them.
        """
        old = self.entry(key)
        if head and type(old) is str:
            # The usual case: the key has no expiry, and there are no pages to free.
            self.new_era = object()
            self._put(key, old, head, len(head.encode()) - len(old.encode()))
        else:
            entry = (head, *expiry) if head and expiry else head
            self._store(key, entry, frees=self.stored(key) is None)

    def expire(self, key: str, expiry: Expiry) -> None:
        """Give the existing *key* this *expiry*, and keep its value."""
        value = self.stored(key)
        self.touch(key)
        self._store(key, (value, *expiry) if expiry else value)

    def put_stamp(self, key: str, stamp: str) -> None:
        """Give the existing *key* a *stamp*: a version id that lasts until the key is written."""
        self.touch(key)
        self._store(key, (self.stored(key), *(self.expiry(key) or (TIED,)), (stamp,)))

    def delete(self, key: str) -> bool:
        """Delete *key*; return whether it existed."""
        existed = self.exists(key)
        self._store(key, None)
        return existed

    def move(self, key: str, new_key: str) -> None:
        """Rename the existing *key* to *new_key*, and keep its expiry."""
        text, expiry, is_string = self.stored(key) or "", self.expiry(key), not self.head(key)
        self._store(key, None, frees=False)
        if is_string:
            self.put(new_key, text, expiry)
        else:
            self.touch(new_key)
            self._store(new_key, (text, *expiry) if expiry else text)

    def copy(self, key: str, new_key: str, database: int | None, *, replaces: bool) -> bool:
        """
        Copy the value and expiry of *key* to *new_key*; return whether the copy was made.

        The copy goes to *database*, or to the selected database if *database* is None. An existing
        *new_key* is overwritten only if *replaces* is true. A command must call this method before
        it makes any other write.
        """
        database = self.database if database is None else database
        if (database, new_key) == (self.database, key):
            raise FailedError("ERR source and destination objects are the same")
        text, head, expiry = self.stored(key), self.head(key), self.expiry(key)
        if expiry and expiry[0] == TIED and database != self.database:
            # The source expires together with another key. That cannot work across databases, so
            # the copy gets the other key's current expiry time instead.
            expiry = self.expiry(str(expiry[-1]))[:1] or (self.time,)
        find, own = self._entries.get, self.select(database)
        try:
            if text is None or (self.exists(new_key) and not replaces):
                return False
            if head and head.root:
                (head.root,) = self._copy_pages([head.root], find)
                text = head.text()
            if head is None:
                # Skip the size check, which the value has already passed once. To do that, add the
                # value to the command's arguments, because put() does not check those.
                self.command = (*self.command, text)
                self.put(new_key, text, expiry)
            else:
                self.touch(new_key)
                self._store(new_key, (text, *expiry) if expiry else text)
        except FailedError:
            # The undo log does not record which database a write went to. So undo now, while the
            # target database is still selected.
            self.undo()
            raise
        finally:
            self.select(own)
        return True

    def remove_due(self, names: Iterable[str]) -> int:
        """
        Remove those keys in *names* that have expired; return how many there were.

        A key can be set to expire together with another key. Such a key counts as expired once the
        other key is gone.
        """
        # A new marker makes the server look up the expiry again for the keys that are not removed.
        self.new_era = object()
        named = dict.fromkeys(names)
        ends = [due(self.entry, self.entry(key)) for key in self.visiting(named)]
        gone = [*compress(named, (isinstance(end, int) and end <= self.time for end in ends))]
        for key in self.visiting(gone):
            self._store(key, None)
        for _ in self._each_database():
            if has_pages_to_free(self._before):
                # Deleted collections have left tree nodes (pages) behind. finish() frees some of
                # them, but only if something was written. So rewrite the bookkeeping entry at the
                # key ROLL with its current contents.
                self.put_page(ROLL, self.page(ROLL))
        return len(gone)

    def clear_all(self) -> None:
        """Clear every database."""
        for _ in self._each_database():
            self.clear()

    def clear(self, spared: Spared = survivors) -> None:
        """
        Delete all keys of the selected database, except those that the function *spared* returns.

        By default, the locks that are held through our client library are kept. Each is marked to
        show that its holder has lost it. From version 10 on, each stored Valkey is kept too.
        """
        entries = self._all()
        notable = notable_in(entries) if self.notable is None else self.notable
        left: dict[str, Entry] = {}
        for key, entry in spared(self.time, entries, notable.keys, self.coding):
            self.spend(0 if key in left else KEY_WORK + FOUND_WORK + len(text_at(0, entry) or ""))
            left[key] = entry
        valkeys = self._with_heads(notable.valkeys) if self.coding.spares_valkeys else Valkeys()
        self.growth = self._growth_if_emptied() + sum(valkeys.sizes.values())
        kept = Map({key: None for key in notable.keys if key in valkeys.entries})
        self.notable, self.new_era = Notable(kept, valkeys) if self._sized else None, object()
        self._entries = self._changed = valkeys.entries.mutate()
        if others_in(entries):
            self._entries[OTHERS] = entries[OTHERS]
        for key, entry in left.items():
            if not (self.coding.heads and head_in(entry)):
                # Restore the spared key only if it is not a collection. The elements of a
                # collection are in separate entries, which have just been deleted.
                self.touch(key)
                self._store(key, entry)

    def _with_heads(self, valkeys: Valkeys) -> Valkeys:
        """Return *valkeys* without an application's keys that only look like those of a Valkey."""
        self.spend(PAGE_WORK * len(valkeys.sizes))
        names = valkeys.names(self.time)
        if len(names) == len(valkeys.sizes):
            return valkeys
        self.spend((KEY_WORK + FOUND_WORK) * len(valkeys.entries))
        return valkeys.only(names)

    def undo(self) -> None:
        """Take back the writes in the journal."""
        journal, self.journal = self.journal or [], None
        for key, entry in dict(reversed(journal)).items():
            if self.coding.heads and key.startswith(PAGE):
                self.put_page(key, entry[0] if entry else None)
            else:
                self._store(key, entry, frees=False)

    def _check_size(self, value: str) -> None:
        replaced = (entry for _, entry in self.journal or ())
        found = (text_at(0, one) for one in (*replaced, *map(self._entries.get, self.command)))
        known = [*self.command, *filter(None, found)]
        if value not in known:
            self.spend(len(value) + work_to_copy(value))
            size = self.coding.size_of(value)
            if size > self.size_max and size > max(map(self.coding.size_of, known), default=0):
                raise _too_large(size, self.size_max, self.coding)

    # -- the entries themselves --------------------------------------------------------------------

    def _store(self, key: str, entry: Entry, *, frees: bool = True) -> None:
        """
        Replace the entry of *key* with *entry*. If *entry* is None, delete the key.

        If the key held a collection and *frees* is true, also free the tree nodes (pages) that hold
        the collection's elements.
        """
        old = self._entries.get(key)
        if type(old) is str and type(entry) is str and old.isascii() and entry.isascii():
            growth = len(entry) - len(old)
            if len(old) > ROUTINE_CHARACTERS:
                self.new_era = object()
        elif type(old) is tuple and type(entry) is tuple and self._is_count(old, entry):
            growth = len(entry[0]) - len(old[0])
        else:
            if type(entry) is tuple and entry[1] <= self.time:
                entry = None
            if entry is None and old is None:
                return
            root = frees and old and self.coding.heads and root_in(old)
            if root and text_at(0, old) is not text_at(0, entry):
                self._let_go(root)
            growth = growth_of(key, old, entry)
            if old is not None or type(entry) is not str:
                self.new_era = object()
            notable = self.notable
            if notable is not None and is_notable(key, entry) != (key in notable.keys):
                self.notable = notable.after(key, entry)
        if PREFIX in key and self.notable is not None:
            self.notable = self.notable.after(key, entry)
        self._put(key, old, entry, growth)

    def _is_count(self, old: tuple[Any, ...], new: tuple[Any, ...]) -> bool:
        """Tell whether *old* and *new* are numbers with the same expiry, as in a rate limiter."""
        return (
            len(old[0]) + len(new[0]) < ROUTINE_CHARACTERS
            and (digits := old[0] + new[0]).isdigit()
            and digits.isascii()
            and old[1:] == new[1:]
            and self.time < new[1]
        )

    def _work_to_convert(self, text: str) -> int:
        # Estimate more time for a text with escaped bytes, which is slow to convert. Such texts
        # remain from version 3 of the state machine, which did not use base64 for binary values.
        is_slow = self.coding.is_bytewise and not text.isascii() and has_escapes(text)
        return ESCAPE_WORK * len(text) if is_slow else work_to_copy(text)


def _too_large(size: int, size_max: float, coding: Coding) -> FailedError:
    if coding.takes_large_requests:
        return FailedError(
            f"ERR the text would be too large: it would have {size} bytes, and "
            f"limits.value_bytes_max allows {size_max}"
        )
    return FailedError(
        f"ERR the text would be too large: it would take {size} bytes in a message, and "
        f"{size_max} is the most"
    )
