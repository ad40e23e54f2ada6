"""
Debian test machines under systemd-nspawn: an operator's workstation, and the hosts A to G.

Each has its own network namespace. They share a bridge, and have no route to anything else.
"""

import fcntl
import shlex
import shutil
import subprocess
import sys
import time
import zlib
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from harness.network import Network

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
    """Wait until *condition* holds. On a timeout, exit with a message that names *what*."""
    deadline = time.monotonic() + WAIT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"Waited {WAIT_SECONDS} s in vain for {what}.")
        time.sleep(1)


def make_image(cache: Path) -> None:
    """Make the system that all machines start from, and wheels for its Python, once."""
    image = cache / "image"
    key = image / "root/.ssh/id_ed25519"
    with _locked(cache):
        if not key.with_name("authorized_keys").exists():
            shutil.rmtree(image, ignore_errors=True)
            run("debootstrap", "--variant=minbase", f"--include={PACKAGES}", "bookworm", image)
            key.parent.mkdir(0o700, exist_ok=True)
            run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key)
            shutil.copy(key.with_suffix(".pub"), key.with_name("authorized_keys"))
    fetch_wheels(cache, CHECKOUT)


def fetch_wheels(cache: Path, checkout: Path) -> None:
    """Add the versions that *checkout* pins to the wheels that the operator's machine can reach."""
    pip = [cache / "pip/bin/pip", "download", "-qq", "--no-deps", "--dest", cache / "wheels"]
    with _locked(cache):
        if not pip[0].exists():
            run(sys.executable, "-m", "venv", cache / "pip")
        for name in ("build", "runtime"):
            run(*pip, "--python-version=3.11", "-r", checkout / f"requirements/{name}.txt")


@contextmanager
def _locked(cache: Path) -> Iterator[None]:
    """Let one play at a time write to the *cache*."""
    with (cache / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


@dataclass(frozen=True)
class Machine:
    """The machine *name*, whose files are in *folder*. It outlives this program."""

    cache: Path
    """Holds the image and the wheels, which the machines of several folders may share."""
    folder: Path
    name: str

    @property
    def root(self) -> Path:
        """The machine's root directory."""
        return self.folder / "machines" / self.name

    @property
    def address(self) -> str:
        """The machine's IP address on the bridge."""
        return f"10.0.0.{NUMBERS[self.name]}"

    @property
    def network(self) -> Network:
        """The network of all machines in its folder. A reboot of the real one clears it."""
        return Network(Path("/run", f"hosts-{zlib.crc32(bytes(self.folder)):08x}"))

    @property
    def unique_name(self) -> str:
        """Its name for systemd-nspawn, and the name of its control group."""
        return f"{self.network.folder.name}-{self.name}"

    @property
    def is_on(self) -> bool:
        """Whether it is switched on."""
        return self.name in self.network.names()

    def ssh(self, *options: str) -> list[str]:
        """Return the ssh command that logs in to the machine from its own network namespace."""
        arguments = [*self.network.enter(self.name), "ssh", "-q", "-F", "none", *options]
        arguments += ["-i", str(self.cache / "image/root/.ssh/id_ed25519")]
        arguments += ["-o", f"UserKnownHostsFile={self.cache}/image/root/.ssh/known_hosts"]
        return [*arguments, "-o", "StrictHostKeyChecking=accept-new", "root@127.0.0.1"]

    def shell(self, line: str) -> subprocess.CompletedProcess[str]:
        """Run *line* in root's login shell on the machine."""
        return subprocess.run(  # noqa: S603
            [*self.ssh("-n"), f"bash --login -e -o pipefail -c {shlex.quote(line)} 2>&1"],
            capture_output=True,
            text=True,
            check=False,
            timeout=3 * WAIT_SECONDS,
        )

    def switch_on(self) -> None:
        """Boot it, unless it is on."""
        if self.is_on:
            return
        if not self.root.exists():
            self._install()
        mac_address = f"02:00:00:00:00:{NUMBERS[self.name]:02x}"
        self.network.add(self.name, f"{self.address}/24", mac_address=mac_address)
        boot = ["systemd-nspawn", "--boot", "--register=no", "--keep-unit", "--console=passive"]
        boot += [f"--directory={self.root}", f"--machine={self.unique_name}", "--resolv-conf=off"]
        boot += [f"--network-namespace-path={self.network.path(self.name)}", "--link-journal=no"]
        if self.name == OPERATOR:
            boot += [f"--bind-ro={self.cache}/wheels:/srv/wheels"]
        # Each systemd needs its own control group. Exit code 133 asks for a reboot.
        lines = [f"mkdir -p {cgroup}; echo $$ >{cgroup}/cgroup.procs" for cgroup in self._cgroups()]
        lines += [f"exec {shlex.join(boot)}"]
        loop = 'exec >"$2" 2>&1; while sh -ec "$1"; [ $? = 133 ]; do :; done'
        run("setsid", "--fork", "sh", "-c", loop, "sh", "\n".join(lines), f"{self.root}.log")
        wait_for(f"a boot; see {self.root}.log", lambda: self.shell("true").returncode == 0)

    def switch_off(self) -> None:
        """Simulate a power failure, and remove the machine from the network."""
        if not self.is_on:
            return
        self.network.kill(self.name)
        pid_files = [path for tree in self._cgroups() for path in tree.rglob("cgroup.procs")]
        wait_for(f"the end of {self.name}", lambda: not any(path.read_text() for path in pid_files))
        for cgroup in sorted((path.parent for path in pid_files), reverse=True):
            cgroup.rmdir()
        self.network.remove(self.name)

    def block(self, others: Iterable["Machine"]) -> None:
        """Drop outgoing packets to *others*, and unblock all remaining machines."""
        self.network.ip(self.name, "route", "flush", "type", "blackhole")
        for other in others:
            self.network.ip(self.name, "route", "add", "blackhole", other.address)

    def save_journal(self) -> None:
        """Save the multipaxos journal, named by installation time, even if the machine is off."""
        directory_option = f"--directory={self.root}/var/log/journal"
        unit = "--unit=multipaxos*"
        if any(self.root.glob("opt/multipaxos*")):
            installed_at = time.gmtime((self.root / "etc/hostname").stat().st_mtime)
            timestamp = time.strftime("%Y%m%dT%H%M", installed_at)
            path = self.folder / f"journals/{timestamp}-{self.name}.log"
            path.parent.mkdir(exist_ok=True)
            path.write_bytes(
                run("journalctl", directory_option, unit, "--utc", "--output=short-iso")
            )

    def destroy(self) -> None:
        """Switch the machine off and discard its disk. The next boot uses a fresh image."""
        self.switch_off()
        self.save_journal()
        if self.root.exists():  # Deleting the directory now would delay the test.
            self.root.rename(f"{self.root}.destroyed-{time.time_ns()}")

    def _install(self) -> None:
        self.root.parent.mkdir(exist_ok=True)
        run("cp", "--archive", "--reflink=auto", self.cache / "image", self.root)
        host_files = {
            "etc/hostname": f"{self.name}\n",
            "etc/hosts": f"127.0.0.1 localhost {self.name}\n",
        }
        files = FILES | host_files
        if self.name == OPERATOR:
            files |= OPERATORS_FILES
        for name, text in files.items():
            (self.root / name).write_text(text)

    def _cgroups(self) -> list[Path]:
        trees = (CGROUPS, CGROUPS / "systemd", CGROUPS / "unified")
        return [tree / self.unique_name for tree in trees if (tree / "cgroup.procs").exists()]
