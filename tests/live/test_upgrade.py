"""
Rolling upgrades from older releases while clients write, and disks rolled back to an older copy.

The older releases are unpacked from git.
"""

import atexit
import shutil
import subprocess
import tarfile
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import cache
from io import BytesIO
from pathlib import Path
from threading import Event
from typing import Any

import pytest
import redis
from harness.live.cluster import WAIT_SECONDS_MAX, LiveCluster, running_cluster
from harness.live.resizable_cluster import BackgroundWriter
from tests.live.fork_server import PYTHON_PRELOADING_LIBRARIES
from tests.live.test_proxy import NO_RETRY_OPTIONS

from multipaxos import connect
from multipaxos.instruments.cli.server_harness import ServerProcess, wait_until
from multipaxos.machines.version_gates import NEWEST_VERSION
from multipaxos.recipes import Lock, Session

# "forked" speeds up subprocesses: they are forked from a process that has done the imports.
pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]

PRE_MEMBERSHIP_COMMIT = "d8cd3fa"
"""The last commit that did not store the membership in the chain."""
RELEASE_0_2_COMMIT = "e476841d"
RELEASE_0_3_COMMIT = "c5f5b02c"
RELEASE_0_6_COMMIT = "623f67e7"
FAR_FUTURE_MS = 4_000_000_000_123

OLD_PROGRAM = """
import sys
sys.path.insert(0, {source!r})
# The first release did not know this option.
sys.argv = [word for word in sys.argv if word != "--end-with-stdin"]
from multipaxos.cli import main
main()
"""


@cache
def source_at_commit(commit: str) -> Path:
    """Unpack ``src`` as it was at *commit*: once for all tests, so that it is compiled once."""
    archive = subprocess.run(
        [shutil.which("git") or "git", "archive", commit, "src"],
        cwd=Path(__file__).parents[2],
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


def test_a_cluster_is_upgraded_server_by_server_while_clients_write(tmp_path: Path) -> None:
    cluster = LiveCluster(tmp_path, master=True)
    old_program = program_at_commit(PRE_MEMBERSHIP_COMMIT, tmp_path)
    options = [*cluster.options, "--state", "dictionary"]
    try:
        for uid in "ABC":
            process = ServerProcess(uid, options, program=old_program)
            cluster.processes[uid] = process
            cluster.all_processes.append(process)
        writer = BackgroundWriter(cluster.addresses)
        writer.wait_for_more()
        for uid in "ABC":
            assert cluster.status(uid).get("members") is None
            cluster.processes[uid].terminate()
            cluster.start(uid, options=["--state", "dictionary"])
            cluster.wait_until_serving(uid)
            writer.wait_for_more()
        cluster.wait_for_status("A", lambda status: status.get("members") is not None)
        writer.wait_for_more()
        writer.stop()

        with connect(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
            stored = store.get_many(*(f"n{number}" for number in writer.acknowledged))
            assert store.call("SETNX", "what only the new version knows", "x") == 1
        assert stored == [str(number) for number in writer.acknowledged]
    finally:
        cluster.close()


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


def test_an_old_proxy_serves_its_clients_throughout_an_upgrade(tmp_path: Path) -> None:
    """Our Redis proxy stays at release 0.6, while the servers behind it are upgraded."""
    cluster = LiveCluster(tmp_path, master=True)
    path = str(tmp_path / "s")
    old_program = program_at_commit(RELEASE_0_6_COMMIT, tmp_path)
    proxy = [*old_program, "proxy", "--config", str(cluster.config_path), "--listen", path]
    rounds = list[int]()
    stop_requested = Event()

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
        assert wait_until(Path(path).exists, seconds=WAIT_SECONDS_MAX)
        workload = threads.submit(run_proxy_workload, path, rounds, stop_requested)
        for uid in "ABC":
            wait_for_more()
            assert cluster.status(uid)["rules"]["machine_version"] == 7
            cluster.processes[uid].terminate()
            cluster.start(uid, options=["--quiet"])
            cluster.wait_until_serving(uid)
        cluster.wait_for_status(
            "A", lambda status: status["rules"]["machine_version"] == NEWEST_VERSION
        )
        wait_for_more()
        stop_requested.set()
        workload.result()


def run_transactions(client: "redis.Redis") -> None:
    """Use what version 3 of the state machine changed: WATCH, MULTI and absolute times."""
    pipe: Any
    with client.pipeline() as pipe:
        pipe.watch("large")
        pipe.multi()
        assert pipe.incr("n").set("ending", "v", pxat=FAR_FUTURE_MS).execute()[1]
        assert pipe.set("past", "v", exat=1).pexpireat("n", FAR_FUTURE_MS).execute() == [True, True]


def test_a_cluster_gets_its_quota_only_when_the_last_server_is_upgraded(tmp_path: Path) -> None:
    cluster = LiveCluster(tmp_path, master=True)
    old_program = program_at_commit(RELEASE_0_2_COMMIT, tmp_path)
    large = b"x" * 2_000_000
    clients = {
        uid: redis.Redis(port=server.client.port) for uid, server in cluster.config.servers.items()
    }
    try:
        # The first server by name proposes link 0.
        cluster.start("A", options=["--quiet"])
        cluster.start("B", "C", options=["--quiet"], program=old_program)
        cluster.wait_until_serving("A", "B", "C")
        assert clients["B"].set("large", large)
        session = Session(connect(cluster.addresses, timeout_seconds=60), lease_seconds=3600)
        lock = Lock(session, key="job")
        # These keys are ephemeral: they live as long as the session's lease.
        assert all(session.hold(f"held/{number}") for number in range(20))
        for uid in "BC":
            session.renew()
            assert clients["B"].ttl("held/0") > 0
            with lock, ThreadPoolExecutor() as other:
                assert not other.submit(lock.acquire, timeout_seconds=0.1).result()
            for client in clients.values():
                run_transactions(client)
                assert clients["C"].getdel("ending") == b"v"
            assert cluster.status("A")["rules"]["machine_version"] == 2
            cluster.processes[uid].terminate()
            cluster.start(uid, options=["--quiet"])
            cluster.wait_until_serving(uid)
        for uid in "ABC":
            cluster.wait_for_status(uid, lambda status: status["rules"]["quota_mib"] == 2048)

        run_transactions(clients["C"])
        with session.store, session:
            session.renew()
            assert clients["B"].ttl("held/0") == -1  # Now attached to the session's lease key.
        with connect(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
            assert store.rules()["quota_mib"] == 2048
        # The client of release 0.2 can still change the rules.
        setting = ["rules", "set", "sessions_max", "99", "--config", str(cluster.config_path)]
        subprocess.run([*old_program, *setting], check=True)
        with connect(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
            store.set_rule("quota_mib", 1, force=True)
        with pytest.raises(redis.OutOfMemoryError, match="quota of 1 MiB"):
            clients["B"].set("more", "v")
        assert clients["B"].pexpiretime("ending") == FAR_FUTURE_MS
        assert clients["B"].mget("n", "past", "large") == [b"7", None, large]
        assert "MultipaxosQuotaNearlyReached" in cluster.status("B")["alarms"]
        assert clients["B"].delete("large")
        assert clients["B"].set("more", "v")
    finally:
        for client in clients.values():
            client.close()
        cluster.close()


def test_mixed_release_restarts_do_not_trigger_rollback_detection(tmp_path: Path) -> None:
    cluster = LiveCluster(tmp_path, master=True)
    old_program = program_at_commit(RELEASE_0_3_COMMIT, tmp_path)

    def start(uid: str) -> None:
        """Start the old release if *uid* is in lower case, and otherwise the current code."""
        if uid.isupper():
            cluster.start(uid)
        else:
            process = ServerProcess(uid.upper(), cluster.options, program=old_program)
            cluster.processes[uid.upper()] = process
            cluster.all_processes.append(process)

    try:
        for restarted in ("abC", "B", "c", "Acb"):
            for uid in {*restarted.upper()} & {*cluster.processes}:
                cluster.kill(uid)
            for uid in restarted:
                start(uid)
            cluster.wait_until_serving(*"ABC")
            cluster.propose(restarted[0].upper(), restarted)

        for uid in "ABC":
            assert not any(
                "malformed" in reason for reason in cluster.status(uid)["refused_by_reason"]
            )
        assert not any(
            "older copy" in line for process in cluster.all_processes for line in process.lines
        )
    finally:
        cluster.close()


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
