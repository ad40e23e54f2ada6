"""
The quota: a rule of the chain that limits the size of its state.

All servers measure the state alike, so they refuse the same writes. A write that does not make the
state larger is never refused, so a state above its quota stays whole, and can be trimmed.
"""

from itertools import starmap
from weakref import ref

from immutables import Map

from multipaxos.machines.expiry import Entry, text_at
from multipaxos.machines.state_machine import Failure, State

MIB = 2**20
ENTRY_BYTES = 128
"""What an entry counts beside its key and its value: about what it takes in memory."""
ITEM_BYTES = 8
"""What an item of a tuple counts beside its content."""

_OVER_QUOTA = "OOM the state would exceed its quota"


class _Size(ref[Map[str, State]]):
    """The size of a state, which is forgotten with the state."""

    __slots__ = ("bytes", "identity")
    bytes: int
    identity: int


_sizes: dict[int, _Size] = {}
"""The sizes of the states in use, by identity. To measure a large one takes a long time."""


def size_of(state: State) -> int:
    """
    Return the bytes that *state* counts: its texts in UTF-8, and an overhead for each entry.

    >>> size_of(Map({"key": "é"}))
    133
    """
    known = _sizes.get(id(state))
    if known is not None:
        return known.bytes
    size = _size_of_item(state)
    return _remember(state, size) if isinstance(state, Map) else size


def growth_of(key: str, old: Entry, new: Entry) -> int:
    """Return by how many bytes a state grows when the entry of *key* turns from *old* to *new*."""
    if old is None or new is None:
        return _size_of_entry(key, new) if old is None else -_size_of_entry(key, old)
    if text_at(0, old) is text_at(0, new):
        # Only the expiry changes, so the text need not be measured.
        old, new = (("", *one[1:]) if type(one) is tuple else "" for one in (old, new))
    return _size_of_item(new) - _size_of_item(old)


def note_growth(before: State, after: Map[str, State], growth: int) -> None:
    """Record that *after* is *growth* bytes larger than *before*, if the size of that is known."""
    known = _sizes.get(id(before))
    if known is not None:
        _remember(after, known.bytes + growth)


def _remember(state: Map[str, State], size: int) -> int:
    known = _sizes[id(state)] = _Size(state, _forget)
    known.bytes, known.identity = size, id(state)
    return size


def _forget(known: _Size, sizes: dict[int, _Size] = _sizes) -> None:
    sizes.pop(known.identity, None)


def _size_of_entry(key: str, item: State) -> int:
    if type(item) is str and item.isascii() and key.isascii():
        return ENTRY_BYTES + len(key) + len(item)
    return ENTRY_BYTES + _size_of_item(key) + _size_of_item(item)


def _size_of_item(item: State) -> int:
    match item:
        case str():
            return len(item) if item.isascii() else len(item.encode(errors="surrogatepass"))
        case (str(text), int()) | (str(text), int(), int()):
            # An expiry counts for nothing, so that keys can get one when the state is full.
            return _size_of_item(text)
        case tuple():
            return ITEM_BYTES * len(item) + sum(map(_size_of_item, item))
        case Map():
            return sum(starmap(_size_of_entry, item.items()))
        case _:
            return 0


def is_over_quota(result: object) -> bool:
    """Tell whether *result* says that the quota refused its command."""
    return isinstance(result, Failure) and result.text.startswith(_OVER_QUOTA)


def over_quota(quota_mib: int) -> Failure:
    """Return the result of a command that the quota refuses."""
    return Failure(
        f"{_OVER_QUOTA} of {quota_mib} MiB, so nothing was changed: delete keys, or raise it with "
        "'multipaxos rules set quota_mib'"
    )
