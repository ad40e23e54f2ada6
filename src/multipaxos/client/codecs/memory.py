"""Remembers the origins of the objects that a dict has handed out."""

import weakref
from collections import deque
from collections.abc import Iterable

from multipaxos.client.codecs.origins import Origin

HANDED_OUT_MAX = 10_000
"""A dict remembers at least this many of the objects with unknown fields that it has handed out."""


class Memory:
    """
    The objects that one dict has handed out, from values with unknown fields.

    An object is in *origins* only while it is alive, so no other object can have its identity.
    Threads share a memory without a lock, since each step is one operation of a built-in type.
    """

    def __init__(self, in_use: set[weakref.ref["Memory"]]) -> None:
        """Join *in_use*, the memories of one store's dicts, once there is something to remember."""
        self._in_use = in_use
        self.origins: dict[int, Origin] = {}
        self.forgotten: dict[str, set[type]] = {}
        """The classes of the objects whose unknown fields it had to forget, by their keys."""
        self._newest: deque[object] = deque()
        self._older: deque[object] = deque()
        """Older objects that have unknown fields, and allow no weak reference."""

    def remember(self, objects: Iterable[tuple[object, Origin]]) -> None:
        """Remember the origins of these *objects*."""
        for part, origin in objects:
            if not self.origins:
                self._in_use.add(weakref.ref(self, self._in_use.discard))
            if id(part) not in self.origins:
                self.origins[id(part)] = origin
                self._newest.append(part)
            if len(self._newest) > HANDED_OUT_MAX:
                self._retire(self._newest.popleft())

    def check_write(self, key: str, new_objects: Iterable[object]) -> None:
        """Raise ValueError if one of the *new_objects* may be a forgotten object of *key*."""
        if (kinds := self.forgotten.get(key)) and not kinds.isdisjoint(map(type, new_objects)):
            raise ValueError(
                f"writing the value of {key!r} might drop fields that its class lacks here: the "
                f"dict has handed out over {HANDED_OUT_MAX:,} objects with such fields, and has "
                "forgotten one of this key. Read and write the key in one atomic function"
            )

    def _retire(self, part: object) -> None:
        origin = self.origins.get(id(part))
        if type(part).__weakrefoffset__:
            weakref.finalize(part, self.origins.pop, id(part), None)
        elif origin and origin.fields:
            self._older.append(part)
        else:
            self.origins.pop(id(part), None)
        if len(self._older) > HANDED_OUT_MAX:
            oldest = self._older.popleft()
            self.forgotten.setdefault(self.origins[id(oldest)].key, set()).add(type(oldest))
            del self.origins[id(oldest)]
