"""One run of an atomic function: what it has read, and what it would write."""

from collections.abc import Iterable, Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, NamedTuple, TypeAlias

from multipaxos.client.codecs import Codec

Texts: TypeAlias = dict[str, str | None]
"""The JSON of some keys, with None for a key that does not exist."""


class Restart(BaseException):
    """The function needs a key that has not been read yet. It will run again: do not catch this."""


@dataclass(slots=True)
class Snapshot:
    """The result of one atomic read."""

    texts: Texts = field(default_factory=dict)
    prefixes: tuple[str, ...] = ()
    """All keys that begin with one of these are in *texts*."""

    def knows(self, key: str) -> bool:
        """Tell whether the read has shown the value of *key*, or its absence."""
        return key in self.texts or key.startswith(self.prefixes)


class _Held(NamedTuple):
    """An object that the function has read or assigned, and may still change in place."""

    value: Any
    codec: Codec
    as_decoded: str | None = None
    """Its JSON right after it was read, with any new defaults; None if it was assigned."""


class Run:
    """The keys of *store* as one run sees them: a *snapshot*, and the *earlier* calls' writes."""

    def __init__(
        self, store: object, snapshot: Snapshot, earlier: Mapping[str, str | None]
    ) -> None:
        self.store = store
        self.is_over = False
        self.is_complete = True
        """False once it has needed more than the snapshot has. It is then never committed."""
        self.keys: Texts = {}
        """The keys on which it depends, with their values in the snapshot."""
        self.prefixes: set[str] = set()
        """The prefixes whose keys it has listed."""
        self.snapshot = snapshot
        self._earlier = earlier
        self._held: dict[str, _Held] = {}
        self._deleted: dict[str, None] = {}
        self._origins: dict[int, tuple[str, _Held]] = {}
        """The key from which each object was read, by the object's identity."""

    def need(self, keys: Iterable[str]) -> None:
        """Depend on *keys*. Raises Restart unless all their values are known."""
        for key in keys:
            if key not in self._held and key not in self._deleted:
                self.is_complete &= self._depend_on(key)
        if not self.is_complete:
            raise Restart

    def has(self, key: str) -> bool:
        """Tell whether *key* exists."""
        self.need([key])
        return key in self._held or (key not in self._deleted and self._text(key) is not None)

    def get(self, key: str, codec: Codec) -> Any:
        """Return the value of *key*, which exists: the same object each time."""
        if key not in self._held:
            value = codec.decode(key, self._text(key) or "")
            self._held[key] = _Held(value, codec, codec.dump(value))
            self._origins[id(value)] = key, self._held[key]
        if self._held[key].codec.type != codec.type:
            raise TypeError(f"an atomic function cannot read {key!r} as two different types")
        return self._held[key].value

    def assign(self, key: str, value: Any, codec: Codec) -> None:
        """Let *key* have *value*, as that will be at the end of the run."""
        self._held[key] = _Held(value, codec)

    def delete(self, key: str) -> None:
        """Remove *key*."""
        self._held.pop(key, None)
        self._deleted[key] = None

    def listing(self, prefix: str) -> list[str]:
        """Return the keys that begin with *prefix*. Raises Restart unless they are known."""
        self.prefixes.add(prefix)
        if not prefix.startswith(self.snapshot.prefixes):
            self.is_complete = False
            raise Restart
        known = sorted({*self.snapshot.texts, *self._held})
        return [key for key in known if key.startswith(prefix) and self.has(key)]

    def writes(self, *, assumes_new: bool) -> Texts:
        """
        Return what the function, which has returned, has changed.

        A value that is overwritten may have unknown fields, so it must be read even if the function
        has not looked at it. With *assumes_new*, the commit requires instead that there is none.
        That lets a function make up a new key in each run.
        """
        writes: Texts = dict(self._deleted)
        for key, (value, codec, as_decoded) in self._held.items():
            if as_decoded is not None and codec.dump(value) == as_decoded:
                codec.check_unchanged(key, value, self._text(key) or "")
                continue
            text = writes[key] = codec.encode(key, value)
            if origin := self._origins.get(id(value)):
                self._check_fields(origin[0], origin[1].codec)
            may_have_fields = codec.type is not None and text.startswith(("{", "["))
            if may_have_fields and as_decoded is None and key not in self._deleted:
                self.is_complete &= self._depend_on(key) or assumes_new
                self._check_fields(key, codec)
        self._check_moved(writes)
        if writes and self.prefixes:
            raise TypeError(
                f"an atomic function that writes cannot list or count {min(self.prefixes)!r}: "
                "list the keys before the call, or keep the count in a key of its own"
            )
        return writes

    def _check_moved(self, writes: Texts) -> None:
        """Check the fields of each deleted value that has become a part of another one."""
        for key, (value, codec, _) in self._origins.values():
            if key in writes and writes[key] is None:
                try:
                    self._check_fields(key, codec)
                except ValueError:
                    contents = codec.dump(value)[1:-1]
                    if contents and any(contents in text for text in writes.values() if text):
                        raise

    def _depend_on(self, key: str) -> bool:
        """Note that the run depends on *key*; return whether its value is known."""
        self.keys[key] = self.snapshot.texts.get(key)
        return key in self._earlier or self.snapshot.knows(key)

    def _text(self, key: str) -> str | None:
        return self._earlier.get(key, self.keys[key])

    def _check_fields(self, key: str, codec: Codec) -> None:
        if (text := self._text(key)) is not None:
            codec.check_fields(key, text)


CURRENT: ContextVar[Run | None] = ContextVar("multipaxos_run", default=None)


def current_run(store: object) -> Run | None:
    """Return the run that the caller is in, if any. Raises TypeError unless it is of *store*."""
    run = CURRENT.get()
    # A task that the function has started inherits the variable, and outlives the run.
    if run is None or run.is_over:
        return None
    if run.store is not store:
        raise TypeError("an atomic function cannot use another store, or a dict of another store")
    return run
