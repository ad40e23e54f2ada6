"""
A short run of ``python -m tools.join_storm``, and tests of its checkers.

Each write has a unique id, its receipt. The checker compares the write's HTTP status with the
number of times it was applied.
"""

from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest
from harness.network import why_namespaces_unavailable
from harness.writes import ViolationError
from tools.join_storm.faults import FAULTS
from tools.join_storm.load import Read, check_leader_log, check_reads, check_receipts
from tools.join_storm.storm import Storm, running_storm

pytestmark = pytest.mark.live


@pytest.fixture(scope="module")
def storm() -> Iterator[Storm]:
    """Yield replicas under load, and verify all their writes afterwards."""
    if skip_reason := why_namespaces_unavailable():
        pytest.skip(skip_reason)
    # The path of a socket must be short.
    with TemporaryDirectory() as directory, running_storm(Path(directory), rate=5, seed=0) as storm:
        yield storm
        storm.verify()


# Rotating the cluster's secret takes three steps, so "change-secret" runs twice more.
@pytest.mark.parametrize("fault", [*FAULTS, *2 * ["change-secret"]])
def test_the_replicas_keep_writing_after_each_fault(storm: Storm, fault: str) -> None:
    before = sum(storm.load.acknowledged.values())

    FAULTS[fault](storm, storm.victim())
    storm.wait_until_healthy()

    assert sum(storm.load.acknowledged.values()) > before


@pytest.mark.parametrize("status, times", [(200, 0), (200, 2), (503, 1), (504, 2), (500, 0)])
def test_the_checker_finds_a_lost_or_duplicated_write(status: int, times: int) -> None:
    with pytest.raises(ViolationError):
        check_receipts({"receipt": status}, {"receipt": times})


def test_the_checker_finds_a_stale_read() -> None:
    with pytest.raises(ViolationError):
        check_reads([Read("app-0", "old", is_found=True), Read("app-1", "new", is_found=False)])


@pytest.mark.parametrize(
    "second",
    [{"who": "Bob"}, {"term": 4}, {"number": 1}, {"term": 4, "number": None}],
    ids=["two leaders", "an older term", "a lost write", "a stale leader"],
)
def test_the_checker_finds_overlapping_leader_terms(second: dict[str, Any]) -> None:
    # "number" counts fenced writes. It is None if the write was rejected.
    first = {"term": 5, "number": 1, "who": "Ada", "leads": True}
    check_leader_log([first, first | {"number": 2}])

    with pytest.raises(ViolationError):
        check_leader_log([first, first | {"number": 2} | second])
