"""
What ten times the usual size costs: ``python benchmarks/million.py``.

Three servers on this machine keep a million keys. While a client reads them all or changes many, or
a server catches up, three probes read or write a single key in a loop. Their longest wait is what
other clients would notice.
"""

import argparse
import multiprocessing
import resource
import selectors
import shutil
import socket
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import hiredis
import msgspec
from rich.console import Console

from multipaxos.configuration.address import Address
from multipaxos.configuration.config import Config, ServerConfig
from multipaxos.instruments.cli.processes import ServerProcess, end_all, wait_until, write_config

UIDS = "ABC"
TOGETHER = 100
"""Keys per command."""
PIPELINE = 8
"""Commands in flight."""
WATCHERS = 980
WRITES_PER_SECOND = 200
CONNECTIONS = 9_900
PAUSE_SECONDS = 0.01
SECONDS_MAX = 300.0

CONSOLE = Console(file=sys.stdout, highlight=False, soft_wrap=True)

Endpoint = tuple[str, int]


class Connected:
    """A raw connection to one server, without the client library."""

    def __init__(self, endpoint: Endpoint) -> None:
        self._socket = socket.create_connection(endpoint, timeout=SECONDS_MAX)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._reader = hiredis.Reader()

    def send(self, *command: str) -> None:
        """Send *command*."""
        words: tuple[Any, ...] = command
        self._socket.sendall(hiredis.pack_command(words))

    def fileno(self) -> int:
        """Return the socket's descriptor, for a selector."""
        return self._socket.fileno()

    def discard(self) -> None:
        """Read from the socket once, without parsing."""
        self._socket.recv(2**16)

    def replies(self) -> Iterator[Any]:
        """Read from the socket once, and yield the complete replies."""
        self._reader.feed(self._socket.recv(2**18))
        while (found := self._reader.gets()) is not False:
            yield found

    def reply(self) -> Any:
        """Return the next reply; an error is raised."""
        while (found := self._reader.gets()) is False:
            data = self._socket.recv(2**18)
            if not data:
                raise ConnectionError("the server closed the connection")
            self._reader.feed(data)
        if isinstance(found, hiredis.ReplyError):
            raise found
        return found

    def ask(self, *command: str) -> Any:
        """Return the reply to *command*."""
        self.send(*command)
        return self.reply()


def probe(endpoint: Endpoint, command: Sequence[str], told: Connection) -> None:
    """Repeat *command* until *told* to stop; then report the longest and the median wait."""
    connected, waits = Connected(endpoint), []
    told.send(None)
    while not told.poll(PAUSE_SECONDS):
        began = time.perf_counter()
        connected.ask(*command)
        waits.append(time.perf_counter() - began)
    waits.sort()
    told.send((waits[-1], waits[len(waits) // 2]) if waits else (0.0, 0.0))


def write_steadily(endpoint: Endpoint, key: str, count: int) -> None:
    """Set *key* to the current time, *count* times at a fixed rate."""
    connected, began = Connected(endpoint), time.monotonic()
    for number in range(count):
        time.sleep(max(0.0, began + number / WRITES_PER_SECOND - time.monotonic()))
        connected.ask("SET", key, str(time.monotonic()))


def lags_of(watchers: Sequence[Connected], count: int) -> list[float]:
    """Read until a sample of the *watchers* has *count* changes each; return the sorted delays."""
    lags: list[float] = []
    sample = set(watchers[::50])  # Parsing for all of them would make this process the bottleneck.
    with selectors.DefaultSelector() as selector:
        for watcher in watchers:
            selector.register(watcher, selectors.EVENT_READ, watcher)
        deadline = time.monotonic() + SECONDS_MAX
        while len(lags) < count * len(sample):
            if time.monotonic() > deadline:
                raise SystemExit("the watchers did not get all changes")
            for ready, _ in selector.select(1):
                if ready.data not in sample:
                    ready.data.discard()
                    continue
                now = time.monotonic()
                changes = (told for told in ready.data.replies() if told[0] == b"change")
                lags += (now - float(told[-1].strip(b'"')) for told in changes)
    return sorted(lags)


class Million:
    """The servers, with *count* keys. State: their processes, and what was measured."""

    def __init__(self, options: argparse.Namespace, directory: Path) -> None:
        self.count: int = options.keys
        places = [options.port + 3 * place for place in range(len(UIDS))]
        servers = {
            uid: ServerConfig(
                uid=uid,
                peer=Address(host="127.0.0.1", port=port),
                client=Address(host="127.0.0.1", port=port + 1),
            )
            for uid, port in zip(UIDS, places, strict=True)
        }
        self.directory = directory
        write_config(directory / "cluster.toml", Config(cluster="million", servers=servers), {})
        self.endpoints = {
            uid: ("127.0.0.1", port + 1) for uid, port in zip(UIDS, places, strict=True)
        }
        self.program = (options.python, "-m", "multipaxos")
        self.storage: str = options.storage
        self.processes: dict[str, ServerProcess] = {}

    def start(self, uid: str) -> None:
        """Start server *uid*."""
        arguments = ["--config", str(self.directory / "cluster.toml")]
        arguments += ["--state-dir", str(self.directory / "state"), "--elect-master"]
        arguments += ["--quiet", "--brief", "--state-machine", "dictionary"]
        arguments += ["--storage-format", self.storage]
        self.processes[uid] = ServerProcess(uid, arguments, program=self.program)

    def status(self, uid: str) -> Any:
        """Return the status of server *uid*."""
        return msgspec.json.decode(Connected(self.endpoints[uid]).ask("MULTIPAXOS", "STATUS"))

    def master(self) -> str:
        """Wait for a master, and return its name."""
        found = ""

        def is_found() -> bool:
            nonlocal found
            for uid in UIDS:
                try:
                    found = self.status(uid).get("master") or found
                except OSError:
                    continue
            return bool(found)

        if not wait_until(is_found, seconds=SECONDS_MAX):
            raise SystemExit("no server became the master")
        return found

    def fill(self, count: int, letter: str) -> None:
        """Set the first *count* keys to 100 times *letter*."""
        text = letter * 100
        connected, under_way = Connected(self.endpoints[self.master()]), 0
        for begin in range(0, count, TOGETHER):
            keys = range(begin, min(begin + TOGETHER, count))
            connected.send("MSET", *(word for key in keys for word in (f"key:{key:09}", text)))
            under_way += 1
            if under_way >= PIPELINE:
                connected.reply()
                under_way -= 1
        for _ in range(under_way):
            connected.reply()

    def scan(self, endpoint: Endpoint) -> int:
        """Return how many keys a scan finds."""
        connected, cursor, found = Connected(endpoint), "0", set()
        while True:
            after, keys = connected.ask("SCAN", cursor, "COUNT", "100")
            found.update(keys)
            cursor = after.decode()
            if cursor == "0":
                return len(found)

    def memory(self) -> str:
        """Return each server's current and peak memory."""
        sizes = []
        for uid, process in sorted(self.processes.items()):
            words = Path(f"/proc/{process.pid}/status").read_text(encoding="ascii").split()
            now, peak = (int(words[words.index(name) + 1]) * 1024 for name in ("VmRSS:", "VmHWM:"))
            sizes.append(f"{uid} {now // 10**6} MB (peak {peak // 10**6})")
        return ", ".join(sizes)

    @contextmanager
    def measured(self, title: str) -> Iterator[None]:
        """Print how long it takes, the servers' processor time, and how long others wait."""
        master = self.master()
        follower = next(uid for uid in UIDS if uid != master and self._is_up(uid))
        probes = {
            "GET at the master": (master, ("GET", "key:000000001")),
            "GET at a follower": (follower, ("GET", "key:000000001")),
            "SET": (master, ("SET", "probe", "1")),
        }
        running = []
        for uid, command in probes.values():
            ours, theirs = multiprocessing.Pipe()
            process = multiprocessing.Process(
                target=probe, args=(self.endpoints[uid], command, theirs), daemon=True
            )
            process.start()
            ours.recv()
            running.append((ours, process))
        before = self._processor_seconds()
        began = time.perf_counter()
        yield
        took, after = time.perf_counter() - began, self._processor_seconds()
        busy = ", ".join(f"{uid} {after[uid] - before.get(uid, 0):.1f}" for uid in sorted(after))
        waits = []
        for name, (ours, process) in zip(probes, running, strict=True):
            ours.send(None)
            longest, median = ours.recv()
            process.join()
            waits.append(f"{name} {1000 * longest:.0f} ({1000 * median:.1f})")
        CONSOLE.print(f"{title}: {took:.2f} s; processor seconds: {busy}")
        CONSOLE.print(f"    others wait, longest (median) in ms: {', '.join(waits)}")

    def _is_up(self, uid: str) -> bool:
        return uid in self.processes and self.processes[uid].exit_code is None

    def _processor_seconds(self) -> dict[str, float]:
        seconds = {}
        for uid, process in self.processes.items():
            if self._is_up(uid):
                words = Path(f"/proc/{process.pid}/stat").read_text(encoding="ascii").split()
                seconds[uid] = (int(words[13]) + int(words[14])) / 100
        return seconds

    # -- phases ------------------------------------------------------------------------------------

    def load(self) -> None:
        """Set all keys for the first time."""
        with self.measured(f"load of {self.count:,} keys"):
            self.fill(self.count, "a")
        CONSOLE.print(f"    memory: {self.memory()}")

    def keys(self) -> None:
        """Ask for all keys, at the master and elsewhere."""
        master = self.master()
        for uid in (master, next(uid for uid in UIDS if uid != master)):
            with self.measured(f"KEYS * at {'the master' if uid == master else 'a follower'}"):
                found = Connected(self.endpoints[uid]).ask("KEYS", "*")
            assert len(found) >= self.count, len(found)
            assert found == sorted(found)

    def scans(self) -> None:
        """Scan all keys."""
        with self.measured("SCAN from end to end"):
            found = self.scan(self.endpoints[self.master()])
        assert found >= self.count, found

    def changes(self) -> None:
        """Change all values: the servers write checkpoints meanwhile."""
        with self.measured("all keys set again"):
            self.fill(self.count, "b")

    def watchers(self) -> None:
        """Let many clients watch one key at a follower; write another key, then that one."""
        master = self.master()
        follower = next(uid for uid in UIDS if uid != master)
        link, count = str(self.status(master)["link"]), 10 * WRITES_PER_SECOND
        watchers = [Connected(self.endpoints[follower]) for _ in range(WATCHERS)]
        for watcher in watchers:
            watcher.ask("MULTIPAXOS", "WATCH", link, "0", "watched")
        with self.measured(f"{WATCHERS} watchers, {count} writes to another key"):
            write_steadily(self.endpoints[master], "other", count)
        writer = multiprocessing.Process(
            target=write_steadily, args=(self.endpoints[master], "watched", count), daemon=True
        )
        with self.measured(f"{WATCHERS} watchers, {count} writes to their key"):
            writer.start()
            lags = lags_of(watchers, count)
            writer.join()
        longest, median = 1000 * lags[-1], 1000 * lags[len(lags) // 2]
        CONSOLE.print(f"    watchers lag, longest (median) in ms: {longest:.0f} ({median:.0f})")

    def connections(self) -> None:
        """Open many connections to the master, and use each."""
        endpoint = self.endpoints[self.master()]
        count = min(CONNECTIONS, resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 2)
        with self.measured(f"{count:,} connections, a GET on each"):
            clients = []
            for _ in range(count):
                clients.append(Connected(endpoint))
                assert clients[-1].ask("GET", "key:000000001")

    def returns(self) -> None:
        """Restart a follower: at once, after few and after many changes, and without its disk."""
        with self._away("missed nothing"):
            pass
        with self._away("missed a tenth of the keys"):
            self.fill(self.count // 10, "c")
        with self._away("missed a fifth of the keys"):
            self.fill(self.count // 5, "d")
        with self._away("lost its disk") as uid:
            for file in (self.directory / "state").glob(f"{uid}.*"):
                file.unlink()

    @contextmanager
    def _away(self, title: str) -> Iterator[str]:
        """Kill a follower; afterwards, measure the time from its start until it has caught up."""
        master = self.master()
        away = next(uid for uid in UIDS if uid != master)
        self.processes[away].kill()
        yield away
        with self.measured(f"{away}, which {title}, is back"):
            self.start(away)
            self._wait_for(away, self.status(master)["link"])
            self._wait_for(away, self.status(master)["link"])  # The links decided meanwhile.
        CONSOLE.print(f"    memory: {self.memory()}")

    def _wait_for(self, uid: str, link: int) -> None:
        def is_there() -> bool:
            try:
                return int(self.status(uid)["link"]) >= link
            except OSError:
                return False

        if not wait_until(is_there, seconds=SECONDS_MAX):
            raise SystemExit(f"{uid} did not catch up")


PHASES = {
    "keys": Million.keys,
    "scan": Million.scans,
    "changes": Million.changes,
    "returns": Million.returns,
    "watchers": Million.watchers,
    "connections": Million.connections,
}


def main() -> None:
    """Measure, and print as it goes."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=10**6, help="number of keys")
    parser.add_argument("--port", type=int, default=26_000, help="the first of nine ports")
    parser.add_argument("--python", default=sys.executable, help="another version's Python")
    parser.add_argument("--storage", default="log", help="the servers' storage format")
    parser.add_argument("phases", nargs="*", choices=[*PHASES, []], help="default: all")
    options = parser.parse_args()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    directory = Path(tempfile.mkdtemp(prefix="million-"))
    million = Million(options, directory)
    try:
        for uid in UIDS:
            million.start(uid)
        million.load()
        for name in options.phases or PHASES:
            PHASES[name](million)
    finally:
        end_all(list(million.processes.values()))
        shutil.rmtree(directory)


if __name__ == "__main__":
    main()
