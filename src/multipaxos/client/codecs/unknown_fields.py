"""
Puts unknown fields back into the JSON that is written.

1. An object that was read keeps its own unknown fields, wherever it is written.
2. A new object inherits from the object of its class whose place it takes, unless that object
   has moved elsewhere in the value.
3. If a new list has only new elements, and begins exactly like the list that it replaces, they
   inherit by position. In any other list or set, nothing inherits. If an element with unknown
   fields is gone, and a new element may be its copy, the write is refused.
4. A field that would change the decoded value is left out.
"""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import cached_property
from typing import Any, NamedTuple

import msgspec

from multipaxos.client.codecs.memory import MEMORY
from multipaxos.client.codecs.objects import reachable
from multipaxos.client.codecs.origins import (
    NESTED,
    Origin,
    Path,
    Step,
    elements_in,
    is_list,
    parse,
    parts_in,
    unwrapped,
)
from multipaxos.client.codecs.pairing import Experiment
from multipaxos.client.codecs.plain import Codec, Reading

NO_FIELDS = Origin()
"""The origin of each object that is known to have no unknown fields."""


class _Owner(NamedTuple):
    """The JSON *tree* at *path* in a written value, which gets the fields of *origin*."""

    path: Path
    tree: Any
    origin: Origin


class Ledger:
    """The origins of the objects that one run of an atomic function has read."""

    def __init__(self) -> None:
        self.entries: dict[int, tuple[object, Origin]] = {}
        """Each object with its origin, by identity."""
        self.has_fields = False
        """Whether the run has come across an unknown field."""

    def __contains__(self, identity: object) -> bool:
        return identity in self.entries or identity in MEMORY.entries

    def origin(self, part: object) -> Origin | None:
        """Return the origin of *part*, in this run or before; None if it is a new object."""
        entry = self.entries.get(id(part)) or MEMORY.entries.get(id(part))
        return entry[1] if entry else None

    def note(self, objects: Iterable[object]) -> None:
        """Note that the *objects* have no unknown fields."""
        self.entries |= {id(part): (part, NO_FIELDS) for part in objects}

    def note_reading(self, reading: Reading) -> None:
        """Note the objects of a value that was just decoded."""
        self.note(reading.contents.objects if reading.contents else ())
        if reading.origins:
            self.entries |= {id(part): (part, origin) for part, origin in reading.origins}
            self.has_fields = True

    def lasting(self) -> Iterator[tuple[object, Origin]]:
        """Yield the entries that are worth remembering after the run."""
        for part, origin in self.entries.values():
            if origin is not NO_FIELDS and not origin.is_inherited:
                yield part, origin

    def adopt(self, copies: Mapping[int, object]) -> None:
        """Let the *copies* of arguments stand for their originals, whose ids are the keys."""
        for original, part in copies.items():
            if entry := MEMORY.entries.get(original):
                self.entries[id(part)] = part, entry[1]
                self.has_fields = True


class Writer:
    """Finds the unknown fields for *value*, which has taken the *place* of the value of *key*."""

    def __init__(self, key: str, value: Any, codec: Codec, place: Origin, ledger: Ledger) -> None:
        self.key = key
        self._value, self._codec, self._place, self._ledger = unwrapped(value), codec, place, ledger
        self._text = ""
        self.owners: list[_Owner] = []
        self.at_risk: list[Origin] = []
        """The lists that have got a new element."""
        self._updates: list[tuple[Origin, Origin]] = []
        """The origin of each object that was read, before and after the commit."""
        self._newcomers: list[tuple[object, Origin]] = []
        """The new lists and elements, which count as read once the commit is made."""

    @property
    def has_fields(self) -> bool:
        """Whether the value, or the one that it replaces, has unknown fields."""
        return self._place.has_fields or any(origin.has_fields for origin in self._origins)

    def settle(self) -> Origin:
        """Let the new objects keep what they inherit here, wherever they go; return the origin."""
        if self._ledger.origin(self._value) is self._place:
            return self._place
        if self._place.has_fields or self._ledger.has_fields:
            tree = parse(self._codec.dump(self._value))
            if isinstance(tree, NESTED):
                return self._settle(self._value, tree, self._root(tree))
        self._ledger.note(reachable(self._value, skipped=self._ledger)[0].values())
        return NO_FIELDS

    def complete(self, text: str) -> str:
        """Return *text*, the JSON of the value, with its unknown fields."""
        tree, self._text = parse(text), text
        self._visit(self._value, tree, (), self._root(tree))
        if self.owners:
            self._text = _Draft(self.key, tree, self._codec, self.owners).completed()
        return self._text

    def conclude(self) -> None:
        """Let the next write of these objects start from this one, which has taken effect."""
        for origin, after in self._updates:
            origin.parts = after.parts
            origin.elements = after.elements
        for owner in self.owners:
            owner.origin.written_as[self.key] = self.key, hash(self._text), owner.path
        MEMORY.remember(self._newcomers, len(self._text))

    @cached_property
    def _origins(self) -> list[Origin]:
        """The origins of those objects in the value that are not new."""
        return [*filter(None, map(self._ledger.origin, reachable(self._value)[0].values()))]

    @cached_property
    def _taken(self) -> set[object]:
        """The identities of the origins whose fields stay with their own objects in the value."""
        return {one for origin in self._origins if origin.fields for one in origin.identities}

    def _root(self, tree: Any) -> Origin:
        return self._place if _may_inherit(self._value, tree, self._place) else NO_FIELDS

    def _inherited(self, part: object, tree: Any, old: Origin | None) -> Origin:
        """Return the origin for the new object *part*, which is where *old* was."""
        if old is None or (old.fields and old.identity in self._taken):
            return NO_FIELDS
        return old if _may_inherit(part, tree, old) else NO_FIELDS

    def _is_copy(self, value: object, tree: Any, old: Origin) -> bool:
        """Tell whether the list *value* has only new elements, and begins exactly like *old*."""
        own = self._ledger.origin(value)
        if isinstance(value, list) and own is not None and not own.is_inherited:
            return False  # It was changed in place, so it replaces no list.
        if not old.elements or any(map(self._ledger.origin, parts_in(value, tree).values())):
            return False
        return elements_in(value, tree)[: len(old.elements)] == old.elements

    def _settle(self, value: object, tree: Any, old: Origin) -> Origin:
        """Enter the new object *value* in the ledger, as the heir of *old*."""
        origin = replace(old, kind=type(value), parts={}, is_inherited=True)
        if is_list(value, tree) and not self._is_copy(value, tree, old):
            # The commit checks both the elements that it has, and those that it has replaced.
            elements = (
                *old.parts.values(),
                *map(self._ledger.origin, parts_in(value, tree).values()),
            )
            origin.parts = {id(one): one for one in elements if one and one.has_fields}
        else:
            for step, part in parts_in(value, tree).items():
                if (own := self._ledger.origin(part)) is None:
                    inherited = self._inherited(part, tree[step], old.parts.get(step))
                    own = self._settle(part, tree[step], inherited)
                if own.has_fields:
                    origin.parts[step] = own
        self._ledger.entries[id(value)] = value, origin
        return origin

    def _visit(self, value: object, tree: Any, path: Path, origin: Origin) -> Origin:
        """Find the owners in *value*; return its *origin* as that will be after the write."""
        if origin.doubt:
            reason = "decoding reorders or merges the elements, so its owner is unclear"
            raise _loss(self.key, origin.doubt, reason)
        if origin.fields:
            self.owners.append(_Owner(path, tree, origin))
        if not ((parts := parts_in(value, tree)) or origin.parts):
            return origin
        has_elements = is_list(value, tree)
        inherits = not has_elements or self._is_copy(value, tree, origin)
        places = origin.parts if inherits else {}
        after = replace(origin, kind=type(value), parts={})
        new = []
        for step, part in parts.items():
            own = self._ledger.origin(part)
            before = own or self._inherited(part, tree[step], places.get(step))
            if (written := self._visit(part, tree[step], (*path, step), before)).has_fields:
                after.parts[step] = written
            if has_elements and not own:
                new.append((part, replace(written)))
        after.elements = elements_in(value, tree) if has_elements and after.parts else ()
        if new:
            self.at_risk.append(origin)
            # An heir stays new, or a constant would take its fields to other keys.
            self._newcomers += () if inherits else new
        if origin is self._ledger.origin(value) and origin is not NO_FIELDS:
            self._updates.append((origin, after))
        elif after.has_fields and not inherits:
            self._newcomers.append((value, after))
        return after


def check_heirs(writers: list[Writer]) -> None:
    """Raise ValueError if a new object would take what it has inherited to several places."""
    seen = set()
    for origin in (owner.origin for writer in writers for owner in writer.owners):
        if origin.is_inherited and id(origin) in seen:
            raise ValueError(
                f"a new object has inherited {origin.first_field()} at {origin.key!r}, "
                "and would be written to several places: give each place its own copy"
            )
        seen.add(id(origin))


def check_lists(writers: list[Writer], deleted: set[str]) -> None:
    """
    Raise ValueError if an element that may still be there would lose its fields in this commit.

    A list that returns to one of the keys that were *deleted* starts afresh.
    """
    kept = (owner.origin for writer in writers for owner in writer.owners)
    written = {identity for origin in kept for identity in origin.identities}
    for writer in writers:
        for owner in (owner for origin in writer.at_risk for owner in origin.owners()):
            starts_afresh = owner.key == writer.key and owner.key in deleted
            if not (owner.identity in written or starts_afresh):
                raise _loss(
                    writer.key,
                    owner,
                    "its object has left a list or a set, and a new element may be a copy of "
                    "it. Read the value and change the object in place, or remove the object "
                    "in a write of its own",
                )


def _may_inherit(value: object, tree: object, old: Origin) -> bool:
    if is_list(value, tree):
        return not old.fields
    return isinstance(value, old.kind) or issubclass(old.kind, type(value))


def _loss(key: str, origin: Origin, reason: str) -> ValueError:
    return ValueError(
        f"writing the value of {key!r} would drop {origin.first_field()}, which its class lacks "
        f"here: {reason}. To drop the field on purpose, pop the key and assign a deep copy, both "
        "in one atomic function"
    )


class _Draft:
    """The JSON *tree* for *key*, whose *owners* get the fields that do not change the value."""

    def __init__(self, key: str, tree: Any, codec: Codec, owners: list[_Owner]) -> None:
        self._key, self._tree, self._owners = key, tree, owners
        self._experiment = Experiment(codec, key, self._text())

    def completed(self) -> str:
        """Return the final JSON. Raises ValueError if the type forbids one of the fields."""
        groups: dict[tuple[int, Step], list[_Owner]] = {}
        for owner in self._owners:
            for step, field in owner.origin.fields.items():
                if isinstance(owner.tree, dict) and step not in owner.tree:
                    owner.tree[step] = field
                    groups.setdefault((len(owner.path), step), []).append(owner)
                elif step == len(owner.tree):
                    owner.tree.append(field)  # A record that is stored as an array.
        if not self._is_unchanged():
            for (_, step), owners in groups.items():
                _remove(step, owners)
            for (_, step), owners in groups.items():
                self._add_where_harmless(step, owners)
        return self._text()

    def _is_unchanged(self) -> bool:
        try:
            return not self._changes()
        except ValueError:
            if any(owner.origin.key != self._key for owner in self._owners):
                raise  # The type of this dict may forbid the fields that an object has brought.
            return False

    def _add_where_harmless(self, step: Step, owners: list[_Owner]) -> None:
        for owner in owners:
            owner.tree[step] = owner.origin.fields[step]
        # A validator may raise anything if it gets only one of two fields that belong together.
        with suppress(Exception):
            changed = {path[: len(owners[0].path)] for path in self._changes()}
            _remove(step, [owner for owner in owners if owner.path in changed])
            if not (changed and self._changes()):
                return
        _remove(step, owners)

    def _changes(self) -> set[Path]:
        """Return the places where the fields that were added change the decoded value."""
        changes = self._experiment.changes(self._tree)
        # An object may have come to a dict whose type knows its fields, as Any does.
        moved = (owner for owner in self._owners if owner.origin.key != self._key)
        return changes - {(*owner.path, step) for owner in moved for step in owner.origin.fields}

    def _text(self) -> str:
        return msgspec.json.encode(self._tree).decode()


def _remove(step: Step, owners: list[_Owner]) -> None:
    for owner in owners:
        owner.tree.pop(step, None)
