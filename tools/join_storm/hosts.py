"""Hosts in network namespaces, which have names and reach only each other."""

import os
import shutil
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from itertools import count
from pathlib import Path
from signal import SIGKILL, Signals

ENTER = (
    'mount --bind "$1/hosts" /etc/hosts && mount --bind "$1/nsswitch.conf" /etc/nsswitch.conf && '
    'hostname "$2" && shift 2 && exec "$@"'
)
"""Runs a program with the test's own /etc/hosts, and with the host name in $2."""
SWITCH = "switch"
"""The name of the bridge, and of its namespace."""
IPV4_NETWORK = "10.77"
"""The first half of each host's IPv4 address."""


def why_namespaces_unavailable() -> str | None:
    """Return why this process cannot make hosts; None if it can."""
    if not all(map(shutil.which, ("ip", "bridge", "nsenter", "unshare"))):
        return "hosts in namespaces need: apt-get install iproute2 util-linux"
    arguments = ["unshare", "--net", "--mount", "true"]
    probe = subprocess.run(arguments, check=False, capture_output=True)  # noqa: S603
    return "hosts in namespaces need root" if probe.returncode else None


class Hosts:
    """Hosts on one bridge, which has its own namespace. Their /etc/hosts is in *directory*."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._addresses: dict[str, str] = {}
        self._numbers = count(1)
        self.names: list[str] = []
        (directory / "nsswitch.conf").write_text("hosts: files\npasswd: files\ngroup: files\n")
        self._write_hosts_file()
        _run("ip", "netns", "add", self._namespace(SWITCH))
        self.ip(SWITCH, "link", "add", SWITCH, "up", "type", "bridge")

    def add(self, name: str) -> None:
        """Add the host *name*, without an address."""
        namespace = self._namespace(name)
        _run("ip", "netns", "add", namespace)
        self.names.append(name)
        self.ip(SWITCH, "link", "add", name, "type", "veth", "peer", "eth0", "netns", namespace)
        self.ip(SWITCH, "link", "set", name, "up", "master", SWITCH)
        for link in ("lo", "eth0"):
            self.ip(name, "link", "set", link, "up")

    def assign_new_address(self, name: str, *, is_ipv6: bool = False) -> None:
        """Replace the addresses of the host *name* with one that no host has had before."""
        high, low = divmod(next(self._numbers), 250)
        self.ip(name, "address", "flush", "eth0", "scope", "global")
        if is_ipv6:
            address = f"fd77::{high}:{low + 1}"
            self.ip(name, "address", "add", f"{address}/64", "dev", "eth0", "nodad")
        else:
            address = f"{IPV4_NETWORK}.{high}.{low + 1}"
            self.ip(name, "address", "add", f"{address}/16", "dev", "eth0")
        self._addresses[name] = address
        self._write_hosts_file()

    def unregister_name(self, name: str) -> None:
        """Let *name* stop resolving, as that of a stopped container does."""
        self._addresses.pop(name, None)
        self._write_hosts_file()

    def partition(self, names: Sequence[str]) -> None:
        """Silently drop all traffic among the hosts *names*, and none to or from the others."""
        for name in self.names:
            state = "on" if name in names else "off"
            switch = self._namespace(SWITCH)
            _run("bridge", "-netns", switch, "link", "set", "dev", name, "isolated", state)

    def set_connected(self, name: str, *, is_connected: bool) -> None:
        """Connect the host *name* to all others, or silently cut it off."""
        attachment = ("master", SWITCH) if is_connected else ("nomaster",)
        self.ip(SWITCH, "link", "set", name, *attachment)

    def command(self, name: str, arguments: Sequence[str], *, as_init: bool = False) -> list[str]:
        """Return a command that runs *arguments* on the host *name*, as PID 1 if *as_init*."""
        unshare = ["unshare", "--mount", "--uts"]
        if as_init:
            unshare += ["--pid", "--fork", "--mount-proc"]
        enter = ["sh", "-c", ENTER, "sh", str(self._directory), name]
        return [*self.enter_network(name), *unshare, *enter, *arguments]

    def enter_network(self, name: str) -> list[str]:
        """Return the start of a command that runs a program in the network of the host *name*."""
        # "ip netns exec" would hide the cgroups, because it mounts /sys again.
        return ["nsenter", f"--net=/var/run/netns/{self._namespace(name)}"]

    def ip(self, name: str, *arguments: str) -> str:
        """Run the program ip on the host *name* or on SWITCH, and return its output."""
        return _run("ip", "-netns", self._namespace(name), *arguments)

    def processes(self, name: str) -> dict[int, str]:
        """Return the command line of each process on the host *name*, by its id."""
        command_lines = {}
        for pid in _run("ip", "netns", "pids", self._namespace(name)).split():
            with suppress(OSError):
                command_line = Path("/proc", pid, "cmdline").read_text()
                command_lines[int(pid)] = command_line.replace("\0", " ")
        return command_lines

    def signal(self, name: str, number: Signals, *, only: str = "") -> None:
        """Send a signal to the processes of the host *name* whose command line has *only* in it."""
        for pid, line in self.processes(name).items():
            if only in line:
                with suppress(ProcessLookupError):
                    os.kill(pid, number)

    def kill(self, name: str) -> None:
        """End all processes of the host *name*."""
        while self.processes(name):
            self.signal(name, SIGKILL)

    def close(self) -> None:
        """End all processes, and remove the namespaces."""
        for name in (*self.names, SWITCH):
            self.kill(name)
            _run("ip", "netns", "delete", self._namespace(name))

    def _write_hosts_file(self) -> None:
        lines = [f"{address} {name}\n" for name, address in self._addresses.items()]
        # The hosts have mounted this very file, so it is rewritten and not replaced.
        (self._directory / "hosts").write_text("".join(["127.0.0.1 localhost\n", *lines]))

    def _namespace(self, name: str) -> str:
        return f"join-{os.getpid()}-{name}"


def _run(*arguments: str) -> str:
    return subprocess.run(arguments, check=True, stdout=subprocess.PIPE, text=True).stdout  # noqa: S603
