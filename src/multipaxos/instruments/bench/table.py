"""The results as table rows."""

from collections.abc import Iterator, Sequence
from typing import TypeAlias

from multipaxos.instruments.bench.measurement import Measurement

UNKNOWN = "-"
DIGITS = 3

Row: TypeAlias = Sequence[tuple[str, str]]
"""The title and the text of each cell."""


def client_rows(measurements: Sequence[Measurement]) -> Iterator[Row]:
    """Yield the client-side results."""
    for one in measurements:
        yield [
            *_load_cells(one),
            ("requests/s", f"{one.requests_per_second:,.0f}"),
            ("p50 ms", milliseconds(one.latency.p50)),
            ("p99 ms", milliseconds(one.latency.p99)),
            ("p99.9 ms", milliseconds(one.latency.p999)),
            ("max ms", milliseconds(one.latency.longest)),
            ("errors", f"{sum(one.errors.values()) + one.unknown:,}"),
        ]


def server_rows(measurements: Sequence[Measurement]) -> Iterator[Row]:
    """Yield the servers' resource usage, master first."""
    for one in measurements:
        uses = sorted(one.uses, key=lambda use: not use.is_master)
        yield [
            *_load_cells(one),
            ("CPU %", " ".join(f"{use.cpu:.0%}".rstrip("%") for use in uses) or UNKNOWN),
            ("MB", " ".join(f"{use.memory_bytes / 1e6:.0f}" for use in uses) or UNKNOWN),
            ("saves/write", _number(one.saves_per_write)),
            ("messages/write", _number(one.messages_per_write)),
            ("writes/link", _number(one.writes_per_link)),
            ("CPU us/request", _number(one.cpu_seconds_per_request, 1e6)),
        ]


def cost_rows(measurements: Sequence[Measurement]) -> Iterator[Row]:
    """
    Yield how the cost of a write grows with cluster size.

    *times* is relative to the smallest cluster under the same load. Loads that include reads, or
    ran on only one cluster size, are omitted.
    """
    for load in dict.fromkeys(one.load for one in measurements):
        group = [one for one in measurements if one.load == load]
        if load.reads or len({one.servers for one in group}) == 1:
            continue
        base = min(group, key=lambda one: one.servers or 0)
        for one in group:
            servers, *others = _load_cells(one)
            yield [
                *others,
                servers,
                ("messages/write", _number(one.messages_per_write)),
                ("times", _times(one.messages_per_write, base.messages_per_write)),
                ("CPU us/request", _number(one.cpu_seconds_per_request, 1e6)),
                ("times", _times(one.cpu_seconds_per_request, base.cpu_seconds_per_request)),
            ]


def milliseconds(seconds: float | None) -> str:
    """Format *seconds* as milliseconds, with at least three digits."""
    return _number(seconds, 1e3)


def _number(value: float | None, factor: float = 1) -> str:
    if value is None:
        return UNKNOWN
    value *= factor
    before_point = len(str(int(value)))
    return f"{value:,.{max(0, DIGITS - before_point)}f}"


def _times(value: float | None, base: float | None) -> str:
    return f"{value / base:.2f}" if value is not None and base else UNKNOWN


def _load_cells(one: Measurement) -> Row:
    return [
        ("servers", UNKNOWN if one.servers is None else str(one.servers)),
        ("clients", str(one.load.clients)),
        ("pipeline", str(one.load.pipeline)),
        ("reads", f"{one.load.reads:.0%}"),
    ]
