"""
Applies pydantic's *rules* where msgspec would skip them: its dataclasses and its constraints.

If a dict's type shows such rules, pydantic reads and writes the whole value. If they are only in
the fields of a plain class, msgspec does, and pydantic then checks those fields. It could not read
the value itself, since it does not know all classes, and its JSON differs: for bytes, for example.
"""

import dataclasses
import sys
from collections.abc import Mapping
from itertools import chain
from types import UnionType
from typing import (
    Annotated,
    Any,
    Final,
    NotRequired,
    Required,
    Self,
    TypeAlias,
    TypeVar,
    Union,
    get_args,
    get_origin,
)

import msgspec
from typing_extensions import ReadOnly, get_type_hints, is_typeddict

from multipaxos.client.codecs.objects import field_names, is_model

Variables: TypeAlias = Mapping[Any, Any]
"""The types that the type variables of a generic class stand for."""

_WRAPPERS = (Annotated, Final, Required, NotRequired, ReadOnly)


def is_for_pydantic(kind: Any) -> bool:
    """Tell whether *kind* has rules, or one of its arguments has."""
    return "pydantic" in sys.modules and (
        _has_own_rules(kind) or any(map(is_for_pydantic, get_args(kind)))
    )


class Rules:
    """The rules in the fields of one type."""

    def __init__(self) -> None:
        """Know no class yet. Use :meth:`within` instead."""
        self._hints: dict[type, dict[str, Any]] = {}
        """The types of the fields of each class."""
        self._adapters: dict[int, tuple[Any, Any]] = {}
        """Each type with constraints and its adapter, by identity: a type may be unhashable."""

    @classmethod
    def within(cls, kind: Any) -> Self | None:
        """Return the rules at any depth of *kind*; None if there are none."""
        rules, seen, kinds = cls(), {}, [kind] if "pydantic" in sys.modules else []
        while kinds:
            if id(kind := kinds.pop()) not in seen:
                seen[id(kind)] = kind
                kinds += [get_origin(kind), *get_args(kind), _meaning(kind, {})]
                kinds += rules._fields_of(kind).values()
        return rules if any(map(_has_own_rules, seen.values())) else None

    def apply(self, kind: Any, value: Any, variables: Variables) -> Any:
        """Return *value*, which msgspec has decoded as *kind*, validated. Raises ValueError."""
        origin, arguments = get_origin(kind) or kind, get_args(kind)
        bound = [_meaning(one, variables) if isinstance(one, TypeVar) else one for one in arguments]
        parameters = () if origin is UnionType else getattr(origin, "__parameters__", ())
        variables = {**variables, **dict(zip(parameters, bound, strict=False))}
        if (meaning := _meaning(kind, variables)) is not kind:
            value = self.apply(meaning, value, variables)
        elif origin in (Union, UnionType):
            fitting = (one for one in arguments if _is_instance(value, one, variables))
            value = self.apply(next(fitting, Any), value, variables)
        elif hints := self._fields_of(kind):
            value = self._apply_to_fields(hints, value, variables)
        elif arguments:
            value = self._apply_to_items(arguments, value, variables)
        if origin is Annotated:
            return self._constrained(kind, value) if _has_own_rules(kind) else value
        return _revalidated(value) if _has_own_rules(origin) else value

    def _apply_to_fields(self, hints: dict[str, Any], value: Any, variables: Variables) -> Any:
        fields = _fields_in(value)
        for name, part in fields.items():
            try:
                fields[name] = self.apply(hints.get(name, Any), part, variables)
            except ValueError as error:
                raise ValueError(f"{name}: {error}") from None
        if isinstance(value, dict | tuple):
            return type(value)(**fields)
        is_struct = isinstance(value, msgspec.Struct)
        for name, part in fields.items():
            (msgspec.structs.force_setattr if is_struct else object.__setattr__)(value, name, part)
        return value

    def _apply_to_items(self, kinds: tuple[Any, ...], value: Any, variables: Variables) -> Any:
        if isinstance(value, dict):
            return dict(self.apply(tuple[kinds], item, variables) for item in value.items())  # type: ignore[valid-type]
        if type(value) not in (list, tuple, set, frozenset):
            return value
        if len(kinds) == 1 or kinds[1] is ...:
            kinds = kinds[:1] * len(value)
        pairs = zip(kinds, value, strict=True)
        return type(value)(self.apply(kind, part, variables) for kind, part in pairs)

    def _constrained(self, kind: Any, value: Any) -> Any:
        if id(kind) not in self._adapters:
            # Of a Field(), only the constraints matter here. pydantic would warn about an alias.
            marks = [one.metadata if _is_field_info(one) else [one] for one in kind.__metadata__]
            checked = Annotated[kind.__origin__, None, *chain.from_iterable(marks)]
            # pydantic takes no configuration for a bare dataclass, so the type is put in a list.
            config = {"arbitrary_types_allowed": True, "title": "this field"}
            adapter = sys.modules["pydantic"].TypeAdapter(list[checked], config=config)
            self._adapters[id(kind)] = kind, adapter
        return self._adapters[id(kind)][1].validate_python([value])[0]

    def _fields_of(self, kind: Any) -> dict[str, Any]:
        """Return the types of the fields that msgspec decodes for *kind*, if that is a class."""
        kind = get_origin(kind) or kind
        if not isinstance(kind, type) or is_model(kind):
            return {}
        if kind not in self._hints:
            has_fields = field_names(kind) or is_typeddict(kind) or hasattr(kind, "_fields")
            hints = get_type_hints(kind, include_extras=True) if has_fields else {}
            self._hints[kind] = {
                name: _with_default(hint, kind, name) for name, hint in hints.items()
            }
        return self._hints[kind]


def _with_default(hint: Any, owner: type, name: str) -> Any:
    """Return the type *hint* of a field, with the rules in a default like ``Field(ge=0)``."""
    default = getattr(getattr(owner, "__dataclass_fields__", {}).get(name), "default", None)
    is_skipped = _is_field_info(default) and not _has_own_rules(owner)
    return Annotated[hint, default] if is_skipped else hint


def _is_field_info(value: object) -> bool:
    return isinstance(value, sys.modules["pydantic"].fields.FieldInfo)


def _fields_in(value: Any) -> dict[str, Any]:
    """Return the fields of *value*, without those where msgspec took ``Field()`` for a default."""
    if isinstance(value, dict | tuple):
        return dict(value) if isinstance(value, dict) else value._asdict()  # type: ignore[attr-defined]
    fields = {name: getattr(value, name, msgspec.UNSET) for name in field_names(type(value)) or ()}
    return {
        name: part
        for name, part in fields.items()
        if not (part is msgspec.UNSET or _is_field_info(part))
    }


def _revalidated(record: Any) -> Any:
    """Return a new pydantic dataclass with the fields of *record*: pydantic trusts an instance."""
    kind, fields = type(record), _fields_in(record)
    has_aliases = any(field.validation_alias for field in kind.__pydantic_fields__.values())
    options = {"by_name": True} if has_aliases else {}
    return kind.__pydantic_validator__.validate_python(fields, strict=False, **options)


def _has_own_rules(kind: Any) -> bool:
    if dataclasses.is_dataclass(kind) and hasattr(kind, "__pydantic_validator__"):
        return True
    modules = (type(one).__module__ for one in getattr(kind, "__metadata__", ()))
    return any(name.startswith(("pydantic", "annotated_types")) for name in modules)


def _meaning(kind: Any, variables: Variables) -> Any:
    """Return the type that *kind* annotates, names or stands for; otherwise *kind* itself."""
    origin = get_origin(kind) or kind
    if isinstance(kind, TypeVar):
        return variables.get(kind, kind.__bound__ or Any)
    if origin is not kind and origin in _WRAPPERS:
        return get_args(kind)[0]
    if type(origin).__name__ == "TypeAliasType":
        return origin.__value__
    return getattr(kind, "__supertype__", kind)


def _is_instance(value: Any, kind: Any, variables: Variables) -> bool:
    """Tell whether *kind* is the member of a union as which *value* was decoded."""
    origin = get_origin(kind) or kind
    if (meaning := _meaning(kind, variables)) is not kind:
        return _is_instance(value, meaning, variables)
    if origin in (Union, UnionType):
        return any(_is_instance(value, one, variables) for one in get_args(kind))
    origin = dict if is_typeddict(origin) else origin
    return isinstance(origin, type) and origin is not Any and isinstance(value, origin)
