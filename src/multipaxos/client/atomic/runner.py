"""Reads, runs and commits the calls of one store's atomic functions."""

import inspect
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextlib import suppress
from copy import copy
from dataclasses import dataclass, field
from functools import partial, wraps
from random import Random
from typing import Any

from multipaxos.chain.outcomes import Chosen
from multipaxos.client.atomic import requests
from multipaxos.client.atomic.call import NOT_PLAIN, Call, copier_of
from multipaxos.client.atomic.run import Run, Snapshot, Texts, Write, current_run
from multipaxos.client.calls import SECONDS_MIN, result_of
from multipaxos.client.errors import (
    ClientError,
    CommandError,
    NotReachableError,
    RefusedError,
    UnknownOutcomeError,
)
from multipaxos.errors import MultipaxosError
from multipaxos.machines.state_machine import Command
from multipaxos.machines.texts.sizes import TOO_LARGE
from multipaxos.system.clock import boot_seconds
from multipaxos.system.forking import notice_fork, tell_after_fork

COMMIT_SHARE = 0.1
"""The last part of a call's time is left for the answer to its commit."""
PAUSE_ATTEMPTS, PAUSE_SECONDS_MAX = 8, 0.1
"""
After a lost race, a caller pauses for up to this many times as long as its attempt has taken. The
winner goes on undisturbed meanwhile.
"""
BACKOFF_ATTEMPTS = 48
"""A failed claim shows a crowd, so the caller then pauses for up to this many attempts."""
BACKOFF_SHARE_MAX = 0.4
"""The longest pause after a failed claim, as a part of the timeout."""
OUTAGE_PAUSE_SECONDS = 0.05
CLAIM_SECONDS_MIN = 0.1
"""A claim lasts this long, plus twice the time of the last attempt."""
READS_PER_CLAIM = 8
"""How often an attempt reads if a call that claims keys keeps needing another key."""


@dataclass(slots=True)
class Batch:
    """The *calls* that share a commit, with all that they have *seen*, and their *writes*."""

    calls: list[Call] = field(default_factory=list)
    seen: Texts = field(default_factory=dict)
    writes: list[Write] = field(default_factory=list)


class Runner(ABC):
    """What the atomic functions of *store* share. A subclass decides who waits for whom."""

    def __init__(self, store: Any) -> None:
        self.store = store
        self.after_fork()
        tell_after_fork(self)

    def after_fork(self) -> None:
        """Forget the parent's calls."""
        self._rng = Random()
        self._popular: list[str] = []
        """The keys that the last batch of calls had in common. The next one reads them at once."""

    def wrap(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Return *function* as an atomic function."""
        kinds = inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction
        if any(is_kind(function) for is_kind in kinds) and not self._is_atomic(function):
            raise TypeError(NOT_PLAIN)

        @wraps(function)
        def atomic(*arguments: Any, **options: Any) -> Any:
            if current_run(self.store) is not None:
                return function(*arguments, **options)
            return self._call(partial(self._begin, function, arguments, options))

        return atomic

    def _is_atomic(self, function: Callable[..., Any]) -> bool:  # noqa: ARG002 - for the subclass
        """Tell whether *function* only looks like a coroutine function, since it is atomic."""
        return False

    @abstractmethod
    def _call(self, begin: Callable[[], Call]) -> Any:
        """Make the call that *begin* returns; return its result, or a coroutine for it."""

    @abstractmethod
    async def _sleep(self, seconds: float) -> None:
        """Wait for *seconds*."""

    def _now(self) -> float:
        return boot_seconds()

    def _begin(
        self, function: Callable[..., Any], arguments: tuple[Any, ...], options: dict[str, Any]
    ) -> Call:
        """Begin a call with a run on no data, which shows what to read first."""
        notice_fork()
        seconds = self.store.timeout_seconds
        deadline = self._now() + seconds
        call = Call(
            function=function,
            arguments=copier_of([*arguments, *options.values()]),
            keywords=tuple(options),
            timeout_seconds=seconds,
            deadline=deadline,
            commit_by=deadline - COMMIT_SHARE * seconds,
        )
        self._run_all([call], Snapshot())
        return call

    async def _attempt(self, calls: Sequence[Call]) -> None:
        """Try once to finish *calls* together. Those that are not done need another attempt."""
        if not (calls := self._still_open(calls)):
            return
        try:
            await self._claim_and_attempt(calls)
        except (RefusedError, CommandError) as error:
            self._popular = []
            if len(calls) == 1:
                calls[0].finish(error)
            else:
                # Nothing was written, possibly because of one call's keys or values.
                await self._attempt(calls[: len(calls) // 2])
                await self._attempt(calls[len(calls) // 2 :])
        except (NotReachableError, UnknownOutcomeError) as error:
            # Any call whose writes may have been made has ended in _commit.
            for call in calls:
                call.silence = str(error)
            await self._sleep(OUTAGE_PAUSE_SECONDS)
        except Exception as error:  # noqa: BLE001 - the callers get it
            for call in calls:
                call.finish(copy(error))

    async def _claim_and_attempt(self, calls: Sequence[Call]) -> None:
        send = partial(self._send, max(call.deadline for call in calls))
        claims = await self._claim(calls, send)
        if claims is None:
            for call in calls:
                call.failed_claims += 1
        else:
            began, is_committed = self._now(), False
            batch = await self._prepare(calls, send)
            # A call may have run out of time during the runs, and later ones may rest on it.
            if batch.calls and self._still_open(batch.calls) == batch.calls:
                is_committed = await self._commit(batch, claims, send)
            for call in calls:
                call.attempt_seconds = self._now() - began
            if claims and not is_committed:
                with suppress(ClientError):
                    await send(("DEL", *sorted(claims)))
            if is_committed or not batch.calls:
                return
        await self._pause(calls, send)

    async def _pause(self, calls: Sequence[Call], send: requests.Send) -> None:
        """Wait after a lost race, and check that the claims in the way of *calls* are real."""
        if any(call.suspects_false_claim for call in calls):
            await self._find_false_claims(calls, send)
        await self._back_off(calls, self._pause_seconds(calls))

    def _pause_seconds(self, calls: Sequence[Call]) -> float:
        attempt_seconds = min(max(call.attempt_seconds for call in calls), PAUSE_SECONDS_MAX)
        if any(call.failed_claims for call in calls):
            oldest = min(calls, key=lambda call: call.deadline)
            longest = BACKOFF_SHARE_MAX * oldest.timeout_seconds
            backoff = min(BACKOFF_ATTEMPTS * attempt_seconds, longest)
            # New calls stand back and old calls try often, so they finish roughly in order.
            share_left = (oldest.deadline - self._now()) / oldest.timeout_seconds
            backoff *= max(0, share_left) ** 4
            return self._rng.uniform(backoff / 2, backoff + attempt_seconds)
        if any(call.keys_to_claim for call in calls):
            # Whoever claims next has waited long enough.
            return self._rng.uniform(0, attempt_seconds)
        return self._rng.uniform(0, min(PAUSE_ATTEMPTS * attempt_seconds, PAUSE_SECONDS_MAX))

    async def _back_off(self, calls: Sequence[Call], seconds: float) -> None:  # noqa: ARG002 - for the subclass
        """Let *calls* wait for *seconds* before their next attempt."""
        await self._sleep(seconds)

    async def _find_false_claims(self, calls: Sequence[Call], send: requests.Send) -> None:
        keys = {write.key for call in calls for write in call.writes}
        if keys := keys.union(*(call.keys_to_claim for call in calls)):
            with suppress(RefusedError, CommandError):  # The user may lack the right to look.
                found = await requests.false_claims(send, sorted(keys))
                for call in calls:
                    call.false_claims = found

    async def _claim(self, calls: Sequence[Call], send: requests.Send) -> set[str] | None:
        """Take and return the claims that *calls* need; None if another caller has one of them."""
        names = {requests.claim_on(key) for call in calls for key in call.keys_to_claim}
        if not (names := names.difference(*(call.false_claims for call in calls))):
            return names
        seconds = CLAIM_SECONDS_MIN + 2 * max(call.attempt_seconds for call in calls)
        request = requests.claim(sorted(names), min(seconds, self.store.timeout_seconds / 2))
        try:
            return None if await send(request) is None else names
        except (RefusedError, CommandError) as error:
            # The store is full, or the user may only read one of the keys.
            for call in calls:
                call.claim_refusal = str(error)
            return set()

    async def _prepare(self, calls: Sequence[Call], send: requests.Send) -> Batch:
        """Read what *calls* have needed so far, and run them on it."""
        batch = Batch()
        for _ in range(READS_PER_CLAIM):
            keys = {key: None for call in calls for key in call.keys}
            keys |= dict.fromkeys(self._popular if len(calls) > 1 else ())
            # No commit checks a listing, so only a call that is alone gets one.
            prefixes = sorted(calls[0].prefixes) if len(calls) == 1 else ()
            snapshot = await requests.read(send, keys, tuple(prefixes))
            for call in calls:
                call.silence = ""
            batch = self._run_all(self._still_open(calls), snapshot)
            if all(call.is_done or call in batch.calls for call in calls if call.keys_to_claim):
                break
        if len(calls) > 1:
            self._popular = [key for key in calls[0].keys if key in calls[-1].keys]
        return batch

    def _run_all(self, calls: Sequence[Call], snapshot: Snapshot) -> Batch:
        """Run *calls* one after the other, and finish those that need no commit."""
        batch = Batch()
        written: Texts = {}
        # Known writers go last, so that readers need not wait for their commit.
        for call in sorted(calls, key=lambda call: bool(call.writes)):
            run = Run(self.store, snapshot, written)
            call.run(run)
            if call.is_done or not run.is_complete:
                continue
            seen = {key: text for key, text in run.keys.items() if key not in written}
            if call.writes or len(seen) < len(run.keys):
                batch.calls.append(call)
                batch.seen |= seen
                batch.writes += call.writes
                written |= {write.key: write.text for write in call.writes}
            else:
                call.finish()
        return batch

    async def _commit(self, batch: Batch, claims: set[str], send: requests.Send) -> bool:
        """Make the writes of *batch* and finish its calls; return False if it has lost a race."""
        writers = [call for call in batch.calls if call.writes]
        ignored = {name for call in writers for name in call.false_claims}
        request = requests.commit(batch.seen, batch.writes, claims, ignored)
        for call in writers:
            call.is_committing = True
        try:
            results = await send(request)
        except BaseException as error:
            # Only the store's own errors can promise that nothing was written. After any other
            # interruption, such as a cancellation, these calls must never run again.
            is_unknown = isinstance(error, UnknownOutcomeError)
            said = str(error) if is_unknown else f"the commit was interrupted by {error!r}"
            for call in writers:
                if isinstance(error, MultipaxosError) and not is_unknown:
                    call.is_committing = False
                else:
                    call.finish(UnknownOutcomeError(said))
            raise
        for call in batch.calls:
            call.is_committing = False
            if results is None:
                call.losses += 1
            else:
                call.finish()
        return results is not None

    async def _send(self, deadline: float, command: Command) -> Any:
        seconds = max(deadline - self._now(), SECONDS_MIN)
        outcome = await self.store._execute(command, seconds)  # noqa: SLF001 - part of the store
        is_lost = isinstance(outcome, Chosen) and outcome.result == TOO_LARGE
        return TOO_LARGE if is_lost else result_of(outcome)

    def _still_open(self, calls: Sequence[Call]) -> list[Call]:
        """End those *calls* whose time is up, and return the ones that have not ended."""
        now = self._now()
        for call in calls:
            if now >= call.commit_by:
                call.give_up()
        return [call for call in calls if not call.is_done]
