"""
Adds latency between servers on one Linux machine, without a kernel module that delays packets.

Servers listen on NEAR, and address each other as FAR. A packet to FAR leaves through a TUN device
for a relay, which holds it for half a round trip, swaps its two addresses, and hands it back. So it
arrives at NEAR as if FAR had sent it, and TCP and UDP see a real delay. Clients use loopback.

The relay can also serve a router. It then leaves the addresses alone, and may lose packets.

As a program, this file is the relay: ``latency.py ONE_WAY_SECONDS LOSS reflect|forward``.
"""

import fcntl
import os
import random
import select
import struct
import subprocess
import sys
import time
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from itertools import permutations
from pathlib import Path
from typing import Literal

from harness.network import SWITCH, Network, NetworkError, is_in_private_network, run

NEAR, FAR = "192.0.2.1", "192.0.2.2"
DEVICE = "distance"
TUN = Path("/dev/net/tun")
PACKET_BYTES_MAX = 1500
"""As on an Ethernet: a large datagram travels in fragments."""
ROUTER_SETTINGS = {"ip_forward": 1, "conf/all/rp_filter": 0, "conf/default/rp_filter": 0}
"""They let the switch forward the packets that come back from the relay."""

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
"""From linux/if_tun.h."""
IPV4 = 4


@contextmanager
def _running_relay(
    mode: Literal["reflect", "forward"],
    *,
    one_way_seconds: float,
    loss: float = 0.0,
    wrapper: Sequence[str] = (),
) -> Iterator[None]:
    """
    Create DEVICE, which hands back each packet after a delay, but drops the fraction *loss*.

    The relay runs under the command *wrapper*, which may enter another network namespace.
    """
    if not os.access(TUN, os.W_OK):
        raise NetworkError(f"A round trip needs access to {TUN}.")
    with subprocess.Popen(
        [*wrapper, sys.executable, "-m", __name__, str(one_way_seconds), str(loss), mode],
        cwd=Path(__file__).parents[1],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        process_group=0,
    ) as relay:
        assert relay.stdout is not None
        if not relay.stdout.readline():
            raise NetworkError("The relay did not start.")
        yield


@contextmanager
def added_latency(round_trip_seconds: float) -> Iterator[None]:
    """Add *round_trip_seconds* between NEAR and FAR. Call enter_private_network first."""
    assert is_in_private_network(), "the machine's own network must stay as it is"
    with _running_relay("reflect", one_way_seconds=round_trip_seconds / 2):
        run("ip", "address", "add", NEAR, "peer", FAR, "dev", DEVICE)
        run("ip", "link", "set", DEVICE, "mtu", PACKET_BYTES_MAX, "txqueuelen", 10000, "up")
        yield


def limit_rate(megabits: float) -> None:
    """Let all servers share *megabits* a second, behind a queue of 100 ms. Needs added_latency."""
    bucket = ("tbf", "rate", f"{megabits}mbit", "burst", "16k", "latency", "100ms")
    run("tc", "qdisc", "replace", "dev", DEVICE, "root", *bucket)


@contextmanager
def latency_between_hosts(
    network: Network,
    addresses: Mapping[str, str],
    router: str,
    round_trip_seconds: float,
    loss: float = 0.0,
) -> Iterator[None]:
    """Route the traffic among the hosts at *addresses* through the switch's address *router*."""
    in_switch = network.enter(SWITCH)
    for setting, value in ROUTER_SETTINGS.items():
        run(*in_switch, "sh", "-c", f"echo {value} >/proc/sys/net/ipv4/{setting}")
    one_way_seconds = round_trip_seconds / 2
    with _running_relay("forward", one_way_seconds=one_way_seconds, loss=loss, wrapper=in_switch):
        network.ip(SWITCH, "link", "set", DEVICE, "txqueuelen", 10000, "up")
        network.ip(SWITCH, "route", "add", "default", "dev", DEVICE, "table", 1)
        network.ip(SWITCH, "rule", "add", "iif", SWITCH, "table", 1)
        for name, other in permutations(addresses, 2):
            network.ip(name, "route", "add", addresses[other], "via", router)
        yield


def _relay(*, one_way_seconds: float, loss: float, reflects: bool) -> None:
    """Delay packets until standard input ends."""
    device = os.open(TUN, os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", DEVICE.encode(), IFF_TUN | IFF_NO_PI))
    with suppress(PermissionError):
        os.nice(-15)  # A real network does not wait for a processor.
    os.write(sys.stdout.fileno(), b"ready\n")
    delayed: deque[tuple[float, bytes]] = deque()
    while True:
        seconds = max(0.0, delayed[0][0] - time.monotonic()) if delayed else None
        if sys.stdin in select.select([device, sys.stdin], [], [], seconds)[0]:
            return
        now = time.monotonic()
        with suppress(BlockingIOError):
            while True:
                packet = os.read(device, PACKET_BYTES_MAX)
                if packet[0] >> 4 != IPV4 or random.random() < loss:
                    continue
                if reflects:
                    # The checksums are sums, so the swap leaves them valid.
                    packet = packet[:12] + packet[16:20] + packet[12:16] + packet[20:]
                delayed.append((now + one_way_seconds, packet))
        while delayed and delayed[0][0] <= now:
            os.write(device, delayed.popleft()[1])


if __name__ == "__main__":
    _relay(
        one_way_seconds=float(sys.argv[1]),
        loss=float(sys.argv[2]),
        reflects=sys.argv[3] == "reflect",
    )
