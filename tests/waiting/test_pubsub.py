"""Pub/Sub: a subscriber gets each message once and in the chain's order, or is disconnected."""

from typing import Any

import pytest
from harness.virtual.clients import Client
from harness.virtual.cluster import Cluster

from multipaxos.chain.messages import Envelope, Forward
from multipaxos.front_end.port import channels, client_memory
from multipaxos.loop import time_slices
from multipaxos.machines.pipelines import pack_pipeline

MEGABYTE = "x" * 2**20
SET_AND_PUBLISH_SCRIPT = (
    "redis.call('SET', 'k', ARGV[1]); return redis.call('PUBLISH', 'news', ARGV[1])"
)


def received_messages(client: Client) -> list[Any]:
    """Return the payloads of all messages that *client* has received."""
    pushes = (push for push in client.read() if isinstance(push, list))
    return [push[-1] for push in pushes if push[0] in ("message", "pmessage")]


def publish_at(cluster: Cluster, uid: str, *messages: tuple[str, str]) -> None:
    """Hand *messages* to the channels of the server *uid*, as a link would."""
    server, commands = cluster.servers[uid], [("PUBLISH", *message) for message in messages]
    server.port.channels.publish(server.replica.machine, [pack_pipeline(commands, reads=False)])


def test_all_servers_deliver_in_one_order(cluster: Cluster) -> None:
    subscribers = [cluster.connect(uid, "SUBSCRIBE A B", "PSUBSCRIBE [C]") for uid in "ABC"]

    for uid in "ABC":
        cluster.connect(uid, *(f"PUBLISH {uid} {uid}{number}" for number in range(200)))
    cluster.run()

    first, *others = map(received_messages, subscribers)
    assert others == [first, first]
    assert sorted(first, key=lambda text: text[0]) == [f"{u}{n}" for u in "ABC" for n in range(200)]


def test_a_message_is_delivered_only_if_its_transaction_or_script_commits(cluster: Cluster) -> None:
    subscriber = cluster.connect("B", "SUBSCRIBE news")
    client = cluster.connect("A")
    cluster.ask("MULTIPAXOS RULES SET 0 quota_mib 1")

    def transact(text: str, value: str) -> Any:
        commands = ("PUBLISH", "news", text), ("SET", "k", value)
        return client.ask_all(("MULTI",), *commands, ("EXEC",))[-1]

    client.ask("WATCH", "k")
    cluster.ask("SET k changed")
    assert transact("watched", "v") is None
    assert transact("too large", MEGABYTE).startswith("-OOM")
    assert client.ask("EVAL", SET_AND_PUBLISH_SCRIPT, "0", MEGABYTE).startswith("-OOM")
    assert transact("kept", "v") == [1, "OK"]
    assert client.ask_all(("SET", "k", MEGABYTE), ("PUBLISH", "news", "pipelined"))[1] == 1
    cluster.run()

    assert received_messages(subscriber) == ["kept", "pipelined"]


def test_a_script_that_runs_again_publishes_once(cluster: Cluster) -> None:
    """Scripts of different servers conflict on a key, and all but one start over."""
    script = "local n = redis.call('INCR', 'n'); redis.call('PUBLISH', 'news', n)"
    subscriber = cluster.connect("C", "SUBSCRIBE news")

    for uid in "ABC" * 5:
        cluster.connect(uid).send(("EVAL", script, "0"))
    cluster.run(1)

    assert received_messages(subscriber) == [str(number) for number in range(1, 16)]


def test_a_retry_is_not_delivered_again(cluster: Cluster) -> None:
    subscriber = cluster.connect("C", "SUBSCRIBE news")

    for uids in ("AB", "C"):
        for uid in uids:
            # Each request has the same id: client "c", sequence number 1.
            cluster.connect(uid, "MULTIPAXOS PROPOSE c 1 0 PUBLISH news once")
        cluster.run()

    assert received_messages(subscriber) == ["once"]


def test_a_subscription_survives_a_failover(cluster: Cluster) -> None:
    follower, other = cluster.followers
    subscriber = cluster.connect(follower, "SUBSCRIBE news")
    cluster.ask("PUBLISH news before")

    cluster.cut_off.add(cluster.master)
    cluster.ask("PUBLISH news during", other)
    cluster.run(20)

    assert received_messages(subscriber) == ["before", "during"]
    assert subscriber.transport.is_open()


@pytest.mark.parametrize("needs_snapshot", [False, True])
def test_a_server_that_lags_delivers_late_or_disconnects(
    cluster: Cluster, needs_snapshot: bool
) -> None:
    """A snapshot contains no messages. Sentinel's channels are local, so they have no gap."""
    lagging = cluster.followers[0]
    subscriber = cluster.connect(lagging, "SUBSCRIBE news")
    sentinel_subscriber = cluster.connect(lagging, "SUBSCRIBE +switch-master")
    cluster.cut_off.add(lagging)
    for text in "123":
        cluster.ask(f"PUBLISH news {text}")
    if needs_snapshot:
        cluster.discard_recent_links()

    cluster.cut_off.clear()
    cluster.ask("PUBLISH news 4")
    cluster.run(3)

    assert received_messages(subscriber) == ([] if needs_snapshot else [*"1234"])
    assert subscriber.transport.is_open() is not needs_snapshot
    assert sentinel_subscriber.transport.is_open()


def test_a_server_that_stays_cut_off_disconnects_its_subscribers(cluster: Cluster) -> None:
    subscribers = [cluster.connect(uid, "SUBSCRIBE news") for uid in "ABC"]

    cluster.cut_off.add("B")
    cluster.run(15)

    assert [subscriber.transport.is_open() for subscriber in subscribers] == [True, False, True]


@pytest.mark.slow
def test_subscribing_costs_no_link_and_no_request(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Celery subscribes once for each task, with thousands of results outstanding."""
    sent: list[Envelope] = []
    monkeypatch.setattr(cluster, "send", sent.append)
    names = [f"celery-task-meta-{number}" for number in range(3000)]
    client = cluster.connect(cluster.followers[0], *(f"SUBSCRIBE {name}" for name in names))

    client.send(*(("UNSUBSCRIBE", name) for name in names))
    cluster.run()

    assert [count for _, _, count in client.read()] == [*range(1, 3000), *range(3000, -1, -1)]
    assert not any(isinstance(envelope.message, Forward) for envelope in sent)
    assert not client.cluster.server.port.channels


def test_no_message_follows_the_end_of_its_subscription(cluster: Cluster) -> None:
    """In RESP2, the client would mistake the message for the reply to its next command."""
    client = cluster.connect("A", "SUBSCRIBE news")
    cluster.connect("A", "PUBLISH news last")
    cluster.run_until(lambda: client.connection.subscriber.backlog_bytes)

    client.send(("UNSUBSCRIBE",), ("PING",))
    cluster.ask("PUBLISH news late", "A")
    cluster.run()

    assert client.read()[1:] == [["message", "news", "last"], ["unsubscribe", "news", 0], "PONG"]


def test_in_resp3_a_message_waits_for_the_end_of_a_long_reply(cluster: Cluster) -> None:
    client = cluster.connect("A", "HELLO 3", "SUBSCRIBE news")
    client.read()
    client.ask("SET", "k", MEGABYTE)
    client.replies = []
    client.send(("MGET", "k", "k", "k"))
    cluster.run_until(lambda: client.transport.written)
    client.connection.pauseProducing()

    cluster.ask("PUBLISH news x")
    cluster.run()
    client.connection.resumeProducing()
    cluster.run()

    assert client.transport.written.endswith(b">3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$1\r\nx\r\n")
    assert client.read()[0] == [MEGABYTE] * 3


def test_in_resp3_a_reply_precedes_the_message_that_it_causes(cluster: Cluster) -> None:
    client = cluster.connect("B", "HELLO 3", "SUBSCRIBE news")
    client.transport.take()

    client.send(("EVAL", SET_AND_PUBLISH_SCRIPT, "0", "x"))
    cluster.run()

    assert client.transport.take().startswith(b":1\r\n>3\r\n$7\r\nmessage")


@pytest.mark.parametrize("limit", ["backlog", "budget"])
def test_a_slow_subscriber_gets_every_message_or_is_disconnected(
    cluster: Cluster, limit: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    port = cluster.servers["A"].port
    slow, quick = (cluster.connect("A", "SUBSCRIBE news") for _ in range(2))
    if limit == "budget":
        port.memory_budget.bytes_max = 4 * 2**20
    else:
        monkeypatch.setattr(client_memory, "BACKLOG_BYTES_MAX", 4 * 2**20)

    def publish(count: int) -> None:
        for _ in range(count):
            publish_at(cluster, "A", ("news", MEGABYTE))
            cluster.run(0)

    slow.connection.pauseProducing()
    publish(3)
    assert received_messages(slow) == []
    slow.connection.resumeProducing()
    slow.connection.pauseProducing()
    publish(4)
    cluster.run()

    assert (len(received_messages(slow)), slow.transport.is_open()) == (3, False)
    assert (len(received_messages(quick)), quick.transport.is_open()) == (7, True)
    assert (port.memory_budget.evicted_count, port.memory_budget.used_bytes) == (1, 0)
    assert caplog.text.count("disconnects a subscriber of user default at 10.0.0.5:") == 1
    assert ("MiB behind" in caplog.text) == (limit == "backlog")


def test_the_log_counts_what_a_dropped_subscriber_left_in_its_buffer(
    cluster: Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    """A large message moves from the backlog to the transport's buffer at once."""
    port = cluster.servers["A"].port
    slow = cluster.connect("A", "SUBSCRIBE news")
    publish_at(cluster, "A", ("news", MEGABYTE))
    cluster.run(0)
    port.memory_budget.bytes_max = 2**19

    slow.connection.pauseProducing()

    assert "the clients are short of memory, and it holds the most: 1.0 MiB" in caplog.text


def test_a_burst_is_delivered_in_time_slices(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(time_slices, "SLICE_SECONDS", 0)  # Each slice is a single step.
    early = [cluster.connect("A", "SUBSCRIBE a", "PSUBSCRIBE [ab]") for _ in range(20)]
    burst = [("ab"[number // 150 % 2], str(number)) for number in range(600)]

    publish_at(cluster, "A", *burst)
    late = cluster.connect("A", "SUBSCRIBE a")
    leaving = early.pop()
    leaving.send(("UNSUBSCRIBE",), ("PUNSUBSCRIBE",))
    assert not any(
        subscriber.connection.subscriber.backlog_bytes or received_messages(subscriber)
        for subscriber in early
    )
    assert cluster.connect("A").ask("PING") == "PONG"
    cluster.run_until(lambda: received_messages(early[0]))
    assert not received_messages(early[-1])
    cluster.run()
    cluster.ask("PUBLISH a last")
    cluster.run()

    expected = [text for channel, text in burst for _ in range(2 if channel == "a" else 1)]
    for subscriber in early:
        assert received_messages(subscriber) == [*expected, "last", "last"]
    assert (received_messages(leaving), received_messages(late)) == (expected, ["last"])


def test_a_server_that_cannot_keep_up_disconnects_its_subscribers(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(channels, "UNDELIVERED_BYTES_MAX", 3 * 2**20)
    subscriber = cluster.connect("A", "SUBSCRIBE a")
    queue = cluster.servers["A"].port.channels.queue
    former = cluster.connect("A", "SUBSCRIBE a")

    for number in range(20):
        publish_at(cluster, "A", ("a", str(number)), ("unheard", MEGABYTE))
        assert queue.memory_bytes < 5 * 2**20
    former.send(("RESET",))
    cluster.run()

    assert (received_messages(subscriber), subscriber.transport.is_open()) == (["0"], False)
    assert former.transport.is_open()
    assert "a subscriber of user default at 10.0.0.5:50000: messages come faster" in caplog.text


def test_a_subscriber_whose_patterns_make_too_many_copies_is_disconnected(cluster: Cluster) -> None:
    greedy = cluster.connect("A", *(f"PSUBSCRIBE a{'*' * count}" for count in range(40)))
    modest = cluster.connect("A", "PSUBSCRIBE a* a**")

    publish_at(cluster, "A", ("a", MEGABYTE))
    cluster.run()

    assert (received_messages(greedy), greedy.transport.is_open()) == ([], False)
    assert received_messages(modest) == [MEGABYTE] * 2


def test_many_subscriptions_are_changed_and_counted_in_steps(cluster: Cluster) -> None:
    names = [f"c{number}" for number in range(2500)]
    patterns = [f"c*{number}" for number in range(1000)]
    client = cluster.connect(
        "A", f"SUBSCRIBE {' '.join(names)}", f"PSUBSCRIBE {' '.join(patterns)}"
    )
    cluster.run()
    published = ("c999", "c" * 4000 + "999", "none")

    counts = cluster.connect("A").ask_all(*(("PUBLISH", name, "x") for name in published))
    client.connection.connectionLost()
    cluster.run()

    assert counts == [4, 3, 0]
    assert not cluster.servers["A"].port.channels


def test_no_client_can_announce_a_master(cluster: Cluster) -> None:
    """Sentinel clients would follow a forged announcement to any address."""
    subscriber = cluster.connect("A", "PSUBSCRIBE *")
    client = cluster.connect("A")
    forged = ("PUBLISH", "+switch-master", "x")

    replies = [
        client.ask(*forged),
        client.ask_all(("MULTI",), forged, ("SET", "k", "v"), ("EXEC",))[-1][0],
        client.ask("EVAL", "return redis.call('PUBLISH', '+slave', 'x')", "0"),
        client.ask("MULTIPAXOS", "PROPOSE", "c", "1", "0", "TRANSACTION", "3", *forged),
    ]
    cluster.run()

    assert all(reply.startswith("-ERR only servers publish on +") for reply in replies)
    assert received_messages(subscriber) == []


def test_publish_does_not_count_as_a_key_change(cluster: Cluster) -> None:
    watcher = cluster.connect("B", f"MULTIPAXOS WATCH {cluster.servers['B'].instance} 0")
    client = cluster.connect("A", "SET news old", "WATCH news")
    cluster.run()
    watcher.read().clear()
    client.read()

    cluster.ask("PUBLISH news new")
    cluster.run()

    assert client.ask_all(("MULTI",), ("GET", "news"), ("EXEC",))[-1] == ["old"]
    assert watcher.read() == []


def test_binary_channels_and_messages_arrive_as_they_were_sent(cluster: Cluster) -> None:
    # The message begins with the prefix by which servers mark base64 strings.
    channel, text = b"\xc3\xa9\xff", b"\0mpx64:\xff\x00"
    subscriber = cluster.connect("B")
    client = cluster.connect("A")
    subscriber.ask_all(("SUBSCRIBE", channel), ("PSUBSCRIBE", b"??\xff"))

    client.ask("PUBLISH", channel, text)
    client.ask("EVAL", "redis.call('PUBLISH', ARGV[1], ARGV[2])", "0", channel, text)
    cluster.run()

    assert subscriber.transport.take().count(b"$3\r\n%b\r\n$9\r\n%b\r\n" % (channel, text)) == 4


def test_pubsub_and_info_describe_this_server(cluster: Cluster) -> None:
    cluster.connect("A", "SUBSCRIBE one two", "PSUBSCRIBE t*")
    cluster.connect("A", "SUBSCRIBE two", "PSUBSCRIBE t*")
    cluster.connect("A", "SUBSCRIBE gone", "PSUBSCRIBE g*").connection.connectionLost()
    cluster.connect("B", "SUBSCRIBE elsewhere")

    assert cluster.ask("PUBSUB CHANNELS", "A") == ["one", "two"]
    assert cluster.ask("PUBSUB CHANNELS t*", "A") == ["two"]
    assert cluster.ask("PUBSUB NUMSUB two gone", "A") == ["two", 2, "gone", 0]
    assert cluster.ask("PUBSUB NUMPAT", "A") == 1
    assert cluster.ask("CLIENT LIST TYPE pubsub", "A").count("flags=P") == 2
    assert {"pubsub_clients:2", "pubsub_channels:2"} < {*cluster.ask("INFO", "A").split()}
