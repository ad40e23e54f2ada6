"""
Checks that different Redis commands give a consistent picture of the same key.

The other checks compare the servers with a single copy of the data. That copy runs the same code
for each command as the servers do, so the comparison cannot reveal a bug in a command. This module
looks for such bugs with three rules:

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

from multipaxos.instruments.invariants.names import LINEARIZABLE
from multipaxos.instruments.invariants.shown import shown_command, shown_result
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.redis.judge.history import History, Place, Step
from multipaxos.machines.keyspace.databases import entries_of, split_name, tagged, untagged
from multipaxos.machines.keyspace.entries import expiry_of, text_at
from multipaxos.machines.texts import bytes_of

Read: TypeAlias = Callable[..., Any]
"""A function that runs a read command on a fixed key. ``read("LINDEX", 0)`` is ``LINDEX key 0``."""
Predictions: TypeAlias = Iterator[tuple[tuple[object, ...], object]]
"""An iterator of (read command, expected result) pairs. Each command is written without its key."""

_SIZE_READS = {"list": "LLEN", "hash": "HLEN", "set": "SCARD", "zset": "ZCARD", "stream": "XLEN"}
"""The command that returns the size of each type of collection."""
_COUNTING_ADDED = ("SADD", "HSET", "HSETNX")
_COUNTING_REMOVED = (
    *("SREM", "HDEL", "LREM", "XDEL", "XTRIM"),
    *("ZREM", "ZREMRANGEBYRANK", "ZREMRANGEBYSCORE", "ZREMRANGEBYLEX"),
)
_COUNTING_ALL = (
    *("LPUSH", "RPUSH", "LPUSHX", "RPUSHX", "SINTERSTORE", "SUNIONSTORE", "SDIFFSTORE"),
    *("ZINTERSTORE", "ZUNIONSTORE", "ZDIFFSTORE", "ZRANGESTORE", "GEOSEARCHSTORE"),
)


def check_consistency(history: History) -> None:
    """
    Check that different read commands agree about each key that a write in *history* changed.

    Also check that the key was reported as written. Raise InvariantViolation if a check fails.
    """
    rng = Random(0)
    for before, step, after in zip(history.places, history.steps, history.places[1:], strict=False):
        for name in after.machine.keys(step.command) if step.command else ():
            if _content(after, name) not in (None, _content(before, name)):
                _check_key(step, after, name, rng)
        if isinstance(step.result, int):
            _check_count(before, step, after)


def _check_count(before: Place, step: Step, after: Place) -> None:
    """Check that the count which *step* has returned agrees with the size of its first key."""
    verb = step.command[0]
    if verb not in (*_COUNTING_ADDED, *_COUNTING_REMOVED, *_COUNTING_ALL):
        return
    key, database = step.command[1], untagged(step.command)[1]
    old, new = (_size(place, key, database) for place in (before, after))
    count = new if verb in _COUNTING_ALL else new - old if verb in _COUNTING_ADDED else old - new
    if step.result != count:
        wrong = f"returns {step.result}, and changes the size of its key from {old} to {new}"
        raise InvariantViolation(LINEARIZABLE, step.link, f"{shown_command(step.command)} {wrong}")


def _size(place: Place, key: str, database: int) -> int:
    """Return how many elements the collection at *key* has; 0 if the key holds no collection."""
    kind = place.after(tagged(("TYPE", key), database))[1]
    if kind not in _SIZE_READS:
        return 0
    return cast("int", place.after(tagged((_SIZE_READS[kind], key), database))[1])


def _content(place: Place, name: str) -> object:
    """Return the stored value and the expiry of a key; None if it is missing."""
    database, key = split_name(name)
    entry = entries_of(place.state, database).get(key)
    text = text_at(place.machine.time, entry)
    return None if text is None else (text, expiry_of(entry))


def _check_key(step: Step, after: Place, name: str, rng: Random) -> None:
    """Check a key that *step* has changed. Its *name* includes the prefix of its database."""
    database, key = split_name(name)

    def read(verb: object, *arguments: object) -> Any:
        return after.after(tagged((str(verb), key, *map(str, arguments)), database))[1]

    def violation(wrong: str) -> InvariantViolation:
        return InvariantViolation(LINEARIZABLE, step.link, f"{shown_command(step.command)} {wrong}")

    kind = read("TYPE")
    if name not in step.written and not step.is_ignored_by_watch:
        raise violation("changes a key that does not count as written")
    if name in step.written and step.is_ignored_by_watch and "MKSTREAM" not in step.command:
        raise violation("counts as a write of its stream, although WATCH must ignore it")
    for arguments, predicted in _PREDICTIONS[kind](read, rng):
        if arguments[0] in after.machine.forms and (found := read(*arguments)) != predicted:
            asked = shown_command(tuple(map(str, arguments)))
            raise violation(f"leaves a {kind} for which {asked} gives {shown_result(found)}")


def _some_range(items: Sequence[Any], rng: Random) -> tuple[int, int, Any]:
    """
    Pick a random slice of *items*, and return its first index, its last index and its items.

    Each index may be negative, and then counts from the end, as in LRANGE.
    """
    first, last = sorted(rng.choices(range(len(items)), k=2))
    start, stop = (index - rng.choice((0, len(items))) for index in (first, last))
    return start, stop, items[first : last + 1]


def _of_string(read: Read, rng: Random) -> Predictions:
    whole = bytes_of(read("GET"))
    yield ("STRLEN",), len(whole)
    if whole:
        start, stop, part = _some_range(whole, rng)
        yield ("BITCOUNT", start, stop), int.from_bytes(part).bit_count()
        bit = rng.randrange(8 * len(whole))
        yield ("GETBIT", bit), whole[bit // 8] >> (7 - bit % 8) & 1


def _of_list(read: Read, rng: Random) -> Predictions:
    elements = read("LRANGE", 0, -1)
    start, stop, some = _some_range(elements, rng)
    yield ("LLEN",), len(elements)
    yield ("LRANGE", start, stop), some
    yield ("LINDEX", start), some[0]
    yield ("LPOS", some[0]), elements.index(some[0])
    yield ("LPOS", some[0], "RANK", -1), len(elements) - 1 - elements[::-1].index(some[0])


def _of_hash(read: Read, rng: Random) -> Predictions:
    words = read("HGETALL")
    values = dict(zip(words[::2], words[1::2], strict=True))
    field = rng.choice([*values])
    yield ("HLEN",), len(values)
    yield ("HKEYS",), tuple(values)
    yield ("HVALS",), tuple(values.values())
    yield ("HGET", field), values[field]
    yield ("HMGET", field, "no field"), (values[field], None)
    yield ("HSTRLEN", field), len(bytes_of(values[field]))


def _of_set(read: Read, rng: Random) -> Predictions:
    members = read("SMEMBERS")
    yield ("SCARD",), len({*members})
    yield ("SMISMEMBER", rng.choice(members), "no member"), (1, 0)


def _of_sorted_set(read: Read, rng: Random) -> Predictions:
    words = read("ZRANGE", 0, -1, "WITHSCORES")
    scores = dict(zip(words[::2], words[1::2], strict=True))
    members = tuple(sorted(scores, key=lambda one: (float(scores[one]), bytes_of(one))))
    start, stop, some = _some_range(members, rng)
    low, high = scores[some[0]], scores[some[-1]]
    between = tuple(one for one in members if float(low) <= float(scores[one]) <= float(high))
    yield ("ZCARD",), len(members)
    yield ("ZRANGE", start, stop), some
    yield ("ZREVRANGE", 0, -1), members[::-1]
    yield ("ZRANK", some[0]), members.index(some[0])
    yield ("ZREVRANK", some[0]), members[::-1].index(some[0])
    yield ("ZSCORE", some[0]), low
    yield ("ZRANGEBYSCORE", low, high), between
    yield ("ZREVRANGEBYSCORE", high, low), between[::-1]
    yield ("ZCOUNT", f"({low}", high), sum(scores[one] != low for one in between)


def _of_stream(read: Read, rng: Random) -> Predictions:
    entries = read("XRANGE", "-", "+")
    by_id = sorted(entries, key=lambda entry: [*map(int, entry[0].split("-"))])
    yield ("XLEN",), len(entries)
    yield ("XREVRANGE", "+", "-"), tuple(by_id[::-1])
    if entries:
        _, _, some = _some_range(entries, rng)
        yield ("XRANGE", some[0][0], some[-1][0]), some


_PREDICTIONS: Mapping[str, Callable[[Read, Random], Predictions]] = {
    "string": _of_string,
    "list": _of_list,
    "hash": _of_hash,
    "set": _of_set,
    "zset": _of_sorted_set,
    "stream": _of_stream,
}
