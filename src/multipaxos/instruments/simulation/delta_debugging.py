"""Delta debugging: shortens a failing test's input by leaving out ever smaller chunks of it."""

from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")


def leave_out(items: tuple[T, ...], accepts: Callable[[tuple[T, ...]], bool]) -> None:
    """
    Try to shorten *items* by leaving out chunks: first all of it, then halves, quarters and so on.

    *accepts* is called with each shorter sequence. If it returns true, the search continues from
    that sequence. Nothing is returned: *accepts* must itself record the last sequence that it
    accepted.
    """
    size = len(items)
    while size > 0:
        end = len(items)
        while end > 0:
            fewer = items[: max(0, end - size)] + items[end:]
            if accepts(fewer):
                items = fewer
            end -= size
        size //= 2
