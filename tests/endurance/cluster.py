"""The cluster under test: secured as the manual says, with all that an operator does to it."""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from click.testing import CliRunner
from tests.live.cluster import SETTINGS, UIDS, WAIT_SECONDS_MAX, LiveCluster
from tests.tls.certificates import Authority
from typing_extensions import override

from multipaxos import connect
from multipaxos.cli import main
from multipaxos.cli.connections import opener
from multipaxos.client import Client
from multipaxos.configuration.config import load_config

TLS = """
[tls]
certificate_file = "server.crt"
key_file = "server.key"
ca_file = "ca.crt"
"""


class SecuredCluster(LiveCluster):
    """
    Three servers that encrypt their messages, take clients over TLS only, and can be given faults.

    The caller must call :meth:`end`.
    """

    def __init__(
        self,
        directory: Path,
        settings: Mapping[str, float] = SETTINGS,
        *,
        round_trip_seconds: float = 0.0,
    ) -> None:
        """Make keys and certificates; nothing runs yet."""
        super().__init__(directory, master=True, settings=settings)
        self.round_trip_seconds = round_trip_seconds
        self.options += ["--state-machine", "dictionary", "--faults-from-stdin"]
        self.key_file = directory / "cluster.key"
        self.authority = Authority(directory)
        self.authority.issue("server")
        self.run("keygen", str(self.key_file))
        text = self.config_path.read_text()
        self.config_path.write_text(f'cluster_key_file = "{self.key_file}"\n{text}{TLS}')

    @property
    @override
    def addresses(self) -> str:
        return ",".join(f"rediss://{server.client}" for server in self.config.servers.values())

    @override
    def client(self, *uids: str) -> Client:
        servers = [self.config.servers[uid].client for uid in uids]
        connect = opener(load_config(self.config_path))
        return Client([(own.host, own.port) for own in servers], connect=connect)

    def launch(self, *uids: str, **how: Any) -> None:
        """Start servers that can be told of faults, and that do not print their traffic."""
        self.start(*uids, **{"options": ["--quiet"], "listens": True, **how})
        self.set_network(*uids)

    def set_network(self, *uids: str, **faults: object) -> None:
        """Let *uids* delay their messages by half the round trip, and add these *faults*."""
        for uid in uids:
            usual = {"delay_seconds": self.round_trip_seconds / 2}
            self.processes[uid].tell(json.dumps({**usual, **faults}))

    def run(self, *command: str) -> None:
        """Run a command as an operator does; it must succeed."""
        done = CliRunner().invoke(main, [*command, "--config", str(self.config_path)])
        assert done.exit_code == 0, (command, done.output)

    @property
    def master(self) -> str:
        """The master, once there is one."""
        self.wait("A", lambda status: status.get("master") in UIDS)
        return str(self.status("A")["master"])

    @property
    def follower(self) -> str:
        """A server that does not lead."""
        master = self.master
        return next(uid for uid in reversed(UIDS) if uid != master)

    def recover(self) -> None:
        """Wait until all servers serve, and know what any of them knows now."""
        self.wait_until_all_vote(*UIDS)
        newest = max(self.status(uid).get("link", 0) for uid in UIDS)
        for uid in UIDS:
            self.wait(uid, lambda status: status.get("link", 0) >= newest)

    def check(self, texts: Mapping[str, str]) -> None:
        """Read all keys through each server: they must hold *texts*."""
        for server in self.config.servers.values():
            address = f"rediss://{server.client}"
            with connect(
                address, tls_ca_file=self.authority.file, timeout_seconds=WAIT_SECONDS_MAX
            ) as value:
                assert dict(zip(texts, value.get_many(*texts), strict=True)) == texts
