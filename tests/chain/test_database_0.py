"""
Tests that database 0 stays writable when other databases have used up the quota or the memory.

Servers that ``multipaxos.join`` starts for an application have this protection.
"""

import pytest
from harness.virtual.cluster import Cluster

from multipaxos.cli.status import format_statuses
from multipaxos.system.memory import Headroom

MIB = 2**20


@pytest.fixture(params=["quota", "memory"])
def limit(request, monkeypatch):
    """Return which limit is reached."""
    monkeypatch.setattr("multipaxos.runtime.node.requests.quota_reserve.RESERVE_MIB_MIN", 1)
    return request.param


def cluster_over_limit(limit, *, is_protected=True):
    """Return a cluster with a limit of 1 MiB, whose database 1 is far beyond the reserve."""
    cluster = Cluster(uids="A", options={"protects_database_0": is_protected})
    cluster.connect().ask_all(("SELECT", 1), ("SET", "large", "x" * 3 * MIB))
    if limit == "quota":
        cluster.restart_with_settings(quota_mib=1)
    else:
        cluster.server.requests.admission.headroom = Headroom(
            limit_bytes=4 * MIB, used_bytes=lambda _: 0
        )
    return cluster


def last_reply(client, *lines):
    return client.ask_all(*map(str.split, lines))[-1]


def is_refused(reply):
    return "OOM" in str(reply) or "memory" in str(reply)


@pytest.mark.parametrize(
    "lines",
    [
        ["SET key {}"],
        ["RPUSH key {}"],
        ["MULTI", "GET other", "SET key {}", "EXEC"],
        ["EVAL return(redis.call('SET','key',ARGV[1])) 0 {}"],
    ],
)
def test_database_0_may_grow_to_a_quarter_of_the_limit(limit, lines):
    def write(client, size, database=0):
        return last_reply(
            client, f"SELECT {database}", *(line.format("x" * size) for line in lines)
        )

    cluster = cluster_over_limit(limit)

    assert is_refused(write(cluster.connect(), MIB // 4))
    assert not is_refused(write(cluster.connect(), MIB // 4 - 1000))
    assert cluster.ask("EXISTS key") == 1
    assert is_refused(write(cluster.connect(), 1, database=2))
    assert is_refused(write(cluster_over_limit(limit, is_protected=False).connect(), 1))


def test_other_databases_cannot_use_the_space_reserved_for_database_0(limit):
    client = cluster_over_limit(limit).connect()

    assert is_refused(last_reply(client, "SET key value", "COPY key key DB 2"))
    assert is_refused(last_reply(client, "MULTI", "SET a 1", "SELECT 2", "SET b 2", "EXEC"))


def test_the_sizes_and_the_real_limit_are_reported(limit):
    cluster = cluster_over_limit(limit)
    cluster.ask("SET k v")

    status = cluster.server.status()
    printed = "\n".join(line.plain for line in format_statuses({"A": status}, width=200))

    assert {f"maxmemory:{MIB}", "database_0_bytes:130"} <= {*cluster.ask("INFO").split()}
    assert cluster.ask("CONFIG GET maxmemory") == ["maxmemory", str(MIB)]
    assert "database 0 has 130 bytes, database 1 has 3.0 MiB" in printed
    assert "database 1 is the largest" in printed
