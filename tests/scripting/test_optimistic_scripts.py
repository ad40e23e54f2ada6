"""Tests how Lua scripts run while the state machine's version is below 7."""

from random import Random

import pytest
from harness.virtual.cluster import UIDS, Cluster
from tests.scripting.test_replication import GET_SCRIPT, INCREMENT_SCRIPT, wait_for_sorted_replies

from multipaxos.machines.commands import expiry
from multipaxos.runtime.scripting.optimistic_scripts import QUEUE_HEAD_SECONDS_MAX


@pytest.mark.slow
@pytest.mark.no_coverage
@pytest.mark.parametrize("version", [2, 6])
def test_servers_take_turns_at_a_hot_key(version: int) -> None:
    cluster = Cluster(version=version)
    clients = [cluster.connect(uid) for uid in UIDS * 2]
    for client in clients:
        client.repeat("EVAL", INCREMENT_SCRIPT, 1, "hot")
    cluster.run_until(lambda: any(len(client.read()) >= 20 for client in clients))
    fewest = min(len(client.read()) for client in clients)
    cluster.cut_off = {cluster.followers[0]}
    cluster.run(2 * QUEUE_HEAD_SECONDS_MAX)
    cluster.cut_off = set()

    counts = wait_for_sorted_replies(cluster, clients)

    assert cluster.servers["A"].replica.machine.version == version
    assert counts == list(range(1, len(counts) + 1))
    assert fewest >= 10
    assert len(counts) > 6 * 20 + 20


@pytest.mark.no_coverage
def test_no_increment_is_lost_or_repeated_across_failovers() -> None:
    cluster = Cluster(version=6)
    rng = Random(1)
    clients = [cluster.connect(uid) for uid in UIDS]
    for _ in range(12):
        cluster.cut_off = {rng.choice(UIDS)}
        for client in clients:
            client.send(["EVAL", INCREMENT_SCRIPT, 1, "hot"])
        cluster.run(rng.choice((0.003, 0.1, 1.5)))
    cluster.cut_off = set()

    assert wait_for_sorted_replies(cluster, clients) == list(range(1, 37))


@pytest.mark.no_coverage
@pytest.mark.parametrize(
    "script, reply", [(GET_SCRIPT, "1"), ("return #redis.call('keys', '*')", 1)]
)
def test_a_script_at_a_stale_server_sees_the_newest_write(script: str, reply: object) -> None:
    cluster = Cluster(version=6)
    stale = cluster.followers[0]
    cluster.cut_off = {stale}
    cluster.connect(cluster.master).ask("SET", "k", 1)
    cluster.cut_off = set()

    assert cluster.connect(stale).eval(script, "k") == reply


@pytest.mark.no_coverage
def test_writing_back_a_time_to_live_does_not_prolong_a_key() -> None:
    cluster = Cluster(version=6)
    client = cluster.connect(cluster.followers[0])
    client.ask("SET", "k", 0, "PX", 1000)
    script = "local t = redis.call('pttl', 'k') redis.call('set', 'k', 1, 'px', t) return t"
    began = cluster.reactor.seconds()

    ttls_ms = [client.eval(script) for _ in range(30)]

    assert ttls_ms[-1] == pytest.approx(1000 - 1000 * (cluster.reactor.seconds() - began), abs=20)


def test_scripts_of_one_batch_fail_independently() -> None:
    cluster = Cluster(version=6)
    cluster.restart_with_settings(quota_mib=1)
    scripts = (
        "redis.call('set', 'new', ('x'):rep(2e6))",
        "return ('x'):rep(2^30)",
        INCREMENT_SCRIPT + "-- slow",  # The test harness makes such a script take longer.
    )
    clients = {script: cluster.connect() for script in scripts}
    for script, client in clients.items():
        client.send(["EVAL", script, 1, "k"])

    cluster.run_until(lambda: all(client.read() for client in clients.values()))

    assert [str(client.read()[0])[:4] for client in clients.values()] == ["-OOM", "-REF", "1"]


def test_in_version_2_a_script_cannot_read_all_keys() -> None:
    client = Cluster(version=2).connect()

    assert "until all servers are upgraded" in client.eval("return redis.call('dbsize')")


def test_a_script_whose_reads_cannot_be_fingerprinted_is_refused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The fingerprint of a failed read would match any state in which it fails too."""
    client = Cluster(version=6).connect()
    client.ask("SET", "k", "long")
    monkeypatch.setattr(expiry, "FINGERPRINTED_CHARACTERS_MAX", 1)

    assert client.eval(GET_SCRIPT, "k").startswith("-REFUSED")
    assert client.eval("return ('x'):rep(2^30)").startswith("-REFUSED the script needs more")
