"""``ReplicatedValue``: a server in the application's event loop, with a client interface."""

import sys
import warnings
from collections import deque
from collections.abc import Callable, Hashable, Sequence
from concurrent.futures import CancelledError
from dataclasses import replace
from functools import partial
from math import inf
from pathlib import Path
from random import SystemRandom
from typing import Any, Self, TypedDict

from typing_extensions import override

from multipaxos.chain.effects import Changes
from multipaxos.chain.links import Chosen, Code, Outcome, Refused, RequestID, Unknown
from multipaxos.client import Change, CommandError, NotReachableError, StaleValue
from multipaxos.client.calls import (
    TIMEOUT_SECONDS,
    Argument,
    StrOrBytes,
    get_command,
    normalize_command,
    result_or_raise,
)
from multipaxos.client.member_list import MemberList, parse_member_list
from multipaxos.client.servers import check_timeout
from multipaxos.client.sessions.reconfiguration import (
    PROBE_TIME_FRACTION,
    Reconfiguration,
    ServerOperations,
    reconfigure,
)
from multipaxos.client.wire import (
    decode_stored_value,
    has_bytes,
    refusal_if_invalid,
    strings_to_bytes,
)
from multipaxos.configuration.advice import add_options_to_commands
from multipaxos.configuration.config import Config, ConfigError
from multipaxos.configuration.paths import checked_path
from multipaxos.configuration.toml_values import SECONDS_MAX
from multipaxos.embedding.atomic import EmbeddedAtomicRunner
from multipaxos.embedding.config_loading import config_warnings, read_config, state_directory
from multipaxos.embedding.event_loop import EventLoop, NotRunningError, RestartingError
from multipaxos.embedding.local_watch import LocalWatch, to_client_changes
from multipaxos.embedding.supervisor import EmbeddedSupervisor
from multipaxos.front_end.commands.actions import InvalidCommandError
from multipaxos.front_end.commands.multipaxos_commands import parse_data_command
from multipaxos.front_end.requests.ids import RequestIDPool, new_client_id
from multipaxos.front_end.requests.interface import NOT_A_MEMBER
from multipaxos.machines import MACHINES
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import Command, StateMachine
from multipaxos.runtime.build_server import build_server
from multipaxos.runtime.node.health.status import is_out_of_cluster
from multipaxos.runtime.node.requests.costly_reads import READ_BARRIER
from multipaxos.runtime.operations.startup_warnings import why_unreachable
from multipaxos.runtime.options import ServerOptions
from multipaxos.runtime.ports import (
    LockedByOtherProcessError,
    NotStartedError,
    OtherMachineError,
    StorageError,
    StorageOptionError,
)
from multipaxos.runtime.server import Server
from multipaxos.stores.methods import AsyncMethods
from multipaxos.stores.user_functions import check_function, check_has_run
from multipaxos.system.clock import boot_seconds
from multipaxos.system.fork_safe_log import log
from multipaxos.system.forking import ForkedChildren, check_for_fork, reset_after_fork
from multipaxos.system.platforms import IS_WINDOWS

RETRY_SECONDS_MAX = 0.1
"""The longest random delay before a request that found the server busy is retried."""
LOOP_GRACE_SECONDS = 1.0
"""How much longer than its timeout another thread waits for the event loop to answer."""
PREVIOUS_PROCESS_WAIT_SECONDS = 35.0
"""How long a start waits for another process; gunicorn gives an old worker 30 seconds to end."""
PYTHON_OPTIONS_HINT = "In Python, --state-machine is state=, --state-dir is directory=."
USE_JOIN_HINT = (
    "Only one process can embed a server. For several workers, or for commands beside a running "
    "program, use multipaxos.join, which is made for that."
)
CHILD_WAIT_SECONDS_MAX = 5.0
"""How long a stop waits for forked processes to close their copies of the server's sockets."""
CHILD_POLLS = 100
"""How many times a stop checks on the forked processes while it waits for them."""


class EmbeddedOptions(TypedDict, total=False):
    """The keyword arguments of :class:`ReplicatedValue`, for wrappers that pass them on."""

    state: str | type[StateMachine] | None
    master: bool | None
    extra: Sequence[str]
    without: Sequence[str]
    directory: Path | str | None
    trace: Path | str | None
    timeout_seconds: float
    on_change: Callable[[Change], object] | None
    on_halt: Callable[[str], object] | None
    restarts: bool
    reactor: Any


class ReplicatedValue(AsyncMethods):
    """
    Server *uid* of a cluster, embedded in this program, with a client that needs no network.

    It serves its peers and other clients as ``multipaxos server`` does, on the addresses in
    *config*: the path of a TOML file, or None for three servers on this machine.
    *state* (the state machine), *master* (elect a leader), *directory* and *trace* match
    that command's options. *extra* and *without* match ``--with`` and ``--without``, which turn
    protocol features on and off. *state* may also be your own subclass of StateMachine; the default
    has Redis keys, and one value that needs no key. Without *state* or *master*, the
    configuration's ``[options]`` apply, except that an existing state keeps its machine.

    >>> async def main():
    ...     async with ReplicatedValue("A", "cluster.toml", directory="state") as value:
    ...         await value.set("greeting", "hello")
    ...         return await value.get("greeting")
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
        state: str | type[StateMachine] | None = None,
        master: bool | None = None,
        extra: Sequence[str] = (),
        without: Sequence[str] = (),
        directory: Path | str | None = None,
        trace: Path | str | None = None,
        timeout_seconds: float = TIMEOUT_SECONDS,
        on_change: Callable[[Change], object] | None = None,
        on_halt: Callable[[str], object] | None = None,
        restarts: bool = False,
        reactor: Any = None,
    ) -> None:
        """
        Check the arguments; nothing runs before :meth:`start`.

        Raises ConfigError. Pass a Twisted *reactor* only if the program has several.
        """
        config = read_config(config)
        config.server(uid)  # Raises ConfigError for an unknown uid.
        if not 0 < timeout_seconds <= SECONDS_MAX:
            raise ConfigError(
                f"timeout_seconds must be above 0 and at most {SECONDS_MAX:g}, not "
                f"{timeout_seconds!r}"
            )
        for role, callback in (("on_change", on_change), ("on_halt", on_halt)):
            if callback is not None:
                check_function(callback, role=role, may_be_async=False)
        self.options = ServerOptions(
            config=config,
            uid=uid,
            directory=checked_path(directory or state_directory(config, uid), "directory"),
            state=_machine_name(state or config.options.state_machine or Register.kind),
            is_master=config.options.elect_master if master is None else master,
            extra=_as_tuple(extra),
            without=_as_tuple(without),
            trace=None if trace is None else checked_path(trace, "trace"),
            transport=config.options.transport or "auto",
            listen=config.options.listen,
        )
        for warning in config_warnings(self.options, has_explicit_directory=bool(directory)):
            self._warn(warning)
        self._has_configured_machine = not state and bool(config.options.state_machine)
        self.timeout_seconds = timeout_seconds
        self.server: Server | None = None
        """The server, while it runs."""
        self._on_change = on_change
        self._on_halt = on_halt
        self._restarts = restarts
        self._supervisor: EmbeddedSupervisor | None = None
        """Restarts the server after a halt, if *restarts* is set."""
        self._explicit_reactor = reactor
        self._event_loop: EventLoop | None = None
        self._stop_reason = "it was not started"
        self._start_deadline: float | None = None
        """Until when a start waits for another process to release the state."""
        self._request_ids = RequestIDPool(partial(new_client_id, f"in-{self.options.uid}"))
        """A pool of client names, each of which is used for one request at a time."""
        self._pending_requests: dict[RequestID, Callable[[Outcome], None]] = {}
        """The callback of each pending request."""
        self._undelivered: deque[Change] = deque()
        """The changes that *on_change* has yet to receive."""
        self._parent_server: Server | None = None
        self._children: ForkedChildren | None = None
        reset_after_fork(self)

    # -- running -----------------------------------------------------------------------------------

    async def start(self) -> None:
        """
        Load the state, open the sockets, and take part in the cluster.

        If another process runs this server, as at a reload, wait a while for it to end. Raises
        NotStartedError, ConfigError or StorageError. Warns if servers on other machines cannot
        reach this one.
        """
        event_loop = EventLoop(self._explicit_reactor)
        server = await self._start_when_unlocked(event_loop)
        opened = event_loop.new_future()
        server.when_accepting_clients(lambda: opened.resolve(None))
        await opened

    async def _start_when_unlocked(self, event_loop: EventLoop) -> Server:
        self._start_deadline = None
        while self.server is None:
            try:
                return self._start(event_loop)
            except (StorageError, NotStartedError) as error:
                if self._start_deadline is None and isinstance(error, LockedByOtherProcessError):
                    self._start_deadline = boot_seconds() + PREVIOUS_PROCESS_WAIT_SECONDS
                    seconds = f"{PREVIOUS_PROCESS_WAIT_SECONDS:g} seconds"
                    waiting = f"another process has its state; waiting {seconds} for that to end"
                    self._warn(f"{waiting}. {USE_JOIN_HINT}")
                # The other process may close its sockets a moment after its files.
                if self._start_deadline is None or boot_seconds() > self._start_deadline:
                    if isinstance(error, StorageOptionError):
                        error.add_note(PYTHON_OPTIONS_HINT)
                    if isinstance(error, LockedByOtherProcessError):
                        error.add_note(USE_JOIN_HINT)
                    raise
            await event_loop.sleep(RETRY_SECONDS_MAX)
            if self._start_deadline is None:
                raise NotStartedError(f"server {self.options.uid} was stopped before it started")
        raise NotStartedError(f"server {self.options.uid} is already running in this program")

    def _start(self, event_loop: EventLoop) -> Server:
        self._event_loop = event_loop
        server = self._build_server(event_loop)
        event_loop.reactor.on_exception = partial(self._halt_on_exception, server)
        try:
            if not IS_WINDOWS:  # It cannot fork.
                self._children = self._children or ForkedChildren()
            server.listen()
            options = self.options
            unreachable_reason = None
            if not options.listen:
                unreachable_reason = why_unreachable(options.config, options.uid)
            if unreachable_reason is not None:
                warnings.warn(f"server {self.options.uid}: {unreachable_reason}", stacklevel=4)
            for warning in server.startup_warnings():
                if warning != unreachable_reason:
                    self._warn(warning)
            # A listener makes the server compute every change, even for a large FLUSHDB.
            listener = None if self._on_change is None else self._queue_changes
            server.change_log.set_listener(self, listener)
            self.server = server
            server.start()
        except BaseException:
            self.server = None
            server.stop()
            self._forget_children()
            raise
        self._cancel_supervisor()
        restart = partial(self._start, event_loop) if self._restarts else None
        self._supervisor = EmbeddedSupervisor(server, event_loop, self._warn, restart)
        return server

    def _build_server(self, event_loop: EventLoop) -> Server:
        build = partial(
            build_server, reactor=event_loop.reactor, on_halt=self._handle_halt, warn=self._warn
        )
        try:
            return build(self.options)
        except OtherMachineError as error:
            if not (self._has_configured_machine and error.stored_kind in MACHINES):
                raise
            self._warn(
                f"its state keeps the machine {error.stored_kind}, so options.state_machine is "
                "ignored. Correct that option before you start a server without a state"
            )
            self.options = replace(self.options, state=error.stored_kind)
        return build(self.options)

    def _cancel_supervisor(self) -> None:
        supervisor = self._supervisor
        self._supervisor = None
        if supervisor is not None:
            supervisor.cancel()

    def _halt_on_exception(self, server: Server) -> None:
        log.exception("server %s: an unexpected error", self.options.uid)
        if not server.driver.halted:
            server.halt_after_error(sys.exception())

    def _warn(self, notice: str) -> None:
        notice = add_options_to_commands(notice, {"--config": self.options.config.path})
        log.warning("server %s: %s", self.options.uid, notice)

    async def wait_until_ready(self, timeout_seconds: float | None = None) -> None:
        """
        Wait until the cluster answers this server's requests; by default, however long that takes.

        A new cluster needs all its servers once; afterwards a majority is enough. Raises
        NotReachableError after *timeout_seconds*, and NotRunningError if this server stops.
        """
        wait_seconds = inf if timeout_seconds is None else check_timeout(timeout_seconds)
        server, _ = self._require_running()
        gives_up_at = server.clock.seconds() + wait_seconds
        while True:
            server, event_loop = self._require_running()
            seconds = min(self.timeout_seconds, gives_up_at - server.clock.seconds())
            if seconds <= 0:
                reason = server.why_not_ready() or "the cluster has not answered"
                raise NotReachableError(
                    f"server {self.options.uid} is not ready after {wait_seconds:g} seconds: "
                    f"{reason}"
                )
            deadline = server.clock.seconds() + seconds
            request_id = self._request_ids.take()
            # READ_BARRIER is a linearizable read whose result does not matter.
            outcome = await self._submit_and_wait(request_id, READ_BARRIER, deadline, seconds)
            if isinstance(outcome, Chosen):
                return
            await event_loop.sleep(RETRY_SECONDS_MAX)

    async def stop(self) -> None:
        """
        Stop the server. Its saved state stays; unfinished requests have an unknown outcome.

        First it finishes the requests that it has, and a master hands over to another server. That
        takes a second at most.
        """
        check_for_fork()
        server = self.server
        event_loop = self._event_loop
        if event_loop is None:
            return
        event_loop.check_thread()
        self._start_deadline = None
        self._cancel_supervisor()
        try:
            if server is not None:
                finished = event_loop.new_future()
                server.drain(lambda: finished.resolve(None))
                await finished
        finally:
            if self.server is server:
                self._shut_down("it was stopped")
        # The reactor closes the sockets in its next iteration. Wait, so that a restart can bind.
        await event_loop.sleep(0)
        for _ in range(CHILD_POLLS):
            if (
                self.server is None
                and self._children
                and not self._children.have_released_sockets()
            ):
                await event_loop.sleep(CHILD_WAIT_SECONDS_MAX / CHILD_POLLS)
        if self.server is None:
            self._forget_children()

    def _forget_children(self) -> None:
        children = self._children
        self._children = None
        if children is not None:
            children.close()

    def after_fork(self) -> None:
        """Leave the server to the parent. Two servers with one uid would break Paxos promises."""
        if self.server is not None and self._event_loop is not None:
            self._event_loop.close_inherited_sockets()
            # Keep a reference: a forked process must not close a database that it did not open.
            self._parent_server = self.server
            self.server = None
            self._event_loop = None
            self._stop_reason = (
                "it runs in the process that this one was forked from. Use connect() here, or "
                "start it after the fork"
            )
        self._cancel_supervisor()
        self._forget_children()
        self._request_ids.clear()
        self._pending_requests.clear()
        self._undelivered.clear()

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    @property
    def is_running(self) -> bool:
        """Whether the server is running."""
        check_for_fork()
        return self.server is not None and not self.server.driver.halted

    # -- requests ----------------------------------------------------------------------------------

    @override
    async def execute(self, *command: Argument, timeout_seconds: float | None = None) -> Outcome:
        """
        Run *command* and return its outcome, which is Unknown after *timeout_seconds*.

        Raises NotRunningError, without submitting anything, if the server is not running.
        """
        server, event_loop = self._require_running()
        parsed_command = _parse_command(command, server)
        if isinstance(parsed_command, Refused):
            return parsed_command
        if timeout_seconds is None:
            seconds = self.timeout_seconds
        else:
            seconds = check_timeout(timeout_seconds)
        deadline = server.clock.seconds() + seconds
        request_id = self._request_ids.take()
        while True:
            outcome = await self._submit_and_wait(request_id, parsed_command, deadline, seconds)
            if not (isinstance(outcome, Refused) and outcome.code is Code.BUSY):
                break
            if server.clock.seconds() >= deadline or not self.is_running:
                break
            await event_loop.sleep(SystemRandom().uniform(0, RETRY_SECONDS_MAX))
        if not isinstance(outcome, Unknown):
            # Reuse a client name only if the outcome is known, because the next request under that
            # name would supersede this request.
            self._request_ids.release(request_id)
        if isinstance(outcome, Chosen):
            return _decode_result(outcome, command)
        return outcome

    async def stale_get(self, *key: StrOrBytes) -> StaleValue:
        """Read the local value without asking the peers; it may be out of date."""
        server, _ = self._require_running()
        command = _parse_command(get_command("stale_get", key), server)
        if isinstance(command, Refused):
            raise CommandError(command.reason.removeprefix("ERR "))
        if is_out_of_cluster(server.replica):
            raise NotRunningError(NOT_A_MEMBER)
        read = server.read_stale(command)
        if read is None:
            raise NotRunningError(
                "this server has no state yet: it is still looking for the others"
            )
        value: object = result_or_raise(_decode_result(read, key))
        if not isinstance(value, str | bytes | None):
            raise CommandError("the value is not a string: read it with execute")
        return StaleValue(value=value, link=read.link, server=self.options.uid)

    async def status(self) -> dict[str, Any]:
        """Return the status of this server, as ``multipaxos status`` shows it."""
        server, _ = self._require_running()
        return server.status().to_dict()

    def watch(
        self,
        key: StrOrBytes | None = None,
        *,
        prefix: StrOrBytes | None = None,
        from_link: int | None = None,
        yield_missed: bool = False,
    ) -> LocalWatch:
        """
        Return an iterator over all changes from now on: of *key*, or of everything.

        With *prefix*, watch all keys that start with it. With *from_link*, begin with the changes
        of that link.

        If this server skips links in a catch-up, the iterator raises MissedChangesError. With
        *yield_missed*, it yields one Change with *missed* set instead.
        """
        server, event_loop = self._require_running()
        return LocalWatch(server, event_loop, key, prefix, from_link, yield_missed=yield_missed)

    # -- internals ---------------------------------------------------------------------------------

    @override
    def _new_atomic_runner(self) -> EmbeddedAtomicRunner:
        return EmbeddedAtomicRunner(self)

    @override
    async def _member_list(self, *, probes_peers: bool = False) -> MemberList:
        server, _ = self._require_running()
        return parse_member_list(server.members(probes_peers=probes_peers))

    @override
    async def _reconfigure(self, change: Reconfiguration, *, force: bool) -> int:
        _, event_loop = self._require_running()
        operations = ServerOperations(
            self._member_list, lambda command: self.execute(*command), event_loop.sleep
        )
        probe_timeout_seconds = PROBE_TIME_FRACTION * self.timeout_seconds
        return await reconfigure(
            operations, change, force=force, probe_timeout_seconds=probe_timeout_seconds
        )

    @override
    def _can_caller_await(self) -> bool:
        # Twisted has no loop of asyncio, and a program may run its loop anew for each call.
        is_in_own_thread = self._event_loop is not None and self._event_loop.is_current_thread
        return is_in_own_thread or super()._can_caller_await()

    @override
    def _execute_from_thread(self, command: Sequence[Argument], seconds: float) -> Outcome:
        check_for_fork()
        if self.server is None or self._event_loop is None:
            raise self._not_running_error()
        future = self._event_loop.submit(partial(self._execute, command, seconds))
        try:
            return future.result(seconds + LOOP_GRACE_SECONDS)
        except (TimeoutError, CancelledError):
            return Unknown(reason="the server's event loop is blocked, or has stopped")

    @override
    def _locations(self) -> Sequence[Hashable]:
        addresses = (server.client for server in self.options.config.servers.values())
        return [((address.host, address.port), 0) for address in addresses]

    def _require_running(self) -> tuple[Server, EventLoop]:
        check_for_fork()
        if self.server is None or self._event_loop is None or self.server.driver.halted:
            raise self._not_running_error()
        self._event_loop.check_thread()
        return self.server, self._event_loop

    def _not_running_error(self) -> NotRunningError:
        error_type = RestartingError if self._restarts_after_halt else NotRunningError
        return error_type(f"server {self.options.uid} is not running: {self._stop_reason}")

    @property
    @override
    def _restarts_after_halt(self) -> bool:
        """Whether the server restarts after a halt. Locks, queues and the like then wait for it."""
        return self._supervisor is not None and self._supervisor.would_restart

    async def _submit_and_wait(
        self, request_id: RequestID, command: Command, deadline: float, seconds: float
    ) -> Outcome:
        server, event_loop = self._require_running()
        future = event_loop.new_future()
        server.requests.submit(request_id, command, future.resolve)
        self._pending_requests[request_id] = future.resolve
        timed_out = Unknown(reason=f"no answer within {seconds:g} seconds")
        seconds_left = max(0.0, deadline - server.clock.seconds())
        timer = event_loop.call_later(seconds_left, lambda: future.resolve(timed_out))
        try:
            outcome: Outcome = await future
        finally:
            # This also runs if the caller is cancelled.
            self._pending_requests.pop(request_id, None)
            server.requests.remove_callback(request_id, future.resolve)
            if timer.active():
                timer.cancel()
        return outcome

    def _queue_changes(self, changes: Changes) -> None:
        # Defer the callback: an exception in it must not break the driver's current event.
        if self.server is None or self._event_loop is None:
            return
        if not self._undelivered:
            self._event_loop.call_later(0, self._deliver_changes)
        self._undelivered.extend(to_client_changes(changes, self.server))

    def _deliver_changes(self) -> None:
        assert self._on_change is not None, "changes are reported only to a listener"
        while self._undelivered:
            change = self._undelivered[0]
            try:
                check_has_run(self._on_change(change), role="on_change")
            except BaseException:
                # The loop reports the exception; deliver the rest in its next iteration.
                if len(self._undelivered) > 1 and self._event_loop is not None:
                    self._event_loop.call_later(0, self._deliver_changes)
                raise
            finally:
                self._undelivered.popleft()

    def _handle_halt(self, reason: str) -> None:
        # Defer the shutdown: the driver is still handling the event that caused the halt.
        assert self._event_loop is not None, "it was started before it stops"
        self._stop_reason = reason
        self._event_loop.call_later(0, lambda: self._shut_down_after_halt(reason))

    def _shut_down_after_halt(self, reason: str) -> None:
        self._shut_down(reason)
        if self._supervisor is not None:
            self._supervisor.handle_halt(reason)
        if self._on_halt is None:
            self._warn(f"it has stopped: {reason}")
        else:
            check_has_run(self._on_halt(reason), role="on_halt")

    def _shut_down(self, reason: str) -> None:
        server = self.server
        self.server = None
        if server is None:
            return
        self._stop_reason = reason
        server.stop()
        server.change_log.set_listener(self, None)
        server.change_log.close()
        for resolve in tuple(self._pending_requests.values()):
            resolve(Unknown(reason=f"the server stopped before the answer came: {reason}"))


def _as_tuple(names: str | Sequence[str]) -> tuple[str, ...]:
    return (names,) if isinstance(names, str) else tuple(names)


def _parse_command(arguments: Sequence[Argument], server: Server) -> Command | Refused:
    """Return the command that a client's request would become, or why it would be refused."""
    normalized = normalize_command(arguments)
    if (refusal := refusal_if_invalid(normalized)) is not None:
        return refusal
    name, *rest = strings_to_bytes(normalized)
    try:
        return parse_data_command(name, rest, server.port.command_config)
    except InvalidCommandError as error:
        return Refused(reason=str(error).removeprefix("REFUSED "))


def _decode_result(chosen: Chosen, command: Sequence[Argument]) -> Chosen:
    result = decode_stored_value(chosen.result, wants_bytes=has_bytes(command))
    return Chosen(link=chosen.link, result=result)


def _machine_name(state: object) -> str:
    """Return the name by which a server finds the state machine *state*."""
    if isinstance(state, str):
        return state
    if not (isinstance(state, type) and issubclass(state, StateMachine)):
        raise ConfigError(f"state must be a name or a subclass of StateMachine, not {state!r}")
    if state.__qualname__ != state.__name__:
        raise ConfigError(f"define the class {state.__name__} at the top level of its module")
    return f"{state.__module__}:{state.__name__}"
