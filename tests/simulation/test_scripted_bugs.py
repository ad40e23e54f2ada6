"""
The invariant checkers catch injected bugs that need one exact, scripted order of events.

test_bugs_found.py checks that random runs find the bugs too.
"""

from collections.abc import Sequence

import pytest
from typing_extensions import override

from multipaxos.chain.effects import Timer
from multipaxos.composition import strategy_names
from multipaxos.instruments.bugs import compose_with
from multipaxos.instruments.invariants.linearizability import Operation, find_violation
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.nemesis.fault_plan import FaultKind, FaultPlan
from multipaxos.instruments.simulation.network import ROUGH, NetworkModel
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun
from multipaxos.instruments.simulation.workloads.clients import client_history
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.state_machine import Command, StateMachine
from multipaxos.speed.express import Express

SLOW_NETWORK = NetworkModel(loss=0.02, detour=0.3, detour_seconds_max=1.5)
"""A network that delays 30 % of the messages by up to 1.5 seconds."""


def cluster_with_bug(
    bug: str | None,
    *,
    manual: bool = False,
    machine: StateMachine | None = None,
    without: Sequence[str] = (),
) -> SimulatedCluster:
    """Return an unstarted cluster that elects a master, and whose servers all have *bug*."""
    replica_class = compose_with(strategy_names(master=True, without=without), bug)
    return SimulatedCluster(
        founded=True, manual=manual, replica_class=replica_class, machine=machine
    )


def deliver(cluster: SimulatedCluster, *messages: str) -> None:
    """Deliver held messages by hand, each written as ``A->B Prepare``."""
    for message in messages:
        route, kind = message.split()
        sender, receiver = route.split("->")
        cluster.manual.deliver(cluster.manual.find(sender, receiver, kind))


def learn_of_the_election_late(bug: str | None) -> None:
    """Let A learn of its election 0.8 s later than B and C, and then partition it."""
    # The strategy "brevity" sends acceptances only to the proposer. Here B and C must learn first.
    cluster = cluster_with_bug(bug, manual=True, without=["brevity"])
    cluster.start()
    cluster.manual.held.clear()
    cluster.hurry("A", Timer.ELECTION)
    deliver(cluster, "A->B Prepare", "B->A Promise", "A->B Accept", "A->C Accept")
    deliver(cluster, "B->C Accepted", "C->B Accepted")
    cluster.run_for(0.8)
    deliver(cluster, "B->A Accepted")
    assert cluster.trusting() == ["A"]
    cluster.is_manual = False
    cluster.partition("A", "BC")
    cluster.run_for(10)


def test_a_lease_timed_from_learning_the_election_is_caught() -> None:
    with pytest.raises(InvariantViolation, match=r"I10 OneReader: A and [BC]"):
        learn_of_the_election_late("lease-from-learning")

    learn_of_the_election_late(None)


def elect_a_and_write(cluster: SimulatedCluster, *, write: Command = ("SET", "x")) -> None:
    """Start the cluster, elect A, and submit *write* at A."""
    cluster.start()
    cluster.run_for(0.01)
    cluster.hurry("A", Timer.ELECTION)
    cluster.submit("A", write)
    cluster.run_for(0.1)
    assert cluster.trusting() == ["A"]


def restart_all_but_a(bug: str | None) -> None:
    """Cut A, the master, off, and restart the two others at once."""
    cluster = cluster_with_bug(bug)
    elect_a_and_write(cluster)
    cluster.partition("A", "BC")
    for uid in "BC":
        cluster.crash(uid)
        cluster.restart(uid)
    cluster.run_for(10)


def test_forgetting_the_masters_lease_at_a_restart_is_caught() -> None:
    with pytest.raises(InvariantViolation, match=r"I10 OneReader: A and [BC]"):
        restart_all_but_a("lease-not-waited-out")

    restart_all_but_a(None)


def partition_master_before_renewal(bug: str | None) -> None:
    """Cut A, the master, off before it asks for the renewal of its lease."""
    cluster = cluster_with_bug(bug)
    elect_a_and_write(cluster)
    cluster.partition("A", "BC")
    cluster.run_for(10)


def test_a_lease_extended_by_an_unanswered_renewal_is_caught() -> None:
    with pytest.raises(InvariantViolation, match=r"I10 OneReader: A and [BC]"):
        partition_master_before_renewal("lease-from-asking")

    partition_master_before_renewal(None)


def read_from_a_paused_master(bug: str | None) -> tuple[Operation, ...]:
    """Read at a paused master after its successor's write. Return the stale operations."""
    cluster = cluster_with_bug(bug)
    elect_a_and_write(cluster)
    cluster.pause("A")
    cluster.partition("A", "BC")
    cluster.run_for(5)
    cluster.submit("B", ("SET", "y"))
    cluster.run_for(1)
    cluster.submit("A", ("GET",))
    cluster.resume("A")
    cluster.heal()
    cluster.run_for(10)
    assert not cluster.unanswered
    return find_violation(client_history(cluster))


def test_a_read_that_does_not_recheck_the_lease_is_caught() -> None:
    (stale,) = read_from_a_paused_master("no-second-look")

    assert (stale.command, stale.result) == (("GET",), "x")
    assert read_from_a_paused_master(None) == ()


def read_keys_from_a_slow_master(bug: str | None) -> tuple[Operation, ...]:
    """Like ``read_from_a_paused_master``, but with several keys and a slow clock at the master."""
    cluster = cluster_with_bug(bug, machine=Dictionary())
    elect_a_and_write(cluster, write=("MSET", "k", "1", "l", "x"))
    cluster.set_clock_rate("A", 0.99)
    cluster.set_clock_rate("B", 1.01)
    cluster.pause("A")
    cluster.partition("A", "BC")
    cluster.run_for(5)
    cluster.submit("B", ("INCR", "k"))
    cluster.submit("C", ("APPEND", "m", "new"))
    cluster.run_for(1)
    cluster.submit("B", ("KEYS", "*"))
    cluster.submit("A", ("MGET", "k", "l", "m"))
    cluster.resume("A")
    cluster.heal()
    cluster.run_for(10)
    assert not cluster.unanswered
    return find_violation(client_history(cluster), cluster.machine)


def test_a_stale_read_of_several_keys_is_caught() -> None:
    (stale,) = read_keys_from_a_slow_master("no-second-look")

    assert (stale.command[0], stale.result) == ("MGET", ("1", "x", None))
    assert read_keys_from_a_slow_master(None) == ()


class ForgetsToSave(Express):
    """The fast path with a bug: it sends votes before they are on disk."""

    @override
    def _save_vote(self) -> None:
        self.save_later()


def test_an_unsaved_vote_on_the_fast_path_is_caught() -> None:
    correct_class = compose_with(strategy_names(master=True), None)
    buggy_class = type("WrongReplicatedValue", (ForgetsToSave, correct_class), {})
    cluster = SimulatedCluster(founded=True, replica_class=buggy_class)
    cluster.start()
    cluster.run_for(1)
    cluster.submit("A", ("SET", "x"))

    with pytest.raises(InvariantViolation, match="I8 SavedBeforeSent"):
        cluster.run_for(1)


def test_a_violation_says_what_happened_where_and_to_whom() -> None:
    with pytest.raises(InvariantViolation) as caught:
        RandomRun(RunPlan(seed=0, bug="resolved-at-once")).play()

    violation = caught.value
    assert str(violation).startswith(f"I7 ResolvedMeansChosen at link {violation.link}: ")
    assert any(f" {uid} " in f" {violation} " for uid in "ABC")


def test_correct_servers_pass_under_the_same_faults() -> None:
    faults = (
        {FaultKind.CRASH: 0.5, FaultKind.PARTITION: 0.2},
        {FaultKind.LOST_DISK: 0.25},
    )
    for seed in range(2):
        for probabilities in faults:
            for network in (ROUGH, SLOW_NETWORK):
                plan = FaultPlan(network=network, probabilities=probabilities)
                RandomRun(RunPlan(seed=seed, master=True, chances=plan)).play()
