"""Checks that real servers on two Pythons agree, and open each other's state files and backups."""

import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Any

from multipaxos.configuration.config import Config
from multipaxos.instruments.bench.admin_client import AdminClient
from multipaxos.instruments.bench.plan import BenchError
from multipaxos.instruments.cli.server_harness import POLL_SECONDS, LocalCluster, loopback_servers

COMPARE_SECONDS = 0.1
WRITES = (
    "SET text:{key} {number} EX 9999",
    "MSET text:{key} {number} text:{number} {key}",
    "DEL text:{key} hash:{key}",
    "HSET hash:{key} {number} x",
    "RPUSH list {number}",
    "ZADD ranks {number} {key}",
    "COPY text:{key} text:{number} DB 1",
    "EVAL return(redis.call('INCR',KEYS[1])) 1 counter:{key}",
)
WRITES_PER_SERVER = 200


class MixedCluster(LocalCluster):
    """Servers that each run on the Python that *pythons* names for it."""

    def __init__(self, directory: Path, pythons: Mapping[str, str]) -> None:
        directory.mkdir()
        config = Config(cluster="mixed", servers=loopback_servers([*pythons]))
        super().__init__(directory, config, {"compare_seconds": str(COMPARE_SECONDS)})
        self.pythons = pythons

    def start(self) -> None:
        """Start all servers."""
        for uid, python in self.pythons.items():
            self.launch([uid], ["--elect-master", "--quiet"], program=(python, "-m", "multipaxos"))

    def command(self, uid: str, *arguments: str | Path) -> None:
        """Run a command of ``multipaxos`` on the Python of the server *uid*."""
        program = (self.pythons[uid], "-m", "multipaxos")
        options = ("--quiet", "--config", self.config_path)
        subprocess.run([*program, *arguments, *options], check=True)  # noqa: S603

    def execute(self, uid: str, line: str) -> Any:
        """Return a server's reply. Try again, because a busy machine causes elections."""
        deadline = time.monotonic() + self.wait_seconds_max
        while self.processes[uid].exit_code is None and time.monotonic() < deadline:
            with suppress(BenchError), AdminClient(self.endpoints[uid]) as client:
                return client.execute(*line.encode().split())
            time.sleep(POLL_SECONDS)
        output = "\n".join(self.processes[uid].lines[-5:])
        sys.exit(f"the server on {self.pythons[uid]} does not execute {line}:\n{output}")

    def write(self, rng: Random) -> None:
        """Send random writes to each server."""
        for uid in self.pythons:
            for write in rng.choices(WRITES, k=WRITES_PER_SERVER):
                key, number = rng.randrange(300), rng.randrange(300, 9999)
                self.execute(uid, write.format(key=key, number=number))

    def back_up(self, uid: str) -> Path:
        """Return a backup of the server's own copy, once it has caught up."""
        self.execute(uid, "DEL missing")
        path = self.config_path.with_name(f"{uid}.backup")
        self.command(uid, "backup", "--stale", "--force", "--via", uid, path)
        return path

    def check_checksums(self) -> None:
        """Exit if a server finds that a peer's checksum differs from its own."""
        time.sleep(20 * COMPARE_SECONDS)
        for uid, python in self.pythons.items():
            alarms = json.loads(self.execute(uid, "MULTIPAXOS STATUS"))["alarms"]
            if problem := alarms.get("MultipaxosStatesDiffer"):
                sys.exit(f"the server on {python} {problem}")

    def check_data(self, expected: list[object]) -> None:
        """Exit unless every server holds the *expected* entries."""
        for uid, python in self.pythons.items():
            if entries_of(self.back_up(uid)) != expected:
                sys.exit(f"the server on {python} has other data")


def entries_of(backup: Path) -> list[object]:
    """Return the sorted entries of a *backup*, without its header and its checksum."""
    return sorted(map(json.loads, backup.read_bytes().splitlines()[1:-1]))


def check_mixed_cluster(first: str, second: str, seed: int) -> Iterator[str]:
    """Run servers on the Pythons *first* and *second*. Yield what was shown; exit if it was not."""
    rng = Random(seed)
    with (
        tempfile.TemporaryDirectory() as folder,
        MixedCluster(Path(folder, "mixed"), {"A": first, "B": second, "C": first}) as cluster,
    ):
        cluster.start()
        cluster.write(rng)
        cluster.check_checksums()
        entries = entries_of(cluster.back_up("A"))
        cluster.check_data(entries)
        yield f"a mixed cluster agrees on its checksums, and on {len(entries)} entries"

        cluster.close()
        cluster.pythons = {"A": second, "B": first, "C": second}
        cluster.start()
        cluster.check_data(entries)
        cluster.check_checksums()
        yield "each opens the other's state"

        for uid, reader in (("A", first), ("B", second)):
            with MixedCluster(Path(folder, uid), {"A": reader}) as restored:
                state = ("--state-dir", Path(folder, uid, "state"))
                restored.command("A", "restore", "--copy", *state, cluster.back_up(uid), "A")
                restored.start()
                restored.check_data(entries)
        yield "each restores the other's backup"
