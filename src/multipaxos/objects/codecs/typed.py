"""
The JSON codec of a typed ``ReplicatedDict``.

Encoding checks that each value round-trips. Decoding also finds each object's origin, which a later
write uses to preserve the unknown fields.
"""

import sys
import warnings
from collections.abc import Callable
from datetime import date
from typing import Any

import msgspec
from typing_extensions import override

from multipaxos.objects.codecs import pydantic_models, pydantic_validation
from multipaxos.objects.codecs.differences import explain_difference
from multipaxos.objects.codecs.introspection import StructuralCopy, plain_scalar
from multipaxos.objects.codecs.origin_matching import find_origins
from multipaxos.objects.codecs.origin_registry import ORIGIN_REGISTRY
from multipaxos.objects.codecs.origins import StoredOrigin
from multipaxos.objects.codecs.untyped import Codec, DecodedValue

_SECRET_MASK = '"**********"'  # noqa: S105 - a mask, not a password
"""What pydantic writes in place of a SecretStr."""


def _convert_for_msgspec(value: object) -> object:
    """Return what msgspec can encode in place of *value*, whose class it does not know."""
    if isinstance(value, str | int | float):
        return plain_scalar(value)
    if isinstance(value, date):  # A subclass, such as the frozen time of a test.
        return value.isoformat()
    return pydantic_models.model_to_json(value)


_encode = msgspec.json.Encoder(enc_hook=_convert_for_msgspec).encode


class TypedCodec(Codec):
    """The codec for a type that msgspec knows. It may be, or contain, a pydantic model."""

    def __init__(self, value_type: object) -> None:
        """Raise TypeError if msgspec refuses the type *value_type*."""
        self.type = value_type
        self._load: Callable[[str], Any]
        self._dump: Callable[[Any], bytes] = _encode
        if pydantic_validation.needs_pydantic(value_type):
            adapter = pydantic_models.PydanticAdapter(value_type)
            self._load = adapter.load
            self._dump = adapter.dump
            return
        try:
            decoder = msgspec.json.Decoder(value_type, dec_hook=pydantic_models.model_from_builtins)
            self._load = load = decoder.decode
        except TypeError as error:
            if not ("pydantic" in sys.modules and "custom type" in str(error)):
                raise
            # Only pydantic can tell the models of a union apart.
            self._load = pydantic_models.PydanticAdapter(value_type).load
        else:
            if validator := pydantic_validation.FieldValidator.for_type(value_type):
                self._load = lambda text: validator.validate(value_type, load(text), {})

    @override
    def decode(self, key: str, text: str) -> Any:
        try:
            return self._load(text)
        except (ValueError, RecursionError, msgspec.DecodeError) as error:
            name = self.type.__name__ if isinstance(self.type, type) else self.type
            raise ValueError(f"the value of {key!r} does not fit {name}: {error}") from None

    @override
    def dump(self, value: Any) -> str:
        return self._dump(value).decode()

    @override
    def decode_and_track(self, key: str, text: str) -> Any:
        value = self.decode(key, text)
        dumped = self._dump(value)
        if self._dump(value) != dumped:
            # pydantic decodes an Iterable lazily, and the first dump has used it up.
            value = self.decode(key, text)
        if origins := find_origins(value, self, key=key, text=text, dumped=dumped.decode()):
            ORIGIN_REGISTRY.remember(origins, len(text))
        return value

    @override
    def decode_for_update(self, key: str, text: str) -> DecodedValue:
        value = self.decode(key, text)
        dumped = self.dump(value)
        origins = find_origins(value, self, key=key, text=text, dumped=dumped)
        return DecodedValue(value, dumped, _structural_copy(key, value), origins)

    @override
    def has_changed(self, key: str, decoded: DecodedValue) -> bool:
        if self.dump(decoded.value) != decoded.initial_json:
            return True
        initial_copy = decoded.initial_copy
        if initial_copy is None:
            return False
        current_copy = _structural_copy(key, decoded.value)
        if current_copy.fields != initial_copy.fields:
            self.encode(key, decoded.value)  # It raises if the change would be lost, and says why.
            return True
        if names := current_copy.differing_attributes(initial_copy):
            raise _lost_attribute_error(key, names)
        return False

    @override
    def encode(self, key: str, value: Any) -> str:
        text = self.dump(value)
        decoded = self.decode(key, text)
        written = _structural_copy(key, value)
        read_back = _structural_copy(key, decoded, with_attributes=bool(written.attributes))
        if read_back.fields != written.fields:
            if origin := self.find_origin(key, text):
                raise ValueError(
                    f"writing the value of {key!r} would drop {origin.first_unknown_field_path()}, "
                    "because the value does not fit the type"
                )
            if _SECRET_MASK in text:
                raise ValueError(
                    f"the value of {key!r} has a secret that pydantic would write as asterisks: "
                    "give that field a serializer that returns get_secret_value()"
                )
            raise ValueError(
                f"the value of {key!r} would come back from JSON as another value: "
                f"{explain_difference(value, decoded)}"
            )
        lost_attributes: set[str] = set()
        if written.attributes:
            lost_attributes = read_back.differing_attributes(written)
        if lost_attributes:
            # Ignore attributes that differ at each decoding, such as a timestamp.
            read_again = _structural_copy(key, self.decode(key, text))
            lost_attributes -= read_back.differing_attributes(read_again)
        if lost_attributes:
            raise _lost_attribute_error(key, lost_attributes)
        return text

    @override
    def find_origin(self, key: str, text: str) -> StoredOrigin | None:
        try:
            value = self.decode(key, text)
        except ValueError:
            return None  # An assignment may repair a value that does not fit.
        origins = find_origins(value, self, key=key, text=text, dumped=self.dump(value))
        if not origins:
            return None
        _, root_origin = origins[0]
        return root_origin


def _lost_attribute_error(key: str, names: set[str]) -> ValueError:
    return ValueError(
        f"the value of {key!r} would come back from JSON as another value: the attribute "
        f"{min(names)!r} is not stored. Make it a field, or a property if it is derived from the "
        "fields. A cached_property may hold a cache"
    )


def _structural_copy(key: str, value: Any, *, with_attributes: bool = True) -> StructuralCopy:
    """Copy *value* for comparison: its declared ``fields``, and its other ``attributes``."""
    try:
        return StructuralCopy(value, with_attributes=with_attributes)
    except RecursionError:
        warnings.warn(f"the value of {key!r} is nested too deeply to be checked", stacklevel=4)
        return StructuralCopy(None)
