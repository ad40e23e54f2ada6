"""
A migration is three passes over the source's keys: check that they fit, copy them, compare them.

No pass remembers keys, so memory does not grow with their number. Every step may be repeated,
which is all that it takes to outlast a failover or an interruption.
"""

import re
import time
from collections.abc import Callable, Container, Generator, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import NamedTuple, TypeAlias, TypeVar

from multipaxos.migration.comparison import Found, compare, is_ending
from multipaxos.migration.parts import Hash
from multipaxos.migration.reading import Entry, batches_of
from multipaxos.migration.room import Room, bytes_of_keys, bytes_of_part
from multipaxos.migration.store import MigrationError, OutageError, Store
from multipaxos.migration.writing import STAGES, clear_stages, write
from multipaxos.system.clock import boot_seconds

T = TypeVar("T")

SCANNED_TOGETHER = b"4000"
PAUSE_SECONDS = 0.2
VOLATILE = "keys_with_volatile_items"
"""Valkey's count of the hashes whose fields expire. Redis calls it subexpiry."""

DIFFERS, LACKS = "the target has another value or expiry", "the target lacks it"


@dataclass(slots=True)
class Tally:
    """What a pass has seen: *keys*, those of them with *problems*, and the *size* to be added."""

    keys: int = 0
    problems: int = 0
    size: int = 0


class Verdict(NamedTuple):
    """What a pass says of a batch: the *problems* by key, and the *size* that the others add."""

    problems: dict[bytes, str]
    size: int = 0


Step: TypeAlias = Callable[[Sequence[Entry]], Verdict]
"""What a pass does with a batch."""


class Migration:
    """
    Copies databases of one store to another.

    State: which *databases* go where, the target's *room*, and whether fields of the source's
    hashes may expire. All are learned at the start. A thread does the *reading* in advance.
    *outages* counts the steps that had to be repeated.
    """

    def __init__(
        self,
        source: Store,
        target: Store,
        *,
        replaces: bool,
        outage_seconds: float,
        on_problem: Callable[[int, bytes, str], None],
        on_progress: Callable[[int], None],
    ) -> None:
        """
        Connect to neither yet. An outage of one of them is borne for *outage_seconds*.

        *on_problem* gets a database, a key and what is wrong with it. *on_progress* gets the number
        of keys that a pass has seen.
        """
        self._source, self._scanner, self._target = source, source.twin(), target
        self._replaces = replaces
        self._outage_seconds = outage_seconds
        self._on_problem, self._on_progress = on_problem, on_progress
        self.databases: dict[int, int] = {}
        self.room: Room
        self._fields_expire = False
        self._outages = 0
        self._reading: Generator[list[Entry] | bytes] | None = None

    def begin(self, only: tuple[int, int] | None) -> int:
        """
        Choose all databases with keys, or *only* the first of a pair, which goes to the second.

        Return the number of their keys.
        """
        info = self._persist(self._source.info)
        if info.get("cluster_enabled") == "1":
            raise MigrationError("the source is one shard of a Redis Cluster, which is not copied")
        found = _keyspace_in(info)
        self.databases = {number: number for number in found} if only is None else dict([only])
        chosen = [found[number] for number in self.databases if number in found]
        self._fields_expire = any(one.get("subexpiry") or one.get(VOLATILE) for one in chosen)
        self.room = self._persist(partial(Room.of, self._target))
        for number in self.databases.values():
            try:
                self._persist(partial(self._target.select, number))
            except OutageError:
                raise
            except MigrationError as error:
                raise MigrationError(f"database {number} cannot be copied: {error}") from error
        return sum(one["keys"] for one in chosen)

    def close(self) -> None:
        """Close the connections. The next request goes to the next server of each side."""
        self._stop_reading()
        for store in (self._source, self._scanner, self._target):
            store.close()

    def tidy(self) -> None:
        """Delete what interrupted attempts have left at the target."""
        for number in self.databases.values():
            self._persist(partial(self._target.select, number))
            self._persist(partial(clear_stages, self._target))
        self.room = self._persist(partial(Room.of, self._target))

    def check(self) -> Tally:
        """Name the keys that would not be copied, and add up the others. Write nothing."""
        return self._pass(self._check)

    def copy(self) -> None:
        """Copy each key that the target can hold, and lacks."""
        outages = self._outages
        self._pass(self._copy)
        if self._outages > outages:  # Otherwise nothing is left, and the search visits all keys.
            self.tidy()

    def compare(self) -> Tally:
        """Name the keys that the target does not have as the source has them."""
        return self._pass(self._compare)

    def keys_at_target(self) -> int:
        """Return how many keys the target has in these databases."""
        found = _keyspace_in(self._persist(self._target.info))
        return sum(found[number]["keys"] for number in self.databases.values() if number in found)

    # -- the steps ---------------------------------------------------------------------------------

    def _check(self, batch: Sequence[Entry]) -> Verdict:
        problems, size = self._measure(batch)
        fitting, added = _without(problems, batch), []
        for entry, found in self._found(fitting):
            if found is Found.NOTHING or (found is Found.ANOTHER and self._replaces):
                added.append(entry)
            elif found is Found.ANOTHER:
                problems[entry.key] = DIFFERS
        return Verdict(problems, size if len(added) == len(fitting) else self._measure(added).size)

    def _copy(self, batch: Sequence[Entry]) -> Verdict:
        problems = {} if self._is_plain(batch) else self._measure(batch).problems
        if fitting := _without(problems, batch):
            write(fitting, self._source, self._target, replaces=self._replaces)
        return Verdict({})

    def _compare(self, batch: Sequence[Entry]) -> Verdict:
        doubtful = () if self._is_plain(batch) else batch
        problems = {one.key: what for one in doubtful if (what := self.room.obstacle(one))}
        for entry, found in self._found(_without(problems, batch)):
            if found is not Found.THE_SAME and not is_ending(entry):
                problems[entry.key] = LACKS if found is Found.NOTHING else DIFFERS
                problems |= self._measure([entry]).problems
        return Verdict(problems)

    def _found(self, batch: Sequence[Entry]) -> Iterator[tuple[Entry, Found]]:
        return zip(batch, compare(batch, self._source, self._target), strict=True)

    def _is_plain(self, batch: Sequence[Entry]) -> bool:
        return not self._fields_expire and self.room.takes_all(batch)

    def _measure(self, batch: Sequence[Entry]) -> Verdict:
        """Return why the target cannot hold some keys, and the size of the others there."""
        if self._is_plain(batch):
            size = sum(bytes_of_part(one.whole) for one in batch if one.whole is not None)
            return Verdict({}, size + bytes_of_keys([entry.key for entry in batch]))
        verdicts = [*map(self._measure_one, batch)]
        problems = {key: what for one in verdicts for key, what in one.problems.items()}
        return Verdict(problems, sum(one.size for one in verdicts))

    def _measure_one(self, entry: Entry) -> Verdict:
        if obstacle := self.room.obstacle(entry):
            return Verdict({entry.key: obstacle})
        size = bytes_of_keys([entry.key])
        for part in entry.parts(self._source):
            if obstacle := self.room.obstacle_in(entry, part):
                return Verdict({entry.key: obstacle})
            if self._fields_expire and isinstance(part, Hash) and self._expires(entry.key, part):
                return Verdict({entry.key: "some of its fields expire"})
            size += bytes_of_part(part)
        return Verdict({}, size)

    def _expires(self, key: bytes, part: Hash) -> bool:
        fields = part.texts[::2]
        lefts = self._source.ask(b"HPTTL", key, b"FIELDS", b"%d" % len(fields), *fields)
        return any(left >= 0 for left in lefts)

    # -- the walk ----------------------------------------------------------------------------------

    def _pass(self, step: Step) -> Tally:
        tally = Tally()
        for database in self.databases:
            cursor = None
            while cursor != b"0":
                scan = partial(self._scan, database, cursor or b"0", step)
                cursor, keys, verdicts = self._persist(scan)
                tally.keys += keys
                for problems, size in verdicts:
                    tally.size += size
                    tally.problems += len(problems)
                    for key, problem in problems.items():
                        self._on_problem(database, key, problem)
                self._on_progress(tally.keys)
            self._stop_reading()
        return tally

    def _scan(self, database: int, cursor: bytes, step: Step) -> tuple[bytes, int, list[Verdict]]:
        """Take the *step* for the keys at *cursor*; return the next, their number, and verdicts."""
        self._source.select(database)
        self._target.select(self.databases[database])
        self._reading = self._reading or _ahead(self._read(database, cursor))
        keys, verdicts = 0, []
        while isinstance(found := next(self._reading), list):
            keys += len(found)
            verdicts.append(step(found))
        return found, keys, verdicts

    def _read(self, database: int, cursor: bytes) -> Iterator[list[Entry] | bytes]:
        """Yield the batches at *cursor*, then the next cursor, and so on."""
        self._scanner.select(database)
        while True:
            cursor, found = self._scanner.ask(b"SCAN", cursor, b"COUNT", SCANNED_TOGETHER)
            keys = [key for key in dict.fromkeys(found) if not key.startswith(STAGES)]
            yield from batches_of(self._scanner, keys)
            yield cursor
            if cursor == b"0":
                return

    def _stop_reading(self) -> None:
        reading, self._reading = self._reading, None
        if reading is not None:
            reading.close()

    def _persist(self, action: Callable[[], T]) -> T:
        """Repeat *action* on new connections, until it succeeds or the outage lasts too long."""
        deadline = None
        while True:
            try:
                return action()
            except OutageError:
                self._outages += 1
                deadline = deadline or boot_seconds() + self._outage_seconds
                if boot_seconds() >= deadline:
                    raise
            self.close()  # Replies may be outstanding on each.
            time.sleep(PAUSE_SECONDS)


def _without(keys: Container[bytes], batch: Sequence[Entry]) -> list[Entry]:
    return [entry for entry in batch if entry.key not in keys]


def _ahead(items: Iterator[T]) -> Generator[T]:
    """Yield *items*, while a thread fetches the next ones. So both sides work at the same time."""

    def fetch() -> list[T]:
        return [*islice(items, 2)]  # A batch and its cursor.

    with ThreadPoolExecutor(1) as thread:
        fetched = thread.submit(fetch)
        while some := fetched.result():
            fetched = thread.submit(fetch)
            yield from some


def _keyspace_in(info: Mapping[str, str]) -> dict[int, dict[str, int]]:
    """Return the counts that *info* has for each database with keys."""
    return {
        int(name[2:]): {what: int(count) for what, count in re.findall(r"(\w+)=(\d+)", counts)}
        for name, counts in info.items()
        if re.fullmatch(r"db\d+", name)
    }
