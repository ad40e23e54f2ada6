"""
Lingering: the master briefly delays a request for a held lock, to batch it with the next write.

A lock handoff then takes one link.
"""

from itertools import cycle
from typing import Any

import pytest
from tests.strategies.support import (
    STRATEGIES_WITH_MASTER,
    chosen_link_number,
    master_of,
    message_counts,
    other_uids,
    result_of,
)
from tests.strategies.test_express import DifferentialDriver

from multipaxos.composition import strategy_names
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.network import NetworkModel
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun
from multipaxos.instruments.simulation.servers.calls import ClientCall
from multipaxos.machines.dictionary import Dictionary
from multipaxos.recipes.leasing.lock_record import LockRecord
from multipaxos.runtime.driver import Driver
from multipaxos.speed.batching import BUSY_SECONDS, LINGER, LINGER_SECONDS

DELAY_SECONDS = 0.0002
ALWAYS_LINGERING_MACHINE = "tests.simulation.machines:PatientBids"


def lock_value(name: str) -> str:
    """Return the value of a lock that *name* holds. "hold" is the id of the acquisition."""
    return f'{{"holder": "{name}", "hold": "1"}}'


class UnbatchedDifferentialDriver(DifferentialDriver):
    """Compares the fast path with the general code, but delivers each message at once."""

    def __init__(self, *arguments: Any, **ports: Any) -> None:
        super().__init__(*arguments, **ports)
        self.batch_sizes = cycle([1])


class ContendedLock:
    """Three servers, and a lock that ann holds."""

    def __init__(self, strategies: tuple[str, ...], delay_seconds: float = DELAY_SECONDS) -> None:
        self.cluster = SimulatedCluster(
            strategies=strategies,
            founded=True,
            machine=Dictionary(),
            weather=NetworkModel(delay_seconds_min=delay_seconds, delay_seconds_max=delay_seconds),
            driver_class=UnbatchedDifferentialDriver
            if strategies == STRATEGIES_WITH_MASTER
            else Driver,
        )
        self.cluster.start()
        self.cluster.run_for(2.2)  # Between two renewals of the master's lease.
        self.master = master_of(self.cluster)
        self.follower = other_uids(self.cluster, self.master)[0]
        self.await_call(
            self.cluster.submit(self.master, ("SET", "k", LockRecord(token=0).serialized))
        )
        self.first_acquire = self.await_call(self.lock("ann"))
        self.cluster.run_for(2 * BUSY_SECONDS)  # Until the master considers the lock idle.

    def lock(self, name: str, uid: str | None = None) -> ClientCall:
        """Let *name* ask the master, or *uid*, for the lock."""
        queue_entry = f"k#line/{name}:1"
        lease_ms = "60000"
        command = ("LOCK", "k", "k#line", queue_entry, lock_value(name), lease_ms)
        return self.cluster.submit(uid or self.master, command)

    def unlock(self, name: str) -> ClientCall:
        """Let *name* release the lock."""
        queue_entry = f"k#line/{name}:1"
        value = lock_value(name)
        return self.cluster.submit(
            self.master,
            ("UNLOCK", "k", "k#line", queue_entry, value, LockRecord(token=1).serialized),
        )

    def await_call(self, call: ClientCall) -> ClientCall:
        """Run until *call* is answered."""
        assert self.cluster.run_until(lambda: call.answered, limit_seconds=10)
        return call

    def latency_seconds(self, call: ClientCall) -> float:
        """Return how long *call* takes."""
        return (self.await_call(call).returned_at or 0) - call.called_at


@pytest.fixture(
    params=[STRATEGIES_WITH_MASTER, strategy_names(master=True, without=["express"])],
    ids=["express", "slow"],
)
def scenario(request: pytest.FixtureRequest) -> ContendedLock:
    """Return a held lock in a cluster with or without the fast path."""
    return ContendedLock(request.param)


def test_waiters_share_the_link_of_the_release_in_their_order(scenario: ContendedLock) -> None:
    waiters = [scenario.lock("bob", scenario.follower)]
    scenario.cluster.run_for(LINGER_SECONDS / 2)
    waiters.append(scenario.lock("cid"))

    release = scenario.await_call(scenario.unlock("ann"))

    assert {chosen_link_number(scenario.await_call(call)) for call in waiters} == {
        chosen_link_number(release)
    }
    assert [result_of(call) for call in waiters] == [0, 1]
    server = scenario.cluster.servers[scenario.master]
    assert server.replica.snapshot.value["k"][0] == lock_value("bob")
    assert server.driver is not None
    assert server.driver.seconds_left(LINGER) == 0


def test_later_waiters_do_not_prolong_the_wait(scenario: ContendedLock) -> None:
    first = scenario.lock("bob")
    scenario.cluster.run_for(LINGER_SECONDS * 0.9)
    second = scenario.lock("cid")

    assert LINGER_SECONDS <= scenario.latency_seconds(first) < LINGER_SECONDS * 1.5
    assert chosen_link_number(second) == chosen_link_number(first)


def test_a_free_lock_is_taken_at_once(scenario: ContendedLock) -> None:
    assert scenario.latency_seconds(scenario.first_acquire) < LINGER_SECONDS / 2


def test_a_waiter_behind_a_release_that_frees_the_lock_does_not_linger(
    scenario: ContendedLock,
) -> None:
    scenario.unlock("ann")
    waiter = scenario.lock("bob")

    assert scenario.latency_seconds(waiter) < LINGER_SECONDS / 2
    assert result_of(waiter) is True


def test_a_distant_master_proposes_a_waiter_early_behind_a_link_in_flight() -> None:
    """Waiting for the link in flight would cost a round trip."""
    scenario = ContendedLock(strategy_names(master=True, without=["express"]), delay_seconds=0.02)
    scenario.unlock("ann")

    assert scenario.latency_seconds(scenario.lock("bob")) < 0.04 + LINGER_SECONDS


@pytest.mark.no_coverage
def test_a_busy_lock_takes_one_link_per_handoff_and_no_sync_messages(
    scenario: ContendedLock,
) -> None:
    """``Sync`` reports a server's position in the chain, for example to announce a decision."""
    cluster = scenario.cluster
    names = ["ann", "bob", "cid"]
    for name in names[1:]:
        scenario.lock(name)
    since = cluster.time.now
    links = []

    for handoff in range(6):
        links.append(chosen_link_number(scenario.await_call(scenario.unlock(names[handoff % 3]))))
        if handoff < 5:
            scenario.lock(names[handoff % 3])
        cluster.run_for(LINGER_SECONDS / 2)

    assert links == list(range(links[0], links[0] + 6))
    assert message_counts(cluster, since=since)["Sync"] == 0
    cluster.run_for(LINGER_SECONDS)
    assert cluster.servers[scenario.follower].replica.instance == links[-1] + 1


def test_decisions_are_announced_promptly_again_once_the_lock_is_idle(
    scenario: ContendedLock,
) -> None:
    """Clients that watch keys at the followers wait for the announcement."""
    write = scenario.await_call(scenario.cluster.submit(scenario.master, ("SET", "other", "1")))

    scenario.cluster.run_for(LINGER_SECONDS / 2)

    assert scenario.cluster.servers[scenario.follower].replica.instance > chosen_link_number(write)


def test_a_waiter_outlives_a_master_that_dies_while_it_lingers(scenario: ContendedLock) -> None:
    waiter = scenario.lock("bob", scenario.follower)
    scenario.cluster.run_for(LINGER_SECONDS / 2)

    scenario.cluster.crash(scenario.master)

    assert result_of(scenario.await_call(waiter)) == 0


@pytest.mark.slow
@pytest.mark.no_coverage
@pytest.mark.parametrize("seed, faults", [(1, "none"), (2, "calm"), (3, "rough"), (4, "cruel")])
def test_random_runs_in_which_every_write_lingers_keep_all_invariants(
    seed: int, faults: str
) -> None:
    plan = RunPlan(
        seed=seed,
        faults=faults,
        master=True,
        state=ALWAYS_LINGERING_MACHINE,
        seconds=4,
        rate=30,
        traced=True,
    )
    run = RandomRun(plan, driver_class=DifferentialDriver)

    run.play()

    fired = [e for e in run.cluster.trace.events if e.fields.get("timer") == LINGER]
    assert fired
