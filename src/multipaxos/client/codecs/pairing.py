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

from multipaxos.client.codecs.declared import declares_mapping
from multipaxos.client.codecs.objects import Contents, field_names
from multipaxos.client.codecs.origins import (
    NESTED,
    Origin,
    Path,
    Step,
    elements_in,
    is_list,
    parse,
    parts_in,
    scalar_text,
    steps_in,
    unwrapped,
)
from multipaxos.client.codecs.plain import Codec

_REPETITIONS = 4
"""How often an experiment decodes the original again, to rule out a difference by chance."""
_RENAMED_FIELDS_MAX = 16
"""A dict in which decoding renames more keys is taken for a mapping, and not for a TypedDict."""


def origins_in(
    value: Any, codec: Codec, *, key: str, text: str, dumped: str
) -> list[tuple[object, Origin]]:
    """
    Return each object in *value* with its origin, the outermost first; none without unknown fields.

    *value* was decoded from *text*, and *dumped* is its own JSON.
    """
    if dumped == text:
        return []
    experiment = Experiment(codec, key, text, dumped)
    known, stored = parse(dumped), parse(text)
    consumed: set[Path] = set()
    while True:
        pairing = _Pairing(key, codec.type, hash(text), consumed)
        root = pairing.visit(unwrapped(value), known, stored, ())
        if not (pairing.strays and (more := experiment.consumed([*pairing.strays.values()]))):
            break
        consumed |= more
    if not root.has_fields:
        return []
    for guess in pairing.guesses:
        _move_to_end(guess.known, guess.step)
        _move_to_end(guess.stored, guess.source)
    if pairing.guesses and not experiment.confirms(stored, expected=known):
        for guess in pairing.guesses:
            _doubt(guess.objects)
    return pairing.found


class Experiment:
    """Decodes variants of *text*, the JSON of *key*, whose value has the JSON *dumped*."""

    def __init__(self, codec: Codec, key: str, text: str, dumped: str = "") -> None:
        self._codec, self._key, self._text = codec, key, text
        self._dumped = dumped or codec.dump(self._original())

    def changes(self, variant: Any, expected: Any = None) -> set[Path]:
        """Return where the decoded *variant* differs from *expected*, by default the original."""
        value = self._codec.decode(self._key, msgspec.json.encode(variant).decode())
        dumped = self._codec.dump(value)
        if expected is None and self._is_original(value, dumped):
            return set()
        original = parse(self._dumped)
        changes = {*_differences(parse(dumped), expected or original)}
        # What differs at each decoding, such as a time stamp, is not the fault of the variant.
        for _ in range(_REPETITIONS):
            if changes and (again := self._codec.dump(self._original())) != self._dumped:
                unstable = {*map(_column, _differences(parse(again), original))}
                changes = {path for path in changes if _column(path) not in unstable}
        return changes

    def confirms(self, variant: Any, expected: Any = None) -> bool:
        """Tell whether *variant* can be decoded, and has no :meth:`changes`."""
        with suppress(Exception):  # A validator may raise anything.
            return not self.changes(variant, expected)
        return False

    def consumed(self, groups: list[list[Path]]) -> set[Path]:
        """Return the fields of those *groups* whose removal changes or breaks the value."""
        variant = parse(self._text)
        for *steps, name in chain.from_iterable(groups):
            reduce(getitem, steps, variant).pop(name, None)
        if not groups or self.confirms(variant):
            return set()
        if len(groups) == 1:
            return {*groups[0]}
        return self.consumed(groups[::2]) | self.consumed(groups[1::2])

    def _original(self) -> Any:
        return self._codec.decode(self._key, self._text)

    def _is_original(self, value: Any, dumped: str) -> bool:
        """Tell whether *value* equals the original, even if a set is written in another order."""
        return dumped == self._dumped or (
            len(dumped) == len(self._dumped)
            and Contents(value).fields == Contents(self._original()).fields
        )


class _Guess(NamedTuple):
    """A collection that was paired by position, from *step* in *known* and *source* in *stored*."""

    known: Any
    stored: Any
    step: Step
    source: Step
    objects: list[tuple[object, Origin]]
    """The collection, and all objects in it."""


class _Pairing:
    """One walk through the value of *key*. Decoding is known to use the *consumed* fields."""

    def __init__(self, key: str, kind: object, text_hash: int, consumed: set[Path]) -> None:
        self._key, self._text_hash, self._consumed = key, text_hash, consumed
        self._types: dict[Path, object] = {(): kind}
        """The type of the whole value, and the class of each record that has parts."""
        self.found: list[tuple[object, Origin]] = []
        self.strays: dict[object, list[Path]] = {}
        """The fields that seem unknown, in groups that decoding treats alike."""
        self.guesses: list[_Guess] = []
        """These hold only if decoding keeps the order."""

    def visit(self, value: Any, known: Any, stored: Any, path: Path) -> Origin:
        """Find the origins of *value* and its parts; return its own."""
        origin, first = Origin(type(value), self._key, path, self._text_hash), len(self.found)
        self.found.append((value, origin))
        if type(known) is not type(stored) or type(known) not in NESTED:
            return origin
        if not is_list(value, known):
            origin.fields = self._fields(value, known, stored, path)
        if not (parts := parts_in(value, known)):
            return origin
        if field_names(type(value)):
            self._types[path] = type(value)
        steps, sources = self._nameless(value, known, stored, path)
        matched = _matched(
            value, {at: known[at] for at in steps}, {at: stored[at] for at in sources}
        )
        pairs = [(at, _stored_step(value, at, stored)) for at in sorted(parts.keys() - steps)]
        # Even a wrong pairing shows whether there are unknown fields.
        for step, source in chain(pairs, matched or zip(cycle(steps or parts), sources)):
            if step in parts and source in steps_in(stored):
                part = self.visit(parts[step], known[step], stored[source], (*path, source))
                if part.has_fields:
                    origin.parts[step] = part
        origin.elements = (
            elements_in(value, known) if origin.parts and is_list(value, known) else ()
        )
        if origin.parts and sources and not (matched or _has_fixed_places(value)):
            if len(steps) == len(sources) and not isinstance(value, set | frozenset):
                self.guesses.append(_Guess(known, stored, steps[0], sources[0], self.found[first:]))
            else:
                _doubt(self.found[first:])
        return origin

    def _fields(self, value: object, known: Any, stored: Any, path: Path) -> dict[Step, Any]:
        """Return the fields of *value* that seem unknown, and add them to the strays."""
        fields = _undeclared_fields(value, known, stored)
        if not fields or isinstance(stored, list):
            return fields
        has_renamed_keys = isinstance(value, Mapping) and (
            len(known) == len(stored) or len(known.keys() - stored.keys()) > _RENAMED_FIELDS_MAX
        )
        fields = {name: fields[name] for name in fields if (*path, name) not in self._consumed}
        for name in fields:
            group = type(value), len(path), None if has_renamed_keys else name
            self.strays.setdefault(group, []).append((*path, name))
        # A mapping takes any key, so it lacks only the entries that were pruned on purpose.
        return {} if isinstance(value, Mapping) and self._is_mapping(path) else fields

    def _is_mapping(self, path: Path) -> bool:
        """Tell whether the nearest record around *path* declares a mapping there."""
        depth = max(depth for depth in range(len(path) + 1) if path[:depth] in self._types)
        return declares_mapping(self._types[path[:depth]], path[depth:])

    def _nameless(
        self, value: object, known: Any, stored: Any, path: Path
    ) -> tuple[list[Step], list[Step]]:
        """Return the steps in *known* and in *stored* of a list's elements, or of renamed keys."""
        if is_list(value, known):
            return [*steps_in(known)], [*steps_in(stored)]
        if not (self._consumed and isinstance(value, Mapping)):
            return [], []
        return (
            [at for at in known if type(known[at]) in NESTED and at not in stored],
            [at for at in stored if type(stored[at]) in NESTED and (*path, at) in self._consumed],
        )


def _has_fixed_places(value: object) -> bool:
    """Tell whether *value* is like a ``tuple[str, Line]``, which cannot be decoded out of order."""
    return isinstance(value, tuple) and len({*map(type, value)}) > 1


def _doubt(objects: list[tuple[object, Origin]]) -> None:
    """Forbid writing the contents of a collection. *objects* begins with the collection."""
    collection = replace(objects[0][1])
    for _, origin in objects[1:]:
        origin.doubt = collection


def _move_to_end(tree: Any, step: Step) -> None:
    if isinstance(tree, list):
        tree.append(tree.pop(int(step)))
    else:
        tree[step] = tree.pop(step)


def _matched(
    value: object, known: dict[Step, Any], stored: dict[Step, Any]
) -> list[tuple[Step, Step]]:
    """Pair the elements of *value* with their sources if that needs no experiment, or else none."""
    if not (known and stored):
        return []
    if len(known) == len(stored):
        is_intact = not isinstance(value, set | frozenset) and all(
            map(_is_within, known.values(), stored.values())
        )
        if is_intact or len(known) == 1:
            return [*zip(known, stored, strict=True)]
    # A set has no positions. Its elements must differ in the scalars that both sides have.
    ours, theirs = ([{*_leaves(one, ())} for one in tree.values()] for tree in (known, stored))
    shared = set.intersection(*({*dict(element)} for element in ours + theirs))
    sources = {_only(element, shared): at for at, element in zip(stored, theirs, strict=True)}
    wanted = [_only(element, shared) for element in ours]
    if len(sources) < len(stored) or len(sources.keys() & wanted) < len(known):
        return []
    return [(step, sources[element]) for step, element in zip(known, wanted, strict=True)]


def _is_within(known: Any, stored: Any) -> bool:
    """Tell whether *stored* is *known*, apart from further fields."""
    if isinstance(known, dict) and isinstance(stored, dict):
        return all(name in stored and _is_within(known[name], stored[name]) for name in known)
    if isinstance(known, list) and isinstance(stored, list):
        return len(known) == len(stored) and all(map(_is_within, known, stored))
    return bool(known == stored)


def _stored_step(value: object, step: Step, tree: Any) -> Step:
    """Return the name or alias under which *tree* has the field *step* of *value*."""
    if step in steps_in(tree):
        return step
    fields = field_names(type(value)) or {}
    names = next((one for one in fields.values() if step in one), ())
    return next((name for name in names if name in tree), step)


def _undeclared_fields(value: object, known: Any, stored: Any) -> dict[Step, Any]:
    # The value's own JSON may lack a known field too, because of a default or an alias.
    declared = {*steps_in(known)}.union(*(field_names(type(value)) or {}).values())
    return {step: stored[step] for step in steps_in(stored) if step not in declared}


def _leaves(tree: Any, path: Path) -> Iterator[tuple[Path, str]]:
    """Yield each scalar in *tree* with the names that lead to it, but without indexes."""
    if isinstance(tree, dict | list):
        for step in steps_in(tree):
            yield from _leaves(tree[step], (*path, step) if isinstance(step, str) else path)
    else:
        yield path, scalar_text(tree)


def _only(leaves: set[tuple[Path, str]], paths: Collection[Path]) -> frozenset[tuple[Path, str]]:
    return frozenset(leaf for leaf in leaves if leaf[0] in paths)


def _column(path: Path) -> Path:
    """Return the names in *path*, which are the same for all elements of a list."""
    return tuple(step for step in path if isinstance(step, str))


def _differences(one: Any, other: Any, path: Path = ()) -> Iterator[Path]:
    if isinstance(one, list) and isinstance(other, list):
        one, other = dict(enumerate(one)), dict(enumerate(other))
    if isinstance(one, dict) and isinstance(other, dict):
        if one.keys() == other.keys() and [*one] != [*other]:
            yield path
        for step in one.keys() | other.keys():
            yield from _differences(one.get(step, ...), other.get(step, ...), (*path, step))
    elif one != other:
        yield path
