"""Tests of ``multipaxos conform``, which checks real servers' traces against the invariants."""

import socket
import subprocess
import sys
import threading
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
import redis
import rq
from harness.live.cluster import UIDS, WAIT_SECONDS_MAX, LiveCluster
from harness.virtual.clients import request
from typing_extensions import override

from multipaxos import connect
from multipaxos.client import Chosen, Client
from multipaxos.front_end.port.hand_off import UNPIPELINED_BEFORE_HAND_OFF
from multipaxos.instruments.cli.server_harness import wait_until
from multipaxos.recipes import Election, Lock, Schedule, Semaphore
from multipaxos.trace import check_trace, parse_line

# "forked" speeds up subprocesses: they are forked from a process that has done the imports.
pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]


def run_conform(*arguments: str | Path) -> subprocess.CompletedProcess[str]:
    """Run ``multipaxos conform``."""
    command = [sys.executable, "-m", "multipaxos", "conform", *map(str, arguments)]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)


class TracedCluster(LiveCluster):
    """Three servers, each with a trace of its own."""

    def trace_path(self, uid: str) -> Path:
        return self.directory / f"{uid}.ndjson"

    @override
    def start(self, *uids: str, options: Sequence[str] = (), **process_options: Any) -> None:
        for uid in uids:
            tracing = [*options, "--quiet", "--trace", str(self.trace_path(uid))]
            super().start(uid, options=tracing, **process_options)


def write_and_read(client: Client, name: str, count: int) -> None:
    """Alternate writes and reads, ignoring their outcomes."""
    for number in range(count):
        client.propose(f"{name}-{number}", timeout_seconds=10.0)
        client.get(timeout_seconds=10.0)


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize("master", [False, True], ids=["plain", "master"])
def test_killed_servers_and_their_clients_keep_every_invariant(
    tmp_path: Path, *, master: bool
) -> None:
    cluster = TracedCluster(tmp_path, master=master)
    try:
        cluster.start(*UIDS)
        cluster.wait_until_serving(*UIDS)
        clients = [cluster.client(*UIDS[i:], *UIDS[:i]) for i in range(len(UIDS))]
        threads = [
            threading.Thread(target=write_and_read, args=(client, f"c{number}", 12))
            for number, client in enumerate(clients)
        ]
        for thread in threads:
            thread.start()
        for uid in UIDS:
            assert isinstance(cluster.propose(next(u for u in UIDS if u != uid), uid), Chosen)
            cluster.kill(uid)
            cluster.propose(next(u for u in UIDS if u != uid), f"without {uid}")
            cluster.start(uid)
        for thread in threads:
            thread.join()
        for client in clients:
            client.close()
    finally:
        cluster.close()

    merged = tmp_path / "merged.ndjson"
    result = run_conform(
        *map(cluster.trace_path, UIDS), "--merge", merged, "--edn", tmp_path / "history.edn"
    )

    assert result.returncode == 0, result.stdout + result.stderr
    assert "I11 Linearizable          holds" in result.stdout
    assert "I10 OneReader             holds" in result.stdout
    assert result.stdout.count("not judged") == 2, result.stdout
    events = [parse_line(line) for line in merged.read_text(encoding="ascii").splitlines()]
    assert list(check_trace(events)) == events
    assert sum(event.kind == "chosen" for event in events) > 30
    assert ":type :invoke, :f :read" in (tmp_path / "history.edn").read_text(encoding="ascii")
    merged_result = run_conform(merged)
    assert merged_result.returncode == 0, merged_result.stdout


@pytest.mark.skipif(sys.platform != "linux", reason="workers need Linux")
def test_a_traced_server_batches_writes_and_reads_and_stays_linearizable(tmp_path: Path) -> None:
    """A server hands busy connections off to its I/O worker, which batches their requests."""
    cluster = TracedCluster(tmp_path, master=True)
    with ExitStack() as stack:
        stack.callback(cluster.close)
        cluster.start(*UIDS)
        cluster.propose("A", "first")
        addresses = [server.client for server in cluster.config.servers.values()] * 4
        clients = [
            stack.enter_context(socket.create_connection((a.host, a.port))) for a in addresses
        ]
        replies = [stack.enter_context(client.makefile("rb")) for client in clients]

        def is_traced(text: bytes) -> bool:
            return any(text in cluster.trace_path(uid).read_bytes() for uid in UIDS)

        def has_traced_batches() -> bool:
            commands = (("SET", "key", "value"), ("EXISTS", "key"))
            for command in commands * UNPIPELINED_BEFORE_HAND_OFF:
                for client in clients:
                    client.sendall(request(*command))
                assert {reader.readline() for reader in replies} <= {b"+OK\r\n", b":1\r\n"}
            return is_traced(b'"pipeline"') and is_traced(b'"reads"')

        assert wait_until(has_traced_batches, seconds=WAIT_SECONDS_MAX)

    result = run_conform(*map(cluster.trace_path, UIDS))

    assert result.returncode == 0, result.stdout + result.stderr
    assert "I11 Linearizable          holds" in result.stdout


def test_a_pipeline_is_checked_as_one_operation(tmp_path: Path) -> None:
    """A pipeline is replicated as a unit, so no other command may run between its commands."""
    cluster = TracedCluster(tmp_path, master=True)
    try:
        cluster.start(*UIDS)
        cluster.propose("A", "first")
        threads = [
            threading.Thread(target=send_pipelines, args=(cluster, uid, number))
            for number, uid in enumerate([*UIDS, *UIDS])
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    finally:
        cluster.close()

    result = run_conform(*map(cluster.trace_path, UIDS), "--edn", tmp_path / "history.edn")

    assert result.returncode == 0, result.stdout + result.stderr
    assert "I11 Linearizable          holds" in result.stdout
    assert "I9 AppliedOnce            holds" in result.stdout
    trace_lines = [
        line for uid in UIDS for line in cluster.trace_path(uid).read_text().splitlines()
    ]
    called = [parse_line(line).fields for line in trace_lines if '"kind": "called"' in line]
    assert {"pipeline", "reads"} <= {fields["operation"] for fields in called}
    assert ":f :pipeline" in (tmp_path / "history.edn").read_text(encoding="ascii")


def send_pipelines(cluster: LiveCluster, uid: str, number: int) -> None:
    """Send ten pipelines of writes and reads, one after the other, and then one of reads."""
    address = cluster.config.servers[uid].client
    with socket.create_connection((address.host, address.port), timeout=30) as connection:
        received = connection.makefile("rb")
        for iteration in range(10):
            value = f"{number}-{iteration}"
            connection.sendall(
                f"SET '' {value}\r\nGET\r\nCAS '' {value} {value}!\r\nGET\r\n".encode()
            )
            replies = [received.readline() for _ in range(6)]
            assert replies[0] == replies[3] == b"+OK\r\n", replies
            assert replies[2] == f"{value}\r\n".encode()
            assert replies[5] == f"{value}!\r\n".encode()
        connection.sendall(b"GET\r\nGET\r\n")
        replies = [received.readline() for _ in range(4)]
        assert replies[1] == replies[3]


def use_time_and_chance(client: redis.Redis) -> None:
    client.set("brief", "v", px=1)
    assert wait_until(lambda: client.get("brief") is None, seconds=WAIT_SECONDS_MAX)
    client.set("lasting", "v", exat=2**32)
    client.pipeline(transaction=False).pttl("lasting").pexpiretime("lasting").get("brief").execute()
    client.execute_command("FINGERPRINT", "lasting")
    client.eval("return redis.call('SET', KEYS[1], redis.call('PTTL', KEYS[2]))", 2, "k", "lasting")
    client.xadd("stream", {"field": "value"})
    client.xinfo_stream("stream")
    client.sadd("set", *range(9))
    client.pipeline(transaction=False).srandmember("set", 3).spop("set").randomkey().execute()


def use_recipes(cluster: LiveCluster) -> None:
    def has_renewed() -> bool:
        return any(b"PEXPIRE" in cluster.trace_path(uid).read_bytes() for uid in UIDS)

    with connect(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
        with Lock(store, key="lock"), Semaphore(store, key="semaphore", permits=2):
            assert wait_until(has_renewed, seconds=WAIT_SECONDS_MAX)
        for recipe in Election(store, key="leader"), Schedule(store, key="job", every_seconds=0.1):
            has_run = threading.Event()
            recipe.start(lambda *_, has_run=has_run: has_run.set())
            assert has_run.wait(WAIT_SECONDS_MAX)
            recipe.stop()


@pytest.mark.release
def test_ordinary_use_raises_no_false_alarm(tmp_path: Path) -> None:
    cluster = TracedCluster(tmp_path, master=True)
    with ExitStack() as stack:
        stack.callback(cluster.close)
        cluster.start(*UIDS)
        cluster.propose("A", "first")
        address = cluster.config.servers["B"].client
        client = stack.enter_context(redis.Redis(address.host, address.port, socket_timeout=None))
        use_recipes(cluster)
        use_time_and_chance(client)
        queue = rq.Queue(connection=client)
        job = queue.enqueue("math.sqrt", 4)
        worker = [Path(sys.executable).with_name("rq"), "worker", "--burst"]
        subprocess.run([*worker, "--url", f"redis://{address}"], check=True)
        assert job.return_value() == 2

    result = run_conform(*map(cluster.trace_path, UIDS))

    assert result.returncode == 0, result.stdout + result.stderr
    assert "I11 Linearizable          holds" in result.stdout


def test_the_verdict_names_a_missing_trace(tmp_path: Path) -> None:
    cluster = TracedCluster(tmp_path, master=False)
    try:
        cluster.start(*UIDS)
        cluster.propose("A", "x")
        cluster.propose("B", "y")
    finally:
        cluster.close()

    result = run_conform(cluster.trace_path("A"), cluster.trace_path("C"))

    assert result.returncode == 0, result.stdout
    assert "There is no trace of B" in result.stdout
