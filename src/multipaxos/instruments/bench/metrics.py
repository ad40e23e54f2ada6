"""The servers' own counters, read from their metrics."""

from dataclasses import astuple, dataclass
from http.client import HTTPConnection, HTTPException
from operator import add, sub

from prometheus_client.parser import text_string_to_metric_families

from multipaxos.instruments.bench.plan import Endpoint

ANSWER_SECONDS_MAX = 10.0


class CountsError(Exception):
    """A server's metrics are unavailable; the message has no final full stop."""


@dataclass(frozen=True, slots=True)
class Counts:
    """
    The servers' counters, since startup or over an interval.

    *answers* counts the client requests that were chosen.
    """

    answers: int = 0
    saves: int = 0
    messages: int = 0
    links: int = 0

    def __add__(self, other: "Counts") -> "Counts":
        return Counts(*map(add, astuple(self), astuple(other)))

    def __sub__(self, other: "Counts") -> "Counts":
        return Counts(*map(sub, astuple(self), astuple(other)))


def read_counts(text: str) -> Counts:
    """Parse the counters in *text*, which is in Prometheus format."""
    answers = saves = messages = links = 0
    for family in text_string_to_metric_families(text):
        for sample in family.samples:
            match sample.name, sample.labels.get("outcome"):
                case "multipaxos_requests_total", "chosen":
                    answers += int(sample.value)
                case "multipaxos_save_seconds_count", _:
                    saves += int(sample.value)
                case "multipaxos_messages_sent_total", _:
                    messages += int(sample.value)
                case "multipaxos_links_resolved_total", _:
                    links += int(sample.value)
    return Counts(answers, saves, messages, links)


def counts_at(endpoint: Endpoint) -> Counts:
    """Fetch the counters from the metrics at *endpoint*, or raise CountsError."""
    connection = HTTPConnection(*endpoint, timeout=ANSWER_SECONDS_MAX)
    try:
        connection.request("GET", "/metrics")
        return read_counts(connection.getresponse().read().decode())
    except (OSError, HTTPException, ValueError) as error:
        raise CountsError(f"no metrics at {endpoint[0]}:{endpoint[1]}: {error}") from error
    finally:
        connection.close()
