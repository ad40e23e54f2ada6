"""
How fast the simulator is: ``python benchmarks/simulator.py``.

Three servers, calm, one core. Simulated seconds per real second at one request a second; delivered
messages per real second at a rate at which the clients always wait for an answer. Every invariant
is checked, as always; and each run is repeated with the trace on, to see what that costs.
"""

import argparse
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from compileall import compile_dir
from dataclasses import dataclass, replace
from pathlib import Path

from rich.console import Console
from rich.table import Table

from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun, RunResult

IDLE = RunPlan(seed=1, faults="calm", founded=True, rate=1.0, seconds=600.0)
BUSY = RunPlan(seed=1, faults="calm", founded=True, rate=1000.0, clients=8, seconds=20.0)

TARGETS = {"one request a second": 1_000, "saturated": 40_000}
"""Simulated seconds, and delivered messages, per real second."""

ROOT = Path(__file__).parents[1]
COMPARED = ("simulate", "--seed", "1", "--seconds", "10000", "--faults", "calm")
"""The command that ``--against`` times."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Measurement:
    """What came of a run, and the processor time that it took, the best of several times."""

    result: RunResult
    seconds: float


def measure(plan: RunPlan, *, repeat: int) -> Measurement:
    """Play *plan* *repeat* times."""
    best: Measurement | None = None
    for _ in range(repeat):
        run = RandomRun(plan)
        began = time.process_time()
        result = run.play()
        seconds = time.process_time() - began
        if best is None or seconds < best.seconds:
            best = Measurement(result=result, seconds=seconds)
    assert best is not None
    return best


def rows(*, repeat: int, share: float) -> list[tuple[str, ...]]:
    """Measure everything; *share* of the usual length."""
    found: list[tuple[str, ...]] = []
    for load, usual in (("one request a second", IDLE), ("saturated", BUSY)):
        for master in (False, True):
            plan = replace(usual, master=master, seconds=usual.seconds * share)
            plain = measure(plan, repeat=repeat)
            traced = measure(replace(plan, traced=True), repeat=repeat)
            found.append(
                (
                    load,
                    "master" if master else "plain",
                    f"{plain.result.seconds / plain.seconds:,.0f}",
                    f"{plain.result.delivered / plain.seconds:,.0f}",
                    f"{plain.result.answered / plain.seconds:,.0f}",
                    f"{traced.seconds / plain.seconds:.1f}",
                )
            )
    return found


def processor_seconds(sources: Sequence[Path]) -> list[float]:
    """
    Return the processor time of the COMPARED command with the packages in each of the *sources*.

    The runs share one core, so a machine whose speed drifts slows them alike.
    """
    os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})
    words = [sys.executable, "-m", "multipaxos", *COMPARED]
    silent = [(os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_WRONLY, 0)]
    pids = [
        os.posix_spawn(
            words[0], words, {**os.environ, "PYTHONPATH": str(source)}, file_actions=silent
        )
        for source in sources
    ]
    ends = [os.wait4(pid, 0) for pid in pids]
    if failed := max(status for _, status, _ in ends):
        raise subprocess.CalledProcessError(failed, words)
    return [usage.ru_utime + usage.ru_stime for _, _, usage in ends]


def compare(commit: str, *, repeat: int) -> str:
    """Time this checkout beside *commit*, and return the median ratio."""
    archive = subprocess.run(  # noqa: S603 - the user's own git
        ["git", "archive", commit, "src"],  # noqa: S607
        cwd=ROOT,
        stdout=subprocess.PIPE,
        check=True,
    )
    with tempfile.TemporaryDirectory() as directory:
        subprocess.run(["tar", "x"], cwd=directory, input=archive.stdout, check=True)  # noqa: S607
        sources = (ROOT / "src", Path(directory, "src"))
        for source in sources:
            compile_dir(source, quiet=1)
        turns = [processor_seconds(sources) for _ in range(repeat)]
    here, there = sorted(turns, key=lambda turn: turn[0] / turn[1])[repeat // 2]
    return f"{here:.2f} s here, {there:.2f} s at {commit}: {here / there:.2f} times as long"


def main() -> None:
    """Measure, and print a table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--repeat", type=int, default=3, help="take the best of so many runs")
    parser.add_argument("--share", type=float, default=1.0, help="of the usual length")
    parser.add_argument("--against", metavar="COMMIT", help="only compare with that commit")
    options = parser.parse_args()
    if options.repeat < 1 or not 0 < options.share <= 1:
        parser.error("--repeat must be 1 or more, --share above 0 and at most 1")
    console = Console(file=sys.stdout)
    if options.against is not None:
        try:
            console.print(compare(options.against, repeat=options.repeat))
        except subprocess.CalledProcessError:
            parser.error(f"cannot run the simulator of {options.against}")
        return
    table = Table(title="three servers, calm, per real second on one core", box=None)
    for name in ("load", "servers", "simulated s", "messages", "requests", "trace costs x"):
        table.add_column(name, justify="left" if name in {"load", "servers"} else "right")
    for row in rows(repeat=options.repeat, share=options.share):
        table.add_row(*row)
    console.print(table)
    console.print(
        f"wanted: {TARGETS['one request a second']:,} simulated s at one request a second, "
        f"{TARGETS['saturated']:,} messages at any rate"
    )


if __name__ == "__main__":
    main()
