"""
Tests schema changes: old and new versions of a class share one typed ``ReplicatedDict``.

The tests follow the user guide's table on changing a class.
"""

import copy
import json
import subprocess
import sys
from dataclasses import dataclass, make_dataclass, replace
from enum import Enum
from threading import Thread

import msgspec
import pydantic
import pytest

from multipaxos import ReplicatedDict


@dataclass
class Booking:
    who: str


@dataclass
class BookingWithMeal:
    who: str
    meal: str = ""


def typed_dicts(store, *value_types):
    """Return the same dict as each version of the program sees it."""
    return [
        ReplicatedDict(store, "", type=value_type, allow_overlap=True) for value_type in value_types
    ]


def test_an_added_field_has_its_default_and_survives_old_code(store):
    old, new = typed_dicts(store, Booking, BookingWithMeal)
    old.set("1", Booking("Ada"))
    new.set("2", BookingWithMeal("Bob", "fish"))

    store.atomic(lambda: old.set("2", replace(old["2"], who="Robert")))()

    assert new.copy() == {"1": BookingWithMeal("Ada"), "2": BookingWithMeal("Robert", "fish")}


def test_a_removed_field_stays_stored_until_it_is_dropped(store):
    old, new = typed_dicts(store, BookingWithMeal, Booking)
    old.set("1", BookingWithMeal("Ada", "fish"))
    store.atomic(lambda: new.update({"1": replace(new["1"], who="Ada L."), "2": Booking("Bob")}))()
    assert old.copy() == {"1": BookingWithMeal("Ada L.", "fish"), "2": BookingWithMeal("Bob")}
    other = Thread(target=old.update, args=[{"1": BookingWithMeal("Cy", "rice")}])

    @store.atomic
    def drop():
        new["1"] = copy.deepcopy(new.pop("1"))
        if other.ident is None:
            other.start()
            other.join()

    drop()

    assert json.loads(store.get("1")) == {"who": "Cy"}


def test_the_error_says_to_drop_a_field_in_an_atomic_function(store):
    """Between two separate calls, another process would find the key free."""
    old, new = typed_dicts(store, list[BookingWithMeal], list[Booking])
    old.set("1", [BookingWithMeal("Ada", "fish")])

    bookings = new.get("1")
    bookings[0] = Booking("Bob")

    with pytest.raises(ValueError, match="deep copy, both in one atomic function"):
        new.set("1", bookings)


class RenamedModel(pydantic.BaseModel):
    """A booking with another name for *who*."""

    guest: str = pydantic.Field(alias="who")


class RenamedStruct(msgspec.Struct):
    guest: str = msgspec.field(name="who")


@pytest.mark.parametrize("value_type", [RenamedModel, RenamedStruct])
def test_a_field_renamed_with_an_alias_keeps_its_stored_name(store, value_type):
    old, new = typed_dicts(store, Booking, value_type)
    old.set("1", Booking("Ada"))

    booking = new.get("1")
    booking.guest += " L."
    new.set("1", booking)

    assert old.get("1") == Booking("Ada L.")


def test_old_code_fails_only_on_values_with_a_new_enum_member(store):
    meal = Enum("Meal", ["FISH", "RICE"])
    old, new = typed_dicts(store, Enum("Meal", ["FISH"]), meal)

    new.update({"1": meal.FISH, "2": meal.RICE})

    assert old["1"].name == "FISH"
    with pytest.raises(ValueError, match="does not fit Meal"):
        old["2"]


def test_a_new_record_inherits_unknown_fields_only_from_a_value_that_was_read(store):
    old, new = typed_dicts(store, Booking, BookingWithMeal)
    new.update(
        dict.fromkeys(["read", "deleted", "unread", "outside"], BookingWithMeal("Ada", "fish"))
    )

    @store.atomic
    def resell():
        old.get_many("read", "deleted")
        del old["deleted"]
        assert "unread" in old
        old.update(dict.fromkeys(["read", "deleted", "unread"], Booking("Bob")))

    resell()
    old.set("outside", Booking("Bob"))

    meals = {key: booking.meal for key, booking in new.copy().items()}
    assert meals == {"read": "fish", "deleted": "", "unread": "", "outside": ""}


@pytest.mark.parametrize(
    "read", [ReplicatedDict.get, lambda old, key: old.store.atomic(old.get)(key)]
)
@pytest.mark.parametrize(
    "write",
    [
        lambda old, key, value: old.store.atomic(old.__setitem__)(key, value),
        lambda old, key, value: old.store.atomic(lambda: old.update({key: value}) or old[key])(),
    ],
)
@pytest.mark.parametrize("has_slots", [False, True])
def test_a_key_counts_as_read_while_the_program_has_its_value(store, read, write, has_slots):
    """A loop over the items may take minutes. A class with slots allows no weak reference."""
    old_class = make_dataclass("Booking", [("who", str)], slots=has_slots)
    old, new = typed_dicts(store, old_class, BookingWithMeal)
    new.set("1", BookingWithMeal("Ada", "fish"))
    booking = read(old, "1")

    write(old, "1", replace(booking, who="Ada L."))
    changed = new.get("1")
    del booking
    write(old, "1", old_class("Eve"))

    assert (changed, new.get("1")) == (BookingWithMeal("Ada L.", "fish"), BookingWithMeal("Eve"))


def test_a_model_that_allows_extra_fields_keeps_them_itself(store):
    class Open(pydantic.BaseModel, extra="allow"):
        who: str

    old, new = typed_dicts(store, list[Open], list[BookingWithMeal])
    new.set("1", [BookingWithMeal("Ada", "fish")])

    old.set("1", [Open(who="Bob"), old.get("1")[0].model_copy(update={"who": "Ada L."})])

    assert new.get("1") == [BookingWithMeal("Bob"), BookingWithMeal("Ada L.", "fish")]


@pytest.mark.slow
@pytest.mark.parametrize(
    "program, expected_text",
    [
        ("import pydantic; kind = make_dataclass('Row', [('n', int)])", '{"n":1}'),
        ("from pydantic import v1; kind = v1.create_model('Row', n=0)", "needs pydantic 2"),
        (
            "from pydantic import v1; sys.modules['pydantic'] = v1; kind = v1.create_model('Row')",
            "needs pydantic 2",
        ),
    ],
)
def test_a_bare_or_old_pydantic_causes_no_obscure_error(program, expected_text):
    """A new process is needed, because pydantic loads its modules on first use."""
    program = f"""
import sys
from dataclasses import make_dataclass
from multipaxos.objects.codecs.typed import TypedCodec
{program}
print(TypedCodec(kind).encode("key", kind(n=1)))
"""
    process = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=False
    )

    assert expected_text in (process.stdout or process.stderr).splitlines()[-1]
