"""
Keeps the stored fields that a value's class does not know, because newer code has written them.

As in Protocol Buffers, an unknown field belongs to its *owner*: the object that was decoded from
the JSON around it. It is written wherever that object is written, even under another key.

If the owner is not written, a new object of its class in its place inherits the field, as after
``dataclasses.replace``, unless it is an exact copy of another object. In a list, a new object may
be a changed copy of any element or of none, so only an exact copy of the owner inherits. Otherwise
the write is refused.
"""

import json
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from functools import cached_property, reduce
from operator import getitem
from typing import Any, TypeAlias

import msgspec

from multipaxos.client.codecs.objects import field_names

Path: TypeAlias = tuple[str | int, ...]
"""The names and indexes that lead to a part of a JSON value."""

_JUNK: Any = [{"": [None]}]
"""A JSON value that no field is likely to hold."""


class Document:
    """The JSON *text* of *value*, and the object that each part of it stands for."""

    def __init__(self, value: Any, text: str) -> None:
        """Note where the objects are now; *value* may change later."""
        self.tree = _parse(text)
        self.objects = dict(_objects_in(value, self.tree, ()))

    @cached_property
    def paths(self) -> dict[int, list[Path]]:
        """The places of each object, by its identity."""
        found: dict[int, list[Path]] = {}
        for path, part in self.objects.items():
            found.setdefault(id(part), []).append(path)
        return found


class Origin:
    """A *value* as it was decoded from the *text* at *key*, and what the decoding has left out."""

    def __init__(
        self, key: str, text: str, value: Any, *, dumped: str, rewrite: Callable[[str], str | None]
    ) -> None:
        """Compare *text* with *dumped*, the value's JSON. *rewrite* decodes and dumps a text."""
        self.key, self.text, self.value = key, text, value
        self._rewrite = rewrite
        self._stored = _parse(text)
        self._known = Document(value, dumped)
        self.left_out = [*_left_out(self._stored, self._known.tree, ())]
        """The parts of the stored JSON that the value's own JSON lacks."""

    @cached_property
    def unknown_fields(self) -> list[Path]:
        """The parts that were left out because their owner's class does not know them."""
        verdicts: dict[object, bool] = {}
        found = []
        for path in self.left_out:
            # One probe answers for all elements of a list.
            place = tuple(step for step in path[:-1] if isinstance(step, str))
            field = place, type(self._known.objects.get(path[:-1])), path[-1]
            if field not in verdicts:
                verdicts[field] = self._is_ignored(path)
            if verdicts[field]:
                found.append(path)
        return found

    def _is_ignored(self, path: Path) -> bool:
        # A known field can be left out too, if it has its default or is read under an alias. Only
        # an unknown field may hold anything at all.
        tree = _parse(self.text)
        _at(tree, path[:-1])[path[-1]] = _JUNK
        rewritten = self._rewrite(_text_of(tree))
        return rewritten is not None and _text_of(_JUNK) not in rewritten

    def add_to(self, documents: Iterable[Document], successor: Document | None) -> None:
        """
        Put the unknown fields into the *documents* that have their owners.

        *successor* is the document that takes this value's place, if there is one. Raises
        ValueError if the place of a field in it is ambiguous.
        """
        for field in self.unknown_fields:
            path, owner = field[:-1], self._known.objects.get(field[:-1])
            places = [(one, at) for one in documents for at in one.paths.get(id(owner), ())]
            if (places or successor) and not self._is_aligned(path):
                raise self.loss(field, "its order in the list cannot be followed")
            if successor and not places and (at := self._heir(path, successor, field)) is not None:
                places = [(successor, at)]
            for document, at in places:
                _add(_at(document.tree, at), field[-1], _at(self._stored, field))

    def loss(self, field: Path, reason: str) -> ValueError:
        """Return the error for a write that would drop *field*."""
        return ValueError(
            f"writing the value of {self.key!r} would drop {name_of(field)}, which its class lacks "
            f"here: {reason}. To drop the field on purpose, delete the key, and then assign a new "
            "object"
        )

    def _is_aligned(self, path: Path) -> bool:
        """Tell whether *path* means the same before and after decoding, which reorders a set."""
        for length, step in enumerate(path):
            stored, known = _at(self._stored, path[:length]), _at(self._known.tree, path[:length])
            if isinstance(step, int) and len(stored) > 1 and _conflict(stored[step], known[step]):
                return False
        return True

    def _heir(self, path: Path, new: Document, field: Path) -> Path | None:
        """Return where *new* has the object from *path*, or one in its place; None if nowhere."""
        old = self._known.objects.get(path)
        if id(old) in new.paths:
            return new.paths[id(old)][0]
        place: Path | None = ()
        if path:
            parent = self._heir(path[:-1], new, field)
            place = None if parent is None else self._place_in(parent, path, new, field)
        if place is None or self._was_read(new.objects.get(place)):
            return None
        is_alike = type(_at(new.tree, place)) is type(_at(self._known.tree, path))
        if not (is_alike and _is_same_class(old, new.objects.get(place))):
            return None
        if self._is_another(path, _at(new.tree, place)):
            raise self.loss(
                field, "its place has a copy of another object. Assign that object itself"
            )
        return place

    def _is_another(self, path: Path, tree: Any) -> bool:
        """Tell whether *tree* differs from the record at *path*, and equals another such record."""
        kind = type(self._known.objects.get(path))
        if field_names(kind) is None or tree == _at(self._known.tree, path):
            return False
        others = (at for at, part in self._known.objects.items() if type(part) is kind)
        return any(tree == _at(self._known.tree, at) for at in others)

    def _place_in(self, parent: Path, path: Path, new: Document, field: Path) -> Path | None:
        """Return the place within *parent* that corresponds to the last step of *path*."""
        before, after, step = _at(self._known.tree, path[:-1]), _at(new.tree, parent), path[-1]
        if isinstance(step, str):
            return (*parent, step) if step in after else None
        places = [(*parent, index) for index in range(len(after))]
        added = [place for place in places if not self._was_read(new.objects.get(place))]
        if not added:
            return None
        if after[: len(before)] == before:
            return places[step]
        copies = [place for place in added if after[place[-1]] == before[step]]
        if len(copies) == 1 and before.count(before[step]) == 1:
            return copies[0]
        raise self.loss(
            field,
            "its object has left the list, and a new one may be a copy of it. Change the object "
            "in place, or remove it in a call of its own",
        )

    def _was_read(self, part: object) -> bool:
        return id(part) in self._known.paths


def name_of(field: Path) -> str:
    """Return the name of *field* for an error message."""
    steps = (f"[{step}]" if isinstance(step, int) else f".{step}" for step in field)
    return f"`${''.join(steps)}`"


def with_unknown_fields(
    written: Mapping[str, tuple[Any, str]], origins: Collection[Origin], deleted: Collection[str]
) -> dict[str, str]:
    """
    Return the JSON of the *written* values, with the unknown fields of their *origins*.

    *written* has each key's value and that value's own JSON. A new object under a key that was
    *deleted* first starts afresh.
    """
    documents = {key: Document(value, text) for key, (value, text) in written.items()}
    for origin in origins:
        is_replaced = origin.key in deleted and origin.key in written
        is_afresh = is_replaced and written[origin.key][0] is not origin.value
        others = [one for key, one in documents.items() if not (is_afresh and key == origin.key)]
        origin.add_to(others, None if is_afresh else documents.get(origin.key))
    return {key: _text_of(document.tree) for key, document in documents.items()}


def _objects_in(value: Any, tree: Any, path: Path) -> Iterator[tuple[Path, object]]:
    """Yield the path and the object of each list and dict in *tree*, the JSON of *value*."""
    if isinstance(tree, dict | list):
        if getattr(value, "__pydantic_root_model__", False):
            value = value.root
        yield path, value
        for step, part in _children(value, tree):
            yield from _objects_in(part, tree[step], (*path, step))


def _children(value: Any, tree: Any) -> Iterable[tuple[Any, object]]:
    """Return the parts of *value* by their names or indexes in *tree*, as far as that is known."""
    names = field_names(type(value))
    if names is not None and isinstance(tree, dict):
        steps = {name: alias if alias in tree else name for name, alias in names.items()}
        return [(step, getattr(value, name)) for name, step in steps.items() if step in tree]
    if names is not None:
        value = [getattr(value, name) for name in names]
    parts = value.values() if isinstance(value, Mapping) else value
    if not isinstance(parts, Collection) or len(parts) != len(tree):
        return ()
    return zip(tree if isinstance(tree, dict) else range(len(tree)), parts, strict=True)


def _left_out(stored: Any, known: Any, path: Path) -> Iterator[Path]:
    """Yield the path of each part of the JSON value *stored* that *known* lacks."""
    if type(stored) is type(known) and isinstance(stored, dict | list):
        is_dict = isinstance(stored, dict)
        for step in stored if is_dict else range(len(stored)):
            if step in (known if is_dict else range(len(known))):
                yield from _left_out(stored[step], known[step], (*path, step))
            else:
                yield *path, step


def _conflict(stored: Any, known: Any) -> bool:
    """Tell whether two JSON values differ in a text or a whole number that both have."""
    if isinstance(stored, dict) and isinstance(known, dict):
        return any(_conflict(stored[name], known[name]) for name in stored.keys() & known.keys())
    return type(stored) is type(known) and isinstance(stored, str | int) and stored != known


def _is_same_class(old: object, new: object) -> bool:
    is_record = field_names(type(old)) is not None or field_names(type(new)) is not None
    return type(old) is type(new) or not is_record


def _add(owner: Any, step: str | int, field: object) -> None:
    if isinstance(owner, dict):
        owner.setdefault(step, field)
    elif len(owner) == step:
        owner.append(field)  # A record that is stored as an array.


def _at(tree: Any, path: Path) -> Any:
    return reduce(getitem, path, tree)


def _parse(text: str) -> Any:
    # A float could lose digits, so it stays as it was written.
    return json.loads(text, parse_float=msgspec.Raw, parse_constant=msgspec.Raw)


def _text_of(tree: Any) -> str:
    return msgspec.json.encode(tree).decode()
