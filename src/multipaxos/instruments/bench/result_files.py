"""Writes benchmark results to files: complete in JSON, and as CSV for spreadsheets."""

import csv
from collections.abc import Mapping, Sequence
from dataclasses import asdict, astuple
from pathlib import Path

import msgspec

from multipaxos.instruments.bench.host import HostDescription
from multipaxos.instruments.bench.measurement import Measurement, TimeSlice

KIND = "multipaxos bench"
VERSION = 1
RESULTS_FILE = "results.json"
LOADS_FILE = "loads.csv"
"""One row per measured load: a number of clients, a pipeline depth and a share of reads."""
OVER_TIME_FILE = "over-time.csv"

LATENCY_FIELDS = ("p50_seconds", "p99_seconds", "p999_seconds", "max_seconds")


def write_files(
    directory: Path,
    measurements: Sequence[Measurement],
    *,
    machine: HostDescription,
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
    (directory / RESULTS_FILE).write_bytes(encoded + b"\n")
    _write_csv(directory / LOADS_FILE, [_load_cells(measurement) for measurement in measurements])
    slices = [
        _slice_cells(measurement, time_slice)
        for measurement in measurements
        for time_slice in measurement.slices
    ]
    _write_csv(directory / OVER_TIME_FILE, slices)


def _slice_cells(measurement: Measurement, time_slice: TimeSlice) -> dict[str, object]:
    return {
        **_parameter_cells(measurement),
        "second": time_slice.second,
        **_performance_cells(time_slice),
    }


def _load_cells(measurement: Measurement) -> dict[str, object]:
    usages = measurement.uses  # The CPU and memory usage of each server.
    master = next((usage for usage in usages if usage.is_master), None)
    total_cpu = sum(usage.cpu for usage in usages) if usages else None
    return {
        **_parameter_cells(measurement),
        **_performance_cells(measurement),
        "errors": sum(measurement.errors.values()),
        "unknown": measurement.unknown,  # Requests whose connection broke.
        "seen": measurement.seen,  # Replies, as counted by the clients.
        "counted": measurement.counted,  # Replies, as counted by the servers.
        "cpu_of_master": master and master.cpu,
        "cpu_of_all": total_cpu,
        "memory_bytes_of_master": master and master.memory_bytes,
        "memory_bytes_max": max((usage.memory_bytes for usage in usages), default=None),
        "saves_per_write": measurement.saves_per_write,  # Saves to disk.
        "messages_per_write": measurement.messages_per_write,
        "writes_per_link": measurement.writes_per_link,
        "cpu_seconds_per_request": measurement.cpu_seconds_per_request,
        # The CPU time of the load generator.
        "load_cpu_seconds_per_request": measurement.load_cpu_seconds_per_request,
        # The longest time without an acknowledged request.
        "gap_seconds": measurement.failover and measurement.failover.gap_seconds,
    }


def _parameter_cells(measurement: Measurement) -> dict[str, object]:
    return {
        "servers": measurement.servers,
        **asdict(measurement.load),
        "failover": int(measurement.failover is not None),
    }


def _performance_cells(measurement: Measurement | TimeSlice) -> dict[str, object]:
    latencies = zip(LATENCY_FIELDS, astuple(measurement.latency), strict=True)
    return {"requests_per_second": measurement.requests_per_second, **dict(latencies)}


def _write_csv(path: Path, lines: Sequence[Mapping[str, object]]) -> None:
    """Write *lines* under their keys, with empty cells for unknown values."""
    with path.open("w", encoding="utf-8") as file:
        writer = csv.DictWriter(file, lines[0], lineterminator="\n")
        writer.writeheader()
        writer.writerows(lines)
