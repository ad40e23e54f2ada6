"""
A server embedded in a program without an event loop. It runs in a thread of its own.

``ReplicatedValue`` is the asynchronous embedded server. A server *halts* if it stops by itself.
"""

import asyncio
import threading
from collections.abc import Awaitable, Callable, Hashable, Sequence
from concurrent.futures import CancelledError
from pathlib import Path
from typing import Any, Self, TypeVar, Unpack

from typing_extensions import override

from multipaxos.chain.links import Outcome, Unknown
from multipaxos.client import Change, ClosedError, StaleValue, UnknownOutcomeError
from multipaxos.client.blocking_watch import BaseWatch
from multipaxos.client.calls import Argument, StrOrBytes
from multipaxos.client.member_list import MemberList
from multipaxos.client.sessions.reconfiguration import Reconfiguration
from multipaxos.configuration.config import Config
from multipaxos.embedding.event_loop import NotRunningError, close_reactors
from multipaxos.embedding.local_watch import LocalWatch
from multipaxos.embedding.replicated_value import EmbeddedOptions, ReplicatedValue
from multipaxos.runtime.ports import NotStartedError
from multipaxos.stores.methods import BlockingMethods
from multipaxos.system.background_loop import BootTimeLoop
from multipaxos.system.forking import check_for_fork, reset_after_fork

A = TypeVar("A")


class BlockingReplicatedValue(BlockingMethods):
    """
    A :class:`ReplicatedValue` with ordinary methods, which any thread may call.

    It takes the same arguments. *on_change* and *on_halt* run in the server's thread, so they must
    be quick and cannot call this object; iterate over :meth:`watch` for that.

    >>> with BlockingReplicatedValue("A", "cluster.toml", directory="state") as value:
    ...     value.set("greeting", "hello")
    ...     value.get("greeting")
    True
    'hello'
    """

    def __init__(
        self,
        uid: str,
        config: Config | Path | str | None = None,
        **options: Unpack[EmbeddedOptions],
    ) -> None:
        """Check the arguments; nothing runs before :meth:`start`. Raises ConfigError."""
        self._value = ReplicatedValue(uid, config, **options)
        self._thread: _LoopThread | None = None
        reset_after_fork(self)

    def start(self) -> None:
        """Start the server and its thread. See :meth:`ReplicatedValue.start`."""
        if self.is_running:
            uid = self._value.options.uid
            raise NotStartedError(f"server {uid} is already running in this program")
        self.stop()  # The thread of a server that halted is still there.
        self._thread = _LoopThread(f"multipaxos server {self._value.options.uid}")
        try:
            self._run_in_loop(self._value.start)
        except BaseException:
            self.stop()
            raise

    def wait_until_ready(self, timeout_seconds: float | None = None) -> None:
        """Wait until the cluster answers. See :meth:`ReplicatedValue.wait_until_ready`."""
        self._run_in_loop(lambda: self._value.wait_until_ready(timeout_seconds))

    def stop(self) -> None:
        """Stop the server and its thread. Requests in flight have an unknown outcome."""
        check_for_fork()
        thread = self._thread
        if thread is not None:
            self._run_in_loop(self._value.stop)
            self._thread = None
            thread.stop()

    def after_fork(self) -> None:
        """Leave the server to the parent; its thread does not exist here."""
        self._thread = None

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    @property
    def is_running(self) -> bool:
        """Whether the server is running."""
        return self._value.is_running

    @property
    @override
    def timeout_seconds(self) -> float:  # type: ignore[override] # Users set it at the start.
        """The time after which a request's outcome is unknown."""
        return self._value.timeout_seconds

    @override
    def execute(self, *command: Argument, timeout_seconds: float | None = None) -> Outcome:
        """Run *command* and return its outcome. See :meth:`ReplicatedValue.execute`."""
        try:
            return self._run_in_loop(
                lambda: self._value.execute(*command, timeout_seconds=timeout_seconds)
            )
        except UnknownOutcomeError as error:
            return Unknown(reason=str(error))

    def stale_get(self, *key: StrOrBytes) -> StaleValue:
        """Read the local value without asking the peers; it may be out of date."""
        return self._run_in_loop(lambda: self._value.stale_get(*key))

    def status(self) -> dict[str, Any]:
        """Return the status of this server, as ``multipaxos status`` shows it."""
        return self._run_in_loop(self._value.status)

    def watch(
        self,
        key: StrOrBytes | None = None,
        *,
        prefix: StrOrBytes | None = None,
        from_link: int | None = None,
        yield_missed: bool = False,
    ) -> "BlockingWatch":
        """Return an iterator over changes. See :meth:`ReplicatedValue.watch`."""

        async def start_watch() -> LocalWatch:
            return self._value.watch(
                key, prefix=prefix, from_link=from_link, yield_missed=yield_missed
            )

        return BlockingWatch(self._run_in_loop(start_watch), self._require_thread())

    @override
    async def _member_list(self) -> MemberList:
        return self._run_in_loop(self._value._member_list)  # noqa: SLF001 - the same method, on its thread

    @override
    async def _reconfigure(self, change: Reconfiguration, *, force: bool) -> int:
        return self._run_in_loop(lambda: self._value._reconfigure(change, force=force))  # noqa: SLF001

    @override
    def _locations(self) -> Sequence[Hashable]:
        return self._value._locations()  # noqa: SLF001

    @property
    @override
    def _restarts_after_halt(self) -> bool:
        return self._value._restarts_after_halt  # noqa: SLF001

    def _require_thread(self) -> "_LoopThread":
        if (thread := self._thread) is None:
            raise self._value._not_running_error()  # noqa: SLF001
        return thread

    def _run_in_loop(self, work: Callable[[], Awaitable[A]]) -> A:
        return self._require_thread().run(work)


class BlockingWatch(BaseWatch):
    """Iterates over an embedded server's changes until it stops. Any thread may close the watch."""

    def __init__(self, watch: LocalWatch, thread: "_LoopThread") -> None:
        self._watch = watch
        self._thread = thread

    @override
    def next(self, timeout_seconds: float | None = None) -> Change | None:
        try:
            change = self._run_unless_stopped(
                lambda: asyncio.wait_for(anext(self._watch, None), timeout_seconds)
            )
        except TimeoutError:
            return None
        if change is None:
            raise ClosedError("this watch has ended")
        return change

    @override
    def close(self) -> None:
        self._run_unless_stopped(self._watch.close)

    def _run_unless_stopped(self, work: Callable[[], Awaitable[A]]) -> A | None:
        try:
            return self._thread.run(work)
        except (NotRunningError, UnknownOutcomeError):
            if self._thread.is_open:
                raise
            return None


class _LoopThread:
    """An event loop in a daemon thread."""

    def __init__(self, name: str) -> None:
        self.is_open = True
        """False once the loop is stopped, and in a forked child."""
        self._loop = BootTimeLoop()
        self._lock = threading.Lock()
        self._thread = threading.Thread(target=self._run_loop, name=name, daemon=True)
        self._thread.start()
        reset_after_fork(self)

    def run(self, work: Callable[[], Awaitable[A]]) -> A:
        """Await *work* in the loop, and block until it is done."""
        check_for_fork()
        if threading.current_thread() is self._thread:
            raise NotRunningError("on_change and on_halt cannot call the server: use watch instead")

        async def task() -> A:
            return await work()

        # Under the lock, so that all work is submitted before the loop is told to end.
        with self._lock:
            if not self.is_open:
                raise NotRunningError("the server is not running here any more")
            future = asyncio.run_coroutine_threadsafe(task(), self._loop)
        try:
            return future.result()
        except CancelledError:
            raise UnknownOutcomeError("the server stopped before the answer came") from None
        finally:
            future.cancel()  # The caller may have been interrupted.

    def stop(self) -> None:
        """Cancel all work, and wait for the thread."""
        with self._lock:
            self.is_open = False
            self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        close_reactors()  # Release the Twisted reactor that ran on the loop.

    def after_fork(self) -> None:
        self.is_open = False
        self._lock = threading.Lock()

    def _run_loop(self) -> None:
        # The runner cancels the tasks that are left, and closes the loop.
        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            runner.get_loop().run_forever()
