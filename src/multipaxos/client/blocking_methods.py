"""The methods of a store for ordinary, blocking code, derived from the coroutines."""

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import wraps
from typing import Any, Concatenate, ParamSpec, TypeVar

from multipaxos.chain.links import Outcome
from multipaxos.client.async_methods import AsyncMethods
from multipaxos.client.calls import Argument, Text, Timeout
from multipaxos.client.member_list import MemberList
from multipaxos.client.reconfiguration import Reconfiguration
from multipaxos.client.shell import finish

A = TypeVar("A")
P = ParamSpec("P")


def _blocking(
    method: Callable[Concatenate[AsyncMethods, P], Awaitable[A]],
) -> Callable[Concatenate[Any, P], A]:
    """Return *method* as an ordinary one, with the same signature and docstring."""

    @wraps(method)
    def blocking(self: Any, /, *arguments: P.args, **options: P.kwargs) -> A:
        return finish(method(self, *arguments, **options))

    return blocking


class BlockingMethods(ABC):
    """The methods of :class:`AsyncMethods`, for a store whose :meth:`execute` blocks."""

    @abstractmethod
    def execute(self, *command: Argument, timeout_seconds: Timeout = None) -> Outcome:
        """Return the outcome of any *command* as a value, even if it failed."""

    @abstractmethod
    async def _member_list(self) -> MemberList:
        """Return what one server knows about the members. It blocks."""

    @abstractmethod
    async def _reconfigure(self, change: Reconfiguration, *, force: bool) -> int:
        """Make *change*; return the link that holds it. It blocks."""

    async def _execute(self, command: Sequence[Argument], seconds: Timeout) -> Outcome:
        return self.execute(*command, timeout_seconds=seconds)

    _result = AsyncMethods._result  # noqa: SLF001 - the methods below call them
    _count = AsyncMethods._count  # noqa: SLF001

    def scan(self, pattern: Text = "*", *, timeout_seconds: Timeout = None) -> Iterator[Any]:
        """Yield the keys that match *pattern*, fetched in batches."""
        keys = AsyncMethods.scan(self, pattern, timeout_seconds=timeout_seconds)  # type: ignore[arg-type]
        while (key := finish(anext(keys, None))) is not None:
            yield key

    set = _blocking(AsyncMethods.set)
    get = _blocking(AsyncMethods.get)
    compare_and_set = _blocking(AsyncMethods.compare_and_set)
    delete = _blocking(AsyncMethods.delete)
    exists = _blocking(AsyncMethods.exists)
    expire = _blocking(AsyncMethods.expire)
    seconds_left = _blocking(AsyncMethods.seconds_left)
    increment = _blocking(AsyncMethods.increment)
    append = _blocking(AsyncMethods.append)
    set_many = _blocking(AsyncMethods.set_many)
    get_many = _blocking(AsyncMethods.get_many)
    get_versions = _blocking(AsyncMethods.get_versions)
    get_prefix = _blocking(AsyncMethods.get_prefix)
    delete_prefix = _blocking(AsyncMethods.delete_prefix)
    transaction = _blocking(AsyncMethods.transaction)
    keys = _blocking(AsyncMethods.keys)
    size = _blocking(AsyncMethods.size)
    call = _blocking(AsyncMethods.call)
    members = _blocking(AsyncMethods.members)
    add_member = _blocking(AsyncMethods.add_member)
    remove_member = _blocking(AsyncMethods.remove_member)
    replace_member = _blocking(AsyncMethods.replace_member)
    rules = _blocking(AsyncMethods.rules)
    set_rule = _blocking(AsyncMethods.set_rule)
