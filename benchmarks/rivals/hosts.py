"""
Three hosts that can be cut off: network namespaces on a bridge, with nftables.

The program must be isolated (see network.py). Its own namespace has the bridge, and the clients.
"""

import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import click
from benchmarks.rivals.network import NetworkError, isolate
from tools.celery.servers import Processes, wait_for

from multipaxos.configuration.config import Address, ServerConfig
from multipaxos.instruments.cli.processes import interrupt_once

HOSTS = {"A": "192.0.2.1", "B": "192.0.2.2", "C": "192.0.2.3"}
CLIENTS = "192.0.2.254"
ADDRESSES = {
    name: ServerConfig(
        uid=name, peer=Address(host=host, port=7101), client=Address(host=host, port=7001)
    )
    for name, host in HOSTS.items()
}
FILTER = """
table ip cut {
    set silent { type ipv4_addr; }
    chain input { type filter hook input priority 0; ip saddr @silent drop; }
}
"""


class Hosts:
    """The namespaces, each of which lasts as long as a sleeping program among *processes*."""

    def __init__(self, processes: Processes) -> None:
        self._pids: dict[str, int] = {}
        _run([], "ip link add name hub up type bridge")
        _run([], f"ip address add {CLIENTS}/24 dev hub")
        _run([], f"nft {FILTER}")
        for name in HOSTS:
            self._add(name, processes)

    def enter(self, name: str) -> list[str]:
        """Return the words that run a command on this host."""
        return ["nsenter", "--net", "--target", str(self._pids[name])]

    @contextmanager
    def cut_off(self, name: str, *, from_clients: bool) -> Iterator[None]:
        """Silently drop all packets between this host and the others, and maybe the clients."""
        others = {host: self.enter(other) for other, host in HOSTS.items() if other != name}
        others |= {CLIENTS: []} if from_clients else {}
        _run(self.enter(name), f"nft add element ip cut silent {{ {', '.join(others)} }}")
        for there in others.values():
            _run(there, f"nft add element ip cut silent {{ {HOSTS[name]} }}")
        yield
        for there in (self.enter(name), *others.values()):
            _run(there, "nft flush set ip cut silent")

    def _add(self, name: str, processes: Processes) -> None:
        pid = self._pids[name] = processes.start(name, ["unshare", "--net", "sleep", "infinity"])
        own, new = (Path(f"/proc/{process}/ns/net") for process in ("self", pid))
        wait_for("a network namespace", lambda: new.readlink() != own.readlink())
        _run([], f"ip link add name to{name} up master hub type veth peer eth0 netns {pid}")
        _run(self.enter(name), f"ip address add {HOSTS[name]}/24 dev eth0")
        _run(self.enter(name), "ip link set eth0 up")
        _run(self.enter(name), "ip link set lo up")
        _run(self.enter(name), f"nft {FILTER}")


@contextmanager
def three_hosts(*, needs: Sequence[str]) -> Iterator[Hosts]:
    """Isolate this program and make its hosts, if the programs that it *needs* are there."""
    for program in ("nft", "nsenter", *needs):
        if shutil.which(program) is None:
            raise click.ClickException(f"This needs the program {program}.")
    try:
        isolate()
    except NetworkError as error:
        raise click.ClickException(str(error)) from error
    interrupt_once()
    with tempfile.TemporaryDirectory() as directory, Processes(Path(directory)) as processes:
        yield Hosts(processes)


def print_row(cells: Sequence[str]) -> None:
    """Print a row of the table."""
    click.echo(f"| {' | '.join(cells)} |")


def _run(enter: list[str], command: str) -> None:
    subprocess.run([*enter, *command.split(" ")], check=True)  # noqa: S603 - our own words
