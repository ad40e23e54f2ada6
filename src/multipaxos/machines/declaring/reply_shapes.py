"""
The shapes of replies: what Redis' protocol says of a result, beyond its texts, numbers and lists.

A result is always what RESP2 sends: a score is a text, and a hash is a list of fields and values.
So the chain, the sessions and the Python client need no further types. The server that replies
looks up the shape in the command's declaration.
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
    """Unlike a plain list, it has a null of its own in RESP2."""
    SET = auto()
    MAP = auto()
    PAIRS = auto()
    """RESP3 sends an array for every two items."""
    ROWS = auto()
    """A list of pairs, or a null array. RESP3 sends a map."""


class Shape(NamedTuple):
    """The *type* of a reply. The *items* of a list have these shapes in turn, or are plain."""

    type: Type
    items: tuple["Shape", ...] = ()


PLAIN, STATUS, DOUBLE = Shape(Type.PLAIN), Shape(Type.STATUS), Shape(Type.DOUBLE)
ARRAY, SET, MAP, PAIRS = Shape(Type.ARRAY), Shape(Type.SET), Shape(Type.MAP), Shape(Type.PAIRS)


def array(*items: Shape) -> Shape:
    """Return the shape of an array whose *items* have these shapes in turn."""
    return Shape(Type.ARRAY, items)


def rows(value: Shape) -> Shape:
    """Return the shape of a list of pairs, each of a name and a *value*."""
    return Shape(Type.ROWS, (array(PLAIN, value),))


def as_map(pairs: Any, shape: Shape) -> tuple[Any, Shape]:
    """Return *pairs* that have the *shape* of rows as a map, and its shape."""
    return tuple(chain.from_iterable(pairs)), Shape(Type.MAP, shape.items[0].items)


SCORED = array(PLAIN, DOUBLE)
"""A member and its score."""
SCORED_PAIRS = Shape(Type.PAIRS, SCORED.items)
