"""A sorted set that is quick to change and to copy, for the indexes beside the state."""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain
from typing import Any, Generic, Self, TypeAlias, TypeVar

from typing_extensions import override

T = TypeVar("T")

SortKey: TypeAlias = Callable[[Any], Any] | None
"""As for ``sorted``. It may be None for an item that already compares correctly with all others."""

LEAF_ITEMS_MAX = 1024
"""A larger leaf is split, so that no change takes time in proportion to all items."""


class SortedSet(Generic[T]):
    """
    Distinct items in ascending order, as a B+ tree with one level of leaves under its root.

    A copy shares the leaves, and a shared leaf is copied before it is changed. So a long read can
    work on a copy, even in another thread, while the original changes.
    """

    def __init__(self, ascending: Sequence[T] = ()) -> None:
        """Begin with the items of *ascending*."""
        self._leaves: list[list[T]] = []
        """The items, in lists of which none is empty."""
        self._last_items: list[Any] = []
        """The last item of each leaf."""
        self._is_shared: list[bool] = []
        """For each leaf, whether a copy may have it too."""
        self.extend(ascending)

    def __iter__(self) -> Iterator[T]:
        """Yield the items in ascending order."""
        return chain.from_iterable(self._leaves)

    def __bool__(self) -> bool:
        """Return whether there is any item."""
        return bool(self._leaves)

    @override
    def __eq__(self, other: object) -> bool:
        return isinstance(other, SortedSet) and [*self] == [*other]

    __hash__ = None  # type: ignore[assignment]

    @property
    def first(self) -> T:
        """The lowest item. Raises IndexError if there is none."""
        return self._leaves[0][0]

    def copy(self) -> Self:
        """Return a copy. That takes a few microseconds for a million items."""
        self._is_shared = [True] * len(self._leaves)
        copied = object.__new__(type(self))
        vars(copied).update({name: items.copy() for name, items in vars(self).items()})
        return copied

    def extend(self, ascending: Sequence[T]) -> None:
        """Append the items of *ascending*, which must be higher than all others."""
        for start in range(0, len(ascending), LEAF_ITEMS_MAX):
            leaf = list(ascending[start : start + LEAF_ITEMS_MAX])
            self._leaves.append(leaf)
            self._last_items.append(leaf[-1])
            self._is_shared.append(False)

    def add(self, item: T, key: SortKey = None) -> None:
        """Add *item*, unless it is there."""
        if not self._leaves:
            self.extend([item])
            return
        number, offset = self._locate(key(item) if key else item, key)
        if self._leaves[number][offset : offset + 1] == [item]:
            return
        leaf = self._own_leaf(number)
        leaf.insert(offset, item)
        self._last_items[number] = leaf[-1]
        if len(leaf) > LEAF_ITEMS_MAX:
            middle = len(leaf) // 2
            self._leaves[number : number + 1] = leaf[:middle], leaf[middle:]
            self._last_items.insert(number, leaf[middle - 1])
            self._is_shared.insert(number, False)

    def discard(self, item: T, key: SortKey = None) -> None:
        """Remove *item*, if it is there."""
        if not self._leaves:
            return
        number, offset = self._locate(key(item) if key else item, key)
        if self._leaves[number][offset : offset + 1] != [item]:
            return
        leaf = self._own_leaf(number)
        del leaf[offset]
        if leaf:
            self._last_items[number] = leaf[-1]
        else:
            del self._leaves[number], self._last_items[number], self._is_shared[number]

    def count_between(self, start: object, stop: object, key: SortKey = None) -> int:
        """Return how many items :meth:`between` would yield."""
        if not self._leaves:
            return 0
        first, first_offset = self._locate(start, key)
        last, last_offset = self._locate(stop, key)
        count = sum(map(len, self._leaves[first:last])) - first_offset + last_offset
        return max(0, count) if first <= last else 0

    def between(
        self, start: object, stop: object, key: SortKey = None, *, reverse: bool = False
    ) -> Iterator[T]:
        """Yield the items whose *key* is at least *start*, and below *stop*."""
        if not self._leaves:
            return
        first, first_offset = self._locate(start, key)
        last, last_offset = self._locate(stop, key)
        direction: Callable[[range], Iterable[int]] = reversed if reverse else iter
        for number in direction(range(first, last + 1)):
            leaf = self._leaves[number]
            begin = first_offset if number == first else 0
            end = last_offset if number == last else len(leaf)
            yield from map(leaf.__getitem__, direction(range(begin, end)))

    def _locate(self, sort_key: Any, key: SortKey) -> tuple[int, int]:
        """Return the number of the leaf in which *sort_key* belongs, and its offset there."""
        last_number = len(self._leaves) - 1
        number = bisect_left(self._last_items, sort_key, 0, last_number, key=key)
        leaf: list[Any] = self._leaves[number]
        return number, bisect_left(leaf, sort_key, key=key)

    def _own_leaf(self, number: int) -> list[T]:
        """Return a leaf that may be changed."""
        if self._is_shared[number]:
            self._leaves[number] = self._leaves[number].copy()
            self._is_shared[number] = False
        return self._leaves[number]
