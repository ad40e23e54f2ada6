"""Tests the invariant check on a client session, which caches a result to answer retries."""

from multipaxos.instruments.invariants.results import may_be_cached_as
from multipaxos.machines.requests import RESULT_CHARACTERS_MAX
from multipaxos.machines.texts.sizes import RESULT_TOO_LARGE

LARGE_RESULT = "x" * (RESULT_CHARACTERS_MAX + 1)


def test_a_session_may_cache_only_the_small_results_of_a_large_pipeline() -> None:
    assert may_be_cached_as((1, LARGE_RESULT), (1, RESULT_TOO_LARGE))
    assert may_be_cached_as((1, LARGE_RESULT), RESULT_TOO_LARGE)
    assert not may_be_cached_as((1, LARGE_RESULT), (2, RESULT_TOO_LARGE))
    assert not may_be_cached_as((1, "x"), (1, RESULT_TOO_LARGE))
