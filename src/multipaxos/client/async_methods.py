"""The asyncio methods of a replicated value; all of them build on ``execute``."""

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Any, AnyStr, TypeVar, overload

from multipaxos.chain.links import Outcome
from multipaxos.client import amending, calls
from multipaxos.client.amending import Amendment
from multipaxos.client.calls import Call, Text
from multipaxos.client.roster import Member, Roster, members_of, rules_of

A = TypeVar("A")


class AsyncMethods(ABC):
    """
    Methods that return the results of :meth:`execute`, and raise its failed outcomes as errors.

    All may raise RefusedError, CommandError and
    UnknownOutcomeError, and whatever :meth:`execute` raises.
    """

    @abstractmethod
    async def execute(self, *command: Text) -> Outcome:
        """Return the outcome of any *command* as a value, even if it failed."""

    @abstractmethod
    async def _roster(self) -> Roster:
        """Return what one server knows about the members."""

    @abstractmethod
    async def _amend(self, amendment: Amendment, *, force: bool) -> int:
        """Make the change *amendment*; return the link that holds it."""

    async def call(self, *command: Text) -> Any:
        """Return the result of any *command*; CommandError if it failed."""
        return calls.result_of(await self.execute(*command))

    # -- one value, or one key ---------------------------------------------------------------------

    @overload
    async def set(self, value: Text, /) -> bool: ...

    @overload
    async def set(
        self,
        key: Text,
        value: Text,
        /,
        *,
        nx: bool = False,
        xx: bool = False,
        expires_seconds: float | None = None,
    ) -> bool: ...

    async def set(
        self,
        *arguments: Text,
        nx: bool = False,
        xx: bool = False,
        expires_seconds: float | None = None,
    ) -> bool:
        """
        Set the value, or the value of a key; return whether it was set.

        See :meth:`Value.set`.
        """
        return await self._call(
            calls.set_value(*arguments, nx=nx, xx=xx, expires_seconds=expires_seconds)
        )

    @overload
    async def get(self, key: bytes, /) -> bytes | None: ...

    @overload
    async def get(self, *key: str) -> str | None: ...

    async def get(self, *key: Text) -> Any:
        """Return the value, or the value of *key*; None if there is none."""
        return await self._call(calls.get(*key))

    @overload
    async def compare_and_set(self, expected: Text | None, new: Text, /) -> bool: ...

    @overload
    async def compare_and_set(self, key: Text, expected: Text | None, new: Text, /) -> bool: ...

    async def compare_and_set(self, *arguments: Text | None) -> bool:
        """Set the value, or that of a key, to *new* if it is *expected*; return whether it was."""
        return await self._call(calls.compare_and_set(*arguments))

    # -- many keys --------------------------------------------------------------------------------

    async def delete(self, *keys: Text) -> int:
        """Delete *keys*; return how many existed."""
        return await self._call(calls.delete(*keys))

    async def exists(self, *keys: Text) -> int:
        """Return how many of *keys* exist; a repeated key counts each time."""
        return await self._call(calls.exists(*keys))

    async def expire(self, key: Text, seconds: float | None) -> bool:
        """Expire *key* in *seconds*, or never if that is None. See :meth:`Value.expire`."""
        return await self._call(calls.expire(key, seconds))

    async def seconds_left(self, key: Text) -> float | None:
        """Return the time to live of *key*: inf without an expiry, None if it does not exist."""
        return await self._call(calls.seconds_left(key))

    async def increment(self, key: Text, amount: int = 1) -> int:
        """Add *amount* to the whole number at *key*, or to 0 if there is none; return the sum."""
        return await self._call(calls.increment(key, amount))

    async def append(self, key: Text, text: Text) -> int:
        """Append *text* to the value of *key*; return the new length in bytes."""
        return await self._call(calls.append(key, text))

    async def set_many(self, texts: Mapping[str, Text] | Mapping[bytes, Text]) -> None:
        """Set all these keys in one step: no reader sees only some of them set."""
        await self._call(calls.set_many(texts))

    async def get_many(self, *keys: AnyStr) -> list[AnyStr | None]:
        """Return the values of *keys* at one moment; None for each key that does not exist."""
        return await self._call(calls.get_many(*keys))

    async def transaction(
        self,
        watched: Mapping[str, Text | None] | Mapping[bytes, Text | None],
        *commands: Sequence[Text],
    ) -> list[Any] | None:
        """Run *commands* atomically if the *watched* keys have these values: see :class:`Value`."""
        return await self._call(calls.transaction(watched, commands))

    @overload
    async def keys(self, pattern: bytes) -> list[bytes]: ...

    @overload
    async def keys(self, pattern: str = "*") -> list[str]: ...

    async def keys(self, pattern: Text = "*") -> list[Any]:
        """Return the keys that match *pattern*: ``*``, ``?``, ``[abc]``, as in Redis."""
        return await self._call(calls.keys(pattern))

    @overload
    def scan(self, pattern: bytes) -> AsyncIterator[bytes]: ...

    @overload
    def scan(self, pattern: str = "*") -> AsyncIterator[str]: ...

    async def scan(self, pattern: Text = "*") -> AsyncIterator[Any]:
        """Yield the keys that match *pattern*, fetched in batches. See :meth:`Value.scan`."""
        cursor = ""
        while cursor != calls.SCAN_END:
            cursor, found = await self._call(calls.scan(cursor or calls.SCAN_END, pattern))
            for key in found:
                yield key

    async def size(self) -> int:
        """Return the number of keys."""
        return await self._call(calls.size())

    # -- members and rules -------------------------------------------------------------------------

    async def members(self) -> tuple[Member, ...]:
        """
        Return the servers that vote, and those that are expected, as one server knows them.

        Raises CommandError if an older version founded the chain and some servers still run it.
        """
        return members_of(await self._roster())

    async def add_member(self, uid: str, *, peer: str, client: str, force: bool = False) -> int:
        """
        Add server *uid* at these addresses; return the link that holds the change.

        The server is expected from then on. It votes as soon as it runs and has caught up, which
        :meth:`members` shows. This and all other changes are refused (RefusedError) if too few
        members answer to continue afterwards. *force* skips that check, and may leave the cluster
        unable to decide anything.
        """
        amendment = amending.add(uid, peer=peer, client=client)
        return await self._amend(amendment, force=force)

    async def remove_member(self, uid: str, *, force: bool = False) -> int:
        """
        Remove *uid*, whether it votes or is only expected; return the link that holds the change.

        Keep the server running until the next link is decided: until then it may be needed.
        """
        return await self._amend(amending.remove(uid), force=force)

    async def replace_member(
        self, old: str, uid: str, *, peer: str, client: str, force: bool = False
    ) -> int:
        """Give the vote of *old* to *uid*, once that is ready; return the link of the change."""
        amendment = amending.replace(old, uid, peer=peer, client=client)
        return await self._amend(amendment, force=force)

    async def rules(self) -> dict[str, int]:
        """Return the rules that all servers share, by name."""
        return rules_of(await self._roster())

    async def set_rule(self, name: str, value: int, *, force: bool = False) -> int:
        """Change the rule *name* from the next link on; return the link that holds the change."""
        return await self._amend(amending.set_rule(name, value), force=force)

    async def _call(self, call: Call[A]) -> A:
        return call.answer(await self.execute(*call.command))
