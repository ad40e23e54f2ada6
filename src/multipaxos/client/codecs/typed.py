"""Converts the values of a ``ReplicatedDict`` to JSON and back, and notices what would be lost."""

import json
import sys
import warnings
from collections import UserDict, UserList, deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import is_dataclass
from functools import partial
from types import SimpleNamespace
from typing import Any, get_args

import msgspec
from typing_extensions import override

_JUNK: Any = [{"": [None]}]
"""A JSON value that no field is likely to hold."""
_MASK = '"**********"'
"""What pydantic writes in place of a SecretStr."""


def from_json(key: str, text: str) -> Any:
    """Parse the JSON *text* that is stored at *key*. Raises a ValueError that names the key."""
    try:
        return json.loads(text)
    except (ValueError, RecursionError) as error:
        raise ValueError(f"the key {key!r} does not hold JSON: {error}") from None


class Codec:
    """The codec of a dict without a type. Each *key* below is only for error messages."""

    type: object = None

    def decode(self, key: str, text: str) -> Any:
        """Return the value that is stored as *text*. Raises ValueError."""
        return from_json(key, text)

    def dump(self, value: Any) -> str:
        """Return *value* as JSON, without any check."""
        return json.dumps(value)

    def encode(self, key: str, value: Any) -> str:  # noqa: ARG002 - for the subclass
        """Return *value* as JSON. Raises or warns if it would be read back as something else."""
        text = json.dumps(value, allow_nan=False)
        parts = [value]
        while parts:
            match part := parts.pop():
                case dict():
                    for name in part:
                        if not isinstance(name, str):
                            raise TypeError(
                                f"JSON has only texts as keys: write {name!r} as a text"
                            )
                    parts += part.values()
                case list():
                    parts += part
                case tuple():
                    warnings.warn("JSON has no tuples: this one comes back as a list", stacklevel=3)
                    parts += part
        return text

    def check_unchanged(self, key: str, value: Any, text: str) -> None:
        """Warn if *value*, which was read as *text* and still has the same JSON, was changed."""

    def check_fields(self, key: str, text: str) -> None:
        """Raise ValueError if the stored *text* has a field that :meth:`decode` ignores."""


class TypedCodec(Codec):
    """The codec for a type that msgspec knows. It may be, or contain, a pydantic model."""

    def __init__(self, kind: object) -> None:
        """Raise TypeError if msgspec refuses the type *kind*."""
        self.type = kind
        self._load: Callable[[str], Any]
        self._dump: Callable[[Any], bytes] = _encode
        pydantic = sys.modules.get("pydantic")
        if pydantic and _has_pydantic_rules(kind):
            adapter = pydantic.TypeAdapter(kind)
            self._load = adapter.validate_json
            self._dump = partial(adapter.dump_json, by_alias=True, round_trip=True, warnings=False)
            return
        try:
            self._load = msgspec.json.Decoder(kind, dec_hook=_model_from_plain).decode
        except TypeError as error:
            if not (pydantic and "custom type" in str(error)):
                raise
            # Only pydantic can tell the models of a union apart.
            self._load = pydantic.TypeAdapter(kind).validate_json

    @override
    def decode(self, key: str, text: str) -> Any:
        try:
            return self._load(text)
        except (ValueError, RecursionError, msgspec.DecodeError) as error:
            raise ValueError(f"the value of {key!r} does not fit {self._name}: {error}") from None

    @override
    def dump(self, value: Any) -> str:
        return self._dump(value).decode()

    @override
    def encode(self, key: str, value: Any) -> str:
        text = self.dump(value)
        read_back = self.decode(key, text)
        # The second comparison fails for a class whose instances are never equal.
        if read_back != value and read_back == self._load(text):
            self.check_fields(key, text)
            if _MASK in text:
                raise ValueError(
                    f"the value of {key!r} has a secret that pydantic would write as asterisks: "
                    "give that field a serializer that returns get_secret_value()"
                )
            warnings.warn(
                f"the value of {key!r} comes back from JSON as another value", stacklevel=3
            )
        return text

    @override
    def check_unchanged(self, key: str, value: Any, text: str) -> None:
        if value != (stored := self._load(text)) and stored == self._load(text):
            warnings.warn(f"a change to {key!r} is lost, since JSON does not show it", stacklevel=3)

    @override
    def check_fields(self, key: str, text: str) -> None:
        kept = self._rewritten(text)
        if kept is None or kept == text:
            return
        stored = json.loads(text)
        for path, parent, name in _dropped(stored, json.loads(kept), "$"):
            # A known field can vanish too, if it has its default or is read under an alias. Only an
            # unknown field may hold anything at all.
            original, parent[name] = parent[name], _JUNK
            probed = self._rewritten(json.dumps(stored))
            parent[name] = original
            if probed is not None and _encode(_JUNK).decode() not in probed:
                raise ValueError(
                    f"writing the value of {key!r} would drop `{path}`, which {self._name} lacks "
                    "here: deploy the code that has this field. To drop it on purpose, delete the "
                    "key, and then assign a new object"
                )

    @property
    def _name(self) -> str:
        return self.type.__name__ if isinstance(self.type, type) else str(self.type)

    def _rewritten(self, text: str) -> str | None:
        """Return *text* as it would be written back; None if it does not fit the type."""
        try:
            return self.dump(self.decode("", text))
        except ValueError:
            return None


def _dropped(stored: Any, kept: Any, path: str) -> Iterator[tuple[str, Any, str | int]]:
    """Yield the path, parent and name of each part of the JSON value *stored* that *kept* lacks."""
    if isinstance(stored, dict) and isinstance(kept, dict):
        for name, part in stored.items():
            if name in kept:
                yield from _dropped(part, kept[name], f"{path}.{name}")
            else:
                yield f"{path}.{name}", stored, name
    elif isinstance(stored, list) and isinstance(kept, list):
        for index, part in enumerate(stored):
            if index < len(kept):
                yield from _dropped(part, kept[index], f"{path}[{index}]")
            else:
                yield f"{path}[{index}]", stored, index


def foreign_parts(value: object) -> list[object]:
    """Return the parts of *value* that are not data, such as connections."""
    found: list[object] = []

    def plain(part: Any) -> object:
        if isinstance(part, deque):
            return [*part]
        if isinstance(part, UserList | UserDict | SimpleNamespace) or _is_model(type(part)):
            return vars(part)
        found.append(part)
        return None

    # A value that contains itself has no end, but what has been found by then is right.
    with suppress(TypeError, ValueError, RecursionError):
        msgspec.to_builtins(value, enc_hook=plain, builtin_types=(bytes, bytearray))
    return found


def _has_pydantic_rules(kind: Any) -> bool:
    """Tell whether *kind* has one of pydantic's dataclasses or constraints, which msgspec skips."""
    if is_dataclass(kind) and hasattr(kind, "__pydantic_validator__"):
        return True
    modules = (type(one).__module__ for one in getattr(kind, "__metadata__", ()))
    is_constrained = any(name.startswith(("pydantic", "annotated_types")) for name in modules)
    return is_constrained or any(map(_has_pydantic_rules, get_args(kind)))


def _is_model(kind: type) -> bool:
    # A program that has a model has imported pydantic, so we need not depend on it.
    pydantic = sys.modules.get("pydantic")
    return pydantic is not None and issubclass(kind, pydantic.BaseModel)


def _require_model(kind: type) -> None:
    if not _is_model(kind):
        raise TypeError(f"{kind.__name__} cannot be stored: use a dataclass or a pydantic model")


def _model_from_plain(kind: Any, plain: object) -> object:
    if kind is object:
        return plain
    _require_model(kind)
    return kind.model_validate_json(_encode(plain))


def _model_to_json(model: Any) -> msgspec.Raw:
    _require_model(type(model))
    return msgspec.Raw(model.model_dump_json(by_alias=True, round_trip=True))


_encode = msgspec.json.Encoder(enc_hook=_model_to_json).encode
