"""A proxy's clients notice nothing when a server fails, and are told the truth when most do."""

from typing import Any

import pytest
from harness.virtual.cluster import Cluster
from harness.virtual.proxy import TIMEOUT_SECONDS, ProxyHarness

from multipaxos.front_end.commands.actions import InvalidCommandError
from multipaxos.front_end.requests.interface import NO_MAJORITY

LONG_VALUE = "x" * (2 * 2**20 - 2)
INCR_SCRIPT = "return {redis.call('INCR', 'n'), string.rep('x', 100000)}"
FAULTS = ("killed", "frozen", "cut off")


def fail_current_server(cluster: Cluster, front: ProxyHarness, fault: str = "killed") -> None:
    """Let the server that the proxy uses fail."""
    cluster.cut_off.add(uid := front.current_server)
    if fault == "killed":
        front.kill(uid)
    elif fault == "frozen":
        front.frozen.add(uid)


@pytest.mark.parametrize("fault", FAULTS)
def test_a_command_takes_effect_once_within_two_seconds_of_a_failure(
    cluster: Cluster, front: ProxyHarness, fault: str
) -> None:
    """The pause is under two seconds, and a copy that the old server gets late does nothing."""
    client, began = front.connect(), cluster.reactor.seconds()

    fail_current_server(cluster, front, fault)

    assert [client.ask("INCR", "n"), client.ask("INCR", "n")] == [1, 2]
    assert cluster.reactor.seconds() - began < 2
    cluster.cut_off.clear()
    front.dead.clear()
    front.unfreeze()
    cluster.run(2)
    assert client.ask("GET", "n") == "2"
    assert front.current_server == cluster.master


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
    cluster: Cluster, front: ProxyHarness, commands: Any, replies: list[Any]
) -> None:
    """The server dies when the write is chosen, and before it answers."""
    cluster.connect(cluster.master).ask("RPUSH", "q", LONG_VALUE if "'q'" in str(commands) else "x")
    client, master = front.connect(), cluster.servers[cluster.master].replica

    client.send(*commands)
    cluster.run_until(lambda: master.queue)
    front.cannot_send.add(front.current_server)
    cluster.run()
    assert master.snapshot.proxies is not None
    fail_current_server(cluster, front)
    cluster.run(2.5)

    assert client.read() == replies
    assert cluster.ask("GET n") == "1"


def test_other_clients_do_not_evict_the_proxys_sessions(
    cluster: Cluster, front: ProxyHarness
) -> None:
    """Neither a request that was applied is forgotten, nor one that has yet to arrive."""
    cluster.ask("MULTIPAXOS RULES SET 0 sessions_max 16")
    front.cannot_send.add(front.current_server)
    applied = front.connect("INCR n")
    cluster.run(0.02)
    front.frozen.add(front.current_server)
    lost = front.connect("INCR n")

    for number in range(20):
        link = cluster.servers[cluster.master].instance
        cluster.ask(f"MULTIPAXOS PROPOSE other{number} 1 {link} SET a b")
    assert cluster.servers["A"].replica.snapshot.forgotten_before
    assert not applied.read()
    cluster.run(2)

    assert (applied.read(), lost.read()) == ([1], [2])


@pytest.mark.parametrize("fault", FAULTS)
def test_blocked_clients_keep_their_order_and_timeouts_across_a_failover(
    cluster: Cluster, front: ProxyHarness, fault: str
) -> None:
    """They keep their order and their timeouts, and ``$`` keeps its meaning."""
    pops = [front.connect("BLPOP q 0") for _ in range(3)]
    reader, timed = front.connect("XREAD BLOCK 0 STREAMS s $"), front.connect("BLPOP none 3")
    cluster.run()

    fail_current_server(cluster, front, fault)
    cluster.connect(min({*"ABC"} - cluster.cut_off), "XADD s 1-1 a b", "RPUSH q 1 2")
    cluster.run(2.8)

    assert [client.read() for client in pops] == [[["q", "1"]], [["q", "2"]], []]
    assert cluster.applied_commands().count("BLPOP") == 2
    assert (reader.read(), timed.read()) == ([[["s", [["1-1", ["a", "b"]]]]]], [])
    cluster.run(0.2)
    assert timed.read() == [None]


def test_the_element_is_pushed_back_if_a_client_disconnects_during_its_pop(
    cluster: Cluster, front: ProxyHarness
) -> None:
    """The element is put back, even if the server fails meanwhile."""
    cluster.ask("RPUSH q 1 2")
    client = front.connect("BLPOP q 0")
    cluster.run_until(lambda: cluster.servers[cluster.master].replica.queue)

    client.half_close()
    fail_current_server(cluster, front)
    cluster.run(3)

    assert "BLPOP" in cluster.applied_commands()
    assert cluster.ask("LRANGE q 0 -1") == ["1", "2"]


@pytest.mark.parametrize(
    "command",
    ["BRPOP q 0", "BLMOVE q mine LEFT LEFT 0", "XREADGROUP GROUP g c BLOCK 0 STREAMS s >"],
)
def test_a_pop_is_not_retried_for_a_client_that_has_left(
    cluster: Cluster, front: ProxyHarness, command: str
) -> None:
    """A move or a group's read could not be undone."""
    for setup_command in ("RPUSH q 1", "XADD s * a b", "XGROUP CREATE s g 0"):
        cluster.ask(setup_command)
    client, upstream = front.connect(command), front.proxy.login_contexts[()].upstream
    cluster.run_until(lambda: upstream.pending_request_count)
    fail_current_server(cluster, front, "frozen")
    cluster.run()

    client.half_close()
    cluster.run(2.5)
    cluster.cut_off.clear()
    front.unfreeze()
    cluster.run(1)

    assert (
        cluster.ask("LLEN q"),
        cluster.ask("XPENDING s g")[0],
        upstream.pending_request_count,
    ) == (1, 0, 0)


def test_the_proxy_reaches_a_new_master_through_a_follower(
    cluster: Cluster, front: ProxyHarness
) -> None:
    """It does not wait until the old master knows that it is cut off."""
    fail_current_server(cluster, front, "cut off")
    client, began = front.connect("INCR n"), cluster.reactor.seconds()

    cluster.run_until(lambda: cluster.master)
    front.frozen.add(cluster.master)
    cluster.run_until(client.read)

    assert (client.read(), cluster.reactor.seconds() - began < 2) == ([1], True)


def test_a_large_request_does_not_keep_the_proxy_at_a_frozen_master(
    cluster: Cluster, front: ProxyHarness
) -> None:
    """That server gets more time to answer, but only until another is the master."""
    front.connect(f"SET a {LONG_VALUE}")
    fail_current_server(cluster, front, "frozen")

    client = front.connect("INCR n")
    cluster.run(2)

    assert client.read() == [1]


def test_the_proxy_retries_nothing_in_a_recovered_cluster(
    cluster: Cluster, front: ProxyHarness
) -> None:
    """That may have the effect without the record. Subscribers may have missed something."""
    subscriber, survivor = front.connect("SUBSCRIBE c"), cluster.followers[0]
    cluster.run()
    cluster.cut_off.update("ABC")
    client, chain = front.connect("INCR n"), cluster.servers[survivor].replica.chain_id

    for _ in range(2):
        cluster.ask(f"MULTIPAXOS RECOVER {chain}", survivor)
        cluster.run(3.5)

    assert client.read() == ["-UNKNOWN the cluster was restored or recovered meanwhile"]
    assert (client.ask("INCR", "n"), subscriber.transport.is_open()) == (1, False)


def test_a_frozen_proxy_does_not_stall_other_blocked_clients(
    cluster: Cluster, front: ProxyHarness
) -> None:
    """Its client's turn passes to the next one."""
    front.connect("BLPOP q 0")
    cluster.run()
    behind = cluster.connect(cluster.master, "BLPOP q 0")
    front.frozen.update("ABC")

    cluster.ask("RPUSH q 1")
    cluster.run(1.2)

    assert behind.read() == [["q", "1"]]


@pytest.mark.parametrize("fault", FAULTS)
def test_subscribers_miss_no_message_in_a_failover(
    cluster: Cluster, front: ProxyHarness, fault: str
) -> None:
    """They get each message once and in order, also those that came while the proxy was deaf."""
    subscribers = [front.connect(one) for one in ("SUBSCRIBE news", "PSUBSCRIBE n*")]
    cluster.run()
    assert front.ask("PUBLISH news 0") == 2

    front.cannot_send.add(front.current_server)
    cluster.ask("PUBLISH news 1")
    cluster.ask("PUBLISH other x")
    fail_current_server(cluster, front, fault)
    front.ask("PUBLISH news 2")
    cluster.run(1)

    assert [[one[-1] for one in subscriber.read()[1:]] for subscriber in subscribers] == [
        ["0", "1", "2"]
    ] * 2


@pytest.mark.parametrize("lacking", [1, 2])
def test_subscribers_are_disconnected_only_if_no_server_has_their_messages(
    cluster: Cluster, front: ProxyHarness, lacking: int
) -> None:
    """There is never a gap in silence."""
    subscriber = front.connect("SUBSCRIBE news")
    cluster.run()
    front.cannot_send.add(front.current_server)
    cluster.ask("PUBLISH news 1")
    cluster.run()

    for server in [cluster.servers[uid] for uid in cluster.followers[:lacking]]:
        server.back_end.message_log.complete_after = server.instance - 1
    fail_current_server(cluster, front)
    front.ask("PUBLISH news 2")
    cluster.run(3)

    assert subscriber.transport.is_open() == (lacking == 1)
    assert [message[-1] for message in subscriber.read()[1:]] == (
        ["1", "2"] if lacking == 1 else []
    )


def test_subscribers_wait_for_a_server_that_is_briefly_away(
    cluster: Cluster, front: ProxyHarness
) -> None:
    """It alone has their messages, and its connection has just broken."""
    subscriber = front.connect("SUBSCRIBE news")
    cluster.run()
    front.cannot_send.add(front.current_server)
    cluster.ask("PUBLISH news 1")
    cluster.run()
    for server in [cluster.servers[uid] for uid in cluster.followers]:
        server.back_end.message_log.complete_after = server.instance - 1

    front.kill(front.current_server)
    cluster.run(0.2)
    front.dead.clear()
    front.cannot_send.clear()
    cluster.run(3)

    assert subscriber.transport.is_open()
    assert subscriber.read()[1:] == [["message", "news", "1"]]


def test_a_blocking_pop_survives_interruptions_that_are_far_apart(
    cluster: Cluster, front: ProxyHarness
) -> None:
    """The timeout counts anew from each."""
    waiter = front.connect("BLPOP q 0")
    cluster.run()

    for seconds in (TIMEOUT_SECONDS + 1, 0.5):
        cluster.servers[front.current_server].back_end.blocked_clients.interrupt(NO_MAJORITY)
        cluster.run(seconds)
    front.ask("RPUSH q x")
    cluster.run()

    assert waiter.read() == [["q", "x"]]


@pytest.mark.parametrize("seconds, reply", [(2, "1"), (2 * TIMEOUT_SECONDS, "-UNKNOWN")])
def test_a_refusal_is_not_reported_while_an_earlier_attempt_is_unresolved(
    cluster: Cluster,
    front: ProxyHarness,
    monkeypatch: pytest.MonkeyPatch,
    seconds: float,
    reply: str,
) -> None:
    """The first server has done the write. A client that was told "not done" would repeat it."""

    def refuse(*_: object, **__: object) -> None:
        raise InvalidCommandError("REFUSED this server is short of memory")

    front.cannot_send.add(front.current_server)
    client = front.connect("INCR n")
    cluster.run()
    assert cluster.ask("GET n") == "1"

    with monkeypatch.context() as patch:
        patch.setattr("multipaxos.runtime.serving.proxy_connection.ProxyConnection._submit", refuse)
        front.kill(front.current_server)
        cluster.run(seconds)
    cluster.run(1)

    assert str(client.read()[0]).startswith(reply)
    assert cluster.ask("GET n") == "1"


def test_a_full_queue_is_refilled_as_soon_as_it_has_room(
    cluster: Cluster, front: ProxyHarness
) -> None:
    """Otherwise the backlog of a failover would advance by one queue in each tick."""
    cluster.servers[front.current_server].replica.queue_max = 1

    clients = [front.connect("INCR n", "INCR n") for _ in range(30)]
    cluster.run(0.5)

    assert [len(client.read()) for client in clients] == [2] * 30


def test_without_a_majority_errors_say_what_may_have_happened(
    cluster: Cluster, front: ProxyHarness
) -> None:
    """They come after the timeout. No connection ends, and the proxy recovers by itself."""
    subscriber = front.connect("SUBSCRIBE news")
    cluster.run()
    cluster.cut_off.update("ABC")
    sent, waiter = front.connect("INCR sent"), front.connect("BLPOP q 0")
    cluster.run_until(front.proxy.why_not_ready)
    later = [front.connect(one) for one in ("INCR later", "GET a", "SUBSCRIBE b", "INFO")]

    cluster.run(TIMEOUT_SECONDS - 0.5)
    assert not any(one.read() for one in (sent, *later))
    cluster.run(1)

    assert sent.read()[0].startswith("-UNKNOWN it may or may not take effect")
    assert all(one.read()[0].startswith("-CLUSTERDOWN not done") for one in (waiter, *later))
    cluster.cut_off.clear()
    assert later[0].ask_all(("GET", "later"), ("PUBLISH", "news", "back")) == [None, 1]
    cluster.run()
    assert subscriber.read()[-1] == ["message", "news", "back"]


@pytest.mark.parametrize("command", ["INCR n", "BLPOP q 0", "SUBSCRIBE c", "INFO"])
def test_each_kind_of_timeout_is_counted(front: ProxyHarness, command: str) -> None:
    """A worker may send nothing but blocking pops."""
    for uid in "ABC":
        front.kill(uid)

    front.ask(command)

    assert front.proxy.counts()["timeouts"] == 1


def test_the_proxy_discovers_the_other_members(cluster: Cluster) -> None:
    """One server is enough to begin with."""
    front = ProxyHarness(cluster, cluster.followers[0])

    cluster.run(1)

    assert front.current_server == cluster.master


def test_the_proxy_sends_a_script_to_a_server_that_lacks_it(
    cluster: Cluster, front: ProxyHarness
) -> None:
    """It may have been loaded anywhere."""
    digest = cluster.connect("A").ask("SCRIPT", "LOAD", "return 7")
    assert front.ask(f"EVALSHA {digest} 0") == 7

    for server in cluster.servers.values():
        server.back_end.scripts.cache.clear()

    assert [front.ask(f"SCRIPT EXISTS {digest} 0"), front.ask(f"EVALSHA {digest} 0")] == [[1, 0], 7]
    assert front.ask("SCRIPT FLUSH") == "OK"
    assert front.ask(f"EVALSHA {digest} 0").startswith("-NOSCRIPT")


def test_a_script_is_found_although_the_proxys_server_lags(
    cluster: Cluster, front: ProxyHarness
) -> None:
    """That server catches up before it says that it lacks the script."""
    client = front.connect()
    front.kill(cluster.master)
    cluster.run(2)
    assert front.current_server in cluster.followers
    cluster.cut_off.add(front.current_server)
    digest = cluster.connect(cluster.master).ask("SCRIPT", "LOAD", "return 7")

    client.send(("EVALSHA", digest, "0"))
    cluster.run()
    cluster.cut_off.clear()
    cluster.run(3)

    assert client.read() == [7]


def test_a_stopping_proxy_answers_requests_in_flight(cluster: Cluster, front: ProxyHarness) -> None:
    """Even if that takes a failover."""
    writer, waiter = front.connect("INCR n"), front.connect("BLPOP q 0")
    fail_current_server(cluster, front)

    front.proxy.close_gracefully()
    cluster.run(2)

    assert (writer.read(), waiter.read()) == ([1], [])
    assert not any(client.transport.is_open() for client in (writer, waiter))


def test_the_proxy_temporarily_avoids_a_master_that_stopped_responding(
    cluster: Cluster, front: ProxyHarness
) -> None:
    """A route that loses only long packets passes each new connection, and stalls it again."""
    client = front.connect()
    front.cannot_send.add(cluster.master)
    client.ask("INCR", "n")

    front.cannot_send.clear()
    cluster.run(5)
    interim_server = front.current_server
    cluster.run(6)

    assert interim_server != cluster.master == front.current_server


def test_the_proxy_returns_to_an_avoided_master_if_the_follower_is_cut_off(
    cluster: Cluster, front: ProxyHarness
) -> None:
    """The pause is again under two seconds."""
    client = front.connect()
    front.cannot_send.add(cluster.master)
    client.ask("INCR", "n")
    front.cannot_send.clear()
    began = cluster.reactor.seconds()

    fail_current_server(cluster, front, "cut off")

    assert client.ask("INCR", "n") == 2
    assert cluster.reactor.seconds() - began < 2


@pytest.mark.slow
@pytest.mark.parametrize("pop", ["BLPOP q 0", "BZPOPMIN z 0"])
@pytest.mark.parametrize("fault", ["no majority", "answers lost", "client left"])
def test_a_pop_that_times_out_loses_no_element(
    cluster: Cluster, front: ProxyHarness, fault: str, pop: str
) -> None:
    """Its client gets UNKNOWN or has left. The proxy goes on asking, and puts the element back."""
    cluster.ask("RPUSH q job")
    cluster.ask("ZADD z 1 job")
    client = front.connect(pop)
    cluster.run_until(lambda: cluster.servers[cluster.master].replica.queue)
    if fault == "answers lost":
        front.cannot_send = {*"ABC"}
    else:
        cluster.cannot_receive = {cluster.master}
        cluster.run(0.01)
        cluster.cannot_receive = {*"ABC"}
    if fault == "client left":
        client.half_close()

    cluster.run(4 * TIMEOUT_SECONDS)
    front.cannot_send, cluster.cannot_receive = set(), set()
    cluster.run(15)

    assert [reply[:8] for reply in client.read()] == ["-UNKNOWN"] * (fault != "client left")
    assert pop.split(maxsplit=1)[0] in cluster.applied_commands()
    assert (cluster.ask("LRANGE q 0 -1"), cluster.ask("ZCARD z")) == (["job"], 1)
    assert front.proxy.login_contexts[()].requests.sessions.is_idle


def test_an_element_is_pushed_back_once_even_if_the_push_times_out(
    cluster: Cluster, front: ProxyHarness
) -> None:
    """The request keeps its id, so the proxy neither loses nor doubles the element."""
    cluster.ask("RPUSH q job")
    client, upstream = front.connect("BLPOP q 0"), front.proxy.login_contexts[()].upstream
    cluster.run_until(lambda: upstream.pending_request_count)
    cluster.run_until(lambda: cluster.servers[cluster.master].replica.queue)
    client.half_close()
    cluster.run_until(lambda: not upstream.pending_request_count)
    cluster.run_until(lambda: upstream.pending_request_count)

    front.frozen = {*"ABC"}
    cluster.run(4 * TIMEOUT_SECONDS)
    for connection in front.sockets:
        connection.undelivered = b""
    front.unfreeze()
    cluster.run(15)

    assert cluster.ask("LRANGE q 0 -1") == ["job"]
