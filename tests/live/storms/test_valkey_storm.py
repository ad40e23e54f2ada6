"""
A short storm against a replicated Valkey, and tests of its checker.

A "cut" fault partitions the primary from the Paxos cluster, and a "freeze" fault pauses it. A
"resting" primary has no writes in flight.
"""

from pathlib import Path

import pytest
from harness.writes import ViolationError
from tests.live.valkey import test_valkey
from tools.valkey_storm.storm import Storm, running_storm

pytestmark = test_valkey.pytestmark
ATTEMPTS = 8
"""A bug shows only if the fault hits a request at the right moment, as it usually does."""


def test_a_short_fault_injection_run_loses_no_write(tmp_path: Path) -> None:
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
    """Each bug removes one safeguard: the commit wait, read check, lease limit or fencing."""

    def inject_faults(storm: Storm) -> None:
        for _ in range(ATTEMPTS):
            storm.inject(fault)

    with (
        running_storm(tmp_path, rate=60, seed=1, bug=bug) as storm,
        pytest.raises(ViolationError, match="a write is lost"),
    ):
        inject_faults(storm)
