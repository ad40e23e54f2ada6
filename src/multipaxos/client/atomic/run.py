"""One run of an atomic function: what it has read, and what it would write."""

from collections.abc import Iterable, Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple, TypeAlias

from typing_extensions import override

from multipaxos.client.codecs.plain import Codec, Reading
from multipaxos.client.codecs.unknown_fields import Origin, with_unknown_fields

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
        self.is_assignment = False
        """True if it only performs an assignment that was made outside any atomic function."""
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
        self._origins: dict[str, Origin | None] = {}
        """The keys whose values it has read, each with the fields that their classes lack."""
        self._has_returned = False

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
            self._origins[key] = reading.origin
        if self._held[key].codec.type != codec.type:
            raise TypeError(f"an atomic function cannot read {key!r} as two different types")
        return self._held[key].value

    def assign(self, key: str, value: Any, codec: Codec) -> None:
        """Let *key* have *value*, as that will be at the end of the run."""
        self._begin_write(key)
        self._held[key] = _Held(value, codec)

    def delete(self, key: str) -> None:
        """Remove *key*."""
        self._begin_write(key)
        self._held.pop(key, None)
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
                may_have_fields = codec.type is not None and text.startswith(("{", "["))
                if may_have_fields and key not in self._origins and key not in self._deleted:
                    self.is_complete &= self._depend_on(key) or assumes_new
                    if (old := self._text(key)) is not None:
                        self._origins[key] = codec.origin_of_replaced(
                            key, old, value, may_be_copy=self.is_assignment
                        )
        origins = [one for one in self._origins.values() if texts and one and one.unknown_fields]
        if not origins:
            return texts
        written = {key: (self._held[key].value, text) for key, text in texts.items()}
        completed = with_unknown_fields(written, origins, self._deleted)
        for key, text in completed.items():
            self._held[key].codec.decode(key, text)  # Another class may forbid these fields.
        return completed

    def _depend_on(self, key: str) -> bool:
        """Note that the run depends on *key*; return whether its value is known."""
        self.keys[key] = self.snapshot.texts.get(key)
        return key in self._earlier or self.snapshot.knows(key)

    def _text(self, key: str) -> str | None:
        return self._earlier.get(key, self.keys[key])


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
