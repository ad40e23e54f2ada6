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


def why_namespaces_unavailable() -> str | None:
    """Return why this process cannot make hosts; None if it can."""
    if not all(map(shutil.which, ("ip", "bridge", "unshare"))):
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
        _run("ip", "netns", "add", self._namespace("switch"))
        self._ip("switch", "link", "add", "switch", "up", "type", "bridge")

    def add(self, name: str) -> None:
        """Add the host *name*, without an address."""
        namespace = self._namespace(name)
        _run("ip", "netns", "add", namespace)
        self.names.append(name)
        self._ip("switch", "link", "add", name, "type", "veth", "peer", "eth0", "netns", namespace)
        self._ip("switch", "link", "set", name, "up", "master", "switch")
        for link in ("lo", "eth0"):
            self._ip(name, "link", "set", link, "up")

    def assign_new_address(self, name: str) -> None:
        """Give the host *name* an address that no host has had before."""
        high, low = divmod(next(self._numbers), 250)
        self._addresses[name] = address = f"10.77.{high}.{low + 1}"
        self._ip(name, "address", "flush", "eth0")
        self._ip(name, "address", "add", f"{address}/16", "dev", "eth0")
        self._write_hosts_file()

    def unregister_name(self, name: str) -> None:
        """Let *name* stop resolving, as that of a stopped container does."""
        self._addresses.pop(name, None)
        self._write_hosts_file()

    def partition(self, names: Sequence[str]) -> None:
        """Silently drop all traffic among the hosts *names*, and none to or from the others."""
        for name in self.names:
            state = "on" if name in names else "off"
            switch = self._namespace("switch")
            _run("bridge", "-netns", switch, "link", "set", "dev", name, "isolated", state)

    def set_connected(self, name: str, *, is_connected: bool) -> None:
        """Connect the host *name* to all others, or silently cut it off."""
        attachment = ("master", "switch") if is_connected else ("nomaster",)
        self._ip("switch", "link", "set", name, *attachment)

    def command(self, name: str, arguments: Sequence[str], *, as_init: bool = False) -> list[str]:
        """Return a command that runs *arguments* on the host *name*, as PID 1 if *as_init*."""
        unshare = ["unshare", "--uts"]
        if as_init:
            unshare += ["--pid", "--fork", "--mount-proc"]
        enter = ["sh", "-c", ENTER, "sh", str(self._directory), name]
        return ["ip", "netns", "exec", self._namespace(name), *unshare, *enter, *arguments]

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
        for name in (*self.names, "switch"):
            self.kill(name)
            _run("ip", "netns", "delete", self._namespace(name))

    def _write_hosts_file(self) -> None:
        lines = [f"{address} {name}\n" for name, address in self._addresses.items()]
        # The hosts have mounted this very file, so it is rewritten and not replaced.
        (self._directory / "hosts").write_text("".join(["127.0.0.1 localhost\n", *lines]))

    def _ip(self, name: str, *arguments: str) -> None:
        _run("ip", "-netns", self._namespace(name), *arguments)

    def _namespace(self, name: str) -> str:
        return f"join-{os.getpid()}-{name}"


def _run(*arguments: str) -> str:
    return subprocess.run(arguments, check=True, stdout=subprocess.PIPE, text=True).stdout  # noqa: S603
