"""Shortens a long diagram: selects a time range or a link, and collapses repetition."""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace

from multipaxos.instruments.diagram.index import LATE_VOTES, POSITION_QUERIES, SYNC
from multipaxos.instruments.diagram.steps import (
    Arrow,
    ArrowTip,
    Banner,
    BannerKind,
    DiagramStep,
    Note,
    Scene,
)
from multipaxos.trace.descriptions.values import join_with_and

COLLAPSED_MESSAGES_MIN = 4
"""Runs with fewer routine or repeated messages than this are not collapsed."""
STEPS_BEFORE_VIOLATION = 8
"""This many steps before a broken invariant are never collapsed."""
LIVELOCK_STEPS_MAX = 50
"""This many steps are shown of a run that goes round in circles."""
LIVELOCK_REPEATS_MAX = 3
"""Each step of such a run is shown at most this often."""

RETRANSMISSION_NOTE_KINDS = frozenset({"timer fired", "promised", "accepted", "refused"})
"""The kinds of note that come with each retransmission."""

OUTLINE_NOTE_KINDS = frozenset(
    {"started", "crashed", "stopped", "halted", "paused", "resumed", "wiped"}
    | {"lease began", "caught up"}
)
"""The kinds of note that stay in an outline."""

SUMMARY_SUFFIX = ", nothing else"
REPETITION = "repetitions"


def select(
    scene: Scene,
    *,
    since: float | None = None,
    until: float | None = None,
    link: int | None = None,
) -> Scene:
    """
    Restrict *scene* to the steps between *since* and *until* that concern *link*.

    Times are in the diagram's seconds. Steps without a link (crashes, partitions, timers) are kept
    if they happen while the link is in progress.
    """
    first = float("-inf") if since is None else since + scene.origin
    last = float("inf") if until is None else until + scene.origin
    steps = [step for step in scene.steps if first <= step.seconds <= last]
    if link is not None:
        steps = list(_steps_about_link(steps, link))
    return replace(scene, steps=tuple(steps))


def _steps_about_link(steps: Sequence[DiagramStep], link: int) -> Iterator[DiagramStep]:
    indexes = [step.place for step in steps if step.instance == link]
    if not indexes:
        return
    first, last = min(indexes), max(indexes)
    call_endpoints = {
        (step.end, step.start)
        for step in steps
        if isinstance(step, Arrow) and step.by_client and step.instance == link
    }
    for step in steps:
        if step.instance is not None:
            # A Sync or a query names its sender's current link, but is not about that link.
            belongs = step.instance == link and step.routine not in (SYNC, POSITION_QUERIES)
        elif isinstance(step, Banner) and step.kind is BannerKind.VIOLATION:
            belongs = first <= step.place and (step.place <= last or step is steps[-1])
        elif isinstance(step, Arrow):
            # Of the arrows without a link, keep only the calls whose answers name this one.
            belongs = (
                step.by_client and (step.start, step.end) in call_endpoints and step.place <= last
            )
        else:
            belongs = first <= step.place <= last
        if belongs:
            yield step


def outline_before_link(scene: Scene, link: int | None) -> Scene:
    """
    Reduce what happens before *link* to an outline; with None, everything.

    The outline has the choices, the members, the partitions, and the servers' lives. The details
    begin with the last call of a client before *link*. Early votes on later links stay.
    """
    steps = scene.steps
    is_later = [link is not None and (step.instance or 0) >= link for step in steps]
    headings = (
        index for index, step in enumerate(steps) if is_later[index] and is_link_heading(step)
    )
    begin = next(headings, len(steps))
    calls = [index for index, step in enumerate(steps[:begin]) if _is_client_call(step, scene)]
    outline = (
        step
        for index, step in enumerate(steps[:begin])
        if _belongs_in_outline(step)
        or index in calls[-1:]
        or (is_later[index] and not step.routine)
    )
    return replace(scene, steps=(*outline, *steps[begin:]))


def _is_client_call(step: DiagramStep, scene: Scene) -> bool:
    return isinstance(step, Arrow) and step.start in scene.clients


def _belongs_in_outline(step: DiagramStep) -> bool:
    if step.routine or is_link_heading(step):
        return False
    return isinstance(step, Banner) or (isinstance(step, Note) and step.kind in OUTLINE_NOTE_KINDS)


def without_repeats(scene: Scene) -> Scene:
    """
    Leave out of a counterexample the steps that change nothing.

    These are idle talk, messages that have not arrived yet, and what is said or done again to no
    effect. A message that arrives again stays, because its receiver may count it twice. So do the
    steps of the last instant.
    """
    seen: set[object] = set()
    dropped: set[int] = set()
    for index, step in enumerate(scene.steps):
        appearance = step.instance, _appearance(step), isinstance(step, Arrow) and step.refused
        is_in_flight = isinstance(step, Arrow) and step.tip is ArrowTip.IN_FLIGHT
        is_idle = is_in_flight or step.routine in (SYNC, POSITION_QUERIES, LATE_VOTES)
        if is_idle or (appearance in seen and _is_redundant_if_repeated(step)):
            dropped.add(index)
        seen.add(appearance)
    return _drop_steps(scene, dropped)


def without_refusals(scene: Scene) -> Scene:
    """Leave out of a counterexample the messages that are lost or refused, and the Nacks."""
    return _drop_steps(
        scene, {index for index, step in enumerate(scene.steps) if _is_lost_or_refused(step)}
    )


def _is_lost_or_refused(step: DiagramStep) -> bool:
    if isinstance(step, Arrow):
        return step.refused or step.tip is ArrowTip.LOST or step.kind == "Nack"
    return isinstance(step, Note) and step.kind == "refused"


def outline_other_links(scene: Scene, link: int | None) -> Scene:
    """
    Reduce a counterexample to an outline, apart from the steps that concern *link*.

    Messages of the same type as the last one stay too, once each, since that one is blamed.
    """
    arrows = [step for step in scene.steps if isinstance(step, Arrow)]
    last_message_type, seen, dropped = arrows[-1].kind, set[object](), set[int]()
    for index, step in enumerate(scene.steps):
        has_same_type = isinstance(step, Arrow) and step.kind == last_message_type
        is_wanted = (has_same_type or step.instance == link) and _appearance(step) not in seen
        if not (is_wanted or _belongs_in_outline(step)):
            dropped.add(index)
        seen.add(_appearance(step))
    return _drop_steps(scene, dropped)


def truncate_livelock(scene: Scene) -> Scene:
    """Keep only the first of many steps between the last choice and the broken invariant."""
    begin = max((index for index, step in enumerate(scene.steps) if _is_choice(step)), default=0)
    repeat_counts, dropped = Counter[object](), set[int]()
    for index, step in enumerate(scene.steps[begin:], begin):
        is_renewal = isinstance(step, Note) and step.kind == "lease began"
        appearance = "renewal" if is_renewal else _appearance(step)
        repeat_counts[appearance] += 1
        if repeat_counts[appearance] > LIVELOCK_REPEATS_MAX:
            dropped.add(index)
    *steps, violation_step = _drop_steps(scene, dropped).steps
    end = begin + LIVELOCK_STEPS_MAX
    if len(steps) <= end + STEPS_BEFORE_VIOLATION:
        return replace(scene, steps=(*steps, violation_step))
    summary = Banner(
        seconds=steps[end].seconds,
        lives=steps[end].lives,
        words=f"and so on, for {len(steps) - end:,} steps",
        kind=BannerKind.SKIPPED,
    )
    return replace(scene, steps=(*steps[:end], summary, violation_step))


def _is_choice(step: DiagramStep) -> bool:
    return isinstance(step, Banner) and step.kind is BannerKind.CHOSEN


def _drop_steps(scene: Scene, indexes: set[int]) -> Scene:
    """Leave out the steps at these *indexes*, apart from those of the last instant."""
    dropped = {index for index in indexes if scene.steps[index].seconds < scene.steps[-1].seconds}
    # A late message is drawn twice: when it leaves, and when it ends.
    tags = {step.tag for index in dropped if isinstance(step := scene.steps[index], Arrow)} - {None}
    kept_steps = (
        step
        for index, step in enumerate(scene.steps)
        if index not in dropped and not (isinstance(step, Arrow) and step.tag in tags)
    )
    return replace(scene, steps=tuple(kept_steps))


def _is_redundant_if_repeated(step: DiagramStep) -> bool:
    if isinstance(step, Arrow):
        return step.refused or step.tip is ArrowTip.LOST
    return isinstance(step, Note) and step.kind in RETRANSMISSION_NOTE_KINDS and not step.saved


def collapse(scene: Scene) -> Scene:
    """
    Replace each run of uninformative steps in *scene* with one line.

    These are routine steps, and repetitions with no progress in between. In a stepwise scene, such
    as an exploration, messages that never arrive are omitted.
    """
    shown: list[DiagramStep] = []
    skipped: list[DiagramStep] = []
    already_shown: set[object] = set()
    for step in scene.steps:
        if scene.stepwise and isinstance(step, Arrow) and step.tip is ArrowTip.IN_FLIGHT:
            continue
        appearance = _appearance(step)
        if step.routine or appearance in already_shown:
            skipped.append(step)
            continue
        if isinstance(step, Banner) and step.kind is BannerKind.VIOLATION:
            # Even a routine step may be the one that breaks the invariant.
            begin = _violation_context_start(skipped)
            skipped, last = skipped[:begin], skipped[begin:]
            shown += (*_summarize(skipped, is_untimed=scene.untimed), *last)
        else:
            shown += _summarize(skipped, is_untimed=scene.untimed)
        skipped = []
        if isinstance(step, Note) or (isinstance(step, Banner) and step.kind != BannerKind.LINK):
            already_shown.clear()
        already_shown.add(appearance)
        shown.append(step)
    shown += _summarize(skipped, is_untimed=scene.untimed)
    return replace(scene, steps=tuple(shown))


def _violation_context_start(steps: Sequence[DiagramStep]) -> int:
    """Return where the last BLAMED_STEPS begin, or the heading of their link shortly before."""
    begin = max(0, len(steps) - STEPS_BEFORE_VIOLATION)
    before = reversed(range(max(0, begin - STEPS_BEFORE_VIOLATION), begin + 1)) if steps else ()
    return next((index for index in before if is_link_heading(steps[index])), begin)


def is_link_heading(step: DiagramStep) -> bool:
    """Tell whether *step* is the line that begins a link."""
    return isinstance(step, Banner) and step.kind is BannerKind.LINK


def _appearance(step: DiagramStep) -> object:
    match step:
        case Arrow():
            return (step.start, step.end, step.words, step.tip)
        case Note() if step.kind in ("timer fired", "timer set"):
            return (step.server, step.kind)
        case Note():
            return (step.server, step.words)
        case Banner():
            return step.words


def _summarize(skipped: Sequence[DiagramStep], *, is_untimed: bool) -> Iterable[DiagramStep]:
    arrows = [
        step
        for step in skipped
        if isinstance(step, Arrow) and step.tip is not ArrowTip.CONTINUES_LATER
    ]
    if len(arrows) < COLLAPSED_MESSAGES_MIN:
        return skipped
    first, last = skipped[0], skipped[-1]
    purposes = join_with_and(sorted({arrow.routine or REPETITION for arrow in arrows}))
    lost = sum(arrow.tip is ArrowTip.LOST for arrow in arrows)
    label = (
        f"{len(arrows)} messages of {purposes}{f' ({lost} lost)' if lost else ''}{SUMMARY_SUFFIX}"
    )
    if not is_untimed and last.seconds > first.seconds:
        label = f"{_format_duration(last.seconds - first.seconds)}: {label}"
    return [
        Banner(
            seconds=first.seconds,
            place=first.place,
            instance=last.instance,
            routine=first.routine or REPETITION,
            lives=last.lives,
            words=label,
            kind=BannerKind.SKIPPED,
        )
    ]


def _format_duration(seconds: float) -> str:
    if seconds >= 1:
        return f"{seconds:.1f} s"
    milliseconds = seconds * 1000
    return f"{milliseconds:.0f} ms" if milliseconds >= 1 else f"{milliseconds:.1f} ms"
