"""Hosts on one Linux machine: network namespaces on a bridge, which count their own traffic."""

import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from benchmarks.rivals.network import DEVICE, run_network_command, running_relay

SUBNET = "198.51.100"
BRIDGE = "bridge0"
BRIDGE_ADDRESS = f"{SUBNET}.254"
ROUTER_SETTINGS = {"ip_forward": "1", "conf/all/rp_filter": "0", "conf/default/rp_filter": "0"}
"""They let this network namespace forward the packets that come back from the relay."""
SENT_BYTES_COLUMN = 8
"""Of an interface's line in /proc/net/dev."""


class Host(NamedTuple):
    """A network namespace with one *address*. It lives as long as the process *pid*."""

    address: str
    pid: int

    def command(self, program: Sequence[str]) -> list[str]:
        """Return a command that runs *program* on this host."""
        return ["nsenter", "--target", str(self.pid), "--net", *program]

    def sent_bytes(self) -> int:
        """Return how much this host has sent to the others, with all headers."""
        interfaces = Path(f"/proc/{self.pid}/net/dev").read_text(encoding="utf-8")
        return int(interfaces.partition("eth0:")[2].split()[SENT_BYTES_COLUMN])


@contextmanager
def bridged_hosts(count: int) -> Iterator[list[Host]]:
    """Yield *count* hosts, which this process can reach. Call enter_network_namespace first."""
    run_network_command(f"ip link add {BRIDGE} up type bridge")
    run_network_command(f"ip address add {BRIDGE_ADDRESS}/24 dev {BRIDGE}")
    with ExitStack() as stack:
        yield [stack.enter_context(_host(number)) for number in range(1, count + 1)]


@contextmanager
def added_distance(hosts: Sequence[Host], round_trip_seconds: float) -> Iterator[None]:
    """Add *round_trip_seconds* between the bridged *hosts*, by routing them through the relay."""
    for setting, value in ROUTER_SETTINGS.items():
        Path("/proc/sys/net/ipv4", setting).write_text(value, encoding="ascii")
    with running_relay("forward", one_way_seconds=round_trip_seconds / 2):
        run_network_command(f"ip link set {DEVICE} up")
        run_network_command(f"ip route add default dev {DEVICE} table 1")
        run_network_command(f"ip rule add iif {BRIDGE} table 1")
        for host in hosts:
            for other in set(hosts) - {host}:
                route = f"route add {other.address} via {BRIDGE_ADDRESS}"
                run_network_command(" ".join(host.command(["ip", route])))
        yield


@contextmanager
def _host(number: int) -> Iterator[Host]:
    program = ["unshare", "--net", "sh", "-c", "echo ready; exec cat"]
    with subprocess.Popen(program, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:  # noqa: S603
        assert process.stdout is not None
        process.stdout.readline()
        host = Host(f"{SUBNET}.{number}", process.pid)
        cable = f"cable{number}"
        run_network_command(f"ip link add {cable} type veth peer name eth0 netns {host.pid}")
        run_network_command(f"ip link set {cable} master {BRIDGE} up")
        for step in (
            f"address add {host.address}/24 dev eth0",
            "link set eth0 up",
            "link set lo up",
        ):
            run_network_command(" ".join(host.command(["ip", step])))
        yield host
