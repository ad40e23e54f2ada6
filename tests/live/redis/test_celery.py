"""
Tests of Celery with real multipaxos servers as its Redis broker (see docs/proxy.md).

Celery connects through the proxy, or through the adapter ``celery_multipaxos``.
"""

import subprocess
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import kombu
import pytest
import redis
from celery import Celery
from harness.live.programs import CLUSTER_NAME, Processes, RedisCompatibleCluster, wait_for
from tests.docs.documents import ROOT
from tests.live.fork_server import PYTHON_PRELOADING_MULTIPAXOS
from tools.celery import celery_multipaxos

import multipaxos
from multipaxos.instruments.cli import server_harness

pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]

# QUICK_RESTORE holds Celery's options for redelivering unacknowledged tasks.
FAILOVER_PROGRAM = """
import pathlib
from multipaxos.instruments.cli import server_harness
from tools.celery import failover, workload

server_harness.PORTS = {ports}
workload.QUICK_RESTORE |= dict(visibility_timeout=2, unacked_restore_interval=0.5)
failover.fail_over(pathlib.Path({directory!r}), tasks=45, workers=1, has_proxy={has_proxy})
"""
PREFIX = "shop/"


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize("has_proxy", [True, False], ids=["proxy", "adapter"])
def test_no_task_is_lost_when_the_master_is_killed(tmp_path: Path, has_proxy: bool) -> None:
    """The program does what ``make celery`` does, with fewer tasks."""
    program = FAILOVER_PROGRAM.format(
        ports=server_harness.PORTS, directory=str(tmp_path), has_proxy=has_proxy
    )

    result = subprocess.run(
        [*PYTHON_PRELOADING_MULTIPAXOS, "-c", program],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )

    assert "\n0 are lost" in result.stdout, result.stdout + result.stderr
    assert "and 0 lack a result" in result.stdout
    assert " 0 ran twice" in result.stdout or not has_proxy


@pytest.fixture(scope="module")
def port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    """Yield the client port of a one-server cluster."""
    with Processes(tmp_path_factory.mktemp("celery")) as started:
        servers = RedisCompatibleCluster(started, server_harness.loopback_servers("A"))
        servers.start_all()
        yield servers.addresses["A"].client.port


@pytest.fixture
def store(port: int) -> Iterator[redis.Redis]:
    """Flush the server, and yield a client."""
    with redis.Redis("127.0.0.1", port) as client:
        client.flushall()
        yield client


def connect(port: int, transport: Any = celery_multipaxos.Transport) -> Any:
    """Return kombu's connection through *transport*."""
    options = {"master_name": CLUSTER_NAME, "global_keyprefix": PREFIX}
    return kombu.Connection("127.0.0.1", port=port, transport=transport, transport_options=options)


@pytest.mark.parametrize("no_ack", [False, True])
def test_the_adapter_fetches_by_priority_and_round_robin_across_queues(
    port: int, store: redis.Redis, no_ack: bool
) -> None:
    queues = [kombu.Queue(name, routing_key=name) for name in ("a", "b")]
    bodies: list[str] = []

    def on_message(body: str, message: Any) -> None:
        bodies.append(body)
        message.ack()

    with connect(port) as connection:
        for body, priority in (("a-late", 9), ("a1", 0), ("a2", 0), ("b1", 0), ("b2", 0)):
            connection.Producer().publish(body, routing_key=body[0], priority=priority)
        with connection.Consumer(queues, callbacks=[on_message], no_ack=no_ack):
            while len(bodies) < 5:
                connection.drain_events()

    assert bodies == ["a1", "b1", "a2", "b2", "a-late"]
    assert not store.exists(f"{PREFIX}taken", f"{PREFIX}unacked")


@pytest.mark.parametrize("transport, kept", [("sentinel", 0), (celery_multipaxos.Transport, 1)])
def test_only_the_adapter_keeps_a_task_whose_reply_is_lost(
    port: int, store: redis.Redis, monkeypatch: pytest.MonkeyPatch, transport: Any, kept: int
) -> None:
    """If Celery's own transport ever keeps the task too, the adapter's fetch can be removed."""
    monkeypatch.setattr(celery_multipaxos, "ABANDONED_SECONDS", -1)
    with connect(port, transport) as worker:
        worker.Producer().publish("task", routing_key="a")
        worker.Consumer([kombu.Queue("a", routing_key="a")]).consume()
        worker.transport.cycle.on_poll_start()
        fetch_connection = worker.default_channel.client.connection
        wait_for("the reply", fetch_connection.can_read)
        fetch_connection.disconnect()

    with connect(port, transport) as other:
        other.default_channel.qos.restore_visible(interval=1)

    assert store.llen(f"{PREFIX}a") == kept
    assert not store.exists(f"{PREFIX}taken")


def test_the_adapter_retries_storing_a_result_while_over_quota(
    port: int, store: redis.Redis, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An error would make the worker run the task again."""
    # Workers may exceed the storage quota by 64 MiB, and writes to keys of no known job queue by
    # half of that. Go beyond that half.
    for _ in range(34):
        store.rpush("large", "x" * 2**20)
    with multipaxos.connect(f"127.0.0.1:{port}") as admin:
        admin.set_rule("quota_mib", 1)  # A cluster-wide setting.
    freed: list[object] = []
    fake_time = SimpleNamespace(sleep=lambda _: freed.append(store.delete("large")))
    monkeypatch.setattr(celery_multipaxos, "time", fake_time)
    app = Celery(set_as_current=False)
    app.conf.result_backend_transport_options = {"master_name": CLUSTER_NAME}
    backend = celery_multipaxos.Backend(url=f"sentinel://127.0.0.1:{port}", app=app)

    backend.set("result", "x" * 200_000)

    assert (freed, store.strlen("result")) == ([1], 200_000)
