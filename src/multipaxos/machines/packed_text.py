"""
Keeps long non-ASCII values in memory as UTF-8.

Python gives all characters of a string the width of the widest. So one emoji makes a ``str`` take
four times the bytes that the quota charges.

Only the state of a built-in machine has packed values. A value is packed as it enters the state:
see :func:`multipaxos.machines.keyspace.packing.packed_entry`. It is unpacked when a command reads
it, and on its way to a watcher, a file or a message. Whether a value is packed must never affect a
result, a cost, a size or a checksum, because servers differ in that.
"""

from typing import TypeAlias, TypeVar

from typing_extensions import override

T = TypeVar("T")

_CHARACTER_BYTES_MAX = 4


class PackedText:
    """
    A non-ASCII string, held as UTF-8. It equals that string.

    It has only those operations of ``str`` that need not decode the whole text. It is no subclass
    of ``str``, so that code fails if it forgets to call :func:`unpack`.
    """

    __slots__ = ("_length", "utf8")

    def __init__(self, text: str) -> None:
        self.utf8 = text.encode()
        self._length = len(text)

    def __len__(self) -> int:
        """Return the number of characters."""
        return self._length

    def __getitem__(self, index: int | slice) -> str:
        """Return one end of the text. *index* must be ``:count``, ``-count:`` or ``-1``."""
        # The cut may split a character, but only one that lies outside the wanted range.
        match index:
            case slice(start=None, stop=int(count), step=None) if count >= 0:
                end = self.utf8[: _CHARACTER_BYTES_MAX * count]
            case slice(start=int(start), stop=None, step=None) | (-1 as start) if start < 0:
                end = self.utf8[_CHARACTER_BYTES_MAX * start :]
            case _:
                raise TypeError("only the ends of a packed text can be read")
        return end.decode(errors="ignore")[index]

    def startswith(self, prefix: str | tuple[str, ...]) -> bool:
        """Return whether the text begins with *prefix*, or with one of several."""
        prefixes = (prefix,) if isinstance(prefix, str) else prefix
        return self.utf8.startswith(tuple(map(str.encode, prefixes)))

    def isascii(self) -> bool:
        """Return False, because ASCII is never packed."""
        return False

    @override
    def __eq__(self, other: object) -> bool:
        if isinstance(other, PackedText):
            return self.utf8 == other.utf8
        return isinstance(other, str) and len(other) == self._length and other == unpack(self)

    @override
    def __hash__(self) -> int:
        return hash(unpack(self))

    @override
    def __repr__(self) -> str:
        return repr(unpack(self))


StoredText: TypeAlias = str | PackedText
"""A string as the state holds it."""


def unpack(value: PackedText | T) -> str | T:
    """Return *value* as a ``str`` if it is packed, and otherwise unchanged."""
    return value.utf8.decode() if isinstance(value, PackedText) else value
