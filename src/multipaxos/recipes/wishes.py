"""
The operations ("wishes") that recipes yield, and their blocking and asyncio interpreters.

A rule is a generator: it yields a wish, is sent the answer, and returns its result. It never
blocks, so the same rule serves threads, asyncio and the simulator.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Generator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Concatenate, Generic, ParamSpec, TypeAlias, TypeVar

from multipaxos.client.async_methods import AsyncMethods
from multipaxos.client.errors import UnknownOutcomeError
from multipaxos.client.following import follow, follow_async
from multipaxos.client.value import Value
from multipaxos.recipes.lock_rules import Look, Sleep
from multipaxos.runtime.clock import boot_seconds

V = TypeVar("V")
S = TypeVar("S", bound="Recipe[Any]")
A = TypeVar("A")
P = ParamSpec("P")
M = TypeVar("M")


@dataclass(frozen=True, slots=True)
class Ask:
    """Run *command*; the answer is its result."""

    command: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Transact:
    """Run *commands* atomically if the *watched* keys match; otherwise the answer is None."""

    commands: Sequence[tuple[str, ...]]
    watched: Mapping[str, str | None] = field(default_factory=dict)


Wish: TypeAlias = Ask | Transact | Look | Sleep
Rule: TypeAlias = Generator[Wish, Any, A]


def ask(*command: str) -> Rule[Any]:
    """Return the result of *command*, or None if its outcome is unknown."""
    try:
        return (yield Ask(command))
    except UnknownOutcomeError:
        return None


def transact(
    watched: Mapping[str, str | None], *commands: tuple[str, ...]
) -> Rule[Sequence[Any] | None]:
    """Return the results of *commands*, or None if they were aborted or the outcome is unknown."""
    try:
        results: Sequence[Any] | None = yield Transact(commands, watched)
    except UnknownOutcomeError:
        return None
    return results


class Recipe(Generic[V]):
    """The base class of recipes: a replicated *value*, with rules as methods."""

    def __init__(self, value: V) -> None:
        """Build on *value*."""
        self.value = value


def blocking(
    rule: Callable[Concatenate[S, P], Rule[A]],
) -> Callable[Concatenate[S, P], A]:
    """Turn *rule* into a blocking method."""

    def method(self: S, /, *arguments: P.args, **options: P.kwargs) -> A:
        return follow(rule(self, *arguments, **options), lambda wish: _fulfil(self.value, wish))

    return _named(method, rule)


def awaiting(
    rule: Callable[Concatenate[S, P], Rule[A]],
) -> Callable[Concatenate[S, P], Awaitable[A]]:
    """Turn *rule* into a coroutine method."""

    async def method(self: S, /, *arguments: P.args, **options: P.kwargs) -> A:
        steps = rule(self, *arguments, **options)
        return await follow_async(steps, lambda wish: _fulfil_async(self.value, wish))

    return _named(method, rule)


def _named(method: M, rule: Callable[..., object]) -> M:
    method.__doc__ = rule.__doc__
    return method


def _fulfil(value: Value, wish: Wish) -> Any:
    match wish:
        case Ask(command=command):
            return value.call(*command)
        case Transact(commands=commands, watched=watched):
            return value.transaction(watched, *commands)
        case Look():
            return boot_seconds()
        case Sleep(seconds=seconds):
            time.sleep(seconds)
            return None


async def _fulfil_async(value: AsyncMethods, wish: Wish) -> Any:
    match wish:
        case Ask(command=command):
            return await value.call(*command)
        case Transact(commands=commands, watched=watched):
            return await value.transaction(watched, *commands)
        case Look():
            return boot_seconds()
        case Sleep(seconds=seconds):
            await asyncio.sleep(seconds)
            return None
