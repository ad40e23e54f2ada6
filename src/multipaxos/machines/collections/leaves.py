"""
A leaf is one text, whose lines are separated by line feeds.

To split all of it into lines would take longer than the rest of a command. So these functions
search the text itself, and cut it only where it changes.
"""

from collections.abc import Iterable, Mapping

TAB = "\t"
"""Ends the name of a line. Lines have no lower character, so they are sorted as their names are."""


def cut(text: str, count: int, begin: int, end: int) -> tuple[list[str], int]:
    r"""
    Cut a *text* of *count* lines into pieces, so that each line from *begin* up to *end* is one.

    Return the pieces, and the place of the line *begin* among them.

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
    Return where the first line that is not below *name* begins in a sorted *text*, from *low* on.

    If there is none, that is where a further line would begin. If a line with that name
    *is_likely*, a plain search comes first, which takes a third of the time.

    >>> seek("a\nc", "b"), seek("a\nc", "d")
    (2, 4)
    """
    high, length = len(text), len(name)
    if low >= high or text[low : low + length] >= name:
        return low
    if is_likely and (line := text.find("\n" + name, low) + 1):
        return line
    while low < high:
        line = text.rfind("\n", 0, (low + high) // 2) + 1
        if text[line : line + length] < name:
            low = text.find("\n", line) + 1 or len(text) + 1
        else:
            high = line
    return low


def line_at(text: str, begin: int, name: str) -> str | None:
    """Return the line of *text* that starts at *begin*, if it has this *name*."""
    if not text.startswith(name, begin):
        return None
    end = text.find("\n", begin)
    line = text[begin:] if end < 0 else text[begin:end]
    return line if len(line) == len(name) or line[len(name)] == TAB else None


def merged(
    text: str, names: Iterable[str], lines: Mapping[str, str | None], found: dict[str, str]
) -> tuple[list[str], int, list[str]]:
    """
    Give each of the sorted *names* its one of the *lines*, or none; put the old ones into *found*.

    Return the pieces of the new text, by how many lines it has grown, and what has changed.
    """
    pieces, change = [], []
    kept = begin = added = 0
    for name in names:
        new = lines[name]
        begin = seek(text, name, begin, is_likely=new is None)
        old = line_at(text, begin, name)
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
