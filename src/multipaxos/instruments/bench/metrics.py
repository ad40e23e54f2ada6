"""Reads the counters that the benchmark needs from the servers' Prometheus metrics."""

from collections import Counter
from http.client import HTTPConnection, HTTPException
from typing import TypeAlias

from prometheus_client.parser import text_string_to_metric_families

from multipaxos.instruments.bench.plan import BenchError, Endpoint

REPLY_SECONDS_MAX = 10.0


Counts: TypeAlias = Counter[str]
"""The servers' counters by their names in COUNTER_NAMES, since startup or over an interval."""
COUNTER_NAMES = {
    ("multipaxos_requests_total", "chosen"): "answers",  # Client requests that succeeded.
    ("multipaxos_save_seconds_count", None): "saves",  # Writes of a server's state to disk.
    ("multipaxos_messages_sent_total", None): "messages",
    ("multipaxos_links_resolved_total", None): "links",  # Decided log entries.
}
"""The benchmark's name for each counter, by the sample's name and its ``outcome`` label."""


def parse_counts(text: str) -> Counts:
    """Parse the counters in *text*, which is in Prometheus format."""
    counts = Counts()
    for family in text_string_to_metric_families(text):
        for sample in family.samples:
            if name := COUNTER_NAMES.get((sample.name, sample.labels.get("outcome"))):
                counts[name] += int(sample.value)
    return counts


def fetch_counts(endpoint: Endpoint) -> Counts:
    """Fetch the counters from the metrics at *endpoint*, or raise BenchError."""
    host, port = endpoint
    connection = HTTPConnection(host, port, timeout=REPLY_SECONDS_MAX)
    try:
        connection.request("GET", "/metrics")
        return parse_counts(connection.getresponse().read().decode())
    except (OSError, HTTPException, ValueError) as error:
        raise BenchError(f"no metrics at {host}:{port}: {error}") from error
    finally:
        connection.close()
