"""Drawn commands get the same replies from a real Redis: alone, in MULTI and in a script."""

import shutil
import socket
import subprocess
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any

import hiredis
import pytest
from tests.commands.drawing import HELD, Drawing, Words
from tests.commands.test_every_way import SERVED, WAYS, has_wrong_number
from tests.commands.ways import Store, encoded, plain

from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.syntax import NO_TIME_OF_DAY
from multipaxos.machines.texts import text_of

pytestmark = [
    pytest.mark.live,
    pytest.mark.skipif(
        not shutil.which("redis-server"),
        reason="redis-server is missing: apt-get install redis-server",
    ),
]

DAY = 86_400_000
OWN_REPLIES = (b"DBSIZE", b"MEMORY", b"RANDOMKEY", b"SCAN")
"""Their replies depend on how a server holds its keys, or when it removes expired ones."""


class Redis:
    """A connection to a real Redis."""

    def __init__(self, connection: socket.socket) -> None:
        """Use the open *connection*."""
        self._connection, self._reader = connection, hiredis.Reader()

    def send(self, commands: Sequence[Words]) -> list[Any]:
        """Send *commands* at once, and return their replies."""
        self._connection.sendall(encoded(commands))
        replies: list[Any] = []
        while len(replies) < len(commands):
            reply = self._reader.gets()
            if reply is False:
                self._reader.feed(self._connection.recv(2**16))
            else:
                replies.append(plain(reply))
        return replies


@pytest.fixture(scope="module")
def redis() -> Iterator[Redis]:
    """Start Redis on a socket of its own."""
    with TemporaryDirectory() as directory, socket.socket(socket.AF_UNIX) as connection:
        path = str(Path(directory, "redis"))
        words = [
            "redis-server",
            "--port",
            "0",
            "--unixsocket",
            path,
            "--save",
            "",
            "--databases",
            "1",
        ]
        with subprocess.Popen(words, stdout=subprocess.DEVNULL, cwd=directory) as process:
            while connection.connect_ex(path):
                assert process.poll() is None, "Redis did not start"
                time.sleep(0.01)
            yield Redis(connection)
            process.terminate()


def comparable(command: Words, reply: Any) -> Any:
    """Return *reply* without what may differ: the order of keys, the clock, an error's words."""
    if isinstance(reply, str):
        return reply.split()[0]
    if SERVED[command[0].decode()].tells_time and reply >= 0:
        milliseconds = reply if command[0].startswith(b"P") else 1000 * reply
        return round(milliseconds / DAY)
    return sorted(reply) if command[0] == b"KEYS" else reply


def is_comparable(command: Words) -> bool:
    """Tell whether Redis should agree. FLUSHDB spares held locks; servers add arguments."""
    fault = Dictionary().refusal(tuple(map(text_of, command)))
    if command[0] == b"GETEX" and fault not in (None, NO_TIME_OF_DAY):
        return False  # Redis looks for the key before it checks the time.
    syntax = SERVED[command[0].decode()].syntax
    has_supplied = syntax.supplied is not None and len(command) > 1 + len(syntax.needed)
    return not (
        has_wrong_number(command) or has_supplied or HELD in command or command[0] in OWN_REPLIES
    )


@pytest.mark.parametrize("way", ["alone", "transaction", "script"])
def test_redis_gives_the_same_replies(redis: Redis, way: str) -> None:
    """To every command that it has. Times are days apart, so that the clocks do not matter."""
    (known,) = redis.send([(b"COMMAND", b"INFO", *map(str.encode, SERVED))])
    shared = {name: one for (name, one), info in zip(SERVED.items(), known, strict=True) if info}
    drawing, ours = Drawing(Random(way), shared, milliseconds=DAY), Store()
    # Absolute times lie between the relative ones, so that GT and LT have clear answers.
    drawing.now = time.time_ns() // 10**9 * 1000 + DAY // 5
    redis.send([(b"FLUSHALL",)])

    def draw() -> Words:
        # Nor are two relative ones equal: the later is the longer, however the clocks run.
        drawing.longer += 1000
        return drawing.command()

    for _ in range(150):
        group = [one for one in (draw() for _ in range(6)) if is_comparable(one)]
        group.append((b"KEYS", b"*"))

        found, wanted = (WAYS[way](store, group) for store in (ours, redis))

        assert [*map(comparable, group, found)] == [*map(comparable, group, wanted)], group
