"""Tests that old code preserves the fields that new code has added, as in a rolling deployment."""

import gc
import json
import sys
import tracemalloc
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass, field, replace
from itertools import count
from typing import Annotated, Any, get_origin

import msgspec
import pydantic
import pytest
from tests.atomic.simulated_store import SimulatedStore, run_in_virtual_time
from typing_extensions import TypedDict

from multipaxos import ReplicatedDict, Store
from multipaxos.objects.codecs.origin_registry import ORIGIN_REGISTRY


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
NEW_LINE = {"article": "new", "count": 1}


def stored_json(store: Store, key: str = "17") -> Any:
    return json.loads(store.get(key))


@pytest.fixture
def orders(store: Store) -> ReplicatedDict[Order]:
    """Return the old code's dict, in which the new code has stored an order."""
    store.set("17", json.dumps(ORDER))
    return ReplicatedDict(store, "", type=Order, allow_overlap=True)  # The key prefix is empty.


@pytest.mark.parametrize("is_atomic", [True, False])
@pytest.mark.parametrize("value_type", [Order, OrderModel, OrderStruct])
@pytest.mark.parametrize(
    "change, changed",
    [
        (lambda o: setattr(o, "who", "Bob"), {"who": "Bob"}),
        (lambda o: setattr(o.lines[1], "count", 2), {"lines": [LAMP, DESK | {"count": 2}]}),
        (lambda o: o.lines.insert(0, type(o.gift)(**NEW_LINE)), {"lines": [NEW_LINE, LAMP, DESK]}),
        (lambda o: o.lines.pop(0), {"lines": [DESK]}),
        (lambda o: o.lines.reverse(), {"lines": [DESK, LAMP]}),
        (lambda o: setattr(o, "gift", None), {"gift": None}),
        (lambda o: setattr(o, "gift", o.lines.pop()), {"lines": [LAMP], "gift": DESK}),
    ],
)
def test_unknown_fields_stay_with_their_objects(
    store: Store,
    value_type: type,
    change: Callable[[Any], object],
    changed: Any,
    *,
    is_atomic: bool,
) -> None:
    store.set("17", json.dumps(ORDER))
    orders = ReplicatedDict(store, "", type=value_type, allow_overlap=True)

    if is_atomic:
        store.atomic(lambda: change(orders["17"]))()
    else:
        change(order := orders.get("17"))
        orders.set("17", order)

    assert stored_json(store) == ORDER | changed


def test_a_changed_copy_inherits_unknown_fields(store: Store, orders: Any) -> None:
    @store.atomic
    def change() -> None:
        order = orders["17"]
        orders["17"] = replace(order, who="Bob", gift=replace(order.gift, count=2))

    change()

    assert stored_json(store) == ORDER | {"who": "Bob", "gift": PEN | {"count": 2}}


def test_fields_move_with_their_objects_to_other_keys(store: Store, orders: Any) -> None:
    archive = ReplicatedDict(store, "archive/", type=dict[str, list[Order]])
    store.set("18", '{"who":"Bob","lines":[],"gift":null}')

    @store.atomic
    def move() -> None:
        orders["17"], orders["18"] = orders["18"], orders["17"]
        archive["all"] = {"Ada": [orders["18"]]}

    move()
    store.atomic(lambda: orders.update({"19": orders.pop("18")}))()

    assert stored_json(store) == {"who": "Bob", "lines": [], "gift": None}
    assert stored_json(store, "19") == ORDER
    assert stored_json(store, "archive/all") == {"Ada": [ORDER]}


@pytest.mark.parametrize(
    "change",
    [
        lambda lines: lines.__setitem__(0, Line("chair")),
        lambda lines: lines.__setitem__(slice(None), deepcopy(lines)),
        lambda lines: lines.__setitem__(slice(None), deepcopy(lines[::-1])),
        lambda lines: lines.__setitem__(0, replace(lines[0])),
        lambda lines: lines.append(replace(lines.pop(0), count=5)),
        lambda lines: lines.extend([replace(lines[0]), replace(lines.pop(0))]),
    ],
)
def test_a_list_edit_that_makes_field_ownership_ambiguous_is_refused(
    store: Store, orders: Any, change: Any
) -> None:
    """A new element of a list may be a changed copy of the one that is gone."""
    with pytest.raises(ValueError, match=r"'17' would drop `\$.lines\[0\].colour`.*in place"):
        store.atomic(lambda: change(orders["17"].lines))()

    assert stored_json(store) == ORDER


def test_a_new_object_inherits_nothing_without_a_read(store: Store, orders: Any) -> None:
    orders.set("17", Order("Bob"))

    assert stored_json(store) == {"who": "Bob", "lines": [], "gift": None}


def test_a_new_object_inherits_from_the_last_one_assigned(store: Store, orders: Any) -> None:
    """Bob's order has taken the place of Ada's, so its copy is not paid."""
    orders.set("18", Order("Bob"))

    @store.atomic
    def move() -> None:
        orders["17"] = orders.pop("18")
        orders["17"] = replace(orders["17"])

    move()

    assert stored_json(store) == {"who": "Bob", "lines": [], "gift": None}


def test_an_object_can_be_changed_and_written_twice(store: Store, orders: Any) -> None:
    order = orders.get("17")
    order.gift = order.lines.pop()
    orders.set("17", order)

    order.gift = replace(order.gift)
    order.lines.append(Line("new"))
    orders.set("17", order)

    assert stored_json(store) == ORDER | {"lines": [LAMP, NEW_LINE], "gift": DESK}


def test_equal_elements_can_change_places(store: Store) -> None:
    """The swap is invisible in the fields that the old code knows."""
    lines = ReplicatedDict(store, "", type=list[Line], allow_overlap=True)
    store.set("17", json.dumps(lamps := [LAMP, LAMP | {"colour": "blue"}]))

    store.atomic(lambda key: lines[key].reverse())("17")

    assert stored_json(store) == lamps[::-1]


@pytest.mark.parametrize(
    "read",
    [
        lambda orders: orders.pop("17"),
        lambda orders: orders.get_many("17")[0],
        lambda orders: orders.copy()["17"],
        lambda orders: next(iter(orders.store.atomic(orders.values)())),
    ],
)
def test_every_read_method_preserves_unknown_fields(store: Store, orders: Any, read: Any) -> None:
    ReplicatedDict(store, "archive/", type=Order).set("17", read(orders))

    assert stored_json(store, "archive/17") == ORDER


def test_setdefault_preserves_the_unknown_fields_of_its_default(store: Store) -> None:
    seats = ReplicatedDict(store, "seats/", type=Seat)
    store.set("seats/1", '{"number":1,"deck":2}')

    seats.setdefault("2", seats["1"])

    assert stored_json(store, "seats/2") == {"number": 1, "deck": 2}


def test_fields_follow_a_result_into_the_next_call() -> None:
    async def main() -> str:
        store = SimulatedStore()
        orders = ReplicatedDict(store, "", type=OrderStruct, allow_overlap=True)
        await store.set("17", json.dumps(ORDER))
        await store.atomic(orders.update)({"18": await store.atomic(orders.pop)("17")})
        return await store.get("18")

    assert json.loads(run_in_virtual_time(main())) == ORDER


def test_the_reads_of_other_threads_change_nothing(store: Store) -> None:
    lines = ReplicatedDict(store, "", type=dict[int, LineStruct], allow_overlap=True)
    store.set("17", json.dumps({1: LAMP}))
    first_read = lines.get("17")[1]
    store.set("17", json.dumps(dict.fromkeys(range(1000), DESK)))

    with ThreadPoolExecutor(4) as threads:
        other_reads = [*threads.map(lines.get, ["17"] * 25)]
    store.atomic(lambda: lines.set("17", {1: first_read, 2: deepcopy(lines["17"][2])}))()
    lines.set("18", {number: value[0] for number, value in enumerate(other_reads)})

    assert stored_json(store) == {"1": LAMP, "2": DESK}
    assert [*stored_json(store, "18").values()] == [DESK] * 25


def test_an_object_outlives_its_dict(store: Store, orders: Any) -> None:
    order = ReplicatedDict(store, "", type=Order, allow_overlap=True).get("17")
    gc.collect()

    orders.set("18", order)

    assert stored_json(store, "18") == ORDER


class LinkedOrder(Order):
    """An order whose lines refer back to it."""

    def __post_init__(self) -> None:
        for line in self.lines:
            vars(line)["order"] = self


@pytest.mark.parametrize("is_atomic", [True, False])
@pytest.mark.parametrize("value_type", [Order, OrderModel, OrderStruct, LinkedOrder])
def test_discarded_values_are_freed(store: Store, value_type: Any, *, is_atomic: bool) -> None:
    orders = ReplicatedDict(store, "", type=value_type, allow_overlap=True)
    large = ORDER | {"lines": [LAMP | {"article": "x" * 100_000}]}
    store.set("17", json.dumps(large))
    read = store.atomic(orders.get) if is_atomic else orders.get
    kept = read("17")
    gc.collect()
    ORIGIN_REGISTRY._sweep()  # noqa: SLF001 - an earlier test's many objects have put off the next sweep

    tracemalloc.start()
    try:
        for _ in range(40):
            read("17")
        gc.collect()
        retained_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    orders.set("18", kept)

    assert retained_bytes < 2_000_000
    assert stored_json(store, "18") == large


def test_nothing_inherits_from_an_object_that_has_moved(store: Store, orders: Any) -> None:
    """The pen is still in the order, so the copy of the desk is not wrapped."""
    order = orders.get("17")
    order.lines.append(order.gift)
    order.gift = replace(order.lines[1])

    orders.set("17", order)

    assert stored_json(store)["gift"] == {"article": "desk", "count": 1}


def test_one_new_object_inherits_at_each_key_separately(store: Store) -> None:
    lines = ReplicatedDict(store, "", type=Line, allow_overlap=True)
    new = Line("new")
    store.set_many({"1": json.dumps(LAMP), "2": json.dumps(DESK)})

    @store.atomic
    def replace_both() -> Line:
        lines.get_many("1", "2")
        lines.update({"1": new, "2": new})
        return lines["1"]

    store.atomic(lambda: lines["1"] and lines.set("1", new))()
    replace_both()

    assert [stored_json(store, key)["colour"] for key in "12"] == ["red", "oak"]


def test_an_element_that_was_written_is_no_longer_new(store: Store, orders: Any) -> None:
    order = orders.get("17")
    order.lines.append(Line("new"))
    orders.set("17", order)

    del order.lines[0]
    orders.set("17", order)

    assert stored_json(store)["lines"] == [DESK, NEW_LINE]


def test_a_deletion_lets_an_element_be_replaced(store: Store, orders: Any) -> None:
    @store.atomic
    def change() -> None:
        order = orders.pop("17")
        order.lines[0] = Line("new")
        orders["17"] = order

    change()

    assert stored_json(store)["lines"] == [NEW_LINE, DESK]


class NormalizedLine(pydantic.BaseModel, str_strip_whitespace=True):
    """A line that decoding normalises, and migrates from an older name."""

    article: str
    count: int = 1

    @pydantic.model_validator(mode="before")
    @classmethod
    def _migrate(cls, raw: Any) -> Any:
        if "item" in raw:
            raw["article"] = raw.pop("item")
        return raw


LowercaseStr = Annotated[str, pydantic.AfterValidator(str.lower)]
PADDED = [LAMP | {"article": "lamp "}, DESK]
RENAMED = [{"item": "lamp", "colour": "red"}, {"item": "desk", "colour": "oak"}]


@pytest.mark.parametrize(
    "value_type, before, after",
    [
        (list[NormalizedLine], PADDED, [LAMP, DESK]),
        (list[NormalizedLine], RENAMED, [LAMP, DESK]),
        (list[list[NormalizedLine]], [PADDED, RENAMED[::-1]], [[LAMP, DESK], [DESK, LAMP]]),
        (tuple[int, NormalizedLine], [7, PADDED[0]], [7, LAMP]),
        (dict[LowercaseStr, NormalizedLine], {"A": NEW_LINE}, {"a": NEW_LINE}),
        (
            dict[LowercaseStr, NormalizedLine],
            {"A": PADDED[0], "b": PEN, "C": DESK},
            {"a": LAMP, "b": PEN, "c": DESK},
        ),
    ],
)
def test_decoding_may_normalise_and_migrate(
    store: Store, value_type: Any, before: Any, after: Any
) -> None:
    values = ReplicatedDict(store, "", type=value_type, allow_overlap=True)
    store.set("17", json.dumps(before))

    values.set("17", values.get("17"))

    assert stored_json(store) == after


@pytest.mark.parametrize(
    "value_type, change, before",
    [
        (list[NormalizedLine], lambda lines: sorted(lines, key=str), RENAMED),
        (
            dict[LowercaseStr, NormalizedLine],
            lambda lines: dict(sorted(lines.items())),
            {"B": RENAMED[0], "A": RENAMED[1]},
        ),
        (dict[LowercaseStr, NormalizedLine], lambda lines: lines, {"a": LAMP, "A": DESK}),
    ],
)
def test_changed_elements_out_of_order_are_refused(
    store: Store, value_type: Any, change: Any, before: Any
) -> None:
    """Neither position nor content shows which element an unknown field belongs to."""
    values = ReplicatedDict(
        store, "", type=Annotated[value_type, pydantic.AfterValidator(change)], allow_overlap=True
    )
    store.set("17", json.dumps(before))

    with pytest.raises(ValueError, match=r"colour.*unclear"):
        values.set("17", values.get("17"))


@pytest.mark.parametrize("is_atomic", [True, False])
def test_fields_can_be_dropped_on_purpose(store: Store, orders: Any, *, is_atomic: bool) -> None:
    expected = msgspec.to_builtins(orders.get("17"))

    def change() -> None:
        orders.set("17", deepcopy(orders.pop("17")))

    (store.atomic(change) if is_atomic else change)()

    assert stored_json(store) == expected


class User(pydantic.BaseModel):
    """A model whose ``role`` has replaced ``is_admin``."""

    role: str = "guest"

    @pydantic.model_validator(mode="before")
    @classmethod
    def _migrate(cls, raw: Any) -> Any:
        if raw.get("is_admin") and raw.get("role") == "banned":
            raise ValueError("an administrator cannot be banned")
        role = {"role": "admin"} if raw.get("is_admin") else {}
        return raw | role


@pytest.mark.parametrize("role, flags", [("guest", [None, True]), ("banned", [None, None])])
def test_a_field_that_would_change_the_value_is_left_out(
    store: Store, role: str, flags: Any
) -> None:
    users = ReplicatedDict(store, "", type=list[User], allow_overlap=True)
    store.set("17", json.dumps([{"role": "admin", "is_admin": True, "age": age} for age in (1, 2)]))

    store.atomic(lambda: setattr(users["17"][0], "role", role))()

    assert [user.role for user in users.get("17")] == [role, "admin"]
    assert [user.get("is_admin") for user in stored_json(store)] == flags
    assert [user["age"] for user in stored_json(store)] == [1, 2]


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
    "value_type, before, after",
    [
        (Sparse, '{"who":"Ada","price":0}', '{"who":"Bob"}'),
        (Sparse, '{"who":"Ada","rate":0.10000000000000000001}', None),
        (Compact, '["Ada",7,null]', None),
        (Row, '{"who":"Ada","big":123456789012345678901234567890}', None),
    ],
)
def test_only_unknown_fields_are_kept_and_exactly(
    store: Store, value_type: Any, before: str, after: str | None
) -> None:
    """A known field may be left out because it has its default."""
    values = ReplicatedDict(store, "", type=value_type, allow_overlap=True)
    store.set("k", before)

    store.atomic(lambda: values["k"] and values.update(k=value_type(who="Bob")))()

    assert store.get("k") == (after or before.replace("Ada", "Bob"))


@dataclass(frozen=True)
class Seat:
    """A member of a set."""

    number: int


def sorted_by_number(seats: Any) -> list[Seat]:
    return sorted(seats, key=lambda seat: seat.number)


def seats_json(numbers: Any) -> list[dict[str, int]]:
    """Return seats as the new code stores them."""
    return [{"number": number, "twice": 2 * number} for number in numbers]


@pytest.mark.parametrize(
    "value_type",
    [
        set[Seat],
        frozenset[Seat],
        tuple[Seat, ...],
        Annotated[list[Seat], pydantic.AfterValidator(sorted_by_number)],
    ],
)
def test_a_field_never_goes_to_another_element(store: Store, value_type: Any) -> None:
    values = ReplicatedDict(store, "", type=value_type, allow_overlap=True)
    store.set("17", json.dumps(seats_json(range(20, 0, -1))))
    seats = values.get("17")

    with pytest.raises(ValueError, match="may be a copy"):
        store.atomic(values.set)("17", type(seats)(map(replace, sorted_by_number(seats)[1:])))
    store.atomic(values.set)("17", type(seats)(sorted_by_number(seats)[1:]))

    assert sorted(stored_json(store), key=lambda seat: seat["number"]) == seats_json(range(2, 21))


@pytest.mark.parametrize(
    "value_type, seats",
    [
        (set[Seat], [{"number": 1}, {"number": 1, "deck": 2}]),
        (Annotated[set[Seat], pydantic.PlainSerializer(sorted_by_number)], seats_json(range(20))),
    ],
)
def test_elements_that_cannot_be_matched_to_their_json_are_refused(
    store: Store, value_type: Any, seats: Any
) -> None:
    """A set has merged two elements, or a serializer writes them in another order."""
    values = ReplicatedDict(store, "", type=value_type, allow_overlap=True)
    store.set("17", json.dumps(seats))

    with pytest.raises(ValueError, match="would drop"):
        store.atomic(lambda: values["17"].add(Seat(-1)))()


def test_a_sorted_set_keeps_its_fields_when_it_grows_at_the_end(store: Store) -> None:
    """The serializer hides the elements, but the list begins like the list that it replaces."""
    value_type = Annotated[set[Seat], pydantic.PlainSerializer(sorted_by_number)]
    values = ReplicatedDict(store, "", type=value_type, allow_overlap=True)
    store.set("17", json.dumps(seats_json(range(19, -1, -1))))

    store.atomic(lambda: values["17"].add(Seat(99)))()

    assert stored_json(store) == [*seats_json(range(20)), {"number": 99}]


@pytest.mark.parametrize(
    "value_type, change",
    [
        (list[Seat], deepcopy),
        (list[Seat], lambda seats: seats[::-1]),
        (set[Seat], lambda seats: {*seats, Seat(-1)}),
        (dict[int, Seat], deepcopy),
        (dict[Annotated[str, pydantic.AfterValidator(lambda key: key.zfill(9))], Seat], deepcopy),
        (
            Annotated[dict[int, Seat], pydantic.AfterValidator(lambda seats: {0: seats[0]})],
            deepcopy,
        ),
        (list[User], lambda users: users[::-1]),
        (dict[int, User], lambda users: {number: User() for number in users}),
    ],
)
def test_cost_is_linear_in_the_size_of_the_value(
    store: Store, value_type: Any, change: Any
) -> None:
    values = ReplicatedDict(store, "", type=value_type, allow_overlap=True)

    def calls(size: int) -> int:
        seats = [seat | {"is_admin": True} for seat in seats_json(range(size))]
        is_dict = dict in (value_type.__origin__, get_origin(value_type.__origin__))
        store.set("k", json.dumps(dict(enumerate(seats)) if is_dict else seats))
        counter = count()
        profile = sys.getprofile()
        sys.setprofile(lambda *_: next(counter))
        try:
            with suppress(ValueError):
                store.atomic(lambda: values.update(k=change(values["k"])))()
        finally:
            sys.setprofile(profile)
        return next(counter)

    assert calls(400) < 4.5 * calls(100)


def test_a_new_value_with_a_field_that_the_type_lacks_is_refused(store: Store) -> None:
    """The extra field is probably a typo."""
    with pytest.raises(ValueError, match=r"would drop `\$.prize`.*does not fit the type$"):
        ReplicatedDict(store, "dict/", type=Sparse).set("k", {"who": "Bob", "prize": 1})


def test_an_object_cannot_bring_its_fields_into_a_class_that_forbids_them(store: Store) -> None:
    @pydantic.with_config(extra="forbid")
    class Closed(TypedDict):
        who: str

    rows = ReplicatedDict(store, "", type=Row, allow_overlap=True)
    closed = ReplicatedDict(store, "closed/", type=Annotated[Closed, pydantic.Field()])
    store.set("k", '{"who":"Ada","paid":true}')

    with pytest.raises(ValueError, match="paid"):
        store.atomic(lambda: closed.update(k=rows["k"]))()


@pytest.fixture
def lines(store):
    """Return the old code's dict of a lamp and a desk."""
    ReplicatedDict(store, "", allow_overlap=True).update(a=LAMP, b=DESK)
    return ReplicatedDict(store, "", type=Line, allow_overlap=True)


def test_a_shared_constant_carries_no_unknown_fields_between_keys(store, lines):
    """Within one call, a shared constant cannot be distinguished from a copied value."""
    constant = Line(**NEW_LINE)

    @store.atomic
    def reset(keys):
        for key in keys:
            lines.get(key)
            lines[key] = constant
            line = lines[key]
        return line

    with pytest.raises(ValueError, match="each place its own copy"):
        reset("ab")
    for key in "abc":
        reset(key)

    assert [stored_json(store, key).get("colour") for key in "abc"] == ["red", "oak", None]


@pytest.mark.parametrize("raises", [False, True])
def test_an_object_keeps_its_fields_however_it_leaves_a_function(store, lines, raises):
    kept = []

    @store.atomic
    def keep():
        kept.append(lines["a"])
        if raises:
            raise LookupError

    with suppress(LookupError):
        keep()
    lines.set("b", kept[-1])

    assert stored_json(store, "b") == LAMP


def test_copies_of_a_list_can_grow_again_and_again(store, orders):
    order = orders.get("17")
    for _ in range(3):
        order = replace(order, lines=[Line(**NEW_LINE), *order.lines])
        store.atomic(lambda order: orders["17"] and orders.set("17", order))(order)

    assert stored_json(store) == ORDER | {"lines": [NEW_LINE, NEW_LINE, NEW_LINE, LAMP, DESK]}


@pytest.mark.parametrize("value_type", [Order, OrderModel, OrderStruct])
def test_a_deep_copy_is_saved_again_and_again(store, value_type):
    """The copied list begins like the list that it replaces, so elements inherit by position."""
    store.set("17", json.dumps(ORDER))
    orders = ReplicatedDict(store, "", type=value_type, allow_overlap=True)

    def change():
        for _ in range(3):
            order = deepcopy(orders.get("17"))
            order.lines.append(type(order.gift)(**NEW_LINE))
            orders["17"] = order
            orders["17"] = order

    store.atomic(change)()

    assert stored_json(store) == ORDER | {"lines": [LAMP, DESK, NEW_LINE, NEW_LINE, NEW_LINE]}


def test_a_copied_list_is_compared_with_the_last_write(store, orders):
    order = orders.get("17")
    order.lines.reverse()
    orders.set("17", order)

    order.lines = deepcopy(order.lines)
    orders.set("17", order)

    assert stored_json(store) == ORDER | {"lines": [DESK, LAMP]}


def test_an_equal_element_in_the_same_list_is_no_copy(store):
    store.set_many({"todo": json.dumps([LAMP]), "done": "[]"})
    lists = ReplicatedDict(store, "", type=list[Line], allow_overlap=True)

    @store.atomic
    def repeat():
        lists["done"].append(lists["todo"].pop())
        lists["todo"].append(Line("lamp"))

    repeat()

    assert json.loads(store.get("done")) == [LAMP]
    assert "colour" not in store.get("todo")


def test_a_copy_is_recognized_although_its_sets_have_another_order(store):
    """7 and 15 collide in a small set, so each copy swaps them."""

    @dataclass
    class Tagged:
        tags: set[int]

    store.set("key", '[{"tags": [7, 15], "colour": "red"}]')
    lists = ReplicatedDict(store, "", type=list[Tagged], allow_overlap=True)

    store.atomic(lambda: lists.set("key", deepcopy(lists["key"])))()

    assert "colour" in store.get("key")


def test_a_shared_list_carries_no_unknown_fields_between_keys(store, orders):
    constant = [Line("lamp"), Line("desk")]

    @store.atomic
    def renew(key):
        orders.get(key)
        orders[key] = Order("Ada", constant)

    renew("17")
    renew("18")

    assert stored_json(store)["lines"] == [LAMP, DESK]
    assert "colour" not in store.get("18")


class Article(TypedDict, total=False):
    """A record that is a dict at run time."""

    article: str


def unexpired(entries):
    return {name: entry for name, entry in entries.items() if not name.startswith("expired")}


def pruning_dataclass(value_type):
    """Return a dataclass that prunes its field of *value_type*."""

    @dataclass
    class Account:
        tokens: value_type
        last: Article

        def __post_init__(self):
            self.tokens = unexpired(self.tokens)

    return Account


def pruning_model(value_type):
    """Return a model that prunes its field before pydantic looks at the entries."""

    class Account(pydantic.BaseModel):
        entries: Annotated[value_type, pydantic.BeforeValidator(unexpired)] = pydantic.Field(
            alias="tokens"
        )
        last: Article

    return Account


@pytest.mark.parametrize("kept", [[], ["valid"]])
@pytest.mark.parametrize("pruning", [pruning_dataclass, pruning_model])
@pytest.mark.parametrize(
    "value_type", [dict, Any, dict[str, Any], dict[str, Line] | None, Mapping[str, Article]]
)
def test_pruned_entries_do_not_come_back(store, pruning, value_type, kept):
    accounts = ReplicatedDict(store, "", type=list[pruning(value_type)], allow_overlap=True)
    tokens = dict.fromkeys(kept, LAMP)
    store.set("17", json.dumps([{"tokens": {"expired": DESK} | tokens, "last": PEN}]))

    store.atomic(lambda: accounts["17"][0].last.update(article="ink"))()

    assert stored_json(store) == [{"tokens": tokens, "last": PEN | {"article": "ink"}}]
