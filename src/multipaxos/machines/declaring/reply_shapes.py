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


class Type(Enum):
    """A type of reply."""

    PLAIN = auto()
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


class Shape(NamedTuple):
    """The RESP type of a reply, and of its items."""

    type: Type
    items: tuple["Shape", ...] = ()
    """
    The shapes of a list's items, repeated in a cycle; empty if all items have the shape PLAIN.
    """


PLAIN, STATUS, DOUBLE = Shape(Type.PLAIN), Shape(Type.STATUS), Shape(Type.DOUBLE)
ARRAY, SET, MAP, PAIRS = Shape(Type.ARRAY), Shape(Type.SET), Shape(Type.MAP), Shape(Type.PAIRS)


def array(*items: Shape) -> Shape:
    """Return the shape of an array whose items have the shapes *items*, repeated in a cycle."""
    return Shape(Type.ARRAY, items)


def rows(value: Shape) -> Shape:
    """Return the shape of a list of (name, value) pairs, whose values have the shape *value*."""
    return Shape(Type.ROWS, (array(PLAIN, value),))


def as_map(pairs: Any, shape: Shape) -> tuple[Any, Shape]:
    """Flatten *pairs* into a map reply; return it with its shape. *shape* must have type ROWS."""
    return tuple(chain.from_iterable(pairs)), Shape(Type.MAP, shape.items[0].items)


SCORED = array(PLAIN, DOUBLE)
"""The shape of a member followed by its score."""
SCORED_PAIRS = Shape(Type.PAIRS, SCORED.items)
