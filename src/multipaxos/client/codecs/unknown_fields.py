"""
Puts unknown fields back into the JSON that is written.

1. An object that was read keeps its own unknown fields, wherever it is written.
2. A new object inherits from the object of its class whose place it takes.
3. In a list or a set, nothing inherits. If an element with unknown fields is gone, and a new
   element may be its copy, the write is refused.
4. A field that would change the decoded value is left out.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any, NamedTuple

import msgspec

from multipaxos.client.codecs.objects import Contents
from multipaxos.client.codecs.origins import Origin, Path, Step, is_list, parse, parts_in, unwrapped
from multipaxos.client.codecs.plain import Codec


class _Owner(NamedTuple):
    """The JSON *tree* at *path* in a written value, which gets the fields of *origin*."""

    path: Path
    tree: Any
    origin: Origin


class Writer:
    """Completes the values of one commit. *origins* has the objects that were read, by identity."""

    def __init__(self, origins: Mapping[int, Origin]) -> None:
        self._origins = origins
        self._written: set[object] = set()
        """The identities of the origins whose fields have a place."""
        self._at_risk: list[tuple[str, Origin]] = []
        """The lists that have got a new element, with their keys."""
        self.new_parts: list[tuple[Origin, dict[Step, Origin]]] = []
        """The parts that the objects that were read have once the commit is made."""

    def complete(self, key: str, value: Any, text: str, codec: Codec, old: Origin | None) -> str:
        """Return *text*, the JSON of *value*, with its unknown fields. It replaces *old*."""
        tree, owners = parse(text), []

        def visit(value: Any, tree: Any, path: Path, old: Origin | None) -> Origin:
            own = self._origins.get(id(value))
            origin = own or (old if old and _may_inherit(value, tree, old) else Origin())
            if not origin.is_certain:
                raise _loss(
                    key, origin, "decoding changes its list or set, so its owner is unclear"
                )
            if origin.fields:
                owners.append(_Owner(path, tree, origin))
                self._written.add(origin.identity)
            if not ((parts := parts_in(value, tree)) or origin.parts):
                return origin
            places = origin.parts
            if is_list(value, tree):
                places = {}
                if any(id(part) not in self._origins for part in parts.values()):
                    self._at_risk.append((key, origin))
            new = {at: visit(parts[at], tree[at], (*path, at), places.get(at)) for at in parts}
            new = {step: part for step, part in new.items() if part.has_fields}
            if own:
                self.new_parts.append((own, new))
            return replace(origin, kind=type(value), parts=new)

        visit(unwrapped(value), tree, (), old)
        return _Draft(key, tree, codec, owners).completed() if owners else text

    def check_lists(self) -> None:
        """Raise ValueError if an element that may still be there would lose its fields."""
        for key, origin in self._at_risk:
            for owner in origin.owners():
                if owner.identity not in self._written:
                    raise _loss(
                        key,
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
        f"here: {reason}. To drop the field on purpose, delete the key, and then assign a deep copy"
    )


class _Draft:
    """The JSON *tree* for *key*, whose *owners* get the fields that do not change the value."""

    def __init__(self, key: str, tree: Any, codec: Codec, owners: list[_Owner]) -> None:
        self._key, self._tree, self._codec, self._owners = key, tree, codec, owners
        self._bare_text = self._text()
        self._bare_value = codec.decode(key, self._bare_text)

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
        value = self._codec.decode(self._key, self._text())
        if Contents(value).fields == Contents(self._bare_value).fields:
            return set()
        values = value, self._bare_value, self._codec.decode(self._key, self._bare_text)
        full, bare, bare_again = (parse(self._codec.dump(one)) for one in values)
        # What differs at each decoding, such as a time stamp, is not the fault of a field.
        changes = {*_differences(full, bare)} - {*_differences(bare, bare_again)}
        # An object may have come to a dict whose type knows its fields, as Any does.
        moved = (owner for owner in self._owners if owner.origin.key != self._key)
        return changes - {(*owner.path, step) for owner in moved for step in owner.origin.fields}

    def _text(self) -> str:
        return msgspec.json.encode(self._tree).decode()


def _remove(step: Step, owners: list[_Owner]) -> None:
    for owner in owners:
        owner.tree.pop(step, None)


def _differences(one: Any, other: Any, path: Path = ()) -> Iterator[Path]:
    if isinstance(one, list) and isinstance(other, list):
        one, other = dict(enumerate(one)), dict(enumerate(other))
    if isinstance(one, dict) and isinstance(other, dict):
        for step in one.keys() | other.keys():
            yield from _differences(one.get(step, ...), other.get(step, ...), (*path, step))
    elif one != other:
        yield path
