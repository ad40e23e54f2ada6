"""Draws a simulated run that violates an invariant, without the steps that do not matter."""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from rich.text import Text

from multipaxos.instruments.diagram import Scene, collapse, select, stage
from multipaxos.instruments.diagram.selection import (
    outline_before_link,
    outline_other_links,
    truncate_livelock,
    without_refusals,
    without_repeats,
)
from multipaxos.instruments.diagram.steps import Arrow, ArrowTip, Note
from multipaxos.instruments.diagram.text import draw_with_legend
from multipaxos.instruments.invariants.names import (
    HARMLESS_COPY,
    LINEARIZABLE,
    NEWEST_USERS,
    ONE_CHAIN,
    PROGRESS,
    SINGLE_DECREE_INVARIANTS,
    STEPS_ALLOWED,
)
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.trace import TraceEvent

LINES_PREFERRED = 70
"""If a diagram has more lines than this, the messages that had no effect are left out."""
LINES_MAX = 120
"""Above this many lines, other links are reduced to an outline. Then the diagram is truncated."""


def draw_violation(
    events: Sequence[TraceEvent], plan: RunPlan, violation: InvariantViolation, width: int
) -> Iterator[Text]:
    """Yield the lines that draw what has led to the *violation*, and their legend."""

    def draw(scene: Scene) -> list[Text]:
        return [*draw_with_legend(collapse(scene), width=width).split("\n")]

    # Each `collapse` replaces a series of uninformative steps with one line.
    full_scene = stage(events)
    scene = _keep_relevant_links(full_scene, plan, violation)
    scene = _add_violating_step(scene, full_scene, violation)
    scene = without_repeats(scene)
    omitted = ""
    if violation.name == PROGRESS:
        scene = truncate_livelock(collapse(scene))
    lines = draw(scene)
    if violation.name != PROGRESS and len(lines) > LINES_PREFERRED:
        scene = without_refusals(scene)
        omitted = "earlier messages that were lost or refused"
        lines = draw(scene)
    if len(lines) > LINES_MAX and violation.link is not None:
        scene = outline_other_links(scene, violation.link)
        lines = draw(scene)
        omitted = f"{omitted}, and most steps of other links"
    yield from _truncate(lines)
    if omitted:
        yield Text(f"Not drawn: {omitted}.", style="dim")


def _keep_relevant_links(scene: Scene, plan: RunPlan, violation: InvariantViolation) -> Scene:
    """Return *scene* without the links that cannot have led to the *violation*."""
    if _is_within_a_link(plan, violation):
        return select(scene, link=violation.link)
    if violation.first_link is not None:
        return outline_before_link(scene, violation.first_link)
    if violation.name in (ONE_CHAIN, HARMLESS_COPY, NEWEST_USERS):
        # These concern no particular link, but (in this order) diverging chains, a clone of the
        # cluster made from a backup, and the distribution of the users (ACL) file.
        return outline_before_link(scene, None)
    if violation.name == LINEARIZABLE:
        return scene
    # The link before may have granted the lease or the vote that is in question.
    newest = max(step.instance or 0 for step in scene.steps)
    return outline_before_link(scene, (violation.link or newest) - 1)


def _add_violating_step(scene: Scene, full_scene: Scene, violation: InvariantViolation) -> Scene:
    """
    Return *scene* with the last delivered message, whatever its link, and the violating step.

    The checker may stop a server before its step is traced, so a note says what the server does.
    """
    violation_step = full_scene.steps[-1]
    steps = [step for step in scene.steps if step is not violation_step]
    last_instant = [step for step in full_scene.steps if step.seconds == violation_step.seconds]
    arrived = [s for s in last_instant if isinstance(s, Arrow) and s.tip is ArrowTip.ARRIVES]
    # A routine step is background traffic, such as a lease renewal.
    steps += [step for step in arrived[-1:] if step not in steps and not step.routine]
    steps.sort(key=lambda step: step.place)  # By position in the trace.
    if server := violation.server:
        action = violation.deed
        server_statuses = violation_step.lives
        note = Note(
            seconds=violation_step.seconds,
            lives=server_statuses,
            server=server,
            words=f"HERE: {action}",
            kind="blamed",
        )
        steps.append(note)
    return replace(scene, steps=(*steps, violation_step))


def _is_within_a_link(plan: RunPlan, violation: InvariantViolation) -> bool:
    """Return whether other links are irrelevant. They matter if they grant a lease or a vote."""
    # STEPS_ALLOWED: each step must conform to the formal specification.
    is_single_decree = violation.name in SINGLE_DECREE_INVARIANTS or (
        violation.name == STEPS_ALLOWED and not plan.master
    )
    return is_single_decree and not plan.changes_members


def _truncate(lines: Sequence[Text]) -> Iterator[Text]:
    """Yield *lines*; if there are too many, only the heading and the end with the violation."""
    if len(lines) <= LINES_MAX:
        yield from lines
        return
    yield lines[0]
    omitted = len(lines) - LINES_MAX
    yield Text(
        f"... {omitted} more lines: see them with --trace FILE and multipaxos diagram", style="dim"
    )
    yield from lines[-LINES_MAX + 1 :]
