"""Tests that the proxy hides a server's failure, and reports the loss of a majority accurately."""

from typing import Any

import pytest
from harness.virtual.cluster import Cluster
from harness.virtual.proxy import TIMEOUT_SECONDS, ProxyHarness

from multipaxos.front_end.commands.actions import InvalidCommandError
from multipaxos.front_end.requests.interface import NO_MAJORITY
from multipaxos.proxy.login_context import ClientRestrictions

LONG_VALUE = "x" * (2 * 2**20 - 2)
INCR_SCRIPT = "return {redis.call('INCR', 'n'), string.rep('x', 100000)}"
FAULTS = ("killed", "frozen", "cut off")


def fail_current_server(cluster: Cluster, harness: ProxyHarness, fault: str = "killed") -> None:
    """Let the server that the proxy uses fail."""
    uid = harness.current_server
    cluster.cut_off.add(uid)
    if fault == "killed":
        harness.kill(uid)
    elif fault == "frozen":
        harness.frozen.add(uid)


@pytest.mark.parametrize("fault", FAULTS)
def test_a_command_takes_effect_once_within_two_seconds_of_a_failure(
    cluster: Cluster, harness: ProxyHarness, fault: str
) -> None:
    client = harness.connect()
    started_at = cluster.reactor.seconds()

    fail_current_server(cluster, harness, fault)

    assert [client.ask("INCR", "n"), client.ask("INCR", "n")] == [1, 2]
    assert cluster.reactor.seconds() - started_at < 2
    cluster.cut_off.clear()
    harness.down_servers.clear()
    harness.unfreeze()
    cluster.run(2)
    assert client.ask("GET", "n") == "2"
    assert harness.current_server == cluster.master


@pytest.mark.slow
@pytest.mark.parametrize(
    "commands, replies",
    [
        ([("INCR", "n"), ("LPOP", "q")], [1, LONG_VALUE]),
        ([("EVAL", INCR_SCRIPT, "0")], [[1, "x" * 100_000]]),
        ([("WATCH", "n"), ("MULTI",), ("INCR", "n"), ("EXEC",)], ["OK", "OK", "QUEUED", [1]]),
        ([("BLPOP", "q", "0.1"), ("INCR", "n")], [["q", LONG_VALUE], 1]),
    ],
    ids=["pipeline", "script", "transaction", "blocking pop"],
)
def test_the_original_reply_arrives_from_another_server(
    cluster: Cluster, harness: ProxyHarness, commands: Any, replies: list[Any]
) -> None:
    """The server dies when the write is chosen, and before it answers."""
    element = LONG_VALUE if "'q'" in str(commands) else "x"
    cluster.connect(cluster.master).ask("RPUSH", "q", element)
    client = harness.connect()
    master = cluster.servers[cluster.master].replica

    client.send(*commands)
    cluster.run_until(lambda: master.queue)
    harness.cannot_send.add(harness.current_server)
    cluster.run()
    assert master.snapshot.proxies is not None  # The proxy's session has been recorded.
    fail_current_server(cluster, harness)
    cluster.run(2.5)

    assert client.read() == replies
    assert cluster.ask("GET n") == "1"


def test_other_clients_do_not_evict_the_proxys_sessions(
    cluster: Cluster, harness: ProxyHarness
) -> None:
    cluster.ask("MULTIPAXOS RULES SET 0 sessions_max 16")
    harness.cannot_send.add(harness.current_server)
    applied = harness.connect("INCR n")
    cluster.run(0.02)
    harness.frozen.add(harness.current_server)
    lost = harness.connect("INCR n")

    for number in range(20):
        link = cluster.servers[cluster.master].instance
        # The arguments are a client id, a sequence number and the earliest possible link.
        cluster.ask(f"MULTIPAXOS PROPOSE other{number} 1 {link} SET a b")
    assert cluster.servers["A"].replica.snapshot.forgotten_before  # Sessions were evicted.
    assert not applied.read()
    cluster.run(2)

    assert (applied.read(), lost.read()) == ([1], [2])


@pytest.mark.parametrize("fault", FAULTS)
def test_blocked_clients_keep_their_order_and_timeouts_across_a_failover(
    cluster: Cluster, harness: ProxyHarness, fault: str
) -> None:
    pops = [harness.connect("BLPOP q 0") for _ in range(3)]
    reader = harness.connect("XREAD BLOCK 0 STREAMS s $")
    timed = harness.connect("BLPOP none 3")
    cluster.run()

    fail_current_server(cluster, harness, fault)
    cluster.connect(min({*"ABC"} - cluster.cut_off), "XADD s 1-1 a b", "RPUSH q 1 2")
    cluster.run(2.8)

    assert [client.read() for client in pops] == [[["q", "1"]], [["q", "2"]], []]
    assert cluster.applied_commands().count("BLPOP") == 2
    assert (reader.read(), timed.read()) == ([[["s", [["1-1", ["a", "b"]]]]]], [])
    cluster.run(0.2)
    assert timed.read() == [None]


def test_the_element_is_pushed_back_if_a_client_disconnects_during_its_pop(
    cluster: Cluster, harness: ProxyHarness
) -> None:
    cluster.ask("RPUSH q 1 2")
    client = harness.connect("BLPOP q 0")
    cluster.run_until(lambda: cluster.servers[cluster.master].replica.queue)

    client.half_close()
    fail_current_server(cluster, harness)
    cluster.run(3)

    assert "BLPOP" in cluster.applied_commands()
    assert cluster.ask("LRANGE q 0 -1") == ["1", "2"]


@pytest.mark.parametrize(
    "command",
    ["BRPOP q 0", "BLMOVE q mine LEFT LEFT 0", "XREADGROUP GROUP g c BLOCK 0 STREAMS s >"],
)
def test_a_pop_is_not_retried_for_a_client_that_has_left(
    cluster: Cluster, harness: ProxyHarness, command: str
) -> None:
    """The proxy could not undo a BLMOVE or an XREADGROUP."""
    for setup_command in ("RPUSH q 1", "XADD s * a b", "XGROUP CREATE s g 0"):
        cluster.ask(setup_command)
    client = harness.connect(command)
    upstream = harness.proxy.login_contexts[()].upstream
    cluster.run_until(lambda: upstream.pending_request_count)
    fail_current_server(cluster, harness, "frozen")
    cluster.run()

    client.half_close()
    cluster.run(2.5)
    cluster.cut_off.clear()
    harness.unfreeze()
    cluster.run(1)

    assert cluster.ask("LLEN q") == 1
    assert cluster.ask("XPENDING s g")[0] == 0
    assert upstream.pending_request_count == 0


def test_the_proxy_reaches_a_new_master_through_a_follower(
    cluster: Cluster, harness: ProxyHarness
) -> None:
    fail_current_server(cluster, harness, "cut off")
    client = harness.connect("INCR n")
    started_at = cluster.reactor.seconds()

    cluster.run_until(lambda: cluster.master)
    harness.frozen.add(cluster.master)
    cluster.run_until(client.read)

    assert (client.read(), cluster.reactor.seconds() - started_at < 2) == ([1], True)


def test_a_large_request_does_not_keep_the_proxy_at_a_frozen_master(
    cluster: Cluster, harness: ProxyHarness
) -> None:
    """A large request extends the server's timeout, but only until there is a new master."""
    harness.connect(f"SET a {LONG_VALUE}")
    fail_current_server(cluster, harness, "frozen")

    client = harness.connect("INCR n")
    cluster.run(2)

    assert client.read() == [1]


def test_the_proxy_retries_nothing_in_a_recovered_cluster(
    cluster: Cluster, harness: ProxyHarness
) -> None:
    """The new cluster may have a write's effect without its session, and may have lost messages."""
    subscriber = harness.connect("SUBSCRIBE c")
    survivor = cluster.followers[0]
    cluster.run()
    cluster.cut_off.update("ABC")
    client = harness.connect("INCR n")
    chain = cluster.servers[survivor].replica.chain_id

    for _ in range(2):
        cluster.servers[survivor].replica.queue.clear()  # Lose any retry from before the recovery.
        cluster.ask(f"MULTIPAXOS RECOVER {chain}", survivor)
        cluster.run(3.5)

    assert client.read() == ["-UNKNOWN the cluster was restored or recovered meanwhile"]
    assert (client.ask("INCR", "n"), subscriber.transport.is_open()) == (1, False)


def test_a_frozen_proxy_does_not_stall_other_blocked_clients(
    cluster: Cluster, harness: ProxyHarness
) -> None:
    harness.connect("BLPOP q 0")
    cluster.run()
    behind = cluster.connect(cluster.master, "BLPOP q 0")
    harness.frozen.update("ABC")

    cluster.ask("RPUSH q 1")
    cluster.run(1.2)

    assert behind.read() == [["q", "1"]]


@pytest.mark.parametrize("fault", FAULTS)
def test_subscribers_miss_no_message_in_a_failover(
    cluster: Cluster, harness: ProxyHarness, fault: str
) -> None:
    subscribers = [harness.connect(command) for command in ("SUBSCRIBE news", "PSUBSCRIBE n*")]
    cluster.run()
    assert harness.ask("PUBLISH news 0") == 2

    harness.cannot_send.add(harness.current_server)
    cluster.ask("PUBLISH news 1")
    cluster.ask("PUBLISH other x")
    fail_current_server(cluster, harness, fault)
    harness.ask("PUBLISH news 2")
    cluster.run(1)

    payloads = [[message[-1] for message in subscriber.read()[1:]] for subscriber in subscribers]
    assert payloads == [["0", "1", "2"]] * 2


@pytest.mark.parametrize("servers_with_gap", [1, 2])
def test_subscribers_are_disconnected_only_if_no_server_has_their_messages(
    cluster: Cluster, harness: ProxyHarness, servers_with_gap: int
) -> None:
    """A subscriber must never miss a message without noticing."""
    subscriber = harness.connect("SUBSCRIBE news")
    cluster.run()
    harness.cannot_send.add(harness.current_server)
    cluster.ask("PUBLISH news 1")
    cluster.run()

    for server in [cluster.servers[uid] for uid in cluster.followers[:servers_with_gap]]:
        # Pretend that the server has discarded all messages published so far.
        server.back_end.message_log.complete_after = server.instance - 1
    fail_current_server(cluster, harness)
    harness.ask("PUBLISH news 2")
    cluster.run(3)

    assert subscriber.transport.is_open() == (servers_with_gap == 1)
    expected = ["1", "2"] if servers_with_gap == 1 else []
    assert [message[-1] for message in subscriber.read()[1:]] == expected


def test_subscribers_wait_for_a_server_that_is_briefly_away(
    cluster: Cluster, harness: ProxyHarness
) -> None:
    """Only the unreachable server still has the subscriber's messages."""
    subscriber = harness.connect("SUBSCRIBE news")
    cluster.run()
    harness.cannot_send.add(harness.current_server)
    cluster.ask("PUBLISH news 1")
    cluster.run()
    for server in [cluster.servers[uid] for uid in cluster.followers]:
        server.back_end.message_log.complete_after = server.instance - 1

    harness.kill(harness.current_server)
    cluster.run(0.2)
    harness.down_servers.clear()
    harness.cannot_send.clear()
    cluster.run(3)

    assert subscriber.transport.is_open()
    assert subscriber.read()[1:] == [["message", "news", "1"]]


def test_a_blocking_pop_survives_interruptions_that_are_far_apart(
    cluster: Cluster, harness: ProxyHarness
) -> None:
    waiter = harness.connect("BLPOP q 0")
    cluster.run()

    for seconds in (TIMEOUT_SECONDS + 1, 0.5):
        cluster.servers[harness.current_server].back_end.blocked_clients.interrupt(NO_MAJORITY)
        cluster.run(seconds)
    harness.ask("RPUSH q x")
    cluster.run()

    assert waiter.read() == [["q", "x"]]


@pytest.mark.parametrize("seconds, reply", [(2, "1"), (2 * TIMEOUT_SECONDS, "-UNKNOWN")])
def test_a_refusal_is_not_reported_while_an_earlier_attempt_is_unresolved(
    cluster: Cluster,
    harness: ProxyHarness,
    monkeypatch: pytest.MonkeyPatch,
    seconds: float,
    reply: str,
) -> None:
    """The first server has applied the write. A client that got a refusal would repeat it."""

    def refuse(*_: object, **__: object) -> None:
        raise InvalidCommandError("REFUSED this server is short of memory")

    harness.cannot_send.add(harness.current_server)
    client = harness.connect("INCR n")
    cluster.run()
    assert cluster.ask("GET n") == "1"

    with monkeypatch.context() as patch:
        patch.setattr("multipaxos.runtime.serving.proxy_connection.ProxyConnection._submit", refuse)
        harness.kill(harness.current_server)
        cluster.run(seconds)
    cluster.run(1)

    assert str(client.read()[0]).startswith(reply)
    assert cluster.ask("GET n") == "1"


def test_a_full_queue_is_refilled_as_soon_as_it_has_room(
    cluster: Cluster, harness: ProxyHarness
) -> None:
    """Otherwise the backlog after a failover would shrink by one queue length per tick."""
    cluster.servers[harness.current_server].replica.queue_max = 1

    clients = [harness.connect("INCR n", "INCR n") for _ in range(30)]
    cluster.run(0.5)

    assert [len(client.read()) for client in clients] == [2] * 30


def test_the_proxy_of_join_closes_only_connections_on_which_nothing_can_be_half_done(
    cluster: Cluster,
) -> None:
    harness = ProxyHarness(cluster, restrictions=ClientRestrictions(closes_in_outage=True))
    busy, sent = harness.connect("INCR done"), harness.connect()
    waiter = harness.connect("BLPOP q 0")
    cluster.run()
    assert busy.read() == [1]
    cluster.cut_off.update("ABC")
    sent.send(["INCR", "sent"])
    cluster.run_until(harness.proxy.why_not_ready)
    cluster.run(0.5)
    busy.send(["INCR", "later"])
    reconnected = harness.connect("INCR later")

    cluster.run(TIMEOUT_SECONDS - 1)
    assert reconnected.transport.is_open()
    cluster.run(2)

    is_open = [client.transport.is_open() for client in (waiter, reconnected, busy, sent)]
    assert is_open == [False, False, True, True]
    assert waiter.read() == reconnected.read() == []
    assert busy.read()[-1].startswith("-CLUSTERDOWN not done")
    assert sent.read()[0].startswith("-UNKNOWN")
    cluster.cut_off.clear()
    assert busy.ask("GET", "later") is None


def test_without_a_majority_errors_say_what_may_have_happened(
    cluster: Cluster, harness: ProxyHarness
) -> None:
    subscriber = harness.connect("SUBSCRIBE news")
    cluster.run()
    cluster.cut_off.update("ABC")
    sent = harness.connect("INCR sent")
    waiter = harness.connect("BLPOP q 0")
    cluster.run_until(harness.proxy.why_not_ready)
    later = [harness.connect(command) for command in ("INCR later", "GET a", "SUBSCRIBE b", "INFO")]

    cluster.run(TIMEOUT_SECONDS - 0.5)
    assert not any(client.read() for client in (sent, *later))
    cluster.run(1)

    assert sent.read()[0].startswith("-UNKNOWN it may or may not take effect")
    assert all(client.read()[0].startswith("-CLUSTERDOWN not done") for client in (waiter, *later))
    cluster.cut_off.clear()
    assert later[0].ask_all(("GET", "later"), ("PUBLISH", "news", "back")) == [None, 1]
    cluster.run()
    assert subscriber.read()[-1] == ["message", "news", "back"]


@pytest.mark.parametrize("command", ["INCR n", "BLPOP q 0", "SUBSCRIBE c", "INFO"])
def test_each_kind_of_timeout_is_counted(harness: ProxyHarness, command: str) -> None:
    """A worker may send nothing but blocking pops."""
    for uid in "ABC":
        harness.kill(uid)

    harness.ask(command)

    assert harness.proxy.counts()["timeouts"] == 1


def test_the_proxy_discovers_the_other_members(cluster: Cluster) -> None:
    harness = ProxyHarness(cluster, cluster.followers[0])

    cluster.run(1)

    assert harness.current_server == cluster.master


def test_the_proxy_sends_a_script_to_a_server_that_lacks_it(
    cluster: Cluster, harness: ProxyHarness
) -> None:
    digest = cluster.connect("A").ask("SCRIPT", "LOAD", "return 7")
    assert harness.ask(f"EVALSHA {digest} 0") == 7

    for server in cluster.servers.values():
        server.back_end.scripts.cache.clear()

    assert [harness.ask(f"SCRIPT EXISTS {digest} 0"), harness.ask(f"EVALSHA {digest} 0")] == [
        [1, 0],
        7,
    ]
    assert harness.ask("SCRIPT FLUSH") == "OK"
    assert harness.ask(f"EVALSHA {digest} 0").startswith("-NOSCRIPT")


def test_a_script_is_found_although_the_proxys_server_lags(
    cluster: Cluster, harness: ProxyHarness
) -> None:
    client = harness.connect()
    harness.kill(cluster.master)
    cluster.run(2)
    assert harness.current_server in cluster.followers
    cluster.cut_off.add(harness.current_server)
    digest = cluster.connect(cluster.master).ask("SCRIPT", "LOAD", "return 7")

    client.send(("EVALSHA", digest, "0"))
    cluster.run()
    cluster.cut_off.clear()
    cluster.run(3)

    assert client.read() == [7]


def test_a_stopping_proxy_answers_requests_in_flight(
    cluster: Cluster, harness: ProxyHarness
) -> None:
    writer = harness.connect("INCR n")
    waiter = harness.connect("BLPOP q 0")
    fail_current_server(cluster, harness)

    harness.proxy.close_gracefully()
    cluster.run(2)

    assert (writer.read(), waiter.read()) == ([1], [])
    assert not any(client.transport.is_open() for client in (writer, waiter))


def test_the_proxy_temporarily_avoids_a_master_that_stopped_responding(
    cluster: Cluster, harness: ProxyHarness
) -> None:
    """On a route that drops only large packets, each new connection succeeds and then stalls."""
    client = harness.connect()
    harness.cannot_send.add(cluster.master)
    client.ask("INCR", "n")

    harness.cannot_send.clear()
    cluster.run(5)
    interim_server = harness.current_server
    cluster.run(6)

    assert interim_server != cluster.master == harness.current_server


def test_the_proxy_returns_to_an_avoided_master_if_the_follower_is_cut_off(
    cluster: Cluster, harness: ProxyHarness
) -> None:
    client = harness.connect()
    harness.cannot_send.add(cluster.master)
    client.ask("INCR", "n")
    harness.cannot_send.clear()
    started_at = cluster.reactor.seconds()

    fail_current_server(cluster, harness, "cut off")

    assert client.ask("INCR", "n") == 2
    assert cluster.reactor.seconds() - started_at < 2


@pytest.mark.slow
@pytest.mark.parametrize("pop", ["BLPOP q 0", "BZPOPMIN z 0"])
@pytest.mark.parametrize("fault", ["no majority", "answers lost", "client left"])
def test_a_pop_that_times_out_loses_no_element(
    cluster: Cluster, harness: ProxyHarness, fault: str, pop: str
) -> None:
    """The proxy retries until it learns the outcome, and then pushes the element back."""
    cluster.ask("RPUSH q job")
    cluster.ask("ZADD z 1 job")
    client = harness.connect(pop)
    cluster.run_until(lambda: cluster.servers[cluster.master].replica.queue)
    if fault == "answers lost":
        harness.cannot_send = {*"ABC"}
    else:
        cluster.cannot_receive = {cluster.master}
        cluster.run(0.01)
        cluster.cannot_receive = {*"ABC"}
    if fault == "client left":
        client.half_close()

    cluster.run(4 * TIMEOUT_SECONDS)
    harness.cannot_send = set()
    cluster.cannot_receive = set()
    cluster.run(15)

    expected_codes = [] if fault == "client left" else ["-UNKNOWN"]
    assert [reply[:8] for reply in client.read()] == expected_codes
    assert pop.split(maxsplit=1)[0] in cluster.applied_commands()
    assert (cluster.ask("LRANGE q 0 -1"), cluster.ask("ZCARD z")) == (["job"], 1)
    assert harness.proxy.login_contexts[()].requests.sessions.is_idle


def test_an_element_is_pushed_back_once_even_if_the_push_times_out(
    cluster: Cluster, harness: ProxyHarness
) -> None:
    cluster.ask("RPUSH q job")
    client = harness.connect("BLPOP q 0")
    upstream = harness.proxy.login_contexts[()].upstream
    cluster.run_until(lambda: upstream.pending_request_count)
    cluster.run_until(lambda: cluster.servers[cluster.master].replica.queue)
    client.half_close()
    cluster.run_until(lambda: not upstream.pending_request_count)
    cluster.run_until(lambda: upstream.pending_request_count)

    harness.frozen = {*"ABC"}
    cluster.run(4 * TIMEOUT_SECONDS)
    for connection in harness.sockets:
        connection.undelivered = b""
    harness.unfreeze()
    cluster.run(15)

    assert cluster.ask("LRANGE q 0 -1") == ["job"]


def test_a_new_master_is_announced_although_a_client_of_the_proxy_subscribes_too(
    cluster: Cluster, harness: ProxyHarness
) -> None:
    """The proxy's client is only a placeholder among the server's subscribers."""
    old_master = cluster.master
    for uid in cluster.followers:
        harness.kill(uid)  # Only for the proxy, which must stay with the old master.
    harness.connect("SUBSCRIBE +switch-master")
    cluster.run(1)
    subscriber = cluster.connect(old_master, "SUBSCRIBE +switch-master")

    cluster.cut_off.add(old_master)
    cluster.run(5)
    cluster.cut_off.clear()
    cluster.run(5)

    assert cluster.master != old_master
    assert [push[0] for push in subscriber.read()] == ["subscribe", "message"]
