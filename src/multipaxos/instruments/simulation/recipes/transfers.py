"""
Transfers between accounts, as atomic functions of a simulated program.

A missing account has a balance of 0, so the balances add up to 0 even after a flush. Each transfer
also counts itself in a receipt, which shows how often it has taken effect.
"""

import json
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf
from typing import Any, NoReturn

from typing_extensions import override

from multipaxos.chain.links import Outcome
from multipaxos.client.atomic.tasks import TaskRunner
from multipaxos.client.calls import Argument, Timeout, as_texts
from multipaxos.client.errors import ClientError, UnknownOutcomeError
from multipaxos.client.mapping import ReplicatedDict
from multipaxos.client.methods import AsyncMethods
from multipaxos.instruments.simulation.recipes.checker import ATOMICITY, Checker
from multipaxos.instruments.simulation.recipes.programs import Program, Task, TaskSignal
from multipaxos.machines.pipelines import TOGETHER, pack

BANK = "bank/"
RECEIPTS = f"{BANK}receipts/"
NAMES = ("ann", "bob", "cat", "dan")
CREDIT = 10
"""How far an account may be overdrawn."""


@dataclass
class Account:
    """What is stored for each name."""

    balance: int = 0


class OverdrawnError(Exception):
    """A transfer exceeds its payer's credit."""


@dataclass
class Outcomes:
    """What the programs of a run were told about their transfers."""

    made: dict[str, float] = field(default_factory=dict)
    """The acknowledged receipts, each with the true time at which its call began."""
    failed: set[str] = field(default_factory=set)
    """The receipts of the transfers that are said to have written nothing."""

    def check(self, checker: Checker) -> None:
        """Fail if the store has a transfer twice, or one that has failed."""
        for key, count in sorted(checker.feed.texts.items()):
            receipt = key.removeprefix(RECEIPTS)
            if receipt in self.failed:
                checker.fail(ATOMICITY, f"transfer {receipt} has failed, and yet was made")
            if receipt != key and receipt.isalnum() and count != "1":
                checker.fail(ATOMICITY, f"transfer {receipt} was made {count} times")


class SimulatedRunner(TaskRunner):
    """The real runner of atomic functions, on the clock and the tasks of a simulated program."""

    def __init__(self, store: "SimulatedStore") -> None:
        super().__init__(store)
        self._program, self._rng = store.program, store.program.rng

    @override
    def _now(self) -> float:
        return self._program.now()

    @override
    def _new_signal(self) -> TaskSignal:
        return TaskSignal()

    @override
    async def _wait(self, signal: TaskSignal, seconds: float) -> None:
        await self._program.wait_for(signal, seconds)

    @override
    def _start(self, work: Callable[[], Coroutine[Any, Any, None]]) -> Task:
        task = Task(self._program, work)
        task.start()
        return task


class SimulatedStore(AsyncMethods):
    """The store of *program*. It cannot change the cluster's members."""

    def __init__(self, program: Program, make_runner: Callable[..., SimulatedRunner]) -> None:
        self.program, self.timeout_seconds = program, program.timeout_seconds
        self._make_runner = make_runner

    @override
    async def execute(self, *command: Argument, timeout_seconds: Timeout = None) -> Outcome:
        words = as_texts(command)
        if words[1] == TOGETHER:
            # These servers have no front end, which would unpack a batch.
            words = pack([*map(tuple, json.loads(words[2]))], reads=True)
        return await self.program.execute(*words, timeout_seconds=timeout_seconds or inf)

    @override
    def _new_runner(self) -> SimulatedRunner:
        return self._make_runner(self)

    @override
    async def _member_list(self) -> NoReturn:
        raise NotImplementedError

    @override
    async def _reconfigure(self, change: object, *, force: bool) -> NoReturn:
        raise NotImplementedError


class Bank:
    """One program's transfers and audits."""

    def __init__(self, store: SimulatedStore, checker: Checker, outcomes: Outcomes) -> None:
        self._store, self._checker, self._outcomes = store, checker, outcomes
        self._program = store.program
        self._accounts = ReplicatedDict(store, f"{BANK}accounts/", type=Account)
        self._receipts = ReplicatedDict(store, RECEIPTS, type=int)
        self._totals: set[int] = set()
        """The sums of the balances that any run has seen, even one that was then repeated."""

    async def transfer(self) -> None:
        """Move some money at the next full second, when other tasks and programs do so too."""
        program, rng = self._program, self._program.rng
        await program.sleep(1 - self._checker.now % 1)
        receipt, asked_at = program.new_id(), self._checker.now
        payer, payee = rng.sample(NAMES, 2)
        try:
            await self._store.atomic(self._move)(receipt, payer, payee, rng.randint(1, CREDIT))
        except UnknownOutcomeError:
            pass
        except (OverdrawnError, ClientError):
            self._outcomes.failed.add(receipt)
        else:
            self._outcomes.made[receipt] = asked_at
        await self._audit()

    def _move(self, receipt: str, payer: str, payee: str, amount: int) -> None:
        self._receipts[receipt] = self._receipts.get(receipt, 0) + 1
        self._accounts.setdefault(payee, Account()).balance += amount
        self._accounts.setdefault(payer, Account()).balance -= amount
        if self._accounts[payer].balance < -CREDIT:
            raise OverdrawnError

    async def _audit(self) -> None:
        checker, name, made = self._checker, self._program.name, self._outcomes.made
        newest, lists = [*made][-3:], self._program.rng.random() < 1 / 4
        with suppress(ClientError):
            counts = await self._store.atomic(self._inspect)(newest, lists=lists)
            for receipt, count in zip(newest, counts, strict=True):
                if count != 1 and made[receipt] > checker.feed.erased_at:
                    checker.fail(ATOMICITY, f"{name} found transfer {receipt} {count or 0} times")
        if wrong := self._totals - {0}:
            checker.fail(ATOMICITY, f"{name} saw balances that add up to {min(wrong)}, not to 0")

    def _inspect(self, receipts: list[str], *, lists: bool) -> list[int | None]:
        accounts = self._accounts.values() if lists else map(self._accounts.get, NAMES)
        self._totals.add(sum(account.balance for account in accounts if account))
        return self._receipts.get_many(*receipts)
