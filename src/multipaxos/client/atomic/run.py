"""One run of an atomic function: what it has read, and what it would write."""

from collections.abc import Iterable, Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple, TypeAlias

from typing_extensions import override

from multipaxos.client.codecs.memory import MEMORY
from multipaxos.client.codecs.objects import SCALARS, Contents
from multipaxos.client.codecs.origins import Origin, parse, unwrapped
from multipaxos.client.codecs.plain import Codec, Reading
from multipaxos.client.codecs.unknown_fields import (
    NO_FIELDS,
    Ledger,
    Writer,
    check_heirs,
    check_lists,
)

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
        self.ledger = Ledger()
        self._places: dict[str, Origin] = {}
        """The origin of the last object at each key that was not new. A new object inherits it."""
        self._lacks_overwritten = False
        """Whether it overwrites a value that may have unknown fields, and was not read."""
        self._writers: list[Writer] = []
        self._has_returned = False

    def conclude(self, *, is_committed: bool) -> None:
        """Remember the objects of this run, the last of its call. The program may keep them."""
        for writer in self._writers if is_committed else ():
            writer.conclude()
        if self.ledger.has_fields:
            text_bytes = sum(len(text or "") for text in self.keys.values())
            MEMORY.remember(self.ledger.lasting(), text_bytes)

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
            self.ledger.note_reading(reading)
            self._places[key] = reading.origins[0][1] if reading.origins else NO_FIELDS
        if self._held[key].codec.type != codec.type:
            raise TypeError(f"an atomic function cannot read {key!r} as two different types")
        held = self._held[key]
        if held.reading is None and codec.type is not None and type(held.value) not in SCALARS:
            # The function reads what it has assigned, and may go on to move it.
            self._read_place(key, codec)
            self._places[key] = self._writer(key).settle()
        return held.value

    def assign(self, key: str, value: Any, codec: Codec) -> None:
        """Let *key* have *value*, as that will be at the end of the run."""
        self._begin_write(key)
        if origin := self.ledger.origin(unwrapped(value)):
            self._places[key] = origin
        self._held[key] = _Held(value, codec)

    def delete(self, key: str) -> None:
        """Remove *key*."""
        self._begin_write(key)
        self._held.pop(key, None)
        self._places[key] = NO_FIELDS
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
        texts = {}
        # A validator may read further keys meanwhile, and the run then depends on those too.
        for key, (value, codec, reading) in [*self._held.items()]:
            if reading is None or codec.has_changed(key, reading):
                text = texts[key] = codec.encode(key, value)
                if reading is None and codec.type is not None and text.startswith(("{", "[")):
                    self._read_place(key, codec)
        self.is_complete &= assumes_new or not self._lacks_overwritten
        if self.is_complete and (self.ledger.has_fields or MEMORY.entries):
            self._add_unknown_fields(texts)
        return texts

    def _read_place(self, key: str, codec: Codec) -> None:
        """Depend on the stored value of *key*, which is overwritten, and find its origin."""
        if key not in self._deleted and not self._depend_on(key):
            self._lacks_overwritten = True
        if key not in self._places and (text := self._text(key)):
            self._places[key] = codec.origin_of(key, text) or NO_FIELDS
            self.ledger.has_fields |= self._places[key].has_fields

    def _writer(self, key: str) -> Writer:
        value, codec, _ = self._held[key]
        return Writer(key, value, codec, self._places.get(key, NO_FIELDS), self.ledger)

    def _add_unknown_fields(self, texts: dict[str, str]) -> None:
        # Two objects may have changed places although they differ only in their unknown fields.
        moved = {
            key: reading.dumped
            for key, (_, _, reading) in self._held.items()
            if key not in texts and reading and _has_other_objects(reading)
        }
        for key, text in (texts | moved).items():
            if text.startswith(("{", "[")) and (writer := self._writer(key)).has_fields:
                self._writers.append(writer)
                completed = writer.complete(text)
                if key in texts or parse(completed) != parse(self._text(key) or ""):
                    texts[key] = completed
        absent = {key for key in self.keys if self._text(key) is None}
        check_heirs(self._writers)
        check_lists(self._writers, deleted=absent.union(self._deleted))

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
