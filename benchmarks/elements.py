"""
A collection of a million elements beside one of ten: ``python -m benchmarks.elements``.

Three real servers hold a list, a hash, a set or a sorted set. It compares what a change costs at
both sizes, and then finds the longest wait of another client while the large one is handled as a
whole. The bytes sent are those of the loopback interface, so nothing else should use that.
"""

import argparse
import multiprocessing
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median
from typing import NamedTuple

from benchmarks.million import CONSOLE, UIDS, Connected, Million, probe

from multipaxos.instruments.cli.processes import end_all

KEY = "collection"
TOGETHER = 1000
"""Elements per command, while the collection is filled."""
FEW = 10
ROUNDS = 5
COMPARED = ("time", "processor", "disk", "wire")


class Kind(NamedTuple):
    """The command that adds, its *words* for an element, and the words that *remove* that."""

    adds: str
    words: Callable[[str], tuple[str, ...]]
    remove: Callable[[str], tuple[str, ...]]


KINDS = {
    "list": Kind("LPUSH", lambda name: (name,), lambda _: ("RPOP", KEY)),
    "hash": Kind("HSET", lambda name: (name, "value"), lambda name: ("HDEL", KEY, name)),
    "set": Kind("SADD", lambda name: (name,), lambda name: ("SREM", KEY, name)),
    "zset": Kind("ZADD", lambda name: (name[-6:], name), lambda name: ("ZREM", KEY, name)),
}


def new_name() -> str:
    """Return a random element of 16 bytes."""
    return f"{random.randrange(10**16):016}"


class Elements(Million):
    """The servers, with one collection."""

    def at_master(self) -> Connected:
        """Return a new connection to the master."""
        return Connected(self.endpoints[self.master()])

    def add(self, kind: Kind, count: int) -> None:
        """Add *count* elements."""
        connected = self.at_master()
        for begin in range(0, count, TOGETHER):
            names = [new_name() for _ in range(min(TOGETHER, count - begin))]
            connected.ask(kind.adds, KEY, *(word for name in names for word in kind.words(name)))

    def counters(self) -> list[float]:
        """Return the seconds, the servers' processor seconds, and the bytes written and sent."""
        folders = [Path(f"/proc/{process.pid}") for process in self.processes.values()]
        tasks = [task for folder in folders for task in folder.glob("task/*/schedstat")]
        busy = sum(int(task.read_text().split()[0]) for task in tasks) / 10**9
        written = sum(_number_after("wchar:", folder / "io") for folder in folders)
        return [time.perf_counter(), busy, written, _number_after("lo:", Path("/proc/net/dev"))]

    def cost(self, kind: Kind, changes: int) -> list[float]:
        """Add and remove elements one by one; return the counters for each change."""
        connected, before = self.at_master(), self.counters()
        for _ in range(changes // 2):
            name = new_name()
            connected.ask(kind.adds, KEY, *kind.words(name))
            connected.ask(*kind.remove(name))
        return [(now - then) / changes for now, then in zip(self.counters(), before, strict=True)]

    @contextmanager
    def waiting(self, title: str) -> Iterator[None]:
        """Print the longest wait of a client that writes meanwhile, and for a second more."""
        ours, theirs = multiprocessing.Pipe()
        arguments = (self.endpoints[self.master()], ("SET", "probe", "1"), theirs)
        process = multiprocessing.Process(target=probe, args=arguments, daemon=True)
        process.start()
        ours.recv()
        yield
        time.sleep(1)
        ours.send(None)
        CONSOLE.print(f"    {title}: {ours.recv()[0]:.3f} s")
        process.join()

    def handle_whole(self) -> None:
        """Do all that concerns the whole collection."""
        connected, master = self.at_master(), self.master()
        for commands in (
            [("COPY", KEY, "copy")],
            [("RENAME", "copy", "other"), ("FINGERPRINT", "other"), ("DEL", "other")],
            [("COPY", KEY, "copy")],
            [("PEXPIRE", "copy", "1")],
        ):
            with self.waiting(", ".join(command[0] for command in commands)):
                for command in commands:
                    connected.ask(*command)
        with self.waiting("backup"):
            file, config = self.directory / "backup", self.directory / "cluster.toml"
            backup = (*self.program, "backup", str(file), "--config", str(config))
            subprocess.run(backup, check=True, capture_output=True)  # noqa: S603 - our own
        away = next(uid for uid in UIDS if uid != master)
        self.processes[away].kill()
        for file in (self.directory / "state").glob(f"{away}.*"):
            file.unlink()
        with self.waiting("catch-up"):
            self.start(away)
            self._wait_for(away, self.status(master)["link"])
        with self.waiting("FLUSHDB"):
            connected.ask("FLUSHDB")


def _number_after(word: str, path: Path) -> int:
    words = path.read_text(encoding="ascii").split()
    return int(words[words.index(word) + 1])


def compare(small: Elements, large: Elements, kind: Kind, changes: int) -> None:
    """Let both clusters take turns. Times are medians; bytes are means, to include checkpoints."""
    rounds = [each.cost(kind, changes // ROUNDS) for _ in range(ROUNDS) for each in (small, large)]
    for place, name in enumerate(COMPARED):
        few, many = ([one[place] for one in rounds[side::2]] for side in (0, 1))
        is_time = name in COMPARED[:2]
        low, high = (10**6 * median(one) if is_time else sum(one) / ROUNDS for one in (few, many))
        unit = "µs" if is_time else "bytes"
        CONSOLE.print(f"    {name}: {low:,.0f} and {high:,.0f} {unit}, ratio {high / low:.2f}")


def main() -> None:
    """Measure, and print as it goes."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--elements", type=int, default=10**6, help="in the large collection")
    parser.add_argument("--changes", type=int, default=5000, help="measured at each size")
    parser.add_argument("--storage", default="log", help="the servers' storage format")
    parser.add_argument("--port", type=int, default=26_000, help="the first of eighteen ports")
    parser.add_argument("kinds", nargs="*", choices=[*KINDS, []], help="default: all")
    options = parser.parse_args()
    with cluster(options, options.port) as small, cluster(options, options.port + 9) as large:
        for name in options.kinds or KINDS:
            small.at_master().ask("FLUSHDB")
            small.add(KINDS[name], FEW)
            large.add(KINDS[name], options.elements)
            CONSOLE.print(f"{name}: a change among {FEW} and among {options.elements:,}")
            compare(small, large, KINDS[name], options.changes)
            CONSOLE.print(f"{name}: the longest wait of another client; memory {large.memory()}")
            large.handle_whole()


@contextmanager
def cluster(options: argparse.Namespace, port: int) -> Iterator[Elements]:
    """Run three servers from *port* on."""
    settings = argparse.Namespace(keys=0, port=port, python=sys.executable, storage=options.storage)
    with tempfile.TemporaryDirectory(prefix="elements-") as directory:
        servers = Elements(settings, Path(directory))
        try:
            for uid in UIDS:
                servers.start(uid)
            yield servers
        finally:
            end_all(list(servers.processes.values()))


if __name__ == "__main__":
    main()
