"""
Preserves *unknown fields*: stored JSON fields that the program's classes do not declare.

Each decoded object has an origin, which records where it was stored, and its unknown fields. An
object without an origin is *new*. When a ``ReplicatedDict`` writes a value, these rules apply:

1. An object that was read keeps its own unknown fields, wherever it is written.
2. A new object inherits from the object of its class whose place it takes, unless that object
   has moved elsewhere in the value. This needs an atomic function, and a key that was read: in that
   function, or into an object that the program still has.
3. If a new list has only new elements, and begins exactly like the list that it replaces, they
   inherit by position. In any other list or set, nothing inherits. If an element with unknown
   fields is gone, and a new element may be its copy, the write is refused.
4. A field that would change the decoded value is left out.

Rare cases:

- An object is written with the fields that it was read with, even if they have changed since.
- A new object still counts as new after it was written, so read it again before moving it.
- Outside an atomic function, a value that was stored without any unknown field counts as new.
- If a key is popped and assigned again, a list element that was replaced loses its fields.
- The next write drops a field that a validator has consumed, and dict entries that a class prunes.
- If decoding merges or reorders elements so that a field's owner is unclear, the write is refused.
- A value that refers to itself through an opaque object, such as a bound method, may never be
  freed.
"""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import cached_property
from typing import Any, NamedTuple

import msgspec

from multipaxos.objects.codecs.introspection import reachable_objects
from multipaxos.objects.codecs.origin_matching import TrialDecoder
from multipaxos.objects.codecs.origin_registry import ORIGIN_REGISTRY
from multipaxos.objects.codecs.origins import (
    JSON_CONTAINERS,
    JsonPath,
    PathStep,
    StoredOrigin,
    canonical_elements,
    child_objects,
    is_list,
    parse_json,
    unwrap_root_model,
)
from multipaxos.objects.codecs.untyped import Codec, DecodedValue

NO_UNKNOWN_FIELDS = StoredOrigin()
"""The origin of each object that is known to have no unknown fields."""


class _FieldOwner(NamedTuple):
    """The JSON *tree* at *path* in a written value, which gets the fields of *origin*."""

    path: JsonPath
    tree: Any
    origin: StoredOrigin


class OriginTable:
    """
    The origins of the objects that one attempt of a transaction has read.

    The origins from earlier transactions are in the process-wide ORIGIN_REGISTRY.
    """

    def __init__(self) -> None:
        self.entries: dict[int, tuple[object, StoredOrigin]] = {}
        """Each object with its origin, by identity."""
        self.has_unknown_fields = False
        """Whether the attempt has come across an unknown field."""

    def __contains__(self, identity: object) -> bool:
        return identity in self.entries or identity in ORIGIN_REGISTRY.entries

    def origin(self, child: object) -> StoredOrigin | None:
        """Return the origin of *child*, from this attempt or before; None if it is a new object."""
        entry = self.entries.get(id(child)) or ORIGIN_REGISTRY.entries.get(id(child))
        if entry is None:
            return None
        _, origin = entry
        return origin

    def add_without_unknown_fields(self, objects: Iterable[object]) -> None:
        """Note that the *objects* have no unknown fields."""
        self.entries |= {id(child): (child, NO_UNKNOWN_FIELDS) for child in objects}

    def add_decoded(self, decoded: DecodedValue) -> None:
        """Note the objects of a value that was just decoded."""
        if decoded.initial_copy:  # A record of the value's objects at the time of decoding.
            self.add_without_unknown_fields(decoded.initial_copy.objects)
        if decoded.origins:
            self.entries |= {id(child): (child, origin) for child, origin in decoded.origins}
            self.has_unknown_fields = True

    def entries_to_remember(self) -> Iterator[tuple[object, StoredOrigin]]:
        """Yield the entries that are worth remembering after the attempt."""
        for child, origin in self.entries.values():
            if origin is not NO_UNKNOWN_FIELDS and not origin.is_inherited:
                yield child, origin

    def add_copies(self, copies: Mapping[int, object]) -> None:
        """Give the *copies* of arguments the origins of their originals, whose ids are the keys."""
        for original, child in copies.items():
            if entry := ORIGIN_REGISTRY.entries.get(original):
                _, origin = entry
                self.entries[id(child)] = child, origin
                self.has_unknown_fields = True


class UnknownFieldRestorer:
    """Restores the unknown fields of *value*, which replaces a value with *replaced_origin*."""

    def __init__(
        self,
        key: str,
        value: Any,
        codec: Codec,
        replaced_origin: StoredOrigin,
        origin_table: OriginTable,
    ) -> None:
        self.key = key
        self._value = unwrap_root_model(value)  # Pydantic's RootModel.
        self._codec = codec
        self._replaced_origin = replaced_origin
        self._origin_table = origin_table
        self._text = ""
        self.field_owners: list[_FieldOwner] = []
        self.lists_with_new_elements: list[StoredOrigin] = []
        self._updates: list[tuple[StoredOrigin, StoredOrigin]] = []
        """The origin of each object that was read, before and after the commit."""
        self._new_objects: list[tuple[object, StoredOrigin]] = []
        """The new lists and elements, which count as read once the commit is made."""

    @property
    def has_unknown_fields(self) -> bool:
        """Whether the value, or the value that it replaces, has unknown fields."""
        if self._replaced_origin.has_unknown_fields:
            return True
        return any(origin.has_unknown_fields for origin in self._origins)

    def assign_origins(self) -> StoredOrigin:
        """Fix what the new objects inherit, in case they move later; return the value's origin."""
        if self._origin_table.origin(self._value) is self._replaced_origin:
            return self._replaced_origin
        if self._replaced_origin.has_unknown_fields or self._origin_table.has_unknown_fields:
            tree = parse_json(self._codec.dump(self._value))
            if isinstance(tree, JSON_CONTAINERS):
                return self._assign_origin(self._value, tree, self._root_origin(tree))
        new_objects, _ = reachable_objects(self._value, skipped=self._origin_table)
        self._origin_table.add_without_unknown_fields(new_objects.values())
        return NO_UNKNOWN_FIELDS

    def restore_fields(self, text: str) -> str:
        """Return *text*, the JSON of the value, with its unknown fields."""
        tree = parse_json(text)
        self._text = text
        self._visit(self._value, tree, (), self._root_origin(tree))
        if self.field_owners:
            self._text = _FieldMerger(self.key, tree, self._codec, self.field_owners).merge()
        return self._text

    def record_commit(self) -> None:
        """Update the origins after a commit, for the next write of the same objects."""
        for origin, origin_after in self._updates:
            origin.children = origin_after.children
            origin.elements = origin_after.elements
        for owner in self.field_owners:
            # A stored object's identity is its key, the hash of the key's JSON, and its path there.
            owner.origin.written_identities[self.key] = self.key, hash(self._text), owner.path
        ORIGIN_REGISTRY.remember(self._new_objects, len(self._text))

    @cached_property
    def _origins(self) -> list[StoredOrigin]:
        """The origins of those objects in the value that are not new."""
        objects, _ = reachable_objects(self._value)
        origins = map(self._origin_table.origin, objects.values())
        return [origin for origin in origins if origin is not None]

    @cached_property
    def _identities_in_use(self) -> set[object]:
        """The identities of the origins whose fields stay with their own objects in the value."""
        return {
            identity
            for origin in self._origins
            if origin.unknown_fields
            for identity in origin.identities
        }

    def _root_origin(self, tree: Any) -> StoredOrigin:
        if _may_inherit(self._value, tree, self._replaced_origin):
            return self._replaced_origin
        return NO_UNKNOWN_FIELDS

    def _inherited_origin(
        self, child: object, tree: Any, old_origin: StoredOrigin | None
    ) -> StoredOrigin:
        """Return the origin for the new object *child*, which is where *old_origin* was."""
        if old_origin is None:
            return NO_UNKNOWN_FIELDS
        if old_origin.unknown_fields and old_origin.identity in self._identities_in_use:
            return NO_UNKNOWN_FIELDS  # The old object has moved elsewhere in the value.
        return old_origin if _may_inherit(child, tree, old_origin) else NO_UNKNOWN_FIELDS

    def _is_copy(self, value: object, tree: Any, old_origin: StoredOrigin) -> bool:
        """Return whether the list *value* has only new elements, and begins like *old_origin*."""
        tracked_origin = self._origin_table.origin(value)
        was_read = tracked_origin is not None and not tracked_origin.is_inherited
        if isinstance(value, list) and was_read:
            return False  # It was changed in place, so it replaces no list.
        if not old_origin.elements:
            return False
        if any(map(self._origin_table.origin, child_objects(value, tree).values())):
            return False
        return canonical_elements(value, tree)[: len(old_origin.elements)] == old_origin.elements

    def _assign_origin(self, value: object, tree: Any, old_origin: StoredOrigin) -> StoredOrigin:
        """Add the new object *value* to the origin table, inheriting from *old_origin*."""
        origin = replace(old_origin, object_type=type(value), children={}, is_inherited=True)
        if is_list(value, tree) and not self._is_copy(value, tree, old_origin):
            # The commit checks both the list's own elements and the elements that it has replaced.
            elements = (
                *old_origin.children.values(),
                *map(self._origin_table.origin, child_objects(value, tree).values()),
            )
            origin.children = {
                id(element): element
                for element in elements
                if element and element.has_unknown_fields
            }
        else:
            for step, child in child_objects(value, tree).items():
                tracked_origin = self._origin_table.origin(child)
                if tracked_origin is None:
                    old_child = old_origin.children.get(step)
                    inherited = self._inherited_origin(child, tree[step], old_child)
                    tracked_origin = self._assign_origin(child, tree[step], inherited)
                if tracked_origin.has_unknown_fields:
                    origin.children[step] = tracked_origin
        self._origin_table.entries[id(value)] = value, origin
        return origin

    def _visit(
        self, value: object, tree: Any, path: JsonPath, origin: StoredOrigin
    ) -> StoredOrigin:
        """Collect the field owners in *value*; return its origin as it will be after the write."""
        if origin.ambiguous_collection:
            reason = "decoding reorders or merges the elements, so its owner is unclear"
            raise _field_loss_error(self.key, origin.ambiguous_collection, reason)
        if origin.unknown_fields:
            self.field_owners.append(_FieldOwner(path, tree, origin))
        children = child_objects(value, tree)
        if not (children or origin.children):
            return origin
        has_elements = is_list(value, tree)
        inherits = not has_elements or self._is_copy(value, tree, origin)
        inheritable = origin.children if inherits else {}
        origin_after = replace(origin, object_type=type(value), children={})
        new_elements = []
        for step, child in children.items():
            tracked_origin = self._origin_table.origin(child)
            origin_before = tracked_origin or self._inherited_origin(
                child, tree[step], inheritable.get(step)
            )
            written = self._visit(child, tree[step], (*path, step), origin_before)
            if written.has_unknown_fields:
                origin_after.children[step] = written
            if has_elements and not tracked_origin:
                new_elements.append((child, replace(written)))
        needs_elements = has_elements and bool(origin_after.children)
        origin_after.elements = canonical_elements(value, tree) if needs_elements else ()
        if new_elements:
            self.lists_with_new_elements.append(origin)
            # An object that inherits stays new, or a constant would carry the fields to other keys.
            self._new_objects += () if inherits else new_elements
        if origin is self._origin_table.origin(value) and origin is not NO_UNKNOWN_FIELDS:
            self._updates.append((origin, origin_after))
        elif origin_after.has_unknown_fields and not inherits:
            self._new_objects.append((value, origin_after))
        return origin_after


def check_inherited_once(restorers: list[UnknownFieldRestorer]) -> None:
    """Raise ValueError if a new object would take what it has inherited to several places."""
    seen = set()
    for origin in (owner.origin for restorer in restorers for owner in restorer.field_owners):
        if origin.is_inherited and id(origin) in seen:
            raise ValueError(
                f"a new object has inherited {origin.first_unknown_field_path()} "
                f"at {origin.key!r}, and would be written to several places: "
                "give each place its own copy"
            )
        seen.add(id(origin))


def check_no_element_loses_fields(restorers: list[UnknownFieldRestorer], deleted: set[str]) -> None:
    """
    Raise ValueError if an element that may still be there would lose its fields in this commit.

    A list that is written back to its own key is exempt if that key was *deleted*.
    """
    written_origins = (owner.origin for restorer in restorers for owner in restorer.field_owners)
    written = {identity for origin in written_origins for identity in origin.identities}
    for restorer in restorers:
        lists = restorer.lists_with_new_elements
        owners = (owner for origin in lists for owner in origin.field_owners())
        for owner in owners:
            is_recreated = owner.key == restorer.key and owner.key in deleted
            if not (owner.identity in written or is_recreated):
                raise _field_loss_error(
                    restorer.key,
                    owner,
                    "its object has left a list or a set, and a new element may be a copy of "
                    "it. Read the value and change the object in place, or remove the object "
                    "in a write of its own",
                )


def _may_inherit(value: object, tree: object, old_origin: StoredOrigin) -> bool:
    if is_list(value, tree):
        return not old_origin.unknown_fields
    old_type = old_origin.object_type
    return isinstance(value, old_type) or issubclass(old_type, type(value))


def _field_loss_error(key: str, origin: StoredOrigin, reason: str) -> ValueError:
    field_path = origin.first_unknown_field_path()
    return ValueError(
        f"writing the value of {key!r} would drop {field_path}, which its class lacks "
        f"here: {reason}. To drop the field on purpose, pop the key and assign a deep copy, both "
        "in one atomic function"
    )


class _FieldMerger:
    """Adds the unknown fields of *owners* to the JSON *tree*, unless they change its decoding."""

    def __init__(self, key: str, tree: Any, codec: Codec, owners: list[_FieldOwner]) -> None:
        self._key = key
        self._tree = tree
        self._owners = owners
        self._trial_decoder = TrialDecoder(codec, key, self._encode())

    def merge(self) -> str:
        """Return the final JSON. Raises ValueError if the type forbids one of the fields."""
        groups: dict[tuple[int, PathStep], list[_FieldOwner]] = {}
        for owner in self._owners:
            for step, field in owner.origin.unknown_fields.items():
                if isinstance(owner.tree, dict) and step not in owner.tree:
                    owner.tree[step] = field
                    groups.setdefault((len(owner.path), step), []).append(owner)
                elif step == len(owner.tree):
                    owner.tree.append(field)  # An object whose fields are stored as an array.
        if not self._is_unchanged():
            for (_, step), owners in groups.items():
                _remove_field(step, owners)
            for (_, step), owners in groups.items():
                self._add_where_harmless(step, owners)
        return self._encode()

    def _is_unchanged(self) -> bool:
        try:
            return not self._changed_paths()
        except ValueError:
            if any(owner.origin.key != self._key for owner in self._owners):
                raise  # The type of this dict may forbid the fields that an object has brought.
            return False

    def _add_where_harmless(self, step: PathStep, owners: list[_FieldOwner]) -> None:
        for owner in owners:
            owner.tree[step] = owner.origin.unknown_fields[step]
        # A validator may raise anything if it gets only one of two fields that belong together.
        with suppress(Exception):
            depth = len(owners[0].path)
            changed = {path[:depth] for path in self._changed_paths()}
            _remove_field(step, [owner for owner in owners if owner.path in changed])
            if not (changed and self._changed_paths()):
                return
        _remove_field(step, owners)

    def _changed_paths(self) -> set[JsonPath]:
        """Return the places where the fields that were added change the decoded value."""
        changes = self._trial_decoder.changed_paths(self._tree)
        # An object may have come to a dict whose type knows its fields, as Any does.
        moved = (owner for owner in self._owners if owner.origin.key != self._key)
        return changes - {
            (*owner.path, step) for owner in moved for step in owner.origin.unknown_fields
        }

    def _encode(self) -> str:
        return msgspec.json.encode(self._tree).decode()


def _remove_field(step: PathStep, owners: list[_FieldOwner]) -> None:
    for owner in owners:
        owner.tree.pop(step, None)
