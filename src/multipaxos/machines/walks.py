"""
Reads that visit all keys, split into steps so that the server can do other work in between.

They return the same results as the commands do when run at once.
"""

from bisect import bisect_left
from collections.abc import Callable, Collection, Generator, Iterable, Iterator
from itertools import islice
from typing import TypeAlias, TypeVar
from zlib import crc32

from multipaxos.machines.dictionary import FirstDictionary
from multipaxos.machines.expiry import Entries, text_at, with_values
from multipaxos.machines.patterns import matcher
from multipaxos.machines.pipelines import READS, commands_of, inner
from multipaxos.machines.register import Register
from multipaxos.machines.sizes import REPLY_CHARACTERS_MAX, TOO_LONG, characters_of
from multipaxos.machines.state_machine import (
    Command,
    Failure,
    Result,
    StateMachine,
    apply_safely,
)
from multipaxos.machines.strings import scan_part

T = TypeVar("T")

Steps: TypeAlias = Generator[None, None, T]
"""A generator that yields after each step, and returns the result."""

WALKING = frozenset({"KEYS", "GETPREFIX", "SCAN", "RANDOMKEY"})
"""The dictionary's commands that look at all keys."""
MAY_WALK = WALKING | {READS}
"""The command names for which :func:`is_walk` may be true."""

KEYS_TOGETHER = 1000
"""The keys visited in one step, which then takes less than a millisecond."""
SORTED_TOGETHER = 4000
"""The approximate number of keys sorted in one step."""
SAMPLED = 100
"""One key in this many is sampled to find the boundaries of the parts."""
GROUP_BITS = 12
"""The number of scan groups, as a power of 2. With a million keys, each group has 250."""


def is_walk(machine: StateMachine, command: Command) -> bool:
    """Tell whether *command* is a read of *machine*, or a pipeline of reads, that takes steps."""
    return (
        command[0] in MAY_WALK
        and isinstance(inner(machine), FirstDictionary | Register)
        and any(one[0] in WALKING for one in commands_of(command))
    )


def scans(command: Command) -> bool:
    """Tell whether the walk *command* needs the keys in scan order."""
    return any(one[0] == "SCAN" for one in commands_of(command))


class ScanOrder:
    """
    A dictionary's keys, grouped in the order in which SCAN visits them.

    It starts with the keys of one *state* and is told of all keys named later, so it has every key
    that existed at any time since. State: the groups; the keys *left* to be grouped; those that
    came *later*; and how many were *named* since.
    """

    def __init__(self, state: Entries) -> None:
        """Begin with the keys of *state*; nothing is looked at yet."""
        self._state = state
        self._groups: list[list[str]] = [[] for _ in range(2**GROUP_BITS)]
        self._left: Iterator[str] | None = iter(state)
        self._later: set[str] = set()
        self._named = 0

    @property
    def is_outgrown(self) -> bool:
        """Whether it may hold so many deleted keys that it is worth rebuilding."""
        return self._named > len(self._state) + KEYS_TOGETHER

    def add(self, keys: Collection[str]) -> None:
        """Record *keys* that were set, or may have been."""
        self._named += len(keys)
        new = [key for key in keys if key not in self._state and key not in self._later]
        self._later.update(new)
        self._put(new)

    def complete(self) -> Steps[None]:
        """Put all keys into their groups. Several walks may share this work."""
        while self._left is not None:
            keys = list(islice(self._left, KEYS_TOGETHER))
            self._put(keys)
            if not keys:
                self._left = None
            yield

    def between(self, begin: int, end: int) -> Iterator[list[str]]:
        """Yield the keys with checksums from *begin* up to, but excluding, *end*, in groups."""
        shift = 32 - GROUP_BITS
        for number in range(begin >> shift, (end - 1 >> shift) + 1):
            group = self._groups[number]
            is_cut = begin > number << shift or end < number + 1 << shift
            yield [k for k in group if begin <= crc32(k.encode()) < end] if is_cut else group

    def _put(self, keys: Iterable[str]) -> None:
        groups, shift = self._groups, 32 - GROUP_BITS
        for key in keys:
            groups[crc32(key.encode()) >> shift].append(key)


def walk(  # noqa: PLR0911 - a case for each command
    machine: StateMachine, state: Entries, command: Command, *, time: int, order: ScanOrder | None
) -> Steps[Result]:
    """
    Return the result of the walk *command* on *state* at *time*.

    If the command :func:`scans`, *order* must have at least all keys of the state.
    """
    if command[0] == READS:
        results: list[Result] = []
        room = REPLY_CHARACTERS_MAX
        for one in commands_of(command):
            if room < 0:
                return TOO_LONG
            results.append((yield from walk(machine, state, one, time=time, order=order)))
            room -= characters_of(results[-1])
            yield
        return tuple(results)
    fault = machine.refusal(command)
    if fault is not None:
        return Failure(fault)

    def is_there(key: str) -> bool:
        return text_at(time, state.get(key)) is not None

    match command:
        case ("KEYS", pattern):
            return tuple((yield from _keys(state, matcher(pattern), time)))
        case ("GETPREFIX", prefix):
            keys = yield from _keys(state, lambda key: key.startswith(prefix), time)
            return with_values(time, state, keys)
        case ("SCAN", *arguments):
            assert order is not None, "whoever scans has an order"
            return (yield from _scan(state, tuple(arguments), is_there, order))
        case ("RANDOMKEY", *draw):
            key = yield from _any_key(state, int(draw[0]) if draw else 0)
            return key if key is not None and is_there(key) else None
        case _:
            return apply_safely(machine.at(time), state, command)[1]


def _keys(state: Entries, matches: Callable[[str], object], time: int) -> Steps[list[str]]:
    found: list[str] = []
    left = iter(state.items())
    while entries := list(islice(left, KEYS_TOGETHER)):
        keys = [
            key for key, entry in entries if type(entry) is str or text_at(time, entry) is not None
        ]
        found += filter(matches, keys)
        yield
    return (yield from in_order(found))


def _scan(
    state: Entries, arguments: Command, is_there: Callable[[str], bool], order: ScanOrder
) -> Steps[Result]:
    yield from order.complete()
    part = scan_part(len(state), arguments)
    found: list[str] = []
    for group in order.between(part.begin, part.end):
        found += [key for key in group if part.matches(key) and is_there(key)]
        yield
    return part.next_cursor, tuple((yield from in_order(found)))


def _any_key(state: Entries, draw: int) -> Steps[str | None]:
    left = iter(state)
    nearest: list[tuple[int, str]] = []
    while keys := list(islice(left, KEYS_TOGETHER)):
        nearest = [min([*nearest, *((crc32(key.encode()) ^ draw, key) for key in keys)])]
        yield
    return nearest[0][1] if nearest else None


def in_order(texts: list[str]) -> Steps[list[str]]:
    """
    Return *texts* sorted, in steps; this consumes the list.

    Chunks are sorted first. Sampled boundaries then cut all chunks, and the items between two
    boundaries are sorted separately (Shi and Schaeffer, Parallel sorting by regular sampling,
    1992).
    """
    samples = sorted(texts[::SAMPLED])
    borders = ["", *samples[SORTED_TOGETHER // SAMPLED :: SORTED_TOGETHER // SAMPLED]]
    # Shrink the lists gradually: freeing a million strings at once would also take too long.
    runs = []
    while texts:
        runs.append(sorted(texts[-SORTED_TOGETHER:]))
        del texts[-SORTED_TOGETHER:]
        yield
    parts = []
    while borders:
        border = borders.pop()
        part: list[str] = []
        for run in runs:
            begin = bisect_left(run, border)
            part += run[begin:]
            del run[begin:]
        parts.append(sorted(part))
        yield
    ordered: list[str] = []
    while parts:
        ordered += parts.pop()
        yield
    return ordered
