"""One run of an atomic function: what it has read, and what it would write."""

from collections import ChainMap
from collections.abc import Container, Iterable, Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple, TypeAlias

from typing_extensions import override

from multipaxos.client.codecs.memory import Memory
from multipaxos.client.codecs.objects import Contents, reachable
from multipaxos.client.codecs.origins import Origin, parse, unwrapped
from multipaxos.client.codecs.plain import Codec, Reading
from multipaxos.client.codecs.unknown_fields import Writer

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


class Write(NamedTuple):
    """Gives *key* the JSON *text*, or deletes it if that is None."""

    key: str
    text: str | None
    milliseconds: str | None = None
    """The key's time to live. Without one, the write removes any expiry."""


class _Held(NamedTuple):
    """An object that the function has read or assigned, and may still change in place."""

    value: Any
    codec: Codec
    reading: Reading | None = None
    """None if it was assigned."""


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
        self._expiries: dict[str, str | None] = {}
        """The milliseconds after which keys shall expire; None for never."""
        self._readings: dict[str, Reading] = {}
        self._replaced: dict[str, list[object]] = {}
        """The objects that each key has had before its present one, since it was last deleted."""
        self._origins: list[tuple[object, Origin, Memory]] = []
        """The objects from values with unknown fields, each with the memory of its dict."""
        self._writer: Writer | None = None
        self._has_returned = False

    def adopt(self, copies: Mapping[int, object]) -> None:
        """Let the *copies* of arguments stand for their originals, whose ids are the keys."""
        for memory in memories_of(self.store):
            for original, part in copies.items():
                if origin := memory.origins.get(original):
                    self._origins.append((part, origin, memory))

    def conclude(self, returned: Container[int]) -> None:
        """Tell the dicts that this run has taken effect, and which objects it has *returned*."""
        for origin, parts in self._writer.new_parts if self._writer else ():
            origin.parts = parts
        for key in self._deleted:
            for memory in memories_of(self.store):
                memory.forgotten.pop(key, None)
        for part, origin, memory in self._origins:
            if id(part) in returned:
                memory.remember([(part, origin)])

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
            reading = codec.read(key, self._text(key) or "")
            self._held[key] = _Held(reading.value, codec, reading)
            self._readings[key] = reading
            self._origins += [(part, origin, codec.memory) for part, origin in reading.origins]
        if self._held[key].codec.type != codec.type:
            raise TypeError(f"an atomic function cannot read {key!r} as two different types")
        return self._held[key].value

    def assign(self, key: str, value: Any, codec: Codec) -> None:
        """Let *key* have *value*, as that will be at the end of the run."""
        self._begin_write(key)
        if key in self._held:
            self._replaced.setdefault(key, []).append(self._held[key].value)
        self._held[key] = _Held(value, codec)

    def delete(self, key: str) -> None:
        """Remove *key*."""
        self._begin_write(key)
        self._held.pop(key, None)
        self._replaced.pop(key, None)
        self._deleted[key] = None

    def expire(self, key: str, milliseconds: str | None) -> None:
        """Let *key*, which exists, expire after *milliseconds*, or never if that is None."""
        self._begin_write(key)
        self._expiries[key] = milliseconds

    def _begin_write(self, key: str) -> None:
        if self._has_returned:
            raise TypeError("a validator or a serializer may read a dict, but not write to it")
        self._expiries.pop(key, None)

    def listing(self, prefix: str) -> list[str]:
        """Return the keys that begin with *prefix*. Raises Restart unless they are known."""
        self.prefixes.add(prefix)
        if not prefix.startswith(self.snapshot.prefixes):
            self.is_complete = False
            raise Restart
        known = sorted({*self.snapshot.texts, *self._held})
        return [key for key in known if key.startswith(prefix) and self.has(key)]

    def writes(self, *, assumes_new: bool) -> list[Write]:
        """
        Return what the function, which has returned, has changed.

        A value that is overwritten may have unknown fields, so it must be read even if the function
        has not looked at it. With *assumes_new*, the commit requires instead that there is none.
        That lets a function make up a new key in each run.
        """
        self._has_returned = True
        texts: Texts = {**self._deleted, **self._changed_texts(assumes_new=assumes_new)}
        texts |= {key: self._text(key) for key in self._expiries if key not in texts}
        if texts and self.prefixes:
            raise TypeError(
                f"an atomic function that writes cannot list or count {min(self.prefixes)!r}: "
                "list the keys before the call, or keep the count in a key of its own"
            )
        return [Write(key, text, self._expiries.get(key)) for key, text in texts.items()]

    def _changed_texts(self, *, assumes_new: bool) -> dict[str, str]:
        """Return the JSON of each object that was assigned, or changed in place."""
        texts, stored = {}, {}
        # A validator may read further keys meanwhile, and the run then depends on those too.
        for key, (value, codec, reading) in [*self._held.items()]:
            if reading is None or codec.has_changed(key, reading):
                text = texts[key] = codec.encode(key, value)
                may_have_fields = codec.type is not None and text.startswith(("{", "["))
                if may_have_fields and key not in self._readings and key not in self._deleted:
                    self.is_complete &= self._depend_on(key) or assumes_new
                    if (old := self._text(key)) and (origin := codec.origin_of(key, old)):
                        stored[key] = origin
        if self.is_complete and (stored or self._origins or memories_of(self.store)):
            self._add_unknown_fields(texts, stored)
        return texts

    def _add_unknown_fields(self, texts: dict[str, str], stored: dict[str, Origin]) -> None:
        """Complete *texts*. *stored* has the origins of values that are overwritten unread."""
        # Two objects may have changed places although they differ only in their unknown fields.
        moved = {
            key: reading.dumped
            for key, (_, _, reading) in self._held.items()
            if key not in texts and reading and _has_other_objects(reading)
        }
        if not (texts or moved):
            return
        origins = self._known_origins()
        self._writer = Writer(origins)
        for key, text in (texts | moved).items():
            value, codec, _ = self._held[key]
            objects, _ = reachable(value)
            if key not in self._readings and key not in self._deleted:
                codec.memory.check_write(
                    key, (objects[one] for one in objects if one not in origins)
                )
            replaced = (
                origins.get(id(unwrapped(one))) for one in self._replaced.get(key, [])[::-1]
            )
            old = next(filter(None, replaced), stored.get(key))
            involved = filter(None, [old, *map(origins.get, objects)])
            if text.startswith(("{", "[")) and any(one.has_fields for one in involved):
                completed = self._writer.complete(key, value, text, codec, old)
                if key in texts or parse(completed) != parse(self._text(key) or ""):
                    texts[key] = completed
        self._writer.check_lists()

    def _known_origins(self) -> Mapping[int, Origin]:
        """Return the origin of each object that this run has read, or that a dict remembers."""
        read = (reading.contents for reading in self._readings.values() if reading.contents)
        origins = dict.fromkeys((id(part) for one in read for part in one.objects), Origin())
        origins |= {id(part): origin for part, origin, _ in self._origins}
        remembered = [memory.origins for memory in memories_of(self.store)]
        return ChainMap(origins, *remembered) if remembered else origins

    def _depend_on(self, key: str) -> bool:
        """Note that the run depends on *key*; return whether its value is known."""
        self.keys[key] = self.snapshot.texts.get(key)
        return key in self._earlier or self.snapshot.knows(key)

    def _text(self, key: str) -> str | None:
        return self._earlier.get(key, self.keys[key])


def _has_other_objects(reading: Reading) -> bool:
    """Tell whether an object in a value has been moved or replaced since the value was read."""
    if not (reading.contents and reading.contents.objects):
        return False
    return [*map(id, reading.contents.objects)] != [*map(id, Contents(reading.value).objects)]


def memories_of(store: Any) -> list[Memory]:
    """Return the memories of those dicts of *store* that have handed out unknown fields."""
    references = store._memories.copy()  # noqa: SLF001 - part of the store
    return [memory for reference in references if (memory := reference())]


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


class NotAtomic(partial[Any]):
    """
    A method of a store or of a recipe, which raises TypeError within an atomic function.

    The method cannot check that itself: a plain function cannot await it, so it would never run.
    """

    @override
    def __call__(self, /, *arguments: Any, **options: Any) -> Any:
        if (run := CURRENT.get()) is not None and not run.is_over:
            raise TypeError(
                "an atomic function can use a store only through a ReplicatedDict: call the "
                "store's methods and the recipes before or after it"
            )
        return super().__call__(*arguments, **options)
