"""
Many callers in one program, which share one client: ``callers.py tasks|threads|aetcd``.

It reads the same plan as a load process, and tells the same things. Each client of the plan is a
task or a thread, and makes one call after the other.
"""

import asyncio
import random
import sys
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator
from typing import Any

import msgspec
from typing_extensions import override

from multipaxos import AsyncValue, Value, connect, connect_async
from multipaxos.client import ClientError
from multipaxos.instruments.bench.plan import LoadPlan
from multipaxos.instruments.bench.tally import LoadResult, Tally

TIMEOUT_SECONDS = 30.0


class Callers(ABC):
    """State: what the callers saw, and whether they go on."""

    def __init__(self, plan: LoadPlan) -> None:
        """Begin without an answer."""
        self.plan = plan
        self.addresses = [f"{host}:{port}" for host, port in plan.addresses]
        user, password = plan.access.user, plan.access.password
        self.options: Any = {"user": user, "password": password, "timeout_seconds": TIMEOUT_SECONDS}
        content = plan.content
        self.texts: list[tuple[Any, Any]] = [
            (content.key(number), content.value(number)) for number in range(content.keys)
        ]
        if not content.are_random:
            self.texts = [(key.decode(), value.decode()) for key, value in self.texts]
        self.tally = Tally()
        self.is_calling = True

    @abstractmethod
    def play(self) -> LoadResult:
        """Connect, let all callers call for the time of the plan, and return what they saw."""

    def entries(self, caller: int) -> Iterator[tuple[Any, Any, bool]]:
        """Yield keys and values for one *caller*, and whether to read them, until the end."""
        rng = random.Random(self.plan.seed * 1_000_003 + caller)
        while self.is_calling:
            yield *rng.choice(self.texts), rng.random() < self.plan.load.reads

    def note(self, began: int, *, is_read: bool, is_right: bool) -> None:
        """Count an answer to a call that *began* at that time."""
        now = time.monotonic_ns()
        if not is_right:
            self.tally.fail("a wrong answer")
            return
        self.tally.times.append(now)
        self.tally.latencies.append(now - began)
        self.tally.sizes.append(1)
        self.tally.reads += is_read
        self.tally.writes += not is_read

    def result(self, started: int, cpu_seconds: float) -> LoadResult:
        """Return what was seen since the plan *started*."""
        began = started + round(self.plan.warm_up_seconds * 1e9)
        ended = began + round(self.plan.seconds * 1e9)
        return self.tally.result(began=began, ended=ended, cpu_seconds=cpu_seconds)

    @property
    def seconds(self) -> float:
        """How long they call."""
        return self.plan.warm_up_seconds + self.plan.seconds


class Tasks(Callers):
    """Callers that are tasks of one event loop."""

    @override
    def play(self) -> LoadResult:
        return asyncio.run(self._play())

    async def _play(self) -> LoadResult:
        async with self._connect() as value:
            wait_for_beginning()
            started, cpu_seconds = time.monotonic_ns(), time.process_time()
            callers = [
                asyncio.create_task(self._call(value, n)) for n in range(self.plan.load.clients)
            ]
            await asyncio.sleep(self.seconds)
            cpu_seconds = time.process_time() - cpu_seconds
            self.is_calling = False
            await asyncio.gather(*callers)
        return self.result(started, cpu_seconds)

    def _connect(self) -> Any:
        return connect_async(self.addresses, **self.options)

    async def _call(self, value: AsyncValue, caller: int) -> None:
        for key, text, is_read in self.entries(caller):
            began = time.monotonic_ns()
            try:
                right = await value.get(key) == text if is_read else await value.set(key, text)
            except ClientError as error:
                self.tally.fail(str(error))
            else:
                self.note(began, is_read=is_read, is_right=right)


class EtcdTasks(Tasks):
    """Tasks that write to etcd."""

    @override
    def _connect(self) -> Any:
        import aetcd  # noqa: PLC0415 - only this load needs it installed

        return aetcd.Client(*self.plan.addresses[0])

    @override
    async def _call(self, value: Any, caller: int) -> None:
        for *words, _ in self.entries(caller):
            began = time.monotonic_ns()
            await value.put(*(word.encode() if isinstance(word, str) else word for word in words))
            self.note(began, is_read=False, is_right=True)


class Threads(Callers):
    """Callers that are threads."""

    @override
    def play(self) -> LoadResult:
        with connect(self.addresses, **self.options) as value:
            wait_for_beginning()
            started, cpu_seconds = time.monotonic_ns(), time.process_time()
            callers = [
                threading.Thread(target=self._call, args=(value, number))
                for number in range(self.plan.load.clients)
            ]
            for caller in callers:
                caller.start()
            time.sleep(self.seconds)
            cpu_seconds = time.process_time() - cpu_seconds
            self.is_calling = False
            for caller in callers:
                caller.join()
        return self.result(started, cpu_seconds)

    def _call(self, value: Value, caller: int) -> None:
        for key, text, is_read in self.entries(caller):
            began = time.monotonic_ns()
            try:
                right = value.get(key) == text if is_read else value.set(key, text)
            except ClientError as error:
                self.tally.fail(str(error))
            else:
                self.note(began, is_read=is_read, is_right=right)


def wait_for_beginning() -> None:
    """Say that all is ready, and wait for the word to begin."""
    tell({"ready": True})
    if not sys.stdin.buffer.readline():
        sys.exit()


def tell(what: dict[str, object]) -> None:
    """Tell whoever started this program, as a line of JSON."""
    sys.stdout.buffer.write(msgspec.json.encode(what) + b"\n")
    sys.stdout.buffer.flush()


def main() -> None:
    """Play one plan."""
    plan = msgspec.json.decode(sys.stdin.buffer.readline(), type=LoadPlan)
    ways: dict[str, type[Callers]] = {"tasks": Tasks, "threads": Threads, "aetcd": EtcdTasks}
    try:
        result = ways[sys.argv[1]](plan).play()
    except ClientError as error:
        tell({"failed": str(error)})
    else:
        tell({"result": msgspec.to_builtins(result, str_keys=True)})


if __name__ == "__main__":
    main()
