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
from benchmarks.rivals.ours import MultipaxosSystem
from benchmarks.rivals.system import BenchmarkError, running
from harness.latency import added_latency
from harness.network import enter_private_network

from multipaxos.instruments.bench.requests import RequestBatch, generate_batches

LOADS = CASES | {
    "one-wide": replace(
        CASES["one"], title="1 client writes 4 KiB", data_set=CASES["wide"].data_set
    )
}
WARM_UP_SECONDS = 0.5
FIGURES = ("p50, ms", "p99, ms", "requests/s", "processor, µs")

Turn = list[tuple[float, ...]]
"""The FIGURES of each cluster."""


class Clients:
    """The clients of a *case* at the leader of a *system*. They stay connected between turns."""

    def __init__(self, system: MultipaxosSystem, case: Case) -> None:
        address = system.follower() if case.is_at_follower else system.leader()
        if case.load.reads:
            system.fill(case.data_set)
        self._pids = system.target.pids.values()
        self._case = case
        self._rng = random.Random(1)
        self._batches = cycle(generate_batches(case.load, case.data_set, self._rng))
        self._poll = select.epoll()
        self._sockets: dict[int, socket.socket] = {}
        for _ in range(case.load.clients):
            client = socket.create_connection(address)
            system.credentials.handshake(client, address[0]).settimeout(None)
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._sockets[client.fileno()] = client
            self._poll.register(client, select.EPOLLIN)

    def close(self) -> None:
        """Disconnect."""
        for client in self._sockets.values():
            client.close()
        self._poll.close()

    def turn(self, seconds: float, *, has_think_time: bool = True) -> tuple[float, ...]:
        """Run the workload for *seconds*; return the FIGURES."""
        began = time.monotonic()
        spent = self._processor_seconds()
        think_seconds = self._case.think_seconds if has_think_time else 0.0
        latencies = list(self._latencies(began + seconds, think_seconds))
        requests = len(latencies) * self._case.load.pipeline
        if not latencies:
            raise BenchmarkError("No request fell into a turn: give it more --seconds.")
        percentiles = quantiles(latencies * 2, n=100, method="inclusive")
        return (
            1e3 * percentiles[49],
            1e3 * percentiles[98],
            requests / (time.monotonic() - began),
            1e6 * (self._processor_seconds() - spent) / requests,
        )

    def _latencies(self, end: float, think_seconds: float) -> Iterator[float]:
        """Yield the latency of each request that is due before *end*."""
        due: list[tuple[float, int]] = []
        in_flight: dict[int, tuple[float, RequestBatch]] = {}

        def schedule_next(descriptor: int) -> None:
            at = time.monotonic() + think_seconds * self._rng.expovariate(1)
            if at < end:
                heappush(due, (at, descriptor))

        for descriptor in self._sockets:
            schedule_next(descriptor)
        while due or in_flight:
            while due and due[0][0] <= (now := time.monotonic()):
                _, descriptor = heappop(due)
                batch = next(self._batches)
                in_flight[descriptor] = now, batch
                self._sockets[descriptor].sendall(batch.request)
            for descriptor, _ in self._poll.poll(max(0, due[0][0] - now) if due else -1):
                since, batch = in_flight.pop(descriptor)
                self._read(self._sockets[descriptor], batch.expected or b"")
                yield time.monotonic() - since
                schedule_next(descriptor)

    def _read(self, client: socket.socket, expected: bytes) -> None:
        reply = client.recv(len(expected), socket.MSG_WAITALL)
        if reply != expected:
            raise BenchmarkError(f"A wrong reply: {reply!r:.60}")

    def _processor_seconds(self) -> float:
        files = (
            file for pid in self._pids for file in Path(f"/proc/{pid}").glob("task/*/schedstat")
        )
        return sum(int(file.read_text().split()[0]) for file in files) / 1e9


def cluster_of(description: str, directory: Path, *, is_distant: bool) -> MultipaxosSystem:
    """Return the cluster that an argument describes."""
    source, *options = shlex.split(description) or [""]
    python = options.pop(0) if options and Path(options[0]).is_file() else sys.executable
    if not Path(source, "multipaxos").is_dir():
        raise BenchmarkError(f"There is no package multipaxos in {source}.")
    program = ("env", f"PYTHONPATH={Path(source).absolute()}", python, "-m", "multipaxos")
    has_key = "--cluster-key" in options
    has_users = "--users" in options
    options = [option for option in options if option not in ("--cluster-key", "--users")]
    return MultipaxosSystem(
        directory,
        options=options,
        has_key=has_key,
        has_users=has_users,
        is_distant=is_distant,
        program=program,
    )


def take_turns(
    systems: Sequence[MultipaxosSystem], case: Case, turns: int, seconds: float
) -> list[Turn]:
    """Run *case* on all *systems*, in a random order for each of the *turns*."""
    with ExitStack() as stack:
        loads = [stack.enter_context(closing(Clients(system, case))) for system in systems]
        for load in loads:
            load.turn(WARM_UP_SECONDS, has_think_time=False)
        results = []
        for _ in range(turns):
            figures = {load: load.turn(seconds) for load in random.sample(loads, len(loads))}
            results.append([figures[load] for load in loads])
    return results


def cell(starts: Sequence[Sequence[Turn]], cluster: int, figure: int) -> str:
    """Return a *figure* of a *cluster*, and its ratio to the first one's ± two standard errors."""
    value = median(turn[cluster][figure] for turns in starts for turn in turns)
    text = f"{value:,.{2 if value < 100 else 0}f}"  # noqa: PLR2004
    ratios = [median(turn[cluster][figure] / turn[0][figure] for turn in turns) for turns in starts]
    error = 2 * stdev(ratios) / sqrt(len(ratios))
    return f"{text} ({mean(ratios):.2f} ± {error:.2f})" if cluster else text


@contextmanager
def running_clusters(
    clusters: Sequence[str], *, is_distant: bool
) -> Iterator[list[MultipaxosSystem]]:
    """Run the *clusters* of the command line. They start in a random order."""
    with ExitStack() as stack:
        systems = {}
        for index, description in random.sample(list(enumerate(clusters)), len(clusters)):
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            cluster = cluster_of(description, directory, is_distant=is_distant)
            systems[index] = stack.enter_context(running(cluster))
        yield [systems[index] for index in sorted(systems)]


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
        enter_private_network()
    with added_latency(options.round_trip / 1000) if options.round_trip else nullcontext():
        for _ in range(options.starts):
            with running_clusters(options.clusters, is_distant=options.round_trip > 0) as systems:
                for case, results in starts.items():
                    results.append(take_turns(systems, case, options.turns, options.seconds))
    click.echo(f"| load | cluster | {' | '.join(FIGURES)} |\n|{'---|' * (2 + len(FIGURES))}")
    for case, results in starts.items():
        for index, description in enumerate(options.clusters):
            row = (cell(results, index, figure) for figure in range(len(FIGURES)))
            click.echo(f"| {case.title} | {description} | {' | '.join(row)} |")


if __name__ == "__main__":
    try:
        main()
    except click.ClickException as error:
        sys.exit(str(error))
