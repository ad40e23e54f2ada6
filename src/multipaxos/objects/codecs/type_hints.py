"""
Inspects the type annotations of stored values, for the client's JSON codecs.

Here, NamedTuples and TypedDicts are records too.
"""

from collections.abc import Iterable, Iterator, Mapping
from functools import lru_cache
from types import UnionType
from typing import (
    Annotated,
    Any,
    Final,
    NotRequired,
    Required,
    TypeAlias,
    TypeVar,
    Union,
    get_args,
    get_origin,
)

from typing_extensions import ReadOnly, get_type_hints, is_typeddict

from multipaxos.objects.codecs.introspection import field_names, is_pydantic_model
from multipaxos.objects.codecs.origins import JsonPath, PathStep

TypeBindings: TypeAlias = Mapping[Any, Any]
"""The types that the type variables of a generic class stand for."""

_WRAPPERS = (Annotated, Final, Required, NotRequired, ReadOnly)


def unwrap_type(annotation: Any, bindings: TypeBindings) -> Any:
    """Remove one wrapper, alias, NewType or type variable from *annotation*, if it has any."""
    origin = get_origin(annotation) or annotation
    if isinstance(annotation, TypeVar):
        return bindings.get(annotation, annotation.__bound__ or Any)
    if origin is not annotation and origin in _WRAPPERS:
        return get_args(annotation)[0]
    if type(origin).__name__ == "TypeAliasType":
        return origin.__value__
    return getattr(annotation, "__supertype__", annotation)


def declares_mapping(annotation: Any, path: JsonPath) -> bool:
    """Return whether *annotation* certainly has a mapping, not a record, at the JSON *path*."""
    annotations = [*_flatten_unions([annotation])]
    for step in path:
        # A recursive type names itself many times, and a type may be unhashable.
        child_types = {
            id(child_type): child_type
            for candidate in annotations
            for child_type in _child_types(candidate, step)
        }
        annotations = [*_flatten_unions(child_types.values())]
    classes = [get_origin(candidate) or candidate for candidate in annotations]
    if any(isinstance(candidate, TypeVar) or _is_record(candidate) for candidate in classes):
        return False
    return any(
        candidate is Any or (isinstance(candidate, type) and issubclass(candidate, Mapping))
        for candidate in classes
    )


def _is_record(annotation: Any) -> bool:
    return isinstance(annotation, type) and (
        is_typeddict(annotation)
        or hasattr(annotation, "_fields")
        or field_names(annotation) is not None
    )


def _flatten_unions(annotations: Iterable[Any]) -> Iterator[Any]:
    """Yield the *annotations* without unions and wrappers. Type variables are not resolved."""
    for annotation in annotations:
        if get_origin(annotation) in (Union, UnionType):
            yield from _flatten_unions(get_args(annotation))
        elif getattr(annotation, "__pydantic_root_model__", False) and isinstance(annotation, type):
            yield from _flatten_unions(_field_types(annotation).values())
        elif isinstance(annotation, TypeVar) or unwrap_type(annotation, {}) is annotation:
            yield annotation
        else:
            yield from _flatten_unions([unwrap_type(annotation, {})])


def _child_types(annotation: Any, step: PathStep) -> Iterable[Any]:
    """Return the possible types of the child at *step*, a JSON key or index, in *annotation*."""
    origin = get_origin(annotation) or annotation
    if isinstance(annotation, TypeVar):
        return [annotation]
    if not _is_record(origin):
        if arguments := get_args(annotation):
            return arguments
        return [Any] if origin in (Any, dict, list) else []
    aliases = field_names(origin) or {}  # The JSON keys under which each field may appear.
    return [
        hint
        for name, hint in _field_types(origin).items()
        if isinstance(step, int) or step in aliases.get(name, [name])
    ]


@lru_cache(1024)
def _field_types(annotation: Any) -> dict[str, Any]:
    if is_pydantic_model(annotation):
        return {name: field.annotation for name, field in annotation.model_fields.items()}
    try:
        return get_type_hints(annotation)
    except NameError:
        return {}  # Only pydantic can find a class that is local to a function.
