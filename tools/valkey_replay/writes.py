"""Draws random writes from what a server says of its commands, in COMMAND DOCS."""

from collections.abc import Iterator
from itertools import chain
from random import Random
from typing import Any

import redis

from multipaxos.valkey.results import REMEDIES

SHORT_SECONDS = 2
"""Whatever expires does so within this time, or not for days."""
LEFT_OUT = {"migrate", "restore", "restore-asking", "pfdebug", "trimslots", "xidmprecord"}
"""Commands for other servers, or that the keeper refuses."""
RARE = {"flushall", "flushdb", "swapdb"}
GROUPS = ("string", "hash", "list", "set", "sorted-set", "stream", "hyperloglog", "geo")
WORDS = ("a", "b", "c", "1", "2")
IDS = ("*", "*", ">", "$", "0", "1", "2", "3", "4-1", "5")
TIES_SHARE = 0.05
SCRIPT = "return redis.pcall(unpack(ARGV))"


class Writes:
    """The writes that the server of *client* knows, which must speak RESP3."""

    def __init__(self, client: redis.Redis, chance: Random, without: frozenset[str]) -> None:
        docs = client.execute_command("COMMAND DOCS")
        for doc in [*docs.values()]:
            docs |= doc.get("subcommands", {})
        names = set(client.execute_command("ACL", "CAT", "write")) - LEFT_OUT - without
        self.docs = {name: docs[name] for name in sorted(names) if name in docs}
        self._chance, self._now = chance, 0.0

    def batch(self, now: float) -> list[list[str]]:
        """Return some commands, perhaps in a transaction or in scripts. *now* is the Unix time."""
        chance, self._now = self._chance, now
        if "sort" in self.docs and chance.random() < TIES_SHARE:
            return self._sort_with_ties()
        # Commands of one type must meet often, and also meet those for any key, such as RENAME.
        group = chance.choice([doc["group"] for doc in self.docs.values()])
        names = [name for name, doc in self.docs.items() if doc["group"] == group] * 4
        names += [name for name, doc in self.docs.items() if doc["group"] == "generic"]
        drawn = [
            one for one in chance.choices(names, k=20) if one not in RARE or chance.random() < 0.02
        ]
        keys = [
            f"{group if group != 'generic' else chance.choice(GROUPS)}:{chance.randrange(12)}"
            for _ in range(2)
        ]
        commands = [
            [*name.split("|"), *self._all(self.docs[name].get("arguments", ()), keys)]
            for name in drawn
        ]
        way = chance.random()
        if way < 0.1:
            # The keeper cannot see into a script, so the manual warns of these commands there.
            commands = [
                command
                if command[0].upper().encode() in REMEDIES
                else ["EVAL", SCRIPT, "0", *command]
                for command in commands
            ]
        elif way < 0.2:
            commands = [["MULTI"], *commands, ["EXEC"]]
        return [["SELECT", chance.choice("0001")], *commands]

    def _sort_with_ties(self) -> list[list[str]]:
        """Sort a collection that is a hash table, by weights that are equal or missing."""
        chance = self._chance
        members = [f"{'long' * 20}-{number}" for number in chance.sample(range(99), 20)]
        scored = [word for member in members for word in ("0", member)]
        fill = chance.choice([["SADD", "ties", *members], ["ZADD", "ties", *scored]])
        weights = [word for one in members[:12] for word in (f"w:{one}", chance.choice("12"))]
        options = chance.sample([["ALPHA"], ["DESC"], ["LIMIT", "2", "9"], ["GET", "#"]], 3)
        target = f"{chance.choice(['list', 'sorted'])}:{chance.randrange(12)}"
        sort = ["SORT", "ties", "BY", "w:*", *chain(*options), "STORE", target]
        moves = [sort, ["LMOVE", target, "taken", "LEFT", "LEFT"]]
        moves = chance.choice([moves, [["MULTI"], *moves, ["EXEC"]]])
        return [["DEL", "ties"], fill, ["MSET", *weights], *moves]

    def _all(self, arguments: Any, keys: list[str]) -> Iterator[str]:
        count = None
        for argument in arguments:
            flags, word = argument.get("flags", ()), argument.get("token")
            if word == "BLOCK" or ("optional" in flags and self._chance.random() < 0.65):
                continue
            yield from [word] if word else []
            if argument["name"] in ("numkeys", "numfields", "numids"):
                yield str(count := self._chance.randint(1, 2))
                continue
            is_repeated = "multiple" in flags and "multiple_token" not in flags
            for _ in range((count or self._chance.randint(1, 2)) if is_repeated else 1):
                yield from self._one(argument, keys)

    def _one(self, argument: Any, keys: list[str]) -> Iterator[str]:
        match argument["type"]:
            case "block":
                yield from self._all(argument["arguments"], keys)
            case "oneof":
                yield from self._all([self._chance.choice(argument["arguments"])], keys)
            case "key":
                yield self._chance.choice(keys)
            case kind if kind != "pure-token":
                yield str(self._chance.choice(self._values(kind, argument["name"].lower())))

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
