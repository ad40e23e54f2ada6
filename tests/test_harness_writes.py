"""The check that all storms share: it finds lost and doubled writes, and accuses nobody else."""

import pytest
from harness.writes import Count, Ledger, Outcome, ViolationError


@pytest.mark.parametrize(
    "outcome, stored, lost, doubled",
    [
        (Outcome.ACKNOWLEDGED, 0, ["k"], []),
        (Outcome.ACKNOWLEDGED, 1, [], []),
        (Outcome.ACKNOWLEDGED, 2, [], ["k"]),
        (Outcome.REFUSED, 0, [], []),
        (Outcome.REFUSED, 1, [], ["k"]),
        (Outcome.UNKNOWN, 0, [], []),
        (Outcome.UNKNOWN, 1, [], []),
        (Outcome.UNKNOWN, 2, [], ["k"]),
    ],
)
def test_a_write_counts_as_often_as_its_outcome_allows(outcome, stored, lost, doubled) -> None:
    ledger = Ledger()

    ledger.record("k", outcome)

    assert (ledger.lost({"k": stored}), ledger.doubled({"k": stored})) == (lost, doubled)


def test_a_count_stays_between_what_was_seen_and_what_was_sent() -> None:
    count = Count("k")
    count.begin_write()  # Its outcome stays unknown.
    count.observe(2, least=count.begin_write(), source="INCR")
    count.begin_write()
    count.withdraw_write()

    with pytest.raises(ViolationError, match="a write is lost: GET gave 1 for k"):
        count.observe(1, least=count.least, source="GET")
    with pytest.raises(ViolationError, match="a write was applied twice"):
        count.observe(3, least=count.least, source="GET")
