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
"""A script that gives a program the names of the hosts, and the host name of its own host."""


def why_no_hosts() -> str | None:
    """Return why this process cannot make hosts; None if it can."""
    if not all(map(shutil.which, ("ip", "bridge", "unshare"))):
        return "hosts in namespaces need: apt-get install iproute2 util-linux"
    words = ["unshare", "--net", "--mount", "true"]
    trial = subprocess.run(words, check=False, capture_output=True)  # noqa: S603
    return "hosts in namespaces need root" if trial.returncode else None


class Hosts:
    """Hosts on one bridge, which has a namespace of its own. *directory* gets their names."""

    def __init__(self, directory: Path) -> None:
        """Make the bridge."""
        self._directory = directory
        self._addresses: dict[str, str] = {}
        self._numbers = count(1)
        self.names: list[str] = []
        (directory / "nsswitch.conf").write_text("hosts: files\npasswd: files\ngroup: files\n")
        self._publish()
        _run("ip", "netns", "add", self._namespace("switch"))
        self._ip("switch", "link", "add", "switch", "up", "type", "bridge")

    def add(self, name: str) -> None:
        """Add the host *name*, without an address."""
        _run("ip", "netns", "add", own := self._namespace(name))
        self.names.append(name)
        self._ip("switch", "link", "add", name, "type", "veth", "peer", "eth0", "netns", own)
        self._ip("switch", "link", "set", name, "up", "master", "switch")
        for link in ("lo", "eth0"):
            self._ip(name, "link", "set", link, "up")

    def move(self, name: str) -> None:
        """Give the host *name* an address that no host has had before."""
        high, low = divmod(next(self._numbers), 250)
        self._addresses[name] = address = f"10.77.{high}.{low + 1}"
        self._ip(name, "address", "flush", "eth0")
        self._ip(name, "address", "add", f"{address}/16", "dev", "eth0")
        self._publish()

    def withdraw(self, name: str) -> None:
        """Let *name* stop resolving, as that of a stopped container does."""
        self._addresses.pop(name, None)
        self._publish()

    def separate(self, names: Sequence[str]) -> None:
        """Silently drop all traffic among the hosts *names*, and none to or from the others."""
        for name in self.names:
            state = "on" if name in names else "off"
            switch = self._namespace("switch")
            _run("bridge", "-netns", switch, "link", "set", "dev", name, "isolated", state)

    def plug(self, name: str, *, is_in: bool) -> None:
        """Connect the host *name* to all others, or silently cut it off."""
        self._ip("switch", "link", "set", name, *(("master", "switch") if is_in else ("nomaster",)))

    def command(self, name: str, words: Sequence[str], *, as_init: bool = False) -> list[str]:
        """Return a command that runs *words* on the host *name*, if so desired *as init*."""
        unshare = ["unshare", "--uts", *["--pid", "--fork", "--mount-proc"] * as_init]
        enter = ["sh", "-c", ENTER, "sh", str(self._directory), name]
        return ["ip", "netns", "exec", self._namespace(name), *unshare, *enter, *words]

    def processes(self, name: str) -> dict[int, str]:
        """Return the command line of each process on the host *name*, by its id."""
        found = {}
        for pid in _run("ip", "netns", "pids", self._namespace(name)).split():
            with suppress(OSError):
                found[int(pid)] = Path("/proc", pid, "cmdline").read_text().replace("\0", " ")
        return found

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

    def _publish(self) -> None:
        lines = [f"{address} {name}\n" for name, address in self._addresses.items()]
        # The hosts have mounted this very file, so it is rewritten and not replaced.
        (self._directory / "hosts").write_text("".join(["127.0.0.1 localhost\n", *lines]))

    def _ip(self, name: str, *words: str) -> None:
        _run("ip", "-netns", self._namespace(name), *words)

    def _namespace(self, name: str) -> str:
        return f"join-{os.getpid()}-{name}"


def _run(*words: str) -> str:
    return subprocess.run(words, check=True, stdout=subprocess.PIPE, text=True).stdout  # noqa: S603
