"""
The methods of a *store*: the object through which a program uses the replicated data.

The network client, ``Store``, is one kind of store. The methods are written as coroutines that
build on ``execute``. :class:`BlockingMethods` generates blocking versions from the same code. In
the examples, ``store`` and ``dictionary`` are blocking stores.
"""

from abc import ABC, abstractmethod
from collections.abc import (
    AsyncIterator,
    Callable,
    Coroutine,
    Hashable,
    Iterator,
    Mapping,
    Sequence,
)
from functools import cached_property
from inspect import getmembers, isfunction
from itertools import chain, starmap
from math import inf
from types import NoneType
from typing import Any, AnyStr, ParamSpec

from typing_extensions import TypeVar, override

from multipaxos.chain.outcomes import Outcome
from multipaxos.client.calls import (
    Argument,
    Snapshot,
    StrOrBytes,
    Timeout,
    Version,
    check_transaction_results,
    chosen_or_raise,
    compare_and_set_command,
    countdown,
    expect_string,
    expect_strings,
    expect_type,
    get_command,
    result_or_raise,
    to_strings,
    to_ttl_ms,
    transaction_condition,
    version_stamp_command,
)
from multipaxos.client.member_list import Member, MemberList, require_members
from multipaxos.client.sessions.pool import SessionPool
from multipaxos.client.sessions.reconfiguration import Reconfiguration
from multipaxos.client.sessions.servers_clock import ServersClock
from multipaxos.client.transport.backend import blocking, run_blocking
from multipaxos.machines.keyspace.copy_rule import RULE_KEYS
from multipaxos.machines.keyspace.entries import TTL_NO_EXPIRY, TTL_NO_KEY
from multipaxos.machines.pipelines import pack_conditional_transaction
from multipaxos.objects.atomic.attempt import NonAtomicMethod
from multipaxos.objects.atomic.requests import DATABASE_CLAIM_KEYS
from multipaxos.objects.atomic.runner import AtomicRunner
from multipaxos.objects.atomic.thread_runner import LooplessAtomicRunner, ThreadAtomicRunner
from multipaxos.objects.listings import Send, items_of, list_keys, scan_keys
from multipaxos.objects.loopless import is_loop_running

P = ParamSpec("P")
R = TypeVar("R")
Key = TypeVar("Key", str, bytes, default=str)

KEYS_PER_DELETE = 1000
"""
The most keys that ``delete_prefix`` puts in one DEL command. This many keys fit in one request,
even if they all have the maximum length.
"""

ALL_KEYS: Any = "*"
"""The default pattern. With the type ``str``, it could not be the default of a ``Key``."""


class BaseStore(ABC):
    """
    The base class of all stores, with the private coroutines that the public methods call.

    In a blocking store, these coroutines never suspend, so they can run without an event loop.
    ``StoreProtocol`` and ``RecipeStore`` explain the members that dicts and recipes use.
    """

    timeout_seconds: float
    """How long a call waits."""
    _servers_clock: ServersClock | None = None
    _make_pool: Callable[[], SessionPool] | None = None

    @property
    def _restarts_after_halt(self) -> bool:
        return False

    @abstractmethod
    async def _member_list(self) -> MemberList:
        """Return what one server knows about the members."""

    @abstractmethod
    async def _reconfigure(self, change: Reconfiguration, *, force: bool) -> int:
        """Apply *change* to the members or settings; return the number of its log entry."""

    @abstractmethod
    async def _execute(self, command: Sequence[Argument], seconds: Timeout) -> Outcome:
        """Run *command* through the public ``execute``, and return its outcome, even a failure."""

    @abstractmethod
    def _new_atomic_runner(self) -> AtomicRunner:
        """Return what runs this store's transactions; see :meth:`BlockingMethods.atomic`."""

    @cached_property
    def _atomic_runner(self) -> AtomicRunner:
        # Make the other public methods raise inside an atomic function. This is done on first use,
        # so that only a store with atomic functions pays for the check.
        for name, method in getmembers(type(self), isfunction):
            if not name.startswith("_") and name != "atomic":
                vars(self).setdefault(name, NonAtomicMethod(method, self))
        return self._new_atomic_runner()

    def _can_caller_await(self) -> bool:
        return is_loop_running()

    def _atomic_without_loop(self, function: Callable[..., Any]) -> Callable[..., Any]:
        return self._atomic_runner.wrap(function)

    def _locations(self) -> Sequence[Hashable]:
        return [id(self)]

    async def _execute_typed(
        self, command: Sequence[Argument], seconds: Timeout, *types: type
    ) -> Any:
        """Return the result of *command*, which must have one of these *types*."""
        outcome = await self._execute(command, seconds)
        return expect_type(result_or_raise(outcome), *types)

    def _tuple_sender(self, seconds: Timeout) -> Send:
        """Return a function that runs a command whose result is a tuple."""
        return lambda command: self._execute_typed(command, seconds, tuple)

    async def _execute_int(self, command: Sequence[Argument], seconds: Timeout) -> int:
        return int(await self._execute_typed(command, seconds, int))


class AsyncMethods(BaseStore):
    """
    The methods of an asyncio store.

    They run commands through :meth:`execute` and return the result. If a command does not succeed,
    they raise RefusedError, CommandError or UnknownOutcomeError. They may also raise whatever
    :meth:`execute` raises. *timeout_seconds* replaces the store's timeout for one call.

    These methods must not call each other, because :class:`BlockingMethods` reuses their code, and
    in that class the public methods cannot be awaited.
    """

    @abstractmethod
    async def execute(self, *command: Argument, timeout_seconds: Timeout = None) -> Outcome:
        """Run any *command* and return its outcome. A failed outcome is returned, not raised."""

    @override
    async def _execute(self, command: Sequence[Argument], seconds: Timeout) -> Outcome:
        return await self.execute(*command, timeout_seconds=seconds)

    @override
    def _new_atomic_runner(self) -> AtomicRunner:
        from multipaxos.objects.atomic.async_runner import AsyncAtomicRunner  # noqa: PLC0415 - it imports asyncio

        return AsyncAtomicRunner(self)

    @override
    def _atomic_without_loop(self, function: Callable[..., Any]) -> Callable[..., Any]:
        return LooplessAtomicRunner(self).wrap(function)

    def _execute_from_thread(self, command: Sequence[Argument], seconds: float) -> Outcome:
        raise NotImplementedError

    def atomic(self, function: Callable[P, R]) -> Callable[P, Coroutine[Any, Any, R]]:
        """
        Make the plain *function* atomic, as :meth:`BlockingMethods.atomic` does. Await its calls.

        Concurrent calls run one after the other on the event loop, and share a commit.

        FastAPI and tenacity accept the result as a coroutine function, but another atomic function
        cannot call their wrappers. mypy expects an ``await`` at a nested call, so call an
        undecorated function there.
        """
        return self._atomic_runner.wrap(function)

    # -- one value, or one key ---------------------------------------------------------------------

    async def set(
        self,
        *arguments: Argument,
        nx: bool = False,
        xx: bool = False,
        expires_seconds: float | None = None,
        timeout_seconds: Timeout = None,
    ) -> bool:
        """
        Set a value; return whether it was set.

        ``set(key, value)`` sets a key. ``set(value)`` is only for a state machine of your own whose
        ``SET`` takes no key.

        With *nx*, the key is set only if it does not exist yet; with *xx*, only if it does exist.
        With *expires_seconds*, the key expires that many seconds after the call, never earlier.

        >>> dictionary.set("colour", "blue", nx=True)
        True
        >>> dictionary.set("colour", "red", nx=True)
        False
        """
        options: list[str] = []
        if nx:
            options.append("NX")
        if xx:
            options.append("XX")
        if expires_seconds is not None:
            options += ["PX", to_ttl_ms(expires_seconds)]
        has_key = len(arguments) == 2  # noqa: PLR2004 - key and value
        if not has_key and (options or len(arguments) != 1):
            raise TypeError("set takes a key and a value")
        return bool(await self._execute_typed(("SET", *arguments, *options), timeout_seconds, bool))

    async def get(self, *key: AnyStr, timeout_seconds: Timeout = None) -> AnyStr | None:
        """
        Return the value of *key*, or None if there is none.

        Without *key*, read the value that has no key, which is written with the key ``""``.

        >>> dictionary.get("shape") is None
        True
        """
        command = get_command("get", key)
        value: AnyStr | None = await self._execute_typed(
            command, timeout_seconds, str, bytes, NoneType
        )
        return value

    async def compare_and_set(
        self, *arguments: Argument | None, timeout_seconds: Timeout = None
    ) -> bool:
        """
        Set a value to *new* if it now equals *expected*; return whether it was set.

        The *arguments* are ``(key, expected, new)``. If *expected* is None, the key must not exist
        yet. ``(expected, new)`` is only for a state machine of your own whose ``CAS`` takes no key.

        >>> dictionary.compare_and_set("turn", None, "ann")
        True
        >>> dictionary.compare_and_set("turn", "bob", "ann")
        False
        """
        command = compare_and_set_command(*arguments)
        return bool(await self._execute_typed(command, timeout_seconds, bool))

    # -- many keys --------------------------------------------------------------------------------

    async def delete(self, *keys: StrOrBytes, timeout_seconds: Timeout = None) -> int:
        """
        Delete *keys*; return how many existed.

        >>> dictionary.set_many({"a": "1", "b": "2"})
        >>> dictionary.delete("a", "b", "c")
        2
        """
        if not keys:
            return 0
        return await self._execute_int(("DEL", *keys), timeout_seconds)

    async def exists(self, *keys: StrOrBytes, timeout_seconds: Timeout = None) -> int:
        """Return how many of *keys* exist; a repeated key counts each time."""
        if not keys:
            return 0
        return await self._execute_int(("EXISTS", *keys), timeout_seconds)

    async def expire(
        self, key: StrOrBytes, seconds: float | None, *, timeout_seconds: Timeout = None
    ) -> bool:
        """
        Expire *key* in *seconds*, or never if that is None; return whether that changed anything.

        >>> dictionary.set("session", "ann", expires_seconds=60)
        True
        >>> dictionary.expire("session", None)
        True
        >>> dictionary.seconds_left("session")
        inf
        """
        command = ("PERSIST", key) if seconds is None else ("PEXPIRE", key, to_ttl_ms(seconds))
        return await self._execute_int(command, timeout_seconds) > 0

    async def seconds_left(
        self, key: StrOrBytes, *, timeout_seconds: Timeout = None
    ) -> float | None:
        """Return the time to live of *key*: inf without an expiry, None if it does not exist."""
        ttl_ms = await self._execute_int(("PTTL", key), timeout_seconds)
        if ttl_ms == TTL_NO_KEY:
            return None
        if ttl_ms == TTL_NO_EXPIRY:
            return inf
        return ttl_ms / 1000

    async def increment(
        self, key: StrOrBytes, amount: int = 1, *, timeout_seconds: Timeout = None
    ) -> int:
        """
        Add *amount* to the integer at *key*, or to 0 if there is none; return the sum.

        >>> dictionary.increment("visits")
        1
        >>> dictionary.increment("visits", 10)
        11
        >>> dictionary.set("visits", "many")
        True
        >>> dictionary.increment("visits")
        Traceback (most recent call last):
        multipaxos.client.errors.CommandError: value is not an integer or out of range
        """
        if type(amount) is not int:
            raise TypeError(f"amount must be a whole number, not {amount!r}")
        return await self._execute_int(("INCRBY", key, str(amount)), timeout_seconds)

    async def append(
        self, key: StrOrBytes, text: StrOrBytes, *, timeout_seconds: Timeout = None
    ) -> int:
        """Append *text* to the value of *key*; return the new length in bytes."""
        return await self._execute_int(("APPEND", key, text), timeout_seconds)

    async def set_many(
        self, texts: Mapping[AnyStr, Argument], *, timeout_seconds: Timeout = None
    ) -> None:
        """Set all these keys in one step: no reader sees only some of them set."""
        if texts:
            keys_and_values: Iterator[Argument] = chain.from_iterable(texts.items())
            await self._execute_typed(("MSET", *keys_and_values), timeout_seconds, bool)

    async def get_many(self, *keys: AnyStr, timeout_seconds: Timeout = None) -> list[AnyStr | None]:
        """Return the values of *keys* at one moment; None for each key that does not exist."""
        if not keys:
            return []
        values: tuple[Any, ...] = await self._execute_typed(("MGET", *keys), timeout_seconds, tuple)
        return [*map(expect_string, values)]

    async def get_versions(
        self, *keys: AnyStr, timeout_seconds: Timeout = None
    ) -> dict[AnyStr, Version]:
        """
        Return the versions of *keys* at one moment, to pass to :meth:`transaction`.

        A version consists of the key's value and a *stamp*: a random id that lasts until the key is
        next written. This call stores a new stamp for each existing key that has none, so it counts
        as a write.
        """
        if not keys:
            return {}
        commands: list[Any] = [("MGET", *keys), *map(version_stamp_command, keys)]
        transaction = pack_conditional_transaction((), commands)
        values, *stamps = await self._execute_typed(transaction, timeout_seconds, tuple)
        return dict(zip(keys, map(Version, values, to_strings(stamps)), strict=True))

    async def get_prefix(
        self, prefix: AnyStr, *, timeout_seconds: Timeout = None
    ) -> Snapshot[AnyStr]:
        """
        Return the keys that begin with *prefix* and their values, all at one moment, as a dict.

        The result's ``link`` attribute is the position in the replicated log at which the keys were
        read. Pass it to ``watch`` as *from_link* to see every change made after that moment.

        >>> dictionary.set_many({"db/host": "alpha", "db/port": 5432, "debug": "no"})
        >>> dictionary.get_prefix("db/")
        {'db/host': 'alpha', 'db/port': '5432'}
        """
        chosen = chosen_or_raise(await self._execute(("GETPREFIX", prefix), timeout_seconds))
        snapshot = Snapshot(items_of(chosen.result))
        snapshot.link = chosen.link
        return snapshot

    async def delete_prefix(self, prefix: StrOrBytes, *, timeout_seconds: Timeout = None) -> int:
        """
        Delete the keys that begin with *prefix*; return how many were deleted.

        It lists them, then deletes up to 1,000 in each step. A key that is added meanwhile stays.

        >>> dictionary.set_many({"job[1]/a": "1", "job[1]/b": "2", "job1/a": "3"})
        >>> dictionary.delete_prefix("job[1]/")
        2
        """
        time_left = countdown(timeout_seconds)
        listed = await list_keys(self._tuple_sender(time_left()), *to_strings([prefix]))
        # Clearing a dict must not remove a database's protection from eviction, or its copies.
        keys = [key for key in listed if key not in DATABASE_CLAIM_KEYS and key not in RULE_KEYS]
        deleted = 0
        for start in range(0, len(keys), KEYS_PER_DELETE):
            batch = keys[start : start + KEYS_PER_DELETE]
            deleted += await self._execute_int(("DEL", *batch), time_left())
        return deleted

    async def transaction(
        self,
        watched: Mapping[AnyStr, Argument | Version | None],
        *commands: Sequence[Argument],
        timeout_seconds: Timeout = None,
    ) -> list[Any] | None:
        """
        Run *commands* atomically, provided that the keys in *watched* are as expected.

        *watched* maps each key to its expected value, to a version from :meth:`get_versions`, or to
        None if the key must not exist. If any key differs, do nothing and return None. Otherwise,
        run the commands once and return their results.

        If a command fails, this raises TransactionError, which has all results. As in Redis, the
        other commands have then taken effect.

        >>> dictionary.set("stock", "3")
        True
        >>> dictionary.transaction({"stock": "3"}, ("DECR", "stock"), ("SET", "order:17", "ann"))
        [2, True]
        >>> dictionary.transaction({"stock": "3"}, ("DECR", "stock")) is None
        True
        """
        command = pack_conditional_transaction(
            starmap(transaction_condition, watched.items()),
            commands,  # type: ignore[arg-type]
        )
        results = await self._execute_typed(command, timeout_seconds, tuple, NoneType)
        if results is None:
            return None
        check_transaction_results(results)
        return list(results)

    async def keys(self, pattern: Key = ALL_KEYS, *, timeout_seconds: Timeout = None) -> list[Key]:
        """Return the keys that match *pattern*: ``*``, ``?``, ``[abc]``, as in Redis."""
        return expect_strings(await self._execute_typed(("KEYS", pattern), timeout_seconds, tuple))

    async def scan(
        self, pattern: Key = ALL_KEYS, *, timeout_seconds: Timeout = None
    ) -> AsyncIterator[Key]:
        """
        Yield the keys that match *pattern*, fetched in batches.

        A key that exists throughout is yielded; one that is added or deleted meanwhile may or may
        not be. The timeout applies to each batch separately.

        >>> dictionary.set_many({"user:1": "ann", "user:2": "bob"})
        >>> sorted(dictionary.scan("user:*"))
        ['user:1', 'user:2']
        """
        async for key in scan_keys(self._tuple_sender(timeout_seconds), pattern):
            yield key

    async def size(self, *, timeout_seconds: Timeout = None) -> int:
        """Return the number of keys."""
        return await self._execute_int(("DBSIZE",), timeout_seconds)

    # -- any command -------------------------------------------------------------------------------

    async def call(self, *command: Argument, timeout_seconds: Timeout = None) -> Any:
        """
        Run any *command* and return its result. Raises CommandError if the command fails.

        This also works for commands that you have defined in a state machine of your own.

        >>> dictionary.call("SET", "colour", "blue", "GET") is None
        True
        >>> dictionary.call("INCR", "colour")
        Traceback (most recent call last):
        multipaxos.client.errors.CommandError: value is not an integer or out of range
        """
        return result_or_raise(await self._execute(command, timeout_seconds))

    # -- members and shared settings ---------------------------------------------------------------

    async def members(self) -> tuple[Member, ...]:
        """
        Return the members as one server knows them, including those that do not vote yet.

        Raises CommandError if an older version created the cluster and some servers still run it.

        A server that is cut off reports outdated members and rules, and refuses changes. Call
        :meth:`get` first, which moves a client to a server that reaches a majority.
        """
        return require_members(await self._member_list()).members

    async def add_member(self, uid: str, *, peer: str, client: str, force: bool = False) -> int:
        """
        Add server *uid* to the cluster; return the number of the log entry that records the change.

        *peer* is the server's address for other servers, and *client* is its address for clients.
        The new server gets a vote as soon as it is running and has caught up. Until then, no other
        server can be added, replaced or removed. :meth:`members` shows whether it votes yet.

        Like any change of the members or shared settings, this raises RefusedError if too few
        members would be responding to form a quorum after the change. *force* skips that check,
        and may leave the cluster unable to decide anything.
        """
        return await self._reconfigure(("MEMBERS", "ADD", uid, peer, client), force=force)

    async def remove_member(self, uid: str, *, force: bool = False) -> int:
        """
        Remove server *uid*; return the number of the log entry that records the change.

        The server may be a voting member, or one that does not vote yet. Keep it running until the
        following log entry has been decided, because the cluster may need it until then.
        """
        return await self._reconfigure(("MEMBERS", "REMOVE", uid), force=force)

    async def replace_member(
        self, old: str, uid: str, *, peer: str, client: str, force: bool = False
    ) -> int:
        """
        Replace the member *old* with the new server *uid*.

        The new server takes over the old member's vote once it has caught up. Return the number of
        the log entry that records the change.
        """
        return await self._reconfigure(("MEMBERS", "REPLACE", old, uid, peer, client), force=force)

    async def rules(self) -> dict[str, int]:
        """Return the settings that all servers share (the *rules*), by name."""
        return dict(require_members(await self._member_list()).rules)

    async def set_rule(self, name: str, value: int, *, force: bool = False) -> int:
        """
        Set the cluster-wide setting (the *rule*) called *name* to *value*.

        Return the number of the log entry that records the change. The new value takes effect with
        the following log entry.
        """
        return await self._reconfigure(("RULES", "SET", name, str(value)), force=force)


class BlockingMethods(BaseStore):
    """
    The methods of a blocking store, such as ``get`` and ``set``.

    They are generated from the coroutines of :class:`AsyncMethods`.
    """

    @abstractmethod
    def execute(self, *command: Argument, timeout_seconds: Timeout = None) -> Outcome:
        """Run any *command* and return its outcome. A failed outcome is returned, not raised."""

    @override
    async def _execute(self, command: Sequence[Argument], seconds: Timeout) -> Outcome:
        return self.execute(*command, timeout_seconds=seconds)

    @override
    def _new_atomic_runner(self) -> AtomicRunner:
        return ThreadAtomicRunner(self)

    def atomic(self, function: Callable[P, R]) -> Callable[P, R]:
        """
        Make *function* atomic: all that a call does to this store's dicts happens at one instant.

        The function runs in this process, several times for each call, so it must have no side
        effects. If it raises, the caller gets the exception, and nothing is written. A call ends
        within the store's timeout. Only after UnknownOutcomeError may it have taken effect, once.

        >>> from multipaxos import ReplicatedDict
        >>> stock = ReplicatedDict(dictionary, "stock/", type=int)
        >>> @dictionary.atomic
        ... def deliver(item: str, count: int) -> int:
        ...     stock[item] = stock.get(item, 0) + count
        ...     return stock[item]
        >>> deliver("nails", 3), deliver("nails", 4)
        (3, 7)
        """
        return self._atomic_runner.wrap(function)

    def scan(self, pattern: Key = ALL_KEYS, *, timeout_seconds: Timeout = None) -> Iterator[Key]:
        """Yield the keys that match *pattern*, fetched in batches."""
        keys = AsyncMethods.scan(self, pattern, timeout_seconds=timeout_seconds)  # type: ignore[arg-type]
        while (key := run_blocking(anext(keys, None))) is not None:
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
