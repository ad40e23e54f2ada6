"""
Sample types and values for ``ReplicatedDict``.

``ordinary_types.json`` has the expected JSON of the values.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import cached_property
from threading import Lock
from typing import Annotated, Any, Literal, NamedTuple, TypedDict
from uuid import UUID

import attrs
import msgspec
import pydantic
from pydantic import AfterValidator, BaseModel, BeforeValidator, Field

Colour = Enum("Colour", {"RED": "red"})
Point = make_dataclass("Point", [("x", int)], frozen=True, slots=True)
Struct = msgspec.defstruct("Struct", [("first_name", str)], rename="camel", tag=True)
Array = msgspec.defstruct("Array", [("point", Point)], array_like=True, tag=True)
Attrs = attrs.make_class("Attrs", {"x": attrs.field(type=int)})
Cat = pydantic.create_model("Cat", kind=(Literal["cat"], "cat"), age=(int, Field(alias="Age")))
Dog = pydantic.create_model("Dog", kind=(Literal["dog"], "dog"))
Sent = pydantic.create_model("Sent", to=(str, Field(serialization_alias="To")))
Numbers = pydantic.RootModel[list[int]]


class Row(TypedDict):
    """A typed dict from ``typing``, which pydantic refuses before Python 3.12."""

    x: int


class Pair(NamedTuple):
    x: int
    y: str


class Private(BaseModel, extra="allow"):
    """A model with a private attribute."""

    _tries: int = 0


@dataclass
class Derived:
    """Has attributes besides its fields, which are recomputed on decoding or hold no data."""

    sizes: list[float]

    def __post_init__(self) -> None:
        self.total = sum(self.sizes)
        self.lock = Lock()
        self.family = [self]

    @cached_property
    def largest(self) -> float:
        """The largest size."""
        return max(self.sizes)


@pydantic.dataclasses.dataclass
class Wallet:
    """Its constructor does not take all fields."""

    currency: str
    balance: int = field(init=False, default=0)
    limit: int = Field(0, init=False, ge=0)


@pydantic.dataclasses.dataclass
class Photo:
    """A pydantic dataclass with an encoding."""

    pixels: pydantic.Base64Bytes
    width: int = Field(1, ge=0)


@pydantic.dataclasses.dataclass
class Visit:
    """A pydantic dataclass that validates raw input."""

    day: date

    @pydantic.field_validator("day", mode="before")
    @classmethod
    def _trim(cls, text: str) -> str:
        return text.strip()


@pydantic.dataclasses.dataclass
class Trip:
    """A pydantic dataclass that validates all its raw input at once."""

    day: date

    @pydantic.model_validator(mode="before")
    @classmethod
    def _trim(cls, raw: Any) -> Any:
        return {"day": raw["day"].strip()} if isinstance(raw, dict) else raw


WALLET = Wallet("EUR")
WALLET.balance, WALLET.limit = 500, 7
DAY = date(2030, 1, 2)
MOMENT = datetime(2030, 1, 2, 3, tzinfo=UTC)
ID = UUID("12345678-1234-4234-8234-123456789012")
NON_EMPTY = Field(min_length=1)
TRIM = BeforeValidator(lambda text: text.strip())

_TOP_LEVEL_TYPES: dict[str, tuple[Any, Any]] = {
    "int": (int, 2**70),
    "float": (float, 0.1),
    "bool": (bool, True),
    "str": (str, "é\n"),
    "bytes": (bytes, b"\xff"),
    "optional": (int | None, None),
    "Any": (Any, {"a": [1]}),
    "Literal": (Literal["a"], "a"),
    "Decimal": (Decimal, Decimal("1.50")),
    "date": (date, DAY),
    "time": (time, time(3, 4)),
    "datetime": (datetime, MOMENT),
    "timedelta": (timedelta, timedelta(hours=1)),
    "UUID": (UUID, ID),
    "Enum": (Colour, Colour.RED),
    "list": (list[Point], [Point(1), Point(1)]),
    "tuple": (tuple[int, Point], (1, Point(2))),
    "set": (set[int], {1, 2}),
    "frozenset": (frozenset[Point], frozenset({Point(1)})),
    "dict": (dict[int, Point], {1: Point(2)}),
    "TypedDict": (Row, {"x": 1}),
    "NamedTuple": (Pair, Pair(1, "a")),
    "Struct": (Struct, Struct("Ada")),
    "array": (Array, Array(Point(1))),
    "attrs": (Attrs, Attrs(1)),
    "derived attributes": (Derived, Derived([1.0])),
    "model": (Cat, Cat(Age=1)),
    "union of models": (Cat | Dog, Dog()),
    "discriminator": (Annotated[Cat | Dog, Field(discriminator="kind")], Dog()),
    "one-way alias": (Sent, Sent(to="Ada")),
    "root model": (Numbers, Numbers([1])),
    "private attribute": (Private, Private(more=1)),
    "init=False": (Wallet, WALLET),
    "encoded field": (Photo, Photo(b"cGl4ZWxz")),
    "field validator": (Visit, Visit("2030-01-02")),
    "model validator": (Trip, Trip(DAY)),
    "PositiveInt": (pydantic.PositiveInt, 1),
    "StrictFloat": (pydantic.StrictFloat, 1.0),
    "UUID4": (pydantic.UUID4, ID),
    "constr": (pydantic.constr(pattern="^a", to_lower=True), "ab"),
    "condecimal": (pydantic.condecimal(decimal_places=2), Decimal("1.50")),
    "conlist": (pydantic.conlist(Row, min_length=1), [{"x": 1}]),
    "conset": (pydantic.conset(Point, min_length=1), {Point(1)}),
    "constrained None": (Annotated[int | None, Field(ge=0)], None),
    "constrained dict": (Annotated[dict[str, Row], NON_EMPTY], {"a": {"x": 1}}),
    "constrained tuple": (Annotated[tuple[Struct, ...], NON_EMPTY], (Struct("Ada"),)),
    "constrained Sequence": (Annotated[Sequence[Pair], NON_EMPTY], [Pair(1, "a")]),
    "constrained wallets": (Annotated[list[Wallet], NON_EMPTY], [WALLET]),
    "constrained encodings": (Annotated[list[pydantic.Base64Bytes], NON_EMPTY], [b"a"]),
    "described record": (Annotated[Point | None, Field(description="x")], Point(1)),
    "strict record": (Annotated[Point, pydantic.Strict()], Point(1)),
    "strict list": (Annotated[list[int], Field(strict=True)], [1]),
    "InstanceOf": (pydantic.InstanceOf[Point], Point(1)),
    "SkipValidation": (pydantic.SkipValidation[Row], {"x": 1}),
    "before a text": (Annotated[str, TRIM], "a"),
    "before a date": (Annotated[date, TRIM], DAY),
    "before a list": (Annotated[list[str], BeforeValidator(lambda text: text.split())], ["a"]),
    "plain": (Annotated[date, pydantic.PlainValidator(date.fromisoformat)], DAY),
    "wrap": (Annotated[date, pydantic.WrapValidator(lambda text, parse: parse(text[:10]))], DAY),
    "after": (Annotated[list[int], AfterValidator(sorted)], [1, 2]),
    "serializer": (Annotated[int, pydantic.PlainSerializer(str)], 1),
    "Base64Bytes": (pydantic.Base64Bytes, b"some pixels!"),
    "Base64Str": (pydantic.Base64Str, "abcd"),
    "Base64UrlBytes": (pydantic.Base64UrlBytes, b"\xff"),
    "Json": (pydantic.Json[list[int]], [1]),
}


def _wrap_in_dataclass(value_type: Any, value: Any) -> tuple[Any, Any]:
    outer = make_dataclass("Outer", [("inner", value_type)])
    return outer, outer(value)


TYPES = _TOP_LEVEL_TYPES | {
    f"{name} in a dataclass": _wrap_in_dataclass(*row) for name, row in _TOP_LEVEL_TYPES.items()
}
