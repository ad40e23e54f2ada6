"""A server for tests of Prometheus metrics and health, with a simulated disk and no sockets."""

from pathlib import Path
from typing import Any

from harness.virtual.cluster import UIDS, Cluster
from prometheus_client.parser import text_string_to_metric_families as parse

from multipaxos.chain.settings import Settings
from multipaxos.configuration.address import Address
from multipaxos.runtime.monitoring.metrics import Metrics
from multipaxos.runtime.monitoring.metrics_and_health import ServerMonitor


def samples(metrics: Metrics) -> dict[str, float]:
    """Return each sample's value, keyed by its metric name and label values."""
    text, _ = metrics.render("")
    values: dict[str, float] = {}
    for family in parse(text.decode()):
        for sample in family.samples:
            labels = ",".join(sample.labels[name] for name in sorted(sample.labels))
            name = sample.name.removeprefix("multipaxos_")
            values[f"{name}{{{labels}}}" if labels else name] = sample.value
    return values


class MonitoredServer:
    """
    Server A of a cluster of *servers*. Unknown attributes are delegated to the server.

    The test must start the server's driver, which runs the protocol, and poll its health. The
    server's messages are not delivered.
    """

    def __init__(
        self, servers: int = 1, *, master: bool = False, directory: Path = Path("/")
    ) -> None:
        """Build the server, with *directory* as its nominal data directory."""
        cluster = Cluster(
            uids=UIDS[:servers],
            has_master=master,
            starts=False,
            options={"directory": directory, "metrics": Address(host="127.0.0.1", port=9101)},
            settings=Settings(founding_grace_seconds=0),  # Bootstrap the cluster without delay.
        )
        cluster.allows_server_halts = True
        self.node: Any = cluster.build("A")
        self.disk = cluster.disks["A"]
        self.peer_silence_seconds: dict[str, float | None] = {}
        """The time since the last message from each peer."""
        self.node.silence_seconds = lambda: self.peer_silence_seconds
        self.monitor = ServerMonitor(self.node, self.node.back_end, self.metrics)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.node, name)

    def metric_values(self) -> dict[str, float]:
        """Return the server's current samples, as :func:`samples` names them."""
        return samples(self.metrics)

    def sample_peer_clock(
        self, uid: str, *, rate: float = 1.0, started_at: float = 0.0, minutes: int = 20
    ) -> None:
        """Sample for *minutes* the clock of *uid*, which runs at *rate* since *started_at*."""
        for _ in range(2 * minutes):
            self.reactor.rightNow += 30.0
            self.health.clock_rates.record_reading(
                uid, (self.reactor.seconds() - started_at) * rate
            )

    def stall(self, seconds: float = 0.3) -> None:
        """Advance the clock without firing timers, as a slow disk write would."""
        self.reactor.rightNow += seconds
