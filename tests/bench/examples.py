"""Sample results for the tests of ``multipaxos bench``."""

from collections.abc import Mapping

from multipaxos.instruments.bench.histogram import Histogram
from multipaxos.instruments.bench.host import ProcessUsage
from multipaxos.instruments.bench.measurement import (
    Measurement,
    ServerObservation,
    build_measurement,
)
from multipaxos.instruments.bench.plan import Load
from multipaxos.instruments.bench.reply_stats import LoadResult

MILLISECOND_NS = 1_000_000


def latency_histogram_ms(*milliseconds: float) -> Histogram:
    histogram = Histogram()
    for latency_ms in milliseconds:
        histogram.add(round(latency_ms * MILLISECOND_NS))
    return histogram


def make_load_result(
    *slices: Histogram,
    writes: int = 0,
    reads: int = 0,
    unknown: int = 0,  # Requests whose connection broke.
    errors: Mapping[str, int] | None = None,
    gap_seconds: float = 0.0,
) -> LoadResult:
    """Return the result of one load-generating process, with a histogram for each slice."""
    return LoadResult(
        seconds=len(slices) / 10,
        answers=sum(histogram.total for histogram in slices),
        reads=reads,
        writes=writes,
        unknown=unknown,
        errors=dict(errors or {}),
        slices=list(slices),
        gap_seconds=gap_seconds,
        gap_began_seconds=0.05,
        cpu_seconds=0.001,
    )


def measurement(
    load: Load | None = None,
    *,
    servers: int = 3,
    milliseconds: tuple[float, ...] = (1.0, 2.0),
    observed: ServerObservation | None = None,
) -> Measurement:
    """Return a measurement of two slices, each with writes of these latencies."""
    slices = latency_histogram_ms(*milliseconds), latency_histogram_ms(*milliseconds)
    result = make_load_result(*slices, writes=2 * len(milliseconds), gap_seconds=0.07)
    server_observation = observed or example_server_usage(servers=servers)
    return build_measurement(load or Load(), [result], server_observation)


def example_server_usage(
    *, servers: int = 3, killed: tuple[str, float] | None = None
) -> ServerObservation:
    """
    Return the servers' resource usage over 0.2 s. The master, A, uses the most CPU.

    *killed* says which server was killed during the run, and when.
    """
    names = "ABCDEFG"[:servers]
    return ServerObservation(
        servers=servers,
        before={name: ProcessUsage(cpu_seconds=1.0, memory_bytes=1_000_000) for name in names},
        after={
            name: ProcessUsage(cpu_seconds=1.1 if name == "A" else 1.05, memory_bytes=2_000_000)
            for name in names
        },
        seconds=0.2,
        master="A",
        killed=killed,
    )
