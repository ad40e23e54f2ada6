"""
Shows a run with Redis clients as text: a line for each call and each fault, in order of time.

A *call* is one command or one transaction that a client has sent.
"""

from collections.abc import Sequence
from itertools import chain
from math import inf

from multipaxos.instruments.simulation.redis.judge.shown import shown_exchange
from multipaxos.instruments.simulation.redis.record import RecordedCall
from multipaxos.instruments.simulation.workloads.redis.declared import FILLINGS, KEYS, key_of
from multipaxos.instruments.simulation.workloads.redis.visits import CHANNELS, PATTERNS

HEADING = "What the clients sent and got, and the faults, by seconds:"
CALLS_MAX = 30
"""The most calls on the same keys that are shown, if a run could not be shrunk further."""
_KEYS = frozenset({*KEYS, *map(key_of, FILLINGS)})
_CHANNELS = frozenset({*CHANNELS, *PATTERNS})
_SETTING_UP = frozenset({b"SELECT", b"HELLO", b"AUTH"})
_ON_ALL_KEYS = frozenset({b"FLUSHDB", b"FLUSHALL"})
_ACROSS_DATABASES = frozenset({b"FLUSHALL", b"MOVE", b"COPY", b"SELECT"})


def is_related(call: RecordedCall, blamed: RecordedCall) -> bool:
    """Tell whether *call* overlaps the start of *blamed*, begins alike, or may publish to it."""
    if _words(call) & _CHANNELS:
        return bool(_words(blamed) & _CHANNELS)
    is_under_way = call.called.seconds <= blamed.called.seconds <= _end_of(call)
    return is_under_way or call.requests[0][1:2] == blamed.requests[0][1:2]


def transcript_of(
    calls: Sequence[RecordedCall],
    faults: Sequence[tuple[float, str]],
    turns: Sequence[tuple[float, str]],
    named: Sequence[RecordedCall],
) -> list[str]:
    """
    Return a heading, and a line for each of the *calls* and *faults*. A fault comes with its time.

    The *named* calls are marked. Those that hardly bear on them are only counted.
    The *turns* of the proxies to other servers are shown if they fall into a call.
    """
    working = [call for call in calls if call in named or call.requests[0][0] not in _SETTING_UP]
    shown = _relevant(working, named) if named else working
    lines = [(at, f"{at:.3f} fault: {what}") for at, what in faults]
    lines += [(at, f"{at:.3f} {what}") for at, what in turns if _is_during(at, what, shown)]
    for call in shown:
        mark = "  <- here" if call in named else ""
        lines.append((call.called.seconds, shown_exchange(call) + mark))
    others = len(calls) - len(shown)
    ending = f"Left out: {others:,} of {len(calls):,} calls, such as those on other keys."
    in_order = (line for _, line in sorted(lines, key=lambda one: one[0]))
    return [HEADING, *in_order, *[ending] * bool(others)]


def _relevant(calls: Sequence[RecordedCall], named: Sequence[RecordedCall]) -> list[RecordedCall]:
    """Return the calls on the channels of the *named* ones, or the last few on their keys."""
    words = {word for call in named for word in _words(call)}
    if words & _CHANNELS and not words & _KEYS:
        return [call for call in calls if _words(call) & _CHANNELS]
    databases = {call.connection.route.database for call in named}
    end = max(map(_end_of, named))

    def may_matter(call: RecordedCall) -> bool:
        used = _words(call)
        is_near = call.connection.route.database in databases or bool(used & _ACROSS_DATABASES)
        has_key = not words & _KEYS or bool(used & (words & _KEYS | _ON_ALL_KEYS))
        return is_near and has_key and call.called.seconds <= end

    last = [*filter(may_matter, calls)][-CALLS_MAX:]
    return [call for call in calls if call in last or call in named]


def _is_during(at: float, turn: str, calls: Sequence[RecordedCall]) -> bool:
    """Tell whether the proxy of *turn* then had one of the *calls* under way, or a subscriber."""
    return any(
        call.connection.name.endswith(turn.split(maxsplit=1)[0])
        and call.called.seconds <= at <= _end_of(call)
        for call in calls
    )


def _end_of(call: RecordedCall) -> float:
    is_lasting = call.requests[0][0].endswith(b"SUBSCRIBE")
    return inf if call.returned is None or is_lasting else call.returned.seconds


def _words(call: RecordedCall) -> set[bytes]:
    return {*chain(*call.requests)}
