"""
The client's side of a watch: it gets every change once and in order, even if its server fails.

The server from which a watch currently gets its changes is its *source*.
"""

import json
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from math import inf
from typing import Any, NamedTuple

import hiredis

from multipaxos.chain.outcomes import Chosen, Outcome
from multipaxos.client.calls import StrOrBytes, chosen_or_raise
from multipaxos.client.errors import (
    BadArgumentError,
    ClientError,
    CommandError,
    MissedChangesError,
    NoReplyError,
    NotReachableError,
    OtherServerError,
    ProtocolError,
)
from multipaxos.client.protocol.error_messages import needs_built_in_machine
from multipaxos.client.servers import REST_SECONDS_MAX, Endpoint, Servers
from multipaxos.client.sessions.session import ClientSession
from multipaxos.client.wire import (
    RawCommand,
    decode_optional_string,
    decode_stored_value,
    encode_resp,
    from_json,
    parse_outcome,
    raise_if_permanent,
    strings_to_bytes,
)
from multipaxos.configuration.limits import END_OF_LINK
from multipaxos.machines.keyspace.recipe_formats import QUEUE_WAKE_SUFFIX, WAKEUP_INFIX
from multipaxos.machines.state_machine import Failure

SUBSCRIBE_SECONDS_MAX = 2.0
"""The time that a server gets to start a watch, before the client tries the next server."""
SILENCE_SECONDS_MAX = 3.0
"""Seconds of silence after which the source counts as dead. Heartbeats are due every second."""
BEHIND_SECONDS_MAX = 3.0
"""
How long the source may lag behind another server. After that, the watch assumes that the source is
cut off from the cluster, and switches servers.
"""
PROBE_INTERVAL_SECONDS = 2.0
"""The interval at which an idle watch asks another server whether it is ahead of the source."""
ACTIVE_PROBE_INTERVAL_SECONDS = 15.0
"""The probe interval while the source advances. Such a source may be slow, but is not cut off."""
SCOUT_SECONDS_MAX = 0.5
"""The timeout of a probe, which asks another server whether it is ahead. It blocks the watch."""
GAP_SECONDS_MAX = 3.0
"""
How long a watch waits for an unreachable server when the reachable servers have discarded changes
that the watch needs. After that, the watch reports that changes were missed.
"""

NO_REPLY_ERRORS = (NoReplyError, NotReachableError, ProtocolError)


@dataclass(frozen=True, slots=True, kw_only=True)
class Change:
    """
    A change: *key* now has *value*. The value is None if the key was deleted.

    *link* and *index* give the change's position in the chain. Later changes have higher positions.

    *key* is None for the one value that the store holds beside its keys, which SET and GET access
    if they are given no key. *key* is also None if the cluster runs your own state machine; *value*
    is then the whole state, in JSON's types.

    *missed* is true if changes were skipped, because no server has them all any more. Then *value*
    is the key's current value, or None if more than one key is watched. A watch yields such a
    change only with *yield_missed*.
    """

    link: int
    index: int
    key: Any
    value: Any
    missed: bool = False


def raise_if_missed(change: Change | None) -> None:
    """Raise MissedChangesError if *change* reports that changes were skipped."""
    if change is not None and change.missed:
        raise MissedChangesError(
            "this watch has missed changes that no server has any more: read the keys again, and "
            "start a new watch. With yield_missed=True, a watch yields a change whose attribute "
            "'missed' is true instead"
        )


class WatchTarget(NamedTuple):
    """What a watch watches."""

    key: str | None
    """The watched key; None if a prefix or everything is watched."""
    prefix: str
    """The prefix of all watched keys."""
    wants_bytes: bool
    """Whether changes are reported as bytes instead of strings."""

    @property
    def arguments(self) -> tuple[str, ...]:
        """The arguments of ``MULTIPAXOS WATCH`` that select this target."""
        if self.key is not None:
            return (self.key,)
        if self.prefix or self.wants_bytes:
            return ("PREFIX", self.prefix)
        return ()

    def covers(self, key: str | None) -> bool:
        """Return whether *key* is watched. The servers apply the same rule."""
        if self.key is not None:
            return key == self.key
        if key is None:
            return True
        key_bytes: bytes = strings_to_bytes(key)
        return key_bytes.startswith(strings_to_bytes(self.prefix))


class WatchPosition(NamedTuple):
    """The position of a change in the chain. Later changes compare as greater."""

    rewind_count: int
    """
    The number of times that link numbers had gone backwards before this change. That can happen
    when the cluster is restored from a backup.
    """
    link: int
    change_index: int
    """The index of the change within its link."""


async def newest_link(
    servers: Servers,
    key: StrOrBytes | None,
    prefix: StrOrBytes | None,
    execute: Callable[[RawCommand], Awaitable[Outcome]],
) -> int:
    """
    Return a link number such that every change requested from now on is in a later link.

    This sends a read, which the cluster orders into a link, and returns that link's number. Any
    changes in the same link were requested before the read was answered, so a watch may skip them.
    Raises whatever *execute* raises.
    """
    # A link number only has a meaning within one chain. So have the client find out which chain
    # the servers are on.
    servers.request_chain_discovery()
    # Any read will do. If *key* is None, try several reads, because each may be refused: a cluster
    # that stores only keys refuses a GET without a key, and the user's permissions may be limited
    # to the keys that begin with *prefix*.
    reads: list[RawCommand]
    if key is not None:
        reads = [("GET", key)]
    elif prefix:
        reads = [("EXISTS", prefix), ("GET",), ("DBSIZE",)]
    else:
        reads = [("GET",), ("DBSIZE",)]
    for command in reads:
        outcome = await execute(command)
        try:
            return chosen_or_raise(outcome).link
        except CommandError as error:
            if key is not None and not needs_built_in_machine(error):
                raise
    # No read has worked, which is possible with a user's own state machine. So use the link that
    # the servers are working on: every change that is requested from now on will be in that link or
    # a later one.
    #
    # Subtract one, because a watch starts after the returned link. The watch may then begin with
    # changes that are older than this call.
    return max(0, servers.progress.link - 1)


def link_before(from_link: int) -> int:
    """
    Return the link before *from_link*. A watch that starts after that link includes *from_link*.

    Raises BadArgumentError if *from_link* is not a valid link number.
    """
    if type(from_link) is not int or not 0 <= from_link < 2**63:
        raise BadArgumentError(f"from_link must be the number of a link, not {from_link!r}")
    return max(0, from_link - 1)


class FailoverWatcher:
    """Gets the changes of a *target* from one server, and moves to another if that one fails."""

    def __init__(
        self,
        session: ClientSession,
        probe_session: ClientSession,
        target: WatchTarget,
        position: WatchPosition,
    ) -> None:
        """
        Set up a watch for the changes after *position*. It does not connect yet.

        *session* receives the changes. *probe_session* is used to ask the other servers which link
        they have reached.
        """
        self.position = position
        """All changes up to here have been reported."""
        self.source: Endpoint | None = None
        """The server that reports the changes; None while the watch looks for one."""
        self._session = session
        self._probe_session = probe_session
        self._target = target
        session.uses_bytes = target.wants_bytes
        self._candidate = self._master_for_urgent_watch() or session.servers.in_preferred_order()[0]
        """The server to try next as a source."""
        self._last_probed = self._candidate
        """The server that was last asked whether it is ahead of the source."""
        self._mismatched_endpoints: dict[Endpoint, str] = {}
        """The endpoints at which an unexpected server or chain was found, each with its error."""
        self._catch_up_link = 0
        """
        A link that some server has reported. The source must reach it within BEHIND_SECONDS_MAX, or
        the watch leaves the source.
        """
        self._catch_up_started_at = 0.0
        """When *_catch_up_link* was set."""
        self._silence_seconds = 0.0
        """How long the watch has waited for the next message, less what its pieces have earned."""
        self._is_within_push = False
        """Whether a part of the source's next message has arrived."""
        self._probed_at = 0.0
        """When another server was last asked whether it is ahead of the source."""
        self._advanced_at = -inf
        """When the source last reported a new link."""
        self._source_link = inf
        """The link that the source has last reported."""
        self._call_deadline = inf
        """The deadline of the current call of :meth:`next_change`."""

    async def next_change(self, deadline: float = inf) -> Change | None:
        """
        Return the next change, or None if there is none by the time *deadline*.

        Raises ClosedError once the watch is closed. Raises OtherServerError if every endpoint leads
        to an unexpected server, or to a server with a different chain.
        """
        self._call_deadline = deadline
        while self._has_time():
            if self.source is None:
                change = await self._subscribe()
            else:
                change = await self._receive_change()
            if change is not None and self._target.wants_bytes:
                return replace(
                    change, key=strings_to_bytes(change.key), value=strings_to_bytes(change.value)
                )
            if change is not None:
                return change
        return None

    def _master_for_urgent_watch(self) -> Endpoint | None:
        """
        Return the master's address, if this watch wakes a lock's next waiter or a queue's worker.

        A follower learns of a write with the next write, or else after a delay. The next write of a
        busy lock comes from the waiter itself, so every lock handoff would take that delay.
        """
        key = self._target.key or ""
        is_urgent = WAKEUP_INFIX in key or key.endswith(QUEUE_WAKE_SUFFIX)
        return self._session.master if is_urgent else None

    def _has_time(self) -> bool:
        return self._session.clock() < self._call_deadline

    def _deadline(self, seconds: float) -> float:
        return min(self._session.clock() + seconds, self._call_deadline)

    # -- listening to the source -------------------------------------------------------------------

    async def _receive_change(self) -> Change | None:
        change = None
        try:
            match await self._next_push():
                case [b"change", int(link), int(index), key, bytes(value)]:
                    wants_bytes = self._target.wants_bytes
                    new_value = decode_stored_value(from_json(value), wants_bytes=wants_bytes)
                    changed_key = decode_optional_string(key)
                    received = Change(link=link, index=index, key=changed_key, value=new_value)
                    change = self._accept_if_new(received)
                    self._check_progress(link + 1)
                case [b"beat", int(link)]:
                    # A heartbeat: all changes below this link have been reported.
                    self._advance(link - 1, END_OF_LINK)
                    self._check_progress(link)
                    await self._probe_another_server()
                case _:
                    # The source lacks some changes, or sent an invalid message. Try another server,
                    # which may still have them.
                    self._disconnect_source()
        except NoReplyError:
            # If only the caller's time is up, the next call gets the rest of a large change.
            if self._has_time() or not self._is_within_push:
                self._disconnect_source()
        except (ProtocolError, ValueError):
            self._disconnect_source()
        return change

    async def _next_push(self) -> Any:
        """Return the source's next message, and count how long the source has been silent."""
        clock = self._session.clock
        silent_since = clock() - self._silence_seconds

        def extend(earned_seconds: float) -> float:
            nonlocal silent_since
            self._is_within_push = True
            silent_since = min(silent_since + earned_seconds, clock())
            return min(silent_since + SILENCE_SECONDS_MAX, self._call_deadline)

        try:
            deadline = self._deadline(SILENCE_SECONDS_MAX - self._silence_seconds)
            push = await self._session.backend.receive(deadline, extend=extend, is_resumable=True)
        finally:
            self._silence_seconds = clock() - silent_since
        self._silence_seconds = 0.0
        self._is_within_push = False
        return push

    def _accept_if_new(self, change: Change) -> Change | None:
        return change if self._advance(change.link, change.index) else None

    def _advance(self, link: int, index: int) -> bool:
        """Move the position forward to *link* and *index*; return False if it does not move."""
        before = self.position
        self.position = max(before, WatchPosition(before.rewind_count, link, index))
        return self.position > before

    def _disconnect_source(self, next_server: Endpoint | None = None) -> None:
        self._candidate = next_server or self._session.servers.next_after(self.source)
        self.source = None
        self._session.server = None
        self._session.backend.disconnect()

    # -- checking that the source keeps up ---------------------------------------------------------

    def _check_progress(self, link: int) -> None:
        """Leave the source, which is at *link*, if another server has been ahead for too long."""
        assert self.source is not None, "the watch has a source"
        now = self._session.clock()
        progress = self._session.progress
        progress.observe(link, self.source)
        if link > self._source_link:
            self._advanced_at = now
        self._source_link = link
        master = self._master_for_urgent_watch()
        if master not in (None, self.source):
            self._disconnect_source(master)
        elif link >= self._catch_up_link:
            self._catch_up_link = progress.link
            self._catch_up_started_at = now
        elif now - self._catch_up_started_at > BEHIND_SECONDS_MAX:
            self._disconnect_source(progress.server)

    async def _probe_another_server(self) -> None:
        now = self._session.clock()
        servers = self._session.servers
        is_advancing = now < self._advanced_at + PROBE_INTERVAL_SECONDS
        interval = ACTIVE_PROBE_INTERVAL_SECONDS if is_advancing else PROBE_INTERVAL_SECONDS
        if self.source is None or now < self._probed_at + interval:
            return
        # With only one known server there is no other to ask. But continue if the member list is
        # due to be refreshed, because that may reveal new servers.
        if len(servers.endpoints) == 1 and now < servers.next_discovery_at:
            return
        self._probed_at = now
        self._last_probed = servers.next_after(self._last_probed)
        if self._last_probed == self.source:
            self._last_probed = servers.next_after(self._last_probed)
        try:
            with suppress(ClientError):
                # Connecting is enough: the server's reply in the handshake (MULTIPAXOS HELLO) says
                # which link it has reached. That is recorded in the progress object that all
                # sessions of this client share.
                await self._probe_session.ensure_connected(
                    self._last_probed, deadline=self._deadline(SCOUT_SECONDS_MAX)
                )
        finally:
            self._probe_session.backend.disconnect()

    # -- finding a source --------------------------------------------------------------------------

    async def _subscribe(self) -> Change | None:
        """
        Find a source and return None, or give up and return None when the call's time is over.

        If no server has all the needed changes any more, return a change marked *missed* instead.
        """
        session = self._session
        servers = session.servers
        gap_found_at: dict[Endpoint, float] = {}
        attempt_count = 0
        while self._has_time():
            attempt_count += 1
            server = self._candidate
            has_all_changes = await self._request_watch(server)
            if has_all_changes:
                self._set_source(server)
                return None
            if has_all_changes is None and self._has_time():
                session.route.record_failure(server, session.clock())
            if has_all_changes is False:
                gap_found_at.setdefault(server, session.clock())
                if self._should_report_gap(gap_found_at):
                    change = await self._skip_gap()
                    if change is not None:
                        return change
            self._candidate = servers.next_after(server)
            if attempt_count % len(servers.endpoints) == 0:
                # Every server has been tried. Back off before the next round.
                backoff_ends_at = self._deadline(REST_SECONDS_MAX)
                await session.backend.pause(backoff_ends_at - session.clock())
        return None

    def _set_source(self, source: Endpoint) -> None:
        now = self._session.clock()
        self.source = source
        self._silence_seconds = 0.0
        self._is_within_push = False
        self._mismatched_endpoints = {}
        self._catch_up_link = 0
        self._catch_up_started_at = now
        self._probed_at = now

    def _should_report_gap(self, gap_found_at: Mapping[Endpoint, float]) -> bool:
        """
        Return whether to stop looking for a server that still has the changes that the watch needs.

        *gap_found_at* maps each server that has discarded them to the time when it reported that.
        """
        if len(gap_found_at) == len(self._session.servers.endpoints):
            return True
        return self._session.clock() - min(gap_found_at.values()) > GAP_SECONDS_MAX

    async def _request_watch(self, server: Endpoint) -> bool | None:
        """
        Ask *server* to report the changes after the watch's position.

        Return True if it does, False if it no longer has them all, and None if it cannot be used
        for another reason.
        """
        session = self._session
        deadline = self._deadline(SUBSCRIBE_SECONDS_MAX)
        self._mismatched_endpoints.pop(server, None)
        session.servers.request_chain_discovery()
        try:
            await session.ensure_connected(server, deadline=deadline)
            if session.server_lacks_chain:
                # The server has lost its state, and might later report the changes of an
                # unrelated chain.
                self._disconnect_source(server)
                return None
            if self.position.rewind_count != session.progress.rewind_count:
                # Link numbers have gone backwards, so the position means nothing in the new chain.
                # Ask for everything after link 0, which makes the servers report a gap.
                self.position = WatchPosition(session.progress.rewind_count, 0, END_OF_LINK)
            _, link, index = self.position
            request = encode_resp("MULTIPAXOS", "WATCH", link, index, *self._target.arguments)
            reply = await session.round_trip(request, deadline=deadline)
        except NO_REPLY_ERRORS:
            return None
        except OtherServerError as error:
            self._record_mismatch(server, str(error))
            return None
        if not isinstance(reply, hiredis.ReplyError):
            return True
        raise_if_permanent(str(reply))
        if str(reply).startswith("GAP "):
            return False
        return None

    def _record_mismatch(self, server: Endpoint, reason: str) -> None:
        """
        Record that the endpoint *server* leads to an unexpected server or chain.

        Raises OtherServerError once that is true of every endpoint.
        """
        self._mismatched_endpoints[server] = reason
        endpoints = self._session.servers.endpoints
        if all(endpoint in self._mismatched_endpoints for endpoint in endpoints):
            reasons = self._mismatched_endpoints.values()
            self._mismatched_endpoints = {}
            raise OtherServerError("; ".join(reasons))

    async def _skip_gap(self) -> Change | None:
        """
        Skip the missed changes: return the current value in a Change that has *missed* set.

        Return None if the connected server does not answer, or is not ahead of the watch.

        The value is read from the server's local state, which never reflects just part of a link.
        An ordinary read would not do, because it goes through the log: changes could follow it in
        the same link, and the watch would lose them.
        """
        read = await self._read_stale()
        link = await self._newest_link() if read is None else read.link
        if link is None:
            return None
        value = None
        if read is not None and isinstance(read.result, str):
            value = read.result
        key = self._target.key
        return self._accept_if_new(
            Change(link=link, index=END_OF_LINK, key=key, value=value, missed=True)
        )

    async def _newest_link(self) -> int | None:
        """Return the newest link in the connected server's status; None if it gives none."""
        with suppress(*NO_REPLY_ERRORS):
            reply = await self._query("STATUS")
            if isinstance(reply, bytes):
                link = json.loads(reply)["link"]
                if isinstance(link, int):
                    return link
        return None

    async def _read_stale(self) -> Chosen | None:
        keys = () if self._target.key is None else (self._target.key,)
        with suppress(*NO_REPLY_ERRORS):
            outcome = parse_outcome(await self._query("STALE", "GET", *keys))
            if isinstance(outcome, Chosen) and not isinstance(outcome.result, Failure):
                return outcome
        return None

    async def _query(self, *arguments: str) -> Any:
        deadline = self._deadline(SUBSCRIBE_SECONDS_MAX)
        seconds = deadline - self._session.clock()

        def extend(earned_seconds: float) -> float:
            # This may outlast the call's deadline. The next call could not resume the reply, so a
            # caller with a short timeout would never get past a gap.
            nonlocal deadline
            deadline = min(deadline + earned_seconds, self._session.clock() + seconds)
            return deadline

        request = encode_resp("MULTIPAXOS", *arguments)
        return await self._session.round_trip(request, deadline=deadline, extend=extend)
