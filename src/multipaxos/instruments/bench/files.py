"""The results as files: complete in JSON, and as CSV for spreadsheets."""

import csv
import io
from collections.abc import Mapping, Sequence
from dataclasses import asdict, astuple
from pathlib import Path

import msgspec

from multipaxos.instruments.bench.machine import Machine
from multipaxos.instruments.bench.measurement import Measurement, Slice

KIND = "multipaxos bench"
VERSION = 1
RESULTS = "results.json"
LOADS = "loads.csv"
OVER_TIME = "over-time.csv"

LATENCY_FIELDS = ("p50_seconds", "p99_seconds", "p999_seconds", "max_seconds")


def write_files(
    directory: Path,
    measurements: Sequence[Measurement],
    *,
    machine: Machine,
    options: Mapping[str, object],
) -> None:
    """Write the *measurements* to *directory*, with what is needed to repeat them."""
    document = {
        "kind": KIND,
        "version": VERSION,
        "machine": machine,
        "options": options,
        "measurements": measurements,
    }
    encoded = msgspec.json.format(msgspec.json.encode(document), indent=2)
    (directory / RESULTS).write_bytes(encoded + b"\n")
    (directory / LOADS).write_text(loads_csv(measurements), encoding="utf-8")
    (directory / OVER_TIME).write_text(over_time_csv(measurements), encoding="utf-8")


def loads_csv(measurements: Sequence[Measurement]) -> str:
    """Return one line per load, with empty cells for unknown values."""
    return _csv([_load_cells(one) for one in measurements])


def over_time_csv(measurements: Sequence[Measurement]) -> str:
    """Return a line for each tenth of a second of each load."""
    return _csv(
        [
            {**_what(one), "second": each.second, **_speed(each)}
            for one in measurements
            for each in one.slices
        ]
    )


def _load_cells(one: Measurement) -> dict[str, object]:
    master = next((use for use in one.uses if use.is_master), None)
    return {
        **_what(one),
        **_speed(one),
        "errors": sum(one.errors.values()),
        "unknown": one.unknown,
        "seen": one.seen,
        "counted": one.counted,
        "cpu_of_master": master and master.cpu,
        "cpu_of_all": sum(use.cpu for use in one.uses) if one.uses else None,
        "memory_bytes_of_master": master and master.memory_bytes,
        "memory_bytes_max": max((use.memory_bytes for use in one.uses), default=None),
        "saves_per_write": one.saves_per_write,
        "messages_per_write": one.messages_per_write,
        "writes_per_link": one.writes_per_link,
        "cpu_seconds_per_request": one.cpu_seconds_per_request,
        "load_cpu_seconds_per_request": one.load_cpu_seconds_per_request,
        "gap_seconds": one.failover and one.failover.gap_seconds,
    }


def _what(one: Measurement) -> dict[str, object]:
    return {"servers": one.servers, **asdict(one.load), "failover": int(one.failover is not None)}


def _speed(one: Measurement | Slice) -> dict[str, object]:
    latencies = zip(LATENCY_FIELDS, astuple(one.latency), strict=True)
    return {"requests_per_second": one.requests_per_second, **dict(latencies)}


def _csv(lines: Sequence[Mapping[str, object]]) -> str:
    text = io.StringIO()
    writer = csv.DictWriter(text, lines[0], lineterminator="\n")
    writer.writeheader()
    writer.writerows(lines)
    return text.getvalue()
