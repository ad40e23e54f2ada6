"""The diagram as text for a terminal."""

import re
import textwrap
from collections.abc import Callable, Iterable, Iterator, Sequence

from rich.text import Text

from multipaxos.instruments.diagram.layout import Layout, Row, cells_of, lay_out, shortened
from multipaxos.instruments.diagram.selection import NOTHING_ELSE, collapse, is_heading, select
from multipaxos.instruments.diagram.staging import stage
from multipaxos.instruments.diagram.steps import (
    Arrow,
    Banner,
    BannerKind,
    DiagramStep,
    Life,
    Note,
    Scene,
    Tip,
)
from multipaxos.trace.colours import AMBER, GREEN, RED, STYLES, VIOLET
from multipaxos.trace.events import TraceEvent
from multipaxos.trace.words.values import brief_name

WIDTH = 80
CLIENT_WIDTH_MAX = 14
WRAPPED_ROWS_MAX = 4

LIFELINES = {Life.UP: "|", Life.DOWN: " ", Life.PAUSED: ":", Life.TRUSTING: "M", Life.OUTSIDE: "."}
TIPS = {Tip.LOST: "x", Tip.LEAVES: "~", Tip.UNDER_WAY: "~", Tip.UNSEEN: "?"}

BANNERS = {
    BannerKind.CHOSEN: ("=", f"bold {GREEN}"),
    BannerKind.CHOSEN_AGAIN: ("!", f"bold {RED}"),
    BannerKind.BROKEN: ("!", f"bold {RED}"),
    BannerKind.WIRES: ("~", f"bold {AMBER}"),
    BannerKind.MEMBERS: ("-", f"bold {GREEN}"),
}
"""The character that fills each kind of banner, and its style."""
LEGEND: Sequence[tuple[Callable[[DiagramStep], bool], str]] = (
    (lambda step: isinstance(step, Arrow | Note) and step.saved, "# saved"),
    (lambda step: isinstance(step, Arrow) and step.refused, "! refused"),
    (lambda step: isinstance(step, Arrow) and step.tip is Tip.LOST, "x lost"),
    (lambda step: isinstance(step, Arrow) and step.tag is not None, "~1 goes on at 1~"),
    (lambda step: isinstance(step, Arrow) and step.tip is Tip.UNDER_WAY, "~ still on its way"),
    (lambda step: isinstance(step, Arrow) and step.tip is Tip.UNSEEN, "? not seen to arrive"),
    (lambda step: Life.TRUSTING in step.lives.values(), "M trusts its own lease"),
    (lambda step: Life.PAUSED in step.lives.values(), ": paused"),
    (lambda step: Life.OUTSIDE in step.lives.values(), ". no member"),
    (lambda step: step.instance is not None, "2.A is proposal number 2 of server A"),
)
"""The legend's entries, each with a test for whether a step uses its mark."""


def text_diagram(
    events: Iterable[TraceEvent],
    *,
    width: int = WIDTH,
    since: float | None = None,
    until: float | None = None,
    link: int | None = None,
    collapsed: bool = True,
) -> Text:
    """
    Return the space-time diagram of *events*, in order of time, for a terminal of *width* columns.

    ``str`` of it is the diagram without colours. *since*, *until* (seconds, as the diagram counts
    them) and *link* select what is shown; unless *collapsed*, every repetition is drawn.
    """
    scene = select(stage(events), since=since, until=until, link=link)
    return draw_text(collapse(scene) if collapsed else scene, width=width)


def legend(scene: Scene) -> Text:
    """Return the legend for the marks that occur in *scene*."""
    told = [words for mark, words in LEGEND if any(mark(step) for step in scene.steps)]
    return Text("; ".join(told), style="dim")


def draw_text(scene: Scene, *, width: int = WIDTH, wraps: bool = False) -> Text:
    """
    Return *scene* as rows of text, the columns' names first.

    Long words cover other lifelines, unless it *wraps* them into the space between two.
    """
    pen = _Pen(scene, lay_out(scene, width=width), wraps=wraps)
    return Text("\n").join(pen.lines())


def draw_with_legend(scene: Scene, *, width: int, wraps: bool = False) -> Text:
    """Return *scene* as :func:`draw_text` does, and below it the legend, if it has any marks."""
    drawn = draw_text(scene, width=width, wraps=wraps)
    marks = textwrap.fill(legend(scene).plain, width, initial_indent="Legend: ")
    return Text.assemble(drawn, "\n", (marks, "dim")) if marks else drawn


class _Wrapper(textwrap.TextWrapper):
    """Breaks lines at spaces, and between the items of compact JSON."""

    wordsep_re = re.compile(r"(\s+|(?<=,)(?=\D))")


class _Pen:
    """Draws the rows of a scene."""

    def __init__(self, scene: Scene, layout: Layout, *, wraps: bool) -> None:
        self.scene = scene
        self._wraps = wraps
        self.layout = layout
        self._rows: list[Row] = []
        self._time = ""
        """The time that was last shown in the gutter."""

    def lines(self) -> list[Text]:
        """Return all rows as lines."""
        steps = self.scene.steps
        if not (steps and is_heading(steps[0])):
            self._head("")
        for step in steps:
            match step:
                case Arrow():
                    self._arrow(step)
                case Note():
                    self._note(step)
                case Banner():
                    self._banner(step)
        return [row.line() for row in self._rows]

    # -- rows --------------------------------------------------------------------------------------

    def _head(self, words: str) -> None:
        row = Row(self.layout.width)
        for column, name in self.layout.heads.items():
            start = min(column, self.layout.width - len(cells_of(name)))
            if not words or start > len(words):
                row.write(start, name, self.scene.color(name))
        row.write(0, words, "dim")
        self._rows.append(row)

    def _row(self, step: DiagramStep) -> Row:
        row = Row(self.layout.width)
        for name, column in self.layout.columns.items():
            life = step.lives.get(name, Life.UP)
            row.write(column, LIFELINES[life], _life_style(name, life, self.scene))
        time = "" if self.scene.untimed else self.scene.time(step.seconds)
        if time != self._time:
            self._time = time
            row.write(self.layout.gutter - 1 - len(time), time, "dim")
        self._rows.append(row)
        return row

    def _banner(self, banner: Banner) -> None:
        if banner.kind is BannerKind.LINK:
            self._head(banner.words)
            return
        row = self._row(banner)
        start = self.layout.gutter
        room = self.layout.width - start
        if banner.kind is BannerKind.SKIPPED:
            words = f"... {banner.words}"
            if len(words) > room:
                words = words.removesuffix(NOTHING_ELSE)
            row.write(start, f"{shortened(words, room)} ", "dim")
            return
        words = shortened(f" {banner.words} ", room - 2)
        fill, style = BANNERS[banner.kind]
        missing = room - len(cells_of(words))
        line = fill * (missing // 2) + words + fill * (missing - missing // 2)
        row.write(start, line, style)

    def _note(self, note: Note) -> None:
        column = self.layout.columns[note.server]
        style = STYLES.get(note.kind, self.scene.color(note.server))
        left, right = self.layout.neighbours(column)
        rooms = {True: right - column - 3, False: column - left - 3}
        words = note.words
        goes_right = rooms[True] >= len(cells_of(words)) or rooms[True] >= rooms[False]
        if len(cells_of(words)) > rooms[goes_right] and not self._wraps:
            # It covers other lifelines, on the side with more room.
            rooms = {True: self.layout.width - column - 2, False: column - self.layout.gutter - 1}
            goes_right = rooms[True] >= rooms[False]
        for number, part in enumerate(self._wrapped(words, rooms[goes_right])):
            row = self._row(note)
            if number == 0 and note.saved:
                row.write(column, "#", f"bold {style}")
            elif number == 0 and note.kind in ("crashed", "halted"):
                row.write(column, "X", style)
            width = len(cells_of(part))
            row.write(column + 1 if goes_right else column - 2 - width, f" {part} ", style)

    def _wrapped(self, words: str, room: int) -> list[str]:
        room = room if self._wraps else max(20, room)
        parts = _Wrapper(room, max_lines=WRAPPED_ROWS_MAX, placeholder="...").wrap(words)
        return [shortened(part, room) for part in parts]

    # -- arrows ------------------------------------------------------------------------------------

    def _arrow(self, arrow: Arrow) -> None:
        columns = self.layout.columns
        start, end = columns[arrow.start], columns[arrow.end]
        row = self._row(arrow)
        left, right = min(start, end), max(start, end)
        style = _arrow_style(arrow, self.scene)
        room = right - left - 1
        label = next((label for label in self._labels(arrow) if _fits(label, arrow, room)), "")
        below: list[str] = []
        if not label and self._wraps:
            gap = self.layout.neighbours(left)[1] - left
            first, *below = self._wrapped(self._words(arrow, arrow.words), max(4, gap - 6))
            label = f"-{first}-".ljust(room - 3, "-")
        row.write(left + 1, _shaft(arrow, room, label, to_right=end > start), style)
        if arrow.tip is Tip.ARRIVES and (arrow.saved or arrow.refused):
            row.write(end, "!" if arrow.refused else "#", f"bold {RED if arrow.refused else style}")
        for part in below:
            self._row(arrow).write(left + 3, part, style)
        if not label:
            self._beside(row, self._words(arrow, arrow.words), left=left, right=right, style=style)

    def _labels(self, arrow: Arrow) -> Iterator[str]:
        for words in (self._words(arrow, arrow.words), self._words(arrow, arrow.short)):
            yield f"- {words} -"
            # Keep a dash before a tip such as "x", which would otherwise look like part of a word.
            yield f"-{words}" if arrow.tip is Tip.ARRIVES else f"-{words}-"

    def _words(self, arrow: Arrow, words: str) -> str:
        words = f"again: {words}" if arrow.again else words
        if arrow.by_client and self.layout.shares_clients:
            client = arrow.end if arrow.start in self.scene.servers else arrow.start
            return f"{shortened(brief_name(client), CLIENT_WIDTH_MAX)}: {words}"
        return words

    def _beside(self, row: Row, words: str, *, left: int, right: int, style: str) -> None:
        room_right = self.layout.width - right - 2
        room_left = left - 1 - self.layout.gutter
        width = len(cells_of(words))
        # The blanks keep it from touching another lifeline.
        if room_right >= min(width, room_left):
            row.write(right + 1, f" {shortened(words, room_right)} ", style)
        else:
            shown = shortened(words, room_left)
            row.write(left - 2 - len(cells_of(shown)), f" {shown} ", style)


def _fits(label: str, arrow: Arrow, room: int) -> bool:
    tips = 1 if arrow.tip is Tip.ARRIVES else 3
    tips += 0 if arrow.tag is None else 1 + len(str(arrow.tag))
    return len(cells_of(label)) + tips <= room


def _shaft(arrow: Arrow, room: int, label: str, *, to_right: bool) -> str:
    tail = head = ""
    if arrow.tag is not None and arrow.tip is not Tip.LEAVES:
        tail = f"{arrow.tag}~" if to_right else f"~{arrow.tag}"
    if arrow.tip is Tip.ARRIVES:
        head = ">" if to_right else "<"
    else:
        head = TIPS[arrow.tip]
        if arrow.tip is Tip.LEAVES:
            head = f"~{arrow.tag}" if to_right else f"{arrow.tag}~"
        # A message that does not arrive stops short of the receiver's lifeline.
        head = f"{head}  " if to_right else f"  {head}"
    length = max(0, room - len(tail) - len(head))
    missing = max(0, length - len(cells_of(label)))
    shaft = "-" * (missing // 2) + label + "-" * (missing - missing // 2)
    return f"{tail}{shaft}{head}" if to_right else f"{head}{shaft}{tail}"


def _arrow_style(arrow: Arrow, scene: Scene) -> str:
    if arrow.refused or arrow.tip is Tip.LOST:
        return RED
    if arrow.proposer is not None:
        return scene.color(arrow.proposer)
    return "" if arrow.by_client else "dim"


def _life_style(name: str, life: Life, scene: Scene) -> str:
    if life is Life.TRUSTING:
        return f"bold {VIOLET}"
    return scene.color(name) if life is Life.UP else "dim"
