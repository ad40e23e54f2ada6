"""What the comparison with Redis cannot show of collections: draws, scans, sizes, and Redis 7.2."""

from collections import Counter
from dataclasses import replace
from random import Random
from typing import Any, ClassVar

import hiredis
import pytest
from immutables import Map
from tests.commands.ways import Store

from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import CommandRules, ConnectionState, Propose
from multipaxos.front_end.commands.interpreter import interpret
from multipaxos.instruments.simulation.workloads.redis.declared import (
    FILLINGS,
    Drawing,
    Words,
    fillings_for,
)
from multipaxos.machines.commands import sorted_set_ranges
from multipaxos.machines.commands.numbers import text_of_double
from multipaxos.machines.declaring.reply_shapes import MAP, SCORED_PAIRS, SET, Shape
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.keyed import COMMANDS, DRAWN
from multipaxos.machines.keyspace import work
from multipaxos.machines.keyspace.keyspace import WRONG_TYPE
from multipaxos.machines.state_machine import Failure
from multipaxos.machines.texts import text_of

MEMBERS = [f"member {number}" for number in range(1000)]


class Machine:
    """A dictionary that keeps its state, with a collection of each kind that has the *MEMBERS*."""

    _filled: Any = Map()

    def __init__(self) -> None:
        """Fill the keys l, s, h and z."""
        self.state: Any = Machine._filled
        if self.state:
            return
        self("RPUSH l", *MEMBERS)
        self("SADD s", *MEMBERS)
        self("HSET h", *(word for one in MEMBERS for word in (one, "value")))
        self("ZADD z", *(word for at, one in enumerate(MEMBERS) for word in (str(at), one)))
        Machine._filled = self.state

    def __call__(self, words: str, *more: str) -> Any:
        """Return the result of a command."""
        self.state, result = Dictionary().apply(self.state, (*words.split(), *more))
        return result


# -------------------------------------------------------------------------------------------- draws


@pytest.mark.parametrize("read", ["SRANDMEMBER s", "HRANDFIELD h", "ZRANDMEMBER z"])
def test_a_positive_count_draws_different_members(read: str) -> None:
    """A negative one may repeat them."""
    run = Machine()

    different, repeated = run(f"{read} 900 DRAW 1"), run(f"{read} -1500 DRAW 1")

    assert (len({*different}), len(repeated)) == (900, 1500)
    assert {*different, *repeated} <= {*MEMBERS}


def test_a_draw_pops_the_same_on_every_server() -> None:
    """Whatever its version of Python, and the order in which the set was filled."""
    run = Machine()
    run("SADD backwards", *MEMBERS[::-1])

    assert run("SPOP s 2 DRAW 7") == run("SPOP backwards 2 DRAW 7") == ("member 41", "member 79")
    assert run("SCARD s") == 998


def test_draws_are_fair() -> None:
    """Each pair of four members comes about equally often."""
    run = Machine()
    run("SADD four a b c d")

    pairs = Counter(frozenset(run(f"SRANDMEMBER four 2 DRAW {draw}")) for draw in range(1200))

    assert len(pairs) == 6
    assert all(160 < count < 240 for count in pairs.values())


@pytest.mark.parametrize("name", sorted(filter(fillings_for, DRAWN)))
def test_a_server_draws_anew_for_each_request(name: str) -> None:
    """By itself, in a transaction with an id, and in a script."""
    store, (filling, *_) = Store(), fillings_for(name)
    draw = name.encode(), filling[1]
    script = b"EVAL", b"return redis.call(ARGV[1], KEYS[1])", b"1", *draw[::-1]
    transaction = b"TRANSACTION", b"2", *draw

    def drawn_by(request: Words) -> Any:
        store.send([filling])
        return store.propose(request)[0] if request is transaction else store.send([request])[0]

    for request in (draw, script, transaction):
        first = drawn_by(request)

        # Forty equal draws among seven members would happen once in 10^33 runs.
        assert any(drawn_by(request) != first for _ in range(39)), request


# -------------------------------------------------------------------------------------------- scans


@pytest.mark.parametrize(
    "scan, add, remove",
    [
        ("SSCAN s", "SADD s {}", "SREM s"),
        ("HSCAN h", "HSET h {} value", "HDEL h"),
        ("ZSCAN z", "ZADD z -1 {}", "ZREM z"),
    ],
)
def test_a_scan_finds_all_that_stays(scan: str, add: str, remove: str) -> None:
    """Each once, although others come and go between its steps."""
    run, rng = Machine(), Random(1)
    staying, leaving = MEMBERS[::2], MEMBERS[1::2]
    found, cursors = Counter[str](), ["0"]

    while len(cursors) == 1 or cursors[-1] != "0":
        cursor, words = run(scan, cursors[-1], "MATCH", "member *", "COUNT", "30")
        cursors.append(cursor)
        found.update(words[:: 1 if scan == "SSCAN s" else 2])
        run(remove, *rng.sample(leaving, 20))
        run(add.format(f"new{cursor}"))

    assert len(cursors) > 20
    assert {found[member] for member in staying} == {1}
    assert found.keys() <= {*MEMBERS}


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
def test_too_much_work_is_refused(command: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """And nothing has changed."""
    run = Machine()
    before = run.state
    monkeypatch.setattr(work.Meter, "work_max", 300_000)

    assert run(command) == work.TOO_COSTLY
    assert run.state == before


def test_many_members_are_removed_in_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    """The last part is shorter than the others."""
    run = Machine()
    monkeypatch.setattr(sorted_set_ranges, "REMOVED_TOGETHER", 64)

    assert run("ZREMRANGEBYRANK z 10 509") == 500
    assert run("ZRANGE z 0 -1") == (*MEMBERS[:10], *MEMBERS[510:])


@pytest.mark.parametrize(
    "removal, listing, kept",
    [
        ("LTRIM l -3 -2", "LRANGE l 0 -1", MEMBERS[-3:-1]),
        ("ZREMRANGEBYSCORE z (0 998", "ZRANGE z 0 -1", [MEMBERS[0], MEMBERS[-1]]),
    ],
)
def test_removing_nearly_all_costs_what_stays(
    removal: str, listing: str, kept: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The key keeps its expiry."""
    run, key = Machine(), removal.split()[1]
    run(f"EXPIRE {key} 100")
    monkeypatch.setattr(work.Meter, "work_max", 300_000)

    run(removal)

    assert (run(listing), run(f"TTL {key}")) == (tuple(kept), 100)


@pytest.mark.parametrize("count", [0, 300, -300])
def test_many_equal_elements_are_removed_from_the_right_end(count: int) -> None:
    """The others keep their order."""
    run, elements = Machine(), Random(1).choices("xab", k=1500)
    run("RPUSH mixed", *elements)
    places = [place for place, one in enumerate(elements) if one == "x"]
    gone = {*(places[count:] if count <= 0 else places[:count])}

    assert run(f"LREM mixed {count} x") == len(gone)
    assert [*run("LRANGE mixed 0 -1")] == [x for at, x in enumerate(elements) if at not in gone]


@pytest.mark.parametrize("shape", [SET, MAP, SCORED_PAIRS])
def test_a_long_reply_keeps_its_shape_in_pieces(shape: Shape) -> None:
    """Also where a long member ends a piece in the middle of a pair."""
    pairs = [(f"{'x' * 70_000 * (number % 501 == 0)}{number}", number) for number in range(1500)]
    words = tuple(str(word) for pair in pairs for word in pair)
    reader = hiredis.Reader(encoding="ascii")

    pieces = [*resp.Encoding(3).shaped(shape).pieces(words)]

    reader.feed(b"".join(pieces))
    wanted = {
        SET: [*words],
        MAP: {member: str(score) for member, score in pairs},
        SCORED_PAIRS: [[member, float(score)] for member, score in pairs],
    }
    assert reader.gets() == wanted[shape]
    assert max(map(len, pieces)) < 100_000


def test_keys_that_numkeys_counts_are_the_keys_of_the_command() -> None:
    """No weight, option or count is taken for one, and none is missed."""
    keys = Dictionary().keys

    assert keys(("ZUNIONSTORE", "d", "2", "a", "WEIGHTS", "WEIGHTS", "1", "2")) == (
        "d",
        "a",
        "WEIGHTS",
    )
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
    """In the notation of Redis 7.2. Earlier versions wrote 17 digits."""
    assert text_of_double(float(text)) == text


def test_a_range_of_bytes_needs_no_equal_scores() -> None:
    """It is enough that they rise with the members, as in Redis' own tests."""
    run = Machine()
    run("ZADD rising 1 a 2 b 3 c 4 d")

    assert run("ZRANGE rising [b (d BYLEX") == ("b", "c")


def test_too_few_keys_get_the_error_of_their_command() -> None:
    """Redis has other words for one of them."""
    run = Machine()

    assert run("SINTERCARD 2 s").text.startswith("ERR Number of keys can't be greater")
    assert run("ZINTERCARD 2 z").text == "ERR syntax error"


def test_a_wrong_type_comes_before_too_long_a_string() -> None:
    """As in Redis."""
    assert Machine()("SETRANGE l 9223372036854775807 x") == Failure(WRONG_TYPE)


def test_a_rank_comes_with_its_score() -> None:
    """That is a double in RESP3, and a missing member a null array in RESP2."""
    run, command = Machine(), ("ZREVRANK", "z", "member 2", "WITHSCORE")

    result, shape = run("", *command), COMMANDS["ZREVRANK"].shape_of(command)

    assert resp.Encoding(3).shaped(shape).result(result) == b"*2\r\n:997\r\n,2\r\n"
    assert resp.Encoding(2).shaped(shape).result(run("ZRANK z missing WITHSCORE")) == b"*-1\r\n"


@pytest.mark.parametrize(
    "words, error",
    [
        ("ZADD z 1e999 a", "ERR value is not a valid float"),
        ("ZADD z 1e-999 a", "ERR value is not a valid float"),
        ("ZADD z INCR -inf a", "ERR resulting score is not a number (NaN)"),
        ("HRANDFIELD h DRAW 1 WITHVALUES", "ERR syntax error"),
        (f"HRANDFIELD h {2**62} WITHVALUES", "ERR value is out of range"),
    ],
)
def test_rare_errors_are_those_of_redis(words: str, error: str) -> None:
    """Random commands seldom reach them."""
    run = Machine()
    run("ZADD z inf a")

    assert run(words) == Failure(error)


def test_drawn_commands_meet_collections_of_their_own_kind_and_of_others() -> None:
    """Or the generated tests would show little. Each gets a result, and each gets WRONGTYPE."""
    filled, _ = Dictionary().apply_all(Map(), [tuple(map(text_of, one)) for one in FILLINGS])

    for name in filter(fillings_for, COMMANDS):
        drawing = Drawing(Random(name), COMMANDS)
        commands = (tuple(map(text_of, drawing.command(name))) for _ in range(300))

        results = (Dictionary().apply(filled, command)[1] for command in commands)

        assert Failure(WRONG_TYPE) in results, name
        assert any(one and not isinstance(one, Failure) for one in results), name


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
    """The words are those of Redis."""
    run = Machine()
    before = run.state

    result = run(command)

    assert error in result.text
    assert run.state == before


def test_a_command_whose_condition_fails_changes_nothing() -> None:
    """An increment of a member that must exist; a move out of a set that does not."""
    run = Machine()
    before = run.state

    results = run("ZADD z XX INCR 1 stranger"), run("SMOVE missing s stranger")

    assert (results, run.state) == ((None, 0), before)


# -------------------------------------------------------------------------------- a user's machine


def test_a_users_command_of_the_same_name_is_left_alone() -> None:
    """It may have been written when there were no collections: it gets no draw and no shape."""

    class Own(Dictionary):
        forms: ClassVar = {name: replace(COMMANDS[name].form) for name in ("SPOP", "HGETALL")}

    rules, caller = CommandRules(machine=Own(), value_bytes_max=1000), ConnectionState()

    for name in Own.forms:
        action = interpret([name.encode(), b"key"], caller=caller, rules=rules)

        assert action == Propose(None, (name, "key"), caller.encoding)
