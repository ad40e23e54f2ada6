"""The codec of a dict with a type. It checks that each value comes back as it was written."""

import sys
import warnings
from collections import OrderedDict
from collections.abc import Callable
from typing import Any

import msgspec
from typing_extensions import override

from multipaxos.client.codecs import models, rules
from multipaxos.client.codecs.objects import contents_of
from multipaxos.client.codecs.plain import Codec, Reading
from multipaxos.client.codecs.unknown_fields import Origin, name_of

ORIGINS_MAX = 1000
"""A dict remembers this many of the values with unknown fields that it has read."""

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
        self._origins: OrderedDict[str, Origin] = OrderedDict()
        """The newest reading of each key, if it has left something out; the oldest first."""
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
    def lend(self, key: str, text: str) -> Any:
        value = self.decode(key, text)
        self._remember(key, text, value, (dumped := self._dump(value)).decode())
        # pydantic decodes an Iterable lazily, and the dump has then used it up.
        return value if self._dump(value) == dumped else self.decode(key, text)

    @override
    def read(self, key: str, text: str) -> Reading:
        value = self.decode(key, text)
        dumped = self._dump(value).decode()
        origin = self._remember(key, text, value, dumped)
        return Reading(value, dumped, _contents(key, value), origin)

    @override
    def has_changed(self, key: str, reading: Reading) -> bool:
        if self._dump(reading.value).decode() != reading.dumped:
            return True
        if _contents(key, reading.value) != reading.contents:
            warnings.warn(f"a change to {key!r} is lost, since JSON does not show it", stacklevel=3)
        return False

    @override
    def encode(self, key: str, value: Any) -> str:
        text = self._dump(value).decode()
        read_back = self.decode(key, text)
        if _contents(key, read_back) != _contents(key, value):
            origin = self._origin(key, text, read_back, self._dump(read_back).decode())
            if origin and origin.unknown_fields:
                raise ValueError(
                    f"writing the value of {key!r} would drop {name_of(origin.unknown_fields[0])}, "
                    "because the value does not fit the type"
                )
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
    def origin_of_replaced(
        self, key: str, text: str, value: Any, *, may_be_copy: bool
    ) -> Origin | None:
        read = self._origins.get(key)
        if read is not None and read.text == text and (may_be_copy or read.value is value):
            return read
        try:
            old = self.decode(key, text)
        except ValueError:
            return None  # An assignment may repair a value that does not fit.
        origin = self._origin(key, text, old, self._dump(old).decode())
        if origin and origin.unknown_fields and not (read and read.value is value):
            raise origin.loss(origin.unknown_fields[0], "read the value and change it instead")
        return origin

    def _origin(self, key: str, text: str, value: Any, dumped: str) -> Origin | None:
        """Return the origin of *value*, unless its own JSON has all that *text* has."""
        if dumped == text:
            return None
        origin = Origin(key, text, value, dumped=dumped, rewrite=self._rewritten)
        return origin if origin.left_out else None

    def _remember(self, key: str, text: str, value: Any, dumped: str) -> Origin | None:
        self._origins.pop(key, None)
        if origin := self._origin(key, text, value, dumped):
            self._origins[key] = origin
            if len(self._origins) > ORIGINS_MAX:
                self._origins.popitem(last=False)
        return origin

    def _rewritten(self, text: str) -> str | None:
        """Return *text* as it would be written back; None if it does not fit the type."""
        try:
            return self._dump(self._load(text)).decode()
        except Exception:  # noqa: BLE001 - a validator that gets nonsense may raise anything
            return None


def _contents(key: str, value: Any) -> object:
    try:
        return contents_of(value)
    except RecursionError:
        warnings.warn(f"the value of {key!r} is nested too deeply to be checked", stacklevel=4)
        return None
