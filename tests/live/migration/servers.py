"""Helpers for testing ``multipaxos migrate``, which copies keys between Redis and a cluster."""

import itertools
import shutil
import socket
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result
from redis import Redis, RedisError
from redis.backoff import NoBackoff
from redis.retry import Retry

from multipaxos.cli import main
from multipaxos.instruments.cli.server_harness import free_ports, wait_until
from multipaxos.migration import chunks
from multipaxos.migration.passes import Migration

PYTEST_MARKS = [
    pytest.mark.live,
    pytest.mark.skipif(
        not shutil.which("redis-server"),
        reason="redis-server is missing: apt-get install redis-server",
    ),
]

DAY_SECONDS = 86_400
BINARY = bytes(range(256))
# "\0mpx64:" is the prefix with which our servers mark values that they store in base64.
EDGE_CASE_VALUES = [b"", b"\0mpx64:", BINARY, "é\r\n".encode()]
LARGE_ELEMENT_COUNT = chunks.FIRST_READ_ELEMENTS + chunks.ELEMENTS_MAX + 1
"""A collection of this size takes three reads."""


def wait_for(condition: Callable[[], object]) -> None:
    """Wait until *condition* is true. A RedisError counts as false."""

    def holds() -> bool:
        with suppress(RedisError):
            return bool(condition())
        return False

    assert wait_until(holds, seconds=60)


@contextmanager
def running_redis(
    directory: Path, *options: str, is_ready: Callable[[Any], object] = Redis.ping
) -> Iterator[Any]:
    """Run an empty Redis with these *options*, and yield its client."""
    (port,) = free_ports(1, socket.SOCK_STREAM)
    command = ["redis-server", *options, "--port", str(port), "--bind", "127.0.0.1", "--save", ""]
    with (
        subprocess.Popen(command, stdout=subprocess.DEVNULL, cwd=directory) as process,
        Redis("127.0.0.1", port, protocol=2, retry=Retry(NoBackoff(), 0)) as client,
    ):
        try:
            wait_for(lambda: is_ready(client))
            yield client
        finally:
            process.kill()


def endpoint_of(client: Any) -> tuple[str, int]:
    """Return the host and port of *client*'s server."""
    options = client.connection_pool.connection_kwargs
    return options["host"], options["port"]


def url_of(client: Any) -> str:
    """Return the URL of *client*'s server."""
    return "redis://{}:{}".format(*endpoint_of(client))


def database_client(client: Any, number: int) -> Any:
    """Return a client of another database of the same server."""
    return Redis(*endpoint_of(client), db=number, protocol=2)


def migrate(source: Any, target: Any, *options: str) -> Result:
    """Run ``multipaxos migrate``. *source* and *target* are clients or addresses."""
    urls = [server if isinstance(server, str) else url_of(server) for server in (source, target)]
    return CliRunner().invoke(main, ["migrate", *urls, *options], catch_exceptions=False)


def fill_with_all_types(client: Any, count: int = LARGE_ELEMENT_COUNT) -> None:
    """Write each type, short and long, with odd bytes, and with and without an expiry."""
    for size, suffix in itertools.product((0, count), (b"", b":ends:\xff")):
        elements = [*EDGE_CASE_VALUES, *(b"%d" % number for number in range(size))]
        key_suffix = b"%d" % size + suffix
        client.set(b"string" + key_suffix, b"".join(elements))
        client.rpush(b"list" + key_suffix, *elements, *EDGE_CASE_VALUES)
        client.sadd(b"set" + key_suffix, *elements)
        client.hset(
            b"hash" + key_suffix, mapping=dict(zip(elements, reversed(elements), strict=True))
        )
        scores = itertools.cycle(["0.1", "-inf", "1e300", "3"])
        client.zadd(b"zset" + key_suffix, dict(zip(elements, scores, strict=False)))
    client.set(b"", b"")
    for key in client.keys("*:ends:*"):
        client.expire(key, DAY_SECONDS)


def read_all_keys(client: Any) -> dict[bytes, Any]:
    """Read everything without the code under test; expiries in hours."""

    def read_stream(key: bytes) -> Any:
        groups = client.xinfo_groups(key)
        pending = [client.xpending_range(key, group["name"], "-", "+", 9999) for group in groups]
        for row in itertools.chain(*pending):
            row["time_since_delivered"] //= 3_600_000
        return client.xrange(key), client.xinfo_stream(key)["last-generated-id"], groups, pending

    readers = {
        b"string": client.get,
        b"list": lambda key: client.lrange(key, 0, -1),
        b"set": client.smembers,
        b"hash": client.hgetall,
        b"zset": lambda key: client.zrange(key, 0, -1, withscores=True),
        b"stream": read_stream,
    }
    return {
        key: (readers[client.type(key)](key), round(client.ttl(key) / 3600))
        for key in client.keys("*")
    }


def create_user_url(client: Any, *rules: str) -> str:
    """Give *client*'s Redis a user with these ACL *rules*, and return that user's URL."""
    client.execute_command("ACL", "SETUSER", "ann", "on", ">sesame", *rules)
    return "redis://ann:sesame@{}:{}".format(*endpoint_of(client))


def run_before_phase(
    monkeypatch: pytest.MonkeyPatch, name: str, action: Callable[[], object]
) -> None:
    """Have *action* happen just before the method of Migration with this *name*."""
    method = getattr(Migration, name)

    def wrapper(*arguments: Any, **options: Any) -> Any:
        action()
        return method(*arguments, **options)

    monkeypatch.setattr(Migration, name, wrapper)
