"""The hosts of a benchmark, which this process can reach, and which count their own traffic."""

import json
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import NamedTuple

from harness.latency import latency_between_hosts
from harness.network import SWITCH, run, temporary_network

SUBNET = "198.51.100"
BRIDGE_ADDRESS = f"{SUBNET}.254"


class Host(NamedTuple):
    """A host with one *address*. Commands that begin with *wrapper* run there."""

    address: str
    wrapper: Sequence[str] = ()

    def command(self, program: Sequence[str]) -> list[str]:
        """Return a command that runs *program* on this host."""
        return [*self.wrapper, *program]

    def sent_bytes(self) -> int:
        """Return how much this host has sent to the others, with all headers."""
        [link] = json.loads(run(*self.wrapper, "ip", "-json", "-stats", "link", "show", "eth0"))
        return int(link["stats64"]["tx"]["bytes"])


@contextmanager
def bridged_hosts(count: int, *, round_trip_seconds: float = 0.0) -> Iterator[list[Host]]:
    """Yield *count* hosts that are *round_trip_seconds* apart. Call enter_private_network first."""
    addresses = {str(number): f"{SUBNET}.{number}" for number in range(1, count + 1)}
    with temporary_network() as network, ExitStack() as stack:
        network.become_switch(f"{BRIDGE_ADDRESS}/24")
        # The bridge is in this process's network, which outlives the hosts.
        stack.callback(network.ip, SWITCH, "link", "delete", SWITCH)
        for name, address in addresses.items():
            network.add(name, f"{address}/24")
        if round_trip_seconds:
            stack.enter_context(
                latency_between_hosts(network, addresses, BRIDGE_ADDRESS, round_trip_seconds)
            )
        yield [Host(address, tuple(network.enter(name))) for name, address in addresses.items()]
