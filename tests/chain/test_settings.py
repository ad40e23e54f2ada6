"""Tests relations between the protocol's settings: lease times, and queue and session limits."""

import pytest

from multipaxos.chain.settings import Settings


@pytest.mark.parametrize("rate_error", [0.0, 0.01, 0.2])
def test_a_lease_is_held_for_less_than_it_is_respected(rate_error: float) -> None:
    """
    The master must stop using its lease by the time that the followers consider it expired.

    In the worst case, the master has the slowest allowed clock, and a follower the fastest.
    """
    settings = Settings(lease_seconds=10.0, clock_rate_error=rate_error)

    master_real_seconds = settings.held_lease_seconds / (1 - rate_error)
    follower_real_seconds = settings.lease_seconds / (1 + rate_error)

    assert master_real_seconds == pytest.approx(follower_real_seconds)


def test_the_queue_limit_is_below_the_session_limit() -> None:
    """A full queue alone must not evict the session of a queued client."""
    settings = Settings()

    assert settings.queue_max < settings.sessions_max


def test_the_default_error_covers_the_rate_at_which_chrony_corrects_the_time() -> None:
    assert Settings().clock_rate_error > 1 / 12


@pytest.mark.parametrize("lease_seconds, head_start_seconds", [(0.52, 0.5), (0.6, 0.5), (1, 0.97)])
def test_a_head_start_that_does_not_fit_the_held_lease_is_shortened(
    lease_seconds: float, head_start_seconds: float
) -> None:
    settings = Settings(lease_seconds=lease_seconds, renewal_head_start_seconds=head_start_seconds)

    spare_seconds = lease_seconds - head_start_seconds
    assert spare_seconds / 3 < settings.renewal_seconds < spare_seconds
