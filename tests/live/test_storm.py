"""The short form of ``python -m tools.storm``: each fault lasts a few increments."""

import subprocess
import sys
from pathlib import Path

import pytest
from harness.live.cluster import UIDS
from tools.storm import faults
from tools.storm.cluster import StormCluster, ViolationError
from tools.storm.load import LIST, Load

pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]


@pytest.mark.parametrize(
    "tls, kinds",
    [(False, faults.CRASHES), (True, (faults.master_dies, *faults.OTHERS, *faults.WITH_TLS))],
    ids=["crashes", "others"],
)
def test_each_write_is_applied_once_under_all_faults(
    tmp_path: Path, tls: bool, kinds: tuple[faults.Fault, ...]
) -> None:
    """The library's clients see no error. Those of redis-py lose no acknowledged write."""
    cluster = StormCluster(tmp_path, tls=tls)
    try:
        cluster.launch(*UIDS)
        cluster.wait_until_healthy()
        load = Load(cluster, plain=3, pushers=2, connections=3, calls_a_second=200)
        load.wait_for_more()

        for fault in kinds:
            fault(cluster, load.wait_for_more)
            cluster.wait_until_healthy()
            load.wait_for_more()

        load.finish()
        assert load.acknowledged.keys() == {"increments", "plain increments", "pushes", "pops"}
    finally:
        cluster.close()


def test_the_checker_finds_lost_and_duplicated_writes(tmp_path: Path) -> None:
    """A lost or repeated write looks the same."""
    cluster = StormCluster(tmp_path, tls=False)
    try:
        cluster.launch(*UIDS)
        cluster.wait_until_healthy()
        load = Load(cluster, pushers=1)
        load.wait_for_more()
        load.finish()

        with cluster.connect("A") as store:
            for command, error_text in (
                (("RPUSH", LIST, "0:0"), "1 items came out twice"),
                (("INCR", "count:1"), "a write was applied twice"),
                (("DECR", "count:0"), "a write is lost"),
            ):
                store.call(*command)
                with pytest.raises(ViolationError, match=error_text):
                    load.finish()
    finally:
        cluster.close()


@pytest.mark.parametrize(
    "words, exit_code, complaint",
    [
        (["-m", "tools.storm", "--", "--nope"], 2, "Server A did not start"),
        (["benchmarks/bytecodes.py", "--server-options=--nope"], 1, "A server has ended"),
        (["benchmarks/bytecodes.py", "--server-options='--nope"], 2, "--server-options: invalid"),
    ],
    ids=["storm", "count", "open quote"],
)
def test_a_tool_says_what_is_wrong_with_the_servers_options(
    words: list[str], exit_code: int, complaint: str
) -> None:
    """It does not wait for servers that have ended."""
    root = Path(__file__).parents[2]
    result = subprocess.run(
        [sys.executable, *words], cwd=root, capture_output=True, text=True, check=False
    )

    assert result.returncode == exit_code
    assert complaint in result.stderr
    assert "--nope" in result.stderr
    assert "Traceback" not in result.stderr
