"""The surroundings. Each class is a row of the table, and its docstring is shown in the help."""

import json
import os
import shutil
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from harness.latency import DEVICE, TUN, latency_between_hosts
from harness.network import SWITCH
from harness.slow_disk import slow_syncs
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version
from tools.join_storm.hosts import IPV4_NETWORK
from tools.surroundings import gvisor
from tools.surroundings.app.facts import own_cgroup
from tools.surroundings.deployment import NAMES, Deployment
from tools.surroundings.results import SetupError
from typing_extensions import override

from multipaxos.instruments.cli.server_harness import wait_until

Facts = Mapping[str, Any]
"""What ``app.facts`` has observed inside a replica."""


class Row:
    """Three hosts on a fast network."""

    has_oldest_dependencies = False

    def why_unavailable(self) -> str | None:
        """Return why this machine cannot run the row; None if it can."""
        return None

    def arrange(self, deployment: Deployment) -> None:
        """Change the plain *deployment*, before its replicas start."""

    def is_in_force(self, facts: Facts) -> bool:  # noqa: ARG002
        """Return whether a replica that has observed these *facts* runs in this row."""
        return True

    def check_afterwards(self, deployment: Deployment) -> None:
        """Raise SetupError if the finished run shows that the row was not in force."""


class Gvisor(Row):
    """A sandbox of gVisor, with its own network stack."""

    @override
    def why_unavailable(self) -> str | None:
        return _why_fails(*gvisor.RUNSC, "do", "true")

    @override
    def arrange(self, deployment: Deployment) -> None:
        gvisor.start_sandbox(deployment)

    @override
    def is_in_force(self, facts: Facts) -> bool:
        return bool(facts["kernel"] != os.uname().release)


class SlowDisks(Row):
    """Syncs of 200 ms."""

    SECONDS = 0.2

    @override
    def why_unavailable(self) -> str | None:
        return _why_fails("cc", "--version")

    @override
    def arrange(self, deployment: Deployment) -> None:
        deployment.environment |= slow_syncs(deployment.directory, self.SECONDS)

    @override
    def is_in_force(self, facts: Facts) -> bool:
        return bool(facts["sync_seconds"] >= self.SECONDS)


class Distance(Row):
    """A round trip of 40 ms, with 1 % loss each way."""

    SECONDS = 0.04
    LOSS = 0.01
    ROUTER = f"{IPV4_NETWORK}.255.254"

    @override
    def why_unavailable(self) -> str | None:
        return None if os.access(TUN, os.W_OK) else f"it needs {TUN}"

    @override
    def arrange(self, deployment: Deployment) -> None:
        network, addresses = deployment.hosts.network, deployment.hosts.addresses
        network.ip(SWITCH, "address", "add", f"{self.ROUTER}/16", "dev", SWITCH)
        deployment.cleanup.enter_context(
            latency_between_hosts(network, addresses, self.ROUTER, self.SECONDS, self.LOSS)
        )

    @override
    def is_in_force(self, facts: Facts) -> bool:
        return bool(facts["round_trip_seconds"] >= self.SECONDS)

    @override
    def check_afterwards(self, deployment: Deployment) -> None:
        [link] = json.loads(
            deployment.hosts.network.ip(SWITCH, "-json", "-stats", "link", "show", DEVICE)
        )
        counters = link["stats64"]
        loss = 1 - counters["rx"]["packets"] / counters["tx"]["packets"]
        if not self.LOSS / 2 < loss < 2 * self.LOSS:
            raise SetupError(f"the relay lost {loss:.1%} of the packets")


class SmallMtu(Row):
    """An MTU of 1280."""

    BYTES = 1280

    @override
    def arrange(self, deployment: Deployment) -> None:
        for name in NAMES:
            deployment.hosts.network.ip(name, "link", "set", "eth0", "mtu", str(self.BYTES))

    @override
    def is_in_force(self, facts: Facts) -> bool:
        return bool(facts["ipv4_mtu"] == self.BYTES)


class CgroupLimit(Row):
    """A cgroup for each replica, in which the file SETTING has the value LIMIT."""

    CONTROLLER: str
    SETTING: str
    LIMIT: int

    @override
    def why_unavailable(self) -> str | None:
        parent = own_cgroup(self.CONTROLLER)
        if parent and os.access(parent / self.SETTING, os.W_OK):
            return None
        return f"it needs to write {self.SETTING} of cgroup v1"

    @override
    def arrange(self, deployment: Deployment) -> None:
        parent = own_cgroup(self.CONTROLLER)
        assert parent is not None
        for name in NAMES:
            cgroup = parent / f"surroundings-{os.getpid()}-{name}"
            cgroup.mkdir()
            deployment.cleanup.callback(_remove_cgroup, cgroup)
            (cgroup / self.SETTING).write_text(str(self.LIMIT))
            enter = 'echo $$ >"$0/cgroup.procs" && exec "$@"'
            deployment.wrappers[name] = ["sh", "-c", enter, str(cgroup)]

    @override
    def is_in_force(self, facts: Facts) -> bool:
        return bool(facts[self.SETTING] == self.LIMIT)


class HalfCore(CgroupLimit):
    """Half a core for each replica, with its server and its clients."""

    CONTROLLER = "cpu"
    SETTING = "cpu.cfs_quota_us"
    LIMIT = 50_000
    """Of each period, which is 100,000 microseconds in a new cgroup."""


class LittleMemory(CgroupLimit):
    """512 MiB of memory for each replica."""

    CONTROLLER = "memory"
    SETTING = "memory.limit_in_bytes"
    LIMIT = 512 * 2**20


class ReadOnly(Row):
    """A read-only root, and a user without a name or home."""

    USER_ID = 54321
    MAY_READ = ("--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search")
    """Lets the user reach a Python or a checkout in root's home, which is closed to others."""
    AS_USER = ("setpriv", f"--reuid={USER_ID}", f"--regid={USER_ID}", "--clear-groups", *MAY_READ)
    PROTECT = """
        mount --bind "$0" "$0"
        for folder in / /tmp /var/tmp /dev/shm "$PWD"; do
            mount -o remount,bind,ro "$(findmnt -fno TARGET --target "$folder")"
        done
        exec "$@"
    """
    """Leaves only the volume in $0 writable, in the replica's own mount namespace."""

    @override
    def why_unavailable(self) -> str | None:
        return _why_fails(*self.AS_USER, "true")

    @override
    def arrange(self, deployment: Deployment) -> None:
        del deployment.environment["HOME"]
        for name in NAMES:
            volume = deployment.volume(name)
            volume.mkdir(parents=True)
            os.chown(volume, self.USER_ID, self.USER_ID)
            deployment.wrappers[name] = ["sh", "-ec", self.PROTECT, str(volume), *self.AS_USER]

    @override
    def is_in_force(self, facts: Facts) -> bool:
        return facts["is_root_read_only"] and not (facts["has_user_name"] or facts["has_home"])


class Ipv6Only(Row):
    """Only IPv6 between the hosts."""

    @override
    def why_unavailable(self) -> str | None:
        return None if Path("/proc/net/if_inet6").exists() else "the kernel has no IPv6"

    @override
    def arrange(self, deployment: Deployment) -> None:
        for name in NAMES:
            deployment.hosts.assign_new_address(name, is_ipv6=True)

    @override
    def is_in_force(self, facts: Facts) -> bool:
        return facts["ipv4_mtu"] is None


class OddPaths(Row):
    """Odd characters in all paths, with the locale C."""

    FOLDER = "Zoë's 100% [new]; a:b #1 日本"

    @override
    def arrange(self, deployment: Deployment) -> None:
        deployment.project = deployment.directory / self.FOLDER
        deployment.project.mkdir()
        # Python finds its libraries through the path by which it was started.
        link = deployment.project / "venv"
        link.symlink_to(deployment.venv)
        deployment.venv = link
        deployment.environment["LC_ALL"] = "C"

    @override
    def is_in_force(self, facts: Facts) -> bool:
        return facts["locale"] == "C" and all(self.FOLDER in path for path in facts["paths"])


class OldestDependencies(Row):
    """The oldest dependencies that the release allows."""

    has_oldest_dependencies = True

    @override
    def is_in_force(self, facts: Facts) -> bool:
        versions = {canonicalize_name(name): text for name, text in facts["versions"].items()}
        return all(
            Version(versions[canonicalize_name(requirement.name)]) == Version(bound.version)
            for requirement in map(Requirement, facts["requirements"])
            for bound in requirement.specifier
            if bound.operator == ">=" and requirement.marker is None
        )


ROWS = {
    "plain": Row(),
    "gvisor": Gvisor(),
    "slow-disks": SlowDisks(),
    "distance": Distance(),
    "mtu": SmallMtu(),
    "half-core": HalfCore(),
    "memory": LittleMemory(),
    "read-only": ReadOnly(),
    "ipv6": Ipv6Only(),
    "odd-paths": OddPaths(),
    "oldest": OldestDependencies(),
}


def _why_fails(*command: str) -> str | None:
    if not shutil.which(command[0]):
        return f"it needs the program {command[0]}"
    result = subprocess.run(command, capture_output=True, text=True, check=False)  # noqa: S603
    last_line = result.stderr.strip().rpartition("\n")[2]
    return f"{command[0]} failed: {last_line}" if result.returncode else None


def _remove_cgroup(cgroup: Path) -> None:
    # A killed process leaves its network namespace before it leaves its cgroup.
    wait_until(lambda: not (cgroup / "tasks").read_bytes(), seconds=10)
    cgroup.rmdir()
