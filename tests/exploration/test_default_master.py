"""The master that real servers run, with its fast path, in every order of events."""

from collections.abc import Mapping
from typing import Any
from unittest.mock import patch

import pytest

from multipaxos.composition import names_in, strategy_names
from multipaxos.instruments.exploration.chain.case import chain_case
from multipaxos.instruments.exploration.engine import explore
from multipaxos.speed.express import Express
from multipaxos.speed.heartbeats import Heartbeats

LED = {"master": 1, "elected": 1, "firings": 0, "writes": 0, "swaps": 1}
QUICK = ("brevity", "group-commit")
RENEWED = Heartbeats.lease_renewed
COUNTED = vars(Express)["_count_masters_vote"]
STEPS = ("_propose", "_vote", "_count")


@pytest.mark.parametrize(
    "bounds, state, states",
    [
        pytest.param({"links": 3}, "register", 8_368, id="a write and a renewal"),
        pytest.param({"reads": 1}, "dictionary", 7_408, id="a read beside it"),
        pytest.param({"crashes": 1}, "register", 16_430, id="a crash"),
        pytest.param({"servers": 3, "proposers": 1}, "register", 76_972, id="three servers"),
    ],
)
def test_the_default_master_is_safe(
    bounds: Mapping[str, int], state: str, states: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each step of the fast path is taken in some run."""
    taken: set[str] = set()
    for name in STEPS:
        step = getattr(Express, name)

        def note(*arguments: object, name: str = name, step: object = step) -> None:
            taken.add(name)
            step(*arguments)  # type: ignore[operator]

        monkeypatch.setattr(Express, name, note)

    found = explore(chain_case({**LED, **bounds}, state=state).model)

    assert (found.complete, found.violation, found.missing) == (True, None, ())
    assert taken == {*STEPS}
    assert found.states == states


def test_a_read_between_events_is_safe_beside_a_renewal() -> None:
    """The lease may run out between the read and the look at the clock."""
    bounds = LED | {"swaps": 0, "reads": 1, "firings": 1, "proposers": 1}

    with patch.object(Express, "avoids", autospec=True, side_effect=Express.avoids) as avoids:
        found = explore(chain_case(bounds, state="dictionary").model)

    assert (found.complete, found.violation, found.missing) == (True, None, ())
    assert any(call.args[2] == frozenset() for call in avoids.call_args_list)


def test_a_renewal_without_a_link_is_safe_beside_a_rival() -> None:
    """The request and its grant may come at any time, also after the rival's round has begun."""
    case = chain_case(LED | {"swaps": 0, "firings": 2}, extra=("heartbeats",), without=QUICK)

    with patch.object(Heartbeats, "lease_renewed", autospec=True) as renewed:
        renewed.side_effect = RENEWED
        found = explore(case.model)

    assert (found.complete, found.violation, found.missing) == (True, None, ())
    assert {call.args[0].uid for call in renewed.call_args_list} == {"A", "B"}


def test_a_lease_that_is_regained_during_a_long_link_is_safe() -> None:
    """The link may end at any time between the request, its grant, and a read."""
    bounds = LED | {"slow": 1, "reads": 1, "firings": 1, "proposers": 1}
    case, regained = chain_case(bounds, extra=("heartbeats",), without=QUICK), set()
    receive = Heartbeats.receive_lease_renewed

    def note(master: Heartbeats, *arguments: Any) -> None:
        before = master.lease
        receive(master, *arguments)
        if master.lease and not before:
            regained.add(master.is_applying)

    with patch.object(Heartbeats, "receive_lease_renewed", note):
        found = explore(case.model)

    assert (found.complete, found.violation, found.missing) == (True, None, ())
    assert regained == {True}


def test_a_follower_that_counts_the_masters_vote_is_safe() -> None:
    """Its client writes, and may have the answer before the master knows of the decision."""
    case = chain_case(LED | {"swaps": 0, "writes": 1}, extra=("heartbeats",))

    with patch.object(Express, "_count_masters_vote", autospec=True) as counted:
        counted.side_effect = COUNTED
        found = explore(case.model)

    assert (found.complete, found.violation, found.missing) == (True, None, ())
    assert {call.args[0].uid for call in counted.call_args_list} == {"B"}


def test_with_pipelining_and_heartbeats_nothing_is_left_out() -> None:
    """Those explorations are among the ones of added strategies."""
    model = chain_case(LED, extra=("pipelining", "heartbeats")).model

    explored = names_in(model.servers[0].stage.replica_class)  # type: ignore[attr-defined]

    assert explored == strategy_names(master=True)


def test_a_mistake_in_the_fast_path_is_found() -> None:
    """Here a follower sends its vote without saving it."""
    with patch.object(Express, "_save_vote", lambda _: None):
        found = explore(chain_case(LED).model)

    assert found.violation is not None
    assert found.violation.name == "I8 SavedBeforeSent"
