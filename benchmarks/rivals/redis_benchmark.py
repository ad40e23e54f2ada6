"""Measures rates with the program redis-benchmark."""

import csv
import subprocess
from collections.abc import Mapping, Sequence
from statistics import median

from benchmarks.rivals.queue_loads import KEYS
from benchmarks.rivals.system import BenchmarkError, require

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

    def rate(endpoint: Endpoint, requests: int) -> float:
        login = ("-a", passwords[endpoint]) if passwords and endpoint in passwords else ()
        return _rate(endpoint, command, clients, requests, login)

    # The program sends a number of requests, so a warm-up finds out how many fill a turn.
    warm_up = 40 * (clients + 4)
    sizes = [max(clients, int(seconds * rate(endpoint, warm_up))) for endpoint in endpoints]
    rounds = [
        [rate(endpoint, size) for endpoint, size in zip(endpoints, sizes, strict=True)]
        for _ in range(repeat)
    ]
    return [median(rates) for rates in zip(*rounds, strict=True)]


def _rate(
    endpoint: Endpoint, command: Sequence[str], clients: int, requests: int, login: Sequence[str]
) -> float:
    if command[0] == "EVAL":
        with AdminClient(endpoint) as admin:
            digest = admin.execute(b"SCRIPT", b"LOAD", command[1].encode())
        command = ("EVALSHA", digest.decode(), *command[2:])
    host, port = endpoint
    options = {"-h": host, "-p": port, "-c": clients, "-n": requests, "-r": KEYS}
    arguments = [str(word) for option in options.items() for word in option]
    # It stops at the first error, so a quick refusal cannot count as a request.
    completed = subprocess.run(  # noqa: S603 - trusted input
        ["redis-benchmark", *arguments, *login, "--csv", *command],  # noqa: S607
        capture_output=True,
        text=True,
        check=False,
    )
    if completed.returncode:
        raise BenchmarkError(f"{command[0]} failed at port {port}: {completed.stderr.strip()}")
    (row,) = csv.DictReader(completed.stdout.splitlines())
    return float(row["rps"])
