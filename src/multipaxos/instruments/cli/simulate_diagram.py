"""Draws a simulated run that breaks an invariant, without the steps that do not matter."""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from rich.text import Text

from multipaxos.instruments.diagram import Scene, collapse, select, stage
from multipaxos.instruments.diagram.selection import (
    outlined_around,
    outlined_before,
    without_endless_rounds,
    without_refusals,
    without_repeats,
)
from multipaxos.instruments.diagram.steps import Arrow, Note, Tip
from multipaxos.instruments.diagram.text import draw_with_legend
from multipaxos.instruments.invariants.names import (
    HARMLESS_COPY,
    LINEARIZABLE,
    NEWEST_USERS,
    OF_ONE_LINK,
    ONE_CHAIN,
    PROGRESS,
    STEPS_ALLOWED,
)
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.trace import TraceEvent

LINES_WANTED = 70
"""If a diagram has more lines than this, the messages that had no effect are left out."""
LINES_MAX = 120
"""If it has more than this, the other links are only outlined. At last, it is cut off."""


def diagram_of(
    events: Sequence[TraceEvent], plan: RunPlan, violation: InvariantViolation, width: int
) -> Iterator[Text]:
    """Yield the lines that draw what has led to the *violation*, and their legend."""

    def drawn(scene: Scene) -> list[Text]:
        return [*draw_with_legend(collapse(scene), width=width).split("\n")]

    whole = stage(events)
    scene = _with_blamed_step(_relevant_links(whole, plan, violation), whole, violation)
    scene, left_out = without_repeats(scene), ""
    if violation.name == PROGRESS:
        scene = without_endless_rounds(collapse(scene))
    lines = drawn(scene)
    if violation.name != PROGRESS and len(lines) > LINES_WANTED:
        scene, left_out = without_refusals(scene), "earlier messages that were lost or refused"
        lines = drawn(scene)
    if len(lines) > LINES_MAX and violation.link is not None:
        scene = outlined_around(scene, violation.link)
        lines, left_out = drawn(scene), f"{left_out}, and most steps of other links"
    yield from _cut_off(lines)
    if left_out:
        yield Text(f"Not drawn: {left_out}.", style="dim")


def _relevant_links(scene: Scene, plan: RunPlan, violation: InvariantViolation) -> Scene:
    """Return *scene* without the links that cannot have led to the *violation*."""
    if _is_within_a_link(plan, violation):
        return select(scene, link=violation.link)
    if violation.first_link is not None:
        return outlined_before(scene, violation.first_link)
    if violation.name in (ONE_CHAIN, HARMLESS_COPY, NEWEST_USERS):
        return outlined_before(scene, None)
    if violation.name == LINEARIZABLE:
        return scene
    # The link before may have granted the lease or the vote that is in question.
    newest = max(step.instance or 0 for step in scene.steps)
    return outlined_before(scene, (violation.link or newest) - 1)


def _with_blamed_step(scene: Scene, whole: Scene, violation: InvariantViolation) -> Scene:
    """
    Return *scene* with the message that has just arrived, whatever its link, and the blamed step.

    The checker may stop a server before its step is traced, so a note says what the server does.
    """
    broken = whole.steps[-1]
    steps = [step for step in scene.steps if step is not broken]
    last_instant = [step for step in whole.steps if step.seconds == broken.seconds]
    arrived = [s for s in last_instant if isinstance(s, Arrow) and s.tip is Tip.ARRIVES]
    steps += [step for step in arrived[-1:] if step not in steps and not step.routine]
    steps.sort(key=lambda step: step.place)
    if server := violation.server:
        seconds, lives, words = broken.seconds, broken.lives, f"HERE: {violation.deed}"
        steps.append(Note(seconds=seconds, lives=lives, server=server, words=words, kind="blamed"))
    return replace(scene, steps=(*steps, broken))


def _is_within_a_link(plan: RunPlan, violation: InvariantViolation) -> bool:
    """Tell whether the other links do not matter. They may, if they grant a lease or a vote."""
    is_of_paxos = violation.name in OF_ONE_LINK or (
        violation.name == STEPS_ALLOWED and not plan.master
    )
    return is_of_paxos and not plan.changes_members


def _cut_off(lines: Sequence[Text]) -> Iterator[Text]:
    """Yield *lines*; if there are too many, only the heading and the end, where it breaks."""
    if len(lines) <= LINES_MAX:
        yield from lines
        return
    yield lines[0]
    left_out = len(lines) - LINES_MAX
    yield Text(
        f"... {left_out} more lines: see them with --trace FILE and multipaxos diagram", style="dim"
    )
    yield from lines[-LINES_MAX + 1 :]
