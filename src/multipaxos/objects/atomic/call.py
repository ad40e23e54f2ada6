"""
One call of an atomic function, through all its attempts.

A call that keeps conflicting reserves its keys, which briefly makes other callers' commits fail.
"""

import pickle
from collections.abc import AsyncIterator, Callable, ItemsView, Iterator, ValuesView
from contextlib import suppress
from contextvars import Context, copy_context
from copy import deepcopy
from dataclasses import dataclass, field
from functools import partial
from io import IOBase
from types import CoroutineType
from typing import Any

from multipaxos.client.errors import NotReachableError, RefusedError, UnknownOutcomeError
from multipaxos.objects.atomic.attempt import (
    CURRENT_ATTEMPT,
    Addition,
    Attempt,
    BufferedWrite,
    JsonByKey,
    QueueReads,
)
from multipaxos.objects.atomic.inner_calls import INNER_CALLS, InnerCalls
from multipaxos.objects.codecs.introspection import SCALARS, reachable_objects
from multipaxos.objects.codecs.origin_registry import ORIGIN_REGISTRY
from multipaxos.objects.listings import Listing

NOT_PLAIN_FUNCTION_MESSAGE = "an atomic function must be a plain def, without async, await or yield"
NOT_READ_IN_TIME = "its keys could not be read in time"

CONFLICTS_BEFORE_RESERVING = 3
"""After this many conflicts, a call reserves the keys that it has seen others change."""
RESERVE_AFTER_SECONDS = 0.2
"""A slow call reserves keys sooner, once conflicts have cost it this much time."""
CONFLICTS_BEFORE_RESERVING_ALL = 6
"""After this many conflicts, a call reserves all keys that it reads."""
EXTENDED_ATTEMPTS_MAX = 5
"""After more attempts, large replies use up a call's time, so that endless conflicts end it."""
FAILURES_PER_CHECK = 5
"""Under contention, a call checks for invalid reservations once in this many failures."""


def make_argument_copier(arguments: list[Any]) -> Callable[[Attempt], list[Any]]:
    """Return a function that copies the data in *arguments*, so that an attempt may change it."""
    if SCALARS.issuperset(map(type, arguments)):
        return lambda _: arguments
    # Opaque objects are not plain data. They are shared instead of copied.
    objects, opaque_objects = reachable_objects(arguments)
    shared = {id(part): part for part in opaque_objects}
    if any(isinstance(part, Iterator) for part in shared.values()):
        raise TypeError("an atomic function runs several times: pass it a list, not an iterator")
    has_tracked_objects = any(object_id in ORIGIN_REGISTRY.entries for object_id in objects)
    if not (shared or has_tracked_objects):
        with suppress(Exception):  # A local class cannot be pickled, for example.
            pickled = pickle.dumps(arguments)  # Much quicker than deepcopy.
            return lambda _: pickle.loads(pickled)  # noqa: S301 - our own pickle
    return partial(_copy_arguments, arguments, shared)


def _copy_arguments(arguments: list[Any], shared: dict[int, object], attempt: Attempt) -> list[Any]:
    copies = dict(shared)
    try:
        arguments = deepcopy(arguments, copies)
    except Exception as error:
        message = (
            f"an atomic function runs several times, but its arguments cannot be copied: {error}"
        )
        raise TypeError(message) from error
    attempt.origins.add_copies(copies)
    return arguments


def _check_result(result: object) -> None:
    """Raise TypeError if a part of *result* would run after the call, outside its snapshot."""
    _, opaque_objects = reachable_objects(result)
    for part in opaque_objects:
        if isinstance(part, ValuesView | ItemsView):
            _check_result([*part])
        if isinstance(part, CoroutineType):
            part.close()
            raise TypeError(NOT_PLAIN_FUNCTION_MESSAGE)
        if isinstance(part, Iterator | AsyncIterator) and not isinstance(part, IOBase):
            raise TypeError(
                f"an atomic function cannot return a lazy {type(part).__name__}, which would run "
                "after the call: return a list"
            )


@dataclass(slots=True, eq=False, kw_only=True)
class AtomicCall:
    """A function with its arguments, and the state that is kept between its attempts."""

    function: Callable[..., Any]
    copy_arguments: Callable[[Attempt], list[Any]]
    """Returns an attempt's positional arguments, followed by the values for *keywords*."""
    keywords: tuple[str, ...]
    timeout_seconds: float
    deadline: float
    commit_deadline: float
    """No commit is sent after this time, since its outcome would probably be unknown."""
    context: Context = field(default_factory=copy_context)
    wake: Callable[[], None] = lambda: None
    """Wakes the caller, if another task or thread runs the call."""

    read_set: JsonByKey = field(default_factory=dict)
    """The keys that the last attempt needed, with the values that it saw."""
    queue_reads: QueueReads = field(default_factory=dict)
    listings: dict[Listing, None] = field(default_factory=dict)
    """The listings, pages and counts that the function has asked for."""
    writes: list[BufferedWrite] = field(default_factory=list)
    """What the last attempt would write."""
    additions: list[Addition] = field(default_factory=list)
    """What the last attempt would add to queues."""
    attempt_count: int = 0
    conflict_count: int = 0
    """How many attempts have failed because of other writers."""
    failed_reservations: int = 0
    """How often another caller had already reserved one of the keys."""
    contended_keys: set[str] = field(default_factory=set)
    """The keys that have changed between two attempts."""
    round_seconds: float = 0.0
    """How long the last round of reading, running and committing took."""
    read_failure: str = NOT_READ_IN_TIME
    """Why the read has not succeeded; empty once it has."""
    reservation_error: str = ""
    """Why the servers refused a reservation, if they did."""
    invalid_reservations: set[str] = field(default_factory=set)
    """The reservation keys in which somebody has stored unrelated data."""
    is_committing: bool = False
    is_done: bool = False

    _last_read_values: JsonByKey = field(default_factory=dict)
    """The part of *read_set* that the last snapshot really contained."""
    _failed_inner_calls: set[int] = field(default_factory=set)
    """The numbers of the inner calls that have raised in any attempt."""
    _result: Any = None
    _last_attempt: Attempt | None = None
    _error: BaseException | None = None
    """What the last attempt has raised."""
    _failure: BaseException | None = None
    """The error that has ended the call. An attempt may still be running in another thread then."""

    def run_attempt(self, attempt: Attempt) -> None:
        """
        Run the function once, and keep its result or its exception.

        The attempt reads from a snapshot of prefetched keys. If it needs any other key,
        ``has_all_reads`` becomes false, and it must be repeated.
        """
        self.attempt_count += 1
        self.writes = []
        self.additions = []
        self._error = None
        self._last_attempt = attempt
        try:
            self.context.copy().run(self._call_function, attempt)
        except BaseException as error:  # noqa: BLE001 - the caller gets it
            self._error = error
        attempt.has_ended = True
        if isinstance(self._error, KeyboardInterrupt | SystemExit):
            self.finish()
        elif not attempt.has_all_reads:
            # Nobody gets the error, and its traceback would keep the whole attempt alive.
            self._error = self._last_attempt = None
        values = attempt.snapshot.json_by_key
        changed = {key for key, value in self._last_read_values.items() if values.get(key) != value}
        if changed and not attempt.has_all_reads and len(attempt.read_set) <= len(self.read_set):
            self.conflict_count += 1  # A changed value has led the function to another key.
        self.contended_keys = self.contended_keys | changed  # A worker thread may be reading it.
        self._last_read_values = {
            key: value for key, value in attempt.read_set.items() if key in values
        }
        self.read_set = attempt.read_set
        self.queue_reads = attempt.queue_reads
        self.listings |= attempt.listings

    def _call_function(self, attempt: Attempt) -> None:
        CURRENT_ATTEMPT.set(attempt)
        inner_calls = InnerCalls(attempt, self._failed_inner_calls)
        INNER_CALLS.set(inner_calls)
        arguments = self.copy_arguments(attempt)
        positional_count = len(arguments) - len(self.keywords)
        options = dict(zip(self.keywords, arguments[positional_count:], strict=True))
        self._result = self.function(*arguments[:positional_count], **options)
        _check_result(self._result)
        inner_calls.check()
        if attempt.has_all_reads:
            self.writes = attempt.writes()
            self.additions = attempt.additions

    @property
    def is_writer(self) -> bool:
        """Whether the last attempt has anything to commit."""
        return bool(self.writes or self.additions)

    @property
    def keys_to_reserve(self) -> set[str]:
        """The keys that others should leave alone during its next attempt."""
        is_late = self.conflict_count * self.round_seconds >= RESERVE_AFTER_SECONDS
        should_reserve = is_late or self.conflict_count >= CONFLICTS_BEFORE_RESERVING
        if not (self.contended_keys and should_reserve):
            return set()
        if self.conflict_count < CONFLICTS_BEFORE_RESERVING_ALL:
            return self.contended_keys
        return {*self.read_set}

    @property
    def should_verify_reservations(self) -> bool:
        """Whether it is worth a request to check that the blocking reservations are valid."""
        if not self.contended_keys:
            return self.conflict_count >= CONFLICTS_BEFORE_RESERVING
        return (self.conflict_count + self.failed_reservations) % FAILURES_PER_CHECK == 0

    def extend(self, seconds: float) -> None:
        """Give the call *seconds* more, which it has spent waiting for a large reply."""
        if self.attempt_count <= EXTENDED_ATTEMPTS_MAX:
            self.deadline += seconds
            self.commit_deadline += seconds

    def finish(self, error: BaseException | None = None) -> None:
        """End the call with *error*, or else with the outcome of its last attempt."""
        if not self.is_done:
            self._failure = error
            self.is_done = True
            self.wake()

    def give_up(self) -> None:
        """End the call, unless it has ended, with an error that says how far it has got."""
        if self.is_committing:
            self.finish(UnknownOutcomeError("the commit was sent, and no answer came in time"))
        elif self.read_failure:
            self.finish(NotReachableError(f"nothing was written: {self.read_failure}"))
        elif not self.is_done:
            if self.conflict_count:
                advice = "others keep writing the keys that it uses"
            else:
                advice = "keep it short, read many keys with get_many, and pass it any random key"
            if self.reservation_error:
                advice += f", and it could not make them wait: {self.reservation_error}"
            problem = f"the atomic function ran out of time after {self.attempt_count} runs"
            self.finish(RefusedError(f"{problem}, and wrote nothing: {advice}"))

    def result(self) -> Any:
        """Return the result of the call, which has ended, or raise its exception."""
        attempt = self._last_attempt
        error = self._error if self._failure is None else self._failure
        if attempt and attempt.has_ended:
            attempt.remember_origins(is_committed=error is None)
        if error is not None:
            raise error
        for callback in attempt.after_commit if attempt else ():
            callback()
        return self._result
