"""
Describes an object's *origin*: the stored JSON from which the client's typed dict decoded it.

Here a *tree* is parsed JSON.
"""

import json
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, TypeAlias

import msgspec

from multipaxos.objects.codecs.introspection import field_names

PathStep: TypeAlias = str | int
JsonPath: TypeAlias = tuple[PathStep, ...]
"""The names and indexes that lead to a part of a JSON value."""

JSON_CONTAINERS = (dict, list)
_encode_sorted = msgspec.json.Encoder(order="sorted").encode


@dataclass(slots=True)
class StoredOrigin:
    """What was stored for one object of *object_type*, at *path* in the value of *key*."""

    object_type: type = object
    key: str = ""
    path: JsonPath = ()
    json_hash: int = 0
    unknown_fields: dict[PathStep, Any] = field(default_factory=dict)
    children: dict[PathStep, "StoredOrigin"] = field(default_factory=dict)
    """The origins of the children that have unknown fields, at any depth."""
    ambiguous_collection: "StoredOrigin | None" = None
    """The origin of a collection around it, if it is unclear which element has which fields."""
    elements: tuple[bytes, ...] = ()
    """For a list with unknown fields: the JSON of each element, without those fields."""
    is_inherited: bool = False
    """
    Whether the object is newly built, and took this origin from the object that it replaces.

    That lasts for only one attempt of a transaction, because the object may be a shared constant.
    """
    written_identities: dict[str, object] = field(default_factory=dict)
    """The identity that the object got at its last write to each key."""
    value_ids: set[int] | None = None
    """For a whole value: the origin registry's index of the values that were read at *key*."""

    @property
    def identity(self) -> object:
        """An id of the stored object, which is the same each time that it is read."""
        return self.key, self.json_hash, self.path

    @property
    def identities(self) -> set[object]:
        """The ids of all stored objects that the object was read from or written to."""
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
        steps = []
        for step in path:
            if isinstance(step, int):
                steps.append(f"[{step}]")
            else:
                steps.append(f".{step}")
        return f"`${''.join(steps)}`"


def parse_json(text: str) -> Any:
    """Return the tree of the JSON *text*. Floats stay as written, since they could lose digits."""
    return json.loads(text, parse_float=msgspec.Raw, parse_constant=msgspec.Raw)


def unwrap_root_model(value: Any) -> Any:
    """Return the contents of a pydantic root model, or any other *value* itself."""
    has_root = "root" in (field_names(type(value)) or ())
    if has_root and getattr(value, "__pydantic_root_model__", False):
        return value.root
    return value


def is_list(value: object, tree: object) -> bool:
    """Return whether *tree* is a JSON array, and *value* is not a record stored as an array."""
    return isinstance(tree, list) and not (field_names(type(value)) or hasattr(value, "_fields"))


def canonical_elements(value: object, tree: list[Any]) -> tuple[bytes, ...]:
    """Return the JSON of each element of *value*, ignoring the order of its keys and sets."""
    return tuple(map(_encode_sorted, _with_sorted_sets(value, tree)))


def _with_sorted_sets(value: object, tree: Any) -> Any:
    """Return a copy of *tree*, the JSON of *value*, in which the sets of scalars are sorted."""
    children = child_objects(value, tree)
    # Records are not sorted, because they inherit unknown fields by position.
    if isinstance(value, set | frozenset) and isinstance(tree, list) and not children:
        return sorted(tree, key=_encode_sorted)
    tree = tree.copy()
    for step, child in children.items():
        tree[step] = _with_sorted_sets(child, tree[step])
    return tree


def child_objects(value: Any, tree: Any) -> dict[PathStep, Any]:
    """
    Return the object behind each list and dict that is directly in *tree*, the JSON of *value*.

    Where a serializer hides the object, the JSON is returned instead, and counts as a new object.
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
        values_by_name = {}
        for name, json_names in fields.items():
            json_name = json_names[0] if json_names[0] in tree else name
            values_by_name[json_name] = getattr(value, name, None)
        return values_by_name
    if isinstance(value, Mapping) and value.keys() >= {*keys_or_indexes(tree)}:
        return value
    if not isinstance(value, Collection) or len(value) != len(tree):
        return {}
    elements = value.values() if isinstance(value, Mapping) else value
    children = dict(zip(keys_or_indexes(tree), elements, strict=True))
    return {} if _is_reordered(children, tree) else children


def _is_reordered(children: dict[PathStep, Any], tree: Any) -> bool:
    """Return whether a serializer has written the records *children* in another order."""
    mismatches_by_field: dict[str, list[tuple[str, str]]] = {}
    for step, child in children.items():
        written = tree[step]
        if not isinstance(written, dict):
            continue
        for name, in_memory in _children_by_step(child, written).items():
            is_scalar = name in written and type(written[name]) not in JSON_CONTAINERS
            if is_scalar and in_memory != written[name]:
                mismatch = canonical_scalar(in_memory), canonical_scalar(written[name])
                mismatches_by_field.setdefault(name, []).append(mismatch)
    pairs = (zip(*mismatches, strict=True) for mismatches in mismatches_by_field.values())
    return any(
        in_memory != written and Counter(in_memory) == Counter(written)
        for in_memory, written in pairs
    )


def keys_or_indexes(tree: Any) -> Collection[Any]:
    """Return the names or the indexes of *tree*."""
    return tree if isinstance(tree, dict) else range(len(tree))


def canonical_scalar(scalar: Any) -> str:
    """Return the same string for a scalar and its JSON, and for 1 and 1.0."""
    if isinstance(scalar, msgspec.Raw):
        scalar = float(bytes(scalar))
    return str(msgspec.to_builtins(scalar, enc_hook=str)).removesuffix(".0")
