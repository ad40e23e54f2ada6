"""
How long short requests can hold up a real server: ``python benchmarks/stalls.py``. It needs Linux.

The state has a million keys, half of which expire, and values of 2 MB. Each row repeats some
commands in just under 64 KiB: as a pipeline, or in a transaction that writes. Meanwhile one client
watches all keys, and another sends PING. A stall is the server's processor time between two PONGs.
The exit code is 1 if one is longer than 0.25 s.
"""

import argparse
import select
import socket
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from random import Random
from typing import Any

import hiredis
from redis import Redis

from multipaxos import connect
from multipaxos.configuration.config import Config
from multipaxos.instruments.cli.processes import (
    ServerProcess,
    end_all,
    loopback_servers,
    write_config,
)

SECONDS_MAX = 0.25
REQUEST_BYTES = 64_000
AFTERMATH_SECONDS = 5.0
"""How long the last row is watched after its reply: the old state is freed later."""
SLOW_REPEATS = 100
"""A server divides a pipeline, so more commands on a long value would only take longer."""
SIZE = 2_000_000
VALUES = {
    "text": b"x" * SIZE,
    "accents": "é".encode() * (SIZE // 2),
    "emoji": "😀x".encode() * (SIZE // 5),
    "binary": Random(1).randbytes(SIZE),
}
WIDE = "[\x01-\uffff]"
ON_A_VALUE = (
    *("APPEND {} x", "SETRANGE {} 5 x", "GETRANGE {} -3 -2", "STRLEN {}", "FINGERPRINT {}"),
    *("RENAME {} r; RENAME r {}", "COPY {} c REPLACE", "EXPIRE {} 9999; PERSIST {}", "INCR {}"),
    *("LOCK l {} t v 9", "SETNX {} x", "MEMORY USAGE {}", "MULTIPAXOS STALE FINGERPRINT {}"),
)
OTHERS = (
    *("DBSIZE", "INCRBYFLOAT digits 1", "INCRBYFLOAT junk 1", "INCRBYFLOAT tiny 1e-99999"),
    *("DEL s; SETRANGE s 1999999 x", "COMMAND", "COMMAND DOCS", "COMMAND COUNT", "INFO"),
    *("MULTIPAXOS STATUS", "MULTIPAXOS MEMBERS", "CLIENT LIST", "CONFIG GET *"),
    *(f"COMMAND LIST FILTERBY PATTERN {WIDE * 18}#", "COMMAND INFO" + " get" * 7000),
    "PSUBSCRIBE" + f" {WIDE * 50}#" * 128,
    "PSUBSCRIBE" + f" {'*?' * 125}#" * 128,
    "WATCH" + " text accents emoji binary" * 60,
)
WALKS = (
    *("KEYS nothing", "RANDOMKEY", "SCAN 0", "GETPREFIX nothing", "MULTIPAXOS STALE KEYS nothing"),
    *(f"KEYS {WIDE * 200}", "KEYS " + "[" * 1024, "KEYS *" + "x" * 1000 + "y"),
)
"""These are sent twice only: a pipeline of them would take an hour, though it holds up nobody."""
LAST = "FLUSHDB"

pack: Callable[[tuple[Any, ...]], bytes] = hiredis.pack_command


def request_of(commands: str, *, is_transaction: bool, at_most: int) -> tuple[bytes, int]:
    """Return *commands*, repeated to fill 64 KiB, and the number of replies. Each # differs."""
    numbers = iter(range(10**6))
    words = [one.split() for one in commands.split(";")]
    count = REQUEST_BYTES // sum(4 + sum(len(word.encode()) + 7 for word in one) for one in words)
    each = [
        tuple(word.replace("#", str(next(numbers))) for word in one)
        for one in words * min(max(1, count), at_most)
    ]
    if is_transaction:
        each = [("MULTI",), ("INCR", "n"), *each, ("EXEC",)]
    return b"".join(map(pack, each)), len(each)


class Probe:
    """Finds the stalls of the server *pid*, which listens at *port*."""

    def __init__(self, pid: int, port: int) -> None:
        """Connect the client that sends PING, and the one that watches."""
        self._clock = ~pid << 3 | 2  # What clock_getcpuclockid returns.
        self._address = "127.0.0.1", port
        self._ping = socket.create_connection(self._address)
        self._watcher = socket.create_connection(self._address)

    def watch(self, link: int) -> None:
        """Begin to watch a prefix, which makes the server work out all changes."""
        words = ("MULTIPAXOS", "WATCH", link + 1, 0, "PREFIX", "watched")
        self._watcher.sendall(pack(words))

    def stalls(self, request: bytes, replies: int, seconds: float) -> Iterator[float]:
        """Send *request*; yield stalls until it has its *replies*, and for at least *seconds*."""
        reader, until = hiredis.Reader(), time.monotonic() + seconds
        with socket.create_connection(self._address) as client:
            last = time.clock_gettime(self._clock)
            client.sendall(request)
            while replies > 0 or time.monotonic() < until:
                if select.select([client], [], [], 0.002)[0]:
                    reader.feed(client.recv(2**22))
                    while reader.gets() is not False:
                        replies -= 1
                self._ping.sendall(b"PING\r\n")
                self._ping.recv(64)
                before, last = last, time.clock_gettime(self._clock)
                yield last - before


def fill(client: Any, count: int) -> None:
    """Write *count* keys, a held lock and the long values."""
    for begin in range(0, count, 8000):
        client.mset({f"key{number}": f"v{number}" for number in range(begin, begin + 8000)})
        expiring = [("3", "EXPIRE", f"key{at}", "9999") for at in range(begin, begin + 8000, 2)]
        client.execute_command("TRANSACTION", *(word for one in expiring for word in one))
    client.mset({"x" * 4000 + str(number): "v" for number in range(700)})
    for key, value in {**VALUES, "digits": "1" * 4900, "junk": "1" * 5000 + "x"}.items():
        client.set(key, value)
    client.set("lock", '{"holder": "ann", "hold": "5f"}', ex=9999)


def measure(probe: Probe, wanted: str) -> Sequence[tuple[float, str, str]]:
    """Return the longest stall of each row whose commands contain *wanted*."""
    on_values = [one.replace("{}", key) for one in ON_A_VALUE for key in VALUES]
    rows = []
    for commands in (one for one in (*on_values, *OTHERS, *WALKS, LAST) if wanted in one.upper()):
        for way in ("pipeline", "MULTI"):
            is_slow = commands in on_values and way == "pipeline"
            at_most = 2 if commands in WALKS else SLOW_REPEATS if is_slow else REQUEST_BYTES
            request = request_of(commands, is_transaction=way == "MULTI", at_most=at_most)
            seconds = AFTERMATH_SECONDS if commands == LAST else 0
            rows.append((max(probe.stalls(*request, seconds)), way, commands))
    return rows


def main() -> int:
    """Print the longest stalls."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--only", default="", help="send only the rows with this word")
    options = parser.parse_args()
    servers = loopback_servers("A")
    address = servers["A"].client
    with tempfile.TemporaryDirectory() as directory:
        config = Path(directory, "cluster.toml")
        write_config(config, Config(cluster="stalls", servers=servers))
        arguments = ["--config", str(config), "--state-dir", directory, "--elect-master", "--quiet"]
        process = ServerProcess("A", arguments)
        try:
            with connect(str(address), timeout_seconds=60) as store:
                store.set("ready", "yes")
            with Redis(port=address.port, socket_timeout=600) as client:
                fill(client, options.keys)
                probe = Probe(process.pid, address.port)
                probe.watch(int(client.info()["link"]))
            rows = measure(probe, options.only.upper())
        finally:
            end_all([process])
    for seconds, way, commands in sorted(rows, reverse=True)[:12]:
        sys.stdout.write(f"{seconds:6.3f} s  {way:9}{commands[:40]!a}\n")
    return int(max(rows)[0] > SECONDS_MAX)


if __name__ == "__main__":
    sys.exit(main())
