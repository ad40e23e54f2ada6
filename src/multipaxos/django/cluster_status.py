"""Gathers the statuses of a joined cluster's servers, as ``multipaxos status`` does."""

from dataclasses import dataclass

from typing_extensions import override

from multipaxos.client import Client, Identity
from multipaxos.configuration.config import Config
from multipaxos.health.statuses import StatusResponses, fetch_cluster_status
from multipaxos.health.targets import Targets, TargetServer
from multipaxos.joining.directory import CONFIG_FILE
from multipaxos.joining.generated_files import client_credentials
from multipaxos.joining.settings import CLUSTER_NAME, JoinSettings
from multipaxos.joining.tls import SharedSecretTlsConnector


@dataclass(frozen=True, slots=True, kw_only=True)
class _JoinedTargets(Targets):
    """Servers that are asked with this process's secret, because the files may be outdated."""

    settings: JoinSettings

    @override
    def client(self, *servers: TargetServer) -> Client:
        tls = SharedSecretTlsConnector(self.settings, *client_credentials(self.settings))
        endpoints = [server.endpoint for server in servers or self.servers.values()]
        return Client(endpoints, identities=self.identities, connect=tls.open_socket)


def fetch_statuses(settings: JoinSettings, timeout_seconds: float) -> StatusResponses:
    """Return the status of each voter, or the error that came instead."""
    servers = {entry.uid: entry.server for entry in settings.entries}
    targets = _JoinedTargets(
        config=Config(cluster=CLUSTER_NAME, servers=servers, path=settings.directory / CONFIG_FILE),
        servers={
            uid: TargetServer(server.client.endpoint, Identity(CLUSTER_NAME, uid))
            for uid, server in servers.items()
        },
        timeout_seconds=timeout_seconds,
        settings=settings,
    )
    _, responses = fetch_cluster_status(targets)
    return responses
