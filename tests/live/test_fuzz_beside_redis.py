"""The fuzzer tells the differences from Redis that the manual states from all others."""

import shutil
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest
from tools.fuzz import real_redis
from tools.fuzz.playing import finding_in
from tools.fuzz.servers import Servers
from tools.fuzz.sessions import Session, Step

from multipaxos.instruments.simulation.workloads.redis.declared import FILLINGS
from multipaxos.machines.keyed import COMMANDS

pytestmark = [
    pytest.mark.live,
    pytest.mark.skipif(
        not (shutil.which("redis-server") and shutil.which("cc")),
        reason="redis-server or a C compiler is missing: apt-get install redis-server gcc",
    ),
]

LINES = "SET a 1 EX 9;PTTL a;HGETALL ah;INCR a;APPEND a x;BLPOP q 0"
"""The second needs a clock that stands still, and the third has another order in Redis."""


@pytest.fixture(scope="module")
def redis() -> Iterator[real_redis.Redis]:
    """Start the installed Redis."""
    with real_redis.running("redis-server") as redis:
        yield redis


def played(way: str, redis: real_redis.Redis) -> tuple[str, Counter[str]]:
    """Return the kind of the finding, if any, in a session that sends LINES in that *way*."""
    steps = [Step("alone", one) for one in FILLINGS if one[0] == b"HSET"]
    steps += (
        Step(way, tuple(line.encode().split()))
        for line in LINES.split(";")[: -1 if way == "script" else None]
    )
    steps += [Step("other client", (b"RPUSH", b"q", b"x"))]
    counts = Counter[str]()
    with closing(Servers()) as servers:
        finding = finding_in(Session("proxy", "default", tuple(steps)), servers, redis, counts)
    return "" if finding is None else finding.kind, counts


@pytest.mark.parametrize("way", ["alone", "transaction", "script"])
def test_only_an_unstated_difference_is_a_finding(
    way: str, redis: real_redis.Redis, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Whether it is in a reply, or only in the data."""

    def lazy_append(*_: Any) -> int:
        return 2

    kind, counts = played(way, redis)
    assert (kind, counts["stated: Redis returns them in the order of insertion"]) == ("", 2)

    monkeypatch.setattr(COMMANDS["APPEND"], "function", lazy_append)
    assert played(way, redis)[0].startswith("GET differs from Redis")

    monkeypatch.setattr(COMMANDS["PTTL"], "function", lambda *_: 8999)
    assert played(way, redis)[0].startswith("PTTL differs from Redis")
