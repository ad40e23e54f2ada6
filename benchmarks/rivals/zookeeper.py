"""A three-server ZooKeeper for benchmarks. By default, a majority syncs each write to disk."""

import socket
from contextlib import suppress
from pathlib import Path
from typing import ClassVar

from benchmarks.rivals.system import (
    LOOPBACK,
    START_SECONDS_MAX,
    BenchmarkError,
    ChildProcess,
    SubprocessSystem,
)
from typing_extensions import override

from multipaxos.instruments.cli.server_harness import free_ports, wait_until

JAR = Path("/usr/share/java/zookeeper.jar")
MAIN_CLASS = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
SETTINGS = "tickTime=2000", "initLimit=10", "syncLimit=5", "admin.enableServer=false"


class ZooKeeper(SubprocessSystem):
    """ZooKeeper, from Debian's package. The servers are named by their numbers."""

    name: ClassVar = "ZooKeeper"

    def __init__(self, directory: Path) -> None:
        if not JAR.exists():
            raise BenchmarkError("This needs ZooKeeper: apt install zookeeper")
        super().__init__(directory)
        ports = iter(free_ports(9, socket.SOCK_STREAM))
        self.endpoints = {name: (LOOPBACK, next(ports)) for name in "123"}
        self._peers = [f"server.{name}={LOOPBACK}:{next(ports)}:{next(ports)}" for name in "123"]

    @classmethod
    @override
    def version(cls) -> str:
        return JAR.resolve().stem.removeprefix("zookeeper").removeprefix("-") or "from Debian"

    @override
    def start(self) -> None:
        for name, (host, port) in self.endpoints.items():
            data_directory = self.directory / f"zookeeper-{name}"
            data_directory.mkdir()
            (data_directory / "myid").write_text(name, encoding="utf-8")
            lines = f"dataDir={data_directory}", f"clientPortAddress={host}", f"clientPort={port}"
            config = data_directory / "zoo.cfg"
            config.write_text("\n".join((*SETTINGS, *lines, *self._peers)), "utf-8")
            program = ["java", "-cp", str(JAR), MAIN_CLASS, str(config)]
            self.children[name] = ChildProcess(program, data_directory / "output.log")
        self.leader_name()

    @override
    def leader_name(self) -> str:
        leader = wait_until(self._leader, seconds=2 * START_SECONDS_MAX)
        if leader is None:
            self.check_running()
            raise BenchmarkError("ZooKeeper has no leader.")
        return leader

    def _leader(self) -> str | None:
        for name, endpoint in self.endpoints.items():
            with suppress(OSError), socket.create_connection(endpoint, 1) as connection:
                connection.sendall(b"srvr")
                if b"Mode: leader" in connection.recv(4096):
                    return name
        return None
