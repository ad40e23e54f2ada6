"""
A server's Prometheus counters and histograms.

Each server has its own registry, because one process may run several servers. Counts are kept as
plain numbers: the Prometheus library's counters take a lock for each increment, which would slow
down every write.

Prometheus does not scrape all servers at the same moment, so it may briefly show two masters.
"""

import time
from bisect import bisect_left
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import partial
from itertools import accumulate, groupby, product
from math import inf
from operator import itemgetter
from typing import TypeAlias

from prometheus_client import CollectorRegistry
from prometheus_client.core import CounterMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector
from prometheus_client.utils import floatToGoString
from typing_extensions import override

from multipaxos.chain.events import Event, EventKind, Reason
from multipaxos.chain.links import Chosen, Outcome, Refused, Unknown
from multipaxos.chain.messages import Envelope
from multipaxos.composition import MESSAGES
from multipaxos.front_end.statistics import Statistics
from multipaxos.machines.state_machine import Command, StateMachine

EVENT_COUNTERS = {
    EventKind.RESOLVED: (
        "links_resolved",
        "Links that this server learned by counting acceptances.",
    ),
    EventKind.LEARNED: ("links_learned", "Links that this server learned from another one."),
    EventKind.CAUGHT_UP: (
        "catch_ups",
        "Times that the server skipped links by loading a snapshot.",
    ),
    EventKind.ROUND_LOST: (
        "rounds_lost",
        "The server's own rounds that lost to a higher proposal.",
    ),
    EventKind.TAKEOVER: (
        "takeovers",
        "Rounds that the server started because a proposer was silent.",
    ),
    EventKind.FORWARDED: ("requests_forwarded", "Requests forwarded to the master."),
}
"""The name and the help text of the counter for each kind of protocol event."""
REFUSED_HELP = "Messages that the protocol ignored, by reason."
SENT_HELP = "Messages to other servers, by type."
RECEIVED_HELP = "Messages from other servers, by type."
REQUESTS_HELP = "Finished requests of clients, by command and outcome."
COMMANDS_REFUSED_HELP = "Commands that were refused for a limit, or as unknown; the log names them."
REQUEST_SECONDS_HELP = (
    "Time from a client's request to its answer, for chosen ones; a batch counts once."
)
SAVE_SECONDS_HELP = "Time to make the state durable."

Labels: TypeAlias = tuple[str, ...]

OUTCOME_LABELS = {Chosen: "chosen", Refused: "refused", Unknown: "unknown"}
SAVE_BUCKETS = (1e-4, 2.5e-4, 5e-4, 1e-3, 2.5e-3, 5e-3, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5)
REQUEST_BUCKETS = (*SAVE_BUCKETS[1:], 5.0, 10.0)

_command_name = itemgetter(0)


class Histogram:
    """Counts durations in buckets."""

    def __init__(self, bounds: Sequence[float]) -> None:
        self.bounds = (*bounds, inf)
        """The upper bound of each bucket."""
        self.counts = [0] * len(self.bounds)
        """The number of durations in each bucket, not including those in the lower buckets."""
        self.sum = 0.0

    def observe(self, seconds: float) -> None:
        """Record a duration of *seconds*."""
        self.counts[bisect_left(self.bounds, seconds)] += 1
        self.sum += seconds


class Metrics(Collector):
    """Counts the messages, the protocol events and the requests of one server."""

    def __init__(self, machine: StateMachine) -> None:
        self._machine = machine
        self._created_at = time.time()
        self.counter = partial(counter_family, self._created_at)
        """Builds a Prometheus counter whose creation time is the start of this server."""
        self._event_counts: Counter[EventKind] = Counter()
        self._refused: Counter[object] = Counter()
        self._sent: Counter[type] = Counter(dict.fromkeys(MESSAGES.values(), 0))
        self._received = self._sent.copy()
        # Only known commands get a label. Otherwise clients could fill the memory with invented
        # names.
        command_signatures = machine.forms
        command_names = command_signatures.keys()
        labels = product((*command_names, "other"), OUTCOME_LABELS.values())
        self._request_counts: dict[Labels, int] = dict.fromkeys(labels, 0)
        self._read_seconds = Histogram(REQUEST_BUCKETS)
        self._write_seconds = Histogram(REQUEST_BUCKETS)
        self.save_seconds = Histogram(SAVE_BUCKETS)
        self.stop_reason = "it was stopped"
        """
        Why the server has stopped, for the HTTP health check. It is not shown while the server
        runs.
        """
        self.registry = CollectorRegistry()
        self.registry.register(self)

    @override
    def collect(self) -> Iterator[Metric]:
        """Yield the counters and the histograms. Unused labels are shown as zero."""
        for kind, (name, help_text) in EVENT_COUNTERS.items():
            yield self.counter(name, help_text, (), {(): self._event_counts[kind]})
        refused: dict[Labels, int] = {(reason.value,): self._refused[reason] for reason in Reason}
        yield self.counter("messages_refused", REFUSED_HELP, ["reason"], refused)
        yield self.counter("messages_sent", SENT_HELP, ["type"], _label_by_type_name(self._sent))
        received = _label_by_type_name(self._received)
        yield self.counter("messages_received", RECEIVED_HELP, ["type"], received)
        yield self.counter("requests", REQUESTS_HELP, ["command", "outcome"], self._request_counts)
        reads = self._read_seconds
        writes = self._write_seconds
        kinds: dict[Labels, Histogram] = {("read",): reads, ("write",): writes}
        yield self._histogram("request", REQUEST_SECONDS_HELP, ["kind"], kinds)
        yield self._histogram("save", SAVE_SECONDS_HELP, (), {(): self.save_seconds})

    def render(self, accept: str) -> tuple[bytes, str]:
        """Return the metrics and their content type. The header *accept* selects the format."""
        return render(self.registry, accept)

    # -- what the protocol reports -----------------------------------------------------------------

    def sent(self, envelope: Envelope) -> None:
        """Count a message that was sent to another server."""
        self._sent[type(envelope.message)] += 1

    def delivered(self, envelope: Envelope) -> None:
        """Count a message that was received from another server."""
        self._received[type(envelope.message)] += 1

    def happened(self, event: Event) -> None:
        """Count a protocol event."""
        self._event_counts[event.kind] += 1
        if event.kind is EventKind.REFUSED:
            self._refused[event.details["reason"]] += 1

    def halted(self, reason: str) -> None:
        """Remember the *reason* for which the server has halted."""
        self.stop_reason = reason

    # -- clients -----------------------------------------------------------------------------------

    def record_requests(
        self, commands: Collection[Command], outcome_type: type[Outcome], seconds: float
    ) -> None:
        """
        Count *commands*, which ended together after *seconds* with the same *outcome_type*.

        If they were applied, their duration is recorded as a single measurement.
        """
        outcome_label = OUTCOME_LABELS[outcome_type]
        for name, occurrences in groupby(sorted(map(_command_name, commands))):
            label = name if (name, outcome_label) in self._request_counts else "other"
            self._request_counts[label, outcome_label] += len([*occurrences])
        if outcome_type is Chosen:
            is_read = all(map(self._machine.is_read, commands))
            histogram = self._read_seconds if is_read else self._write_seconds
            histogram.observe(seconds)

    # -- internals ---------------------------------------------------------------------------------

    def _histogram(
        self,
        name: str,
        help_text: str,
        labels: Sequence[str],
        histograms: Mapping[Labels, Histogram],
    ) -> Metric:
        family = HistogramMetricFamily(f"multipaxos_{name}_seconds", help_text, labels=labels)
        for label_values, histogram in histograms.items():
            bounds = map(floatToGoString, histogram.bounds)
            buckets = zip(bounds, accumulate(histogram.counts), strict=True)
            family.add_metric(label_values, list(buckets), histogram.sum)
            sample_labels = dict(zip(labels, label_values, strict=True))
            family.add_sample(f"{family.name}_created", sample_labels, self._created_at)
        return family


def counter_family(
    created: float, name: str, help_text: str, labels: Sequence[str], counts: Mapping[Labels, int]
) -> Metric:
    """Return a Prometheus counter with the values *counts*. *created* is its creation time."""
    family = CounterMetricFamily(f"multipaxos_{name}", help_text, labels=labels)
    for values, count in counts.items():
        family.add_metric(values, count, created)
    return family


def refusal_counts(statistics: Statistics) -> dict[Labels, int]:
    """Return the counts for the metric ``commands_refused``, by reason."""
    return {(reason,): count for reason, count in statistics.refusals.counts.items()}


def render(registry: CollectorRegistry, accept: str) -> tuple[bytes, str]:
    """Return the metrics and their content type. The header *accept* selects the format."""
    try:
        encode, content_type = choose_encoder(accept)
    except (TypeError, ValueError):  # The header names a format version that is not a number.
        encode, content_type = choose_encoder("")
    return encode(registry), content_type


def _label_by_type_name(counts: Mapping[type, int]) -> dict[Labels, int]:
    return {(kind.__name__,): count for kind, count in counts.items()}
