"""The real client library on a virtual cluster. While a call waits, the cluster runs."""

from threading import Event

from harness.virtual.clients import Client
from harness.virtual.cluster import Cluster
from typing_extensions import override

from multipaxos import Store
from multipaxos.client.servers import Endpoint, format_endpoint
from multipaxos.client.sessions.pool_builder import build_pool
from multipaxos.client.transport.backend import IOBackend
from multipaxos.stores.store import connect_pool

TIMEOUT_SECONDS = 5


def connect_store(cluster: Cluster, timeout_seconds: float = TIMEOUT_SECONDS) -> Store:
    """Return a store for one thread. Its timeouts are in virtual time."""
    uids = {server.options.client_address.endpoint: uid for uid, server in cluster.servers.items()}
    pool = build_pool(
        list(map(format_endpoint, uids)),
        lambda _: VirtualBackend(cluster, uids),
        name="store",
        password=None,
        tls_files=(None, None, None),
        has_custom_connect=True,
        routes_to_master=True,
    )
    return connect_pool(pool, timeout_seconds)


class VirtualBackend(IOBackend):
    """Connects to the servers of *cluster*, whose *uids* are given by address, without delay."""

    def __init__(self, cluster: Cluster, uids: dict[Endpoint, str]) -> None:
        """Start without a connection."""
        super().__init__(clock=cluster.reactor.seconds)
        self._cluster = cluster
        self._uids = uids

    @override
    def is_open(self) -> bool:
        return self._connection is not None

    @override
    def new_event(self) -> Event:
        return Event()

    @override
    async def wait(self, event: Event, seconds: float) -> None:
        self._cluster.run(seconds)

    @override
    async def _dial(self, server: Endpoint, seconds: float) -> Client:
        return self._cluster.connect(self._uids[server])

    @override
    async def _write(self, connection: Client, request: bytes, seconds: float) -> None:
        connection.send_bytes(request)

    @override
    async def _read(self, connection: Client, seconds: float) -> bytes:
        timer = self._cluster.reactor.callLater(seconds, lambda: None)
        self._cluster.run_until(lambda: connection.transport.written or not timer.active())
        if not connection.transport.written:
            raise TimeoutError
        return connection.transport.take()

    @override
    def _close_connection(self, connection: Client) -> None:
        connection.disconnect()
