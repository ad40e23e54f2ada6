"""
Hosts on one Linux machine: network namespaces on a bridge, with no route to anything else.

Each namespace is a file in the network's folder. So a network needs no global names, and can
outlive the program that made it.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from signal import SIGKILL, Signals

import click

SWITCH = "switch"
"""The name of the bridge, and of its namespace."""
PROGRAMS = ("ip", "bridge", "nsenter", "unshare")
PRIVATE_VARIABLE = "MULTIPAXOS_PRIVATE_NETWORK"
"""This variable has the id of the process that has entered a private network."""


class NetworkError(click.ClickException):
    """The network cannot be set up."""


def run(*command: object) -> str:
    """Run *command*, and return its output. Raises NetworkError."""
    words = [*map(str, command)]
    completed = subprocess.run(words, capture_output=True, text=True, check=False)
    if completed.returncode:
        raise NetworkError(f"'{' '.join(words)}' failed: {completed.stderr.strip()}")
    return completed.stdout


def why_namespaces_unavailable() -> str | None:
    """Return why this process cannot make hosts; None if it can."""
    if not all(map(shutil.which, PROGRAMS)):
        return "hosts in namespaces need: apt-get install iproute2 util-linux"
    try:
        run("unshare", "--net", "--mount", "true")
    except NetworkError:
        return "hosts in namespaces need root"
    return None


def is_in_private_network() -> bool:
    """Return whether this process may change its network without touching the machine's."""
    return os.environ.get(PRIVATE_VARIABLE) == str(os.getpid())


def enter_private_network() -> None:
    """Run this program again in a network of its own, unless it is in one. This needs no root."""
    if is_in_private_network():
        run("ip", "link", "set", "lo", "up")
        return
    if not all(map(shutil.which, PROGRAMS)):
        raise NetworkError("A private network needs Linux, with iproute2 and util-linux.")
    unshare = ["unshare", "--net", "--mount"]
    if os.geteuid() != 0:
        unshare.append("--map-root-user")
    run(*unshare, "true")
    # No proxy can be reached from there, and etcd would send its peers' traffic to one.
    environment = {k: v for k, v in os.environ.items() if not k.lower().endswith("_proxy")}
    environment[PRIVATE_VARIABLE] = str(os.getpid())
    os.execvpe("unshare", [*unshare, sys.executable, *sys.orig_argv[1:]], environment)  # noqa: S606, S607


@dataclass(frozen=True)
class Network:
    """The hosts in *folder*. Each has an interface eth0, which is plugged into SWITCH."""

    folder: Path

    def path(self, name: str) -> Path:
        """Return the file of the namespace of the host *name*, or of SWITCH."""
        return self.folder / name

    def names(self) -> list[str]:
        """Return the names of the hosts."""
        return sorted(path.name for path in self.folder.glob("*") if path.name != SWITCH)

    def enter(self, name: str) -> list[str]:
        """Return the start of a command that runs a program on the host *name*, or on SWITCH."""
        return ["nsenter", f"--net={self.path(name)}"]

    def ip(self, name: str, *arguments: object) -> str:
        """Run the program ip on the host *name* or on SWITCH, and return its output."""
        return run(*self.enter(name), "ip", *arguments)

    def add(self, name: str, address: str = "", *, mac_address: str = "") -> None:
        """Add the host *name*. Its *address* is written as in 192.0.2.1/24."""
        if not self.path(SWITCH).exists():
            self._add_namespace(SWITCH)
            self._add_bridge()
        self._add_namespace(name)
        peer = ("peer", "name", "eth0", "netns", self.path(name))
        self.ip(SWITCH, "link", "add", _cable(name), "up", "master", SWITCH, "type", "veth", *peer)
        if mac_address:
            self.ip(name, "link", "set", "eth0", "address", mac_address)
        if address:
            self.ip(name, "address", "add", address, "dev", "eth0")
        for link in ("lo", "eth0"):
            self.ip(name, "link", "set", link, "up")

    def become_switch(self, address: str) -> None:
        """Put the bridge into this process's private network, so that it reaches the hosts."""
        assert is_in_private_network(), "the machine's own network must stay as it is"
        self.path(SWITCH).touch()
        run("mount", "--bind", f"/proc/{os.getpid()}/ns/net", self.path(SWITCH))
        self._add_bridge()
        self.ip(SWITCH, "address", "add", address, "dev", SWITCH)

    def remove(self, name: str) -> None:
        """End all processes of the host *name*, and remove it. The switch goes with the last."""
        self.kill(name)
        self.ip(SWITCH, "link", "delete", _cable(name))
        self._remove_namespace(name)
        if not self.names():
            self._remove_namespace(SWITCH)

    def set_connected(self, name: str, *, is_connected: bool) -> None:
        """Connect the host *name* to all others, or silently cut it off."""
        attachment = ("master", SWITCH) if is_connected else ("nomaster",)
        self.ip(SWITCH, "link", "set", _cable(name), *attachment)

    def partition(self, names: Collection[str]) -> None:
        """Silently drop all traffic among the hosts *names*, and none to or from the others."""
        for name in self.names():
            isolation = ("isolated", "on" if name in names else "off")
            run(*self.enter(SWITCH), "bridge", "link", "set", "dev", _cable(name), *isolation)

    def processes(self, name: str) -> dict[int, str]:
        """Return the command line of each process on the host *name*, by its id."""
        command_lines = {}
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                if self.path(name).samefile(process / "ns/net"):
                    command_line = (process / "cmdline").read_text(errors="replace")
                    command_lines[int(process.name)] = command_line.replace("\0", " ")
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

    def _add_bridge(self) -> None:
        self.ip(SWITCH, "link", "add", SWITCH, "up", "type", "bridge")

    def _add_namespace(self, name: str) -> None:
        self.folder.mkdir(exist_ok=True)
        self.path(name).touch(exist_ok=False)
        run("unshare", f"--net={self.path(name)}", "true")

    def _remove_namespace(self, name: str) -> None:
        run("umount", "--lazy", self.path(name))
        self.path(name).unlink()


@contextmanager
def temporary_network() -> Iterator[Network]:
    """Yield a network without hosts. At the end, remove its hosts with all their processes."""
    network = Network(Path(tempfile.mkdtemp(prefix="network-")))
    try:
        yield network
    finally:
        for name in network.names():
            network.remove(name)
        network.folder.rmdir()


def _cable(name: str) -> str:
    """Return the switch's interface that leads to the host *name*."""
    return f"to-{name}"
