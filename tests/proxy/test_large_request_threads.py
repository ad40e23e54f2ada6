"""
Tests that large requests and replies do not stall a server's event loop.

Only worker threads may iterate over the arguments of a ``LargeRequest``, whether it arrives at the
master, at a follower, or through a proxy.
"""

from collections.abc import Callable, Iterator
from threading import current_thread, main_thread
from traceback import format_stack
from typing import Any

import pytest
from harness.virtual.clients import Client
from harness.virtual.cluster import Cluster
from harness.virtual.proxy import ProxyHarness

from multipaxos.chain.links import updates_in
from multipaxos.machines.pipelines import LargeRequest
from multipaxos.system.memory import Headroom

LARGE_VALUE = '",é' * 200_000


@pytest.fixture(params=["master", "follower", "proxy"])
def client(request: pytest.FixtureRequest, cluster: Cluster, harness: ProxyHarness) -> Client:
    """Return a client of the master, of a follower, or of the proxy."""
    uids = {"master": cluster.master, "follower": cluster.followers[0]}
    if request.param in uids:
        return cluster.connect(uids[request.param])
    return harness.connect()


@pytest.fixture
def only_in_threads(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Assert that the test iterates over a large request, but never in the main thread."""
    iteration_sites = set()

    def call_site() -> str:
        return "".join(format_stack(limit=7)) if current_thread() is main_thread() else "thread"

    def recording(method: Callable[..., Any]) -> Callable[..., Any]:
        return lambda *arguments: iteration_sites.add(call_site()) or method(*arguments)

    for name in ("__iter__", "__contains__"):
        monkeypatch.setattr(LargeRequest, name, recording(getattr(LargeRequest, name)))
    yield
    assert iteration_sites == {"thread"}, "\n".join(iteration_sites)


@pytest.mark.slow
@pytest.mark.usefixtures("only_in_threads")
def test_a_long_transaction_reaches_waiters_and_watches(cluster: Cluster, client: Client) -> None:
    """Blocked clients, subscribers and WATCH each search the request for their keys or commands."""
    waiter = cluster.connect(cluster.master, "BLPOP list 0")
    subscriber = cluster.connect(cluster.master, "SUBSCRIBE news")
    watcher = cluster.connect(cluster.master, "WATCH undone")
    cluster.run()
    watcher.read()
    commands = [("RPUSH", "list", "x"), ("PUBLISH", "news", "y"), ("SET", "undone", "1")]
    commands += [("SET", f"k{index}", LARGE_VALUE, "EX", "99") for index in range(8)]

    replies = client.ask_all(("MULTI",), *commands, ("EXEC",))
    cluster.ask("DEL undone")
    cluster.run()

    assert replies[-1] == [1, 1, *["OK"] * 9]
    assert (waiter.read(), subscriber.read()[-1]) == ([["list", "x"]], ["message", "news", "y"])
    assert watcher.ask_all(("MULTI",), ("INCR", "n"), ("EXEC",))[-1] is None
    stored = {server.replica.snapshot.value["k7"][0] for server in cluster.servers.values()}
    assert stored == {LARGE_VALUE}


@pytest.mark.usefixtures("only_in_threads")
def test_the_scripts_of_a_long_transaction_keep_their_order(client: Client) -> None:
    """The request packs several script calls into each of its arguments."""
    script = "EVAL", "return {redis.call('INCR', 'n'), #ARGV[1]}", "0", LARGE_VALUE

    replies = client.ask_all(("MULTI",), *[script] * 6, ("INCR", "n"), ("EXEC",))

    assert replies[-1] == [*([n, len(LARGE_VALUE.encode())] for n in range(1, 7)), 7]


def test_replies_to_a_proxy_do_not_interleave_with_a_chunked_reply(
    cluster: Cluster, harness: ProxyHarness
) -> None:
    harness.connect().ask("SET", "k", LARGE_VALUE)
    large_read = "MGET missing" + " k" * 8

    writer = harness.connect("INCR n")
    nested = harness.connect("MULTI", large_read, "LLEN k", "EXEC")
    flat = harness.connect(large_read)
    cluster.run(2)

    values, error = nested.read()[-1]
    assert [values] == flat.read() == [[None, *[LARGE_VALUE] * 8]]
    assert (error.split()[0], writer.read()) == ("-WRONGTYPE", [1])


def test_a_scripts_large_effects_share_their_link_with_no_later_write(cluster: Cluster) -> None:
    """Reads at the master then need not scan the keys of the script's writes again."""
    script = "for at = 1, 4 do redis.call('SET', at, ('x'):rep(1000000)) end"
    cluster.connect(cluster.master).ask("SCRIPT", "LOAD", script)
    cluster.connect(cluster.master, "INCR first")
    cluster.run(cluster.hop_seconds / 2)

    cluster.connect(cluster.master).send(("EVAL", script, "0"))
    writer = cluster.connect(cluster.master, "INCR n")
    cluster.run()

    kinds = [[type(update.command) for update in updates_in(link)] for link in cluster.links["A"]]
    assert (kinds[-2:], writer.read()) == ([[LargeRequest], [tuple]], [1])


@pytest.mark.slow
@pytest.mark.parametrize("used_mib, admits_another", [(100, True), (1200, False)])
def test_a_server_admits_another_large_request_only_if_it_has_free_memory(
    cluster: Cluster, used_mib: int, admits_another: bool
) -> None:
    """A server queues one large request from its own clients. Forwarded requests need memory."""
    uid = cluster.master
    master = cluster.servers[uid]
    memory_limit_bytes = 2**31
    master.requests.admission.headroom = Headroom(memory_limit_bytes, lambda _: used_mib * 2**20)
    assert master.messenger.accepts_large_request(2**26)
    cluster.cannot_receive.add(uid)

    for _ in range(2):
        cluster.connect(uid).send(("MULTI",), *[("SET", "k", LARGE_VALUE)] * 6, ("EXEC",))
    cluster.run()

    assert len(master.replica.queue) == 1
    assert master.messenger.accepts_large_request(2**26) == admits_another
