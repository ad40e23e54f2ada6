"""
Pairs each object in a decoded value with its origin.

This finds the unknown fields. An undeclared field that a validator of the class (as in Pydantic)
reads is *consumed*, not unknown.

*stored* is the JSON that was decoded, and *reencoded* is the decoded value's own JSON. Validators
may rename, normalise and reorder, so where the two differ, we decode variants of the stored JSON to
see what decoding does. A *step* is one key or index in a JSON path.
"""

from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import reduce
from itertools import chain, cycle
from operator import getitem
from typing import Any, NamedTuple

import msgspec

from multipaxos.objects.codecs.introspection import StructuralCopy, field_names
from multipaxos.objects.codecs.origins import (
    JSON_CONTAINERS,
    JsonPath,
    PathStep,
    StoredOrigin,
    canonical_elements,
    canonical_scalar,
    child_objects,
    is_list,
    keys_or_indexes,
    parse_json,
    unwrap_root_model,
)
from multipaxos.objects.codecs.type_hints import declares_mapping
from multipaxos.objects.codecs.untyped import Codec

_REPETITIONS = 4
"""How often the original is decoded again, to find fields that differ at each decoding."""
_RENAMED_FIELDS_MAX = 16
"""A dict in which decoding renames more keys is taken for a mapping, and not for a TypedDict."""


def find_origins(
    value: Any, codec: Codec, *, key: str, text: str, dumped: str
) -> list[tuple[object, StoredOrigin]]:
    """
    Return each object in *value* with its origin, the outermost first.

    *value* was decoded from *text*, which is stored under *key*, and *dumped* is its own JSON. The
    result is empty if there are no unknown fields.
    """
    if dumped == text:
        return []
    decoder = TrialDecoder(codec, key, text, dumped)
    reencoded = parse_json(dumped)
    stored = parse_json(text)
    consumed: set[JsonPath] = set()
    while True:
        matcher = _OriginMatcher(key, codec.type, hash(text), consumed)
        root = matcher.visit(unwrap_root_model(value), reencoded, stored, ())
        if not matcher.unknown_candidates:
            break
        newly_consumed = decoder.consumed_fields([*matcher.unknown_candidates.values()])
        if not newly_consumed:
            break
        consumed |= newly_consumed
    if not root.has_unknown_fields:
        return []
    # Test whether decoding keeps the order: move the same element on both sides, and compare.
    for match in matcher.positional_matches:
        _move_to_end(match.reencoded, match.step)
        _move_to_end(match.stored, match.stored_step)
    if matcher.positional_matches and not decoder.decodes_unchanged(stored, expected=reencoded):
        for match in matcher.positional_matches:
            _mark_ambiguous(match.objects)
    return matcher.origins


class TrialDecoder:
    """Decodes variants of *text*, the JSON of *key*, whose value has the JSON *dumped*."""

    def __init__(self, codec: Codec, key: str, text: str, dumped: str = "") -> None:
        self._codec = codec
        self._key = key
        self._text = text
        self._dumped = dumped or codec.dump(self._decode_original())

    def changed_paths(self, variant: Any, expected: Any = None) -> set[JsonPath]:
        """Return where the decoded *variant* differs from *expected*, by default the original."""
        value = self._codec.decode(self._key, msgspec.json.encode(variant).decode())
        dumped = self._codec.dump(value)
        if expected is None and self._equals_original(value, dumped):
            return set()
        original = parse_json(self._dumped)
        changes = {*_differences(parse_json(dumped), expected or original)}
        # Ignore what differs at each decoding, such as a timestamp.
        for _ in range(_REPETITIONS):
            if not changes:
                break
            repeated_dump = self._codec.dump(self._decode_original())
            if repeated_dump != self._dumped:
                differences = _differences(parse_json(repeated_dump), original)
                unstable = {*map(_without_indexes, differences)}
                changes = {path for path in changes if _without_indexes(path) not in unstable}
        return changes

    def decodes_unchanged(self, variant: Any, expected: Any = None) -> bool:
        """Return whether *variant* can be decoded, and has no :meth:`changed_paths`."""
        with suppress(Exception):  # A validator may raise anything.
            return not self.changed_paths(variant, expected)
        return False

    def consumed_fields(self, groups: list[list[JsonPath]]) -> set[JsonPath]:
        """Return the fields of those *groups* whose removal changes or breaks the value."""
        variant = parse_json(self._text)
        for *steps, name in chain.from_iterable(groups):
            parent = reduce(getitem, steps, variant)
            parent.pop(name, None)
        if not groups or self.decodes_unchanged(variant):
            return set()
        if len(groups) == 1:
            return {*groups[0]}
        return self.consumed_fields(groups[::2]) | self.consumed_fields(groups[1::2])

    def _decode_original(self) -> Any:
        return self._codec.decode(self._key, self._text)

    def _equals_original(self, value: Any, dumped: str) -> bool:
        """Return whether *value* equals the original, even if a set is written in another order."""
        if dumped == self._dumped:
            return True
        if len(dumped) != len(self._dumped):
            return False
        return StructuralCopy(value).fields == StructuralCopy(self._decode_original()).fields


class _PositionalMatch(NamedTuple):
    """A collection whose elements were paired by position, from *step* and *stored_step* on."""

    reencoded: Any
    stored: Any
    step: PathStep
    stored_step: PathStep
    objects: list[tuple[object, StoredOrigin]]
    """The collection, and all objects in it."""


class _OriginMatcher:
    """One traversal of the value of *key*. Decoding is known to use the *consumed* fields."""

    def __init__(
        self, key: str, value_type: object, json_hash: int, consumed: set[JsonPath]
    ) -> None:
        self._key = key
        self._json_hash = json_hash
        self._consumed = consumed
        self._types: dict[JsonPath, object] = {(): value_type}
        """The type of the whole value, and of each dataclass or model that has children."""
        self.origins: list[tuple[object, StoredOrigin]] = []
        self.unknown_candidates: dict[object, list[JsonPath]] = {}
        """The fields that seem unknown, in groups that decoding treats alike."""
        self.positional_matches: list[_PositionalMatch] = []
        """These matches are valid only if decoding keeps the order."""

    def visit(self, value: Any, reencoded: Any, stored: Any, path: JsonPath) -> StoredOrigin:
        """Find the origins of *value* and its children; return the origin of *value*."""
        origin = StoredOrigin(type(value), self._key, path, self._json_hash)
        first = len(self.origins)
        self.origins.append((value, origin))
        if type(reencoded) is not type(stored) or type(reencoded) not in JSON_CONTAINERS:
            return origin
        if not is_list(value, reencoded):
            origin.unknown_fields = self._collect_unknown_fields(value, reencoded, stored, path)
        children = child_objects(value, reencoded)
        if not children:
            return origin
        if field_names(type(value)):
            self._types[path] = type(value)
        steps, stored_steps = self._unmatched_steps(value, reencoded, stored, path)
        matched = _match_elements(
            value,
            {position: reencoded[position] for position in steps},
            {position: stored[position] for position in stored_steps},
        )
        pairs = [
            (position, _stored_step(value, position, stored))
            for position in sorted(children.keys() - steps)
        ]
        # Even a wrong pairing shows whether there are unknown fields.
        element_pairs = matched or zip(cycle(steps or children), stored_steps)
        all_pairs = chain(pairs, element_pairs)
        for step, stored_step in all_pairs:
            if step in children and stored_step in keys_or_indexes(stored):
                child_path = (*path, stored_step)
                child = self.visit(children[step], reencoded[step], stored[stored_step], child_path)
                if child.has_unknown_fields:
                    origin.children[step] = child
        needs_elements = bool(origin.children) and is_list(value, reencoded)
        origin.elements = canonical_elements(value, reencoded) if needs_elements else ()
        if origin.children and stored_steps and not (matched or _is_heterogeneous_tuple(value)):
            objects = self.origins[first:]
            if len(steps) == len(stored_steps) and not isinstance(value, set | frozenset):
                match = _PositionalMatch(reencoded, stored, steps[0], stored_steps[0], objects)
                self.positional_matches.append(match)
            else:
                _mark_ambiguous(objects)
        return origin

    def _collect_unknown_fields(
        self, value: object, reencoded: Any, stored: Any, path: JsonPath
    ) -> dict[PathStep, Any]:
        """Return the fields of *value* that seem unknown, and record them as candidates."""
        fields = _undeclared_fields(value, reencoded, stored)
        if not fields or isinstance(stored, list):
            return fields
        has_renamed_keys = isinstance(value, Mapping) and (
            len(reencoded) == len(stored)
            or len(reencoded.keys() - stored.keys()) > _RENAMED_FIELDS_MAX
        )
        fields = {name: fields[name] for name in fields if (*path, name) not in self._consumed}
        for name in fields:
            group_name = None if has_renamed_keys else name
            group = type(value), len(path), group_name
            self.unknown_candidates.setdefault(group, []).append((*path, name))
        # A mapping takes any key, so it lacks only the entries that were pruned on purpose.
        if isinstance(value, Mapping) and self._is_mapping(path):
            return {}
        return fields

    def _is_mapping(self, path: JsonPath) -> bool:
        """Return whether the nearest enclosing class declares a mapping at *path*."""
        depth = max(depth for depth in range(len(path) + 1) if path[:depth] in self._types)
        return declares_mapping(self._types[path[:depth]], path[depth:])

    def _unmatched_steps(
        self, value: object, reencoded: Any, stored: Any, path: JsonPath
    ) -> tuple[list[PathStep], list[PathStep]]:
        """Return the steps of list elements or renamed keys, in *reencoded* and in *stored*."""
        if is_list(value, reencoded):
            return [*keys_or_indexes(reencoded)], [*keys_or_indexes(stored)]
        if not (self._consumed and isinstance(value, Mapping)):
            return [], []
        new_keys = [key for key in _container_keys(reencoded) if key not in stored]
        old_keys = [key for key in _container_keys(stored) if (*path, key) in self._consumed]
        return new_keys, old_keys


def _container_keys(tree: Any) -> list[PathStep]:
    return [key for key in tree if type(tree[key]) in JSON_CONTAINERS]


def _is_heterogeneous_tuple(value: object) -> bool:
    """Return whether *value* is like a ``tuple[str, int]``, whose order decoding must keep."""
    return isinstance(value, tuple) and len({*map(type, value)}) > 1


def _mark_ambiguous(objects: list[tuple[object, StoredOrigin]]) -> None:
    """
    Forbid writing a collection's elements, because we cannot tell whose unknown fields are whose.

    *objects* begins with the collection.
    """
    _, collection_origin = objects[0]
    collection = replace(collection_origin)
    for _, origin in objects[1:]:
        origin.ambiguous_collection = collection


def _move_to_end(tree: Any, step: PathStep) -> None:
    if isinstance(tree, list):
        tree.append(tree.pop(int(step)))
    else:
        tree[step] = tree.pop(step)


def _match_elements(
    value: object, reencoded: dict[PathStep, Any], stored: dict[PathStep, Any]
) -> list[tuple[PathStep, PathStep]]:
    """Pair the elements of *value* with the stored elements; empty if that needs trial decoding."""
    if not (reencoded and stored):
        return []
    if len(reencoded) == len(stored):
        is_ordered = not isinstance(value, set | frozenset)
        is_intact = is_ordered and all(map(_is_json_subset, reencoded.values(), stored.values()))
        if is_intact or len(reencoded) == 1:
            return [*zip(reencoded, stored, strict=True)]
    # A set has no positions. Its elements must differ in the scalars that both sides have.
    reencoded_leaves = [{*_leaves(subtree, ())} for subtree in reencoded.values()]
    stored_leaves = [{*_leaves(subtree, ())} for subtree in stored.values()]
    path_sets = [{path for path, _ in leaves} for leaves in reencoded_leaves + stored_leaves]
    shared_paths = set.intersection(*path_sets)
    stored_steps = {
        _filter_leaves(element, shared_paths): position
        for position, element in zip(stored, stored_leaves, strict=True)
    }
    signatures = [_filter_leaves(element, shared_paths) for element in reencoded_leaves]
    if len(stored_steps) < len(stored) or len(stored_steps.keys() & signatures) < len(reencoded):
        return []
    return [
        (step, stored_steps[element]) for step, element in zip(reencoded, signatures, strict=True)
    ]


def _is_json_subset(reencoded: Any, stored: Any) -> bool:
    """Return whether *stored* equals *reencoded*, apart from additional fields."""
    if isinstance(reencoded, dict) and isinstance(stored, dict):
        return all(
            name in stored and _is_json_subset(reencoded[name], stored[name]) for name in reencoded
        )
    if isinstance(reencoded, list) and isinstance(stored, list):
        return len(reencoded) == len(stored) and all(map(_is_json_subset, reencoded, stored))
    return bool(reencoded == stored)


def _stored_step(value: object, step: PathStep, tree: Any) -> PathStep:
    """Return the name or alias under which *tree* has the field *step* of *value*."""
    if step in keys_or_indexes(tree):
        return step
    fields = field_names(type(value)) or {}
    names = next((aliases for aliases in fields.values() if step in aliases), ())
    return next((name for name in names if name in tree), step)


def _undeclared_fields(value: object, reencoded: Any, stored: Any) -> dict[PathStep, Any]:
    # The value's own JSON may lack a known field too, because of a default or an alias.
    fields = field_names(type(value)) or {}
    declared = {*keys_or_indexes(reencoded)}.union(*fields.values())
    return {step: stored[step] for step in keys_or_indexes(stored) if step not in declared}


def _leaves(tree: Any, path: JsonPath) -> Iterator[tuple[JsonPath, str]]:
    """Yield each scalar in *tree* with the names that lead to it, but without indexes."""
    if isinstance(tree, dict | list):
        for step in keys_or_indexes(tree):
            child_path = (*path, step) if isinstance(step, str) else path
            yield from _leaves(tree[step], child_path)
    else:
        yield path, canonical_scalar(tree)


def _filter_leaves(
    leaves: set[tuple[JsonPath, str]], paths: Collection[JsonPath]
) -> frozenset[tuple[JsonPath, str]]:
    return frozenset((path, scalar) for path, scalar in leaves if path in paths)


def _without_indexes(path: JsonPath) -> JsonPath:
    """Return the names in *path*, which are the same for all elements of a list."""
    return tuple(step for step in path if isinstance(step, str))


def _differences(left: Any, right: Any, path: JsonPath = ()) -> Iterator[JsonPath]:
    if isinstance(left, list) and isinstance(right, list):
        left = dict(enumerate(left))
        right = dict(enumerate(right))
    if isinstance(left, dict) and isinstance(right, dict):
        if left.keys() == right.keys() and [*left] != [*right]:
            yield path
        for step in left.keys() | right.keys():
            yield from _differences(left.get(step, ...), right.get(step, ...), (*path, step))
    elif left != right:
        yield path
