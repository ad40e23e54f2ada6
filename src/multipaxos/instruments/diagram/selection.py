"""
Shortens a space-time diagram (a scene): selects a time range or a link, and collapses repetition.

If a step is background traffic, ``routine`` names its purpose.
"""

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
from multipaxos.units import format_duration

COLLAPSED_MESSAGES_MIN = 4
"""The minimum number of consecutive routine or repeated messages that are collapsed."""
STEPS_BEFORE_VIOLATION = 8
"""The number of steps before a violation that are never collapsed."""
LIVELOCK_STEPS_MAX = 50
"""The maximum number of steps shown for a livelock."""
LIVELOCK_REPEATS_MAX = 3
"""The maximum number of times that each step of a livelock is shown."""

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
    first = min(indexes)
    last = max(indexes)
    call_endpoints = {
        (step.end, step.start)
        for step in steps
        if isinstance(step, Arrow) and step.by_client and step.instance == link
    }
    for step in steps:
        if step.instance is not None:
            # These messages only report or ask which link a server is at. They name their sender's
            # current link, but are not about that link.
            belongs = step.instance == link and step.routine not in (SYNC, POSITION_QUERIES)
        elif isinstance(step, Banner) and step.kind is BannerKind.VIOLATION:
            belongs = first <= step.place and (step.place <= last or step is steps[-1])
        elif isinstance(step, Arrow):
            # Of the arrows without a link, keep only the calls whose answers name this link.
            is_matching_call = step.by_client and (step.start, step.end) in call_endpoints
            belongs = is_matching_call and step.place <= last
        else:
            belongs = first <= step.place <= last
        if belongs:
            yield step


def outline_before_link(scene: Scene, link: int | None) -> Scene:
    """
    Reduce what happens before *link* to an outline; with None, everything.

    The outline keeps chosen values, membership changes, partitions and server status changes. The
    last client call before *link* is kept too, and so are pipelined votes on later links.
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

    These are background traffic, messages still in flight, and repetitions without an effect. A
    message that is delivered again is kept, because its receiver may count it twice. The steps of
    the last instant are kept too.
    """
    seen: set[object] = set()
    dropped: set[int] = set()
    for index, step in enumerate(scene.steps):
        is_refused = isinstance(step, Arrow) and step.refused
        appearance = (step.instance, _appearance(step), is_refused)
        is_in_flight = isinstance(step, Arrow) and step.tip is ArrowTip.IN_FLIGHT
        is_idle = is_in_flight or step.routine in (SYNC, POSITION_QUERIES, LATE_VOTES)
        if is_idle or (appearance in seen and _is_redundant_if_repeated(step)):
            dropped.add(index)
        seen.add(appearance)
    return _drop_steps(scene, dropped)


def without_refusals(scene: Scene) -> Scene:
    """Leave out of a counterexample the messages that are lost or refused, and the Nacks."""
    dropped = {index for index, step in enumerate(scene.steps) if _is_lost_or_refused(step)}
    return _drop_steps(scene, dropped)


def _is_lost_or_refused(step: DiagramStep) -> bool:
    if isinstance(step, Arrow):
        return step.refused or step.tip is ArrowTip.LOST or step.kind == "Nack"
    return isinstance(step, Note) and step.kind == "refused"


def outline_other_links(scene: Scene, link: int | None) -> Scene:
    """
    Reduce a counterexample to an outline, apart from the steps that concern *link*.

    The last message triggered the violation, so each distinct message of its type is kept too.
    """
    arrows = [step for step in scene.steps if isinstance(step, Arrow)]
    last_message_type = arrows[-1].kind
    seen: set[object] = set()
    dropped: set[int] = set()
    for index, step in enumerate(scene.steps):
        has_same_type = isinstance(step, Arrow) and step.kind == last_message_type
        is_wanted = (has_same_type or step.instance == link) and _appearance(step) not in seen
        if not (is_wanted or _belongs_in_outline(step)):
            dropped.add(index)
        seen.add(_appearance(step))
    return _drop_steps(scene, dropped)


def truncate_livelock(scene: Scene) -> Scene:
    """Shorten a long sequence of steps between the last chosen value and the violation."""
    begin = max((index for index, step in enumerate(scene.steps) if _is_choice(step)), default=0)
    repeat_counts: Counter[object] = Counter()
    dropped: set[int] = set()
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
    # A delayed message is drawn twice, when it leaves and when it ends. Both arrows have one tag.
    dropped_steps = (scene.steps[index] for index in dropped)
    tags = {step.tag for step in dropped_steps if isinstance(step, Arrow) and step.tag is not None}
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

    These are routine steps, and repetitions with no progress in between. In a scene that counts
    steps instead of seconds, as the model checker's do, messages that never arrive are omitted.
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
            shown += _summarize(skipped[:begin], is_untimed=scene.untimed)
            shown += skipped[begin:]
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
    """Return where the last STEPS_BEFORE_VIOLATION steps begin, or a link heading just before."""
    if not steps:
        return 0
    begin = max(0, len(steps) - STEPS_BEFORE_VIOLATION)
    earliest = max(0, begin - STEPS_BEFORE_VIOLATION)
    before = reversed(range(earliest, begin + 1))
    return next((index for index in before if is_link_heading(steps[index])), begin)


def is_link_heading(step: DiagramStep) -> bool:
    """Return whether *step* is the line that begins a link."""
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
    first = skipped[0]
    last = skipped[-1]
    purposes = join_with_and(sorted({arrow.routine or REPETITION for arrow in arrows}))
    lost = sum(arrow.tip is ArrowTip.LOST for arrow in arrows)
    lost_suffix = f" ({lost} lost)" if lost else ""
    label = f"{len(arrows)} messages of {purposes}{lost_suffix}{SUMMARY_SUFFIX}"
    if not is_untimed and last.seconds > first.seconds:
        label = f"{format_duration(last.seconds - first.seconds)}: {label}"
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
