"""
What a change gains: ``python benchmarks/pairs.py src ../before/src "src --without express"``.

Each argument is a cluster: the directory that its servers import ``multipaxos`` from; then, if
needed, another Python and more options. All clusters run at once, and take a load in turns of a
fraction of a second. Each turn is compared with the first cluster's turn beside it, which cancels
most of a machine's noise. Equal processes can differ by a few percent for as long as they live, so
all are started anew several times.
"""

import argparse
import random
import select
import shlex
import socket
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, nullcontext
from dataclasses import replace
from heapq import heappop, heappush
from itertools import cycle
from math import sqrt
from pathlib import Path
from statistics import mean, median, quantiles, stdev

import click

sys.path.insert(0, str(Path(__file__).parents[1]))

from benchmarks.rivals.cases import CASES, Case
from benchmarks.rivals.network import distance, isolate
from benchmarks.rivals.ours import Ours
from benchmarks.rivals.system import RivalError, running

from multipaxos.instruments.bench.requests import Entry, tape

LOADS = CASES | {
    "one-wide": replace(CASES["one"], title="1 client writes 4 KiB", content=CASES["wide"].content)
}
WARM_UP_SECONDS = 0.5
FIGURES = ("p50, ms", "p99, ms", "requests/s", "processor, µs")

Turn = list[tuple[float, ...]]
"""The FIGURES of each cluster."""


class Clients:
    """The clients of a *case* at the leader of a *system*. They stay connected between turns."""

    def __init__(self, system: Ours, case: Case) -> None:
        address = system.follower() if case.is_at_follower else system.leader()
        if case.load.reads:
            system.fill(case.content)
        self._pids = system.target.pids.values()
        self._case = case
        self._rng = random.Random(1)
        self._tape = cycle(tape(case.load, case.content, self._rng))
        self._poll = select.epoll()
        self._sockets: dict[int, socket.socket] = {}
        for _ in range(case.load.clients):
            client = socket.create_connection(address)
            system.access.enter(client, address[0]).settimeout(None)
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._sockets[client.fileno()] = client
            self._poll.register(client, select.EPOLLIN)

    def close(self) -> None:
        """Disconnect."""
        for client in self._sockets.values():
            client.close()
        self._poll.close()

    def turn(self, seconds: float, *, rests: bool = True) -> tuple[float, ...]:
        """Put the load on for so many *seconds*; return the FIGURES."""
        began, spent = time.monotonic(), self._processor_seconds()
        waits = list(self._waits(began + seconds, self._case.rest_seconds * rests))
        requests = len(waits) * self._case.load.pipeline
        if not waits:
            raise RivalError("No request fell into a turn: give it more --seconds.")
        percentiles = quantiles(waits * 2, n=100, method="inclusive")
        return (
            1e3 * percentiles[49],
            1e3 * percentiles[98],
            requests / (time.monotonic() - began),
            1e6 * (self._processor_seconds() - spent) / requests,
        )

    def _waits(self, end: float, rest_seconds: float) -> Iterator[float]:
        """Yield the latency of each request that is due before *end*."""
        due: list[tuple[float, int]] = []
        asked: dict[int, tuple[float, Entry]] = {}

        def rest(descriptor: int) -> None:
            at = time.monotonic() + rest_seconds * self._rng.expovariate(1)
            if at < end:
                heappush(due, (at, descriptor))

        for descriptor in self._sockets:
            rest(descriptor)
        while due or asked:
            while due and due[0][0] <= (now := time.monotonic()):
                descriptor, entry = heappop(due)[1], next(self._tape)
                asked[descriptor] = now, entry
                self._sockets[descriptor].sendall(entry.request)
            for descriptor, _ in self._poll.poll(max(0, due[0][0] - now) if due else -1):
                since, entry = asked.pop(descriptor)
                self._read(self._sockets[descriptor], entry.expected or b"")
                yield time.monotonic() - since
                rest(descriptor)

    def _read(self, client: socket.socket, expected: bytes) -> None:
        reply = client.recv(len(expected), socket.MSG_WAITALL)
        if reply != expected:
            raise RivalError(f"A wrong reply: {reply!r:.60}")

    def _processor_seconds(self) -> float:
        files = (
            file for pid in self._pids for file in Path(f"/proc/{pid}").glob("task/*/schedstat")
        )
        return sum(int(file.read_text().split()[0]) for file in files) / 1e9


def cluster_of(words: str, directory: Path, *, is_distant: bool) -> Ours:
    """Return the cluster that an argument describes."""
    source, *options = shlex.split(words) or [""]
    python = options.pop(0) if options and Path(options[0]).is_file() else sys.executable
    if not Path(source, "multipaxos").is_dir():
        raise RivalError(f"There is no package multipaxos in {source}.")
    program = ("env", f"PYTHONPATH={Path(source).absolute()}", python, "-m", "multipaxos")
    has_key, has_users = "--cluster-key" in options, "--users" in options
    options = [word for word in options if word not in ("--cluster-key", "--users")]
    return Ours(
        directory,
        options=options,
        has_key=has_key,
        has_users=has_users,
        is_distant=is_distant,
        program=program,
    )


def take_turns(systems: Sequence[Ours], case: Case, turns: int, seconds: float) -> list[Turn]:
    """Put *case* on all *systems*, in a random order for each of the *turns*."""
    with ExitStack() as stack:
        loads = [stack.enter_context(closing(Clients(system, case))) for system in systems]
        for load in loads:
            load.turn(WARM_UP_SECONDS, rests=False)
        taken = []
        for _ in range(turns):
            found = {load: load.turn(seconds) for load in random.sample(loads, len(loads))}
            taken.append([found[load] for load in loads])
    return taken


def cell(starts: Sequence[Sequence[Turn]], cluster: int, figure: int) -> str:
    """Return a *figure* of a *cluster*, and its ratio to the first one's ± two standard errors."""
    value = median(turn[cluster][figure] for turns in starts for turn in turns)
    text = f"{value:,.{2 if value < 100 else 0}f}"  # noqa: PLR2004
    ratios = [median(turn[cluster][figure] / turn[0][figure] for turn in turns) for turns in starts]
    error = 2 * stdev(ratios) / sqrt(len(ratios))
    return f"{text} ({mean(ratios):.2f} ± {error:.2f})" if cluster else text


@contextmanager
def started(clusters: Sequence[str], *, is_distant: bool) -> Iterator[list[Ours]]:
    """Run the *clusters* of the command line. They start in a random order."""
    with ExitStack() as stack:
        systems = {}
        for place, words in random.sample(list(enumerate(clusters)), len(clusters)):
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            cluster = cluster_of(words, directory, is_distant=is_distant)
            systems[place] = stack.enter_context(running(cluster))
        yield [systems[place] for place in sorted(systems)]


def main() -> None:
    """Compare the clusters of the command line, and print a table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("clusters", nargs="+")
    parser.add_argument("--load", action="append", choices=LOADS, help="default: one")
    parser.add_argument("--starts", type=int, default=8, choices=range(2, 101), metavar="N")
    parser.add_argument("--turns", type=int, default=40, choices=range(2, 1001), metavar="N")
    parser.add_argument("--seconds", type=float, default=0.03, help="of one turn")
    parser.add_argument("--round-trip", type=float, default=0, metavar="MS")
    options = parser.parse_args()
    starts: dict[Case, list[list[Turn]]] = {LOADS[name]: [] for name in options.load or ["one"]}
    if options.round_trip:
        isolate()
    with distance(options.round_trip / 1000) if options.round_trip else nullcontext():
        for _ in range(options.starts):
            with started(options.clusters, is_distant=options.round_trip > 0) as systems:
                for case, taken in starts.items():
                    taken.append(take_turns(systems, case, options.turns, options.seconds))
    click.echo(f"| load | cluster | {' | '.join(FIGURES)} |\n|{'---|' * (2 + len(FIGURES))}")
    for case, taken in starts.items():
        for place, words in enumerate(options.clusters):
            row = (cell(taken, place, figure) for figure in range(len(FIGURES)))
            click.echo(f"| {case.title} | {words} | {' | '.join(row)} |")


if __name__ == "__main__":
    try:
        main()
    except click.ClickException as error:
        sys.exit(str(error))
