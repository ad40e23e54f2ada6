"""The codec of a dict without a type: its values are whatever ``json`` can write."""

import json
import warnings
from collections.abc import Sequence
from typing import Any, NamedTuple

from multipaxos.client.codecs.objects import Contents
from multipaxos.client.codecs.origins import Origin


def from_json(key: str, text: str) -> Any:
    """Parse the JSON *text* that is stored at *key*. Raises a ValueError that names the key."""
    try:
        return json.loads(text)
    except (ValueError, RecursionError) as error:
        raise ValueError(f"the key {key!r} does not hold JSON: {error}") from None


class Reading(NamedTuple):
    """A *value* that was read, with what it takes to notice a change to it later."""

    value: Any
    dumped: str
    """Its JSON right after it was read, with any new defaults."""
    contents: Contents | None = None
    """Its fields at that moment, including those that JSON does not show."""
    origins: Sequence[tuple[object, Origin]] = ()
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

    def lend(self, key: str, text: str) -> Any:
        """Decode *text* for a caller that may assign the value again later."""
        return self.decode(key, text)

    def read(self, key: str, text: str) -> Reading:
        """Decode *text* for an atomic function, which may change the value in place."""
        value = self.decode(key, text)
        return Reading(value, json.dumps(value))

    def has_changed(self, key: str, reading: Reading) -> bool:  # noqa: ARG002 - for the subclass
        """Tell whether the JSON of a value has changed since it was read."""
        return json.dumps(reading.value) != reading.dumped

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

    def origin_of(self, key: str, text: str) -> Origin | None:
        """Return the origin of the value that is stored as *text*, if it has unknown fields."""
