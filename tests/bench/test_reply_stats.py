"""Tests the reply statistics of one load-generating process of ``multipaxos bench``."""

import pytest

from multipaxos.instruments.bench.reply_stats import ERRORS_MAX, LoadResult, ReplyStats

SECOND_NS = 1_000_000_000


def make_stats(*replies: tuple[float, float]) -> ReplyStats:
    """Return statistics for *replies*, each an arrival time and a latency in seconds."""
    stats = ReplyStats()
    for time, latency in replies:
        stats.times.append(round(time * SECOND_NS))
        stats.latencies.append(round(latency * SECOND_NS))
        stats.sizes.append(1)  # The number of replies in this batch.
    return stats


def result_between(stats: ReplyStats, began: float, ended: float) -> LoadResult:
    return stats.result(
        start_ns=round(began * SECOND_NS), end_ns=round(ended * SECOND_NS), cpu_seconds=0.0
    )


def test_the_warm_up_is_not_measured() -> None:
    stats = make_stats((0.5, 9.0), (1.05, 0.1), (1.15, 0.2), (2.0, 9.0))

    result = result_between(stats, 1.0, 2.0)

    assert result.answers == 2
    assert [histogram.total for histogram in result.slices[:3]] == [1, 1, 0]
    assert len(result.slices) == 10
    assert max(histogram.longest for histogram in result.slices) == 0.2 * SECOND_NS


def test_the_longest_time_without_an_answer_is_found() -> None:
    for times, gap, began in (
        ((1.2, 1.3, 1.8, 1.9), 0.5, 0.3),
        ((1.6, 1.7, 1.9), 0.6, 0.0),
        ((1.1, 1.2), 0.8, 0.2),
        ((), 1.0, 0.0),
    ):
        result = result_between(make_stats(*((time, 0.01) for time in times)), 1.0, 2.0)

        assert result.gap_seconds == pytest.approx(gap)
        assert result.gap_began_seconds == pytest.approx(began)


def test_the_number_of_error_kinds_is_bounded() -> None:
    """A server whose error messages all differ must not exhaust the memory."""
    stats = ReplyStats()

    for number in range(ERRORS_MAX + 5):
        stats.record_error(f"error {number}")
    stats.record_error("error 0")

    assert stats.errors["error 0"] == 2
    assert stats.errors["other errors"] == 5
    assert stats.answered == ERRORS_MAX + 6
