"""
The steps that the core asks a shell to perform, each with an answer or an error.

The core decides but never waits: it consists of generators that yield steps. A shell performs them
over sockets, blocking (:mod:`multipaxos.client.blocking`) or with asyncio
(:mod:`multipaxos.client.asynchronous`). It has one connection at a time. All deadlines refer to the
core's clock.
"""

from collections.abc import Callable, Generator
from contextlib import closing
from dataclasses import dataclass, replace
from typing import Any, TypeAlias, TypeVar

from multipaxos.errors import MultipaxosError

A = TypeVar("A")

Endpoint: TypeAlias = tuple[str, int]
"""A host and a port."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Open:
    """Connect to *server*, replacing any connection. May raise NotReachableError or ClosedError."""

    server: Endpoint
    deadline: float


@dataclass(frozen=True, slots=True)
class IsOpen:
    """Return whether the connection is usable, as far as this end knows."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Send:
    """
    Send *request*.

    Raises NotReachableError if certainly nothing was sent, NoReplyError if part of it may have
    arrived.
    """

    request: bytes
    deadline: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Receive:
    """
    Return the next reply; an error reply is a hiredis.ReplyError as a value.

    Raises NoReplyError if the connection or the time ends first, ProtocolError for an invalid
    reply. Both close the connection, because a late reply would be taken for the next one.
    """

    deadline: float


@dataclass(frozen=True, slots=True)
class Close:
    """Close the connection, if there is one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Pause:
    """Wait *seconds*."""

    seconds: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Elsewhere:
    """Perform *steps* over a separate connection, and return their result."""

    steps: Generator["ClientStep", Any, Any]


ClientStep: TypeAlias = Open | IsOpen | Send | Receive | Close | Pause | Elsewhere

Steps: TypeAlias = Generator[ClientStep, Any, A]
"""Steps that return a value; each ``yield`` gives the step's answer, or raises its error."""


def cut_short(steps: Steps[A], *, deadline: float, seconds: Callable[[], float]) -> Steps[A | None]:
    """Return the result of *steps*; or abandon them at the *deadline*, and return None."""
    answer: Any = None
    error: MultipaxosError | None = None
    with closing(steps):
        # An answer that came in time is still passed on: it may be the only copy.
        while error is None or seconds() < deadline:
            try:
                step = steps.send(answer) if error is None else steps.throw(error)
            except StopIteration as end:
                result: A = end.value
                return result
            if seconds() >= deadline and not isinstance(step, Close):
                break
            try:
                answer, error = (yield _until(deadline, step, seconds)), None
            except MultipaxosError as met:
                error = met
    return None


def _until(deadline: float, step: ClientStep, seconds: Callable[[], float]) -> ClientStep:
    match step:
        case Receive():
            return Receive(deadline=min(step.deadline, deadline))
        case Open() | Send():
            return replace(step, deadline=min(step.deadline, deadline))
        case Pause():
            return Pause(seconds=max(0.0, min(step.seconds, deadline - seconds())))
        case Elsewhere():
            return Elsewhere(steps=cut_short(step.steps, deadline=deadline, seconds=seconds))
        case _:
            return step
