"""
The shapes of replies: the RESP types that a result is sent as, such as maps and doubles.

A command's result is always what RESP2 would send: a score is a string, and a hash is a flat list
of fields and values. So RESP3's extra types are not needed in replication, in the results kept for
retries, or in the Python client. Only the server that sends the reply needs the shape, which it
looks up in the command's declaration.
"""

from enum import Enum, auto
from itertools import chain
from typing import Any, NamedTuple


class ReplyType(Enum):
    """A type of reply."""

    PLAIN = auto()
    """The RESP type follows from the result's Python type."""
    STATUS = auto()
    DOUBLE = auto()
    ARRAY = auto()
    """An array. If the result is None, RESP2 sends a null array, and not a null string."""
    SET = auto()
    MAP = auto()
    PAIRS = auto()
    """A flat list of pairs, which RESP3 sends as an array of arrays with two items each."""
    ROWS = auto()
    """A list of (name, value) pairs, which RESP3 sends as a map. None is sent as a null array."""


class ReplyShape(NamedTuple):
    """The RESP type of a reply, and of its items."""

    type: ReplyType
    items: tuple["ReplyShape", ...] = ()
    """
    The shapes of a list's items, repeated in a cycle; empty if all items have the shape PLAIN.
    """


PLAIN = ReplyShape(ReplyType.PLAIN)
STATUS = ReplyShape(ReplyType.STATUS)
DOUBLE = ReplyShape(ReplyType.DOUBLE)
ARRAY = ReplyShape(ReplyType.ARRAY)
SET = ReplyShape(ReplyType.SET)
MAP = ReplyShape(ReplyType.MAP)
PAIRS = ReplyShape(ReplyType.PAIRS)


def array(*items: ReplyShape) -> ReplyShape:
    """Return the shape of an array whose items have the shapes *items*, repeated in a cycle."""
    return ReplyShape(ReplyType.ARRAY, items)


def named_rows(value: ReplyShape) -> ReplyShape:
    """Return the shape of a list of (name, value) pairs, whose values have the shape *value*."""
    return ReplyShape(ReplyType.ROWS, (array(PLAIN, value),))


def as_map(pairs: Any, shape: ReplyShape) -> tuple[Any, ReplyShape]:
    """Flatten *pairs* into a map reply; return it with its shape. *shape* must have type ROWS."""
    return tuple(chain.from_iterable(pairs)), ReplyShape(ReplyType.MAP, shape.items[0].items)


MEMBER_AND_SCORE = array(PLAIN, DOUBLE)
"""The shape of a member followed by its score."""
SCORED_PAIRS = ReplyShape(ReplyType.PAIRS, MEMBER_AND_SCORE.items)
