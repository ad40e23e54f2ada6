"""
Test Patroni on multipaxos: partition the primary from the other two hosts, then kill all three.

Each host is a network namespace, and a fourth holds their bridge. This program watches them through
PostgreSQL's Unix sockets, which no partition affects. It needs root and iproute2.
"""

import sys
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import groupby

from harness.network import Network, temporary_network, why_namespaces_unavailable
from tools.patroni.hosts import (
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
PROBE = "SET synchronous_commit = local; INSERT INTO rows VALUES (-1)"
"""A write that waits for no standby: only a demotion keeps an old primary from taking it."""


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


def cut_off_primary(network: Network, hosts: Sequence[Host]) -> None:
    """Exit unless the old primary stops taking writes before a new one begins, and rejoins."""
    old = primary_of(hosts)
    with probing(hosts) as writes:
        wait_for("a write", lambda: writes)
        network.set_connected(old.name, is_connected=False)
        began = time.monotonic()
        new = primary_of([host for host in hosts if host is not old])
        wait_for("a write at the new primary", lambda: new.name in dict(writes).values())
        network.set_connected(old.name, is_connected=True)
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
    if why_not := why_namespaces_unavailable():
        raise missing_prerequisite(why_not)
    with temporary_network() as network:
        for name, address in ADDRESSES.items():
            network.add(name, f"{address}/24")
        with running_hosts(ADDRESSES, network.enter) as hosts:
            writer = Writer(hosts)
            for fault in (partial(cut_off_primary, network), kill_all) * 2:
                writer.wait_for_rows(20)
                fault(hosts)
            writer.wait_for_rows(20)
            if writer.end_and_count(primary_of(hosts)):
                sys.exit(1)


if __name__ == "__main__":
    main()
