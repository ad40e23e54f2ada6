"""Draws a test run of our minimal multi-Paxos for learners, as a space-time diagram in text."""

from collections.abc import Iterator, Sequence
from math import inf
from typing import Any, NamedTuple

from multipaxos.instruments.diagram import steps
from multipaxos.instruments.diagram.text import draw_text
from multipaxos.trace import printable

PROMPT_DELIVERY_SECONDS = 0.01


class Row(NamedTuple):
    """An event at the server *uid* (empty: all), or the delivery of its message to *receiver*."""

    uid: str
    text: str
    receiver: str = ""
    seconds: float = 0
    request: str = ""
    """The Prepare or Accept that is sent in this row, unless sending it broke an invariant."""


def without_redundant_sends(rows: Sequence[Row]) -> Iterator[Row]:
    """
    Omit the row for sending a request if it is a repetition, or if its delivery follows at once.

    A lost or late request matters: it uses up a proposal number, and may start a lease.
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
    """Return the diagram of *rows*. It shows timestamps only if time passes."""
    diagram_steps = tuple(map(_to_diagram_step, rows))
    untimed = not any(row.seconds for row in rows)
    scene = steps.Scene(servers=tuple(uids), clients=(), steps=diagram_steps, untimed=untimed)
    return draw_text(scene, width=max(80, 24 * len(uids)), wraps=True).plain


def _to_diagram_step(row: Row) -> steps.DiagramStep:
    uid = row.uid
    text = printable(row.text)
    receiver = row.receiver
    timing: Any = {"seconds": row.seconds}
    if not uid:  # A line across the whole diagram, in the style that announces a chosen value.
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
