"""Tests how ``multipaxos bench`` reads /proc and the servers' Prometheus metrics."""

import os
from pathlib import Path

import pytest
from prometheus_client.exposition import generate_latest

from multipaxos.chain.links import Chosen, Refused
from multipaxos.instruments.bench.host import (
    TICKS_PER_SECOND,
    ProcessUsage,
    file_system_in_mounts,
    read_process_usage,
)
from multipaxos.instruments.bench.metrics import Counts, parse_counts
from multipaxos.machines.dictionary import Dictionary
from multipaxos.runtime.monitoring.metrics import Metrics

MOUNTS = """\
/dev/vda / ext4 rw 0 0
tmpfs /tmp tmpfs rw 0 0
/dev/vdb /tmp/a\\040disk xfs rw 0 0
"""


def test_the_metrics_of_our_servers_are_read() -> None:
    """Only requests with the outcome Chosen (committed) count as answered."""
    state_machine = Dictionary()
    metrics = Metrics(state_machine)
    latency_seconds = 0.001
    for outcome_type in (Chosen, Chosen, Refused):
        metrics.record_requests([("SET", "k", "v")], outcome_type, latency_seconds)

    counts = parse_counts(generate_latest(metrics.registry).decode())

    assert counts == Counts(answers=2)


def test_all_counts_are_read() -> None:
    text = (
        "# TYPE multipaxos_messages_sent_total counter\n"
        'multipaxos_messages_sent_total{type="Accept"} 4.0\n'
        'multipaxos_messages_sent_total{type="Accepted"} 6.0\n'
        "# TYPE multipaxos_links_resolved_total counter\n"
        "multipaxos_links_resolved_total 3.0\n"
        "# TYPE multipaxos_save_seconds histogram\n"
        'multipaxos_save_seconds_bucket{le="+Inf"} 7.0\n'
        "multipaxos_save_seconds_count 7.0\n"
        "multipaxos_save_seconds_sum 0.5\n"
    )

    counts = parse_counts(text)

    assert counts == Counts(saves=7, messages=10, links=3)
    assert counts + counts - counts == counts


def test_the_resource_use_of_a_process_is_read(tmp_path: Path) -> None:
    """The process name contains a parenthesis and a space, which could confuse the parser."""
    process_directory = tmp_path / "7"
    process_directory.mkdir()
    fields = ["S", *["0"] * 10, "250", "50", *["0"] * 30]
    (process_directory / "stat").write_text(f"7 (a) name) {' '.join(fields)}\n", encoding="utf-8")
    (process_directory / "statm").write_text("900 100 3 4 5 6 7\n", encoding="utf-8")

    usage = read_process_usage(7, tmp_path)

    assert usage == ProcessUsage(300 / TICKS_PER_SECOND, 100 * os.sysconf("SC_PAGE_SIZE"))
    assert read_process_usage(8, tmp_path) is None


@pytest.mark.parametrize(
    "directory, kind",
    [("/var", "ext4"), ("/tmp/x", "tmpfs"), ("/tmp/a disk/x", "xfs")],  # noqa: S108
)
def test_the_file_system_of_a_directory_is_found_in_the_mounts(directory: str, kind: str) -> None:
    assert file_system_in_mounts(Path(directory), MOUNTS) == kind
    assert file_system_in_mounts(Path(directory), "") == ""
