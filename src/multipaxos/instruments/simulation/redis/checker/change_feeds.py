"""
Checks the changes that ``MULTIPAXOS WATCH`` has sent to a simulated client.

The watcher names a link, and receives every later change of the watched string keys. If it applies
these changes to the values after that link, it must have the right values after each later link
(NO_GAP). A connected watcher must also keep receiving changes or heartbeats (NO_SILENT_WAIT).
"""

import json
from collections import defaultdict
from functools import cache, partial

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
        # The request is: MULTIPAXOS WATCH link index [key | PREFIX prefix]
        first = int(call.requests[0][2])
        changes: dict[int, list[tuple[bytes, bytes]]] = defaultdict(list)
        # Both a change and a heartbeat name a link, and so prove that earlier links are complete.
        newest = first, 0  # A link, and the index of the next change within it.
        for kind, *fields in connection.changes:
            if kind == b"change":
                link, index, key, value = fields
                if (link, index) < newest or link == first:
                    raise violation(NO_GAP, link, f"{watcher} gets a change out of order")
                changes[link].append((key, value))
                newest = link, index + 1
            elif kind == b"beat":
                newest = max(newest, (fields[0], 0))
        client_view = _watched_strings(call, self._strings_after(first, database))
        for link in range(first + 1, newest[0]):
            _apply(changes[link], client_view)
            expected = _watched_strings(call, self._strings_after(link, database))
            differences = client_view.items() ^ expected.items()
            if differences:
                key = format_last_reply([min(differences)[0]])
                raise violation(NO_GAP, link, f"{watcher} has a wrong value for {key}")
        # With "gap", the server reports that it cannot send some changes, and ends the stream.
        has_gap = any(event[0] == b"gap" for event in connection.changes)
        has_ended = connection.has_lost_server or has_gap
        if connection.is_open and not has_ended and newest[0] < self._required_link:
            raise violation(NO_SILENT_WAIT, None, f"{watcher} has fallen silent")

    def _find_strings(self, link: int, database: int) -> Strings:
        """Return the strings in a *database* after *link*."""
        machine, state = self._history.points[self._history.index_after_links(link + 1)]
        # An expired key is reported only when it is removed. At time 0, no key has expired.
        point = HistoryPoint(machine.at(0), state)
        _, keys, _ = point.execute(append_database(("KEYS", "*"), database))
        if not isinstance(keys, tuple):
            return {}
        values = {
            str(key): point.execute(append_database(("GET", str(key)), database))[1] for key in keys
        }
        return {
            bytes_of(key): bytes_of(value)
            for key, value in values.items()
            if isinstance(value, str)
        }


def _watched_strings(call: RecordedCall, strings: Strings) -> Strings:
    """Return the *strings* whose keys *call* watches."""
    match call.requests[0][4:]:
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
