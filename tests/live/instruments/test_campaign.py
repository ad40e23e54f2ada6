"""
A campaign prints the same results however it is parallelized.

These tests run ``multipaxos simulate`` in one process, in several, and on a Dask cluster.
"""

import os
import re
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from tests.live.fork_server import PYTHON_PRELOADING_MULTIPAXOS, running_fork_server

from multipaxos.instruments.cli.server_harness import wait_until

pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]

CAMPAIGN_ARGUMENTS = ("simulate", "--seed", "4", "--seconds", "1", "--runs", "32")
"""From run 29 on, runs are derived from earlier runs. That must be deterministic too."""
BUGGY_CAMPAIGN_ARGUMENTS = (
    "simulate",
    "--runs",
    "100",
    "--seed",
    "3",
    "--bug",
    "gullible-acceptor",  # Ignores its promise, which violates the invariant "I3 PromiseKept".
)
WAIT_SECONDS_MAX = 300.0


def cli_command(*arguments: str) -> list[str]:
    return [sys.executable, "-m", "multipaxos", *arguments]


def run_cli(*arguments: str) -> subprocess.CompletedProcess[str]:
    """Run the command in a process of its own."""
    return subprocess.run(
        cli_command(*arguments),
        capture_output=True,
        text=True,
        timeout=WAIT_SECONDS_MAX,
        check=False,
    )


def without_speed(output: str) -> str:
    """Return *output* without the one sentence that differs from machine to machine."""
    speed = re.compile(r"^[^\n]+ were simulated in .*?second\.$", re.MULTILINE | re.DOTALL)
    shortened, count = speed.subn("", output)
    assert count == 1, output
    return shortened


@pytest.fixture(scope="module")
def table() -> str:
    """Return the campaign's output with a single process."""
    serial = run_cli(*CAMPAIGN_ARGUMENTS, "--jobs", "1")
    assert (serial.returncode, serial.stderr) == (0, "")
    return without_speed(serial.stdout)


@pytest.fixture(scope="module")
def violation() -> str:
    """Return the buggy campaign's output with a single process."""
    serial = run_cli(*BUGGY_CAMPAIGN_ARGUMENTS, "--jobs", "1")
    assert serial.returncode == 1
    assert "I3 PromiseKept was broken" in serial.stdout
    return serial.stdout


def test_several_processes_give_the_same_table(table: str) -> None:
    parallel = run_cli(*CAMPAIGN_ARGUMENTS, "--jobs", "3")

    assert (parallel.returncode, parallel.stderr) == (0, "")
    assert without_speed(parallel.stdout) == table


@pytest.mark.release
def test_several_processes_report_the_same_first_violation(violation: str) -> None:
    """The lowest run number wins, even if another run finished earlier."""
    parallel = run_cli(*BUGGY_CAMPAIGN_ARGUMENTS, "--jobs", "3")

    assert (parallel.returncode, parallel.stdout) == (1, violation)


@pytest.mark.parametrize("jobs", ["1", "2"])
def test_ctrl_c_prints_what_was_covered(jobs: str, tmp_path: Path) -> None:
    output = tmp_path / "output"
    with output.open("w") as file:
        process = subprocess.Popen(
            cli_command("simulate", "--seed", "1", "--runs", "1000000", "--jobs", jobs),
            stdout=file,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
    wait_for(lambda: "campaign of seed 1" in output.read_text())
    if jobs == "2":
        wait_for(lambda: len(child_pids(process.pid)) >= 2)
    time.sleep(1.0)
    os.killpg(process.pid, signal.SIGINT)

    assert process.wait(WAIT_SECONDS_MAX) == 128 + signal.SIGINT
    text = output.read_text()
    assert "Interrupted after" in text
    assert re.search(r"^all  ", text, re.MULTILINE)
    assert "Traceback" not in text


def test_a_killed_worker_is_reported_with_its_run() -> None:
    process = subprocess.Popen(
        cli_command("simulate", "--seed", "1", "--runs", "1000000", "--jobs", "2"),
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    wait_for(lambda: len(worker_pids(process.pid)) == 2)
    time.sleep(1.0)
    victim, *others = worker_pids(process.pid)
    os.kill(victim, signal.SIGKILL)

    stdout, stderr = process.communicate(timeout=WAIT_SECONDS_MAX)
    assert process.returncode == 1
    assert "A process was killed by SIGKILL while playing run" in stderr
    assert "multipaxos simulate --seed" in stderr
    assert re.search(r"^all  ", stdout, re.MULTILINE)
    wait_for(lambda: not any(Path(f"/proc/{pid}").exists() for pid in others))


def wait_for(condition: Callable[[], bool]) -> None:
    assert wait_until(condition, seconds=WAIT_SECONDS_MAX), "waited too long"


def child_pids(pid: int) -> list[int]:
    """Return the processes that *pid* started."""
    pids = []
    for task in Path(f"/proc/{pid}/task").glob("*/children"):
        pids += [int(word) for word in task.read_text().split()]
    return pids


def worker_pids(pid: int) -> list[int]:
    """Return the children of *pid* that are multiprocessing workers."""
    return [
        child
        for child in child_pids(pid)
        if b"spawn_main" in Path(f"/proc/{child}/cmdline").read_bytes()
    ]


# -- Dask ------------------------------------------------------------------------------------------


DASK_CLUSTER_PROGRAM = """
import sys
from distributed import LocalCluster

with LocalCluster(
    n_workers=2, threads_per_worker=1, processes=False, protocol="tcp", dashboard_address=None
) as cluster:
    print(cluster.scheduler_address, flush=True)
    sys.stdin.read()
"""
"""A scheduler and two workers share a process, because importing Dask is slower than the runs."""


@pytest.fixture(scope="module")
def _dask_is_imported() -> Iterator[None]:
    """Import Dask once for all commands of this module that start from here on."""
    with running_fork_server("distributed"):
        yield


@pytest.fixture(scope="module")
def dask_address(_dask_is_imported: None) -> Iterator[str]:
    """Run a Dask cluster on loopback."""
    with subprocess.Popen(
        [*PYTHON_PRELOADING_MULTIPAXOS, "-c", DASK_CLUSTER_PROGRAM],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as cluster:
        assert cluster.stdout is not None
        try:
            yield cluster.stdout.readline().strip()
        finally:
            # Skip the graceful shutdown: a worker that loses its scheduler meanwhile may hang
            # forever.
            cluster.kill()


@pytest.mark.release
def test_a_dask_cluster_gives_the_same_table(table: str, dask_address: str) -> None:
    on_dask = run_cli(*CAMPAIGN_ARGUMENTS, "--dask", dask_address)

    assert on_dask.returncode == 0, on_dask.stderr
    assert without_speed(on_dask.stdout) == table


def test_a_dask_cluster_runs_a_custom_strategy(dask_address: str) -> None:
    """The Dask workers must import the strategy by name."""
    arguments = (
        "simulate",
        "--runs",
        "4",
        "--seed",
        "1",
        "--with",
        "tests.strategies.own:Favourite",
    )

    result = run_cli(*arguments, "--dask", dask_address)

    assert "No invariant broke in 4 runs." in result.stdout, result


def test_a_dask_cluster_finds_the_same_violation(violation: str, dask_address: str) -> None:
    on_dask = run_cli(*BUGGY_CAMPAIGN_ARGUMENTS, "--dask", dask_address)

    assert (on_dask.returncode, on_dask.stdout) == (1, violation), on_dask.stderr


@pytest.mark.usefixtures("_dask_is_imported")
@pytest.mark.parametrize("form", ["127.0.0.1:{port}", "nonsense://127.0.0.1:{port}"])
def test_an_unreachable_dask_cluster_is_reported(form: str) -> None:
    with socket.socket() as not_listening:
        not_listening.bind(("127.0.0.1", 0))
        address = form.format(port=not_listening.getsockname()[1])

        result = run_cli(*CAMPAIGN_ARGUMENTS, "--dask", address)

    assert result.returncode == 2
    assert f"Error: No Dask scheduler answers at {address}" in result.stderr
    assert "Traceback" not in result.stderr
