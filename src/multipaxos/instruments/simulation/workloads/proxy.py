"""What the clients of a proxy ask for: they also count, run scripts, and share a stream."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from math import inf
from random import Random
from typing import Any

from multipaxos.instruments.invariants.proxy import BATCH, BY_SCRIPT
from multipaxos.instruments.invariants.waiting import PADDING
from multipaxos.instruments.simulation.workloads.groups import last_entries, with_groups
from multipaxos.instruments.simulation.workloads.schedule import Request
from multipaxos.instruments.simulation.workloads.waiting import QUEUES, feast, with_waiting
from multipaxos.machines.pipelines import pack, pack_transaction, unpack
from multipaxos.machines.state_machine import Command

COUNTERS = ("n1", "n2")
REPLACED = 0.45
"""The share of the waiting clients' requests that give way to others ..."""
ON_STREAM = 0.35
"""... and the share of the rest that go to the stream instead."""


def with_counting(requests: Sequence[Request], seed: int) -> Iterator[Request]:
    """Give *requests* such commands. Only waiters and subscribers ever leave."""
    rng = Random(f"{seed}/counting")
    for pair in zip(with_waiting(requests, seed), with_groups(requests, seed), strict=True):
        request = pair[rng.random() < ON_STREAM]
        if rng.random() < REPLACED:
            yield replace(request, command=_draw_command(rng, request.number), patience_seconds=inf)
        elif request.command[0].startswith(("B", "XREAD", "SUBSCRIBE", "PSUBSCRIBE")):
            yield request
        else:
            yield replace(request, patience_seconds=inf)


def last_write(number: int, waiters: int) -> Command:
    """Return the *number*-th write that has enough for so many *waiters* of any kind."""
    return *feast(number, waiters), *last_entries(number, waiters)[1:]


def transaction_after(request: Command, reply: Any) -> Command | None:
    """Return the transaction that follows *request*, if that has watched and read a counter."""
    if request[0] != BATCH or unpack(request)[0][0] != "WATCH":
        return None
    counter = request[-1]
    return pack_transaction({counter: reply[-1]}, [("INCR", counter), ("GET", counter)])


def _draw_command(rng: Random, number: int) -> Command:
    counter, queue = rng.choice(COUNTERS), rng.choice(QUEUES)
    increment, read = ("INCR", counter), ("GET", counter)
    commands: list[Command] = [
        increment,
        read,
        *[(*BY_SCRIPT, *increment)] * 2,
        _batch(increment, read, increment),
        pack([increment, increment], reads=False),
        *[_batch(("WATCH", counter), read)] * 2,
        *[("RPUSH", queue, f"e:{number}{PADDING}")] * 2,
        ("LPOP", queue),
    ]
    return rng.choice(commands)


def _batch(*commands: Command) -> Command:
    return BATCH, *pack(commands, reads=False)[1:]
