"""Draws the documentation's sequence diagram of one write, from a simulated cluster."""

from multipaxos.instruments.diagram import text_diagram
from multipaxos.instruments.simulation.cluster import SimulatedCluster


def diagram_of_a_write() -> str:
    """Return the diagram of one write through A, with its messages delivered in a fixed order."""
    # The cluster starts bootstrapped (founded), and its network holds all messages (manual).
    cluster = SimulatedCluster(manual=True, founded=True)
    cluster.start()
    _deliver_all(cluster)
    return _draw_update(
        cluster,
        "A->B Prepare",
        "A->C Prepare",
        "B->A Promise",
        "C->A Promise",
        "A->B Accept",
        "B->A Accepted",
        "A->C Accept",
        "A->B Accepted",
        "A->C Accepted",
    )


def _deliver_all(cluster: SimulatedCluster) -> None:
    network = cluster.manual
    while network.held:
        network.deliver(network.held[0])


def _draw_update(cluster: SimulatedCluster, *deliveries: str) -> str:
    first = len(cluster.trace.events)
    cluster.submit("A", ("SET", "hello"))
    for delivery in deliveries:
        route, kind = delivery.split()
        sender, receiver = route.split("->")
        cluster.manual.deliver(cluster.manual.find(sender, receiver, kind))
    # Omit the messages in flight: an arrow that ends nowhere would need an explanation.
    delivered = {event.fields["id"] for event in cluster.trace.events if event.kind == "delivered"}
    events = [
        event
        for event in cluster.trace.events[first:]
        if event.kind != "sent" or event.fields["id"] in delivered
    ]
    return f"{text_diagram(events)}\n"
