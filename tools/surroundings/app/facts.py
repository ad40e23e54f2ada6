"""Observes the surroundings from inside a replica, to show that they are in force."""

import locale
import os
import pwd
import socket
import sys
import tempfile
import time
from contextlib import suppress
from importlib.metadata import distributions, requires
from pathlib import Path
from typing import Any

IP_MTU = 14
"""From linux/in.h."""
CLOSED_PORT = 9


def observe(peer: str) -> dict[str, Any]:
    """Return facts about this process, its disk, and its network path to the host *peer*."""
    directory = os.environ["MULTIPAXOS_STATE_DIR"]
    return {
        "kernel": os.uname().release,
        "sync_seconds": _sync_seconds(directory),
        "round_trip_seconds": min(_round_trip_seconds(peer) for _ in range(3)),
        "ipv4_mtu": _ipv4_mtu(peer),
        "cpu.cfs_quota_us": _cgroup_setting("cpu", "cpu.cfs_quota_us"),
        "memory.limit_in_bytes": _cgroup_setting("memory", "memory.limit_in_bytes"),
        "is_root_read_only": bool(os.statvfs("/").f_flag & os.ST_RDONLY),
        "has_user_name": os.getuid() in {user.pw_uid for user in pwd.getpwall()},
        "has_home": "HOME" in os.environ,
        "locale": locale.setlocale(locale.LC_CTYPE),
        "paths": [sys.prefix, str(Path.cwd()), directory],
        "requirements": requires("multipaxos"),
        "versions": {package.name: package.version for package in distributions()},
    }


def own_cgroup(controller: str) -> Path | None:
    """Return the directory of this process's cgroup v1 for *controller*, if it has one."""
    with suppress(OSError):
        for line in Path("/proc/self/cgroup").read_text(encoding="utf-8").splitlines():
            _, controllers, path = line.split(":", 2)
            if controller in controllers.split(","):
                return Path("/sys/fs/cgroup", controller, path.lstrip("/"))
    return None


def _cgroup_setting(controller: str, name: str) -> int | None:
    if cgroup := own_cgroup(controller):
        with suppress(OSError):
            return int((cgroup / name).read_bytes())
    return None


def _sync_seconds(directory: str) -> float:
    with tempfile.NamedTemporaryFile(dir=directory) as file:
        began = time.monotonic()
        os.fsync(file.fileno())
        return time.monotonic() - began


def _round_trip_seconds(peer: str) -> float:
    began = time.monotonic()
    with suppress(ConnectionRefusedError):
        socket.create_connection((peer, CLOSED_PORT), timeout=10).close()
    return time.monotonic() - began


def _ipv4_mtu(peer: str) -> int | None:
    """Return None if IPv4 does not lead to *peer*, or if the system does not tell."""
    with suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        probe.connect((peer, CLOSED_PORT))
        return probe.getsockopt(socket.IPPROTO_IP, IP_MTU)
    return None
