"""The metrics and the health checks that a keeper serves over HTTP."""

import time
from collections.abc import Iterator
from functools import partial

from prometheus_client import CollectorRegistry, ProcessCollector
from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector
from typing_extensions import override

from multipaxos.runtime.monitoring.metrics import counter_family, render
from multipaxos.valkey.keeper import Keeper
from multipaxos.valkey.stored_format import LogHead

COUNTERS = {
    "starts": "Valkey processes that it has started.",
    "terms": "How often it has become the primary.",
    "snapshots": "Snapshots that it has stored.",
    "failed_snapshots": "Snapshots that it could not store.",
    "deletions": "How often it has found some of its keys deleted, and stored the data again.",
    "timeouts": "Clients for which no primary was reached.",
    "denied": "Clients from other hosts that protected mode has refused.",
}


class KeeperMetrics(Collector):
    """The metrics and the health of the *keeper* of the Valkey called *name*."""

    def __init__(self, keeper: Keeper, name: str) -> None:
        self.title = f"valkey {name}"
        self.why_not_ready = keeper.why_not_ready
        self._keeper = keeper
        self._name = name
        self._counter = partial(counter_family, time.time())
        self._registry = CollectorRegistry()
        self._registry.register(self)
        ProcessCollector(registry=self._registry)

    def why_not_healthy(self) -> None:
        """Return None: a keeper that can answer at all needs no restart."""

    def render(self, accept: str) -> tuple[bytes, str]:
        """Return the metrics and their content type. *accept* is the HTTP Accept header."""
        return render(self._registry, accept)

    @override
    def collect(self) -> Iterator[Metric]:
        keeper = self._keeper
        client_port = self._keeper.port
        counts = keeper.counts + client_port.counts
        gate = client_port.gate  # Holds replies until they are durable. Only the primary has it.
        head = client_port.head or LogHead()  # The metadata of the stored snapshot and log.
        for name, description in COUNTERS.items():
            yield self._counter(
                f"valkey_{name}", description, ["name"], {(self._name,): counts[name]}
            )
        # "Frozen" means that its Valkey has stopped answering.
        is_standby = keeper.has_caught_up and not keeper.is_frozen and gate is None
        is_full = gate is not None and gate.quota.is_full
        free_bytes: float = 0
        unlogged_bytes = 0
        if gate:
            free_bytes = max(0, min(gate.quota.free_bytes, gate.quota.space.free_bytes))
            unlogged_bytes = len(gate.stream)
        if keeper.standby and keeper.lag_bytes is None:
            # The standby is still loading the snapshot.
            lag = head.snapshot_cost + head.log_cost
        else:
            lag = keeper.lag_bytes or 0
        for name, description, value in (
            ("ready", "1 if /readyz succeeds.", keeper.why_not_ready() is None),
            ("primary", "1 if it is the primary.", gate is not None),
            ("standby", "1 if it could take over.", is_standby),
            ("full", "1 if it is the primary, and refuses growth because of the quota.", is_full),
            (
                "erased",
                "1 if its keys were deleted from the cluster.",
                bool(keeper.recovery.problem),
            ),
            ("room_bytes", "At the primary, how much more of the quota it may take.", free_bytes),
            ("lag_bytes", "At a standby, what its Valkey has yet to apply.", lag),
            ("clients", "Open connections of clients.", len(client_port.clients)),
            ("unlogged_bytes", "Writes that wait for the log.", unlogged_bytes),
            ("snapshot_bytes", "What the snapshot takes of the quota.", head.snapshot_cost),
            ("log_bytes", "What the log takes of the quota.", head.log_cost),
        ):
            gauge = GaugeMetricFamily(f"multipaxos_valkey_{name}", description, labels=["name"])
            gauge.add_metric([self._name], value)
            yield gauge
