"""Scripts in real worker processes: their limits, and their end."""

import os
import signal
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from pathlib import Path

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry
from tests.live.cluster import UIDS, WAIT_SECONDS_MAX, LiveCluster, running_cluster

from multipaxos.instruments.cli.processes import wait_until

pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]

needs_proc = pytest.mark.skipif(not Path("/proc/self/task").exists(), reason="needs Linux")
ADD = "local n = (redis.call('get', KEYS[1]) or 0) + 1 redis.call('set', KEYS[1], n) return n"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    """Three servers with master leases."""
    with running_cluster(tmp_path_factory.mktemp("scripts"), master=True) as running:
        running.wait("C", lambda status: status["master"] is not None)
        yield running


def client_of(cluster: LiveCluster, uid: str) -> redis.Redis:
    """Return a client of *uid* that repeats no command."""
    port = cluster.config.servers[uid].client.port
    return redis.Redis(port=port, socket_timeout=WAIT_SECONDS_MAX, retry=Retry(NoBackoff(), 0))


def descendants(pid: int) -> list[int]:
    """Return the processes that *pid* has started, and theirs."""
    children = map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split())
    return [each for child in children for each in (child, *descendants(child))]


def has_ended(pid: int) -> bool:
    """Tell whether *pid* runs no more."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "Z"
    except OSError:
        return True


@pytest.mark.parametrize(
    "script, cause",
    [
        ("while true do pcall(function() while true do end end) end", "more than 2 seconds"),
        ("string.find(('a'):rep(5000), ('a*'):rep(20) .. 'b')", "more than 2 seconds"),
        # On a busy machine, these may run out of time first.
        ("local s = 'x' while true do s = s .. s end", "128 MiB of memory|2 seconds"),
        ("local p = ('a?'):rep(1e6) string.find(p:gsub('?', 'a'), p)", "crashed|2 seconds"),
    ],
)
def test_an_endless_script_is_stopped(cluster: LiveCluster, script: str, cause: str) -> None:
    """Its writes are dropped. Other clients are served meanwhile, and the next script runs."""
    client, other = client_of(cluster, "A"), client_of(cluster, "A")
    other.delete("count")
    count = 0

    with ThreadPoolExecutor(1) as pool:
        runaway = pool.submit(client.eval, f"redis.call('set', 'written', 1) {script}", 0)
        while wait([runaway], timeout=0.05).not_done:
            count += 2
            assert (other.incr("count"), other.eval(ADD, 1, "count")) == (count - 1, count)

    with pytest.raises(redis.ResponseError, match=f"REFUSED the script .*({cause})"):
        runaway.result()
    assert client.eval("return redis.call('exists', 'written')", 0) == 0


@needs_proc
def test_a_worker_that_was_killed_is_replaced(cluster: LiveCluster) -> None:
    """The server says so."""
    client, server = client_of(cluster, "B"), cluster.processes["B"]
    client.eval("return 1", 0)

    os.kill(descendants(server.pid)[-1], signal.SIGKILL)

    cause = "worker was killed by SIGKILL"
    assert wait_until(lambda: bool(server.lines_with(cause)), seconds=WAIT_SECONDS_MAX)
    assert client.eval("return 2", 0) == 2


def test_a_server_stops_its_worker_without_a_warning(cluster: LiveCluster) -> None:
    """That end is expected."""
    client_of(cluster, "C").eval("return 1", 0)

    assert cluster.processes["C"].terminate() == 0

    assert not cluster.processes["C"].lines_with("worker")
    cluster.start("C")
    cluster.wait_until_all_vote(*UIDS)


@needs_proc
def test_no_count_is_given_twice_when_the_master_is_killed(cluster: LiveCluster) -> None:
    """The other servers have the script that was loaded there, and its worker ends with it."""
    client_of(cluster, "A").delete("hot")
    master = cluster.status("A")["master"]
    digest = str(client_of(cluster, master).script_load(ADD))
    counts: dict[str, list[int]] = {uid: [] for uid in UIDS}
    wanted = dict.fromkeys(UIDS, sys.maxsize)

    def count_at(uid: str) -> None:
        client = client_of(cluster, uid)
        with suppress(redis.ConnectionError):
            while len(counts[uid]) < wanted[uid]:
                with suppress(redis.ResponseError):  # A busy machine may seem to lack a majority.
                    counts[uid].append(int(client.evalsha(digest, 1, "hot")))

    with ThreadPoolExecutor(len(UIDS)) as pool:
        counting = pool.map(count_at, UIDS, timeout=WAIT_SECONDS_MAX)
        wait_until(lambda: min(map(len, counts.values())) >= 10, seconds=WAIT_SECONDS_MAX)
        workers = descendants(cluster.processes[master].pid)
        cluster.kill(master)
        wanted.update({uid: len(counts[uid]) + 10 for uid in UIDS})
        try:
            list(counting)
        finally:
            wanted.update(dict.fromkeys(UIDS, 0))

    given = [count for each in counts.values() for count in each]
    assert len(set(given)) == len(given) >= 50
    assert workers
    assert wait_until(lambda: all(map(has_ended, workers)), seconds=WAIT_SECONDS_MAX)
