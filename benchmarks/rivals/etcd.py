"""A three-server etcd cluster for benchmarks. By default, a majority syncs each write to disk."""

import json
import os
import socket
import subprocess
import urllib.request
from collections.abc import Sequence
from pathlib import Path
from typing import Any, ClassVar

from benchmarks.rivals.hosts import Host
from benchmarks.rivals.system import (
    LOOPBACK,
    START_SECONDS_MAX,
    BenchmarkError,
    ChildProcess,
    SubprocessSystem,
    output_of,
    require,
)
from harness.latency import FAR, NEAR
from typing_extensions import override

from multipaxos.instruments.bench.child_process import LoadProcess
from multipaxos.instruments.bench.plan import Endpoint, LoadPlan
from multipaxos.instruments.cli.server_harness import free_ports, wait_until

DEBIAN_GOPATH = "/usr/share/gocode"
LOAD_SOURCE = Path(__file__).parents[1] / "etcd_load" / "main.go"
STATUS_SECONDS_MAX = 2.0


class Etcd(SubprocessSystem):
    """etcd. Its *load_program* comes from :func:`build_load`."""

    name: ClassVar = "etcd"

    def __init__(
        self,
        directory: Path,
        *,
        load_program: Path,
        is_distant: bool = False,
        hosts: Sequence[Host] = (),
    ) -> None:
        """
        Prepare three servers on loopback, or one on each of three *hosts*.

        If *is_distant*, peer traffic takes the delayed route from FAR to NEAR in harness.latency.
        """
        require("etcd", package="etcd-server")
        super().__init__(directory)
        self._load_program = load_program
        self._is_distant = is_distant
        names = ("etcd-A", "etcd-B", "etcd-C")
        ports = iter(free_ports(2 * len(names), socket.SOCK_STREAM))
        self._hosts = dict(zip(names, hosts, strict=False))
        self.endpoints = {name: (self._address(name), next(ports)) for name in names}
        self._peer_ports = {name: next(ports) for name in names}

    @classmethod
    @override
    def version(cls) -> str:
        return output_of("etcd", "--version").partition("\n")[0].rpartition(" ")[2]

    @override
    def start(self) -> None:
        cluster = ",".join(f"{name}={self._peer_url(name, FAR)}" for name in self.endpoints)
        for name, endpoint in self.endpoints.items():
            client = _url(*endpoint)
            options = {
                "name": name,
                "data-dir": str(self.directory / name),
                "listen-client-urls": client,
                "advertise-client-urls": client,
                "listen-peer-urls": self._peer_url(name, NEAR),
                "initial-advertise-peer-urls": self._peer_url(name, FAR),
                "initial-cluster": cluster,
                "initial-cluster-state": "new",
                # It prints a line for each slow request, which would cost it time.
                "log-level": "error",
            }
            arguments = [
                word for option, value in options.items() for word in (f"--{option}", value)
            ]
            program = ["etcd", *arguments]
            if name in self._hosts:
                program = self._hosts[name].command(program)
            self.children[name] = ChildProcess(program, self.directory / f"{name}.log")
        self.leader_name()

    @override
    def leader_name(self) -> str:
        leader = wait_until(self._leader, seconds=START_SECONDS_MAX)
        if leader is None:
            self.check_running()
            raise BenchmarkError("etcd has no leader.")
        return leader

    @override
    def load_process(self, plan: LoadPlan) -> LoadProcess:
        return LoadProcess(plan, [str(self._load_program)])

    def _address(self, name: str) -> str:
        return self._hosts[name].address if self._hosts else LOOPBACK

    def _peer_url(self, name: str, distant_address: str) -> str:
        address = distant_address if self._is_distant else self._address(name)
        return _url(address, self._peer_ports[name])

    def _leader(self) -> str | None:
        for name, endpoint in self.endpoints.items():
            status = _status(endpoint)
            if status and status.get("leader", "0") == status["header"]["member_id"]:
                return name
        return None


def build_load(directory: Path) -> Path:
    """Build the etcd load generator in *directory* from Debian's sources; return its path."""
    require("go", package="golang-go golang-etcd-server-dev")
    program = directory / "etcd_load"
    environment = {
        **os.environ,
        "GO111MODULE": "off",
        "GOPATH": os.pathsep.join(filter(None, [DEBIAN_GOPATH, os.environ.get("GOPATH")])),
        "GOFLAGS": "",
    }
    completed = subprocess.run(  # noqa: S603
        ["go", "build", "-o", str(program), str(LOAD_SOURCE)],  # noqa: S607
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )
    if completed.returncode != 0:
        raise BenchmarkError(f"The load on etcd cannot be built: {completed.stderr.strip()[-500:]}")
    return program


def _url(host: str, port: int) -> str:
    return f"http://{host}:{port}"


def _status(endpoint: Endpoint) -> dict[str, Any] | None:
    address = f"{_url(*endpoint)}/v3/maintenance/status"
    request = urllib.request.Request(address, data=b"{}")  # noqa: S310 - it is our own
    try:
        with urllib.request.urlopen(request, timeout=STATUS_SECONDS_MAX) as reply:  # noqa: S310
            status: dict[str, Any] = json.load(reply)
            return status
    except (OSError, ValueError):
        return None
