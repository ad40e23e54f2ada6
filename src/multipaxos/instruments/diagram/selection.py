"""Shortens a long diagram: selects a time range or a link, and collapses repetition."""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace

from multipaxos.instruments.diagram.index import LATE_VOTES, QUERIES, SYNC
from multipaxos.instruments.diagram.steps import (
    Arrow,
    Banner,
    BannerKind,
    DiagramStep,
    Note,
    Scene,
    Tip,
)
from multipaxos.trace.words.values import phrase

REPEATED_MIN = 4
"""Runs with fewer routine or repeated messages than this are not collapsed."""
BLAMED_STEPS = 8
"""This many steps before a broken invariant are never collapsed."""
ENDLESS_STEPS = 50
"""This many steps are shown of a run that goes round in circles."""
ENDLESS_REPEATS = 3
"""Each step of such a run is shown at most this often."""

REPEATABLE = frozenset({"timer fired", "promised", "accepted", "refused"})
"""The kinds of note that come with each retransmission."""

OF_LIVES = frozenset(
    {"started", "crashed", "stopped", "halted", "paused", "resumed", "wiped"}
    | {"lease began", "caught up"}
)
"""The kinds of note that stay in an outline."""

NOTHING_ELSE = ", nothing else"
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
        steps = list(_about(steps, link))
    return replace(scene, steps=tuple(steps))


def _about(steps: Sequence[DiagramStep], link: int) -> Iterator[DiagramStep]:
    places = [step.place for step in steps if step.instance == link]
    if not places:
        return
    first, last = min(places), max(places)
    asked = {
        (step.end, step.start)
        for step in steps
        if isinstance(step, Arrow) and step.by_client and step.instance == link
    }
    for step in steps:
        if step.instance is not None:
            # A Sync or a query names its sender's current link, but is not about that link.
            belongs = step.instance == link and step.routine not in (SYNC, QUERIES)
        elif isinstance(step, Banner) and step.kind is BannerKind.BROKEN:
            belongs = first <= step.place and (step.place <= last or step is steps[-1])
        elif isinstance(step, Arrow):
            # Of the arrows without a link, keep only the calls whose answers name this one.
            belongs = step.by_client and (step.start, step.end) in asked and step.place <= last
        else:
            belongs = first <= step.place <= last
        if belongs:
            yield step


def outlined_before(scene: Scene, link: int | None) -> Scene:
    """
    Reduce what happens before *link* to an outline; with None, everything.

    The outline has the choices, the members, the partitions, and the servers' lives. The details
    begin with the last call of a client before *link*. Early votes on later links stay.
    """
    steps = scene.steps
    is_later = [link is not None and (step.instance or 0) >= link for step in steps]
    headings = (at for at, step in enumerate(steps) if is_later[at] and is_heading(step))
    begin = next(headings, len(steps))
    calls = [at for at, s in enumerate(steps[:begin]) if _is_call(s, scene)]
    outline = (
        step
        for at, step in enumerate(steps[:begin])
        if _is_outline(step) or at in calls[-1:] or (is_later[at] and not step.routine)
    )
    return replace(scene, steps=(*outline, *steps[begin:]))


def _is_call(step: DiagramStep, scene: Scene) -> bool:
    return isinstance(step, Arrow) and step.start in scene.clients


def _is_outline(step: DiagramStep) -> bool:
    if step.routine or is_heading(step):
        return False
    return isinstance(step, Banner) or (isinstance(step, Note) and step.kind in OF_LIVES)


def without_repeats(scene: Scene) -> Scene:
    """
    Leave out of a counterexample the steps that change nothing.

    These are idle talk, messages that have not arrived yet, and what is said or done again to no
    effect. A message that arrives again stays, because its receiver may count it twice. So do the
    steps of the last instant.
    """
    seen: set[object] = set()
    dropped: set[int] = set()
    for at, step in enumerate(scene.steps):
        looks = step.instance, _appearance(step), isinstance(step, Arrow) and step.refused
        is_under_way = isinstance(step, Arrow) and step.tip is Tip.UNDER_WAY
        is_idle = is_under_way or step.routine in (SYNC, QUERIES, LATE_VOTES)
        if is_idle or (looks in seen and _is_void_if_repeated(step)):
            dropped.add(at)
        seen.add(looks)
    return _without(scene, dropped)


def without_refusals(scene: Scene) -> Scene:
    """Leave out of a counterexample the messages that are lost or refused, and the Nacks."""
    return _without(scene, {at for at, step in enumerate(scene.steps) if _is_in_vain(step)})


def _is_in_vain(step: DiagramStep) -> bool:
    if isinstance(step, Arrow):
        return step.refused or step.tip is Tip.LOST or step.kind == "Nack"
    return isinstance(step, Note) and step.kind == "refused"


def outlined_around(scene: Scene, link: int | None) -> Scene:
    """
    Reduce a counterexample to an outline, apart from the steps that concern *link*.

    Messages of the same type as the last one stay too, once each, since that one is blamed.
    """
    arrows = [step for step in scene.steps if isinstance(step, Arrow)]
    blamed, seen, dropped = arrows[-1].kind, set[object](), set[int]()
    for at, step in enumerate(scene.steps):
        is_like_blamed = isinstance(step, Arrow) and step.kind == blamed
        is_wanted = (is_like_blamed or step.instance == link) and _appearance(step) not in seen
        if not (is_wanted or _is_outline(step)):
            dropped.add(at)
        seen.add(_appearance(step))
    return _without(scene, dropped)


def without_endless_rounds(scene: Scene) -> Scene:
    """Keep only the first of many steps between the last choice and the broken invariant."""
    begin = max((at for at, step in enumerate(scene.steps) if _is_choice(step)), default=0)
    times, dropped = Counter[object](), set[int]()
    for at, step in enumerate(scene.steps[begin:], begin):
        is_renewal = isinstance(step, Note) and step.kind == "lease began"
        looks = "renewal" if is_renewal else _appearance(step)
        times[looks] += 1
        if times[looks] > ENDLESS_REPEATS:
            dropped.add(at)
    *steps, broken = _without(scene, dropped).steps
    end = begin + ENDLESS_STEPS
    if len(steps) <= end + BLAMED_STEPS:
        return replace(scene, steps=(*steps, broken))
    so_on = Banner(
        seconds=steps[end].seconds,
        lives=steps[end].lives,
        words=f"and so on, for {len(steps) - end:,} steps",
        kind=BannerKind.SKIPPED,
    )
    return replace(scene, steps=(*steps[:end], so_on, broken))


def _is_choice(step: DiagramStep) -> bool:
    return isinstance(step, Banner) and step.kind is BannerKind.CHOSEN


def _without(scene: Scene, places: set[int]) -> Scene:
    """Leave out the steps at these *places*, apart from those of the last instant."""
    dropped = {at for at in places if scene.steps[at].seconds < scene.steps[-1].seconds}
    # A late message is drawn twice: when it leaves, and when it ends.
    tags = {step.tag for at in dropped if isinstance(step := scene.steps[at], Arrow)} - {None}
    kept = (
        step
        for at, step in enumerate(scene.steps)
        if at not in dropped and not (isinstance(step, Arrow) and step.tag in tags)
    )
    return replace(scene, steps=tuple(kept))


def _is_void_if_repeated(step: DiagramStep) -> bool:
    if isinstance(step, Arrow):
        return step.refused or step.tip is Tip.LOST
    return isinstance(step, Note) and step.kind in REPEATABLE and not step.saved


def collapse(scene: Scene) -> Scene:
    """
    Replace each run of uninformative steps in *scene* with one line.

    These are routine steps, and repetitions with no progress in between. In a stepwise scene, such
    as an exploration, messages that never arrive are omitted.
    """
    shown: list[DiagramStep] = []
    skipped: list[DiagramStep] = []
    above: set[object] = set()
    for step in scene.steps:
        if scene.stepwise and isinstance(step, Arrow) and step.tip is Tip.UNDER_WAY:
            continue
        looks = _appearance(step)
        if step.routine or looks in above:
            skipped.append(step)
            continue
        if isinstance(step, Banner) and step.kind is BannerKind.BROKEN:
            # Even a routine step may be the one that breaks the invariant.
            begin = _beginning_of_blamed(skipped)
            skipped, last = skipped[:begin], skipped[begin:]
            shown += (*_summarized(skipped, is_untimed=scene.untimed), *last)
        else:
            shown += _summarized(skipped, is_untimed=scene.untimed)
        skipped = []
        if isinstance(step, Note) or (isinstance(step, Banner) and step.kind != BannerKind.LINK):
            above.clear()
        above.add(looks)
        shown.append(step)
    shown += _summarized(skipped, is_untimed=scene.untimed)
    return replace(scene, steps=tuple(shown))


def _beginning_of_blamed(steps: Sequence[DiagramStep]) -> int:
    """Return where the last BLAMED_STEPS begin, or the heading of their link shortly before."""
    begin = max(0, len(steps) - BLAMED_STEPS)
    before = reversed(range(max(0, begin - BLAMED_STEPS), begin + 1)) if steps else ()
    return next((at for at in before if is_heading(steps[at])), begin)


def is_heading(step: DiagramStep) -> bool:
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


def _summarized(skipped: Sequence[DiagramStep], *, is_untimed: bool) -> Iterable[DiagramStep]:
    arrows = [step for step in skipped if isinstance(step, Arrow) and step.tip is not Tip.LEAVES]
    if len(arrows) < REPEATED_MIN:
        return skipped
    first, last = skipped[0], skipped[-1]
    purposes = phrase(sorted({arrow.routine or REPETITION for arrow in arrows}))
    lost = sum(arrow.tip is Tip.LOST for arrow in arrows)
    words = f"{len(arrows)} messages of {purposes}{f' ({lost} lost)' if lost else ''}{NOTHING_ELSE}"
    if not is_untimed and last.seconds > first.seconds:
        words = f"{_duration(last.seconds - first.seconds)}: {words}"
    return [
        Banner(
            seconds=first.seconds,
            place=first.place,
            instance=last.instance,
            routine=first.routine or REPETITION,
            lives=last.lives,
            words=words,
            kind=BannerKind.SKIPPED,
        )
    ]


def _duration(seconds: float) -> str:
    if seconds >= 1:
        return f"{seconds:.1f} s"
    milliseconds = seconds * 1000
    return f"{milliseconds:.0f} ms" if milliseconds >= 1 else f"{milliseconds:.1f} ms"
