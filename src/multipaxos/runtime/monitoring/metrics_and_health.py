"""
The gauges and the health of a server, which are read from it at each scrape by Prometheus.

In the help texts, a *caller* is a server that probes this server.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from math import inf

from prometheus_client import ProcessCollector
from prometheus_client.core import GaugeMetricFamily, InfoMetricFamily
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector
from typing_extensions import override

from multipaxos.chain.effects import Timer
from multipaxos.machines.charter import quota_mib_of
from multipaxos.machines.keyspace.quota import MIB
from multipaxos.runtime.monitoring.metrics import (
    COMMANDS_REFUSED_HELP,
    Labels,
    Metrics,
    refusal_counts,
)
from multipaxos.runtime.node.health.measurements import disk_space_at
from multipaxos.runtime.node.health.status import stored_valkeys
from multipaxos.runtime.node.node import Node
from multipaxos.runtime.node.operator_log import release
from multipaxos.runtime.peers.receiving import DropReason
from multipaxos.runtime.serving.back_end import ServerBackEnd
from multipaxos.strategies.comparison import differing_peers


class ServerMonitor(Collector):
    """The gauges and the health of one *server*."""

    def __init__(self, server: Node, back_end: ServerBackEnd, metrics: Metrics) -> None:
        """Add the gauges of *server*, its *back_end* and its process to the *metrics*."""
        self.title = f"server {server.uid} of cluster {server.cluster}"
        self.render = metrics.render
        self._server = server
        self._port = back_end.port
        self._waiters = back_end.blocked_clients
        self._metrics = metrics
        metrics.registry.register(self)
        ProcessCollector(registry=metrics.registry)

    def why_not_healthy(self) -> str | None:
        """Return why the server has stopped serving; None if it still serves."""
        return self._metrics.stop_reason if self._server.driver.halted else None

    def why_not_ready(self) -> str | None:
        """Return what the server waits for, or why it has stopped; None if it is ready to serve."""
        return self.why_not_healthy() or self._server.why_not_ready()

    @override
    def collect(self) -> Iterator[Metric]:
        """Yield the metrics that are read from the server at each scrape."""
        server = self._server
        replica = self._server.replica
        port = self._port
        own_lease_seconds = 0.0 if replica.lease is None else self._seconds_left(replica.lease)
        yield self._identity()
        yield InfoMetricFamily("multipaxos_chain", "Its chain's name.", {"chain": replica.chain_id})
        yield InfoMetricFamily(
            "multipaxos_users", "The digest of its users.", {"digest": server.logins.digest or ""}
        )
        yield _gauge(
            "ready", "Whether the server can decide links: 1 or 0.", not self.why_not_ready()
        )
        yield _gauge("link_in_progress", "The link in progress.", replica.instance)
        yield _gauge("queue_length", "Updates waiting at this server.", len(replica.queue))
        yield _gauge("connections_open", "Connections of clients.", len(port.connections))
        yield _gauge("clients_blocked", "Clients that wait in a blocking pop.", len(self._waiters))
        yield _gauge(
            "clients_subscribed", "Clients that have a subscription.", port.subscriber_count()
        )
        yield _gauge(
            "is_master", "Whether the server holds a master's lease: 1 or 0.", own_lease_seconds > 0
        )
        other_masters_lease_seconds = self._seconds_left(Timer.FOREIGN_LEASE)
        yield _labelled_gauge(
            "lease_left_seconds",
            "How long the server still trusts its own lease, or respects another's.",
            "kind",
            {"held": own_lease_seconds, "respected": other_masters_lease_seconds},
        )
        silence_seconds = {
            uid: inf if seconds is None else seconds
            for uid, seconds in server.silence_seconds().items()
        }
        yield _labelled_gauge(
            "peer_silence_seconds",
            "Time since another server was last heard from; infinite if never.",
            "peer",
            silence_seconds,
        )
        yield self._blocked_tcp()
        yield _gauge("members", "Servers that vote.", len(replica.voters))
        yield _gauge(
            "failures_tolerated",
            "How many more members may fail before nothing can be decided, of those that answer.",
            max(0, len(server.connectivity.responsive_voters()) - replica.quorums.size),
        )
        yield _gauge(
            "behind_seconds",
            "How long ago the others had a link that this server has not reached yet.",
            server.health.behind_seconds,
        )
        yield _gauge(
            "differing_peers",
            "Servers whose state differs from this one's, though they applied the same links.",
            len(differing_peers(replica)),
        )
        yield _gauge(
            "callers_of_other_chains",
            "Servers that contact this one, but are on another chain.",
            len(server.health.peers_of_other_chains()),
        )
        yield _gauge(
            "callers_not_members",
            "Servers that contact this one, but were removed or are not added yet.",
            len(server.health.non_members()),
        )
        yield _labelled_gauge(
            "clock_difference",
            "How much faster this server's clock runs than another's: 0.01 is 1 %.",
            "peer",
            server.health.clock_rates.rate_differences(),
        )
        yield _gauge(
            "clock_rate_error",
            "How much a clock may run too fast or too slow, as configured.",
            replica.settings.clock_rate_error,
        )
        yield _gauge(
            "files_refused",
            "Files of keys, users or TLS that failed to reload; the old ones stay in use.",
            len(server.reload_errors()),
        )
        yield from self._counters()
        yield from self._quota()
        yield from self._disk_space()
        expires_at = None
        if server.certificate is not None:
            expires_at = server.certificate.expires_at.timestamp()
        yield _gauge(
            "certificate_expiry_timestamp_seconds",
            "When the certificate that clients see expires, since unix epoch; only with TLS.",
            expires_at,
        )
        yield _gauge(
            "fault_layer",
            "Whether the server was started for the lab: 1 or 0.",
            server.fault_injector is not None,
        )

    def _counters(self) -> Iterator[Metric]:
        server = self._server
        counter = self._metrics.counter
        yield counter(
            "wrong_passwords",
            "Logins that were refused.",
            (),
            {(): server.logins.wrong_password_count},
        )
        refusals = refusal_counts(self._port.statistics)
        yield counter("commands_refused", COMMANDS_REFUSED_HELP, ["reason"], refusals)
        help_text = "Exceptions in our own code that have failed a request. Each is a bug."
        yield counter("internal_errors", help_text, (), {(): server.internal_errors.count})
        help_text = "Data that was not a valid message, or could not be sent, by reason."
        refused: dict[Labels, int] = {
            (reason.value,): server.messenger.refused[reason] for reason in DropReason
        }
        yield counter("datagrams_refused", help_text, ["reason"], refused)

    def _blocked_tcp(self) -> Metric:
        help_text = "1 for each server whose peer port was reached by UDP, but not by TCP."
        family = GaugeMetricFamily(
            "multipaxos_peer_tcp_blocked", help_text, labels=["peer", "port"]
        )
        for uid, port in self._server.health.peers_without_tcp().items():
            family.add_metric([uid, str(port)], 1)
        return family

    def _identity(self) -> Metric:
        labels = {
            "cluster": self._server.cluster,
            "server": self._server.uid,
            "version": release(),
        }
        return InfoMetricFamily("multipaxos_server", "The server's identity.", labels)

    def _quota(self) -> Iterator[Metric]:
        server = self._server
        snapshot = self._server.replica.snapshot
        used_help = "The size of the state, as the quota counts it."
        state_bytes = snapshot.tally().bytes
        yield _gauge("quota_used_bytes", used_help, state_bytes)
        quota_mib = quota_mib_of(snapshot.charter)
        yield _gauge(
            "quota_bytes",
            "The quota of the state; infinite until all servers are upgraded.",
            MIB * quota_mib or inf,
        )
        yield _gauge(
            "memory_for_state_bytes",
            "The size of the largest state that this server has memory for.",
            server.requests.admission.headroom.state_bytes_max,
        )
        sizes = Counter[str]()
        for valkey in stored_valkeys(server.replica):
            sizes[valkey["name"]] += valkey["bytes"]
        help_text = "What each stored Valkey takes of the quota, also while no keeper runs."
        yield _labelled_gauge("stored_valkey_bytes", help_text, "name", sizes)

    def _disk_space(self) -> Iterator[Metric]:
        space = disk_space_at(self._server.options.state_path)
        if space is not None:
            free_help = "Free space on the disk that holds the state."
            yield _gauge("disk_free_bytes", free_help, space.free_bytes)
            yield _gauge("disk_size_bytes", "Bytes that this disk can hold.", space.size_bytes)
            yield _gauge("state_bytes", "Bytes that the state takes there.", space.state_bytes)

    def _seconds_left(self, timer: Timer) -> float:
        return max(0.0, self._server.driver.seconds_left(timer))


def _gauge(name: str, help_text: str, value: float | None) -> Metric:
    return GaugeMetricFamily(f"multipaxos_{name}", help_text, value)


def _labelled_gauge(name: str, help_text: str, label: str, values: Mapping[str, float]) -> Metric:
    family = GaugeMetricFamily(f"multipaxos_{name}", help_text, labels=[label])
    for label_value, value in values.items():
        family.add_metric([label_value], value)
    return family
