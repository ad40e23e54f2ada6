"""A server is in touch while a majority answers it, and it advances."""

import logging
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

import pytest
from tests.chain.support import Hand, link_of, stored, write
from tests.runtime.test_health import server
from tests.strategies.support import MASTER, PLAIN
from typing_extensions import override

from multipaxos.chain.messages import Envelope, IAmAt, Sync
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.composition import compose, with_quorums
from multipaxos.front_end.requests.interface import NO_MAJORITY, STALLED
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.network import NetworkModel
from multipaxos.machines.charter import Charter, Member, Rules
from multipaxos.runtime.driver import Driver
from multipaxos.runtime.node.contact import PATIENCE_POLLS, Contact
from multipaxos.runtime.node.operator_log import OperatorLog
from multipaxos.runtime.node.status import why_not_ready

ANSWER = IAmAt(
    asked_in="", birth="b", newborn=False, may_have_voted_on=0, founders=(), founding=None
)


class Watched:
    """The *contact* of a *replica*, its clock, and the peers that it has *asked*."""

    def __init__(self, replica: BaseReplicatedValue | None = None) -> None:
        """By default, watch server A of three."""
        self.now = 10.0
        self.replica = replica or server()
        self.asked: list[str] = []
        self.helpers: list[str] = []
        seconds: Callable[[], float] = lambda: self.now  # noqa: E731
        log = OperatorLog(self.replica, seconds)
        self.contact = Contact(
            self.replica, seconds, ask=self.asked.append, ask_for_help=self.helpers.append, log=log
        )

    def hear(self, uid: str, message: Any = None, **envelope: Any) -> None:
        """Let *uid* send *message*, by default an answer."""
        self.now += 1e-6
        answer = replace(ANSWER, birth=uid.lower(), asked_at=self.now)
        own = self.replica.envelope_to(uid, message or answer)
        self.contact.hear(replace(own, sender=uid, receiver="A", **envelope))

    def poll(self, times: int = PATIENCE_POLLS, answering: str = "", **how: Any) -> list[Any]:
        """Look so often, each a second after the peers in *answering* did; return the verdicts."""
        found = []
        for _ in range(times):
            for uid in answering:
                self.hear(uid, **how)
            self.now += 1.0
            self.contact.poll()
            found.append(self.contact.why_cut_off)
        return found


def test_silent_peers_are_asked_three_times_before_they_count_as_gone(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """Each is logged once when it goes, and once when it returns. One answer ends the trouble."""
    caplog.set_level(logging.INFO, "multipaxos")
    alone = Watched()
    alone.poll(1, "BC")

    assert (alone.poll(3), alone.asked) == ([None] * 3, ["B", "C"] * 3)
    assert alone.poll(2) == [NO_MAJORITY] * 2
    alone.hear("C")
    assert alone.contact.why_cut_off is None
    alone.poll(1)
    assert [vars(record)["text"] for record in caplog.records] == [
        "B does not answer, and last did 5 s ago",
        "C does not answer, and last did 5 s ago",
        "C answers again",
    ]


@pytest.mark.parametrize("how", [{"message": Sync(votes_from=0)}, {"chain_id": "another"}])
def test_only_answers_from_the_same_chain_count(how: dict[str, Any]) -> None:
    """A peer that talks may not hear us."""
    assert Watched().poll(answering="BC", **how)[-1] == NO_MAJORITY


def test_an_answer_is_as_old_as_its_question() -> None:
    """A replayed one would keep waiters at a server that is cut off, even if it was never seen."""
    watched = Watched()
    watched.poll(2 * PATIENCE_POLLS)

    for age in (60, 9, 8, 8, PATIENCE_POLLS):
        watched.hear("B", replace(ANSWER, asked_at=20.0 - age))
        assert watched.contact.why_cut_off == NO_MAJORITY
    slow = replace(ANSWER, asked_at=17.0)
    assert watched.poll(3, "B", message=slow) == [None, NO_MAJORITY, NO_MAJORITY]


def test_a_peer_that_has_lost_its_vote_does_not_count() -> None:
    """After a change of members, there is time for the new ones to answer."""
    watched = Watched()

    def name(**births: str) -> None:
        members = tuple(Member(uid=uid, birth=birth) for uid, birth in births.items())
        charter = Charter(members=members, rules=Rules(sessions_max=9, machine_version=1), since=1)
        watched.replica.snapshot = replace(watched.replica.snapshot, charter=charter)
        watched.contact.charter_changed()

    watched.poll(answering="B")
    name(A="a", B="another life", C="c")

    assert watched.poll(answering="B") == [None] * (PATIENCE_POLLS - 1) + [NO_MAJORITY]


def test_a_server_that_stands_behind_its_peers_is_cut_off() -> None:
    """One that merely lags is not, nor is one whose peer was a link ahead when it died."""
    hand = Hand(state=stored())
    stuck, lagging, bereft = Watched(), Watched(hand.value), Watched()
    bereft.hear("B", instance=900)

    assert stuck.poll(answering="BC", instance=900)[-2:] == [None, STALLED]
    assert not any(bereft.poll(9, "C"))
    for number in range(4):
        hand.decide(link_of(write("y", client=f"client{number}")))
        assert not any(lagging.poll(3, "BC", instance=900))


def test_a_server_that_stands_behind_asks_the_furthest_peer_for_help() -> None:
    """One that is level with its peers asks nobody."""
    watched = Watched()
    watched.poll(answering="BC")
    assert watched.helpers == []

    watched.hear("B", instance=800)
    watched.poll(1, "C", instance=900)

    assert watched.helpers == ["C"]


def test_a_pause_does_not_count_as_unanswered_time() -> None:
    """After a long sleep, the server first asks its peers again."""
    paused = Watched()
    paused.poll(answering="B")
    paused.now += 1000.0

    assert paused.poll(2) == [None, None]


def test_a_single_server_is_its_own_majority() -> None:
    """It needs nobody."""
    alone = Watched(server(servers="A"))

    assert alone.contact.why_not_in_touch() is None
    assert not any(alone.poll())


def test_a_server_with_flexible_quorums_needs_one_of_each_phase() -> None:
    """Where four must promise, three in touch with each other can begin no round."""
    flexible = with_quorums(compose(PLAIN), promise_size=4, accept_size=2)
    watched = Watched(server(servers="ABCDE", replica_class=flexible))

    watched.poll(answering="BC")

    assert watched.contact.why_not_in_touch() == f"{NO_MAJORITY}: it needs 1 more of D, E"


# ------------------------------------------------------------------------------- on a whole cluster


class WatchedDriver(Driver):
    """A simulated server whose health is watched, as a real one's with a port for that."""

    @override
    def start(self) -> None:
        """Start, and look for a majority from now on."""
        self.contact = Contact(
            self.replica,
            self.clock.seconds,
            ask=lambda uid: self.run(self.replica.ask_where, uid),
            ask_for_help=lambda uid: self.run(self.replica.ask_for_help, uid),
            log=OperatorLog(self.replica, self.clock.seconds),
        )
        super().start()
        self.plan_look()

    @override
    def receive(self, *envelopes: Envelope) -> None:
        """Note who has answered."""
        for envelope in envelopes:
            self.contact.hear(envelope)
        super().receive(*envelopes)

    def plan_look(self) -> None:
        """Look again after the time that a real server waits."""
        deadline = self.clock.seconds() + self.replica.settings.retransmit_seconds
        self.clock.call_at(deadline, WatchedDriver.poll, self)

    def poll(self) -> None:
        """Look, for as long as the server runs."""
        if not self.halted:
            self.contact.poll()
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
    return why_not_ready(driver.replica, driver.contact.why_not_in_touch(), {})


def is_ready(cluster: SimulatedCluster, uid: str) -> bool:
    """Tell whether *uid* says that it is."""
    return why(cluster, uid) is None


@pytest.mark.slow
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


@pytest.mark.slow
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


def test_a_follower_that_reaches_only_the_master_is_in_touch() -> None:
    """The master's renewals show that it has a majority, and hears this follower."""
    cluster = watched_cluster("ABCDE", master=True)
    cluster.run_for(10.0)
    one, *others = (uid for uid in "ABCDE" if cluster.servers[uid].replica.lease is None)

    for uid in others:
        cluster.network.wires.cut(one, uid)
    cluster.run_for(20.0)

    assert is_ready(cluster, one)
