"""Tests of programs that fork while using a cluster, as multiprocessing and web servers do."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from harness.live.cluster import SHORT_TIMEOUT_SETTINGS, LiveCluster, running_quiet_cluster

from multipaxos.configuration.config import Config
from multipaxos.instruments.cli.server_harness import loopback_servers, write_config

pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]

EXIT_PREAMBLE = """
import os, sys
unwind = sys.exit if sys.version_info < (3, 14) else os._exit
"""
"""In Python 3.14, any child that was forked inside a task hangs if it leaves that task."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    """Yield three servers with the key-value state machine."""
    with running_quiet_cluster(tmp_path_factory.mktemp("forking"), "dictionary") as cluster:
        yield cluster


def run_program(program: str, *, servers: str = "", directory: Path | None = None) -> list[str]:
    """Run *program*, which finds the addresses of *servers* in SERVERS; return what it prints."""
    result = subprocess.run(
        [sys.executable, "-W", "ignore::DeprecationWarning", "-c", EXIT_PREAMBLE + program],
        env={"SERVERS": servers},
        cwd=directory,
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert (result.returncode, result.stderr) == (0, "")
    return result.stdout.splitlines()


POOL_PROGRAM = """
import multiprocessing, os, threading
from multipaxos import connect

def work(number):
    for _ in range(25):
        value.increment("done")
    return os.getpid()

value = connect(os.environ["SERVERS"], timeout_seconds=60)
value.increment("done")
stop = threading.Event()

def go_on():
    while not stop.is_set():
        value.increment("beside")
        ours.append(1)

ours = []
threads = [threading.Thread(target=go_on) for _ in range(2)]
for thread in threads:
    thread.start()
with multiprocessing.get_context("fork").Pool(4) as pool:
    pool.map(work, range(8), chunksize=1)
stop.set()
for thread in threads:
    thread.join()
print(value.get("done"), int(value.get("beside")) - len(ours))
"""


def test_a_pool_of_workers_loses_no_write(cluster: LiveCluster) -> None:
    """The workers inherit the client while threads of their parent are using it."""
    assert run_program(POOL_PROGRAM, servers=cluster.addresses) == ["201 0"]


ASYNCIO_FORK_PROGRAM = """
import asyncio, os
from multipaxos import connect_async

opened = []

async def open_streams(server):
    opened.append(server)
    return await asyncio.open_connection(*server)

def child(value):
    async def use():
        await value.increment("async")
    asyncio.run(use())

async def main():
    value = await connect_async(
        os.environ["SERVERS"], open_streams=open_streams, timeout_seconds=60
    )
    await value.increment("async")
    asked = 1
    for leave in (unwind, os._exit):
        pid = os.fork()
        if pid == 0:
            child(value)
            leave(0)
        while os.waitpid(pid, os.WNOHANG) == (0, 0):
            await value.increment("async")
            asked += 1
    print(int(await value.get("async")) - asked, len(opened))
    await value.close()

asyncio.run(main())
"""


def test_a_child_forked_under_asyncio_leaves_the_parents_connection_intact(
    cluster: LiveCluster,
) -> None:
    # With more addresses, the parent could open a second connection, to the master.
    assert run_program(ASYNCIO_FORK_PROGRAM, servers=cluster.addresses.split(",")[0]) == ["2 1"]


EMBEDDED_FORK_PROGRAM = """
import asyncio, os, signal, time
late = []
os.register_at_fork(after_in_child=lambda: time.sleep(sum(late)))
from multipaxos import MultipaxosError, ReplicatedValue, connect_async

async def use(value):
    try:
        await value.get()
    except MultipaxosError as error:
        print(error, flush=True)
    await value.stop()

async def main():
    value = ReplicatedValue("A", "alone.toml", directory="state")
    await value.start()
    await value.set("", "x")
    if (child := os.fork()) == 0:
        asyncio.run(use(value))
        unwind(0)
    os.waitpid(child, 0)
    late.append(0.5)
    if (child := os.fork()) == 0:
        os.closerange(1, 3)  # A failed test does not wait for it.
        time.sleep(60)
        os._exit(0)
    await value.set("", "y")
    await value.stop()
    await value.start()
    async with connect_async(f"127.0.0.1:{value.options.config.server('A').client.port}") as other:
        print(await other.get())
    await value.stop()
    os.kill(child, signal.SIGKILL)
    os.waitpid(child, 0)

asyncio.run(main())
"""


def test_an_embedded_server_stays_with_the_parent(tmp_path: Path) -> None:
    """A child must release the server's ports and state files, even if it is slow to start."""
    write_config(
        tmp_path / "alone.toml",
        Config(cluster="alone", servers=loopback_servers("A")),
        SHORT_TIMEOUT_SETTINGS,
    )

    assert run_program(EMBEDDED_FORK_PROGRAM, directory=tmp_path) == [
        (
            "server A is not running: it runs in the process that this one was forked from. "
            "Use connect() here, or start it after the fork"
        ),
        "y",
    ]
