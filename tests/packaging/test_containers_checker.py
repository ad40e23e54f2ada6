"""
Tests of the checker of ``make containers``.

It must find violations, and the manual must have the commands that it runs.
"""

import re

import pytest
from tests.docs.documents import ROOT, read
from tools.containers.checker import Call, check_none_lost, check_writes, measure
from tools.containers.failure import ScenarioError
from tools.containers.manual import OPERATIONS_GUIDE, commands
from tools.containers.scenarios import FAULT_LIMITS, OUTAGE_LIMITS

from multipaxos.joining.peer_list import parse_entry


def calls(*counts: int | None) -> list[Call]:
    """Return one writer's calls, which take two seconds each. None stands for a failed call."""
    writer = {"replica": "app-0", "address": "", "key": "k", "error": ""}
    return [
        # `at` is when the call returned, and `count` is the counter's value in the reply.
        Call(**writer, number=number, began=2 * number - 2, at=2 * number, count=count)
        for number, count in enumerate(counts, start=1)
    ]


@pytest.mark.parametrize(
    "counts, stored, expected_error",
    [
        ((1, 2, 2, 3), 3, "lost"),
        ((1, 2, 3), 2, "lost"),
        ((1,), None, "lost"),
        ((1, None, 1), 1, "lost"),
        ((2,), 2, "applied twice"),
        ((1, 3, 4), 4, "applied twice"),
        ((1, None, 4), 4, "applied twice"),
        ((1, 2), 4, "applied twice"),
    ],
)
def test_a_lost_or_doubled_write_is_found(
    counts: tuple[int | None, ...], stored: int | None, expected_error: str
) -> None:
    with pytest.raises(ScenarioError, match=expected_error):
        check_writes(calls(*counts), {"k": stored} if stored else {}, read_at=100)


@pytest.mark.parametrize("counts, stored", [((1, None, 2), 2), ((1, None, 3), 3), ((1, 2), 3)])
def test_a_call_without_a_reply_may_or_may_not_be_applied(
    counts: tuple[int | None], stored: int
) -> None:
    """A writer may be killed during a call, which then appears in no record."""
    check_writes(calls(*counts), {"k": stored}, read_at=100)


def test_a_read_need_not_show_later_writes() -> None:
    """The writers keep running while the counters are read."""
    check_writes(calls(1, 2, 3), {"k": 1}, read_at=3)


def test_a_restore_that_lacks_a_write_is_found() -> None:
    check_none_lost(calls(1, 2), {"k": 2})

    with pytest.raises(ScenarioError, match="lost"):
        check_none_lost(calls(1, 2), {"k": 1})


def test_a_stall_lasts_through_failed_calls() -> None:
    """Calls that fail while a replica is still starting are counted separately."""
    measured = measure(calls(None, 1, None, None, 2), since=0)

    assert (measured.failed_at_start, measured.failed, measured.stall_seconds) == (1, 2, 6)
    assert FAULT_LIMITS.is_broken_by(measured)
    assert not OUTAGE_LIMITS.is_broken_by(measured)


def test_a_long_stall_is_only_reported() -> None:
    """The failed call ended before *since*, so it does not count."""
    measured = measure(calls(1, None, 2), since=5)

    assert FAULT_LIMITS.verdict(measured).endswith("SLOWER")
    assert not FAULT_LIMITS.is_broken_by(measured)


def test_the_container_tests_cover_each_procedure_of_the_guide() -> None:
    headings = re.findall(r"(?m)^## (.+)", read(OPERATIONS_GUIDE))
    source = (ROOT / "tools/containers/procedures.py").read_text(encoding="utf-8")

    assert {*re.findall(r'run_procedure\("(.+)"\)', source)} == {*headings}
    for heading in headings:
        assert commands(OPERATIONS_GUIDE, heading, "compose")
        assert commands(OPERATIONS_GUIDE, heading, "kubernetes")


def test_the_guide_names_the_pods_servers_correctly() -> None:
    """A server's name includes a hash of its host name, which depends on the Kubernetes Service."""
    documented = re.findall(r"app-\d-\w{6}", read(OPERATIONS_GUIDE))

    assert {*documented} == {parse_entry(f"app-{n}.hall-peers", "peers").uid for n in range(5)}
