"""
Pairs each object in a decoded value with its stored JSON, to find its unknown fields.

*stored* is the JSON that was decoded, and *known* is the decoded value's own JSON. Validators may
rename, normalise and reorder, so where the two differ, an experiment shows what decoding does.
"""

from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import reduce
from itertools import chain, cycle
from operator import getitem
from typing import Any, NamedTuple

import msgspec

from multipaxos.client.codecs.introspection import StructuralCopy, field_names
from multipaxos.client.codecs.origins import (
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
from multipaxos.client.codecs.type_hints import declares_mapping
from multipaxos.client.codecs.untyped import Codec

_REPETITIONS = 4
"""How often an experiment decodes the original again, to rule out a difference by chance."""
_RENAMED_FIELDS_MAX = 16
"""A dict in which decoding renames more keys is taken for a mapping, and not for a TypedDict."""


def find_origins(
    value: Any, codec: Codec, *, key: str, text: str, dumped: str
) -> list[tuple[object, StoredOrigin]]:
    """
    Return each object in *value* with its origin, the outermost first; none without unknown fields.

    *value* was decoded from *text*, and *dumped* is its own JSON.
    """
    if dumped == text:
        return []
    decoder = TrialDecoder(codec, key, text, dumped)
    reencoded, stored = parse_json(dumped), parse_json(text)
    consumed: set[JsonPath] = set()
    while True:
        matcher = _OriginMatcher(key, codec.type, hash(text), consumed)
        root = matcher.visit(unwrap_root_model(value), reencoded, stored, ())
        if not (
            matcher.unknown_candidates
            and (newly_consumed := decoder.consumed_fields([*matcher.unknown_candidates.values()]))
        ):
            break
        consumed |= newly_consumed
    if not root.has_unknown_fields:
        return []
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
        self._codec, self._key, self._text = codec, key, text
        self._dumped = dumped or codec.dump(self._decode_original())

    def changed_paths(self, variant: Any, expected: Any = None) -> set[JsonPath]:
        """Return where the decoded *variant* differs from *expected*, by default the original."""
        value = self._codec.decode(self._key, msgspec.json.encode(variant).decode())
        dumped = self._codec.dump(value)
        if expected is None and self._equals_original(value, dumped):
            return set()
        original = parse_json(self._dumped)
        changes = {*_differences(parse_json(dumped), expected or original)}
        # What differs at each decoding, such as a time stamp, is not the fault of the variant.
        for _ in range(_REPETITIONS):
            if (
                changes
                and (repeated_dump := self._codec.dump(self._decode_original())) != self._dumped
            ):
                unstable = {
                    *map(_without_indexes, _differences(parse_json(repeated_dump), original))
                }
                changes = {path for path in changes if _without_indexes(path) not in unstable}
        return changes

    def decodes_unchanged(self, variant: Any, expected: Any = None) -> bool:
        """Tell whether *variant* can be decoded, and has no :meth:`changed_paths`."""
        with suppress(Exception):  # A validator may raise anything.
            return not self.changed_paths(variant, expected)
        return False

    def consumed_fields(self, groups: list[list[JsonPath]]) -> set[JsonPath]:
        """Return the fields of those *groups* whose removal changes or breaks the value."""
        variant = parse_json(self._text)
        for *steps, name in chain.from_iterable(groups):
            reduce(getitem, steps, variant).pop(name, None)
        if not groups or self.decodes_unchanged(variant):
            return set()
        if len(groups) == 1:
            return {*groups[0]}
        return self.consumed_fields(groups[::2]) | self.consumed_fields(groups[1::2])

    def _decode_original(self) -> Any:
        return self._codec.decode(self._key, self._text)

    def _equals_original(self, value: Any, dumped: str) -> bool:
        """Tell whether *value* equals the original, even if a set is written in another order."""
        return dumped == self._dumped or (
            len(dumped) == len(self._dumped)
            and StructuralCopy(value).fields == StructuralCopy(self._decode_original()).fields
        )


class _PositionalMatch(NamedTuple):
    """A collection that was paired by position, from *step* in *reencoded* and *stored_step* in *stored*."""

    reencoded: Any
    stored: Any
    step: PathStep
    stored_step: PathStep
    objects: list[tuple[object, StoredOrigin]]
    """The collection, and all objects in it."""


class _OriginMatcher:
    """One walk through the value of *key*. Decoding is known to use the *consumed* fields."""

    def __init__(
        self, key: str, value_type: object, json_hash: int, consumed: set[JsonPath]
    ) -> None:
        self._key, self._json_hash, self._consumed = key, json_hash, consumed
        self._types: dict[JsonPath, object] = {(): value_type}
        """The type of the whole value, and the class of each record that has parts."""
        self.origins: list[tuple[object, StoredOrigin]] = []
        self.unknown_candidates: dict[object, list[JsonPath]] = {}
        """The fields that seem unknown, in groups that decoding treats alike."""
        self.positional_matches: list[_PositionalMatch] = []
        """These hold only if decoding keeps the order."""

    def visit(self, value: Any, reencoded: Any, stored: Any, path: JsonPath) -> StoredOrigin:
        """Find the origins of *value* and its parts; return its own."""
        origin, first = (
            StoredOrigin(type(value), self._key, path, self._json_hash),
            len(self.origins),
        )
        self.origins.append((value, origin))
        if type(reencoded) is not type(stored) or type(reencoded) not in JSON_CONTAINERS:
            return origin
        if not is_list(value, reencoded):
            origin.unknown_fields = self._collect_unknown_fields(value, reencoded, stored, path)
        if not (children := child_objects(value, reencoded)):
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
        for step, stored_step in chain(
            pairs, matched or zip(cycle(steps or children), stored_steps)
        ):
            if step in children and stored_step in keys_or_indexes(stored):
                child = self.visit(
                    children[step], reencoded[step], stored[stored_step], (*path, stored_step)
                )
                if child.has_unknown_fields:
                    origin.children[step] = child
        origin.elements = (
            canonical_elements(value, reencoded)
            if origin.children and is_list(value, reencoded)
            else ()
        )
        if origin.children and stored_steps and not (matched or _is_heterogeneous_tuple(value)):
            if len(steps) == len(stored_steps) and not isinstance(value, set | frozenset):
                self.positional_matches.append(
                    _PositionalMatch(
                        reencoded, stored, steps[0], stored_steps[0], self.origins[first:]
                    )
                )
            else:
                _mark_ambiguous(self.origins[first:])
        return origin

    def _collect_unknown_fields(
        self, value: object, reencoded: Any, stored: Any, path: JsonPath
    ) -> dict[PathStep, Any]:
        """Return the fields of *value* that seem unknown, and add them to the strays."""
        fields = _undeclared_fields(value, reencoded, stored)
        if not fields or isinstance(stored, list):
            return fields
        has_renamed_keys = isinstance(value, Mapping) and (
            len(reencoded) == len(stored)
            or len(reencoded.keys() - stored.keys()) > _RENAMED_FIELDS_MAX
        )
        fields = {name: fields[name] for name in fields if (*path, name) not in self._consumed}
        for name in fields:
            group = type(value), len(path), None if has_renamed_keys else name
            self.unknown_candidates.setdefault(group, []).append((*path, name))
        # A mapping takes any key, so it lacks only the entries that were pruned on purpose.
        return {} if isinstance(value, Mapping) and self._is_mapping(path) else fields

    def _is_mapping(self, path: JsonPath) -> bool:
        """Tell whether the nearest record around *path* declares a mapping there."""
        depth = max(depth for depth in range(len(path) + 1) if path[:depth] in self._types)
        return declares_mapping(self._types[path[:depth]], path[depth:])

    def _unmatched_steps(
        self, value: object, reencoded: Any, stored: Any, path: JsonPath
    ) -> tuple[list[PathStep], list[PathStep]]:
        """Return the steps in *reencoded* and in *stored* of a list's elements, or of renamed keys."""
        if is_list(value, reencoded):
            return [*keys_or_indexes(reencoded)], [*keys_or_indexes(stored)]
        if not (self._consumed and isinstance(value, Mapping)):
            return [], []
        return (
            [
                position
                for position in reencoded
                if type(reencoded[position]) in JSON_CONTAINERS and position not in stored
            ],
            [
                position
                for position in stored
                if type(stored[position]) in JSON_CONTAINERS and (*path, position) in self._consumed
            ],
        )


def _is_heterogeneous_tuple(value: object) -> bool:
    """Tell whether *value* is like a ``tuple[str, Line]``, which cannot be decoded out of order."""
    return isinstance(value, tuple) and len({*map(type, value)}) > 1


def _mark_ambiguous(objects: list[tuple[object, StoredOrigin]]) -> None:
    """Forbid writing the contents of a collection. *objects* begins with the collection."""
    collection = replace(objects[0][1])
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
    """Pair the elements of *value* with their sources if that needs no experiment, or else none."""
    if not (reencoded and stored):
        return []
    if len(reencoded) == len(stored):
        is_intact = not isinstance(value, set | frozenset) and all(
            map(_is_json_subset, reencoded.values(), stored.values())
        )
        if is_intact or len(reencoded) == 1:
            return [*zip(reencoded, stored, strict=True)]
    # A set has no positions. Its elements must differ in the scalars that both sides have.
    reencoded_leaves, stored_leaves = (
        [{*_leaves(subtree, ())} for subtree in tree.values()] for tree in (reencoded, stored)
    )
    shared_paths = set.intersection(
        *({*dict(element)} for element in reencoded_leaves + stored_leaves)
    )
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
    """Tell whether *stored* is *reencoded*, apart from further fields."""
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
    declared = {*keys_or_indexes(reencoded)}.union(*(field_names(type(value)) or {}).values())
    return {step: stored[step] for step in keys_or_indexes(stored) if step not in declared}


def _leaves(tree: Any, path: JsonPath) -> Iterator[tuple[JsonPath, str]]:
    """Yield each scalar in *tree* with the names that lead to it, but without indexes."""
    if isinstance(tree, dict | list):
        for step in keys_or_indexes(tree):
            yield from _leaves(tree[step], (*path, step) if isinstance(step, str) else path)
    else:
        yield path, canonical_scalar(tree)


def _filter_leaves(
    leaves: set[tuple[JsonPath, str]], paths: Collection[JsonPath]
) -> frozenset[tuple[JsonPath, str]]:
    return frozenset(leaf for leaf in leaves if leaf[0] in paths)


def _without_indexes(path: JsonPath) -> JsonPath:
    """Return the names in *path*, which are the same for all elements of a list."""
    return tuple(step for step in path if isinstance(step, str))


def _differences(left: Any, right: Any, path: JsonPath = ()) -> Iterator[JsonPath]:
    if isinstance(left, list) and isinstance(right, list):
        left, right = dict(enumerate(left)), dict(enumerate(right))
    if isinstance(left, dict) and isinstance(right, dict):
        if left.keys() == right.keys() and [*left] != [*right]:
            yield path
        for step in left.keys() | right.keys():
            yield from _differences(left.get(step, ...), right.get(step, ...), (*path, step))
    elif left != right:
        yield path
