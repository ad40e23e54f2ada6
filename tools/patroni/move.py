"""
Move three running Patronis to multipaxos and back, under a writer, as docs/patroni.md says.

The argument names the other store. "raft" needs the package pysyncobj. "etcd" needs the package
python-etcd, and etcd on the PATH.
"""

import shutil
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from importlib.util import find_spec
from typing import Any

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

from multipaxos.instruments.cli.server_harness import free_ports

Sections = Callable[[str], dict[str, Any]]
"""Given a Patroni's name, returns the DCS section of its configuration."""


def addresses(count: int) -> list[str]:
    """Return some free addresses."""
    return [f"127.0.0.1:{port}" for port in free_ports(count, socket.SOCK_STREAM)]


@contextmanager
def raft() -> Iterator[Sections]:
    """Yield the sections of an empty store in Patroni's raft mode."""
    if find_spec("pysyncobj") is None:
        raise missing_prerequisite("This needs: pip install pysyncobj")
    address_by_name = dict(zip(NAMES, addresses(len(NAMES)), strict=True))

    def section(name: str) -> dict[str, Any]:
        partners = [address_by_name[other] for other in NAMES if other != name]
        folder = f"raft-{address_by_name[name].rpartition(':')[2]}"
        return {
            "raft": {
                "self_addr": address_by_name[name],
                "partner_addrs": partners,
                "data_dir": folder,
            }
        }

    yield section


@contextmanager
def etcd() -> Iterator[Sections]:
    """Run an empty etcd, and yield its sections."""
    if find_spec("etcd") is None or (program := shutil.which("etcd")) is None:
        raise missing_prerequisite("This needs etcd on the PATH, and: pip install python-etcd")
    client, peer = addresses(2)
    options = [f"--{kind}-client-urls=http://{client}" for kind in ("listen", "advertise")]
    options += [f"--{kind}-peer-urls=http://{peer}" for kind in ("listen", "initial-advertise")]
    options += [f"--initial-cluster=default=http://{peer}"]
    with (
        tempfile.TemporaryDirectory() as folder,
        subprocess.Popen([program, *options], cwd=folder, stderr=subprocess.DEVNULL) as process,  # noqa: S603
    ):
        try:
            yield lambda _: {"etcd3": {"host": client}}
        finally:
            process.kill()


STORES = {"raft": raft, "etcd": etcd}


def move(hosts: Sequence[Host], sections: Sections) -> None:
    """Switch to another DCS by the steps in docs/patroni.md. PostgreSQL keeps running."""
    hosts[0].control("pause", "--wait", check=True)
    for host in hosts:
        host.stop()
    for host in hosts:
        host.use_store(sections(host.name))
        host.start()

    def is_complete() -> bool:
        listed = hosts[0].members()
        return all(word in listed for word in (*NAMES, "Leader", "Maintenance mode: on"))

    wait_for("all members in the new store", is_complete)
    hosts[0].control("resume", "--wait", check=True)


def watch_primaries(hosts: Sequence[Host], seen: set[str], ended: threading.Event) -> None:
    """Add each host that is a primary to *seen*."""
    while not ended.wait(0.2):
        seen |= {
            host.name for host in hosts if host.execute("SELECT pg_is_in_recovery()") == [False]
        }


def main() -> None:
    """Exit with 1 if the primary changes or restarts during a move, or a committed row is lost."""
    if len(sys.argv) != 2 or (other := STORES.get(sys.argv[1])) is None:  # noqa: PLR2004
        sys.exit(__doc__)
    with ExitStack() as stack:
        first, second = (stack.enter_context(other()) for _ in range(2))
        ours: dict[str, Any] = {}
        hosts = stack.enter_context(
            running_hosts(
                dict.fromkeys(NAMES, "127.0.0.1"),
                prepare=lambda host: ours.update(host.use_store(first(host.name))),
            )
        )
        primary = primary_of(hosts)
        writer = Writer(hosts)
        for name, sections in (("multipaxos", lambda _: ours), (sys.argv[1], second)):
            started_at = partial(primary.execute, "SELECT pg_postmaster_start_time()")
            before = started_at()
            seen: set[str] = set()
            ended = threading.Event()
            threading.Thread(target=watch_primaries, args=(hosts, seen, ended), daemon=True).start()
            writer.wait_for_rows(20)
            move(hosts, sections)
            primary_of(hosts)
            writer.wait_for_rows(20)
            ended.set()
            print(f"Moved to {name}, at {len(writer.committed)} rows. Primaries: {sorted(seen)}")
            if seen != {primary.name} or started_at() != before:
                sys.exit("The primary has changed or restarted.")
            kill(primary)
            new_primary = primary_of([host for host in hosts if host is not primary])
            print(f"Killed {primary.name}, and {new_primary.name} has taken over.", flush=True)
            primary.start()
            primary = primary_of(hosts)
        if writer.end_and_count(primary):
            sys.exit(1)


if __name__ == "__main__":
    main()
