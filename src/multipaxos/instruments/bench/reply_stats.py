"""Records the replies that a benchmark's load generator receives, and summarizes them."""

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
    """The result of one load generator process."""

    seconds: float
    answers: int
    """The number of correct replies in the measured interval."""
    reads: int
    """The number of successful reads, including those before and after the measured interval."""
    writes: int
    """The number of successful writes, including those before and after the measured interval."""
    unknown: int
    """The number of requests whose connection broke."""
    errors: dict[str, int]
    """The number of incorrect replies, by error message."""
    slices: list[Histogram]
    """The latencies of each measured tenth of a second."""
    gap_seconds: float
    """The longest time without a reply."""
    gap_began_seconds: float
    """When the longest gap began, from the start of the measurement."""
    cpu_seconds: float
    counted: dict[int, int] = field(default_factory=dict)
    """The acknowledged increments of each client, if the clients send INCR."""


class ReplyStats:
    """Records replies as cheaply as possible."""

    def __init__(self) -> None:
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
        if text in self.errors or len(self.errors) < ERRORS_MAX:
            self.errors[text] += 1
        else:
            self.errors["other errors"] += 1

    def result(self, *, start_ns: int, end_ns: int, cpu_seconds: float) -> LoadResult:
        """Summarize the interval from *start_ns* to *end_ns*, both in nanoseconds."""
        slice_ns = round(SLICE_SECONDS * 1e9)
        slice_count = (end_ns - start_ns + slice_ns - 1) // slice_ns  # Rounded up.
        slices = [Histogram() for _ in range(max(1, slice_count))]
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
