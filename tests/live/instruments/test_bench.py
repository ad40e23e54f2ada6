"""Tests of ``multipaxos bench`` against real servers, and of its load generator against fakes."""

import csv
import json
import re
import signal
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from click.testing import CliRunner
from harness.live.cluster import running_quiet_cluster
from tests.live.fake_redis import running_fake_servers

from multipaxos.cli import main
from multipaxos.instruments.bench import figures
from multipaxos.instruments.bench.child_process import LoadProcess
from multipaxos.instruments.bench.measurement import Measurement
from multipaxos.instruments.bench.plan import BenchError, DataSet, Endpoint, Load, LoadPlan
from multipaxos.instruments.bench.reply_stats import LoadResult
from multipaxos.instruments.cli import bench_run
from multipaxos.instruments.cli.server_harness import free_ports, wait_until

pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]

WAIT_SECONDS_MAX = 60.0


def run_load(
    *endpoints: Endpoint,
    load: Load,
    requests: int,
    data_set: DataSet | None = None,
    think_seconds: float = 0.0,
) -> LoadResult:
    """Send *requests* requests from a load generator process, and return its statistics."""
    plan = LoadPlan(
        addresses=endpoints,
        load=load,
        content=data_set or DataSet(keys=10),
        warm_up_seconds=0.0,
        seconds=WAIT_SECONDS_MAX,
        requests_max=requests,
        rest_seconds=think_seconds,
    )
    with LoadProcess(plan) as process:
        process.wait_until_ready(WAIT_SECONDS_MAX)
        process.begin()
        assert process.wait(WAIT_SECONDS_MAX)
        assert process.result is not None
        return process.result


def reply_ok(_: list[bytes]) -> list[bytes]:
    return [b"+OK\r\n"]


def test_every_answer_is_counted() -> None:
    for load in (Load(clients=3), Load(clients=3, pipeline=16)):
        with running_fake_servers(reply_ok) as [server]:
            result = run_load(server.endpoint, load=load, requests=480)

            assert result.writes == result.answers == server.command_count == 480
            assert (result.reads, result.unknown, result.errors) == (0, 0, {})


def test_clients_with_think_time_send_all_their_requests() -> None:
    with running_fake_servers(reply_ok) as [server]:
        result = run_load(server.endpoint, load=Load(clients=3), requests=30, think_seconds=0.005)

        assert result.writes == result.answers == server.command_count == 30


def test_fragmented_replies_are_reassembled() -> None:
    with running_fake_servers(lambda _: [b"+O", b"K\r", b"\n"]) as [server]:
        result = run_load(server.endpoint, load=Load(clients=2, pipeline=4), requests=80)

    assert (result.writes, result.unknown, result.errors) == (80, 0, {})


def test_errors_and_wrong_replies_do_not_count_as_answers() -> None:
    replies = iter([b"-REFUSED busy\r\n", b"+OK\r\n", b"+KO\r\n", b"+OK\r\n"] * 5)
    with running_fake_servers(lambda _: [next(replies)]) as [server]:
        result = run_load(server.endpoint, load=Load(), requests=20)

    assert result.writes == result.answers == 10
    assert result.errors == {"REFUSED busy": 5, "a wrong reply: b'KO' for b'OK'": 5}


def test_a_wrong_value_is_noticed() -> None:
    data_set = DataSet(keys=1, value_bytes=8)
    correct_reply = b"$8\r\n" + data_set.value(0) + b"\r\n"
    with running_fake_servers(
        lambda _: [correct_reply], lambda _: [correct_reply.replace(b"0", b"1")]
    ) as [first, second]:
        good = run_load(first.endpoint, load=Load(reads=1.0), requests=5, data_set=data_set)
        bad = run_load(second.endpoint, load=Load(reads=1.0), requests=5, data_set=data_set)

    assert (good.reads, good.errors) == (5, {})
    assert (bad.reads, sum(bad.errors.values())) == (0, 5)


def test_a_disconnected_client_continues_at_the_next_server() -> None:
    received = []

    def reply_then_disconnect(command: list[bytes]) -> list[bytes]:
        received.append(command)
        return [b"+OK\r\n"] if len(received) < 10 else []

    with running_fake_servers(reply_then_disconnect, reply_ok) as [first, second]:
        result = run_load(first.endpoint, second.endpoint, load=Load(), requests=50)

    assert result.unknown == 1
    assert result.writes == 49
    assert second.command_count == 40


def test_increments_are_counted_per_client() -> None:
    with running_fake_servers(lambda _: [b":1\r\n"]) as [server]:
        # With `counting`, each client increments a counter of its own.
        data_set = DataSet(counting=True)
        result = run_load(server.endpoint, load=Load(clients=4), requests=40, data_set=data_set)

    assert sum(result.counted.values()) == result.writes == 40
    assert set(result.counted) <= {0, 1, 2, 3}


def test_unreachable_servers_are_reported() -> None:
    [port] = free_ports(1, socket.SOCK_STREAM)
    plan = LoadPlan(
        addresses=(("host.invalid", port),),
        load=Load(),
        content=DataSet(),
        warm_up_seconds=0.0,
        seconds=1.0,
    )
    with (
        LoadProcess(plan) as process,
        pytest.raises(BenchError, match=r"cannot find host\.invalid"),
    ):
        process.wait_until_ready(WAIT_SECONDS_MAX)


def run_bench(*arguments: str) -> subprocess.CompletedProcess[str]:
    """Run ``multipaxos bench`` in a subprocess."""
    return subprocess.run(
        [sys.executable, "-m", "multipaxos", "bench", *arguments],
        capture_output=True,
        text=True,
        check=False,
    )


def without_tmpfs_warning(stderr: str) -> str:
    """Return *stderr* without the warning that the tests' directory is not on a disk."""
    return re.sub(r"\A.* is in memory, where saves cost nothing.*\n", "", stderr)


class BenchRun(NamedTuple):
    """The output, directories and plotted measurements of one benchmark run."""

    printed: str
    output: Path
    state_directory: Path
    plotted: list[Measurement]

    @property
    def measurements(self) -> list[dict[str, Any]]:
        document = json.loads((self.output / "results.json").read_bytes())
        return list(document["measurements"])


@pytest.fixture(scope="module")
def benchmark_run(tmp_path_factory: pytest.TempPathFactory) -> BenchRun:
    """Run the benchmark once in this process: four loads, and then a shortened failover."""
    directory = tmp_path_factory.mktemp("bench")
    output, state_directory = directory / "output", directory / "data"
    arguments = [
        *("--clients", "1,8", "--pipeline", "1,4", "--reads", "0.5", "--seconds", "0.3"),
        *("--warm-up", "0.1", "--keys", "20", "--state-dir", str(state_directory)),
        *("--failover", "--output", str(output)),
    ]
    plotted: list[Measurement] = []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(bench_run, "KILL_AFTER_SECONDS", 0.5)
        patch.setattr(bench_run, "FAILOVER_SECONDS", 4.0)
        # Plotting takes longer than measuring, and is tested without servers.
        patch.setattr(figures, "write_plots", lambda _, drawn: plotted.extend(drawn))
        # Leave the handling of Ctrl+C to pytest.
        patch.setattr(bench_run, "interrupt_on_first_signal", lambda: None)
        result = CliRunner().invoke(main, ["bench", *arguments])
    assert (result.exit_code, without_tmpfs_warning(result.stderr)) == (0, ""), result
    return BenchRun(result.stdout, output, state_directory, plotted)


def test_the_figures_of_a_run_are_consistent(benchmark_run: BenchRun) -> None:
    *measurements, _ = benchmark_run.measurements
    assert len(measurements) == 4
    for measurement in measurements:
        assert measurement["failover"] is None
        assert measurement["seen"] == measurement["counted"] > 0
        assert (measurement["errors"], measurement["unknown"], measurement["faults"]) == ({}, 0, [])
        assert (
            measurement["requests_per_second"] * measurement["seconds"] <= measurement["seen"] + 0.5
        )
        answered = sum(time_slice["requests_per_second"] for time_slice in measurement["slices"])
        assert answered * 0.1 == pytest.approx(
            measurement["requests_per_second"] * measurement["seconds"]
        )
        latency = measurement["latency"]
        assert 0 < latency["p50"] <= latency["p99"] <= latency["p999"] <= latency["longest"]
        assert [usage["is_master"] for usage in measurement["uses"]].count(True) == 1
        assert all(usage["memory_bytes"] > 1_000_000 for usage in measurement["uses"])
        # Each link needs saves by a majority, and messages between the servers.
        assert measurement["saves_per_write"] > 0
        assert measurement["messages_per_write"] > 0
    with (benchmark_run.output / "loads.csv").open(encoding="utf-8") as lines:
        assert [line["counted"] for line in csv.DictReader(lines)] == [
            *(str(measurement["counted"]) for measurement in measurements),
            "",  # The failover has no count, because a killed server cannot report.
        ]
    seen = sum(measurement["seen"] for measurement in measurements)
    assert f"The servers counted the same {seen:,} answers as the clients." in benchmark_run.printed
    assert [measurement.seen for measurement in benchmark_run.plotted[:4]] == [
        measurement["seen"] for measurement in measurements
    ]
    assert list(benchmark_run.state_directory.iterdir()) == []


def test_a_failover_loses_nothing(benchmark_run: BenchRun) -> None:
    failover = benchmark_run.measurements[-1]
    assert failover["faults"] == []
    assert failover["seen"] > 0
    details = failover["failover"]
    assert details["killed"] in {"A", "B", "C"}
    assert details["gap_began_seconds"] + details["gap_seconds"] > details["killed_seconds"]
    assert len(failover["uses"]) == 2
    assert f"{details['killed']}, the master, was killed after" in benchmark_run.printed
    assert benchmark_run.plotted[-1].failover is not None


def test_an_interruption_leaves_nothing_behind(tmp_path: Path) -> None:
    state_directory = tmp_path / "data"
    arguments = [
        "--clients",
        "1",
        "--pipeline",
        "1",
        "--seconds",
        "600",
        "--state-dir",
        str(state_directory),
    ]
    process = subprocess.Popen(
        [sys.executable, "-m", "multipaxos", "bench", *arguments],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )

    def count_state_files() -> int:
        return len(list(state_directory.glob("*/state/*.state")))

    assert wait_until(lambda: count_state_files() == 3, seconds=WAIT_SECONDS_MAX)
    process.send_signal(signal.SIGINT)
    process.send_signal(signal.SIGINT)
    _, stderr = process.communicate(timeout=WAIT_SECONDS_MAX)

    assert (process.returncode, without_tmpfs_warning(stderr)) == (130, "")
    assert list(state_directory.iterdir()) == []


SIGNAL_IN_FINALIZER_PROGRAM = """
import signal, time
from multipaxos.instruments.cli.server_harness import {installer}

class Forgetful:
    def __del__(self):
        signal.raise_signal(signal.{signal})

{installer}()
try:
    Forgetful()
    time.sleep(30)
except KeyboardInterrupt:
    print("interrupted")
"""


@pytest.mark.parametrize(
    "installer, signal_name",
    [("interrupt_on_first_signal", "SIGINT"), ("interrupt_on_termination", "SIGTERM")],
)
def test_a_swallowed_interruption_is_raised_again(installer: str, signal_name: str) -> None:
    """Python drops exceptions raised in a finalizer, and a signal can come at any time."""
    program = SIGNAL_IN_FINALIZER_PROGRAM.format(installer=installer, signal=signal_name)

    result = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=False
    )

    assert (result.stdout, result.stderr) == ("interrupted\n", "")


def test_existing_servers_are_measured_and_left_unchanged(tmp_path: Path) -> None:
    with running_quiet_cluster(tmp_path, "dictionary") as cluster:
        with cluster.client("A") as client:
            client.execute("SET", "mine", "1")
        result = run_bench(
            *("--via", cluster.addresses, "--clients", "2", "--pipeline", "1", "--keys", "5"),
            *("--seconds", "0.2", "--warm-up", "0.1"),
        )
        with cluster.client("B") as client:
            remaining_keys = client.execute("KEYS", "*")

    assert (result.returncode, result.stderr) == (0, ""), result
    assert "Clients" in result.stdout
    assert "Servers, the master first" not in result.stdout
    assert getattr(remaining_keys, "result", None) == ("mine",)


def test_an_incompatible_state_machine_is_reported(tmp_path: Path) -> None:
    """``Bids`` is an auction state machine without key commands."""
    with running_quiet_cluster(tmp_path, "tests.simulation.machines:Bids") as cluster:
        with cluster.client("A") as client:
            client.execute("BID", "5", "Ada")
        result = run_bench("--via", cluster.addresses, "--seconds", "0.2")
        with cluster.client("B") as client:
            best = client.execute("BEST")

    assert result.returncode == 1
    assert "answered: ERR unknown command 'MSET'" in result.stderr
    assert getattr(best, "result", None) == (5, "Ada")
