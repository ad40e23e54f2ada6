"""Generates the schedule of client requests from a simulation's seed, before the run begins."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from random import Random

from multipaxos.instruments.simulation.nemesis.schedule import SELECTOR_RANGE
from multipaxos.instruments.simulation.workloads.commands import (
    CommandGenerator,
    populate_command,
    with_database,
)
from multipaxos.machines.state_machine import Command, StateMachine

TIMEOUTS_SECONDS = (4.0, 30.0, 30.0)
"""The choices for the timeout after which a client gives up, in seconds."""

RETRY_SECONDS = (2.0, 2.0, 8.0)
"""The choices for the timeout after which a client also tries the next server, in seconds."""

SIMULTANEOUS_PROBABILITY = 0.25
"""
The probability that a request comes at the same instant as the one before, so that servers compete.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """
    One scheduled request of a client.

    *at* is the time at which it is due. It is sent later if its client is still waiting for an
    earlier answer. *client_selector* and *server_selector* are random numbers that select the
    client and the first server to try. Without an answer, the client tries the next server every
    *retry_seconds*, and gives up after *timeout_seconds*.
    """

    number: int
    at: float
    command: Command
    client_selector: int = 0
    server_selector: int = 0
    retry_seconds: float = RETRY_SECONDS[0]
    timeout_seconds: float = TIMEOUTS_SECONDS[-1]


def generate_requests(
    seed: int, *, commands: CommandGenerator, rate: float, read_fraction: float, seconds: float
) -> tuple[Request, ...]:
    """
    Return the random requests of a run whose length is given by *seconds*.

    *rate* is the average number of requests per second, of which *read_fraction* are reads. With
    the same seed, a longer run begins with the same requests as a shorter one. The times of the
    requests do not depend on which commands are generated.
    """
    rng = Random(f"{seed}/requests")
    requests: list[Request] = []
    at = 0.0
    while True:
        sample = rng.random()
        if sample >= SIMULTANEOUS_PROBABILITY:
            # The gap is scaled so that requests are 1 / rate apart on average. That average
            # includes the simultaneous requests, whose gap is zero.
            excess = sample - SIMULTANEOUS_PROBABILITY
            gap_probability = 1.0 - SIMULTANEOUS_PROBABILITY
            at += 2.0 / rate * excess / gap_probability**2
        if at >= seconds:
            return tuple(requests)
        number = len(requests) + 1
        is_read = rng.random() < read_fraction
        requests.append(
            Request(
                number=number,
                at=at,
                command=commands.generate(number, is_read=is_read),
                client_selector=rng.randrange(SELECTOR_RANGE),
                server_selector=rng.randrange(SELECTOR_RANGE),
                retry_seconds=rng.choice(RETRY_SECONDS),
                timeout_seconds=rng.choice(TIMEOUTS_SECONDS),
            )
        )


def split_by_client(requests: Sequence[Request], clients: int) -> list[list[Request]]:
    """Split *requests* into one list for each client. *clients* is the number of clients."""
    return [
        [request for request in requests if request.client_selector % clients == n]
        for n in range(clients)
    ]


def populate_requests(machine: StateMachine, key_count: int) -> tuple[Request, ...]:
    """
    Return a tuple with one request, due at time 0, that fills *machine* with *key_count* keys.

    The tuple is empty if *key_count* is 0, or if *machine* cannot be filled.
    """
    command = populate_command(machine, key_count) if key_count else None
    return () if command is None else (Request(number=0, at=0.0, command=command),)


def replace_with_mset(request: Request, machine: StateMachine, key_count: int) -> Request:
    """
    If *request* is a write, replace its command with an MSET of all the initial keys.

    The initial keys are the *key_count* keys that :func:`populate_requests` creates.
    If *machine* cannot be filled with keys, return *request* unchanged.
    """
    command = populate_command(machine, key_count, f"v{request.number}")
    if command is None or machine.is_read(request.command):
        return request
    return replace(request, command=command)


def maybe_replace_with_flushdb(request: Request, machine: StateMachine) -> Request:
    """Turn one write in three into FLUSHDB, which changes keys without naming them."""
    supported_commands = machine.forms
    if request.number % 3 or "FLUSHDB" not in supported_commands:
        return request
    if machine.is_read(request.command):
        return request
    return replace(request, command=with_database(machine, ("FLUSHDB",), request.number))
