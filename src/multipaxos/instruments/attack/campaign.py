"""Many runs against one program, until one fails; and the file that replays a failure."""

import math
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import zip_longest
from typing import Literal

import msgspec
from msgspec.structs import replace

from multipaxos.instruments.attack.lockstep import opts_in, stray_line
from multipaxos.instruments.attack.process import Program
from multipaxos.instruments.attack.protocol import (
    DETERMINISM,
    DIED,
    STUCK,
    TIME_LIMIT,
    Violation,
    shown,
)
from multipaxos.instruments.attack.run import Run, play, replay
from multipaxos.instruments.attack.services import SERVICES
from multipaxos.instruments.attack.shrink import needs_calm, script_of, shrink
from multipaxos.instruments.attack.steps import Event, ScheduleStep, Setup
from multipaxos.instruments.simulation.random_source import RandomSource

MARK = b'"multipaxos_attack"'
"""Every saved run holds this, so it may be overwritten."""

SIZES = (3, 3, 3, 3, 3, 4, 4, 5)
SMALL_RUNS_MAX = 150
"""The first fifth of the runs, up to this many, have the fewest nodes: that is easier to read."""

REPEATED_RUNS = 3
"""The first runs are played twice, to see whether the program is deterministic."""


@dataclass(kw_only=True)
class Outcome:
    """
    How many *runs* and *steps* an attack took, and what the clients got done in them.

    If the *last* run broke a rule, it was shrunk from *steps_before* steps. *undecided* counts the
    runs that were too hard to check.
    """

    last: Run
    runs: int = 0
    steps: int = 0
    undecided: int = 0
    summary: Counter[str] = field(default_factory=Counter)
    steps_before: int = 0

    def add(self, run: Run) -> None:
        """Count *run*."""
        self.runs += 1
        self.steps += len(run.steps)
        self.undecided += run.undecided
        self.summary.update(run.summary)
        self.last, self.steps_before = run, len(script_of(run))


def setups(base: Setup, runs: int, *, sizes: Sequence[int] = SIZES) -> Iterator[Setup]:
    """Yield the setups of *runs* runs, each with a seed of its own and one of the *sizes*."""
    for number in range(1, runs + 1):
        seed = f"{base.seed}/{number}"
        is_early = number <= min(math.ceil(runs / 5), SMALL_RUNS_MAX)
        nodes = min(sizes) if is_early else RandomSource(seed).choice("nodes", sizes)
        yield replace(base, seed=seed, nodes=nodes)


def campaign(
    program: Program,
    plan: Callable[[bool], Iterable[Setup]],
    *,
    shrinks: bool = True,
    on_progress: Callable[[str], None] = lambda _: None,
) -> Outcome:
    """
    Play runs until one fails, which it *shrinks* if it can. Raises CannotStartError.

    *plan* is told whether the program is in lockstep, and returns the runs or raises Violation.
    """
    outcome = Outcome(last=Run(setup=Setup(workload="consensus"), is_lockstep=False))
    try:
        is_lockstep = opts_in(program)
        planned = plan(is_lockstep)
    except Violation as violation:
        outcome.last.violation = violation
        return outcome
    for setup in planned:
        on_progress(f"Run {outcome.runs + 1}{'' if is_lockstep else ', in real time'}")
        # With --node-count, Maelstrom begins at n0, and programs for it rely on that.
        run = play(program, replace(setup, first=1 if is_lockstep else 0), lockstep=is_lockstep)
        if is_lockstep and run.violation is None and outcome.runs < REPEATED_RUNS:
            run = _repeated(program, run)
        outcome.add(run)
        if run.violation is not None:
            on_progress(f"Run {outcome.runs} fails; looking for a shorter one")
            if slip := _slip_in(program, run):
                outcome.last = slip
            elif is_lockstep and shrinks:
                outcome.last = _counterexample(program, run)
            break
    return outcome


def _slip_in(program: Program, run: Run) -> Run | None:
    """Return a failure of the plumbing that explains the failure of *run*, if there is one."""
    if run.violation is None or run.violation.rule in (DIED, STUCK, TIME_LIMIT):
        return None
    slip = next(filter(None, (stray_line(program, lines) for lines in run.inputs)), None)
    return None if slip is None else Run(setup=run.setup, is_lockstep=True, violation=slip)


def _counterexample(program: Program, run: Run) -> Run:
    assert run.violation is not None
    if run.violation.rule in (STUCK, DETERMINISM):
        return run  # Each attempt would wait for the timeout, or show something else.
    again = _repeated(program, run)
    if again.violation is None or again.violation.rule != run.violation.rule:
        return again
    return _repeated(program, shrink(program, run))


def _repeated(program: Program, run: Run) -> Run:
    """Return *run* again, from new processes and with their logs; it fails if it differs."""
    program.end_idle()
    settles = run.violation is None or needs_calm(run)
    steps = run.steps[: run.calm_from] if settles else run.steps
    again = replay(program, run.setup, steps, settles=settles, watched=True)
    difference = _first_difference(run.events, again.events)
    if difference is None and run.violation is not None and again.violation is None:
        difference = f"this did not happen again: {run.violation.sentence}"
    if difference is not None:
        again.violation = Violation(
            DETERMINISM,
            f"the same run went differently the second time: {difference}\nA node in lockstep "
            "must take the time from now and its randomness from seed, and keep nothing from one "
            "init to the next.",
            log=run.violation.log if run.violation else (),
        )
    return again


def _first_difference(first: Sequence[Event], second: Sequence[Event]) -> str | None:
    for (step, one), (_, other) in zip_longest(
        _outputs(first), _outputs(second), fillvalue=(0, None)
    ):
        lines = [event.message if event else None for event in (one, other)]
        if lines[0] != lines[1]:
            before, after = (shown(line) if line else "nothing" for line in lines)
            where = f"in step {step}" if step else "at the start"
            return f"{where}, the line\n  {before}\nbecame\n  {after}"
    return None


def _outputs(events: Sequence[Event]) -> Iterator[tuple[int, Event]]:
    steps = 0
    for event in events:
        steps += event.kind == "step"
        if event.kind == "output":
            yield steps, event


class Saved(msgspec.Struct, kw_only=True, omit_defaults=True):
    """
    A failure in a file.

    A run in lockstep has its *steps*. One in real time cannot be replayed, so it has its *events*
    instead, with the *rule* that it broke and the *sentence* about that.
    """

    multipaxos_attack: Literal[1]
    setup: Setup
    steps: tuple[ScheduleStep, ...] = ()
    events: tuple[Event, ...] | None = None
    rule: str = ""
    sentence: str = ""

    def __post_init__(self) -> None:
        names = (*self.setup.names, *SERVICES)
        for event in self.events or ():
            lacks_step = event.kind == "step" and event.step is None
            lacks_message = event.kind == "output" and event.message is None
            is_banner = event.kind in ("wires", "calm")
            if lacks_step or lacks_message or not (is_banner or event.node in names):
                raise ValueError(f"the event at {event.at:g} s is damaged")


def to_file(run: Run) -> bytes:
    """Return the failed *run* as the contents of a file."""
    assert run.violation is not None
    saved = Saved(
        multipaxos_attack=1,
        setup=run.setup,
        steps=script_of(run) if run.is_lockstep else (),
        events=None if run.is_lockstep else tuple(run.events),
        rule=run.violation.rule,
        sentence=run.violation.sentence,
    )
    return msgspec.json.format(msgspec.json.encode(saved), indent=1) + b"\n"


def from_file(program: Program, saved: Saved) -> Run:
    """Replay *saved* on *program*. If its steps do no harm any more, calm follows."""
    if saved.events is not None:
        violation = Violation(saved.rule, saved.sentence)
        return Run(
            setup=saved.setup, is_lockstep=False, events=[*saved.events], violation=violation
        )
    run = replay(program, saved.setup, saved.steps, settles=True, watched=True)
    return _slip_in(program, run) or run
