"""A latency histogram with bounded relative error."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field

MANTISSA_BITS = 8
"""A bucket's width is at most 1/128 of its values, which is below 1 percent."""


def bucket_of(nanoseconds: int) -> int:
    """Return the bucket of a time; later buckets hold longer times."""
    shift = max(0, nanoseconds.bit_length() - MANTISSA_BITS)
    mantissa = nanoseconds >> shift
    return (shift << MANTISSA_BITS) | mantissa


def bucket_upper_bound(bucket: int) -> int:
    """Return the longest time of *bucket*, in nanoseconds."""
    shift, mantissa = divmod(bucket, 1 << MANTISSA_BITS)
    return ((mantissa + 1) << shift) - 1


@dataclass(slots=True)
class Histogram:
    """A histogram of durations in nanoseconds."""

    counts: dict[int, int] = field(default_factory=dict)
    """The number of durations in each bucket."""
    longest: int = 0
    """The exact longest duration."""

    def add(self, nanoseconds: int, count: int = 1) -> None:
        """Record a duration *count* times."""
        bucket = bucket_of(nanoseconds)
        self.counts[bucket] = self.counts.get(bucket, 0) + count
        self.longest = max(self.longest, nanoseconds)

    @property
    def total(self) -> int:
        """The number of samples."""
        return sum(self.counts.values())

    def percentile(self, percent: float) -> float | None:
        """
        Return the *percent* percentile in seconds, or None if there are no samples.

        The result exceeds the nearest-rank percentile by at most one bucket's width.
        """
        if not self.counts:
            return None
        rank = max(1.0, self.total * percent / 100)
        cumulative = 0
        for bucket in sorted(self.counts):
            cumulative += self.counts[bucket]
            # A rounding error must not push the rank into the next bucket.
            if cumulative >= rank - 1e-6:
                return min(bucket_upper_bound(bucket), self.longest) / 1e9
        raise AssertionError("the last bucket holds the last rank")


def merge_histograms(histograms: Sequence[Histogram]) -> Histogram:
    """Return one histogram with the samples of all *histograms*."""
    counts = sum((Counter(histogram.counts) for histogram in histograms), Counter[int]())
    return Histogram(dict(counts), max(histogram.longest for histogram in histograms))
