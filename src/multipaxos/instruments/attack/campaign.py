"""
Tests a user's program under faults, run after run, until a run fails; saves and replays failures.

Only runs in lockstep can be shrunk and replayed.
"""

import math
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import zip_longest
from typing import Literal

import msgspec
from msgspec.structs import replace

from multipaxos.instruments.attack.lockstep import find_output_between_events, supports_lockstep
from multipaxos.instruments.attack.process import Program
from multipaxos.instruments.attack.protocol import (
    DETERMINISM,
    DIED,
    STUCK,
    TIME_LIMIT,
    Message,
    Violation,
    describe_output,
)
from multipaxos.instruments.attack.run import AttackRun, replay, run_from_seed
from multipaxos.instruments.attack.services import SERVICES
from multipaxos.instruments.attack.shrink import is_liveness_failure, shrink, steps_to_reproduce
from multipaxos.instruments.attack.steps import Event, ScheduleStep, Setup
from multipaxos.instruments.simulation.random_source import RandomSource
from multipaxos.trace import printable

FILE_MARKER = b'"multipaxos_attack"'
"""Identifies a file as a saved run, which is safe to overwrite."""

CLUSTER_SIZES = (3, 3, 3, 3, 3, 4, 4, 5)
SMALL_RUNS_MAX = 150
"""The first fifth of the runs, up to this many, have the fewest nodes: that is easier to read."""

REPEATED_RUNS = 3
"""How many initial runs are executed twice, to check that the program is deterministic."""

DETERMINISM_ADVICE = (
    "A server must not read the real clock, and must keep all of its state in its object, not in "
    "global or class variables. With a starter, only the module random and Math.random are safe "
    'sources of random numbers. Without a starter, use the "seed" of the start event.'
)


@dataclass(kw_only=True)
class CampaignResult:
    """The totals of a campaign, and its last run."""

    last_run: AttackRun
    runs: int = 0
    steps: int = 0
    undecided: int = 0
    """The number of runs whose history was too hard to check."""
    summary: Counter[str] = field(default_factory=Counter)
    """The workload's counters, such as requests served."""
    steps_before_shrinking: int = 0
    """The original length of the last run, which is shrunk if it failed."""

    def add(self, run: AttackRun) -> None:
        """Count *run*."""
        self.runs += 1
        self.steps += len(run.steps)
        self.undecided += run.undecided
        self.summary.update(run.summary)
        self.last_run = run
        self.steps_before_shrinking = len(steps_to_reproduce(run))


def generate_setups(
    base: Setup, runs: int, *, sizes: Sequence[int] = CLUSTER_SIZES
) -> Iterator[Setup]:
    """Yield the setups of *runs* runs, each with a seed of its own and one of the *sizes*."""
    for number in range(1, runs + 1):
        seed = f"{base.seed}/{number}"
        is_early = number <= min(math.ceil(runs / 5), SMALL_RUNS_MAX)
        nodes = min(sizes) if is_early else RandomSource(seed).choice("nodes", sizes)
        yield replace(base, seed=seed, nodes=nodes)


def run_campaign(
    program: Program,
    plan: Callable[[bool], Iterable[Setup]],
    *,
    shrinks: bool = True,
    on_progress: Callable[[str], None] = lambda _: None,
) -> CampaignResult:
    """
    Execute runs until one fails; with *shrinks*, try to shorten it. Raises CannotStartError.

    *plan* receives whether the program supports lockstep. It returns setups or raises Violation.
    """
    empty_run = AttackRun(setup=Setup(workload="consensus"), is_lockstep=False)
    outcome = CampaignResult(last_run=empty_run)
    try:
        is_lockstep = supports_lockstep(program)
        planned = plan(is_lockstep)
    except Violation as violation:
        outcome.last_run.violation = violation
        return outcome
    mode_suffix = "" if is_lockstep else ", in real time"
    # With --node-count, Maelstrom begins at n0, and programs for it rely on that.
    first_node = 1 if is_lockstep else 0
    for setup in planned:
        on_progress(f"Run {outcome.runs + 1}{mode_suffix}")
        run = run_from_seed(program, replace(setup, first=first_node), lockstep=is_lockstep)
        if is_lockstep and run.violation is None and outcome.runs < REPEATED_RUNS:
            run = _check_determinism(program, run)
        outcome.add(run)
        if run.violation is not None:
            on_progress(f"Run {outcome.runs} fails; looking for a shorter one")
            if protocol_error := _find_protocol_error(program, run):
                outcome.last_run = protocol_error
            elif is_lockstep and shrinks:
                outcome.last_run = _counterexample(program, run)
            break
    return outcome


def _find_protocol_error(program: Program, run: AttackRun) -> AttackRun | None:
    """Return a run with a lockstep protocol error that explains the failure of *run*, if any."""
    if run.violation is None or run.violation.rule in (DIED, STUCK, TIME_LIMIT):
        return None
    for lines in run.inputs:
        protocol_error = find_output_between_events(program, lines)
        if protocol_error is not None:
            return AttackRun(setup=run.setup, is_lockstep=True, violation=protocol_error)
    return None


def _counterexample(program: Program, run: AttackRun) -> AttackRun:
    assert run.violation is not None
    if run.violation.rule in (STUCK, DETERMINISM):
        return run  # Each attempt would wait for the timeout, or show something else.
    rerun = _check_determinism(program, run)
    if rerun.violation is None or rerun.violation.rule != run.violation.rule:
        return rerun
    return _check_determinism(program, shrink(program, run))


def _check_determinism(program: Program, run: AttackRun) -> AttackRun:
    """Replay *run* in new processes, with logs. Return the rerun, which fails if it differs."""
    program.end_idle()  # Idle processes would otherwise be reused.
    checks_liveness = run.violation is None or is_liveness_failure(run)
    steps = run.steps[: run.fault_free_from] if checks_liveness else run.steps
    rerun = replay(program, run.setup, steps, checks_liveness=checks_liveness, collects_logs=True)
    difference = _first_difference(run.events, rerun.events)
    if difference is None and run.violation is not None and rerun.violation is None:
        difference = f"this did not happen again: {run.violation.explanation}"
    if difference is not None:
        log = run.violation.log if run.violation else ()
        rerun.violation = Violation(DETERMINISM, f"{difference}\n{DETERMINISM_ADVICE}", log=log)
    return rerun


def _first_difference(first: Sequence[Event], second: Sequence[Event]) -> str | None:
    pairs = zip_longest(_outputs(first), _outputs(second), fillvalue=(0, None))
    for (step, first_event), (_, second_event) in pairs:
        first_line = first_event.message if first_event else None
        second_line = second_event.message if second_event else None
        if first_line != second_line:
            where = f"in step {step}" if step else "at the start"
            before = _describe_line(first_line)
            after = _describe_line(second_line)
            return f"{where}, the first time\n  {before}\nand the second time\n  {after}"
    return None


def _describe_line(line: Message | None) -> str:
    return (
        "nothing more happened"
        if line is None
        else f"{printable(line.src)} {describe_output(line)}"
    )


def _outputs(events: Sequence[Event]) -> Iterator[tuple[int, Event]]:
    steps = 0
    for event in events:
        if event.kind == "step":
            steps += 1
        elif event.kind == "output":
            yield steps, event


class SavedFailure(msgspec.Struct, kw_only=True, omit_defaults=True):
    """
    The file format of a failed run.

    A lockstep run stores its *steps*. A real-time run cannot be replayed, so it stores its *events*
    instead, with the *rule* that it broke and a *sentence* that explains how.
    """

    multipaxos_attack: Literal[1]
    setup: Setup
    steps: tuple[ScheduleStep, ...] = ()
    events: tuple[Event, ...] | None = None
    rule: str = ""
    sentence: str = ""

    def __post_init__(self) -> None:
        names = (*self.setup.names, *SERVICES)  # The nodes, and Maelstrom's services, like lin-kv.
        for event in self.events or ():
            lacks_step = event.kind == "step" and event.step is None
            lacks_message = event.kind == "output" and event.message is None
            # "wires" is a change of partitions, and "calm" is the start of the fault-free phase.
            is_cluster_wide = event.kind in ("wires", "calm")
            if lacks_step or lacks_message or not (is_cluster_wide or event.node in names):
                raise ValueError(f"the event at {event.at:g} s is damaged")


def encode_failure(run: AttackRun) -> bytes:
    """Return the failed *run* as the contents of a file."""
    assert run.violation is not None
    steps = steps_to_reproduce(run) if run.is_lockstep else ()
    events = None if run.is_lockstep else tuple(run.events)
    saved = SavedFailure(
        multipaxos_attack=1,
        setup=run.setup,
        steps=steps,
        events=events,
        rule=run.violation.rule,
        sentence=run.violation.explanation,
    )
    return msgspec.json.format(msgspec.json.encode(saved), indent=1) + b"\n"


def replay_saved_failure(program: Program, saved: SavedFailure) -> AttackRun:
    """Replay *saved* on *program*. If its steps no longer fail, check progress without faults."""
    if saved.events is not None:
        violation = Violation(saved.rule, saved.sentence)
        return AttackRun(
            setup=saved.setup, is_lockstep=False, events=[*saved.events], violation=violation
        )
    run = replay(program, saved.setup, saved.steps, checks_liveness=True, collects_logs=True)
    return _find_protocol_error(program, run) or run
