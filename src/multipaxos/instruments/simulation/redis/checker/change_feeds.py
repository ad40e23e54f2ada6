"""
Checks the changes that ``MULTIPAXOS WATCH`` has sent to a simulated client.

The watcher names a link, and receives every later change of the watched string keys. If it applies
these changes to the values after that link, it must have the right values after each later link
(NO_GAP). A connected watcher must also keep receiving changes or heartbeats (NO_SILENT_WAIT).
"""

import json
from collections import defaultdict
from functools import cache, partial
from typing import NamedTuple

from multipaxos.instruments.invariants.names import NO_GAP, NO_SILENT_WAIT
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.redis.checker.formatting import (
    format_call,
    format_last_reply,
)
from multipaxos.instruments.simulation.redis.checker.history import History, HistoryPoint
from multipaxos.instruments.simulation.redis.record import RecordedCall
from multipaxos.machines.keyspace.databases import append_database
from multipaxos.machines.texts import bytes_of

Strings = dict[bytes, bytes]
"""The keys that hold strings, with their values."""


class _FeedPosition(NamedTuple):
    """How far a watcher has got: all changes before this position have arrived."""

    link: int
    next_index: int = 0
    """The index of the next change within the link."""


class ChangeFeedChecker:
    """Compares what watchers have received with the states in a history."""

    def __init__(self, history: History, required_link: int) -> None:
        """Keep *required_link*, the log index that each connected watcher must have reached."""
        self._history = history
        self._required_link = required_link
        self._strings_after = cache(self._find_strings)

    def check(self, call: RecordedCall) -> None:
        """Check the changes that a client received after its successful MULTIPAXOS WATCH *call*."""
        connection = call.connection
        database = connection.route.database
        watcher = f"the {format_call(call)} of {connection.name}"
        violation = partial(InvariantViolation, calls=[call.name])
        first_link, _selector = _parse_watch(call)
        changes: dict[int, list[tuple[bytes, bytes]]] = defaultdict(list)
        # Both a change and a heartbeat name a link, and so prove that earlier links are complete.
        position = _FeedPosition(first_link)
        has_gap = False
        for kind, *fields in connection.changes:
            if kind == b"change":
                link, index, key, value = fields
                if _FeedPosition(link, index) < position or link == first_link:
                    raise violation(NO_GAP, link, f"{watcher} gets a change out of order")
                changes[link].append((key, value))
                position = _FeedPosition(link, index + 1)
            elif kind == b"beat":
                link, *_ = fields
                position = max(position, _FeedPosition(link))
            elif kind == b"gap":  # The server cannot send some changes, and ends the stream.
                has_gap = True

        client_view = _watched_strings(call, self._strings_after(first_link, database))
        for link in range(first_link + 1, position.link):
            _apply(changes[link], client_view)
            expected = _watched_strings(call, self._strings_after(link, database))
            differences = client_view.items() ^ expected.items()
            if differences:
                first_key, _value = min(differences)
                key = format_last_reply([first_key])
                raise violation(NO_GAP, link, f"{watcher} has a wrong value for {key}")
        has_ended = connection.has_lost_server or has_gap
        if connection.is_open and not has_ended and position.link < self._required_link:
            raise violation(NO_SILENT_WAIT, None, f"{watcher} has fallen silent")

    def _find_strings(self, link: int, database: int) -> Strings:
        """Return the strings in a *database* after *link*."""
        machine, state = self._history.points[self._history.index_after_links(link + 1)]
        # An expired key is reported only when it is removed. At time 0, no key has expired.
        point = HistoryPoint(machine.at(0), state)

        def result_of(*command: str) -> object:
            _, result, _ = point.execute(append_database(command, database))
            return result

        keys = result_of("KEYS", "*")
        if not isinstance(keys, tuple):
            return {}
        values = {key: result_of("GET", key) for key in map(str, keys)}
        return {
            bytes_of(key): bytes_of(value)
            for key, value in values.items()
            if isinstance(value, str)
        }


def _parse_watch(call: RecordedCall) -> tuple[int, list[bytes]]:
    """Return the link and the selector of ``MULTIPAXOS WATCH link index [key | PREFIX prefix]``."""
    _multipaxos, _watch, link, _index, *selector = call.requests[0]
    return int(link), selector


def _watched_strings(call: RecordedCall, strings: Strings) -> Strings:
    """Return the *strings* whose keys *call* watches."""
    _link, selector = _parse_watch(call)
    match selector:
        case (b"PREFIX", prefix):
            return {key: value for key, value in strings.items() if key.startswith(prefix)}
        case (watched_key,):
            return {key: value for key, value in strings.items() if key == watched_key}
        case _:
            return dict(strings)


def _apply(changes: list[tuple[bytes, bytes]], strings: Strings) -> None:
    """Apply *changes* to *strings*. A change is a key and its value as JSON; null deletes it."""
    for key, text in changes:
        if (value := json.loads(text)) is None:
            strings.pop(key, None)
        else:
            strings[key] = bytes_of(value)
