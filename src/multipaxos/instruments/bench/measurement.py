"""Combines the client and server figures of one benchmark run, for tables, files and plots."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import zip_longest

from multipaxos.instruments.bench.histogram import Histogram, merge_histograms
from multipaxos.instruments.bench.host import ProcessUsage
from multipaxos.instruments.bench.metrics import Counts
from multipaxos.instruments.bench.plan import Load
from multipaxos.instruments.bench.reply_stats import SLICE_SECONDS, LoadResult


@dataclass(frozen=True, slots=True, kw_only=True)
class Latency:
    """Latency percentiles in seconds; None if nothing was answered."""

    p50: float | None
    p99: float | None
    p999: float | None
    longest: float | None

    @classmethod
    def from_histogram(cls, histogram: Histogram) -> "Latency":
        """Summarize *histogram*."""
        longest_seconds = histogram.longest / 1e9 if histogram.counts else None
        return cls(
            p50=histogram.percentile(50),
            p99=histogram.percentile(99),
            p999=histogram.percentile(99.9),
            longest=longest_seconds,
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class TimeSlice:
    """The tenth of a second that starts at *second* of a run."""

    second: float
    requests_per_second: float
    latency: Latency

    @classmethod
    def from_histogram(cls, index: int, histogram: Histogram) -> "TimeSlice":
        """Summarize the *histogram* of the slice at *index*."""
        return cls(
            second=round(index * SLICE_SECONDS, 6),
            requests_per_second=histogram.total / SLICE_SECONDS,
            latency=Latency.from_histogram(histogram),
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerUsage:
    """A server's resource usage; a *cpu* of 1.0 is one full core."""

    name: str
    is_master: bool
    cpu: float
    memory_bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Failover:
    """
    The effect of killing a server.

    *killed* is its name, and *killed_seconds* the time into the measurement. *gap_seconds* is the
    longest time without an acknowledged request, and *gap_began_seconds* its start.
    """

    killed: str
    killed_seconds: float
    gap_seconds: float
    gap_began_seconds: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Measurement:
    """The results of a *load* on a number of *servers*; None means unknown."""

    load: Load
    servers: int | None
    seconds: float
    requests_per_second: float
    latency: Latency
    seen: int
    """The replies that the clients received in the whole run, not just the measured *seconds*."""
    counted: int | None
    """The replies that the servers' metrics report for the whole run."""
    errors: Mapping[str, int]
    unknown: int
    """The requests whose connection broke."""
    uses: Sequence[ServerUsage]
    """The resource usage of each server."""
    saves_per_write: float | None
    """Writes to disk per client write."""
    messages_per_write: float | None
    writes_per_link: float | None
    cpu_seconds_per_request: float | None
    load_cpu_seconds_per_request: float
    """The processor time of the load generators."""
    slices: Sequence[TimeSlice]
    failover: Failover | None = None
    faults: Sequence[str] = field(default=())
    """A description of each failed correctness check."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerObservation:
    """What was observed on the servers. *counts* are their metrics' counters for the whole run."""

    servers: int | None = None
    before: Mapping[str, ProcessUsage] = field(default_factory=dict)
    after: Mapping[str, ProcessUsage] = field(default_factory=dict)
    seconds: float = 0.0
    master: str | None = None
    counts: Counts | None = None
    killed: tuple[str, float] | None = None


def build_measurement(
    load: Load,
    results: Sequence[LoadResult],
    observed: ServerObservation,
    failed_checks: Sequence[str] = (),
) -> Measurement:
    """
    Combine the *results* of the load processes with the servers' figures in *observed*.

    The given *failed_checks* are listed first.
    """
    by_slice = zip_longest(*(result.slices for result in results), fillvalue=Histogram())
    slices = [merge_histograms(histograms) for histograms in by_slice]
    overall = merge_histograms(slices)
    seconds = max(result.seconds for result in results)
    writes = sum(result.writes for result in results)
    unknown = sum(result.unknown for result in results)
    reply_count = writes + sum(result.reads for result in results)
    counts = observed.counts
    usages = _server_usages(observed)
    saves, messages, per_link = _costs_per_write(writes, observed.servers or 0, counts)
    rate = overall.total / seconds
    cpu_seconds_per_request = None
    if usages and rate:
        cpu_seconds_per_request = sum(usage.cpu for usage in usages) / rate
    load_cpu_seconds = sum(result.cpu_seconds for result in results)
    server_reply_count = None if counts is None else counts["answers"]
    return Measurement(
        load=load,
        servers=observed.servers,
        seconds=seconds,
        requests_per_second=rate,
        latency=Latency.from_histogram(overall),
        seen=reply_count,
        counted=server_reply_count,
        errors=dict(sum((Counter(result.errors) for result in results), Counter[str]())),
        unknown=unknown,
        uses=usages,
        saves_per_write=saves,
        messages_per_write=messages,
        writes_per_link=per_link,
        cpu_seconds_per_request=cpu_seconds_per_request,
        load_cpu_seconds_per_request=load_cpu_seconds / max(1, reply_count),
        slices=[
            TimeSlice.from_histogram(index, histogram) for index, histogram in enumerate(slices)
        ],
        failover=_failover(results, observed),
        faults=[*failed_checks, *_check_reply_count(reply_count, unknown, counts)],
    )


def _costs_per_write(
    writes: int, servers: int, counts: Counts | None
) -> tuple[float | None, float | None, float | None]:
    """Return how many saves and messages a write took, and how many writes a link held."""
    if counts is None or not writes:
        return None, None, None
    # Every server counts every link.
    per_link = writes * servers / counts["links"] if counts["links"] else None
    return counts["saves"] / writes, counts["messages"] / writes, per_link


def _server_usages(observed: ServerObservation) -> list[ServerUsage]:
    return [
        ServerUsage(
            name=name,
            is_master=name == observed.master,
            cpu=(usage.cpu_seconds - observed.before[name].cpu_seconds) / observed.seconds,
            memory_bytes=usage.memory_bytes,
        )
        for name, usage in observed.after.items()
        if name in observed.before and observed.seconds
    ]


def _failover(results: Sequence[LoadResult], observed: ServerObservation) -> Failover | None:
    if observed.killed is None:
        return None
    killed, killed_seconds = observed.killed
    # A gap counts only if every process sees it. Failover runs use a single process.
    result = min(results, key=lambda result: result.gap_seconds)
    return Failover(
        killed=killed,
        killed_seconds=killed_seconds,
        gap_seconds=result.gap_seconds,
        gap_began_seconds=result.gap_began_seconds,
    )


def _check_reply_count(reply_count: int, unknown: int, counts: Counts | None) -> list[str]:
    """Check the servers' count against the clients'; it may be higher by up to *unknown*."""
    if counts is None or reply_count <= counts["answers"] <= reply_count + unknown:
        return []
    return [
        f"The clients saw {reply_count:,} answers, but the servers counted {counts['answers']:,}."
    ]
