"""
Tests lists, sets, hashes and sorted sets where differential tests against Redis cannot.

That covers random members, scans, large collections, and details of Redis 7.2.
"""

from collections import Counter
from dataclasses import replace
from random import Random
from typing import Any, ClassVar

import hiredis
import pytest
from harness.virtual.request_paths import SimulatedStore

from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import CommandConfig, ConnectionState, Propose
from multipaxos.front_end.commands.interpreter import interpret
from multipaxos.instruments.simulation.workloads.redis.command_generator import (
    SETUP_COMMANDS,
    RawCommand,
    RedisCommandGenerator,
    setup_commands_for,
)
from multipaxos.machines.commands import sorted_set_ranges
from multipaxos.machines.commands.numbers import format_double
from multipaxos.machines.declaring.reply_shapes import MAP, SCORED_PAIRS, SET, ReplyShape
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.keyed_machine import COMMANDS, RANDOM_COMMANDS
from multipaxos.machines.keyspace import cost
from multipaxos.machines.keyspace.keyspace import WRONG_TYPE
from multipaxos.machines.maps import Map
from multipaxos.machines.state_machine import Failure
from multipaxos.machines.texts import text_of

MEMBERS = [f"member {number}" for number in range(1000)]


class PopulatedMachine:
    """Runs commands on a state whose list l, set s, hash h and sorted set z hold the MEMBERS."""

    _cached_state: Any = Map()

    def __init__(self) -> None:
        self.state: Any = PopulatedMachine._cached_state
        if self.state:
            return
        self("RPUSH l", *MEMBERS)
        self("SADD s", *MEMBERS)
        self("HSET h", *(argument for member in MEMBERS for argument in (member, "value")))
        scored_members = [(str(index), member) for index, member in enumerate(MEMBERS)]
        self("ZADD z", *(argument for pair in scored_members for argument in pair))
        PopulatedMachine._cached_state = self.state

    def __call__(self, line: str, *arguments: str) -> Any:
        """Return the result of a command."""
        self.state, result = Dictionary().apply(self.state, (*line.split(), *arguments))
        return result


# ----------------------------------------------------------------------------------- random members


@pytest.mark.parametrize("read", ["SRANDMEMBER s", "HRANDFIELD h", "ZRANDMEMBER z"])
def test_only_a_positive_count_returns_distinct_random_members(read: str) -> None:
    run = PopulatedMachine()

    different = run(f"{read} 900 DRAW 1")
    repeated = run(f"{read} -1500 DRAW 1")

    assert (len({*different}), len(repeated)) == (900, 1500)
    assert {*different, *repeated} <= {*MEMBERS}


def test_spop_with_the_same_seed_pops_the_same_members() -> None:
    """Replicas must agree, whatever their Python version and the set's insertion order."""
    run = PopulatedMachine()
    run("SADD backwards", *MEMBERS[::-1])

    assert run("SPOP s 2 DRAW 7") == run("SPOP backwards 2 DRAW 7") == ("member 41", "member 79")
    assert run("SCARD s") == 998


def test_random_members_are_uniformly_distributed() -> None:
    run = PopulatedMachine()
    run("SADD four a b c d")

    pairs = Counter(frozenset(run(f"SRANDMEMBER four 2 DRAW {seed}")) for seed in range(1200))

    assert len(pairs) == 6
    assert all(160 < count < 240 for count in pairs.values())


@pytest.mark.parametrize("name", sorted(filter(setup_commands_for, RANDOM_COMMANDS)))
def test_a_server_uses_a_new_seed_for_each_request(name: str) -> None:
    store = SimulatedStore()
    setup_command, *_ = setup_commands_for(name)
    random_command = name.encode(), setup_command[1]
    script = b"EVAL", b"return redis.call(ARGV[1], KEYS[1])", b"1", *random_command[::-1]
    # Our one-request form of MULTI/EXEC: each command is preceded by its length.
    transaction = b"TRANSACTION", b"2", *random_command

    def reply_to(request: RawCommand) -> Any:
        store.send([setup_command])
        return store.propose(request)[0] if request is transaction else store.send([request])[0]

    for request in (random_command, script, transaction):
        first = reply_to(request)

        # Forty equal draws among seven members would happen once in 10^33 runs.
        assert any(reply_to(request) != first for _ in range(39)), request


# -------------------------------------------------------------------------------------------- scans


@pytest.mark.parametrize(
    "scan, add, remove",
    [
        ("SSCAN s", "SADD s {}", "SREM s"),
        ("HSCAN h", "HSET h {} value", "HDEL h"),
        ("ZSCAN z", "ZADD z -1 {}", "ZREM z"),
    ],
)
def test_a_scan_returns_each_unchanged_member_exactly_once(
    scan: str, add: str, remove: str
) -> None:
    run = PopulatedMachine()
    rng = Random(1)
    staying = MEMBERS[::2]
    leaving = MEMBERS[1::2]
    times_seen = Counter[str]()
    cursors = ["0"]

    while len(cursors) == 1 or cursors[-1] != "0":
        cursor, items = run(scan, cursors[-1], "MATCH", "member *", "COUNT", "30")
        cursors.append(cursor)
        times_seen.update(items[:: 1 if scan == "SSCAN s" else 2])
        run(remove, *rng.sample(leaving, 20))
        run(add.format(f"new{cursor}"))

    assert len(cursors) > 20
    assert {times_seen[member] for member in staying} == {1}
    assert times_seen.keys() <= {*MEMBERS}


# -------------------------------------------------------------------------------------------- sizes


@pytest.mark.parametrize(
    "command",
    [
        "SRANDMEMBER s -9223372036854775807",
        "LRANGE l 0 -1",
        "LPOP l 900",
        "LPOS l missing",
        "HGETALL h",
        "HSCAN h 0 COUNT 1000",
        "SUNIONSTORE l s s",
        "ZINTERSTORE s 2 z s",
        "ZREMRANGEBYRANK z 0 500",
    ],
)
def test_a_command_over_the_cost_limit_changes_nothing(
    command: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = PopulatedMachine()
    before = run.state
    monkeypatch.setattr(cost.CostMeter, "cost_max", 300_000)

    assert run(command) == cost.TOO_COSTLY
    assert run.state == before


def test_many_members_are_removed_in_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    run = PopulatedMachine()
    monkeypatch.setattr(sorted_set_ranges, "REMOVAL_BATCH_SIZE", 64)

    assert run("ZREMRANGEBYRANK z 10 509") == 500
    assert run("ZRANGE z 0 -1") == (*MEMBERS[:10], *MEMBERS[510:])


@pytest.mark.parametrize(
    "removal, listing, remaining",
    [
        ("LTRIM l -3 -2", "LRANGE l 0 -1", MEMBERS[-3:-1]),
        ("ZREMRANGEBYSCORE z (0 998", "ZRANGE z 0 -1", [MEMBERS[0], MEMBERS[-1]]),
    ],
)
def test_the_cost_of_removing_nearly_all_elements_depends_on_those_that_remain(
    removal: str, listing: str, remaining: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    run = PopulatedMachine()
    key = removal.split()[1]
    run(f"EXPIRE {key} 100")
    monkeypatch.setattr(cost.CostMeter, "cost_max", 300_000)

    run(removal)

    assert (run(listing), run(f"TTL {key}")) == (tuple(remaining), 100)


@pytest.mark.parametrize("count", [0, 300, -300])
def test_lrem_removes_many_matches_from_the_end_that_its_count_names(count: int) -> None:
    run = PopulatedMachine()
    elements = Random(1).choices("xab", k=1500)
    run("RPUSH mixed", *elements)
    indexes = [index for index, element in enumerate(elements) if element == "x"]
    removed = {*(indexes[count:] if count <= 0 else indexes[:count])}

    assert run(f"LREM mixed {count} x") == len(removed)
    assert [*run("LRANGE mixed 0 -1")] == [
        x for position, x in enumerate(elements) if position not in removed
    ]


@pytest.mark.parametrize("shape", [SET, MAP, SCORED_PAIRS])
def test_a_chunked_reply_keeps_its_resp3_type(shape: ReplyShape) -> None:
    """The long members make a chunk end in the middle of a pair."""
    pairs = [(f"{'x' * 70_000 * (number % 501 == 0)}{number}", number) for number in range(1500)]
    items = tuple(str(item) for pair in pairs for item in pair)
    reader = hiredis.Reader(encoding="ascii")

    chunks = [*resp.Encoding(3).with_shape(shape).chunks(items)]

    reader.feed(b"".join(chunks))
    expected = {
        SET: [*items],
        MAP: {member: str(score) for member, score in pairs},
        SCORED_PAIRS: [[member, float(score)] for member, score in pairs],
    }
    assert reader.gets() == expected[shape]
    assert max(map(len, chunks)) < 100_000


def test_keys_that_numkeys_counts_are_the_keys_of_the_command() -> None:
    keys = Dictionary().keys

    union = ("ZUNIONSTORE", "d", "2", "a", "WEIGHTS", "WEIGHTS", "1", "2")
    assert keys(union) == ("d", "a", "WEIGHTS")
    assert keys(("LMPOP", "1", "a", "LEFT", "COUNT", "2")) == ("a",)
    assert keys(("ZDIFF", "9", "a")) == ("a",)
    assert keys(("ZDIFF", "-1", "a")) == keys(("ZDIFF",)) == ()


# ---------------------------------------------------------------------------------------- Redis 7.2


@pytest.mark.parametrize(
    "text",
    [
        *("0", "-3", "0.1", "1700000000.123456", "1.7000000001234567e+9", "0.30000000000000004"),
        *("0.000001", "1e-7", "1.5e-7", "4611686018427387904", "9223372036854776000", "1e+20"),
        *("1.7976931348623157e+308", "5e-324", "inf", "-inf"),
    ],
)
def test_a_score_is_written_with_the_fewest_digits(text: str) -> None:
    """The notation is that of Redis 7.2. Earlier versions wrote 17 digits."""
    assert format_double(float(text)) == text


def test_bylex_needs_no_equal_scores() -> None:
    """Redis' own tests use scores that rise with the members."""
    run = PopulatedMachine()
    run("ZADD rising 1 a 2 b 3 c 4 d")

    assert run("ZRANGE rising [b (d BYLEX") == ("b", "c")


def test_too_few_keys_get_the_error_of_their_command() -> None:
    run = PopulatedMachine()

    assert run("SINTERCARD 2 s").text.startswith("ERR Number of keys can't be greater")
    assert run("ZINTERCARD 2 z").text == "ERR syntax error"


def test_setrange_checks_the_type_before_the_length() -> None:
    assert PopulatedMachine()("SETRANGE l 9223372036854775807 x") == Failure(WRONG_TYPE)


def test_a_rank_comes_with_its_score() -> None:
    run = PopulatedMachine()
    command = ("ZREVRANK", "z", "member 2", "WITHSCORE")

    result = run("", *command)
    shape = COMMANDS["ZREVRANK"].reply_shape_for(command)

    assert resp.Encoding(3).with_shape(shape).result(result) == b"*2\r\n:997\r\n,2\r\n"
    assert resp.Encoding(2).with_shape(shape).result(run("ZRANK z missing WITHSCORE")) == b"*-1\r\n"


@pytest.mark.parametrize(
    "command, error",
    [
        ("ZADD z 1e999 a", "ERR value is not a valid float"),
        ("ZADD z 1e-999 a", "ERR value is not a valid float"),
        ("ZADD z INCR -inf a", "ERR resulting score is not a number (NaN)"),
        ("HRANDFIELD h DRAW 1 WITHVALUES", "ERR syntax error"),
        (f"HRANDFIELD h {2**62} WITHVALUES", "ERR value is out of range"),
    ],
)
def test_rare_errors_are_those_of_redis(command: str, error: str) -> None:
    """Randomly generated commands seldom cause these errors."""
    run = PopulatedMachine()
    run("ZADD z inf a")

    assert run(command) == Failure(error)


def test_generated_commands_both_succeed_and_get_wrongtype() -> None:
    """Otherwise the tests with generated commands would cover little."""
    setup = [tuple(map(text_of, command)) for command in SETUP_COMMANDS]
    state, _ = Dictionary().apply_all(Map(), setup)

    for name in filter(setup_commands_for, COMMANDS):
        generator = RedisCommandGenerator(Random(name), COMMANDS)
        commands = (tuple(map(text_of, generator.command(name))) for _ in range(300))

        results = (Dictionary().apply(state, command)[1] for command in commands)

        assert Failure(WRONG_TYPE) in results, name
        assert any(result and not isinstance(result, Failure) for result in results), name


# ------------------------------------------------------------------------------------ bad arguments


@pytest.mark.parametrize(
    "command, error",
    [
        ("ZADD z one m", "not a valid float"),
        ("ZADD z 1e999 m", "not a valid float"),
        ("ZADD z NX CH 1", "syntax error"),
        ("ZADD z NX XX 1 m", "XX and NX options at the same time"),
        ("ZADD z GT LT 1 m", "GT, LT, and/or NX options at the same time"),
        ("ZADD z INCR 1 m 2 n", "a single increment-element pair"),
        ("ZUNIONSTORE z 0 s", "at least 1 input key is needed for 'zunionstore'"),
        ("LPOS l m RANK 0", "RANK can't be zero"),
        (f"LREM l {-(2**63)} m", "value is out of range"),
    ],
)
def test_a_bad_argument_is_named_and_changes_nothing(command: str, error: str) -> None:
    run = PopulatedMachine()
    before = run.state

    result = run(command)

    assert error in result.text
    assert run.state == before


def test_a_command_whose_condition_fails_changes_nothing() -> None:
    run = PopulatedMachine()
    before = run.state

    results = run("ZADD z XX INCR 1 stranger"), run("SMOVE missing s stranger")

    assert (results, run.state) == ((None, 0), before)


# -------------------------------------------------------------------------------- a user's machine


def test_a_custom_command_with_a_built_in_name_gets_no_seed_or_reply_shape() -> None:
    """A user's state machine may be older than the built-in command of the same name."""

    class CustomMachine(Dictionary):
        forms: ClassVar = {name: replace(COMMANDS[name].form) for name in ("SPOP", "HGETALL")}

    config = CommandConfig(machine=CustomMachine(), value_bytes_max=1000)
    client_state = ConnectionState()

    for name in CustomMachine.forms:
        action = interpret([name.encode(), b"key"], client_state=client_state, config=config)

        # The action is to propose the command unchanged, without a request id.
        assert action == Propose(None, (name, "key"), client_state.encoding)
