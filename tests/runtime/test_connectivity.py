"""The connectivity monitor, which decides whether a server is cut off from its cluster."""

import logging
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

import pytest
from tests.chain.support import ManualReplica, link_with_updates, stored_state, write_update
from tests.runtime.test_readiness import make_replica
from tests.strategies.support import STRATEGIES_WITH_MASTER, STRATEGIES_WITHOUT_MASTER
from typing_extensions import override

from multipaxos.chain.messages import Envelope, IAmAt, Sync
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.composition import compose, with_quorums
from multipaxos.front_end.requests.interface import NO_MAJORITY, STALLED
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.network import NetworkModel
from multipaxos.machines.charter import Charter, Member, Rules
from multipaxos.runtime.driver import Driver
from multipaxos.runtime.node.health.connectivity import TIMEOUT_POLLS, ConnectivityMonitor
from multipaxos.runtime.node.health.status import why_not_ready
from multipaxos.runtime.node.operator_log import OperatorLog

# The fields that describe the sender's bootstrap and votes are placeholders.
PROBE_REPLY = IAmAt(
    asked_in="", birth="b", newborn=False, may_have_voted_on=0, founders=(), founding=None
)


class MonitorHarness:
    """A monitor, by default for server A of three, with a manual clock and recorded probes."""

    def __init__(self, replica: BaseReplicatedValue | None = None) -> None:
        self.now = 10.0
        self.replica = replica or make_replica()
        self.probed: list[str] = []
        self.catch_up_requests: list[str] = []
        seconds: Callable[[], float] = lambda: self.now  # noqa: E731
        log = OperatorLog(self.replica, seconds)
        self.monitor = ConnectivityMonitor(
            self.replica,
            seconds,
            send_probe=self.probed.append,
            request_catch_up=self.catch_up_requests.append,
            log=log,
        )

    def receive_from(self, uid: str, message: Any = None, **envelope: Any) -> None:
        """Deliver *message* from *uid*, by default a probe reply."""
        self.now += 1e-6
        answer = replace(PROBE_REPLY, birth=uid.lower(), asked_at=self.now)
        outgoing = self.replica.envelope_to(uid, message or answer)
        self.monitor.record_reply(replace(outgoing, sender=uid, receiver="A", **envelope))

    def poll(
        self, times: int = TIMEOUT_POLLS, answering: str = "", **message_options: Any
    ) -> list[Any]:
        """Poll once a second while the peers in *answering* reply; return each cut-off reason."""
        reasons = []
        for _ in range(times):
            for uid in answering:
                self.receive_from(uid, **message_options)
            self.now += 1.0
            self.monitor.poll()
            reasons.append(self.monitor.why_cut_off)
        return reasons


def test_a_peer_is_probed_three_times_before_it_is_declared_unresponsive(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.INFO, "multipaxos")
    harness = MonitorHarness()
    harness.poll(1, "BC")

    assert (harness.poll(3), harness.probed) == ([None] * 3, ["B", "C"] * 3)
    assert harness.poll(2) == [NO_MAJORITY] * 2
    harness.receive_from("C")
    assert harness.monitor.why_cut_off is None
    harness.poll(1)
    assert [vars(record)["text"] for record in caplog.records] == [
        "B does not answer, and last did 5 s ago",
        "C does not answer, and last did 5 s ago",
        "C answers again",
    ]


@pytest.mark.parametrize("overrides", [{"message": Sync(votes_from=0)}, {"chain_id": "another"}])
def test_only_probe_replies_from_the_same_chain_count(overrides: dict[str, Any]) -> None:
    """A peer that can send to this server may still be unable to receive from it."""
    assert MonitorHarness().poll(answering="BC", **overrides)[-1] == NO_MAJORITY


def test_a_reply_is_timestamped_with_the_send_time_of_its_probe() -> None:
    """Otherwise a replayed reply would keep clients waiting at a server that is cut off."""
    harness = MonitorHarness()
    harness.poll(2 * TIMEOUT_POLLS)

    for age in (60, 9, 8, 8, TIMEOUT_POLLS):
        harness.receive_from("B", replace(PROBE_REPLY, asked_at=20.0 - age))
        assert harness.monitor.why_cut_off == NO_MAJORITY
    slow = replace(PROBE_REPLY, asked_at=17.0)
    assert harness.poll(3, "B", message=slow) == [None, NO_MAJORITY, NO_MAJORITY]


def test_a_peer_with_another_incarnation_does_not_count_toward_the_quorum() -> None:
    harness = MonitorHarness()

    def set_members(**incarnations: str) -> None:
        members = tuple(Member(uid=uid, birth=birth) for uid, birth in incarnations.items())
        charter = Charter(members=members, rules=Rules(sessions_max=9, machine_version=1), since=1)
        harness.replica.snapshot = replace(harness.replica.snapshot, charter=charter)
        harness.monitor.membership_changed()

    harness.poll(answering="B")
    set_members(A="a", B="another life", C="c")

    assert harness.poll(answering="B") == [None] * (TIMEOUT_POLLS - 1) + [NO_MAJORITY]


def test_a_server_stalled_behind_its_peers_is_cut_off() -> None:
    """Steady lag is not a stall, and neither is the last position of a peer that has died."""
    replica = ManualReplica(state=stored_state())
    stuck = MonitorHarness()
    lagging = MonitorHarness(replica.replica)
    with_dead_peer = MonitorHarness()
    with_dead_peer.receive_from("B", instance=900)

    assert stuck.poll(answering="BC", instance=900)[-2:] == [None, STALLED]
    assert not any(with_dead_peer.poll(9, "C"))
    for number in range(4):
        replica.decide(link_with_updates(write_update("y", client=f"client{number}")))
        assert not any(lagging.poll(3, "BC", instance=900))


def test_a_server_stalled_behind_asks_the_furthest_peer_for_a_catch_up() -> None:
    harness = MonitorHarness()
    harness.poll(answering="BC")
    assert harness.catch_up_requests == []

    harness.receive_from("B", instance=800)
    harness.poll(1, "C", instance=900)

    assert harness.catch_up_requests == ["C"]


def test_a_pause_does_not_count_as_unanswered_time() -> None:
    paused = MonitorHarness()
    paused.poll(answering="B")
    paused.now += 1000.0

    assert paused.poll(2) == [None, None]


def test_a_single_server_is_its_own_majority() -> None:
    harness = MonitorHarness(make_replica(servers="A"))

    assert harness.monitor.why_unhealthy() is None
    assert not any(harness.poll())


def test_a_server_with_flexible_quorums_needs_a_quorum_for_each_phase() -> None:
    masterless_class = compose(STRATEGIES_WITHOUT_MASTER)
    flexible = with_quorums(masterless_class, promise_size=4, accept_size=2)
    harness = MonitorHarness(make_replica(servers="ABCDE", replica_class=flexible))

    harness.poll(answering="BC")

    assert harness.monitor.why_unhealthy() == f"{NO_MAJORITY}: it needs 1 more of D, E"


# ------------------------------------------------------------------------------- on a whole cluster


class MonitoredDriver(Driver):
    """Runs a simulated server with a connectivity monitor, as a real server has."""

    @override
    def start(self) -> None:
        self.monitor = ConnectivityMonitor(
            self.replica,
            self.clock.seconds,
            send_probe=lambda uid: self.run(self.replica.ask_where, uid),
            request_catch_up=lambda uid: self.run(self.replica.ask_for_help, uid),
            log=OperatorLog(self.replica, self.clock.seconds),
        )
        super().start()
        self.schedule_poll()

    @override
    def receive(self, *envelopes: Envelope) -> None:
        for envelope in envelopes:
            self.monitor.record_reply(envelope)
        super().receive(*envelopes)

    def schedule_poll(self) -> None:
        deadline = self.clock.seconds() + self.replica.settings.retransmit_seconds
        self.clock.call_at(deadline, MonitoredDriver.poll, self)

    def poll(self) -> None:
        if not self.halted:
            self.monitor.poll()
            self.schedule_poll()


def monitored_cluster(
    servers: str = "ABC", *, master: bool = False, loss: float = 0.0
) -> SimulatedCluster:
    cluster = SimulatedCluster(
        tuple(servers),
        strategies=STRATEGIES_WITH_MASTER if master else STRATEGIES_WITHOUT_MASTER,
        driver_class=MonitoredDriver,
        founded=True,
        weather=NetworkModel(loss=loss),
    )
    cluster.start()
    return cluster


def not_ready_reason(cluster: SimulatedCluster, uid: str) -> str | None:
    """Return what /readyz of *uid* would say."""
    driver = cluster.servers[uid].driver
    assert isinstance(driver, MonitoredDriver)
    return why_not_ready(driver.replica, driver.monitor.why_unhealthy(), {})


def is_ready(cluster: SimulatedCluster, uid: str) -> bool:
    return not_ready_reason(cluster, uid) is None


@pytest.mark.slow
@pytest.mark.parametrize("master", [False, True])
@pytest.mark.parametrize("servers", ["ABC", "ABCDE"])
def test_a_server_that_is_cut_off_reports_not_ready_within_seconds(
    servers: str, master: bool
) -> None:
    cluster = monitored_cluster(servers, master=master)
    cluster.run_for(20.0)
    assert all(is_ready(cluster, uid) for uid in servers)

    for uid in servers[1:]:
        cluster.network.wires.cut("A", uid)
    cluster.run_for(6.0)

    assert not_ready_reason(cluster, "A") == (
        f"too few servers answer to decide anything: it needs {len(servers) // 2} more of "
        f"{', '.join(servers[1:])}"
    )
    assert all(is_ready(cluster, uid) for uid in servers[1:])
    cluster.heal()
    assert cluster.run_until(partial(is_ready, cluster, "A"), limit_seconds=2.0)


@pytest.mark.slow
def test_an_idle_cluster_is_ready_all_the_time() -> None:
    cluster = monitored_cluster(loss=0.02)
    cluster.run_for(3.0)

    for _ in range(1200):
        cluster.run_for(0.5)
        assert all(is_ready(cluster, uid) for uid in "ABC")


def test_a_server_that_starts_alone_is_not_ready() -> None:
    cluster = monitored_cluster()
    cluster.run_for(5.0)
    cluster.crash("B")
    cluster.crash("C")
    cluster.crash("A")
    cluster.restart("A")

    assert not is_ready(cluster, "A")
    cluster.run_for(60.0)
    assert not is_ready(cluster, "A")
    cluster.restart("B")
    assert cluster.run_until(partial(is_ready, cluster, "A"), limit_seconds=2.0)


def test_a_follower_that_reaches_only_the_master_is_ready() -> None:
    """The master's lease renewals prove that it has a majority, and can hear this follower."""
    cluster = monitored_cluster("ABCDE", master=True)
    cluster.run_for(10.0)
    follower, *others = (uid for uid in "ABCDE" if cluster.servers[uid].replica.lease is None)

    for uid in others:
        cluster.network.wires.cut(follower, uid)
    cluster.run_for(20.0)

    assert is_ready(cluster, follower)
