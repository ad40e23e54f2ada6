"""A function that shares a queue with others. An item names its task, and has its arguments."""

from collections.abc import Callable, Iterable, Sequence
from copy import copy
from dataclasses import replace
from functools import update_wrapper
from operator import itemgetter
from typing import Any, Generic, ParamSpec, Self, TypeAlias, TypedDict, TypeVar, cast

from typing_extensions import override

from multipaxos.recipes.queueing.arguments import ArgumentCodec
from multipaxos.recipes.queueing.item import Item
from multipaxos.recipes.queueing.options import Duration, PutOptions
from multipaxos.recipes.queueing.outcomes import Limits
from multipaxos.recipes.queueing.running import Job
from multipaxos.stores.user_functions import is_async_function

P = ParamSpec("P")
R = TypeVar("R")
N_co = TypeVar("N_co", covariant=True)
"""What ``put`` returns: a number or, under asyncio, also a coroutine."""
M_co = TypeVar("M_co", covariant=True)
"""The same for ``put_many``."""
Pick: TypeAlias = Callable[[list[int]], object]
"""Makes the result of ``put`` or ``put_many`` from the numbers of the items."""


class TaskOptions(TypedDict, total=False):
    """
    The options of ``Queue.task``.

    Items refer to a task by its *name* (default: the function's). *attempts*, *retry_seconds*
    and *time_limit_seconds* replace those of the queue. *priority* is the default for its items.
    """

    name: str
    attempts: int
    retry_seconds: Duration
    time_limit_seconds: Duration | None
    priority: int


class Task(Generic[P, R, N_co, M_co]):
    """A function that ``Queue.task`` has registered. Calling it runs the function here and now."""

    def __init__(
        self,
        function: Callable[..., R],
        put: Callable[[Sequence[str], str, PutOptions, Pick], object],
        *,
        name: str,
        takes_item: bool,
        limits: Limits,
        options: PutOptions,
    ) -> None:
        update_wrapper(self, function, updated=())
        self.name = name
        self.function = function
        self.job = Job(self._run, is_async_function(function), limits)
        self._put = put
        self._takes_item = takes_item
        self._options = options
        self._codec = ArgumentCodec(function, name, takes_item=takes_item)

    def __call__(self, /, *arguments: P.args, **keywords: P.kwargs) -> R:
        """Call the function, without the queue."""
        return self.function(*arguments, **keywords)

    @override
    def __repr__(self) -> str:
        return f"<task {self.name!r}>"

    def put(self, /, *arguments: P.args, **keywords: P.kwargs) -> N_co:
        """
        Add an item for this call like ``Queue.put``, and return its number.

        Raises TypeError or ValueError if the arguments do not fit the function's annotations.
        """
        text = self._codec.encode(arguments, keywords)
        return cast("N_co", self._put([text], self.name, self._options, itemgetter(0)))

    def put_many(self, calls: Iterable[tuple[Any, ...]]) -> M_co:
        """Add an item for each tuple of arguments in *calls*, like ``Queue.put_many``."""
        texts = []
        for arguments in calls:
            if not isinstance(arguments, tuple):
                raise TypeError(
                    f"put_many takes a tuple of arguments for each call, as in [(1,), (2,)], and "
                    f"not a {type(arguments).__name__}"
                )
            texts.append(self._codec.encode(arguments, {}))
        return cast("M_co", self._put(texts, self.name, self._options, list))

    def using(
        self,
        *,
        delay_seconds: Duration | None = None,
        priority: int | None = None,
        unique: str | None = None,
    ) -> Self:
        """Return a copy of this task whose items get these options of ``Queue.put``."""
        options: dict[str, Any] = {
            "delay_seconds": delay_seconds,
            "priority": priority,
            "unique": unique,
        }
        changes = {name: value for name, value in options.items() if value is not None}
        task = copy(self)
        task._options = replace(self._options, **changes)  # noqa: SLF001 - of this class
        return task

    def is_redefined_by(self, function: Callable[..., object]) -> bool:
        """Return whether *function* is a new version of this one, as after a module's reload."""
        place = _place_of(function)
        return place == _place_of(self.function) and "<" not in place

    def _run(self, item: Item) -> R:
        call = self._codec.decode(item.text)
        first = [item] if self._takes_item else []
        return self.function(*first, *call.args, **call.kwargs)


def _place_of(function: Callable[..., object]) -> str:
    """Return the dotted path of *function*. That of a lambda or a closure has angle brackets."""
    if hasattr(function, "__self__") or not hasattr(function, "__qualname__"):
        return "<an object>"
    return f"{function.__module__}.{function.__qualname__}"
