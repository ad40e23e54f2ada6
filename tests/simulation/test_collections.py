"""Runs on lists and sorted sets, whose results are judged by rules of their own."""

from dataclasses import replace

import pytest
from tests.simulation.test_focus import breaks, plan_of

from multipaxos.chain import ledger
from multipaxos.instruments.simulation.random_run import RandomRun
from multipaxos.machines.collections import kinds, tree
from multipaxos.machines.keyspace.pages import key_count


@pytest.mark.parametrize("seed", [2, 3, 6])
def test_lists_and_sorted_sets_stay_linearizable_under_faults(seed: int) -> None:
    """The runs have faults, answers and pages, or they would show nothing."""
    run = RandomRun(plan_of("collections", seed, master=seed % 2 == 0))

    result = run.play()

    states = [prefix.value for prefix in run.cluster.invariants.applied.model.prefixes]
    assert result.happened
    assert result.answered > 30
    assert run.undecided is None
    assert any(len(state) > key_count(state) + 3 for state in states)


@pytest.mark.parametrize(
    "owner, name, mistake, first",
    [
        (tree, "bisect_right", lambda *_: 1, 6),
        (kinds, "_by_score", lambda line: f"s{line[-16:]}{line[8:10]}", 3),
        (ledger, "TAKEN_BYTES_MAX", ledger.RESULT_CHARACTERS_MAX, 6),
    ],
    ids=["always the same page", "a member is cut off", "a popped element is forgotten"],
)
def test_a_mistake_that_all_servers_share_is_found(
    owner: object, name: str, mistake: object, first: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The servers agree with each other, so only the plain rules can tell."""
    monkeypatch.setattr(owner, name, mistake)

    found = (breaks(plan_of("collections", seed, master=False)) for seed in range(first, 30))

    assert "I11 Linearizable" in found


def test_a_machine_without_collections_gets_its_usual_commands() -> None:
    """The user may name a register, or a chain of the first release."""
    plan = plan_of("collections", 1, seconds=0.3)

    for other in (replace(plan, state="register"), replace(plan, inherited=True)):
        assert not other.uses_collections
        assert breaks(other) is None
