"""During a rolling deployment, old code keeps the fields that new code has added."""

import json
from collections.abc import Callable
from copy import deepcopy
from dataclasses import dataclass, field, replace
from typing import Any, TypedDict

import msgspec
import pydantic
import pytest

from multipaxos import ReplicatedDict, Value
from multipaxos.client.codecs import typed


@dataclass
class Line:
    """A part of an order."""

    article: str
    count: int = 1


@dataclass
class Order:
    """What the old code knows of an order."""

    who: str
    lines: list[Line] = field(default_factory=list)
    gift: Line | None = None


class LineModel(pydantic.BaseModel):
    """The same line as a model."""

    article: str
    count: int = 1


class OrderModel(pydantic.BaseModel):
    """The same order as a model with an alias."""

    who: str
    items: list[LineModel] = pydantic.Field([], alias="lines")
    gift: LineModel | None = None

    @property
    def lines(self) -> list[LineModel]:
        """The items."""
        return self.items


class LineStruct(msgspec.Struct):
    """The same line as a struct."""

    article: str
    count: int = 1


class OrderStruct(msgspec.Struct):
    """The same order as a struct."""

    who: str
    lines: list[LineStruct] = []
    gift: LineStruct | None = None


LAMP = {"article": "lamp", "count": 1, "colour": "red"}
DESK = {"article": "desk", "count": 1, "colour": "oak"}
PEN = {"article": "pen", "count": 1, "wrapped": True}
ORDER = {"who": "Ada", "lines": [LAMP, DESK], "gift": PEN, "paid": {"by": ["card"]}}
NEW = {"article": "new", "count": 1}


def stored(store: Value, key: str = "17") -> Any:
    """Return the JSON value of *key*."""
    return json.loads(store.get(key))


@pytest.fixture
def orders(store: Value) -> ReplicatedDict[Order]:
    """Return the old code's dict, in which the new code has stored an order."""
    store.set("17", json.dumps(ORDER))
    return ReplicatedDict(store, "", type=Order)


@pytest.mark.parametrize("is_atomic", [True, False])
@pytest.mark.parametrize("kind", [Order, OrderModel, OrderStruct])
@pytest.mark.parametrize(
    "change, changed",
    [
        (lambda o: setattr(o, "who", "Bob"), {"who": "Bob"}),
        (lambda o: setattr(o.lines[1], "count", 2), {"lines": [LAMP, DESK | {"count": 2}]}),
        (lambda o: o.lines.insert(0, type(o.gift)(**NEW)), {"lines": [NEW, LAMP, DESK]}),
        (lambda o: o.lines.pop(0), {"lines": [DESK]}),
        (lambda o: o.lines.reverse(), {"lines": [DESK, LAMP]}),
        (lambda o: setattr(o, "gift", None), {"gift": None}),
        (lambda o: setattr(o, "gift", o.lines.pop()), {"lines": [LAMP], "gift": DESK}),
    ],
)
def test_unknown_fields_stay_with_their_objects(
    store: Value, kind: type, change: Callable[[Any], object], changed: Any, *, is_atomic: bool
) -> None:
    """That holds within a function, and for a read and an assignment outside."""
    store.set("17", json.dumps(ORDER))
    orders = ReplicatedDict(store, "", type=kind)

    if is_atomic:
        store.atomic(lambda: change(orders["17"]))()
    else:
        change(order := orders["17"])
        orders["17"] = order

    assert stored(store) == ORDER | changed


@pytest.mark.parametrize("is_atomic", [True, False])
def test_a_changed_copy_inherits(store: Value, orders: Any, *, is_atomic: bool) -> None:
    """That is how a frozen class is changed."""

    def change() -> None:
        order = deepcopy(orders["17"])
        orders["17"] = replace(order, who="Bob", gift=replace(order.gift, count=2))

    (store.atomic(change) if is_atomic else change)()

    assert stored(store) == ORDER | {"who": "Bob", "gift": PEN | {"count": 2}}


def test_fields_move_with_their_objects_to_other_keys(store: Value, orders: Any) -> None:
    """An object may also become a part of another value."""
    archive = ReplicatedDict(store, "archive/", type=dict[str, list[Order]])
    store.set("18", '{"who":"Bob","lines":[],"gift":null}')

    @store.atomic
    def move() -> None:
        orders["17"], orders["18"] = orders["18"], orders["17"]
        archive["all"] = {"Ada": [orders["18"]]}

    move()
    store.atomic(lambda: orders.update({"19": orders.pop("18")}))()

    assert stored(store) == {"who": "Bob", "lines": [], "gift": None}
    assert (stored(store, "19"), stored(store, "archive/all")) == (ORDER, {"Ada": [ORDER]})


@pytest.mark.parametrize(
    "change",
    [
        lambda lines: lines.__setitem__(0, Line("chair")),
        lambda lines: lines.append(replace(lines.pop(0), count=5)),
        lambda lines: lines.extend([replace(lines[0]), replace(lines.pop(0))]),
    ],
)
def test_an_ambiguous_place_is_refused(store: Value, orders: Any, change: Any) -> None:
    """A new element of a list may be a changed copy of the one that is gone."""
    with pytest.raises(ValueError, match=r"'17' would drop `\$.lines\[0\].colour`.*in place"):
        store.atomic(lambda: change(orders["17"].lines))()

    assert stored(store) == ORDER


def test_an_exact_copy_inherits_anywhere_in_a_list(store: Value, orders: Any) -> None:
    """No other element is equal to it."""
    store.atomic(lambda: setattr(orders["17"], "lines", deepcopy(orders["17"].lines)[::-1]))()

    assert stored(store)["lines"] == [DESK, LAMP]


def test_a_value_that_was_never_read_is_not_replaced(store: Value, orders: Any) -> None:
    """The new object may have nothing to do with it. Nor does an earlier value count."""
    orders["17"]
    store.set("17", json.dumps(ORDER | {"who": "Eve"}))

    with pytest.raises(ValueError, match=r"would drop `\$.lines\[0\].colour`.*read the value"):
        orders["17"] = Order("Bob")


def test_a_function_gains_nothing_from_the_reads_of_others(store: Value, orders: Any) -> None:
    """Otherwise one request's read would let the next request give Ada's payment to Bob."""
    order = orders["17"]

    with pytest.raises(ValueError, match="read the value"):
        store.atomic(lambda: orders.update({"17": Order("Bob")}))()
    order.who = "Eve"
    store.atomic(lambda: orders.update({"17": order}))()

    assert stored(store) == ORDER | {"who": "Eve"}


def test_a_copy_of_another_object_inherits_nothing(store: Value, orders: Any) -> None:
    """The lamp must not get the pen's wrapping."""

    @store.atomic
    def give_lamp() -> None:
        orders["17"].gift = replace(orders["17"].lines[0])

    with pytest.raises(ValueError, match=r"would drop `\$.gift.wrapped`.*copy of another"):
        give_lamp()


def test_an_object_can_be_written_back_twice(store: Value, orders: Any) -> None:
    """It gets the unknown fields that are stored by then."""
    order = orders["17"]
    orders["17"] = order
    store.set("17", json.dumps(ORDER | {"paid": False}))

    order.who = "Bob"
    orders["17"] = order

    assert stored(store) == ORDER | {"who": "Bob", "paid": False}


def test_a_dict_remembers_only_its_newest_readings(
    store: Value, orders: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An older one is refused, and loses nothing."""
    monkeypatch.setattr(typed, "ORIGINS_MAX", 1)
    store.set("18", json.dumps(ORDER))
    first, second = orders["17"], orders["18"]

    orders["18"] = second
    with pytest.raises(ValueError, match="would drop"):
        orders["17"] = first


def test_fields_can_be_dropped_on_purpose(store: Value, orders: Any) -> None:
    """Deleting the key and assigning a new object starts afresh."""
    store.atomic(lambda: orders.update({"17": replace(orders.pop("17"), gift=None)}))()

    lines = [{"article": article, "count": 1} for article in ("lamp", "desk")]
    assert stored(store) == {"who": "Ada", "lines": lines, "gift": None}


class Sparse(msgspec.Struct, omit_defaults=True):
    """A value whose default is not stored."""

    who: str
    price: int = 0


class Compact(msgspec.Struct, array_like=True):
    """A value that is stored as an array."""

    who: str


class Row(TypedDict):
    """A value that is a plain dict."""

    who: str


@pytest.mark.parametrize(
    "kind, before, after",
    [
        (Sparse, '{"who":"Ada","price":0}', '{"who":"Bob"}'),
        (Sparse, '{"who":"Ada","rate":0.10000000000000000001}', None),
        (Compact, '["Ada",7,null]', None),
        (Row, '{"who":"Ada","big":123456789012345678901234567890}', None),
    ],
)
def test_only_unknown_fields_are_kept_and_exactly(
    store: Value, kind: Any, before: str, after: str | None
) -> None:
    """A known field may be left out because it has its default."""
    values = ReplicatedDict(store, "", type=kind)
    store.set("k", before)

    store.atomic(lambda: values["k"] and values.update(k=kind(who="Bob")))()

    assert store.get("k") == (after or before.replace("Ada", "Bob"))


@dataclass(frozen=True)
class Seat:
    """A member of a set."""

    number: int


def test_a_field_never_goes_to_another_member_of_a_set(store: Value) -> None:
    """Decoding changes their order."""
    values = ReplicatedDict(store, "", type=set[Seat])
    store.set("k", json.dumps([{"number": number, "twice": 2 * number} for number in range(20)]))

    with pytest.raises(ValueError, match="order in the list"):
        store.atomic(lambda: values["k"].add(Seat(99)))()


def test_a_new_value_with_a_field_that_the_type_lacks_is_refused(store: Value) -> None:
    """It is probably a typing mistake."""
    with pytest.raises(ValueError, match=r"would drop `\$.prize`.*does not fit the type$"):
        ReplicatedDict(store, type=Sparse)["k"] = {"who": "Bob", "prize": 1}


def test_an_object_cannot_bring_its_fields_into_a_class_that_forbids_them(store: Value) -> None:
    """That value could not be read again."""

    class Closed(msgspec.Struct, forbid_unknown_fields=True):
        who: str

    rows, closed = (
        ReplicatedDict(store, "", type=Row),
        ReplicatedDict(store, "closed/", type=Closed),
    )
    store.set("k", '{"who":"Ada","paid":true}')

    with pytest.warns(UserWarning, match="another value"), pytest.raises(ValueError, match="paid"):
        store.atomic(lambda: closed.update(k=rows["k"]))()
