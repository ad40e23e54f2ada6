"""The numbers that the protocol works with."""

import pytest

from multipaxos.chain.settings import Settings


@pytest.mark.parametrize("rate_error", [0.0, 0.01, 0.2])
def test_a_lease_is_held_for_less_than_it_is_respected(rate_error: float) -> None:
    """
    However wrong the clocks, a master's timer has run out when the others' lease ends.

    The master's clock may be the slowest allowed, another's the fastest.
    """
    settings = Settings(lease_seconds=10.0, clock_rate_error=rate_error)

    held_true_seconds = settings.held_lease_seconds / (1 - rate_error)
    respected_true_seconds = settings.lease_seconds / (1 + rate_error)

    assert held_true_seconds == pytest.approx(respected_true_seconds)


def test_the_queue_limit_is_below_the_session_limit() -> None:
    """A full queue alone cannot make the chain forget one who waits in it."""
    settings = Settings()

    assert settings.queue_max < settings.sessions_max
