"""The core of a watch: every change once, in order, from whichever server reports it."""

import json
from collections.abc import Generator, Mapping
from dataclasses import dataclass, replace
from itertools import count
from typing import Any, NamedTuple

import hiredis

from multipaxos.chain.links import Chosen, Outcome
from multipaxos.client.calls import Text, as_texts, chosen_in
from multipaxos.client.errors import (
    BadArgumentError,
    ClientError,
    CommandError,
    NoReplyError,
    NotReachableError,
    OtherServerError,
    ProtocolError,
)
from multipaxos.client.servers import REST_SECONDS_MAX, Progress
from multipaxos.client.session import ClientSession
from multipaxos.client.steps import Close, Elsewhere, Endpoint, Pause, Receive, Steps
from multipaxos.client.wire import from_json, given, in_bytes, outcome_of, pack, text_or_none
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


class Position(NamedTuple):
    """The place of a change, in the chain that the client knew after so many *setbacks*."""

    setbacks: int
    link: int
    place: int


def newest_link(progress: Progress, key: Text | None) -> Generator[tuple[Text, ...], Outcome, int]:
    """
    Yield reads, and return a link such that every change requested from now on comes after it.

    It is the link of a read through the chain. The read already sees changes that come before it in
    the same link; changes after it were requested before the read was answered. Raises whatever the
    read raises.
    """
    # A dictionary has no value without a key.
    for command in (("GET",), ("DBSIZE",)) if key is None else (("GET", key),):
        outcome = yield command
        try:
            return chosen_in(outcome).link
        except CommandError:
            if key is not None:
                raise
    # A user's state machine may have neither command. Changes requested from now on are in no link
    # below the one in progress, but the first reported changes may be older.
    return max(0, progress.link - 1)


def link_before(from_link: int) -> int:
    """Return the link after which a watch begins that is to include *from_link*."""
    return max(0, check_link(from_link) - 1)


def check_link(link: int) -> int:
    """Return *link*, or raise BadArgumentError if it is no link number."""
    if type(link) is not int or not 0 <= link < 2**63:
        raise BadArgumentError(f"from_link must be the number of a link, not {link!r}")
    return link


class Watching:
    """
    A watch of one *key*, of all keys that begin with a *prefix*, or of everything.

    State: the position up to which changes were reported; the *source*, the server that reports
    them, or None; the *candidate* to ask next. For the source: the link that it must reach
    (*goal*), since when, and when to ask another server next.
    """

    def __init__(
        self,
        session: ClientSession,
        scout: ClientSession,
        *,
        link: int,
        key: Text | None,
        prefix: Text | None = None,
    ) -> None:
        """
        Start after *link*, without a connection.

        *session* is for the watch alone; *scout* asks the other servers over separate connections.
        """
        self.link = link
        self.index = END_OF_LINK
        self.source: Endpoint | None = None
        self._session = session
        self._scout = scout
        self._key = None if key is None else as_texts([key])[0]
        self._is_in_bytes = isinstance(prefix if key is None else key, bytes)
        session.uses_bytes = self._is_in_bytes
        self._what: tuple[str, ...] = () if self._key is None else (self._key,)
        if prefix is not None:
            self._what = ("PREFIX", as_texts([prefix])[0])
        self._candidate = session.servers.from_preferred()[0]
        self._scouted = self._candidate
        self._setbacks = session.progress.setbacks
        self._goal = 0
        self._goal_since = 0.0
        self._scout_at = 0.0

    @property
    def position(self) -> Position:
        """The position up to which changes were reported."""
        return Position(self._setbacks, self.link, self.index)

    @position.setter
    def position(self, position: Position) -> None:
        self._setbacks, self.link, self.index = position

    def next_change(self) -> Steps[Change]:
        """Return the next change, whenever it comes; ClosedError once the client is closed."""
        while True:
            change = yield from (self._subscribe() if self.source is None else self._listen())
            if change is not None and self._is_in_bytes:
                return replace(change, key=in_bytes(change.key), value=in_bytes(change.value))
            if change is not None:
                return change

    # -- a source of changes -----------------------------------------------------------------------

    def _listen(self) -> Steps[Change | None]:
        change = None
        try:
            push = yield Receive(deadline=self._session.seconds() + SILENCE_SECONDS_MAX)
            match push:
                case [b"change", int(link), int(index), key, bytes(value)]:
                    told = given(from_json(value), is_in_bytes=self._is_in_bytes)
                    change = self._take(link, index, text_or_none(key), told)
                    yield from self._check_progress(link + 1)
                case [b"beat", int(link)]:
                    # All changes below this link have been reported.
                    self.link, self.index = max((self.link, self.index), (link - 1, END_OF_LINK))
                    yield from self._check_progress(link)
                    yield from self._look_around()
                case _:
                    # A gap, or an invalid message: another server may have the missing changes.
                    yield from self._leave()
        except (NoReplyError, ProtocolError, ValueError):
            yield from self._leave()
        return change

    def _take(self, link: int, index: int, key: str | None, value: Any) -> Change | None:
        if (link, index) <= (self.link, self.index):
            return None
        self.link, self.index = link, index
        return Change(link=link, index=index, key=key, value=value)

    def _leave(self, successor: Endpoint | None = None) -> Steps[None]:
        self._candidate = successor or self._session.servers.after(self.source)
        self.source = None
        self._session.server = None
        yield Close()

    # -- whether it keeps up -----------------------------------------------------------------------

    def _check_progress(self, link: int) -> Steps[None]:
        """Leave the source, which is at *link*, if another server has been ahead for too long."""
        assert self.source is not None, "the watch has a source"
        now = self._session.seconds()
        newest = self._session.progress
        newest.hear(link, self.source)
        if link >= self._goal:
            self._goal, self._goal_since = newest.link, now
        elif now - self._goal_since > BEHIND_SECONDS_MAX:
            yield from self._leave(newest.server)

    def _look_around(self) -> Steps[None]:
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
        yield Elsewhere(steps=self._ask_for_progress(self._scouted))

    def _ask_for_progress(self, server: Endpoint) -> Steps[None]:
        self._scout.server = None
        try:
            # All sessions of this client share the progress that it reports.
            yield from self._scout.attend(
                server, deadline=self._scout.seconds() + SCOUT_SECONDS_MAX
            )
        except ClientError:
            return

    # -- finding a source --------------------------------------------------------------------------

    def _subscribe(self) -> Steps[Change | None]:
        """Find a source; or return the current value, if no server has all changes any more."""
        servers = self._session.servers
        lacking: dict[Endpoint, float] = {}
        for number in count(1):
            server = self._candidate
            has_all = yield from self._ask_to_watch(server)
            if has_all:
                self._begin(server)
                return None
            if has_all is False:
                lacking.setdefault(server, self._session.seconds())
                change = (yield from self._skip()) if self._is_hopeless(lacking) else None
                if change is not None:
                    return change
            self._candidate = servers.after(server)
            if number % len(servers.endpoints) == 0:
                yield Pause(seconds=REST_SECONDS_MAX)
        raise AssertionError("count() never ends")

    def _begin(self, source: Endpoint) -> None:
        now = self._session.seconds()
        self.source = source
        self._goal, self._goal_since = 0, now
        self._scout_at = now + SCOUT_SECONDS

    def _is_hopeless(self, lacking: Mapping[Endpoint, float]) -> bool:
        """Tell whether all servers lack changes, or the others were unreachable for too long."""
        if len(lacking) == len(self._session.servers.endpoints):
            return True
        return self._session.seconds() - min(lacking.values()) > GAP_SECONDS_MAX

    def _ask_to_watch(self, server: Endpoint) -> Steps[bool | None]:
        """Return whether *server* has all changes from here on; None if it gave no answer."""
        session = self._session
        deadline = session.seconds() + SUBSCRIBE_SECONDS_MAX
        try:
            yield from session.attend(server, deadline=deadline)
            if self._setbacks != session.progress.setbacks:
                # The position means nothing in the new chain. Servers report a gap after link 0.
                self._setbacks, self.link, self.index = session.progress.setbacks, 0, END_OF_LINK
            packed = pack("MULTIPAXOS", "WATCH", self.link, self.index, *self._what)
            reply = yield from session.ask(packed, deadline=deadline)
        except (NoReplyError, NotReachableError, ProtocolError, OtherServerError):
            # The wrong server at an address counts as no answer.
            return None
        if not isinstance(reply, hiredis.ReplyError):
            return True
        if str(reply).startswith("ERR "):
            raise CommandError(str(reply).removeprefix("ERR "))
        return False if str(reply).startswith("GAP ") else None

    def _skip(self) -> Steps[Change | None]:
        """
        Report the connected server's current value, and continue after it.

        The value comes from the server's own state, which includes only whole links. A read through
        the chain may come before other changes in its link, which would be lost.
        """
        read = yield from self._read(("GET",) if self._key is None else ("GET", self._key))
        link = (yield from self._newest_link()) if read is None else read.link
        if link is None or (link, END_OF_LINK) <= (self.link, self.index):
            return None
        self.link, self.index = link, END_OF_LINK
        value = read.result if read is not None and isinstance(read.result, str) else None
        return Change(link=self.link, index=self.index, key=self._key, value=value, missed=True)

    def _newest_link(self) -> Steps[int | None]:
        """Return the newest link of the connected server, if there is no single value to read."""
        session = self._session
        try:
            reply = yield from session.ask(
                pack("MULTIPAXOS", "STATUS"), deadline=session.seconds() + SUBSCRIBE_SECONDS_MAX
            )
        except (NoReplyError, NotReachableError, ProtocolError):
            return None
        link = json.loads(reply)["link"] if isinstance(reply, bytes) else None
        return link if isinstance(link, int) else None

    def _read(self, command: tuple[str, ...]) -> Steps[Chosen | None]:
        session = self._session
        try:
            reply = yield from session.ask(
                pack("MULTIPAXOS", "STALE", *command),
                deadline=session.seconds() + SUBSCRIBE_SECONDS_MAX,
            )
            outcome = outcome_of(reply)
        except (NoReplyError, NotReachableError, ProtocolError):
            return None
        if isinstance(outcome, Chosen) and not isinstance(outcome.result, Failure):
            return outcome
        return None
