"""Draws a short run in a terminal: a column for each server, and time downwards."""

from collections.abc import Iterator, Sequence
from math import inf
from typing import Any, NamedTuple

from multipaxos.instruments.diagram import steps
from multipaxos.instruments.diagram.text import draw_text
from multipaxos.trace import printable

AT_ONCE_SECONDS = 0.01


class Row(NamedTuple):
    """*words* about the server *uid*, or about all; with a *receiver*, a message that arrives."""

    uid: str
    words: str
    receiver: str = ""
    seconds: float = 0
    request: str = ""
    """The Prepare or Accept whose sending this row tells, if that broke no rule."""


def without_plain_sends(rows: Sequence[Row]) -> Iterator[Row]:
    """
    Leave out the sending of a request if it is a repetition, or if an arrow shows it at once.

    A request that is lost or late still uses up its number, and a lease counts from its sending.
    """
    arrivals = {(row.uid, row.words): row.seconds for row in reversed(rows) if row.receiver}
    seen = set()
    for row in rows:
        send = row.uid, row.request
        is_late = arrivals.get(send, inf) > row.seconds + AT_ONCE_SECONDS
        if not row.request or (is_late and send not in seen):
            yield row
        seen.add(send)


def drawn(uids: Sequence[str], rows: Sequence[Row]) -> str:
    """Return the diagram of *rows*. It shows the time only if any passes."""
    parts, untimed = tuple(map(_part, rows)), not any(row.seconds for row in rows)
    scene = steps.Scene(servers=tuple(uids), clients=(), steps=parts, untimed=untimed)
    return draw_text(scene, width=max(80, 24 * len(uids)), wraps=True).plain


def _part(row: Row) -> steps.DiagramStep:
    uid, words, receiver = row.uid, printable(row.words), row.receiver
    at: Any = {"seconds": row.seconds}
    if not uid:
        return steps.Banner(**at, words=words, kind=steps.BannerKind.CHOSEN)
    if receiver in ("", uid):
        words = f"{uid} to itself: {words}" if receiver else f"{uid} {words}"
        return steps.Note(**at, server=uid, words=words, kind="")
    return steps.Arrow(
        **at, start=uid, end=receiver, words=words, short=words, tip=steps.Tip.ARRIVES, proposer=uid
    )
