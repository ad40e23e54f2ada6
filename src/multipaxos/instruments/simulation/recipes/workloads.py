"""
What simulated programs do with the recipes.

The programs call the recipes as users do, and report each call and result to the checker. Tokens
are fencing tokens. The checker uses the simulator's virtual time, while each program has its own
drifting clock.
"""

from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import Any

from multipaxos.errors import MultipaxosError
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.recipes.checker import (
    CORRECT_DATA,
    EXCLUSION,
    LEASE_DRIFT_FACTOR,
    TIMELY_RETURN,
    Contender,
    RecipeChecker,
)
from multipaxos.instruments.simulation.recipes.orders import Shop
from multipaxos.instruments.simulation.recipes.programs import ClientProgram
from multipaxos.instruments.simulation.recipes.queue_checker import QUEUE, QueueChecker
from multipaxos.instruments.simulation.recipes.transfers import (
    Bank,
    SimulatedRunner,
    SimulatedStore,
    TransferOutcomes,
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
    GiveUp,
    Item,
    LockLostError,
    Retry,
)
from multipaxos.recipes.base.ownership import AcquirableRecipe
from multipaxos.recipes.execution.calls import is_outage, is_refusal
from multipaxos.recipes.leasing.leases import HeldLease
from multipaxos.recipes.leasing.session_leases import UNATTACHED_MAX
from multipaxos.recipes.leasing.wait_queue import WAITERS_MAX
from multipaxos.recipes.locking.once_per_period import PERIOD_KEY_INFIX

TIMEOUTS_SECONDS = (0.0, 0.3, 1.5, 5.0, None)
TRUSTED_LEASE_FRACTION = 0.97
"""
The fraction of a lease for which a program that polls a lock acts as its holder.

The time counts from the start of each successful call.
"""
CONTENTION_INTERVAL_SECONDS = 3.0
"""The interval at which all programs ask for the same lock at once."""
WAITER_BURST_INTERVAL_SECONDS = 15.0
"""The interval at which a program starts a burst of waiters for one lock."""
PERIOD_SECONDS = 1.0
PERMITS = 2
ROW_LOCK_COUNT = 5
ROW_LOCK_SECONDS_MAX = 8.0
"""The longest time for which a program of the workload named "hoard" holds a contended lock."""
TASK_SECONDS = (0,) * 6 + (0.11, 1.5)
"""
The choices for the length of a job of the queue's task. Most are short, so workers claim ahead.

One ends just as the items that were claimed ahead go back, and one lasts longer than they may wait.
"""
CONFIG_PREFIX = "config/"
RACING_CONFIG_PREFIX = "viewed/"
CACHE_LOAD_SECONDS = 0.025
"""
The longest delay between starting to open a configuration cache and changing one of its keys.

A new cache takes about this long to read its keys, so the change races with that read.
"""


@dataclass(kw_only=True)
class SharedRunState:
    """What all programs of a run share."""

    checker: RecipeChecker
    items: QueueChecker
    faulty_class: type | None
    """The deliberately wrong class that replaces a recipe, if any."""
    starts_new_work: bool = True
    """Whether programs still begin new work."""
    may_be_full: bool = False
    """Whether the store may run out of space in this run."""
    executed_periods: dict[str, float] = field(default_factory=dict)
    """
    The periods of ``run_once`` whose job has run. Maps the key of each period to the virtual time
    at which ``run_once`` was called.
    """
    declined_periods: set[str] = field(default_factory=set)
    """
    The periods for which ``run_once`` returned False to a caller. A period is removed again if a
    caller gets an error for it.
    """
    warned_periods: set[str] = field(default_factory=set)
    """The keys of the ``run_once`` periods about which the client library logged a warning."""
    increment_times: list[float] = field(default_factory=list)
    """The virtual times at which the counter's acknowledged additions were requested."""
    config_caches: list[tuple[ClientProgram, str, AsyncConfiguration]] = field(default_factory=list)
    """The open configuration caches, each with its program and its key prefix."""
    transfers: TransferOutcomes = field(default_factory=TransferOutcomes)

    def make(self, recipe: type, *arguments: object, **options: object) -> Any:
        """Instantiate the class *recipe*, or the deliberately wrong subclass that replaces it."""
        if self.faulty_class and issubclass(self.faulty_class, recipe):
            recipe = self.faulty_class
        return recipe(*arguments, **options)


class Workload:
    """The work of one *program*, with or without a session, which renews all its leases."""

    def __init__(
        self, shared: SharedRunState, program: ClientProgram, *, lease_seconds: float
    ) -> None:
        """Create the program's session, and start that session with a probability of one half."""
        self._shared = shared
        self._checker = shared.checker
        self._program = program
        self._rng = program.rng
        self._lease_seconds = lease_seconds
        self._reported_lost: set[HeldLease] = set()
        """The leases whose loss has been reported to this program."""
        self._leases_in_use: dict[HeldLease, AcquirableRecipe | AsyncQueue] = {}
        """Maps each lease that the program is using now to the recipe object that granted it."""
        self._options: dict[str, Any] = {"name": program.name, "lease_seconds": lease_seconds}
        self._session: AsyncSession = shared.make(AsyncSession, program, **self._options)
        if self._rng.random() < 1 / 2:
            self._session.start()

    def start(self, workload_name: str) -> None:
        """Start the tasks of the workload *workload_name*, which is a key of WORKLOADS."""
        for iteration in WORKLOADS[workload_name](self):
            self._program.start(partial(self._repeat, iteration))

    # -- the workloads -----------------------------------------------------------------------------

    def lock(self) -> list["Iteration"]:
        """Return one or two tasks that contend for one lock, as writers or as a reader."""
        lock = self._make_recipe(AsyncLock, key="lock")
        reader = self._make_recipe(AsyncReadLock, key="lock")
        iterations = [
            partial(self._hold_in_block, lock),
            partial(self._hold_until_release, lock),
            partial(self._poll_lock, lock),
            partial(self._hold_in_block, reader),
        ]
        return self._rng.sample(iterations, self._rng.randint(1, 2))

    def rush(self) -> list["Iteration"]:
        """Return a task that asks for a lock at the same instants as all other programs do."""
        lock = self._make_recipe(AsyncLock, key="rush")
        program = self._program

        async def iteration() -> None:
            elapsed_seconds = self._checker.now % CONTENTION_INTERVAL_SECONDS
            await program.sleep(CONTENTION_INTERVAL_SECONDS - elapsed_seconds)
            for _ in range(3):
                is_slow = self._rng.random() < 1 / 12
                timeout_seconds = self._rng.choice((self._rng.uniform(0, 0.1), 1.5, 1.5))
                work_seconds = self._lease_seconds if is_slow else self._rng.uniform(0, 0.02)
                await self._poll_lock(
                    lock, timeout_seconds=timeout_seconds, work_seconds=work_seconds
                )

        return [iteration]

    def cron(self) -> list["Iteration"]:
        """Return a task like a cron job: it makes a new lock each time, and waits only briefly."""

        async def iteration() -> None:
            await self._poll_lock(self._make_recipe(AsyncLock, key="cron"), timeout_seconds=1.2)
            await self._program.sleep(self._rng.uniform(1, 4))

        return [iteration]

    def once(self) -> list["Iteration"]:
        """Return a task that calls ``run_once``, and checks that no period's job runs twice."""
        checker = self._checker
        periods = self._shared.executed_periods

        async def iteration() -> None:
            lock = self._make_recipe(AsyncLock, key="once")
            called_at = checker.now
            period_start = called_at // PERIOD_SECONDS * PERIOD_SECONDS
            period = f"once{PERIOD_KEY_INFIX}{period_start:g}"

            async def job(_token: int) -> None:
                # A restore from backup or a forced recovery may lose the record of an earlier run.
                if periods.get(period, -inf) > checker.feed.chain_replaced_at:
                    checker.fail(EXCLUSION, f"{self._program.name} runs the period {period} again")
                periods[period] = called_at
                await self._program.sleep(self._work_seconds() / 4)

            run = partial(lock.run_once, job, period_seconds=PERIOD_SECONDS)
            try:
                if not await run(timeout_seconds=self._rng.choice((0, *TIMEOUTS_SECONDS))):
                    self._shared.declined_periods.add(period)
            except MultipaxosError:
                self._shared.declined_periods.discard(period)

        return [iteration]

    def crowd(self) -> list["Iteration"]:
        """Return a task that starts more waiters for one lock than the per-program limit."""

        async def iteration() -> None:
            for _ in range(WAITERS_MAX + 8):
                lock = self._make_recipe(AsyncLock, key="crowd")
                self._program.start(partial(self._hold_in_block, lock, work_seconds=0.01))
            await self._program.sleep(WAITER_BURST_INTERVAL_SECONDS)

        return [iteration]

    def hoard(self) -> list["Iteration"]:
        """
        Return tasks that hold many locks in one session.

        A session with more than UNATTACHED_MAX locks stops renewing them individually. It attaches
        them all to one lease key, as in etcd, and renews only that key.
        """
        self._session.start()

        async def iteration() -> None:
            lock = self._make_recipe(AsyncLock, key=f"row {self._rng.randrange(ROW_LOCK_COUNT)}")
            await self._hold_in_block(lock, work_seconds=self._rng.uniform(0, ROW_LOCK_SECONDS_MAX))

        async def hold_more() -> None:
            for number in range(2 * UNATTACHED_MAX):
                with suppress(MultipaxosError):
                    await self._session.hold(f"{self._program.name}/{number}")
            await self._program.sleep(self._lease_seconds)
            for number in range(UNATTACHED_MAX + 1):
                with suppress(MultipaxosError):
                    await self._session.release(f"{self._program.name}/{number}")

        return [iteration, iteration, hold_more]

    def election(self) -> list["Iteration"]:
        """Return a candidate that polls ``campaign``, or one that waits in ``async with``."""
        election: AsyncElection = self._make_recipe(AsyncElection, key="leader")
        campaign = partial(election.campaign, auto_renew=False)
        poll = partial(self._poll, "leader", campaign, election.resign)
        return [self._rng.choice((poll, partial(self._hold_in_block, election)))]

    def semaphore(self) -> list["Iteration"]:
        """Return tasks that share a semaphore object."""
        semaphore = self._make_recipe(AsyncSemaphore, key="permits", permits=PERMITS)
        return [partial(self._hold_in_block, semaphore)] * self._rng.randint(1, 2)

    def queue(self) -> list["Iteration"]:
        """Return tasks that put items and place orders. Also start a worker, which never stops."""
        options = {"key": QUEUE.key, "attempts": 3, "retry_seconds": 0.5}
        queue = self._make_recipe(AsyncQueue, **options)
        shops_queue = self._make_recipe(AsyncQueue, **options)
        self._shared.items.programs[self._program.name] = self._program

        async def task(item: Item, text: str) -> None:  # noqa: ARG001 - it makes the item distinct
            await self._run_job(queue, item, self._rng.choice(TASK_SECONDS))

        async def job(item: Item) -> None:
            await self._run_job(queue, item, self._work_seconds() / 4)

        async def work_for_ever() -> None:
            while True:
                await self._process_item(queue)

        if self._rng.random() < 1 / 3:
            self._program.start(work_for_ever)
        else:
            queue.task(task, takes_item=True)
            queue.start(job, concurrency=self._rng.randint(1, 4))
        store = SimulatedStore(self._program, SimulatedRunner)
        shop = Shop(store, shops_queue, shops_queue.task(task, takes_item=True), self._shared.items)
        return [shop.put_and_cancel, shop.order]

    def counter(self) -> list["Iteration"]:
        """Return a task that increments a shared counter and reads it back."""
        counter = self._shared.make(AsyncCounter, self._program, key="count")
        return [partial(self._increment_and_check, counter)]

    def configuration(self) -> list["Iteration"]:
        """Return a task that changes configuration keys, and a task that opens caches of them."""
        return [self._change_config, self._open_config_cache]

    def transfers(self) -> list["Iteration"]:
        """Return tasks that move money between accounts in optimistic transactions."""
        store = SimulatedStore(self._program, partial(self._shared.make, SimulatedRunner))
        bank = Bank(store, self._checker, self._shared.transfers)
        task_count = self._rng.randint(1, 3)
        return [bank.transfer] * task_count

    # -- acquiring and holding leases --------------------------------------------------------------

    def _make_recipe(self, recipe: type, **arguments: object) -> Any:
        make = partial(self._shared.make, recipe, on_lost=self._on_lost, **arguments)
        if self._session.leases.auto_renews_all:
            return make(self._session)
        return make(self._program, **self._options)

    def _on_lost(self, _key: str) -> None:
        self._reported_lost |= {
            lease
            for lease, recipe in self._leases_in_use.items()
            if not recipe.leases.is_held(lease)
        }

    @contextmanager
    def _relying_on(
        self, contender: Contender, recipe: Any, lease: HeldLease, token: int | None
    ) -> Iterator[None]:
        """
        Tell the checker that the program relies on *lease* for the length of a ``with`` block.

        The program relies on the lease until its ``on_lost`` callback is called.

        A paused program cannot get that call. So during a pause, the program counts as a holder
        only until its lease expires.
        """

        def believes_held() -> bool:
            if recipe.leases.is_held(lease):
                return True
            could_be_notified = self._checker.now > self._program.paused_until
            return could_be_notified and lease not in self._reported_lost

        self._leases_in_use[lease] = recipe
        self._checker.record_grant(contender, token, believes_held)
        try:
            yield
        finally:
            contender.believes_held = lambda: False
            self._leases_in_use.pop(lease, None)

    @contextmanager
    def _contend_for(self, name: str, **options: Any) -> Iterator[Contender]:
        contender = self._checker.add_contender(
            self._program, name, lease_seconds=self._lease_seconds, **options
        )
        try:
            yield contender
        except MultipaxosError as error:
            # Only one error is allowed: the store may refuse a new lease because it is full.
            # Releasing a lease must work even when the store is full.
            is_acquiring = contender.believes_held is None
            is_allowed = self._shared.may_be_full and is_refusal(error) and is_acquiring
            if not is_allowed:
                message = f"a call of {contender} for {name} raised {error!r}"
                self._checker.fail(TIMELY_RETURN, message)
        finally:
            self._checker.remove_contender(contender)

    async def _repeat(self, iteration: "Iteration") -> None:
        while self._shared.starts_new_work:
            await iteration()
            await self._program.sleep(self._rng.expovariate(1.0))

    async def _hold_in_block(self, recipe: Any, *, work_seconds: float | None = None) -> None:
        permits = getattr(recipe, "permits", 1)
        is_shared = getattr(recipe, "is_shared", False)
        contending = self._contend_for(recipe.key, permits=permits, is_shared=is_shared)
        with contending as contender, suppress(LockLostError):
            async with recipe as token:
                with self._relying_on(contender, recipe, recipe._current_lease(), token):  # noqa: SLF001
                    await self._program.sleep(work_seconds or self._work_seconds())

    async def _hold_until_release(self, lock: AsyncLock) -> None:
        with self._contend_for(lock.key) as contender, suppress(LockLostError):
            await lock.acquire()
            lease = lock._current_lease()  # noqa: SLF001
            assert lease is not None, "there is no timeout"
            with self._relying_on(contender, lock, lease, lease.token):
                await self._program.sleep(self._work_seconds())
            await lock.release()

    async def _poll_lock(self, lock: AsyncLock, **options: float) -> None:
        async def acquire(timeout_seconds: float | None) -> int | None:
            is_acquired = await lock.acquire(timeout_seconds=timeout_seconds, auto_renew=False)
            return lock.token if is_acquired else None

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
        program = self._program
        checker = self._checker
        timeout_seconds = options.get("timeout_seconds", self._rng.choice(TIMEOUTS_SECONDS))
        until = 0.0
        token: int | None = None
        with self._contend_for(name) as contender:
            for _ in range(self._rng.choice((1, 1, 2, 3))):
                called_at = program.now()
                virtual_called_at = checker.now
                wait_seconds = timeout_seconds if contender.token is None else 0.0
                contender.deadline = inf if wait_seconds is None else called_at + wait_seconds
                token = await self._call_with_timeout(acquire, wait_seconds)
                if token is None or contender.token not in (None, token):
                    break
                until = called_at + TRUSTED_LEASE_FRACTION * self._lease_seconds
                contender.renewed_at = virtual_called_at
                if contender.token is None:
                    checker.record_grant(contender, token, lambda: program.now() < until)  # noqa: B023
                seconds = options.get("work_seconds", self._work_seconds())
                await program.sleep(min(seconds, 0.6 * self._lease_seconds))
            if token is not None or contender.token is not None:
                contender.believes_held = lambda: False
                await release()

    async def _call_with_timeout(
        self, wait: Callable[..., Awaitable[Any]], seconds: float | None
    ) -> Any:
        """
        Call the function *wait* with *seconds* as its timeout, and return its result.

        A timeout of 0 means a single attempt. If such an attempt fails because of an outage, return
        None. Every other error is raised.
        """
        called_at = self._checker.now
        try:
            result = await wait(timeout_seconds=seconds)
        except MultipaxosError as error:
            if seconds != 0 or not is_outage(error):
                raise
            return None
        self._checker.check_return_time(self._program, called_at, seconds or None)
        return result

    def _work_seconds(self) -> float:
        lease_seconds = self._lease_seconds
        return self._rng.choice((0.0, 0.0, 0.05, 0.3, 0.3, 0.6 * lease_seconds, 2 * lease_seconds))

    # -- queues, counters and settings -------------------------------------------------------------

    async def _process_item(self, queue: AsyncQueue) -> None:
        timeout_seconds = self._rng.choice(TIMEOUTS_SECONDS[2:])
        called_at = self._checker.now
        try:
            item = await queue.take(timeout_seconds=timeout_seconds)
        except MultipaxosError as error:
            self._checker.fail(TIMELY_RETURN, f"a worker of {self._program.name} got {error!r}")
        self._checker.check_return_time(self._program, called_at, timeout_seconds)
        if item is None:
            return
        await self._work_on(queue, item, self._work_seconds() / 4, claimed_at=called_at)
        if self._rng.random() < 1 / 8:
            await queue.give_back(item)
            return
        self._shared.items.processed_by[item.number] = self._program
        with suppress(MultipaxosError):
            await queue.done(item)

    async def _run_job(self, queue: AsyncQueue, item: Item, seconds: float) -> None:
        # The claim was requested at most one lease ago, or it would not be held.
        claimed_at = self._checker.now - LEASE_DRIFT_FACTOR * self._lease_seconds
        try:
            await self._work_on(queue, item, seconds, claimed_at=claimed_at)
        except InvariantViolation as violation:  # The worker would take it for the job's own error.
            self._program.start(partial(_raise, violation))
        if self._rng.random() < 1 / 4:
            retry = Retry(self._rng.choice((0, 0.5)), uses_attempt=self._rng.random() < 1 / 4)
            raise self._rng.choice([ValueError("this attempt fails"), retry] * 3 + [GiveUp()])
        self._shared.items.processed_by[item.number] = self._program

    async def _work_on(
        self, queue: AsyncQueue, item: Item, seconds: float, *, claimed_at: float
    ) -> None:
        self._shared.items.check_start(item, claimed_at)
        with self._contend_for(f"item {item.number}") as contender:
            contender.waiting_since = contender.renewed_at = claimed_at
            contender.highest_earlier_token = 0
            with self._relying_on(contender, queue, lease=item.hold, token=item.token):
                await self._program.sleep(seconds)

    async def _increment_and_check(self, counter: AsyncCounter) -> None:
        increment_times = self._shared.increment_times
        called_at = self._checker.now
        with suppress(MultipaxosError):
            await counter.add()
            increment_times.append(called_at)
        acknowledged = list(increment_times)
        with suppress(MultipaxosError):
            total = await counter.read()
            # Count only the additions since keys were last erased, as by FLUSHDB or a restore.
            expected_min = sum(at > self._checker.feed.erased_at for at in acknowledged)
            if total < expected_min:
                message = f"{self._program.name} read {total} after {expected_min} adds"
                self._checker.fail(CORRECT_DATA, message)

    async def _change_config(self) -> None:
        key = f"{CONFIG_PREFIX}{self._rng.randrange(8)}"
        write = ("SET", key, self._program.new_id())
        commands: list[tuple[str, ...]] = [write, write, write, ("DEL", key)]
        await self._program.execute(*self._rng.choice(commands))

    async def _open_config_cache(self) -> None:
        """Open a cache, and keep it until the run ends. Often, change its keys while it opens."""
        program = self._program
        prefix = CONFIG_PREFIX

        async def change_soon(key: str) -> None:
            await program.sleep(self._rng.uniform(0, CACHE_LOAD_SECONDS))
            await program.execute("SET", key, "new")

        if self._rng.random() < 2 / 3:
            prefix = f"{RACING_CONFIG_PREFIX}{program.new_id()}/"
            keys = [f"{prefix}{number}" for number in range(4)]
            await program.execute("MSET", *(argument for key in keys for argument in (key, "old")))
            for key in keys:
                program.start(partial(change_soon, key))
        cache = self._shared.make(AsyncConfiguration, program, prefix=prefix, json=False)
        with suppress(MultipaxosError):
            self._shared.config_caches.append((program, prefix, await cache.__aenter__()))
        await program.sleep(self._rng.uniform(0, 4))


async def _raise(error: Exception) -> None:
    raise error


Iteration = Callable[[], Coroutine[Any, Any, None]]
"""One round of a task's work."""

WORKLOADS: dict[str, Callable[[Workload], list[Iteration]]] = {
    method.__name__: method
    for method in (
        Workload.lock,
        Workload.rush,
        Workload.cron,
        Workload.hoard,
        Workload.election,
        Workload.semaphore,
        Workload.queue,
        Workload.counter,
        Workload.configuration,
        Workload.once,
        Workload.crowd,
        Workload.transfers,
    )
}
