"""Describes a value's *unknown fields*: what its stored JSON has, and its classes lack."""

import json
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, TypeAlias

import msgspec

from multipaxos.client.codecs.objects import field_names

Step: TypeAlias = str | int
Path: TypeAlias = tuple[Step, ...]
"""The names and indexes that lead to a part of a JSON value."""

NESTED = (dict, list)
_encode_sorted = msgspec.json.Encoder(order="sorted").encode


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
    doubt: "Origin | None" = None
    """The origin of a collection around it, if it is unclear which element has which fields."""
    elements: tuple[bytes, ...] = ()
    """For a list with unknown fields: the JSON of each element, without those fields."""
    is_inherited: bool = False
    """Whether its object is new, and has it only for one run. The object may be a constant."""
    written_as: dict[str, object] = field(default_factory=dict)
    """The identity that the object got at its last write to each key."""

    @property
    def identity(self) -> object:
        """The same for each reading of one stored object."""
        return self.key, self.text_hash, self.path

    @property
    def identities(self) -> set[object]:
        """The stored objects for which its object stands."""
        return {self.identity, *self.written_as.values()}

    @property
    def has_fields(self) -> bool:
        """Whether there is an unknown field at any depth."""
        return bool(self.fields or self.parts or self.doubt)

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


def elements_in(value: object, tree: list[Any]) -> tuple[bytes, ...]:
    """Return the JSON of each element of *value*, ignoring the order of its keys and sets."""
    return tuple(map(_encode_sorted, _with_sorted_sets(value, tree)))


def _with_sorted_sets(value: object, tree: Any) -> Any:
    """Return a copy of *tree*, the JSON of *value*, in which the sets of scalars are sorted."""
    parts = parts_in(value, tree)
    # Records keep their places, because they would inherit by position.
    if isinstance(value, set | frozenset) and isinstance(tree, list) and not parts:
        return sorted(tree, key=_encode_sorted)
    tree = tree.copy()
    for step, part in parts.items():
        tree[step] = _with_sorted_sets(part, tree[step])
    return tree


def parts_in(value: Any, tree: Any) -> dict[Step, Any]:
    """
    Return the object behind each list and dict that is directly in *tree*, the JSON of *value*.

    Where a serializer hides the object, the JSON stands for itself, and so counts as a new object.
    """
    steps = [step for step in steps_in(tree) if type(tree[step]) in NESTED]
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
    if isinstance(value, Mapping) and value.keys() >= {*steps_in(tree)}:
        return value
    if not isinstance(value, Collection) or len(value) != len(tree):
        return {}
    elements = value.values() if isinstance(value, Mapping) else value
    parts = dict(zip(steps_in(tree), elements, strict=True))
    return {} if _is_reordered(parts, tree) else parts


def _is_reordered(parts: dict[Step, Any], tree: Any) -> bool:
    """Tell whether a serializer has written the records *parts* in another order."""
    columns: dict[str, list[tuple[str, str]]] = {}
    for step, part in parts.items():
        if isinstance(written := tree[step], dict):
            for name, own in _by_step(part, written).items():
                if name in written and type(written[name]) not in NESTED and own != written[name]:
                    columns.setdefault(name, []).append(
                        (scalar_text(own), scalar_text(written[name]))
                    )
    pairs = (zip(*column, strict=True) for column in columns.values())
    return any(own != written and Counter(own) == Counter(written) for own, written in pairs)


def steps_in(tree: Any) -> Collection[Any]:
    """Return the names or the indexes of *tree*."""
    return tree if isinstance(tree, dict) else range(len(tree))


def scalar_text(scalar: Any) -> str:
    """Return the same text for a scalar and its JSON, and for 1 and 1.0."""
    if isinstance(scalar, msgspec.Raw):
        scalar = float(bytes(scalar))
    return str(msgspec.to_builtins(scalar, enc_hook=str)).removesuffix(".0")
