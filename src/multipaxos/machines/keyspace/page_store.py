"""
Stores the pages of collections, gives each page a number, and frees unused pages.

A page is a string for a leaf, or else ``(children, record counts, separators)``. A page is stored
like a key, as ``(page, HIDDEN_ENTRY_EXPIRY)``. That expiry time is in the past, which hides the
page from clients.

The pages of a deleted collection are freed a few at a time, by later writes. Until then, its root
page is listed in the meta page, which also holds the next page number and the count of pages.
"""

from collections.abc import Callable, Sequence
from itertools import repeat
from typing import Any

from multipaxos.machines.keyspace.cost import BYTES_PER_COST_UNIT, PAGE_COST
from multipaxos.machines.keyspace.pages import (
    HIDDEN_ENTRY_EXPIRY,
    META_PAGE_KEY,
    PAGE_PREFIX,
    Page,
    size_of_page,
)
from multipaxos.machines.keyspace.quota import (
    ENTRY_BYTES,
    ITEM_BYTES,
)
from multipaxos.machines.keyspace.working_copy import WorkingCopy

PAGES_FREED_PER_WRITE = 2000
"""
How many pages of deleted collections one write may free. The limit rises by one for each page that
the write adds.
"""
NODE_BYTES = 512
"""
The estimated memory overhead of replacing one entry of an immutable Map.

The Map copies some of its inner nodes, and the old nodes stay in memory while the old state is
kept.
"""
GARBAGE_ROOTS_MAX = 256
"""
The maximum length of the list of deleted collections whose pages are waiting to be freed.

The list is kept in the meta page. When it is full, its items are moved to a new
page, and a single reference to the new page replaces them in the list.
"""


class PageStore(WorkingCopy):
    """The part of the keyspace that manages the pages of collections."""

    replaced_bytes = 0
    """
    The bytes of the pages that were replaced or freed.

    They stay in memory for as long as anybody keeps the previous state.
    """
    _pages_added = 0
    """How many pages the commands have added."""
    replays_script = False
    """
    Whether the commands are the writes of a Lua script.

    They must then change the pages one by one, as they did at the server that has run the script.
    """
    open_trees: dict[str, Any] | None = None
    """
    The tree objects of the collections that earlier commands have changed, by key.

    Later commands reuse these objects, and some of their changes are stored only after the last
    command. If this is None, each command stores all changes at once: see ``collections/tree.py``.
    """

    def page(self, key: str) -> Any:
        """Return the page *key*; None if there is none."""
        entry = self._entries.get(key)
        return entry and entry[0]

    def put_page(self, key: str, page: Page | None) -> None:
        """Store *page* under *key*; None removes the page."""
        self.new_change_marker = object()  # Signals that a large value may have been dropped.
        old = self._entries.get(key)
        if old is None:
            if page is not None:
                self._put(key, None, (page, HIDDEN_ENTRY_EXPIRY), ENTRY_BYTES + size_of_page(page))
            return
        old_page = old[0]
        if old is self._original_entries.get(key):
            if type(old_page) is str:
                self.replaced_bytes += NODE_BYTES + len(old_page)
            else:
                self.replaced_bytes += NODE_BYTES + ITEM_BYTES * len(old_page[0])
        if page is None:
            self._put(key, old, None, -ENTRY_BYTES - size_of_page(old_page))
        elif type(page) is str:
            self._put(key, old, (page, HIDDEN_ENTRY_EXPIRY), len(page) - len(old_page))
        else:
            has_same_children = page[0] is old_page[0]
            growth = 0 if has_same_children else size_of_page(page) - size_of_page(old_page)
            self._put(key, old, (page, HIDDEN_ENTRY_EXPIRY), growth)

    def free_page(self, key: str) -> None:
        """Remove the page *key*, but not its children. Do nothing if *key* is empty."""
        if key:
            self.put_page(key, None)
            garbage, (next_number, count), _ = self.page(META_PAGE_KEY)
            self._put_meta_page(garbage, next_number, count - 1)

    def add_pages(self, pages: list[Page]) -> tuple[str, ...]:
        """Store new *pages*, and return their keys."""
        if not pages:
            return ()
        garbage, (next_number, count), _ = self.page(META_PAGE_KEY) or ((), (0, 0), ())
        keys = tuple([f"{PAGE_PREFIX}{next_number + index}" for index in range(len(pages))])
        self._put_new_pages(dict(zip(keys, pages, strict=True)))
        self._put_meta_page(garbage, next_number + len(pages), count + len(pages))
        self._pages_added += len(pages)
        return keys

    def _put_new_pages(self, pages: dict[str, Page]) -> None:
        """Store new *pages* under their keys. This is three times as fast as :meth:`put_page`."""
        if self.undo_log is not None:
            self.undo_log += zip(pages, repeat(None))
        if self._entries is not self._mutable_entries:
            self._entries = self._mutable_entries = self._entries.mutate()
        self._entries.update(
            zip(pages, zip(pages.values(), repeat(HIDDEN_ENTRY_EXPIRY)), strict=True)
        )
        self.growth_bytes += ENTRY_BYTES * len(pages) + sum(map(size_of_page, pages.values()))
        self.peak_growth_bytes = max(self.peak_growth_bytes, self.growth_bytes)

    def _copy_pages(self, keys: Sequence[str], get_entry: Callable[[str], Any]) -> tuple[str, ...]:
        """
        Copy the pages *keys* with all their descendants, and return the keys of the copies.

        *get_entry* looks up an entry in the source database. A leaf page is a string, so its copy
        is the same object as the original.
        """
        pages = [get_entry(key)[0] for key in keys]
        sizes = map(size_of_page, pages)
        large_sizes = [size for size in sizes if size > self.features.large_value_bytes]
        large_pages_cost = sum(size // BYTES_PER_COST_UNIT for size in large_sizes)
        self.add_command_cost(PAGE_COST * len(pages) + large_pages_cost)
        copies: list[Page] = []
        for page in pages:
            if isinstance(page, str):
                copies.append(page)
            else:
                children, record_counts, separators = page
                copies.append((self._copy_pages(children, get_entry), record_counts, separators))
        return self.add_pages(copies)

    def _free_lazily(self, root: str) -> None:
        """Schedule the page *root* and its descendants to be freed, by this or later writes."""
        garbage = self.page(META_PAGE_KEY)[0]
        if len(garbage) >= GARBAGE_ROOTS_MAX:
            garbage = self.add_pages([(garbage, (), ())])
        _, (next_number, count), _ = self.page(META_PAGE_KEY)
        self._put_meta_page((*garbage, root), next_number, count)

    def _collect_garbage(self) -> None:
        roots, (next_number, count), _ = self.page(META_PAGE_KEY)
        garbage = list(roots)
        freed = 0
        while garbage and freed < PAGES_FREED_PER_WRITE + self._pages_added:
            key = garbage.pop()
            page = self.page(key)
            if not isinstance(page, str):
                garbage += page[0]  # The children of an inner node.
            self.put_page(key, None)
            freed += 1
        self._put_meta_page(tuple(garbage), next_number, count - freed)

    def _put_meta_page(self, garbage: tuple[str, ...], next_number: int, count: int) -> None:
        meta_page: Page = (garbage, (next_number, count), ())
        self.put_page(META_PAGE_KEY, meta_page if count else None)
