"""
Cache eviction: a client deletes keys until a Redis database is below its size limit.

The server runs in virtual time. ``ask`` sends it a command and returns the reply.
"""

import re

import pytest
from harness.virtual.cluster import Cluster

from multipaxos.configuration.address import ConfigError
from multipaxos.joining.eviction import evict_some


@pytest.fixture
def client():
    """Return a client of database 1, which has 1,000 keys of 200 bytes."""
    client = Cluster(uids="A").connect()
    client.ask("SELECT", 1)
    # A key's size is its name, its value, and 128 bytes of overhead.
    client.ask("MSET", *(argument for n in range(1000) for argument in (f"{n:04}", "x" * 68)))
    return client


def evict(client, bytes_max, edit_info=str):
    """Run many rounds. The reply to INFO passes through *edit_info*."""

    def call(*command):
        reply = client.ask(*command)
        return edit_info(reply).encode() if command[0] == "INFO" else reply

    cursor = 2**32 - 1
    for _ in range(20):
        cursor = evict_some(call, database=1, cursor=cursor, bytes_max=bytes_max)


@pytest.mark.parametrize(
    "bytes_max, keys_min", [(200_000, 1000), (199_999, 950), (50_000, 225), (1, 0)]
)
def test_eviction_stops_just_below_the_size_limit(client, bytes_max, keys_min):
    evict(client, bytes_max)

    assert keys_min <= client.ask("DBSIZE") <= bytes_max // 200


@pytest.mark.parametrize("limit, is_emptied", [(300_000, True), (500_000, False)])
def test_a_cache_far_above_its_limit_is_flushed_if_free_space_is_low(
    client, monkeypatch, limit, is_emptied
):
    """Writers of small keys can outrun SCAN."""
    monkeypatch.setattr("multipaxos.joining.eviction.KEYS_PER_ROUND_MAX", 100)

    evict(client, 50_000, lambda info: re.sub(r"maxmemory:\d+", f"maxmemory:{limit}", info))

    assert (client.ask("DBSIZE") == 0) == is_emptied


def test_nothing_is_evicted_if_the_server_cannot_tell_the_size(client):
    """Servers of older releases do not report the size."""
    with pytest.raises(ConfigError, match="do not report the size"):
        evict(client, 1, lambda info: re.sub(r"database_\S+", "", info))

    assert client.ask("DBSIZE") == 1000
