"""
Explains how a value differs from the value that its JSON decodes to.

The explanation names a place and types, but never the data, which may be secret.
"""

from collections import deque
from collections.abc import Mapping
from enum import Enum
from typing import Any

from multipaxos.objects.codecs.introspection import StructuralCopy, default_of, field_names


def explain_difference(written: object, read_back: object, path: str = "$") -> str:
    """Return where *read_back* first differs from *written*, and what to do about it."""
    written_parts, read_parts = _parts(written), _parts(read_back)
    if written_parts.keys() == read_parts.keys():
        for step, part in written_parts.items():
            if StructuralCopy(part).fields != StructuralCopy(read_parts[step]).fields:
                return explain_difference(part, read_parts[step], path + step)
    written_name, read_name = type(written).__name__, type(read_back).__name__
    if default_of(written) != default_of(read_back):
        return f"the {written_name} at `{path}` would not keep its default. Use a plain dict"
    if isinstance(written, deque) and written.maxlen != getattr(read_back, "maxlen", None):
        return f"the deque at `{path}` would not keep its maxlen. Use a list, and trim it yourself"
    if isinstance(written, float) and read_back is None:
        return f"JSON has no infinity or NaN for `{path}`. Store None, or use a Decimal"
    if written_name != read_name:
        conversion = "Store its value" if isinstance(written, Enum) else "Convert it first"
        return (
            f"the {written_name} at `{path}` would become {read_name}. {conversion}, or declare "
            "its exact type there"
        )
    return (
        f"the {written_name} at `{path}` would change. Do not exclude it from the JSON, declare "
        "the type of a dict's keys, and let no serializer, validator or __post_init__ change it"
    )


def _parts(value: Any) -> dict[str, object]:
    """Return the fields or elements of *value*, each by the step that leads to it in a path."""
    if (names := field_names(type(value))) is not None:
        extra_fields = getattr(value, "__pydantic_extra__", None) or {}
        return {f".{name}": getattr(value, name, None) for name in (*names, *extra_fields)}
    if isinstance(value, Mapping):
        return {f"[{name!r}]": part for name, part in value.items()}
    if isinstance(value, list | tuple | deque):
        return {f"[{index}]": part for index, part in enumerate(value)}
    return {}
