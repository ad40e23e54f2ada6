"""Renders a trace's space-time diagram as SVG. Arrows slant from departure to arrival."""

from bisect import bisect_right
from collections.abc import Iterable
from html import escape
from math import sqrt

from multipaxos.instruments.diagram.scene_builder import stage
from multipaxos.instruments.diagram.selection import collapse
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
from multipaxos.trace.colours import GREEN, RED, VIOLET
from multipaxos.trace.descriptions.values import brief_name
from multipaxos.trace.events import TraceEvent

ROW_HEIGHT = 40
SERVER_GAP = 250
CLIENT_GAP = 170
TOP_MARGIN = 64
MARGIN = 40
TIME_WIDTH = 64
FONT_SIZE = 17
# Generous estimates of the average character width.
CHARACTER_WIDTH = 10
HEADING_CHARACTER_WIDTH = 18
PAUSE_ROWS_MAX = 2
PAUSE_SECONDS = 0.5
"""Each pause of this length adds one row of space, up to PAUSE_ROWS_MAX."""

BANNER_CSS_CLASSES = {
    BannerKind.CHOSEN: "chosen",
    BannerKind.CONFLICTING_CHOICE: "bad",
    BannerKind.VIOLATION: "bad",
    BannerKind.PARTITION: "wires",
    BannerKind.MEMBERS: "members",
}

# CSS classes: "outside" is a non-member, "trusting" a lease holder, "wires" a partition, "mark" a
# save to disk, and "across" the line of a banner, which spans the whole diagram.
STYLE = f"""\
svg {{ background: #ffffff; font: {FONT_SIZE}px "DejaVu Sans", Verdana, sans-serif; }}
text {{ fill: #1b1f23; stroke: #ffffff; stroke-width: 4px; paint-order: stroke; }}
.head {{ font-size: 24px; font-weight: bold; }}
.dim {{ fill: #5b6570; }}
.bad {{ fill: {RED}; font-weight: bold; }}
.chosen {{ fill: {GREEN}; font-weight: bold; }}
line, polyline {{ stroke: #5b6570; stroke-width: 2px; fill: none; }}
.paused {{ stroke-dasharray: 3 7; }}
.outside {{ stroke-width: 1px; stroke-dasharray: 1 6; }}
.trusting {{ stroke: {VIOLET}; stroke-width: 7px; }}
.across {{ stroke-width: 3px; }}
.across.chosen {{ stroke: {GREEN}; }}
.across.members {{ stroke-width: 2px; }}
.across.link {{ stroke-width: 1px; }}
.across.bad {{ stroke: {RED}; }}
.across.wires {{ stroke-dasharray: 10 6; }}
.mark {{ fill: #1b1f23; }}
.underway {{ stroke-dasharray: 2 5; }}
@media (prefers-color-scheme: dark) {{
  svg {{ background: #14181c; }}
  text {{ fill: #e6e9ec; stroke: #14181c; }}
  .dim {{ fill: #9aa5b0; }}
  .mark {{ fill: #e6e9ec; }}
  line, polyline {{ stroke: #9aa5b0; }}
}}
"""


def svg(events: Iterable[TraceEvent]) -> str:
    """Return *events* as an SVG document."""
    scene = collapse(stage(events))  # Each run of routine steps becomes one row.
    return draw_svg(scene)


def draw_svg(scene: Scene) -> str:
    """Return *scene* as an SVG document with one row per step, for light and dark themes."""
    return _SvgRenderer(scene).render()


class _SvgRenderer:
    """Draws a scene in three layers: lifelines, arrows and text."""

    def __init__(self, scene: Scene) -> None:
        self.scene = scene
        self.steps = [
            step
            for step in scene.steps
            if not (isinstance(step, Arrow) and step.tip is ArrowTip.CONTINUES_LATER)
        ]
        self.x = _column_positions(scene)
        """The horizontal position of each column."""
        self.y = _row_positions(self.steps)
        """The vertical position of each row."""
        self.width = max(self.x.values(), default=0) + MARGIN
        last_row_y = self.y[-1] if self.y else TOP_MARGIN
        self.height = last_row_y + 2 * ROW_HEIGHT
        self._action_rows: dict[str, list[int]] = {name: [] for name in self.x}
        self._background_layer: list[str] = []
        self._arrow_layer: list[str] = []
        self._text_layer: list[str] = []

    def render(self) -> str:
        """Return the whole document."""
        self._draw_headings()
        self._draw_lifelines()
        previous_time = ""
        for row, step in enumerate(self.steps):
            time_label = "" if self.scene.untimed else self.scene.time(step.seconds)
            if time_label != previous_time:
                previous_time = time_label
                self._draw_text(TIME_WIDTH - 8, self.y[row], time_label, "dim", anchor="end")
            match step:
                case Arrow():
                    self._draw_arrow(row, step)
                case Note():
                    self._draw_note(row, step)
                case Banner():
                    self._draw_banner(row, step)
        size = f'width="{self.width}" height="{self.height}"'
        size += f' viewBox="0 0 {self.width} {self.height}"'
        opening_tag = f'<svg xmlns="http://www.w3.org/2000/svg" {size} role="img">'
        parts = [opening_tag, "<title>Space-time diagram</title>", f"<style>\n{STYLE}</style>"]
        parts += [*self._background_layer, *self._arrow_layer, *self._text_layer, "</svg>"]
        return "\n".join(parts) + "\n"

    # -- columns -----------------------------------------------------------------------------------

    def _draw_headings(self) -> None:
        for name, x in self.x.items():
            color = self.scene.color(name)
            style = f' style="fill:{color}"' if color else ""
            self._text_layer.append(
                f'<text class="head" x="{x}" y="{TOP_MARGIN - 28}" text-anchor="middle"{style}>'
                f"{escape(brief_name(name))}</text>"
            )

    def _draw_lifelines(self) -> None:
        for name, x in self.x.items():
            start = TOP_MARGIN - 12
            status = ServerStatus.UP
            ends = zip(self.y, self.steps, strict=True)
            for y, step in [*ends, (self.height - ROW_HEIGHT // 2, None)]:
                new_status = None if step is None else step.lives.get(name, ServerStatus.UP)
                if new_status is not status:
                    if status is not ServerStatus.DOWN:
                        line = f'<line class="{status}" x1="{x}" y1="{start}" x2="{x}" y2="{y}"/>'
                        self._background_layer.append(line)
                    start = y
                    status = new_status or ServerStatus.UP

    # -- steps -------------------------------------------------------------------------------------

    def _draw_arrow(self, row: int, arrow: Arrow) -> None:
        x_from = self.x[arrow.start]
        x_to = self.x[arrow.end]
        y_to = self.y[row]
        y_from = self._departure_y(row, arrow)
        side = -1 if x_to > x_from else 1
        has_failed = arrow.refused or arrow.tip is ArrowTip.LOST
        color = RED if has_failed else self.scene.color(arrow.proposer)
        style = f' style="stroke:{color}"' if color else ""
        x_end: float = x_to
        if arrow.tip is not ArrowTip.ARRIVES:
            x_end = x_to + side * abs(x_to - x_from) / 4
        # UNSEEN: no trace shows whether the message has arrived.
        is_dotted = arrow.tip in (ArrowTip.IN_FLIGHT, ArrowTip.UNSEEN)
        css_class = ' class="underway"' if is_dotted else ""
        coordinates = f'x1="{x_from}" y1="{y_from}" x2="{x_end:.1f}" y2="{y_to}"'
        self._arrow_layer.append(f"<line{css_class} {coordinates}{style}/>")
        if arrow.tip is ArrowTip.ARRIVES:
            self._arrow_layer.append(_arrowhead(x_from, y_from, x_end, y_to, color))
            self._action_rows[arrow.end].append(row)
        elif arrow.tip is ArrowTip.LOST:
            self._arrow_layer.append(_cross(x_end, y_to))
        is_duplicate = arrow.again
        label = f"again: {arrow.words}" if is_duplicate else arrow.words
        if arrow.tip is ArrowTip.UNSEEN:
            label += " ?"
        anchor = "end" if side < 0 else "start"
        self._draw_text(x_end + side * 16, y_to + 15, label, "", anchor=anchor, color=color)
        if arrow.saved:
            self._draw_save_mark(x_to, y_to)
        if arrow.refused:
            self._arrow_layer.append(_cross(x_to, y_to))

    def _departure_y(self, row: int, arrow: Arrow) -> float:
        """Return the y coordinate where *arrow* starts: that of its sender's preceding action."""
        sent_index = arrow.left
        if sent_index is None:
            return self.y[row] - ROW_HEIGHT // 3
        action_rows = self._action_rows[arrow.start]
        before = bisect_right(
            action_rows, sent_index, key=lambda action_row: self.steps[action_row].place
        )
        if before:
            return self.y[action_rows[before - 1]]
        earlier = bisect_right(self.steps, sent_index, key=lambda step: step.place)
        return self.y[min(earlier, row)] - ROW_HEIGHT // 2

    def _draw_note(self, row: int, note: Note) -> None:
        x = self.x[note.server]
        y = self.y[row]
        self._action_rows[note.server].append(row)
        is_last = x == max(self.x.values())
        css_class = "bad" if note.kind in ("refused", "crashed", "halted", "wiped") else ""
        color = "" if css_class else self.scene.color(note.server)
        if note.saved:
            self._draw_save_mark(x, y)
        if note.kind in ("crashed", "halted"):
            self._arrow_layer.append(_cross(x, y))
        text_x = x - 14 if is_last else x + 14
        anchor = "end" if is_last else "start"
        # Place the text above the arrows that leave from here.
        self._draw_text(text_x, y - 5, note.words, css_class, anchor=anchor, color=color)

    def _draw_banner(self, row: int, banner: Banner) -> None:
        y = self.y[row]
        left = 0 if self.scene.untimed else TIME_WIDTH
        right = self.width
        css_class = BANNER_CSS_CLASSES.get(banner.kind, "dim")
        middle = (left + right) / 2
        if banner.kind is BannerKind.LINK:
            self._draw_text(left, y - 6, banner.words, css_class, anchor="start")
            self._draw_horizontal_line(left, right, y, "link")
            return
        self._draw_text(middle, y + 6, banner.words, css_class, anchor="middle")
        if banner.kind is not BannerKind.SKIPPED:
            half = len(banner.words) * CHARACTER_WIDTH / 2 + 8
            self._draw_horizontal_line(left, middle - half, y, css_class)
            self._draw_horizontal_line(middle + half, right, y, css_class)

    def _draw_horizontal_line(self, left: float, right: float, y: float, css_class: str) -> None:
        if left < right:
            ends = f'x1="{left}" y1="{y}" x2="{right:.1f}" y2="{y}"'
            self._background_layer.append(f'<line class="across {css_class}" {ends}/>')

    # -- shapes ------------------------------------------------------------------------------------

    def _draw_text(
        self, x: float, y: float, label: str, css_class: str, *, anchor: str, color: str = ""
    ) -> None:
        style = f' style="fill:{color}"' if color else ""
        name = f' class="{css_class}"' if css_class else ""
        self._text_layer.append(
            f'<text{name} x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}"{style}>'
            f"{escape(label)}</text>"
        )

    def _draw_save_mark(self, x: float, y: float) -> None:
        self._arrow_layer.append(
            f'<rect x="{x - 6}" y="{y - 6}" width="12" height="12" class="mark"/>'
        )


def _column_positions(scene: Scene) -> dict[str, int]:
    longest = max((len(brief_name(name)) for name in (*scene.clients, *scene.servers)), default=0)
    time_width = 0 if scene.untimed else TIME_WIDTH
    start = time_width + max(MARGIN, longest * HEADING_CHARACTER_WIDTH // 2)
    columns = {client: start + index * CLIENT_GAP for index, client in enumerate(scene.clients)}
    first = start + len(scene.clients) * CLIENT_GAP
    return columns | {uid: first + index * SERVER_GAP for index, uid in enumerate(scene.servers)}


def _row_positions(steps: Iterable[DiagramStep]) -> list[int]:
    heights: list[int] = []
    height = TOP_MARGIN
    previous_seconds: float | None = None
    for step in steps:
        idle_seconds = 0.0 if previous_seconds is None else step.seconds - previous_seconds
        pause_rows = min(PAUSE_ROWS_MAX, max(0.0, idle_seconds) / PAUSE_SECONDS)
        height += ROW_HEIGHT + int(ROW_HEIGHT * pause_rows)
        previous_seconds = step.seconds
        heights.append(height)
    return heights


def _arrowhead(x_from: float, y_from: float, x_to: float, y_to: float, color: str) -> str:
    dx = x_to - x_from
    dy = y_to - y_from
    length = sqrt(dx * dx + dy * dy)
    dx /= length
    dy /= length
    x = x_to - 5 * dx
    y = y_to - 5 * dy
    points = [
        (x, y),
        (x - 13 * dx - 6 * dy, y - 13 * dy + 6 * dx),
        (x - 13 * dx + 6 * dy, y - 13 * dy - 6 * dx),
    ]
    coordinates = " ".join(f"{point_x:.1f},{point_y:.1f}" for point_x, point_y in points)
    return f'<polygon points="{coordinates}" fill="{color or "#7a8590"}"/>'


def _cross(x: float, y: float) -> str:
    arms = f"M{x - 7:.1f} {y - 7:.1f}l14 14m-14 0l14 -14"
    return f'<path d="{arms}" stroke="{RED}" stroke-width="4" fill="none"/>'
