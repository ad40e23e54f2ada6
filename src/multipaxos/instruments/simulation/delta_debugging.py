"""The core of shrinking: leave out ever smaller chunks of a sequence (delta debugging)."""

from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")


def leave_out(items: tuple[T, ...], accepts: Callable[[tuple[T, ...]], bool]) -> None:
    """Offer *items* without all, then without smaller chunks; go on from what is accepted."""
    size = len(items)
    while size > 0:
        end = len(items)
        while end > 0:
            fewer = items[: max(0, end - size)] + items[end:]
            if accepts(fewer):
                items = fewer
            end -= size
        size //= 2
