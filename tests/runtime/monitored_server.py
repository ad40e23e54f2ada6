"""A server with its metrics, for tests: on a simulated disk, without a socket."""

from pathlib import Path
from typing import Any

from harness.virtual.cluster import UIDS, Cluster
from prometheus_client.parser import text_string_to_metric_families as parse

from multipaxos.chain.settings import Settings
from multipaxos.configuration.address import Address
from multipaxos.runtime.monitoring.metrics import Metrics
from multipaxos.runtime.monitoring.metrics_and_health import ServerMonitor


def samples(metrics: Metrics) -> dict[str, float]:
    """Return the value of each line that *metrics* shows, by its name and the labels' values."""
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
    The server A of *servers*, with its metrics. Any other attribute is that server's.

    The test starts its driver and takes its looks. Its messages go nowhere.
    """

    def __init__(
        self, servers: int = 1, *, master: bool = False, directory: Path = Path("/")
    ) -> None:
        """Build it; in *directory* its state would be."""
        cluster = Cluster(
            uids=UIDS[:servers],
            has_master=master,
            starts=False,
            options={"directory": directory, "metrics": Address(host="127.0.0.1", port=9101)},
            settings=Settings(founding_grace_seconds=0),
        )
        cluster.may_halt = True
        self.node: Any = cluster.build("A")
        self.disk = cluster.disks["A"]
        self.peer_silence_seconds: dict[str, float | None] = {}
        """How long it has not heard from each peer."""
        self.node.silence_seconds = lambda: self.peer_silence_seconds
        self.monitor = ServerMonitor(self.node, self.node.back_end, self.metrics)

    def __getattr__(self, name: str) -> Any:
        """Return the server's attribute."""
        return getattr(self.node, name)

    def samples(self) -> dict[str, float]:
        """Return what it shows."""
        return samples(self.metrics)

    def sample_peer_clock(
        self, uid: str, *, rate: float = 1.0, started_at: float = 0.0, minutes: int = 20
    ) -> None:
        """Ask *uid* for so long what its clock shows, at *rate* and *started_at* when."""
        for _ in range(2 * minutes):
            self.reactor.rightNow += 30.0
            self.health.clock_rates.record_reading(
                uid, (self.reactor.seconds() - started_at) * rate
            )

    def stall(self, seconds: float = 0.3) -> None:
        """Let the disk take so long."""
        self.reactor.rightNow += seconds
