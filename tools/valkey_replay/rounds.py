"""One round: random writes at the primary, a late replay at a new keeper, and the comparison."""

import time
from collections import Counter
from collections.abc import Sequence
from random import Random
from typing import Any

import redis
from tests.live.keepers import Keeper
from tools.valkey_replay.writes import SHORT_SECONDS, Writes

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


class Round:
    """The writes of one *seed*, without some commands."""

    def __init__(self, seed: int, without: frozenset[str] = frozenset()) -> None:
        self._chance, self._without = Random(seed), without
        self.history: list[str] = []
        self.counts = Counter[str]()
        """How often each command has succeeded."""

    def play(
        self, primary: Keeper, heir: Keeper, *, batches: int, late_seconds: float = 0
    ) -> list[str]:
        """Start *heir* late, kill *primary*, and return the keys that differ."""
        with _client(primary) as client:
            client.execute_command("FLUSHALL")
            writes = Writes(client, self._chance, self._without)
            for _ in range(batches):
                self._send(client, writes.batch(time.time()))
        all_expired = time.time() + SHORT_SECONDS + late_seconds
        primary.wait(lambda: time.time() > all_expired)
        before = data_at(primary)
        heir.start()
        heir.wait_until_ready()
        primary.end()
        heir.wait(lambda: heir.metric("primary") == 1)
        after = data_at(heir)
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


def data_at(keeper: Keeper) -> dict[tuple[int, str], Any]:
    """Return all keys with their values and expiries."""
    found = {}
    with _client(keeper) as client:
        ask = client.execute_command
        for database in DATABASES:
            ask("SELECT", database)
            for key in ask("KEYS", "*"):
                name, *options = READS.get(kind := ask("TYPE", key), ["DUMP"])
                # A hash whose fields have all expired may linger.
                if (value := ask(name, key, *options)) not in ({}, None):
                    found[database, key] = (
                        value,
                        ask("PEXPIRETIME", key),
                        _more(ask, kind, key, value),
                    )
    return found


def _more(ask: Any, kind: str, key: str, value: Any) -> Any:
    if kind == "hash" and ask("COMMAND INFO", "HPEXPIRETIME")[0]:
        return ask("HPEXPIRETIME", key, "FIELDS", len(value), *sorted(value))
    groups = ask("XINFO", "GROUPS", key) if kind == "stream" else ()
    return [
        (one["name"], one["last-delivered-id"], ask("XPENDING", key, one["name"])) for one in groups
    ]


def _client(keeper: Keeper) -> redis.Redis:
    client = keeper.client(protocol=3, decode_responses=True, encoding="latin-1")
    client.response_callbacks.clear()
    return client
