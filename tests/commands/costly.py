"""
A search for the costliest commands, from their declarations: a new one is found without its name.

It runs at a small scale, and counts what Python really does. ``benchmarks/stalls.py`` sends what it
finds to a real server, at the scale of the limits.
"""

import sys
import tracemalloc
from collections.abc import Iterator
from functools import cache
from random import Random
from typing import NamedTuple

from tests.allocations import start_tracing
from typing_extensions import override

from multipaxos.instruments.simulation.workloads.redis.declared import (
    ON_STREAMS,
    Drawing,
    Words,
    key_of,
)
from multipaxos.machines.declaring.syntax import Syntax
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.arguments import command_from
from multipaxos.machines.execution.running import run
from multipaxos.machines.keyed import COMMANDS
from multipaxos.machines.keyspace.keyspace import WRONG_TYPE
from multipaxos.machines.keyspace.quota import SizedState, sized_state_of
from multipaxos.machines.pipelines import effects_of, pack_conditional
from multipaxos.machines.state_machine import Command, Failure, Result
from multipaxos.machines.workspace import Workspace

MACHINE = Dictionary()
DRAWS = 3
"""How many commands are drawn for each declaration and key."""
REPEATS = 3
"""How often a transaction or script runs its command."""
BYTES_PER_UNIT = 16
"""A unit of work pays for copying so many bytes."""
FEW_BYTES = 10_000
"""Smaller allocations are part of the cost of their call."""
HUGE = 2**62
_WIDEST = {"start": b"-", "end": b"+", "id": b"2", "threshold": b"3", "group": b"g"}
_WIDEST |= {"consumer": b"c", "new-id": b"*", "timeout": b"1", "min-idle": b"0"}
"""The arguments that reach the most of a stream."""


class Scale(NamedTuple):
    """The *size* of a large value, the *elements* of a large collection, a command's *words*."""

    size: int
    elements: int
    words: int


SMALL = Scale(size=100_000, elements=40, words=4)


def fillings(scale: Scale) -> Iterator[Words]:
    """Yield commands that fill the keys: with each kind of large value, or many short elements."""
    large = {
        b"text": b"x" * scale.size,
        b"emoji": "😀x".encode() * (scale.size // 5),
        b"binary": Random(1).randbytes(scale.size),
    }
    yield from ((b"SET", key, value) for key, value in large.items())
    yield b"SET", b"digits", b"1" * 4900
    for name, before in {
        b"RPUSH": (),
        b"SADD": (),
        b"ZADD": (b"1",),
        b"HSET": (b"0",),
    }.items():
        prefix = name[:1].lower() + b":"
        yield from ((name, prefix + key, *before, value) for key, value in large.items())
        for number in range(4):
            field = (b"%d" % number,) if before else ()
            yield name, prefix + b"several", *field, large[b"text"][1:] + b"%d" % number
        for begin in range(0, scale.elements, 5000):
            numbers = range(begin, min(scale.elements, begin + 5000))
            words = [b"%d" % number for number in numbers for _ in range(1 + len(before))]
            yield name, prefix + b"many", *words
    for begin in range(0, scale.elements, 5000):
        numbers = range(begin, min(scale.elements, begin + 5000))
        yield b"GEOADD", b"g:many", *(w for n in numbers for w in (b"0.%d" % n, b"0", b"%d" % n))
    for key, count in {b"p:sparse": 1000, b"p:dense": 2000}.items():
        yield b"PFADD", key, *(b"%d" % number for number in range(count))
    entries: dict[bytes, list[Words]] = {key: [(b"0", value)] for key, value in large.items()}
    entries[b"several"] = entries[b"text"] * 4
    entries[b"wide"] = [(b"0",) * 2 * min(scale.elements, 5000)] * 2
    entries[b"many"] = [(b"0", b"0")] * scale.elements
    for key, each in entries.items():
        yield from _stream(b"x:" + key, each)


def _stream(key: bytes, entries: list[Words]) -> Iterator[Words]:
    """Yield commands that make a stream, about half of whose *entries* are pending."""
    yield from ((b"XADD", key, b"2-*", *fields) for fields in entries)
    yield b"XGROUP", b"CREATE", key, b"g", b"0"
    for left in range((len(entries) + 1) // 2, 0, -1000):
        count = b"%d" % min(left, 1000)
        yield b"XREADGROUP", b"GROUP", b"g", b"c", b"COUNT", count, b"STREAMS", key, b">"


KEYS = [*dict.fromkeys(map(key_of, fillings(Scale(10, 1, 1))))]


class Case(NamedTuple):
    """The command *name* on *key*, as it is drawn with this *seed* at any scale."""

    name: str
    key: bytes
    seed: int

    def words(self, scale: Scale) -> Words:
        """Return the command."""
        return _Extremes(self, scale).extreme()


class _Extremes(Drawing):
    """Names one key as often as it can, and takes the extremes of all numbers and patterns."""

    def __init__(self, case: Case, scale: Scale) -> None:
        super().__init__(Random(repr(case)), {})
        self._case, self._scale = case, scale

    def extreme(self) -> Words:
        syntax = COMMANDS[self._case.name].syntax
        names = self._names(syntax)
        self._is_lexical = "LEX" in syntax.name + "".join(names)
        self._is_scored = "SCORE" in syntax.name or "BYSCORE" in names or "min" in names
        # One word for each name, so that the choices are the same at any scale.
        chosen = {name: self._argument(syntax, name) for name in dict.fromkeys(names)}
        return syntax.name.encode(), *map(chosen.__getitem__, names)

    @override
    def _repetitions(self) -> int:
        return self._scale.words // 2 - 8 if self._scale.words > SMALL.words else self._scale.words

    @override
    def _argument(self, syntax: Syntax, name: str) -> bytes:
        size, elements, _ = self._scale
        if name.endswith("key"):
            is_other = name.startswith(("destination", "new")) and self.rng.random() < 0.7
            return b"other" if is_other else self._case.key
        if syntax.name in ON_STREAMS and name in _WIDEST:
            is_read = name == "id" and "READ" in syntax.name
            return self.rng.choice((b"0", b"0", b">")) if is_read else _WIDEST[name]
        if name in ("min", "max", "start", "stop", "end"):
            ends = (b"-inf", b"+inf") if self._is_scored else (b"0", b"-1")
            return ((b"[0", b"[\xff") if self._is_lexical else ends)[name not in ("min", "start")]
        numbers = (1, -1, elements // 2, -elements // 20, size - 1, HUGE, -HUGE)
        choices = {
            **dict.fromkeys(("element", "pivot", "member", "field"), (b"0", b"0", b"none")),
            **dict.fromkeys(("count", "offset", "limit", "rank"), (*(b"%d" % n for n in numbers),)),
            "pattern": (b"*", b"*" + b"x" * 200 + b"y*", b"*[^y]" * 50),
            "timeout": (b"0.001",),
            "weight": (b"1",),
            **dict.fromkeys(("radius", "width", "height"), (b"1e9",)),
        }
        return (
            self.rng.choice(choices[name]) if name in choices else super()._argument(syntax, name)
        )


class Cost(NamedTuple):
    """
    What a command has *spent* by its own account, and the *calls* and *bytes* that it really took.

    *unpaid_bytes* is the most by which its allocations ran ahead of its account, at any moment.
    *growth* is that of the state.
    """

    spent: int
    calls: int
    bytes: int
    unpaid_bytes: int
    growth: int
    result: Result


def as_command(words: Words) -> Command:
    """Return the command that a server makes of *words*."""
    command = command_from(MACHINE, words[0].decode(), words[1:])
    return MACHINE.dated(command, 1_800_000_000_000)


@cache
def filled() -> SizedState:
    """Return the state in which the search runs."""
    return sized_state_of(MACHINE.apply_all(MACHINE.initial(), map(as_command, fillings(SMALL)))[0])


def cost_of(command: Command) -> Cost:
    """Run *command*. All allocations are added up, even if they are freed at once."""
    keys = MACHINE.keyspace_of(filled().state, filled())
    calls = allocated = held = unpaid = 0

    def count(_frame: object, event: str, _argument: object) -> None:
        nonlocal calls, allocated, held, unpaid
        calls += 1
        if event == "return":
            now, peak = tracemalloc.get_traced_memory()
            tracemalloc.reset_peak()
            allocated, held = allocated + (peak - held if peak - held > FEW_BYTES else 0), now
            unpaid = max(unpaid, allocated - BYTES_PER_UNIT * keys.spent)

    start_tracing()
    sys.setprofile(count)
    try:
        result = run(MACHINE, keys, command)
    finally:
        sys.setprofile(None)
        tracemalloc.stop()
    return Cost(keys.spent, calls // 2, allocated, unpaid, keys.growth, result)


def search(name: str, seed: int = 0) -> Iterator[tuple[Case, Cost]]:
    """Yield the different commands that are drawn for the declaration *name*, with their costs."""
    seen: set[Words] = set()
    for key in KEYS:
        for case in (Case(name, key, seed * DRAWS + draw) for draw in range(DRAWS)):
            if (words := case.words(SMALL)) not in seen:
                seen.add(words)
                yield case, (cost := cost_of(as_command(words)))
                if isinstance(cost.result, Failure) and cost.result.text == WRONG_TYPE:
                    break


def costliest_of(found: list[tuple[Case, Cost]]) -> list[Case]:
    """Return the command that takes the most bytes, and the one that takes the most calls."""
    by_bytes = max(found, key=lambda one: one[1].bytes)
    by_calls = max(found, key=lambda one: (one[0].key.endswith(b"many"), one[1].calls))
    return [*dict.fromkeys((by_bytes[0], by_calls[0]))]


def together(case: Case) -> Iterator[Command]:
    """Yield a transaction that repeats *case*, and the effects of a script that does."""
    command, key = as_command(case.words(SMALL)), case.key.decode()
    if COMMANDS[case.name].reads:
        yield pack_conditional([], [command] * REPEATS)
        return
    # The second time it meets its own work, and then a fresh copy of the key.
    refill = ("COPY", "kept", key, "REPLACE")
    commands = [("COPY", key, "kept"), *[command] * (REPEATS - 1), refill, command]
    yield pack_conditional([], commands)
    script = Workspace(MACHINE, filled())
    for one in commands:
        script.apply(one)
    yield effects_of(("done",), script.joined_writes()[0])
