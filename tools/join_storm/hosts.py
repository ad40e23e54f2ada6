"""Hosts in network namespaces that find each other by name, as containers do."""

from collections.abc import Sequence
from itertools import count
from pathlib import Path

from harness.network import Network

ENTER = (
    'mount --bind "$1/hosts" /etc/hosts && mount --bind "$1/nsswitch.conf" /etc/nsswitch.conf && '
    'hostname "$2" && shift 2 && exec "$@"'
)
"""Runs a program with the test's own /etc/hosts, and with the host name in $2."""
IPV4_NETWORK = "10.77"
"""The first half of each host's IPv4 address."""


class Hosts:
    """Gives addresses and names to the hosts of *network*. Their /etc/hosts is in *directory*."""

    def __init__(self, network: Network, directory: Path) -> None:
        self.network = network
        self.addresses: dict[str, str] = {}
        self._directory = directory
        self._numbers = count(1)
        (directory / "nsswitch.conf").write_text("hosts: files\npasswd: files\ngroup: files\n")
        self._write_hosts_file()

    def assign_new_address(self, name: str, *, is_ipv6: bool = False) -> None:
        """Replace the addresses of the host *name* with one that no host has had before."""
        high, low = divmod(next(self._numbers), 250)
        self.network.ip(name, "address", "flush", "eth0", "scope", "global")
        if is_ipv6:
            address = f"fd77::{high}:{low + 1}"
            self.network.ip(name, "address", "add", f"{address}/64", "dev", "eth0", "nodad")
        else:
            address = f"{IPV4_NETWORK}.{high}.{low + 1}"
            self.network.ip(name, "address", "add", f"{address}/16", "dev", "eth0")
        self.addresses[name] = address
        self._write_hosts_file()

    def unregister_name(self, name: str) -> None:
        """Let *name* stop resolving, as that of a stopped container does."""
        self.addresses.pop(name, None)
        self._write_hosts_file()

    def command(self, name: str, arguments: Sequence[str], *, as_init: bool = False) -> list[str]:
        """Return a command that runs *arguments* on the host *name*, as PID 1 if *as_init*."""
        unshare = ["unshare", "--mount", "--uts"]
        if as_init:
            unshare += ["--pid", "--fork", "--mount-proc"]
        enter = ["sh", "-c", ENTER, "sh", str(self._directory), name]
        return [*self.network.enter(name), *unshare, *enter, *arguments]

    def _write_hosts_file(self) -> None:
        lines = [f"{address} {name}\n" for name, address in self.addresses.items()]
        # The hosts have mounted this very file, so it is rewritten and not replaced.
        (self._directory / "hosts").write_text("".join(["127.0.0.1 localhost\n", *lines]))
