"""Values that are kept as UTF-8 give the same results, costs, sizes and checksums as strings."""

import json
from collections.abc import Iterator
from itertools import islice
from math import inf
from random import Random
from typing import Any

import pytest
from tests.chain.support import applied_commands
from tests.commands.replay import result_as_json
from tools.fuzz.pythons import LINKS_PER_CHAIN, links

from multipaxos.chain.ledger import apply_link
from multipaxos.chain.links import RequestID, Snapshot, Update, Updates
from multipaxos.machines import find_machine
from multipaxos.machines.charter import Charter, Rules
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.applying import apply_within_quota
from multipaxos.machines.json_values import to_json_value
from multipaxos.machines.keyspace import packing
from multipaxos.machines.keyspace.databases import DATABASE_PREFIXES
from multipaxos.machines.keyspace.entries import as_entries, value_at_time
from multipaxos.machines.keyspace.flat_view import flatten_databases
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.keyspace.packing import packed_entry
from multipaxos.machines.keyspace.pages import HEADER_PREFIX, PAGE_PREFIX
from multipaxos.machines.keyspace.quota import measure_state
from multipaxos.machines.keyspace.recipe_formats import HELD_PREFIX
from multipaxos.machines.maps import Map
from multipaxos.machines.packed_text import PackedText, unpack
from multipaxos.machines.pipelines import pack_pipeline
from multipaxos.machines.state_machine import Command, Result, State, changes_of
from multipaxos.machines.version_gates import NEWEST_VERSION
from multipaxos.speed.transfer import characters_of_state

TEXT = "x" * 600 + "\N{GRINNING FACE}"
TEXTS = ("é", "1²", "x:1 ü:2 ", "汉" * 40, "é" * 512, "汉" * 513, TEXT, TEXT * 20, "\U0010ffff!")
KEYS = ("a", "b", "c", "q", "q/x:1", "a#readers/r", "")


def packed_keys(state: State) -> set[str]:
    entries = flatten_databases(as_entries(state)).items()
    return {key for key, entry in entries if type(value_at_time(0, entry)) is PackedText}


def with_more_text(lines: list[Any], rng: Random) -> Iterator[list[Any]]:
    """Yield the fuzzer's *lines*. Before most, store non-ASCII text under a key that it names."""
    for line in lines:
        if rng.random() < 0.7:
            key = rng.choice([word for word in line[2:] if word in KEYS] or KEYS)
            expiry = rng.choice(((), (), ("PX", "900"), ("EX", "99")))
            database = [word for word in line[-1:] if word in DATABASE_PREFIXES[1:]]
            yield [0, "SET", key, rng.choice(TEXTS), *expiry, *database]
        yield line


def observe(kind: str, version: int, lines: list[Any]) -> tuple[list[str], int]:
    """Apply *lines*. Return all that each link shows, and how many found a packed value."""
    newest = find_machine(kind)
    machine = newest.of_version(version)
    rules = Rules(sessions_max=9, machine_version=version, quota_mib=1)
    snapshot = Snapshot(value=machine.initial(), charter=Charter(members=(), rules=rules, since=0))
    keyspaces: list[Keyspace] = []
    observations = []
    packed_count = 0
    initialize = Keyspace.__init__

    def record(keyspace: Keyspace, *arguments: Any) -> None:
        keyspaces.append(keyspace)
        initialize(keyspace, *arguments)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Keyspace, "__init__", record)
        for number, (elapsed, *command) in enumerate(lines):
            packed_count += bool(packed_keys(snapshot.value))
            update = Update(request_id=RequestID("c", number), command=tuple(command), since=number)
            link = Updates(updates=(update,), passed=elapsed)
            effect = apply_link(snapshot, number, link, machine=newest, sessions_max=9)
            after = effect.snapshot
            outcome: Any = effect.outcomes[0][1]
            observed = {
                "command": command,
                "result": result_as_json(outcome.result, NEWEST_VERSION),
                "checksum": after.digest,
                "charge": (after.tally().bytes, measure_state(after.value).bytes),
                "costs": [(each.total_cost, each.peak_growth_bytes) for each in keyspaces],
                "state": to_json_value(after.value),
                "upgraded": to_json_value(newest.upgraded_from(version, after.value)),
                "chunks": characters_of_state(after.value),
                "watch": changes_of(
                    applied_commands(effect), snapshot.value, machine.at(after.time)
                ),
            }
            observations.append(json.dumps(observed, sort_keys=True))  # Fails on a packed text.
            keyspaces.clear()
            snapshot = after
    return observations, packed_count


def compare(seed: int, version: int) -> int:
    """Run a random chain with and without packing; return how many links found a packed value."""
    kind = "register" if seed % 3 == 2 else "dictionary"
    lines = [*map(json.loads, islice(links(seed, version), 1, 1 + LINKS_PER_CHAIN))]
    lines = [*with_more_text(lines, Random(seed))]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(packing, "PACKED_CHARACTERS_MIN", inf)
        expected, _ = observe(kind, version, lines)
        patch.setattr(packing, "PACKED_CHARACTERS_MIN", 0)
        actual, packed_count = observe(kind, version, lines)
    for with_packing, without in zip(actual, expected, strict=True):
        assert with_packing == without
    return packed_count


@pytest.mark.slow
@pytest.mark.parametrize("version", range(1, NEWEST_VERSION + 1))
def test_packing_changes_nothing_in_random_chains(version: int) -> None:
    seeds = range(100 * version, 100 * version + (6 if version == NEWEST_VERSION else 2))

    assert sum(compare(seed, version) for seed in seeds) > 100


@pytest.mark.parametrize("head", ["", "x", "汉😀é"])
@pytest.mark.parametrize("tail", ["é", "汉" * 9, "x😀😀😀"])
@pytest.mark.parametrize("count", [1, 2, 99])
def test_a_packed_text_answers_as_its_string_does(head: str, tail: str, count: int) -> None:
    text = head + tail
    packed = PackedText(text)

    assert (unpack(packed), len(packed), packed.isascii()) == (text, len(text), False)
    assert (packed[:count], packed[-count:], packed[-1]) == (text[:count], text[-count:], text[-1])
    assert (packed, hash(packed), ascii(packed)) == (text, hash(text), ascii(text))
    assert packed == PackedText(text) != PackedText(text + "é")
    assert packed.startswith(head)
    assert packed.startswith(("é", "x")) == text.startswith(("é", "x"))


def test_a_packed_text_does_not_pass_for_a_tuple() -> None:
    with pytest.raises(TypeError):
        PackedText(TEXT)[0]


@pytest.mark.parametrize(
    "key, entry",
    [
        ("k", "x" * 999),
        ("k", "é"),
        ("k", TEXT + "\ud800"),
        ("k", HEADER_PREFIX + TEXT),
        ("k", (HELD_PREFIX + TEXT, 9)),
        (f"{PAGE_PREFIX}1", (TEXT, 0)),
        ("valkey/main/log/1", TEXT),
        ("", TEXT),
    ],
    ids=range(8),
)
def test_some_entries_are_never_packed(key: str, entry: State) -> None:
    assert packed_entry(key, entry) is entry


def run(state: State, command: Command) -> tuple[State, Result]:
    machine = find_machine("dictionary")
    after, result, *_ = apply_within_quota(0, machine, measure_state(state), command, 0)
    return after.state, result


@pytest.mark.parametrize(
    "command",
    [
        ("SET", "k", TEXT),
        ("SET", "k", TEXT, "EX", "9"),
        ("MSET", "k", TEXT, "short", "é"),
        ("APPEND", "k", TEXT),
        pack_pipeline([("SET", "old", TEXT), ("RENAME", "old", "k")], reads=False),
    ],
    ids=range(5),
)
def test_a_written_value_is_packed(command: Command) -> None:
    state, _ = run(Map(), command)

    assert packed_keys(state) == {"k"}


def test_a_machine_that_a_user_calls_packs_nothing() -> None:
    state, _ = Dictionary().apply(Map(), ("SET", "k", TEXT))

    assert type(state["k"]) is str


class Undecodable(bytes):
    def decode(self, *_: Any, **__: Any) -> str:  # type: ignore[explicit-override]
        pytest.fail("the whole value was decoded")


@pytest.mark.parametrize(
    "line", ["EXISTS k", "TTL k", "TYPE k", "KEYS *", "EXPIRE k 5", "PERSIST k", "DEL k", "SET k v"]
)
def test_a_command_that_needs_no_value_does_not_decode_it(line: str) -> None:
    packed = PackedText(TEXT)
    packed.utf8 = Undecodable(packed.utf8)
    command = tuple(line.split())

    assert run(Map(k=(packed, 10**7)), command)[1] == run(Map(k=(TEXT, 10**7)), command)[1]


def test_a_request_that_names_a_value_many_times_gets_one_copy() -> None:
    state = Map(a=PackedText(TEXT), b=PackedText(TEXT + "b"))

    _, values = run(state, ("MGET", "a", "b", "a", "b"))

    assert values == (TEXT, TEXT + "b") * 2
    assert len({*map(id, values)}) == 2  # type: ignore[arg-type]
