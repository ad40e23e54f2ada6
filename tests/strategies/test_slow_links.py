"""While a slow link is applied in the background, the master keeps its lease and serves reads."""

from collections import Counter
from collections.abc import Iterable
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest
from tests.simulation.test_fault_profiles import plan_with_profile
from tests.strategies.support import other_uids

from composable_paxos import Prepare, ProposalID
from multipaxos.chain.links import Snapshot, Update
from multipaxos.chain.messages import CatchUp, Decided, Envelope
from multipaxos.composition import NON_TEXTBOOK_GROUP, strategy_names
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.nemesis.slow_apply import SimulatedApplyThread
from multipaxos.instruments.simulation.network import NetworkModel
from multipaxos.instruments.simulation.random_run import RandomRun
from multipaxos.machines.dictionary import Dictionary

SLOW_COMMAND = ("INCR", "long")


class SlowApplyCluster:
    """A cluster with a master, in which SLOW_COMMAND takes long to apply."""

    def __init__(self, *seconds: float, delay: float = 1e-4, without: tuple[str, ...] = ()) -> None:
        """Elect a master. *seconds* has each server's time for SLOW_COMMAND, the master's first."""
        self.message_counts = Counter[type]()
        cluster = self.cluster = SimulatedCluster(
            "ABCDE"[: len(seconds)],
            founded=True,
            machine=Dictionary(),
            strategies=strategy_names(master=True, without=without),
            weather=NetworkModel(delay_seconds_min=delay, delay_seconds_max=delay),
            observers=[self],
            traced=False,
        )
        cluster.start()
        cluster.run_for(3)
        (self.master,) = cluster.trusting()
        self.uids = [self.master, *other_uids(cluster, self.master)]
        for uid, apply_seconds in zip(self.uids, seconds, strict=True):
            server = cluster.servers[uid]
            server.replica.background = SimulatedApplyThread(
                server, partial(_seconds_for, apply_seconds)
            )
        self.message_counts.clear()

    def sent(self, envelope: Envelope) -> None:
        """Count a message. The cluster calls this on its observers."""
        self.message_counts[type(envelope.message)] += 1

    def values(self) -> set[str]:
        """Return the servers' values for the key of SLOW_COMMAND."""
        return {server.replica.snapshot.value.get("long") for server in self.cluster.live()}


def _seconds_for(seconds: float, updates: Iterable[Update]) -> float:
    return seconds * any(update.command == SLOW_COMMAND for update in updates)


@pytest.mark.slow
@pytest.mark.no_coverage
@pytest.mark.parametrize("delay", [1e-4, 0.02], ids=["near", "distant"])
@pytest.mark.parametrize("server_index", [0, -1], ids=["master", "follower"])
@pytest.mark.parametrize("seconds", [(6,), (4, 7, 7), (7, 4, 4), (5, 4, 7, 6, 7)], ids=str)
def test_renewals_and_reads_of_other_keys_continue_during_a_slow_link(
    seconds: tuple[float, ...], server_index: int, delay: float
) -> None:
    slow = SlowApplyCluster(*seconds, delay=delay)
    cluster = slow.cluster
    uid = slow.uids[server_index]
    slow_call = cluster.submit(uid, SLOW_COMMAND)
    cluster.run_for(0.2)
    write = cluster.submit(slow.master, ("INCR", "n"))
    read = cluster.submit(uid, ("GET", "long"))

    for step in range(30):
        other = cluster.submit(uid, ("GET", "other"))
        cluster.run_for(0.25)
        assert (other.answered, cluster.trusting()) == (True, [slow.master])
        assert step > 12 or not (slow_call.answered or write.answered or read.answered)

    assert (slow_call.result, write.result, read.result, slow.values()) == (1, 1, "1", {"1"})
    assert slow.message_counts[CatchUp] == slow.message_counts[Decided] == 0


@pytest.mark.parametrize("paused", [(0,), (1, 2)], ids=["master", "followers"])
def test_a_lease_that_runs_out_during_a_slow_link_is_regained(paused: tuple[int, ...]) -> None:
    """The pause stands for the time that it can take to save such a link."""
    slow = SlowApplyCluster(9, 9, 9)
    cluster = slow.cluster
    cluster.submit(slow.master, SLOW_COMMAND)
    cluster.run_for(0.1)
    for index in paused:
        cluster.pause(slow.uids[index])
    cluster.run_for(2)
    read = cluster.submit(slow.master, ("GET", "other"))
    assert (read.answered, cluster.trusting()) == (False, [])

    for index in paused:
        cluster.resume(slow.uids[index])
    cluster.run_for(1)

    assert (read.answered, cluster.trusting()) == (True, [slow.master])


def test_a_master_that_has_promised_a_competitor_regains_no_lease() -> None:
    """The master had to promise, because its lease expired while the renewal was in flight."""
    slow = SlowApplyCluster(9, 9, 9)
    cluster = slow.cluster
    master, competitor, _ = slow.uids
    cluster.submit(master, SLOW_COMMAND)
    cluster.run_for(0.1)
    cluster.pause(master)
    cluster.run_for(2)
    cluster.resume(master)
    replica = cluster.servers[master].replica

    replica.receive_prepare(Prepare(proposal_id=ProposalID(5, competitor)))
    cluster.run_for(0.01)

    assert (replica.paxos.state.promised_id.number, cluster.trusting()) == (5, [])


@pytest.mark.parametrize("without", ["heartbeats", NON_TEXTBOOK_GROUP])
def test_a_master_that_renews_by_links_is_not_deposed(without: str) -> None:
    """The lease expires, but the followers know of the slow link and wait for a renewal."""
    slow = SlowApplyCluster(5, 4, 4, without=(without,))

    slow.cluster.submit(slow.master, SLOW_COMMAND)
    slow.cluster.run_for(6)

    assert (slow.cluster.trusting(), slow.values()) == ([slow.master], {"1"})


def test_a_master_that_dies_during_a_slow_link_is_replaced() -> None:
    slow = SlowApplyCluster(3, 3, 3)
    call = slow.cluster.submit(slow.uids[1], SLOW_COMMAND)
    slow.cluster.run_for(1)

    slow.cluster.crash(slow.master)
    slow.cluster.run_for(6.5)

    assert (call.result, slow.values(), len(slow.cluster.trusting())) == (1, {"1"}, 1)


def test_a_script_waits_for_a_slow_link_in_flight() -> None:
    """A Lua script needs the state after that link, which a master usually precomputes."""
    slow = SlowApplyCluster(1, 1, 1, delay=0.02)
    seen: list[object] = []
    cluster = slow.cluster

    def evaluate(_scripts: object, before: Snapshot, *_: object) -> list[Any]:
        seen.append(before.value.get("long"))
        return []

    evaluator: Any = SimpleNamespace(evaluate=evaluate, is_held=lambda _: False)
    cluster.servers[slow.master].replica.evaluator = evaluator
    for command in (("INCR", "n"), SLOW_COMMAND, ("SCRIPT", "any")):
        cluster.submit(slow.master, command)
        cluster.run_for(0.005)

    assert not seen
    cluster.run_for(1.5)
    assert set(seen) == {"1"}


def test_a_server_catches_up_through_slow_links() -> None:
    slow = SlowApplyCluster(0, 0, 1)
    slow.cluster.partition(slow.uids[:2], slow.uids[2:])
    for command in (SLOW_COMMAND, ("INCR", "n"), SLOW_COMMAND):
        slow.cluster.submit(slow.master, command)
        slow.cluster.run_for(0.01)

    slow.cluster.heal()
    slow.cluster.run_for(2)
    assert slow.values() == {"1", "2"}
    slow.cluster.run_for(1)
    assert slow.values() == {"2"}


@pytest.mark.slow
@pytest.mark.no_coverage
@pytest.mark.parametrize("seed", range(2))
def test_random_runs_with_slow_links_keep_all_invariants(seed: int) -> None:
    slow_apply_plan = plan_with_profile("applying", seed, seconds=2.0)

    assert RandomRun(slow_apply_plan).play().answered > 5


@pytest.mark.parametrize("seconds", [(9, 9, 9), (9, 6, 6), (6, 9, 9)], ids=str)
def test_a_failover_after_a_slow_link_is_as_quick_as_any(seconds: tuple[float, ...]) -> None:
    """Followers stop extending their timeout at the master's first message about a later link."""
    slow = SlowApplyCluster(*seconds)
    cluster = slow.cluster
    cluster.submit(slow.master, SLOW_COMMAND)
    cluster.run_for(max(seconds) + 0.1)

    cluster.crash(slow.master)
    write = cluster.submit(slow.uids[1], ("INCR", "n"))
    cluster.run_for(2)

    assert write.result == 1
