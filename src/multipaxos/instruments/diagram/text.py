"""
Renders a trace's space-time diagram as text for a terminal.

A ``tag`` connects the two rows of a delayed message.
"""

import re
import textwrap
from collections.abc import Callable, Iterable, Iterator, Sequence

from rich.text import Text

from multipaxos.instruments.diagram.layout import Layout, Row, lay_out, split_cells, truncate
from multipaxos.instruments.diagram.scene_builder import stage
from multipaxos.instruments.diagram.selection import (
    SUMMARY_SUFFIX,
    collapse,
    is_link_heading,
    select,
)
from multipaxos.instruments.diagram.steps import (
    Arrow,
    ArrowTip,
    Banner,
    BannerKind,
    DiagramStep,
    Note,
    Scene,
    ServerStatus,
)
from multipaxos.trace.colours import AMBER, GREEN, RED, STYLES, VIOLET
from multipaxos.trace.descriptions.values import brief_name
from multipaxos.trace.events import TraceEvent

WIDTH = 80
CLIENT_WIDTH_MAX = 14
WRAPPED_ROWS_MAX = 4

LIFELINES = {
    ServerStatus.UP: "|",
    ServerStatus.DOWN: " ",
    ServerStatus.PAUSED: ":",
    ServerStatus.HOLDS_LEASE: "M",
    ServerStatus.NON_MEMBER: ".",
}
TIPS = {
    ArrowTip.LOST: "x",
    ArrowTip.CONTINUES_LATER: "~",
    ArrowTip.IN_FLIGHT: "~",
    ArrowTip.UNSEEN: "?",
}

BANNERS = {
    BannerKind.CHOSEN: ("=", f"bold {GREEN}"),
    BannerKind.CONFLICTING_CHOICE: ("!", f"bold {RED}"),
    BannerKind.VIOLATION: ("!", f"bold {RED}"),
    BannerKind.PARTITION: ("~", f"bold {AMBER}"),
    BannerKind.MEMBERS: ("-", f"bold {GREEN}"),
}
"""The character that fills each kind of banner, and its style."""
LEGEND: Sequence[tuple[Callable[[DiagramStep], bool], str]] = (
    # "saved" means that the server wrote its state to disk in this step.
    (lambda step: isinstance(step, Arrow | Note) and step.saved, "# saved"),
    (lambda step: isinstance(step, Arrow) and step.refused, "! refused"),
    (lambda step: isinstance(step, Arrow) and step.tip is ArrowTip.LOST, "x lost"),
    (lambda step: isinstance(step, Arrow) and step.tag is not None, "~1 goes on at 1~"),
    (lambda step: isinstance(step, Arrow) and step.tip is ArrowTip.IN_FLIGHT, "~ still on its way"),
    (lambda step: isinstance(step, Arrow) and step.tip is ArrowTip.UNSEEN, "? not seen to arrive"),
    (lambda step: ServerStatus.HOLDS_LEASE in step.lives.values(), "M trusts its own lease"),
    (lambda step: ServerStatus.PAUSED in step.lives.values(), ": paused"),
    (lambda step: ServerStatus.NON_MEMBER in step.lives.values(), ". no member"),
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
    if collapsed:
        scene = collapse(scene)
    return draw_text(scene, width=width)


def legend(scene: Scene) -> Text:
    """Return the legend for the marks that occur in *scene*."""
    entries = [text for is_used_by, text in LEGEND if any(is_used_by(step) for step in scene.steps)]
    return Text("; ".join(entries), style="dim")


def draw_text(scene: Scene, *, width: int = WIDTH, wraps: bool = False) -> Text:
    """
    Return *scene* as rows of text, the columns' names first.

    Long labels cover other lifelines. With *wraps*, they are wrapped between two lifelines instead.
    """
    renderer = _TextRenderer(scene, lay_out(scene, width=width), wraps=wraps)
    return Text("\n").join(renderer.render())


def draw_with_legend(scene: Scene, *, width: int, wraps: bool = False) -> Text:
    """Return *scene* as :func:`draw_text` does, and below it the legend, if it has any marks."""
    diagram = draw_text(scene, width=width, wraps=wraps)
    legend_text = textwrap.fill(legend(scene).plain, width, initial_indent="Legend: ")
    if not legend_text:
        return diagram
    return Text.assemble(diagram, "\n", (legend_text, "dim"))


class _Wrapper(textwrap.TextWrapper):
    """Breaks lines at spaces, and between the items of compact JSON."""

    wordsep_re = re.compile(r"(\s+|(?<=,)(?=\D))")


class _TextRenderer:
    """Draws the rows of a scene."""

    def __init__(self, scene: Scene, layout: Layout, *, wraps: bool) -> None:
        self.scene = scene
        self._wraps = wraps
        self.layout = layout
        self._rows: list[Row] = []
        self._previous_time = ""
        """The time that was last shown in the gutter."""

    def render(self) -> list[Text]:
        """Return all rows as lines."""
        steps = self.scene.steps
        if not (steps and is_link_heading(steps[0])):
            self._draw_heading("")
        for step in steps:
            match step:
                case Arrow():
                    self._draw_arrow(step)
                case Note():
                    self._draw_note(step)
                case Banner():
                    self._draw_banner(step)
        return [row.to_text() for row in self._rows]

    # -- rows --------------------------------------------------------------------------------------

    def _draw_heading(self, text: str) -> None:
        row = Row(self.layout.width)
        for column, name in self.layout.headings.items():
            start = min(column, self.layout.width - len(split_cells(name)))
            if not text or start > len(text):
                row.write(start, name, self.scene.color(name))
        row.write(0, text, "dim")
        self._rows.append(row)

    def _add_row(self, step: DiagramStep) -> Row:
        row = Row(self.layout.width)
        for name, column in self.layout.columns.items():
            status = step.lives.get(name, ServerStatus.UP)
            row.write(column, LIFELINES[status], _lifeline_style(name, status, self.scene))
        time = "" if self.scene.untimed else self.scene.time(step.seconds)
        if time != self._previous_time:
            self._previous_time = time
            row.write(self.layout.gutter - 1 - len(time), time, "dim")
        self._rows.append(row)
        return row

    def _draw_banner(self, banner: Banner) -> None:
        if banner.kind is BannerKind.LINK:
            self._draw_heading(banner.words)
            return
        row = self._add_row(banner)
        start = self.layout.gutter
        space = self.layout.width - start
        if banner.kind is BannerKind.SKIPPED:
            text = f"... {banner.words}"
            if len(text) > space:
                text = text.removesuffix(SUMMARY_SUFFIX)
            row.write(start, f"{truncate(text, space)} ", "dim")
            return
        text = truncate(f" {banner.words} ", space - 2)
        fill, style = BANNERS[banner.kind]
        padding = space - len(split_cells(text))
        line = fill * (padding // 2) + text + fill * (padding - padding // 2)
        row.write(start, line, style)

    def _draw_note(self, note: Note) -> None:
        column = self.layout.columns[note.server]
        style = STYLES.get(note.kind, self.scene.color(note.server))
        left, right = self.layout.neighbours(column)
        space_right = right - column - 3
        space_left = column - left - 3
        text = note.words
        text_width = len(split_cells(text))
        goes_right = space_right >= text_width or space_right >= space_left
        space = space_right if goes_right else space_left
        if text_width > space and not self._wraps:
            # Let the text cover other lifelines, on the side with more space.
            space_right = self.layout.width - column - 2
            space_left = column - self.layout.gutter - 1
            goes_right = space_right >= space_left
            space = max(space_right, space_left)
        for number, part in enumerate(self._wrap(text, space)):
            row = self._add_row(note)
            if number == 0 and note.saved:
                row.write(column, "#", f"bold {style}")
            elif number == 0 and note.kind in ("crashed", "halted"):
                row.write(column, "X", style)
            width = len(split_cells(part))
            start = column + 1 if goes_right else column - 2 - width
            row.write(start, f" {part} ", style)

    def _wrap(self, text: str, space: int) -> list[str]:
        if not self._wraps:
            space = max(20, space)
        parts = _Wrapper(space, max_lines=WRAPPED_ROWS_MAX, placeholder="...").wrap(text)
        return [truncate(part, space) for part in parts]

    # -- arrows ------------------------------------------------------------------------------------

    def _draw_arrow(self, arrow: Arrow) -> None:
        columns = self.layout.columns
        start = columns[arrow.start]
        end = columns[arrow.end]
        row = self._add_row(arrow)
        left = min(start, end)
        right = max(start, end)
        style = _arrow_style(arrow, self.scene)
        space = right - left - 1
        full_label = self._add_prefixes(arrow, arrow.words)
        candidates = self._label_candidates(arrow)
        label = next((candidate for candidate in candidates if _fits(candidate, arrow, space)), "")
        extra_lines: list[str] = []
        if not label and self._wraps:
            _, next_column = self.layout.neighbours(left)
            gap = next_column - left
            first, *extra_lines = self._wrap(full_label, max(4, gap - 6))
            label = f"-{first}-".ljust(space - 3, "-")
        row.write(left + 1, _shaft(arrow, space, label, to_right=end > start), style)
        if arrow.tip is ArrowTip.ARRIVES:
            if arrow.refused:
                row.write(end, "!", f"bold {RED}")
            elif arrow.saved:
                row.write(end, "#", f"bold {style}")
        for part in extra_lines:
            self._add_row(arrow).write(left + 3, part, style)
        if not label:
            self._draw_label_beside(row, full_label, left=left, right=right, style=style)

    def _label_candidates(self, arrow: Arrow) -> Iterator[str]:
        for text in (
            self._add_prefixes(arrow, arrow.words),
            self._add_prefixes(arrow, arrow.short),
        ):
            yield f"- {text} -"
            # Keep a dash before a tip such as "x", which would otherwise look like part of a word.
            yield f"-{text}" if arrow.tip is ArrowTip.ARRIVES else f"-{text}-"

    def _add_prefixes(self, arrow: Arrow, text: str) -> str:
        if arrow.again:  # A duplicate made by the network.
            text = f"again: {text}"
        if arrow.by_client and self.layout.has_shared_client_column:
            client = arrow.end if arrow.start in self.scene.servers else arrow.start
            return f"{truncate(brief_name(client), CLIENT_WIDTH_MAX)}: {text}"
        return text

    def _draw_label_beside(self, row: Row, text: str, *, left: int, right: int, style: str) -> None:
        space_right = self.layout.width - right - 2
        space_left = left - 1 - self.layout.gutter
        width = len(split_cells(text))
        # The spaces keep the label from touching another lifeline.
        if space_right >= min(width, space_left):
            row.write(right + 1, f" {truncate(text, space_right)} ", style)
        else:
            truncated = truncate(text, space_left)
            row.write(left - 2 - len(split_cells(truncated)), f" {truncated} ", style)


def _fits(label: str, arrow: Arrow, space: int) -> bool:
    tip_width = 1 if arrow.tip is ArrowTip.ARRIVES else 3
    if arrow.tag is not None:
        tip_width += 1 + len(str(arrow.tag))
    return len(split_cells(label)) + tip_width <= space


def _shaft(arrow: Arrow, space: int, label: str, *, to_right: bool) -> str:
    tail = head = ""
    if arrow.tag is not None and arrow.tip is not ArrowTip.CONTINUES_LATER:
        tail = f"{arrow.tag}~" if to_right else f"~{arrow.tag}"
    if arrow.tip is ArrowTip.ARRIVES:
        head = ">" if to_right else "<"
    else:
        head = TIPS[arrow.tip]
        if arrow.tip is ArrowTip.CONTINUES_LATER:
            head = f"~{arrow.tag}" if to_right else f"{arrow.tag}~"
        # A message that does not arrive stops short of the receiver's lifeline.
        head = f"{head}  " if to_right else f"  {head}"
    length = max(0, space - len(tail) - len(head))
    padding = max(0, length - len(split_cells(label)))
    shaft = "-" * (padding // 2) + label + "-" * (padding - padding // 2)
    return f"{tail}{shaft}{head}" if to_right else f"{head}{shaft}{tail}"


def _arrow_style(arrow: Arrow, scene: Scene) -> str:
    if arrow.refused or arrow.tip is ArrowTip.LOST:
        return RED
    if arrow.proposer is not None:
        return scene.color(arrow.proposer)
    return "" if arrow.by_client else "dim"


def _lifeline_style(name: str, status: ServerStatus, scene: Scene) -> str:
    if status is ServerStatus.HOLDS_LEASE:
        return f"bold {VIOLET}"
    return scene.color(name) if status is ServerStatus.UP else "dim"
