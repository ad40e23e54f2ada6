"""A server computes a link's effect while it waits for votes, and uses it only for that link."""

from typing import Any

import pytest
from tests.simulation.machines import Bids
from tests.strategies.support import STRATEGIES_WITH_MASTER, master_of, other_uids, result_of

from multipaxos.chain import evaluation
from multipaxos.chain.ledger import LinkEffect, apply_link
from multipaxos.chain.links import Link, Updates
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.network import NetworkModel
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.state_machine import Command, StateMachine
from multipaxos.speed.express import Express

DELAY_SECONDS = 0.0002


def lan_cluster(machine: StateMachine) -> tuple[SimulatedCluster, str]:
    """Return three servers on a fast network, and their master."""
    lan = NetworkModel(delay_seconds_min=DELAY_SECONDS, delay_seconds_max=DELAY_SECONDS)
    cluster = SimulatedCluster(
        strategies=STRATEGIES_WITH_MASTER, founded=True, machine=machine, weather=lan
    )
    cluster.start()
    cluster.run_for(2)
    return cluster, master_of(cluster)


@pytest.mark.parametrize(
    "machine, command, precomputed_count",
    [(Dictionary(), ("INCR", "n"), 3), (Bids(), ("BID", "1"), 0)],
    ids=["built in", "a user's own"],
)
def test_a_link_is_applied_once_and_only_built_in_machines_precompute_it(
    machine: StateMachine, command: Command, precomputed_count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster, master = lan_cluster(machine)
    applied: list[Link] = []

    def counting_apply_link(*arguments: Any, **options: Any) -> LinkEffect:
        applied.extend(argument for argument in arguments if isinstance(argument, Updates))
        return apply_link(*arguments, **options)

    monkeypatch.setattr(evaluation, "apply_link", counting_apply_link)
    call = cluster.submit(master, command)
    cluster.run_for(1.5 * DELAY_SECONDS)

    assert len(applied) == precomputed_count
    assert [server.replica.snapshot.value for server in cluster.live()] == [machine.initial()] * 3
    cluster.run_for(0.01)
    assert (result_of(call), len(applied)) == (1, 3)


def outvote_the_master() -> list[object]:
    """Let a master precompute a link that is not chosen. Return each server's value of the key."""
    cluster, master = lan_cluster(Dictionary())
    cluster.partition([master], other_uids(cluster, master))
    cluster.submit(master, ("INCR", "k"))
    cluster.submit(other_uids(cluster, master)[0], ("SET", "k", "10"))
    cluster.run_for(5)
    cluster.heal()
    cluster.run_for(5)
    return [server.replica.snapshot.value.get("k") for server in cluster.live()]


def test_a_precomputed_link_that_is_not_chosen_leaves_no_trace() -> None:
    assert outvote_the_master() == ["11"] * 3


def test_the_checker_notices_a_precomputed_effect_that_is_used_for_another_link(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Random simulations rely on this checker to catch such a bug."""
    effect_of = Express._effect_of  # noqa: SLF001

    def effect_of_wrong_link(self: Any, link: Link) -> LinkEffect:
        return effect_of(self, self._precomputed.link if self._precomputed else link)

    monkeypatch.setattr(Express, "_effect_of", effect_of_wrong_link)

    # This invariant says that a server learns only what was chosen.
    with pytest.raises(InvariantViolation, match="ResolvedMeansChosen"):
        outvote_the_master()
