"""
What simulated programs do with the recipes: the client library's locks, elections and queues.

The programs call the recipes as users do, and report each call and result to the checker. A *hold*
is a granted lock, leadership, permit or queue item, and its *token* is a fencing token. A *view* is
a program's cached copy of some configuration keys. *True time* is the simulator's own time, as
opposed to a drifting clock's.
"""

from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import Any

from multipaxos.errors import MultipaxosError
from multipaxos.instruments.simulation.recipes.checker import (
    EXCLUSION,
    PATIENCE,
    TRUTH,
    Checker,
    Claim,
)
from multipaxos.instruments.simulation.recipes.programs import Program
from multipaxos.instruments.simulation.recipes.transfers import (
    Bank,
    Outcomes,
    SimulatedRunner,
    SimulatedStore,
)
from multipaxos.recipes import (
    AsyncConfiguration,
    AsyncCounter,
    AsyncElection,
    AsyncLock,
    AsyncQueue,
    AsyncReadLock,
    AsyncSemaphore,
    AsyncSession,
    LockLostError,
)
from multipaxos.recipes.calls import is_outage, is_refusal
from multipaxos.recipes.leases import Hold
from multipaxos.recipes.line import WAITERS_MAX
from multipaxos.recipes.ownership import Owned
from multipaxos.recipes.periods import PERIOD
from multipaxos.recipes.ties import NAMED_MAX

TIMEOUTS = (0.0, 0.3, 1.5, 5.0, None)
POLLED_SHARE = 0.97
"""
The fraction of a lease for which a program that polls a lock acts as its holder.

The time counts from the start of each successful call.
"""
RUSH_SECONDS = 3.0
"""The interval at which all programs ask for the same lock at once."""
CROWD_SECONDS = 15.0
"""The interval at which a program starts a crowd of waiters for one lock."""
PERIOD_SECONDS = 1.0
PERMITS = 2
ROWS = 5
ROW_SECONDS = 8.0
"""The longest time for which a program of the workload named "hoard" holds a contended lock."""
SETTINGS, VIEWED = "config/", "viewed/"
OPENING_SECONDS = 0.025
"""
The longest delay between starting to open a view and changing one of its keys.

A new view takes about this long to read its keys, so the change races with that read.
"""


@dataclass(kw_only=True)
class World:
    """What all programs of a run share."""

    checker: Checker
    wrong: type | None
    """The deliberately wrong class that replaces a recipe, if any."""
    begins: bool = True
    """Whether programs still begin new work."""
    may_be_full: bool = False
    periods: dict[str, float] = field(default_factory=dict)
    """
    The periods of ``run_once`` whose job has run. Maps the key of each period to the true time at
    which ``run_once`` was called.
    """
    turned_away: set[str] = field(default_factory=set)
    """
    The periods for which ``run_once`` returned False to a caller. A period is removed again if a
    caller gets an error for it.
    """
    warned: set[str] = field(default_factory=set)
    """The keys of the ``run_once`` periods about which the client library logged a warning."""
    additions: list[float] = field(default_factory=list)
    """The true times at which the counter's acknowledged additions were requested."""
    items: dict[str, float] = field(default_factory=dict)
    """The acknowledged items of the queue, with the true time at which each was put."""
    worked: set[str] = field(default_factory=set)
    """The items that a worker has finished."""
    views: list[tuple[Program, str, AsyncConfiguration]] = field(default_factory=list)
    """The open views of the settings, each with its program and its prefix."""
    transfers: Outcomes = field(default_factory=Outcomes)

    def make(self, recipe: type, *arguments: object, **options: object) -> Any:
        """Instantiate the class *recipe*, or the deliberately wrong subclass that replaces it."""
        kind = self.wrong if self.wrong and issubclass(self.wrong, recipe) else recipe
        return kind(*arguments, **options)


class Workload:
    """The work of one *program*, with its own lease length, and with or without a session."""

    def __init__(self, world: World, program: Program, *, lease_seconds: float) -> None:
        """Create the program's session, and start that session with a probability of one half."""
        self._world = world
        self._checker = world.checker
        self._program = program
        self._rng = program.rng
        self._lease_seconds = lease_seconds
        self._told: set[Hold] = set()
        """The holds whose loss has been reported to this program."""
        self._used: dict[Hold, Owned | AsyncQueue] = {}
        """Maps each hold that the program is using now to the recipe object that granted it."""
        self._options: dict[str, Any] = {"name": program.name, "lease_seconds": lease_seconds}
        self._session: AsyncSession = world.make(AsyncSession, program, **self._options)
        if self._rng.random() < 1 / 2:
            self._session.start()

    def start(self, subject: str) -> None:
        """Start the tasks of the workload named *subject*, which is a key of SUBJECTS."""
        for turn in SUBJECTS[subject](self):
            self._program.start(partial(self._repeat, turn))

    # -- the subjects ------------------------------------------------------------------------------

    def lock(self) -> list["Turn"]:
        """Return one or two tasks that contend for one lock, as writers or as a reader."""
        lock = self._make(AsyncLock, key="lock")
        reader = self._make(AsyncReadLock, key="lock")
        turns = [
            partial(self._hold_in_block, lock),
            partial(self._hold_in_block, lock),
            partial(self._poll_lock, lock),
            partial(self._hold_in_block, reader),
        ]
        return self._rng.sample(turns, self._rng.randint(1, 2))

    def rush(self) -> list["Turn"]:
        """Return a task that asks for a lock at the same instants as all other programs do."""
        lock, program = self._make(AsyncLock, key="rush"), self._program

        async def turn() -> None:
            await program.sleep(RUSH_SECONDS - self._checker.now % RUSH_SECONDS)
            for _ in range(3):
                is_slow = self._rng.random() < 1 / 12
                await self._poll_lock(
                    lock,
                    timeout_seconds=self._rng.choice((self._rng.uniform(0, 0.1), 1.5, 1.5)),
                    work_seconds=self._lease_seconds if is_slow else self._rng.uniform(0, 0.02),
                )

        return [turn]

    def cron(self) -> list["Turn"]:
        """Return a task like a cron job: it makes a new lock each time, and waits only briefly."""

        async def turn() -> None:
            await self._poll_lock(self._make(AsyncLock, key="cron"), timeout_seconds=1.2)
            await self._program.sleep(self._rng.uniform(1, 4))

        return [turn]

    def once(self) -> list["Turn"]:
        """Return a task that calls ``run_once``, and checks that no period's job runs twice."""
        checker, periods = self._checker, self._world.periods

        async def turn() -> None:
            lock, asked_at = self._make(AsyncLock, key="once"), checker.now
            period = f"once{PERIOD}{asked_at // PERIOD_SECONDS * PERIOD_SECONDS:g}"

            async def job(_token: int) -> None:
                if periods.get(period, -inf) > checker.feed.replaced_at:
                    checker.fail(EXCLUSION, f"{self._program.name} runs the period {period} again")
                periods[period] = asked_at
                await self._program.sleep(self._work_seconds() / 4)

            run = partial(lock.run_once, job, period_seconds=PERIOD_SECONDS)
            try:
                if not await run(timeout_seconds=self._rng.choice((0, *TIMEOUTS))):
                    self._world.turned_away.add(period)
            except MultipaxosError:
                self._world.turned_away.discard(period)

        return [turn]

    def crowd(self) -> list["Turn"]:
        """Return a task that starts a crowd of waiters for one lock, over the per-program limit."""

        async def turn() -> None:
            for _ in range(WAITERS_MAX + 8):
                lock = self._make(AsyncLock, key="crowd")
                self._program.start(partial(self._hold_in_block, lock, work_seconds=0.01))
            await self._program.sleep(CROWD_SECONDS)

        return [turn]

    def hoard(self) -> list["Turn"]:
        """
        Return tasks that hold many locks in one session.

        A session with that many locks stops renewing each one. It makes them all depend on one
        extra key, and renews only that key.
        """
        self._session.start()

        async def turn() -> None:
            lock = self._make(AsyncLock, key=f"row {self._rng.randrange(ROWS)}")
            await self._hold_in_block(lock, work_seconds=self._rng.uniform(0, ROW_SECONDS))

        async def hold_more() -> None:
            for number in range(2 * NAMED_MAX):
                with suppress(MultipaxosError):
                    await self._session.hold(f"{self._program.name}/{number}")
            await self._program.sleep(self._lease_seconds)
            for number in range(NAMED_MAX + 1):
                with suppress(MultipaxosError):
                    await self._session.release(f"{self._program.name}/{number}")

        return [turn, turn, hold_more]

    def election(self) -> list["Turn"]:
        """Return a candidate that polls ``campaign``, or one that waits in ``async with``."""
        election: AsyncElection = self._make(AsyncElection, key="leader")
        poll = partial(self._poll, "leader", election.campaign, election.resign)
        return [self._rng.choice((poll, partial(self._hold_in_block, election)))]

    def semaphore(self) -> list["Turn"]:
        """Return tasks that share a semaphore object."""
        semaphore = self._make(AsyncSemaphore, key="permits", permits=PERMITS)
        return [partial(self._hold_in_block, semaphore)] * self._rng.randint(1, 2)

    def queue(self) -> list["Turn"]:
        """Return a task that puts items in a queue. Also start a worker, which never stops."""
        queue = self._make(AsyncQueue, key="queue")

        async def work_for_ever() -> None:
            while True:
                await self._work(queue)

        self._program.start(work_for_ever)
        return [partial(self._put, queue)]

    def counter(self) -> list["Turn"]:
        """Return a task that increments a shared counter and reads it back."""
        return [partial(self._count, self._world.make(AsyncCounter, self._program, key="count"))]

    def configuration(self) -> list["Turn"]:
        """Return a task that changes settings, and one that opens views of them."""
        return [self._configure, self._view]

    def transfers(self) -> list["Turn"]:
        """Return tasks that move money between accounts with atomic functions."""
        store = SimulatedStore(self._program, partial(self._world.make, SimulatedRunner))
        return [Bank(store, self._checker, self._world.transfers).transfer] * self._rng.randint(
            1, 3
        )

    # -- holding -----------------------------------------------------------------------------------

    def _make(self, recipe: type, **arguments: object) -> Any:
        make = partial(self._world.make, recipe, on_lost=self._hear_of_loss, **arguments)
        if self._session.leases.keeps_all:
            return make(self._session)
        return make(self._program, **self._options)

    def _hear_of_loss(self, _key: str) -> None:
        self._told |= {hold for hold, by in self._used.items() if not by.leases.is_held(hold)}

    @contextmanager
    def _using(self, claim: Claim, by: Any, hold: Hold, token: int | None) -> Iterator[None]:
        """
        Tell the checker that the program relies on *hold* for the length of a ``with`` block.

        The program relies on the hold until its ``on_lost`` callback is called.

        A paused program cannot get that call. So during a pause, the program counts as a holder
        only until its lease expires.
        """

        def trusts() -> bool:
            could_be_told = self._checker.now > self._program.paused_until
            return by.leases.is_held(hold) or (could_be_told and hold not in self._told)

        self._used[hold] = by
        self._checker.grant(claim, token, trusts)
        try:
            yield
        finally:
            claim.trusts = lambda: False
            self._used.pop(hold, None)

    @contextmanager
    def _claim(self, name: str, **options: Any) -> Iterator[Claim]:
        claim = self._checker.ask(self._program, name, lease_seconds=self._lease_seconds, **options)
        try:
            yield claim
        except MultipaxosError as error:
            # Only one error is allowed: the store may refuse a new hold because it is full.
            # Releasing a hold must work even when the store is full.
            if not (self._world.may_be_full and is_refusal(error) and claim.trusts is None):
                self._checker.fail(PATIENCE, f"a call of {claim} for {name} raised {error!r}")
        finally:
            self._checker.end(claim)

    async def _repeat(self, turn: "Turn") -> None:
        while self._world.begins:
            await turn()
            await self._program.sleep(self._rng.expovariate(1.0))

    async def _hold_in_block(self, recipe: Any, *, work_seconds: float | None = None) -> None:
        permits, is_shared = getattr(recipe, "permits", 1), getattr(recipe, "is_shared", False)
        claiming = self._claim(recipe.key, permits=permits, is_shared=is_shared)
        with claiming as claim, suppress(LockLostError):
            async with recipe as token:
                with self._using(claim, recipe, recipe._current(), token):  # noqa: SLF001
                    await self._program.sleep(work_seconds or self._work_seconds())

    async def _poll_lock(self, lock: AsyncLock, **options: float) -> None:
        async def acquire(timeout_seconds: float | None) -> int | None:
            return lock.token if await lock.acquire(timeout_seconds=timeout_seconds) else None

        await self._poll(lock.key, acquire, lock.release, **options)

    async def _poll(
        self,
        name: str,
        acquire: Callable[..., Awaitable[int | None]],
        release: Callable[[], Awaitable[object]],
        **options: float,
    ) -> None:
        """
        Poll *acquire* a few times, and then call *release*.

        A successful poll returns a token. After each successful poll, the program acts as the
        holder for slightly less than the length of a lease, as the manual advises.
        """
        program, checker = self._program, self._checker
        timeout_seconds = options.get("timeout_seconds", self._rng.choice(TIMEOUTS))
        until, token = 0.0, None
        with self._claim(name) as claim:
            for _ in range(self._rng.choice((1, 1, 2, 3))):
                asked_at, true_asked_at = program.now(), checker.now
                token = await self._try(acquire, timeout_seconds if claim.token is None else 0.0)
                if token is None or claim.token not in (None, token):
                    break
                until, claim.renewed_at = (
                    asked_at + POLLED_SHARE * self._lease_seconds,
                    true_asked_at,
                )
                if claim.token is None:
                    checker.grant(claim, token, lambda: program.now() < until)  # noqa: B023
                seconds = options.get("work_seconds", self._work_seconds())
                await program.sleep(min(seconds, 0.6 * self._lease_seconds))
            if token is not None or claim.token is not None:
                claim.trusts = lambda: False
                await release()

    async def _try(self, wait: Callable[..., Awaitable[Any]], seconds: float | None) -> Any:
        """
        Call the function *wait* with *seconds* as its timeout, and return its result.

        A timeout of 0 means a single attempt. If such an attempt fails because of an outage, return
        None. Every other error is raised.
        """
        asked_at = self._checker.now
        try:
            result = await wait(timeout_seconds=seconds)
        except MultipaxosError as error:
            if seconds != 0 or not is_outage(error):
                raise
            return None
        self._checker.returned(self._program, asked_at, seconds or None)
        return result

    def _work_seconds(self) -> float:
        lease_seconds = self._lease_seconds
        return self._rng.choice((0.0, 0.0, 0.05, 0.3, 0.3, 0.6 * lease_seconds, 2 * lease_seconds))

    # -- queues, counters and settings -------------------------------------------------------------

    async def _put(self, queue: AsyncQueue) -> None:
        text, asked_at = self._program.new_id(), self._checker.now
        with suppress(MultipaxosError):
            await queue.put(text)
            self._world.items[text] = asked_at
        await self._program.sleep(self._rng.uniform(0, 3))

    async def _work(self, queue: AsyncQueue) -> None:
        timeout_seconds, asked_at = self._rng.choice(TIMEOUTS[2:]), self._checker.now
        try:
            item = await queue.take(timeout_seconds=timeout_seconds)
        except MultipaxosError as error:
            self._checker.fail(PATIENCE, f"a worker of {self._program.name} got {error!r}")
        self._checker.returned(self._program, asked_at, timeout_seconds)
        if item is None:
            return
        with self._claim(f"item {item.text}") as claim:
            claim.since = claim.renewed_at = asked_at
            claim.highest_before = 0
            with self._using(claim, queue, item.hold, item.token):
                await self._program.sleep(self._work_seconds() / 4)
            if self._rng.random() < 1 / 8:
                await queue.give_back(item)
                return
            self._world.worked.add(item.text)
            with suppress(MultipaxosError):
                await queue.done(item)

    async def _count(self, counter: AsyncCounter) -> None:
        additions, asked_at = self._world.additions, self._checker.now
        with suppress(MultipaxosError):
            await counter.add()
            additions.append(asked_at)
        acknowledged = list(additions)
        with suppress(MultipaxosError):
            total = await counter.read()
            least = sum(at > self._checker.feed.erased_at for at in acknowledged)
            if total < least:
                self._checker.fail(TRUTH, f"{self._program.name} read {total} after {least} adds")

    async def _configure(self) -> None:
        key, text = f"{SETTINGS}{self._rng.randrange(8)}", self._program.new_id()
        await self._program.execute(*self._rng.choice([("SET", key, text)] * 3 + [("DEL", key)]))

    async def _view(self) -> None:
        """Open a view, and keep it until the run ends. Often, change its keys while it opens."""
        program, prefix = self._program, SETTINGS

        async def change_soon(key: str) -> None:
            await program.sleep(self._rng.uniform(0, OPENING_SECONDS))
            await program.execute("SET", key, "new")

        if self._rng.random() < 2 / 3:
            prefix = f"{VIEWED}{program.new_id()}/"
            keys = [f"{prefix}{number}" for number in range(4)]
            await program.execute("MSET", *(word for key in keys for word in (key, "old")))
            for key in keys:
                program.start(partial(change_soon, key))
        view = self._world.make(AsyncConfiguration, program, prefix=prefix)
        with suppress(MultipaxosError):
            self._world.views.append((program, prefix, await view.__aenter__()))
        await program.sleep(self._rng.uniform(0, 4))


Turn = Callable[[], Coroutine[Any, Any, None]]
"""One round of a task's work."""

SUBJECTS: dict[str, Callable[[Workload], list[Turn]]] = {
    each.__name__: each
    for each in (
        *(Workload.lock, Workload.rush, Workload.cron, Workload.hoard, Workload.election),
        *(Workload.semaphore, Workload.queue, Workload.counter, Workload.configuration),
        *(Workload.once, Workload.crowd, Workload.transfers),
    )
}
