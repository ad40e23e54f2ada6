"""
Searches and changes a leaf of a collection's B+ tree. A leaf is one string with a record per line.

A record's *name* is its sort key: the part before its first tab. Splitting the whole leaf into
records would take longer than the rest of a command. So these functions search the string directly,
and split it only around the records that change.
"""

from collections.abc import Iterable, Mapping

TAB = "\t"
"""
The character that ends a record's name, which is the key by which records are sorted.

A tab sorts before every other character in a record, so comparing whole records gives the same
order as comparing their names.
"""


def cut(text: str, count: int, begin: int, end: int) -> tuple[list[str], int]:
    r"""
    Split the leaf *text* just enough to separate the records at the positions ``begin:end``.

    *count* is the number of records in the leaf. Each record in the range becomes a string of its
    own, while the other records may stay joined. Return the list of strings, and the index in that
    list of the record at the position *begin*.

    >>> cut("a\nb\nc\nd", 4, 0, 1), cut("a\nb\nc\nd", 4, 2, 3)
    ((['a', 'b\nc\nd'], 0), (['a\nb', 'c', 'd'], 1))
    """
    if not count:
        return [], 0
    if end <= count - begin:
        return text.split("\n", end), begin
    return text.rsplit("\n", count - begin), 1


def seek(text: str, name: str, low: int = 0, *, is_likely: bool = False) -> int:
    r"""
    Return the offset in the sorted leaf *text* of the first record whose sort key is >= *name*.

    The search starts at the offset *low*. If there is no such record, return the offset at which an
    appended record would begin.

    *is_likely* says that a record with the key *name* probably exists. A plain substring search is
    then tried first, because it takes a third of the time of the binary search.

    >>> seek("a\nc", "b"), seek("a\nc", "d")
    (2, 4)
    """
    high, length = len(text), len(name)
    if low >= high or text[low : low + length] >= name:
        return low
    if is_likely and (record := text.find("\n" + name, low) + 1):
        return record
    while low < high:
        record = text.rfind("\n", 0, (low + high) // 2) + 1
        if text[record : record + length] < name:
            low = text.find("\n", record) + 1 or len(text) + 1
        else:
            high = record
    return low


def record_at(text: str, begin: int, name: str) -> str | None:
    """Return the record at the offset *begin* of *text* if its sort key is *name*, else None."""
    if not text.startswith(name, begin):
        return None
    end = text.find("\n", begin)
    record = text[begin:] if end < 0 else text[begin:end]
    return record if len(record) == len(name) or record[len(name)] == TAB else None


def merged(
    text: str, names: Iterable[str], records: Mapping[str, str | None], found: dict[str, str]
) -> tuple[list[str], int, list[str]]:
    """
    Insert, replace or delete records in the leaf *text*.

    *names* lists the sort keys of the records to change, in ascending order. *records* maps each
    key to its new record, or to None for a deletion. Each old record with one of these keys is
    added to *found*. Return three things:

    - the strings that form the new leaf when they are joined with line feeds;
    - the net change in the number of records;
    - a list that describes the changes, from which the caller updates the collection's checksum.
    """
    pieces, change = [], []
    kept = begin = added = 0
    for name in names:
        new = records[name]
        begin = seek(text, name, begin, is_likely=new is None)
        old = record_at(text, begin, name)
        if old is not None:
            found[name] = old
        if new == old:
            continue
        if kept < begin:
            pieces.append(text[kept : begin - 1])
        if old is not None:
            begin += len(old) + 1
            added -= 1
        if new is not None:
            pieces.append(new)
            added += 1
        change.append(new or TAB + name)
        kept = begin
    if kept < len(text):
        pieces.append(text[kept:])
    return pieces, added, change
