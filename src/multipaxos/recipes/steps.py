"""
The steps that a recipe asks a runner to perform, and the requests that are built from them.

A recipe decides but never waits. Its methods are generators that yield steps, so the same code
runs in threads, under asyncio and in the simulator.
"""

import logging
from collections.abc import Callable, Generator, Mapping
from dataclasses import dataclass
from math import inf, isnan
from typing import Any, NamedTuple, Protocol, TypeAlias, TypeVar

from multipaxos.chain.links import Chosen
from multipaxos.client.calls import result_of
from multipaxos.client.errors import (
    CommandError,
    NotReachableError,
    RefusedError,
    UnknownOutcomeError,
)
from multipaxos.client.request_state import TEMPORARY
from multipaxos.errors import MultipaxosError
from multipaxos.machines.patterns import literal
from multipaxos.machines.pipelines import pack_transaction
from multipaxos.machines.sizes import RESULT_LOST, TOO_LARGE
from multipaxos.machines.state_machine import Command

A = TypeVar("A")

GRACE_SECONDS = 1.0
"""How long requests may go on after a deadline. A single attempt has the store's timeout."""
RETRY_SECONDS = 0.1
"""The pause before a failed request is repeated."""

log = logging.getLogger("multipaxos.recipes")


@dataclass(frozen=True, slots=True)
class Execute:
    """Return the outcome of *command*, within *timeout_seconds* and the store's own timeout."""

    command: Command
    timeout_seconds: float = inf


@dataclass(frozen=True, slots=True, kw_only=True)
class Watch:
    """
    Watch *key*, or all keys that start with *prefix*, in the links from *from_link* on.

    The watch replaces any earlier one of this call, and ends with the call.
    """

    from_link: int
    key: str | None = None
    prefix: str | None = None


@dataclass(frozen=True, slots=True)
class NextChange:
    """Return the watch's next change, or None after *timeout_seconds*. May raise ClosedError."""

    timeout_seconds: float = inf


class Signal(Protocol):
    """An event of the runner's kind, which one caller sets for another."""

    def set(self) -> None:
        """End the wait."""

    def is_set(self) -> bool:
        """Tell whether it was set."""


@dataclass(frozen=True, slots=True)
class Wait:
    """Wait until *signal* is set, but at most *seconds*."""

    signal: Any
    seconds: float


@dataclass(frozen=True, slots=True)
class Sleep:
    """Wait *seconds*."""

    seconds: float


RecipeStep: TypeAlias = Execute | Watch | NextChange | Wait | Sleep

Steps: TypeAlias = Generator[RecipeStep, Any, A]
"""
Steps that return a value; each ``yield`` gives the step's answer, or raises its error.

If the caller is cancelled or interrupted, the generator is closed. So ``finally`` runs, but it
must not yield.
"""


def follow(
    steps: Steps[A], perform: Callable[[RecipeStep], Generator[Any, Any, Any]]
) -> Generator[Any, Any, A]:
    """Let *perform* take each of *steps*, and give them its answer or its MultipaxosError."""
    answer: Any = None
    error: MultipaxosError | None = None
    while True:
        try:
            step = steps.send(answer) if error is None else steps.throw(error)
        except StopIteration as end:
            result: A = end.value
            return result
        try:
            answer, error = (yield from perform(step)), None
        except MultipaxosError as met:
            error = met


@dataclass(frozen=True, slots=True)
class Deadline:
    """The reading *at* which a call gives up on *clock*; requests get *grace_seconds* more."""

    clock: Callable[[], float]
    at: float
    grace_seconds: float = 0.0

    @classmethod
    def after(cls, clock: Callable[[], float], timeout_seconds: float | None) -> "Deadline":
        """Return the deadline of a call that waits *timeout_seconds*; None means for ever."""
        if timeout_seconds is not None and isnan(timeout_seconds):
            raise ValueError("timeout_seconds must be a number of seconds or None, not nan")
        seconds = inf if timeout_seconds is None else max(0.0, timeout_seconds)
        return cls(clock, clock() + seconds, GRACE_SECONDS if seconds else inf)

    @property
    def seconds_left(self) -> float:
        """The time until the deadline; negative after it."""
        return self.at - self.clock()

    @property
    def is_over(self) -> bool:
        """Whether the deadline has passed."""
        return self.seconds_left <= 0


NO_DEADLINE = Deadline(lambda: 0.0, inf)
"""A request without a deadline still ends after the store's timeout."""


class Reply(NamedTuple):
    """A command's *result*, and the *link* that holds it or as of which it was read."""

    link: int
    result: Any


def execute(*command: str, deadline: Deadline = NO_DEADLINE) -> Steps[Reply]:
    """Return the reply to *command*, or raise as the store's methods do."""
    seconds = deadline.seconds_left + deadline.grace_seconds
    if seconds <= 0:
        raise NotReachableError("there was no time left to ask a server")
    outcome = yield Execute(command, seconds)
    result = result_of(outcome)
    assert isinstance(outcome, Chosen), "only a chosen update has a result"
    return Reply(outcome.link, result)


def transact(
    watched: Mapping[str, str | None], *commands: Command, deadline: Deadline = NO_DEADLINE
) -> Steps[Reply]:
    """Run *commands* atomically if the *watched* keys have these values; else give None."""
    reply = yield from execute(*pack_transaction(watched, commands), deadline=deadline)
    if TOO_LARGE in (reply.result or ()):
        # The request was repeated, and the chain remembers only its short results.
        raise UnknownOutcomeError(RESULT_LOST)
    return reply


def names_under(prefix: str, deadline: Deadline = NO_DEADLINE) -> Steps[list[str]]:
    """Return the rest of each key that starts with *prefix*, in order."""
    _, keys = yield from execute("KEYS", f"{literal(prefix)}*", deadline=deadline)
    return sorted(key.removeprefix(prefix) for key in keys)


def is_outage(error: MultipaxosError) -> bool:
    """Tell whether *error* means only that the cluster did not serve in time."""
    if isinstance(error, RefusedError):
        return error.code in TEMPORARY
    return isinstance(error, NotReachableError | UnknownOutcomeError)


def is_refusal(error: BaseException) -> bool:
    """Tell whether *error* says that nothing was done, as when the chain is too old or full."""
    return isinstance(error, CommandError | RefusedError) and not is_outage(error)


def offer(steps: Steps[A]) -> Steps[A | None]:
    """Return the result of *steps*; None if the chain refuses one of their requests."""
    try:
        return (yield from steps)
    except MultipaxosError as error:
        if not is_refusal(error):
            raise
        return None


def persist(attempt: Callable[[], Steps[A]], deadline: Deadline) -> Steps[A]:
    """Return the result of *attempt*, repeating it through outages until the *deadline*."""
    while True:
        try:
            return (yield from attempt())
        except MultipaxosError as error:
            if not is_outage(error) or deadline.is_over:
                raise
        yield Sleep(max(0.0, min(RETRY_SECONDS, deadline.seconds_left)))
