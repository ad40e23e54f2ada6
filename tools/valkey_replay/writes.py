"""
Generates random write commands from a Valkey's COMMAND DOCS.

They test the keeper, the process that logs a Valkey's writes in the cluster and replays them. It
wraps the commands in WRAPPERS in scripts, to make their replay deterministic.
"""

from collections.abc import Iterator
from itertools import chain
from random import Random
from typing import Any

import redis

from multipaxos.valkey.deterministic_writes import WRAPPERS

SHORT_SECONDS = 2
"""Whatever expires does so within this time, or not for days."""
LEFT_OUT = {"migrate", "restore", "restore-asking", "pfdebug", "trimslots", "xidmprecord"}
"""Commands for other servers, or that the keeper refuses."""
RARE = {"flushall", "flushdb", "swapdb"}
GROUPS = ("string", "hash", "list", "set", "sorted-set", "stream", "hyperloglog", "geo")
WORDS = ("a", "b", "c", "1", "2")
IDS = ("*", "*", ">", "$", "0", "1", "2", "3", "4-1", "5")
SORT_TIES_FRACTION = 0.05
SCRIPT = "return redis.pcall(unpack(ARGV))"


class WriteGenerator:
    """Generates the writes that the server of *client* supports. The client must use RESP3."""

    def __init__(self, client: redis.Redis, rng: Random, without: frozenset[str]) -> None:
        docs = client.execute_command("COMMAND DOCS")
        for doc in [*docs.values()]:
            docs |= doc.get("subcommands", {})
        names = set(client.execute_command("ACL", "CAT", "write")) - LEFT_OUT - without
        self.docs = {name: docs[name] for name in sorted(names) if name in docs}
        self._rng = rng
        self._now = 0.0

    def batch(self, now: float) -> list[list[str]]:
        """Return some commands, perhaps in a transaction or in scripts. *now* is the Unix time."""
        rng = self._rng
        self._now = now
        if "sort" in self.docs and rng.random() < SORT_TIES_FRACTION:
            return self._sort_with_ties()
        # Commands of one type must often share keys, also with generic commands such as RENAME.
        group = rng.choice([doc["group"] for doc in self.docs.values()])
        names = [name for name, doc in self.docs.items() if doc["group"] == group] * 4
        names += [name for name, doc in self.docs.items() if doc["group"] == "generic"]
        candidates = rng.choices(names, k=20)
        chosen = [name for name in candidates if name not in RARE or rng.random() < 0.02]
        keys = [
            f"{group if group != 'generic' else rng.choice(GROUPS)}:{rng.randrange(12)}"
            for _ in range(2)
        ]
        commands = [
            [
                *name.split("|"),
                *self._generate_arguments(self.docs[name].get("arguments", ()), keys),
            ]
            for name in chosen
        ]
        roll = rng.random()
        if roll < 0.1:
            # The keeper cannot wrap a command inside a script, as the manual warns.
            for index, command in enumerate(commands):
                if command[0].upper().encode() not in WRAPPERS:
                    commands[index] = ["EVAL", SCRIPT, "0", *command]
        elif roll < 0.2:
            commands = [["MULTI"], *commands, ["EXEC"]]
        return [["SELECT", rng.choice("0001")], *commands]

    def _sort_with_ties(self) -> list[list[str]]:
        """Sort a collection that is a hash table, by weights that are equal or missing."""
        rng = self._rng
        members = [f"{'long' * 20}-{number}" for number in rng.sample(range(99), 20)]
        scored = [word for member in members for word in ("0", member)]
        fill = rng.choice([["SADD", "ties", *members], ["ZADD", "ties", *scored]])
        weights = [word for member in members[:12] for word in (f"w:{member}", rng.choice("12"))]
        options = rng.sample([["ALPHA"], ["DESC"], ["LIMIT", "2", "9"], ["GET", "#"]], 3)
        target = f"{rng.choice(['list', 'sorted'])}:{rng.randrange(12)}"
        sort = ["SORT", "ties", "BY", "w:*", *chain(*options), "STORE", target]
        moves = [sort, ["LMOVE", target, "taken", "LEFT", "LEFT"]]
        moves = rng.choice([moves, [["MULTI"], *moves, ["EXEC"]]])
        return [["DEL", "ties"], fill, ["MSET", *weights], *moves]

    def _generate_arguments(self, arguments: Any, keys: list[str]) -> Iterator[str]:
        count = None
        for argument in arguments:
            flags = argument.get("flags", ())
            keyword = argument.get("token")
            if keyword == "BLOCK" or ("optional" in flags and self._rng.random() < 0.65):
                continue
            if keyword:
                yield keyword
            if argument["name"] in ("numkeys", "numfields", "numids"):
                count = self._rng.randint(1, 2)
                yield str(count)
                continue
            is_repeated = "multiple" in flags and "multiple_token" not in flags
            for _ in range((count or self._rng.randint(1, 2)) if is_repeated else 1):
                yield from self._generate_argument(argument, keys)

    def _generate_argument(self, argument: Any, keys: list[str]) -> Iterator[str]:
        match argument["type"]:
            case "block":
                yield from self._generate_arguments(argument["arguments"], keys)
            case "oneof":
                yield from self._generate_arguments([self._rng.choice(argument["arguments"])], keys)
            case "key":
                yield self._rng.choice(keys)
            case kind if kind != "pure-token":
                yield str(self._rng.choice(self._values(kind, argument["name"].lower())))

    def _values(self, kind: str, name: str) -> Any:
        if "seconds" in name or kind == "unix-time":
            unit = 1000 if "milli" in name else 1
            start = self._now if "unix" in name + kind else 0
            return [
                int((start + seconds) * unit) for seconds in (0.002, 0.02, 1, SHORT_SECONDS, 10**6)
            ]
        by_name = {
            "timeout": ["0.001"],
            "id": IDS,
            "last-id": IDS,
            "threshold": range(5),
            "group": "g",
            "encoding": ["u8", "i5"],
        }
        by_kind = {"integer": (-1, 0, 1, 1, 2), "double": (-1.5, 0, 0.1, 2)}
        return by_name.get(name) or by_kind.get(kind) or (*WORDS, "long" * 20)
