"""
One attempt of an atomic function: its read set and buffered writes.

Stored JSON may have unknown fields, which the program's classes do not declare, for example because
a newer version of the program wrote them. A write to a key whose value was read is a *change*, and
preserves these fields and the key's expiry. So an attempt tracks each object's origin. Any other
write replaces everything, as Redis's SET does.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple, TypeAlias

from typing_extensions import override

from multipaxos.client.errors import CommandError
from multipaxos.machines.state_machine import Command
from multipaxos.objects.codecs.introspection import SCALARS, StructuralCopy
from multipaxos.objects.codecs.origin_registry import ORIGIN_REGISTRY
from multipaxos.objects.codecs.origins import StoredOrigin, parse_json, unwrap_root_model
from multipaxos.objects.codecs.unknown_fields import (
    NO_UNKNOWN_FIELDS,
    OriginTable,
    UnknownFieldRestorer,
    check_inherited_once,
    check_no_element_loses_fields,
)
from multipaxos.objects.codecs.untyped import Codec, DecodedValue
from multipaxos.objects.listings import AllItems, Count, Listing, Page

KEEP_TTL = "KEEPTTL"
"""In place of a time to live: the write leaves the key's expiry as it is."""

JsonByKey: TypeAlias = dict[str, str | None]
"""The JSON of some keys, with None for a key that does not exist."""
QueueReads: TypeAlias = dict[Command, str | None]
"""The reads with which a queue looks for an item with a unique text, and their results."""


class Restart(BaseException):
    """The function needs a key that has not been read yet. It will run again: do not catch this."""


@dataclass(slots=True)
class ReadSnapshot:
    """The result of one atomic read."""

    json_by_key: JsonByKey = field(default_factory=dict)
    prefixes: tuple[str, ...] = ()
    """All keys that begin with one of these are in *json_by_key*."""
    results: dict[Listing, Any] = field(default_factory=dict)
    """The number for each count, and the keys of each page. Those keys are in *json_by_key*."""
    queue_reads: QueueReads = field(default_factory=dict)

    def covers(self, key: str) -> bool:
        """Return whether the read has shown the value of *key*, or its absence."""
        return key in self.json_by_key or key.startswith(self.prefixes)


class BufferedWrite(NamedTuple):
    """Gives *key* the JSON *json_value*, or deletes it if that is None."""

    key: str
    json_value: str | None
    ttl_ms: str | None = None
    """The key's time to live, or KEEP_TTL. With None, the write removes any expiry."""


class Addition(NamedTuple):
    """
    The *commands* with which a queue's ``put`` adds an item: MSET, ZADD, RPUSH and a last SET.

    A transaction does not undo its other commands if one fails. So a commit requires that the read
    *type_check* has the result None, which it has unless the collection's key has another type.
    """

    commands: tuple[Command, ...]
    type_check: Command
    unique_item: tuple[str, int] | None = None
    """If the item has a unique text: the key that stands for that text, and the item's number."""

    def wrong_type_error(self) -> CommandError:
        """Return the error for a type check that has failed."""
        key = self.type_check[1]
        return CommandError(f"WRONGTYPE the key {key!r} belongs to a queue, but holds other data")


def merge_additions(additions: Iterable[Addition]) -> list[Command]:
    """
    Return the commands of *additions*, with one MSET, and one command for each other key.

    The servers spend far more on a command than on an element. Any SET stays behind the others.
    """
    elements: dict[Command, list[str]] = defaultdict(list)
    sets: dict[str, Command] = {}
    for addition in additions:
        for command in addition.commands:
            if command[0] == "SET":
                sets[command[1]] = command
            else:
                head_length = 1 if command[0] == "MSET" else 2
                elements[command[:head_length]] += command[head_length:]
    return [*((*head, *tail) for head, tail in elements.items()), *sets.values()]


class _CachedObject(NamedTuple):
    """An object that the function has read or assigned, and may still change in place."""

    value: Any
    codec: Codec
    decoded: DecodedValue | None = None
    """None if it was assigned."""


class Attempt:
    """
    An attempt's view of the data, through the client *store*.

    Concurrent calls may be committed as one batch. So an attempt sees a *snapshot*, plus the writes
    and the unique items of the earlier calls in its batch.
    """

    def __init__(
        self,
        store: object,
        snapshot: ReadSnapshot,
        earlier_writes: Mapping[str, str | None],
        earlier_items: Mapping[str, int],
    ) -> None:
        self.store = store
        self.has_ended = False
        self.has_all_reads = True
        """False once it has needed more than it knows. It is then repeated, and never committed."""
        self.read_set: JsonByKey = {}
        """The keys on which it depends, with their values in the snapshot."""
        self.listings: dict[Listing, None] = {}
        """The listings, pages and counts that it has asked for."""
        self.snapshot = snapshot
        self._earlier_writes = earlier_writes
        self._objects: dict[str, _CachedObject] = {}
        self._deleted: dict[str, None] = {}
        self._ttls_ms: dict[str, str | None] = {}
        """The TTLs to set; None removes a key's expiry."""
        self._read_keys: set[str] = set()
        """The keys whose stored values the function has read, and not deleted since."""
        self.additions: list[Addition] = []
        self.queue_reads: QueueReads = {}
        """The reads on which it depends beside *read_set*."""
        self.has_used_earlier_item = False
        self._earlier_items = earlier_items
        self._unique_items: dict[str, int] = {}
        self.after_commit: list[Callable[[], object]] = []
        """What the caller runs before its call returns, if this attempt is committed."""
        self.write_count = 0
        """How often the function has assigned, deleted or expired a key, or made an addition."""
        self.origins = OriginTable()
        self._origin_by_key: dict[str, StoredOrigin] = {}
        """The latest known origin at each key. A newly built object at that key inherits it."""
        self._restorers: list[UnknownFieldRestorer] = []
        self._has_returned = False

    def remember_origins(self, *, is_committed: bool) -> None:
        """Register the origins of a call's last attempt, whose objects the program may keep."""
        if is_committed:
            for restorer in self._restorers:
                restorer.record_commit()
        if self.origins.has_unknown_fields:
            json_bytes = sum(len(json_value or "") for json_value in self.read_set.values())
            ORIGIN_REGISTRY.remember(self.origins.entries_to_remember(), json_bytes)

    def require_keys(self, keys: Iterable[str]) -> None:
        """Add *keys* to the read set. Raises Restart unless all their values are known."""
        for key in keys:
            if key not in self._objects and key not in self._deleted:
                self.has_all_reads &= self._depend_on(key)
        if not self.has_all_reads:
            raise Restart

    def has(self, key: str) -> bool:
        """Return whether *key* exists."""
        self.require_keys([key])
        if key in self._objects:
            return True
        return key not in self._deleted and self._stored_json(key) is not None

    def get(self, key: str, codec: Codec) -> Any:
        """Return the value of *key*, which exists: the same object each time."""
        if key not in self._objects:
            decoded = codec.decode_for_update(key, self._stored_json(key) or "")
            self._objects[key] = _CachedObject(decoded.value, codec, decoded)
            self._read_keys.add(key)
            self.origins.add_decoded(decoded)
            root_origin = NO_UNKNOWN_FIELDS
            if decoded.origins:
                _, root_origin = decoded.origins[0]
            self._origin_by_key[key] = root_origin
        if self._objects[key].codec.type != codec.type:
            raise TypeError(f"an atomic function cannot read {key!r} as two different types")
        cached = self._objects[key]
        if cached.decoded is None and codec.type is not None and type(cached.value) not in SCALARS:
            # The function reads what it has assigned, and may then move it to another key.
            self._find_replaced_origin(key, codec)
            self._origin_by_key[key] = self._new_restorer(key).assign_origins()
        return cached.value

    def look_up(self, key: str, guess: str | None) -> str | None:
        """
        Return the text at *key*, including the function's own writes, for a read-only view.

        If the key has not been read yet, return *guess*. The attempt is then repeated, but goes on
        for now, so that a loop over a view does not take a round trip for each key.
        """
        if cached := self._objects.get(key):
            if cached.decoded is None or cached.codec.has_changed(key, cached.decoded):
                return cached.codec.dump(cached.value)
        elif key in self._deleted:
            return None
        elif not self._depend_on(key):
            self.has_all_reads = False
            return guess
        return self._stored_json(key)

    def is_known_missing(self, key: str) -> bool:
        """Return whether :meth:`look_up` is sure to find nothing, without depending on *key*."""
        if key in self._objects or key in self._deleted:
            return key not in self._objects
        if key in self._earlier_writes:
            return self._earlier_writes[key] is None
        return self.snapshot.covers(key) and self.snapshot.json_by_key.get(key) is None

    def assign(self, key: str, value: Any, codec: Codec) -> None:
        """Set *key* to *value*, which is encoded only at the end of the attempt."""
        self._begin_write()
        if origin := self.origins.origin(unwrap_root_model(value)):
            self._origin_by_key[key] = origin
        self._objects[key] = _CachedObject(value, codec)

    def overwrite(self, key: str, value: Any, codec: Codec) -> None:
        """Assign *value*, which inherits no unknown fields from the stored value."""
        self._origin_by_key[key] = NO_UNKNOWN_FIELDS
        self.assign(key, value, codec)

    def delete(self, key: str) -> None:
        """Remove *key*."""
        self._begin_write()
        self._objects.pop(key, None)
        self._ttls_ms.pop(key, None)
        self._read_keys.discard(key)
        self._origin_by_key[key] = NO_UNKNOWN_FIELDS
        self._deleted[key] = None

    def expire(self, key: str, ttl_ms: str | None) -> None:
        """Let *key*, which exists, expire after *ttl_ms*, or never if that is None."""
        self._begin_write()
        self._ttls_ms[key] = ttl_ms

    def add(self, addition: Addition) -> None:
        """Make *addition* a part of the commit."""
        self._begin_write()
        self.additions.append(addition)
        if addition.unique_item is not None:
            self._unique_items.update([addition.unique_item])

    def find_uncommitted_item(self, unique_key: str) -> int | None:
        """Return the number of the item with *unique_key* that the same commit adds, if any."""
        self.has_used_earlier_item |= unique_key in self._earlier_items
        return self._unique_items.get(unique_key, self._earlier_items.get(unique_key))

    def look_up_in_queue(self, read: Command) -> str | None:
        """Return the result of *read*. If it is not known, guess None, as :meth:`look_up` does."""
        self.has_all_reads &= read in self.snapshot.queue_reads
        return self.queue_reads.setdefault(read, self.snapshot.queue_reads.get(read))

    def _begin_write(self) -> None:
        if self._has_returned:
            raise TypeError("a validator or a serializer may read a dict, but not write to it")
        self.write_count += 1

    def dump_objects(self) -> dict[str, str]:
        """Return the JSON of each object that was assigned or changed in place, except scalars."""
        json_by_key = {}
        for key, (value, codec, decoded) in [*self._objects.items()]:
            if type(value) not in SCALARS:
                json_value = codec.dump(value)
                if decoded is None or json_value != decoded.initial_json:
                    json_by_key[key] = json_value
        return json_by_key

    def list_keys(self, prefix: str) -> list[str]:
        """Return the keys that begin with *prefix*. Raises Restart unless they are known."""
        self._require_listing(AllItems(prefix))
        return self._keys_in_snapshot(prefix)

    def result_of(self, listing: Page | Count) -> Any:
        """Return the keys of a page, or the number of a count. Raises Restart unless known."""
        self._require_listing(listing)
        if listing in self.snapshot.results:
            return self.snapshot.results[listing]
        return listing.among(self._keys_in_snapshot(listing.prefix))

    def _require_listing(self, listing: Listing) -> None:
        self.listings[listing] = None
        if self.write_count:
            raise self._listing_writer_error()
        is_read = listing in self.snapshot.results
        if not (is_read or listing.prefix.startswith(self.snapshot.prefixes)):
            self.has_all_reads = False
            raise Restart

    def _keys_in_snapshot(self, prefix: str) -> list[str]:
        items = self.snapshot.json_by_key.items()
        return sorted(key for key, value in items if key.startswith(prefix) and value is not None)

    def _listing_writer_error(self) -> TypeError:
        prefix = min(listing.prefix for listing in self.listings)
        return TypeError(
            f"an atomic function that writes cannot list or count {prefix!r}: "
            "list the keys before the call, or keep the count in a key of its own"
        )

    def writes(self) -> list[BufferedWrite]:
        """Return what the function, which has returned, has changed."""
        self._has_returned = True
        json_by_key: JsonByKey = {**self._deleted}
        json_by_key.update(self._encode_changes())
        for key in self._ttls_ms:
            if key not in json_by_key:
                json_by_key[key] = self._stored_json(key)
        if (json_by_key or self.additions) and self.listings:
            raise self._listing_writer_error()
        ttls_ms = dict.fromkeys(self._read_keys, KEEP_TTL) | self._ttls_ms
        return [
            BufferedWrite(key, json_value, ttls_ms.get(key))
            for key, json_value in json_by_key.items()
        ]

    def _encode_changes(self) -> dict[str, str]:
        """Return the JSON of each object that was assigned, or changed in place."""
        json_by_key = {}
        # A validator of the value's class may read further keys, which then join the read set.
        for key, (value, codec, decoded) in [*self._objects.items()]:
            if decoded is None or codec.has_changed(key, decoded):
                json_value = json_by_key[key] = codec.encode(key, value)
                if decoded is None and codec.type is not None and json_value.startswith(("{", "[")):
                    self._find_replaced_origin(key, codec)
        if self.has_all_reads and (self.origins.has_unknown_fields or ORIGIN_REGISTRY.entries):
            self._add_unknown_fields(json_by_key)
        return json_by_key

    def _find_replaced_origin(self, key: str, codec: Codec) -> None:
        """If the program has read *key* before the call, find the origin of the stored value."""
        if key in self._origin_by_key or not ORIGIN_REGISTRY.has_value_from(key):
            return
        self.has_all_reads &= self._depend_on(key)
        if json_value := self._stored_json(key):
            origin = codec.find_origin(key, json_value) or NO_UNKNOWN_FIELDS
            self._origin_by_key[key] = origin
            self.origins.has_unknown_fields |= origin.has_unknown_fields

    def _new_restorer(self, key: str) -> UnknownFieldRestorer:
        value, codec, _ = self._objects[key]
        origin = self._origin_by_key.get(key, NO_UNKNOWN_FIELDS)
        return UnknownFieldRestorer(key, value, codec, origin, self.origins)

    def _add_unknown_fields(self, json_by_key: dict[str, str]) -> None:
        # Two objects may have changed places although they differ only in their unknown fields.
        moved = {
            key: decoded.initial_json
            for key, (_, _, decoded) in self._objects.items()
            if key not in json_by_key and decoded and _has_moved_objects(decoded)
        }
        for key, json_value in (json_by_key | moved).items():
            if not json_value.startswith(("{", "[")):
                continue
            restorer = self._new_restorer(key)
            if not restorer.has_unknown_fields:
                continue
            self._restorers.append(restorer)
            restored_json = restorer.restore_fields(json_value)
            if key in json_by_key or self._differs_from_stored(key, restored_json):
                json_by_key[key] = restored_json
        absent = {key for key in self.read_set if self._stored_json(key) is None}
        # An object must not be written to several places with unknown fields that it inherited.
        check_inherited_once(self._restorers)
        check_no_element_loses_fields(self._restorers, deleted=absent.union(self._deleted))

    def _differs_from_stored(self, key: str, json_value: str) -> bool:
        return bool(parse_json(json_value) != parse_json(self._stored_json(key) or ""))

    def _depend_on(self, key: str) -> bool:
        """Add *key* to the read set; return whether its value is known."""
        self.read_set[key] = self.snapshot.json_by_key.get(key)
        return key in self._earlier_writes or self.snapshot.covers(key)

    def _stored_json(self, key: str) -> str | None:
        return self._earlier_writes.get(key, self.read_set[key])


def _has_moved_objects(decoded: DecodedValue) -> bool:
    """Return whether an object in a value has been moved or replaced since the value was read."""
    if not (decoded.initial_copy and decoded.initial_copy.objects):
        return False
    initial_ids = [*map(id, decoded.initial_copy.objects)]
    current_ids = [*map(id, StructuralCopy(decoded.value).objects)]
    return initial_ids != current_ids


CURRENT_ATTEMPT: ContextVar[Attempt | None] = ContextVar("multipaxos_run", default=None)


def running_attempt() -> Attempt | None:
    """Return the attempt in which the caller runs, whatever its store."""
    attempt = CURRENT_ATTEMPT.get()
    # A task that the function has started inherits the variable, and outlives the attempt.
    return None if attempt is None or attempt.has_ended else attempt


def is_in_atomic_function() -> bool:
    """Return whether the caller runs in an atomic function of any store."""
    return running_attempt() is not None


def current_attempt(store: object) -> Attempt | None:
    """Return the caller's attempt, if any. Raises TypeError if it belongs to another store."""
    attempt = running_attempt()
    if attempt is not None and attempt.store is not store:
        raise TypeError("an atomic function cannot use another store, or a dict of another store")
    return attempt


class NonAtomicMethod(partial[Any]):
    """
    Wraps a method of a store or recipe (such as a lock), to raise TypeError in an atomic function.

    The method cannot check that itself: a plain function cannot await it, so it would never run.
    """

    @override
    def __call__(self, /, *arguments: Any, **options: Any) -> Any:
        if is_in_atomic_function():
            raise TypeError(
                "an atomic function can use a store only through a ReplicatedDict or a queue's "
                "put: call the store's methods and the recipes before or after it"
            )
        return super().__call__(*arguments, **options)
