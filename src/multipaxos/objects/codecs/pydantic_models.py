"""
Converts pydantic's types to JSON and back for our typed dict client, which otherwise uses msgspec.

pydantic is optional: a program that has such a type has imported it.
"""

import sys
from collections.abc import Iterator
from functools import lru_cache
from typing import Any

import msgspec

from multipaxos.objects.codecs.introspection import is_pydantic_model

_encode_json = msgspec.json.encode
_FIELD_SCHEMAS = ("model-field", "dataclass-field", "typed-dict-field")
_OLD_PYDANTIC_MESSAGE = (
    "a typed dict needs pydantic 2, and cannot use the models and validators of pydantic 1"
)


def type_adapter(value_type: object, **options: object) -> Any:
    """Return pydantic's adapter for *value_type*. Raises TypeError if pydantic is too old."""
    if not hasattr(sys.modules["pydantic"], "TypeAdapter"):
        raise TypeError(_OLD_PYDANTIC_MESSAGE)
    return sys.modules["pydantic"].TypeAdapter(value_type, **options)


class PydanticAdapter:
    """Reads and writes *value_type*, even if a field has an alias in only one direction."""

    def __init__(self, value_type: object) -> None:
        self._adapter = type_adapter(value_type)
        asymmetric = {*_asymmetric_aliases(self._adapter.core_schema)}
        self._options = {"by_name": True} if asymmetric else {}
        self._unreadable_aliases = [
            _encode_json(serialization_alias) + b":"
            for name, serialization_alias in asymmetric
            if serialization_alias != name
        ]

    def load(self, text: str | bytes) -> Any:
        """Decode the JSON *text*. Raises ValueError."""
        return self._adapter.validate_json(text, **self._options)

    def dump(self, value: Any) -> bytes:
        """Return *value* as JSON: with its aliases, unless that could not be read."""
        options = {"round_trip": True, "warnings": False}
        text: bytes = self._adapter.dump_json(value, by_alias=True, **options)
        if any(alias in text for alias in self._unreadable_aliases):
            text = self._adapter.dump_json(value, by_alias=False, **options)
        return text


def _asymmetric_aliases(schema: Any, name: str = "") -> Iterator[tuple[str, str]]:
    """Yield the name and alias of each field that cannot be read under its serialization alias."""
    if isinstance(schema, list | tuple):
        for subschema in schema:
            yield from _asymmetric_aliases(subschema)
    elif isinstance(schema, dict):
        if schema.get("type") in _FIELD_SCHEMAS:
            name = schema.get("name", name)
            serialization_alias: Any = schema.get("serialization_alias", name)
            validation_alias: Any = schema.get("validation_alias", name)
            if serialization_alias != validation_alias:
                # A validation alias may also be a path, or a list of paths.
                accepted_paths = (validation_alias, *validation_alias)
                if [serialization_alias] not in accepted_paths:
                    yield name, serialization_alias
        is_default = schema.get("type") == "default"
        for key, subschema in schema.items():
            if not (is_default and key == "default"):
                yield from _asymmetric_aliases(subschema, key)


@lru_cache(1024)
def _model_adapter(value_type: type) -> PydanticAdapter:
    if not is_pydantic_model(value_type):
        is_old_model = hasattr(value_type, "__fields_set__")
        advice = _OLD_PYDANTIC_MESSAGE if is_old_model else "use a dataclass or a pydantic model"
        raise TypeError(f"{value_type.__name__} cannot be stored: {advice}")
    return PydanticAdapter(value_type)


def model_from_builtins(value_type: Any, parsed_json: object) -> object:
    """Decode a model for msgspec, which has parsed its JSON into *parsed_json*."""
    if value_type is object:
        return parsed_json
    return _model_adapter(value_type).load(_encode_json(parsed_json))


def model_to_json(model: Any) -> msgspec.Raw:
    """Encode *model* for msgspec."""
    value_type: Any = type(model)
    return msgspec.Raw(_model_adapter(value_type).dump(model))
