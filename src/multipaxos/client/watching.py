"""The core of a watch: every change once, in order, from whichever server reports it."""

import json
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from math import inf
from typing import Any, NamedTuple

import hiredis

from multipaxos.chain.links import Chosen, Outcome
from multipaxos.client.calls import Text, chosen_in
from multipaxos.client.errors import (
    BadArgumentError,
    ClientError,
    CommandError,
    NoReplyError,
    NotReachableError,
    OtherServerError,
    ProtocolError,
)
from multipaxos.client.servers import REST_SECONDS_MAX, Endpoint, Servers
from multipaxos.client.session import ClientSession
from multipaxos.client.wire import (
    Words,
    check_final,
    from_json,
    given,
    in_bytes,
    outcome_of,
    pack,
    text_or_none,
)
from multipaxos.configuration.limits import END_OF_LINK
from multipaxos.machines.state_machine import Failure

SUBSCRIBE_SECONDS_MAX = 2.0
"""If a server takes longer to start, the watch tries the next one."""
SILENCE_SECONDS_MAX = 3.0
"""Servers send a heartbeat each second: one that is silent for this long is dead or cut off."""
BEHIND_SECONDS_MAX = 3.0
"""A server that stays behind another for this long is cut off."""
SCOUT_SECONDS = 2.0
"""While nothing happens, the watch asks another server this often whether it is ahead."""
SCOUT_SECONDS_MAX = 0.5
"""The other server must answer within this time, because the watch waits for it."""
GAP_SECONDS_MAX = 3.0
"""How long to wait for an unreachable server if all others lack changes."""

UNANSWERED = (NoReplyError, NotReachableError, ProtocolError)


@dataclass(frozen=True, slots=True, kw_only=True)
class Change:
    """
    A change: *key* now has *value*, or None if it was deleted.

    *link* and *index* are its position in the chain, and only grow. *key* is None for a value
    without a key, and for your own state machine, whose *value* is its whole state in JSON's types.
    *missed* is true if changes were skipped, because no server has them all any more. Then *value*
    is the current one, or None if all keys are watched.
    """

    link: int
    index: int
    key: Any
    value: Any
    missed: bool = False


class Target(NamedTuple):
    """The watched *key*, or else None; what all watched keys *begin with*; the type of changes."""

    key: str | None
    begins_with: str
    is_in_bytes: bool

    @property
    def words(self) -> tuple[str, ...]:
        """How a server is told of it."""
        if self.key is not None:
            return (self.key,)
        return ("PREFIX", self.begins_with) if self.begins_with or self.is_in_bytes else ()

    def covers(self, key: str | None) -> bool:
        """Tell whether a change of *key* is wanted, by the rule of the servers."""
        if self.key is None:
            return key is None or bool(in_bytes(key).startswith(in_bytes(self.begins_with)))
        return key == self.key


class Position(NamedTuple):
    """The place of a change, in the chain that the client knew after so many *setbacks*."""

    setbacks: int
    link: int
    place: int


async def newest_link(
    servers: Servers,
    key: Text | None,
    prefix: Text | None,
    execute: Callable[[Words], Awaitable[Outcome]],
) -> int:
    """
    Return a link such that every change requested from now on comes after it.

    It is the link of a read through the chain. The read already sees changes that come before it in
    the same link; changes after it were requested before the read was answered. Raises whatever
    *execute* raises.
    """
    servers.learn_chain_soon()  # The link means something only in that chain.
    # A dictionary has no value without a key, and a user may have the right to only the prefix.
    of_all: list[Words] = [*([("EXISTS", prefix)] if prefix else []), ("GET",), ("DBSIZE",)]
    for command in of_all if key is None else [("GET", key)]:
        outcome = await execute(command)
        try:
            return chosen_in(outcome).link
        except CommandError:
            if key is not None:
                raise
    # A user's state machine may have neither command. Changes requested from now on are in no link
    # below the one in progress, but the first reported changes may be older.
    return max(0, servers.progress.link - 1)


def link_before(from_link: int) -> int:
    """Return the link after which a watch begins that includes *from_link*; or BadArgumentError."""
    if type(from_link) is not int or not 0 <= from_link < 2**63:
        raise BadArgumentError(f"from_link must be the number of a link, not {from_link!r}")
    return max(0, from_link - 1)


class Watching:
    """
    A watch of a *target*.

    State: the *position* up to which changes were reported; the *source*, the server that reports
    them, or None; the *candidate* to ask next; the *strangers*, which were not the expected server
    or had another chain. For the source: the link that it must reach (*goal*), since when, how long
    it has been silent, and when to ask another server next. *Until* when the caller waits.
    """

    def __init__(
        self, session: ClientSession, scout: ClientSession, target: Target, position: Position
    ) -> None:
        """
        Start after *position*, without a connection.

        *session* is for the watch alone; *scout* asks the other servers over separate connections.
        """
        self.position = position
        self.source: Endpoint | None = None
        self._session = session
        self._scout = scout
        self._target = target
        session.uses_bytes = target.is_in_bytes
        self._candidate = session.servers.from_preferred()[0]
        self._scouted = self._candidate
        self._strangers: dict[Endpoint, str] = {}
        self._goal = 0
        self._goal_since = 0.0
        self._silence_seconds = 0.0
        self._scout_at = 0.0
        self._until = inf

    async def next_change(self, until: float = inf) -> Change | None:
        """
        Return the next change, or None at the time *until*.

        Raises ClosedError once it is closed, and OtherServerError if all servers are strangers.
        """
        self._until = until
        while self._has_time():
            change = await (self._subscribe() if self.source is None else self._listen())
            if change is not None and self._target.is_in_bytes:
                return replace(change, key=in_bytes(change.key), value=in_bytes(change.value))
            if change is not None:
                return change
        return None

    def _has_time(self) -> bool:
        return self._session.seconds() < self._until

    def _deadline(self, seconds: float) -> float:
        return min(self._session.seconds() + seconds, self._until)

    # -- a source of changes -----------------------------------------------------------------------

    async def _listen(self) -> Change | None:
        change = None
        try:
            match await self._next_push():
                case [b"change", int(link), int(index), key, bytes(value)]:
                    told = given(from_json(value), is_in_bytes=self._target.is_in_bytes)
                    change = self._take(
                        Change(link=link, index=index, key=text_or_none(key), value=told)
                    )
                    self._check_progress(link + 1)
                case [b"beat", int(link)]:
                    # All changes below this link have been reported.
                    self._advance(link - 1, END_OF_LINK)
                    self._check_progress(link)
                    await self._look_around()
                case _:
                    # A gap, or an invalid message: another server may have the missing changes.
                    self._leave()
        except (NoReplyError, ProtocolError, ValueError):
            self._leave()
        return change

    async def _next_push(self) -> Any:
        """Wait for the source. Its silence adds up over waits that the caller has cancelled."""
        began, silence = self._session.seconds(), self._silence_seconds
        try:
            push = await self._session.shell.receive(self._deadline(SILENCE_SECONDS_MAX - silence))
        finally:
            self._silence_seconds += self._session.seconds() - began
        self._silence_seconds = 0.0
        return push

    def _take(self, change: Change) -> Change | None:
        return change if self._advance(change.link, change.index) else None

    def _advance(self, link: int, index: int) -> bool:
        """Move the position there, unless it is that far already; tell whether it has moved."""
        before = self.position
        self.position = max(before, Position(before.setbacks, link, index))
        return self.position > before

    def _leave(self, successor: Endpoint | None = None) -> None:
        self._candidate = successor or self._session.servers.after(self.source)
        self.source = None
        self._session.server = None
        self._session.shell.disconnect()

    # -- whether it keeps up -----------------------------------------------------------------------

    def _check_progress(self, link: int) -> None:
        """Leave the source, which is at *link*, if another server has been ahead for too long."""
        assert self.source is not None, "the watch has a source"
        now = self._session.seconds()
        newest = self._session.progress
        newest.hear(link, self.source)
        if link >= self._goal:
            self._goal, self._goal_since = newest.link, now
        elif now - self._goal_since > BEHIND_SECONDS_MAX:
            self._leave(newest.server)

    async def _look_around(self) -> None:
        now = self._session.seconds()
        servers = self._session.servers
        if self.source is None or now < self._scout_at:
            return
        # Even a single known server may by now know others.
        if len(servers.endpoints) == 1 and now < servers.learn_at:
            return
        self._scout_at = now + SCOUT_SECONDS
        self._scouted = servers.after(self._scouted)
        if self._scouted == self.source:
            self._scouted = servers.after(self._scouted)
        try:
            with suppress(ClientError):
                # All sessions of this client share the progress that it reports.
                await self._scout.attend(self._scouted, deadline=self._deadline(SCOUT_SECONDS_MAX))
        finally:
            self._scout.shell.disconnect()

    # -- finding a source --------------------------------------------------------------------------

    async def _subscribe(self) -> Change | None:
        """Find a source; or return the current value, if no server has all changes any more."""
        session, servers = self._session, self._session.servers
        lacking: dict[Endpoint, float] = {}
        number = 0
        while self._has_time():
            number, server = number + 1, self._candidate
            has_all = await self._ask_to_watch(server)
            if has_all:
                self._begin(server)
                return None
            if has_all is False:
                lacking.setdefault(server, session.seconds())
                change = (await self._skip()) if self._is_hopeless(lacking) else None
                if change is not None:
                    return change
            self._candidate = servers.after(server)
            if number % len(servers.endpoints) == 0:
                await session.shell.pause(self._deadline(REST_SECONDS_MAX) - session.seconds())
        return None

    def _begin(self, source: Endpoint) -> None:
        now = self._session.seconds()
        self.source, self._silence_seconds, self._strangers = source, 0.0, {}
        self._goal, self._goal_since = 0, now
        self._scout_at = now + SCOUT_SECONDS

    def _is_hopeless(self, lacking: Mapping[Endpoint, float]) -> bool:
        """Tell whether all servers lack changes, or the others were unreachable for too long."""
        if len(lacking) == len(self._session.servers.endpoints):
            return True
        return self._session.seconds() - min(lacking.values()) > GAP_SECONDS_MAX

    async def _ask_to_watch(self, server: Endpoint) -> bool | None:
        """Return whether *server* has all changes from here on; None if it gave no answer."""
        session = self._session
        deadline = self._deadline(SUBSCRIBE_SECONDS_MAX)
        self._strangers.pop(server, None)
        session.servers.learn_chain_soon()
        try:
            await session.attend(server, deadline=deadline)
            if session.lacks_chain:
                # It has lost its state, and may go on to report the changes of a new chain.
                self._leave(server)
                return None
            if self.position.setbacks != session.progress.setbacks:
                # The position means nothing in the new chain. Servers report a gap after link 0.
                self.position = Position(session.progress.setbacks, 0, END_OF_LINK)
            _, link, index = self.position
            packed = pack("MULTIPAXOS", "WATCH", link, index, *self._target.words)
            reply = await session.ask(packed, deadline=deadline)
        except UNANSWERED:
            return None
        except OtherServerError as error:
            self._note_stranger(server, str(error))
            return None
        if not isinstance(reply, hiredis.ReplyError):
            return True
        check_final(str(reply))
        return False if str(reply).startswith("GAP ") else None

    def _note_stranger(self, server: Endpoint, reason: str) -> None:
        """Raise OtherServerError if no other server is left to wait for."""
        self._strangers[server] = reason
        if all(each in self._strangers for each in self._session.servers.endpoints):
            reasons, self._strangers = self._strangers.values(), {}
            raise OtherServerError("; ".join(reasons))

    async def _skip(self) -> Change | None:
        """
        Report the connected server's current value, and continue after it.

        The value comes from the server's own state, which includes only whole links. A read through
        the chain may come before other changes in its link, which would be lost.
        """
        read = await self._read()
        link = await self._newest_link() if read is None else read.link
        if link is None:
            return None
        value = read.result if read is not None and isinstance(read.result, str) else None
        key = self._target.key
        return self._take(Change(link=link, index=END_OF_LINK, key=key, value=value, missed=True))

    async def _newest_link(self) -> int | None:
        """Return the newest link of the connected server, if there is no single value to read."""
        with suppress(*UNANSWERED):
            reply = await self._ask("STATUS")
            if isinstance(reply, bytes) and isinstance(link := json.loads(reply)["link"], int):
                return link
        return None

    async def _read(self) -> Chosen | None:
        keys = () if self._target.key is None else (self._target.key,)
        with suppress(*UNANSWERED):
            outcome = outcome_of(await self._ask("STALE", "GET", *keys))
            if isinstance(outcome, Chosen) and not isinstance(outcome.result, Failure):
                return outcome
        return None

    async def _ask(self, *words: str) -> Any:
        deadline = self._deadline(SUBSCRIBE_SECONDS_MAX)
        return await self._session.ask(pack("MULTIPAXOS", *words), deadline=deadline)
