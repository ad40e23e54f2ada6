"""
Adds latency between servers on one Linux machine, without a kernel module that delays packets.

Servers listen on NEAR, and address each other as FAR. A packet to FAR leaves through a TUN device
for a relay, which holds it for half a round trip, swaps its two addresses, and hands it back. So it
arrives at NEAR as if FAR had sent it, and TCP and UDP see a real delay. Clients use loopback.

The relay can also serve a router. It then leaves the addresses alone, and may lose packets.

As a program, this file is the relay: ``network.py ONE_WAY_SECONDS LOSS reflect|forward``.
"""

import fcntl
import os
import random
import select
import shutil
import struct
import subprocess
import sys
import time
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Literal

import click

NEAR, FAR = "192.0.2.1", "192.0.2.2"
DEVICE = "distance"
TUN = Path("/dev/net/tun")
PACKET_BYTES_MAX = 1500
"""As on an Ethernet: a large datagram travels in fragments."""
ISOLATED = "MULTIPAXOS_BENCHMARK_IS_ISOLATED"
"""This environment variable tells a program that it has a network of its own."""

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
"""From linux/if_tun.h."""
IPV4 = 4


class NetworkError(click.ClickException):
    """The network cannot be set up."""


def enter_network_namespace() -> None:
    """Re-execute this program in a network namespace, to leave the host's network untouched."""
    if ISOLATED in os.environ:
        run_network_command("ip link set lo up")
        return
    if not (shutil.which("unshare") and shutil.which("ip") and os.access(TUN, os.W_OK)):
        raise NetworkError(f"A round trip needs Linux, {TUN}, and the programs unshare and ip.")
    unshare = "unshare --net" if os.geteuid() == 0 else "unshare --net --map-root-user"
    run_network_command(f"{unshare} true")
    # No proxy can be reached from there, and etcd would send its peers' traffic to one.
    environment = {k: v for k, v in os.environ.items() if not k.lower().endswith("_proxy")}
    program = [*unshare.split(), sys.executable, *sys.argv]
    os.execvpe(program[0], program, {**environment, ISOLATED: "1"})  # noqa: S606 - this program


@contextmanager
def running_relay(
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
    with subprocess.Popen(  # noqa: S603 - this file
        [*wrapper, sys.executable, __file__, str(one_way_seconds), str(loss), mode],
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
    """Add *round_trip_seconds* between NEAR and FAR. Call enter_network_namespace first."""
    with running_relay("reflect", one_way_seconds=round_trip_seconds / 2):
        run_network_command(f"ip address add {NEAR} peer {FAR} dev {DEVICE}")
        run_network_command(f"ip link set {DEVICE} mtu {PACKET_BYTES_MAX} txqueuelen 10000 up")
        yield


def limit_rate(megabits: float) -> None:
    """Let all servers share *megabits* a second, behind a queue of 100 ms. Needs added_latency."""
    run_network_command(
        f"tc qdisc replace dev {DEVICE} root tbf rate {megabits}mbit burst 16k latency 100ms"
    )


def run_network_command(command: str) -> None:
    """Run *command*, which is split at its spaces. Raises NetworkError."""
    completed = subprocess.run(command.split(), capture_output=True, text=True, check=False)  # noqa: S603
    if completed.returncode:
        raise NetworkError(f"'{command}' failed: {completed.stderr.strip()}")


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
