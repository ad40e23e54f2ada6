"""
A collection of a million elements beside one of ten: ``python -m benchmarks.elements``.

Three real servers hold a list, a hash, a set or a sorted set, and a client adds and removes single
elements. The bytes sent are those of the loopback interface, so nothing else should use that.

With ``--steps`` or ``--disk`` there are no servers. This process takes each step that concerns the
whole collection, and prints the processor time of the longest; or it saves enough changes for
several checkpoints, and prints the bytes for each change.
"""

import argparse
import gc
import random
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from functools import partial
from hashlib import sha256
from pathlib import Path
from statistics import median
from typing import NamedTuple, TypeVar

from benchmarks.million import CONSOLE, UIDS, Connected, Million
from immutables import Map

from multipaxos.chain.effects import Save
from multipaxos.chain.ledger import apply_link
from multipaxos.chain.links import DecidedLink, DurableState, RequestID, Snapshot, Update, Updates
from multipaxos.instruments.cli.processes import end_all
from multipaxos.machines.charter import Charter, Member, Rules
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.state_machine import State
from multipaxos.runtime.codec import decode_snapshot, encode_snapshot
from multipaxos.runtime.loop.garbage_collection import THRESHOLDS
from multipaxos.runtime.storage import JsonStorage, LogStorage, SqliteStorage
from multipaxos.runtime.storage.backup_file import (
    FORMAT,
    Header,
    end_line,
    entry_lines,
    header_line,
)
from multipaxos.runtime.storage.base import FileStorage
from multipaxos.speed.transfer import OutgoingSnapshot

T = TypeVar("T")

MACHINE = Dictionary()
STORAGES = (LogStorage, SqliteStorage, JsonStorage)
KEY = "collection"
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


def adding(kind: Kind, count: int) -> tuple[str, ...]:
    """Return a command that adds *count* elements."""
    return (kind.adds, KEY, *(word for _ in range(count) for word in kind.words(new_name())))


def filled(kind: Kind, count: int) -> Map[str, State]:
    """Return a state whose collection has *count* elements, added in five parts."""
    keys = MACHINE.keyspace_of(Map())
    keys.charged = -(10**15)  # Lift the limit on one command.
    for _ in range(5):
        keys.command = adding(kind, count // 5)
        MACHINE.commands[kind.adds].run(keys, keys.command)
    return keys.finish() or Map()


class Elements(Million):
    """The servers, with one collection."""

    def at_master(self) -> Connected:
        """Return a new connection to the master."""
        return Connected(self.endpoints[self.master()])

    def begin_with(self, entries: Map[str, State]) -> None:
        """Restore *entries* at one server, from which the others catch up."""
        header = Header(
            multipaxos_backup=FORMAT,
            taken_at="",
            cluster="million",
            chain="0",
            link=0,
            machine=MACHINE.kind,
            version=MACHINE.version,
            rules={},
            time=0,
            entries=len(entries),
        )
        text = header_line(header) + entry_lines([*entries.items()])
        (self.directory / "state").mkdir()
        (self.directory / "state/A.backup").write_bytes(text + end_line(sha256(text).hexdigest()))
        for uid in UIDS:
            self.start(uid)
        for uid in UIDS:
            self._wait_for(uid, self.status(self.master())["link"])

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


class Steps:
    """One server's *state*, with a collection, and the *longest* step of each sort so far."""

    def __init__(self, name: str, count: int, directory: Path) -> None:
        self.name, self.kind, self.directory = name, KINDS[name], directory
        self.longest: dict[str, float] = {}
        charter = Charter(
            members=(Member(uid="A", birth="b"),),
            rules=Rules(sessions_max=9, machine_version=MACHINE.version),
            since=0,
        )
        self.state = DurableState(
            birth="b", snapshot=Snapshot(value=filled(self.kind, count), charter=charter)
        )
        self.storages: list[FileStorage] = []

    def step(self, title: str, action: Callable[[], T]) -> T:
        """Return the result of *action*, and record its processor time."""
        began = time.process_time()
        result = action()
        self.longest[title] = max(self.longest.get(title, 0), time.process_time() - began)
        return result

    def storage(self, kind: type[FileStorage]) -> FileStorage:
        """Return a storage of that *kind*."""
        directory = self.directory / kind.kind
        return kind(directory, cluster="c", uid="A", machine=MACHINE, sessions_max=9, history_max=9)

    def apply(self, title: str, *command: str) -> None:
        """Apply and save a link with *command*."""
        number = self.state.instance
        update = Update(request_id=RequestID("c", number + 1), command=command, since=number)
        link = Updates(updates=(update,), passed=1000)
        applying = partial(
            apply_link, self.state.snapshot, number, link, machine=MACHINE, sessions_max=9
        )
        effect = self.step(title, applying)
        assert "Failure" not in repr(effect.outcomes), effect.outcomes
        self.state = replace(self.state, instance=number + 1, snapshot=effect.snapshot)
        save = Save(state=self.state, decided=(DecidedLink(number=number, link=link),))
        for storage in self.storages:
            self.step(f"save ({storage.kind})", partial(storage.save, save))

    def take(self) -> None:
        """Take all steps, and print the longest."""
        snapshot = self.state.snapshot
        self.step("measure for the quota", snapshot.tally)
        self.send(snapshot)
        for kind in STORAGES:
            with closing(self.storage(kind)) as storage:
                self.step(f"save all ({kind.kind})", partial(storage.save, Save(state=self.state)))
            with closing(self.storage(kind)) as storage:
                self.step(f"load ({kind.kind})", storage.load)
        self.storages = [self.storage(kind) for kind in (LogStorage, SqliteStorage)]
        for storage in self.storages:
            self.state = storage.load() or self.state
        self.step("measure for the quota", self.state.snapshot.tally)
        for ending in (("DEL", "copy"), ("EXPIRED", "copy")):
            self.apply("COPY", "COPY", KEY, "copy")
            self.apply("FINGERPRINT", "FINGERPRINT", "copy")
            self.apply("PEXPIRE", "PEXPIRE", "copy", "100000000" if "DEL" in ending else "1")
            for _ in range(100):  # Enough for checkpoints.
                self.apply("add 100", *adding(self.kind, 100))
            self.apply(ending[0], *ending)
        self.apply("FLUSHDB", "FLUSHDB")
        for storage in self.storages:
            storage.close()
        CONSOLE.print(f"{self.name}: {snapshot.tally().bytes / 10**6:.0f} MB; longest steps in ms")
        CONSOLE.print(
            ", ".join(f"{title} {1000 * took:.0f}" for title, took in self.longest.items())
        )

    def bytes_per_change(self, kind: type[FileStorage], changes: int) -> float:
        """Add and remove elements one by one; return what a storage of that *kind* writes."""
        with closing(self.storage(kind)) as storage:
            storage.save(Save(state=self.state))
            self.storages, before = [storage], _number_after("wchar:", Path("/proc/self/io"))
            for _ in range(changes // 2):
                name = new_name()
                self.apply("add", self.kind.adds, KEY, *self.kind.words(name))
                self.apply("remove", *self.kind.remove(name))
            return (_number_after("wchar:", Path("/proc/self/io")) - before) / changes

    def send(self, snapshot: Snapshot) -> None:
        """Send *snapshot* in parts, and back it up."""
        outgoing, number, is_last = OutgoingSnapshot(0, snapshot), 0, False
        while not is_last:
            if self.step("send a part", partial(outgoing.prepare, number)):
                part, is_last = outgoing.part(number) or (snapshot, True)
                text = self.step("send a part", partial(encode_snapshot, part))
                self.step("receive a part", partial(decode_snapshot, text))
                self.step("back up a part", partial(entry_lines, [*part.value.items()]))
                number += 1


def compare_disk(name: str, options: argparse.Namespace, directory: Path) -> None:
    """Print what a change writes at both sizes."""
    kind = next(one for one in STORAGES if one.kind == options.storage)
    low, high = (
        Steps(name, count, directory / str(count)).bytes_per_change(kind, options.changes)
        for count in (FEW, options.elements)
    )
    CONSOLE.print(f"{name}, {kind.kind}: {low:,.0f} and {high:,.0f} bytes, ratio {high / low:.2f}")


def main() -> None:
    """Measure, and print as it goes."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--elements", type=int, default=10**6, help="in the large collection")
    parser.add_argument("--changes", type=int, default=5000, help="measured at each size")
    parser.add_argument("--storage", default="log", help="the servers' storage format")
    parser.add_argument("--port", type=int, default=26_000, help="the first of eighteen ports")
    parser.add_argument("kinds", nargs="*", choices=[*KINDS, []], help="default: all")
    parser.add_argument("--steps", action="store_true", help="time single steps instead")
    parser.add_argument("--disk", action="store_true", help="count the bytes of a long run instead")
    options = parser.parse_args()
    gc.set_threshold(*THRESHOLDS)  # As a server does.
    for name in options.kinds or KINDS:
        with tempfile.TemporaryDirectory(prefix="elements-") as directory:
            if options.steps:
                Steps(name, options.elements, Path(directory)).take()
                continue
            if options.disk:
                compare_disk(name, options, Path(directory))
                continue
        with cluster(options, options.port) as small, cluster(options, options.port + 9) as large:
            small.begin_with(filled(KINDS[name], FEW))
            large.begin_with(filled(KINDS[name], options.elements))
            CONSOLE.print(f"{name}: a change among {FEW} and among {options.elements:,}")
            compare(small, large, KINDS[name], options.changes)


@contextmanager
def cluster(options: argparse.Namespace, port: int) -> Iterator[Elements]:
    """Prepare three servers from *port* on, and end them afterwards."""
    settings = argparse.Namespace(keys=0, port=port, python=sys.executable, storage=options.storage)
    with tempfile.TemporaryDirectory(prefix="elements-") as directory:
        servers = Elements(settings, Path(directory))
        try:
            yield servers
        finally:
            end_all(list(servers.processes.values()))


if __name__ == "__main__":
    main()
