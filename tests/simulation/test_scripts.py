"""Scripts and transactions against expiry, pauses and failovers, and the check that judges them."""

from collections.abc import Callable
from typing import Any

import pytest

from multipaxos.chain.evaluation import has_scripts
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.nemesis.fault_plan import FaultKind
from multipaxos.instruments.simulation.nemesis.focus import FOCUSES
from multipaxos.instruments.simulation.random_run import RandomRun, RunPlan
from multipaxos.instruments.simulation.workloads.timed_history import Unit, check_timed
from multipaxos.machines import execution
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.keyspace.quota import tally_of
from multipaxos.machines.pipelines import read_of
from multipaxos.machines.workspace import Workspace, conditions_of
from multipaxos.strategies.forwarding import Forwarding

Method = Callable[..., Any]


def run_of(seed: int, *, master: bool = True) -> RandomRun:
    """Return a run with scripts, as a campaign would play it."""
    plan = FOCUSES["scripts"].plan
    return RandomRun(RunPlan(seed=seed, focus="scripts", master=master, founded=True, **plan))


def stop_halfway(right: Method, machine: Any, kind: str, commands: Any, perform: Method) -> Any:
    """Perform only the first command of a transaction, but give the results of all."""

    def first(some: Any) -> Any:
        return [*perform(some[:1]), *[True] * len(some[1:])]

    return right(machine, kind, commands, first if kind == "TRANSACTION" else perform)


MISTAKES: dict[str, tuple[Any, str, Method]] = {
    "a half-applied unit": (execution, "_results", stop_halfway),
    "a slow script is not checked": (Workspace, "would_see_the_same", lambda *_: True),
}


def test_scripts_meet_pauses_and_failovers() -> None:
    """What their clients saw is linearizable."""
    runs = [run_of(seed) for seed in (3, 4)]

    results = [run.play() for run in runs]

    assert all(run.undecided is None for run in runs)
    assert any(result.failed_conditions for result in results)
    assert any(result.happened.get(FaultKind.PAUSE) for result in results)
    chains = (run.cluster.invariants.applied.model.prefixes for run in runs)
    assert any(len({one.master.uid for one in chain if one.master}) > 1 for chain in chains)


def test_scripts_that_several_servers_run_are_applied_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without a master, a server shares those that keep losing their link."""
    shared, receive = [], Forwarding.receive_forward

    def note(replica: Forwarding, envelope: Any, message: Any) -> None:
        shared.append(has_scripts(message.updates))
        receive(replica, envelope, message)

    monkeypatch.setattr(Forwarding, "receive_forward", note)
    runs = [run_of(seed, master=False) for seed in (3, 4)]

    for run in runs:
        run.play()

    assert all(run.undecided is None for run in runs)
    assert any(shared)


@pytest.mark.parametrize("name, first_seed", [*zip(MISTAKES, (0, 7), strict=True)])
def test_a_planted_mistake_is_caught(name: str, first_seed: int) -> None:
    """The same run without the mistake passes."""
    owner, method, wrong = MISTAKES[name]
    right = getattr(owner, method)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(owner, method, lambda *words, **named: wrong(right, *words, **named))
        found = ((seed, run_of(seed).violation()) for seed in range(first_seed, first_seed + 99))
        seed, violation = next(each for each in found if each[1] is not None)

    assert "fits nowhere" in str(violation)
    assert run_of(seed).violation() is None


def unit(at: float, *seen: Any, lost: float = 0.0) -> Unit:
    """Return a unit of a tenth of a second, on a chain whose clock has *lost* some seconds."""
    return Unit(
        name=str(at),
        seen=seen,
        link=round(10 * at),
        called_at=at,
        returned_at=at + 0.1,
        clock_from=at - lost,
        clock_to=at + 0.1 - lost,
    )


@pytest.mark.parametrize(
    "later, is_allowed",
    [
        (unit(0.5, (("PTTL", "k"), 500)), True),
        (unit(0.5, (("PTTL", "k"), 300)), False),
        (unit(0.5, (("PTTL", "k"), 700)), False),
        (unit(0.5, (("PTTL", "k"), 700), lost=0.2), True),
        (unit(0.5, (("PTTL", "k"), 500), (("PTTL", "k"), 499)), False),
        (unit(0.5, (("GET", "k"), None)), False),
        (unit(1.0, (("GET", "k"), None)), True),
        (unit(1.0, (("GET", "k"), "v")), True),
        (unit(1.0, (("GET", "k"), "v"), (("GET", "k"), None)), False),
        (unit(1.2, (("GET", "k"), "v")), False),
    ],
)
def test_a_key_expires_within_the_times_that_clients_saw(later: Unit, *, is_allowed: bool) -> None:
    """It was set for a second. It may live longer by what the chain's clock has lost."""
    history = [unit(0.0, (("SET", "k", "v", "PX", "1000"), True)), later]

    if is_allowed:
        check_timed(history)
    else:
        with pytest.raises(InvariantViolation, match="fits nowhere"):
            check_timed(history)


def test_the_conditions_of_a_script_name_its_keys_in_order() -> None:
    """The order of a set depends on the hash seed, and a seeded run must not."""
    keys = [f"key-{number:02}" for number in range(20)]
    workspace = Workspace(Dictionary(), tally_of(Dictionary().initial()))

    workspace.apply(("MGET", *reversed(keys)))

    (condition,) = conditions_of([workspace]) or []
    assert read_of(condition) == ("FINGERPRINT", *keys)
