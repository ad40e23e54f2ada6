"""
Tests that large replies, and slow or many clients, use bounded memory.

To answer retries, the servers keep the results of a proxy's writes in replicated sessions. Large
results share a byte budget, which these tests lower.
"""

import gc
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from harness.virtual.cluster import Cluster
from harness.virtual.proxy import ProxyHarness

from multipaxos.chain import proxy_sessions
from multipaxos.chain.proxy_sessions import NO_SESSIONS, TOO_LONG_TO_KEEP, ProxySessions
from multipaxos.front_end.commands.proxy_protocol import SUBMITS_IN_FLIGHT_MAX, Answer
from multipaxos.machines.internal_errors import INTERNAL_ERROR
from multipaxos.machines.texts.sizes import RESULT_LOST, RESULT_TOO_LARGE
from multipaxos.proxy.requests import Submission
from multipaxos.proxy.upstream import BLOCKING_CALLS_PER_PING
from multipaxos.runtime.codec.conversions import snapshot_from_wire, snapshot_to_wire
from multipaxos.runtime.serving import proxy_connection
from multipaxos.speed.parts import ChunkedSnapshots

RESULT_BUDGET_BYTES = 25_000
ELEMENT = "x" * 10_000
REFUSED = f"-{TOO_LONG_TO_KEEP.text}"


@pytest.fixture(autouse=True)
def _small_budget(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(proxy_sessions, "LARGE_RESULTS_BYTES_MAX", RESULT_BUDGET_BYTES)
    monkeypatch.setattr(proxy_sessions, "REPLY_CHARACTERS_MAX", RESULT_BUDGET_BYTES)
    monkeypatch.setattr(proxy_connection, "LARGE_CHARACTERS", RESULT_BUDGET_BYTES)


def stored_proxy_sessions(cluster: Cluster) -> ProxySessions:
    """Return the sessions that the chain keeps for proxies."""
    return cluster.servers["A"].replica.snapshot.proxies or NO_SESSIONS


def test_a_write_whose_reply_is_too_large_for_its_session_has_no_effect(
    cluster: Cluster, harness: ProxyHarness
) -> None:
    cluster.ask("RPUSH q" + f" {ELEMENT}" * 4)
    pipeline = [("INCR", "n"), ("LPOP", "q", "3"), *[("LPOP", "q")] * 3, ("LLEN", "q")]

    assert harness.connect().ask_all(*pipeline) == [1, REFUSED, *[ELEMENT] * 3, 1]


@pytest.mark.parametrize(
    "commands",
    [["LPOP q 3"], ["MULTI", *["LPOP q"] * 3, "EXEC"], ["EVAL return(redis.call('LPOP','q',3)) 0"]],
)
def test_a_reply_too_long_for_a_snapshot_arrives_from_another_server(
    cluster: Cluster, harness: ProxyHarness, monkeypatch: pytest.MonkeyPatch, commands: list[str]
) -> None:
    """Only one such reply is kept at a time, and it does not count against the budget."""
    monkeypatch.setattr(proxy_sessions, "REPLY_CHARACTERS_MAX", 4 * RESULT_BUDGET_BYTES)
    cluster.ask("RPUSH q" + f" {ELEMENT}" * 7)
    harness.ask("SCRIPT LOAD return(redis.call('LPOP','q',3))")
    harness.cannot_send.add(harness.current_server)
    clients = []
    for _ in range(2):
        clients.append(harness.connect(*commands))
        cluster.run()
    assert cluster.ask("LLEN q") == 4
    assert stored_proxy_sessions(cluster).free_bytes() == RESULT_BUDGET_BYTES
    assert ELEMENT not in str(snapshot_to_wire(cluster.servers["A"].replica.snapshot).proxies)

    harness.kill(harness.current_server)
    cluster.run(1)

    assert [client.read()[-1] for client in clients] == [[ELEMENT] * 3] * 2
    assert cluster.ask("LLEN q") == 1


def test_no_script_sees_the_writes_of_a_refused_script(
    cluster: Cluster, harness: ProxyHarness
) -> None:
    """All four scripts run for the same link."""
    script = "local n = redis.call('INCR', 'n'); return {n, string.rep('x', ARGV[1])}"
    clients = {length: harness.connect() for length in (5000, RESULT_BUDGET_BYTES, 0, 1)}

    for length, client in clients.items():
        client.send(("EVAL", script, "0", str(length)))
    cluster.run(0.5)

    assert clients.pop(RESULT_BUDGET_BYTES).read() == [REFUSED]
    assert sorted(client.read()[0][0] for client in clients.values()) == [1, 2, 3]
    assert len({server.replica.snapshot.digest for server in cluster.servers.values()}) == 1


def test_large_replies_wait_for_the_result_budget_and_release_it(
    cluster: Cluster, harness: ProxyHarness
) -> None:
    cluster.ask("RPUSH q" + f" {ELEMENT}" * 9)

    clients = [harness.connect("LPOP q") for _ in range(8)]
    cluster.run(1)

    assert [client.read() for client in clients] == [[ELEMENT]] * 8
    assert cluster.ask("LLEN q") == 1
    assert stored_proxy_sessions(cluster).free_bytes() == RESULT_BUDGET_BYTES


def test_reads_are_delayed_only_briefly_for_batching(
    cluster: Cluster, harness: ProxyHarness
) -> None:
    harness.cannot_send.add(harness.current_server)
    upstream = harness.proxy.login_contexts[()].upstream
    for _ in range(3):
        harness.connect("GET a")
        harness.connect("GET b")
        cluster.run(0.0003)
    assert upstream.pending_request_count == 1

    cluster.run(0.01)

    assert upstream.pending_request_count == 2


def test_batched_reads_succeed_although_their_replies_exceed_the_budget(
    cluster: Cluster, harness: ProxyHarness
) -> None:
    cluster.ask(f"SET a {ELEMENT}")

    clients = [harness.connect(*["GET a"] * count) for count in (1, 1, 1, 5)]
    cluster.run()

    assert [reply for client in clients for reply in client.read()] == [ELEMENT] * 8


def test_a_server_answers_pings_while_it_encodes_a_long_reply(
    cluster: Cluster, harness: ProxyHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the proxy would give up on this server, and then on each of the others."""
    cluster.ask(f"SET a {30 * ELEMENT}")
    cluster.run(1)
    original_server = harness.current_server
    log = [*harness.log]
    until = cluster.reactor.seconds() + 3
    encode_chunks = Answer.encode_chunks

    def encode_slowly(answer: Answer) -> Iterator[bytes]:
        while cluster.reactor.seconds() < until:
            cluster.reactor.rightNow += 0.01
            yield b""
        yield from encode_chunks(answer)

    monkeypatch.setattr(Answer, "encode_chunks", encode_slowly)
    reader = harness.connect("GET a")
    cluster.run(4)

    assert (reader.read(), harness.current_server, harness.log) == (
        [30 * ELEMENT],
        original_server,
        log,
    )


def test_a_bug_in_encoding_a_long_reply_fails_only_that_read(
    cluster: Cluster,
    harness: ProxyHarness,
    monkeypatch: pytest.MonkeyPatch,
    internal_errors: list[Exception],
) -> None:
    """The server must send no part of the reply, or the proxy's connection would be out of sync."""
    cluster.ask(f"MSET a {30 * ELEMENT} b short")
    cluster.run(1)

    def broken(_answer: Answer) -> Iterator[bytes]:
        yield b"half of it"
        raise ZeroDivisionError

    monkeypatch.setattr(Answer, "encode_chunks", broken)
    reader = harness.connect("GET a", "GET b")
    cluster.run(1)

    assert reader.read() == [f"-{INTERNAL_ERROR.text}", "short"]
    assert [*map(type, internal_errors)] == [ZeroDivisionError]
    internal_errors.clear()


def test_small_replies_overtake_large_reads(cluster: Cluster, harness: ProxyHarness) -> None:
    """Each large reply fills the server's send buffer for 10 ms."""
    cluster.ask(f"MSET a {30 * ELEMENT} b {7 * ELEMENT}")
    upstream: Any = [socket for socket in harness.sockets if socket.uid == harness.current_server][
        -1
    ]

    def write(data: bytes, write: Any = upstream.write) -> None:
        write(data)
        if len(data) > len(ELEMENT):
            upstream.connection.pauseProducing()
            cluster.reactor.callLater(0.01, upstream.connection.resumeProducing)

    upstream.write = write
    readers = [harness.connect("GET a") for _ in range(20)]
    cluster.run(0.02)

    shorter = [harness.connect("GET b") for _ in range(2)]
    assert harness.ask("INCR n") == 1
    cluster.run_until(lambda: all(client.read() for client in shorter))
    assert sum(len(client.read()) for client in readers) < 10
    cluster.run(0.5)
    assert [client.read() for client in readers] == [[30 * ELEMENT]] * 20


def test_the_results_of_a_dead_proxy_expire(
    cluster: Cluster, harness: ProxyHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(proxy_sessions, "EVICTABLE_AFTER_SECONDS", 2)
    cluster.ask("RPUSH q" + f" {ELEMENT}" * 3)
    harness.ask("LPOP q 2")
    harness.proxy.close()
    cluster.run()
    snapshot = cluster.servers["A"].replica.snapshot
    assert snapshot_from_wire(snapshot_to_wire(snapshot)) == snapshot
    assert stored_proxy_sessions(cluster).free_bytes() < len(ELEMENT)

    other = ProxyHarness(cluster)

    assert other.ask("LPOP q") == ELEMENT
    cluster.run()
    assert RESULT_TOO_LARGE in [
        session.result for session in stored_proxy_sessions(cluster).sessions.values()
    ]


def test_a_request_whose_reply_was_evicted_is_not_executed_again(
    cluster: Cluster, harness: ProxyHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(proxy_sessions, "EVICTABLE_AFTER_SECONDS", 1)
    cluster.ask("RPUSH q" + f" {ELEMENT}" * 5)
    harness.cannot_send.update("ABC")
    client = harness.connect("LPOP q", "LPOP q")
    cluster.run()

    ProxyHarness(cluster).ask("LPOP q")
    harness.cannot_send.clear()
    for connection in harness.sockets:
        connection.close()
    cluster.run(1)

    assert (client.read(), cluster.ask("LLEN q")) == ([f"-UNKNOWN {RESULT_LOST}"] * 2, 2)


@pytest.mark.slow
@pytest.mark.no_coverage
def test_replies_survive_a_chunked_snapshot_and_a_restart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One server gets the replies from a snapshot, and the others by applying links."""
    monkeypatch.setattr(ChunkedSnapshots, "part_characters", 1)  # The size of a chunk.
    with Cluster(tmp_path) as cluster:
        cluster.cut_off.add(cluster.followers[0])
        cluster.ask(f"MSET a {ELEMENT} b 1 c 2")
        harness = ProxyHarness(cluster)
        harness.ask("GETDEL a")
        harness.proxy.close()
        cluster.run(1)
        cluster.discard_recent_links()
        cluster.cut_off.clear()
        cluster.run(3)
        assert len({*map(len, cluster.links.values())}) == 2

    with Cluster(tmp_path) as cluster:
        for server in cluster.servers.values():
            sessions = (server.replica.snapshot.proxies or NO_SESSIONS).sessions
            assert [session.result for session in sessions.values()] == [ELEMENT]


def test_the_least_recently_used_session_is_evicted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(proxy_sessions, "SESSIONS_MAX", 2)
    table = NO_SESSIONS

    for link, client in enumerate("abac"):
        table, _ = table.with_request(client, link, "done", link=link, time=0)
    later, refusal = table.with_request("c", 9, RESULT_TOO_LARGE, link=9, time=10**12)

    # Sessions that were last used below link forgotten_before may have been evicted.
    assert ([*table.sessions], table.forgotten_before) == (["a", "c"], 2)
    assert ([*later.sessions], later.forgotten_before, refusal) == (["c"], 3, TOO_LONG_TO_KEEP)


@pytest.mark.no_coverage
def test_many_clients_share_few_sessions_and_leak_nothing(
    cluster: Cluster, harness: ProxyHarness
) -> None:
    commands = ("CLIENT SETNAME w", "MULTI", "INCR n", "EXEC")
    clients = [harness.connect(*commands, last) for last in ("BLPOP q 0", "SUBSCRIBE c") * 150]
    port = cluster.servers[cluster.master].port
    cluster.run(0.3)
    assert len(port.back_end.blocked_clients) == 150
    assert cluster.ask("PUBLISH c x") == 150
    assert cluster.ask("GET n") == "300"

    for client in clients:
        client.connection.connectionLost()
    cluster.run(1)

    assert len(stored_proxy_sessions(cluster).sessions) <= SUBMITS_IN_FLIGHT_MAX
    assert not any(
        [port.back_end.blocked_clients, port.channels, *port.named_proxy_clients.values()]
    )
    assert not harness.proxy.login_contexts[()].upstream.calls


def test_after_a_failover_a_write_does_not_wait_for_all_blocked_clients_to_move(
    cluster: Cluster, harness: ProxyHarness
) -> None:
    """Otherwise thousands of blocked clients would stall each server until the proxy gave up."""
    waiters = [harness.connect("BLPOP q 0") for _ in range(2 * BLOCKING_CALLS_PER_PING)]
    cluster.run()

    harness.kill(harness.current_server)
    harness.cannot_send.update("ABC")
    harness.connect("INCR n")
    cluster.run()

    moved = len(cluster.servers[harness.current_server].back_end.blocked_clients)
    assert (moved, cluster.ask("GET n")) == (len(waiters) / 2, "1")


def test_a_subscriber_that_does_not_read_harms_no_other(
    cluster: Cluster, harness: ProxyHarness
) -> None:
    slow = harness.connect("SUBSCRIBE c")
    quick = harness.connect("SUBSCRIBE c")
    cluster.run()
    harness.proxy.shared.memory_budget.bytes_max = 5 * len(ELEMENT)

    slow.connection.pauseProducing()
    for _ in range(8):
        cluster.ask(f"PUBLISH c {ELEMENT}")
    cluster.run()

    assert (slow.transport.is_open(), len(quick.read())) == (False, 9)


def test_an_answered_request_is_freed_without_the_garbage_collector(harness: ProxyHarness) -> None:
    """A proxy rarely collects garbage, so reference cycles would retain thousands of values."""
    client = harness.connect()
    client.ask("SET", "first", 1)
    gc.collect()
    gc.disable()
    try:
        assert client.ask("SET", "second", 2) == "OK"
        uncollected = [
            instance.command for instance in gc.get_objects() if type(instance) is Submission
        ]
    finally:
        gc.enable()

    assert not any("second" in command for command in uncollected)
