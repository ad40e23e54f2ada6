"""
Simulated runs take every step of the specification in spec/, and satisfy its predicates.

The "windows" profile keeps several links in flight, so that some get ``early`` (pipelined) votes.
"""

from collections import Counter
from collections.abc import Iterable
from dataclasses import replace
from itertools import chain, combinations
from typing import Any

import pytest
from spec import invariants, proof

from composable_paxos import ProposalID
from multipaxos.instruments.invariants.service_refinement import ServiceRefinementChecker
from multipaxos.instruments.invariants.specification import rules
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun

PIPELINING_PLAN = RunPlan(seed=1, master=True, focus="windows", seconds=6, spares=1)


def refinement_checker(run: RandomRun) -> ServiceRefinementChecker:
    """Return the checker of the current chain of *run*."""
    cluster = run.cluster
    assert cluster.audit is not None
    return cluster.audit.spec_checker("A", cluster.chains.current.name)


def test_random_runs_take_every_step_of_the_specification(monkeypatch: pytest.MonkeyPatch) -> None:
    taken: Counter[str] = Counter()

    def counting_wrapper(name: str) -> Any:
        step = getattr(rules.World, name)

        def take(*arguments: object) -> None:
            step(*arguments)
            taken[name] += 1

        return take

    for name in proof.STEPS:
        monkeypatch.setattr(rules.World, name, counting_wrapper(name))

    for seed in range(10):
        RandomRun(replace(PIPELINING_PLAN, seed=seed)).play()
        if len(taken) == len(proof.STEPS):
            break

    assert sorted(taken) == sorted(proof.STEPS)


def test_what_is_assumed_and_proved_is_true_after_a_run(monkeypatch: pytest.MonkeyPatch) -> None:
    """Python evaluates the predicates here, which cross-checks their translation for the solver."""
    runs = (
        RandomRun(replace(PIPELINING_PLAN, seed=seed, seconds=2, founded=True))
        for seed in range(10)
    )
    checkers = (refinement_checker(run) for run in runs if run.play().links)
    checker = next(candidate for candidate in checkers if any(v.early for v in candidate.chain))
    links = [checker.chain[0], *checker.chain[0].descendants()]
    servers = [*checker.servers.values()]
    sizes = range(len(servers) + 1)
    domains: dict[object, Iterable[object]] = {
        invariants.Link: links,  # type: ignore[attr-defined]
        invariants.Server: servers,  # type: ignore[attr-defined]
        invariants.Quorum: [frozenset(q) for n in sizes for q in combinations(servers, n)],  # type: ignore[attr-defined]
        # The lease renewals that servers have requested or granted.
        invariants.Renewal: {r for s in servers for r in s.asked | s.granted},  # type: ignore[attr-defined]
        # No proposal, the master's reserved number, and the numbers of all Accepts.
        ProposalID: {rules.NONE, rules.ONE, *chain.from_iterable(v.requests for v in links)},
    }
    monkeypatch.setattr(invariants, "every", domains.__getitem__)

    claims = (*proof.ASSUMED, *proof.INVARIANTS, *proof.LEMMAS)

    assert [name for name in claims if not getattr(invariants, name)(checker)] == []
