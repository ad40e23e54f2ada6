"""
Test Patroni on multipaxos: partition the primary from the other two hosts, then kill all three.

Each host is a network namespace, and a fourth holds their bridge. This program watches them through
PostgreSQL's Unix sockets, which no partition affects. It needs root and iproute2.
"""

import os
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import groupby

from hosts import (
    NAMES,
    Host,
    Writer,
    kill,
    missing_prerequisite,
    primary_of,
    running_hosts,
    wait_for,
)

ADDRESSES = {name: f"192.0.2.{number}" for number, name in enumerate(NAMES, 1)}
PREFIX = f"multipaxos-{os.getpid()}-"
SWITCH = PREFIX + "switch"
PROBE = "SET synchronous_commit = local; INSERT INTO rows VALUES (-1)"
"""A write that waits for no standby: only a demotion keeps an old primary from taking it."""


def ip(arguments: str) -> None:
    """Run ``ip`` with these *arguments*."""
    subprocess.run(["ip", *arguments.split()], check=True)  # noqa: S603, S607 - trusted input


@contextmanager
def network() -> Iterator[None]:
    """Make the namespaces, and delete them afterwards."""
    with ExitStack() as stack:
        for name in ("switch", *NAMES):
            ip(f"netns add {PREFIX}{name}")
            stack.callback(ip, f"netns delete {PREFIX}{name}")
        ip(f"-n {SWITCH} link add name hub up type bridge")
        for name, address in ADDRESSES.items():
            host = PREFIX + name
            ip(f"-n {SWITCH} link add {name} up master hub type veth peer eth0 netns {host}")
            ip(f"-n {host} address add {address}/24 dev eth0")
            ip(f"-n {host} link set eth0 up")
            ip(f"-n {host} link set lo up")
        yield


@contextmanager
def probing(hosts: Sequence[Host]) -> Iterator[list[tuple[float, str]]]:
    """Yield a growing list of (time, host name), for the start and end of each accepted write."""
    writes: list[tuple[float, str]] = []
    ended = threading.Event()

    def probe(host: Host) -> None:
        while not ended.wait(0.1):
            began = time.monotonic()
            if host.execute(PROBE) is not None:
                writes.extend([(began, host.name), (time.monotonic(), host.name)])

    for host in hosts:
        threading.Thread(target=probe, args=[host], daemon=True).start()
    try:
        yield writes
    finally:
        ended.set()


def cut_off_primary(hosts: Sequence[Host]) -> None:
    """Exit unless the old primary stops taking writes before a new one begins, and rejoins."""
    old = primary_of(hosts)
    with probing(hosts) as writes:
        wait_for("a write", lambda: writes)
        ip(f"-n {SWITCH} link set {old.name} nomaster")  # Its packets vanish, without any error.
        began = time.monotonic()
        new = primary_of([host for host in hosts if host is not old])
        wait_for("a write at the new primary", lambda: new.name in dict(writes).values())
        ip(f"-n {SWITCH} link set {old.name} master hub")
        primary_of(hosts)
    terms = [(name, list(term)) for name, term in groupby(sorted(writes), lambda write: write[1])]
    if [name for name, _ in terms] != [old.name, new.name]:
        sys.exit(f"Two primaries took writes, in this order: {[name for name, _ in terms]}")
    (_, old_writes), (_, new_writes) = terms
    last = old_writes[-1][0] - began
    first = new_writes[0][0] - began
    print(
        f"Cut off {old.name}: it took its last write after {last:.1f} s, "
        f"and {new.name} its first after {first:.1f} s. {old.name} is a standby now.",
        flush=True,
    )


def kill_all(hosts: Sequence[Host]) -> None:
    """Kill all *hosts* at once, start them, and wait until they are a cluster again."""
    kill(*hosts)
    began = time.monotonic()
    for host in hosts:
        host.start()
    name = primary_of(hosts).name
    print(
        f"Killed all three: {name} is primary after {time.monotonic() - began:.0f} s.", flush=True
    )


def main() -> None:
    """Exit with 1 if two primaries took writes, a row is lost, or the cluster stays down."""
    if os.geteuid() != 0 or shutil.which("ip") is None:
        raise missing_prerequisite("Network namespaces need root, and: apt-get install iproute2")
    with (
        network(),
        running_hosts(ADDRESSES, lambda name: ["ip", "netns", "exec", PREFIX + name]) as hosts,
    ):
        writer = Writer(hosts)
        for fault in (cut_off_primary, kill_all) * 2:
            writer.wait_for_rows(20)
            fault(hosts)
        writer.wait_for_rows(20)
        if writer.end_and_count(primary_of(hosts)):
            sys.exit(1)


if __name__ == "__main__":
    main()
