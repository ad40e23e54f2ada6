"""The results as files: complete in JSON, and as CSV for spreadsheets."""

import csv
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
    _write_csv(directory / LOADS, [_load_cells(one) for one in measurements])
    slices = [_slice_cells(one, each) for one in measurements for each in one.slices]
    _write_csv(directory / OVER_TIME, slices)


def _slice_cells(one: Measurement, part: Slice) -> dict[str, object]:
    return {**_what(one), "second": part.second, **_speed(part)}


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


def _write_csv(path: Path, lines: Sequence[Mapping[str, object]]) -> None:
    """Write *lines* under their keys, with empty cells for unknown values."""
    with path.open("w", encoding="utf-8") as file:
        writer = csv.DictWriter(file, lines[0], lineterminator="\n")
        writer.writeheader()
        writer.writerows(lines)
