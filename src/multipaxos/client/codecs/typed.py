"""The codec of a dict with a type. It checks that each value comes back as it was written."""

import sys
import warnings
from collections.abc import Callable
from typing import Any

import msgspec
from typing_extensions import override

from multipaxos.client.codecs import models, rules
from multipaxos.client.codecs.memory import MEMORY
from multipaxos.client.codecs.objects import Contents
from multipaxos.client.codecs.origins import Origin
from multipaxos.client.codecs.pairing import origins_in
from multipaxos.client.codecs.plain import Codec, Reading

_MASK = '"**********"'
"""What pydantic writes in place of a SecretStr."""

_encode = msgspec.json.Encoder(enc_hook=models.model_to_json).encode


class TypedCodec(Codec):
    """The codec for a type that msgspec knows. It may be, or contain, a pydantic model."""

    def __init__(self, kind: object) -> None:
        """Raise TypeError if msgspec refuses the type *kind*."""
        self.type = kind
        self._load: Callable[[str], Any]
        self._dump: Callable[[Any], bytes] = _encode
        if rules.is_for_pydantic(kind):
            adapter = models.Adapter(kind)
            self._load, self._dump = adapter.load, adapter.dump
            return
        try:
            self._load = load = msgspec.json.Decoder(kind, dec_hook=models.model_from_plain).decode
        except TypeError as error:
            if not ("pydantic" in sys.modules and "custom type" in str(error)):
                raise
            # Only pydantic can tell the models of a union apart.
            self._load = models.Adapter(kind).load
        else:
            if checks := rules.Rules.within(kind):
                self._load = lambda text: checks.apply(kind, load(text), {})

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
    def lend(self, key: str, text: str) -> Any:
        value = self.decode(key, text)
        dumped = self._dump(value)
        if self._dump(value) != dumped:
            # pydantic decodes an Iterable lazily, and the first dump has used it up.
            value = self.decode(key, text)
        if origins := origins_in(value, self, key=key, text=text, dumped=dumped.decode()):
            MEMORY.remember(origins, len(text))
        return value

    @override
    def read(self, key: str, text: str) -> Reading:
        value = self.decode(key, text)
        dumped = self.dump(value)
        origins = origins_in(value, self, key=key, text=text, dumped=dumped)
        return Reading(value, dumped, _contents(key, value), origins)

    @override
    def has_changed(self, key: str, reading: Reading) -> bool:
        if self.dump(reading.value) != reading.dumped:
            return True
        if reading.contents and _contents(key, reading.value).differs_from(reading.contents):
            warnings.warn(f"a change to {key!r} is lost, since JSON does not show it", stacklevel=3)
        return False

    @override
    def encode(self, key: str, value: Any) -> str:
        text = self.dump(value)
        decoded, written = self.decode(key, text), _contents(key, value)
        read_back = _contents(key, decoded, with_attributes=bool(written.attributes))
        if read_back.fields != written.fields:
            if origin := self.origin_of(key, text):
                raise ValueError(
                    f"writing the value of {key!r} would drop {origin.first_field()}, "
                    "because the value does not fit the type"
                )
            if _MASK in text:
                raise ValueError(
                    f"the value of {key!r} has a secret that pydantic would write as asterisks: "
                    "give that field a serializer that returns get_secret_value()"
                )
        lost = read_back.differing_attributes(written) if written.attributes else None
        if lost:
            # An attribute that each decoding makes anew, such as a time stamp, need not last.
            lost -= read_back.differing_attributes(_contents(key, self.decode(key, text)))
        if lost or read_back.fields != written.fields:
            warnings.warn(
                f"the value of {key!r} comes back from JSON as another value", stacklevel=3
            )
        return text

    @override
    def origin_of(self, key: str, text: str) -> Origin | None:
        try:
            value = self.decode(key, text)
        except ValueError:
            return None  # An assignment may repair a value that does not fit.
        origins = origins_in(value, self, key=key, text=text, dumped=self.dump(value))
        return origins[0][1] if origins else None


def _contents(key: str, value: Any, *, with_attributes: bool = True) -> Contents:
    try:
        return Contents(value, with_attributes=with_attributes)
    except RecursionError:
        warnings.warn(f"the value of {key!r} is nested too deeply to be checked", stacklevel=4)
        return Contents(None)
