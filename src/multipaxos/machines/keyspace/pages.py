"""
How a Redis collection is stored in the state: as a *header* under its key, and hidden *pages*.

The header is a short string that summarizes the collection, so expiry, WATCH and checksums treat it
like any value. The pages are the nodes of a B+ tree. A *leaf* holds *records*, each of which is one
line of text, and a *branch* refers to other pages. Each page is an entry of a few kilobytes, so
code that saves or sends the state in slices handles large collections too.

The state maps each key to an entry: a string, or a tuple that begins with a value and its expiry.

No client can forge a header or name a page. Headers and page keys begin with BASE64_PREFIX, which
marks binary data, and then a character that Base64 never uses.

Deleting a collection removes only its header. Later writes free its pages, which are charged to the
quota and included in backups until then. A COPY is charged and saved in full.
:mod:`multipaxos.machines.collections.tree` has the tree's algorithms.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, TypeAlias

from multipaxos.machines.keyspace.entries import Entry, value_at_time
from multipaxos.machines.maps import Map
from multipaxos.machines.packed_text import StoredText
from multipaxos.machines.state_machine import State
from multipaxos.machines.texts import BASE64_PREFIX

HEADER_PREFIX = f"{BASE64_PREFIX}§"
"""
The prefix of a collection's header.

It is not ASCII, so the keyspace's fast path for ASCII strings never applies to a header.
"""
PAGE_PREFIX = f"{BASE64_PREFIX}#"
"""The prefix of a page's key. The page's number follows."""
META_PAGE_KEY = PAGE_PREFIX
"""
The key of the meta page, which exists only while there are other pages.

Like a :data:`Branch`, that page consists of three tuples. The first lists the pages of deleted
collections that have yet to be freed. The second holds two integers: the number that the next new
page will get, and the count of existing pages. The third is empty.
"""
OTHER_DATABASES_KEY = f"{PAGE_PREFIX}databases"
"""The key of the entry that holds databases 1 to 15. It is hidden from clients like a page."""
HIDDEN_ENTRY_EXPIRY = 0
"""
The expiry time in a page's entry.

It is always in the past, so code that lists keys skips pages.
"""
CHILD_BYTES = 32
"""
The fixed number of bytes that each child of a branch counts against the memory quota.
"""
HEADER_FIELDS_CHARACTERS_MAX = 160
"""
An upper bound on the length of the fields at the start of a header, in characters.

The header of a small collection can be longer, because the collection's content follows the fields.
"""
JOINED_SEPARATORS_MIN = 8
STRING = "string"
STREAM = "stream"

Branch: TypeAlias = tuple[tuple[str, ...], tuple[int, ...], tuple[str, ...]]
"""
An inner page of a collection's tree. It consists of three tuples, each with one item per child.

The first holds the key of each child page. The second holds the number of records (stored items)
under each child. The third holds the separator keys of the B+ tree: for each child, the string at
which its range of records begins.
"""
Page: TypeAlias = str | Branch
"""A node of the tree: a leaf, which is a string with one record on each line, or a branch."""


@dataclass(slots=True)
class CollectionHeader:
    """
    The summary of a collection, which is stored as a string under the collection's key.

    A small collection has no pages. Its content is stored at the end of that string: see
    :func:`inline_leaf_of`. With or without pages, two collections are equal if their strings are
    equal.
    """

    type_name: str
    """The collection's type, as the command TYPE names it."""
    record_count: int = 0
    """The number of records (the lines of text that store the elements) in the collection."""
    characters: int = 0
    """The total number of characters in the collection's records."""
    digest: str = ""
    """A running hash of all changes to the collection; empty if it has no pages."""
    root: str = ""
    """The key of its root page; empty if it has no pages."""

    @classmethod
    def parse(cls, text: StoredText) -> "CollectionHeader":
        """
        Parse the stored *text* of a header.

        In a small collection, the content follows the header's fields. Only the start of *text* is
        split, to avoid copying that content: a single element may take megabytes.
        """
        fields = text[:HEADER_FIELDS_CHARACTERS_MAX].split(" ", 5)
        type_name, records, characters, digest, root, _ = fields
        return cls(type_name[len(HEADER_PREFIX) :], int(records), int(characters), digest, root)

    def serialize(self, leaf: str = "") -> str:
        """
        Return the string that stores this header.

        For a collection too small to have pages, pass its content as *leaf*, to be appended.
        """
        return (
            f"{HEADER_PREFIX}{self.type_name} {self.record_count} {self.characters} "
            f"{self.digest} {self.root} {leaf}"
        )

    @property
    def element_count(self) -> int:
        """
        The number of elements in the collection. For a stream, this number has no meaning.

        A sorted set stores two records for each element, so its count of records is halved.
        """
        return self.record_count // 2 if self.type_name == "zset" else self.record_count


def inline_leaf_of(text: str) -> str:
    """
    Return the content that a small collection stores at the end of its header, *text*.

    Return an empty string if the collection keeps its content in pages.
    """
    return text.split(" ", 5)[-1]


def is_page(key: str, entry: State) -> bool:
    """Return whether *entry*, which is stored under *key*, is a page."""
    return (
        type(entry) is tuple and key.startswith(PAGE_PREFIX) and entry[1:] == (HIDDEN_ENTRY_EXPIRY,)
    )


def size_of_page(page: Page) -> int:
    """Return the bytes that the content of *page* counts against the quota."""
    if isinstance(page, str):
        return len(page)
    children, _, separators = page
    # Joining the separators is quicker than summing their lengths, but copies them. If there are
    # only a few, each may take megabytes, so sum the lengths instead.
    are_few = len(separators) < JOINED_SEPARATORS_MIN
    separator_bytes = sum(map(len, separators)) if are_few else len("".join(separators))
    return CHILD_BYTES * len(children) + separator_bytes


def key_count(state: State) -> int:
    """Return how many keys *state* has, without hidden entries; 0 if it is not a Map."""
    if not isinstance(state, Map):
        return 0
    meta_page = state.get(META_PAGE_KEY)
    hidden_entries = int(is_page(OTHER_DATABASES_KEY, state.get(OTHER_DATABASES_KEY)))
    if is_page(META_PAGE_KEY, meta_page):
        page_count: int = meta_page[0][1][1]  # type: ignore[index]
        hidden_entries += page_count + 1  # The meta page does not count itself.
    return len(state) - hidden_entries


def has_pages_to_free(state: State) -> bool:
    """Return whether *state* has pages of a deleted collection that are yet to be freed."""
    meta_page = state.get(META_PAGE_KEY) if isinstance(state, Map) else None
    return is_page(META_PAGE_KEY, meta_page) and bool(meta_page[0][0])  # type: ignore[index]


def collection_header(entry: Entry, time: int = 0) -> CollectionHeader | None:
    """
    Return the header of the collection in *entry*.

    Return None if the entry holds no collection, or has expired by *time*.
    """
    text = value_at_time(time, entry)
    return CollectionHeader.parse(text) if text and text.startswith(HEADER_PREFIX) else None


def root_page_key(entry: Entry) -> str:
    """Return the key of the root page of the collection in *entry*; empty if there is none."""
    text = value_at_time(0, entry)
    # A header that names a root page always ends in a space. Checking the last character first
    # avoids parsing most of the headers that name no root page.
    if text and text[-1] == " " and text.startswith(HEADER_PREFIX):
        return CollectionHeader.parse(text).root
    return ""


def stream_counters(get_entry: Callable[[str], Any], text: str) -> list[str]:
    """
    Return a stream's counters, given its header, *text*. The first counter is the stream's length.

    The counters are stored, separated by tabs, in the last line of the stream's last leaf.
    *get_entry* looks up the entry of a page.
    """
    root = CollectionHeader.parse(text).root
    page = get_entry(root)[0] if root else text
    while not isinstance(page, str):
        last_child = page[0][-1]
        page = get_entry(last_child)[0]
    last_line = page[page.rfind("\n") + 1 :]
    return last_line.split("\t")[1:]
