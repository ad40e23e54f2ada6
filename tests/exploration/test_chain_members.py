"""Model checking of membership changes: every order of events within small bounds."""

from typing import Any

import pytest
from tests.exploration.counterexamples import case_for_bug, find_counterexample

from multipaxos.composition import NOT_EXPLORED, STRATEGIES, compose, strategy_names
from multipaxos.instruments.exploration.chain.bounds import ChainBounds
from multipaxos.instruments.exploration.chain.model import ChainModel
from multipaxos.instruments.exploration.engine import explore
from multipaxos.instruments.exploration.roles.bounds import BoundsError


@pytest.mark.parametrize(
    "bounds, states, transitions, depth",
    [
        pytest.param({"joins": 1, "links": 3}, 671, 2_312, 23, id="a third is added"),
        pytest.param({"leaves": 1}, 447, 1_672, 14, id="one of three is removed"),
        pytest.param({"leaves": 1, "crashes": 1}, 2_829, 11_551, 16, id="with a crash in any step"),
        pytest.param({"joins": 1, "leaves": 1, "links": 3}, 526, 1_540, 23, id="one is replaced"),
        pytest.param({"losses": 1}, 1_129, 5_591, 16, id="one loses its memory"),
        pytest.param(
            {"servers": 2, "joins": 1, "leaves": 1, "links": 3, "crashes": 1, "writes": 1},
            70,
            103,
            7,
            id="the only one is replaced, with crashes",
        ),
    ],
)
def test_changes_of_the_members_are_safe(
    bounds: dict[str, int], states: int, transitions: int, depth: int
) -> None:
    strategies = strategy_names(master=False, without=NOT_EXPLORED)
    limits = ChainBounds(**{"servers": 3, "firings": 0, **bounds})  # type: ignore[arg-type]

    result = explore(ChainModel(limits, compose(strategies)))

    assert result.complete
    assert result.violation is None
    assert set(result.missing) <= {"a server restarts within a link"}
    assert (result.states, result.transitions, result.depth) == (states, transitions, depth)


def master_removal_model(**bounds: Any) -> ChainModel:
    """Return a model in which link 1 has elected a master, and an operator removes it."""
    optimizations = ("batching", "brevity", "group-commit")
    strategies = strategy_names(master=True, without=(*NOT_EXPLORED, *optimizations))
    limits = ChainBounds(master=True, elected=1, firings=0, leaves=1, **bounds)
    return ChainModel(limits, compose(strategies))


@pytest.mark.parametrize(
    "bounds, counts",
    [
        pytest.param({"reads": 1}, (3_138, 10_799, 16), id="while somebody reads"),
        pytest.param({"crashes": 1}, (1_648, 5_731, 15), id="with a crash in any step"),
    ],
)
def test_removing_the_master_is_safe(
    bounds: dict[str, int], counts: tuple[int, int, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The master must give up its lease before it proposes its removal, or leases overlap."""
    result = explore(master_removal_model(servers=2, links=3, **bounds))
    # The master no longer notices that a link ends its own lease.
    monkeypatch.setattr(STRATEGIES["master"], "_deposes_us", lambda *_: False)
    if_it_kept_its_lease = explore(master_removal_model(servers=2, links=3, **bounds))

    assert result.violation is None
    assert result.complete
    assert result.missing == ()
    assert (result.states, result.transitions, result.depth) == counts
    assert if_it_kept_its_lease.violation is not None
    assert if_it_kept_its_lease.violation.name == "I10 OneReader"


def test_the_search_ends_though_a_sole_master_needs_no_message_to_renew_its_lease() -> None:
    strategies = strategy_names(master=True, without=NOT_EXPLORED)
    model = ChainModel(ChainBounds(servers=1, master=True, reads=1), compose(strategies))

    assert explore(model, states_max=1_000).complete


@pytest.mark.release
@pytest.mark.parametrize(
    "bounds, states, transitions, depth",
    [
        pytest.param({"reads": 1}, 12_874, 94_299, 13, id="while somebody reads"),
        pytest.param({"crashes": 1}, 48_152, 401_945, 16, id="with a crash in any step"),
    ],
)
def test_three_servers_agree_on_the_removal_of_their_master(
    bounds: dict[str, int], states: int, transitions: int, depth: int
) -> None:
    """The search ends with the removal, before a successor is elected."""
    result = explore(master_removal_model(servers=3, links=2, **bounds))

    assert result.complete
    assert result.violation is None
    assert result.missing == ()
    assert (result.states, result.transitions, result.depth) == (states, transitions, depth)


@pytest.mark.parametrize(
    "name", ["memory-not-waited-out", "change-counts-early", "votes-before-named"]
)
def test_a_replay_shows_lost_disks_and_non_members(name: str) -> None:
    """Each *name* is a deliberate bug. Only the first needs a disk loss (a "wiped" event)."""
    events = case_for_bug(name).build_trace(find_counterexample(name))

    assert events[0].fields["about"]["bug"] == name
    assert any(event.kind == "wiped" for event in events) is (name == "memory-not-waited-out")


def test_bounds_that_leave_no_member_are_refused() -> None:
    with pytest.raises(BoundsError, match="the last member cannot leave"):
        ChainBounds(servers=1, leaves=1)
    with pytest.raises(BoundsError, match="joins must be from 0 to 1 here, not 2"):
        ChainBounds(servers=2, joins=2)
