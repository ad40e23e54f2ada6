"""
Makes a RecursionError in a user's state machine the same on every server.

Whether a call overflows the stack depends on how deep the stack already was, and that differs
between a live write, a replay of the log, and a server that runs inside an application. So a call
that overflows is made again, at the bottom of a new thread's stack. That leaves more stack space
than any first attempt has. A call therefore succeeds exactly if it succeeds in a new thread,
wherever it was first tried.

The caller waits for that thread, so nothing runs concurrently.
"""

from collections.abc import Callable
from threading import Thread
from typing import Generic, TypeVar

from typing_extensions import override

T = TypeVar("T")


def with_enough_stack(function: Callable[..., T], *arguments: object) -> T:
    """Call the pure *function*. Raises MemoryError if the second attempt cannot be started."""
    try:
        return function(*arguments)
    except Exception as error:
        if not _is_caused_by_overflow(error):
            raise
    attempt = _CallThread(function, arguments)
    try:
        attempt.start()
    except RuntimeError as error:
        raise MemoryError("there is no room for another thread") from error
    attempt.join()
    if attempt.error is not None:
        raise attempt.error
    return attempt.result


def _is_caused_by_overflow(error: BaseException | None) -> bool:
    """Return whether *error* is a RecursionError, or was raised in place of one."""
    while error is not None and not isinstance(error, RecursionError):
        error = error.__context__
    return error is not None


class _CallThread(Thread, Generic[T]):
    result: T
    error: BaseException | None = None

    def __init__(self, function: Callable[..., T], arguments: tuple[object, ...]) -> None:
        super().__init__(name="multipaxos state machine", daemon=True)
        self._function = function
        self._arguments = arguments

    @override
    def run(self) -> None:
        try:
            self.result = self._function(*self._arguments)
        except BaseException as error:  # noqa: BLE001 - the caller gets it
            self.error = error
