"""Tests blocking reads of streams, and that ids and idle times never decrease in a failover."""

import time
from typing import Any

import pytest
from harness.virtual.cluster import Cluster
from tests.waiting.test_pops import connect_blocked_client

from multipaxos.machines.commands.waits import SEEN_TIME_INTERVAL_MS

CREATE_GROUP = "XGROUP CREATE s g $ MKSTREAM"


def group_read_command(name: object, milliseconds: int = 0) -> str:
    """Return a blocking read of one new entry."""
    return f"XREADGROUP GROUP g {name} COUNT 1 BLOCK {milliseconds} STREAMS s >"


def replies_with_entry(entry_id: str) -> Any:
    """Return the replies of a client that has read one entry."""
    return [[["s", [[entry_id, ["a", "1"]]]]]]


def fail_over(cluster: Cluster) -> None:
    """Partition the master from its peers, and wait for a new master."""
    cluster.cut_off = {cluster.master}
    cluster.run_until(lambda: cluster.master)


def test_all_blocked_readers_get_a_new_entry_and_need_no_link(cluster: Cluster) -> None:
    cluster.ask("XADD s 1 a 1")
    readers = [cluster.connect(uid, "XREAD BLOCK 0 STREAMS s $") for uid in "AB" + "C" * 200]
    readers.append(connect_blocked_client(cluster, "B", "XREAD BLOCK 0 STREAMS none s s $ 1 7"))
    later_id_reader = connect_blocked_client(cluster, "B", "XREAD BLOCK 2000 STREAMS s 7")
    cluster.connect("C", "XREAD BLOCK 0 STREAMS s $").half_close()

    cluster.ask("XADD s 2 a 1")
    cluster.run(3)

    assert all(reader.read() == replies_with_entry("2-0") for reader in readers)
    assert (later_id_reader.read(), cluster.applied_commands()) == ([None], ["XADD", "XADD"])


def test_a_reader_waits_in_its_own_database(cluster: Cluster) -> None:
    cluster.connect("A", "XADD s 8 a 1", "SELECT 3", "XADD s 1 a 1", CREATE_GROUP)
    cluster.run()
    reads = "XREAD BLOCK 0 STREAMS s $", group_read_command("ann")
    readers = [cluster.connect("B", "SELECT 3", read) for read in reads]
    cluster.run()

    cluster.connect("C", "XADD s 9 a 1", "SELECT 3", "XADD s 2 a 1")
    cluster.run()

    assert [reader.read() for reader in readers] == [["OK", *replies_with_entry("2-0")]] * 2


def test_an_entry_wakes_one_consumer_at_each_server(cluster: Cluster) -> None:
    cluster.ask(CREATE_GROUP)
    servers = enumerate(cluster.followers * 5)
    consumers = [
        connect_blocked_client(cluster, uid, group_read_command(name)) for name, uid in servers
    ]
    fail_over(cluster)
    before = cluster.applied_commands().count("XREADGROUP")

    cluster.ask("XADD s 1 a 1")
    cluster.run()

    replies = [consumer.read() for consumer in consumers]
    assert [reply for reply in replies if reply] == [replies_with_entry("1-0")]
    assert 1 <= cluster.applied_commands().count("XREADGROUP") - before <= 2


def test_an_idle_consumers_seen_time_is_updated_only_periodically(cluster: Cluster) -> None:
    cluster.ask(CREATE_GROUP)

    for _ in range(7):
        assert cluster.ask(group_read_command("ann", SEEN_TIME_INTERVAL_MS // 4), "B") is None

    assert cluster.applied_commands().count("XREADGROUP") == 2
    idle_ms = cluster.ask("XINFO CONSUMERS s g")[0][5]
    assert idle_ms < SEEN_TIME_INTERVAL_MS


@pytest.mark.parametrize(
    "command, error",
    [("XGROUP DESTROY s g", "NOGROUP"), ("FLUSHDB", "NOGROUP"), ("SET s 1", "WRONGTYPE")],
)
def test_a_blocked_consumer_gets_an_error_when_its_group_is_deleted(
    cluster: Cluster, command: str, error: str
) -> None:
    cluster.ask(CREATE_GROUP)
    consumer = connect_blocked_client(cluster, "B", group_read_command("ann"))
    reader = connect_blocked_client(cluster, "B", "XREAD BLOCK 0 STREAMS s $")

    cluster.ask(command)
    cluster.run()

    assert (str(*consumer.read()).split()[0], reader.read()) == (f"-{error}", [])


def test_ids_grow_although_the_next_master_is_an_hour_behind(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:

    def add_at(seconds: int) -> Any:
        monkeypatch.setattr(time, "time_ns", lambda: (1_800_000_000 + seconds) * 10**9)
        return cluster.ask("XADD s MAXLEN 0 * a 1")

    ids = [add_at(0)]
    fail_over(cluster)
    ids += add_at(-3600), add_at(1)

    assert ids == ["1800000000000-0", "1800000000000-1", "1800000001000-0"]


@pytest.mark.parametrize("before", [(), ("XLEN s",)], ids=["alone", "pipeline"])
@pytest.mark.parametrize(
    "read, idle_index", [("XPENDING s g - + 1", 2), ("XINFO CONSUMERS s g", 5)]
)
def test_a_reported_idle_time_is_made_durable_by_a_link(
    cluster: Cluster, before: tuple[str, ...], read: str, idle_index: int
) -> None:
    """A restarted server resumes from the last link's time, so the idle time cannot decrease."""
    for command in (CREATE_GROUP, "XADD s 1 a 1", group_read_command("ann")):
        cluster.ask(command)
    replica = cluster.servers[cluster.followers[0]].replica
    cluster.run(3)
    delivered_at_us = replica.snapshot.time

    client = cluster.connect(cluster.master, *before, read)
    cluster.run()

    idle_ms = client.read()[-1][0][idle_index]
    assert 2000 < idle_ms <= replica.snapshot.time // 1000 - delivered_at_us // 1000
