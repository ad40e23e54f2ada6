"""Tests that a ``ReplicatedDict`` loses no change that is made outside an atomic function."""

import asyncio
from dataclasses import dataclass, make_dataclass
from datetime import date, timedelta
from decimal import Decimal
from enum import Enum
from math import inf, nan
from pathlib import PurePosixPath
from random import Random
from typing import Annotated, Any, NamedTuple

import attrs
import jinja2
import msgspec
import pydantic
import pytest
from django.template import Context, Engine
from tests.atomic.simulated_store import SimulatedStore, run_in_virtual_time
from tests.client.fake_cluster import LOSE_REPLY, A

from multipaxos import ReplicatedDict
from multipaxos.client.transport.backend import run_blocking
from multipaxos.objects import replicated_dict as mapping


@dataclass
class Booking:
    who: str
    paid: bool = False


class Point(NamedTuple):
    x: Any


class FrozenModel(pydantic.BaseModel, frozen=True, extra="allow"):
    x: Any


Frozen = make_dataclass("Frozen", [("x", Any)], frozen=True)
FrozenStruct = msgspec.defstruct("FrozenStruct", [("x", Any)], frozen=True)
FrozenAttrs = attrs.make_class("FrozenAttrs", {"x": attrs.field(type=Any)}, frozen=True)
FROZEN_CLASSES = [Point, FrozenModel, Frozen, FrozenStruct, FrozenAttrs]
MUTABLE_CLASSES = [
    make_dataclass("Hashable", [("x", int)], eq=False),
    pydantic.create_model("Model", x=(int, 0)),
    msgspec.defstruct("Struct", [("x", int)]),
    attrs.make_class("Attrs", {"x": attrs.field(type=int)}),
]
Colour = Enum("Colour", ["RED"])


@pytest.fixture(params=[int, None], ids=["typed", "untyped"])
def counts(request, store):
    """Return a dict in which "n" is 1, and expires in a minute."""
    store.set("counts/n", "1", expires_seconds=60)
    return ReplicatedDict(store, "counts/", type=request.param)


# -- changes in place ------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "value_type, value",
    [
        (None, {"a": 1}),
        (list[int], []),
        (set[int], {1}),
        (bytearray, bytearray(b"a")),
        (tuple[int, list[int]], (1, [])),
        (FrozenModel, FrozenModel(x=1, extra=[])),
        *((frozen, frozen(x=[])) for frozen in FROZEN_CLASSES),
        *((mutable, mutable(x=1)) for mutable in MUTABLE_CLASSES),
    ],
)
def test_a_value_that_can_be_changed_is_not_handed_out(store, value_type, value):
    values = ReplicatedDict(store, "values/", type=value_type)
    values.set("k", value)

    for read in (
        lambda: values["k"],
        lambda: values.setdefault("k", value),
        lambda: values.setdefault("new", value),
        values.values,
        values.items,
    ):
        with pytest.raises(RuntimeError, match=r"'values/\w+'.*get\(key\).*@store.atomic"):
            read()

    assert [*values] == ["k"]


@pytest.mark.parametrize(
    "value_type, value",
    [
        (None, "text"),
        (float | None, None),
        (Decimal, Decimal("1.5")),
        (Colour, Colour.RED),
        (tuple[date, frozenset[bytes]], (date(2031, 1, 5), frozenset({b"a"}))),
        (Annotated[PurePosixPath, pydantic.Field()], PurePosixPath("/a")),
        *((frozen, frozen(x=1)) for frozen in FROZEN_CLASSES),
    ],
)
def test_a_value_that_cannot_be_changed_is_read_in_every_way(store, value_type, value):
    values = ReplicatedDict(store, "values/", type=value_type)

    assert values.setdefault("k", value) == values["k"] == value
    assert ([*values.values()], [*values.items()]) == ([value], [("k", value)])


def test_setdefault_refuses_a_stored_value_that_can_be_changed(store):
    carts = ReplicatedDict(store, "carts/", type=list[str] | None)
    carts.set("ada", [])

    with pytest.raises(RuntimeError, match="changed in place"):
        carts.setdefault("ada")


def test_copies_are_returned_and_compared(store):
    seats, archive = (ReplicatedDict(store, name, type=Booking) for name in ("seats/", "archive/"))
    ada = Booking("Ada")
    seats.set("1", ada)

    archive.update(seats)

    assert seats == archive == {"1": ada} == seats.copy()
    assert seats not in ({}, [("1", ada)])
    assert [seats.get("1"), *seats.get_many("1"), seats.pop("1")] == [ada] * 3
    assert archive.popitem() == ("1", ada)


# -- templates -------------------------------------------------------------------------------------


@pytest.fixture
def bans(store):
    bans = ReplicatedDict(store, "bans/", type=list[str])
    bans.set("eve", ["spam"])
    return bans


def render_with_django(text, **context):
    return Engine().from_string(text).render(Context(context))


@pytest.mark.parametrize(
    "text",
    [
        "{{ bans.eve.0 }}",
        "{% if True and bans.eve %}spam{% endif %}",
        "{% if 'spam' in bans.eve %}spam{% endif %}",
        "{% if True and reasons %}spam{% endif %}",
        "{% for who, why in bans.items %}{{ why.0 }}{% endfor %}",
        "{% for why in bans.values %}{{ why.0 }}{% endfor %}",
    ],
)
def test_a_template_of_django_gets_a_copy(bans, text):
    assert render_with_django(text, bans=bans, reasons=lambda: bans["eve"]) == "spam"


@pytest.mark.parametrize(
    "text",
    [
        "{{ bans.eve[0] }}",
        "{{ bans['eve'][0] }}",
        "{% for who, why in bans.items() %}{{ why[0] }}{% endfor %}",
        "{% for who, why in bans|dictsort %}{{ why[0] }}{% endfor %}",
    ],
)
def test_a_template_of_jinja_gets_a_copy(bans, text):
    assert jinja2.Template(text).render(bans=bans) == "spam"


def test_a_missing_key_in_a_template_calls_no_method_that_deletes(bans):
    render_with_django("{{ bans.clear }}{{ bans.popitem }}", bans=bans)

    assert "eve" in bans


def test_a_missing_key_in_a_template_shows_no_page_of_other_items(bans):
    assert render_with_django("{{ bans.page }}{{ bans.apage }}", bans=bans) == ""


def test_python_code_that_a_template_calls_cannot_lose_a_change(bans):
    with pytest.raises(RuntimeError, match="changed in place"):
        render_with_django("{{ ban }}", ban=lambda: bans["eve"].append("fraud"))


# -- assigning and setting -------------------------------------------------------------------------


@pytest.mark.parametrize("key", ["n", "new"])
def test_an_assignment_is_refused_and_writes_nothing(counts, key):
    with pytest.raises(TypeError, match=r"@store\.atomic.*d\.set\(key, value\)"):
        counts[key] = 2

    assert counts == {"n": 1}


def test_an_addition_fails_at_its_first_run(counts):
    with pytest.raises(TypeError, match="lose an update"):
        counts["n"] += 1

    assert counts["n"] == 1


@pytest.mark.parametrize(
    "write",
    [
        lambda counts: counts.set("n", 7),
        lambda counts: counts.update(n=7),
        lambda counts: asyncio.run(counts.aset("n", 7)),
    ],
)
def test_a_write_overwrites_whatever_was_read(store, cluster, counts, write):
    counts["n"]
    cluster.run_as_other_client("INCR", "counts/n")

    write(counts)

    assert (counts["n"], store.seconds_left("counts/n")) == (7, inf)


@pytest.mark.parametrize("expires_seconds", [None, 5])
def test_set_takes_one_request(cluster, counts, expires_seconds):
    requests_before = len(cluster.servers[A].received_proposals())

    counts.set("n", 2, expires_seconds)

    assert len(cluster.servers[A].received_proposals()) == requests_before + 1


def test_only_an_object_that_was_read_keeps_its_unknown_fields(store):
    seats = ReplicatedDict(store, "seats/", type=Booking)
    store.set("seats/1", '{"who":"Ada","meal":"fish"}')
    booking = seats.get("1")

    booking.paid = True
    seats.set("1", booking)
    assert store.get("seats/1") == '{"who":"Ada","paid":true,"meal":"fish"}'

    seats.set("1", Booking("Bob"))
    assert store.get("seats/1") == '{"who":"Bob","paid":false}'


# -- expiry ----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "write, seconds_left",
    [
        (lambda counts: counts.__setitem__("n", counts["n"] + 1), 60),
        (lambda counts: counts.set("n", counts["n"] + 1), 60),
        (lambda counts: counts.set("n", counts["n"] + 1, expires_seconds=5), 5),
        (lambda counts: counts.__setitem__("n", 2), inf),
        (lambda counts: "n" in counts and counts.__setitem__("n", 2), inf),
        (lambda counts: counts.__setitem__("n", counts.pop("n") + 1), inf),
        (lambda counts: (counts.update(n=counts["n"] + 1), counts.expire("n", None)), inf),
        (
            lambda counts: (
                counts.expire("n", timedelta(days=1)),
                counts.update(n=counts["n"] + 1),
            ),
            86400,
        ),
    ],
)
def test_only_a_changed_value_keeps_its_expiry(store, counts, write, seconds_left):
    store.atomic(write)(counts)

    assert (counts["n"], store.seconds_left("counts/n")) == (2, seconds_left)


def test_a_change_in_place_keeps_the_expiry(store):
    seats = ReplicatedDict(store, "seats/", type=Booking)
    store.set("seats/1", '{"who":"Ada"}', expires_seconds=60)

    store.atomic(lambda: setattr(seats["1"], "paid", True))()

    assert (seats.get("1").paid, store.seconds_left("seats/1")) == (True, 60)


@pytest.mark.parametrize("duration", [5, timedelta(seconds=5)])
def test_set_gives_the_key_an_expiry(store, counts, duration):
    counts.set("n", 2, expires_seconds=duration)

    assert (counts["n"], store.seconds_left("counts/n")) == (2, 5)


@pytest.mark.parametrize("seconds", [0, -1, inf, nan, 10**11])
def test_set_writes_nothing_with_an_invalid_expiry(counts, seconds):
    with pytest.raises(ValueError, match="time to live"):
        counts.set("n", 2, expires_seconds=seconds)

    assert counts["n"] == 1


# -- asyncio ---------------------------------------------------------------------------------------


async def check_aget_and_aset(counts):
    await counts.aset("n", 0)
    await counts.aset("n", await counts.aget("n") + 1, expires_seconds=5)

    assert (await counts.aget("n"), await counts.aget("none", "default")) == (1, "default")


def test_aget_and_aset_work_with_an_asyncio_store():
    async def main():
        store = SimulatedStore()
        await check_aget_and_aset(ReplicatedDict(store, "counts/", type=int))
        assert await store.seconds_left("counts/n") == 5

    run_in_virtual_time(main())


def test_aget_and_aset_also_work_with_a_blocking_store(store, counts):
    asyncio.run(check_aget_and_aset(counts))

    assert store.seconds_left("counts/n") == 5


def test_aset_writes_at_once_without_a_loop(counts):
    counts.aset("n", 2)

    assert counts["n"] == 2


def test_a_call_that_could_not_be_awaited_is_refused():
    async def main():
        with pytest.raises(TypeError, match=r"await d\.aset"):
            counts["n"] = 1
        with pytest.raises(TypeError, match="aget, aset and apage"):
            counts.set("n", 1)
        with pytest.raises(TypeError, match="cannot await"):
            await store.atomic(lambda: counts.aset("n", 1))()

    store = SimulatedStore()
    counts = ReplicatedDict(store, "counts/", type=int)

    run_in_virtual_time(main())
    with pytest.raises(TypeError, match="need asyncio"):
        run_blocking(counts.aget("n"))


# -- removing --------------------------------------------------------------------------------------


def test_pop_keeps_a_value_that_it_cannot_decode(store, counts):
    store.set("counts/n", "not JSON")

    with pytest.raises(ValueError, match="counts/n"):
        counts.pop("n")

    assert store.get("counts/n") == "not JSON"


@pytest.mark.parametrize("value_type", [None, int])
def test_popitem_does_not_follow_a_rival_from_key_to_key(store, monkeypatch, value_type):
    jobs = ReplicatedDict(store, "jobs/", type=value_type)
    jobs.update({f"{number:02}": number for number in range(100)})
    tried_keys = []
    pop = jobs.pop

    def pop_after_rival(key):
        if not tried_keys:
            store.delete(*(f"jobs/{number:02}" for number in range(50)))
        tried_keys.append(key)
        return pop(key)

    monkeypatch.setattr(jobs, "pop", pop_after_rival)
    monkeypatch.setattr(mapping, "Random", lambda: Random(0))

    key, value = jobs.popitem()

    assert int(key) == value >= 50
    assert tried_keys[0] == "00"
    assert len(set(tried_keys)) < 10
    assert len(jobs) == 49


@pytest.mark.parametrize("value_type", [None, str])
@pytest.mark.parametrize("answered_count", [0, 1])
def test_pop_returns_a_long_value_although_a_reply_is_lost(
    store, cluster, value_type, answered_count
):
    texts = ReplicatedDict(store, "texts/", type=value_type)
    texts.set("long", 20_000 * "x")
    cluster.servers[A].scripted_replies.extend([*[b""] * answered_count, LOSE_REPLY])

    assert texts.pop("long") == 20_000 * "x"
    assert "long" not in texts
