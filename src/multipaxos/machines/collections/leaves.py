"""
Searches and changes a leaf of the B+ tree that stores a Redis collection, such as a list or a hash.

A leaf is one string with a record per line. A record's sort key is the part before its first tab.
Splitting the whole leaf into records would take longer than the rest of a command. So these
functions search the string directly, and split it only around the records that change.
"""

from collections.abc import Iterable, Mapping

TAB = "\t"
"""
The character that ends a record's sort key.

A tab sorts before every other character in a record, so comparing whole records gives the same
order as comparing their sort keys.
"""


def split_around(leaf: str, count: int, begin: int, end: int) -> tuple[list[str], int]:
    r"""
    Split *leaf* just enough to separate the records at the positions ``begin:end``.

    *count* is the number of records in the leaf. Each record in the range becomes a string of its
    own, while the other records may stay joined. Return the list of strings, and the index in that
    list of the record at the position *begin*.

    >>> split_around("a\nb\nc\nd", 4, 0, 1), split_around("a\nb\nc\nd", 4, 2, 3)
    ((['a', 'b\nc\nd'], 0), (['a\nb', 'c', 'd'], 1))
    """
    if not count:
        return [], 0
    if end <= count - begin:
        return leaf.split("\n", end), begin
    return leaf.rsplit("\n", count - begin), 1


def seek(leaf: str, sort_key: str, low: int = 0, *, probably_exists: bool = False) -> int:
    r"""
    Return the offset in the sorted *leaf* of the first record whose sort key is >= *sort_key*.

    The search starts at the offset *low*. If there is no such record, return the offset at which an
    appended record would begin.

    If the record *probably_exists*, a plain substring search is tried first, because it takes a
    third of the time of the binary search.

    >>> seek("a\nc", "b"), seek("a\nc", "d")
    (2, 4)
    """
    high = len(leaf)
    length = len(sort_key)
    if low >= high or leaf[low : low + length] >= sort_key:
        return low
    if probably_exists and (record_start := leaf.find("\n" + sort_key, low) + 1):
        return record_start
    while low < high:
        record_start = leaf.rfind("\n", 0, (low + high) // 2) + 1
        if leaf[record_start : record_start + length] < sort_key:
            # Continue at the next record. If there is none, find() + 1 is 0.
            low = leaf.find("\n", record_start) + 1 or len(leaf) + 1
        else:
            high = record_start
    return low


def record_at(leaf: str, begin: int, sort_key: str) -> str | None:
    """Return the record at the offset *begin* of *leaf* if it has this *sort_key*, else None."""
    if not leaf.startswith(sort_key, begin):
        return None
    end = leaf.find("\n", begin)
    record = leaf[begin:] if end < 0 else leaf[begin:end]
    return record if len(record) == len(sort_key) or record[len(sort_key)] == TAB else None


def merge_into_leaf(
    leaf: str,
    sort_keys: Iterable[str],
    records: Mapping[str, str | None],
    old_records: dict[str, str],
) -> tuple[list[str], int, list[str]]:
    """
    Insert, replace or delete records in *leaf*.

    *sort_keys* identifies the records to change, in ascending order. *records* maps each key to its
    new record, or to None for a deletion. Each old record with one of these keys is added to
    *old_records*. Return three things:

    - the strings that form the new leaf when they are joined with line feeds;
    - the net change in the number of records;
    - a list that describes the changes, from which the caller updates the collection's checksum.
    """
    chunks = []
    changes = []
    copied_up_to = begin = added = 0
    for sort_key in sort_keys:
        new = records[sort_key]
        begin = seek(leaf, sort_key, begin, probably_exists=new is None)
        old = record_at(leaf, begin, sort_key)
        if old is not None:
            old_records[sort_key] = old
        if new == old:
            continue
        if copied_up_to < begin:
            chunks.append(leaf[copied_up_to : begin - 1])
        if old is not None:
            begin += len(old) + 1
            added -= 1
        if new is not None:
            chunks.append(new)
            added += 1
        changes.append(new or TAB + sort_key)  # A leading tab marks a deletion.
        copied_up_to = begin
    if copied_up_to < len(leaf):
        chunks.append(leaf[copied_up_to:])
    return chunks, added, changes
