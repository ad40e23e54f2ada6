"""The structure of collections, against Python's own lists and dictionaries."""

from collections.abc import Callable, Iterator
from math import inf
from random import Random
from typing import Any
from zlib import crc32

import pytest
from immutables import Map

from multipaxos.machines.collections import kinds, tree
from multipaxos.machines.collections.kinds import Hash, List, Set, SortedSet
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.json_values import freeze, thaw
from multipaxos.machines.keyspace import page_store
from multipaxos.machines.keyspace.codings import TODAY
from multipaxos.machines.keyspace.entries import Entries
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.keyspace.pages import (
    PAGE,
    ROLL,
    changed_pages,
    head_in,
    key_count,
)
from multipaxos.machines.keyspace.quota import size_of
from multipaxos.machines.state_machine import FailedError
from multipaxos.machines.texts import PACKED, bytes_of, text_of, value_of

PIECES = [b"", b"a", b"b", b" ", b"\0", b"\t", b"\n", b"\f", b"\fA", b"\r", b"\xff", "é".encode()]
SCORES = [-inf, -1e300, -2.5, -5e-324, 0.0, 1.0, 1.5, 2.0**53, inf]
KINDS = {"list": List, "set": Set, "hash": Hash, "zset": SortedSet}


@pytest.fixture
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a few dozen elements fill four levels, and a write free only a few pages."""
    for module, name, value in (
        (tree, "RECORDS_MAX", 3),
        (tree, "LEAF_CHARACTERS_MAX", 80),
        (tree, "CHILDREN_MAX", 4),
        (kinds, "RECORDS_MAX", 3),
        (page_store, "FREED_TOGETHER", 2),
        (page_store, "WAITING_MAX", 2),
    ):
        monkeypatch.setattr(module, name, value)


def changed(state: Entries, change: Callable[[Keyspace], object], time: int = 0) -> Entries:
    """Return *state* after a *change* at *time*."""
    keys = Keyspace(state, time, TODAY)
    change(keys)
    after = keys.finish()
    return state if after is None else after


def pages_under(state: Entries, key: str) -> Iterator[str]:
    """Yield *key*, and the keys of all pages under it."""
    yield key
    page = state[key][0]
    for child in () if isinstance(page, str) else page[0]:
        yield from pages_under(state, child)


def assert_no_page_is_lost(state: Entries) -> None:
    """Each page belongs to one collection, or waits to be freed."""
    heads = [head_in(entry) for entry in state.values()]
    roots = [head.root for head in heads if head and head.root] + [ROLL] * (ROLL in state)
    reached = [page for root in roots for page in pages_under(state, root)]
    assert sorted(reached) == sorted(key for key in state if key.startswith(PAGE))
    assert key_count(state) == len(state) - len(reached)


class Game:
    """Does the same to a keyspace and to a *model*, which has a kind and contents by key."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.model: dict[str, tuple[str, Any]] = {}

    def data(self) -> bytes:
        """Draw an element."""
        random = self.random
        if random.random() < 0.03:
            return random.choice([PACKED.encode() + b"#", b"long" * 30])
        return b"".join(random.choices(PIECES, k=random.randrange(3)))

    def some(self) -> list[bytes]:
        """Draw one element or many."""
        return [self.data() for _ in range(self.random.choice([1, 1, 2, 25]))]

    def texts(self, some: list[bytes]) -> list[str]:
        """Return elements in either form of text."""
        return [*map(self.random.choice([text_of, value_of]), some)]

    def play(self, keys: Keyspace) -> list[str]:
        """Make a move, and return the keys that it names."""
        random, model = self.random, self.model
        key, other = random.sample("abcd", 2)
        match random.randrange(40):
            case 0:
                assert keys.delete(key) == (model.pop(key, None) is not None)
            case 1 if key in model:
                keys.move(key, other)
                model[other] = model.pop(key)
            case 2 if key in model:
                keys.copy(key, other, None, replaces=True)
                model[other] = model[key][0], model[key][1].copy()
            case _:
                kind = random.choice([*KINDS])
                kind, contents = model.setdefault(key, (kind, [] if kind == "list" else {}))
                self.change(KINDS[kind](keys, key), contents)
                if not contents:
                    del model[key]
        return [key, other]

    def change(self, real: Any, contents: Any) -> None:
        """Add elements to both, or remove some."""
        random, some, before = self.random, self.some(), len(contents)
        if isinstance(real, List):
            begin = random.choice([0, before, random.randint(0, before + 1)])
            end = begin + random.choice([0, 0, 1, 20])
            some *= random.random() < 0.6
            real.splice(begin, end, self.texts(some))
            contents[begin:end] = some
        elif random.random() < 0.4:
            some += random.sample([*contents], min(before, random.choice([1, 30])))
            contents_left = {one: item for one, item in contents.items() if one not in some}
            assert real.remove(self.texts(some)) == before - len(contents_left)
            contents.clear()
            contents.update(contents_left)
        elif isinstance(real, Set):
            contents.update(dict.fromkeys(some))
            assert real.update(self.texts(some)) == len(contents) - before
        else:
            is_hash = isinstance(real, Hash)
            items = [value_of(self.data()) if is_hash else random.choice(SCORES) for _ in some]
            contents.update(zip(some, items, strict=True))
            assert real.update(zip(self.texts(some), items, strict=True)) == len(contents) - before

    def check(self, keys: Keyspace, key: str) -> None:
        """Read *key* in every way."""
        if key not in self.model:
            assert keys.kind(key) is None
            return
        kind, contents = self.model[key]
        real: Any = KINDS[kind](keys, key)
        assert len(real) == len(contents)
        if kind == "list":
            assert [*real] == [*reversed(real)][::-1] == [*map(value_of, contents)]
            return
        name = self.random.choice([self.data(), self.random.choice([*contents])])
        items: list[Any] = [(value_of(one), item) for one, item in sorted(contents.items())]
        if kind == "set":
            items = [member for member, _ in items]
            assert (real.all(), text_of(name) in real) == (items, name in contents)
        elif kind == "hash":
            assert (real.all(), real.get(text_of(name))) == (items, contents.get(name))
        else:
            self.check_ranks(real, contents, name)
        assert sorted(real.range(0, len(items) + 1)) == sorted(items)
        cursor, scanned = real.scan(0, 2)
        while cursor:
            cursor, more = real.scan(cursor, 7)
            scanned += more
        assert sorted(scanned) == sorted(items)

    def check_ranks(self, real: SortedSet, scores: dict[bytes, float], name: bytes) -> None:
        """Read a sorted set by rank and by score."""
        ranked = sorted((score, member) for member, score in scores.items())
        score, member = self.random.choice(SCORES), text_of(name)
        assert real.range(1, 9) == [(value_of(one), its) for its, one in ranked[1:9]]
        assert real.score(member) == scores.get(name)
        assert real.rank(member) == (ranked.index((scores[name], name)) if name in scores else None)
        assert real.below(score) == sum(its < score for its, _ in ranked)
        assert real.below(score, inclusive=True) == sum(its <= score for its, _ in ranked)


@pytest.mark.slow
@pytest.mark.usefixtures("small_pages")
@pytest.mark.parametrize("seed", range(3))
def test_collections_behave_like_lists_and_dictionaries(seed: int) -> None:
    """Contents, size and changed pages are right after each move, and no page is left over."""
    game, state, size = Game(seed), Map[str, Any](), 0
    for move in range(200):
        keys = Keyspace(state, 0, TODAY)
        named = [key for _ in range(game.random.choice([1, 1, 3])) for key in game.play(keys)]
        after = keys.finish()
        before, state, size = state, state if after is None else after, size + keys.growth

        game.check(Keyspace(state, 0, TODAY), named[0])
        differing = {key for key in {*before, *state} if before.get(key) is not state.get(key)}
        assert differing <= {*named, *changed_pages(before, state, named)}
        old_pages = [before[key][0] for key in differing & {*before} if key.startswith(PAGE)]
        assert keys.replaced >= sum(len(page) for page in old_pages if isinstance(page, str))
        assert_no_page_is_lost(state)
        if move % 20 == 0:
            saved = freeze(thaw(state))
            assert (saved, size_of(saved)) == (state, size)

    state, _ = Dictionary().apply(state, ("DEL", *"abcd"))
    for _ in range(len(state)):
        state, _ = Dictionary().apply_all(state, [("SET", "a", "1"), ("DEL", "a")])
    assert state == Map()


@pytest.mark.usefixtures("small_pages")
def test_pages_are_those_of_the_release_that_brought_them() -> None:
    """Servers of 0.5.0 must build the same pages and heads, and count the same work and peak."""
    game, state, checksum = Game(11), Map[str, Any](), 0

    for _ in range(400):
        keys = Keyspace(state, 0, TODAY)
        game.play(keys)
        state = state if (after := keys.finish()) is None else after
        checksum = crc32(ascii((sorted(state.items()), keys.spent, keys.peak)).encode(), checksum)

    assert checksum == 3226875705  # What the code of 0.5.0 gives.


@pytest.mark.usefixtures("small_pages")
def test_undo_takes_back_pages() -> None:
    """A command that fails leaves the state and its size as they were."""
    game, state = Game(7), Map[str, Any]()
    for _ in range(60):
        state = changed(state, game.play)
    keys, key = Keyspace(state, 0, TODAY), min(game.model)
    keys.journal = []
    for _ in range(100):
        game.play(keys)

    keys.undo()

    assert (keys.growth, keys.finish()) == (0, changed(state, lambda same: same.move(key, key)))


@pytest.mark.slow
@pytest.mark.usefixtures("small_pages")
def test_commands_that_share_their_trees_do_what_they_do_alone() -> None:
    """So it is if one fails, or if a collection with an expiry becomes empty in between."""
    random, state = Random(3), Map[str, Any]()
    machine: Any = Dictionary().of_version(
        8
    )  # Later versions change the pages of a series at once.
    for turn in range(150):
        commands: list[tuple[str, ...]] = [("EXPIRE", "set", "9")]
        for _ in range(6):
            name, key = random.choice(
                [("SADD", "set"), ("SREM", "set"), ("ZADD", "zset"), ("LPUSH", "list")] * 9
                + [("SADD", "list")]
            )
            commands.append((name, key, *map(str, random.sample(range(8), 6))))
        alone, together = (Keyspace(state, turn, machine.coding) for _ in range(2))

        results = machine.results_in(together, commands)

        assert results == [machine.result_in(alone, command) for command in commands]
        assert (together.spent, together.peak) == (alone.spent, alone.peak)
        state = together.finish() or state
        assert state == alone.finish()


def test_a_small_collection_is_one_entry() -> None:
    """A queue that goes from empty to a few elements and back needs no page."""
    state = changed(Map(), lambda keys: List(keys, "queue").splice(0, 0, ["task" * 200] * 3))

    assert [*state] == ["queue"]
    assert changed(state, lambda keys: List(keys, "queue").splice(0, 3)) == Map()


def test_another_kind_is_refused() -> None:
    """A collection opens only its own kind."""
    keys = Keyspace(Map({"text": "1"}), 0, TODAY)
    Set(keys, "set").update(["a"])

    for key in ("text", "set"):
        with pytest.raises(FailedError, match="WRONGTYPE"):
            Hash(keys, key)


def test_long_members_keep_branches_small() -> None:
    """A branch holds the names that divide its children, so it has few if those are long."""
    members = [f"{number}{'x' * 20_000}" for number in range(20)]

    state = changed(Map(), lambda keys: Set(keys, "set").update(members))

    assert max(len(repr(entry)) for entry in state.values()) < 4 * 20_000
    assert Set(Keyspace(state, 0, TODAY), "set").all() == sorted(members)


@pytest.mark.slow
def test_an_element_has_a_limit() -> None:
    """The limit counts bytes, however they are written."""
    keys, longest = Keyspace(Map(), 0, TODAY), b"\xff" * 16 * 2**20
    items, keys.command = List(keys, "list"), ("LPUSH", "list", value_of(longest))

    items.splice(0, 0, [value_of(longest)])

    assert bytes_of(items.range(0, 1)[0]) == longest
    with pytest.raises(FailedError, match="at most 16777216 bytes"):
        List(Keyspace(Map(), 0, TODAY), "list").splice(0, 0, ["x" * (len(longest) + 1)])
