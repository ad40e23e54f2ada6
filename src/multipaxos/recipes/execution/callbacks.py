"""Calls the callbacks and jobs that a program gives to a recipe."""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from inspect import isawaitable, iscoroutine
from math import inf

from multipaxos.objects.loopless import FinishedCoroutine
from multipaxos.recipes.execution.calls import RecipeCall, RecipeRunner, log
from multipaxos.recipes.execution.limiter import ConcurrencyLimiter
from multipaxos.stores.user_functions import check_function, check_has_run

ERROR_CHARACTERS_MAX = 200


@contextmanager
def log_callback_errors() -> Iterator[None]:
    """Log an exception of a user's callback, which must not end a background job."""
    try:
        yield
    except Exception:  # noqa: BLE001 - a callback may raise anything
        log.exception("a callback raised an exception")


class Callback:
    """
    A user's *function*, which was passed as the argument *role*, such as "on_lost".

    Under asyncio, its coroutines are awaited in the background, one at a time and in order.
    """

    def __init__(self, function: Callable[..., object], runner: RecipeRunner, *, role: str) -> None:
        check_function(function, role=role, may_be_async=runner.is_async)
        self._function = function
        self._runner = runner
        self._role = role
        self._limiter = ConcurrencyLimiter(1, runner.new_event)

    def __call__(self, *arguments: object) -> None:
        """Call the function, and do not wait for a coroutine."""
        result = self._function(*arguments)
        if self._runner.is_async and iscoroutine(result):
            self._runner.new_job(partial(self._await_in_turn, result)).start()
        else:
            check_has_run(result, role=self._role)

    async def _await_in_turn(self, work: Awaitable[object], call: RecipeCall) -> None:
        permit = self._limiter.request_permit()
        try:
            if not permit.is_set():
                await call.wait(permit, inf)
            with log_callback_errors():
                await work
        finally:
            self._limiter.release_permit(permit)


def check_job_has_run(result: object) -> None:
    """Raise TypeError if the *result* of a job that is not awaited shows that its work remains."""
    check_has_run(result, role="the job")
    if isawaitable(result) and not isinstance(result, FinishedCoroutine):
        raise TypeError(
            f"the job has returned {result!r}: use the recipe's Async class to await it"
        )


def require_awaitable(result: object) -> Awaitable[object]:
    """Return the *result* of a job that must be awaited. Raises TypeError."""
    if isawaitable(result):
        return result
    check_has_run(result, role="the job")
    raise TypeError("the job has returned nothing to await: define it with async def")


def summarize_error(error: BaseException) -> str:
    """Return the type of *error* and the first line of its message, fit to be stored."""
    summary = type(error).__name__
    with suppress(Exception):  # The message may be empty, or its __str__ may fail.
        summary += ": " + str(error).strip().splitlines()[0]
    # JSON cannot hold the surrogates that stand for the bytes of a file name, for example.
    return summary[:ERROR_CHARACTERS_MAX].encode(errors="backslashreplace").decode()
