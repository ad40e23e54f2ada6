"""
Recipes that are wrong on purpose. Each shows that the checker finds its kind of mistake.

The *recipes* are the client library's locks, elections, counters and the like. A *hold* is a
granted lock or leadership, and its *token* is a fencing token.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from typing_extensions import override

from multipaxos.client.atomic.requests import Send
from multipaxos.client.atomic.runner import Batch
from multipaxos.client.errors import ClientError, NotReachableError, UnknownOutcomeError
from multipaxos.client.watching import Change
from multipaxos.instruments.simulation.recipes import checker
from multipaxos.instruments.simulation.recipes.transfers import SimulatedRunner
from multipaxos.machines.state_machine import Command
from multipaxos.recipes import (
    AsyncConfiguration,
    AsyncCounter,
    AsyncElection,
    AsyncLock,
    AsyncSession,
)
from multipaxos.recipes.calls import (
    Call,
    Reply,
)
from multipaxos.recipes.leases import Hold, Leases
from multipaxos.recipes.line import Blocked, Line
from multipaxos.recipes.succession import HeirLine
from multipaxos.recipes.ties import SessionLeases


class WaitersLease(AsyncLock):
    """The mistake: a waiter shortens the holder's lease to the length of the waiter's own lease."""

    @override
    async def _attempt(self, call: Call, *rest: Any, **more: Any) -> Hold | Blocked:
        found = await super()._attempt(call, *rest, **more)
        if isinstance(found, Blocked) and self.key in found.seen:
            milliseconds = str(round(1000 * self.leases.lease_seconds))
            await call.execute("PEXPIRE", self.key, milliseconds, "LT")
        return found


class ObjectOwnsLock(AsyncLock):
    """The mistake: while one task holds the lock, other tasks using the same object get it too."""

    @override
    async def __aenter__(self) -> int:
        hold = next(reversed(self._owners), None)
        if hold is not None and self.leases.is_held(hold):
            return hold.token
        return await super().__aenter__()


class EndlessLease(AsyncLock):
    """
    The mistake: the lock's key never expires.

    So if the holder dies, the lock stays taken, and callers with a short timeout never get it.
    """

    @override
    async def _attempt(self, call: Call, *rest: Any, **more: Any) -> Hold | Blocked:
        found = await super()._attempt(call, *rest, **more)
        if isinstance(found, Hold):
            await call.execute("PERSIST", self.key)
        return found


class LastingRecord(AsyncLock):
    """The mistake: releasing the lock leaves its key behind, with the last fencing token in it."""

    @override
    async def _let_go(self, hold: Hold, call: Call) -> bool:
        self._succession.has_record = True
        return await super()._let_go(hold, call)


class CountedTokens(LastingRecord):
    """
    The mistake: fencing tokens come from a counter that is stored in the lock's key.

    So FLUSHDB or a restore from a backup makes the tokens go backwards.
    """

    class Counting(Leases):
        """
        Makes each fencing token by adding one to the previous token.

        The correct class uses the number of the replicated log entry that grants the lock.
        """

        @override
        async def take(self, hold: Hold, *rest: Any, above: int = 0, **more: Any) -> Reply | None:
            reply = await super().take(hold, *rest, **more)
            hold.token = above + 1
            return reply

    leases_type = Counting


class NoPeriod(AsyncLock):
    """
    The mistake: ``run_once`` takes the lock, but does not record that the job ran in this period.

    After a quick job has released the lock, another host runs the job again in the same period.
    """

    @override
    async def _begin(self, job: object, _: Any, timeout_seconds: Any) -> Hold | None:
        return await super()._begin(job, None, timeout_seconds)


class PeriodFirst(AsyncLock):
    """
    The mistake: ``run_once`` marks the period as done first, and only then waits for the lock.

    If the caller fails in between, nobody runs the job in that period.
    """

    @override
    async def _begin(self, job: object, period: Any, timeout_seconds: Any) -> Hold | None:
        text = self.leases.new_hold(period.key, is_kept=False, on_lost=None).text
        with self._call() as call:
            _, is_first = await call.execute("SET", period.key, text, "NX", "EX", "240")
        hold = await super()._begin(job, None, timeout_seconds) if is_first else None
        if is_first and hold is None:
            period.warn("is skipped")
        return hold


class ImpatientStandby(AsyncLock):
    """
    The mistake: a caller stops waiting for the lock as soon as one request gets no reply.

    The caller should retry until its timeout.
    """

    @override
    async def _attempt(self, call: Call, *rest: Any, **more: Any) -> Hold | Blocked:
        try:
            return await super()._attempt(call, *rest, **more)
        except UnknownOutcomeError as error:
            raise ClientError(str(error)) from error


class SilentLoss(AsyncLock):
    """The mistake: *on_lost* is never called, so a holder is not told when it loses the lock."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        """Drop the callback."""
        super().__init__(*arguments, **{**options, "on_lost": lambda _: None})


class NoLine(AsyncLock):
    """The mistake: each waiter joins a queue of its own, so all of them race for the lock."""

    @override
    async def _wait_in_line(self, call: Call) -> Hold | None:
        return await Line(self.leases, self.runner.new_id(), self._attempt, call).wait()


class LeaseFromRing(AsyncLock):
    """
    The mistake: a waiter counts its lease from the moment it learns that it has the lock.

    It should count from when it sent its request, because the lease may have begun that early.
    """

    class Careless(HeirLine):
        """Restarts the lease on the local clock, without asking the servers."""

        @override
        async def _inherit(self, hold: Hold, link: int) -> Hold | Blocked:
            hold.until = self._leases.now() + self._leases.trusted_seconds
            return await super()._inherit(hold, link)

    @override
    async def _wait_in_line(self, call: Call) -> Hold | None:
        return await self.Careless(self._succession, self._attempt, call).wait()


class ForgottenAnchor(AsyncSession):
    """
    The mistake: a session believes that it still holds its locks after their keys are gone.

    A session with many locks ties their keys to one *anchor* key, and renews only the anchor. When
    the anchor expires, the servers delete all the tied keys. This session fails to notice that.
    """

    class Trusting(SessionLeases):
        """Ties the locks' keys to one shared key (the anchor), but then forgets the anchor."""

        @override
        async def _tie(self, holds: Sequence[Hold], call: Call) -> None:
            await super()._tie(holds, call)
            for hold in self._tied:
                hold.anchor = None

    leases_type = Trusting


class FlushedLock(AsyncLock):
    """The mistake: FLUSHDB, which spares held locks, does not recognize this one as a lock."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        """Draw ids that are not hexadecimal, so that the key's value does not look like a lock."""
        super().__init__(*arguments, **options)
        self.runner.new_id = lambda: f"x{self.runner.rng.getrandbits(48)}"


class PollWithoutRenewal(AsyncElection):
    """The mistake: a leader's next ``campaign`` succeeds without renewing the leader's lease."""

    @override
    async def _renew_own(self, hold: Hold, call: Call) -> None:
        pass


class InventedAnswer(AsyncCounter):
    """The mistake: when a read gets no reply, the counter returns 0 instead of raising an error."""

    @override
    async def read(self) -> int:
        try:
            return await super().read()
        except UnknownOutcomeError:
            return 0


class ReadCoversItsLink(AsyncConfiguration):
    """
    The mistake: a cached configuration ignores a change that shares a log entry with its own read.

    One entry of the replicated log can hold several commands. If the change came after the read
    within that entry, the read did not see it, and the cache stays out of date.
    """

    @override
    def _was_read(self, change: Change) -> bool:
        return change.link <= self._read_in.get(change.key, 0)


class UncheckedAbsence(SimulatedRunner):
    """The mistake: a commit does not require the keys that were missing to be missing still."""

    @override
    async def _commit(self, batch: Batch, claims: set[str], send: Send) -> bool:
        seen: Any = {key: text for key, text in batch.seen.items() if text is not None}
        return await super()._commit(replace(batch, seen=seen), claims, send)


class RerunAfterSilence(SimulatedRunner):
    """The mistake: a commit that gets no answer counts as not made."""

    @override
    async def _send(self, deadline: float, command: Command) -> Any:
        try:
            return await super()._send(min(deadline, self._now() + 0.2), command)
        except UnknownOutcomeError as error:
            raise NotReachableError(str(error)) from error


@dataclass(frozen=True)
class Mistake:
    """
    A deliberate mistake in a recipe.

    *wrong* is the faulty class, *subject* names the workload that uses it, and *breaks* names the
    promise that the checker must report as broken.
    """

    wrong: type
    subject: str
    breaks: str


MISTAKES: Mapping[str, Mistake] = {
    "waiters-lease": Mistake(WaitersLease, "lock", checker.EXCLUSION),
    "object-owns-lock": Mistake(ObjectOwnsLock, "lock", checker.EXCLUSION),
    "endless-lease": Mistake(EndlessLease, "cron", checker.HAND_OVER),
    "lasting-record": Mistake(LastingRecord, "cron", checker.NO_LEFTOVERS),
    "no-period": Mistake(NoPeriod, "once", checker.EXCLUSION),
    "period-first": Mistake(PeriodFirst, "once", checker.EVERY_PERIOD),
    "counted-tokens": Mistake(CountedTokens, "lock", checker.GROWING_TOKENS),
    "impatient-standby": Mistake(ImpatientStandby, "lock", checker.PATIENCE),
    "silent-loss": Mistake(SilentLoss, "lock", checker.EXCLUSION),
    "no-line": Mistake(NoLine, "lock", checker.FAIRNESS),
    "lease-from-ring": Mistake(LeaseFromRing, "rush", checker.GROWING_TOKENS),
    "flushed-lock": Mistake(FlushedLock, "lock", checker.EXCLUSION),
    "forgotten-anchor": Mistake(ForgottenAnchor, "hoard", checker.EXCLUSION),
    "poll-without-renewal": Mistake(PollWithoutRenewal, "election", checker.EXCLUSION),
    "invented-answer": Mistake(InventedAnswer, "counter", checker.TRUTH),
    "read-covers-its-link": Mistake(ReadCoversItsLink, "configuration", checker.TRUTH),
    "unchecked-absence": Mistake(UncheckedAbsence, "transfers", checker.ATOMICITY),
    "rerun-after-silence": Mistake(RerunAfterSilence, "transfers", checker.ATOMICITY),
}
