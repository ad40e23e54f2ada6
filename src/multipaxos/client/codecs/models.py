"""
Lets pydantic read and write the types that are its own.

pydantic is optional: a program that has such a type has imported it.
"""

import sys
from collections.abc import Iterator
from functools import lru_cache
from typing import Any

import msgspec

from multipaxos.client.codecs.objects import is_model

_json = msgspec.json.encode
_FIELD_SCHEMAS = ("model-field", "dataclass-field", "typed-dict-field")
_TOO_OLD = "a typed dict needs pydantic 2, and cannot use the models and rules of pydantic 1"


def type_adapter(kind: object, **options: object) -> Any:
    """Return pydantic's adapter for *kind*. Raises TypeError if pydantic is too old."""
    if not hasattr(sys.modules["pydantic"], "TypeAdapter"):
        raise TypeError(_TOO_OLD)
    return sys.modules["pydantic"].TypeAdapter(kind, **options)


class Adapter:
    """Reads and writes *kind* with pydantic, also if a field has an alias in only one direction."""

    def __init__(self, kind: object) -> None:
        """Find the fields that could not be read under the name with which they are written."""
        self._adapter = type_adapter(kind)
        one_way = {*_one_way_fields(self._adapter.core_schema)}
        self._options = {"by_name": True} if one_way else {}
        self._unreadable = [_json(written) + b":" for name, written in one_way if written != name]

    def load(self, text: str | bytes) -> Any:
        """Return the value that *text* stands for. Raises ValueError."""
        return self._adapter.validate_json(text, **self._options)

    def dump(self, value: Any) -> bytes:
        """Return *value* as JSON: with its aliases, unless that could not be read."""
        options = {"round_trip": True, "warnings": False}
        text: bytes = self._adapter.dump_json(value, by_alias=True, **options)
        if any(alias in text for alias in self._unreadable):
            text = self._adapter.dump_json(value, by_alias=False, **options)
        return text


def _one_way_fields(schema: Any, name: str = "") -> Iterator[tuple[str, str]]:
    """Yield the name and the written name of each one-way field in pydantic's core *schema*."""
    if isinstance(schema, list | tuple):
        for part in schema:
            yield from _one_way_fields(part)
    elif isinstance(schema, dict):
        if schema.get("type") in _FIELD_SCHEMAS:
            name = schema.get("name", name)
            written: Any = schema.get("serialization_alias", name)
            read: Any = schema.get("validation_alias", name)
            if written != read and [written] not in (read, *read):
                yield name, written
        is_default = schema.get("type") == "default"
        for key, part in schema.items():
            if not (is_default and key == "default"):
                yield from _one_way_fields(part, key)


@lru_cache(1024)
def _adapter_of_model(kind: type) -> Adapter:
    if not is_model(kind):
        is_old_model = hasattr(kind, "__fields_set__")
        advice = _TOO_OLD if is_old_model else "use a dataclass or a pydantic model"
        raise TypeError(f"{kind.__name__} cannot be stored: {advice}")
    return Adapter(kind)


def model_from_plain(kind: Any, plain: object) -> object:
    """Decode a model for msgspec, which has parsed its JSON into *plain*."""
    return plain if kind is object else _adapter_of_model(kind).load(_json(plain))


def model_to_json(model: Any) -> msgspec.Raw:
    """Encode *model* for msgspec."""
    kind: Any = type(model)
    return msgspec.Raw(_adapter_of_model(kind).dump(model))
