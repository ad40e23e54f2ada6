"""
Defect 9 of the original: leases and timers used the wall clock, which can jump.

Here, they use the time since boot.
"""

import time

import pytest
from tests.defects.support import WITH_MASTER, RecordingCluster
from twisted.internet.base import ReactorBase
from twisted.internet.task import Clock
from typing_extensions import override

from composable_paxos import Prepare, ProposalID
from multipaxos.composition import compose
from multipaxos.instruments.simulation.clock import SimulatedClock
from multipaxos.loop.timers import BootTimeClock, use_monotonic_clock
from multipaxos.system.clock import boot_seconds


class IdleReactor(ReactorBase):
    """A real Twisted reactor that never waits for I/O."""

    @override
    def installWaker(self) -> None:
        """Do nothing, as this reactor never sleeps."""


def test_a_jump_of_the_reactors_time_fires_nothing_early() -> None:
    reactor = Clock()
    boot = [500.0]
    fired: list[float] = []
    clock = BootTimeClock(reactor, seconds=lambda: boot[0])
    clock.call_at(clock.seconds() + 10.0, lambda _: fired.append(boot[0]), "lease")

    boot[0] += 1.0
    reactor.advance(3600.0)
    before = list(fired)
    boot[0] += 9.0
    reactor.advance(9.0)

    assert before == []
    assert fired == [510.0]


def test_a_real_reactor_counts_boot_time() -> None:
    """Timers must fire on time even if the wall clock is set back."""
    boot = [500.0]
    fired: list[float] = []
    reactor = IdleReactor()
    use_monotonic_clock(reactor, lambda: boot[0])
    clock = BootTimeClock(reactor, seconds=lambda: boot[0])
    clock.call_at(clock.seconds() + 10.0, lambda _: fired.append(boot[0]), "lease")

    boot[0] += 9.0
    reactor.runUntilCurrent()
    before = list(fired)
    boot[0] += 1.0
    reactor.runUntilCurrent()

    assert before == []
    assert fired == [510.0]


@pytest.mark.skipif(not hasattr(time, "CLOCK_BOOTTIME"), reason="this clock needs Linux")
def test_boot_time_is_no_wall_clock() -> None:
    clock_id = time.CLOCK_BOOTTIME

    earliest = time.clock_gettime(clock_id)
    measured = boot_seconds()
    latest = time.clock_gettime(clock_id)

    assert earliest <= measured <= latest
    assert abs(measured - time.time()) > 3600


def test_a_follower_waits_out_the_whole_lease_after_its_clock_was_reset() -> None:
    """A reboot resets the clock to zero, so a saved time would be meaningless."""
    cluster = RecordingCluster(manual=True, replica_class=compose(WITH_MASTER))
    cluster.start_with_elected_master("A")
    cluster.start()
    cluster.run_for(1.5)
    server = cluster.servers["B"]
    cluster.crash("B")
    server.clock = SimulatedClock(cluster.time, gate=server.gate)
    cluster.start("B")
    prepare = Prepare(proposal_id=ProposalID(2, "C"))

    cluster.run_for(cluster.settings.lease_seconds - 0.01)
    cluster.deliver_forged("C->B", prepare, instance=2)
    refused = cluster.refusals("B")
    cluster.run_for(0.02)
    cluster.deliver_forged("C->B", prepare, instance=2)

    # "2.C" is proposal number 2 of server C.
    assert refused == ["refused Prepare 2.C: the lease of A has not expired"]
    assert cluster.refusals("B") == refused
    assert cluster.promised("B") == prepare.proposal_id
