"""What ``multipaxos attack`` prints about its runs."""

import sys
import textwrap

from rich.console import Console
from rich.text import Text

from multipaxos.instruments.attack.campaign import Outcome
from multipaxos.instruments.attack.picture import clients_view, excerpt, scene_of
from multipaxos.instruments.attack.protocol import DETERMINISM, LINEARIZABILITY, PROGRESS, STUCK
from multipaxos.instruments.attack.run import Run
from multipaxos.instruments.attack.shrink import script_of
from multipaxos.instruments.attack.steps import Action
from multipaxos.instruments.course.milestones import MILESTONES
from multipaxos.instruments.diagram.text import draw_text, legend
from multipaxos.trace import printable
from multipaxos.trace.colours import GREEN, RED
from multipaxos.trace.words.values import counted

WIDTH = 100
WIDTH_MAX = 160
ROWS_MAX = 50


def tell_success(console: Console, outcome: Outcome, *, milestone: int | None) -> None:
    """Print that no run broke a rule, and how much happened in them."""
    mode = "lockstep" if outcome.last.is_lockstep else "real time, without crashes"
    done = ", ".join(f"{count:,} {what}" for what, count in outcome.summary.items() if count)
    console.print(f"{counted(outcome.runs, 'run')} in {mode}: {outcome.steps:,} steps, {done}.")
    if outcome.undecided:
        hard = counted(outcome.undecided, "run")
        console.print(f"Undecided: the history of {hard} was too hard to check.", style="bold")
        return
    runs_due = 0 if milestone is None else sum(MILESTONES[milestone - 1].runs.values())
    if outcome.runs < runs_due:
        console.print(f"No rule was broken, but passing the milestone takes {runs_due:,} runs.")
        return
    verdict = "No rule was broken." if milestone is None else f"Milestone {milestone} is passed."
    console.print(verdict, style=f"bold {GREEN}", end=" ")
    console.print("That is no proof: another --seed tries other runs.")


def found_in_words(outcome: Outcome) -> str:
    """Say when the failure was found, and how far it was shrunk."""
    steps = len(script_of(outcome.last))
    if not outcome.last.is_lockstep or steps >= outcome.steps_before:
        return f"Found in run {outcome.runs}."
    if not steps:
        return f"Found in run {outcome.runs}. It fails even without faults."
    return f"Found in run {outcome.runs}, and shrunk from {outcome.steps_before} steps to {steps}."


def tell_failure(console: Console, run: Run) -> None:
    """Print the picture of *run*, the node's last log lines if they help, and what went wrong."""
    violation = run.violation
    assert violation is not None
    width = min(console.width, WIDTH_MAX) if sys.stdout.isatty() else WIDTH
    has_steps = any(event.kind == "step" for event in run.events)
    if has_steps and violation.rule not in (STUCK, DETERMINISM):
        keeps_end = violation.rule != PROGRESS and not (run.is_lockstep and violation.since)
        scene = scene_of(run)
        if violation.rule == LINEARIZABILITY and not run.is_lockstep:
            scene = clients_view(scene)
        scene = excerpt(scene, since=violation.since, rows_max=ROWS_MAX, keeps_end=keeps_end)
        console.print(draw_text(scene, width=width))
        if marks := legend(scene).plain.replace("saved first", "saved"):
            console.print(Text(f"Legend: {marks}", style="dim"))
        console.print()
    if violation.log:
        console.print("Its last lines of standard error:")
        console.print(textwrap.indent("\n".join(violation.log), "  "), end="\n\n")
    for line in map(printable, str(violation).splitlines()):
        is_quotation = line.startswith(" ")
        console.print(line if is_quotation else textwrap.fill(line, width), style=f"bold {RED}")
    if not run.is_lockstep and any(step.action is Action.REPEAT for step in run.steps):
        console.print("Some messages arrived twice, which Maelstrom never does; see --faults.")
