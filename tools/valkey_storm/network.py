"""
Network partitions for the storm (fault-injection test), made by nftables in a private namespace.

A keeper is a process that runs a Valkey, and logs its writes on the multipaxos servers. Each keeper
connects from its own source address, so that a rule can match its packets.
"""

import shutil
import subprocess
import sys
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from harness.network import enter_private_network, is_in_private_network

RETRANSMISSIONS = 4
"""With this limit, Linux gives up on a connection after seconds instead of minutes."""
SECONDS = (1, 3, 10)


def enter_namespace() -> None:
    """Run this program again in a new network namespace, unless that has happened."""
    if not shutil.which("nft"):
        sys.exit("Cuts need nft. Install it, or give --no-cuts.")
    enter_private_network()
    Path("/proc/sys/net/ipv4/tcp_retries2").write_text(str(RETRANSMISSIONS))


def source_address(number: int) -> str:
    """Return the address from which the keeper with this *number* connects."""
    return f"127.0.1.{number + 1}"


def cut_forwarding(storm: Any) -> None:
    """Cut a standby off from the primary, until the primary has dropped its connections."""
    standby = storm.rng.choice(storm.others)
    rules = _rules_between(storm, standby, [storm.primary.port])
    _drop_packets(storm, rules, (10, 15))


def isolate_keeper(storm: Any) -> None:
    """Cut any keeper off from the servers and the other keepers. Its own clients still reach it."""
    keeper = storm.rng.choice([storm.primary, *storm.keepers])
    others = [other for other in storm.keepers if other is not keeper]
    ports = [server.client.port for server in storm.cluster.config.servers.values()]
    rules = _rules_between(storm, keeper, [*ports, *(other.port for other in others)])
    for other in others:
        rules += _rules_between(storm, other, [keeper.port])
    _drop_packets(storm, rules)


def cut_one_way(storm: Any) -> None:
    """Drop the packets between the primary and the servers, in one direction only."""
    ports = [server.client.port for server in storm.cluster.config.servers.values()]
    _drop_packets(storm, [storm.rng.choice(_rules_between(storm, storm.primary, ports))])


def isolate_server(storm: Any) -> None:
    """Cut a server off from its peers, while the keepers still reach it."""
    port = storm.rng.choice([*storm.cluster.config.servers.values()]).peer.port
    _drop_packets(storm, [f"th dport {port}", f"th sport {port}"])


PARTITIONS = {
    cut.__name__.replace("_", "-"): cut
    for cut in (cut_forwarding, isolate_keeper, cut_one_way, isolate_server)
}


def _rules_between(storm: Any, keeper: object, ports: Iterable[int]) -> list[str]:
    """Return the rules for the packets from *keeper* to these *ports*, and for the replies."""
    source = source_address(storm.keepers.index(keeper))
    listed = ", ".join(map(str, ports))
    return [f"ip saddr {source} th dport {{{listed}}}", f"ip daddr {source} th sport {{{listed}}}"]


def _drop_packets(storm: Any, rules: Iterable[str], seconds: tuple[int, ...] = SECONDS) -> None:
    drops = "".join(f"{rule} drop;" for rule in rules)
    _nft(f"table ip storm {{ chain in {{ type filter hook input priority 0; {drops} }}; }}")
    time.sleep(storm.rng.choice(seconds))
    _nft("delete table ip storm")


def _nft(text: str) -> None:
    assert is_in_private_network(), "cuts need the namespace"
    subprocess.run(["nft", "--file", "-"], input=f"{text}\n", text=True, check=True)  # noqa: S607
