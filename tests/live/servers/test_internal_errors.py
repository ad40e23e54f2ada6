"""
Real servers and Redis proxies that hit a bug, or lack Lua, keep serving if they can, or else exit.

The bugs are injected by patching the program before it starts.
"""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.request import urlopen

import pytest
import redis
from harness.live.cluster import UIDS, WAIT_SECONDS_MAX, LiveCluster
from tests.live.fork_server import PYTHON_PRELOADING_LIBRARIES
from tests.live.redis.test_proxy import NO_RETRY_OPTIONS, wait_for_log_event
from tests.live.releases.test_upgrade import RELEASE_0_6_COMMIT, program_at_commit

from multipaxos.configuration.address import Address
from multipaxos.front_end.port.hand_off import UNPIPELINED_BEFORE_HAND_OFF
from multipaxos.instruments.cli.server_harness import loopback_servers, wait_until
from multipaxos.machines.internal_errors import INTERNAL_ERROR_TEXT

pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]

INJECTED_BUGS = """
from multipaxos.machines.keyed_machine import COMMANDS
from multipaxos.front_end.commands.actions import CommandConfig

COMMANDS["DECR"].function = COMMANDS["LPUSH"].syntax.parse = lambda *_: 1 / 0
reply_encoding = CommandConfig.reply_encoding
CommandConfig.reply_encoding = lambda self, command, usual: (
    1 / 0 if command[0] == "TYPE" else reply_encoding(self, command, usual)
)
"""
FATAL_BUG = """
import sys, threading
from twisted.python import log
from multipaxos.loop.lean_reactor import import_reactor
from multipaxos.runtime.operations import exit_deadline

exit_deadline.EXIT_SECONDS_MAX = {seconds}
reactor = import_reactor()

def fail():
    if {hangs}:
        threading.Thread(target=threading.Event().wait).start()
    1 / 0

def report():
    try:
        fail()
    except ZeroDivisionError:
        log.err()  # That is how Twisted's ports report.

reactor.callWhenRunning(reactor.callLater, 0, fail if {hangs} else report)
"""
NO_LUA = "import sys; sys.modules['lupa.lua51'] = None"


def patched_program(patch_source: str, directory: Path) -> tuple[str, ...]:
    """Return a command that executes *patch_source*, and then runs multipaxos."""
    program = directory / "changed.py"
    program.write_text(f"{patch_source}\nfrom multipaxos.cli import main\nmain()\n")
    return *PYTHON_PRELOADING_LIBRARIES, str(program)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LiveCluster]:
    """Yield servers that have yet to start. They may print tracebacks."""
    cluster = LiveCluster(tmp_path, master=True)
    yield cluster
    cluster.kill(*cluster.processes)


@contextmanager
def running_process(*command: str) -> Iterator["subprocess.Popen[str]"]:
    """Yield the process of *command*."""
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as process:
        try:
            yield process
        finally:
            process.kill()


def redis_client(address: Address) -> redis.Redis:
    """Return a client that never retries."""
    return redis.Redis(
        address.host, address.port, single_connection_client=True, **NO_RETRY_OPTIONS
    )


def trigger_bugs(client: redis.Redis) -> None:
    """Trigger each of INJECTED_BUGS while the I/O worker has the connection."""
    for command in ("DECR n", "LPUSH l a b", "TYPE n"):
        for _ in range(2 * UNPIPELINED_BEFORE_HAND_OFF):
            client.incr("busy")
        with pytest.raises(redis.ResponseError, match=INTERNAL_ERROR_TEXT):
            client.execute_command(*command.split())  # type: ignore[no-untyped-call]


@pytest.mark.release
def test_servers_and_a_proxy_log_internal_errors_and_keep_serving(
    cluster: LiveCluster, tmp_path: Path
) -> None:
    program = patched_program(INJECTED_BUGS, tmp_path)
    cluster.start(*UIDS, options=["--quiet"], program=program)
    cluster.wait_until_serving(*UIDS)
    # This only picks two free addresses. The proxy serves its metrics at the `peer` address.
    (proxy_addresses,) = loopback_servers("P").values()
    options = (
        "--listen",
        str(proxy_addresses.client),
        "--metrics",
        str(proxy_addresses.peer),
        "--log-format",
        "json",
    )

    with running_process(
        *program, "proxy", "--config", str(cluster.config_path), *options
    ) as proxy:
        wait_for_log_event(proxy, "ready")
        with redis_client(proxy_addresses.client) as client:
            trigger_bugs(client)

        assert "bug in multipaxos" in wait_for_log_event(proxy, "internal error")
        with urlopen(f"http://{proxy_addresses.peer}/metrics", timeout=WAIT_SECONDS_MAX) as page:
            metrics = page.read()
        assert b"\nmultipaxos_proxy_internal_errors_total 0" not in metrics
        assert b"\nmultipaxos_proxy_internal_errors_total " in metrics
    with redis_client(cluster.config.servers["A"].client) as client:
        trigger_bugs(client)
    for uid, process in cluster.processes.items():
        cluster.wait_for_status(uid, lambda status: "MultipaxosInternalError" in status["alarms"])
        assert wait_until(
            lambda: "ZeroDivisionError" in "".join(process.lines),  # noqa: B023 - called at once
            seconds=WAIT_SECONDS_MAX,
        )


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize("hangs", [False, True])
@pytest.mark.parametrize("role", ["server", "proxy"])
def test_a_fatal_error_exits_the_process_even_if_a_thread_hangs(
    role: str, hangs: bool, cluster: LiveCluster, tmp_path: Path
) -> None:
    """The process must exit so that its supervisor can restart it."""
    seconds = 0.5 if hangs else 2 * WAIT_SECONDS_MAX
    program = patched_program(FATAL_BUG.format(hangs=hangs, seconds=seconds), tmp_path)
    options = {
        "server": ["A", *cluster.options],
        "proxy": ["--config", str(cluster.config_path), "--listen", str(tmp_path / "s")],
    }

    with running_process(sys.executable, program[-1], role, *options[role]) as process:
        output, _ = process.communicate(timeout=WAIT_SECONDS_MAX)

    assert process.returncode == 1
    assert hangs or "ZeroDivisionError" in output


def test_a_server_without_lua_says_so_and_refuses_scripts(
    cluster: LiveCluster, tmp_path: Path
) -> None:
    cluster.start("A", program=patched_program(NO_LUA, tmp_path))
    cluster.start("B", "C")
    cluster.wait_until_serving(*UIDS)

    assert "Lua cannot be loaded" in "".join(cluster.processes["A"].lines)
    with redis_client(cluster.config.servers["A"].client) as client:
        with pytest.raises(redis.ResponseError, match="REFUSED a server cannot load Lua"):
            client.eval("return 1", 0)
        assert client.set("still", "serving")


@pytest.mark.release
def test_an_upgrade_recovers_a_cluster_that_crashed_applying_a_command(
    cluster: LiveCluster, tmp_path: Path
) -> None:
    """Release 0.6.0 chose a link that none of its servers could apply."""
    cluster.start(
        *UIDS, options=["--quiet"], program=program_at_commit(RELEASE_0_6_COMMIT, tmp_path)
    )
    cluster.wait_until_serving(*UIDS)
    with redis_client(cluster.config.servers["A"].client) as client:
        client.rpush("prices", *range(10_000), "\N{LATIN SMALL LETTER DOTLESS I}nf")
        with pytest.raises(redis.ConnectionError):
            client.sort("prices")
    stopped = cluster.processes.values()
    assert wait_until(
        lambda: any(process.exit_code for process in stopped), seconds=WAIT_SECONDS_MAX
    )
    cluster.kill(*UIDS)

    cluster.start(*UIDS, options=["--quiet"])

    for uid, server in cluster.config.servers.items():
        cluster.wait_for_status(uid, lambda status: status["rules"]["machine_version"] > 7)
        with redis_client(server.client) as client:
            assert client.llen("prices") == 10_001
    assert "SORT" in repr(cluster.history("A"))
