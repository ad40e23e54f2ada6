"""
Whether a quarter of the memory fits: ``python benchmarks/memory.py [KIND ...]``.

Three replicas of an application join a cluster, and fill it with one kind of data. One replica is
killed, and all data is overwritten and backed up. Then that replica returns and catches up, which
makes it hold the data twice.

Each replica's memory is limited as in a container. That needs Linux with cgroup v1, and root.
"""

import os
import secrets
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import click
import redis

sys.path.insert(0, str(Path(__file__).parents[1]))

from benchmarks.rivals import report
from benchmarks.rivals.ours import MultipaxosSystem
from benchmarks.rivals.system import LOOPBACK, BenchmarkError, scratch_directory
from benchmarks.valkey_costs import megabytes_of
from harness.live.programs import Processes, wait_for

from multipaxos.instruments.cli.server_harness import PROGRAM, free_ports

MIB = 2**20
LIMIT_MIB = 1024
SMALL_KEYS_MIB = 90
"""How much the guide to deployment promises for small keys."""
VALUE_BYTES = 16 * 1024
BATCH_BYTES = MIB
BATCH_COMMANDS_MAX = 2000
APPLICATION = """
import contextlib, pathlib, sys, time
from multipaxos import MultipaxosError, join, redis_url

own_memory = b"x" * 170 * 2**20  # In all, about what the Django guide's gunicorn and Celery take.
store = join(timeout_seconds=200)
pathlib.Path(sys.argv[1], "url").write_text(redis_url(store, database=1))
while True:
    with contextlib.suppress(MultipaxosError):
        store.set("visit", str(time.time()))
    time.sleep(0.2)
"""


def ascii_text(rng: Random, size: int = VALUE_BYTES) -> bytes:
    """Return *size* random hexadecimal digits."""
    return rng.randbytes(size // 2).hex().encode()


def emoji_text(rng: Random) -> bytes:
    """Return ASCII text with one emoji."""
    return ascii_text(rng, VALUE_BYTES - 4) + "\N{GRINNING FACE}".encode()


def chinese_text(rng: Random) -> bytes:
    """Return random Chinese characters."""
    code_units = bytearray(b"\x4e\0" * (VALUE_BYTES // 3))
    code_units[1::2] = rng.randbytes(VALUE_BYTES // 3)
    return code_units.decode("utf-16-be").encode()


class Kind(NamedTuple):
    """A kind of data. *write* returns the command that stores the value with a given number."""

    title: str
    write: Callable[[int, Random], tuple[Any, ...]]
    charged_mib: int = LIMIT_MIB // 4
    is_limited: bool = True
    """If false, the replicas have no limit, so that the run shows how much memory they need."""


KINDS = {
    "ascii": Kind("ASCII", lambda n, rng: ("SET", n, ascii_text(rng))),
    "emoji": Kind(
        "text with one emoji, and an expiry", lambda n, rng: ("SETEX", n, 9999, emoji_text(rng))
    ),
    "chinese": Kind("Chinese text", lambda n, rng: ("SET", n, chinese_text(rng))),
    "binary": Kind("binary", lambda n, rng: ("SET", n, rng.randbytes(VALUE_BYTES))),
    "small": Kind(
        "values of 100 bytes with an expiry",
        lambda n, rng: ("SETEX", f"key:{n:09}", 9999, ascii_text(rng, 100)),
        charged_mib=SMALL_KEYS_MIB,
    ),
    "reserve": Kind(
        "ASCII, as much as with the whole reserve, without a limit",
        lambda n, rng: ("SET", n, ascii_text(rng)),
        charged_mib=LIMIT_MIB // 2,
        is_limited=False,
    ),
}


@contextmanager
def memory_group(*, is_limited: bool) -> Iterator[Path]:
    """Yield a new cgroup below that of this process. It must be empty in the end."""
    lines = Path("/proc/self/cgroup").read_text().splitlines()
    own_groups = dict(line.split(":", 2)[1:] for line in lines)
    if "memory" not in own_groups or os.geteuid() != 0:
        raise BenchmarkError("Limiting the memory needs cgroup v1, and root.")
    group = Path(f"/sys/fs/cgroup/memory{own_groups['memory']}/multipaxos-{secrets.token_hex(4)}")
    group.mkdir()
    try:
        if is_limited:
            (group / "memory.swappiness").write_text("0")
            (group / "memory.limit_in_bytes").write_text(str(LIMIT_MIB * MIB))
        yield group
    finally:
        wait_for("an empty cgroup", lambda: not (group / "cgroup.procs").read_text())
        group.rmdir()


class Replica:
    """An application with the server and the proxy that it starts, all in one cgroup."""

    def __init__(
        self, programs: Processes, me: str, peers: list[str], secret: str, *, is_limited: bool
    ) -> None:
        self._programs = programs
        self._group = programs.cleanup.enter_context(memory_group(is_limited=is_limited))
        self._me = me
        self._folder = programs.directory / me
        self._folder.mkdir()
        self._variables = {
            "MULTIPAXOS_PEERS": ",".join(peers),
            "MULTIPAXOS_ME": me,
            "MULTIPAXOS_SECRET": secret,
            "MULTIPAXOS_STATE_DIR": str(self._folder),
        }
        self._started: set[int] = set()
        programs.cleanup.callback(self._kill_processes)

    def start(self) -> None:
        """Start the application."""
        (self._folder / "url").unlink(missing_ok=True)
        command = self._in_group(sys.executable, "-c", APPLICATION, str(self._folder))
        self._programs.start(self._me, command, **self._variables)

    def wait_until_ready(self) -> None:
        """Wait until the replica has caught up."""
        wait_for(self._me, lambda: (self._folder / "url").exists() and self.run("ready"))
        self._started = self._processes()

    def run(self, *arguments: str) -> bool:
        """Run ``multipaxos`` in the replica; return whether it succeeded."""
        command = self._in_group(*PROGRAM, *arguments)
        variables = os.environ | self._variables
        ended = subprocess.run(command, env=variables, capture_output=True, check=False)  # noqa: S603
        return ended.returncode == 0

    def connect(self) -> redis.Redis:
        """Return a client of the replica's proxy."""
        return redis.Redis.from_url((self._folder / "url").read_text(), socket_timeout=60)

    def is_master(self) -> bool:
        """Return whether the replica's server is the master."""
        with self.connect() as client:
            info: Any = client.info()
        return self._me == f"{LOOPBACK}:{info['tcp_port']}"

    def peaks_mib(self) -> list[float]:
        """Return the peak of each process; raise BenchmarkError if one has ended."""
        log = (self._folder / "server.log").read_text()
        has_kills = (
            "oom_kill 0" not in (self._group / "memory.oom_control").read_text().splitlines()
        )
        if has_kills or self._processes() != self._started:
            raise BenchmarkError(f"A process of {self._me} has ended:\n{log[-2000:]}")
        return [megabytes_of(pid, "VmHWM") * 1e6 / MIB for pid in self._started]

    def kill(self) -> None:
        """Kill all processes of the replica."""
        self._programs.kill(self._me)
        self._kill_processes()

    def _in_group(self, *command: str) -> list[str]:
        return ["sh", "-c", 'echo $$ >"$0" && exec "$@"', f"{self._group}/cgroup.procs", *command]

    def _processes(self) -> set[int]:
        return set(map(int, (self._group / "cgroup.procs").read_text().split()))

    def _kill_processes(self) -> None:
        for pid in self._processes():
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)


def charged_bytes(client: redis.Redis) -> int:
    """Return the size of the state."""
    info: Any = client.info()
    return int(info["quota_used_bytes"])


def write(client: redis.Redis, kind: Kind, rng: Random, numbers: range) -> None:
    """Store new values under these *numbers*."""
    batch_size = min(BATCH_COMMANDS_MAX, BATCH_BYTES // len(kind.write(0, rng)[-1]))
    for begin in range(0, len(numbers), batch_size):
        pipeline = client.pipeline(transaction=True)
        for number in numbers[begin : begin + batch_size]:
            pipeline.execute_command(*kind.write(number, rng))  # type: ignore[no-untyped-call]
        pipeline.execute()


def fill(client: redis.Redis, kind: Kind, rng: Random) -> int:
    """Store values until the state has nearly the wanted size; return how many there are."""
    count = 0
    step = 10
    while (free_bytes := kind.charged_mib * MIB - charged_bytes(client)) > MIB // 4:
        if count:
            step = int(0.9 * free_bytes * count / charged_bytes(client))
        write(client, kind, rng, range(count, count + step))
        count += step
    return count


def measure(kind: Kind, programs: Processes) -> tuple[str, ...]:
    """Take all steps with one *kind* of data, and return its row of the table."""
    peers = [f"{LOOPBACK}:{port}" for port in free_ports(3, socket.SOCK_STREAM)]
    secret = secrets.token_hex()
    replicas = [Replica(programs, me, peers, secret, is_limited=kind.is_limited) for me in peers]
    for replica in replicas:
        replica.start()
    for replica in replicas:
        replica.wait_until_ready()
    follower, _, master = sorted(replicas, key=Replica.is_master)
    rng = Random(0)
    with master.connect() as client:
        count = fill(client, kind, rng)
        filled_mib = max(follower.peaks_mib())
        follower.kill()
        write(client, kind, rng, range(count))
        charged_mib = charged_bytes(client) / MIB
    if not master.run("backup", str(programs.directory / "backup")):
        raise BenchmarkError("The backup failed.")
    follower.start()
    follower.wait_until_ready()
    peaks = [replica.peaks_mib() for replica in replicas]
    figures = charged_mib, filled_mib, max(map(max, peaks)), max(map(sum, peaks))
    return kind.title, *(f"{figure:,.0f}" for figure in figures)


@click.command(help=__doc__)
@click.argument("names", nargs=-1, type=click.Choice(list(KINDS)), metavar="[KIND]...")
@report.table_option
def main(names: tuple[str, ...], *, rewrites: bool) -> None:
    """Measure each kind once."""
    rows = []
    for name in names or KINDS:
        with scratch_directory() as folder, Processes(folder) as programs:
            rows.append(measure(KINDS[name], programs))
        click.echo(", ".join(rows[-1]), err=True)
    columns = "data, in MiB", "charged", "a server, once filled", "its peak", "a replica's peak"
    machine = report.describe_environment({MultipaxosSystem.name: MultipaxosSystem.version()})
    report.publish("memory", [report.table(columns, rows), machine], rewrites=rewrites)


if __name__ == "__main__":
    main()
