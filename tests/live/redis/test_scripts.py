"""Lua scripts (EVAL) on real servers: time and memory limits, and atomicity across a failover."""

import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress

import pytest
import redis
from harness.live.cluster import UIDS, WAIT_SECONDS_MAX, LiveCluster, running_cluster
from redis.backoff import NoBackoff
from redis.retry import Retry

from multipaxos.instruments.cli.server_harness import wait_until

# "forked" speeds up subprocesses: they are forked from a process that has done the imports.
pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]

INCREMENT_SCRIPT = (
    "local n = (redis.call('get', KEYS[1]) or 0) + 1 redis.call('set', KEYS[1], n) return n"
)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    with running_cluster(tmp_path_factory.mktemp("scripts"), master=True) as running:
        running.wait_for_status("C", lambda status: status["master"] is not None)
        yield running


def redis_client(cluster: LiveCluster, uid: str) -> redis.Redis:
    """Return a client of server *uid* that never retries."""
    port = cluster.config.servers[uid].client.port
    return redis.Redis(port=port, socket_timeout=WAIT_SECONDS_MAX, retry=Retry(NoBackoff(), 0))


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize(
    "script, cause",
    [
        ("while true do pcall(function() while true do end end) end", "more than 2 seconds"),
        ("string.find(('a'):rep(5000), ('a*'):rep(20) .. 'b')", "more than 2 seconds"),
        # On a busy machine, these may run out of time first.
        ("local s = 'x' while true do s = s .. s end", "256 MiB of memory|2 seconds"),
    ],
)
def test_an_endless_script_is_stopped(cluster: LiveCluster, script: str, cause: str) -> None:
    client = redis_client(cluster, "A")
    other = redis_client(cluster, "A")
    other.delete("count")
    count = 0

    with ThreadPoolExecutor(1) as pool:
        runaway = pool.submit(client.eval, f"redis.call('set', 'written', 1) {script}", 0)
        while wait([runaway], timeout=0.05).not_done:
            count += 2
            assert other.incr("count") == count - 1
            assert other.eval(INCREMENT_SCRIPT, 1, "count") == count

    with pytest.raises(redis.ResponseError, match=f"REFUSED the script .*({cause})"):
        runaway.result()
    assert client.eval("return redis.call('exists', 'written')", 0) == 0


def test_a_scripted_counter_returns_no_duplicate_when_the_master_is_killed(
    cluster: LiveCluster,
) -> None:
    """The script is loaded only at the master, so it must be replicated too."""
    redis_client(cluster, "A").delete("hot")
    master = cluster.status("A")["master"]
    digest = str(redis_client(cluster, master).script_load(INCREMENT_SCRIPT))
    counts: dict[str, list[int]] = {uid: [] for uid in UIDS}
    target_counts = dict.fromkeys(UIDS, sys.maxsize)

    def increment_via(uid: str) -> None:
        client = redis_client(cluster, uid)
        with suppress(redis.ConnectionError):
            while len(counts[uid]) < target_counts[uid]:
                with suppress(redis.ResponseError):  # A busy machine may seem to lack a majority.
                    counts[uid].append(int(client.evalsha(digest, 1, "hot")))

    with ThreadPoolExecutor(len(UIDS)) as pool:
        counting = pool.map(increment_via, UIDS, timeout=WAIT_SECONDS_MAX)
        wait_until(lambda: min(map(len, counts.values())) >= 10, seconds=WAIT_SECONDS_MAX)
        cluster.kill(master)
        target_counts.update({uid: len(counts[uid]) + 10 for uid in UIDS})
        try:
            list(counting)
        finally:
            target_counts.update(dict.fromkeys(UIDS, 0))

    all_counts = [count for server_counts in counts.values() for count in server_counts]
    assert len(set(all_counts)) == len(all_counts) >= 50
