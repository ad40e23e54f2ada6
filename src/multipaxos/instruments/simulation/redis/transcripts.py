"""
Formats a simulation with Redis clients as text: a line for each call and fault, in order of time.

The blamed calls are those that an invariant violation names.
"""

from collections.abc import Sequence
from itertools import chain
from math import inf

from multipaxos.instruments.simulation.redis.checker.formatting import format_exchange
from multipaxos.instruments.simulation.redis.record import RecordedCall
from multipaxos.instruments.simulation.workloads.redis.client_operations import CHANNELS, PATTERNS
from multipaxos.instruments.simulation.workloads.redis.command_generator import (
    KEYS,
    SETUP_COMMANDS,
    setup_key,
)

HEADING = "What the clients sent and got, and the faults, by seconds:"
CALLS_MAX = 30
"""The most calls on the same keys that are shown, if a failing run could not be minimized more."""
_KEYS = frozenset({*KEYS, *map(setup_key, SETUP_COMMANDS)})
"""All keys that the workload uses, including those of the commands that create its initial data."""
_CHANNELS = frozenset({*CHANNELS, *PATTERNS})
_HANDSHAKE_COMMANDS = frozenset({b"SELECT", b"HELLO", b"AUTH"})
_FLUSH_COMMANDS = frozenset({b"FLUSHDB", b"FLUSHALL"})
_CROSS_DATABASE_COMMANDS = frozenset({b"FLUSHALL", b"MOVE", b"COPY", b"SELECT"})


def is_related(call: RecordedCall, blamed: RecordedCall) -> bool:
    """
    Return whether *call* may be relevant to *blamed*.

    A call on a Pub/Sub channel is relevant if *blamed* also uses a channel. Any other call is
    relevant if it was in flight when *blamed* began, or has the same first argument.
    """
    if _all_arguments(call) & _CHANNELS:
        return bool(_all_arguments(blamed) & _CHANNELS)
    is_in_flight = call.called.seconds <= blamed.called.seconds <= _end_time(call)
    return is_in_flight or call.requests[0][1:2] == blamed.requests[0][1:2]


def format_transcript(
    calls: Sequence[RecordedCall],
    faults: Sequence[tuple[float, str]],
    server_switches: Sequence[tuple[float, str]],
    blamed: Sequence[RecordedCall],
) -> list[str]:
    """
    Return a heading, and a line for each of the *calls* and *faults*. A fault comes with its time.

    The *blamed* calls are marked, and unrelated calls are only counted. In *server_switches*, a
    Redis proxy moves to another server. They are shown if they happened during a call.
    """
    data_calls = [
        call for call in calls if call in blamed or call.requests[0][0] not in _HANDSHAKE_COMMANDS
    ]
    shown = _relevant_calls(data_calls, blamed) if blamed else data_calls
    lines = [(at, f"{at:.3f} fault: {description}") for at, description in faults]
    lines += [
        (at, f"{at:.3f} {description}")
        for at, description in server_switches
        if _switch_overlaps_call(at, description, shown)
    ]
    for call in shown:
        mark = "  <- here" if call in blamed else ""
        lines.append((call.called.seconds, format_exchange(call) + mark))
    omitted_count = len(calls) - len(shown)
    in_order = (line for _, line in sorted(lines, key=lambda timed_line: timed_line[0]))
    transcript = [HEADING, *in_order]
    if omitted_count:
        transcript.append(
            f"Left out: {omitted_count:,} of {len(calls):,} calls, such as those on other keys."
        )
    return transcript


def _relevant_calls(
    calls: Sequence[RecordedCall], blamed: Sequence[RecordedCall]
) -> list[RecordedCall]:
    """Return the Pub/Sub calls if the *blamed* use only channels, else the last on their keys."""
    blamed_arguments = {argument for call in blamed for argument in _all_arguments(call)}
    blamed_keys = blamed_arguments & _KEYS
    if blamed_arguments & _CHANNELS and not blamed_keys:
        return [call for call in calls if _all_arguments(call) & _CHANNELS]
    databases = {call.connection.route.database for call in blamed}
    end = max(map(_end_time, blamed))

    def may_matter(call: RecordedCall) -> bool:
        arguments = _all_arguments(call)
        crosses_databases = bool(arguments & _CROSS_DATABASE_COMMANDS)
        shares_database = call.connection.route.database in databases or crosses_databases
        has_key = not blamed_keys or bool(arguments & (blamed_keys | _FLUSH_COMMANDS))
        return shares_database and has_key and call.called.seconds <= end

    last = [*filter(may_matter, calls)][-CALLS_MAX:]
    return [call for call in calls if call in last or call in blamed]


def _switch_overlaps_call(at: float, server_switch: str, calls: Sequence[RecordedCall]) -> bool:
    """Return whether one of the *calls* was in flight or subscribed at the proxy that switched."""
    proxy_name = server_switch.split(maxsplit=1)[0]
    return any(
        call.connection.name.endswith(proxy_name) and call.called.seconds <= at <= _end_time(call)
        for call in calls
    )


def _end_time(call: RecordedCall) -> float:
    is_subscription = call.requests[0][0].endswith(b"SUBSCRIBE")
    if call.returned is None or is_subscription:
        return inf
    return call.returned.seconds


def _all_arguments(call: RecordedCall) -> set[bytes]:
    return {*chain(*call.requests)}
