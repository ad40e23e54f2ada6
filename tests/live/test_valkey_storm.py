"""A short storm against ``multipaxos valkey``, and that its checker finds planted bugs."""

from pathlib import Path

import pytest
from tests.live import test_valkey
from tools.valkey_storm.storm import Storm, ViolationError, running_storm

pytestmark = test_valkey.pytestmark
ATTEMPTS = 8
"""A bug shows only if a request is at the right place when the fault strikes, as it usually is."""


def test_a_short_fault_injection_run_loses_no_write(tmp_path: Path) -> None:
    """No acknowledged write is lost, no read is stale, and no transaction is torn."""
    with running_storm(tmp_path, rate=60, seed=1) as storm:
        storm.inject("kill-primary", "within a long transaction")
        storm.inject("freeze-primary", "during a snapshot")
        storm.inject("cut-resting-primary")

        storm.verify()


@pytest.mark.parametrize(
    "bug, fault",
    [
        ("early-reply", "cut-primary"),
        ("unchecked-read", "cut-resting-primary"),
        ("long-lease", "cut-resting-primary"),
        ("no-fence", "freeze-primary"),
    ],
)
def test_the_checker_finds_each_injected_bug(tmp_path: Path, bug: str, fault: str) -> None:
    """Each step of the safety argument is needed."""

    def inject_faults(storm: Storm) -> None:
        for _ in range(ATTEMPTS):
            storm.inject(fault)

    with (
        running_storm(tmp_path, rate=60, seed=1, bug=bug) as storm,
        pytest.raises(ViolationError, match="lost write or stale read"),
    ):
        inject_faults(storm)
