"""
Upgrades from older releases, the way back, and disks rolled back to an older copy.

The older releases are unpacked from git.
"""

import atexit
import shutil
import socket
import subprocess
import tarfile
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from functools import cache
from io import BytesIO
from pathlib import Path
from threading import Event
from typing import Any

import pytest
import redis
from click.testing import CliRunner, Result
from harness.live.cluster import WAIT_SECONDS_MAX, LiveCluster, running_cluster
from harness.live.resizable_cluster import BackgroundWriter
from tests.live.fork_server import PYTHON_PRELOADING_LIBRARIES
from tests.live.redis.test_proxy import NO_RETRY_OPTIONS

from multipaxos import connect
from multipaxos.cli import main
from multipaxos.instruments.cli.server_harness import wait_until
from multipaxos.machines.version_gates import NEWEST_VERSION
from multipaxos.system.clock import boot_id

# "forked" speeds up subprocesses: they are forked from a process that has done the imports.
pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]

RELEASE_0_2_COMMIT = "e476841d"
RELEASE_0_6_COMMIT = "623f67e7"
RELEASE_0_9_COMMIT = "418bc40b"
RELEASE_0_14_COMMIT = "d410f184"
RELEASE_0_15_COMMIT = "666d39ed"
LAST_RELEASE_COMMIT = "666d39ed"
TOO_OLD_ADVICE = "B runs release 0.14.0 or earlier, which cannot work with this release: stop all"

OLD_PROGRAM = """
import sys
sys.path.insert(0, {source!r})
from multipaxos.cli import main
main()
"""


@cache
def source_at_commit(commit: str) -> Path:
    """Unpack ``src`` as it was at *commit*: once for all tests, so that it is compiled once."""
    archive = subprocess.run(
        [shutil.which("git") or "git", "archive", commit, "src"],
        cwd=Path(__file__).parents[3],
        capture_output=True,
        check=False,
    )
    if archive.returncode:
        pytest.skip("needs the history of the project: clone it with git, and whole")
    directory = Path(tempfile.mkdtemp(prefix="multipaxos-"))
    atexit.register(shutil.rmtree, directory)
    with tarfile.open(fileobj=BytesIO(archive.stdout)) as files:
        # Python has the filter since 3.11.4; Debian 12 ships 3.11.2.
        files.extraction_filter = getattr(tarfile, "data_filter", None)
        files.extractall(directory)  # noqa: S202 - our own archive
    return directory / "src"


def program_at_commit(commit: str, tmp_path: Path) -> tuple[str, ...]:
    """Return the command line that runs ``multipaxos`` as it was at *commit*."""
    program = tmp_path / "old.py"
    program.write_text(OLD_PROGRAM.format(source=str(source_at_commit(commit))))
    return *PYTHON_PRELOADING_LIBRARIES, str(program)


def run_cli(cluster: LiveCluster, *arguments: str) -> Result:
    return CliRunner().invoke(main, [*arguments, "--config", str(cluster.config_path)])


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize("is_killed", [False, True])
def test_a_cluster_is_upgraded_and_goes_back_server_by_server_while_clients_write(
    tmp_path: Path, is_killed: bool
) -> None:
    cluster = LiveCluster(tmp_path, master=True)
    old: dict[str, Any] = {"program": program_at_commit(LAST_RELEASE_COMMIT, tmp_path)}
    with closing(cluster):
        cluster.start(*"ABC", options=["--quiet"], **old)
        writer = BackgroundWriter(cluster.addresses)
        writer.wait_for_more()
        for program in ({}, old, {}):
            for uid in "ABC":
                if is_killed:
                    cluster.kill(uid)
                else:
                    cluster.processes[uid].terminate()
                writer.wait_for_more()
                cluster.start(uid, options=["--quiet"], **program)
                cluster.wait_until_serving(uid)
                writer.wait_for_more()
            assert not any("malformed" in cluster.status(uid)["refused_by_reason"] for uid in "ABC")
        writer.stop()

        with connect(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
            stored = store.get_many(*(f"n{number}" for number in writer.acknowledged))
    assert stored == [str(number) for number in writer.acknowledged]
    assert not any(process.lines_with("older copy") for process in cluster.all_processes)


@pytest.mark.release
def test_a_cluster_of_release_0_9_is_upgraded_together(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The servers hold their version, as those of a set-up do."""
    monkeypatch.setenv("MULTIPAXOS_HOLD_VERSION", "1")
    cluster = LiveCluster(tmp_path, master=True)
    backup = tmp_path / "before.backup"
    old_program = program_at_commit(RELEASE_0_9_COMMIT, tmp_path)
    with closing(cluster):
        cluster.start(*"ABC", options=["--quiet"], program=old_program)
        cluster.propose("A", "old")
        cluster.kill("A")
        cluster.start("A", options=["--quiet"])
        assert wait_until(
            lambda: cluster.processes["A"].lines_with(TOO_OLD_ADVICE), seconds=WAIT_SECONDS_MAX
        )
        cluster.propose("B", "still served by the others")

        cluster.kill(*"BC")
        cluster.start(*"BC", options=["--quiet"])
        for uid in "ABC":
            cluster.wait_for_status(uid, lambda status: "upgrade finish" in str(status["alarms"]))

        assert "multipaxos upgrade finish" in run_cli(cluster, "status").output
        assert "multipaxos upgrade finish" in run_cli(cluster, "get", "--timeout", "1").output
        assert run_cli(cluster, "backup", str(backup), "--timeout", "60").exit_code == 0
        assert "still served by the others" in backup.read_text()
        assert run_cli(cluster, "upgrade", "finish", "--timeout", "60").exit_code == 0
        for uid in "ABC":
            cluster.wait_for_status(uid, lambda s: s["rules"]["machine_version"] == NEWEST_VERSION)
            assert cluster.get(uid) == "still served by the others"


COUNT_AND_PUSH = "return redis.call('RPUSH', 'queue', redis.call('INCR', 'n'))"


def run_proxy_workload(path: str, rounds: list[int], stop_requested: Event) -> None:
    pipe: Any
    with (
        redis.Redis(unix_socket_path=path, **NO_RETRY_OPTIONS) as client,
        client.pipeline() as pipe,
    ):
        count_and_push = client.register_script(COUNT_AND_PUSH)
        while not stop_requested.is_set():
            number = len(rounds) + 1
            assert count_and_push() == 1
            assert client.blpop(["queue"]) == (b"queue", b"%d" % number)
            pipe.watch("pushed")
            pipe.multi()
            with suppress(redis.WatchError):  # A switch of servers may abort it.
                pipe.set("watched", number).execute()
            assert client.rpush("pushed", number) == number
            rounds.append(number)


@pytest.mark.release
def test_an_old_proxy_serves_its_clients_throughout_an_upgrade(tmp_path: Path) -> None:
    """Our Redis proxy stays at the last release, while the servers behind it are upgraded."""
    cluster = LiveCluster(tmp_path, master=True)
    path = str(tmp_path / "s")
    old_program = program_at_commit(LAST_RELEASE_COMMIT, tmp_path)
    proxy = [*old_program, "proxy", "--config", str(cluster.config_path), "--listen", path]
    rounds = list[int]()
    stop_requested = Event()

    def is_listening() -> bool:
        with socket.socket(socket.AF_UNIX) as probe:
            return probe.connect_ex(path) == 0

    def wait_for_more() -> None:
        target_count = len(rounds) + 10
        assert wait_until(
            lambda: len(rounds) > target_count or workload.done(), seconds=WAIT_SECONDS_MAX
        )
        assert not workload.done(), workload.result()

    with ExitStack() as stack:
        stack.callback(cluster.close)
        cluster.start(*"ABC", options=["--quiet"], program=old_program)
        process = stack.enter_context(subprocess.Popen([*proxy, "--timeout", "60"]))
        threads = stack.enter_context(ThreadPoolExecutor())
        stack.callback(process.kill)
        stack.callback(stop_requested.set)
        assert wait_until(is_listening, seconds=WAIT_SECONDS_MAX)
        workload = threads.submit(run_proxy_workload, path, rounds, stop_requested)
        for uid in "ABC":
            wait_for_more()
            cluster.processes[uid].terminate()
            cluster.start(uid, options=["--quiet"])
            cluster.wait_until_serving(uid)
        wait_for_more()
        stop_requested.set()
        workload.result()


def test_a_disk_rollback_loses_no_acknowledged_write(tmp_path: Path) -> None:
    """Server A is still running, and has seen the votes that C's rolled-back disk lacks."""
    with running_cluster(tmp_path, master=False) as cluster:
        cluster.propose("A", "first")
        cluster.processes["C"].terminate()
        copy = tmp_path / "copy"
        copy.mkdir()
        for file in cluster.state_directory.glob("C*"):
            shutil.copy2(file, copy)
        cluster.start("C")
        cluster.wait_until_serving("C")
        cluster.processes["B"].terminate()
        cluster.propose("A", "second, with the vote of C")

        cluster.processes["C"].terminate()
        for file in cluster.state_directory.glob("C*"):
            file.unlink()
        for file in copy.iterdir():
            shutil.copy2(file, cluster.state_directory)
        cluster.start("C")
        cluster.start("B")
        cluster.wait_until_serving("B", "C")
        cluster.kill("A")

        assert cluster.get("C") == "second, with the vote of C"
        assert wait_until(lambda: cluster.get("B") == cluster.get("C"), seconds=WAIT_SECONDS_MAX)


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize("is_a_old", [False, True])
def test_the_last_copy_of_a_write_is_noticed_beside_release_0_15(
    tmp_path: Path, is_a_old: bool
) -> None:
    """A runs one release, and B and C the other. They go on from an old copy of B's disk."""
    cluster = LiveCluster(tmp_path, master=False)
    old: dict[str, Any] = {"program": program_at_commit(RELEASE_0_15_COMMIT, tmp_path)}
    for_a, for_others = (old, {}) if is_a_old else ({}, old)
    state = cluster.state_directory
    with closing(cluster):
        cluster.start("A", options=["--quiet"], **for_a)
        cluster.start("B", "C", options=["--quiet"], **for_others)
        cluster.wait_until_serving(*"ABC")
        cluster.propose("A", "open")
        for uid in "BC":
            assert cluster.get(uid) == "open"
        for uid in "BC":
            cluster.processes[uid].terminate()
        shutil.copy(state / "B.state", tmp_path / "snapshot")
        cluster.start("B", options=["--quiet"], **for_others)
        cluster.propose("A", "paid")
        cluster.get("A")  # Its vote saves the link before.
        cluster.kill("A", "B")
        (tmp_path / "snapshot").replace(state / "B.state")
        (state / "B.lock").unlink()
        cluster.start("B", "C", options=["--quiet"], **for_others)
        for _ in range(30):
            cluster.propose("B", "cancelled")

        cluster.spawn("A", [*cluster.options, "--quiet"], **for_a)

        process = cluster.processes["A"]
        assert wait_until(lambda: process.lines_with("differs from"), seconds=WAIT_SECONDS_MAX)
        assert wait_until(lambda: process.exit_code is not None, seconds=WAIT_SECONDS_MAX)
        assert cluster.get("B") == "cancelled"
        assert not any("malformed" in cluster.status(uid)["refused_by_reason"] for uid in "BC")


A_DAY_AHEAD_PROGRAM = """
import time
time_ns = time.time_ns
time.time_ns = lambda: time_ns() + 86_400 * 10**9
from multipaxos.cli import main
main()
"""


@pytest.mark.release
@pytest.mark.skipif(not boot_id(), reason="needs a system that names its boots")
@pytest.mark.parametrize(
    "releases, is_step_counted",
    [(["old", "new"], False), (["new", "old"], True), (["new", "old", "new"], False)],
)
def test_a_step_of_the_date_counts_only_if_release_0_15_has_saved_last(
    tmp_path: Path, releases: list[str], is_step_counted: bool
) -> None:
    """Each release opens the other's state. The boot clock of an earlier save would overcount."""
    cluster = LiveCluster(tmp_path, master=False)
    old: dict[str, Any] = {"program": program_at_commit(RELEASE_0_15_COMMIT, tmp_path)}
    (tmp_path / "ahead.py").write_text(A_DAY_AHEAD_PROGRAM)
    ahead = *PYTHON_PRELOADING_LIBRARIES, str(tmp_path / "ahead.py")
    with closing(cluster):
        for number, release in enumerate(releases, 1):
            cluster.start(*"ABC", options=["--quiet"], **(old if release == "old" else {}))
            cluster.wait_until_serving(*"ABC")
            with connect(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
                assert store.increment("starts") == number
                store.call("SET", "lock", "held", "EX", 3600)
            for uid in "ABC":
                cluster.get(uid)
            cluster.kill(*"ABC")

        cluster.start(*"ABC", options=["--quiet"], program=ahead)

        with connect(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
            assert store.get("starts") == str(len(releases))
            assert store.get("lock") == (None if is_step_counted else "held")


def test_a_cluster_of_release_0_14_is_upgraded_together(tmp_path: Path) -> None:
    cluster = LiveCluster(tmp_path, master=True)
    old_program = program_at_commit(RELEASE_0_14_COMMIT, tmp_path)
    with closing(cluster):
        cluster.start(*"ABC", options=["--quiet"], program=old_program)
        cluster.propose("A", "old")
        cluster.kill("A")
        cluster.start("A", options=["--quiet"])
        assert wait_until(
            lambda: cluster.processes["A"].lines_with(TOO_OLD_ADVICE), seconds=WAIT_SECONDS_MAX
        )
        cluster.propose("B", "still served by the others")
        cluster.wait_for_status("A", lambda status: status["refused_by_reason"]["old release"] > 20)
        assert len(cluster.processes["A"].lines_with(f"Server A: {TOO_OLD_ADVICE}")) == 1

        cluster.kill(*"BC")
        cluster.start(*"BC", options=["--quiet"])

        for uid in "ABC":
            assert cluster.get(uid) == "still served by the others"
