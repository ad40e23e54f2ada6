"""
One round of the replay test for keepers, which run a Valkey and log its writes in the cluster.

The primary gets random writes. Once all short TTLs have expired, a standby replays the log, and
must end up with the same data.
"""

import time
from collections import Counter
from collections.abc import Sequence
from random import Random
from typing import Any

import redis
from harness.live.keepers import KeeperProcess
from tools.valkey_replay.writes import SHORT_SECONDS, WriteGenerator

DATABASES = range(3)
READS = {
    "string": ["GET"],
    "list": ["LRANGE", 0, -1],
    "set": ["SORT_RO", "ALPHA"],
    "zset": ["ZRANGE", 0, -1, "WITHSCORES"],
    "hash": ["HGETALL"],
    "stream": ["XRANGE", "-", "+"],
    "array": ["ARSCAN", 0, 1000],
    "vectorset": ["VCARD"],
}


class RandomWriteRound:
    """The writes generated from one *seed*, excluding the commands in *without*."""

    def __init__(self, seed: int, without: frozenset[str] = frozenset()) -> None:
        self._rng = Random(seed)
        self._without = without
        self.history: list[str] = []
        self.counts = Counter[str]()
        """How often each command has succeeded."""

    def run(
        self,
        primary: KeeperProcess,
        standby: KeeperProcess,
        *,
        batches: int,
        late_seconds: float = 0,
    ) -> list[str]:
        """Start *standby* late, kill *primary*, and return the keys that differ."""
        with _client(primary) as client:
            client.execute_command("FLUSHALL")
            writes = WriteGenerator(client, self._rng, self._without)
            for _ in range(batches):
                self._send(client, writes.batch(time.time()))
        all_expired = time.time() + SHORT_SECONDS + late_seconds
        primary.wait(lambda: time.time() > all_expired)
        before = dump_keys(primary)
        standby.start()
        standby.wait_until_ready()
        primary.stop()
        standby.wait(lambda: standby.metric("primary") == 1)
        after = dump_keys(standby)
        keys = sorted(key for key in before | after if before.get(key) != after.get(key))
        return [f"{key}: {before.get(key)} has become {after.get(key)}" for key in keys]

    def _send(self, client: redis.Redis, commands: Sequence[Sequence[str]]) -> None:
        pipeline = client.pipeline(transaction=False)
        for command in commands:
            pipeline.execute_command(*command)
        for command, reply in zip(commands, pipeline.execute(raise_on_error=False), strict=True):
            if not isinstance(reply, Exception):
                self.counts[command[0]] += 1
                self.history.append(f"{time.time():.3f} {' '.join(command)} -> {reply!r}")


def dump_keys(keeper: KeeperProcess) -> dict[tuple[int, str], Any]:
    """Return all keys with their values and expiries."""
    entries = {}
    with _client(keeper) as client:
        execute = client.execute_command
        for database in DATABASES:
            execute("SELECT", database)
            for key in execute("KEYS", "*"):
                kind = execute("TYPE", key)
                name, *options = READS.get(kind, ["DUMP"])
                # A hash whose fields have all expired may linger.
                if (value := execute(name, key, *options)) not in ({}, None):
                    entries[database, key] = (
                        value,
                        execute("PEXPIRETIME", key),
                        _read_metadata(execute, kind, key, value),
                    )
    return entries


def _read_metadata(execute: Any, kind: str, key: str, value: Any) -> Any:
    if kind == "hash" and execute("COMMAND INFO", "HPEXPIRETIME")[0]:
        return execute("HPEXPIRETIME", key, "FIELDS", len(value), *sorted(value))
    groups = execute("XINFO", "GROUPS", key) if kind == "stream" else ()
    return [
        (group["name"], group["last-delivered-id"], execute("XPENDING", key, group["name"]))
        for group in groups
    ]


def _client(keeper: KeeperProcess) -> redis.Redis:
    client = keeper.client(protocol=3, decode_responses=True, encoding="latin-1")
    client.response_callbacks.clear()
    return client
