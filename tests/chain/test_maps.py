"""Tests the stand-in for ``immutables.Map``, and the choice between the two."""

import contextvars
import copy
import pickle
import runpy
import sys
from collections.abc import Callable, Mapping
from random import Random
from types import MappingProxyType
from typing import Any

import pytest

import multipaxos
from multipaxos.machines import maps, trie_map

IS_COMPILED = maps.Map.__module__ == "immutables._map"
needs_immutables = pytest.mark.skipif(not IS_COMPILED, reason="immutables is not installed")
each_map = pytest.mark.parametrize(
    "kind",
    [trie_map.Map, pytest.param(maps.Map, marks=needs_immutables)],
    ids=["stand-in", "immutables"],
)

# Integers that differ by this have the same hash.
COLLIDING = [7 + number * sys.hash_info.modulus for number in range(4)]
KEYS = [*map(str, range(90)), *COLLIDING, None, ("a", 1), 1, 1.0, True, []]
VALUES = [None, 0, 1, True, "x", ("x", 2), float("nan"), []]


def matched(entries: Any) -> Any:
    match entries:
        case {"1": value}:
            return [value]
    return []


def is_hashed_like_its_copy(entries: Any) -> bool:
    # Both are built anew, because immutables gives Map(old, key=value) the cached hash of old.
    pairs = [*entries.items()]
    first, second = type(entries)(pairs), type(entries)(reversed(pairs))
    return hash(first) == hash(second) == hash(first)


def leave_with_block(mutation: Any) -> bool:
    with mutation as entered:
        return entered is mutation


def draw_operation(rng: Random) -> Callable[[Any, Any, Any], Any]:
    """Return a function of a map, an older map and a mutable copy. Its arguments may be invalid."""
    key = rng.choice(KEYS)
    value = rng.choice(VALUES if rng.random() < 0.05 else VALUES[:-1])
    pairs = [(rng.choice(KEYS[:-1]), rng.choice(VALUES[:-1])) for _ in range(rng.randrange(9))]
    items = rng.choice([pairs, dict(pairs)])
    invalid = rng.choice([None, 5, [1], [(1, 2, 3)], [([], 1)], MappingProxyType({"key": 1})])
    changes = [
        lambda new, _, __: new.set(key, value),
        lambda new, _, __: new.delete(key),
        lambda _, __, mutation: mutation.set(key, value),
        lambda _, __, mutation: mutation.__setitem__(key, value),
        lambda _, __, mutation: mutation.__delitem__(key),
        lambda _, __, mutation: mutation.pop(key),
        lambda _, __, mutation: mutation.pop(key, value),
    ]
    others = [
        lambda new, _, __: new.update(items),
        lambda new, old, _: new.update(old, items=value, self=1),
        lambda new, _, __: new.update(invalid),
        lambda new, _, __: type(new)(invalid),
        lambda new, _, __: type(new)(new, a=value),
        lambda new, _, __: [*type(new)(items, a=value).items()],
        lambda new, _, mutation: type(new)(mutation),
        lambda new, _, __: new.set(key, value) is new,
        lambda new, _, __: (key in new, key in new.keys(), new.get(key), new.get(key, 5)),  # noqa: SIM118
        lambda new, _, __: new[key],
        lambda new, _, __: (value in new.values(), (key, value) in new.items(), matched(new)),
        lambda new, _, __: [(len(view), [*view], [*view]) for view in (new.keys(), new.items())],
        lambda new, _, __: (len(new), bool(new), [*new], [*new.values()], dict(new), {**new}),
        lambda new, old, _: (new == old, new != old, new == type(new)(new), new == dict(new)),
        lambda new, old, _: new < old,
        lambda new, _, __: is_hashed_like_its_copy(new),
        lambda new, _, __: reversed(new),
        lambda new, _, __: isinstance(new, Mapping),
        lambda new, _, __: copy.deepcopy(new).get(key, 5),
        lambda new, _, __: new.mutate(),
        lambda _, __, mutation: (key in mutation, mutation.get(key), mutation.get(key, 5)),
        lambda _, __, mutation: (len(mutation), mutation[key]),
        lambda _, __, mutation: mutation.update(items, a=value),
        lambda new, _, mutation: (mutation == new.mutate(), mutation == new),
        lambda _, __, mutation: iter(mutation),
        lambda _, __, mutation: hash(mutation),
        lambda _, __, mutation: mutation.finish(),
        lambda _, __, mutation: leave_with_block(mutation),
    ]
    return rng.choice(rng.choice([changes, others]))


def observe(kind: type, seed: int) -> list[str]:
    """Return the result of each random operation, and the contents after it, in their order."""
    rng = Random(seed)
    new = old = kind(dict.fromkeys(KEYS[: rng.choice([0, 15, 94])], 0))
    mutation = new.mutate()
    observed = []
    for _ in range(400):
        try:
            result = draw_operation(rng)(new, old, mutation)
        except (KeyError, TypeError, ValueError) as error:
            result = type(error)  # A machine's failure is replicated with the name of its class.
        if type(result) is kind:
            new, old = result, new
        elif type(result) is type(mutation):
            mutation = result
        observed.append(repr((result, new, old, mutation)))
    return observed


@needs_immutables
@pytest.mark.parametrize("seed", range(10))
def test_the_stand_in_has_the_results_errors_and_order_of_immutables(seed: int) -> None:
    assert observe(trie_map.Map, seed) == observe(maps.Map, seed)


@needs_immutables
def test_the_stand_in_has_every_public_method() -> None:
    def methods(entries: Any) -> list[list[str]]:
        parts = entries, entries.mutate(), entries.keys(), entries.values(), entries.items()
        return [[name for name in dir(part) if not name.startswith("_")] for part in parts]

    assert methods(trie_map.Map()) == methods(maps.Map())


@each_map
def test_a_deep_copy_shares_no_value(kind: Any) -> None:
    original = kind[str, list[int]](a=[1])

    duplicate = copy.deepcopy(original)

    assert duplicate == original
    assert duplicate["a"] is not original["a"]


def test_a_pickled_stand_in_is_loaded_as_the_readers_class(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as writer:
        writer.setattr(multipaxos, "Map", trie_map.Map)
        pickled = pickle.dumps(trie_map.Map(a=trie_map.Map(b=1)))

    assert pickle.loads(pickled) == maps.Map(a=maps.Map(b=1))  # noqa: S301


def test_the_stand_in_is_chosen_without_immutables(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "immutables", None)

    assert runpy.run_path(maps.__file__)["Map"] is trie_map.Map


def test_a_python_without_the_trie_asks_for_immutables(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(contextvars, "Context", lambda: [{}])

    with pytest.raises(ImportError, match="install the package immutables"):
        runpy.run_path(trie_map.__file__)


@each_map
def test_a_replicated_error_names_a_view_alike_with_either_map(
    kind: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(maps, "Map", kind)
    views = [getattr(kind(a=1), name)() for name in ("keys", "values", "items")]

    assert [*map(maps.type_name, views)] == ["keys", "values", "items"]
    assert maps.type_name(iter(views[2])) == "items_iterator"
