"""Requests blocked by a slow Lua script neither fail nor use up other clients' limits."""

from collections.abc import Callable
from typing import Any

import pytest
from harness.virtual.clients import Client
from harness.virtual.cluster import Cluster
from harness.virtual.proxy import ProxyHarness
from harness.virtual.scripts import InlineScriptThreads

from multipaxos.chain import request_queue
from multipaxos.chain.settings import Settings
from multipaxos.machines.keyed_machine import KeyedMachine
from multipaxos.proxy import upstream
from multipaxos.runtime.node.requests import admission_queue
from multipaxos.strategies.forwarding import Held

INCR = "return redis.call('incr', KEYS[1])"
SLOW_INCR = f"{INCR} -- slow"
WRITES = {
    "command": lambda key: [("INCR", key)],
    "transaction": lambda key: [("MULTI",), ("INCR", key), ("EXEC",)],
    "script": lambda key: [("EVAL", INCR, 1, key)],
}
ROUTES = "master", "follower", "proxy"
BLOCKED_CLIENT_COUNT = 12


@pytest.fixture(autouse=True)
def _very_slow(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make a slow script last longer than everything that a test does meanwhile."""
    monkeypatch.setattr(InlineScriptThreads, "slow_seconds", 1.6)


def client_factory(cluster: Cluster, route: str) -> Callable[[], Client]:
    """Return a function that connects by *route*."""
    if route == "proxy":
        proxy = ProxyHarness(cluster)
        cluster.run(0.5)
        return proxy.connect
    uid = cluster.master if route == "master" else cluster.followers[0]
    return lambda: cluster.connect(uid)


def send_and_advance(client: Client, *commands: Any) -> Client:
    """Send *commands*, and advance the time so that they are not batched with later commands."""
    client.send(*commands)
    client.cluster.run(0.03)
    return client


def block_behind_slow_script(connect: Callable[[], Client], kind: str) -> list[Client]:
    """Return the client of a slow script on the key "k", followed by the clients it blocks."""
    slow = send_and_advance(connect(), ("EVAL", SLOW_INCR, 1, "k"))
    return [
        slow,
        *(send_and_advance(connect(), *WRITES[kind]("k")) for _ in range(BLOCKED_CLIENT_COUNT)),
    ]


def wait_for_counts(clients: list[Client]) -> list[Any]:
    """Wait for the slow script, and return what the increments have returned."""
    clients[0].cluster.run(InlineScriptThreads.slow_seconds)
    last = [client.read()[-1] for client in clients]
    return sorted(reply[0] if isinstance(reply, list) else reply for reply in last)


@pytest.mark.slow
@pytest.mark.parametrize("route", ROUTES)
@pytest.mark.parametrize("kind", WRITES)
def test_blocked_requests_do_not_use_up_the_limits_of_other_clients(
    route: str, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("multipaxos.front_end.requests.scripts.IN_FLIGHT_MAX", 3)
    monkeypatch.setattr("multipaxos.front_end.commands.proxy_protocol.SUBMITS_IN_FLIGHT_MAX", 3)
    monkeypatch.setattr(upstream, "SUBMITS_IN_FLIGHT_MAX", 3)
    monkeypatch.setattr(admission_queue, "CHEAP_COST_MAX", -1)
    monkeypatch.setattr(admission_queue, "IN_FLIGHT_COST_MAX", 1)
    cluster = Cluster(settings=Settings(queue_max=4))
    connect = client_factory(cluster, route)
    waiting = block_behind_slow_script(connect, kind)

    overtaking = [send_and_advance(connect(), *write("other")) for write in WRITES.values()]
    cluster.run(0.5)

    assert [len(client.read()) for client in overtaking] == [1, 3, 1]
    assert cluster.ask("MGET other k") == ["3", None]
    assert wait_for_counts(waiting) == [*range(1, BLOCKED_CLIENT_COUNT + 2)]


def test_costly_writes_to_a_blocked_key_are_not_all_admitted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The writes would be applied in one link, which would exceed the in-flight cost limit."""
    monkeypatch.setattr(
        "multipaxos.runtime.node.requests.admission.estimate_cost", maximal_cost_estimate
    )
    cluster = Cluster()
    waiting = block_behind_slow_script(client_factory(cluster, "master"), "command")

    assert send_and_advance(cluster.connect(cluster.master), ("INCR", "other")).read() == [1]
    assert len(cluster.servers[cluster.master].replica.queue) == 2
    waiting.pop().half_close()
    assert wait_for_counts(waiting)[:BLOCKED_CLIENT_COUNT] == [*range(1, BLOCKED_CLIENT_COUNT + 1)]


def maximal_cost_estimate(*_: object, **__: object) -> admission_queue.CostEstimate:
    """Return the estimate of a request that takes the whole budget."""
    return admission_queue.CostEstimate(
        cost=admission_queue.IN_FLIGHT_COST_MAX, growth_bytes=0, is_complete=True
    )


def test_the_master_repeats_a_lost_notice_that_requests_are_blocked(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = Cluster(settings=Settings(queue_max=BLOCKED_CLIENT_COUNT + 1, retransmit_seconds=0.7))
    lost = []
    send = cluster.send
    connect = client_factory(cluster, "follower")

    def lossy_send(envelope: Any) -> None:
        if type(envelope.message) is Held:
            lost.append(envelope)
        else:
            send(envelope)

    with monkeypatch.context() as patch:
        patch.setattr(cluster.servers[cluster.master].driver.messenger, "send", lossy_send)
        block_behind_slow_script(connect, "command")

    overtaking = send_and_advance(connect(), ("INCR", "other"))
    assert lost
    assert not overtaking.read()
    cluster.run(0.7)
    assert overtaking.read() == [1]


def test_only_a_bounded_number_of_blocked_requests_is_exempt_from_the_queue_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(request_queue, "HELD_MAX", 5)
    cluster = Cluster(settings=Settings(queue_max=4))

    block_behind_slow_script(client_factory(cluster, "master"), "command")

    assert len(cluster.servers[cluster.master].replica.queue) == 5 + 4


@pytest.mark.slow
@pytest.mark.parametrize("route", ROUTES)
def test_blocked_requests_succeed_although_others_overflow_the_session_table(
    route: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("multipaxos.chain.proxy_sessions.SESSIONS_MAX", 4)
    cluster = Cluster(settings=Settings(queue_max=3, sessions_max=4, retransmit_seconds=0.2))
    connect = client_factory(cluster, route)
    waiting = block_behind_slow_script(connect, "transaction")

    for _ in range(BLOCKED_CLIENT_COUNT):
        send_and_advance(connect(), *WRITES["transaction"]("other"))

    assert wait_for_counts(waiting) == [*range(1, BLOCKED_CLIENT_COUNT + 2)]


@pytest.mark.parametrize("is_set_by_script", [True, False])
def test_a_slow_script_does_not_shift_an_absolute_expiry(
    is_set_by_script: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = Cluster()
    expiry_ms = 1_900_000_000_000
    began = cluster.reactor.seconds()
    wall_clock_ms = lambda: int(expiry_ms - 100_000 + 1000 * (cluster.reactor.seconds() - began))  # noqa: E731
    monkeypatch.setattr("time.time_ns", lambda: wall_clock_ms() * 10**6)
    client = cluster.connect(cluster.master)
    script = "redis.call('incr', 'k') redis.call('set', 'k', 1, 'PXAT', ARGV[1]) -- slow"
    send_and_advance(client, ("EVAL", script, 0, expiry_ms))
    if not is_set_by_script:
        send_and_advance(cluster.connect(cluster.followers[0]), ("SET", "k", 2, "PXAT", expiry_ms))

    while not client.read():
        cluster.ask("INCR other")
        cluster.run(0.2)

    assert cluster.ask("GET k") == ("1" if is_set_by_script else "2")
    assert wall_clock_ms() + cluster.ask("PTTL k") == pytest.approx(expiry_ms, abs=200)


@pytest.mark.parametrize("route", ROUTES)
def test_a_blocked_transaction_that_may_use_the_reserve_has_one_time_of_day(
    route: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only the first write carries the allowance, which must not hide that write's timestamp."""
    cluster = Cluster()
    connect = client_factory(cluster, route)
    expiry_ms = 1_900_000_000_000
    began = cluster.reactor.seconds()
    wall_clock_ms = lambda: int(expiry_ms - 100_000 + 1000 * (cluster.reactor.seconds() - began))  # noqa: E731
    monkeypatch.setattr("time.time_ns", lambda: wall_clock_ms() * 10**6)
    cluster.connect().ask("MSET", "k", 1, "other", 1, "filler", "x" * 2**20)
    cluster.ask("MULTIPAXOS RULES SET 0 quota_mib 1")
    cluster.run_until_serving()
    script = "redis.call('set', 'k', redis.call('get', 'k')) -- slow"
    send_and_advance(cluster.connect(cluster.master), ("EVAL", script, 0))
    expiries = [("PEXPIREAT", key, expiry_ms) for key in ("k", "other")]

    client = send_and_advance(connect(), ("MULTI",), *expiries, ("EXEC",))
    cluster.run(3)

    assert client.read()[-1] == [1, 1]
    first, second = cluster.connect(cluster.master).ask_all(("PTTL", "k"), ("PTTL", "other"))
    assert first == second
    assert wall_clock_ms() + first == pytest.approx(expiry_ms, abs=200)


def test_the_master_does_not_apply_a_slow_script_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """The master reuses the script's resulting state, unless another write overtook the script."""
    cluster = Cluster(uids="A")
    applied = []
    original_run = KeyedMachine.run_commands

    def recording_run(*arguments: Any) -> Any:
        applied.append(arguments[2])
        return original_run(*arguments)

    monkeypatch.setattr(KeyedMachine, "run_commands", recording_run)

    assert cluster.connect().eval(SLOW_INCR, "k") == 1
    assert not applied

    slow = send_and_advance(cluster.connect(), ("EVAL", SLOW_INCR, 1, "k"))
    cluster.ask("INCR other")
    assert wait_for_counts([slow]) == [2]
    assert cluster.ask("MGET k other") == ["2", "1"]


@pytest.mark.parametrize("route", ROUTES)
@pytest.mark.parametrize("kind", ["command", "script"])
def test_a_write_batched_with_a_blocked_one_is_not_blocked(route: str, kind: str) -> None:
    cluster = Cluster()
    connect = client_factory(cluster, route)
    slow = send_and_advance(connect(), ("EVAL", SLOW_INCR, 1, "k"))
    blocked = connect()
    overtaking = connect()

    blocked.send(*WRITES[kind]("k"))
    send_and_advance(overtaking, *WRITES[kind]("other"))

    cluster.run(0.1)

    assert (blocked.read(), overtaking.read()) == ([], [1])
    assert wait_for_counts([slow, blocked]) == [1, 2]
    assert cluster.ask("GET other") == "1"
