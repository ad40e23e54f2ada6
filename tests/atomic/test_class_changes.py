"""Each row of the guide's table for changing a class, with old and new code side by side."""

import copy
import json
import subprocess
import sys
from dataclasses import dataclass, replace
from enum import Enum
from threading import Thread

import msgspec
import pydantic
import pytest

from multipaxos import ReplicatedDict


@dataclass
class Narrow:
    """A booking without a meal."""

    who: str


@dataclass
class Wide:
    """A booking with a meal."""

    who: str
    meal: str = ""


def dicts(store, *kinds):
    """Return the same dict as each version of the program sees it."""
    return [ReplicatedDict(store, "", type=kind) for kind in kinds]


def test_a_field_is_added(store):
    """New code reads the default, and old code keeps the field."""
    old, new = dicts(store, Narrow, Wide)
    old["1"] = Narrow("Ada")
    new["2"] = Wide("Bob", "fish")

    old["2"] = replace(old["2"], who="Robert")

    assert new.copy() == {"1": Wide("Ada"), "2": Wide("Robert", "fish")}


def test_a_field_is_removed(store):
    """It stays until it is dropped, and dropping it loses no write of another process."""
    old, new = dicts(store, Wide, Narrow)
    old["1"] = Wide("Ada", "fish")
    new.update({"1": Narrow("Ada L."), "2": Narrow("Bob")})
    assert old.copy() == {"1": Wide("Ada L.", "fish"), "2": Wide("Bob")}
    other = Thread(target=old.update, args=[{"1": Wide("Cy", "rice")}])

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
    old, new = dicts(store, list[Wide], list[Narrow])
    old["1"] = [Wide("Ada", "fish")]

    with pytest.raises(ValueError, match="deep copy, both in one atomic function"):
        new["1"] = [Narrow("Bob")]


class RenamedModel(pydantic.BaseModel):
    """A booking with another name for *who*."""

    guest: str = pydantic.Field(alias="who")


class RenamedStruct(msgspec.Struct):
    """The same as a struct."""

    guest: str = msgspec.field(name="who")


@pytest.mark.parametrize("kind", [RenamedModel, RenamedStruct])
def test_a_field_is_renamed(store, kind):
    """Its stored name stays."""
    old, new = dicts(store, Narrow, kind)
    old["1"] = Narrow("Ada")

    booking = new["1"]
    booking.guest += " L."
    new["1"] = booking

    assert old["1"] == Narrow("Ada L.")


def test_a_member_is_added_to_an_enum(store):
    """Old code reads all values but those with the new member."""
    meal = Enum("Meal", ["FISH", "RICE"])
    old, new = dicts(store, Enum("Meal", ["FISH"]), meal)

    new.update({"1": meal.FISH, "2": meal.RICE})

    assert old["1"].name == "FISH"
    with pytest.raises(ValueError, match="does not fit Meal"):
        old["2"]


def test_a_key_is_given_to_another_record(store):
    """Bob gets Ada's meal unless the key is deleted first."""
    old, new = dicts(store, Narrow, Wide)
    new.update(dict.fromkeys("12", Wide("Ada", "fish")))

    @store.atomic
    def resell():
        del old["1"]
        old.update({"1": Narrow("Bob"), "2": Narrow("Bob")})

    resell()

    assert new.copy() == {"1": Wide("Bob"), "2": Wide("Bob", "fish")}


def test_a_model_that_allows_extra_fields_needs_no_rule(store):
    """A changed copy has its fields anywhere in a list, and a new object has none."""

    class Open(pydantic.BaseModel, extra="allow"):
        who: str

    old, new = dicts(store, list[Open], list[Wide])
    new["1"] = [Wide("Ada", "fish")]

    old["1"] = [Open(who="Bob"), old["1"][0].model_copy(update={"who": "Ada L."})]

    assert new["1"] == [Wide("Bob"), Wide("Ada L.", "fish")]


@pytest.mark.slow
@pytest.mark.parametrize(
    "program, said",
    [
        ("import pydantic; kind = make_dataclass('Row', [('n', int)])", '{"n":1}'),
        ("from pydantic import v1; kind = v1.create_model('Row', n=0)", "needs pydantic 2"),
        (
            "from pydantic import v1; sys.modules['pydantic'] = v1; kind = v1.create_model('Row')",
            "needs pydantic 2",
        ),
    ],
)
def test_a_bare_or_old_pydantic_causes_no_obscure_error(program, said):
    """It takes a new process, because pydantic loads its modules on first use."""
    program = f"""
import sys
from dataclasses import make_dataclass
from multipaxos.client.codecs.typed import TypedCodec
{program}
print(TypedCodec(kind).encode("key", kind(n=1)))
"""
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=False
    )

    assert said in (done.stdout or done.stderr).splitlines()[-1]
