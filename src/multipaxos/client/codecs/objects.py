"""
Looks inside the objects that atomic functions take, store and return.

A *record* is an object with declared fields: a dataclass, a pydantic model, a msgspec struct or an
attrs class. Records and containers are *data*. Anything else, such as a connection, is *foreign*.
"""

import dataclasses
import gc
import sys
from array import array
from collections import ChainMap, UserDict, UserList, deque
from collections.abc import Iterator, Mapping
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from itertools import repeat
from types import NoneType, SimpleNamespace
from typing import Any
from uuid import UUID

import msgspec

SCALARS = frozenset({NoneType, bool, int, float, str, bytes})
_EQUAL_TO_ITSELF = SCALARS - {float}
_IMMUTABLE = (*SCALARS, Decimal, date, time, timedelta, UUID, Enum, type)
_CONTAINERS = (
    *(list, tuple, dict, set, frozenset, deque, bytearray, array),
    *(ChainMap, UserDict, UserList, SimpleNamespace),
)


def is_model(kind: type) -> bool:
    """Tell whether *kind* is a pydantic model."""
    # A program that has a model has imported pydantic, so we need not depend on it.
    pydantic = sys.modules.get("pydantic")
    return pydantic is not None and issubclass(kind, pydantic.BaseModel)


def field_names(kind: Any) -> dict[str, str] | None:
    """Return the fields of the class *kind*, each with its alias; None unless it is a record."""
    return _field_names(kind)


@lru_cache(1024)
def _field_names(kind: Any) -> dict[str, str] | None:
    if issubclass(kind, msgspec.Struct):
        return dict(zip(kind.__struct_fields__, kind.__struct_encode_fields__, strict=True))
    if is_model(kind) or hasattr(kind, "__pydantic_fields__"):
        fields = kind.model_fields if is_model(kind) else kind.__pydantic_fields__
        return {name: field.serialization_alias or name for name, field in fields.items()}
    if dataclasses.is_dataclass(kind):
        return {field.name: field.name for field in dataclasses.fields(kind)}
    if hasattr(kind, "__attrs_attrs__"):
        return {field.name: field.name for field in kind.__attrs_attrs__}
    return None


def foreign_parts(value: object) -> list[object]:
    """Return the foreign objects that the data in *value* refers to, in fields or otherwise."""
    found, seen, parts = [], set(), [value]
    while parts:
        part = parts.pop()
        if type(part) in SCALARS or id(part) in seen:
            continue
        seen.add(id(part))
        if isinstance(part, msgspec.Struct) and not gc.is_tracked(part):
            parts += msgspec.structs.astuple(part)
        elif isinstance(part, _CONTAINERS) or field_names(type(part)) is not None:
            parts += gc.get_referents(part)
        elif not isinstance(part, _IMMUTABLE):
            found.append(part)
    return found


def contents_of(value: Any) -> object:
    """
    Return a copy of what *value* holds, in built-in types.

    Two such copies are equal if all fields are, whatever ``__eq__`` the program's classes have. An
    object that cannot be looked into stands for itself. Raises TypeError for an iterator.
    """
    kind: Any = type(value)
    if kind in SCALARS:
        return value if value == value else "not a number"  # noqa: PLR0124 - false for NaN
    if _layout(kind) is not None:
        return _contents_of_all([value])
    if isinstance(value, list | deque | tuple):
        return isinstance(value, tuple), _contents_of_all([*value])
    if isinstance(value, Mapping):
        return dict(zip(value, map(contents_of, value.values()), strict=True))
    if isinstance(value, set | frozenset):
        return "set", sorted(map(contents_of, value), key=_sort_key)
    return _contents_of_other(value)


def _contents_of_all(parts: list[Any]) -> object:
    """Return the contents of *parts*. Records of one class go field by field, which is quicker."""
    kinds: set[Any] = {*map(type, parts)}
    if kinds <= _EQUAL_TO_ITSELF:
        return parts
    layout, *others = {*map(_layout, kinds)}
    if layout is None or others:
        return [*map(contents_of, parts)]
    columns = ([*map(getattr, parts, repeat(name), repeat(None))] for name in layout[1:])
    return layout, len(parts), *map(_contents_of_all, columns)


@lru_cache(1024)
def _layout(kind: Any) -> tuple[str, ...] | None:
    """Return the name of the class *kind*, and those of its fields; None unless it is a record."""
    if (fields := field_names(kind)) is None:
        return None
    # pydantic makes a subclass for each use of a generic model, such as Page[int].
    name = kind.__qualname__.partition("[")[0]
    return name, *fields, *["__pydantic_extra__"] * is_model(kind)


def _sort_key(contents: object) -> tuple[float, str]:
    return (contents, "") if isinstance(contents, int | float) else (0, repr(contents))


def _contents_of_other(value: Any) -> object:
    if isinstance(value, bytearray):
        return bytes(value)
    if isinstance(value, Iterator):
        raise TypeError(
            "a stored value cannot hold an iterator, which encoding uses up: use a list"
        )
    package = type(value).__module__.partition(".")[0]
    if isinstance(value, _IMMUTABLE) or package in sys.stdlib_module_names:
        return value
    try:
        return contents_of(value.__reduce_ex__(2)[1:3])  # The arguments and the state of a pickle.
    except TypeError:
        return value
