"""
A short run of ``python -m tools.storm``, which injects faults into real servers under load.

The load increments counters through our client and through redis-py ("plain"), and pushes to and
pops from a list. ``load.finish`` checks that no write was lost or applied twice.
"""

import subprocess
import sys
from pathlib import Path

import pytest
from harness.live.cluster import UIDS
from harness.writes import ViolationError
from tools.storm import faults
from tools.storm.cluster import StormCluster
from tools.storm.load import LIST_KEY, Load

# "forked" speeds up subprocesses: they are forked from a process that has done the imports.
pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]


@pytest.mark.parametrize(
    "tls, injected_faults",
    [
        (False, faults.CRASHES),
        (True, (faults.master_dies, *faults.NON_CRASH_FAULTS, *faults.WITH_TLS)),
    ],
    ids=["crashes", "others"],
)
def test_each_write_is_applied_once_under_all_faults(
    tmp_path: Path, tls: bool, injected_faults: tuple[faults.Fault, ...]
) -> None:
    cluster = StormCluster(tmp_path, tls=tls)
    try:
        cluster.launch(*UIDS)
        cluster.wait_until_healthy()
        load = Load(cluster, plain=3, pushers=2, connections=3, calls_a_second=200)
        load.wait_for_more()

        for fault in injected_faults:
            fault(cluster, load.wait_for_more)
            cluster.wait_until_healthy()
            load.wait_for_more()

        load.finish()
        assert load.acknowledged.keys() == {"increments", "plain increments", "pushes", "pops"}
    finally:
        cluster.close()


def test_the_checker_finds_lost_and_duplicated_writes(tmp_path: Path) -> None:
    """To the checker, a write from outside the load looks like a lost or duplicated write."""
    cluster = StormCluster(tmp_path, tls=False)
    try:
        cluster.launch(*UIDS)
        cluster.wait_until_healthy()
        load = Load(cluster, pushers=1)
        load.wait_for_more()
        load.finish()

        with cluster.connect("A") as store:
            for command, error_text in (
                (("RPUSH", LIST_KEY, "0:0"), "1 items came out twice"),
                (("INCR", "count:1"), "a write was applied twice"),
                (("DECR", "count:0"), "a write is lost"),
            ):
                store.call(*command)
                with pytest.raises(ViolationError, match=error_text):
                    load.finish()
    finally:
        cluster.close()


@pytest.mark.parametrize(
    "arguments, exit_code, expected_error",
    [
        (["-m", "tools.storm", "--", "--nope"], 2, "Server A did not start"),
        (["benchmarks/bytecodes.py", "--server-options=--nope"], 1, "A server has ended"),
        (["benchmarks/bytecodes.py", "--server-options='--nope"], 2, "--server-options: invalid"),
    ],
    ids=["storm", "count", "open quote"],
)
def test_a_tool_says_what_is_wrong_with_the_servers_options(
    arguments: list[str], exit_code: int, expected_error: str
) -> None:
    root = Path(__file__).parents[3]
    result = subprocess.run(
        [sys.executable, *arguments], cwd=root, capture_output=True, text=True, check=False
    )

    assert result.returncode == exit_code
    assert expected_error in result.stderr
    assert "--nope" in result.stderr
    assert "Traceback" not in result.stderr
