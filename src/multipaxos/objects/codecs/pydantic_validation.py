"""
Applies the validation of pydantic's dataclasses and constraints, which msgspec would skip.

The client's ``ReplicatedDict`` stores typed values as JSON. If the value type has such validation
itself, pydantic reads and writes the whole value. If it is only in the fields of a plain class,
msgspec decodes the value, and pydantic then checks those fields. pydantic could not decode that
value, since it does not know all classes, and its JSON differs: for bytes, for example.

So msgspec has already parsed what pydantic checks. ``Annotated`` metadata that describes an
encoding is skipped, and so is a validator of raw input that cannot take the parsed value.

Such encodings include ``Base64Bytes`` and ``Json``. If a nested pydantic dataclass has such an
encoding or validator, its validator methods are skipped too. To have every rule applied, make the
outer class a pydantic model.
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

from multipaxos.objects.codecs.introspection import field_names, is_pydantic_model
from multipaxos.objects.codecs.pydantic_models import type_adapter
from multipaxos.objects.codecs.type_hints import TypeBindings, unwrap_type

_ENCODING_METADATA = frozenset({"EncodedBytes", "EncodedStr", "Json", "Discriminator"})
_RAW_VALIDATORS = frozenset({"BeforeValidator", "PlainValidator", "WrapValidator"})
_JSON_TYPES = (NoneType, bool, int, float, str, list, dict)


def needs_pydantic(annotation: Any) -> bool:
    """Return whether *annotation*, or one of its arguments, uses pydantic's validation."""
    if "pydantic" not in sys.modules:
        return False
    return _has_direct_validation(annotation) or any(map(needs_pydantic, get_args(annotation)))


class FieldValidator:
    """Validates the fields of one type with pydantic. Create it with :meth:`for_type`."""

    def __init__(self) -> None:
        self._hints: dict[type, dict[str, Any]] = {}
        """The types of the fields of each class."""
        self._adapters: dict[int, tuple[Any, Any, Any]] = {}
        """Each type with constraints and its adapters, by identity: a type may be unhashable."""
        self._metadata_names: dict[type, set[str]] = {}
        """The class names of the metadata at any depth of each pydantic dataclass."""

    @classmethod
    def for_type(cls, annotation: Any) -> Self | None:
        """Return a validator for *annotation*; None if it has no validation at any depth."""
        if "pydantic" not in sys.modules:
            return None
        validator = cls()
        has_validation = any(map(_has_direct_validation, validator._nested_types(annotation)))
        return validator if has_validation else None

    def _nested_types(self, annotation: Any) -> Iterator[Any]:
        """Yield the types and the ``Annotated`` metadata at any depth of *annotation*."""
        seen = {}
        annotations = [annotation]
        while annotations:
            annotation = annotations.pop()
            if id(annotation) not in seen:
                seen[id(annotation)] = annotation
                yield annotation
                annotations += [
                    get_origin(annotation),
                    *get_args(annotation),
                    unwrap_type(annotation, {}),
                ]
                annotations += self._field_types(annotation).values()

    def validate(self, annotation: Any, value: Any, bindings: TypeBindings) -> Any:
        """
        Validate and return *value*, which msgspec decoded as *annotation*. Raises ValueError.

        *bindings* maps type variables to their types.
        """
        origin = get_origin(annotation) or annotation
        arguments = get_args(annotation)
        bound = []
        for argument in arguments:
            if isinstance(argument, TypeVar):
                bound.append(unwrap_type(argument, bindings))
            else:
                bound.append(argument)
        parameters = () if origin is UnionType else getattr(origin, "__parameters__", ())
        bindings = {**bindings, **dict(zip(parameters, bound, strict=False))}
        if (unwrapped := unwrap_type(annotation, bindings)) is not annotation:
            value = self.validate(unwrapped, value, bindings)
        elif origin in (Union, UnionType):
            matching_members = (
                argument for argument in arguments if _is_instance(value, argument, bindings)
            )
            value = self.validate(next(matching_members, Any), value, bindings)
        elif hints := self._field_types(annotation):
            value = self._validate_fields(hints, value, bindings)
        elif arguments:
            value = self._validate_items(arguments, value, bindings)
        if origin is Annotated:
            if _has_direct_validation(annotation):
                return self._check_constraints(annotation, value)
        elif _has_direct_validation(origin):
            return self._revalidate_dataclass(value)
        return value

    def _validate_fields(self, hints: dict[str, Any], value: Any, bindings: TypeBindings) -> Any:
        fields = _field_values(value)
        for name, child in fields.items():
            try:
                fields[name] = self.validate(hints.get(name, Any), child, bindings)
            except ValueError as error:
                raise ValueError(f"{name}: {error}") from None
        if isinstance(value, dict | tuple):
            return type(value)(**fields)
        for name, child in fields.items():
            # The object may be frozen.
            if isinstance(value, msgspec.Struct):
                msgspec.structs.force_setattr(value, name, child)
            else:
                object.__setattr__(value, name, child)
        return value

    def _validate_items(
        self, annotations: tuple[Any, ...], value: Any, bindings: TypeBindings
    ) -> Any:
        if isinstance(value, dict):
            return dict(self.validate(tuple[annotations], item, bindings) for item in value.items())  # type: ignore[valid-type]
        if type(value) not in (list, tuple, set, frozenset):
            return value
        if len(annotations) == 1 or annotations[1] is ...:
            annotations = annotations[:1] * len(value)
        pairs = zip(annotations, value, strict=True)
        return type(value)(
            self.validate(annotation, child, bindings) for annotation, child in pairs
        )

    def _check_constraints(self, annotation: Any, value: Any) -> Any:
        if id(annotation) not in self._adapters:
            adapters = (
                _constraint_adapter(annotation, _ENCODING_METADATA),
                _constraint_adapter(annotation, _ENCODING_METADATA | _RAW_VALIDATORS),
            )
            self._adapters[id(annotation)] = annotation, *adapters
        _, raw_adapter, parsed_adapter = self._adapters[id(annotation)]
        if type(value) in _JSON_TYPES:
            with suppress(TypeError, AttributeError):
                return raw_adapter.validate_python(value)
        return parsed_adapter.validate_python(value)

    def _revalidate_dataclass(self, record: Any) -> Any:
        """Rebuild the pydantic dataclass *record*, since pydantic does not validate an instance."""
        annotation = type(record)
        fields = _field_values(record)
        if annotation not in self._metadata_names:
            self._metadata_names[annotation] = {
                type(item).__name__ for item in self._nested_types(annotation)
            }
        declared = annotation.__pydantic_fields__
        if self._metadata_names[annotation] & (_ENCODING_METADATA - {"Discriminator"}):
            return _fill_defaults(record)
        non_init_fields = {item.name for item in dataclasses.fields(annotation) if not item.init}
        non_init_fields |= {name for name, field in declared.items() if field.init is False}
        arguments = {name: child for name, child in fields.items() if name not in non_init_fields}
        has_aliases = any(field.validation_alias for field in declared.values())
        options = {"by_name": True} if has_aliases else {}
        try:
            record = annotation.__pydantic_validator__.validate_python(
                arguments, strict=False, **options
            )
        except (TypeError, AttributeError):
            methods = annotation.__pydantic_decorators__
            validators = (methods.field_validators | methods.model_validators).values()
            takes_raw_input = any(item.info.mode != "after" for item in validators)
            if not (takes_raw_input or self._metadata_names[annotation] & _RAW_VALIDATORS):
                raise
        for name in non_init_fields & fields.keys():
            object.__setattr__(record, name, fields[name])
        return _fill_defaults(record)

    def _field_types(self, annotation: Any) -> dict[str, Any]:
        """Return the types of the fields that msgspec decodes, if *annotation* is a class."""
        annotation = get_origin(annotation) or annotation
        if not isinstance(annotation, type) or is_pydantic_model(annotation):
            return {}
        if annotation not in self._hints:
            has_fields = (
                field_names(annotation)
                or is_typeddict(annotation)
                or hasattr(annotation, "_fields")
            )
            hints = get_type_hints(annotation, include_extras=True) if has_fields else {}
            self._hints[annotation] = {
                name: _annotate_with_field_info(hint, annotation, name)
                for name, hint in hints.items()
            }
        return self._hints[annotation]


def _annotate_with_field_info(hint: Any, owner: type, name: str) -> Any:
    """Return the type *hint* of a field, with the constraints of a default like ``Field(ge=0)``."""
    fields = getattr(owner, "__dataclass_fields__", {})
    default = getattr(fields.get(name), "default", None)
    return Annotated[hint, default] if _is_field_info(default) else hint


def _is_field_info(value: object) -> bool:
    # pydantic loads its modules on first use.
    return isinstance(value, getattr(sys.modules.get("pydantic.fields"), "FieldInfo", ()))


def _field_values(value: Any) -> dict[str, Any]:
    """Return the fields of *value*, without those where msgspec took ``Field()`` for a default."""
    if isinstance(value, dict):
        return dict(value)
    if isinstance(value, tuple):
        return value._asdict()  # type: ignore[attr-defined, no-any-return]
    fields = {name: getattr(value, name, msgspec.UNSET) for name in field_names(type(value)) or ()}
    return {
        name: child
        for name, child in fields.items()
        if not (child is msgspec.UNSET or _is_field_info(child))
    }


def _fill_defaults(record: Any) -> Any:
    """Give *record* the real default wherever msgspec used the ``Field()`` object instead."""
    for name in record.__pydantic_fields__:
        field: Any = getattr(record, name, None)
        if _is_field_info(field):
            if field.is_required():
                raise ValueError(f"the field {name} is missing")
            object.__setattr__(record, name, field.get_default(call_default_factory=True))
    return record


def _constraint_adapter(annotation: Any, skipped: frozenset[str]) -> Any:
    """Return an adapter for the metadata of *annotation*, except for the *skipped* classes."""
    # Of a Field(), only the constraints matter here. pydantic would warn about an alias.
    metadata: list[Any] = []
    for item in annotation.__metadata__:
        if _is_field_info(item):
            metadata.append(getattr(item, "metadata", ()))
        else:
            metadata.append([item])
    shallow_type = _shallow_type(annotation)
    if shallow_type in (Any, Any | None):
        skipped |= {"Strict", "InstanceOf"}  # msgspec has already checked the class.
    constraints = [
        item for item in chain.from_iterable(metadata) if type(item).__name__ not in skipped
    ]
    config = {"arbitrary_types_allowed": True, "title": "this field"}
    return type_adapter(Annotated[shallow_type, None, *constraints], config=config)


def _shallow_type(annotation: Any) -> Any:
    """Return *annotation* without the types of its items and fields, which are checked already."""
    origin = get_origin(annotation) or annotation
    if (unwrapped := unwrap_type(annotation, {})) is not annotation:
        return _shallow_type(unwrapped)
    if origin in (Union, UnionType):
        return Union[*map(_shallow_type, get_args(annotation))]
    if not isinstance(origin, type):
        return annotation
    if field_names(origin) is not None or hasattr(origin, "_fields"):
        return Any
    return dict if is_typeddict(origin) else origin


def _has_direct_validation(annotation: Any) -> bool:
    if dataclasses.is_dataclass(annotation) and hasattr(annotation, "__pydantic_validator__"):
        return True
    modules = (type(metadata).__module__ for metadata in getattr(annotation, "__metadata__", ()))
    return any(name.startswith(("pydantic", "annotated_types")) for name in modules)


def _is_instance(value: Any, annotation: Any, bindings: TypeBindings) -> bool:
    """Return whether *annotation* is the member of a union as which *value* was decoded."""
    origin = get_origin(annotation) or annotation
    if (unwrapped := unwrap_type(annotation, bindings)) is not annotation:
        return _is_instance(value, unwrapped, bindings)
    if origin in (Union, UnionType):
        return any(_is_instance(value, member, bindings) for member in get_args(annotation))
    if is_typeddict(origin):
        origin = dict
    return isinstance(origin, type) and origin is not Any and isinstance(value, origin)
