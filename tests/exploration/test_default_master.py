"""Model checking of a master with the strategies that are on by default."""

from collections.abc import Mapping
from typing import Any
from unittest.mock import patch

import pytest

from multipaxos.composition import strategy_names, strategy_names_in
from multipaxos.instruments.exploration.chain.case import chain_case
from multipaxos.instruments.exploration.engine import explore
from multipaxos.speed.express import Express
from multipaxos.speed.heartbeats import Heartbeats

ELECTED_BOUNDS = {"master": 1, "elected": 1, "firings": 0, "writes": 0, "swaps": 1}
OPTIMIZATIONS = ("brevity", "group-commit")
ORIGINAL_LEASE_RENEWED = Heartbeats.lease_renewed
ORIGINAL_COUNT_MASTERS_VOTE = vars(Express)["_count_masters_vote"]
FAST_PATH_METHODS = ("_propose", "_vote", "_count_follower_vote")


@pytest.mark.parametrize(
    "bounds, state, states",
    [
        pytest.param({"links": 3}, "register", 8_368, id="a write and a renewal"),
        pytest.param({"reads": 1}, "dictionary", 12_424, id="a read beside it"),
        pytest.param({"crashes": 1}, "register", 17_674, id="a crash"),
        pytest.param({"servers": 3, "proposers": 1}, "register", 81_852, id="three servers"),
    ],
)
def test_the_default_master_is_safe(
    bounds: Mapping[str, int], state: str, states: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    taken: set[str] = set()
    for name in FAST_PATH_METHODS:
        step = getattr(Express, name)

        def record_call(*arguments: object, name: str = name, step: object = step) -> None:
            taken.add(name)
            step(*arguments)  # type: ignore[operator]

        monkeypatch.setattr(Express, name, record_call)

    result = explore(chain_case({**ELECTED_BOUNDS, **bounds}, state=state).model)

    assert (result.complete, result.violation, result.missing) == (True, None, ())
    assert taken == {*FAST_PATH_METHODS}
    assert result.states == states


@pytest.mark.parametrize("lease_reads", [0, 1])
def test_a_local_read_is_safe_during_a_lease_renewal(lease_reads: int) -> None:
    """The lease may expire between the read and the check of the clock."""
    bounds = ELECTED_BOUNDS | {"swaps": 0, "reads": 1, "firings": 1, "proposers": 1}
    bounds["lease_reads"] = lease_reads

    with patch.object(
        Express, "is_read_unaffected", autospec=True, side_effect=Express.is_read_unaffected
    ) as is_read_unaffected:
        result = explore(chain_case(bounds, state="dictionary").model)

    assert (result.complete, result.violation, result.missing) == (True, None, ())
    changed_keys_by_call = [call.args[2] for call in is_read_unaffected.call_args_list]
    assert frozenset() in changed_keys_by_call


def test_a_heartbeat_lease_renewal_is_safe_with_a_competing_proposer() -> None:
    case = chain_case(
        ELECTED_BOUNDS | {"swaps": 0, "firings": 2}, extra=("heartbeats",), without=OPTIMIZATIONS
    )

    with patch.object(Heartbeats, "lease_renewed", autospec=True) as renewed:
        renewed.side_effect = ORIGINAL_LEASE_RENEWED
        result = explore(case.model)

    assert (result.complete, result.violation, result.missing) == (True, None, ())
    assert {call.args[0].uid for call in renewed.call_args_list} == {"A", "B"}


@pytest.mark.release
def test_a_lease_regained_while_a_slow_link_is_applied_is_safe() -> None:
    bounds = ELECTED_BOUNDS | {"slow": 1, "reads": 1, "firings": 1, "proposers": 1}
    case = chain_case(bounds, extra=("heartbeats",), without=OPTIMIZATIONS)
    regained = set()
    receive = Heartbeats.receive_lease_renewed

    def record_call(master: Heartbeats, *arguments: Any) -> None:
        before = master.lease
        receive(master, *arguments)
        if master.lease and not before:
            regained.add(master.is_applying)

    with patch.object(Heartbeats, "receive_lease_renewed", record_call):
        result = explore(case.model)

    assert (result.complete, result.violation, result.missing) == (True, None, ())
    assert regained == {True}


def test_a_follower_that_counts_the_masters_vote_is_safe() -> None:
    """The follower's client may get its reply before the master learns of the decision."""
    case = chain_case(ELECTED_BOUNDS | {"swaps": 0, "writes": 1}, extra=("heartbeats",))

    with patch.object(Express, "_count_masters_vote", autospec=True) as counted:
        counted.side_effect = ORIGINAL_COUNT_MASTERS_VOTE
        result = explore(case.model)

    assert (result.complete, result.violation, result.missing) == (True, None, ())
    assert {call.args[0].uid for call in counted.call_args_list} == {"B"}


def test_adding_pipelining_and_heartbeats_explores_all_default_strategies() -> None:
    model = chain_case(ELECTED_BOUNDS, extra=("pipelining", "heartbeats")).model

    explored = strategy_names_in(model.servers[0].runner.replica_class)  # type: ignore[attr-defined]

    assert explored == strategy_names(master=True)


def test_a_bug_in_the_fast_path_is_found() -> None:
    """The patch makes a follower send its vote without saving it."""
    with patch.object(Express, "_save_vote", lambda _: None):
        result = explore(chain_case(ELECTED_BOUNDS).model)

    assert result.violation is not None
    # Invariant number 8: state is durable before any message reveals it.
    assert result.violation.name == "I8 SavedBeforeSent"
