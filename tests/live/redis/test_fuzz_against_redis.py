"""
Tests of the differential fuzzer, which sends the same commands to multipaxos and to Redis.

It only counts differences that the manual documents ("stated"), and reports any other as a finding.
"""

import shutil
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest
from tools.fuzz import real_redis
from tools.fuzz.servers import Servers
from tools.fuzz.session_runner import run_session
from tools.fuzz.sessions import Session, Step

from multipaxos.instruments.simulation.workloads.redis.command_generator import SETUP_COMMANDS
from multipaxos.machines.keyed_machine import COMMANDS

pytestmark = [
    pytest.mark.live,
    pytest.mark.skipif(
        not (shutil.which("redis-server") and shutil.which("cc")),
        reason="redis-server or a C compiler is missing: apt-get install redis-server gcc",
    ),
]

COMMAND_LINES = "SET a 1 EX 9;PTTL a;HGETALL ah;INCR a;APPEND a x;BLPOP q 0"
"""PTTL needs a frozen clock, and HGETALL returns its fields in another order in Redis."""


@pytest.fixture(scope="module")
def redis() -> Iterator[real_redis.Redis]:
    """Start the installed Redis."""
    with real_redis.running("redis-server") as redis:
        yield redis


def fuzz_against_redis(mode: str, redis: real_redis.Redis) -> tuple[str, Counter[str]]:
    """Send COMMAND_LINES in *mode*. Return the finding's kind ("" if none) and the counters."""
    steps = [Step("alone", command) for command in SETUP_COMMANDS if command[0] == b"HSET"]
    lines = COMMAND_LINES.split(";")
    if mode == "script":
        lines.pop()  # A script cannot block in BLPOP.
    steps += (Step(mode, tuple(line.encode().split())) for line in lines)
    steps += [Step("other client", (b"RPUSH", b"q", b"x"))]
    counts = Counter[str]()
    with closing(Servers()) as servers:
        # The commands go through our Redis proxy.
        finding = run_session(
            Session(route="proxy", user="default", steps=tuple(steps)), servers, redis, counts
        )
    kind = "" if finding is None else finding.kind
    return kind, counts


@pytest.mark.parametrize("mode", ["alone", "transaction", "script"])
def test_the_fuzzer_reports_only_undocumented_differences_from_redis(
    mode: str, redis: real_redis.Redis, monkeypatch: pytest.MonkeyPatch
) -> None:
    def append_without_writing(*_: Any) -> int:
        return 2

    kind, counts = fuzz_against_redis(mode, redis)
    assert kind == ""
    assert [count for text, count in counts.items() if "order of insertion" in text] == [2]

    monkeypatch.setattr(COMMANDS["APPEND"], "function", append_without_writing)
    assert fuzz_against_redis(mode, redis)[0].startswith("GET differs from Redis")

    monkeypatch.setattr(COMMANDS["PTTL"], "function", lambda *_: 8999)
    assert fuzz_against_redis(mode, redis)[0].startswith("PTTL differs from Redis")
