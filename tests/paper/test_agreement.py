"""
Randomized tests of single-decree Paxos' safety ("Paxos Made Simple", 2.1 and 2.2).

Messages "can take arbitrarily long to be delivered, can be duplicated, and can be lost", and
servers may restart. All invariants are checked after every step. The injected bugs at the end show
that the checks can fail.
"""

import dataclasses
from random import Random

import pytest
from tests.paper.cluster import Cluster
from tests.paper.invariants import check_all_invariants
from typing_extensions import override

from composable_paxos import (
    LOWEST,
    Accept,
    Accepted,
    AcceptorState,
    Nack,
    PaxosInstance,
    PeerID,
    Prepare,
    Promise,
    Quorums,
)

pytestmark = pytest.mark.no_coverage
SCHEDULES = 500
SCHEDULES_TO_FIND_A_BUG = 2000
STEPS = 60


class Schedule:
    """A random run of three servers, any of which may propose. Its seed reproduces it."""

    def __init__(self, seed: int, cluster: Cluster) -> None:
        self.random = Random(seed)
        self.cluster = cluster
        for uid in "ABC":
            self.cluster.propose(uid, f"wish of {uid}")

    def run(self) -> None:
        """Take random steps, and check the invariants after each."""
        server_actions = (self.cluster.prepare, self.cluster.retransmit, self.restart)
        network_actions = (self.deliver, self.deliver_newest, self.lose)
        for _ in range(STEPS):
            step = self.random.randrange(6 if self.cluster.in_flight else 3)
            if step < len(server_actions):
                server_actions[step](self.random.choice("ABC"))
            else:
                network_actions[step - len(server_actions)]()
            check_all_invariants(self.cluster)

    def restart(self, uid: PeerID) -> None:
        """Restart a server from its saved state, and give it a new value to propose."""
        self.cluster.restart(uid)
        self.cluster.propose(uid, f"wish {len(self.cluster.history.proposed)} of {uid}")

    def deliver(self) -> None:
        """Deliver a random message, and sometimes leave a duplicate in flight."""
        envelope = self.random.choice(self.cluster.in_flight)
        self.cluster.deliver_envelope(envelope, duplicate=self.random.random() < 0.25)

    def deliver_newest(self) -> None:
        """Deliver a few of the newest messages, so that some rounds complete."""
        count = self.random.randint(2, 6)
        for envelope in reversed(self.cluster.in_flight[-count:]):
            self.cluster.deliver_envelope(envelope)

    def lose(self) -> None:
        self.cluster.in_flight.remove(self.random.choice(self.cluster.in_flight))


def run_schedules(count: int, cluster_class: type[Cluster] = Cluster) -> list[Cluster]:
    """Run *count* schedules, and return their clusters. A failure reports its seed."""
    runs = []
    for seed in range(count):
        runs.append(cluster_class())
        try:
            Schedule(seed, runs[-1]).run()
        except AssertionError as violation:
            violation.add_note(f"It is schedule {seed}.")
            raise
    return runs


@pytest.mark.slow
def test_no_schedule_breaks_an_invariant() -> None:
    """The assertions guard against vacuous success: values are chosen, contested and learned."""
    runs = run_schedules(SCHEDULES)

    with_a_choice = [run for run in runs if run.chosen_values]
    assert with_a_choice
    assert any(
        len({a.proposal_id.uid for a in run.history.sent_accepts}) > 1 for run in with_a_choice
    )
    assert any(run.history.resolutions for run in with_a_choice)


# ---------------------------------------------------------------------------------- injected bugs


class PromisesWithoutRemembering(PaxosInstance):
    """Sends a promise, but does not record it."""

    @override
    def receive_prepare(self, message: Prepare) -> Promise | Nack:
        state = self.state
        reply = super().receive_prepare(message)
        self.state = state
        return reply


class AcceptsAgainstItsPromise(PaxosInstance):
    """Does not compare an accept request with its promise."""

    @override
    def receive_accept(self, message: Accept) -> Accepted | Nack:
        self.state = AcceptorState(
            promised_id=max(self.state.promised_id, message.proposal_id),
            accepted_id=message.proposal_id,
            accepted_value=message.value,
        )
        return Accepted(acceptor=self.uid, proposal_id=message.proposal_id, value=message.value)


class HidesItsAcceptance(PaxosInstance):
    """Omits the accepted proposal from its promises."""

    @override
    def receive_prepare(self, message: Prepare) -> Promise | Nack:
        reply = super().receive_prepare(message)
        if isinstance(reply, Promise):
            return dataclasses.replace(reply, accepted_id=LOWEST, accepted_value=None)
        return reply


class InsistsOnItsOwnValue(PaxosInstance):
    """Proposes its own value although a promise reported another."""

    @override
    def receive_promise(self, message: Promise) -> Accept | None:
        return super().receive_promise(
            dataclasses.replace(message, accepted_id=LOWEST, accepted_value=None)
        )


class AdoptsAnyReport(PaxosInstance):
    """Adopts the value reported last, whatever its number."""

    @override
    def receive_promise(self, message: Promise) -> Accept | None:
        if message.accepted_id != LOWEST and not self.asked_to_accept:
            self.adopted_id = LOWEST
        return super().receive_promise(message)


class CountsMessages(PaxosInstance):
    """Counts duplicate promises as if they came from different acceptors."""

    @override
    def receive_promise(self, message: Promise) -> Accept | None:
        missing_acceptor = min(self.quorums.acceptors - self.promised_by, default=message.acceptor)
        return super().receive_promise(dataclasses.replace(message, acceptor=missing_acceptor))


class UncheckedQuorums(Quorums):
    """Quorums of any sizes, whether they intersect or not."""

    @override
    def __post_init__(self) -> None:
        """Check nothing."""


class ForgetfulCluster(Cluster):
    """A cluster whose servers lose their state in every crash."""

    @override
    def restart(self, uid: PeerID) -> None:
        self.servers[uid] = self.start(uid, AcceptorState())


class DisjointCluster(Cluster):
    """A cluster whose quorums (two promises, one acceptance) need not intersect."""

    def __init__(self) -> None:
        super().__init__(
            quorums=UncheckedQuorums(acceptors=frozenset("ABC"), promise_size=2, accept_size=1)
        )


def cluster_of(server_class: type[PaxosInstance]) -> type[Cluster]:
    """Return a kind of cluster whose servers are of *server_class*."""
    return type(server_class.__name__, (Cluster,), {"server_class": server_class})


@pytest.mark.parametrize(
    "cluster_class, broken",
    [
        (cluster_of(PromisesWithoutRemembering), "PromiseKept"),
        (cluster_of(AcceptsAgainstItsPromise), "PromiseKept|P2b|P2c"),
        (cluster_of(HidesItsAcceptance), "P2b|P2c"),
        (cluster_of(InsistsOnItsOwnValue), "P2b|P2c"),
        (cluster_of(AdoptsAnyReport), "P2b|P2c"),
        (cluster_of(CountsMessages), "P2b|P2c"),
        # PromiseKept is the paper's P1a: an acceptor accepts nothing below its promise.
        (ForgetfulCluster, "PromiseKept"),
        (DisjointCluster, "Agreement|P2b|P2c"),
    ],
)
def test_an_injected_bug_is_caught(cluster_class: type[Cluster], broken: str) -> None:
    with pytest.raises(AssertionError, match=f"^({broken}): "):
        run_schedules(SCHEDULES_TO_FIND_A_BUG, cluster_class)
