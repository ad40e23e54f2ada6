"""Tests the latency histogram of ``multipaxos bench`` against the raw samples."""

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from multipaxos.instruments.bench.histogram import (
    Histogram,
    bucket_of,
    bucket_upper_bound,
    merge_histograms,
)

TIMES = st.lists(st.integers(0, 10**12), min_size=1, max_size=200)
RELATIVE_BUCKET_WIDTH = 1 / 128


def histogram_of(times: list[int]) -> Histogram:
    """Return a histogram of *times* in nanoseconds."""
    histogram = Histogram()
    for time in times:
        histogram.add(time)
    return histogram


@given(TIMES, st.sampled_from([1.0, 50.0, 90.0, 99.0, 99.9, 100.0]))
def test_a_percentile_is_the_nearest_rank(times: list[int], percent: float) -> None:
    """The result may exceed the exact value by a bucket's width, but never exceeds the maximum."""
    expected = sorted(times)[math.ceil(len(times) * percent / 100 - 1e-6) - 1]

    percentile = histogram_of(times).percentile(percent)

    assert percentile is not None
    upper_bound = max(expected + 1, expected * (1 + RELATIVE_BUCKET_WIDTH))
    assert expected <= round(percentile * 1e9) <= upper_bound
    assert round(percentile * 1e9) <= max(times)


@given(TIMES, TIMES)
def test_merged_histograms_equal_one_built_from_all_samples(
    first: list[int], second: list[int]
) -> None:
    merged = merge_histograms([histogram_of(first), histogram_of(second)])

    assert merged == histogram_of(first + second)


@given(st.integers(0, 10**15))
def test_a_sample_lies_within_the_bounds_of_its_bucket(time: int) -> None:
    longest = bucket_upper_bound(bucket_of(time))

    assert time <= longest
    assert bucket_of(longest) == bucket_of(time)
    # A bucket number's low byte is a mantissa, which restarts at 128 with each power of two.
    assert bucket_of(longest + 1) == bucket_of(time) + 1 or bucket_of(longest + 1) & 255 == 128


def test_each_answer_of_a_batch_is_counted() -> None:
    histogram = Histogram()

    histogram.add(1_000, count=16)
    histogram.add(5_000)

    assert histogram.total == 17
    assert histogram.percentile(50) == pytest.approx(1e-6, rel=0.01)
    assert histogram.longest == 5_000


def test_an_empty_histogram_has_no_percentile() -> None:
    assert Histogram().percentile(50) is None
