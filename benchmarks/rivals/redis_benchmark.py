"""Measures rates with the program redis-benchmark."""

import csv
import subprocess
from collections.abc import Mapping, Sequence
from statistics import median

from benchmarks.rivals.queue_loads import KEYS
from benchmarks.rivals.system import RivalError, require

from multipaxos.instruments.bench.admin_client import AdminClient
from multipaxos.instruments.bench.plan import Endpoint


def median_rates(
    endpoints: Sequence[Endpoint],
    command: Sequence[str],
    *,
    clients: int,
    seconds: float,
    repeat: int,
    passwords: Mapping[Endpoint, str] | None = None,
) -> list[float]:
    """Return the requests per second of each of the *endpoints*, which take turns of *seconds*."""
    require("redis-benchmark", package="redis-tools")

    def rate(at: Endpoint, requests: int) -> float:
        login = ("-a", passwords[at]) if passwords and at in passwords else ()
        return _rate(at, command, clients, requests, login)

    # The program sends a number of requests, so a warm-up finds out how many fill a turn.
    warm_up = 40 * (clients + 4)
    sizes = [max(clients, int(seconds * rate(at, warm_up))) for at in endpoints]
    turns = [
        [rate(at, size) for at, size in zip(endpoints, sizes, strict=True)] for _ in range(repeat)
    ]
    return [median(rates) for rates in zip(*turns, strict=True)]


def _rate(
    endpoint: Endpoint, command: Sequence[str], clients: int, requests: int, login: Sequence[str]
) -> float:
    if command[0] == "EVAL":
        with AdminClient(endpoint) as admin:
            digest = admin.ask(b"SCRIPT", b"LOAD", command[1].encode())
        command = ("EVALSHA", digest.decode(), *command[2:])
    host, port = endpoint
    options = {"-h": host, "-p": port, "-c": clients, "-n": requests, "-r": KEYS}
    words = [str(word) for option in options.items() for word in option]
    # It stops at the first error, so a quick refusal cannot count as a request.
    done = subprocess.run(  # noqa: S603 - the program and its arguments stand here
        ["redis-benchmark", *words, *login, "--csv", *command],  # noqa: S607
        capture_output=True,
        text=True,
        check=False,
    )
    if done.returncode:
        raise RivalError(f"{command[0]} failed at port {port}: {done.stderr.strip()}")
    (row,) = csv.DictReader(done.stdout.splitlines())
    return float(row["rps"])
