"""Remembers the origins of the objects that typed dicts have handed out, while they are in use."""

import gc
import sys
import weakref
from collections import Counter
from collections.abc import Iterable
from functools import partial
from itertools import chain
from typing import Any

from multipaxos.client.codecs.objects import reachable
from multipaxos.client.codecs.origins import Origin

SWEEP_BYTES_MIN = 250_000
"""About this much is handed out between two sweeps, or as much as is in use if that is more."""
_OBJECT_BYTES = 100
"""A rough size for an object, without its texts."""


class Memory:
    """
    The objects from values with unknown fields that the program still refers to.

    An object has an entry only while it is alive, so no other object can have its identity.
    Threads share a memory without a lock, since each step is one operation of a built-in type.
    """

    def __init__(self) -> None:
        self.entries: dict[int, tuple[object, Origin]] = {}
        """Each object with its origin, by identity. A weak reference stands for it if possible."""
        self._bytes_until_sweep = SWEEP_BYTES_MIN

    def remember(self, objects: Iterable[tuple[object, Origin]], text_bytes: int) -> None:
        """Remember the origins of these *objects*, whose JSON has about *text_bytes*."""
        if self._bytes_until_sweep < 0:
            self._sweep()
        self._bytes_until_sweep -= text_bytes
        for part, origin in objects:
            holder = part
            if type(part).__weakrefoffset__:
                holder = weakref.ref(part, partial(self.entries.pop, id(part)))
            self.entries.setdefault(id(part), (holder, origin))
            self._bytes_until_sweep -= _OBJECT_BYTES

    def _sweep(self) -> None:
        """Drop the objects that only their entries keep alive."""
        self._bytes_until_sweep = SWEEP_BYTES_MIN
        held = {one: entry for one, entry in self.entries.copy().items() if id(entry[0]) == one}
        objects = [*reachable([part for part, _ in held.values()])[0].values()]
        in_use = _in_use(objects, held)
        for one in held.keys() - in_use:
            self.entries.pop(one, None)
        size = _OBJECT_BYTES * max(len(in_use), len(self.entries))
        self._bytes_until_sweep = max(SWEEP_BYTES_MIN, size)


def _in_use(objects: list[object], held: Iterable[int]) -> set[int]:
    """
    Return the ids of what the program can reach of *objects*. The *held* ones have an entry.

    As in Python's garbage collector, an object is in use if it has more references than these
    objects account for, or if an object in use refers to it. So a cycle alone keeps nothing.
    """
    objects.append(object())  # Its count shows how many references this function causes.
    # This is one call of a built-in, so that no other thread changes the objects meanwhile.
    facts: list[Any] = [*chain(map(sys.getrefcount, objects), map(gc.get_referents, objects))]
    counts = facts[: len(objects)]
    parts = dict(zip(map(id, objects), facts[len(objects) :], strict=True))
    explained = Counter(chain(held, map(id, chain.from_iterable(parts.values()))))
    pairs = zip(parts, counts, strict=True)
    pending = [one for one, count in pairs if count > counts[-1] + explained[one]]
    in_use = set()
    while pending:
        if (one := pending.pop()) not in in_use:
            in_use.add(one)
            pending += map(id, parts.get(one, ()))
    return in_use


MEMORY = Memory()
"""All dicts share it, since an object may outlive its dict, and go to any other."""
