"""What a Configuration shows of the values that others have stored."""

from dataclasses import dataclass
from queue import SimpleQueue
from typing import Any

import pytest
from tests.recipes.test_threads import store

from multipaxos import ReplicatedDict, Value
from multipaxos.recipes import AsyncConfiguration, Configuration

__all__ = ["store"]


def test_a_view_with_json_shows_what_a_dict_has_stored(store: Value) -> None:
    """A key that holds no JSON spoils only itself."""
    flags = ReplicatedDict(store, "flags/")
    flags["dark"] = False
    seen: SimpleQueue[Any] = SimpleQueue()

    with Configuration(store, prefix="flags/", json=True, on_change=lambda *c: seen.put(c)) as view:
        items = view.items()
        store.set("flags/raw", "on")
        flags["sizes"] = [1, 2]

        assert seen.get() == ("sizes", [1, 2])
        assert (view["dark"], "raw" in view, list(items)) == (False, True, [("dark", False)])
        with pytest.raises(ValueError, match="'flags/raw' does not hold JSON"):
            view["raw"]


@pytest.mark.parametrize("json, warnings", [(None, 1), (False, 0)])
def test_a_view_of_texts_warns_of_the_text_false(
    store: Value, caplog: pytest.LogCaptureFixture, json: bool | None, warnings: int
) -> None:
    """Once, and not if texts were asked for."""
    ReplicatedDict(store, "flags/")["dark"] = False

    with Configuration(store, prefix="flags/", json=json) as view:
        assert view["dark"] == view.get("dark") == "false"

    assert caplog.text.count("json=True") == warnings


@dataclass
class Plan:
    """A value of a typed view."""

    price: int
    features: list[str]


def test_a_typed_view_gives_each_reader_its_own_object(store: Value) -> None:
    """So does *on_change*. A value that does not fit spoils only itself."""
    plans = ReplicatedDict(store, "plans/", type=Plan)
    plans["free"] = Plan(0, [])
    seen: SimpleQueue[Any] = SimpleQueue()

    with Configuration(store, "plans/", type=Plan, on_change=lambda *c: seen.put(c)) as view:
        store.set("plans/odd", '{"price":"high"}')
        plans["pro"] = Plan(9, ["export"])
        del plans["free"]

        change = seen.get()
        assert (change, seen.get()) == (("pro", Plan(9, ["export"])), ("free", None))
        change[1].features.clear()
        view["pro"].features.clear()

    assert view["pro"] == Plan(9, ["export"])
    with pytest.raises(ValueError, match="'plans/odd' does not fit Plan"):
        view["odd"]


def test_an_object_from_a_typed_view_keeps_its_unknown_fields(store):
    """It does not get those of the object that it replaces."""
    plain = ReplicatedDict(store, "plans/")
    plain.update({name: {"price": 1, "features": [], "name": name} for name in "ab"})

    with Configuration(store, "plans/", type=Plan) as view:
        ReplicatedDict(store, "plans/", type=Plan)["b"] = view["a"]

    assert plain["b"]["name"] == "a"


def test_a_typed_view_cannot_hold_texts(store: Value) -> None:
    """The two options contradict each other."""
    with pytest.raises(ValueError, match="leave out json=False"):
        Configuration(store, "plans/", type=Plan, json=False)


def test_refresh_shows_all_acknowledged_writes(stage):
    """The changes that its watch brings late do not take the view back."""
    program, seen, is_held_up = stage.program(), [], [True]
    view = AsyncConfiguration(program, "flags/", on_change=lambda *change: seen.append(change))
    next_change = program.next_change

    async def late_change(*arguments):
        while is_held_up:
            await program.sleep(0.1)
        return await next_change(*arguments)

    program.next_change = late_change
    stage.run(program, view.__aenter__)
    for command in ("SET flags/gone 1", "SET flags/a 1", "DEL flags/gone", "SET flags/a 2"):
        stage.call(*command.split())
    assert not view

    stage.run(program, view.refresh)
    assert view.copy() == {"a": "2"}
    is_held_up.clear()
    stage.call("SET", "flags/a", "3")
    stage.wait(1)

    assert seen == [("a", "2"), ("a", "3")]


def test_a_change_copies_nothing_and_disturbs_no_loop(store):
    """A copy for each change would make a large view lag."""
    store.set_many({"c/a": "1", "c/b": "2"})
    seen = SimpleQueue()

    with Configuration(store, "c/", on_change=lambda *change: seen.put(change)) as view:
        texts = view._texts  # noqa: SLF001
        names = iter(view)
        store.set("c/c", "3")

        assert seen.get() == ("c", "3")
        assert view._texts is texts  # noqa: SLF001
        assert [*names] == ["a", "b"]
