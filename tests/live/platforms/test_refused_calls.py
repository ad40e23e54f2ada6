"""
A sandbox may refuse any system call. Optional calls are done without, and needed ones are named.

A seccomp filter makes Linux refuse the calls, also in the processes that ``join`` starts.
"""

import os
import platform
import shutil
import subprocess
import sys
from itertools import count
from pathlib import Path

import pytest
from tests.live.join_harness import SECRET, machine
from tests.live.joining.test_join import PROGRAM_PREAMBLE, single_peer_list
from tests.live.joining.test_join_deployed import run_in_linux_namespaces

from multipaxos.configuration.config import Config
from multipaxos.instruments.cli.server_harness import loopback_servers, write_config
from multipaxos.joining.directory import network_namespace_id

__all__ = ["machine"]

pytestmark = [
    pytest.mark.live,
    pytest.mark.skipif(
        (sys.platform, platform.machine()) != ("linux", "x86_64"),
        reason="the filter has the numbers of Linux' system calls on x86-64",
    ),
]

REFUSE = """
import ctypes, errno, fcntl, socket, struct, termios

NUMBERS = dict(
    ioctl=16, setsockopt=54, getsockopt=55, fcntl=72, flock=73, getrlimit=97, getrusage=98,
    setsid=112, statfs=137, prctl=157, sched_getaffinity=204, clock_gettime=228, prlimit=302,
    memfd_create=319, close_range=436,
)

def refuse(name, *arguments):
    "Refuse each call of *name* that begins with these arguments. None matches any argument."
    load, jump_if_equal, give = 0x20, 0x15, 0x06
    offsets = {16 + 8 * n: value for n, value in enumerate(arguments) if value is not None}
    steps = [(give, 0, 0, 0x50000 | errno.ENOSYS), (give, 0, 0, 0x7FFF0000)]
    for offset, value in (offsets | {0: NUMBERS[name]}).items():
        steps[:0] = (load, 0, 0, offset), (jump_if_equal, 0, len(steps) - 1, value)
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    prctl, word = ctypes.CDLL(None).prctl, ctypes.c_ulong
    assert prctl(38, word(1), word(0), word(0), word(0)) == 0  # PR_SET_NO_NEW_PRIVS
    assert prctl(22, word(2), struct.pack("HP", len(steps), ctypes.addressof(code))) == 0
"""
REFUSE_OPTIONAL_CALLS = """
refuse("ioctl", None, termios.TIOCOUTQ)
refuse("getsockopt", None, socket.IPPROTO_TCP)
refuse("setsockopt", None, socket.IPPROTO_TCP)
for option in socket.SO_KEEPALIVE, socket.SO_LINGER, socket.SO_RCVBUF, socket.SO_SNDBUF:
    refuse("setsockopt", None, socket.SOL_SOCKET, option)
for clock in time.CLOCK_PROCESS_CPUTIME_ID, time.CLOCK_THREAD_CPUTIME_ID:
    refuse("clock_gettime", clock)
for command in fcntl.F_SETOWN, fcntl.F_SETSIG:
    refuse("fcntl", None, command)
for name in "getrlimit prlimit getrusage setsid statfs sched_getaffinity".split():
    refuse(name)
for name in "memfd_create close_range prctl".split():
    refuse(name)
"""
USE_A_CLUSTER = """
import redis, socket, subprocess

peers = "127.0.0.1:7000 127.0.0.1:7010 127.0.0.1:7020"
for me in peers.split()[1:]:
    variables = {"MULTIPAXOS_PEERS": peers, "MULTIPAXOS_ME": me, "MULTIPAXOS_STATE_DIR": me}
    replica = "import multipaxos, signal; store = multipaxos.join(); signal.pause()"
    subprocess.Popen([sys.executable, "-c", replica], env=os.environ | variables)
arguments = dict(peers=peers, me="127.0.0.1:7000", directory="own", metrics="127.0.0.1:7030")
store = join(**arguments, timeout_seconds=100)

with Lock(store, key="lock"):
    for n in range(30):
        store.set(f"large/{n}", "x" * 100_000)

async def read():
    return await join_async(**arguments, timeout_seconds=100).get("large/29")

assert len(asyncio.run(read())) == 100_000
lock_command = "-m multipaxos lock job --config own/cluster.toml -- sleep 0.1"
subprocess.run([sys.executable, *lock_command.split()], check=True)
socket.socket.setsockopt = lambda *_: None  # redis-py insists on its options.
proxy = redis.Redis.from_url(redis_url(store), socket_timeout=None)
assert proxy.eval("return redis.call('INCR', KEYS[1])", 1, "count") == 1
assert "used_memory" in proxy.info()
with socket.create_connection(("127.0.0.1", 7030)) as metrics:
    metrics.sendall(b"GET /metrics HTTP/1.0\\r\\n\\r\\n")
    assert b"multipaxos_ready 1" in metrics.makefile("rb").read()
for log in glob.glob("*/server.log"):
    text = open(log).read()
    assert "Traceback" not in text and "halted" not in text, text
"""
HIDE_PROC_AND_SYS = "sh('mount -t tmpfs none /proc; mount -t tmpfs none /sys')\n"
GARBLE_PROC = """
sh("mkdir -p /proc/self /proc/sys/kernel/random")
for name in "self/statm", "self/cgroup", "self/fd", "sys/kernel/random/boot_id":
    with open(f"/proc/{name}", "wb") as file:
        file.write(b"\\xff?\\n" if "boot" in name else b"?\\n")
"""


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize(
    "surroundings",
    [
        pytest.param(HIDE_PROC_AND_SYS + REFUSE_OPTIONAL_CALLS, id="refused calls, no files"),
        pytest.param(HIDE_PROC_AND_SYS + GARBLE_PROC, id="unexpected contents"),
    ],
)
def test_a_cluster_serves_without_the_optional_calls(machine, surroundings):
    run_in_linux_namespaces(machine, REFUSE + surroundings + USE_A_CLUSTER)


@pytest.mark.release
def test_a_cluster_serves_under_gvisor(machine):
    gvisor = ["runsc", "--network=none", "--ignore-cgroups", "do", "--cwd=/"]
    if not shutil.which("runsc") or subprocess.call([*gvisor, "true"]):
        pytest.skip("it needs gVisor")
    exec_program = "import os, sys; os.execvp(sys.argv[1], sys.argv[1:])"
    enter_folder = "import tempfile; os.chdir(tempfile.mkdtemp())"  # It vanishes with the sandbox.
    command = [*gvisor, sys.executable, "-c", PROGRAM_PREAMBLE + enter_folder + USE_A_CLUSTER]

    printed = machine.start("-c", exec_program, *command, secret=SECRET).finish()

    assert "another container" not in printed


def test_a_network_namespace_without_a_stable_id_is_unknown(monkeypatch):
    """Under gVisor, ``join`` would otherwise warn that its server runs in another container."""
    inodes = count(1)
    with monkeypatch.context() as patch:
        patch.setattr(Path, "stat", lambda _: os.stat_result((0, next(inodes), *[0] * 8)))

        assert network_namespace_id() == 0


@pytest.mark.parametrize(
    "call, name",
    [
        ("'flock'", "flock"),
        ("'setsockopt', None, socket.SOL_SOCKET, socket.SO_REUSEADDR", "SO_REUSEADDR"),
    ],
)
def test_a_server_names_the_needed_call_that_is_refused(machine, call, name):
    write_config(machine.folder / "c.toml", Config(cluster="main", servers=loopback_servers("A")))
    program = f"{REFUSE}\nrefuse({call})\nfrom multipaxos.cli import main; main()"

    server = machine.start("-c", program, "server", "A", "--config=c.toml", "--state-dir=state")

    server.wait_for(f"{name} failed: Function not implemented")
    assert "Traceback" not in server.printed


def test_join_names_the_locks_that_are_refused(machine):
    program = "refuse('fcntl', None, fcntl.F_SETLK)\nstore = join(); signal.pause()"

    replica = machine.start(
        "-c", PROGRAM_PREAMBLE + REFUSE + program, peers=single_peer_list(machine), secret=SECRET
    )

    replica.wait_for("lockf failed: Function not implemented")
