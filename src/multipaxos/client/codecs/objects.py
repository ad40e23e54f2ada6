"""
Looks inside the objects that atomic functions take, store and return.

A *record* is an object with declared fields: a dataclass, a pydantic model, a msgspec struct or an
attrs class. Records and containers are *data*. Anything else, such as a connection, is *foreign*.
"""

import dataclasses
import gc
import sys
from array import array
from collections import ChainMap, Counter, UserDict, UserList, deque
from collections.abc import Callable, Container, Iterator, Mapping
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import cached_property, lru_cache
from itertools import repeat
from types import NoneType, SimpleNamespace
from typing import Any
from uuid import UUID

import msgspec

SCALARS = frozenset({NoneType, bool, int, float, str, bytes})
_EQUAL_TO_ITSELF = SCALARS - {float}
_IMMUTABLE = (*SCALARS, Decimal, date, time, timedelta, UUID, Enum, type)
_SEQUENCES = (list, tuple, deque)
_COLLECTIONS = (*_SEQUENCES, dict, set, frozenset, Mapping)
_CONTAINERS = (
    *(list, tuple, dict, set, frozenset, deque, bytearray, array),
    *(ChainMap, UserDict, UserList, SimpleNamespace),
)


def is_model(kind: type) -> bool:
    """Tell whether *kind* is a model of pydantic 2."""
    # A program that has a model has imported pydantic, so we need not depend on it.
    pydantic = sys.modules.get("pydantic")
    return (
        pydantic is not None
        and hasattr(kind, "model_dump")
        and issubclass(kind, pydantic.BaseModel)
    )


def _field_names(kind: Any) -> dict[str, tuple[str, ...]] | None:
    if issubclass(kind, msgspec.Struct):
        return dict(zip(kind.__struct_fields__, zip(kind.__struct_encode_fields__), strict=True))
    if is_model(kind) or hasattr(kind, "__pydantic_fields__"):
        fields = kind.model_fields if is_model(kind) else kind.__pydantic_fields__
        return {name: (*_aliases(field), name) for name, field in fields.items()}
    if dataclasses.is_dataclass(kind):
        return {field.name: (field.name,) for field in dataclasses.fields(kind)}
    if hasattr(kind, "__attrs_attrs__"):
        return {field.name: (field.name,) for field in kind.__attrs_attrs__}
    return None


field_names: Callable[[Any], dict[str, tuple[str, ...]] | None] = lru_cache(1024)(_field_names)
"""Returns the fields of a class, each with its names in JSON; None unless it is a record."""


def _aliases(field: Any) -> list[str]:
    read = getattr(field.validation_alias, "choices", [field.validation_alias])
    return [alias for alias in (field.serialization_alias, *read) if isinstance(alias, str)]


def reachable(
    value: object, skipped: Container[int] = ()
) -> tuple[dict[int, object], list[object]]:
    """Return all objects in *value* but scalars, by identity, and the foreign ones among them."""
    foreign, seen, parts = [], {}, [value]
    while parts:
        part = parts.pop()
        if type(part) in SCALARS or id(part) in seen or id(part) in skipped:
            continue
        seen[id(part)] = part
        if isinstance(part, msgspec.Struct) and not gc.is_tracked(part):
            parts += msgspec.structs.astuple(part)
        elif isinstance(part, _CONTAINERS) or field_names(type(part)) is not None:
            parts += gc.get_referents(part)
        elif not isinstance(part, _IMMUTABLE):
            foreign.append(part)
    return seen, foreign


class Contents:
    """A copy of what a value holds, which can be compared whatever ``__eq__`` its classes have."""

    def __init__(self, value: Any, *, with_attributes: bool = True) -> None:
        """Copy *value*. Raises TypeError for an iterator."""
        self.objects: list[object] = []
        """The records and containers themselves."""
        self._with_attributes = with_attributes
        self._undeclared: list[tuple[str, object]] = []
        self.fields = self._copy(value)
        """All fields, in built-in types. What cannot be looked into stands for itself."""
        self.attributes: Counter[Any] | None = None
        """The records' private attributes, and the others that are no fields."""
        if self._undeclared:
            copied = {id(part) for part in self.objects if field_names(type(part))}
            self.attributes = Counter(_frozen(item, copied) for item in self._undeclared)

    def differs_from(self, other: "Contents") -> bool:
        """Tell whether a field or another attribute differs."""
        return self.fields != other.fields or self.attributes != other.attributes

    def differing_attributes(self, other: "Contents") -> set[str]:
        """Return the names of the attributes that differ, apart from the fields."""
        ours, theirs = self.attributes or Counter(), other.attributes or Counter()
        return {name for (name, _), _ in ours.items() ^ theirs.items()}

    def _copy(self, value: Any) -> object:
        kind: Any = type(value)
        if kind in SCALARS:
            return value if value == value else "not a number"  # noqa: PLR0124 - false for NaN
        if layout := _layout(kind):
            return self._copy_records([value], layout)
        if not isinstance(value, _COLLECTIONS):
            return _contents_of_other(value)
        self.objects.append(value)
        if isinstance(value, _SEQUENCES):
            return isinstance(value, tuple), self._copy_all([*value])
        if isinstance(value, Mapping):
            return dict(zip(value, map(self._copy, value.values()), strict=True))
        return "set", sorted(map(self._copy, value), key=_sort_key)

    def _copy_all(self, parts: list[Any]) -> object:
        kinds: set[Any] = {*map(type, parts)}
        if kinds <= _EQUAL_TO_ITSELF:
            return parts
        layout, *others = {*map(_layout, kinds)}
        if layout is None or others:
            return [*map(self._copy, parts)]
        return self._copy_records(parts, layout)

    def _copy_records(self, records: list[Any], layout: tuple[str, ...]) -> object:
        """Copy *records* of one class field by field, which is quicker than one by one."""
        self.objects += records
        names = layout[1:]
        if self._with_attributes:
            self._note_attributes(records, names)
        if len(records) == 1:
            return layout, [self._copy(getattr(records[0], name, None)) for name in names]
        columns = ([*map(getattr, records, repeat(name), repeat(None))] for name in names)
        return layout, len(records), *map(self._copy_all, columns)

    def _note_attributes(self, records: list[Any], names: tuple[str, ...]) -> None:
        kind = type(records[0])
        attributes: set[str] = {*vars(kind).get("__private_attributes__", ())}
        if kind.__dictoffset__:
            attributes.update(*map(vars, records))
        for name in attributes.difference(names):
            if not (name.endswith("__") or isinstance(getattr(kind, name, None), cached_property)):
                self._undeclared += [(name, getattr(record, name, None)) for record in records]


def _frozen(value: Any, copied: set[int]) -> object:
    """Return a hashable copy of the data in *value*, but for objects that are *copied* already."""
    if isinstance(value, _IMMUTABLE):
        return Contents(value).fields
    fields = field_names(type(value))
    if id(value) in copied or not (fields or isinstance(value, _COLLECTIONS)):
        return ...  # A reference to a parent, or a foreign object such as a lock.
    parts = [getattr(value, name, None) for name in fields] if fields else value
    copied.add(id(value))
    items = parts.items() if isinstance(parts, Mapping) else parts
    copies = [_frozen(item, copied) for item in items]
    copied.remove(id(value))
    return tuple(copies) if isinstance(parts, _SEQUENCES) else frozenset(copies)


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
        # The arguments and the state of a pickle.
        return Contents(value.__reduce_ex__(2)[1:3]).fields
    except TypeError:
        return value
