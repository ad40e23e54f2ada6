"""
Helps a thread without an event loop to write through ``put`` and ``aset``.

Such a caller cannot await, so it would drop a coroutine, and the write with it.
"""

import sys
from collections.abc import Coroutine, Generator
from typing import Any, Generic, NoReturn, TypeVar

from typing_extensions import override

R = TypeVar("R")


def is_loop_running() -> bool:
    """Return whether an event loop of asyncio is running in this thread."""
    # A program that runs a loop has imported asyncio. Others need not pay for that import.
    try:
        sys.modules["asyncio"].get_running_loop()
    except (KeyError, AttributeError, RuntimeError):  # Not imported, not yet fully, or no loop.
        return False
    return True


class FinishedCoroutine(Coroutine[Any, Any, R], Generic[R]):
    """The *result* of work that is done. It may be dropped, awaited, or passed to a loop."""

    def __init__(self, result: R) -> None:
        self._result = result

    @override
    def __await__(self) -> Generator[Any, None, R]:
        yield from ()
        return self._result

    @override
    def send(self, _value: object, /) -> NoReturn:
        raise StopIteration(self._result)

    @override
    def throw(self, error: Any, *_: object) -> NoReturn:
        raise error

    @override
    def close(self) -> None:
        """Do nothing."""
