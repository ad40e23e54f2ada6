"""
Traverses and copies the objects that a client stores, so that changes to them can be detected.

A record is a dataclass, a pydantic model, a msgspec struct or an attrs class. Anything but a
record, a container or an immutable value is *opaque*, such as a socket.
"""

import dataclasses
import gc
import sys
from array import array
from collections import ChainMap, Counter, UserDict, UserList, defaultdict, deque
from collections.abc import Callable, Container, Iterator, Mapping
from datetime import UTC, date, datetime, time, timedelta, tzinfo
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
_IMMUTABLE = (*SCALARS, Decimal, date, time, timedelta, tzinfo, UUID, Enum, type)
_SEQUENCES = (list, tuple, deque)
_COLLECTIONS = (*_SEQUENCES, dict, set, frozenset, Mapping)
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_CONTAINERS = (
    *(list, tuple, dict, set, frozenset, deque, bytearray, array),
    *(ChainMap, UserDict, UserList, SimpleNamespace),
)


def is_pydantic_model(value_type: type) -> bool:
    """Return whether *value_type* is a model of pydantic 2."""
    # A program that has a model has imported pydantic, so we need not depend on it.
    pydantic = sys.modules.get("pydantic")
    return (
        pydantic is not None
        and hasattr(value_type, "model_dump")
        and issubclass(value_type, pydantic.BaseModel)
    )


def _field_names(value_type: Any) -> dict[str, tuple[str, ...]] | None:
    if issubclass(value_type, msgspec.Struct):
        pairs = zip(value_type.__struct_fields__, value_type.__struct_encode_fields__, strict=True)
        return {name: (json_name,) for name, json_name in pairs}
    if is_pydantic_model(value_type) or hasattr(value_type, "__pydantic_fields__"):
        if is_pydantic_model(value_type):
            fields = value_type.model_fields
        else:
            fields = value_type.__pydantic_fields__
        return {name: (*_aliases(field), name) for name, field in fields.items()}
    if dataclasses.is_dataclass(value_type):
        return {field.name: (field.name,) for field in dataclasses.fields(value_type)}
    if hasattr(value_type, "__attrs_attrs__"):
        return {field.name: (field.name,) for field in value_type.__attrs_attrs__}
    return None


field_names: Callable[[Any], dict[str, tuple[str, ...]] | None] = lru_cache(1024)(_field_names)
"""Returns the fields of a class, each with its names in JSON; None unless it is a record."""


def _aliases(field: Any) -> list[str]:
    validation_aliases = getattr(field.validation_alias, "choices", [field.validation_alias])
    aliases = (field.serialization_alias, *validation_aliases)
    return [alias for alias in aliases if isinstance(alias, str)]


def reachable_objects(
    value: object, skipped: Container[int] = ()
) -> tuple[dict[int, object], list[object]]:
    """Return all non-scalar objects in *value* by id, and a list of the opaque objects."""
    opaque_objects = []
    seen = {}
    children = [value]
    while children:
        child = children.pop()
        if type(child) in SCALARS or id(child) in seen or id(child) in skipped:
            continue
        seen[id(child)] = child
        if isinstance(child, msgspec.Struct) and not gc.is_tracked(child):
            children += msgspec.structs.astuple(child)
        elif isinstance(child, _CONTAINERS) or field_names(type(child)) is not None:
            children += gc.get_referents(child)
        elif not isinstance(child, _IMMUTABLE):
            opaque_objects.append(child)
    return seen, opaque_objects


def find_mutable_part(value: object) -> object | None:
    """Return an object in *value* that can be changed in place, or None if there is none."""
    pending = [value]
    seen_ids = set()
    while pending:
        part = pending.pop()
        if isinstance(part, _IMMUTABLE) or id(part) in seen_ids:
            continue
        seen_ids.add(id(part))
        if isinstance(part, tuple | frozenset):
            pending += () if SCALARS.issuperset(map(type, part)) else part
        elif (names := field_names(type(part))) is not None:
            if not _is_frozen(type(part)):
                return part
            pending += (getattr(part, name, None) for name in names)
            pending += (getattr(part, "__pydantic_extra__", None) or {}).values()
        elif type(part).__hash__ in (None, object.__hash__):
            # Any other object is hashed by its contents, like a path or a URL, so it never changes.
            return part
    return None


def _is_frozen(record_type: Any) -> bool:
    if issubclass(record_type, msgspec.Struct):
        return bool(record_type.__struct_config__.frozen)
    if is_pydantic_model(record_type):
        return bool(record_type.model_config.get("frozen"))
    if dataclasses.is_dataclass(record_type):
        return bool(record_type.__dataclass_params__.frozen)  # type: ignore[union-attr]
    return bool(record_type.__setattr__.__name__ == "_frozen_setattrs")  # The mark of attrs.


def plain_scalar(value: str | float) -> str | float:
    """Return *value*, an instance of a subclass of str, int or float, as the built-in type."""
    # Unlike str(value), these methods ignore what the subclass overrides.
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, int):
        return int.__int__(value)
    return float.__float__(value)


def default_of(mapping: object) -> object | None:
    """Return what gives *mapping* a value for a missing key, as in a defaultdict or a Counter."""
    if isinstance(mapping, defaultdict):
        return mapping.default_factory
    return getattr(type(mapping), "__missing__", None)


class StructuralCopy:
    """
    A copy of what a value holds, which can be compared whatever ``__eq__`` its classes have.

    A tuple equals a list with the same elements, and times are equal if they name the same instant.
    """

    def __init__(self, value: Any, *, with_attributes: bool = True) -> None:
        """Copy *value*. Raises TypeError for an iterator."""
        self.objects: list[object] = []
        """The records and containers themselves."""
        self._with_attributes = with_attributes
        self._non_field_attributes: list[tuple[str, object]] = []
        self.fields = self._copy(value)
        """All fields, as built-in types. An object that cannot be inspected is not copied."""
        self.attributes: Counter[Any] | None = None
        """The records' attributes that are not fields, such as private attributes."""
        if self._non_field_attributes:
            copied_ids = {id(child) for child in self.objects if field_names(type(child))}
            self.attributes = Counter(
                _hashable_copy(item, copied_ids) for item in self._non_field_attributes
            )

    def differing_attributes(self, other: "StructuralCopy") -> set[str]:
        """Return the names of the attributes that differ, apart from the fields."""
        ours = self.attributes or Counter()
        theirs = other.attributes or Counter()
        return {name for (name, _), _ in ours.items() ^ theirs.items()}

    def _copy(self, value: Any) -> object:
        value_type: Any = type(value)
        if value_type in SCALARS:
            return value if value == value else "not a number"  # noqa: PLR0124 - false for NaN
        if layout := _class_and_field_names(value_type):
            return self._copy_records([value], layout)
        if not isinstance(value, _COLLECTIONS):
            return _copy_opaque_object(value)
        self.objects.append(value)
        if isinstance(value, _SEQUENCES):
            bound = value.maxlen if isinstance(value, deque) else None
            return bound, self._copy_all([*value])
        if isinstance(value, Mapping):
            return default_of(value), dict(zip(value, map(self._copy, value.values()), strict=True))
        return "set", sorted(map(self._copy, value), key=_sort_key)

    def _copy_all(self, children: list[Any]) -> object:
        value_types: set[Any] = {*map(type, children)}
        if value_types <= _EQUAL_TO_ITSELF:
            return children
        layout, *others = {*map(_class_and_field_names, value_types)}
        if layout is None or others:
            return [*map(self._copy, children)]
        return self._copy_records(children, layout)

    def _copy_records(self, records: list[Any], layout: tuple[str, ...]) -> object:
        """Copy *records* of one class field by field, which is quicker than one by one."""
        self.objects += records
        names = layout[1:]
        if self._with_attributes:
            self._collect_attributes(records, names)
        if len(records) == 1:
            return layout, [self._copy(getattr(records[0], name, None)) for name in names]
        columns = ([*map(getattr, records, repeat(name), repeat(None))] for name in names)
        return layout, len(records), *map(self._copy_all, columns)

    def _collect_attributes(self, records: list[Any], names: tuple[str, ...]) -> None:
        value_type = type(records[0])
        attributes: set[str] = {*vars(value_type).get("__private_attributes__", ())}
        if value_type.__dictoffset__:
            attributes.update(*map(vars, records))
        for name in attributes.difference(names):
            if name.endswith("__") or isinstance(getattr(value_type, name, None), cached_property):
                continue
            for record in records:
                self._non_field_attributes.append((name, getattr(record, name, None)))


def _hashable_copy(value: Any, copied_ids: set[int]) -> object:
    """Return a hashable copy of the data in *value*, except for the objects in *copied_ids*."""
    if isinstance(value, _IMMUTABLE):
        return StructuralCopy(value).fields
    fields = field_names(type(value))
    if id(value) in copied_ids or not (fields or isinstance(value, _COLLECTIONS)):
        return ...  # A reference to a parent, or an opaque object such as a lock.
    children = [getattr(value, name, None) for name in fields] if fields else value
    copied_ids.add(id(value))
    items = children.items() if isinstance(children, Mapping) else children
    copies = [_hashable_copy(item, copied_ids) for item in items]
    copied_ids.remove(id(value))
    return tuple(copies) if isinstance(children, _SEQUENCES) else frozenset(copies)


@lru_cache(1024)
def _class_and_field_names(value_type: Any) -> tuple[str, ...] | None:
    """Return a record class's layout: its name and its field names. None for other classes."""
    if (fields := field_names(value_type)) is None:
        return None
    # pydantic makes a subclass for each use of a generic model, such as Page[int].
    name = value_type.__qualname__.partition("[")[0]
    if is_pydantic_model(value_type):
        return name, *fields, "__pydantic_extra__"
    return name, *fields


def _sort_key(element: object) -> tuple[float, str]:
    if isinstance(element, int | float):
        return element, ""
    return 0, repr(element)


def _comparable(immutable: object) -> object:
    """Return what to compare in place of *immutable*, so that a harmless change is no change."""
    if isinstance(immutable, str | int | float):
        return plain_scalar(immutable)
    if isinstance(immutable, datetime) and immutable.utcoffset() is not None:
        # In the hour that repeats when summer time ends, a time equals no time of another zone.
        return "instant", immutable - _EPOCH
    if isinstance(immutable, Decimal) and immutable.is_nan():
        return "not a number"
    return immutable


def _copy_opaque_object(value: Any) -> object:
    if isinstance(value, bytearray):
        return bytes(value)
    if isinstance(value, _IMMUTABLE):
        return _comparable(value)
    if isinstance(value, Iterator):
        raise TypeError(
            "a stored value cannot hold an iterator, which encoding uses up: use a list"
        )
    package = type(value).__module__.partition(".")[0]
    if package in sys.stdlib_module_names:
        return value
    try:
        # The arguments and the state of a pickle.
        return StructuralCopy(value.__reduce_ex__(2)[1:3]).fields
    except TypeError:
        return value
