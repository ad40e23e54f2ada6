"""A server serves clients in time slices, so that they cannot starve its peers and timers."""

from collections.abc import Callable

import pytest
from harness.virtual.clients import Client
from harness.virtual.cluster import Cluster

from multipaxos.chain.messages import Answered, Envelope
from multipaxos.runtime.node.requests import admission, admission_queue
from multipaxos.runtime.node.requests import submission as requests
from multipaxos.thresholds import CLIENT_SLICE_SECONDS, SEND_COST_PER_CHARACTER

LONG_VALUE = "x" * 100_000
CLIENT_COUNT = 100


def connect_slow_clients(cluster: Cluster) -> list[Client]:
    """Connect clients to the master. Each socket write to them takes a tenth of a time slice."""

    def with_delay(write: Callable[[bytes], None]) -> Callable[[bytes], None]:
        def delayed_write(data: bytes) -> None:
            cluster.reactor.rightNow += CLIENT_SLICE_SECONDS / 10
            write(data)

        return delayed_write

    clients = [cluster.connect(cluster.master) for _ in range(CLIENT_COUNT)]
    for client in clients:
        client.transport.write = with_delay(client.transport.write)
    return clients


def most_replies_per_iteration(cluster: Cluster, clients: list[Client], *command: str) -> int:
    """Send *command* from all *clients*; return the most replies in one event loop iteration."""
    for client in clients:
        client.send(command)
    counts = []

    def count() -> bool:
        counts.append(sum(len(client.read()) for client in clients) - sum(counts))
        return sum(counts) == len(clients)

    cluster.run_until(count)
    return max(counts)


@pytest.mark.parametrize(
    "command, reply", [("ECHO a", "a"), ("GET k", LONG_VALUE)], ids=["echo", "get"]
)
def test_many_clients_are_served_in_time_slices(cluster: Cluster, command: str, reply: str) -> None:
    cluster.ask(f"SET k {LONG_VALUE}")
    clients = connect_slow_clients(cluster)

    assert most_replies_per_iteration(cluster, clients, *command.split()) <= 11
    assert all(client.read() == [reply] for client in clients)


def test_a_deferred_client_is_served_after_it_half_closes(cluster: Cluster) -> None:
    for client in connect_slow_clients(cluster):
        client.send(("PING",))
    last = cluster.connect(cluster.master, "ECHO a", "INCR n")
    last.half_close()
    assert last.read() == []

    cluster.run(1)

    assert (last.read(), last.transport.is_open()) == (["a", 1], False)


def test_costly_reads_at_the_master_are_spread_over_event_loop_iterations(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The master answers reads synchronously, so they are never in flight."""
    element = "x" * 20_000
    cluster.ask(f"HSET h f {element}")
    # Admission control limits requests by their cost.
    cost_limit = 5 * SEND_COST_PER_CHARACTER * len(element)
    for module in (admission, admission_queue):
        monkeypatch.setattr(module, "IN_FLIGHT_COST_MAX", cost_limit)
    monkeypatch.setattr(requests, "SUBMIT_BATCH_MAX", 4)
    clients = [cluster.connect(cluster.master) for _ in range(CLIENT_COUNT)]

    assert most_replies_per_iteration(cluster, clients, "HGET", "h", "f") <= 5


@pytest.mark.parametrize("database", [0, 3])
def test_a_follower_reads_long_values_from_its_own_state(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, database: int
) -> None:
    """The master responds with only a link number, which the follower must first catch up to."""
    follower = cluster.followers[0]
    send = cluster.send
    answers = []
    writer = cluster.connect(cluster.master)
    reader = cluster.connect(follower)

    def recording_send(envelope: Envelope) -> None:
        if isinstance(envelope.message, Answered):
            answers.append(envelope.message.result)
        send(envelope)

    writer.ask_all(("SELECT", str(database)), ("SET", "k", LONG_VALUE))
    reader.ask("SELECT", str(database))
    cluster.run()
    cluster.cannot_receive.add(follower)
    writer.ask("APPEND", "k", "!")
    cluster.run()
    cluster.cannot_receive.clear()
    monkeypatch.setattr(cluster, "send", recording_send)

    assert reader.ask("GET", "k") == LONG_VALUE + "!"
    assert reader.ask("MGET", "k", "other") == [LONG_VALUE + "!", None]
    assert [LONG_VALUE in str(answer) for answer in answers] == [False, False]
