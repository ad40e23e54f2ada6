"""
A simulated bank workload, which tests the client's atomic functions.

A missing account has a balance of 0, so the balances add up to 0 even after FLUSHDB. Each transfer
also increments its own *receipt* key, which shows how often the transfer has taken effect.
"""

from collections.abc import Callable, Coroutine, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf
from typing import Any, NoReturn

from typing_extensions import override

from multipaxos.chain.links import Outcome
from multipaxos.client.calls import Argument, Timeout, to_strings
from multipaxos.client.errors import ClientError, UnknownOutcomeError
from multipaxos.instruments.simulation.recipes.checker import ATOMICITY, RecipeChecker
from multipaxos.instruments.simulation.recipes.programs import ClientProgram, Task, TaskSignal
from multipaxos.objects.atomic.async_runner import AsyncAtomicRunner
from multipaxos.objects.replicated_dict import ReplicatedDict
from multipaxos.stores.methods import AsyncMethods

BANK_PREFIX = "bank/"
RECEIPTS_PREFIX = f"{BANK_PREFIX}receipts/"
ACCOUNT_NAMES = ("ann", "bob", "cat", "dan")
OVERDRAFT_MAX = 10
"""How far an account may be overdrawn."""


@dataclass
class Account:
    """The stored value of one account."""

    balance: int = 0


class OverdrawnError(Exception):
    """A transfer would exceed the payer's overdraft limit."""


@dataclass
class TransferOutcomes:
    """The results that the programs of a run got for their transfers."""

    acknowledged: dict[str, float] = field(default_factory=dict)
    """The acknowledged receipts, each with the virtual time at which its call began."""
    failed: set[str] = field(default_factory=set)
    """The receipts of the transfers that were reported as failed, without any effect."""

    def check(self, checker: RecipeChecker) -> None:
        """Fail if a transfer took effect twice, or took effect although it failed."""
        for key, count in sorted(checker.feed.string_values.items()):
            receipt = key.removeprefix(RECEIPTS_PREFIX)
            if receipt in self.failed:
                checker.fail(ATOMICITY, f"transfer {receipt} has failed, and yet was made")
            if receipt != key and receipt.isalnum() and count != "1":
                checker.fail(ATOMICITY, f"transfer {receipt} was made {count} times")


class SimulatedRunner(AsyncAtomicRunner):
    """The real runner of atomic functions, on the clock and the tasks of a simulated program."""

    def __init__(self, store: "SimulatedStore") -> None:
        super().__init__(store)
        self._program = store.program
        self._rng = store.program.rng

    @override
    def _now(self) -> float:
        return self._program.now()

    @override
    def _new_event(self) -> TaskSignal:
        return TaskSignal()

    @override
    async def _wait(self, event: TaskSignal, seconds: float) -> None:
        await self._program.wait_for(event, seconds)

    @override
    def _start_worker(self, work: Callable[[], Coroutine[Any, Any, None]]) -> Task:
        task = Task(self._program, work)
        task.start()
        return task


class SimulatedStore(AsyncMethods):
    """The client interface of *program*, without support for membership changes."""

    def __init__(self, program: ClientProgram, make_runner: Callable[..., SimulatedRunner]) -> None:
        self.program = program
        self.timeout_seconds = program.timeout_seconds
        self._make_runner = make_runner

    @override
    async def execute(self, *command: Argument, timeout_seconds: Timeout = None) -> Outcome:
        arguments = to_strings(command)
        return await self.program.execute(*arguments, timeout_seconds=timeout_seconds or inf)

    @override
    def _new_atomic_runner(self) -> SimulatedRunner:
        return self._make_runner(self)

    @override
    async def _member_list(self) -> NoReturn:
        raise NotImplementedError

    @override
    async def _reconfigure(self, change: object, *, force: bool) -> NoReturn:
        raise NotImplementedError


class Bank:
    """One program's transfers and audits."""

    def __init__(
        self, store: SimulatedStore, checker: RecipeChecker, outcomes: TransferOutcomes
    ) -> None:
        self._store = store
        self._checker = checker
        self._outcomes = outcomes
        self._program = store.program
        self._accounts = ReplicatedDict(store, f"{BANK_PREFIX}accounts/", type=Account)
        self._receipts = ReplicatedDict(store, RECEIPTS_PREFIX, type=int)
        self._totals: set[int] = set()
        """The sums of the balances that any audit attempt has seen, even if it was then retried."""

    async def transfer(self) -> None:
        """Move some money at the next full second, when other tasks and programs do so too."""
        program = self._program
        rng = self._program.rng
        await program.sleep(1 - self._checker.now % 1)
        receipt = program.new_id()
        called_at = self._checker.now
        payer, payee = rng.sample(ACCOUNT_NAMES, 2)
        try:
            move = self._store.atomic(self._move)
            await move(receipt, payer, payee, rng.randint(1, OVERDRAFT_MAX))
        except UnknownOutcomeError:
            pass
        except (OverdrawnError, ClientError):
            self._outcomes.failed.add(receipt)
        else:
            self._outcomes.acknowledged[receipt] = called_at
        await self._audit()

    def _move(self, receipt: str, payer: str, payee: str, amount: int) -> None:
        self._receipts[receipt] = self._receipts.get(receipt, 0) + 1
        self._accounts.setdefault(payee, Account()).balance += amount
        self._accounts.setdefault(payer, Account()).balance -= amount
        if self._accounts[payer].balance < -OVERDRAFT_MAX:
            raise OverdrawnError

    async def _audit(self) -> None:
        checker = self._checker
        name = self._program.name
        acknowledged = self._outcomes.acknowledged
        newest_receipts = [*acknowledged][-3:]
        scans_accounts = self._program.rng.random() < 1 / 4
        with suppress(ClientError):
            inspect = self._store.atomic(self._inspect)
            counts = await inspect(newest_receipts, scans_accounts=scans_accounts)
            for receipt, count in zip(newest_receipts, counts, strict=True):
                # FLUSHDB, or a disaster recovery that loses data, may have erased older receipts.
                if count != 1 and acknowledged[receipt] > checker.feed.erased_at:
                    checker.fail(ATOMICITY, f"{name} found transfer {receipt} {count or 0} times")
        if nonzero_totals := self._totals - {0}:
            total = min(nonzero_totals)
            checker.fail(ATOMICITY, f"{name} saw balances that add up to {total}, not to 0")

    def _inspect(self, receipts: list[str], *, scans_accounts: bool) -> list[int | None]:
        accounts: Iterable[Account | None]
        if scans_accounts:
            accounts = self._accounts.values()
        else:
            accounts = map(self._accounts.get, ACCOUNT_NAMES)
        self._totals.add(sum(account.balance for account in accounts if account))
        return self._receipts.get_many(*receipts)
