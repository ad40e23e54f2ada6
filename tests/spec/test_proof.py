"""Z3 proves the protocol in spec/ safe for every cluster size, and the proof is not vacuous."""

import inspect

import pytest
import z3
from spec import invariants, proof, rules

from multipaxos.chain.settings import Settings

RULES_AND_STEPS = [(rule, step) for step in proof.STEPS for rule in proof.rules_of(step)]


def test_every_obligation_is_proved() -> None:
    verdicts = {name: proof.is_proved(facts) for name, facts in proof.obligations()}

    assert [name for name, is_proved in verdicts.items() if not is_proved] == []
    # "one_reader": no two servers consider their leases valid at the same instant.
    assert {"agreement after decide", "one_reader", "reads_are_fresh"} <= verdicts.keys()


def test_every_claim_is_assumed_or_proved() -> None:
    claims = [
        name
        for name, function in inspect.getmembers(invariants, inspect.isfunction)
        if function.__annotations__.get("return") == "bool"
    ]

    inductive_invariants = proof.ARGUMENT
    clock_lemmas = proof.CLOCKS
    assert claims == sorted([*proof.ASSUMED, "is_founded", *inductive_invariants, *clock_lemmas])


def test_the_initial_state_is_satisfiable() -> None:
    spec = proof.small_world(servers=2, links=3, numbers=3)  # Proposal numbers.
    spec.logic.reset()

    # `before` holds the invariants before a step, and `work` is Z3's resource limit.
    facts = [*spec.before.values(), spec.say("is_founded")]
    assert proof.solve(facts, work=proof.SEARCH) is not None


@pytest.mark.parametrize("step", proof.STEPS)
def test_each_steps_preconditions_are_satisfiable(step: str) -> None:
    assert proof.is_possible(step)


@pytest.mark.parametrize("rule, step", [*RULES_AND_STEPS, ("quorums_overlap", "propose")])
def test_each_rule_is_needed_in_every_step_that_uses_it(rule: str, step: str) -> None:
    assert proof.broken_without(rule, step) in proof.ARGUMENT


def test_each_rule_has_a_description() -> None:
    assert {rule for rule, _ in RULES_AND_STEPS} == rules.RULES.keys()


def test_the_lease_proof_fails_with_half_the_clock_drift_margin(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The proof reads the service's own formula, which must allow for two drifting clocks."""
    # held_lease_seconds is how long a master relies on its own lease.
    half = property(lambda settings: settings.lease_seconds * (1 - settings.clock_rate_error))
    monkeypatch.setattr(Settings, "held_lease_seconds", half)
    spec = proof.Specification()

    claim = spec.suppose("master_stops_in_time")

    assert proof.solve([*spec.conditions(), z3.Not(claim)]) is not None


def test_a_circular_argument_is_refused() -> None:
    """After a step, an invariant may rely only on invariants that are proved before it."""
    with pytest.raises(AssertionError, match="circle"):
        # "tenure" is an invariant about leases, and the prime means "after the step".
        proof.Specification().facts("tenure'", "agreement")


def test_a_solver_timeout_raises_an_error() -> None:
    spec = proof.Specification()

    with pytest.raises(TimeoutError):
        proof.solve([*spec.before.values(), z3.Not(spec.suppose("one_reader"))], work=1)
