"""Detection of clock drift between servers, which would make leases unsafe."""

import pytest
from harness.virtual.monitored_server import MonitoredServer

from multipaxos.chain.messages import Envelope, IAmAt
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.network import ROUGH
from multipaxos.runtime.node.health.clock_rates import ClockRates


class ClockObserver:
    """An observer that lets server A compare its clock with those of the others."""

    def __init__(self) -> None:
        self.rates: ClockRates | None = None

    def delivered(self, envelope: Envelope) -> None:
        message = envelope.message
        if self.rates is not None and envelope.receiver == "A" and isinstance(message, IAmAt):
            assert message.clock is not None
            self.rates.record_reading(envelope.sender, message.clock)


def test_servers_find_out_which_clock_runs_too_fast() -> None:
    observer = ClockObserver()
    cluster = SimulatedCluster(
        "ABC",
        founded=True,  # Skip the bootstrap.
        rates={"A": 0.995, "B": 1.03},
        weather=ROUGH,  # The network loses, delays and duplicates messages.
        observers=[observer],
    )
    cluster.start()
    server = cluster.servers["A"]
    observer.rates = ClockRates(server.clock.peek)

    for _ in range(40):
        cluster.run_for(30)
        assert server.driver is not None
        server.driver.run(server.replica.ask_around)

    differences = observer.rates.rate_differences()
    assert differences["B"] == pytest.approx(1 - 1.03 / 0.995, abs=1e-3)
    assert differences["C"] == pytest.approx(1 - 1 / 0.995, abs=1e-3)


def test_clocks_are_compared_after_some_minutes_only() -> None:
    """Over a shorter time, network delay would distort the rate."""
    server = MonitoredServer()
    server.sample_peer_clock("B", rate=1.2, minutes=7)
    early_differences = server.health.clock_rates.rate_differences()
    server.sample_peer_clock("B", rate=1.2, minutes=3)

    assert early_differences == {}
    assert server.health.clock_rates.rate_differences() == {"B": pytest.approx(-0.2)}


def test_a_restarted_clock_does_not_count_as_slow() -> None:
    """After a reboot, the clock counts from zero again."""
    server = MonitoredServer()
    server.sample_peer_clock("B")
    server.sample_peer_clock("B", started_at=server.reactor.seconds(), minutes=5)
    early_differences = server.health.clock_rates.rate_differences()
    server.sample_peer_clock("B", started_at=1200.0)

    assert early_differences == {}
    assert server.health.clock_rates.rate_differences() == {"B": 0.0}
