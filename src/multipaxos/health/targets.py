"""The servers whose statuses are gathered, and how to reach them."""

from abc import ABC, abstractmethod
from collections.abc import Mapping
from dataclasses import dataclass
from typing import NamedTuple

from multipaxos.client import Client, Endpoint, Identity
from multipaxos.client.discovery.chain_record import ChainRecord
from multipaxos.configuration.config import Config


class TargetServer(NamedTuple):
    """A server's address, and who should answer there; None accepts any server."""

    endpoint: Endpoint
    identity: Identity | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Targets(ABC):
    """The *servers* to contact, by uid, or by address if the user gave an address."""

    config: Config
    servers: Mapping[str, TargetServer]
    timeout_seconds: float

    @property
    def identities(self) -> dict[Endpoint, Identity]:
        """The server expected at each endpoint, where known."""
        return {
            server.endpoint: server.identity
            for server in self.servers.values()
            if server.identity is not None
        }

    def chain_record(self) -> ChainRecord:
        """Read this host's record of chains that began with a disaster recovery or a backup."""
        endpoints = [server.endpoint for server in self.servers.values()]
        listed = [server.client.endpoint for server in self.config.servers.values()]
        return ChainRecord(self.config.path, endpoints, configured_endpoints=listed)

    @abstractmethod
    def client(self, *servers: TargetServer) -> Client:
        """Return an unconnected client for *servers*, by default for all targets."""
