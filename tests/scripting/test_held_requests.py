"""The requests that wait for a slow script use up no limit, and lose nothing by waiting."""

from collections.abc import Callable
from typing import Any

import pytest
from tests.servers.clients import Client
from tests.servers.cluster import Cluster
from tests.servers.proxy import Front
from tests.servers.scripts import LocalThreads

from multipaxos.chain import request_queue
from multipaxos.chain.settings import Settings
from multipaxos.machines.keyed import KeyedMachine
from multipaxos.proxy import upstream
from multipaxos.runtime.node import turns
from multipaxos.strategies.forwarding import Held

INCR = "return redis.call('incr', KEYS[1])"
SLOW_INCR = f"{INCR} -- slow"
WRITES = {
    "command": lambda key: [("INCR", key)],
    "transaction": lambda key: [("MULTI",), ("INCR", key), ("EXEC",)],
    "script": lambda key: [("EVAL", INCR, 1, key)],
}
ROUTES = "master", "follower", "proxy"
CROWD = 12


@pytest.fixture(autouse=True)
def _very_slow(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a slow script outlast all that a test does meanwhile."""
    monkeypatch.setattr(LocalThreads, "slow_seconds", 1.6)


def connector(cluster: Cluster, route: str) -> Callable[[], Client]:
    """Return a function that connects by *route*."""
    if route == "proxy":
        front = Front(cluster)
        cluster.run(0.5)
        return front.connect
    uid = cluster.master if route == "master" else cluster.followers[0]
    return lambda: cluster.connect(uid)


def sent(client: Client, *commands: Any) -> Client:
    """Send *commands*, and let so much time pass that they share no request with later ones."""
    client.send(*commands)
    client.cluster.run(0.03)
    return client


def behind_a_slow_script(connect: Callable[[], Client], kind: str) -> list[Client]:
    """Return the client of a slow script on the key "k", and a crowd that waits for it."""
    slow = sent(connect(), ("EVAL", SLOW_INCR, 1, "k"))
    return [slow, *(sent(connect(), *WRITES[kind]("k")) for _ in range(CROWD))]


def counts_of(clients: list[Client]) -> list[Any]:
    """Wait for the slow script, and return what the increments have returned."""
    clients[0].cluster.run(LocalThreads.slow_seconds)
    last = [client.read()[-1] for client in clients]
    return sorted(reply[0] if isinstance(reply, list) else reply for reply in last)


@pytest.mark.slow
@pytest.mark.parametrize("route", ROUTES)
@pytest.mark.parametrize("kind", WRITES)
def test_others_pass_a_crowd_that_exceeds_each_limit(
    route: str, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Those are the limits on the queues, on scripts, on a proxy's calls and on costly writes."""
    monkeypatch.setattr("multipaxos.front_end.requests.scripts.UNDER_WAY_MAX", 3)
    monkeypatch.setattr("multipaxos.front_end.commands.relayed.SUBMITTED_MAX", 3)
    monkeypatch.setattr(upstream, "SUBMITTED_MAX", 3)
    monkeypatch.setattr(turns, "FREE_WORK", -1)
    monkeypatch.setattr(turns, "WORK_UNDER_WAY", 1)
    cluster = Cluster(settings=Settings(queue_max=4))
    connect = connector(cluster, route)
    waiting = behind_a_slow_script(connect, kind)

    passing = [sent(connect(), *write("other")) for write in WRITES.values()]
    cluster.run(0.5)

    assert [len(one.read()) for one in passing] == [1, 3, 1]
    assert cluster.ask("MGET other k") == ["3", None]
    assert counts_of(waiting) == [*range(1, CROWD + 2)]


def test_costly_writes_to_a_held_key_are_not_all_let_in(monkeypatch: pytest.MonkeyPatch) -> None:
    """They would be applied in one link, which the limit on work under way must prevent."""
    monkeypatch.setattr("multipaxos.runtime.node.admission.estimate_of", costly)
    cluster = Cluster()
    waiting = behind_a_slow_script(connector(cluster, "master"), "command")

    assert sent(cluster.connect(cluster.master), ("INCR", "other")).read() == [1]
    assert len(cluster.servers[cluster.master].replica.queue) == 2
    waiting.pop().leave()
    assert counts_of(waiting)[:CROWD] == [*range(1, CROWD + 1)]


def costly(*_: object, **__: object) -> turns.Estimate:
    """Return the estimate of a request that takes the whole budget."""
    return turns.Estimate(work=turns.WORK_UNDER_WAY, growth=0, is_complete=True)


def test_a_lost_notice_is_repeated(monkeypatch: pytest.MonkeyPatch) -> None:
    """The follower forwards its updates again, and the master then says again that they wait."""
    cluster, lost = Cluster(settings=Settings(queue_max=CROWD + 1, retransmit_seconds=0.7)), []
    send, connect = cluster.send, connector(cluster, "follower")
    with monkeypatch.context() as patch:
        losing = lambda one: (lost.append if type(one.message) is Held else send)(one)  # noqa: E731
        patch.setattr(cluster.servers[cluster.master].driver.messenger, "send", losing)
        behind_a_slow_script(connect, "command")

    passing = sent(connect(), ("INCR", "other"))
    assert lost
    assert not passing.read()
    cluster.run(0.7)
    assert passing.read() == [1]


def test_only_so_many_may_wait_for_free(monkeypatch: pytest.MonkeyPatch) -> None:
    """The rest count against the queue's limit, so memory stays bounded."""
    monkeypatch.setattr(request_queue, "HELD_MAX", 5)
    cluster = Cluster(settings=Settings(queue_max=4))

    behind_a_slow_script(connector(cluster, "master"), "command")

    assert len(cluster.servers[cluster.master].replica.queue) == 5 + 4


@pytest.mark.slow
@pytest.mark.parametrize("route", ROUTES)
def test_nobody_is_forgotten_however_many_pass(route: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """More clients wait than the chain remembers, and as many others pass them."""
    monkeypatch.setattr("multipaxos.chain.proxy_sessions.SESSIONS_MAX", 4)
    cluster = Cluster(settings=Settings(queue_max=3, sessions_max=4, retransmit_seconds=0.2))
    connect = connector(cluster, route)
    waiting = behind_a_slow_script(connect, "transaction")

    for _ in range(CROWD):
        sent(connect(), *WRITES["transaction"]("other"))

    assert counts_of(waiting) == [*range(1, CROWD + 2)]


@pytest.mark.parametrize("is_of_script", [True, False])
def test_a_date_does_not_move(is_of_script: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """That holds for the expiry that a slow script sets, and for that of a write behind it."""
    cluster, date = Cluster(), 1_900_000_000_000
    began = cluster.reactor.seconds()
    wall = lambda: int(date - 100_000 + 1000 * (cluster.reactor.seconds() - began))  # noqa: E731
    monkeypatch.setattr("time.time_ns", lambda: wall() * 10**6)
    client = cluster.connect(cluster.master)
    script = "redis.call('incr', 'k') redis.call('set', 'k', 1, 'PXAT', ARGV[1]) -- slow"
    sent(client, ("EVAL", script, 0, date))
    if not is_of_script:
        sent(cluster.connect(cluster.followers[0]), ("SET", "k", 2, "PXAT", date))

    while not client.read():
        cluster.ask("INCR other")
        cluster.run(0.2)

    assert cluster.ask("GET k") == ("1" if is_of_script else "2")
    assert wall() + cluster.ask("PTTL k") == pytest.approx(date, abs=200)


def test_the_master_does_not_apply_a_slow_script_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """It keeps the state that the script has built, unless another write has passed."""
    cluster, applied, run = Cluster(uids="A"), [], KeyedMachine.results_in
    noting = lambda *given: (applied.append(given[2]), run(*given))[1]  # noqa: E731
    monkeypatch.setattr(KeyedMachine, "results_in", noting)

    assert cluster.connect().eval(SLOW_INCR, "k") == 1
    assert not applied

    slow = sent(cluster.connect(), ("EVAL", SLOW_INCR, 1, "k"))
    cluster.ask("INCR other")
    assert counts_of([slow]) == [2]
    assert cluster.ask("MGET k other") == ["2", "1"]


@pytest.mark.parametrize("route", ROUTES)
@pytest.mark.parametrize("kind", ["command", "script"])
def test_a_write_that_arrives_together_with_a_held_one_passes(route: str, kind: str) -> None:
    """The two share a request at first."""
    cluster = Cluster()
    connect = connector(cluster, route)
    slow = sent(connect(), ("EVAL", SLOW_INCR, 1, "k"))
    held, passing = connect(), connect()

    held.send(*WRITES[kind]("k"))
    sent(passing, *WRITES[kind]("other"))

    cluster.run(0.1)

    assert (held.read(), passing.read()) == ([], [1])
    assert counts_of([slow, held]) == [1, 2]
    assert cluster.ask("GET other") == "1"
