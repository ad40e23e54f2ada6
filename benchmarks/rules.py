"""
After how many random runs the specification's rules find each bug, and the invariants alone.

    python benchmarks/rules.py [--runs 40] [BUG ...]

The runs are those of ``multipaxos simulate --bug NAME``, with the seeds from 0 on.
"""

import argparse
import re
from contextlib import AbstractContextManager, ExitStack
from unittest.mock import PropertyMock, patch

from rich.console import Console

from multipaxos.instruments.bugs import BUGS, Bug
from multipaxos.instruments.invariants.names import STEPS_ALLOWED
from multipaxos.instruments.invariants.service_steps import ServiceSteps
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun
from multipaxos.instruments.simulation.servers import assembly
from multipaxos.instruments.simulation.servers.audit import Audit


def rules_alone() -> AbstractContextManager[object]:
    """Let a run go on when an invariant breaks."""
    stack = ExitStack()
    stack.enter_context(patch.object(assembly, "raise_it", lambda _: None))
    stack.enter_context(patch.object(Audit, "after_event", lambda *_: None))
    return stack


def invariants_alone() -> AbstractContextManager[object]:
    """Hold no run to the rules."""
    return patch.object(ServiceSteps, "lost", PropertyMock(return_value="off"), create=True)


def first_violation(bug: Bug, runs: int, *, of_rules: bool) -> str:
    """Return the number of the first run that finds *bug*, with the rule or invariant broken."""
    for seed in range(runs):
        plan = RunPlan(seed=seed, master=bug.master, bug=bug.name, **bug.plan)  # type: ignore[arg-type]
        with rules_alone() if of_rules else invariants_alone():
            violation = RandomRun(plan).violation()
        if violation is not None and (violation.name == STEPS_ALLOWED) == of_rules:
            return f"{seed + 1} ({_name_of(violation)})"
    return "none"


def _name_of(violation: InvariantViolation) -> str:
    rule = re.search('rule "(.*?)"', violation.explanation)
    return f"`{rule[1]}`" if rule else violation.name.split()[0]


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("bugs", nargs="*", default=[n for n in BUGS if not BUGS[n].plant])
    parser.add_argument("--runs", type=int, default=40)
    options = parser.parse_args()
    for name in options.bugs:
        found = (first_violation(BUGS[name], options.runs, of_rules=each) for each in (True, False))
        Console(soft_wrap=True).print(f"| `{name}` | {' | '.join(found)} |")


if __name__ == "__main__":
    main()
