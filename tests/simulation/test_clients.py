"""Tests the simulator's clients: one request at a time, retries at other servers, and timeouts."""

from multipaxos.chain.links import Chosen, Unknown, Updates
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.workloads.clients import SimulatedClient
from multipaxos.instruments.simulation.workloads.schedule import Request


def request(number: int, at: float, *, timeout_seconds: float = 30.0) -> Request:
    """Return a write of the single replicated value. The selectors pick the first client and A."""
    return Request(
        number=number,
        at=at,
        command=("SET", f"v{number}"),
        client_selector=0,
        server_selector=0,
        retry_seconds=2.0,
        timeout_seconds=timeout_seconds,
    )


def start_client(cluster: SimulatedCluster, *requests: Request) -> SimulatedClient:
    cluster.start()
    client = SimulatedClient(cluster, "ann", requests)
    client.start()
    return client


def test_a_client_retries_elsewhere_with_the_same_id() -> None:
    cluster = SimulatedCluster(founded=True)
    client = start_client(cluster, request(1, 1.0))
    cluster.crash("A")

    cluster.run_for(5)

    assert client.call is not None
    assert client.call.tried == ["A", "B"]
    assert isinstance(client.call.outcome, Chosen)
    assert client.call.returned_at is not None
    assert 3.0 < client.call.returned_at < 3.1


def test_a_retry_keeps_the_earliest_link_of_the_original_request() -> None:
    cluster = SimulatedCluster(founded=True)
    start_client(cluster, request(1, 1.0), request(2, 2.0))
    cluster.run_for(1.5)
    cluster.crash("A")
    for number in range(3):
        cluster.submit("B", ("SET", f"b{number}"))
        cluster.run_for(0.1)

    cluster.run_for(10)

    first, second = (call for call in cluster.calls.values() if call.request_id.client == "ann")
    assert (first.since, first.tried) == (1, ["A"])
    assert (second.since, second.tried) == (2, ["A", "B"])
    chosen_link = cluster.invariants.chosen[5].value
    assert isinstance(chosen_link, Updates)
    assert [update.since for update in chosen_link.updates] == [2]


def test_a_waiting_client_delays_its_next_request() -> None:
    cluster = SimulatedCluster(founded=True)
    start_client(cluster, request(1, 1.0), request(2, 1.1))
    cluster.crash("A")
    cluster.run_for(2)
    assert [str(call) for call in cluster.calls] == ["ann/1"]

    cluster.run_for(10)

    assert [str(call) for call in cluster.calls] == ["ann/1", "ann/2"]
    assert not cluster.unanswered


def test_a_client_times_out_and_sends_its_next_request() -> None:
    cluster = SimulatedCluster(founded=True)
    client = start_client(cluster, request(1, 1.0, timeout_seconds=4.0), request(2, 2.0))
    for uid in "ABC":
        cluster.crash(uid)

    cluster.run_for(6)
    (first, second) = cluster.calls.values()
    assert isinstance(first.outcome, Unknown)
    assert first.returned_at == 5.0
    returned = [event for event in cluster.trace.events if event.kind == "returned"]
    assert [event.fields["status"] for event in returned] == ["unknown"]

    cluster.start()
    cluster.run_for(10)
    assert isinstance(second.outcome, Chosen)
    assert not client.is_waiting


def test_a_stopped_client_still_waits_for_its_last_reply() -> None:
    cluster = SimulatedCluster(founded=True)
    client = start_client(cluster, request(1, 1.0, timeout_seconds=4.0), request(2, 2.0))
    for uid in "ABC":
        cluster.crash(uid)
    cluster.run_for(2)

    client.stop()
    cluster.run_for(20)
    assert [call.answered for call in cluster.calls.values()] == [False]

    cluster.start()
    cluster.run_for(10)
    assert not client.is_waiting
    assert len(cluster.calls) == 1
