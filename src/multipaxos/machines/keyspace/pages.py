"""
How a collection lies among the entries of a state: a *head* under its key, and hidden *pages*.

A head is a short text, so it expires, is watched and is digested like any value. A page is an entry
of a few kilobytes, so whatever saves or sends entries in slices does so with collections too. No
client can spell either of them, because no bytes are packed like this. docs/explanation/
collections.md gives the reasons, and :mod:`multipaxos.machines.collections.tree` the use of pages.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Any, TypeAlias

from immutables import Map

from multipaxos.machines.keyspace.entries import Entries, Entry, text_at
from multipaxos.machines.state_machine import State
from multipaxos.machines.texts import PACKED

HEAD = f"{PACKED}§"
"""Begins a head. It is not ASCII, so the keyspace's shortcut for plain texts passes it by."""
PAGE = f"{PACKED}#"
"""Begins the key of a page; its number follows."""
ROLL = PAGE
"""
The key of the branch whose children belong to no collection any more, and wait to be freed.

Its two counts are the next page's number, and how many pages there are. Without any, it is missing.
"""
OTHERS = f"{PAGE}databases"
"""The key of the entry that holds the other :mod:`.databases`. It is hidden like a page."""
HIDDEN = 0
"""The end in a page's entry. It has always passed, so whatever lists keys skips pages."""
CHILD_BYTES = 32
"""What a branch counts against the quota for each child, beside its bound."""
FIELDS_CHARACTERS = 160
"""All of a head before its leaf is shorter than this."""
JOINED_BOUNDS_MIN = 8
STRING, STREAM = "string", "stream"

Branch: TypeAlias = tuple[tuple[str, ...], tuple[int, ...], tuple[str, ...]]
"""The keys of its children, how many lines lie under each, and the lower bound of those lines."""
Page: TypeAlias = str | Branch
"""A leaf, which is a text of one or more lines, or a branch."""


@dataclass(slots=True)
class Head:
    """
    What the key of a collection holds: its *kind*, and how many *lines* and *characters* it has.

    A small collection is a single leaf, which ends the head's text: see :func:`leaf_in`. Any other
    has the key of its *root* page, and a *digest* of all its changes. So equal texts mean equal
    collections.
    """

    kind: str
    lines: int = 0
    characters: int = 0
    digest: str = ""
    root: str = ""

    @classmethod
    def parse(cls, text: str) -> "Head":
        """Invert :meth:`text`. The leaf is not copied: a single element may have megabytes."""
        kind, lines, characters, digest, root, _ = text[:FIELDS_CHARACTERS].split(" ", 5)
        return cls(kind[len(HEAD) :], int(lines), int(characters), digest, root)

    def text(self, leaf: str = "") -> str:
        """Return the value that stands for this head with this *leaf*."""
        return f"{HEAD}{self.kind} {self.lines} {self.characters} {self.digest} {self.root} {leaf}"

    @property
    def elements(self) -> int:
        """How many elements there are. A sorted set has two lines for each; not for streams."""
        return self.lines // 2 if self.kind == "zset" else self.lines


def leaf_in(text: str) -> str:
    """Return the leaf in the *text* of a head; nothing, if that is empty."""
    return text.split(" ", 5)[-1]


def is_page(key: str, entry: State) -> bool:
    """Tell whether *entry* is that of a page."""
    return type(entry) is tuple and key.startswith(PAGE) and entry[1:] == (HIDDEN,)


def size_of_page(page: Page) -> int:
    """Return what the content of *page* counts against the quota."""
    if isinstance(page, str):
        return len(page)
    children, _, bounds = page
    # To join is quicker than to add, but the bounds of a few children may have megabytes.
    are_few = len(bounds) < JOINED_BOUNDS_MIN
    return CHILD_BYTES * len(children) + (
        sum(map(len, bounds)) if are_few else len("".join(bounds))
    )


def key_count(state: State) -> int:
    """Return how many keys *state* has, without hidden entries; 0 if it is not a Map."""
    if not isinstance(state, Map):
        return 0
    roll = state.get(ROLL)
    pages: int = 1 + roll[0][1][1] if is_page(ROLL, roll) else 0  # type: ignore[index]
    return len(state) - pages - is_page(OTHERS, state.get(OTHERS))


def has_pages_to_free(state: State) -> bool:
    """Tell whether *state* still has pages of a collection that is gone."""
    roll = state.get(ROLL) if isinstance(state, Map) else None
    return is_page(ROLL, roll) and bool(roll[0][0])  # type: ignore[index]


def head_in(entry: Entry, time: int = 0) -> Head | None:
    """Return the head that *entry* holds at *time*, if any."""
    text = text_at(time, entry)
    return Head.parse(text) if text and text.startswith(HEAD) else None


def root_in(entry: Entry) -> str:
    """Return the key of the root page, if *entry* holds a head that has one."""
    text = text_at(0, entry)
    # Such a head has no leaf, so few others need to be parsed.
    return Head.parse(text).root if text and text[-1] == " " and text.startswith(HEAD) else ""


def stream_counters(find: Callable[[str], Any], text: str) -> list[str]:
    """Return the fields of a stream's last line, its length first, given its head's *text*."""
    root = Head.parse(text).root
    page = find(root)[0] if root else text
    while not isinstance(page, str):
        page = find(page[0][-1])[0]
    return page[page.rfind("\n") + 1 :].split("\t")[1:]


def changed_pages(then: Entries, now: Entries, keys: Iterable[str]) -> Iterator[str]:
    """
    Yield the keys of the pages that were added, changed or freed by commands that named *keys*.

    A change replaces all branches above it, so there is none under a page that is the same object.
    """
    if ROLL not in then and ROLL not in now:
        return
    heads = [head_in(entries.get(key)) for key in keys for entries in (then, now)]
    left, seen = [ROLL, *(head.root for head in heads if head and head.root)], set[str]()
    while left:
        key = left.pop()
        old, new = then.get(key), now.get(key)
        if old is not new and key not in seen:
            seen.add(key)
            yield key
            for entry in (old, new):
                left += entry[0][0] if entry and type(entry[0]) is tuple else ()
