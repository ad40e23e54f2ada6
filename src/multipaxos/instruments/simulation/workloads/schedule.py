"""The requests of a run's clients, which are generated from the seed before the run begins."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from random import Random

from multipaxos.instruments.simulation.nemesis.schedule import DRAWS
from multipaxos.instruments.simulation.workloads.commands import Commands, filling, in_its_database
from multipaxos.machines.state_machine import Command, StateMachine

PATIENCE_SECONDS = (4.0, 30.0, 30.0)
"""The choices for the timeout after which a client gives up, in seconds."""

RETRY_SECONDS = (2.0, 2.0, 8.0)
"""The choices for the timeout after which a client also tries the next server, in seconds."""

SIMULTANEOUS = 0.25
"""
The probability that a request comes at the same instant as the one before, so that servers compete.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """
    One planned request of a client.

    *at* is the time at which it is due. It is sent later if its client is still waiting for an
    earlier answer. *draw* and *server_draw* are random numbers that select the client and the first
    server to ask. Without an answer, the client asks the next server every *retry_seconds*, and
    gives up after *patience_seconds*.
    """

    number: int
    at: float
    command: Command
    draw: int = 0
    server_draw: int = 0
    retry_seconds: float = RETRY_SECONDS[0]
    patience_seconds: float = PATIENCE_SECONDS[-1]


def draw_requests(
    seed: int, *, commands: Commands, rate: float, reads: float, seconds: float
) -> tuple[Request, ...]:
    """
    Return the random requests of a run whose length is given by *seconds*.

    *rate* is the average number of requests per second, and *reads* is the fraction of requests
    that are reads. With the same seed, a longer run begins with the same requests as a shorter one.
    The times of the requests do not depend on which commands are generated.
    """
    rng = Random(f"{seed}/requests")
    requests: list[Request] = []
    at = 0.0
    while True:
        luck = rng.random()
        if luck >= SIMULTANEOUS:
            # The gap is scaled so that requests are 1 / rate apart on average. That average
            # includes the simultaneous requests, whose gap is zero.
            at += 2.0 / rate * (luck - SIMULTANEOUS) / (1.0 - SIMULTANEOUS) ** 2
        if at >= seconds:
            return tuple(requests)
        number = len(requests) + 1
        is_read = rng.random() < reads
        requests.append(
            Request(
                number=number,
                at=at,
                command=commands.draw(number, is_read=is_read),
                draw=rng.randrange(DRAWS),
                server_draw=rng.randrange(DRAWS),
                retry_seconds=rng.choice(RETRY_SECONDS),
                patience_seconds=rng.choice(PATIENCE_SECONDS),
            )
        )


def by_client(requests: Sequence[Request], clients: int) -> list[list[Request]]:
    """Split *requests* into one list for each client. *clients* is the number of clients."""
    return [[one for one in requests if one.draw % clients == n] for n in range(clients)]


def filling_requests(machine: StateMachine, entries: int) -> tuple[Request, ...]:
    """
    Return a tuple with one request, due at time 0, that fills *machine* with keys.

    *entries* is the number of keys. The tuple is empty if *entries* is 0, or if *machine* cannot be
    filled.
    """
    command = filling(machine, entries) if entries else None
    return () if command is None else (Request(number=0, at=0.0, command=command),)


def churning(request: Request, machine: StateMachine, entries: int) -> Request:
    """
    If *request* is a write, replace its command with an MSET of all the initial keys.

    The initial keys are those that :func:`filling_requests` creates, and *entries* is their number.
    If *machine* cannot be filled with keys, return *request* unchanged.
    """
    command = filling(machine, entries, f"v{request.number}")
    if command is None or machine.is_read(request.command):
        return request
    return replace(request, command=command)


def flushing(request: Request, machine: StateMachine) -> Request:
    """Turn one write in three into FLUSHDB, which changes keys without naming them."""
    if request.number % 3 or "FLUSHDB" not in machine.forms or machine.is_read(request.command):
        return request
    return replace(request, command=in_its_database(machine, ("FLUSHDB",), request.number))
