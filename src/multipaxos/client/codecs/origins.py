"""Finds the *unknown fields* of a value: what its stored JSON has, and its classes lack."""

import json
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import cycle
from typing import Any, TypeAlias

import msgspec

from multipaxos.client.codecs.objects import field_names

Step: TypeAlias = str | int
Path: TypeAlias = tuple[Step, ...]
"""The names and indexes that lead to a part of a JSON value."""

_NESTED = (dict, list)


@dataclass(slots=True)
class Origin:
    """What was stored for one object of the class *kind*, at *path* in the value of *key*."""

    kind: type = object
    key: str = ""
    path: Path = ()
    text_hash: int = 0
    fields: dict[Step, Any] = field(default_factory=dict)
    """The object's unknown fields."""
    parts: dict[Step, "Origin"] = field(default_factory=dict)
    """The origins of those of its parts that have unknown fields, at any depth."""
    is_certain: bool = True
    """False if the fields may belong to another element of the same list."""

    @property
    def identity(self) -> object:
        """The same for each reading of one stored object."""
        return self.key, self.text_hash, self.path

    @property
    def has_fields(self) -> bool:
        """Whether there is an unknown field at any depth."""
        return bool(self.fields or self.parts)

    def owners(self) -> Iterator["Origin"]:
        """Yield the origins with unknown fields of their own, at any depth."""
        if self.fields:
            yield self
        for part in self.parts.values():
            yield from part.owners()

    def first_field(self) -> str:
        """Name an unknown field for an error message."""
        owner = next(self.owners())
        path = *owner.path, next(iter(owner.fields))
        steps = (f"[{step}]" if isinstance(step, int) else f".{step}" for step in path)
        return f"`${''.join(steps)}`"


def origins_in(value: Any, *, key: str, text: str, dumped: str) -> list[tuple[object, Origin]]:
    """
    Return each object in *value* with its origin, the outermost first; none without unknown fields.

    *value* was decoded from *text*, and *dumped* is its own JSON.
    """
    if dumped == text:
        return []
    found: list[tuple[object, Origin]] = []

    def visit(value: Any, known: Any, stored: Any, path: Path) -> Origin:
        origin = Origin(type(value), key, path, hash(text))
        found.append((value, origin))
        if type(known) is not type(stored) or type(known) not in _NESTED:
            return origin
        first, parts = len(found), parts_in(value, known)
        if is_list(value, known):
            sources = _sources_of_elements(value, known, stored) if parts else []
        else:
            origin.fields = _unknown_fields(value, known, stored)
            sources = [(step, _stored_step(value, step, stored)) for step in parts]
        # If the sources are unclear, any pairing shows whether there are unknown fields.
        for step, source in zip(cycle(parts), _steps(stored)) if sources is None else sources:
            if step in parts and source in _steps(stored):
                part = visit(parts[step], known[step], stored[source], (*path, source))
                if part.has_fields:
                    origin.parts[step] = part
        if sources is None and origin.parts:
            doubt = Origin(parts=origin.parts, is_certain=False)
            found[first:] = [(part, doubt) for part, _ in found[first:]]
        return origin

    return found if visit(unwrapped(value), parse(dumped), parse(text), ()).has_fields else []


def parse(text: str) -> Any:
    """Return the tree of the JSON *text*. Floats stay as written, since they could lose digits."""
    return json.loads(text, parse_float=msgspec.Raw, parse_constant=msgspec.Raw)


def unwrapped(value: Any) -> Any:
    """Return the contents of a pydantic root model, or any other *value* itself."""
    is_wrapper = "root" in (field_names(type(value)) or ())
    return value.root if is_wrapper and getattr(value, "__pydantic_root_model__", False) else value


def is_list(value: object, tree: object) -> bool:
    """Tell whether *value*, whose JSON is *tree*, has elements. A record may be an array too."""
    return isinstance(tree, list) and not (field_names(type(value)) or hasattr(value, "_fields"))


def parts_in(value: Any, tree: Any) -> dict[Step, Any]:
    """
    Return the object behind each list and dict that is directly in *tree*, the JSON of *value*.

    Where a serializer hides the object, the JSON stands for itself, and so counts as a new object.
    """
    steps = [step for step in _steps(tree) if type(tree[step]) in _NESTED]
    if not steps:
        return {}
    parts = _by_step(value, tree)
    return {step: unwrapped(parts.get(step, tree[step])) for step in steps}


def _by_step(value: Any, tree: Any) -> Mapping[Any, Any]:
    if isinstance(value, msgspec.Struct) and isinstance(tree, list):
        has_tag = value.__struct_config__.tag is not None
        return dict(enumerate(msgspec.structs.astuple(value), has_tag))
    if (fields := field_names(type(value))) is not None:
        return {
            names[0] if names[0] in tree else name: getattr(value, name, None)
            for name, names in fields.items()
        }
    if isinstance(value, Mapping) and value.keys() >= {*_steps(tree)}:
        return value
    if not isinstance(value, Collection) or len(value) != len(tree):
        return {}
    elements = value.values() if isinstance(value, Mapping) else value
    parts = dict(zip(_steps(tree), elements, strict=True))
    return {} if _is_reordered(parts, tree) else parts


def _is_reordered(parts: dict[Step, Any], tree: Any) -> bool:
    """Tell whether a serializer has written the records *parts* in another order."""
    columns: dict[str, list[tuple[str, str]]] = {}
    for step, part in parts.items():
        if isinstance(written := tree[step], dict):
            for name, own in _by_step(part, written).items():
                if name in written and type(written[name]) not in _NESTED and own != written[name]:
                    columns.setdefault(name, []).append((_plain(own), _plain(written[name])))
    pairs = (zip(*column, strict=True) for column in columns.values())
    return any(own != written and Counter(own) == Counter(written) for own, written in pairs)


def _steps(tree: Any) -> Collection[Any]:
    return tree if isinstance(tree, dict) else range(len(tree))


def _stored_step(value: object, step: Step, tree: Any) -> Step:
    """Return the name or alias under which *tree* has the field *step* of *value*."""
    if step in _steps(tree):
        return step
    fields = field_names(type(value)) or {}
    names = next((one for one in fields.values() if step in one), ())
    return next((name for name in names if name in tree), step)


def _unknown_fields(value: object, known: Any, stored: Any) -> dict[Step, Any]:
    # The value's own JSON may lack a known field too, because of a default or an alias.
    declared = {*_steps(known)}.union(*(field_names(type(value)) or {}).values())
    return {step: stored[step] for step in _steps(stored) if step not in declared}


def _sources_of_elements(value: object, known: Any, stored: Any) -> list[tuple[Step, Step]] | None:
    """
    Pair each index in *known* with the index in *stored* from which the element was just decoded.

    A set or a validator may have changed the order. Return None unless the sources are clear.
    """
    if len(known) == len(stored) == 1:
        return [(0, 0)]
    may_be_in_order = len(known) == len(stored) and not isinstance(value, set | frozenset)
    if may_be_in_order and all(map(_agrees, known, stored)):
        return [(index, index) for index in range(len(known))]
    ours, theirs = ([{*_leaves(element, ())} for element in tree] for tree in (known, stored))
    shared = set.intersection(*({*dict(element)} for element in ours + theirs))
    indexes = {_only(source, shared): index for index, source in enumerate(theirs)}
    wanted = [_only(element, shared) for element in ours]
    if len(indexes) < len(stored) or len(indexes.keys() & wanted) < len(known):
        return None
    return [(index, indexes[element]) for index, element in enumerate(wanted)]


def _agrees(known: Any, stored: Any) -> bool:
    """Tell whether two JSON values have the same scalars under the names that both have."""
    if isinstance(known, dict) and isinstance(stored, dict) and known.items() <= stored.items():
        return True
    leaves = {*_leaves(known, ())}
    return _only({*_leaves(stored, ())}, dict(leaves)) <= leaves


def _leaves(tree: Any, path: Path) -> Iterator[tuple[Path, str]]:
    """Yield each scalar in *tree* with the names that lead to it, but without indexes."""
    if isinstance(tree, dict | list):
        for step in _steps(tree):
            yield from _leaves(tree[step], (*path, step) if isinstance(step, str) else path)
    else:
        yield path, _plain(tree)


def _only(leaves: set[tuple[Path, str]], paths: Collection[Path]) -> frozenset[tuple[Path, str]]:
    return frozenset(leaf for leaf in leaves if leaf[0] in paths)


def _plain(scalar: Any) -> str:
    """Return the same text for a scalar and its JSON, and for 1 and 1.0."""
    if isinstance(scalar, msgspec.Raw):
        scalar = float(bytes(scalar))
    return str(msgspec.to_builtins(scalar, enc_hook=str)).removesuffix(".0")
