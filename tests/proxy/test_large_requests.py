"""Tests of the size limits: by default 16 MiB per value, and very many arguments per command."""

from random import Random

import pytest
from harness.virtual.clients import Client
from harness.virtual.cluster import Cluster
from harness.virtual.proxy import ProxyHarness

from multipaxos.front_end.commands import actions
from multipaxos.machines.pipelines import LargeRequest
from multipaxos.machines.texts.sizes import VALUE_LIMIT_DEFAULT as LIMIT

pytestmark = pytest.mark.no_coverage

PATTERNS = {"binary": Random(0).randbytes(4096), "emoji": "😀".encode(), "escapes": b"\x1f"}
ARGUMENT_COUNT = 100_000


def with_raw_replies(client: Client) -> Client:
    """Make *client* return its replies as bytes."""
    client.decode = lambda reply: reply
    return client


@pytest.mark.sampled(every=2)
@pytest.mark.slow
@pytest.mark.parametrize("kind", PATTERNS)
def test_a_value_may_have_16_mib_of_any_bytes(
    cluster: Cluster, harness: ProxyHarness, kind: str
) -> None:
    value = PATTERNS[kind] * (LIMIT // len(PATTERNS[kind]))
    client = with_raw_replies(harness.connect())

    assert client.ask("SET", "k", value[:-4]) == b"OK"
    assert client.ask("APPEND", "k", value[-4:]) == LIMIT

    is_same = with_raw_replies(cluster.connect(cluster.followers[0])).ask("GET", "k") == value
    assert is_same
    for longer in (("APPEND", "k", "x"), ("SET", "k", value + b"x")):
        assert "limits.value_bytes_max" in str(client.ask(*longer))


@pytest.mark.slow
def test_a_script_and_a_collection_take_a_large_value() -> None:
    """Set members have a lower limit, because the B-tree's branch pages repeat them."""
    value = PATTERNS["binary"] * 4096
    client = with_raw_replies(Cluster(uids="A").connect())

    assert client.ask("EVAL", "return redis.call('RPUSH', 'q', ARGV[1])", 0, value) == 1
    assert client.ask("HSET", "h", "f", value) == 1
    assert client.ask("XADD", "s", "1-1", "f", value) == b"1-1"

    found = client.ask("LPOP", "q"), client.ask("HGET", "h", "f")
    are_same = [*found, client.ask("XRANGE", "s", "-", "+")[0][1][1]] == [value] * 3
    assert are_same
    assert "at most 4194304" in str(client.ask("SADD", "set", value[: 2**22 + 1]))
    assert "control characters" in str(client.ask("RPUSH", "q", b"\x1f" * 10 * 2**20))


@pytest.mark.slow
def test_a_set_of_few_long_members_can_be_scanned() -> None:
    """Reading the whole set would exceed the limit on one command's estimated processor time."""
    client = with_raw_replies(Cluster(uids="A").connect())
    cursor = b"0"
    found = []
    client.ask("SADD", "s", *(bytes([200 + number]) * 2**20 for number in range(16)))

    while cursor != b"0" or not found:
        cursor, members = client.ask("SSCAN", "s", cursor)
        found += (member[0] for member in members)

    assert sorted(found) == [*range(200, 216)]


@pytest.mark.release
@pytest.mark.slow
def test_a_command_takes_very_many_arguments(cluster: Cluster, harness: ProxyHarness) -> None:
    client = harness.connect()
    arguments = [*map(str, range(ARGUMENT_COUNT))]

    assert client.ask("MSET", *arguments) == "OK"
    assert type(cluster.links[cluster.master][-1].updates[0].command) is LargeRequest  # type: ignore[union-attr]
    assert client.ask_all(("MGET", *arguments[::2]), ("DEL", *arguments)) == [
        arguments[1::2],
        ARGUMENT_COUNT // 2,
    ]
    assert client.ask("SADD", "s", *arguments) == ARGUMENT_COUNT
    assert client.ask("SMISMEMBER", "s", *arguments[:30_000]) == [1] * 30_000
    assert client.ask_all(("MULTI",), ("EXISTS", *arguments), ("EXEC",))[-1] == [0]
    assert client.ask("EVAL", "return #ARGV", 0, *arguments, *arguments) == 2 * ARGUMENT_COUNT
    for name in ("BLPOP", "SUBSCRIBE"):
        assert "send it in parts" in client.ask(name, *arguments[:20_000])


@pytest.mark.slow
def test_a_small_memory_lowers_the_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(actions, "memory_limit_bytes", lambda: 96 * 2**20)
    client = Cluster(uids="A").connect()

    replies = client.ask_all(
        ("SET", "k", "x" * 9 * 2**20), ("DEL", *range(ARGUMENT_COUNT)), ("PING",)
    )

    assert ["more memory" in reply for reply in replies] == [True, True, False]
