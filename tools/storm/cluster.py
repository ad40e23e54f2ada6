"""The three real servers of the storm (a fault-injection test), and the operations on them."""

import json
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from click.testing import CliRunner
from harness.certificates import CertificateAuthority
from harness.live.cluster import SHORT_TIMEOUT_SETTINGS, UIDS, WAIT_SECONDS_MAX, LiveCluster
from harness.writes import ViolationError
from typing_extensions import override

from multipaxos import Store, connect
from multipaxos.cli import main
from multipaxos.cli.cluster_access.connections import socket_opener
from multipaxos.client import Client
from multipaxos.configuration.config import load_config

TLS = """
[tls]
certificate_file = "server.crt"
key_file = "server.key"
ca_file = "ca.crt"
"""


class StormCluster(LiveCluster):
    """
    Three servers that accept injected faults. The caller must call :meth:`close`.

    With *tls*, they take clients over TLS only, and encrypt their own messages.
    """

    def __init__(
        self,
        directory: Path,
        settings: Mapping[str, float] = SHORT_TIMEOUT_SETTINGS,
        *,
        tls: bool = True,
        round_trip_seconds: float = 0.0,
    ) -> None:
        super().__init__(directory, master=True, settings=settings)
        self.round_trip_seconds = round_trip_seconds
        self.options += ["--state-machine", "dictionary", "--faults-from-stdin"]
        self.key_file = directory / "cluster.key"
        self.authority = CertificateAuthority(directory)
        self.ca_file = self.authority.file if tls else None
        if tls:
            self.authority.issue("server")
            self.run("keygen", str(self.key_file))
            text = self.config_path.read_text()
            self.config_path.write_text(f'cluster_key_file = "{self.key_file}"\n{text}{TLS}')

    @property
    @override
    def addresses(self) -> str:
        return ",".join(map(self._url_of, UIDS))

    def connect(self, uid: str) -> Store:
        """Return a multipaxos client that is connected to the server *uid*."""
        url = self._url_of(uid)
        return connect(url, tls_ca_file=self.ca_file, timeout_seconds=WAIT_SECONDS_MAX)

    def _url_of(self, uid: str) -> str:
        return f"{'rediss' if self.ca_file else 'redis'}://{self.config.servers[uid].client}"

    @override
    def client(self, *uids: str) -> Client:
        servers = [self.config.servers[uid].client for uid in uids]
        connect = socket_opener(load_config(self.config_path))
        return Client([(address.host, address.port) for address in servers], connect=connect)

    @override
    def wait_for_status(self, uid: str, condition: Callable[[dict[str, Any]], bool]) -> None:
        super().wait_for_status(uid, lambda status: self.check_none_halted() and condition(status))

    def check_none_halted(self) -> bool:
        """Return True, or raise if a server has halted by itself."""
        for uid, process in self.processes.items():
            if (process.exit_code or 0) > 0:
                raise ViolationError(f"server {uid} has halted: {' '.join(process.lines[-2:])}")
        return True

    def launch(self, *uids: str, **options: Any) -> None:
        """Start servers that read network faults from stdin, and do not print their traffic."""
        self.start(*uids, **{"options": ["--quiet"], "accepts_input": True, **options})
        self.set_network(*uids)

    def set_network(self, *uids: str, **faults: object) -> None:
        """Let *uids* delay their messages by half the round trip, and add these *faults*."""
        for uid in uids:
            usual = {"delay_seconds": self.round_trip_seconds / 2}
            self.processes[uid].send_line(json.dumps({**usual, **faults}))

    def run(self, *command: str) -> None:
        """Run a command as an operator does; it must succeed."""
        result = CliRunner().invoke(main, [*command, "--config", str(self.config_path)])
        assert result.exit_code == 0, (command, result.output)

    @property
    def master(self) -> str:
        """The master, once there is one."""
        self.wait_for_status("A", lambda status: status.get("master") in UIDS)
        return str(self.status("A")["master"])

    @property
    def follower(self) -> str:
        """A server that does not lead."""
        master = self.master
        return next(uid for uid in reversed(UIDS) if uid != master)

    def wait_until_healthy(self) -> None:
        """Wait until all servers serve, and have caught up with the newest link."""
        self.wait_until_serving(*UIDS)
        with self.connect("A") as value:
            value.set("barrier", "")  # Its link follows all that were acknowledged.
        newest = max(self.status(uid).get("link", 0) for uid in UIDS)
        for uid in UIDS:
            self.wait_for_status(uid, lambda status: status.get("link", 0) >= newest)
