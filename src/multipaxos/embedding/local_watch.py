"""Watches the keys of a server that is embedded in the application, by reading its change log."""

from collections.abc import AsyncIterator, Iterator
from dataclasses import replace
from typing import Any, Self

from typing_extensions import override

from multipaxos.chain.effects import Changes
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.client import Change
from multipaxos.client.calls import StrOrBytes, to_strings
from multipaxos.client.errors import CommandError
from multipaxos.client.watching import link_before, raise_if_missed
from multipaxos.client.wire import decode_stored_value, strings_to_bytes
from multipaxos.configuration.limits import END_OF_LINK
from multipaxos.embedding.event_loop import EventLoop, LoopFuture
from multipaxos.machines.execution.pipelined import unwrap_machine
from multipaxos.machines.guard import key_watch_problem
from multipaxos.machines.maps import Map
from multipaxos.machines.packed_text import unpack
from multipaxos.machines.state_machine import apply_safely
from multipaxos.machines.texts import from_python_string, to_python_strings
from multipaxos.runtime.node.change_log import (
    ChangePosition,
    ChangesMissingError,
    LoggedChange,
    is_watched,
)
from multipaxos.runtime.server import Server


class LocalWatch(AsyncIterator[Change]):
    """Yields each change at an embedded server once and in order, until the server stops."""

    def __init__(
        self,
        server: Server,
        event_loop: EventLoop,
        key: StrOrBytes | None,
        prefix: StrOrBytes | None = None,
        from_link: int | None = None,
        *,
        yield_missed: bool = False,
    ) -> None:
        """Start with the next change, or with the changes in *from_link*."""
        if key is not None:
            problem = key_watch_problem(unwrap_machine(server.replica.machine))
            if problem:
                raise CommandError(problem)
        self._server = server
        self._event_loop = event_loop
        self._key = None if key is None else from_python_string(*to_strings([key]))
        self._prefix = "" if prefix is None else from_python_string(*to_strings([prefix]))
        key_or_prefix = prefix if key is None else key
        self._wants_bytes = isinstance(key_or_prefix, bytes)
        self._change_log = server.change_log
        self._next_change_number = self._change_log.next_number
        """The number of the next change in the server's change log."""
        self._buffered: list[Change] = []
        self._wakeup: LoopFuture[None] | None = None
        self._is_closed = False
        self._yields_missed = yield_missed
        self._from_link = from_link or 0
        if from_link is not None:
            position = ChangePosition(link_before(from_link), END_OF_LINK)
            try:
                self._next_change_number = self._change_log.number_after(position)
            except ChangesMissingError:
                self._buffered.append(_gap_notice(server, self._key))

    @override
    async def __anext__(self) -> Change:
        """Wait for the next change."""
        while not self._buffered:
            if self._is_closed or self._change_log.is_closed:
                raise StopAsyncIteration
            self._fetch_changes()
            if not self._buffered:
                await self._wait_for_change()
        change = self._buffered.pop(0)
        if not self._yields_missed:
            raise_if_missed(change)
        if self._wants_bytes:
            return replace(
                change, key=strings_to_bytes(change.key), value=strings_to_bytes(change.value)
            )
        return change

    async def close(self) -> None:
        """Stop watching."""
        self._is_closed = True
        self._change_log.set_wake_callback(self, None)
        if self._wakeup is not None:
            self._wakeup.resolve(None)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def _fetch_changes(self) -> None:
        try:
            changes = list(self._change_log.changes_since(self._next_change_number))
        except ChangesMissingError:
            self._next_change_number = self._change_log.next_number
            self._buffered.append(_gap_notice(self._server, self._key))
        else:
            self._next_change_number += len(changes)
            self._buffered += [
                _to_client_change(change, wants_bytes=self._wants_bytes)
                for change in changes
                if is_watched(change.key, self._key, self._prefix)
                and change.position.link >= self._from_link
            ]

    async def _wait_for_change(self) -> None:
        wakeup = self._wakeup = self._event_loop.new_future()
        self._change_log.set_wake_callback(self, lambda *_: wakeup.resolve(None))
        try:
            await wakeup
        finally:
            self._wakeup = None
            self._change_log.set_wake_callback(self, None)


def to_client_changes(changes: Changes, server: Server) -> Iterator[Change]:
    """Convert *changes* at *server* to the form that watchers receive."""
    if changes.changes is None:  # The individual changes are unknown.
        yield _gap_notice(server, None)
        return
    for index, (key, value) in enumerate(changes.changes):
        if is_watched(key, key=None, prefix=""):
            yield Change(
                link=changes.link,
                index=index,
                key=to_python_strings(key),
                value=to_python_strings(value),
            )


def _to_client_change(change: LoggedChange, *, wants_bytes: bool) -> Change:
    link, index = change.position
    value = decode_stored_value(change.value, wants_bytes=wants_bytes)
    return Change(link=link, index=index, key=to_python_strings(change.key), value=value)


def _gap_notice(server: Server, key: str | None) -> Change:
    """Return a Change that reports missed changes, and carries the current value of *key*."""
    position = server.change_log.complete_after  # No later change is missing from the log.
    value = _current_value(server.replica, key)
    return Change(
        link=position.link,
        index=position.offset,
        key=to_python_strings(key),
        value=to_python_strings(value),
        missed=True,
    )


def _current_value(replica: BaseReplicatedValue, key: str | None) -> Any:
    state = replica.snapshot.value
    if replica.machine.is_built_in:  # Not a user-defined state machine.
        machine = replica.machine
        # Our GET without a key reads a single value that is stored apart from all keys.
        read = ("GET",) if key is None else ("GET", key)
        _, value = apply_safely(machine, state, read)
        return value if isinstance(value, str) else None
    if key is not None:
        return unpack(state.get(key)) if isinstance(state, Map) else None
    return state if isinstance(state, str) else None
