"""Tests that Lua scripts are atomic and linearizable, and that their writes reach all servers."""

from collections import Counter
from typing import Any

import pytest
from harness.virtual.clients import Client
from harness.virtual.cluster import UIDS, Cluster
from harness.virtual.proxy import ProxyHarness
from harness.virtual.scripts import InlineScriptThreads

from multipaxos.chain.links import RequestID, updates_in
from multipaxos.front_end.commands.script_protocol import (
    ScriptCall,
    ScriptRequest,
    ScriptResult,
    encode_script_request,
)
from multipaxos.machines.keyed_machine import KeyedMachine
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.requests import is_script
from multipaxos.machines.state_machine import Command, Result

INCREMENT_SCRIPT = (
    "local n = (redis.call('get', KEYS[1]) or 0) + 1 redis.call('set', KEYS[1], n) return n"
)
"""Loses increments unless it runs atomically."""
GET_SCRIPT = "return redis.call('get', KEYS[1])"


def wait_for_sorted_replies(cluster: Cluster, clients: list[Client]) -> list[int]:
    """Let *clients* finish their last requests; return all their replies in ascending order."""
    for client in clients:
        client.repeated_command = None
    cluster.run_until(
        lambda: all(client.connection.submitter.pending is None for client in clients)
    )
    return sorted(reply for client in clients for reply in client.read())


# ---------------------------------------------------------------------------------------- effects


def test_an_absolute_expiry_is_kept_exactly(client: Client) -> None:
    client.eval("redis.call('set', 'k', 1) redis.call('pexpireat', 'k', 4000000000123)")

    assert client.ask("PEXPIRETIME", "k") == 4000000000123


@pytest.mark.no_coverage
def test_writing_back_a_time_to_live_does_not_prolong_a_key(cluster: Cluster) -> None:
    """Otherwise each call would extend the TTL by the latency of its link."""
    client = cluster.connect(cluster.followers[0])
    client.ask("SET", "k", 0, "PX", 1000)
    script = "local t = redis.call('pttl', 'k') redis.call('set', 'k', ARGV[1], 'px', t) return t"
    began = cluster.reactor.seconds()

    ttl_ms = [client.ask("EVAL", script, 0, number) for number in range(1, 50)]

    assert ttl_ms[-1] == pytest.approx(1000 - 1000 * (cluster.reactor.seconds() - began), abs=20)


@pytest.mark.parametrize(
    "script, reply", [(GET_SCRIPT, "1"), ("return redis.call('dbsize')", 1), (INCREMENT_SCRIPT, 2)]
)
def test_a_script_at_a_stale_server_sees_the_newest_write(
    cluster: Cluster, script: str, reply: object
) -> None:
    stale = cluster.followers[0]
    cluster.cut_off = {stale}
    cluster.connect(cluster.master).ask("SET", "k", 1)
    cluster.cut_off = set()

    assert cluster.connect(stale).eval(script, "k") == reply


def test_a_lock_that_expires_while_its_script_runs_is_not_extended(cluster: Cluster) -> None:
    uid = cluster.followers[0]
    holder = cluster.connect(uid)
    other = cluster.connect(cluster.master)
    extend = "return redis.call('get', 'lock') == 'me' and redis.call('pexpire', 'lock', 9000) or 0"
    holder.ask("SET", "lock", "me", "PX", 50)
    holder.replies = []
    cluster.cut_off = {uid}

    holder.send(["EVAL", extend, 0])
    cluster.run(0.1)
    assert other.ask("SET", "lock", "you", "NX") == "OK"
    cluster.cut_off = set()
    cluster.run_until(lambda: bool(holder.read()))

    assert (holder.read(), other.ask("TTL", "lock")) == ([0], -1)


def test_at_the_quota_one_script_is_refused_and_another_deletes(cluster: Cluster) -> None:
    cluster.restart_with_settings(quota_mib=1)
    grower = cluster.connect()
    trimmer = cluster.connect()
    trimmer.ask("SET", "old", 1)

    grower.send(["EVAL", "redis.call('set', 'new', ('x'):rep(2e6))", 0])

    assert trimmer.eval("return redis.call('del', 'old')") == 1
    assert grower.read()[0].startswith("-OOM")
    assert trimmer.ask("DBSIZE") == 0


# --------------------------------------------------------------------- transactions and pipelines


def test_a_transaction_holds_scripts_and_commands(client: Client) -> None:
    steps = (
        ["SET", "k", 1],
        ["EVAL", INCREMENT_SCRIPT, 1, "k"],
        ["PING"],
        ["SET", "", "bare"],  # Our extension: GET without a key reads this key.
        ["INCR", "k"],
    )

    *_, replies = client.ask_all(["MULTI"], *steps, ["EXEC"])

    assert replies == ["OK", 2, "PONG", "OK", 3]
    assert client.ask("GET") == "bare"


def test_a_changed_key_aborts_a_transaction_with_a_script(cluster: Cluster) -> None:
    client = cluster.connect("A")
    other = cluster.connect("B")
    client.ask("WATCH", "watched")
    other.ask("SET", "watched", 1)

    assert client.ask_all(["MULTI"], ["EVAL", INCREMENT_SCRIPT, 1, "k"], ["EXEC"])[-1] is None
    assert other.ask("GET", "k") is None


def test_a_script_that_sees_a_watched_key_changed_aborts_the_transaction(cluster: Cluster) -> None:
    client = cluster.connect("A")
    other = cluster.connect("B")
    client.ask("WATCH", "k")
    other.ask("SET", "k", "briefly")
    assert client.eval(GET_SCRIPT, "k") == "briefly"
    other.ask("DEL", "k")

    assert client.ask_all(["MULTI"], ["SET", "k", 1], ["EXEC"])[-1] is None


def test_pipelined_scripts_share_a_link(cluster: Cluster) -> None:
    client = cluster.connect(cluster.master)
    server = cluster.servers[cluster.master]
    before = server.instance

    replies = client.ask_all(*[["EVAL", INCREMENT_SCRIPT, 1, "k"]] * 20)

    assert (replies, server.instance) == (list(range(1, 21)), before + 1)


def test_a_slow_script_keeps_its_place_in_a_pipeline(client: Client) -> None:
    quick = ["EVAL", INCREMENT_SCRIPT, 1, "k"]
    slow = ["EVAL", f"{INCREMENT_SCRIPT} -- slow", 1, "k"]
    greedy = ["EVAL", "return ('x'):rep(2^30)", 0]

    replies = client.ask_all(quick, slow, greedy, quick, ["INCR", "k"])

    assert replies.pop(2).startswith("-REFUSED the script needs more than 256 MiB")
    assert replies == [1, 2, 3, 4]


# ---------------------------------------------------------------------------------------- the cache


def test_a_loaded_script_outlives_its_server(cluster: Cluster) -> None:
    loader, other = cluster.master, cluster.followers[0]
    digest = cluster.connect(loader).ask("SCRIPT", "LOAD", INCREMENT_SCRIPT)

    cluster.cut_off = {loader}

    assert cluster.connect(other).ask("EVALSHA", digest.upper(), 1, "k") == 1


def test_a_flushed_script_is_unknown(client: Client) -> None:
    digest = client.ask("SCRIPT", "LOAD", GET_SCRIPT)
    assert client.ask("SCRIPT", "EXISTS", digest, "other") == [1, 0]
    assert client.ask("EVALSHA_RO", digest, 1, "k") is None

    client.ask("SCRIPT", "FLUSH")

    assert client.ask("EVALSHA", digest, 1, "k").startswith("-NOSCRIPT")


@pytest.mark.parametrize(
    "command, error",
    [
        (["EVAL", GET_SCRIPT, "x"], "ERR value is not an integer"),
        (["EVAL", GET_SCRIPT, -1], "ERR Number of keys can't be negative"),
        (["EVAL", GET_SCRIPT, 2, "k"], "ERR Number of keys can't be greater"),
        (["EVAL_RO", INCREMENT_SCRIPT, 1, "k"], "ERR Write commands are not allowed"),
        (["EVAL", " " * (2**24 + 1), 0], "REFUSED"),
        (["SCRIPT", "LOAD", "return ("], "ERR Error compiling script"),
        (["SCRIPT", "FLUSH", "LATER"], "ERR SCRIPT FLUSH only"),
        (["SCRIPT", "KILL"], "NOTBUSY"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_an_invalid_request_gets_an_error(client: Client, command: list[str], error: str) -> None:
    assert client.ask(*command).startswith(f"-{error}")


def test_a_master_gets_a_script_that_it_lacks(cluster: Cluster) -> None:
    client = cluster.connect(cluster.followers[0])
    digest = client.ask("SCRIPT", "LOAD", INCREMENT_SCRIPT)

    cluster.connect(cluster.master).ask("SCRIPT", "FLUSH")

    assert [client.ask("EVALSHA", digest, 1, "k") for _ in range(2)] == [1, 2]


# ------------------------------------------------------------------------------ once at each server


@pytest.mark.slow
@pytest.mark.no_coverage
@pytest.mark.parametrize("has_master", [True, False])
def test_scripts_and_plain_writes_on_a_hot_key_lose_nothing(has_master: bool) -> None:
    cluster = Cluster(has_master=has_master)
    clients = [cluster.connect(uid) for uid in UIDS * 2]
    for plain, scripting in zip(clients[:3], clients[3:], strict=True):
        plain.repeat("INCR", "hot")
        scripting.repeat("EVAL", INCREMENT_SCRIPT, 1, "hot")
    cluster.run_until(lambda: all(len(client.read()) >= 10 for client in clients))

    counts = wait_for_sorted_replies(cluster, clients)

    assert counts == list(range(1, len(counts) + 1))
    reply_counts = [len(client.read()) for client in clients]
    assert reply_counts[3:] == pytest.approx(reply_counts[:3], abs=2)


@pytest.mark.parametrize("script", [INCREMENT_SCRIPT, f"{INCREMENT_SCRIPT} -- slow"])
def test_a_script_completes_although_its_server_never_wins_a_link(
    script: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without a master, running the script delays a server's Paxos rounds. Here none starts."""
    monkeypatch.setattr(InlineScriptThreads, "slow_seconds", 0.02)
    cluster = Cluster(has_master=False)
    competitor = cluster.connect("B")
    client = cluster.connect("A")
    client.eval("return 1")
    monkeypatch.setattr(cluster.servers["A"].replica, "start_round", lambda: None)
    competitor.repeat("INCR", "k" if script == INCREMENT_SCRIPT else "other")
    client.send(["EVAL", script, 1, "k"])

    cluster.run_until(lambda: bool(client.read()[1:]), seconds_max=0.5)

    counts = client.read()[1:]
    competitor_counts = wait_for_sorted_replies(cluster, [competitor])
    if script == INCREMENT_SCRIPT:
        counts += competitor_counts
    counts.sort()
    assert counts == list(range(1, int(competitor.ask("GET", "k")) + 1))


def test_a_script_is_shared_with_peers_although_plain_writes_alternate_with_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The test blocks scripts and plain writes in alternate links."""
    cluster = Cluster(has_master=False)
    competitor, client, plain = map(cluster.connect, "BAA")
    client.eval("return 1")
    replica = cluster.servers["A"].replica
    monkeypatch.setattr(replica, "start_round", lambda: None)
    monkeypatch.setattr(
        replica.evaluator,
        "is_held",  # Whether a running script blocks the update.
        lambda update: is_script(update.command) == replica.instance % 2,
    )
    competitor.repeat("INCR", "other")
    client.send(["EVAL", INCREMENT_SCRIPT, 1, "k"])
    plain.send(["INCR", "n"])

    cluster.run(0.1)

    assert client.read()[1:] == [1]


@pytest.mark.no_coverage
@pytest.mark.parametrize("hop_seconds", [0.0002, 0.02])
def test_a_script_runs_once_and_its_writes_once_at_each_server(
    hop_seconds: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Cluster, "hop_seconds", hop_seconds)
    cluster = Cluster()
    commands = Counter[str]()
    original_run = KeyedMachine.run_command
    cluster.run(3)
    clients = [cluster.connect(uid) for uid in UIDS * 4]

    def counting_run(machine: KeyedMachine, keyspace: Keyspace, command: Command) -> Result:
        commands[command[0]] += 1
        return original_run(machine, keyspace, command)

    monkeypatch.setattr(KeyedMachine, "run_command", counting_run)
    for client in clients:
        client.send(["EVAL", "redis.call('get', 'k') return redis.call('incrby', 'k', 1)", 0])
        cluster.run(hop_seconds / 3)
    cluster.run(0.5)

    assert wait_for_sorted_replies(cluster, clients) == list(range(1, 13))
    assert commands == {"GET": 12, "INCRBY": 3 * 12}
    master: Any = cluster.servers[cluster.master].replica
    # The master pipelines links only if the network is slow.
    assert master.has_open_window == (hop_seconds > 0.001)


def test_a_retry_under_the_same_id_gets_the_first_reply(cluster: Cluster) -> None:
    source = b"return ('x'):rep(5000) .. redis.call('incr', 'k')"
    request = encode_script_request(
        ScriptRequest(
            [ScriptCall("d", key_count=0, arguments=[])],
            conditions=[],
            resp=2,
            sources={"d": source},
        )
    )
    outcomes: list[Any] = []

    # Begin with the master, which is then cut off.
    for uid in sorted(UIDS, key=cluster.master.__ne__):
        count = len(outcomes)
        cluster.servers[uid].requests.submit(RequestID("proxy", 1), request, outcomes.append)
        cluster.run_until(lambda: len(outcomes) > count)  # noqa: B023 - called at once
        cluster.cut_off = cluster.cut_off or {uid}

    replies = [ScriptResult.parse(outcome.result).replies for outcome in outcomes]
    assert replies == [[b"$5001\r\n" + b"x" * 5000 + b"1\r\n"]] * 3


def test_a_link_contains_no_script_whose_session_could_be_evicted(cluster: Cluster) -> None:
    """A request without a session is not applied, so no script may see its writes."""
    cluster.restart_with_settings(sessions_max=3)
    clients = [cluster.connect(uid) for uid in UIDS * 3]
    for client in clients:
        client.send(["EVAL", INCREMENT_SCRIPT, 1, "k"])

    cluster.run_until(lambda: all(client.read() for client in clients))

    counts = sorted(client.read()[0] for client in clients if isinstance(client.read()[0], int))
    assert counts == list(range(1, int(clients[0].ask("GET", "k")) + 1))


def test_a_link_holds_no_more_scripts_than_proxies_have_sessions(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The link would skip the last scripts, although other scripts have seen their writes."""
    for module in ("proxy_sessions", "evaluation"):
        monkeypatch.setattr(f"multipaxos.chain.{module}.SESSIONS_MAX", 2)
    proxies = [ProxyHarness(cluster) for _ in range(7)]
    cluster.run(0.5)
    for proxy in proxies:
        proxy.connect().send(["EVAL", INCREMENT_SCRIPT, 1, "k"])

    cluster.run(1)

    names = (
        [update.command[0] for update in updates_in(link)] for link in cluster.links[cluster.master]
    )
    assert max(link_names.count("TRANSACTION") for link_names in names) == 2


def test_a_client_cannot_propose_script_effects(client: Client) -> None:
    """Script effects are exempt from the limits on a transaction."""
    # PROPOSE takes a client id, a sequence number, a link number and a command.
    reply = client.ask("MULTIPAXOS", "PROPOSE", "c", 1, 0, "TRANSACTION", 2, "REPLY", "x")

    assert reply.startswith("-ERR only a server")


def test_a_script_whose_client_has_left_does_not_run(cluster: Cluster) -> None:
    leaving = cluster.connect()
    staying = cluster.connect()
    leaving.send(["EVAL", INCREMENT_SCRIPT, 1, "k"])

    leaving.connection.connectionLost()

    assert staying.eval(INCREMENT_SCRIPT, "k") == 1


def test_a_script_at_an_idle_master_reads_its_clock(cluster: Cluster) -> None:
    """The time of the server's last event would be stale."""
    client = cluster.connect(cluster.master)
    client.ask("SET", "k", "v", "PX", 100_000)
    cluster.run(0.3)

    ttl_ms = client.eval("return redis.call('pttl', 'k')")

    assert 0 <= ttl_ms - client.ask("PTTL", "k") < 10
