"""The benchmark on real servers, and its load on servers that answer as they are told."""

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
from tests.live.cluster import keeping
from tests.live.scripted import serving

from multipaxos.cli import main
from multipaxos.instruments.bench import figures
from multipaxos.instruments.bench.child_process import LoadProcess
from multipaxos.instruments.bench.measurement import Measurement
from multipaxos.instruments.bench.plan import BenchError, Content, Endpoint, Load, LoadPlan
from multipaxos.instruments.bench.tally import LoadResult
from multipaxos.instruments.cli import bench_run
from multipaxos.instruments.cli.processes import free_ports, wait_until

pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]

WAIT_SECONDS_MAX = 60.0


def play(
    *endpoints: Endpoint,
    load: Load,
    requests: int,
    content: Content | None = None,
    rest_seconds: float = 0.0,
) -> LoadResult:
    """Let a load process send so many *requests*; return what it saw."""
    plan = LoadPlan(
        addresses=endpoints,
        load=load,
        content=content or Content(keys=10),
        warm_up_seconds=0.0,
        seconds=WAIT_SECONDS_MAX,
        requests_max=requests,
        rest_seconds=rest_seconds,
    )
    with LoadProcess(plan) as process:
        process.wait_until_ready(WAIT_SECONDS_MAX)
        process.begin()
        assert process.wait(WAIT_SECONDS_MAX)
        assert process.result is not None
        return process.result


def whole(_: list[bytes]) -> list[bytes]:
    """Answer OK."""
    return [b"+OK\r\n"]


def test_every_answer_is_counted() -> None:
    """As many as the server gave, whether they come one by one or in a pipeline."""
    for load in (Load(clients=3), Load(clients=3, pipeline=16)):
        with serving(whole) as [server]:
            result = play(server.endpoint, load=load, requests=480)

            assert result.writes == result.answers == server.commands == 480
            assert (result.reads, result.unknown, result.errors) == (0, 0, {})


def test_resting_clients_go_on_after_each_rest() -> None:
    """Every request is sent and answered."""
    with serving(whole) as [server]:
        result = play(server.endpoint, load=Load(clients=3), requests=30, rest_seconds=0.005)

        assert result.writes == result.answers == server.commands == 30


def test_answers_in_pieces_are_put_together() -> None:
    """TCP keeps no borders between replies."""
    with serving(lambda _: [b"+O", b"K\r", b"\n"]) as [server]:
        result = play(server.endpoint, load=Load(clients=2, pipeline=4), requests=80)

    assert (result.writes, result.unknown, result.errors) == (80, 0, {})


def test_errors_and_wrong_replies_do_not_count_as_answers() -> None:
    """They are counted by their text, and left out of the throughput."""
    replies = iter([b"-REFUSED busy\r\n", b"+OK\r\n", b"+KO\r\n", b"+OK\r\n"] * 5)
    with serving(lambda _: [next(replies)]) as [server]:
        result = play(server.endpoint, load=Load(), requests=20)

    assert result.writes == result.answers == 10
    assert result.errors == {"REFUSED busy": 5, "a wrong reply: b'KO' for b'OK'": 5}


def test_a_wrong_value_is_noticed() -> None:
    """Each read knows what it must see."""
    content = Content(keys=1, value_bytes=8)
    right = b"$8\r\n" + content.value(0) + b"\r\n"
    with serving(lambda _: [right], lambda _: [right.replace(b"0", b"1")]) as [first, second]:
        good = play(first.endpoint, load=Load(reads=1.0), requests=5, content=content)
        bad = play(second.endpoint, load=Load(reads=1.0), requests=5, content=content)

    assert (good.reads, good.errors) == (5, {})
    assert (bad.reads, sum(bad.errors.values())) == (0, 5)


def test_a_disconnected_client_continues_at_the_next_server() -> None:
    """Only the request in flight is unknown."""
    asked = []

    def dying(command: list[bytes]) -> list[bytes]:
        asked.append(command)
        return [b"+OK\r\n"] if len(asked) < 10 else []

    with serving(dying, whole) as [first, second]:
        result = play(first.endpoint, second.endpoint, load=Load(), requests=50)

    assert result.unknown == 1
    assert result.writes == 49
    assert second.commands == 40


def test_increments_are_counted_per_client() -> None:
    """Each client has a key of its own."""
    with serving(lambda _: [b":1\r\n"]) as [server]:
        content = Content(counting=True)
        result = play(server.endpoint, load=Load(clients=4), requests=40, content=content)

    assert sum(result.counted.values()) == result.writes == 40
    assert set(result.counted) <= {0, 1, 2, 3}


def test_unreachable_servers_are_reported() -> None:
    """The load does not begin, and says why."""
    [port] = free_ports(1, socket.SOCK_STREAM)
    plan = LoadPlan(
        addresses=(("host.invalid", port),),
        load=Load(),
        content=Content(),
        warm_up_seconds=0.0,
        seconds=1.0,
    )
    with (
        LoadProcess(plan) as process,
        pytest.raises(BenchError, match=r"cannot find host\.invalid"),
    ):
        process.wait_until_ready(WAIT_SECONDS_MAX)


def bench(*arguments: str) -> subprocess.CompletedProcess[str]:
    """Run the benchmark as a person does."""
    return subprocess.run(
        [sys.executable, "-m", "multipaxos", "bench", *arguments],
        capture_output=True,
        text=True,
        check=False,
    )


def complaints(stderr: str) -> str:
    """Return *stderr* without the warning that the tests' directory is not on a disk."""
    return re.sub(r"\A.* is in memory, where saves cost nothing.*\n", "", stderr)


class Measured(NamedTuple):
    """What a run of the benchmark printed and plotted; where its figures are, and its state was."""

    printed: str
    output: Path
    data: Path
    plotted: list[Measurement]

    @property
    def measurements(self) -> list[dict[str, Any]]:
        """All that it measured."""
        document = json.loads((self.output / "results.json").read_bytes())
        return list(document["measurements"])


@pytest.fixture(scope="module")
def measured(tmp_path_factory: pytest.TempPathFactory) -> Measured:
    """Run the benchmark once, here: four loads, and then the master is killed, soon."""
    directory = tmp_path_factory.mktemp("bench")
    output, data = directory / "output", directory / "data"
    arguments = [
        *("--clients", "1,8", "--pipeline", "1,4", "--reads", "0.5", "--seconds", "0.3"),
        *("--warm-up", "0.1", "--keys", "20", "--data", str(data)),
        *("--failover", "--output", str(output)),
    ]
    plotted: list[Measurement] = []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(bench_run, "KILL_AFTER_SECONDS", 0.5)
        patch.setattr(bench_run, "FAILOVER_SECONDS", 4.0)
        # To draw them takes longer than to measure, and is tested without servers.
        patch.setattr(figures, "write_plots", lambda _, drawn: plotted.extend(drawn))
        # Ctrl+C stays with the tests.
        patch.setattr(bench_run, "interrupt_once", lambda: None)
        done = CliRunner().invoke(main, ["bench", *arguments])
    assert (done.exit_code, complaints(done.stderr)) == (0, ""), done
    return Measured(done.stdout, output, data, plotted)


def test_the_figures_of_a_run_are_consistent(measured: Measured) -> None:
    """What the servers counted is what the clients saw, for every load; files hold the same."""
    *measurements, _ = measured.measurements
    assert len(measurements) == 4
    for one in measurements:
        assert one["failover"] is None
        assert one["seen"] == one["counted"] > 0
        assert (one["errors"], one["unknown"], one["faults"]) == ({}, 0, [])
        assert one["requests_per_second"] * one["seconds"] <= one["seen"] + 0.5
        answered = sum(each["requests_per_second"] for each in one["slices"])
        assert answered * 0.1 == pytest.approx(one["requests_per_second"] * one["seconds"])
        latency = one["latency"]
        assert 0 < latency["p50"] <= latency["p99"] <= latency["p999"] <= latency["longest"]
        assert [use["is_master"] for use in one["uses"]].count(True) == 1
        assert all(use["memory_bytes"] > 1_000_000 for use in one["uses"])
        # A majority of three saves each link, and each message is one of an accepted link's.
        assert one["saves_per_write"] > 0
        assert one["messages_per_write"] > 0
    with (measured.output / "loads.csv").open(encoding="utf-8") as lines:
        assert [line["counted"] for line in csv.DictReader(lines)] == [
            *(str(one["counted"]) for one in measurements),
            "",  # A dead server tells nobody what it counted.
        ]
    seen = sum(one["seen"] for one in measurements)
    assert f"The servers counted the same {seen:,} answers as the clients." in measured.printed
    assert [one.seen for one in measured.plotted[:4]] == [one["seen"] for one in measurements]
    assert list(measured.data.iterdir()) == []


def test_a_failover_loses_nothing(measured: Measured) -> None:
    """The master dies while clients count: what was acknowledged is there."""
    failover = measured.measurements[-1]
    assert failover["faults"] == []
    assert failover["seen"] > 0
    told = failover["failover"]
    assert told["killed"] in {"A", "B", "C"}
    assert told["gap_began_seconds"] + told["gap_seconds"] > told["killed_seconds"]
    assert len(failover["uses"]) == 2
    assert f"{told['killed']}, the master, was killed after" in measured.printed
    assert measured.plotted[-1].failover is not None


def test_an_interruption_leaves_nothing_behind(tmp_path: Path) -> None:
    """Ctrl+C, twice: servers, load and files are gone, and the exit code says so."""
    data = tmp_path / "data"
    arguments = ["--clients", "1", "--pipeline", "1", "--seconds", "600", "--data", str(data)]
    running = subprocess.Popen(
        [sys.executable, "-m", "multipaxos", "bench", *arguments],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )

    def states() -> int:
        return len(list(data.glob("*/state/*.state")))

    assert wait_until(lambda: states() == 3, seconds=WAIT_SECONDS_MAX)
    running.send_signal(signal.SIGINT)
    running.send_signal(signal.SIGINT)
    _, told = running.communicate(timeout=WAIT_SECONDS_MAX)

    assert (running.returncode, complaints(told)) == (130, "")
    assert list(data.iterdir()) == []


FORGETFUL = """
import signal, time
from multipaxos.instruments.cli.processes import {taken}

class Forgetful:
    def __del__(self):
        signal.raise_signal(signal.{signal})

{taken}()
try:
    Forgetful()
    time.sleep(30)
except KeyboardInterrupt:
    print("interrupted")
"""


@pytest.mark.parametrize(
    "taken, number", [("interrupt_once", "SIGINT"), ("interrupt_at_end", "SIGTERM")]
)
def test_a_swallowed_interruption_is_raised_again(taken: str, number: str) -> None:
    """Python drops exceptions raised in a finalizer, and a signal can come at any time."""
    program = FORGETFUL.format(taken=taken, signal=number)

    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=False
    )

    assert (done.stdout, done.stderr) == ("interrupted\n", "")


def test_existing_servers_are_measured_and_left_unchanged(tmp_path: Path) -> None:
    """What they keep stays; the keys of the benchmark are gone when it ends."""
    with keeping(tmp_path, "dictionary") as cluster:
        with cluster.client("A") as client:
            client.execute("SET", "mine", "1")
        done = bench(
            *("--via", cluster.addresses, "--clients", "2", "--pipeline", "1", "--keys", "5"),
            *("--seconds", "0.2", "--warm-up", "0.1"),
        )
        with cluster.client("B") as client:
            kept = client.execute("KEYS", "*")

    assert (done.returncode, done.stderr) == (0, ""), done
    assert "Clients" in done.stdout
    assert "What the servers took" not in done.stdout
    assert getattr(kept, "result", None) == ("mine",)


def test_an_incompatible_state_machine_is_reported(tmp_path: Path) -> None:
    """It keeps bids and takes no keys: a sentence, and nothing is changed."""
    with keeping(tmp_path, "tests.simulation.machines:Bids") as cluster:
        with cluster.client("A") as client:
            client.execute("BID", "5", "Ada")
        done = bench("--via", cluster.addresses, "--seconds", "0.2")
        with cluster.client("B") as client:
            best = client.execute("BEST")

    assert done.returncode == 1
    assert "answered: ERR unknown command 'MSET'" in done.stderr
    assert getattr(best, "result", None) == (5, "Ada")
