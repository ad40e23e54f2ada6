"""
Executes the calls of one client's atomic functions.

Each round reads a snapshot, runs a batch of calls on it, and commits their writes if the values
read are unchanged. A call that keeps conflicting first reserves its keys, which briefly makes other
callers' commits fail. A reservation is a key itself, and is invalid if it holds unrelated data.
"""

import inspect
import threading
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from copy import copy
from dataclasses import dataclass, field
from functools import partial, wraps
from math import sqrt
from random import Random
from typing import Any

from multipaxos.chain.outcomes import Chosen, Outcome
from multipaxos.client.calls import TIMEOUT_SECONDS_MIN, result_or_raise
from multipaxos.client.errors import (
    ClientError,
    CommandError,
    NotReachableError,
    RefusedError,
    UnknownOutcomeError,
)
from multipaxos.client.servers import ExtensibleTimeout
from multipaxos.errors import MultipaxosError
from multipaxos.machines.state_machine import Command
from multipaxos.machines.texts.sizes import RESULT_TOO_LARGE
from multipaxos.objects.atomic import requests
from multipaxos.objects.atomic.attempt import (
    Attempt,
    BufferedWrite,
    JsonByKey,
    QueueReads,
    ReadSnapshot,
    current_attempt,
)
from multipaxos.objects.atomic.call import (
    NOT_PLAIN_FUNCTION_MESSAGE,
    NOT_READ_IN_TIME,
    AtomicCall,
    make_argument_copier,
)
from multipaxos.objects.atomic.inner_calls import INNER_CALLS
from multipaxos.objects.listings import Send
from multipaxos.objects.store_protocol import StoreProtocol
from multipaxos.system.clock import boot_seconds
from multipaxos.system.forking import check_for_fork, reset_after_fork

CALLS_PER_COMMIT_MAX = 128
"""The most calls in one commit. They run one after the other, and a conflict repeats them all."""
COMMIT_TIME_FRACTION = 0.1
"""This last fraction of a call's timeout is left for the reply to its commit."""
CONFLICT_BACKOFF_FACTOR = 8
"""
After a conflict, a caller backs off for up to this many times the duration of its round. The winner
continues undisturbed meanwhile.
"""
CONFLICT_BACKOFF_SECONDS_MAX = 0.1
RESERVATION_BACKOFF_FACTOR = 48
"""A failed reservation shows heavy contention, so the backoff lasts up to this many rounds."""
BACKOFF_FRACTION_MAX = 0.4
"""The longest backoff after a failed reservation, as a fraction of the timeout."""
BACKOFF_SLICE_SECONDS_MAX = 0.1
"""The longest time for which the backoff of some calls delays the other calls."""
OUTAGE_PAUSE_SECONDS = 0.05
RESERVATION_SECONDS_MIN = 0.1
"""A reservation lasts this long, plus twice the duration of the last round."""
READS_PER_RESERVATION = 8
"""The most reads in one round, if a call with reservations keeps needing another key."""


@dataclass(slots=True)
class CommitBatch:
    """The *calls* that share a commit, with their combined *read_set* and *writes*."""

    calls: list[AtomicCall] = field(default_factory=list)
    read_set: JsonByKey = field(default_factory=dict)
    queue_reads: QueueReads = field(default_factory=dict)
    writes: list[BufferedWrite] = field(default_factory=list)
    restarted_calls: list[AtomicCall] = field(default_factory=list)
    """The calls that are left out, because they need keys that were not read."""


class AtomicRunner(ABC):
    """Runs the atomic functions of the client *store*. Subclasses schedule threads or tasks."""

    def __init__(self, store: StoreProtocol) -> None:
        self.store = store
        self.after_fork()
        reset_after_fork(self)

    def after_fork(self) -> None:
        """Forget the parent's calls."""
        self._rng = Random()
        self._lock = threading.RLock()
        """Keeps a caller's thread from giving up while another thread begins its commit."""
        self._prefetch_keys: list[str] = []
        """The keys that the last batch of calls had in common. The next batch prefetches them."""

    def wrap(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Return *function* as an atomic function."""
        predicates = (
            inspect.iscoroutinefunction,
            inspect.isgeneratorfunction,
            inspect.isasyncgenfunction,
        )
        if any(predicate(function) for predicate in predicates) and not self._is_atomic(function):
            raise TypeError(NOT_PLAIN_FUNCTION_MESSAGE)

        @wraps(function)
        def atomic(*arguments: Any, **options: Any) -> Any:
            if current_attempt(self.store) is not None:
                return INNER_CALLS.get().run(partial(function, *arguments, **options))
            return self._call(partial(self._start_call, function, arguments, options))

        return atomic

    def _is_atomic(self, function: Callable[..., Any]) -> bool:  # noqa: ARG002 - for the subclass
        """Return whether *function* is already atomic, and only looks like a coroutine function."""
        return False

    @abstractmethod
    def _call(self, start_call: Callable[[], AtomicCall]) -> Any:
        """Make the call that *start_call* returns; return its result, or a coroutine for it."""

    @abstractmethod
    async def _sleep(self, seconds: float) -> None:
        """Wait for *seconds*."""

    @abstractmethod
    def _calls_left_to_workers(self) -> Iterable[AtomicCall]:
        """Return the calls that wait for shared rounds."""

    @abstractmethod
    def _calls_behind(self, call: AtomicCall) -> Iterable[AtomicCall]:
        """Return the calls that wait for the same worker as *call*, if a worker runs it."""

    def _in_running_order(self, calls: Sequence[AtomicCall]) -> Iterable[AtomicCall]:
        """Return those *calls* that run in this round."""
        # Known writers go last, so that readers need not wait for their commit.
        return sorted(calls, key=lambda call: call.is_writer)

    def _run_attempt(self, call: AtomicCall, attempt: Attempt) -> None:
        """Return once *attempt* has ended, or *call* has."""
        call.run_attempt(attempt)

    def _now(self) -> float:
        return boot_seconds()  # A monotonic clock that also runs during suspend.

    def _start_call(
        self, function: Callable[..., Any], arguments: tuple[Any, ...], options: dict[str, Any]
    ) -> AtomicCall:
        """Start a call with an attempt on an empty snapshot, which shows what to read first."""
        check_for_fork()
        seconds = self.store.timeout_seconds
        deadline = self._now() + seconds
        call = AtomicCall(
            function=function,
            copy_arguments=make_argument_copier([*arguments, *options.values()]),
            keywords=tuple(options),
            timeout_seconds=seconds,
            deadline=deadline,
            commit_deadline=deadline - COMMIT_TIME_FRACTION * seconds,
        )
        self._run_all([call], ReadSnapshot())
        return call

    async def _run_round(self, calls: Sequence[AtomicCall]) -> None:
        """Try once to finish *calls* together. Unfinished calls need another round."""
        calls = self._drop_expired_calls(calls)
        if not calls:
            return
        try:
            await self._reserve_run_and_commit(calls)
        except (RefusedError, CommandError) as error:
            self._prefetch_keys = []
            if len(calls) == 1:
                calls[0].finish(error)
            else:
                # Nothing was written, possibly because of one call's keys or values.
                await self._run_round(calls[: len(calls) // 2])
                await self._run_round(calls[len(calls) // 2 :])
        except (NotReachableError, UnknownOutcomeError) as error:
            # Any call whose writes may have been made has ended in _commit.
            for call in calls:
                call.read_failure = str(error)
            await self._sleep(OUTAGE_PAUSE_SECONDS)
        except Exception as error:  # noqa: BLE001 - the callers get it
            for call in calls:
                call.finish(copy(error))

    async def _reserve_run_and_commit(self, calls: Sequence[AtomicCall]) -> None:
        send = partial(self._send, calls)
        reservations = await self._reserve_keys(calls, send)
        if reservations is None:
            for call in calls:
                call.failed_reservations += 1
        else:
            started_at = self._now()
            is_committed = False
            batch = await self._read_and_run(calls, send)
            if batch.calls and self._begin_commit(batch):
                is_committed = await self._commit(batch, reservations, send)
            for call in calls:
                call.round_seconds = self._now() - started_at
            if reservations and not is_committed:
                with suppress(ClientError):
                    await send(("DEL", *sorted(reservations)))
            if is_committed or not batch.calls:
                return
        await self._handle_conflict(calls, send)

    async def _handle_conflict(self, calls: Sequence[AtomicCall], send: Send) -> None:
        """Back off after a conflict, and sometimes look for a cause that would not go away."""
        if any(call.should_verify_reservations for call in calls):
            await self._find_invalid_reservations(calls, send)
            await requests.check_types(send, [each for call in calls for each in call.additions])
        await self._back_off(calls, self._backoff_seconds(calls))

    def _backoff_seconds(self, calls: Sequence[AtomicCall]) -> float:
        round_seconds = min(max(call.round_seconds for call in calls), CONFLICT_BACKOFF_SECONDS_MAX)
        if any(call.failed_reservations for call in calls):
            oldest = min(calls, key=lambda call: call.deadline)
            backoff_max = BACKOFF_FRACTION_MAX * oldest.timeout_seconds
            # A batch has longer rounds, and its backoff delays all its calls, so it skips fewer
            # rounds. Dividing by its full size would let a crowd of batches run out of time.
            rounds = RESERVATION_BACKOFF_FACTOR / sqrt(len(calls))
            backoff = min(rounds * round_seconds, backoff_max)
            # New calls wait longer than old calls, so that they finish roughly in order.
            fraction_left = (oldest.deadline - self._now()) / oldest.timeout_seconds
            backoff *= max(0, fraction_left) ** 4
            return self._rng.uniform(backoff / 2, backoff + round_seconds)
        if any(call.keys_to_reserve for call in calls):
            # A call that is about to reserve its keys has waited long enough.
            return self._rng.uniform(0, round_seconds)
        backoff_max = min(CONFLICT_BACKOFF_FACTOR * round_seconds, CONFLICT_BACKOFF_SECONDS_MAX)
        return self._rng.uniform(0, backoff_max)

    async def _back_off(self, calls: Sequence[AtomicCall], seconds: float) -> None:
        """Let *calls* wait for *seconds* before their next attempt, unless others wait for them."""
        backing_off = set(calls)
        while seconds > 0:
            await self._sleep(min(seconds, BACKOFF_SLICE_SECONDS_MAX))
            seconds -= BACKOFF_SLICE_SECONDS_MAX
            others = (call for call in self._calls_left_to_workers() if call not in backing_off)
            if not all(call.is_done for call in others):
                return

    async def _find_invalid_reservations(self, calls: Sequence[AtomicCall], send: Send) -> None:
        keys = {write.key for call in calls for write in call.writes}
        keys = keys.union(*(call.keys_to_reserve for call in calls))
        if keys:
            with suppress(RefusedError, CommandError):  # The user may lack the permission.
                invalid = await requests.find_invalid_reservations(send, sorted(keys))
                for call in calls:
                    call.invalid_reservations = invalid

    async def _reserve_keys(self, calls: Sequence[AtomicCall], send: Send) -> set[str] | None:
        """Take and return the reservations that *calls* need; None if another caller has any."""
        names = {requests.reservation_key(key) for call in calls for key in call.keys_to_reserve}
        names = names.difference(*(call.invalid_reservations for call in calls))
        if not names:
            return names
        seconds = RESERVATION_SECONDS_MIN + 2 * max(call.round_seconds for call in calls)
        seconds = min(seconds, self.store.timeout_seconds / 2)
        request = requests.reserve_command(sorted(names), seconds)
        try:
            results = await send(request)
        except (RefusedError, CommandError) as error:
            # The store is full, or the user may only read one of the keys.
            for call in calls:
                call.reservation_error = str(error)
            return set()
        return None if results is None else names

    async def _read_and_run(self, calls: Sequence[AtomicCall], send: Send) -> CommitBatch:
        """Read what *calls* have needed so far, and run them on it."""
        batch = CommitBatch()
        for _ in range(READS_PER_RESERVATION):
            keys = {key: None for call in calls for key in call.read_set}
            if len(calls) > 1:
                keys |= dict.fromkeys(self._prefetch_keys)
            # A commit cannot check that no key was added, so only an unbatched call may list keys.
            listings = [*calls[0].listings] if len(calls) == 1 else []
            for call in calls:
                call.read_failure = call.read_failure or NOT_READ_IN_TIME
            queue_reads = [*{read: None for call in calls for read in call.queue_reads}]
            snapshot = await requests.read_snapshot(send, keys, listings, queue_reads)
            for call in calls:
                call.read_failure = ""
            batch = self._run_all(self._drop_expired_calls(calls), snapshot)
            if not any(call.keys_to_reserve for call in batch.restarted_calls):
                break
        if len(calls) > 1:
            self._prefetch_keys = [key for key in calls[0].read_set if key in calls[-1].read_set]
        return batch

    def _run_all(self, calls: Sequence[AtomicCall], snapshot: ReadSnapshot) -> CommitBatch:
        """Run *calls* one after the other, and finish those that need no commit."""
        batch = CommitBatch()
        written: JsonByKey = {}
        unique_items: dict[str, int] = {}
        for call in self._in_running_order(calls):
            attempt = Attempt(self.store, snapshot, written, unique_items)
            self._run_attempt(call, attempt)
            if call.is_done:
                continue
            if not attempt.has_all_reads:
                batch.restarted_calls.append(call)
                continue
            read_set = {key: value for key, value in attempt.read_set.items() if key not in written}
            has_read_uncommitted = len(read_set) < len(attempt.read_set)
            if call.is_writer or has_read_uncommitted or attempt.has_used_earlier_item:
                batch.calls.append(call)
                batch.read_set |= read_set
                batch.queue_reads |= call.queue_reads
                batch.writes += call.writes
                unique_items.update(filter(None, (each.unique_item for each in call.additions)))
                written |= {write.key: write.json_value for write in call.writes}
            else:
                call.finish()
        return batch

    def _begin_commit(self, batch: CommitBatch) -> bool:
        """Mark the writers as committing. Return False if *batch* must not be committed."""
        with self._lock:
            # A call may have timed out meanwhile, and later calls may have read its writes.
            if self._drop_expired_calls(batch.calls) != batch.calls:
                return False
            for call in batch.calls:
                call.is_committing = call.is_writer
        return True

    async def _commit(self, batch: CommitBatch, reservations: set[str], send: Send) -> bool:
        """Commit the writes of *batch* and finish its calls; return False on a conflict."""
        writers = [call for call in batch.calls if call.is_writer]
        ignored = {name for call in writers for name in call.invalid_reservations}
        additions = [addition for call in writers for addition in call.additions]
        request = requests.commit_command(
            batch.read_set, batch.writes, reservations, ignored, additions, batch.queue_reads
        )
        try:
            results = await send(request)
        except BaseException as error:
            # Only the store's own errors can promise that nothing was written. After any other
            # interruption, such as a cancellation, these calls must never run again.
            is_unknown = isinstance(error, UnknownOutcomeError)
            message = str(error) if is_unknown else f"the commit was interrupted by {error!r}"
            for call in writers:
                if isinstance(error, MultipaxosError) and not is_unknown:
                    call.is_committing = False
                else:
                    call.finish(UnknownOutcomeError(message))
            raise
        for call in batch.calls:
            if results is None:
                call.is_committing = False
                call.conflict_count += 1
            else:
                call.finish()
        return results is not None

    async def _send(self, calls: Sequence[AtomicCall], command: Command) -> Any:
        def extend_calls(seconds: float) -> None:
            for call in {*calls, *self._calls_behind(calls[0])}:
                call.extend(seconds)

        deadline = max(call.deadline for call in calls)
        seconds = max(deadline - self._now(), TIMEOUT_SECONDS_MIN)
        outcome = await self._execute(command, ExtensibleTimeout(seconds, extend_calls))
        if isinstance(outcome, Chosen) and outcome.result == RESULT_TOO_LARGE:
            return RESULT_TOO_LARGE
        return result_or_raise(outcome)

    def _execute(self, command: Command, seconds: float) -> Awaitable[Outcome]:
        return self.store._execute(command, seconds)  # noqa: SLF001 - part of the store

    def _drop_expired_calls(self, calls: Sequence[AtomicCall]) -> list[AtomicCall]:
        """End the *calls* that have timed out, and return the calls that are still active."""
        now = self._now()
        for call in calls:
            if now >= call.commit_deadline:
                call.give_up()
        return [call for call in calls if not call.is_done]
