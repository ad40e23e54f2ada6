"""Formats benchmark results as table rows."""

from collections.abc import Iterator, Sequence
from typing import TypeAlias

from multipaxos.instruments.bench.measurement import Measurement

UNKNOWN = "-"
DIGITS = 3

Row: TypeAlias = Sequence[tuple[str, str]]
"""The title and the text of each cell."""


def client_rows(measurements: Sequence[Measurement]) -> Iterator[Row]:
    """Yield the client-side results."""
    for measurement in measurements:
        unknown_outcomes = measurement.unknown
        yield [
            *_load_cells(measurement),
            ("requests/s", f"{measurement.requests_per_second:,.0f}"),
            ("p50 ms", format_milliseconds(measurement.latency.p50)),
            ("p99 ms", format_milliseconds(measurement.latency.p99)),
            ("p99.9 ms", format_milliseconds(measurement.latency.p999)),
            ("max ms", format_milliseconds(measurement.latency.longest)),
            ("errors", f"{sum(measurement.errors.values()) + unknown_outcomes:,}"),
        ]


def server_rows(measurements: Sequence[Measurement]) -> Iterator[Row]:
    """Yield the servers' resource usage, master first. A "save" is a durable write to disk."""
    for measurement in measurements:
        usages = sorted(measurement.uses, key=lambda usage: not usage.is_master)
        yield [
            *_load_cells(measurement),
            ("CPU %", " ".join(f"{usage.cpu:.0%}".rstrip("%") for usage in usages) or UNKNOWN),
            ("MB", " ".join(f"{usage.memory_bytes / 1e6:.0f}" for usage in usages) or UNKNOWN),
            ("saves/write", _format_number(measurement.saves_per_write)),
            ("messages/write", _format_number(measurement.messages_per_write)),
            ("writes/link", _format_number(measurement.writes_per_link)),
            ("CPU us/request", _format_number(measurement.cpu_seconds_per_request, 1e6)),
        ]


def cost_rows(measurements: Sequence[Measurement]) -> Iterator[Row]:
    """
    Yield how the cost of a write grows with cluster size.

    The "times" columns are ratios to the smallest cluster under the same workload. Workloads that
    include reads, or ran on only one cluster size, are omitted.
    """
    for load in dict.fromkeys(measurement.load for measurement in measurements):
        group = [measurement for measurement in measurements if measurement.load == load]
        if load.reads or len({measurement.servers for measurement in group}) == 1:
            continue
        base = min(group, key=lambda measurement: measurement.servers or 0)
        for measurement in group:
            servers, *others = _load_cells(measurement)
            cpu_seconds = measurement.cpu_seconds_per_request
            yield [
                *others,
                servers,
                ("messages/write", _format_number(measurement.messages_per_write)),
                ("times", _format_ratio(measurement.messages_per_write, base.messages_per_write)),
                ("CPU us/request", _format_number(cpu_seconds, 1e6)),
                ("times", _format_ratio(cpu_seconds, base.cpu_seconds_per_request)),
            ]


def format_milliseconds(seconds: float | None) -> str:
    """Format *seconds* as milliseconds, with at least three digits."""
    return _format_number(seconds, 1e3)


def _format_number(value: float | None, factor: float = 1) -> str:
    if value is None:
        return UNKNOWN
    value *= factor
    before_point = len(str(int(value)))
    decimals = max(0, DIGITS - before_point)
    return f"{value:,.{decimals}f}"


def _format_ratio(value: float | None, base: float | None) -> str:
    if value is None or not base:
        return UNKNOWN
    return f"{value / base:.2f}"


def _load_cells(measurement: Measurement) -> Row:
    server_count = UNKNOWN if measurement.servers is None else str(measurement.servers)
    return [
        ("servers", server_count),
        ("clients", str(measurement.load.clients)),
        ("pipeline", str(measurement.load.pipeline)),
        ("reads", f"{measurement.load.reads:.0%}"),
    ]
