"""Describes a value's *unknown fields*: what its stored JSON has, and its classes lack."""

import json
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, TypeAlias

import msgspec

from multipaxos.client.codecs.introspection import field_names

PathStep: TypeAlias = str | int
JsonPath: TypeAlias = tuple[PathStep, ...]
"""The names and indexes that lead to a part of a JSON value."""

JSON_CONTAINERS = (dict, list)
_encode_sorted = msgspec.json.Encoder(order="sorted").encode


@dataclass(slots=True)
class StoredOrigin:
    """What was stored for one object of the class *object_type*, at *path* in the value of *key*."""

    object_type: type = object
    key: str = ""
    path: JsonPath = ()
    json_hash: int = 0
    unknown_fields: dict[PathStep, Any] = field(default_factory=dict)
    """The object's unknown fields."""
    children: dict[PathStep, "StoredOrigin"] = field(default_factory=dict)
    """The origins of those of its parts that have unknown fields, at any depth."""
    ambiguous_collection: "StoredOrigin | None" = None
    """The origin of a collection around it, if it is unclear which element has which fields."""
    elements: tuple[bytes, ...] = ()
    """For a list with unknown fields: the JSON of each element, without those fields."""
    is_inherited: bool = False
    """Whether its object is new, and has it only for one run. The object may be a constant."""
    written_identities: dict[str, object] = field(default_factory=dict)
    """The identity that the object got at its last write to each key."""

    @property
    def identity(self) -> object:
        """The same for each reading of one stored object."""
        return self.key, self.json_hash, self.path

    @property
    def identities(self) -> set[object]:
        """The stored objects for which its object stands."""
        return {self.identity, *self.written_identities.values()}

    @property
    def has_unknown_fields(self) -> bool:
        """Whether there is an unknown field at any depth."""
        return bool(self.unknown_fields or self.children or self.ambiguous_collection)

    def field_owners(self) -> Iterator["StoredOrigin"]:
        """Yield the origins with unknown fields of their own, at any depth."""
        if self.unknown_fields:
            yield self
        for child in self.children.values():
            yield from child.field_owners()

    def first_unknown_field_path(self) -> str:
        """Name an unknown field for an error message."""
        owner = next(self.field_owners())
        path = *owner.path, next(iter(owner.unknown_fields))
        steps = (f"[{step}]" if isinstance(step, int) else f".{step}" for step in path)
        return f"`${''.join(steps)}`"


def parse_json(text: str) -> Any:
    """Return the tree of the JSON *text*. Floats stay as written, since they could lose digits."""
    return json.loads(text, parse_float=msgspec.Raw, parse_constant=msgspec.Raw)


def unwrap_root_model(value: Any) -> Any:
    """Return the contents of a pydantic root model, or any other *value* itself."""
    is_wrapper = "root" in (field_names(type(value)) or ())
    return value.root if is_wrapper and getattr(value, "__pydantic_root_model__", False) else value


def is_list(value: object, tree: object) -> bool:
    """Tell whether *value*, whose JSON is *tree*, has elements. A record may be an array too."""
    return isinstance(tree, list) and not (field_names(type(value)) or hasattr(value, "_fields"))


def canonical_elements(value: object, tree: list[Any]) -> tuple[bytes, ...]:
    """Return the JSON of each element of *value*, ignoring the order of its keys and sets."""
    return tuple(map(_encode_sorted, _with_sorted_sets(value, tree)))


def _with_sorted_sets(value: object, tree: Any) -> Any:
    """Return a copy of *tree*, the JSON of *value*, in which the sets of scalars are sorted."""
    children = child_objects(value, tree)
    # Records keep their places, because they would inherit by position.
    if isinstance(value, set | frozenset) and isinstance(tree, list) and not children:
        return sorted(tree, key=_encode_sorted)
    tree = tree.copy()
    for step, child in children.items():
        tree[step] = _with_sorted_sets(child, tree[step])
    return tree


def child_objects(value: Any, tree: Any) -> dict[PathStep, Any]:
    """
    Return the object behind each list and dict that is directly in *tree*, the JSON of *value*.

    Where a serializer hides the object, the JSON stands for itself, and so counts as a new object.
    """
    steps = [step for step in keys_or_indexes(tree) if type(tree[step]) in JSON_CONTAINERS]
    if not steps:
        return {}
    children = _children_by_step(value, tree)
    return {step: unwrap_root_model(children.get(step, tree[step])) for step in steps}


def _children_by_step(value: Any, tree: Any) -> Mapping[Any, Any]:
    if isinstance(value, msgspec.Struct) and isinstance(tree, list):
        has_tag = value.__struct_config__.tag is not None
        return dict(enumerate(msgspec.structs.astuple(value), has_tag))
    if (fields := field_names(type(value))) is not None:
        return {
            names[0] if names[0] in tree else name: getattr(value, name, None)
            for name, names in fields.items()
        }
    if isinstance(value, Mapping) and value.keys() >= {*keys_or_indexes(tree)}:
        return value
    if not isinstance(value, Collection) or len(value) != len(tree):
        return {}
    elements = value.values() if isinstance(value, Mapping) else value
    children = dict(zip(keys_or_indexes(tree), elements, strict=True))
    return {} if _is_reordered(children, tree) else children


def _is_reordered(children: dict[PathStep, Any], tree: Any) -> bool:
    """Tell whether a serializer has written the records *children* in another order."""
    mismatches_by_field: dict[str, list[tuple[str, str]]] = {}
    for step, child in children.items():
        if isinstance(written := tree[step], dict):
            for name, in_memory in _children_by_step(child, written).items():
                if (
                    name in written
                    and type(written[name]) not in JSON_CONTAINERS
                    and in_memory != written[name]
                ):
                    mismatches_by_field.setdefault(name, []).append(
                        (canonical_scalar(in_memory), canonical_scalar(written[name]))
                    )
    pairs = (zip(*mismatches, strict=True) for mismatches in mismatches_by_field.values())
    return any(
        in_memory != written and Counter(in_memory) == Counter(written)
        for in_memory, written in pairs
    )


def keys_or_indexes(tree: Any) -> Collection[Any]:
    """Return the names or the indexes of *tree*."""
    return tree if isinstance(tree, dict) else range(len(tree))


def canonical_scalar(scalar: Any) -> str:
    """Return the same text for a scalar and its JSON, and for 1 and 1.0."""
    if isinstance(scalar, msgspec.Raw):
        scalar = float(bytes(scalar))
    return str(msgspec.to_builtins(scalar, enc_hook=str)).removesuffix(".0")
