"""A server that asks and is not answered knows that nothing can be decided."""

from functools import partial

import pytest
from tests.chain.support import Hand, link_of, stored, write
from tests.strategies.support import MASTER, PLAIN, messages
from typing_extensions import override

from multipaxos.chain.messages import Envelope
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.network import NetworkModel
from multipaxos.runtime.driver import Driver
from multipaxos.runtime.node.majority import VAIN_LOOKS_MAX, Majority
from multipaxos.runtime.node.operator_log import OperatorLog
from multipaxos.runtime.node.status import why_not_ready


class Watched:
    """A server of three, its clock, and when it has heard of the others."""

    def __init__(self, hand: Hand) -> None:
        """Begin at second 10, having heard of both just before."""
        self.now = 10.0
        self.hand = hand
        self.last_heard = {"B": 9.9, "C": 9.9}
        self.asked: list[str] = []
        log = OperatorLog(hand.value, lambda: self.now)
        self.majority = Majority(
            hand.value, self.last_heard, lambda: self.now, ask=self.asked.append, log=log
        )

    def look(self, times: int = VAIN_LOOKS_MAX) -> list[bool]:
        """Look so often, each a second after the one before; return what was found."""
        found = []
        for _ in range(times):
            self.now += 1.0
            found.append(self.majority.look())
        return found


def test_an_idle_server_asks_before_it_reports_a_missing_majority() -> None:
    """Silence proves nothing: an idle cluster is silent too."""
    idle = Watched(Hand())
    idle.look(1)

    assert idle.look() == [False] * (VAIN_LOOKS_MAX - 1) + [True]
    assert idle.asked == ["B", "C"] * (VAIN_LOOKS_MAX + 1)


def test_unanswered_requests_report_a_missing_majority() -> None:
    """It is reported once, and stays missing until a peer answers."""
    alone = Watched(Hand())
    alone.hand.write("x")

    assert alone.look(VAIN_LOOKS_MAX + 2) == [False] * (VAIN_LOOKS_MAX - 1) + [True, False, False]
    assert alone.majority.is_missing


@pytest.mark.parametrize("answers", ["another server", "a decided link"])
def test_one_answer_restores_the_majority(answers: str) -> None:
    """One of two peers is enough, and so is news of a decision."""
    alone = Watched(Hand())
    alone.hand.write("x")
    alone.look()

    if answers == "another server":
        alone.now += 0.2
        alone.last_heard["C"] = alone.now - 0.1
    else:
        alone.hand.decide(link_of(write("y", client="other")))

    assert not alone.majority.is_missing
    assert alone.look() == [False] * (VAIN_LOOKS_MAX - 1) + [True], "it asks on"


def test_a_pause_does_not_count_as_unanswered_time() -> None:
    """After a long sleep, the server first asks its peers again."""
    paused = Watched(Hand())
    paused.hand.write("x")
    paused.now += 1000.0

    assert paused.look(1) == [False]
    assert not paused.majority.is_missing


def test_a_single_server_is_its_own_majority() -> None:
    """It needs nobody."""
    alone = Watched(Hand(servers=("A",), state=stored()))
    alone.last_heard.clear()
    alone.hand.write("x")

    assert not any(alone.look())


# ----------------------------------------------------------------------- health, on a whole cluster


class WatchedDriver(Driver):
    """A simulated server whose health is watched, as a real one's with a port for that."""

    @override
    def start(self) -> None:
        """Start, and look for a majority from now on."""
        self.last_heard: dict[str, float] = {}
        self.majority = Majority(
            self.replica,
            self.last_heard,
            self.clock.seconds,
            ask=lambda uid: self.run(self.replica.ask_where, uid),
            log=OperatorLog(self.replica, self.clock.seconds),
        )
        super().start()
        self.plan_look()

    @override
    def receive(self, *envelopes: Envelope) -> None:
        """Note who was heard of."""
        self.last_heard.update((each.sender, self.clock.seconds()) for each in envelopes)
        super().receive(*envelopes)

    def plan_look(self) -> None:
        """Look again after the time that a real server waits."""
        deadline = self.clock.seconds() + self.replica.settings.retransmit_seconds
        self.clock.call_at(deadline, WatchedDriver.look, self)

    def look(self) -> None:
        """Look, for as long as the server runs."""
        if not self.halted:
            self.majority.look()
            self.plan_look()


def watched_cluster(
    servers: str = "ABC", *, master: bool = False, loss: float = 0.0
) -> SimulatedCluster:
    """Return a cluster that runs, whose servers' health is watched."""
    cluster = SimulatedCluster(
        tuple(servers),
        strategies=MASTER if master else PLAIN,
        driver_class=WatchedDriver,
        founded=True,
        weather=NetworkModel(loss=loss),
    )
    cluster.start()
    return cluster


def why(cluster: SimulatedCluster, uid: str) -> str | None:
    """Return what /readyz of *uid* would say."""
    driver = cluster.servers[uid].driver
    assert isinstance(driver, WatchedDriver)
    return why_not_ready(driver.replica, driver.majority.waits_for(), {})


def is_ready(cluster: SimulatedCluster, uid: str) -> bool:
    """Tell whether *uid* says that it is."""
    return why(cluster, uid) is None


@pytest.mark.parametrize("master", [False, True])
@pytest.mark.parametrize("servers", ["ABC", "ABCDE"])
def test_a_server_that_is_cut_off_says_so_within_seconds(servers: str, master: bool) -> None:
    """Even without requests. It is ready again as soon as a peer answers."""
    cluster = watched_cluster(servers, master=master)
    cluster.run_for(20.0)
    assert all(is_ready(cluster, uid) for uid in servers)

    for uid in servers[1:]:
        cluster.network.wires.cut("A", uid)
    cluster.run_for(6.0)

    assert why(cluster, "A") == (
        f"too few servers answer to decide anything: it needs {len(servers) // 2} more of "
        f"{', '.join(servers[1:])}"
    )
    assert all(is_ready(cluster, uid) for uid in servers[1:])
    cluster.heal()
    assert cluster.run_until(partial(is_ready, cluster, "A"), limit_seconds=2.0)


def test_an_idle_cluster_is_ready_all_the_time() -> None:
    """Silence is no sign of trouble, and neither is a lost datagram here and there."""
    cluster = watched_cluster(loss=0.02)
    cluster.run_for(3.0)

    for _ in range(1200):
        cluster.run_for(0.5)
        assert all(is_ready(cluster, uid) for uid in "ABC")


def test_a_server_that_starts_alone_is_not_ready() -> None:
    """No peer has answered yet."""
    cluster = watched_cluster()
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


def test_a_cluster_with_a_master_sends_no_probes() -> None:
    """Lease renewals already show that the peers are alive."""
    cluster = watched_cluster("ABCDE", master=True)
    cluster.run_for(10.0)

    cluster.run_for(20.0)

    assert all(is_ready(cluster, uid) for uid in "ABCDE")
    assert messages(cluster, since=10.0)["WhereAreYou"] == 0
