"""
The codec of a ``ReplicatedDict`` that declares no type for its values.

It stores whatever ``json`` can write. It is also the base class of the typed codec. Only that
subclass tracks origins.
"""

import json
from collections.abc import Sequence
from typing import Any, NamedTuple

from multipaxos.objects.codecs.introspection import StructuralCopy, default_of
from multipaxos.objects.codecs.origins import StoredOrigin


def from_json(key: str, text: str) -> Any:
    """Parse the JSON *text* that is stored at *key*. Raises a ValueError that names the key."""
    try:
        return json.loads(text)
    except (ValueError, RecursionError) as error:
        raise ValueError(f"the key {key!r} does not hold JSON: {error}") from None


class DecodedValue(NamedTuple):
    """A *value* that was read, with the data needed to detect a later change to it."""

    value: Any
    initial_json: str
    """Its JSON right after it was read, with defaults for the fields that were not stored."""
    initial_copy: StructuralCopy | None = None
    """Its fields at that moment, including those that JSON does not show."""
    origins: Sequence[tuple[object, StoredOrigin]] = ()
    """Its objects with their origins, if the stored JSON has unknown fields."""


class Codec:
    """The codec of a dict without a type. Each *key* below is the key of the stored value."""

    type: object = None

    def dump(self, value: Any) -> str:
        """Return *value* as JSON, without any check."""
        return json.dumps(value)

    def decode(self, key: str, text: str) -> Any:
        """Return the value that is stored as *text*. Raises ValueError."""
        return from_json(key, text)

    def decode_and_track(self, key: str, text: str) -> Any:
        """Decode *text* for a caller that may assign the value again later."""
        return self.decode(key, text)

    def decode_for_update(self, key: str, text: str) -> DecodedValue:
        """Decode *text* for a transaction, which may change the value in place."""
        value = self.decode(key, text)
        return DecodedValue(value, json.dumps(value))

    def has_changed(self, key: str, decoded: DecodedValue) -> bool:  # noqa: ARG002 - for the subclass
        """Return whether the JSON of a value has changed since it was read."""
        return json.dumps(decoded.value) != decoded.initial_json

    def encode(self, key: str, value: Any) -> str:
        """Return *value* as JSON. Raises if it would be read back as another value."""
        text = json.dumps(value, allow_nan=False)
        pending = [value]
        while pending:
            item = pending.pop()
            match item:
                case dict():
                    for name in item:
                        if not isinstance(name, str):
                            raise TypeError(
                                f"JSON has only strings as keys: write {name!r} as a string"
                            )
                    if default_of(item) is not None:
                        raise ValueError(
                            f"the value of {key!r} has a {type(item).__name__}, which would come "
                            "back from JSON without its default: convert it with dict()"
                        )
                    pending += item.values()
                case list() | tuple():
                    pending += item
        return text

    def find_origin(self, key: str, text: str) -> StoredOrigin | None:
        """Return the origin of the value that is stored as *text*, if it has unknown fields."""
