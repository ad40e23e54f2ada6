"""The metrics and the health checks that our Redis proxy serves over HTTP."""

import time
from collections.abc import Iterator
from functools import partial

from prometheus_client import CollectorRegistry, ProcessCollector
from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector
from typing_extensions import override

from multipaxos.proxy.connection_settings import SettingsReloader
from multipaxos.proxy.proxy import Proxy
from multipaxos.runtime.monitoring.metrics import (
    COMMANDS_REFUSED_HELP,
    counter_family,
    refusal_counts,
    render,
)

COUNTERS = {
    "commands": "Commands that clients have sent.",
    "retries": "Requests that were resent after a switch to another server.",
    "timeouts": "Requests that were given up.",
    "switches": "How often a login has begun to use a server.",
    "evictions": "Clients that were disconnected because they held too much memory.",
    "internal_errors": "Exceptions in our own code that have failed a request. Each is a bug.",
}


class ProxyMetricsAndHealth(Collector):
    """The metrics and the health of *proxy*."""

    title = "proxy"

    def __init__(self, proxy: Proxy, reloader: SettingsReloader) -> None:
        self._reloader = reloader
        self._counter = partial(counter_family, time.time())
        self._proxy = proxy
        self.why_not_ready = proxy.why_not_ready
        self._registry = CollectorRegistry()
        self._registry.register(self)
        ProcessCollector(registry=self._registry)

    def why_not_healthy(self) -> None:
        """Return None: a proxy that can answer at all is healthy, and needs no restart."""

    def render(self, accept: str) -> tuple[bytes, str]:
        """Return the metrics and their content type. *accept* is the HTTP Accept header."""
        return render(self._registry, accept)

    @override
    def collect(self) -> Iterator[Metric]:
        proxy = self._proxy
        shared = self._proxy.shared  # The state that all client connections share.
        counts = {**proxy.counts(), "evictions": shared.memory_budget.evicted_count}
        counts["commands"] = shared.statistics.calls
        counts["internal_errors"] = proxy.internal_errors.count
        for name, text in COUNTERS.items():
            yield self._counter(f"proxy_{name}", text, labels=(), counts={(): counts.get(name, 0)})
        refusals = refusal_counts(shared.statistics)
        yield self._counter("proxy_commands_refused", COMMANDS_REFUSED_HELP, ["reason"], refusals)
        # Clients with the same credentials (a login) share an upstream connection to a server.
        waiting = sum(
            login_context.upstream.pending_request_count
            for login_context in proxy.login_contexts.values()
        )
        for name, text, value in (
            ("ready", "1 if a server can be used.", proxy.why_not_ready() is None),
            ("clients", "Open connections of clients.", len(shared.connections)),
            ("client_bytes", "Memory that large clients hold.", shared.memory_budget.used_bytes),
            ("pending_requests", "Requests that have no answer yet.", waiting),
            ("login_refused", "1 if its own password is refused.", proxy.is_own_login_refused),
            (
                "files_refused",
                "1 if a changed file is unusable.",
                bool(self._reloader.reload_error),
            ),
            # A chain is obsolete once another has replaced it, as after a restore from a backup.
            (
                "abandoned_servers",
                "Servers on an obsolete chain.",
                len(proxy.servers_on_obsolete_chain()),
            ),
        ):
            yield GaugeMetricFamily(f"multipaxos_proxy_{name}", text, value)
