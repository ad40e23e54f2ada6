"""Serves the client tests' fake cluster on loopback ports, for tests of the command line."""

import socket
import threading
from contextlib import suppress
from pathlib import Path

from tests.client.fake_cluster import FakeConnection, FakeServer, SocketCluster
from typing_extensions import override

from multipaxos.configuration.address import Address
from multipaxos.configuration.config import Config, ServerConfig
from multipaxos.instruments.cli.server_harness import write_config
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import StateMachine

UIDS = ("A", "B", "C")


class LoopbackCluster(SocketCluster):
    """Fake servers A, B and C behind real sockets, with a configuration file that lists them."""

    def __init__(self, directory: Path, machine: StateMachine | None = None) -> None:
        machine = machine or Register()  # Holds one value that needs no key.
        self._listeners = [socket.create_server(("127.0.0.1", 0)) for _ in UIDS]
        super().__init__(*(listener.getsockname() for listener in self._listeners), machine=machine)
        self.by_uid: dict[str, FakeServer] = dict(zip(UIDS, self.servers.values(), strict=True))
        for uid, server in self.by_uid.items():
            server.status = {"uid": uid, "cluster": "main", "state": machine.kind}
        self.config_path = directory / "cluster.toml"
        write_config(self.config_path, self._config())
        for listener, server in zip(self._listeners, self.by_uid.values(), strict=True):
            thread = threading.Thread(target=self._accept, args=(listener, server), daemon=True)
            thread.start()
            self._threads.append(thread)

    def has_received(self, uid: str, *prefix: str) -> bool:
        """Return whether server *uid* has received a request that begins with *prefix*."""
        return any(tuple(request[: len(prefix)]) == prefix for request in self.by_uid[uid].received)

    @override
    def close(self) -> None:
        for listener in self._listeners:
            with suppress(OSError):
                listener.shutdown(socket.SHUT_RDWR)
            listener.close()
        super().close()

    def _config(self) -> Config:
        servers = {
            uid: ServerConfig(
                uid=uid,
                peer=Address(host="127.0.0.1", port=peer_port),
                client=Address(host="127.0.0.1", port=server.endpoint[1]),
            )
            for peer_port, (uid, server) in enumerate(self.by_uid.items(), start=1)
        }
        return Config(cluster="main", servers=servers)

    def _accept(self, listener: socket.socket, server: FakeServer) -> None:
        while True:
            try:
                server_socket, _ = listener.accept()
            except OSError:
                return
            if server.is_down:
                server_socket.close()
                continue
            connection = FakeConnection(server)
            thread = threading.Thread(
                target=self._serve, args=(connection, server_socket), daemon=True
            )
            with self._lock:
                self._connections.append((connection, server_socket))
                self._threads.append(thread)
            thread.start()
