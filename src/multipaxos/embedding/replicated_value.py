"""An embedded server as an object: a replicated value inside the program."""

import json
import logging
import sys
import warnings
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from math import inf
from pathlib import Path
from random import SystemRandom
from typing import Any, Self, TypedDict

from typing_extensions import override

from multipaxos.chain.effects import Changes
from multipaxos.chain.links import Chosen, Code, Outcome, Refused, RequestID, Unknown
from multipaxos.client import Change, CommandError, NotReachableError, StaleValue
from multipaxos.client.base_value import TIMEOUT_SECONDS
from multipaxos.client.calls import Argument, Text, as_words, get_command, result_of
from multipaxos.client.member_list import MemberList, read_member_list
from multipaxos.client.methods import AsyncMethods
from multipaxos.client.reconfiguration import SHARE_FOR_CHECKS, Access, Reconfiguration, reconfigure
from multipaxos.client.servers import check_timeout
from multipaxos.client.wire import given, has_bytes, in_bytes, refusal_of
from multipaxos.configuration.advice import with_options
from multipaxos.configuration.config import Config, ConfigError
from multipaxos.configuration.toml_values import SECONDS_MAX
from multipaxos.embedding.atomic import EmbeddedRunner
from multipaxos.embedding.configured import directory_of, doubts_about, read_config
from multipaxos.embedding.event_loop import EventLoop, NotRunningError, RestartingError
from multipaxos.embedding.keeper import Keeper
from multipaxos.embedding.local_watch import LocalWatch, told
from multipaxos.front_end.commands.actions import RefusedError
from multipaxos.front_end.commands.own_commands import machine_command
from multipaxos.front_end.requests.ids import RequestIDPool, client_id
from multipaxos.front_end.requests.interface import OUTSIDER
from multipaxos.machines.state_machine import Command, StateMachine
from multipaxos.runtime.building import STORAGES, build_server
from multipaxos.runtime.node.long_reads import BARRIER
from multipaxos.runtime.node.status import is_dismissed
from multipaxos.runtime.operations.cautions import why_unreachable
from multipaxos.runtime.options import ServerOptions
from multipaxos.runtime.ports import (
    HeldByOtherProcessError,
    NotStartedError,
    StorageError,
    StorageOptionError,
)
from multipaxos.runtime.server import Server
from multipaxos.system.clock import boot_seconds
from multipaxos.system.forking import Children, notice_fork, tell_after_fork
from multipaxos.system.platforms import IS_WINDOWS
from multipaxos.text_file import user_path

_log = logging.getLogger("multipaxos")

PAUSE_SECONDS_MAX = 0.1
"""A request that finds the server busy is retried after a random part of this time."""
PREDECESSOR_SECONDS_MAX = 35.0
"""How long a start waits for another process; gunicorn gives an old worker 30 seconds to end."""
OPTIONS_IN_PYTHON = (
    "In Python, --state-machine is state=, --storage-format is storage=, --state-dir is directory=."
)
USE_JOIN = (
    "Only one process can embed a server. For several workers, or for commands beside a running "
    "program, use multipaxos.join, which is made for that."
)
CHILDREN_SECONDS_MAX = 5.0
"""How long a stop waits for forked processes to let go of the server's sockets."""
CHILDREN_LOOKS = 100
"""How many times a stop checks on the forked processes while it waits for them."""


class Options(TypedDict, total=False):
    """The keyword arguments of :class:`ReplicatedValue`, for those who pass them on."""

    state: str | type[StateMachine]
    storage: str | None
    master: bool
    extra: Sequence[str]
    without: Sequence[str]
    directory: Path | str | None
    trace: Path | str | None
    timeout_seconds: float
    on_change: Callable[[Change], None] | None
    on_halt: Callable[[str], None] | None
    restarts: bool
    reactor: Any


class ReplicatedValue(AsyncMethods):
    """
    Server *uid* of a cluster, embedded in this program, with a client that needs no network.

    It serves its peers and other clients as ``multipaxos server`` does, on the addresses in
    *config*: a :class:`Config`, the path of a TOML file, or None for three servers on this machine.
    *state*, *storage*, *master*, *directory* and *trace* match that command's options, and *extra*
    matches ``--with``. *state* may also be your own subclass of StateMachine.

    >>> async def main():
    ...     async with ReplicatedValue("A", "cluster.toml", directory="state") as value:
    ...         await value.set("hello")
    ...         return await value.get()
    >>> asyncio.run(main())
    'hello'

    Its methods are coroutines, for asyncio or Twisted (use ``Deferred.fromCoroutine``). Call them
    only from the event loop's thread. *on_change* receives each change, in order. *on_halt*
    receives the reason if the server stops by itself, for example after a disk failure. With
    *restarts*, it then starts again, unless the cause needs an operator.
    """

    def __init__(  # noqa: PLR0913 - one per command-line option
        self,
        uid: str,
        config: Config | Path | str | None = None,
        *,
        state: str | type[StateMachine] = "register",
        storage: str | None = None,
        master: bool = False,
        extra: Sequence[str] = (),
        without: Sequence[str] = (),
        directory: Path | str | None = None,
        trace: Path | str | None = None,
        timeout_seconds: float = TIMEOUT_SECONDS,
        on_change: Callable[[Change], None] | None = None,
        on_halt: Callable[[str], None] | None = None,
        restarts: bool = False,
        reactor: Any = None,
    ) -> None:
        """
        Check the arguments; nothing runs before :meth:`start`.

        Raises ConfigError. Pass a *reactor* only if the program has several.
        """
        config = read_config(config)
        config.server(uid)
        if storage is not None and storage not in STORAGES:
            raise ConfigError(f"storage must be one of {', '.join(STORAGES)}, not {storage!r}")
        if not 0 < timeout_seconds <= SECONDS_MAX:
            raise ConfigError(
                f"timeout_seconds must be above 0 and at most {SECONDS_MAX:g}, not "
                f"{timeout_seconds!r}"
            )
        self.options = ServerOptions(
            config=config,
            uid=uid,
            directory=user_path(directory or directory_of(config, uid)),
            storage=storage or "",
            state=_machine_name(state),
            is_master=master,
            extra=(extra,) if isinstance(extra, str) else tuple(extra),
            without=(without,) if isinstance(without, str) else tuple(without),
            trace=None if trace is None else user_path(trace),
            transport=config.options.transport or "auto",
            listen=config.options.listen,
        )
        for doubt in doubts_about(self.options, has_own_directory=bool(directory)):
            self._warn(doubt)
        self.timeout_seconds = timeout_seconds
        self.server: Server | None = None
        """The server, while it runs."""
        self._on_change = on_change
        self._on_halt = on_halt
        self._restarts = restarts
        self._keeper: Keeper | None = None
        self._given_reactor = reactor
        self._event_loop: EventLoop | None = None
        self._stop_reason = "it was not started"
        self._waits_until: float | None = None
        """Until when a start waits for another process to release the state."""
        self._ids = RequestIDPool(partial(client_id, f"in-{self.options.uid}"))
        """A pool of client names, each of which is used for one request at a time."""
        self._open: dict[RequestID, Callable[[Outcome], None]] = {}
        """The callback of each pending request."""
        self._undelivered: deque[Change] = deque()
        """The changes that *on_change* has yet to receive."""
        self._parent_server: Server | None = None
        self._children: Children | None = None
        tell_after_fork(self)

    # -- running -----------------------------------------------------------------------------------

    async def start(self) -> None:
        """
        Load the state, open the sockets, and take part in the cluster.

        If another process runs this server, as at a reload, wait a while for it to end. Raises
        NotStartedError, ConfigError or StorageError. Warns if servers on other machines cannot
        reach this one.
        """
        event_loop = EventLoop(self._given_reactor)
        server = await self._start_when_free(event_loop)
        opened = event_loop.promise()
        server.when_open(lambda: opened.keep(None))
        await opened

    async def _start_when_free(self, event_loop: EventLoop) -> Server:
        self._waits_until = None
        while self.server is None:
            try:
                return self._start(event_loop)
            except (StorageError, NotStartedError) as error:
                if self._waits_until is None and isinstance(error, HeldByOtherProcessError):
                    self._waits_until = boot_seconds() + PREDECESSOR_SECONDS_MAX
                    seconds = f"{PREDECESSOR_SECONDS_MAX:g} seconds"
                    waiting = f"another process has its state; waiting {seconds} for that to end"
                    self._warn(f"{waiting}. {USE_JOIN}")
                # The other process may close its sockets a moment after its files.
                if self._waits_until is None or boot_seconds() > self._waits_until:
                    if isinstance(error, StorageOptionError):
                        error.add_note(OPTIONS_IN_PYTHON)
                    if isinstance(error, HeldByOtherProcessError):
                        error.add_note(USE_JOIN)
                    raise
            await event_loop.sleep(PAUSE_SECONDS_MAX)
            if self._waits_until is None:
                raise NotStartedError(f"server {self.options.uid} was stopped before it started")
        raise NotStartedError(f"server {self.options.uid} is already running in this program")

    def _start(self, event_loop: EventLoop) -> Server:
        self._event_loop = event_loop
        server = build_server(
            self.options, reactor=event_loop.reactor, on_halt=self._halted, tell=self._warn
        )
        event_loop.reactor.on_fault = partial(self._report_fault, server)
        try:
            if not IS_WINDOWS:  # It cannot fork.
                self._children = self._children or Children()
            server.listen()
            options = self.options
            trouble = None if options.listen else why_unreachable(options.config, options.uid)
            if trouble is not None:
                warnings.warn(f"server {self.options.uid}: {trouble}", stacklevel=4)
            for caution in server.cautions():
                if caution != trouble:
                    self._warn(caution)
            # A listener makes the server work out every change, even those of a large FLUSHDB.
            server.change_log.listen(self, None if self._on_change is None else self._changed)
            self.server = server
            server.start()
        except BaseException:
            self.server = None
            server.stop()
            self._forget_children()
            raise
        self._dismiss_keeper()
        restart = partial(self._start, event_loop) if self._restarts else None
        self._keeper = Keeper(server, event_loop, self._warn, restart)
        return server

    def _dismiss_keeper(self) -> None:
        keeper, self._keeper = self._keeper, None
        if keeper is not None:
            keeper.cancel()

    def _report_fault(self, server: Server) -> None:
        _log.exception("server %s: an unexpected error", self.options.uid)
        if not server.driver.halted:
            server.halt_for(sys.exception())

    def _warn(self, notice: str) -> None:
        notice = with_options(notice, {"--config": self.options.config.path})
        _log.warning("server %s: %s", self.options.uid, notice)

    async def wait_until_ready(self, timeout_seconds: float | None = None) -> None:
        """
        Wait until the cluster answers this server's requests; by default, however long that takes.

        A new cluster needs all its servers once; afterwards a majority is enough. Raises
        NotReachableError after *timeout_seconds*, and NotRunningError if this server stops.
        """
        patience = inf if timeout_seconds is None else check_timeout(timeout_seconds)
        gives_up_at = self._running()[0].clock.seconds() + patience
        while True:
            server, event_loop = self._running()
            seconds = min(self.timeout_seconds, gives_up_at - server.clock.seconds())
            if seconds <= 0:
                why = server.why_not_ready() or "the cluster has not answered"
                raise NotReachableError(
                    f"server {self.options.uid} is not ready after {patience:g} seconds: {why}"
                )
            deadline = server.clock.seconds() + seconds
            if isinstance(await self._ask(self._ids.take(), BARRIER, deadline, seconds), Chosen):
                return
            await event_loop.sleep(PAUSE_SECONDS_MAX)

    async def stop(self) -> None:
        """
        Stop the server. Its saved state stays; open requests have an unknown outcome.

        First it finishes the requests that it has, and a master hands over to another server. That
        takes a second at most.
        """
        notice_fork()
        server, event_loop = self.server, self._event_loop
        if event_loop is None:
            return
        event_loop.check_thread()
        self._waits_until = None
        self._dismiss_keeper()
        try:
            if server is not None:
                finished = event_loop.promise()
                server.finish(lambda: finished.keep(None))
                await finished
        finally:
            if self.server is server:
                self._end("it was stopped")
        # The reactor closes the sockets in its next turn; wait so that a restart can bind them.
        await event_loop.sleep(0)
        for _ in range(CHILDREN_LOOKS):
            if self.server is None and self._children and not self._children.have_let_go():
                await event_loop.sleep(CHILDREN_SECONDS_MAX / CHILDREN_LOOKS)
        if self.server is None:
            self._forget_children()

    def _forget_children(self) -> None:
        children, self._children = self._children, None
        if children is not None:
            children.close()

    def after_fork(self) -> None:
        """Leave the server to the parent: two under one uid would break each other's promises."""
        if self.server is not None and self._event_loop is not None:
            self._event_loop.let_go()
            # Keep a reference: a forked process must not close a database that it did not open.
            self._parent_server, self.server, self._event_loop = self.server, None, None
            self._stop_reason = (
                "it runs in the process that this one was forked from. Use connect() here, or "
                "start it after the fork"
            )
        self._dismiss_keeper()
        self._forget_children()
        self._ids.clear()
        self._open.clear()
        self._undelivered.clear()

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    @property
    def is_running(self) -> bool:
        """Whether the server is running."""
        notice_fork()
        return self.server is not None and not self.server.driver.halted

    # -- asking ------------------------------------------------------------------------------------

    @override
    async def execute(self, *command: Argument, timeout_seconds: float | None = None) -> Outcome:
        """
        Run *command* and return its outcome, which is Unknown after *timeout_seconds*.

        Raises NotRunningError, without submitting anything, if the server is not running.
        """
        server, event_loop = self._running()
        asked = _command_of(command, server)
        if isinstance(asked, Refused):
            return asked
        seconds = (
            self.timeout_seconds if timeout_seconds is None else check_timeout(timeout_seconds)
        )
        deadline = server.clock.seconds() + seconds
        request_id = self._ids.take()
        while True:
            outcome = await self._ask(request_id, asked, deadline, seconds)
            if not (isinstance(outcome, Refused) and outcome.code is Code.BUSY):
                break
            if server.clock.seconds() >= deadline or not self.is_running:
                break
            await event_loop.sleep(SystemRandom().uniform(0, PAUSE_SECONDS_MAX))
        if not isinstance(outcome, Unknown):
            # Reuse a client only after its request is settled: a later one would supersede it.
            self._ids.release(request_id)
        if isinstance(outcome, Chosen):
            return _as_asked(outcome, command)
        return outcome

    async def stale_get(self, *key: Text) -> StaleValue:
        """Read the local value without asking the peers; it may be out of date."""
        server, _ = self._running()
        command = _command_of(get_command("stale_get", key), server)
        if isinstance(command, Refused):
            raise CommandError(command.reason.removeprefix("ERR "))
        if is_dismissed(server.replica):
            raise NotRunningError(OUTSIDER)
        read = server.read_stale(command)
        if read is None:
            raise NotRunningError(
                "this server has no memory yet: it is still looking for the others"
            )
        value: object = result_of(_as_asked(read, key))
        if not isinstance(value, str | bytes | None):
            raise CommandError("the value is not a text: read it with execute")
        return StaleValue(value=value, link=read.link, server=self.options.uid)

    async def status(self) -> dict[str, Any]:
        """Return the status of this server, as ``multipaxos status`` shows it."""
        server, _ = self._running()
        return dict(json.loads(server.status()))

    def watch(
        self, key: Text | None = None, *, prefix: Text | None = None, from_link: int | None = None
    ) -> LocalWatch:
        """
        Return an iterator over all changes from now on: of *key*, or of everything.

        With *prefix*, watch all keys that start with it. With *from_link*, begin with the changes
        of that link.

        If this server skips links in a catch-up, it yields one Change with *missed* set.
        """
        server, event_loop = self._running()
        return LocalWatch(server, event_loop, key, prefix, from_link)

    # -- internals ---------------------------------------------------------------------------------

    @override
    def _new_runner(self) -> EmbeddedRunner:
        return EmbeddedRunner(self)

    @override
    async def _member_list(self, *, asks_around: bool = False) -> MemberList:
        server, _ = self._running()
        return read_member_list(server.members(asks_around=asks_around))

    @override
    async def _reconfigure(self, change: Reconfiguration, *, force: bool) -> int:
        _, event_loop = self._running()
        own = Access(self._member_list, lambda command: self.execute(*command), event_loop.sleep)
        patience_seconds = SHARE_FOR_CHECKS * self.timeout_seconds
        return await reconfigure(own, change, force=force, patience_seconds=patience_seconds)

    def _running(self) -> tuple[Server, EventLoop]:
        notice_fork()
        if self.server is None or self._event_loop is None or self.server.driver.halted:
            raise self._not_running()
        self._event_loop.check_thread()
        return self.server, self._event_loop

    def _not_running(self) -> NotRunningError:
        kind = RestartingError if self._outlasts_halts else NotRunningError
        return kind(f"server {self.options.uid} is not running: {self._stop_reason}")

    @property
    def _outlasts_halts(self) -> bool:
        """Whether the server runs with *restarts*, or will. Recipes then wait for it."""
        return self._keeper is not None and self._keeper.would_restart

    async def _ask(
        self, request_id: RequestID, command: Command, deadline: float, seconds: float
    ) -> Outcome:
        server, event_loop = self._running()
        promise = event_loop.promise()
        server.requests.submit(request_id, command, promise.keep)
        self._open[request_id] = promise.keep
        late = Unknown(reason=f"no answer within {seconds:g} seconds")
        seconds_left = max(0.0, deadline - server.clock.seconds())
        timer = event_loop.later(seconds_left, lambda: promise.keep(late))
        try:
            outcome: Outcome = await promise
        finally:
            # This also runs if the caller is cancelled.
            self._open.pop(request_id, None)
            server.requests.forget(request_id, promise.keep)
            if timer.active():
                timer.cancel()
        return outcome

    def _changed(self, changes: Changes) -> None:
        # Defer the callback: an exception in it must not break the driver's current event.
        if self.server is None or self._event_loop is None:
            return
        if not self._undelivered:
            self._event_loop.later(0, self._deliver_changes)
        self._undelivered.extend(told(changes, self.server))

    def _deliver_changes(self) -> None:
        assert self._on_change is not None, "changes are reported only to a listener"
        while self._undelivered:
            change = self._undelivered[0]
            try:
                self._on_change(change)
            except BaseException:
                # The loop reports the exception; deliver the rest in its next turn.
                if len(self._undelivered) > 1 and self._event_loop is not None:
                    self._event_loop.later(0, self._deliver_changes)
                raise
            finally:
                self._undelivered.popleft()

    def _halted(self, reason: str) -> None:
        # Defer it: the driver is in the middle of the event that stops it.
        assert self._event_loop is not None, "it was started before it stops"
        self._stop_reason = reason
        self._event_loop.later(0, lambda: self._end_halted(reason))

    def _end_halted(self, reason: str) -> None:
        self._end(reason)
        if self._keeper is not None:
            self._keeper.halted(reason)
        if self._on_halt is None:
            self._warn(f"it has stopped: {reason}")
        else:
            self._on_halt(reason)

    def _end(self, reason: str) -> None:
        server, self.server = self.server, None
        if server is None:
            return
        self._stop_reason = reason
        server.stop()
        server.change_log.listen(self, None)
        server.change_log.close()
        for keep in tuple(self._open.values()):
            keep(Unknown(reason=f"the server stopped before the answer came: {reason}"))


def _command_of(arguments: Sequence[Argument], server: Server) -> Command | Refused:
    """Return the command that a client's request would become, or why it would be refused."""
    words = as_words(arguments)
    if (refusal := refusal_of(words)) is not None:
        return refusal
    name, *rest = in_bytes(words)
    try:
        return machine_command(name, rest, server.port.rules)
    except RefusedError as error:
        return Refused(reason=str(error).removeprefix("REFUSED "))


def _as_asked(chosen: Chosen, command: Sequence[Argument]) -> Chosen:
    return Chosen(link=chosen.link, result=given(chosen.result, is_in_bytes=has_bytes(command)))


def _machine_name(state: object) -> str:
    """Return the name by which a server finds the state machine *state*."""
    if isinstance(state, str):
        return state
    if not (isinstance(state, type) and issubclass(state, StateMachine)):
        raise ConfigError(f"state must be a name or a subclass of StateMachine, not {state!r}")
    if state.__qualname__ != state.__name__:
        raise ConfigError(f"define the class {state.__name__} at the top level of its module")
    return f"{state.__module__}:{state.__name__}"
