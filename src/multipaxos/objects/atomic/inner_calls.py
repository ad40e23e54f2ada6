"""
Keeps half of an inner atomic function from being committed.

An inner function runs as a part of the outer function's attempt, so its writes cannot be undone
alone. If it raises after a write, the outer call therefore fails, even if it catches the exception.

A change in place shows only by comparing the objects before and after the inner call. That is too
slow for every call of a loop. So an attempt compares only around the inner calls that have raised
in an earlier attempt, and is repeated if another inner call raises.
"""

from collections.abc import Callable
from contextvars import ContextVar
from itertools import count
from typing import Any

from multipaxos.objects.atomic.attempt import Attempt


class InnerCalls:
    """
    The inner calls of *attempt*, numbered in the order in which they begin.

    All attempts of the outer call share *failed_numbers*, which lists the calls that have raised.
    """

    def __init__(self, attempt: Attempt, failed_numbers: set[int]) -> None:
        self._attempt = attempt
        self._failed_numbers = failed_numbers
        self._numbers = count()
        self._error_after_write: Exception | None = None
        self._has_unchecked_failure = False

    def run(self, function: Callable[[], Any]) -> Any:
        """Call the inner *function*, and note whether it raises after a write."""
        attempt = self._attempt
        number = next(self._numbers)
        write_count_before = attempt.write_count
        objects_before = attempt.dump_objects() if number in self._failed_numbers else None
        try:
            return function()
        except Exception as error:
            self._failed_numbers.add(number)
            if attempt.write_count != write_count_before:
                self._error_after_write = error
            elif objects_before is None:
                self._has_unchecked_failure = True
            elif attempt.dump_objects() != objects_before:
                self._error_after_write = error
            raise

    def check(self) -> None:
        """Raise TypeError if the outer function, which has returned, must not be committed."""
        if (error := self._error_after_write) is not None:
            raise TypeError(
                f"nothing was written, because an inner atomic function raised {error!r} after a "
                "write, which cannot be undone alone: let that function check before it writes, "
                "or call it outside the outer function"
            ) from error
        if self._has_unchecked_failure:
            self._attempt.has_all_reads = False


INNER_CALLS: ContextVar[InnerCalls] = ContextVar("multipaxos_inner_calls")
"""The inner calls of the current attempt."""
