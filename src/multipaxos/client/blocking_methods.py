"""The methods of a store for ordinary, blocking code, derived from the coroutines."""

from abc import abstractmethod
from collections.abc import Iterator, Sequence
from typing import Any

from typing_extensions import override

from multipaxos.chain.links import Outcome
from multipaxos.client.async_methods import AsyncMethods, Store
from multipaxos.client.calls import Argument, Text, Timeout
from multipaxos.client.shell import blocking, finish


class BlockingMethods(Store):
    """The methods of :class:`AsyncMethods`, for a store whose :meth:`execute` blocks."""

    @abstractmethod
    def execute(self, *command: Argument, timeout_seconds: Timeout = None) -> Outcome:
        """Return the outcome of any *command* as a value, even if it failed."""

    @override
    async def _execute(self, command: Sequence[Argument], seconds: Timeout) -> Outcome:
        return self.execute(*command, timeout_seconds=seconds)

    def scan(self, pattern: Text = "*", *, timeout_seconds: Timeout = None) -> Iterator[Any]:
        """Yield the keys that match *pattern*, fetched in batches."""
        keys = AsyncMethods.scan(self, pattern, timeout_seconds=timeout_seconds)  # type: ignore[arg-type]
        while (key := finish(anext(keys, None))) is not None:
            yield key

    set = blocking(AsyncMethods.set)
    get = blocking(AsyncMethods.get)
    compare_and_set = blocking(AsyncMethods.compare_and_set)
    delete = blocking(AsyncMethods.delete)
    exists = blocking(AsyncMethods.exists)
    expire = blocking(AsyncMethods.expire)
    seconds_left = blocking(AsyncMethods.seconds_left)
    increment = blocking(AsyncMethods.increment)
    append = blocking(AsyncMethods.append)
    set_many = blocking(AsyncMethods.set_many)
    get_many = blocking(AsyncMethods.get_many)
    get_versions = blocking(AsyncMethods.get_versions)
    get_prefix = blocking(AsyncMethods.get_prefix)
    delete_prefix = blocking(AsyncMethods.delete_prefix)
    transaction = blocking(AsyncMethods.transaction)
    keys = blocking(AsyncMethods.keys)
    size = blocking(AsyncMethods.size)
    call = blocking(AsyncMethods.call)
    members = blocking(AsyncMethods.members)
    add_member = blocking(AsyncMethods.add_member)
    remove_member = blocking(AsyncMethods.remove_member)
    replace_member = blocking(AsyncMethods.replace_member)
    rules = blocking(AsyncMethods.rules)
    set_rule = blocking(AsyncMethods.set_rule)
