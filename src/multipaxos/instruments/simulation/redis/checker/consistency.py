"""
Checks that different Redis commands give a consistent picture of the same key.

The simulator's other checks compare the servers with an unreplicated reference model. That model
runs the same code for each command as the servers do, so the comparison cannot reveal a bug in a
command. This module looks for such bugs with three rules:

- After a write, the whole value of the changed key is read. Other read commands must agree with
  that value. For example, LLEN must agree with ``LRANGE 0 -1``.
- If a write replies with a count, the size of its key must agree. For example, SADD must make a set
  larger by the number that it returns.
- A key that has changed must be reported as written, or WATCH would miss the change. The
  exception is a change of a stream's consumer groups, which must not be reported.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from random import Random
from typing import Any, TypeAlias, cast

from multipaxos.instruments.invariants.formatting import format_command, format_result
from multipaxos.instruments.invariants.names import LINEARIZABLE
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.redis.checker.history import (
    History,
    HistoryPoint,
    Transition,
)
from multipaxos.machines.keyspace.databases import (
    append_database,
    database_entries,
    split_database,
    split_qualified_key,
)
from multipaxos.machines.keyspace.entries import expiry_of, value_at_time
from multipaxos.machines.texts import bytes_of

Read: TypeAlias = Callable[..., Any]
"""A function that runs a read command on a fixed key. ``read("LINDEX", 0)`` is ``LINDEX key 0``."""
Predictions: TypeAlias = Iterator[tuple[tuple[object, ...], object]]
"""An iterator of (read command, expected result) pairs. Each command is written without its key."""

_SIZE_READS = {"list": "LLEN", "hash": "HLEN", "set": "SCARD", "zset": "ZCARD", "stream": "XLEN"}
"""The command that returns the size of each type of collection."""
_RETURN_ADDED_COUNT = ("SADD", "HSET", "HSETNX")
_RETURN_REMOVED_COUNT = (
    *("SREM", "HDEL", "LREM", "XDEL", "XTRIM"),
    *("ZREM", "ZREMRANGEBYRANK", "ZREMRANGEBYSCORE", "ZREMRANGEBYLEX"),
)
_RETURN_NEW_SIZE = (
    *("LPUSH", "RPUSH", "LPUSHX", "RPUSHX", "SINTERSTORE", "SUNIONSTORE", "SDIFFSTORE"),
    *("ZINTERSTORE", "ZUNIONSTORE", "ZDIFFSTORE", "ZRANGESTORE", "GEOSEARCHSTORE"),
)


def check_consistency(history: History) -> None:
    """
    Check that different read commands agree about each key that a write in *history* changed.

    Also check that the key was reported as written. Raise InvariantViolation if a check fails.
    """
    rng = Random(0)
    points = history.points
    for before, step, after in zip(points, history.transitions, points[1:], strict=False):
        stored_keys = after.machine.keys(step.command) if step.command else ()
        for stored_key in stored_keys:
            new_entry = _value_and_expiry(after, stored_key)
            old_entry = _value_and_expiry(before, stored_key)
            if new_entry not in (None, old_entry):
                _check_key(step, after, stored_key, rng)
        if isinstance(step.result, int):
            _check_count(before, step, after)


def _check_count(before: HistoryPoint, step: Transition, after: HistoryPoint) -> None:
    """Check that the count which *step* has returned agrees with the size of its first key."""
    command_name = step.command[0]
    if command_name not in (*_RETURN_ADDED_COUNT, *_RETURN_REMOVED_COUNT, *_RETURN_NEW_SIZE):
        return
    key = step.command[1]
    _, database = split_database(step.command)
    old = _size(before, key, database)
    new = _size(after, key, database)
    if command_name in _RETURN_NEW_SIZE:
        count = new
    elif command_name in _RETURN_ADDED_COUNT:
        count = new - old
    else:
        count = old - new
    if step.result != count:
        problem = f"returns {step.result}, and changes the size of its key from {old} to {new}"
        message = f"{format_command(step.command)} {problem}"
        raise InvariantViolation(LINEARIZABLE, step.link, message)


def _size(point: HistoryPoint, key: str, database: int) -> int:
    """Return how many elements the collection at *key* has; 0 if the key holds no collection."""
    _, key_type, _ = point.execute(append_database(("TYPE", key), database))
    if key_type not in _SIZE_READS:
        return 0
    _, size, _ = point.execute(append_database((_SIZE_READS[key_type], key), database))
    return cast("int", size)


def _value_and_expiry(point: HistoryPoint, stored_key: str) -> object:
    """Return the stored value and the expiry of a key; None if it is missing."""
    database, key = split_qualified_key(stored_key)
    entry = database_entries(point.state, database).get(key)
    text = value_at_time(point.machine.time, entry)
    return None if text is None else (text, expiry_of(entry))


def _check_key(step: Transition, after: HistoryPoint, stored_key: str, rng: Random) -> None:
    """Check a key that *step* has changed. Its *stored_key* includes the prefix of its database."""
    database, key = split_qualified_key(stored_key)

    def read(command_name: object, *arguments: object) -> Any:
        command = (str(command_name), key, *map(str, arguments))
        _, result, _ = after.execute(append_database(command, database))
        return result

    def violation(problem: str) -> InvariantViolation:
        message = f"{format_command(step.command)} {problem}"
        return InvariantViolation(LINEARIZABLE, step.link, message)

    key_type = read("TYPE")
    if stored_key not in step.written_keys and not step.is_ignored_by_watch:
        raise violation("changes a key that does not count as written")
    if (
        stored_key in step.written_keys
        and step.is_ignored_by_watch
        and "MKSTREAM" not in step.command
    ):
        raise violation("counts as a write of its stream, although WATCH must ignore it")
    supported_commands = after.machine.forms
    for arguments, predicted in _PREDICTIONS[key_type](read, rng):
        if arguments[0] not in supported_commands:
            continue  # This version of the state machine lacks the command.
        actual = read(*arguments)
        if actual != predicted:
            read_command = format_command(tuple(map(str, arguments)))
            raise violation(
                f"leaves a {key_type} for which {read_command} gives {format_result(actual)}"
            )


def _random_range(items: Sequence[Any], rng: Random) -> tuple[int, int, Any]:
    """
    Pick a random slice of *items*, and return its first index, its last index and its items.

    Each index may be negative, and then counts from the end, as in LRANGE.
    """
    first, last = sorted(rng.choices(range(len(items)), k=2))
    start, stop = (index - rng.choice((0, len(items))) for index in (first, last))
    return start, stop, items[first : last + 1]


def _predict_string_reads(read: Read, rng: Random) -> Predictions:
    value = bytes_of(read("GET"))
    yield ("STRLEN",), len(value)
    if value:
        start, stop, part = _random_range(value, rng)
        yield ("BITCOUNT", start, stop), int.from_bytes(part).bit_count()
        bit = rng.randrange(8 * len(value))
        yield ("GETBIT", bit), value[bit // 8] >> (7 - bit % 8) & 1


def _predict_list_reads(read: Read, rng: Random) -> Predictions:
    elements = read("LRANGE", 0, -1)
    start, stop, selected = _random_range(elements, rng)
    yield ("LLEN",), len(elements)
    yield ("LRANGE", start, stop), selected
    yield ("LINDEX", start), selected[0]
    yield ("LPOS", selected[0]), elements.index(selected[0])
    yield ("LPOS", selected[0], "RANK", -1), len(elements) - 1 - elements[::-1].index(selected[0])


def _predict_hash_reads(read: Read, rng: Random) -> Predictions:
    flat_pairs = read("HGETALL")
    values = dict(zip(flat_pairs[::2], flat_pairs[1::2], strict=True))
    field = rng.choice([*values])
    yield ("HLEN",), len(values)
    yield ("HKEYS",), tuple(values)
    yield ("HVALS",), tuple(values.values())
    yield ("HGET", field), values[field]
    yield ("HMGET", field, "no field"), (values[field], None)
    yield ("HSTRLEN", field), len(bytes_of(values[field]))


def _predict_set_reads(read: Read, rng: Random) -> Predictions:
    members = read("SMEMBERS")
    yield ("SCARD",), len({*members})
    yield ("SMISMEMBER", rng.choice(members), "no member"), (1, 0)


def _predict_sorted_set_reads(read: Read, rng: Random) -> Predictions:
    flat_pairs = read("ZRANGE", 0, -1, "WITHSCORES")
    scores = dict(zip(flat_pairs[::2], flat_pairs[1::2], strict=True))
    members = tuple(sorted(scores, key=lambda member: (float(scores[member]), bytes_of(member))))
    start, stop, selected = _random_range(members, rng)
    low = scores[selected[0]]
    high = scores[selected[-1]]
    between = tuple(
        member for member in members if float(low) <= float(scores[member]) <= float(high)
    )
    yield ("ZCARD",), len(members)
    yield ("ZRANGE", start, stop), selected
    yield ("ZREVRANGE", 0, -1), members[::-1]
    yield ("ZRANK", selected[0]), members.index(selected[0])
    yield ("ZREVRANK", selected[0]), members[::-1].index(selected[0])
    yield ("ZSCORE", selected[0]), low
    yield ("ZRANGEBYSCORE", low, high), between
    yield ("ZREVRANGEBYSCORE", high, low), between[::-1]
    yield ("ZCOUNT", f"({low}", high), sum(scores[member] != low for member in between)


def _predict_stream_reads(read: Read, rng: Random) -> Predictions:
    entries = read("XRANGE", "-", "+")
    by_id = sorted(entries, key=lambda entry: [*map(int, entry[0].split("-"))])
    yield ("XLEN",), len(entries)
    yield ("XREVRANGE", "+", "-"), tuple(by_id[::-1])
    if entries:
        _, _, selected = _random_range(entries, rng)
        yield ("XRANGE", selected[0][0], selected[-1][0]), selected


_PREDICTIONS: Mapping[str, Callable[[Read, Random], Predictions]] = {
    "string": _predict_string_reads,
    "list": _predict_list_reads,
    "hash": _predict_hash_reads,
    "set": _predict_set_reads,
    "zset": _predict_sorted_set_reads,
    "stream": _predict_stream_reads,
}
