"""A short storm against ``multipaxos valkey``, and that its checker finds planted bugs."""

from pathlib import Path

import pytest
from tests.live import test_valkey
from tools.valkey_storm.storm import BrokenPromiseError, Storm, storm_in

pytestmark = test_valkey.pytestmark
ATTEMPTS = 8
"""A bug shows only if a request is at the right place when the fault strikes, as it usually is."""


def test_short_storm_loses_nothing(tmp_path: Path) -> None:
    """No acknowledged write is lost, no read is stale, and no transaction is torn."""
    with storm_in(tmp_path, rate=60, seed=1) as storm:
        storm.strike("kill-primary", "within a long transaction")
        storm.strike("freeze-primary", "during a snapshot")
        storm.strike("cut-resting-primary")

        storm.audit()


@pytest.mark.parametrize(
    "bug, fault",
    [
        ("early-reply", "cut-primary"),
        ("unchecked-read", "cut-resting-primary"),
        ("long-lease", "cut-resting-primary"),
        ("no-fence", "freeze-primary"),
    ],
)
def test_storm_finds_a_planted_bug(tmp_path: Path, bug: str, fault: str) -> None:
    """Each step of the safety argument is needed."""

    def rage(storm: Storm) -> None:
        for _ in range(ATTEMPTS):
            storm.strike(fault)

    with (
        storm_in(tmp_path, rate=60, seed=1, bug=bug) as storm,
        pytest.raises(BrokenPromiseError, match="lost write or stale read"),
    ):
        rage(storm)
