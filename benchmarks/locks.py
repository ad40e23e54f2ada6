"""
How fast a lock changes hands, beside etcd's own lock in the same run.

Each contender is a Python process with a connection of its own to the leader of three servers. It
takes the lock, releases it at once, and asks again. etcd's contenders call its lock service, which
runs the mutex of etcd's Go client inside the server.

First, many tasks of one program contend in the same way. That part needs no etcd.
"""

import argparse
import asyncio
import importlib.util
import multiprocessing
import os
import statistics
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import TypeAlias

import click

sys.path.insert(0, str(Path(__file__).parents[1]))

from benchmarks.rivals.etcd import Etcd
from benchmarks.rivals.ours import Ours
from benchmarks.rivals.system import System, installed

from multipaxos import connect, connect_async
from multipaxos.client import Endpoint
from multipaxos.client.asynchronous import Streams
from multipaxos.instruments.bench.plan import Content, Load, LoadPlan
from multipaxos.recipes import AsyncLock, Lock

LEASE_SECONDS = 60
WARM_UP_SECONDS = 2.0
"""Long enough for each of 50 new processes to connect, and to take a few turns."""
CROWDS = (10, 1000)
CROWD_RATIO_MAX = 2

Mutex: TypeAlias = tuple[Callable[[], object], Callable[[], object]]
"""The functions that acquire and release a lock."""


@dataclass(frozen=True, slots=True, order=True)
class Turn:
    """A *contender* held the lock from *acquired_at* until it began to release it."""

    acquired_at: float
    released_at: float
    contender: int


def our_lock(address: str, key: str) -> Mutex:
    """Return a lock of multipaxos."""
    lock = Lock(connect(address), key=key, lease_seconds=LEASE_SECONDS)
    return lock.acquire, lock.release


def etcd_lock(address: str, key: str) -> Mutex:
    """Return a lock of etcd. Its few small messages are encoded here, in protobuf's format."""
    channel = importlib.import_module("grpc").insecure_channel(address)
    grant = channel.unary_unary("/etcdserverpb.Lease/LeaseGrant")
    lock = channel.unary_unary("/v3lockpb.Lock/Lock")
    unlock = channel.unary_unary("/v3lockpb.Lock/Unlock")
    lease = _number_field(2, os.getpid())
    grant(_number_field(1, LEASE_SECONDS) + lease)
    request = _text_field(1, key) + lease
    owner = _text_field(1, f"{key}/{os.getpid():x}")
    return lambda: lock(request), lambda: unlock(owner)


def _number_field(field: int, number: int) -> bytes:
    groups = [number >> shift & 0x7F for shift in range(0, number.bit_length(), 7)]
    return bytes([field << 3, *(group | 0x80 for group in groups[:-1]), groups[-1]])


def _text_field(field: int, text: str) -> bytes:
    return bytes([field << 3 | 2, len(text)]) + text.encode()


def measure(
    open_lock: Callable[[str, str], Mutex], address: str, *, contenders: int, seconds: float
) -> list[Turn]:
    """Return the turns that *contenders* took in *seconds*, in order."""
    processes = multiprocessing.get_context("fork")
    ready, results = processes.Barrier(contenders + 1), processes.SimpleQueue()
    key = f"lock-{time.monotonic_ns()}"

    def contend(contender: int) -> None:
        acquire, release = open_lock(address, key)
        ready.wait()
        turns, end = [], time.monotonic() + WARM_UP_SECONDS + seconds
        while time.monotonic() < end:
            acquire()
            turns.append(Turn(time.monotonic(), time.monotonic(), contender))
            release()
        results.put(turns)

    children = [
        processes.Process(target=contend, args=(n,), daemon=True) for n in range(contenders)
    ]
    for child in children:
        child.start()
    ready.wait(60)
    begin = time.monotonic() + WARM_UP_SECONDS
    turns = sorted(turn for _ in children for turn in results.get())
    for child in children:
        child.join()
    return [turn for turn in turns if begin <= turn.acquired_at < begin + seconds]


async def crowd(address: str, *, tasks: int, seconds: float) -> tuple[float, float, int]:
    """Return the time and this program's processor time for a turn, and its connections."""
    key, turns, sockets = f"crowd-{time.monotonic_ns()}", Counter[int](), []

    async def open_streams(server: Endpoint) -> Streams:
        streams = await asyncio.open_connection(*server)
        sockets.append(streams[1])
        return streams

    async with connect_async(address, open_streams=open_streams) as store:

        async def contend(task: int) -> None:
            while True:
                async with AsyncLock(store, key=key):
                    turns[task] += 1

        running = [asyncio.create_task(contend(task)) for task in range(tasks)]
        await asyncio.sleep(WARM_UP_SECONDS)
        before, used = turns.total(), time.process_time()
        await asyncio.sleep(seconds)
        count, used = max(1, turns.total() - before), time.process_time() - used
        for task in running:
            task.cancel()
        await asyncio.wait(running)
    return seconds / count, used / count, len(sockets)


def compare_crowds(address: str, *, rounds: int, seconds: float) -> float:
    """Print a table; return how much more a turn costs in the large crowd, at worst."""
    found: dict[int, list[tuple[float, float, int]]] = {tasks: [] for tasks in CROWDS}
    for tasks in CROWDS * rounds:
        found[tasks].append(asyncio.run(crowd(address, tasks=tasks, seconds=seconds)))
    few, many = ([*map(statistics.median, zip(*found[tasks], strict=True))] for tasks in CROWDS)
    click.echo("| waiting tasks | a turn | processor time of the program | connections opened |")
    click.echo("|---|---|---|---|")
    for tasks, (turn, used, sockets) in zip(CROWDS, (few, many), strict=True):
        click.echo(f"| {tasks:,} | {1000 * turn:.1f} ms | {1000 * used:.2f} ms | {sockets:.0f} |")
    ratio: float = max(many[0] / few[0], many[1] / few[1])
    click.echo(f"A turn costs at most {ratio:.2f} times as much in the large crowd.\n")
    return ratio


def leader_of(system: System) -> str:
    """Return the address of the leader."""
    plan = LoadPlan(addresses=(), load=Load(), content=Content(), warm_up_seconds=0, seconds=0)
    ((host, port),) = system.plan(plan, everywhere=False).addresses
    return f"{host}:{port}"


def row(name: str, contenders: int, rounds: list[list[Turn]], seconds: float) -> tuple[float, str]:
    """Return the median rate of hand-overs in *rounds*, and a row of the table."""
    gaps = [
        [b.acquired_at - a.released_at for a, b in pairwise(turns) if a.contender != b.contender]
        for turns in rounds
    ]
    every = sorted(1000 * gap for each in gaps for gap in each)
    if every[0] < 0:
        sys.exit(f"Two contenders held the lock of {name} at once.")
    rate = statistics.median(map(len, gaps)) / seconds
    taken = Counter(turn.contender for turns in rounds for turn in turns)
    fewest = min(taken[contender] for contender in range(contenders))
    return rate, (
        f"| {contenders} | {name} | {rate:.0f} | {statistics.median(every):.1f} ms "
        f"| {every[len(every) * 99 // 100]:.1f} ms | {fewest} to {max(taken.values())} |"
    )


def main() -> int:
    """Print the tables; return 1 if a crowd costs too much, or etcd's lock is faster."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--contenders", type=int, nargs="*", default=[2, 50])
    parser.add_argument("--seconds", type=float, default=3.0, help="the length of a round")
    parser.add_argument("--rounds", type=int, default=5, help="the systems take turns")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, Ours(Path(directory)) as ours:
        ours.start()
        cost = compare_crowds(leader_of(ours), rounds=options.rounds, seconds=options.seconds)
    if not options.contenders:
        return int(cost > CROWD_RATIO_MAX)
    if installed("etcd") is None or importlib.util.find_spec("grpc") is None:
        sys.exit("This needs etcd and gRPC: apt install etcd-server, and pip install grpcio.")
    ratios = {}
    with (
        tempfile.TemporaryDirectory() as directory,
        Ours(Path(directory)) as ours,
        Etcd(Path(directory), load_program=Path()) as etcd,
    ):
        locks: dict[System, Callable[[str, str], Mutex]] = {ours: our_lock, etcd: etcd_lock}
        for system in locks:
            system.start()
        click.echo(
            "| contenders | lock | hand-overs a second | median | 99th percentile | turns each |"
        )
        click.echo("|---|---|---|---|---|---|")
        for count in options.contenders:
            rounds: dict[System, list[list[Turn]]] = {system: [] for system in locks}
            for _ in range(options.rounds):
                for system, lock in locks.items():
                    turns = measure(
                        lock, leader_of(system), contenders=count, seconds=options.seconds
                    )
                    rounds[system].append(turns)
            rates = {}
            for system in locks:
                rates[system], text = row(system.name, count, rounds[system], options.seconds)
                click.echo(text)
            ratios[count] = rates[ours] / rates[etcd]
    for count, ratio in ratios.items():
        click.echo(f"{count} contenders: {ratio:.2f} times etcd's rate")
    return int(min(ratios.values()) < 1 or cost > CROWD_RATIO_MAX)


if __name__ == "__main__":
    sys.exit(main())
