"""Model-based tests of the trees that store Redis collections, against Python lists and dicts."""

from collections.abc import Callable, Iterator
from math import inf
from random import Random
from typing import Any
from zlib import crc32

import pytest

from multipaxos.machines.collections import data_types, tree
from multipaxos.machines.collections.data_types import Hash, List, Set, SortedSet
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.json_values import freeze, to_json_value
from multipaxos.machines.keyspace import page_store
from multipaxos.machines.keyspace.entries import Entries
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.keyspace.pages import (
    META_PAGE_KEY,
    PAGE_PREFIX,
    collection_header,
    key_count,
)
from multipaxos.machines.keyspace.quota import size_of
from multipaxos.machines.keyspace.version_features import CURRENT_FEATURES
from multipaxos.machines.maps import Map
from multipaxos.machines.state_machine import CommandFailedError
from multipaxos.machines.texts import BASE64_PREFIX, bytes_of, text_of, value_from_bytes

ELEMENT_FRAGMENTS = [
    b"",
    b"a",
    b"b",
    b" ",
    b"\0",
    b"\t",
    b"\n",
    b"\f",
    b"\fA",
    b"\r",
    b"\xff",
    "é".encode(),
]
SCORES = [-inf, -1e300, -2.5, -5e-324, 0.0, 1.0, 1.5, 2.0**53, inf]
COLLECTION_TYPES = {"list": List, "set": Set, "hash": Hash, "zset": SortedSet}


@pytest.fixture
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a few dozen elements fill four levels, and a write free only a few pages."""
    for module, name, value in (
        (tree, "LEAF_RECORDS_MAX", 3),
        (tree, "LEAF_CHARACTERS_MAX", 80),
        (tree, "CHILDREN_MAX", 4),
        (data_types, "LEAF_RECORDS_MAX", 3),
        (page_store, "PAGES_FREED_PER_WRITE", 2),
        (page_store, "GARBAGE_ROOTS_MAX", 2),
    ):
        monkeypatch.setattr(module, name, value)


def apply_change(state: Entries, change: Callable[[Keyspace], object], time: int = 0) -> Entries:
    """Return *state* after a *change* at *time*."""
    # The encoding determines how binary data is stored in strings.
    keyspace = Keyspace(state, time, CURRENT_FEATURES)
    change(keyspace)
    after = keyspace.finish()
    return state if after is None else after


def pages_under(state: Entries, key: str) -> Iterator[str]:
    """Yield *key*, and the keys of all pages under it."""
    yield key
    page = state[key][0]
    for child in () if isinstance(page, str) else page[0]:
        yield from pages_under(state, child)


def assert_no_page_is_leaked(state: Entries) -> None:
    """Assert that each page belongs to exactly one collection, or waits to be freed."""
    headers = [collection_header(entry) for entry in state.values()]
    roots = [header.root for header in headers if header and header.root]
    if META_PAGE_KEY in state:
        roots.append(META_PAGE_KEY)
    reached = [page for root in roots for page in pages_under(state, root)]
    assert sorted(reached) == sorted(key for key in state if key.startswith(PAGE_PREFIX))
    assert key_count(state) == len(state) - len(reached)


class ModelTester:
    """Applies the same operations to a keyspace and to a model: a type and contents per key."""

    def __init__(self, seed: int) -> None:
        self.rng = Random(seed)
        self.model: dict[str, tuple[str, Any]] = {}

    def random_element(self) -> bytes:
        rng = self.rng
        if rng.random() < 0.03:
            return rng.choice([BASE64_PREFIX.encode() + b"#", b"long" * 30])
        return b"".join(rng.choices(ELEMENT_FRAGMENTS, k=rng.randrange(3)))

    def random_elements(self) -> list[bytes]:
        return [self.random_element() for _ in range(self.rng.choice([1, 1, 2, 25]))]

    def encode_elements(self, elements: list[bytes]) -> list[str]:
        """Return *elements* as strings, with binary data either escaped or in base64."""
        return [*map(self.rng.choice([text_of, value_from_bytes]), elements)]

    def apply_random_operation(self, keyspace: Keyspace) -> list[str]:
        """Change the keyspace and the model, and return the keys that may have changed."""
        rng, model = self.rng, self.model
        key, other = rng.sample("abcd", 2)
        match rng.randrange(40):
            case 0:
                assert keyspace.delete(key) == (model.pop(key, None) is not None)
            case 1 if key in model:
                keyspace.move(key, other)
                model[other] = model.pop(key)
            case 2 if key in model:
                keyspace.copy(key, other, None, replaces=True)
                model[other] = model[key][0], model[key][1].copy()
            case _:
                kind = rng.choice([*COLLECTION_TYPES])
                kind, contents = model.setdefault(key, (kind, [] if kind == "list" else {}))
                self.change_collection(COLLECTION_TYPES[kind](keyspace, key), contents)
                if not contents:
                    del model[key]
        return [key, other]

    def change_collection(self, collection: Any, contents: Any) -> None:
        """Add or remove the same random elements in *collection* and in the model's *contents*."""
        rng = self.rng
        elements = self.random_elements()
        before = len(contents)
        if isinstance(collection, List):
            begin = rng.choice([0, before, rng.randint(0, before + 1)])
            end = begin + rng.choice([0, 0, 1, 20])
            if rng.random() >= 0.6:
                elements = []
            collection.splice(begin, end, self.encode_elements(elements))
            contents[begin:end] = elements
        elif rng.random() < 0.4:
            elements += rng.sample([*contents], min(before, rng.choice([1, 30])))
            contents_left = {
                element: item for element, item in contents.items() if element not in elements
            }
            assert collection.remove(self.encode_elements(elements)) == before - len(contents_left)
            contents.clear()
            contents.update(contents_left)
        elif isinstance(collection, Set):
            contents.update(dict.fromkeys(elements))
            assert collection.update(self.encode_elements(elements)) == len(contents) - before
        else:
            is_hash = isinstance(collection, Hash)
            items = [
                value_from_bytes(self.random_element()) if is_hash else rng.choice(SCORES)
                for _ in elements
            ]
            contents.update(zip(elements, items, strict=True))
            added = collection.update(zip(self.encode_elements(elements), items, strict=True))
            assert added == len(contents) - before

    def check(self, keyspace: Keyspace, key: str) -> None:
        """Assert that every way of reading *key* agrees with the model."""
        if key not in self.model:
            assert keyspace.type_name(key) is None
            return
        kind, contents = self.model[key]
        collection: Any = COLLECTION_TYPES[kind](keyspace, key)
        assert len(collection) == len(contents)
        if kind == "list":
            assert (
                [*collection] == [*reversed(collection)][::-1] == [*map(value_from_bytes, contents)]
            )
            return
        name = self.rng.choice([self.random_element(), self.rng.choice([*contents])])
        items: list[Any] = [
            (value_from_bytes(element), item) for element, item in sorted(contents.items())
        ]
        if kind == "set":
            items = [member for member, _ in items]
            assert (collection.all(), text_of(name) in collection) == (items, name in contents)
        elif kind == "hash":
            assert (collection.all(), collection.get(text_of(name))) == (items, contents.get(name))
        else:
            self.check_ranks(collection, contents, name)
        assert sorted(collection.range(0, len(items) + 1)) == sorted(items)
        cursor, scanned = collection.scan(0, 2)
        while cursor:
            cursor, more = collection.scan(cursor, 7)
            scanned += more
        assert sorted(scanned) == sorted(items)

    def check_ranks(self, collection: SortedSet, scores: dict[bytes, float], name: bytes) -> None:
        """Read a sorted set by rank and by score."""
        ranked = sorted((score, member) for member, score in scores.items())
        score = self.rng.choice(SCORES)
        member = text_of(name)
        assert collection.range(1, 9) == [
            (value_from_bytes(element), member_score) for member_score, element in ranked[1:9]
        ]
        assert collection.score(member) == scores.get(name)
        assert collection.rank(member) == (
            ranked.index((scores[name], name)) if name in scores else None
        )
        assert collection.count_below(score) == sum(
            member_score < score for member_score, _ in ranked
        )
        assert collection.count_below(score, inclusive=True) == sum(
            member_score <= score for member_score, _ in ranked
        )


@pytest.mark.slow
@pytest.mark.usefixtures("small_pages")
@pytest.mark.parametrize("seed", range(3))
def test_collections_behave_like_lists_and_dictionaries(seed: int) -> None:
    tester = ModelTester(seed)
    state = Map[str, Any]()
    size = 0
    for step in range(200):
        keyspace = Keyspace(state, time=0, features=CURRENT_FEATURES)
        named_keys = [
            key
            for _ in range(tester.rng.choice([1, 1, 3]))
            for key in tester.apply_random_operation(keyspace)
        ]
        after = keyspace.finish()
        before = state
        state = state if after is None else after
        size += keyspace.growth_bytes

        tester.check(Keyspace(state, 0, CURRENT_FEATURES), named_keys[0])
        differing = {key for key in {*before, *state} if before.get(key) is not state.get(key)}
        old_pages = [before[key][0] for key in differing & {*before} if key.startswith(PAGE_PREFIX)]
        assert keyspace.replaced_bytes >= sum(
            len(page) for page in old_pages if isinstance(page, str)
        )
        assert_no_page_is_leaked(state)
        if step % 20 == 0:
            # Convert to JSON data and back, as saving and loading do.
            saved = freeze(to_json_value(state))
            assert (saved, size_of(saved)) == (state, size)

    state, _ = Dictionary().apply(state, ("DEL", *"abcd"))
    for _ in range(len(state)):
        state, _ = Dictionary().apply_all(state, [("SET", "a", "1"), ("DEL", "a")])
    assert state == Map()


@pytest.mark.usefixtures("small_pages")
def test_the_page_layout_is_unchanged_since_its_first_release() -> None:
    """Servers of 0.5.0 must agree with us on pages, headers, cost and peak growth."""
    tester = ModelTester(11)
    state = Map[str, Any]()
    checksum = 0

    for _ in range(400):
        keyspace = Keyspace(state, 0, CURRENT_FEATURES)
        tester.apply_random_operation(keyspace)
        after = keyspace.finish()
        state = state if after is None else after
        outcome = (sorted(state.items()), keyspace.total_cost, keyspace.peak_growth_bytes)
        checksum = crc32(ascii(outcome).encode(), checksum)

    assert checksum == 3226875705  # What the code of 0.5.0 gives.


@pytest.mark.usefixtures("small_pages")
def test_undo_takes_back_pages() -> None:
    tester = ModelTester(7)
    state = Map[str, Any]()
    for _ in range(60):
        state = apply_change(state, tester.apply_random_operation)
    keyspace = Keyspace(state, 0, CURRENT_FEATURES)
    key = min(tester.model)
    keyspace.undo_log = []
    for _ in range(100):
        tester.apply_random_operation(keyspace)

    keyspace.undo()

    assert (keyspace.growth_bytes, keyspace.finish()) == (
        0,
        apply_change(state, lambda same: same.move(key, key)),
    )


@pytest.mark.slow
@pytest.mark.usefixtures("small_pages")
def test_commands_that_share_their_trees_do_what_they_do_alone() -> None:
    rng = Random(3)
    state = Map[str, Any]()
    # Later versions change the pages only once for a batch of writes.
    machine: Any = Dictionary().of_version(8)
    for step in range(150):
        commands: list[tuple[str, ...]] = [("EXPIRE", "set", "9")]
        for _ in range(6):
            name, key = rng.choice(
                [("SADD", "set"), ("SREM", "set"), ("ZADD", "zset"), ("LPUSH", "list")] * 9
                + [("SADD", "list")]
            )
            commands.append((name, key, *map(str, rng.sample(range(8), 6))))
        unbatched, batched = (Keyspace(state, step, machine.features) for _ in range(2))

        results = machine.run_commands(batched, commands)

        assert results == [machine.run_command(unbatched, command) for command in commands]
        assert (batched.total_cost, batched.peak_growth_bytes) == (
            unbatched.total_cost,
            unbatched.peak_growth_bytes,
        )
        state = batched.finish() or state
        assert state == unbatched.finish()


def test_a_small_collection_is_one_entry() -> None:
    state = apply_change(
        Map(), lambda keyspace: List(keyspace, "queue").splice(0, 0, ["task" * 200] * 3)
    )

    assert [*state] == ["queue"]
    assert apply_change(state, lambda keyspace: List(keyspace, "queue").splice(0, 3)) == Map()


def test_opening_a_key_of_another_type_raises_wrongtype() -> None:
    keyspace = Keyspace(Map({"text": "1"}), 0, CURRENT_FEATURES)
    Set(keyspace, "set").update(["a"])

    for key in ("text", "set"):
        with pytest.raises(CommandFailedError, match="WRONGTYPE"):
            Hash(keyspace, key)


def test_long_members_keep_branches_small() -> None:
    """A branch stores members as separators, so it must have few children if they are long."""
    members = [f"{number}{'x' * 20_000}" for number in range(20)]

    state = apply_change(Map(), lambda keyspace: Set(keyspace, "set").update(members))

    assert max(len(repr(entry)) for entry in state.values()) < 4 * 20_000
    assert Set(Keyspace(state, 0, CURRENT_FEATURES), "set").all() == sorted(members)


@pytest.mark.slow
def test_an_element_is_limited_to_16_mib() -> None:
    keyspace = Keyspace(Map(), 0, CURRENT_FEATURES)
    longest = b"\xff" * 16 * 2**20
    items = List(keyspace, "list")
    keyspace.command = ("LPUSH", "list", value_from_bytes(longest))

    items.splice(0, 0, [value_from_bytes(longest)])

    assert bytes_of(items.range(0, 1)[0]) == longest
    with pytest.raises(CommandFailedError, match="at most 16777216 bytes"):
        List(Keyspace(Map(), 0, CURRENT_FEATURES), "list").splice(0, 0, ["x" * (len(longest) + 1)])
