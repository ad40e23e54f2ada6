"""Tests that PUBLISH and PUBSUB count the subscribers of the whole cluster."""

from typing import Any

import pytest
from harness.virtual.cluster import Cluster

from multipaxos.chain.messages import Envelope
from multipaxos.runtime.codec.notices import Subscribers
from multipaxos.runtime.serving import cluster_subscribers


def subscriber_counts(cluster: Cluster, channel: str = "news") -> list[Any]:
    """Return how many subscribers of *channel* each server knows of."""
    return [cluster.ask(f"PUBSUB NUMSUB {channel}", uid)[1] for uid in "ABC"]


@pytest.fixture
def reports(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> list[Envelope]:
    """Return the list that collects the reports to B."""
    sent = list[Envelope]()
    send = cluster.send

    def record(envelope: Envelope) -> None:
        if isinstance(envelope.message, Subscribers) and envelope.receiver == "B":
            sent.append(envelope)
        send(envelope)

    monkeypatch.setattr(cluster, "send", record)
    return sent


@pytest.mark.parametrize("verb, count", [("PUBLISH", 6), ("SPUBLISH", 3)])
def test_publishing_counts_all_receivers(cluster: Cluster, verb: str, count: int) -> None:
    for uid in "AAB":
        cluster.connect(uid, "SUBSCRIBE news", "PSUBSCRIBE n* other", "SSUBSCRIBE news")
    cluster.run()
    publish = verb, "news", "x"

    for uid in "ABC":
        client = cluster.connect(uid)
        assert client.ask(*publish) == count
        assert client.ask_all(publish, ("EXISTS", "k"), ("PUBLISH", "no", "x")) == [count, 0, 3]
        replies = client.ask_all(("WATCH", "k"), publish, ("MULTI",), publish, ("EXEC",))
        assert replies[1::3] == [count, [count]]
        assert client.ask("EVAL", "return redis.call(unpack(ARGV))", "0", *publish) == count
        assert client.ask("MULTIPAXOS", "PROPOSE", uid, "1", "0", *publish)[1] == str(count)


def test_pubsub_names_each_channel_once(cluster: Cluster) -> None:
    for uid in "AB":
        cluster.connect(uid, f"SUBSCRIBE news {uid}", "PSUBSCRIBE n*", "SSUBSCRIBE shard")
    cluster.run()

    for uid in "ABC":
        assert sorted(cluster.ask("PUBSUB CHANNELS", uid)) == ["A", "B", "news"]
        assert cluster.ask("PUBSUB NUMPAT", uid) == 1
        assert cluster.ask("PUBSUB SHARDCHANNELS", uid) == ["shard"]
        assert cluster.ask("PUBSUB SHARDNUMSUB shard news", uid) == ["shard", 2, "news", 0]


def test_shard_channels_are_separate_from_ordinary_channels(cluster: Cluster) -> None:
    client = cluster.connect("A", "SUBSCRIBE news", "PSUBSCRIBE *", "SSUBSCRIBE news")

    cluster.connect("B", "SPUBLISH news 1", "PUBLISH news 2")
    cluster.run()

    assert client.read()[2:] == [
        ["ssubscribe", "news", 1],
        ["smessage", "news", "1"],
        ["message", "news", "2"],
        ["pmessage", "*", "news", "2"],
    ]


def test_subscription_changes_reach_all_servers_in_batched_reports(
    cluster: Cluster, reports: list[Envelope]
) -> None:
    clients = [cluster.connect("A", "SUBSCRIBE news") for _ in range(50)]
    cluster.run(0.01)
    assert subscriber_counts(cluster) == [50, 50, 50]

    for client in clients:
        client.half_close()
        cluster.run(0.0001)
    cluster.run(cluster_subscribers.REPORT_GAP_SECONDS_MIN)
    assert subscriber_counts(cluster) == [0, 0, 0]
    cluster.send(reports[0])
    cluster.run()
    assert subscriber_counts(cluster) == [0, 0, 0]
    cluster.run(5)
    assert len(reports) == 3


def test_a_lost_report_is_repeated_and_an_unresponsive_servers_count_expires(
    cluster: Cluster,
) -> None:
    """Socket.IO uses the count to decide how many responses to wait for."""
    cluster.cannot_receive.add("B")
    cluster.connect("A", "SUBSCRIBE news")
    cluster.run()
    cluster.cannot_receive.clear()
    assert subscriber_counts(cluster) == [1, 0, 1]

    cluster.run(cluster_subscribers.REPORT_INTERVAL_SECONDS)
    assert subscriber_counts(cluster) == [1, 1, 1]
    cluster.cut_off.add("A")
    cluster.run(cluster_subscribers.EXPIRY_SECONDS)
    assert subscriber_counts(cluster) == [1, 0, 0]


@pytest.mark.parametrize("limit, value", [("NAMES_MAX", 1), ("CHARACTERS_MAX", 5)])
def test_a_truncated_report_keeps_the_oldest_channels(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, limit: str, value: int
) -> None:
    monkeypatch.setattr(cluster_subscribers, limit, value)

    cluster.connect("A", "SUBSCRIBE news later")
    cluster.run()

    assert subscriber_counts(cluster) == [1, 1, 1]
    assert subscriber_counts(cluster, "later") == [1, 0, 0]
