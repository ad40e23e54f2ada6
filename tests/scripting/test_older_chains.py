"""Until a chain has version 7, each server runs its clients' scripts, and proposes conditions."""

from random import Random

import pytest
from tests.scripting.test_replication import ADD, GET, stop_all
from tests.servers.cluster import UIDS, Cluster

from multipaxos.machines.commands import lifetimes
from multipaxos.runtime.scripting.older_chains import TURN_SECONDS


@pytest.mark.slow
@pytest.mark.uncounted
@pytest.mark.parametrize("version", [2, 6])
def test_servers_take_turns_at_a_hot_key(version: int) -> None:
    """No count is lost, nobody starves, and a server that vanishes delays the others once."""
    cluster = Cluster(version=version)
    clients = [cluster.connect(uid) for uid in UIDS * 2]
    for client in clients:
        client.repeat("EVAL", ADD, 1, "hot")
    cluster.run_until(lambda: any(len(client.read()) >= 20 for client in clients))
    fewest, cluster.cut_off = min(len(client.read()) for client in clients), {cluster.followers[0]}
    cluster.run(2 * TURN_SECONDS)
    cluster.cut_off = set()

    counts = stop_all(cluster, clients)

    assert cluster.servers["A"].replica.machine.version == version
    assert counts == list(range(1, len(counts) + 1))
    assert fewest >= 10
    assert len(counts) > 6 * 20 + 20


@pytest.mark.uncounted
def test_no_count_is_given_twice_while_masters_come_and_go() -> None:
    """Each server in turn is cut off."""
    cluster, rng = Cluster(version=6), Random(1)
    clients = [cluster.connect(uid) for uid in UIDS]
    for _ in range(12):
        cluster.cut_off = {rng.choice(UIDS)}
        for client in clients:
            client.send(["EVAL", ADD, 1, "hot"])
        cluster.run(rng.choice((0.003, 0.1, 1.5)))
    cluster.cut_off = set()

    assert stop_all(cluster, clients) == list(range(1, 37))


@pytest.mark.uncounted
@pytest.mark.parametrize("script, reply", [(GET, "1"), ("return #redis.call('keys', '*')", 1)])
def test_a_script_at_a_stale_server_sees_the_newest_write(script: str, reply: object) -> None:
    """Even one that only reads must not trust its server's own copy."""
    cluster = Cluster(version=6)
    stale = cluster.followers[0]
    cluster.cut_off = {stale}
    cluster.connect(cluster.master).ask("SET", "k", 1)
    cluster.cut_off = set()

    assert cluster.connect(stale).eval(script, "k") == reply


@pytest.mark.uncounted
def test_writing_back_a_time_to_live_does_not_prolong_a_key() -> None:
    """The writes count from the time that the script had."""
    cluster = Cluster(version=6)
    client = cluster.connect(cluster.followers[0])
    client.ask("SET", "k", 0, "PX", 1000)
    script = "local t = redis.call('pttl', 'k') redis.call('set', 'k', 1, 'px', t) return t"
    began = cluster.reactor.seconds()

    left = [client.eval(script) for _ in range(30)]

    assert left[-1] == pytest.approx(1000 - 1000 * (cluster.reactor.seconds() - began), abs=20)


def test_scripts_of_one_batch_do_not_share_their_fate() -> None:
    """One exceeds the quota, one a limit, and one is slow."""
    cluster = Cluster(version=6)
    cluster.set_rules(quota_mib=1)
    scripts = (
        "redis.call('set', 'new', ('x'):rep(2e6))",
        "return ('x'):rep(2^30)",
        ADD + "-- slow",
    )
    clients = {script: cluster.connect() for script in scripts}
    for script, client in clients.items():
        client.send(["EVAL", script, 1, "k"])

    cluster.run_until(lambda: all(client.read() for client in clients.values()))

    assert [str(one.read()[0])[:4] for one in clients.values()] == ["-OOM", "-REF", "1"]


def test_beside_the_second_release_no_script_looks_at_all_keys() -> None:
    """Its conditions can only compare values."""
    client = Cluster(version=2).connect()

    assert "until all servers are upgraded" in client.eval("return redis.call('dbsize')")


def test_a_script_whose_reads_no_condition_could_cover_is_refused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The fingerprint of a failed read would match any state in which it fails too."""
    client = Cluster(version=6).connect()
    client.ask("SET", "k", "long")
    monkeypatch.setattr(lifetimes, "FINGERPRINTED_CHARACTERS_MAX", 1)

    assert client.eval(GET, "k").startswith("-REFUSED")
    assert client.eval("return ('x'):rep(2^30)").startswith("-REFUSED the script needs more")
