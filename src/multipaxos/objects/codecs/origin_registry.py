"""
Remembers the origins of the objects that a ``ReplicatedDict`` has returned, while they are in use.

A later write of an object puts its unknown fields back.
"""

import gc
import sys
import weakref
from collections import Counter
from collections.abc import Iterable
from functools import partial
from itertools import chain
from typing import Any

from multipaxos.objects.codecs.introspection import reachable_objects
from multipaxos.objects.codecs.origins import StoredOrigin

SWEEP_BYTES_MIN = 250_000
"""About this much is registered between two sweeps, or as much as is in use if that is more."""
_OBJECT_BYTES = 100
"""A rough size for an object, without its strings."""


class _ValueIds(set[int]):
    """The ids of the values that were read from one key. The origins of these values keep it."""


class OriginRegistry:
    """
    The objects from values with unknown fields that the program still refers to.

    An object has an entry only while it is alive, so no other object can have its id.
    Threads share the registry without a lock, since each step is one operation of a built-in type.
    """

    def __init__(self) -> None:
        self.entries: dict[int, tuple[object, StoredOrigin]] = {}
        """Each object, or if possible a weak reference to it, with its origin, by id."""
        self._value_ids = weakref.WeakValueDictionary[str, _ValueIds]()
        self._bytes_until_sweep = SWEEP_BYTES_MIN

    def remember(self, objects: Iterable[tuple[object, StoredOrigin]], json_bytes: int) -> None:
        """Remember the origins of these *objects*, whose JSON has about *json_bytes*."""
        if self._bytes_until_sweep < 0:
            self._sweep()
        self._bytes_until_sweep -= json_bytes
        for instance, origin in objects:
            if origin.key and not origin.path:
                origin.value_ids = self._value_ids.setdefault(origin.key, _ValueIds())
                origin.value_ids.add(id(instance))
            reference = instance
            if type(instance).__weakrefoffset__:
                reference = weakref.ref(instance, partial(self.entries.pop, id(instance)))
            self.entries.setdefault(id(instance), (reference, origin))
            self._bytes_until_sweep -= _OBJECT_BYTES

    def has_value_from(self, key: str) -> bool:
        """Return whether the program still has a value from *key* that had unknown fields."""
        for object_id in [*self._value_ids.get(key, ())]:
            entry = self.entries.get(object_id)
            if entry and entry[1].key == key and not entry[1].path:
                is_weak = id(entry[0]) != object_id
                if is_weak or _find_live_ids([entry[0]], [object_id]):
                    return True
        return False

    def _sweep(self) -> None:
        """Drop the objects that only their entries keep alive."""
        self._bytes_until_sweep = SWEEP_BYTES_MIN
        strongly_held = {
            object_id: entry
            for object_id, entry in self.entries.copy().items()
            if id(entry[0]) == object_id
        }
        # Keep no intermediate result in a variable: that would raise the reference counts.
        objects = [
            *reachable_objects([instance for instance, _ in strongly_held.values()])[0].values()
        ]
        live_ids = _find_live_ids(objects, strongly_held)
        for object_id in strongly_held.keys() - live_ids:
            self.entries.pop(object_id, None)
        size = _OBJECT_BYTES * max(len(live_ids), len(self.entries))
        self._bytes_until_sweep = max(SWEEP_BYTES_MIN, size)


def _find_live_ids(objects: list[object], strongly_held: Iterable[int]) -> set[int]:
    """
    Return the ids of the *objects* in use. The registry refers once to each *strongly_held* id.

    As in Python's garbage collector, an object is in use if it has more references than these
    objects account for, or if an object in use refers to it. So a cycle alone keeps nothing.
    """
    objects.append(object())  # Its count shows how many references this function causes.
    # This is one call of a built-in, so that no other thread changes the objects meanwhile.
    counts_and_referents: list[Any] = [
        *chain(map(sys.getrefcount, objects), map(gc.get_referents, objects))
    ]
    counts = counts_and_referents[: len(objects)]
    referents = dict(zip(map(id, objects), counts_and_referents[len(objects) :], strict=True))
    referent_ids = map(id, chain.from_iterable(referents.values()))
    internal_references = Counter(chain(strongly_held, referent_ids))
    baseline = counts[-1]
    pairs = zip(referents, counts, strict=True)
    pending = [
        object_id for object_id, count in pairs if count > baseline + internal_references[object_id]
    ]
    live_ids = set()
    while pending:
        object_id = pending.pop()
        if object_id not in live_ids:
            live_ids.add(object_id)
            pending += map(id, referents.get(object_id, ()))
    return live_ids


ORIGIN_REGISTRY = OriginRegistry()
"""Shared, since an object may outlive the client that read it, and be written through another."""
