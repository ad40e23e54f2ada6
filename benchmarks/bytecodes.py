"""
What a request costs, in bytecodes: ``python benchmarks/bytecodes.py [LOAD] [--by file]``.

Three real servers count what they execute. They take turns and their clocks stand still, so no
timer fires and messages arrive in the same order in each run, however busy the machine is. The
column "before the answer" is the part that the client waits for.

The count shows a gain that is lost in the noise of a timing. But it leaves out C code, the kernel
and cold caches, so a client's wait improves only about a third as much. Confirm a gain with
``pairs.py``.
"""

import argparse
import os
import random
import runpy
import select
import shlex
import socket
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from hashlib import sha1
from multiprocessing.connection import Client, Connection, Listener
from pathlib import Path
from types import FrameType
from typing import Any, NamedTuple

import click

sys.path.insert(0, str(Path(__file__).parents[1]))

from benchmarks.rivals import queue_loads

WARM_UP_ROUNDS = 40
"""Enough for the server to find that the connections are busy."""
TIMEOUT_SECONDS = 60
TICK_SECONDS = 0.2


class Load(NamedTuple):
    """A workload: in each round, all *clients* send *command* at once, by default a SET."""

    title: str
    clients: int
    rounds: int
    is_at_follower: bool = False
    database: int = 0
    command: Sequence[str] = ()


SEQUENCE = "<sequence>"
"""Stands for a number that grows with each request."""
PROPOSE = ("MULTIPAXOS", "PROPOSE", "library", SEQUENCE, "0")
SET = ("SET", "head", SEQUENCE)
CONDITIONAL = ("TRANSACTION", "2", "WATCHED", "gone", "3", *SET, "3", "SET", "piece", SEQUENCE)

LOADS = {
    "one": Load("a write", clients=1, rounds=100),
    "follower": Load("a write at a follower", clients=1, rounds=100, is_at_follower=True),
    "many": Load("one of 256 writes together", clients=256, rounds=2),
    "database": Load("the same in database 1", clients=256, rounds=2, database=1),
    "library": Load("the library's set", clients=1, rounds=100, command=(*PROPOSE, *SET)),
    "read": Load("a read", clients=1, rounds=100, command=("GET", "head")),
    "forwarded": Load(
        "a read at a follower", clients=1, rounds=100, is_at_follower=True, command=("GET", "head")
    ),
    "transaction": Load(
        "a condition and two writes", clients=1, rounds=100, command=(*PROPOSE, *CONDITIONAL)
    ),
} | {
    name: Load(title, clients=50, rounds=4, command=command)
    for name, (title, command) in zip(
        ("set", "lpush", "zadd", "limiter", "job"), queue_loads.LOADS.items(), strict=True
    )
}


class Call(NamedTuple):
    """One function call, with the *bytecodes* that it executed, excluding its callees."""

    depth: int
    file: str
    function: str
    bytecodes: int
    before_send: int
    """How many of the bytecodes ran before the last send of the server's turn."""


class Turn(NamedTuple):
    """What a server did until it had to wait. It *is_awaited* if a client had no answer yet."""

    role: str
    calls: list[Call]
    is_awaited: bool


# -- in a server -----------------------------------------------------------------------------------


class BytecodeCounter:
    """Counts the bytecodes of this thread from now on, until :meth:`end`."""

    def __init__(self, reactor: Any) -> None:
        """Start counting, also in the already running frames of *reactor* and its caller."""
        self._calls: list[tuple[int, str, str]] = []
        self._steps: list[int] = []
        self._depth = self._sent_at = 0
        for frame in (reactor.f_back, reactor):
            frame.f_trace = self._enter(frame)
        sys.setprofile(self._note_send)
        sys.settrace(self._enter)

    def end(self) -> list[Call]:
        """Return the calls in the order in which they began."""
        sys.settrace(None)
        sys.setprofile(None)
        steps = Counter(self._steps)
        before = Counter(self._steps[: self._sent_at])
        return [Call(*self._calls[index], steps[index], before[index]) for index in sorted(steps)]

    def _enter(self, frame: FrameType, *_: object) -> Any:
        file = frame.f_code.co_filename
        function = frame.f_code.co_qualname
        index = len(self._calls)
        if file == __file__:
            return None
        if file == "<string>" and "self" in frame.f_locals:
            function = f"{type(frame.f_locals['self']).__name__}.{frame.f_code.co_name}"
        self._calls.append((self._depth, "/".join(Path(file).parts[-2:]), function))
        self._depth += 1

        def step(_frame: FrameType, event: str, _argument: object) -> Any:
            if event == "opcode":
                self._steps.append(index)
            elif event == "return":
                self._depth -= 1
            return step

        frame.f_trace_lines, frame.f_trace_opcodes = False, True
        return step

    def _note_send(self, _: FrameType, event: str, function: Any) -> None:
        if event == "c_call" and function.__qualname__ in ("socket.send", "socket.sendto"):
            self._sent_at = len(self._steps)


class LockstepPoller:
    """
    Replaces the reactor's ``epoll``. After the first message on *control*, it runs only in turns.

    Until then it advances the server's clock, *now*, whenever nothing has arrived for a while. So
    the measured latency to the peers is low, however slowly they answer.
    """

    def __init__(self, control: Connection) -> None:
        self.poller: select.epoll
        self.now = time.monotonic()
        self._control = control
        self._counter: BytecodeCounter | None = None
        self._takes_turns = self._has_worked = False

    def __getattr__(self, name: str) -> Any:
        """Delegate to the real poller."""
        return getattr(self.poller, name)

    def poll(self, timeout: float | None, events_max: int = -1) -> list[tuple[int, int]]:
        """Return the sockets that are ready. Instead of waiting for one, end the turn."""
        if not self._takes_turns:
            return self._poll_freely(timeout, events_max)
        while not (events := self.poller.poll(0, events_max)) and timeout != 0:
            calls = [] if self._counter is None else self._counter.end()
            self._control.send([tuple(call) for call in calls] if self._has_worked else None)
            self._has_worked = False
            self._counter = BytecodeCounter(sys._getframe(1)) if self._control.recv() else None  # noqa: SLF001
        self._has_worked = True
        return events

    def _poll_freely(self, timeout: float | None, events_max: int) -> list[tuple[int, int]]:
        if self._control.poll():
            self._control.recv()
            self._takes_turns = True
            return []
        events = self.poller.poll(0 if timeout == 0 else TICK_SECONDS, events_max)
        if not events and timeout != 0:
            self.now += TICK_SECONDS
        return events


def serve(directory: Path) -> None:
    """Run a server that takes its turns from the socket in *directory*."""
    control = Client(str(directory / "turns"))
    control.send(sys.argv[2])
    turns = LockstepPoller(control)
    # Before anything of multipaxos is imported, which takes its clock from here.
    time.clock_gettime = lambda _: turns.now
    from multipaxos.loop.lean_reactor import import_reactor  # noqa: PLC0415

    reactor = import_reactor()
    _count_scripts()
    turns.poller, reactor._poller = reactor._poller, turns  # noqa: SLF001 - it has no hook
    runpy.run_module("multipaxos", run_name="__main__")


def _count_scripts() -> None:
    """Also count in the threads of Lua scripts, and make the server wait for those threads."""
    from multipaxos.runtime.scripting import threads  # noqa: PLC0415 - see serve

    run = threads.ScriptThreads.run

    def run_counted(self: threads.ScriptThreads, batch: Any) -> None:
        work, count = batch.execute_all, sys.gettrace()

        def work_counted(execute: object) -> None:
            sys.settrace(count)
            work(execute)
            sys.settrace(None)

        batch.execute_all = work_counted
        run(self, batch)

    threads.ScriptThreads.run = run_counted  # type: ignore[method-assign]
    vars(threads).update(INLINE_SECONDS_MAX=TIMEOUT_SECONDS, BATCH_SECONDS=TIMEOUT_SECONDS)


# -- in the program that drives them ---------------------------------------------------------------


@dataclass(frozen=True)
class Server:
    """A server's *role*, its client *port*, and the *control* connection that grants its turns."""

    role: str
    port: int
    control: Connection

    def take_turn(self, *, counts: bool) -> list[Call] | None:
        """Let it work until it has to wait; return None if it had nothing to do."""
        self.control.send(counts)
        if not self.control.poll(TIMEOUT_SECONDS):
            raise click.ClickException(f"The {self.role} does not end its turn.")
        calls = self.control.recv()
        return None if calls is None else [Call(*call) for call in calls]


@contextmanager
def cluster(options: Sequence[str], *, has_metrics: bool) -> Iterator[list[Server]]:
    """Run three servers with *options*, and yield them when they take turns; the master first."""
    from multipaxos.configuration.config import Config  # noqa: PLC0415 - see serve
    from multipaxos.instruments.bench.admin_client import find_lease_holder  # noqa: PLC0415
    from multipaxos.instruments.cli import server_harness  # noqa: PLC0415

    with tempfile.TemporaryDirectory() as name, ExitStack() as stack:
        config = Config(cluster="count", servers=server_harness.loopback_servers("ABC"))
        # Neither timer may be due when the clocks stop.
        settings = {"lease_seconds": 120, "tell_seconds": 1}
        server_harness.write_config(Path(name, "cluster.toml"), config, settings)
        listener = stack.enter_context(Listener(f"{name}/turns"))
        common_options = ["--config", f"{name}/cluster.toml", "--state-dir", name, "--elect-master"]
        program = (sys.executable, __file__, name)
        running, ports, control = [], {}, {}
        for uid, server in config.servers.items():
            metrics = f"--metrics=127.0.0.1:{server_harness.free_ports(1, socket.SOCK_STREAM)[0]}"
            server_options = [*common_options, "--quiet", *options]
            if has_metrics:
                server_options.append(metrics)
            running.append(server_harness.ServerProcess(uid, server_options, program=program))
            stack.callback(running[-1].kill)
            ports[uid] = server.client.port
        for _ in ports:
            connection = listener.accept()
            control[connection.recv()] = connection
        endpoints = [("127.0.0.1", port) for port in ports.values()]

        def has_master() -> bool:
            time.sleep(4 * TICK_SECONDS)  # Constant polling would keep their clocks from advancing.
            for process in running:
                if process.exit_code is not None:
                    process.kill()  # This waits for its last lines.
                    raise click.ClickException("\n".join(["A server has ended:", *process.lines]))
            return find_lease_holder(endpoints) is not None

        if not server_harness.wait_until(has_master, seconds=TIMEOUT_SECONDS):
            raise click.ClickException(
                " ".join(["No server became the master.", *running[0].lines])
            )
        for endpoint in endpoints:
            with socket.create_connection(endpoint, TIMEOUT_SECONDS) as client:
                client.sendall(_request(0))
                client.recv(1024)
        master = find_lease_holder(endpoints)
        uids = sorted(ports, key=lambda uid: ("127.0.0.1", ports[uid]) != master)
        roles = ("master", "follower", "other follower")
        yield [
            Server(role, ports[uid], control[uid]) for role, uid in zip(roles, uids, strict=True)
        ]


def _request(number: int, command: Sequence[str] = ()) -> bytes:
    from multipaxos.client.wire import encode_resp  # noqa: PLC0415 - see serve

    if command:
        command = [
            argument.replace(SEQUENCE, str(time.monotonic_ns() // 1000)) for argument in command
        ]
        random_keys = (f"{random.randrange(queue_loads.KEYS):012}" for _ in command)
        return encode_resp(
            *(
                argument.replace(queue_loads.RANDOM, next(random_keys)).encode()
                for argument in command
            )
        )
    # Like most random bytes, these are not valid UTF-8. Each write changes its key's value.
    return encode_resp(b"SET", b"key:%d" % number, b"\xff" + os.urandom(63))


def write(
    servers: Sequence[Server],
    clients: Sequence[socket.socket],
    *,
    counts: bool = False,
    command: Sequence[str] = (),
) -> list[Turn]:
    """Have each of the *clients* write, and return the turns until no server has work left."""
    for number, client in enumerate(clients):
        client.sendall(_request(number, command))
    turns = []
    waiting = list(clients)
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        # The first server that has work runs next, so the other follower's vote comes too late.
        for server in servers:
            calls = server.take_turn(counts=counts)
            if calls is not None:
                turns.append(Turn(server.role, calls, is_awaited=bool(waiting)))
                deadline = time.monotonic() + TIMEOUT_SECONDS  # A busy machine is only slow.
                break
        else:
            if not waiting:
                return turns
        for client in select.select(waiting, [], [], 0)[0]:
            if not (reply := client.recv(1024)).startswith((b"+OK", b":", b"*2", b"$")):
                raise click.ClickException(f"A wrong reply: {reply!r:.60}")
            waiting.remove(client)
    raise click.ClickException("A write got no answer without a timer.")


def measure(servers: Sequence[Server], load: Load) -> list[list[Turn]]:
    """Return the turns of each round of *load*."""
    with ExitStack() as stack:
        address = "127.0.0.1", servers[load.is_at_follower].port
        clients = []
        for _ in range(load.clients):
            clients.append(stack.enter_context(socket.create_connection(address)))
            write(servers, [])
        if load.database:
            write(servers, clients, command=("SELECT", str(load.database)))
        command = load.command
        if "EVAL" in command:
            write(servers, clients, command=command)
            digest = sha1(command[1].encode(), usedforsecurity=False).hexdigest()
            command = "EVALSHA", digest, *command[2:]
        for _ in range(WARM_UP_ROUNDS):
            write(servers, clients, command=command)
        rounds = [write(servers, clients, counts=True, command=command) for _ in range(load.rounds)]
    write(servers, [])
    return rounds


# -- the tables ------------------------------------------------------------------------------------

COLUMNS = ("master", "follower", "other follower", "all", "before the answer")
ROWS: dict[str, Callable[[Call], str]] = {
    "folder": lambda call: call.file.partition("/")[0],
    "file": lambda call: call.file,
    "function": lambda call: f"{call.file} {call.function}",
}


def totals(rounds: Sequence[list[Turn]], row_of: Callable[[Call], str]) -> dict[str, Counter[str]]:
    """Return the bytecodes in each of the COLUMNS, for the row of each call."""
    rows: dict[str, Counter[str]] = {}
    for turn in (turn for turns in rounds for turn in turns):
        for call in turn.calls:
            before = call.before_send * turn.is_awaited
            cells = {turn.role: call.bytecodes, "all": call.bytecodes, COLUMNS[-1]: before}
            rows.setdefault(row_of(call), Counter()).update(cells)
    return rows


def files_at_master(rounds: Sequence[list[Turn]]) -> int:
    """Return how many files the master runs in most rounds, including Python's and Twisted's."""
    seen: Counter[str] = Counter()
    for turns in rounds:
        seen.update({call.file for turn in turns if turn.role == "master" for call in turn.calls})
    return sum(count > len(rounds) / 2 for count in seen.values())


def show(load: Load, rounds: Sequence[list[Turn]], by: str | None) -> None:
    """Print the row of *load*, and below it one for each folder, file or function."""
    title = f"**{load.title}**: {files_at_master(rounds)} files at the master"
    rows = totals(rounds, lambda _: title)
    if by is not None:
        rows |= totals(rounds, ROWS[by])
    for name, cells in sorted(rows.items(), key=lambda row: -row[1]["all"]):
        counts = (f"{cells[column] / (load.clients * load.rounds):,.0f}" for column in COLUMNS)
        click.echo(f"| {name} | {' | '.join(counts)} |")


def show_calls(turns: Sequence[Turn]) -> None:
    """Print the calls of one round in their order, each with its own bytecodes."""
    for turn in turns:
        click.echo(f"{turn.role}: {sum(call.bytecodes for call in turn.calls):,}")
        for call in turn.calls:
            click.echo(f"{call.bytecodes:5} {'  ' * call.depth}{call.function}  {call.file}")


def main() -> None:
    """Count the loads of the command line."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("load", nargs="?", choices=LOADS, help="default: all")
    parser.add_argument("--by", choices=ROWS, help="break the count down")
    parser.add_argument("--calls", action="store_true", help="list the calls of one round instead")
    parser.add_argument("--server-options", type=shlex.split, default=[], metavar="WORDS")
    parser.add_argument("--metrics", action="store_true", help="the servers keep metrics")
    parser.add_argument("--clients", type=int, help="in place of the load's own number")
    options = parser.parse_args()
    if options.clients is not None and options.clients < 1:
        parser.error("--clients must be at least 1")
    with cluster(options.server_options, has_metrics=options.metrics) as servers:
        if not options.calls:
            click.echo(f"| bytecodes | {' | '.join(COLUMNS)} |\n|{'---|' * (1 + len(COLUMNS))}")
        for usual in [LOADS[options.load]] if options.load else LOADS.values():
            load = usual._replace(clients=options.clients or usual.clients)
            rounds = measure(servers, load)
            if options.calls:
                show_calls(rounds[-1])
            else:
                show(load, rounds, options.by)


if __name__ == "__main__":
    if sys.argv[2:3] == ["server"]:
        serve(Path(sys.argv.pop(1)))
    else:
        try:
            main()
        except click.ClickException as error:
            sys.exit(str(error))
