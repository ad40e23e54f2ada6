"""Delta debugging: shortens a failing test's input by leaving out ever smaller chunks of it."""

from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")


def minimize(items: tuple[T, ...], still_fails: Callable[[tuple[T, ...]], bool]) -> None:
    """
    Try to shorten *items* by leaving out chunks: first all of it, then halves, quarters and so on.

    *still_fails* is called with each shorter sequence. If it returns true, the search continues
    from that sequence. Nothing is returned: *still_fails* must itself record the last sequence that
    it accepted.
    """
    chunk_size = len(items)
    while chunk_size > 0:
        end = len(items)
        while end > 0:
            candidate = items[: max(0, end - chunk_size)] + items[end:]
            if still_fails(candidate):
                items = candidate
            end -= chunk_size
        chunk_size //= 2
