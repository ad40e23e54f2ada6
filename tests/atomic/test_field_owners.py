"""Random programs of old code, on values in which each unknown field names its owner."""

import json
from collections.abc import Iterator
from copy import copy
from dataclasses import dataclass, replace
from itertools import count
from random import Random
from typing import Any, TypedDict

import msgspec
import pydantic
import pytest

from multipaxos import ReplicatedDict, Value

KEYS = ("a/1", "a/2", "b/1")


@dataclass
class New:
    """The new code's class. The old classes below lack *owner*."""

    size: int
    named: dict[str, "New"]
    listed: list["New"]
    owner: int | msgspec.UnsetType = msgspec.UNSET


@dataclass
class Plain:
    """A dataclass."""

    size: int
    named: dict[str, "Plain"]
    listed: list["Plain"]


@dataclass(frozen=True, slots=True)
class Slotted:
    """A dataclass without weak references."""

    size: int
    named: dict[str, "Slotted"]
    listed: list["Slotted"]


class Struct(msgspec.Struct):
    """A struct."""

    size: int
    named: dict[str, "Struct"]
    listed: list["Struct"]


class Model(pydantic.BaseModel):
    """A model."""

    size: int
    named: dict[str, "Model"]
    listed: list["Model"]


class Row(TypedDict):
    """A typed dict."""

    size: int
    named: dict[str, "Row"]
    listed: list["Row"]


def get(value: Any, name: str) -> Any:
    """Return a field of any of these classes."""
    return value[name] if isinstance(value, dict) else getattr(value, name)


def family(value: Any) -> Iterator[Any]:
    """Yield *value* and all records in it."""
    yield value
    for part in (*get(value, "named").values(), *get(value, "listed")):
        yield from family(part)


def random_value(rng: Random, owners: Iterator[int], depth: int) -> New:
    """Return a value in which many records differ only in their owners, and some have none."""
    parts = [random_value(rng, owners, depth - 1) for _ in range(rng.randint(1, 4) * bool(depth))]
    owner = next(owners) if depth == 2 or rng.random() < 0.7 else msgspec.UNSET
    return New(rng.randrange(2), dict(zip("x", parts, strict=False)), parts[1:], owner)


class Program:
    """Changes the *values* that were read from *stored*, and predicts the result by the rules."""

    def __init__(self, values: dict[str, Any], stored: dict[str, New]) -> None:
        self.values = values
        self.read = [part for key in KEYS for part in family(values[key])]
        sources = [part for key in KEYS for part in family(stored[key])]
        self.sources = dict(zip(map(id, self.read), sources, strict=True))
        self.containers = {
            id(get(part, name)): getattr(source, name)
            for part, source in zip(self.read, sources, strict=True)
            for name in ("named", "listed")
        }
        self.at_risk: set[object] = set()
        """The owners in lists that have got a new element."""

    def step(self, rng: Random, kind: Any) -> None:
        """Move, copy, add or remove something."""
        parts = [part for value in self.values.values() for part in family(value)]
        target, other = rng.choice(parts), rng.choice(parts)
        named, listed = get(target, "named"), get(target, "listed")
        fresh = kind(size=rng.randrange(2), named={}, listed=[])
        is_cycle = any(get(part, "named") is named for part in family(other))
        other = fresh if is_cycle else rng.choice([other, other, copy(other), fresh])
        first, second = rng.sample(KEYS, 2)
        match rng.randrange(8):
            case 0:
                self.values[first], self.values[second] = self.values[second], self.values[first]
            case 1:
                self.values[first] = other
            case 2:
                named[rng.choice("xy")] = other
            case 3:
                named.update({name: copy(part) for name, part in named.items()})
            case 4:
                listed.insert(rng.randint(0, len(listed)), other)
            case 5:
                rng.shuffle(listed)
            case 6:
                del listed[:1]
            case _:
                listed[-1:] = map(copy, listed[-1:])

    def expected_at(self, key: str, replaced: New) -> New:
        """Return what the new code must read at *key*."""
        sources = (self.sources.get(id(part)) for part in family(self.values[key]))
        taken = {source.owner for source in sources if source} - {msgspec.UNSET}
        return self.expected(self.values[key], replaced, taken)

    def expected(self, value: Any, replaced: New | None, taken: set[Any]) -> New:
        """Return what the new code must read where *value* takes the place of *replaced*."""
        source = self.sources.get(id(value)) or replaced or New(0, {}, [])
        named, listed = get(value, "named"), get(value, "listed")
        places = self.containers.get(id(named), source.named)
        places = {name: old for name, old in places.items() if old.owner not in taken}
        if any(id(part) not in self.sources for part in listed):
            before = self.containers.get(id(listed), source.listed)
            self.at_risk |= {one.owner for part in before for one in family(part)}
        return New(
            get(value, "size"),
            {name: self.expected(part, places.get(name), taken) for name, part in named.items()},
            [self.expected(part, None, taken) for part in listed],
            source.owner,
        )


def check_program(store: Value, kind: Any, seed: int, way: str) -> bool:
    """Run one program, and check its result; return whether it has written."""
    rng, owners = Random(seed), count()
    stored = {key: random_value(rng, owners, 2) for key in KEYS}
    store.set_many({key: json.dumps(msgspec.to_builtins(stored[key])) for key in KEYS})
    dicts = {prefix: ReplicatedDict(store, prefix, type=kind) for prefix in ("a", "b", "")}
    expected, lost = {}, set()

    def change() -> dict[str, Any]:
        program = Program({key: dicts[key[0]][key[1:]] for key in KEYS}, stored)
        steps = Random(seed)
        for _ in range(steps.randint(1, 6)):
            program.step(steps, kind)
        expected.update({key: program.expected_at(key, stored[key]) for key in KEYS})
        kept = {part.owner for value in expected.values() for part in family(value)}
        lost.update(program.at_risk - kept - {msgspec.UNSET})
        return program.values

    write = dicts[""].update
    ways = {
        "inside": store.atomic(lambda: write(change())),
        "outside": lambda: write(change()),
        "argument": lambda: store.atomic(write)(change()),
    }
    try:
        ways[way]()
    except ValueError:
        assert lost, seed
    assert ReplicatedDict(store, "", type=New).copy() == (stored if lost else expected), seed
    return not lost


@pytest.mark.parametrize("way", ["inside", "outside", "argument"])
@pytest.mark.parametrize("kind", [Plain, Slotted, Struct, Model, Row])
def test_each_field_is_where_the_rules_put_it(store: Value, kind: Any, way: str) -> None:
    """A write raises exactly if it would lose the field of an element that may still be there."""
    have_written = [check_program(store, kind, seed, way) for seed in range(60)]

    assert 30 < sum(have_written) < 60


def rebuilt(value: Any, **named: Any) -> Any:
    """Return a copy of *value* with other *named* parts, as a frozen class is changed."""
    return type(value)(size=get(value, "size"), named=named, listed=[])


def assign_at_random(values: Any, seed: int, copy_of: Any) -> None:
    """Make several assignments, each of which reads what the earlier ones have left."""
    rng = Random(seed)
    for _ in range(8):
        first, second = rng.sample(KEYS, 2)
        one, other = values[first], values[second]
        part, other_part = get(one, "named")["x"], get(other, "named")["x"]
        match rng.randrange(4):
            case 0:
                values[first] = copy_of(one, x=copy_of(part))
            case 1:
                values[first], values[second] = other, one
            case 2:
                values[first], values[second] = copy_of(one, x=other_part), copy_of(other, x=part)
            case _:
                values["spare"] = values.pop(first)
                values[first] = values.pop("spare")


@pytest.mark.parametrize("is_atomic", [True, False])
@pytest.mark.parametrize("kind", [Plain, Slotted, Struct, Model, Row])
def test_a_copy_inherits_where_it_is_assigned(store: Value, kind: Any, *, is_atomic: bool) -> None:
    """Old code leaves the same values as new code, whose copies have all fields."""
    old, new = (ReplicatedDict(store, "", type=one) for one in (kind, New))
    for seed in range(10):
        expected = {
            key: New(0, {"x": New(0, {}, [], -at)}, [], at) for at, key in enumerate(KEYS, 1)
        }
        new.update(expected)
        assign_at_random(expected, seed, lambda value, **parts: replace(value, named={**parts}))

        (store.atomic(assign_at_random) if is_atomic else assign_at_random)(old, seed, rebuilt)

        assert new.copy() == expected, seed
