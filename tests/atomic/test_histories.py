"""
Tests that atomic functions are strictly serializable, with random programs and faults.

The last write of each call increments a key of its own, its receipt. The cluster's change log
therefore gives the order of the calls. The programs are then replayed in that order on a plain
dict.
"""

import asyncio
import json
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass, field
from random import Random
from typing import Any

import pytest
from tests.atomic.simulated_store import Delivery, SimulatedStore, now, run_in_virtual_time

from multipaxos import ClientError, ReplicatedDict, UnknownOutcomeError
from multipaxos.machines.pipelines import STEPWISE_MARKER
from multipaxos.objects.atomic.requests import COMPARED_CHARACTERS_MAX, SEPARATE_CONDITIONS_MAX

KEYS = "abcd"
RARE_KEYS = [f"rare {number}" for number in range(SEPARATE_CONDITIONS_MAX + 2)]
READS = ("get", "has", "follow", "get many", "raise if odd")
WRITES = (
    "assign",
    "assign long",
    "replace",
    "append",
    "delete",
    "create",
    "create rare",
    "move",
    "expire",
)
FAULTS = [delivery for delivery in Delivery if delivery is not Delivery.ANSWERED]


class OddError(Exception):
    """A program's own exception."""


class ReferenceDict(dict[str, list[int]]):
    """The reference model of a ReplicatedDict. It records TTLs in ``expiries``."""

    def __init__(self) -> None:
        super().__init__()
        self.expiries: dict[str, int] = {}
        self.kept_expiries: set[str] = set()
        """The keys whose stored values the last program has read, or which it has let expire."""
        self.assigned: set[str] = set()

    def __getitem__(self, key: str) -> list[int]:
        if key not in self.assigned:
            self.kept_expiries.add(key)
        return super().__getitem__(key)

    def __setitem__(self, key: str, value: list[int]) -> None:
        super().__setitem__(key, value)
        self.assigned.add(key)
        if key not in self.kept_expiries:
            self.expiries.pop(key, None)

    def __delitem__(self, key: str) -> None:
        super().__delitem__(key)
        self.expiries.pop(key, None)
        self.kept_expiries.discard(key)

    def get(self, key: str, default: Any = None) -> Any:
        return self[key] if key in self else default  # noqa: SIM401 - this is get

    def get_many(self, *keys: str) -> list[list[int] | None]:
        return [*map(self.get, keys)]

    def expire(self, key: str, seconds: int) -> bool:
        if key in self:
            self.expiries[key] = seconds
            self.kept_expiries.add(key)
        return key in self

    def execute(self, call: "Call") -> tuple["ReferenceDict", Any]:
        """Return the state after *call*, and the call's result or the type of its exception."""
        after = ReferenceDict()
        after.update(deepcopy(dict(self)))
        after.expiries = dict(self.expiries)
        try:
            result = run_program(after, call.program, call.number)
        except OddError:
            return self, OddError
        return after, result


def run_program(values: Any, program: list[tuple[str, str]], number: int) -> list[Any]:
    """Run the steps of *program* on the dict *values*, and return all that they have seen."""
    seen: list[Any] = []
    for action, key in program:
        if action in WRITES:
            write(values, action, key, [number, len(json.dumps(seen))])
        else:
            seen.append(deepcopy(read(values, action, key)))
    return seen


def read(values: Any, action: str, key: str) -> Any:
    """Take one step that only reads."""
    match action:
        case "has":
            return key in values
        case "follow":
            return values.get(KEYS[sum(values.get(key, ())) % len(KEYS)])
        case "get many":
            return values.get_many(key, *RARE_KEYS)
        case "list":
            return dict(values.items())
        case "raise if odd" if sum(values.get(key, ())) % 2:
            raise OddError
    return values.get(key)


def write(values: Any, action: str, key: str, value: list[int]) -> None:
    """Take one step that may write *value*."""
    match action:
        case "assign":
            values[key] = value
        case "assign long":
            values[key] = value + [0] * (COMPARED_CHARACTERS_MAX // 2)
        case "replace":
            values[key] = value + values.get(key, [])[:1]
        case "append" if key in values:
            values[key].extend(value)
        case "delete" if key in values:
            del values[key]
        case "create" if key not in values:
            values[key] = value
        case "create rare":
            values[RARE_KEYS[value[0] % len(RARE_KEYS)]] = value
        case "move" if key in values:
            moved = values[key]
            del values[key]
            values[KEYS[value[0] % len(KEYS)]] = moved
        case "expire":
            values.expire(key, 1000 + value[0])


@dataclass
class Call:
    """One call, its outcome, and the link numbers at its start and end."""

    number: int
    program: list[tuple[str, str]]
    first_link: int = 0
    last_link: int = 0
    outcome: Any = None

    @property
    def may_write(self) -> bool:
        """Whether the program has a step that writes, and so a receipt."""
        return any(action in WRITES for action, _ in self.program)

    @property
    def is_uncertain(self) -> bool:
        """Whether the caller was told that the call may or may not have taken effect."""
        return self.outcome in (UnknownOutcomeError, asyncio.CancelledError)


@dataclass
class History:
    """The calls of three processes in one random run."""

    seed: int
    has_faults: bool
    calls: list[Call] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.rng = Random(self.seed)
        self.cluster = SimulatedStore().cluster
        self.stores = [
            SimulatedStore(self.cluster, seed=3 * self.seed + number) for number in range(3)
        ]
        self._callers: list[asyncio.Task[None]] = []

    async def run_workload(self) -> None:
        """Make the calls, and wait until no request is in flight."""
        rng = self.rng
        for store in self.stores:
            latency = rng.choice([0.001, 0.005, 0.04])
            store.latency_seconds = lambda latency=latency: rng.uniform(0, 2 * latency)  # type: ignore[misc]
            store.timeout_seconds = 60
            if self.has_faults:
                rate = rng.choice([0, 0.05, 0.3])
                faults = rng.sample(FAULTS, 3)
                store.delivery_for = lambda _, rate=rate, faults=faults: (  # type: ignore[misc]
                    rng.choice(faults) if rng.random() < rate else Delivery.ANSWERED
                )
        competing_writer = asyncio.create_task(self._keep_writing(rng.choice([0, 30])))
        for _ in range(30):
            self._start(rng.choice(self.stores), self._random_program())
            if rng.random() < 0.3:
                await asyncio.sleep(rng.uniform(0, 0.03))
                self._cancel_random_tasks()
        await competing_writer
        await asyncio.wait(self._callers)
        await asyncio.sleep(100)

    def _start(self, store: SimulatedStore, program: list[tuple[str, str]]) -> asyncio.Task[None]:
        self.calls.append(call := Call(len(self.calls), program))
        self._callers.append(asyncio.create_task(self._call(store, call)))
        return self._callers[-1]

    async def _keep_writing(self, count: int) -> None:
        """Write one key *count* times in a row, so that slower callers must reserve (lock) it."""
        for _ in range(count):
            await asyncio.wait([self._start(self.stores[0], [("replace", KEYS[0])])])

    def _random_program(self) -> list[tuple[str, str]]:
        rng = self.rng
        actions = rng.choice([READS + WRITES, READS + WRITES, WRITES, READS, (*READS, "list")])
        return [(rng.choice(actions), rng.choice(KEYS)) for _ in range(rng.randint(1, 4))]

    def _cancel_random_tasks(self) -> None:
        """Cancel a caller, or the stores' own tasks as a graceful shutdown does."""
        if self.has_faults and self.rng.random() < 0.2:
            self.rng.choice(self._callers[-8:]).cancel()
        if self.has_faults and self.rng.random() < 0.2:
            for store in self.stores:
                if worker := store._atomic_runner._worker:  # noqa: SLF001 - its task
                    worker.cancel()

    async def _call(self, store: SimulatedStore, call: Call) -> None:
        values = ReplicatedDict(store, "values/", type=list[int])
        receipts = ReplicatedDict(store, "receipts/", type=int)

        @store.atomic
        def function(program: list[tuple[str, str]]) -> list[Any]:
            seen = run_program(values, program, call.number)
            program.clear()
            if call.may_write:
                receipts[str(call.number)] = receipts.get(str(call.number), 0) + 1
            return seen

        if self.has_faults:
            store.timeout_seconds = self.rng.choice([0.02, 0.06, 0.3, 2])
        deadline = now() + store.timeout_seconds
        call.first_link = len(self.cluster.links)
        try:
            call.outcome = await function(call.program)
        except (OddError, ClientError, asyncio.CancelledError) as error:
            call.outcome = type(error)
        call.last_link = len(self.cluster.links) - 1
        assert now() < deadline + 0.11, "a call has outlasted its timeout"

    def serial_execution(self) -> Iterator[tuple[int, Call, dict[str, Any]]]:
        """Yield each call that has left a receipt, with its link and the changes that it made."""
        changes: dict[str, Any] = {}
        for (link, _), (key, text) in self.cluster.changes():
            kind, _, name = str(key).partition("/")
            if kind == "values":
                assert name not in changes, "a watcher saw a value that no call has left"
                changes[name] = text and json.loads(text)
            else:
                assert text == "1", f"call {name} was applied twice"
                yield link, self.calls[int(name)], changes
                changes = {}
        assert not changes, "these changes belong to no call"

    def check(self) -> None:
        """Compare what the callers saw, and what is stored, with the serial execution."""
        for caller in self._callers:
            with suppress(asyncio.CancelledError):
                caller.result()
        states = [(0, ReferenceDict())]
        applied = set()
        for link, call, changes in self.serial_execution():
            before = states[-1][1]
            after, result = before.execute(call)
            keys = before.keys() | after.keys()
            assert changes == {k: after.get(k) for k in keys if after.get(k) != before.get(k)}
            assert result is not OddError
            assert call.first_link <= link
            assert call.is_uncertain or (call.outcome == result and link <= call.last_link)
            states.append((link, after))
            applied.add(call.number)
        for call in self.calls:
            if call.number not in applied:
                self._check_without_effect(call, states)
        self._check_expiries(states[-1][1])

    def _check_without_effect(self, call: Call, states: list[tuple[int, ReferenceDict]]) -> None:
        assert call.may_write or call.outcome is not UnknownOutcomeError
        if call.outcome is OddError or isinstance(call.outcome, list):
            assert call.outcome is OddError or not call.may_write, "an acknowledged call is lost"
            first = max(index for index, (link, _) in enumerate(states) if link < call.first_link)
            during = [state for link, state in states[first:] if link <= call.last_link]
            assert call.outcome in [state.execute(call)[1] for state in during]
        else:
            assert self.has_faults, f"call {call.number} has failed without a fault"

    def _check_expiries(self, state: ReferenceDict) -> None:
        stored = self.cluster.snapshots[-1].value
        for key in state:
            _, seconds = self.cluster.machine.apply(stored, ("TTL", f"values/{key}"))
            assert seconds == state.expiries.get(key, -1), key


def run_and_check(seed: int) -> History:
    """Run and check the workload for *seed*. Every fourth seed has conflicts, but no faults."""
    history = History(seed, has_faults=seed % 4 > 0)
    run_in_virtual_time(history.run_workload())
    history.check()
    return history


@pytest.mark.parametrize("seed", range(4))
def test_calls_are_strictly_serializable(seed: int) -> None:
    run_and_check(seed)


@pytest.mark.slow
def test_many_runs_are_serializable_and_reach_every_outcome() -> None:
    """Guards against vacuous runs: calls must share commits, reserve keys, and fail in each way."""
    reached: Counter[str] = Counter()

    for history in map(run_and_check, range(4, 60)):
        for call in history.calls:
            reached[getattr(call.outcome, "__name__", "result")] += 1
        for _, request in (entry for store in history.stores for entry in store.requests):
            # These arguments show a commit shared by several calls, a reservation of keys, a
            # condition on the hash of a read, and writes that set or keep a TTL.
            reached.update(
                {STEPWISE_MARKER, "SADD", "EXPECT", "PX", "KEEPTTL"}.intersection(request)
            )

    errors = {"OddError", "CancelledError", "UnknownOutcomeError", "RefusedError"}
    arguments = {STEPWISE_MARKER, "SADD", "EXPECT", "PX", "KEEPTTL"}
    expected = {"result", *errors, "NotReachableError", *arguments}
    assert {name for name, count in reached.items() if count >= 10} >= expected
