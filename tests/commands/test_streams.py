"""Redis streams: the cases that generated tests and the comparison with real Redis cannot cover."""

import json
from functools import cache
from pathlib import Path
from random import Random
from sys import maxsize
from typing import Any

import pytest
from harness.virtual.request_paths import SimulatedStore
from tests.commands.test_pages import assert_no_page_is_leaked

from multipaxos.instruments.simulation.workloads.redis.command_generator import (
    HIGHEST_ID,
    SETUP_COMMANDS,
    STREAM_COMMANDS,
    RedisCommandGenerator,
)
from multipaxos.machines.collections import streams, tree
from multipaxos.machines.collections.data_types import ELEMENT_BYTES_MAX
from multipaxos.machines.commands.streams import BLOCKING_COUNT_DEFAULT
from multipaxos.machines.commands.waits import SEEN_TIME_INTERVAL_MS, parse_wait
from multipaxos.machines.declaring.command_parser import NO_TIME_OF_DAY
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.json_values import freeze
from multipaxos.machines.keyspace import cost
from multipaxos.machines.keyspace.entries import MILLISECOND, Entries
from multipaxos.machines.maps import Map
from multipaxos.machines.state_machine import Command, Failure
from multipaxos.machines.texts import text_of

MACHINE = Dictionary()
NOW_MS = 1_800_000_000_000
LARGE_COUNT = 3000


def timestamped_command(line: str) -> Command:
    """Return *line* as a server would propose it."""
    return MACHINE.dated(tuple(line.split()), NOW_MS)


def apply_lines(
    state: Entries, *lines: str, milliseconds: int = 0
) -> tuple[Entries, tuple[Any, ...]]:
    """Apply the commands in *lines* at the chain time *milliseconds*."""
    return MACHINE.at(milliseconds * MILLISECOND).apply_all(state, map(timestamped_command, lines))


@cache
def state_with_stream(count: int) -> Entries:
    """Return a state with a stream of ids 1 to *count*. Consumer ann has the first half pending."""
    adds = (f"XADD s {number + 1} a 1" for number in range(count))
    read = f"XREADGROUP GROUP g ann COUNT {count // 2} STREAMS s >"
    return apply_lines(Map(), *adds, "XGROUP CREATE s g 0", read)[0]


# --------------------------------------------------------------------------------------------- size


@pytest.mark.no_coverage
@pytest.mark.parametrize(
    "line",
    [
        "XADD s MAXLEN ~ 9999 * a 1",
        "XADD s MINID 2 * a 1",
        "XDEL s 4",
        "XREVRANGE s + - COUNT 2",
        "XREAD COUNT 2 STREAMS s 3",
        "XREADGROUP GROUP g bob COUNT 2 STREAMS s >",
        "XREADGROUP GROUP g ann COUNT 2 STREAMS s 0",
        "XACK s g 3",
        "XAUTOCLAIM s g bob 0 0 COUNT 2",
        "XPENDING s g",
        "XINFO GROUPS s",
    ],
)
def test_the_cost_does_not_grow_with_the_stream(line: str) -> None:
    few = MACHINE.keyspace_of(state_with_stream(10))
    many = MACHINE.keyspace_of(state_with_stream(LARGE_COUNT))

    for keyspace in (few, many):
        assert not isinstance(MACHINE.run_command(keyspace, timestamped_command(line)), Failure)

    assert many.total_cost <= 2 * few.total_cost


def test_results_do_not_depend_on_the_page_size(monkeypatch: pytest.MonkeyPatch) -> None:
    """The comparison with Redis uses streams of one page. This test extends it to deep trees."""
    generator = RedisCommandGenerator(Random(1), STREAM_COMMANDS)
    setup = [
        raw_command for raw_command in SETUP_COMMANDS if raw_command[0].decode() in STREAM_COMMANDS
    ]
    rounds = [[*setup, *(generator.command() for _ in range(40))] for _ in range(25)]
    commands = [
        [MACHINE.dated((*map(text_of, raw_command),), NOW_MS) for raw_command in batch]
        for batch in rounds
    ]
    expected = [MACHINE.apply_all(Map(), batch)[1] for batch in commands]
    monkeypatch.setattr(tree, "LEAF_RECORDS_MAX", 2)
    monkeypatch.setattr(tree, "CHILDREN_MAX", 3)

    for batch, results in zip(commands, expected, strict=True):
        state, actual = MACHINE.apply_all(Map(), batch)

        assert actual == results
        assert_no_page_is_leaked(state)


@pytest.mark.parametrize(
    "options, trimmed",
    [
        ("MAXLEN ~ 2901", 0),
        ("MAXLEN ~ 2750", 200),
        ("MINID ~ 250", 200),
        ("MINID 250", 249),
        ("MAXLEN ~ 0 LIMIT 150", 100),
        ("MAXLEN ~ 0 LIMIT 0", LARGE_COUNT),
    ],
)
def test_an_approximate_trim_removes_multiples_of_100_entries(options: str, trimmed: int) -> None:
    _, results = apply_lines(state_with_stream(LARGE_COUNT), f"XTRIM s {options}", "XLEN s")

    assert results == (trimmed, LARGE_COUNT - trimmed)


def test_an_approximate_trim_realigns_after_an_exact_one() -> None:
    state = state_with_stream(LARGE_COUNT)

    _, results = apply_lines(state, "XTRIM s MINID 31", "XTRIM s MINID ~ 150")

    assert results == (30, 70)


def test_long_entries_are_trimmed_one_by_one() -> None:
    """Keeping up to a hundred extra entries could fill the store."""
    assert apply_lines(Map(), *[f"XADD s MAXLEN ~ 3 * a {'x' * 5000}"] * 9, "XLEN s")[1][-1] == 3


def test_a_trim_that_keeps_few_entries_is_charged_only_for_those(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    state, _ = apply_lines(
        state_with_stream(LARGE_COUNT), "XGROUP DELCONSUMER s g ann", "EXPIRE s 9"
    )
    monkeypatch.setattr(streams, "REBUILD_RECORDS_MIN", 100)
    monkeypatch.setattr(cost.CostMeter, "cost_max", 500_000)
    lines = "XTRIM s MAXLEN 1500", "XADD s * a 1", "XADD s MAXLEN 150 * a 1", "XLEN s"

    state, results = apply_lines(
        state, *lines, "TTL s", "XREADGROUP GROUP g bob COUNT 1 STREAMS s >"
    )

    assert results[0] == cost.TOO_COSTLY
    assert results[3:] == (150, 9, (("s", (("2853-0", ("a", "1")),)),))
    assert_no_page_is_leaked(state)


def test_only_a_blocking_read_has_a_default_count() -> None:
    _, results = apply_lines(
        state_with_stream(LARGE_COUNT), "XREAD BLOCK 0 STREAMS s 0", "XREAD STREAMS s 0"
    )

    assert [len(result[0][1]) for result in results] == [BLOCKING_COUNT_DEFAULT, LARGE_COUNT]


def test_an_entry_is_limited_as_one_element() -> None:
    half = "x" * (ELEMENT_BYTES_MAX // 2)

    assert apply_lines(Map(), f"XADD s * a {half} b {half}") == (
        Map(),
        (Failure(streams.ENTRY_TOO_LARGE),),
    )


# --------------------------------------------------------------------------------------------- time


def test_a_field_may_look_like_the_injected_timestamp() -> None:
    """The command is timestamped twice, as it is in a transaction."""
    state, added = MACHINE.apply(Map(), MACHINE.dated(timestamped_command("XADD s * NOW 5"), 7))

    validation_error = MACHINE.refusal(("XADD", "s", "*", "NOW", "5"))
    assert validation_error == NO_TIME_OF_DAY
    assert (added, *apply_lines(state, "XRANGE s - +")[1]) == ("7-0", (("7-0", ("NOW", "5")),))


def test_idle_times_are_measured_in_chain_time() -> None:
    state, _ = apply_lines(
        state_with_stream(4), f"XCLAIM s g ann 0 2 TIME {NOW_MS - 30}", milliseconds=50
    )
    claim = "XAUTOCLAIM s g bob 100 0 JUSTID"

    claimed = [
        apply_lines(state, claim, milliseconds=time_ms)[1][0][1] for time_ms in (99, 100, 120)
    ]
    _, (report,) = apply_lines(state, "XINFO STREAM s FULL", milliseconds=50)

    assert claimed == [(), ("1-0",), ("1-0", "2-0")]
    pending_entries = report[-1][0][11]
    assert pending_entries == (("1-0", "ann", NOW_MS - 50, 1), ("2-0", "ann", NOW_MS - 30, 2))


# ------------------------------------------------------------------------------------------ waiting


@pytest.mark.parametrize("group, woken", [("g", 2), ("gone", maxsize)])
def test_a_group_wakes_one_consumer_for_each_new_entry(group: str, woken: int) -> None:
    """If the group is gone, all its consumers must be woken to get the error."""
    wait = parse_wait(timestamped_command(f"XREADGROUP GROUP {group} ann BLOCK 0 STREAMS s >"))
    keyspace = MACHINE.keyspace_of(state_with_stream(4))

    assert wait is not None
    assert [
        condition.satisfiable_clients(keyspace, key) for key, condition in wait.wake_conditions()
    ] == [woken]


@pytest.mark.parametrize(
    "line, milliseconds, runs",
    [
        ("XREADGROUP GROUP g ann BLOCK 0 STREAMS s >", SEEN_TIME_INTERVAL_MS - 1, False),
        ("XREADGROUP GROUP g ann BLOCK 0 STREAMS s >", SEEN_TIME_INTERVAL_MS, True),
        ("XREADGROUP GROUP g bob BLOCK 0 STREAMS s >", 0, True),
        ("BLPOP s 0", 0, True),
    ],
)
def test_a_blocked_read_without_entries_runs_only_to_update_its_seen_time_or_fail(
    line: str, milliseconds: int, *, runs: bool
) -> None:
    """Each execution costs a link."""
    state, _ = apply_lines(state_with_stream(4), "XGROUP SETID s g $")
    wait = parse_wait(timestamped_command(line))

    assert wait is not None
    assert wait.must_run(MACHINE.at(milliseconds * MILLISECOND).keyspace_of(state), "s") == runs


# --------------------------------------------------------------------------------------- rare cases


@pytest.mark.parametrize(
    "lines, reply",
    [
        (f"XADD s {HIGHEST_ID.decode()} a 1; XADD s * a 1", "has exhausted the last possible ID"),
        (f"XADD s {2**64} a 1", "Invalid stream ID"),
        ("XADD s 0 a 1", "must be greater than 0-0"),
        ("XADD s * a 1 b", "wrong number of arguments for 'xadd'"),
        ("XADD s MAXLEN 1 MINID 1 * a 1", "syntax error"),
        ("XREAD STREAMS s t 0", "Unbalanced 'xread' list"),
        ("XREAD BLOCK 0.5 STREAMS s 0", "timeout is not an integer"),
        ("XACK s g 1 2; XPENDING s g", "(0, None, None, None)"),
        ("XRANGE s -", "wrong number of arguments"),
        ("XDEL s 4; XSETID s 3", "smaller than current max_deleted_entry_id"),
        ("XSETID s 9 ENTRIESADDED 3", "smaller than the target stream length"),
        ("XGROUP DROP s g", "unknown subcommand 'DROP'. Try XGROUP HELP."),
        ("XGROUP HELP me", "wrong number of arguments for 'xgroup|help'"),
        ("XGROUP HELP", "DESTROY key group"),
        ("XINFO HELP", "GROUPS key"),
        ("XDEL s 1; XREADGROUP GROUP g ann COUNT 1 STREAMS s 0", "(('s', (('1-0', None),)),)"),
        ("XDEL s 1; XAUTOCLAIM s g bob 0 0 COUNT 1", "('2-0', (), ('1-0',))"),
        ("XTRIM s MAXLEN 1; XINFO GROUPS s", "'entries-read', 2, 'lag', 1"),
        ("XADD s 5 a 1; XINFO GROUPS s", "'entries-read', 2, 'lag', 3"),
        ("XDEL s 3; XINFO GROUPS s", "'entries-read', 2, 'lag', None"),
        (f"XCLAIM s g a 0 1 RETRYCOUNT {2**63 - 1}; XCLAIM s g a 0 1; XPENDING s g - + 1", "807)"),
    ],
)
def test_stream_edge_cases_get_the_expected_reply(lines: str, reply: str) -> None:
    """The stream has four entries, and two are pending."""
    assert reply in str(apply_lines(state_with_stream(4), *lines.split(";"))[1][-1])


def test_the_keys_of_a_read_follow_its_options() -> None:
    """Any name may look like an option. An invalid read has no keys, so it needs full access."""
    read = timestamped_command("XREADGROUP GROUP STREAMS a STREAMS COUNT 1")

    assert MACHINE.keys(read) == ("COUNT",)
    assert MACHINE.keys(timestamped_command("XREAD STREAMS a b 0")) == ()


def test_a_read_is_a_map_to_a_script_in_resp3() -> None:
    script = b"redis.setresp(3) return redis.call('xread', 'streams', 's', 0).map.s[1][2]"
    read = b"XREAD", b"STREAMS", b"s", b"0"

    replies = SimulatedStore().send(
        [read, (b"XADD", b"s", b"1", b"\xff", b"\0"), (b"EVAL", script, b"0")]
    )

    assert replies == [None, b"1-0", [b"\xff", b"\0"]]


def test_xinfo_stream_full_has_nested_maps_in_resp3() -> None:
    report = b"redis.call('xinfo', 'stream', 's', 'full')"
    script = b"redis.setresp(3) return %b.map.groups[1].map.name" % report
    create = b"XGROUP", b"CREATE", b"s", b"g", b"0", b"MKSTREAM"

    assert SimulatedStore().send([create, (b"EVAL", script, b"0")])[-1] == b"g"


def test_a_stream_stored_by_version_7_is_still_readable() -> None:
    """The file holds a state of that state machine version. ``freeze`` makes it immutable."""
    state = freeze(json.loads(Path(__file__).with_name("stream.json").read_bytes()))
    lines = "XRANGE s 8 +", "XPENDING s g - + 9 ann", "XINFO GROUPS s", "XINFO CONSUMERS s g"

    _, (entries, pending, (group,), (ann,), added) = apply_lines(
        state, *lines, "XADD s 10-* a 1", milliseconds=50
    )

    assert entries == (("8-0", ("a", "1")), ("9-0", ("é", "two\nlines\t")))
    assert pending == (("1-0", "ann", 30, 1), ("2-0", "ann", 30, 1))
    assert (group[1::2], ann[1::2]) == (("g", 1, 2, "2-0", 2, None), ("ann", 2, 30, 30))
    assert added == "10-1"
