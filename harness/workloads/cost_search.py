"""
Searches for the most expensive arguments of each Redis command.

The server limits how long a command may run by its cost, which is an estimate. This search measures
the real function calls and allocations, for comparison with that estimate. Arguments are generated
from each command's declared syntax, so new commands are covered too.

The search runs at a small scale. ``benchmarks/stalls.py`` sends the commands that it finds to a
real server, at the scale of the limits.
"""

import sys
import tracemalloc
from collections.abc import Iterator
from functools import cache
from random import Random
from typing import NamedTuple

from harness.allocations import start_tracing
from typing_extensions import override

from multipaxos.instruments.simulation.workloads.redis.command_generator import (
    STREAM_COMMANDS,
    RawCommand,
    RedisCommandGenerator,
    setup_key,
)
from multipaxos.machines.declaring.command_parser import CommandParser
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.arguments import decode_command
from multipaxos.machines.execution.running import run_request
from multipaxos.machines.keyed_machine import COMMANDS
from multipaxos.machines.keyspace.keyspace import WRONG_TYPE
from multipaxos.machines.keyspace.quota import SizedState, measure_state
from multipaxos.machines.pipelines import pack_conditional_transaction, pack_script_effects
from multipaxos.machines.script_keyspace import ScriptKeyspace
from multipaxos.machines.state_machine import Command, Failure, Result

MACHINE = Dictionary()
SAMPLES_PER_KEY = 3
"""How many samples are generated for each command and key."""
REPEATS = 3
"""How often a transaction or script runs its command."""
COPIED_BYTES_PER_COST_UNIT = 16
"""How many copied bytes one unit of cost covers."""
IGNORED_ALLOCATION_BYTES = 10_000
"""Smaller allocations are part of the cost of their call."""
HUGE_NUMBER = 2**62
_WIDEST_STREAM_ARGUMENTS = {
    "start": b"-",
    "end": b"+",
    "id": b"2",
    "threshold": b"3",
    "group": b"g",
    "consumer": b"c",
    "new-id": b"*",
    "timeout": b"1",
    "min-idle": b"0",
}
"""The arguments that make a command touch the largest part of a stream."""


class Scale(NamedTuple):
    """The sizes of a large value, of a large collection, and of a command's argument list."""

    value_bytes: int
    element_count: int
    argument_count: int


SMALL_SCALE = Scale(value_bytes=100_000, element_count=40, argument_count=4)


def setup_commands(scale: Scale) -> Iterator[RawCommand]:
    """Yield commands that fill the keys: with each kind of large value, or many short elements."""
    large_values = {
        b"text": b"x" * scale.value_bytes,
        b"emoji": "😀x".encode() * (scale.value_bytes // 5),
        b"binary": Random(1).randbytes(scale.value_bytes),
    }
    yield from ((b"SET", key, value) for key, value in large_values.items())
    yield b"SET", b"digits", b"1" * 4900
    extra_arguments = {b"RPUSH": (), b"SADD": (), b"ZADD": (b"1",), b"HSET": (b"0",)}
    for name, score_or_field in extra_arguments.items():
        prefix = name[:1].lower() + b":"
        yield from (
            (name, prefix + key, *score_or_field, value) for key, value in large_values.items()
        )
        for number in range(4):
            field = (b"%d" % number,) if score_or_field else ()
            yield name, prefix + b"several", *field, large_values[b"text"][1:] + b"%d" % number
        for begin in range(0, scale.element_count, 5000):
            numbers = range(begin, min(scale.element_count, begin + 5000))
            arguments = [
                b"%d" % number for number in numbers for _ in range(1 + len(score_or_field))
            ]
            yield name, prefix + b"many", *arguments
    for begin in range(0, scale.element_count, 5000):
        numbers = range(begin, min(scale.element_count, begin + 5000))
        yield b"GEOADD", b"g:many", *(w for n in numbers for w in (b"0.%d" % n, b"0", b"%d" % n))
    for key, count in {b"p:sparse": 1000, b"p:dense": 2000}.items():
        yield b"PFADD", key, *(b"%d" % number for number in range(count))
    entries: dict[bytes, list[RawCommand]] = {
        key: [(b"0", value)] for key, value in large_values.items()
    }
    entries[b"several"] = entries[b"text"] * 4
    entries[b"wide"] = [(b"0",) * 2 * min(scale.element_count, 5000)] * 2
    entries[b"many"] = [(b"0", b"0")] * scale.element_count
    for key, stream_entries in entries.items():
        yield from _stream_setup_commands(b"x:" + key, stream_entries)


def _stream_setup_commands(key: bytes, entries: list[RawCommand]) -> Iterator[RawCommand]:
    """Yield commands that make a stream, about half of whose *entries* are pending."""
    yield from ((b"XADD", key, b"2-*", *fields) for fields in entries)
    yield b"XGROUP", b"CREATE", key, b"g", b"0"
    for remaining in range((len(entries) + 1) // 2, 0, -1000):
        count = b"%d" % min(remaining, 1000)
        yield b"XREADGROUP", b"GROUP", b"g", b"c", b"COUNT", count, b"STREAMS", key, b">"


KEYS = [*dict.fromkeys(map(setup_key, setup_commands(Scale(10, 1, 1))))]


class Case(NamedTuple):
    """A command *name*, a *key*, and the *seed* that determines the other arguments."""

    name: str
    key: bytes
    seed: int

    def raw_command(self, scale: Scale) -> RawCommand:
        """Return the command."""
        return _ExtremeCommandGenerator(self, scale).generate()


class _ExtremeCommandGenerator(RedisCommandGenerator):
    """Names one key as often as it can, and takes the extremes of all numbers and patterns."""

    def __init__(self, case: Case, scale: Scale) -> None:
        super().__init__(Random(repr(case)), {})
        self._case = case
        self._scale = scale

    def generate(self) -> RawCommand:
        syntax = COMMANDS[self._case.name].syntax
        names = self._random_syntax_tokens(syntax)
        self._is_lexical = "LEX" in syntax.name + "".join(names)
        self._is_scored = "SCORE" in syntax.name or "BYSCORE" in names or "min" in names
        # Generate one argument for each name, so that the choices are the same at any scale.
        chosen = {name: self._argument(syntax, name) for name in dict.fromkeys(names)}
        return syntax.name.encode(), *map(chosen.__getitem__, names)

    @override
    def _repetitions(self) -> int:
        if self._scale.argument_count > SMALL_SCALE.argument_count:
            return self._scale.argument_count // 2 - 8
        return self._scale.argument_count

    @override
    def _argument(self, syntax: CommandParser, name: str) -> bytes:
        size, elements, _ = self._scale
        if name.endswith("key"):
            is_other = name.startswith(("destination", "new")) and self.rng.random() < 0.7
            return b"other" if is_other else self._case.key
        if syntax.name in STREAM_COMMANDS and name in _WIDEST_STREAM_ARGUMENTS:
            if name == "id" and "READ" in syntax.name:
                return self.rng.choice((b"0", b"0", b">"))
            return _WIDEST_STREAM_ARGUMENTS[name]
        if name in ("min", "max", "start", "stop", "end"):
            if self._is_lexical:
                lowest, highest = b"[0", b"[\xff"
            elif self._is_scored:
                lowest, highest = b"-inf", b"+inf"
            else:
                lowest, highest = b"0", b"-1"
            return lowest if name in ("min", "start") else highest
        numbers = (1, -1, elements // 2, -elements // 20, size - 1, HUGE_NUMBER, -HUGE_NUMBER)
        choices = {
            **dict.fromkeys(("element", "pivot", "member", "field"), (b"0", b"0", b"none")),
            **dict.fromkeys(("count", "offset", "limit", "rank"), (*(b"%d" % n for n in numbers),)),
            "pattern": (b"*", b"*" + b"x" * 200 + b"y*", b"*[^y]" * 50),
            "timeout": (b"0.001",),
            "weight": (b"1",),
            **dict.fromkeys(("radius", "width", "height"), (b"1e9",)),
        }
        if name in choices:
            return self.rng.choice(choices[name])
        return super()._argument(syntax, name)


class MeasuredCost(NamedTuple):
    """
    A command's charged cost, and the calls and allocations that it really made.

    *uncharged_bytes* is the peak excess of the bytes allocated over the bytes charged for so far.
    *growth_bytes* is the growth of the stored state.
    """

    charged_cost: int
    python_calls: int
    allocated_bytes: int
    uncharged_bytes: int
    growth_bytes: int
    result: Result


def decode_and_timestamp(raw_command: RawCommand) -> Command:
    """Decode and timestamp *raw_command*, as a server does."""
    command = decode_command(MACHINE, raw_command[0].decode(), raw_command[1:])
    return MACHINE.dated(command, 1_800_000_000_000)


@cache
def populated_state() -> SizedState:
    """Return the state in which the search runs."""
    commands = map(decode_and_timestamp, setup_commands(SMALL_SCALE))
    state = MACHINE.apply_all(MACHINE.initial(), commands)[0]
    return measure_state(state)


def measure_cost(command: Command) -> MeasuredCost:
    """Run *command*. All allocations are added up, even if they are freed at once."""
    keyspace = MACHINE.keyspace_of(populated_state().state, populated_state())
    calls = allocated = live_bytes = uncharged_bytes = 0

    def on_profile_event(_frame: object, event: str, _argument: object) -> None:
        nonlocal calls, allocated, live_bytes, uncharged_bytes
        calls += 1
        if event == "return":
            current_bytes, peak = tracemalloc.get_traced_memory()
            tracemalloc.reset_peak()
            if peak - live_bytes > IGNORED_ALLOCATION_BYTES:
                allocated += peak - live_bytes
            live_bytes = current_bytes
            charged_bytes = COPIED_BYTES_PER_COST_UNIT * keyspace.total_cost
            uncharged_bytes = max(uncharged_bytes, allocated - charged_bytes)

    start_tracing()
    sys.setprofile(on_profile_event)
    try:
        result = run_request(MACHINE, keyspace, command)
    finally:
        sys.setprofile(None)
        tracemalloc.stop()
    return MeasuredCost(
        keyspace.total_cost, calls // 2, allocated, uncharged_bytes, keyspace.growth_bytes, result
    )


def sample_costs(name: str, seed: int = 0) -> Iterator[tuple[Case, MeasuredCost]]:
    """Yield distinct random cases of the command *name*, with their costs."""
    seen: set[RawCommand] = set()
    for key in KEYS:
        for sample in range(SAMPLES_PER_KEY):
            case = Case(name, key, seed * SAMPLES_PER_KEY + sample)
            if (raw_command := case.raw_command(SMALL_SCALE)) not in seen:
                seen.add(raw_command)
                cost = measure_cost(decode_and_timestamp(raw_command))
                yield case, cost
                if isinstance(cost.result, Failure) and cost.result.text == WRONG_TYPE:
                    break


def costliest_cases(samples: list[tuple[Case, MeasuredCost]]) -> list[Case]:
    """Return the command that takes the most bytes, and the one that takes the most calls."""
    by_bytes = max(samples, key=lambda sample: sample[1].allocated_bytes)
    by_calls = max(
        samples, key=lambda sample: (sample[0].key.endswith(b"many"), sample[1].python_calls)
    )
    return [*dict.fromkeys((by_bytes[0], by_calls[0]))]


def repeating_requests(case: Case) -> Iterator[Command]:
    """Yield a transaction that repeats *case*, and the effects of a script that does."""
    command = decode_and_timestamp(case.raw_command(SMALL_SCALE))
    key = case.key.decode()
    if COMMANDS[case.name].is_read:
        yield pack_conditional_transaction([], [command] * REPEATS)
        return
    # The second repetition sees the effects of the first. The last sees a fresh copy of the key.
    refill = ("COPY", "kept", key, "REPLACE")
    commands = [("COPY", key, "kept"), *[command] * (REPEATS - 1), refill, command]
    yield pack_conditional_transaction([], commands)
    script = ScriptKeyspace(MACHINE, populated_state())
    for script_command in commands:
        script.apply(script_command)
    yield pack_script_effects(("done",), script.merged_writes()[0])
