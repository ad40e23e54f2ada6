"""Tests the sequence diagram that ``multipaxos simulate`` draws for a violated invariant."""

import pickle

from multipaxos.instruments.cli.simulate_diagram import draw_violation
from multipaxos.instruments.cli.simulated_storage import build_run
from multipaxos.instruments.invariants.names import HARMLESS_COPY, PROMISE_KEPT
from multipaxos.instruments.invariants.violation import server_violation
from multipaxos.instruments.simulation.plan import RunPlan


def test_a_violation_at_a_link_without_any_traced_step_is_drawn() -> None:
    """A user's protocol extension may violate an invariant with its first step on a link."""
    plan = RunPlan(seed=1, seconds=1, faults="none", founded=True, traced=True)
    run = build_run(plan)
    run.play()
    violation = server_violation(
        PROMISE_KEPT,
        link=999,
        server="A",
        action='forgets "x, y: z"',
        why=", which it had accepted",
    )
    violation = pickle.loads(pickle.dumps(violation))  # noqa: S301 - as from a worker process
    event_fields = violation.traced
    run.cluster.servers["A"].trace.record("violated", event_fields)

    drawn = "\n".join(map(str, draw_violation(run.cluster.trace.events, plan, violation, width=80)))

    assert 'HERE: forgets "x, y: z"' in drawn
    assert "I3 PromiseKept is broken" in drawn


def test_a_long_reason_for_a_halt_takes_few_rows_whatever_its_punctuation() -> None:
    plan = RunPlan(seed=1, seconds=1, faults="none", founded=True, traced=True)
    run = build_run(plan)
    run.play()
    violation = server_violation(HARMLESS_COPY, link=None, server="A", action="halts")
    run.cluster.servers["A"].trace.halted("No. 7: full" + " advice" * 100)
    run.cluster.servers["A"].trace.record("violated", violation.traced)

    rows = [*map(str, draw_violation(run.cluster.trace.events, plan, violation, width=80))]

    assert any("No. 7: full" in row for row in rows)
    assert sum("advice" in row for row in rows) == 4
