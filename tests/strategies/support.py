"""Helpers that start and inspect simulated clusters, for tests of strategies."""

from collections import Counter
from typing import Any

from composable_paxos import PeerID
from multipaxos.chain.links import Chosen
from multipaxos.composition import strategy_names
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.servers.calls import ClientCall
from multipaxos.machines.state_machine import Result
from multipaxos.trace import TraceEvent

STRATEGIES_WITHOUT_MASTER = strategy_names(master=False)
STRATEGIES_WITH_MASTER = strategy_names(master=True)


def trace_events(
    cluster: SimulatedCluster, kind: str, *, server: PeerID | None = None, since: float = 0.0
) -> list[TraceEvent]:
    """Return the trace's events of *kind*, of one server if named, from *since* on."""
    return [
        event
        for event in cluster.trace.events
        if event.kind == kind and server in (None, event.server) and event.seconds >= since
    ]


def message_type(event: TraceEvent) -> str:
    """Return the type name of the message in a network event."""
    message = event.fields["message"]
    assert isinstance(message, dict)
    return str(message["type"])


def message_counts(
    cluster: SimulatedCluster, *, server: PeerID | None = None, since: float = 0.0
) -> Counter[str]:
    """Count the sent messages by type."""
    return Counter(
        message_type(event) for event in trace_events(cluster, "sent", server=server, since=since)
    )


def chosen_link_number(call: ClientCall) -> int:
    """Return the number of the link that contains the request of *call*."""
    assert isinstance(call.outcome, Chosen), f"{call} was not chosen"
    return call.outcome.link


def result_of(call: ClientCall) -> Result:
    """Return what the state machine answered to *call*."""
    assert isinstance(call.outcome, Chosen), f"{call} was not chosen"
    return call.outcome.result


def current_link_numbers(cluster: SimulatedCluster) -> list[int]:
    """Return the number of the link that each running server is deciding."""
    return [server.replica.instance for server in cluster.live()]


def master_of(cluster: SimulatedCluster) -> PeerID:
    """Return the only server that holds a lease now."""
    (master,) = cluster.trusting()
    return master


def cluster_with_master(
    seed: int = 0,
    servers: str = "ABC",
    strategies: tuple[str, ...] = STRATEGIES_WITH_MASTER,
    **options: Any,
) -> tuple[SimulatedCluster, PeerID]:
    """Start a cluster, and run it until it has a master."""
    cluster = SimulatedCluster(
        tuple(servers), seed=seed, strategies=strategies, founded=True, **options
    )
    cluster.start()
    assert cluster.run_until(lambda: bool(cluster.trusting()), limit_seconds=5.0)
    return cluster, master_of(cluster)


def other_uids(cluster: SimulatedCluster, *uids: PeerID) -> list[PeerID]:
    """Return all servers but *uids*."""
    return [uid for uid in cluster.uids if uid not in uids]
