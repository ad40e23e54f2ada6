"""
A counted B+ tree of lines of text, whose nodes are pages. All kinds of collection are one of these.

A branch knows how many lines lie under each child, so a line is found by its position (Tatham,
Counted B-Trees, 2004). If the lines are sorted, one is also found by its *name*: what comes before
its tab. A page is split when it is too large, and freed when it is empty. Pages are never merged,
which keeps the tree as shallow (Sen and Tarjan, Deletion Without Rebalancing in Multiway Search
Trees, 2009).
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Mapping, Sequence
from hashlib import blake2b
from itertools import accumulate
from typing import NamedTuple, TypeAlias

from multipaxos.machines.keyspace.keyspace import WRONG_TYPE, Keyspace
from multipaxos.machines.keyspace.pages import HEAD, Branch, Head, Page
from multipaxos.machines.keyspace.work import PAGE_WORK
from multipaxos.machines.state_machine import FailedError

LINES_MAX = 128
LEAF_CHARACTERS_MAX = 4096
"""A leaf is longer only if it has a single line."""
CHILDREN_MAX = 256
BOUNDS_CHARACTERS_MAX = 32 * 1024
CHILDREN_FEW = 3
"""A branch with so few children is not split, however long their bounds are."""
DIGEST_BYTES = 16

SEARCH_WORK = 8000
"""The work of finding a leaf ..."""
CHANGE_WORK = 20_000
"""... of replacing it and the branches above it ..."""
LINE_WORK = 1500
"""... and of finding a line in it by name."""

TAB = "\t"
"""Ends the name of a line. Lines have no lower character, so they are sorted as their names are."""

_Path: TypeAlias = list[tuple[str, Branch, int]]
"""The branches from the root down, each with its key and the place of the next one in it."""
_Part: TypeAlias = tuple[Page, int, str]
"""A new page, how many lines lie under it, and their lower bound."""


class _Leaf(NamedTuple):
    """The *lines* of the page *key*, or of the head if that is empty, and their *characters*."""

    path: _Path
    key: str
    lines: list[str]
    characters: int


class Tree:
    """
    The lines of the collection at *key*. Each change is written to the keyspace at once.

    State: the expiry that the key had when it was opened, and its *head* as it was parsed last.
    """

    def __init__(self, keys: Keyspace, key: str, kind: str, *, is_sorted: bool) -> None:
        """Open *key*; raise FailedError if it holds another *kind*."""
        text = keys.stored(key)
        if text is not None and not text.startswith(f"{HEAD}{kind} "):
            raise FailedError(WRONG_TYPE)
        self._keys, self._key, self._is_sorted = keys, key, is_sorted
        self._expiry = keys.expiry(key)
        self._text, self._head = text, Head.parse(text) if text else Head(kind)

    @property
    def head(self) -> Head:
        """The head as it is now; one without lines if the key is missing."""
        text = self._keys.stored(self._key)
        if text is not self._text:
            self._text, self._head = text, Head.parse(text) if text else Head(self._head.kind)
        return self._head

    # -- by position -------------------------------------------------------------------------------

    def lines(self, begin: int, end: int) -> list[str]:
        """Return the lines from *begin* up to *end*, which must exist."""
        found: list[str] = []
        while len(found) < end - begin:
            leaf, place = self._at(begin + len(found))
            found += leaf.lines[place : place + end - begin - len(found)]
        return found

    def splice(self, begin: int, end: int, lines: Sequence[str]) -> list[str]:
        """Put *lines* in place of those from *begin* up to *end*, which must exist; return them."""
        left, gone = end - begin, []
        while left or lines:
            leaf, place = self._at(begin)
            removed = min(left, len(leaf.lines) - place)
            left -= removed
            gone += leaf.lines[place : place + removed]
            added, lines = ((), lines) if left else (lines, ())
            after = [*leaf.lines[:place], *added, *leaf.lines[place + removed :]]
            self._replace(leaf, after, change=[f"{begin} {removed}", *added])
        return gone

    def _at(self, position: int) -> tuple[_Leaf, int]:
        """Return the leaf that has *position*, or the last one, and the place in it."""
        path: _Path = []
        _, total, _, _, key, leaf = self.head
        page = self._keys.page(key) if key else leaf
        while not isinstance(page, str):
            children, counts, _ = page
            if position < counts[0]:
                place = 0
            elif position >= total - counts[-1]:
                place, position = len(counts) - 1, position - (total - counts[-1])
            else:
                ends = [*accumulate(counts)]
                place = bisect_right(ends, position)
                position -= ends[place - 1]
            path.append((key, page, place))
            key, total = children[place], counts[place]
            page = self._keys.page(key)
        return self._leaf(path, key, page), position

    # -- by name -----------------------------------------------------------------------------------

    def get(self, name: str) -> str | None:
        """Return the line that has *name*, if any."""
        return _search(self._with(name).lines, name)[1]

    def below(self, name: str) -> int:
        """Return how many lines have a lower name."""
        leaf = self._with(name)
        before = sum(sum(counts[:place]) for _, (_, counts, _), place in leaf.path)
        return before + bisect_left(leaf.lines, name)

    def merge(self, changes: Mapping[str, str | None]) -> dict[str, str]:
        """Give each name in *changes* its line, or none; return the lines that they had."""
        self._keys.charge(LINE_WORK * len(changes))
        names, begin, found = sorted(changes), 0, {}
        while begin < len(names):
            leaf = self._with(names[begin])
            end = begin + 1 if begin + 1 == len(names) else _fitting(leaf.path, names)
            after, change = leaf.lines.copy(), []
            for name in names[begin:end]:
                new, (place, old) = changes[name], _search(after, name)
                if old is not None:
                    found[name] = old
                if new != old:
                    after[place : place + (old is not None)] = () if new is None else (new,)
                    change.append(TAB + name if new is None else new)
            if change:
                self._replace(leaf, after, change)
            begin = end
        return found

    def _with(self, name: str) -> _Leaf:
        """Return the leaf in which *name* belongs."""
        path: _Path = []
        *_, key, leaf = self.head
        page = self._keys.page(key) if key else leaf
        while not isinstance(page, str):
            # The first child takes all lower names too, so its bound is never looked at.
            place = bisect_right(page[2], name, 1) - 1
            path.append((key, page, place))
            key = page[0][place]
            page = self._keys.page(key)
        return self._leaf(path, key, page)

    def _leaf(self, path: _Path, key: str, text: str) -> _Leaf:
        self._keys.charge(SEARCH_WORK + len(text))
        lines = text.split("\n") if self._text else []
        return _Leaf(path, key, lines, len(text) + bool(lines))

    # -- changing ----------------------------------------------------------------------------------

    def _replace(self, leaf: _Leaf, lines: list[str], change: list[str]) -> None:
        """Give *leaf* these *lines*. *change* says how they differ, and goes into the digest."""
        keys, head, text = self._keys, self._head, "\n".join(lines)
        keys.charge(CHANGE_WORK + len(text))
        path, added = leaf.path, len(lines) - len(leaf.lines)
        page: Page
        if 0 < len(lines) <= LINES_MAX and len(text) <= LEAF_CHARACTERS_MAX:
            key, page = leaf.key, text
        else:
            key, page = self._make_fit(path, leaf.key, [*self._leaves(lines)] if lines else [])
        for parent, (children, counts, bounds), place in reversed(path):
            keys.put_page(key, page)
            counted = [*counts]
            counted[place] += added
            key, page = parent, (children, tuple(counted), bounds)
        root, small = self._put_root(key, page)
        digest = _digest([self._text or "", *change]) if root else ""
        characters = head.characters + len(text) + bool(lines) - leaf.characters
        head = Head(head.kind, head.lines + added, characters, digest, root, small)
        self._text, self._head = head.text() if head.lines else None, head
        keys.put_head(self._key, self._text, self._expiry)

    def _make_fit(self, path: _Path, key: str, parts: list[_Part]) -> tuple[str, Page]:
        """
        Put *parts* in place of the page *key*, and so on up *path*, until one page replaces one.

        Return the key and that page, which is not stored yet. *path* keeps the branches above it.
        """
        keys = self._keys
        while len(parts) != 1:
            keys.charge(CHANGE_WORK + PAGE_WORK * len(parts))
            keys.free_page(key)
            if not (parts or path):
                return "", ""
            key, (children, counts, bounds), place = path.pop() if path else ("", ((), (), ()), 0)
            new_bounds = [bound for _, _, bound in parts]
            if parts and bounds:
                new_bounds[0] = bounds[place]
            branch = (
                (
                    *children[:place],
                    *(keys.add_page(one[0]) for one in parts),
                    *children[place + 1 :],
                ),
                (*counts[:place], *(one[1] for one in parts), *counts[place + 1 :]),
                (*bounds[:place], *new_bounds, *bounds[place + 1 :]),
            )
            parts = [*_branches(branch)] if branch[0] else []
        return key, parts[0][0]

    def _put_root(self, key: str, page: Page) -> tuple[str, str]:
        """Store the root *page*, whose *key* may be empty; return the head's root and leaf."""
        keys = self._keys
        while not isinstance(page, str):
            if len(page[0]) > 1:
                if not key:
                    return keys.add_page(page), ""
                keys.put_page(key, page)
                return key, ""
            keys.free_page(key)
            (key,) = page[0]
            page = keys.page(key)
        keys.free_page(key)
        return "", page

    def _leaves(self, lines: list[str]) -> Iterator[_Part]:
        """Cut *lines* into halves until each fits a leaf."""
        if len(lines) <= LINES_MAX:
            text = "\n".join(lines)
            if len(text) <= LEAF_CHARACTERS_MAX or len(lines) == 1:
                yield text, len(lines), lines[0].partition(TAB)[0] if self._is_sorted else ""
                return
        yield from self._leaves(lines[: len(lines) // 2])
        yield from self._leaves(lines[len(lines) // 2 :])


def _branches(branch: Branch) -> Iterator[_Part]:
    """Cut *branch* into halves until each fits a page."""
    children, counts, bounds = branch
    if len(children) <= CHILDREN_FEW or (
        len(children) <= CHILDREN_MAX and sum(map(len, bounds)) <= BOUNDS_CHARACTERS_MAX
    ):
        yield branch, sum(counts), bounds[0]
        return
    for half in (slice(len(children) // 2), slice(len(children) // 2, None)):
        yield from _branches((children[half], counts[half], bounds[half]))


def _search(lines: list[str], name: str) -> tuple[int, str | None]:
    """Return the place of *name* in the sorted *lines*, and its line if it has one."""
    place = bisect_left(lines, name)
    is_there = place < len(lines) and (lines[place] == name or lines[place].startswith(name + TAB))
    return place, lines[place] if is_there else None


def _fitting(path: _Path, names: list[str]) -> int:
    """Return how many of the sorted *names* belong in the leaf at the end of *path*, or before."""
    for _, (_, _, bounds), place in reversed(path):
        if place + 1 < len(bounds):
            return bisect_left(names, bounds[place + 1])
    return len(names)


def _digest(texts: list[str]) -> str:
    # The first text is the head so far. It may have many lines, so its length tells where it ends.
    data = "\n".join([str(len(texts[0])), *texts]).encode()
    return blake2b(data, digest_size=DIGEST_BYTES).hexdigest()
