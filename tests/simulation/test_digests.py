"""Tests that a simulation's seed determines its trace exactly, on every host and Python."""

import os
import re
import subprocess
import sys
from dataclasses import replace
from hashlib import sha256
from pathlib import Path

import pytest

from multipaxos.chain.messages import CURRENT_RELEASE
from multipaxos.instruments.cli.simulated_storage import disk_factory
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun
from multipaxos.trace.file import format_line

DIGESTS_FILE = Path(__file__).with_name("digests.txt")
"""
A line for each run: the SHA-256 of its whole trace, and the command.

After an intended change of the traces or of the random choices, run ``pytest --rewrite-digests``.
"""

CURRENT_VERSION_PATTERN = re.compile(
    rf'(?<="release": ){CURRENT_RELEASE}\b|(?<="machine_version": ){CURRENT_RELEASE}\b'
)

PLANS = tuple(
    RunPlan(
        seed=seed,
        faults=faults,
        master=master,
        servers=servers,
        storage=storage,
        state=state_machine,
        seconds=30,
        traced=True,
    )
    for seed, faults, master, servers, storage, state_machine in (
        (1, "none", False, 3, "simulated", "register"),
        (1, "none", True, 5, "simulated", "register"),
        (2, "calm", False, 5, "simulated", "register"),
        (2, "calm", True, 3, "simulated", "register"),
        (3, "rough", False, 3, "simulated", "register"),
        (4, "rough", True, 3, "simulated", "register"),
        (5, "rough", True, 5, "simulated", "register"),
        (6, "cruel", False, 3, "simulated", "register"),
        (7, "cruel", True, 3, "simulated", "dictionary"),
        (8, "cruel", True, 5, "simulated", "register"),
        (9, "cruel", True, 3, "log", "register"),
        (10, "rough", False, 5, "log", "dictionary"),
    )
)


def digest(plan: RunPlan) -> str:
    """Return the digest of the trace of *plan*."""
    run = RandomRun(plan, disks=disk_factory(plan))
    run.play()
    assert len(run.cluster.trace.events) > 300
    # A new version of the state machine changes nothing but these numbers.
    text = "\n".join(map(format_line, run.cluster.trace.events))
    return sha256(CURRENT_VERSION_PATTERN.sub("", text).encode()).hexdigest()


def pinned_digests() -> dict[str, str]:
    """Return the digests that the file holds, by command."""
    lines = DIGESTS_FILE.read_text(encoding="ascii").splitlines()
    return {command: value for value, _, command in (line.partition(" ") for line in lines)}


def test_every_trace_matches_its_pinned_digest(request: pytest.FixtureRequest) -> None:
    """A mismatch means changed behaviour, a changed trace format, or nondeterminism."""
    digests = {plan.command_line(): digest(plan) for plan in PLANS}
    if request.config.getoption("--rewrite-digests"):
        lines = [f"{value} {command}\n" for command, value in digests.items()]
        DIGESTS_FILE.write_text("".join(lines), encoding="ascii")

    assert digests == pinned_digests(), "after a wanted change: pytest --rewrite-digests"


def test_the_same_seed_gives_the_same_trace_and_another_does_not() -> None:
    plan = replace(PLANS[8], seconds=10)

    assert digest(plan) == digest(plan)
    assert digest(plan) != digest(replace(plan, seed=8))


def test_a_trace_does_not_depend_on_the_order_of_sets() -> None:
    program = (
        "from tests.simulation.test_digests import PLANS, digest\n"
        "for plan in PLANS[4:9]: print(digest(plan), plan.command_line())\n"
    )

    output = subprocess.run(
        [sys.executable, "-c", program],
        env={**os.environ, "PYTHONHASHSEED": "4711"},
        cwd=Path(__file__).parents[2],
        capture_output=True,
        text=True,
        check=True,
        timeout=60,
    ).stdout

    assert output.splitlines() == DIGESTS_FILE.read_text(encoding="ascii").splitlines()[4:9]
