"""A dict-like view of the keys in a replicated store. The values are stored as JSON."""

import json
import warnings
from collections.abc import ItemsView, Iterator, MutableMapping, ValuesView
from typing import Any

from typing_extensions import override

from multipaxos.client.methods import BlockingMethods
from multipaxos.machines.texts.patterns import literal

_MISSING: Any = object()


class ReplicatedDict(MutableMapping[str, Any]):
    """
    A dict-like view of those keys in *store* that begin with *prefix*.

    The keys are strings, and the values are stored as JSON. *store* must be a blocking store, not
    an asyncio one.

    Nothing is cached: each operation is a request, and raises the store's errors. A value that is
    read is a copy, so assign it again after changing it. ``d[key] += 1`` is two requests.

    >>> settings = ReplicatedDict(dictionary, "settings/")
    >>> settings["database"] = {"host": "alpha", "port": 5432}
    >>> settings["database"]["port"]
    5432
    >>> settings.setdefault("retries", 3), sorted(settings)
    (3, ['database', 'retries'])
    """

    def __init__(self, store: BlockingMethods, prefix: str = "dict/") -> None:
        """Wrap *store*. Raises TypeError for an asyncio store, since dict syntax cannot await."""
        if not isinstance(store, BlockingMethods):
            raise TypeError("a ReplicatedDict needs connect() or a BlockingReplicatedValue")
        self.store = store
        self.prefix = prefix

    @override
    def __getitem__(self, key: str) -> Any:
        return self._decode(key, self.store.get(self._stored(key)))

    @override
    def __setitem__(self, key: str, value: Any) -> None:
        self.store.set(self._stored(key), _encode(value))

    @override
    def __delitem__(self, key: str) -> None:
        if not self.store.delete(self._stored(key)):
            raise KeyError(key)

    @override
    def __contains__(self, key: object) -> bool:
        return isinstance(key, str) and bool(self.store.exists(self._stored(key)))

    @override
    def __iter__(self) -> Iterator[str]:
        stored = self.store.keys(literal(self.prefix) + "*")
        return (key.removeprefix(self.prefix) for key in stored)

    @override
    def __len__(self) -> int:
        return sum(1 for _ in self)

    @override
    def __repr__(self) -> str:
        return f"<ReplicatedDict {self.prefix!r}>"

    def copy(self) -> dict[str, Any]:
        """Return an ordinary dict of all items, as they were at one moment."""
        found = self.store.get_prefix(self.prefix)
        texts = {key.removeprefix(self.prefix): text for key, text in found.items()}
        return {key: self._decode(key, text) for key, text in texts.items()}

    @override
    def items(self) -> ItemsView[str, Any]:
        """Return all items, as they were at one moment."""
        return self.copy().items()

    @override
    def values(self) -> ValuesView[Any]:
        """Return all values, as they were at one moment."""
        return self.copy().values()

    @override
    def update(self, other: Any = (), /, **more: Any) -> None:
        """Set all these items in one step."""
        items = dict(other, **more).items()
        self.store.set_many({self._stored(key): _encode(value) for key, value in items})

    @override
    def setdefault(self, key: str, default: Any = None, /) -> Any:
        """Set *key* unless it exists, in one step; return its value."""
        text = _encode(default)
        old = self.store.call("SET", self._stored(key), text, "NX", "GET")
        return self._decode(key, text if old is None else old)

    @override
    def pop(self, key: str, default: Any = _MISSING, /) -> Any:
        """Remove *key* and return its value, in one step: only one caller gets it."""
        old = self.store.call("GETDEL", self._stored(key))
        return default if old is None and default is not _MISSING else self._decode(key, old)

    @override
    def popitem(self) -> tuple[str, Any]:
        """Remove and return some item; only one caller gets it."""
        for key in self:
            if (old := self.store.call("GETDEL", self._stored(key))) is not None:
                return key, self._decode(key, old)
        raise KeyError("the dict is empty")

    @override
    def clear(self) -> None:
        """Remove all items; one that is added meanwhile may stay."""
        self.store.delete_prefix(self.prefix)

    def _stored(self, key: object) -> str:
        if not isinstance(key, str):
            raise TypeError(f"the keys of a ReplicatedDict are texts, not {type(key).__name__}")
        return self.prefix + key

    def _decode(self, key: str, text: str | None) -> Any:
        if text is None:
            raise KeyError(key)
        return from_json(self._stored(key), text)


def from_json(key: str, text: str) -> Any:
    """Parse the JSON *text* that is stored at *key*. Raises a ValueError that names the key."""
    try:
        return json.loads(text)
    except (ValueError, RecursionError) as error:
        raise ValueError(f"the key {key!r} does not hold JSON: {error}") from None


def _encode(value: Any) -> str:
    """Return *value* as JSON. Raises or warns if it would be read back as something else."""
    text = json.dumps(value, allow_nan=False)
    parts = [value]
    while parts:
        match part := parts.pop():
            case dict():
                for key in part:
                    if not isinstance(key, str):
                        raise TypeError(f"JSON has only texts as keys: write {key!r} as a text")
                parts += part.values()
            case list():
                parts += part
            case tuple():
                warnings.warn("JSON has no tuples: this one comes back as a list", stacklevel=3)
                parts += part
    return text
