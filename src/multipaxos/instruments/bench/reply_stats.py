"""Records a load process's replies, and summarizes them at the end."""

from array import array
from collections import Counter
from dataclasses import dataclass, field
from itertools import pairwise

from multipaxos.instruments.bench.histogram import Histogram

SLICE_SECONDS = 0.1
ERRORS_MAX = 20
"""The limit on distinct error messages; further ones are counted together."""


@dataclass(slots=True, kw_only=True)
class LoadResult:
    """
    The result of one load process.

    *slices* holds the latencies of each measured tenth of a second, and *answers* is their total
    count. *reads* and *writes* count all correct replies, including warm-up and drain. *errors*
    counts incorrect replies, and *unknown* the requests whose connection broke. *counted* has each
    counting client's acknowledged increments. *gap_seconds* is the longest time without an answer,
    starting *gap_began_seconds* into the measurement.
    """

    seconds: float
    answers: int
    reads: int
    writes: int
    unknown: int
    errors: dict[str, int]
    slices: list[Histogram]
    gap_seconds: float
    gap_began_seconds: float
    cpu_seconds: float
    counted: dict[int, int] = field(default_factory=dict)


class ReplyStats:
    """Records replies as cheaply as possible."""

    def __init__(self) -> None:
        """Start empty."""
        self.times = array("q")
        """When each batch of replies arrived, in nanoseconds."""
        self.latencies = array("q")
        """The latency of each batch."""
        self.sizes = array("q")
        """The number of replies in each batch."""
        self.reads = 0
        self.writes = 0
        self.unknown = 0
        self.errors: Counter[str] = Counter()
        self.increments_by_client: Counter[int] = Counter()

    @property
    def answered(self) -> int:
        """The number of replies, including errors."""
        return self.reads + self.writes + self.errors.total()

    def record_error(self, text: str) -> None:
        """Count an error."""
        kind = text if text in self.errors or len(self.errors) < ERRORS_MAX else "other errors"
        self.errors[kind] += 1

    def result(self, *, start_ns: int, end_ns: int, cpu_seconds: float) -> LoadResult:
        """Summarize the interval from *start_ns* to *end_ns*, both in nanoseconds."""
        slice_ns = round(SLICE_SECONDS * 1e9)
        slices = [Histogram() for _ in range(max(1, -(-(end_ns - start_ns) // slice_ns)))]
        measured = [start_ns]
        for time, latency, size in zip(self.times, self.latencies, self.sizes, strict=True):
            if start_ns <= time < end_ns:
                slices[(time - start_ns) // slice_ns].add(latency, size)
                measured.append(time)
        measured.append(end_ns)
        gap, gap_began = max((after - before, before) for before, after in pairwise(measured))
        return LoadResult(
            seconds=(end_ns - start_ns) / 1e9,
            answers=sum(histogram.total for histogram in slices),
            reads=self.reads,
            writes=self.writes,
            unknown=self.unknown,
            errors=dict(self.errors),
            slices=slices,
            gap_seconds=gap / 1e9,
            gap_began_seconds=(gap_began - start_ns) / 1e9,
            cpu_seconds=cpu_seconds,
            counted=dict(self.increments_by_client),
        )
