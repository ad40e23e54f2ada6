"""The geometry of a space-time diagram in a terminal: columns, and rows of styled characters."""

from collections.abc import Mapping
from dataclasses import dataclass
from itertools import groupby
from operator import attrgetter
from typing import NamedTuple

from rich.cells import cell_len
from rich.text import Text

from multipaxos.instruments.diagram.steps import Scene
from multipaxos.trace.descriptions.values import brief_name

WIDTH_MIN = 60
SERVER_GAP_MIN = 6
CLIENT_GAP_MIN = 12
CLIENT_GAP_PREFERRED = 16
AVERAGE_GAP_MIN = 24
"""Clients get a column each only if all columns are at least this far apart on average."""
LEFT_MARGIN = 1
"""The free cells between the gutter and the first column."""
RIGHT_MARGIN = 2
"""The distance from the last column to the diagram's width."""
SHARED_COLUMN_NAME = "clients"
"""The name of the column that clients share if there is no room for one each."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Layout:
    """
    The positions of *columns* by name, the width of the time *gutter*, and the total *width*.

    If clients share a column, each of their names maps to it.
    """

    width: int
    gutter: int
    columns: Mapping[str, int]
    headings: Mapping[int, str]
    has_shared_client_column: bool

    def neighbours(self, column: int) -> tuple[int, int]:
        """Return the columns to the left and right of *column*, or the diagram's edges."""
        positions = self.columns.values()
        # An edge lies outside the diagram, so that a label beside it may reach the outermost cell.
        left_edge = self.gutter - 2
        right_edge = self.width + 1
        left = max((other for other in positions if other < column), default=left_edge)
        right = min((other for other in positions if other > column), default=right_edge)
        return left, right


def lay_out(scene: Scene, *, width: int) -> Layout:
    """Lay out *scene*, the diagram's participants and events, in at least *width* columns."""
    gutter = _gutter_width(scene)
    servers = scene.servers
    clients = scene.clients
    first_column = gutter + LEFT_MARGIN
    width = max(width, WIDTH_MIN, first_column + _span_min(scene) + RIGHT_MARGIN)
    last_column = width - RIGHT_MARGIN
    is_shared = len(clients) > 1 and not _fits_all_client_columns(scene, width - gutter)
    if is_shared:
        client_headings = [SHARED_COLUMN_NAME]
    else:
        client_headings = [brief_name(client) for client in clients]
    server_gap_count = max(1, len(servers) - 1)
    # Servers exchange more messages, so clients get extra room only if there is plenty.
    even_gap = (last_column - first_column) // (server_gap_count + len(client_headings))
    client_gap = max(CLIENT_GAP_MIN, min(CLIENT_GAP_PREFERRED, even_gap))
    by_heading = {
        name: first_column + client_gap * index for index, name in enumerate(client_headings)
    }
    if is_shared:
        by_client = dict.fromkeys(clients, by_heading[SHARED_COLUMN_NAME])
    else:
        by_client = {client: by_heading[brief_name(client)] for client in clients}
    first_server_column = first_column + client_gap * len(client_headings)
    servers_span = last_column - first_server_column
    by_server = {
        uid: first_server_column + round(index * servers_span / server_gap_count)
        for index, uid in enumerate(servers)
    }
    headings = {column: name for name, column in by_heading.items()}
    headings |= {column: brief_name(uid) for uid, column in by_server.items()}
    return Layout(
        width=width,
        gutter=gutter,
        columns={**by_client, **by_server},
        headings=headings,
        has_shared_client_column=is_shared,
    )


def _span_min(scene: Scene) -> int:
    """Return the cells that the columns need, from the first to the last, both included."""
    server_gaps = (len(scene.servers) - 1) * SERVER_GAP_MIN
    client_gap = CLIENT_GAP_MIN if scene.clients else 0
    return server_gaps + client_gap + 1


def _fits_all_client_columns(scene: Scene, available_width: int) -> bool:
    gap_count = len(scene.servers) + len(scene.clients) - 1
    return available_width >= AVERAGE_GAP_MIN * gap_count


def _gutter_width(scene: Scene) -> int:
    if scene.untimed or not scene.steps:
        return 0
    longest = max(len(scene.time(step.seconds)) for step in scene.steps)
    return longest + 1


def split_cells(text: str) -> list[str]:
    """
    Split *text* into terminal cells.

    A wide character takes two cells, the second empty; a zero-width one joins the previous cell.
    """
    cells: list[str] = []
    for character in text:
        width = cell_len(character)
        if width == 0 and cells:
            cells[-1] += character
        elif width > 0:
            cells += [character, *[""] * (width - 1)]
    return cells


def truncate(text: str, width: int) -> str:
    """Return *text* in at most *width* columns, with dots where it is cut."""
    cells = split_cells(text)
    if len(cells) <= width:
        return text
    return "".join(cells[: max(0, width - len(_ELLIPSIS))]) + _ELLIPSIS[: max(0, width)]


_ELLIPSIS = "..."


class _Cell(NamedTuple):
    text: str
    style: str = ""


class Row:
    """A row of characters, each with its style."""

    def __init__(self, width: int) -> None:
        self._cells = [_Cell(" ")] * width

    def write(self, column: int, text: str, style: str = "") -> None:
        """Write *text* starting at *column*, clipping it to the row."""
        for index, cell in enumerate(split_cells(text), start=column):
            if 0 <= index < len(self._cells):
                self._cells[index] = _Cell(cell, style)

    def to_text(self) -> Text:
        """Return the styled row, without trailing spaces."""
        line = Text()
        for style, group in groupby(self._cells, key=attrgetter("style")):
            line.append("".join(cell.text for cell in group), style or None)
        line.rstrip()
        return line
