"""
Debian machines under systemd-nspawn: the operator's, and hosts at the manual's addresses.

Each has its own network namespace. They share a bridge, and have no route to anything else.
"""

import os
import shlex
import shutil
import signal
import subprocess
import sys
import time
import zlib
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[2]
OPERATOR = "operator"
NUMBERS = {OPERATOR: 100} | {name: number for number, name in enumerate("ABCDEFG", 1)}
PACKAGES = "systemd,systemd-sysv,dbus,python3,python3-venv,openssh-server,sudo,make,redis-tools"
WAIT_SECONDS = 300
CGROUPS = Path("/sys/fs/cgroup")

FILES = {
    "etc/resolv.conf": "",
    "etc/machine-id": "",
    "etc/pip.conf": "[global]\nno-index = true\n",
    "root/.ssh/config": "StrictHostKeyChecking accept-new\nLogLevel error\n",
}
OPERATORS_FILES = {
    "etc/pip.conf": FILES["etc/pip.conf"] + "find-links = /srv/wheels\n",
    "root/.profile": "cd ~/checkout\nPATH=$PWD/.venv/bin:$PATH\n",
}


def run(*arguments: object, stdin: bytes = b"") -> bytes:
    """Run a command on this machine, with the *stdin* input; return its output."""
    command = [*map(str, arguments)]
    return subprocess.run(command, input=stdin, stdout=subprocess.PIPE, check=True).stdout  # noqa: S603


def wait_for(what: str, condition: Callable[[], object]) -> None:
    """Wait until *what* is so; exit if it never is."""
    deadline = time.monotonic() + WAIT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"Waited {WAIT_SECONDS} s in vain for {what}.")
        time.sleep(1)


def make_image(folder: Path) -> None:
    """Make the system that all machines start from, and wheels for its Python, once."""
    image, wheels = folder / "image", folder / "wheels"
    key = image / "root/.ssh/id_ed25519"
    if not key.exists():
        shutil.rmtree(image, ignore_errors=True)
        run("debootstrap", "--variant=minbase", f"--include={PACKAGES}", "bookworm", image)
        key.parent.mkdir(0o700, exist_ok=True)
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key)
    shutil.copy(key.with_suffix(".pub"), key.with_name("authorized_keys"))
    pip = [folder / "pip/bin/pip", "download", "-qq", "--no-deps", "--dest", wheels]
    if not pip[0].exists():
        run(sys.executable, "-m", "venv", folder / "pip")
    for name in ("build", "runtime"):
        run(*pip, "--python-version=3.11", "-r", CHECKOUT / f"requirements/{name}.txt")


@dataclass(frozen=True)
class Machine:
    """The machine *name*, whose files are in *folder*. It outlives this program."""

    folder: Path
    name: str

    @property
    def root(self) -> Path:
        """Its file system."""
        return self.folder / "machines" / self.name

    @property
    def address(self) -> str:
        """Its address on the bridge."""
        return f"10.0.0.{NUMBERS[self.name]}"

    @property
    def namespace(self) -> str:
        """The name of its network namespace."""
        return f"hosts-{zlib.crc32(bytes(self.folder)):08x}-{self.name}"

    @property
    def is_on(self) -> bool:
        """Whether it is switched on."""
        return Path("/run/netns", self.namespace).exists()

    def ssh(self, *options: str) -> list[str]:
        """Return the words that log in there, from inside its own network namespace."""
        arguments = ["ip", "netns", "exec", self.namespace, "ssh", "-q", "-F", "none", *options]
        arguments += ["-i", str(self.folder / "image/root/.ssh/id_ed25519")]
        arguments += ["-o", f"UserKnownHostsFile={self.folder}/image/root/.ssh/known_hosts"]
        return [*arguments, "-o", "StrictHostKeyChecking=accept-new", "root@127.0.0.1"]

    def shell(self, line: str) -> subprocess.CompletedProcess[str]:
        """Run *line* in root's login shell there."""
        return subprocess.run(  # noqa: S603
            [*self.ssh("-n"), f"bash --login -e -o pipefail -c {shlex.quote(line)} 2>&1"],
            capture_output=True,
            text=True,
            check=False,
            timeout=3 * WAIT_SECONDS,
        )

    def switch_on(self) -> None:
        """Boot it, unless it is on. The operator's machine has the bridge, and must be first."""
        if self.is_on:
            return
        if not self.root.exists():
            self._install()
        self._connect()
        boot = ["systemd-nspawn", "--boot", "--register=no", "--keep-unit", "--console=passive"]
        boot += [f"--directory={self.root}", f"--machine={self.namespace}", "--resolv-conf=off"]
        boot += [f"--network-namespace-path=/run/netns/{self.namespace}", "--link-journal=no"]
        if self.name == OPERATOR:
            boot += [f"--bind-ro={self.folder}/wheels:/srv/wheels"]
        # Each systemd needs its own control group. Exit code 133 asks for a reboot.
        lines = [f"mkdir -p {cgroup}; echo $$ >{cgroup}/cgroup.procs" for cgroup in self._cgroups()]
        lines += [f"exec {shlex.join(boot)}"]
        loop = 'exec >"$2" 2>&1; while sh -ec "$1"; [ $? = 133 ]; do :; done'
        run("setsid", "--fork", "sh", "-c", loop, "sh", "\n".join(lines), f"{self.root}.log")
        wait_for(f"a boot; see {self.root}.log", lambda: self.shell("true").returncode == 0)

    def switch_off(self) -> None:
        """Cut its power, and unplug it."""
        if not self.is_on:
            return
        for pid in run("ip", "netns", "pids", self.namespace).split():
            with suppress(ProcessLookupError):
                os.kill(int(pid), signal.SIGKILL)
        pid_files = [path for tree in self._cgroups() for path in tree.rglob("cgroup.procs")]
        wait_for(f"the end of {self.name}", lambda: not any(path.read_text() for path in pid_files))
        for cgroup in sorted((path.parent for path in pid_files), reverse=True):
            cgroup.rmdir()
        run("ip", "-n", self.namespace, "link", "delete", "eth0")
        run("ip", "netns", "delete", self.namespace)

    def block(self, others: Iterable["Machine"]) -> None:
        """Let it send to all machines but the *others*."""
        run("ip", "-n", self.namespace, "route", "flush", "type", "blackhole")
        for other in others:
            run("ip", "-n", self.namespace, "route", "add", "blackhole", other.address)

    def save_journal(self) -> None:
        """Save its units' log, also if it is off, under the time when it was installed."""
        where = f"--directory={self.root}/var/log/journal"
        unit = "--unit=multipaxos*"
        if any(self.root.glob("opt/multipaxos*")):
            installed_at = time.gmtime((self.root / "etc/hostname").stat().st_mtime)
            path = (
                self.folder
                / f"journals/{time.strftime('%Y%m%dT%H%M', installed_at)}-{self.name}.log"
            )
            path.parent.mkdir(exist_ok=True)
            path.write_bytes(run("journalctl", where, unit, "--utc", "--output=short-iso"))

    def destroy(self) -> None:
        """Let it die with its disk. It will be bare when it is switched on again."""
        self.switch_off()
        self.save_journal()
        if self.root.exists():  # Deleting it now would hold up the play.
            self.root.rename(f"{self.root}.destroyed-{time.time_ns()}")

    def _install(self) -> None:
        self.root.parent.mkdir(exist_ok=True)
        run("cp", "--archive", "--reflink=auto", self.folder / "image", self.root)
        host_files = {
            "etc/hostname": f"{self.name}\n",
            "etc/hosts": f"127.0.0.1 localhost {self.name}\n",
        }
        for name, text in (
            FILES | host_files | (OPERATORS_FILES if self.name == OPERATOR else {})
        ).items():
            (self.root / name).write_text(text)

    def _connect(self) -> None:
        run("ip", "netns", "add", self.namespace)
        here, hub = ("ip", "-n", self.namespace), Machine(self.folder, OPERATOR).namespace
        add_interface = [
            "link",
            "add",
            "eth0",
            "address",
            f"02:00:00:00:00:{NUMBERS[self.name]:02x}",
        ]
        if self.name == OPERATOR:
            run(*here, *add_interface, "type", "bridge")
        else:
            run(*here, *add_interface, "type", "veth", "peer", f"to-{self.name}", "netns", hub)
            run("ip", "-n", hub, "link", "set", f"to-{self.name}", "master", "eth0", "up")
        run(*here, "address", "add", f"{self.address}/24", "dev", "eth0")
        for link in ("lo", "eth0"):
            run(*here, "link", "set", link, "up")

    def _cgroups(self) -> list[Path]:
        trees = (CGROUPS, CGROUPS / "systemd", CGROUPS / "unified")
        return [tree / self.namespace for tree in trees if (tree / "cgroup.procs").exists()]
