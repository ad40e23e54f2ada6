"""Compares our replies and final data with Redis, for a fuzzer session (two clients' commands)."""

import re
from collections import Counter, deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import zip_longest
from typing import Any

from harness.virtual.request_paths import CALL_ALL_SCRIPT
from tools.fuzz.documented_differences import (
    NO_REPLY,
    QUEUED,
    Difference,
    cannot_be_compared,
    explanation_of,
)
from tools.fuzz.real_redis import Redis
from tools.fuzz.servers import ClientObservation, FindingError, Servers
from tools.fuzz.sessions import CALL_ALL_IN_RESP3, Transmission

from multipaxos.front_end.commands.interpreter import COMMAND_TABLE
from multipaxos.instruments.simulation.redis.replies import MalformedReplyError, TypedReply
from multipaxos.instruments.simulation.workloads.redis.command_generator import RawCommand
from multipaxos.machines.keyed_machine import COMMANDS

READ_COMMANDS = {
    b"string": b"GET key",
    b"list": b"LRANGE key 0 -1",
    b"hash": b"HGETALL key",
    b"set": b"SMEMBERS key",
    b"zset": b"ZRANGE key 0 -1 WITHSCORES",
    b"stream": b"XINFO STREAM key FULL COUNT 0",
}
"""The command that reads a key's whole value, for each type."""

_SUBSCRIBING = re.compile(rb"[ps]?(un)?subscribe", re.IGNORECASE)
_PUSH = re.compile(rb"[ps]?((un)?subscribe|message)")


class _DivergedError(Exception):
    """A documented difference may have left the two sides in different states."""


class _Client:
    """Finds the request to which each reply of one client belongs."""

    def __init__(self) -> None:
        self.queued: list[RawCommand] = []
        """The commands of its newest transaction."""
        self.unanswered: deque[RawCommand] = deque()

    def request_for(self, reply: Any) -> RawCommand:
        """Return the next request, to which *reply* is the answer."""
        self.skip_subscriptions(reply)
        request = self.unanswered.popleft() if self.unanswered else (b"",)
        if reply == QUEUED:
            self.queued.append(request)
        elif request[0].upper() == b"MULTI" and not isinstance(reply, Exception):
            self.queued = []
        return request

    def skip_subscriptions(self, next_reply: Any = None) -> None:
        """Drop the requests that only pushes have answered, as the *next_reply* shows."""
        error = str(next_reply) if isinstance(next_reply, Exception) else ""
        while self.unanswered and _SUBSCRIBING.fullmatch(name := self.unanswered[0][0]):
            if next_reply == QUEUED or re.search(f"NOAUTH|'{name.decode().lower()}'", error):
                return
            self.unanswered.popleft()


class Comparison:
    """Mirrors one session to Redis, until the two sides diverge."""

    def __init__(self, servers: Servers, redis: Redis, counts: Counter[str]) -> None:
        """Empty *redis*. *counts* counts the replies, and each documented difference."""
        self.finding: FindingError | None = None
        """The first undocumented difference."""
        self._servers = servers
        self._redis = redis
        self._counts = counts
        self._clients = _Client(), _Client()
        self._sent = self._raw = b""
        self._has_ended = False
        redis.reset()

    def mirror(self, transmission: Transmission, ours: list[ClientObservation]) -> None:
        """Send *transmission* to Redis too, and compare the outcome with *ours*."""
        # The mode "later" advances the time, but Redis' clock is frozen.
        self._has_ended |= transmission.mode == "later"
        self._has_ended |= cannot_be_compared(ours)
        if self._has_ended:
            return
        self._sent += transmission.content
        if self._raw or transmission.mode == "bytes":
            self._raw += transmission.content
        try:
            theirs = self._redis.send(transmission, ours)
        except MalformedReplyError:  # Redis does not escape a line break in a script's error.
            self._has_ended = True
            return
        with self._until_they_differ():
            for triple in zip(self._clients, ours, theirs, strict=True):
                self._compare_observations(*triple)

    def finish(self) -> None:
        """Compare the data."""
        if self._has_ended:
            return
        kinds = self._redis.key_types()
        with self._until_they_differ():
            self._compare((b"(keys)",), self._servers.keys(), sorted(kinds))
            for (database, key), kind in kinds.items():
                for usage in (READ_COMMANDS[kind], b"PEXPIRETIME key"):
                    read = tuple(
                        key if argument == b"key" else argument for argument in usage.split()
                    )
                    replies = (side.read(database, *read) for side in (self._servers, self._redis))
                    self._compare(read, *replies)

    @contextmanager
    def _until_they_differ(self) -> Iterator[None]:
        try:
            yield
        except _DivergedError:
            self._has_ended = True
        except FindingError as finding:
            self._has_ended = True
            self.finding = finding

    def _compare_observations(self, client: _Client, *sides: ClientObservation) -> None:
        client.unanswered += sides[0].requests
        replies = ([reply for reply in side.replies if not _is_push(reply)] for side in sides)
        for ours, theirs in zip_longest(*replies, fillvalue=NO_REPLY):
            request = client.request_for(ours if theirs is NO_REPLY else theirs)
            is_exec = request[0].upper() == b"EXEC"
            self._compare(request, ours, theirs, client.queued if is_exec else ())
        if not sides[0].is_blocked:
            client.skip_subscriptions()
        pushes = [[*filter(_is_push, side.replies)] for side in sides]
        if any(pushes):
            self._compare((b"(pushes)",), *pushes)
        if _state_of(sides[0]) != _state_of(sides[1]):
            self._compare((b"(connection)",), *map(_state_of, sides))

    def _compare(
        self, command: RawCommand, ours: Any, theirs: Any, parts: Sequence[RawCommand] = ()
    ) -> None:
        parts = parts or _commands_in_script(command)
        if parts and type(ours) is type(theirs) is list and len(ours) == len(theirs) == len(parts):
            for triple in zip(parts, ours, theirs, strict=True):
                self._compare(*triple)
            return
        self._counts["replies compared with Redis"] += 1
        if repr(ours) == repr(theirs):
            return
        case = Difference(command, ours, theirs, self._sent, self._raw)
        explanation = explanation_of(case)
        if explanation is None:
            name = case.name if case.name in (*COMMANDS, *COMMAND_TABLE) else "something"
            kind = f"{name} differs from Redis: {_reply_kind(ours)} for {_reply_kind(theirs)}"
            lines = f"request: {command!r}", f"ours:    {ours!r}", f"Redis:   {theirs!r}"
            raise FindingError(kind, "\n".join(line[:2000] for line in lines))
        self._counts[f"stated: {explanation}"] += 1
        if not case.is_harmless:
            raise _DivergedError


def _is_push(reply: Any) -> bool:
    match reply:
        case TypedReply(b">", _):
            return True
        case [bytes(kind), _, _, *_]:
            return bool(_PUSH.fullmatch(kind))
    return False


def _state_of(observation: ClientObservation) -> str:
    if observation.is_closed:
        return "closed"
    return "blocked" if observation.is_blocked else "open"


def _commands_in_script(command: RawCommand) -> list[RawCommand]:
    """Return the commands that *command* wraps, if it is an EVAL of a pass-through script."""
    if command[1:2] not in ((CALL_ALL_SCRIPT,), (CALL_ALL_IN_RESP3,)):
        return []
    calls = []
    arguments = command[3:]
    # Each wrapped command is preceded by its length.
    while arguments and arguments[0].isdigit():
        end = 1 + int(arguments[0][:9])
        calls.append(arguments[1:end] or (b"",))
        arguments = arguments[end:]
    return calls


def _reply_kind(reply: Any) -> str:
    if isinstance(reply, Exception):
        return " ".join(re.findall(r"[A-Za-z]+", str(reply).partition("'")[0])[:5])
    return reply if isinstance(reply, str) else type(reply).__name__
