"""
Applies pydantic's *rules* where msgspec would skip them: its dataclasses and its constraints.

If a dict's type shows such rules, pydantic reads and writes the whole value. If they are only in
the fields of a plain class, msgspec does, and pydantic then checks those fields. It could not read
the value itself, since it does not know all classes, and its JSON differs: for bytes, for example.

So msgspec has already parsed what pydantic checks. Marks that describe an encoding are skipped, and
so is a validator of raw input that cannot take the parsed value.
"""

import dataclasses
import sys
from collections.abc import Iterator
from contextlib import suppress
from itertools import chain
from types import NoneType, UnionType
from typing import (
    Annotated,
    Any,
    Self,
    TypeVar,
    Union,
    get_args,
    get_origin,
)

import msgspec
from typing_extensions import get_type_hints, is_typeddict

from multipaxos.client.codecs.declared import Variables, meaning_of
from multipaxos.client.codecs.models import type_adapter
from multipaxos.client.codecs.objects import field_names, is_model

_ENCODINGS = frozenset({"EncodedBytes", "EncodedStr", "Json", "Discriminator"})
_RAW_VALIDATORS = frozenset({"BeforeValidator", "PlainValidator", "WrapValidator"})
_JSON_TYPES = (NoneType, bool, int, float, str, list, dict)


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
        self._adapters: dict[int, tuple[Any, Any, Any]] = {}
        """Each type with constraints and its adapters, by identity: a type may be unhashable."""
        self._marks: dict[type, set[str]] = {}
        """The names of the marks at any depth of each pydantic dataclass."""

    @classmethod
    def within(cls, kind: Any) -> Self | None:
        """Return the rules at any depth of *kind*; None if there are none."""
        rules = cls()
        has_rules = "pydantic" in sys.modules and any(map(_has_own_rules, rules._types_in(kind)))
        return rules if has_rules else None

    def _types_in(self, kind: Any) -> Iterator[Any]:
        """Yield the types and marks at any depth of *kind*."""
        seen, kinds = {}, [kind]
        while kinds:
            if id(kind := kinds.pop()) not in seen:
                seen[id(kind)] = kind
                yield kind
                kinds += [get_origin(kind), *get_args(kind), meaning_of(kind, {})]
                kinds += self._fields_of(kind).values()

    def apply(self, kind: Any, value: Any, variables: Variables) -> Any:
        """Return *value*, which msgspec has decoded as *kind*, validated. Raises ValueError."""
        origin, arguments = get_origin(kind) or kind, get_args(kind)
        bound = [
            meaning_of(one, variables) if isinstance(one, TypeVar) else one for one in arguments
        ]
        parameters = () if origin is UnionType else getattr(origin, "__parameters__", ())
        variables = {**variables, **dict(zip(parameters, bound, strict=False))}
        if (meaning := meaning_of(kind, variables)) is not kind:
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
        return self._revalidated(value) if _has_own_rules(origin) else value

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
            adapters = _adapter(kind, _ENCODINGS), _adapter(kind, _ENCODINGS | _RAW_VALIDATORS)
            self._adapters[id(kind)] = kind, *adapters
        _, for_raw, for_parsed = self._adapters[id(kind)]
        if type(value) in _JSON_TYPES:
            with suppress(TypeError, AttributeError):
                return for_raw.validate_python(value)
        return for_parsed.validate_python(value)

    def _revalidated(self, record: Any) -> Any:
        """Return a new pydantic dataclass like *record*, since pydantic trusts an instance."""
        kind, fields = type(record), _fields_in(record)
        if kind not in self._marks:
            self._marks[kind] = {type(one).__name__ for one in self._types_in(kind)}
        declared = kind.__pydantic_fields__
        if self._marks[kind] & (_ENCODINGS - {"Discriminator"}):
            return _with_defaults(record)
        late = {one.name for one in dataclasses.fields(kind) if not one.init}
        late |= {name for name, field in declared.items() if field.init is False}
        arguments = {name: part for name, part in fields.items() if name not in late}
        has_aliases = any(field.validation_alias for field in declared.values())
        options = {"by_name": True} if has_aliases else {}
        try:
            record = kind.__pydantic_validator__.validate_python(arguments, strict=False, **options)
        except (TypeError, AttributeError):
            methods = kind.__pydantic_decorators__
            validators = (methods.field_validators | methods.model_validators).values()
            takes_raw_input = any(one.info.mode != "after" for one in validators)
            if not (takes_raw_input or self._marks[kind] & _RAW_VALIDATORS):
                raise
        for name in late & fields.keys():
            object.__setattr__(record, name, fields[name])
        return _with_defaults(record)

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
    return Annotated[hint, default] if _is_field_info(default) else hint


def _is_field_info(value: object) -> bool:
    # pydantic loads its modules on first use.
    return isinstance(value, getattr(sys.modules.get("pydantic.fields"), "FieldInfo", ()))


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


def _with_defaults(record: Any) -> Any:
    """Give *record* the real default wherever msgspec took ``Field()`` for one."""
    for name in record.__pydantic_fields__:
        field: Any = getattr(record, name, None)
        if _is_field_info(field):
            if field.is_required():
                raise ValueError(f"the field {name} is missing")
            object.__setattr__(record, name, field.get_default(call_default_factory=True))
    return record


def _adapter(kind: Any, skipped: frozenset[str]) -> Any:
    """Return an adapter for the marks of the annotated *kind*, but for the *skipped* ones."""
    # Of a Field(), only the constraints matter here. pydantic would warn about an alias.
    marks = [
        getattr(one, "metadata", ()) if _is_field_info(one) else [one] for one in kind.__metadata__
    ]
    if (outer := _outer(kind)) in (Any, Any | None):
        skipped |= {"Strict", "InstanceOf"}  # msgspec has checked the class of a record.
    kept = [one for one in chain.from_iterable(marks) if type(one).__name__ not in skipped]
    config = {"arbitrary_types_allowed": True, "title": "this field"}
    return type_adapter(Annotated[outer, None, *kept], config=config)


def _outer(kind: Any) -> Any:
    """Return *kind* without the types of its items and fields, which are checked already."""
    origin = get_origin(kind) or kind
    if (meaning := meaning_of(kind, {})) is not kind:
        return _outer(meaning)
    if origin in (Union, UnionType):
        return Union[*map(_outer, get_args(kind))]
    if not isinstance(origin, type):
        return kind
    is_record = field_names(origin) is not None or hasattr(origin, "_fields")
    return Any if is_record else dict if is_typeddict(origin) else origin


def _has_own_rules(kind: Any) -> bool:
    if dataclasses.is_dataclass(kind) and hasattr(kind, "__pydantic_validator__"):
        return True
    modules = (type(one).__module__ for one in getattr(kind, "__metadata__", ()))
    return any(name.startswith(("pydantic", "annotated_types")) for name in modules)


def _is_instance(value: Any, kind: Any, variables: Variables) -> bool:
    """Tell whether *kind* is the member of a union as which *value* was decoded."""
    origin = get_origin(kind) or kind
    if (meaning := meaning_of(kind, variables)) is not kind:
        return _is_instance(value, meaning, variables)
    if origin in (Union, UnionType):
        return any(_is_instance(value, one, variables) for one in get_args(kind))
    origin = dict if is_typeddict(origin) else origin
    return isinstance(origin, type) and origin is not Any and isinstance(value, origin)
