"""Numbers, stores and frees the pages of collections."""

from collections.abc import Callable, Sequence
from itertools import repeat
from typing import Any

from multipaxos.machines.keyspace.draft import Draft
from multipaxos.machines.keyspace.pages import (
    HIDDEN,
    PAGE,
    ROLL,
    Page,
    size_of_page,
)
from multipaxos.machines.keyspace.quota import (
    ENTRY_BYTES,
    ITEM_BYTES,
)
from multipaxos.machines.keyspace.work import BYTES_PER_WORK, PAGE_WORK

FREED_TOGETHER = 2000
"""A write frees so many pages of deleted collections, beside one for each that it adds."""
NODE_BYTES = 512
"""About what a state keeps of its Map for each entry that the next state has replaced."""
WAITING_MAX = 256
"""Once so many of those collections wait, they are gathered in a branch of their own."""


class PageStore(Draft):
    """
    The pages among the entries.

    State: how many were added; and the bytes of those that were *replaced* or freed, which stay in
    memory as long as somebody keeps the state before.
    """

    replaced = _pages_added = 0
    open_trees: dict[str, Any] | None = None
    """If set, the trees that stay open between commands, by key: see ``collections/tree.py``."""

    def page(self, key: str) -> Any:
        """Return the page *key*; None if there is none."""
        entry = self._entries.get(key)
        return entry and entry[0]

    def put_page(self, key: str, page: Page | None) -> None:
        """Replace the page *key*."""
        self.new_era = object()
        old = self._entries.get(key)
        if old is None:
            if page is not None:
                self._put(key, None, (page, HIDDEN), ENTRY_BYTES + size_of_page(page))
            return
        last = old[0]
        if old is self._before.get(key):
            self.replaced += NODE_BYTES + (
                len(last) if type(last) is str else ITEM_BYTES * len(last[0])
            )
        if page is None:
            self._put(key, old, None, -ENTRY_BYTES - size_of_page(last))
        elif type(page) is str:
            self._put(key, old, (page, HIDDEN), len(page) - len(last))
        else:
            growth = 0 if page[0] is last[0] else size_of_page(page) - size_of_page(last)
            self._put(key, old, (page, HIDDEN), growth)

    def free_page(self, key: str) -> None:
        """Remove the page *key*, but not its children. The empty key stands for none."""
        if key:
            self.put_page(key, None)
            waiting, (number, count), _ = self.page(ROLL)
            self._put_roll(waiting, number, count - 1)

    def add_pages(self, pages: list[Page]) -> tuple[str, ...]:
        """Store new *pages*, and return their keys."""
        if not pages:
            return ()
        waiting, (number, count), _ = self.page(ROLL) or ((), (0, 0), ())
        keys = tuple([f"{PAGE}{number + place}" for place in range(len(pages))])
        self._put_new_pages(dict(zip(keys, pages, strict=True)))
        self._put_roll(waiting, number + len(pages), count + len(pages))
        self._pages_added += len(pages)
        return keys

    def _put_new_pages(self, pages: dict[str, Page]) -> None:
        """Do as :meth:`put_page` for each, in a third of the time."""
        if self.journal is not None:
            self.journal += zip(pages, repeat(None))
        if self._entries is not self._changed:
            self._entries = self._changed = self._entries.mutate()
        self._entries.update(zip(pages, zip(pages.values(), repeat(HIDDEN)), strict=True))
        self.growth += ENTRY_BYTES * len(pages) + sum(map(size_of_page, pages.values()))
        self.peak = max(self.peak, self.growth)

    def _copy_pages(self, keys: Sequence[str], find: Callable[[str], Any]) -> tuple[str, ...]:
        """Copy the pages *keys* and all under them, whose entries *find* gives; share the texts."""
        pages = [find(key)[0] for key in keys]
        sizes, long_bytes = map(size_of_page, pages), self.coding.long_bytes
        self.charge(sum(PAGE_WORK + (size > long_bytes) * size // BYTES_PER_WORK for size in sizes))
        return self.add_pages(
            [
                page
                if isinstance(page, str)
                else (self._copy_pages(page[0], find), page[1], page[2])
                for page in pages
            ]
        )

    def _let_go(self, root: str) -> None:
        """Have the pages from *root* down freed, now or by later writes."""
        waiting = self.page(ROLL)[0]
        if len(waiting) >= WAITING_MAX:
            waiting = self.add_pages([(waiting, (), ())])
        self._put_roll((*waiting, root), *self.page(ROLL)[1])

    def _free_waiting(self) -> None:
        (*waiting,), (number, count), _ = self.page(ROLL)
        freed = 0
        while waiting and freed < FREED_TOGETHER + self._pages_added:
            page = self.page(key := waiting.pop())
            waiting += () if isinstance(page, str) else page[0]
            self.put_page(key, None)
            freed += 1
        self._put_roll(tuple(waiting), number, count - freed)

    def _put_roll(self, waiting: tuple[str, ...], number: int, count: int) -> None:
        self.put_page(ROLL, (waiting, (number, count), ()) if count else None)
