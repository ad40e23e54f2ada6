"""Draws a short run in a terminal: a column for each server, and time downwards."""

from collections.abc import Iterator, Sequence
from math import inf
from typing import Any, NamedTuple

from multipaxos.instruments.diagram import steps
from multipaxos.instruments.diagram.text import draw_text
from multipaxos.trace import printable

PROMPT_DELIVERY_SECONDS = 0.01


class Row(NamedTuple):
    """*text* about the server *uid*, or about all; with a *receiver*, a message that arrives."""

    uid: str
    text: str
    receiver: str = ""
    seconds: float = 0
    request: str = ""
    """The Prepare or Accept whose sending this row tells, if that broke no rule."""


def without_redundant_sends(rows: Sequence[Row]) -> Iterator[Row]:
    """
    Leave out the sending of a request if it is a repetition, or if an arrow shows it at once.

    A request that is lost or late still uses up its number, and a lease counts from its sending.
    """
    arrivals = {(row.uid, row.text): row.seconds for row in reversed(rows) if row.receiver}
    seen = set()
    for row in rows:
        send = row.uid, row.request
        is_late = arrivals.get(send, inf) > row.seconds + PROMPT_DELIVERY_SECONDS
        if not row.request or (is_late and send not in seen):
            yield row
        seen.add(send)


def draw_diagram(uids: Sequence[str], rows: Sequence[Row]) -> str:
    """Return the diagram of *rows*. It shows the time only if any passes."""
    diagram_steps, untimed = (
        tuple(map(_to_diagram_step, rows)),
        not any(row.seconds for row in rows),
    )
    scene = steps.Scene(servers=tuple(uids), clients=(), steps=diagram_steps, untimed=untimed)
    return draw_text(scene, width=max(80, 24 * len(uids)), wraps=True).plain


def _to_diagram_step(row: Row) -> steps.DiagramStep:
    uid, text, receiver = row.uid, printable(row.text), row.receiver
    timing: Any = {"seconds": row.seconds}
    if not uid:
        return steps.Banner(**timing, words=text, kind=steps.BannerKind.CHOSEN)
    if receiver in ("", uid):
        text = f"{uid} to itself: {text}" if receiver else f"{uid} {text}"
        return steps.Note(**timing, server=uid, words=text, kind="")
    return steps.Arrow(
        **timing,
        start=uid,
        end=receiver,
        words=text,
        short=text,
        tip=steps.ArrowTip.ARRIVES,
        proposer=uid,
    )
