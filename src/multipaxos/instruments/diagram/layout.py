"""The geometry of a diagram in a terminal: its columns, and one row of styled characters."""

from collections.abc import Mapping
from dataclasses import dataclass
from itertools import groupby
from operator import itemgetter

from rich.cells import cell_len
from rich.text import Text

from multipaxos.instruments.diagram.steps import Scene
from multipaxos.trace.words.values import brief_name

WIDTH_MIN = 60
SERVER_GAP_MIN = 6
CLIENT_GAP_MIN = 12
CLIENT_GAP_WANTED = 16
SHARED = "clients"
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
    heads: Mapping[int, str]
    shares_clients: bool

    def neighbours(self, column: int) -> tuple[int, int]:
        """Return the columns to the left and right of *column*, or the diagram's edges."""
        left = max((c for c in self.columns.values() if c < column), default=self.gutter - 2)
        right = min((c for c in self.columns.values() if c > column), default=self.width + 1)
        return left, right


def lay_out(scene: Scene, *, width: int) -> Layout:
    """Lay out *scene* in *width* columns, or in its minimum width if that is larger."""
    gutter = _gutter(scene)
    servers, clients = scene.servers, scene.clients
    needed = (len(servers) - 1) * SERVER_GAP_MIN + CLIENT_GAP_MIN * bool(clients)
    width = max(width, WIDTH_MIN, gutter + 4 + needed)
    shares = len(clients) > 1 and not _has_room_for_each(scene, width - gutter)
    shown = [SHARED] if shares else [brief_name(client) for client in clients]
    spare = width - gutter - 3
    gaps = max(1, len(servers) - 1)
    client_gap = 0
    if shown:
        # Servers exchange more messages, so clients get extra room only if there is plenty.
        client_gap = max(CLIENT_GAP_MIN, min(CLIENT_GAP_WANTED, spare // (gaps + len(shown))))
    first = gutter + 1 + client_gap * len(shown)
    columns = {name: gutter + 1 + client_gap * place for place, name in enumerate(shown)}
    heads = {column: name for name, column in columns.items()}
    by_client = {client: columns[SHARED if shares else brief_name(client)] for client in clients}
    by_server = {
        uid: first + round(place * (width - 2 - first) / gaps) for place, uid in enumerate(servers)
    }
    heads |= {column: brief_name(uid) for uid, column in by_server.items()}
    return Layout(
        width=width,
        gutter=gutter,
        columns={**by_client, **by_server},
        heads=heads,
        shares_clients=shares,
    )


def _has_room_for_each(scene: Scene, room: int) -> bool:
    wanted = 3 * CLIENT_GAP_WANTED // 2
    return room >= wanted * (len(scene.servers) + len(scene.clients) - 1)


def _gutter(scene: Scene) -> int:
    if scene.untimed or not scene.steps:
        return 0
    longest = max(len(scene.time(step.seconds)) for step in scene.steps)
    return longest + 1


def cells_of(text: str) -> list[str]:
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


def shortened(text: str, width: int) -> str:
    """Return *text* in at most *width* columns, with dots where it is cut."""
    cells = cells_of(text)
    if len(cells) <= width:
        return text
    return "".join(cells[: max(0, width - len(_DOTS))]) + _DOTS[: max(0, width)]


_DOTS = "..."


class Row:
    """A row of characters, each with its style."""

    def __init__(self, width: int) -> None:
        """Begin with *width* blanks."""
        self._cells = [(" ", "")] * width

    def write(self, column: int, text: str, style: str = "") -> None:
        """Write *text* starting at *column*, clipping it to the row."""
        for place, cell in enumerate(cells_of(text), start=column):
            if 0 <= place < len(self._cells):
                self._cells[place] = (cell, style)

    def line(self) -> Text:
        """Return the styled row, without trailing spaces."""
        line = Text()
        for style, group in groupby(self._cells, key=itemgetter(1)):
            line.append("".join(cell for cell, _ in group), style or None)
        line.rstrip()
        return line
