"""Reads the types that a program has declared."""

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

from multipaxos.client.codecs.objects import field_names, is_model
from multipaxos.client.codecs.origins import Path, Step

Variables: TypeAlias = Mapping[Any, Any]
"""The types that the type variables of a generic class stand for."""

_WRAPPERS = (Annotated, Final, Required, NotRequired, ReadOnly)


def meaning_of(kind: Any, variables: Variables) -> Any:
    """Return the type that *kind* annotates, names or stands for; otherwise *kind* itself."""
    origin = get_origin(kind) or kind
    if isinstance(kind, TypeVar):
        return variables.get(kind, kind.__bound__ or Any)
    if origin is not kind and origin in _WRAPPERS:
        return get_args(kind)[0]
    if type(origin).__name__ == "TypeAliasType":
        return origin.__value__
    return getattr(kind, "__supertype__", kind)


def declares_mapping(kind: Any, path: Path) -> bool:
    """Tell whether the dict at *path* in a value of *kind* is surely a mapping, and no record."""
    kinds = [*_alternatives([kind])]
    for step in path:
        # A recursive type names itself many times, and a type may be unhashable.
        parts = {id(part): part for one in kinds for part in _types_at(one, step)}
        kinds = [*_alternatives(parts.values())]
    classes = [get_origin(one) or one for one in kinds]
    if any(isinstance(one, TypeVar) or _is_record(one) for one in classes):
        return False
    return any(
        one is Any or (isinstance(one, type) and issubclass(one, Mapping)) for one in classes
    )


def _is_record(kind: Any) -> bool:
    return isinstance(kind, type) and (
        is_typeddict(kind) or hasattr(kind, "_fields") or field_names(kind) is not None
    )


def _alternatives(kinds: Iterable[Any]) -> Iterator[Any]:
    """Yield the *kinds* without unions and wrappers. A type variable stands for itself."""
    for kind in kinds:
        if get_origin(kind) in (Union, UnionType):
            yield from _alternatives(get_args(kind))
        elif getattr(kind, "__pydantic_root_model__", False) and isinstance(kind, type):
            yield from _alternatives(_field_types(kind).values())
        elif isinstance(kind, TypeVar) or meaning_of(kind, {}) is kind:
            yield kind
        else:
            yield from _alternatives([meaning_of(kind, {})])


def _types_at(kind: Any, step: Step) -> Iterable[Any]:
    """Return the types that the part at *step* in the JSON of a *kind* may have."""
    origin = get_origin(kind) or kind
    if isinstance(kind, TypeVar):
        return [kind]
    if not _is_record(origin):
        return get_args(kind) or ([Any] if origin in (Any, dict, list) else [])
    aliases = field_names(origin) or {}
    return [
        hint
        for name, hint in _field_types(origin).items()
        if isinstance(step, int) or step in aliases.get(name, [name])
    ]


@lru_cache(1024)
def _field_types(kind: Any) -> dict[str, Any]:
    if is_model(kind):
        return {name: field.annotation for name, field in kind.model_fields.items()}
    try:
        return get_type_hints(kind)
    except NameError:
        return {}  # Only pydantic can find a class that is local to a function.
