"""
Checks the callbacks and jobs that a program passes in, so that none is dropped in silence.

Calling a coroutine function or a generator function runs none of its code. Most such functions can
be refused when they are passed in. A lambda or a decorator shows its kind only by its result.
"""

from collections.abc import Callable
from inspect import (
    isasyncgen,
    isasyncgenfunction,
    iscoroutine,
    iscoroutinefunction,
    isgenerator,
    isgeneratorfunction,
)

_WITHOUT_YIELD = "pass a function without yield"
_NOT_ASYNC = "pass a function that is not async"


def is_async_function(function: object) -> bool:
    """Return whether *function*, or its method ``__call__``, was defined with ``async def``."""
    return _is_of_kind(function, iscoroutinefunction)


def check_function(function: object, *, role: str, may_be_async: bool) -> None:
    """Raise TypeError if *function* would not run. *role*, such as "on_lost", names it."""
    if not callable(function):
        raise TypeError(f"{role} must be a function, not {function!r}")
    if _is_of_kind(function, isgeneratorfunction) or _is_of_kind(function, isasyncgenfunction):
        raise TypeError(f"{role} cannot be the generator {function!r}: {_WITHOUT_YIELD}")
    if is_async_function(function) and not may_be_async:
        raise TypeError(f"{role} cannot be {function!r}, as nothing would await it: {_NOT_ASYNC}")


def check_has_run(result: object, *, role: str) -> None:
    """Raise TypeError if a function has returned its work as its *result*, instead of doing it."""
    if isgenerator(result) or isasyncgen(result):
        raise TypeError(f"{role} has returned a generator, which nothing runs: {_WITHOUT_YIELD}")
    if iscoroutine(result):
        result.close()
        raise TypeError(f"{role} has returned a coroutine, which nothing awaits: {_NOT_ASYNC}")


def _is_of_kind(function: object, is_kind: Callable[[object], bool]) -> bool:
    return is_kind(function) or is_kind(type(function).__call__)
