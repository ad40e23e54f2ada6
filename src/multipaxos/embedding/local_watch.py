"""Watch the state of an embedded server."""

from collections.abc import AsyncIterator, Iterator
from dataclasses import replace
from typing import Any, Self

from immutables import Map
from typing_extensions import override

from multipaxos.chain.effects import Changes
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.client import Change
from multipaxos.client.calls import Text, as_texts
from multipaxos.client.errors import CommandError
from multipaxos.client.watching import link_before
from multipaxos.client.wire import given, in_bytes
from multipaxos.configuration.limits import END_OF_LINK
from multipaxos.embedding.event_loop import EventLoop, Promise
from multipaxos.machines.execution.pipelined import inner
from multipaxos.machines.guard import why_keys_are_silent
from multipaxos.machines.state_machine import apply_safely
from multipaxos.machines.texts import as_given, text_from
from multipaxos.machines.versions.conversions import asked_of, told_by
from multipaxos.runtime.node.change_log import (
    ChangesMissingError,
    PlacedChange,
    Position,
    is_watched,
)
from multipaxos.runtime.server import Server


class LocalWatch(AsyncIterator[Change]):
    """The changes at an embedded server, each once and in order, until it stops."""

    def __init__(
        self,
        server: Server,
        event_loop: EventLoop,
        key: Text | None,
        prefix: Text | None = None,
        from_link: int | None = None,
    ) -> None:
        """Begin with the next change, or with those of *from_link*."""
        if key is not None and (why := why_keys_are_silent(inner(server.replica.machine))):
            raise CommandError(why)
        self._server = server
        self._event_loop = event_loop
        self._key = None if key is None else text_from(*as_texts([key]))
        self._prefix = "" if prefix is None else text_from(*as_texts([prefix]))
        self._is_in_bytes = isinstance(prefix if key is None else key, bytes)
        self._log = server.change_log
        self._number = self._log.next_number
        """The number of the next change in the server's change log."""
        self._waiting: list[Change] = []
        self._promise: Promise[None] | None = None
        self._is_closed = False
        self._from_link = from_link or 0
        if from_link is not None:
            try:
                self._number = self._log.number_after(Position(link_before(from_link), END_OF_LINK))
            except ChangesMissingError:
                self._waiting.append(_missed(server, self._key))

    @override
    async def __anext__(self) -> Change:
        """Wait for the next change."""
        while not self._waiting:
            if self._is_closed or self._log.is_closed:
                raise StopAsyncIteration
            self._take()
            if not self._waiting:
                await self._woken()
        change = self._waiting.pop(0)
        if self._is_in_bytes:
            return replace(change, key=in_bytes(change.key), value=in_bytes(change.value))
        return change

    async def close(self) -> None:
        """Stop watching."""
        self._is_closed = True
        self._log.wake(self, None)
        if self._promise is not None:
            self._promise.keep(None)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def _take(self) -> None:
        try:
            found = list(self._log.since(self._number))
        except ChangesMissingError:
            self._number = self._log.next_number
            self._waiting.append(_missed(self._server, self._key))
        else:
            self._number += len(found)
            self._waiting += [
                _plain(change, is_in_bytes=self._is_in_bytes)
                for change in found
                if is_watched(change.key, self._key, self._prefix)
                and change.position.link >= self._from_link
            ]

    async def _woken(self) -> None:
        promise = self._promise = self._event_loop.promise()
        self._log.wake(self, lambda *_: promise.keep(None))
        try:
            await promise
        finally:
            self._promise = None
            self._log.wake(self, None)


def told(changes: Changes, server: Server) -> Iterator[Change]:
    """Convert *changes* at *server* to the form that watchers receive."""
    if changes.changes is None:
        yield _missed(server, None)
        return
    for place, (key, value) in enumerate(changes.changes):
        if is_watched(key, None, ""):
            yield Change(link=changes.link, index=place, key=as_given(key), value=as_given(value))


def _plain(change: PlacedChange, *, is_in_bytes: bool) -> Change:
    link, place = change.position
    value = given(change.value, is_in_bytes=is_in_bytes)
    return Change(link=link, index=place, key=as_given(change.key), value=value)


def _missed(server: Server, key: str | None) -> Change:
    position = server.change_log.complete_after
    value = _current(server.replica, key)
    return Change(
        link=position.link,
        index=position.place,
        key=as_given(key),
        value=as_given(value),
        missed=True,
    )


def _current(replica: BaseReplicatedValue, key: str | None) -> Any:
    state = replica.snapshot.value
    if replica.machine.is_built_in:
        machine, read = replica.machine, ("GET",) if key is None else ("GET", key)
        value = told_by(machine, apply_safely(machine, state, asked_of(machine, read))[1])
        return value if isinstance(value, str) else None
    if key is not None:
        return state.get(key) if isinstance(state, Map) else None
    return state if isinstance(state, str) else None
