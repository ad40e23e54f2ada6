"""
The counted B+ tree that stores a Redis collection of any type as records (lines of text).

Each node, or page, is stored under a key of its own, which clients cannot see. The collection's own
key holds the header, a short string that refers to the root page. A tree with only one leaf has no
pages, because that leaf is stored inside the header. See :mod:`multipaxos.machines.keyspace.pages`.

A branch (an inner node) stores the number of records under each child, so a record can be found by
its position (Tatham, Counted B-Trees, 2004). If the records are sorted, a record can also be found
by its sort key: the part before its first tab.

A page is split when it is too large, and freed when it is empty. Pages are never merged, yet the
tree stays shallow (Sen and Tarjan, Deletion Without Rebalancing in Multiway Search Trees, 2009).

Operations report their estimated time and memory to the keyspace, which aborts a command that is
too costly.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Mapping, Sequence
from hashlib import blake2b
from itertools import accumulate
from typing import Any, TypeAlias

from multipaxos.machines.chunking import CHUNK_CHARACTERS, sorted_in_chunks
from multipaxos.machines.collections.leaves import (
    TAB,
    merge_into_leaf,
    record_at,
    seek,
    split_around,
)
from multipaxos.machines.keyspace.cost import OBJECT_BYTES, PAGE_COST
from multipaxos.machines.keyspace.entries import Expiry, stamp_of, value_at_time
from multipaxos.machines.keyspace.keyspace import WRONG_TYPE, Keyspace
from multipaxos.machines.keyspace.pages import (
    HEADER_PREFIX,
    STREAM,
    Branch,
    CollectionHeader,
    Page,
    inline_leaf_of,
)
from multipaxos.machines.state_machine import CommandFailedError

LEAF_RECORDS_MAX = 128
"""The maximum number of records in a leaf."""
LEAF_CHARACTERS_MAX = 4096
"""The maximum number of characters in a leaf. A leaf with only one record may be longer."""
CHILDREN_MAX = 256
SEPARATOR_CHARACTERS_MAX = 32 * 1024
UNSPLIT_CHILDREN_MAX = 3
"""An inner node with at most this many children is never split, however many bytes it takes."""
DIGEST_BYTES = 16
LIST = "list"
"""The only type of collection whose records are not sorted."""

SEARCH_COST = 8000
"""The cost, in estimated nanoseconds, of finding a leaf."""
CHANGE_COST = 20_000
"""The cost, in estimated nanoseconds, of replacing a leaf and the branches above it."""
RECORD_COST = 1500
"""The cost, in estimated nanoseconds, of finding a record by its sort key within a leaf."""
NON_ASCII_HEADER_COST = 15
"""
The extra cost, in estimated nanoseconds per character, of changing a long non-ASCII root leaf.

A tree's only leaf is stored in the header. The header must be measured and hashed when it changes,
which is slow if it is not ASCII.
"""

ITEM_BYTES = {LIST: 100, "set": 150, "hash": 250, "zset": 250, STREAM: 200}
"""
The memory that a command uses for each record that it reads, by the type of the collection.

In addition, each character is in memory twice: in the record, and in the item decoded from it.
"""
UNMETERED_RECORDS_MAX = 16
"""The memory used by a change of at most this many records is negligible, and is not tracked."""

_Path: TypeAlias = list[tuple[str, Any, int]]
"""
The branches from the root down to a leaf.

Each item has the branch's key, the branch, and the index of the child that the path follows.
"""
_Leaf: TypeAlias = tuple[_Path, str, str, int]
"""
A leaf that a search has found: the path to it, its key, its text, and its number of records.

The key is empty for a tree's only leaf, which is stored directly under the collection's key.
"""
_NewNode: TypeAlias = tuple[Page, int, str]
"""
A new tree node that is not stored yet.

The tuple holds the node, the number of records under it, and a lower bound on their sort keys.
"""


class Tree:
    """
    The B+ tree of the collection at *key*.

    While this object is in use, nothing else may change that key.

    A change that alters the size of the stored data is written to the keyspace at once, so that the
    database's size limit can be checked after each command.

    Two other kinds of write are deferred, because one method call may repeat them many times: the
    record counts in inner nodes, and the tree's header. They are written:

    - normally, at the end of the method call;
    - when :meth:`flush` is called, if the keyspace caches trees across a series of commands
      (``open_trees``).
    """

    __slots__ = (
        "_dirty_branches",
        "_encoded_header",
        "_expiry",
        "_key",
        "_keyspace",
        "_stored_header_length",
        "header",
    )

    def __init__(self, keyspace: Keyspace, key: str, type_name: str) -> None:
        """
        Open *key*; raise CommandFailedError if it holds another type than *type_name*.

        A missing key is an empty tree.
        """
        self._keyspace = keyspace
        self._key = key
        self._dirty_branches: dict[str, tuple[tuple[str, ...], list[int], tuple[str, ...]]] = {}
        """The inner nodes whose record counts have changed but are not stored yet, by node key."""
        self._expiry: Expiry = ()
        """The expiry that the key had when the tree was opened."""
        text = entry = keyspace.entry(key)
        if isinstance(text, tuple):  # A value with metadata, such as its expiry time.
            text = value_at_time(keyspace.time, text)
            self._expiry = keyspace.expiry(key)
        # The stored value may carry a stamp (a version id), which the first change removes. That
        # alters the size of the stored data, so the change must be written at once. Setting the
        # length to 0 forces that write.
        stored_length = 0
        if text and (text is entry or not stamp_of(entry)):
            stored_length = len(text)
        self._stored_header_length = stored_length
        """
        The length of the tree's header as it is currently stored under the key.

        It is 0 if the next change must store the header at once, whatever its new length.
        """
        if text is not None and not text.startswith(f"{HEADER_PREFIX}{type_name} "):
            raise CommandFailedError(WRONG_TYPE)
        self._encoded_header: str = text or ""  # type: ignore[assignment]  # Never packed.
        """
        The text of the tree's header; empty if the tree has no records.

        This text may be newer than the one that is stored under the collection's key.
        """
        self.header = CollectionHeader.parse(text) if text else CollectionHeader(type_name)
        """The tree's current header, with the number of records and the key of the root node."""

    def clear(self) -> None:
        """
        Remove all records in constant time.

        If the caller then adds new records, the key keeps its expiry.
        """
        self._keyspace.delete(self._key)
        self._dirty_branches.clear()
        self._encoded_header = ""
        self.header = CollectionHeader(self.header.type_name)
        self._stored_header_length = 0

    def touch(self) -> None:
        """
        Mark the key as modified, so that a WATCH on the key aborts its transaction.

        The tree does this by itself whenever a record changes, unless it holds a stream. So call
        this method for changes to a stream, and for writes that change no record.
        """
        self._keyspace.touch(self._key)

    # -- by position -------------------------------------------------------------------------------

    def records(self, begin: int, end: int) -> list[str]:
        """Return the records at the positions ``begin:end``. All those positions must exist."""
        records: list[str] = []
        while begin < end:
            (_, _, text, count), index = self._leaf_at(begin)
            taken = min(end - begin, count - index)
            # Reads have no cost limit, so a bug in the search must not make this loop endless.
            assert taken > 0, f"the leaf has no record at position {begin}"
            record_bytes = ITEM_BYTES[self.header.type_name] + 2 * len(text) // count
            self._keyspace.charge_memory(taken * record_bytes)
            # Each wanted record becomes a chunk. The records around them may stay joined.
            chunks, index = split_around(text, count, index, index + taken)
            records += chunks[index : index + taken]
            begin += taken
        return records

    def splice(
        self, begin: int, end: int, records: Sequence[str], removed_records: list[str] | None = None
    ) -> None:
        """
        Replace the records from *begin* up to *end* with *records*.

        All positions in that range must exist. If a list *removed_records* is given, it gets the
        old records.
        """
        remaining = end - begin
        while remaining or records:
            leaf, index = self._leaf_at(begin)
            _, _, text, count = leaf
            removed = remaining and min(remaining, count - index)
            remaining -= removed
            added: Sequence[str] = ()
            if not remaining:
                # The new records go into the last leaf of the range.
                added = records
                records = ()
            chunks, index = split_around(text, count, index, index + removed)
            if removed_records is not None:
                self._keyspace.charge_memory(removed * (ITEM_BYTES[LIST] + 2 * len(text) // count))
                removed_records += chunks[index : index + removed]
            chunks[index : index + removed] = added
            change = [f"{begin} {removed}", *added]
            self._replace_leaf(leaf, chunks, len(added) - removed, change)
        if self._dirty_branches:
            self._flush_or_defer()

    def _leaf_at(self, position: int) -> tuple[_Leaf, int]:
        """
        Return the leaf with the record at *position*, and that record's index in the leaf.

        If *position* is just past the last record, the last leaf is returned.
        """
        keyspace = self._keyspace
        dirty_branches = self._dirty_branches
        header = self.header
        path: _Path = []
        key = header.root
        total = header.record_count
        page: Any
        if key:
            page = dirty_branches.get(key) or keyspace.page(key)
        else:
            page = inline_leaf_of(self._encoded_header)
        while type(page) is not str:
            children, counts, _ = page
            if position < counts[0]:
                index = 0
            elif position >= total - counts[-1]:
                index = len(counts) - 1
                position -= total - counts[-1]
            else:
                ends = [*accumulate(counts)]
                index = bisect_right(ends, position)
                position -= ends[index - 1]
            path.append((key, page, index))
            key = children[index]
            total = counts[index]
            page = dirty_branches.get(key) or keyspace.page(key)
        keyspace.add_command_cost(SEARCH_COST + len(page))
        return (path, key, page, total), position

    # -- by sort key -------------------------------------------------------------------------------

    def get(self, sort_key: str) -> str | None:
        """Return the record whose sort key is *sort_key*; None if there is none."""
        _, _, text, _ = self._leaf_for(sort_key)
        return record_at(text, seek(text, sort_key, probably_exists=True), sort_key)

    def count_below(self, sort_key: str) -> int:
        """Return how many records have a sort key that is less than *sort_key*."""
        path, _, text, count = self._leaf_for(sort_key)
        before: int = sum(sum(counts[:index]) for _, (_, counts, _), index in path)
        begin = seek(text, sort_key)
        within_leaf = text.count("\n", 0, begin) if begin < len(text) else count
        return before + within_leaf

    def merge(self, records: Mapping[str, str | None], *, flush: bool = True) -> dict[str, str]:
        """
        Insert, replace or delete records, which are identified by their sort keys.

        *records* maps each sort key to its new record, or to None for a deletion. Return a dict
        with the previous record of each of these sort keys that already existed.

        Pass ``flush=False`` only if another merge follows at once. Storing the tree's header and
        the record counts of its inner nodes is then left to that merge.
        """
        self._keyspace.add_command_cost(RECORD_COST * len(records))
        if len(records) <= UNMETERED_RECORDS_MAX:
            sort_keys = sorted(records)
        else:
            self._keyspace.charge_memory(OBJECT_BYTES * len(records) + sum(map(len, records)))
            sort_keys = sorted_in_chunks(records)
        begin = 0
        old_records: dict[str, str] = {}
        while begin < len(sort_keys):
            leaf = self._leaf_for(sort_keys[begin])
            path, _, text, _ = leaf
            end = begin + 1
            if end < len(sort_keys):
                end = _end_of_keys_in_leaf(path, sort_keys, begin)
            leaf_keys = sort_keys[begin:end]
            chunks, added, change = merge_into_leaf(text, leaf_keys, records, old_records)
            if change:
                self._replace_leaf(leaf, chunks, added, change)
            begin = end
        if flush and self._dirty_branches:
            self._flush_or_defer()
        return old_records

    def _leaf_for(self, sort_key: str) -> _Leaf:
        """Return the leaf in which a record with the sort key *sort_key* belongs."""
        keyspace = self._keyspace
        dirty_branches = self._dirty_branches
        header = self.header
        path: _Path = []
        key = header.root
        count = header.record_count
        page: Any
        if key:
            page = dirty_branches.get(key) or keyspace.page(key)
        else:
            page = inline_leaf_of(self._encoded_header)
        while type(page) is not str:
            children, counts, separators = page
            # Each separator is the lower bound of a child. A sort key that is below all bounds
            # belongs to the first child, so the search ignores the first bound.
            index = bisect_right(separators, sort_key, 1) - 1
            path.append((key, page, index))
            key = children[index]
            count = counts[index]
            page = dirty_branches.get(key) or keyspace.page(key)
        keyspace.add_command_cost(SEARCH_COST + len(page))
        return path, key, page, count

    # -- changing ----------------------------------------------------------------------------------

    def _replace_leaf(self, leaf: _Leaf, chunks: list[str], added: int, change: list[str]) -> None:
        """
        Replace the text of *leaf* with the records in *chunks*, and update the nodes above it.

        *added* is the net change in the leaf's number of records. *change* describes the edit, and
        is hashed into ``header.digest``, the running checksum of the collection.
        """
        keyspace = self._keyspace
        header = self.header
        dirty_branches = self._dirty_branches
        path, key, old, count = leaf
        length = _joined_length(chunks)
        keyspace.add_command_cost(CHANGE_COST + length)
        if header.type_name != STREAM:
            # A stream's tree also holds its consumer groups, whose changes do not abort a WATCH. So
            # the stream calls touch() itself.
            keyspace.touch(self._key)
        # The total counts one line feed for each record, even for the last one in a leaf.
        header.characters += length - len(old) + (count + added > 0) - (count > 0)
        inline_leaf = ""
        if 0 < count + added <= LEAF_RECORDS_MAX and length <= LEAF_CHARACTERS_MAX:
            page: Page = "\n".join(chunks)
        else:
            self._store_counts()
            records = [record for chunk in chunks for record in chunk.split("\n")]
            new_nodes = [*self._split_into_leaves(records)] if count + added else []
            key, page = self._replace_node(path, key, new_nodes)
        if path:
            keyspace.put_page(key, page)
        else:
            if len(old) > keyspace.features.large_value_bytes and not old.isascii():
                keyspace.add_cost(NON_ASCII_HEADER_COST * len(old))
            header.root, inline_leaf = self._put_root(key, page)
        for key, branch, index in path:
            if key not in dirty_branches:
                children, counts, separators = branch
                dirty_branches[key] = children, [*counts], separators
            dirty_branches[key][1][index] += added
        header.record_count += added
        header.digest = _digest(self._encoded_header, change) if header.root else ""
        self._encoded_header = header.serialize(inline_leaf) if header.record_count else ""
        if not path or len(self._encoded_header) != self._stored_header_length:
            self._store_header()

    def _flush_or_defer(self) -> None:
        if self._keyspace.open_trees is None:
            self.flush()
        else:
            self._keyspace.open_trees[self._key] = self

    def flush(self) -> None:
        """Write any deferred changes: the record counts of inner nodes, and the tree's header."""
        if self._dirty_branches:
            self._store_counts()
            self._store_header()

    def _store_counts(self) -> None:
        while self._dirty_branches:
            key, (children, counts, separators) = self._dirty_branches.popitem()
            self._keyspace.put_page(key, (children, tuple(counts), separators))

    def _store_header(self) -> None:
        self._keyspace.put_header(self._key, self._encoded_header or None, self._expiry)
        self._stored_header_length = len(self._encoded_header)

    def _replace_node(self, path: _Path, key: str, new_nodes: list[_NewNode]) -> tuple[str, Page]:
        """
        Replace the tree node stored under *key* with any number of new nodes, given in *new_nodes*.

        Unless there is exactly one new node, the parent changes too. The parent may then have to be
        split or removed, and so on up *path*, until one node is replaced by exactly one node.

        Return the key and the new content of that last node, which the caller must store.
        Afterwards, *path* holds only that node's ancestors.
        """
        keyspace = self._keyspace
        while len(new_nodes) != 1:
            keyspace.add_command_cost(CHANGE_COST + PAGE_COST * len(new_nodes))
            keyspace.free_page(key)
            if not (new_nodes or path):
                return "", ""
            if path:
                key, (children, counts, separators), index = path.pop()
            else:
                # The root was split, so the new nodes need a new root above them.
                key = ""
                children = counts = separators = ()
                index = 0
            new_separators = [separator for _, _, separator in new_nodes]
            if new_nodes and separators:
                new_separators[0] = separators[index]
            new_children = keyspace.add_pages([page for page, _, _ in new_nodes])
            new_counts = [count for _, count, _ in new_nodes]
            branch = (
                children[:index] + new_children + children[index + 1 :],
                (*counts[:index], *new_counts, *counts[index + 1 :]),
                (*separators[:index], *new_separators, *separators[index + 1 :]),
            )
            new_nodes = [*_split_branch(branch)] if branch[0] else []
        page, _, _ = new_nodes[0]
        return key, page

    def _put_root(self, key: str, page: Page) -> tuple[str, str]:
        """
        Make the node *page* the root of the tree. *key* is the node's key, or empty for a new node.

        A root with a single child is replaced by that child. If the resulting root is an inner
        node, store it and return ``(its key, "")``. If it is a leaf, return ``("", the leaf)``: a
        tree's only leaf has no key of its own, and is stored under the collection's key.
        """
        keyspace = self._keyspace
        while not isinstance(page, str):
            children, _, _ = page
            if len(children) > 1:
                if not key:
                    return keyspace.add_pages([page])[0], ""
                keyspace.put_page(key, page)
                return key, ""
            keyspace.free_page(key)
            (key,) = children
            page = keyspace.page(key)
        keyspace.free_page(key)
        return "", page

    def _split_into_leaves(self, records: list[str]) -> Iterator[_NewNode]:
        """Split *records* in halves until each part fits into a leaf, and yield those leaves."""
        if len(records) == 1 or (
            len(records) <= LEAF_RECORDS_MAX and _joined_length(records) <= LEAF_CHARACTERS_MAX
        ):
            separator = "" if self.header.type_name == LIST else records[0].partition(TAB)[0]
            yield "\n".join(records), len(records), separator
            return
        yield from self._split_into_leaves(records[: len(records) // 2])
        yield from self._split_into_leaves(records[len(records) // 2 :])


def open_tree(keyspace: Keyspace, key: str, type_name: str) -> Tree:
    """
    Return the tree at *key*, reusing one that is still open from an earlier command.

    Raises CommandFailedError if the key holds another type than *type_name*.
    """
    tree: Tree | None = keyspace.open_trees.get(key) if keyspace.open_trees else None
    if tree is None or not tree.header.record_count:
        return Tree(keyspace, key, type_name)
    if tree.header.type_name != type_name:
        raise CommandFailedError(WRONG_TYPE)
    return tree


def _joined_length(chunks: list[str]) -> int:
    """
    Return the length that *chunks* would have if they were joined by line feeds.

    Actually joining them could take hundreds of megabytes.
    """
    return sum(map(len, chunks), len(chunks) - 1) if chunks else 0


def _split_branch(branch: Branch) -> Iterator[_NewNode]:
    """Split *branch* in halves until each part fits into a page, and yield those branches."""
    children, counts, separators = branch
    if len(children) <= UNSPLIT_CHILDREN_MAX or (
        len(children) <= CHILDREN_MAX and sum(map(len, separators)) <= SEPARATOR_CHARACTERS_MAX
    ):
        yield branch, sum(counts), separators[0]
        return
    for half in (slice(len(children) // 2), slice(len(children) // 2, None)):
        yield from _split_branch((children[half], counts[half], separators[half]))


def _end_of_keys_in_leaf(path: _Path, sort_keys: list[str], begin: int) -> int:
    """
    Return the index of the first sort key in *sort_keys* that belongs after the current leaf.

    *path* leads to the leaf of ``sort_keys[begin]``. *sort_keys* must be sorted. If all remaining
    sort keys belong in that leaf, the result is ``len(sort_keys)``.
    """
    for _, (_, _, separators), index in reversed(path):
        if index + 1 < len(separators):
            return bisect_left(sort_keys, separators[index + 1], begin + 1)
    return len(sort_keys)


def _digest(header: str, change: list[str]) -> str:
    # Line feeds separate the hashed parts, but `header` may contain line feeds too. So its length
    # is hashed too, to show where it ends.
    data = f"{len(header)}\n{header}\n"
    if sum(map(len, change)) <= CHUNK_CHARACTERS:
        return blake2b((data + "\n".join(change)).encode(), digest_size=DIGEST_BYTES).hexdigest()
    digest = blake2b(data[:-1].encode(), digest_size=DIGEST_BYTES)
    for record in change:
        digest.update(f"\n{record}".encode())
    return digest.hexdigest()
