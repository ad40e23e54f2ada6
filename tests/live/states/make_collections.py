"""
Archives an older release's state files with Redis collections, for compatibility tests.

Usage: ``python make_collections.py MULTIPAXOS COMMIT [DATABASE]``

MULTIPAXOS is the executable of an environment in which COMMIT is installed. DATABASE is the Redis
database number (default: 0). Server A stores its state in a log file, and B in SQLite. Both restart
halfway, so their files have a checkpoint as well as links to replay.
"""

import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import redis

STORAGES = {"A": "log", "B": "sqlite"}
ELEMENTS = [f"n{number}" for number in range(600)]


@contextmanager
def running_servers(multipaxos: str, directory: Path, db: int) -> Iterator[redis.Redis]:
    """Run the servers in *directory*, and yield a client."""
    options = ["--config", "cluster.toml", "--state-dir", "state", "--state-machine", "dictionary"]
    servers = [
        subprocess.Popen(
            [multipaxos, "server", uid, "--storage-format", storage_format, "--quiet", *options],
            cwd=directory,
        )
        for uid, storage_format in STORAGES.items()
    ]
    try:
        set_command = [multipaxos, "set", "--config", "cluster.toml", "text", "plain"]
        while subprocess.run(set_command, cwd=directory, check=False).returncode:
            time.sleep(0.2)
        yield redis.Redis(port=18001, db=db)
        redis.Redis(port=18002, db=db).set("text", "last")
        redis.Redis(port=18001, db=db).get("text")
    finally:
        for server in servers:
            server.terminate()
            server.wait()


def main(multipaxos: str, commit: str, database: str = "0") -> None:
    """Write what tests/runtime/test_older_states.py expects."""
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        (directory / "cluster.toml").write_text(
            'cluster = "old"\n'
            + "".join(
                f'[servers.{uid}]\npeer = "127.0.0.1:1810{n}"\nclient = "127.0.0.1:1800{n}"\n'
                for n, uid in enumerate(STORAGES, 1)
            )
        )
        with running_servers(multipaxos, directory, int(database)) as client:
            client.rpush("list", *ELEMENTS)
            client.hset("hash", mapping={name: name.upper() for name in ELEMENTS})
            client.sadd("set", *ELEMENTS)
            client.zadd("zset", {name: -index / 4 for index, name in enumerate(ELEMENTS)})
            client.rpush("small", b"\xff\x00", "two\nlines\t", "")
            client.expire("small", 10**9)
            for _ in range(8):  # Enough for a checkpoint of the database.
                client.delete(*(["missing" * 100] * 200))
        with running_servers(multipaxos, directory, int(database)) as client:
            client.lmove("list", "list")
            client.hdel("hash", "n7")
            client.smove("set", "single", "n7")
            client.zadd("zset", {"n7": float("inf")})
            backup = [multipaxos, "backup", "--config", "cluster.toml", "state/old.backup"]
            subprocess.run(backup, cwd=directory, check=True)
        with tarfile.open(Path(__file__).with_name(f"{commit}-collections.tar.xz"), "w:xz") as tar:
            for file in sorted((directory / "state").iterdir()):
                tar.add(file, file.name)


if __name__ == "__main__":
    main(*sys.argv[1:])
