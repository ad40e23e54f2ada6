"""Runs a server as a process of its own, and handles its reactor, output, signals and exit code."""

import gc
import os
import signal
import sys
import traceback
from dataclasses import replace
from functools import partial
from typing import Any, Protocol

from rich.text import Text

from multipaxos.composition import describe_strategies
from multipaxos.configuration.advice import add_options_to_commands
from multipaxos.configuration.cluster_key import fingerprints_of
from multipaxos.configuration.config import ConfigError
from multipaxos.loop.garbage_collection import GcScheduler, HeapTrimmer
from multipaxos.loop.lean_reactor import import_reactor
from multipaxos.loop.timers import use_monotonic_clock
from multipaxos.loop.worker_thread import GIL_SWITCH_SECONDS, is_worker_running
from multipaxos.machines.keyspace.flat_view import entry_count
from multipaxos.runtime.build_server import build_server
from multipaxos.runtime.node.health import status
from multipaxos.runtime.node.operator_log import LOGGER
from multipaxos.runtime.operations.console_log import start_console_log
from multipaxos.runtime.operations.exit_deadline import arm_exit_watchdog
from multipaxos.runtime.operations.json_log import (
    JsonConsole,
    JsonLines,
)
from multipaxos.runtime.operations.service_manager import ServiceManager
from multipaxos.runtime.operations.standard_input import watch_stdin
from multipaxos.runtime.operations.unhandled_errors import stop_on_unhandled_errors
from multipaxos.runtime.options import ServerOptions
from multipaxos.runtime.ports import NotStartedError, StorageError
from multipaxos.runtime.server import Server
from multipaxos.system.memory import OUT_OF_MEMORY, is_out_of_memory, limit_malloc_arenas
from multipaxos.trace import ConsoleSink, Sink
from multipaxos.trace.colours import WAITING_STYLE
from multipaxos.trace.console import strategy_lines, verbose_hint
from multipaxos.trace.idle_filter import IdleTrafficFilter

EXIT_STOPPED = 0
EXIT_HALTED = 1
EXIT_NOT_STARTED = 2
EXIT_HALTED_PERMANENTLY = 5
"""
The exit code that tells a service manager not to restart the server, because that would not help.
"""


class LifecycleListener(Protocol):
    """Code that runs in a server's process, and reports on the server to whoever started it."""

    def check_before_start(self, server: Server) -> None:
        """Raise NotStartedError if the *server*, which has sent nothing yet, must not start."""

    def on_started(self, server: Server) -> None:
        """React to the start of *server*."""

    def on_failed(self, reason: str, *, is_permanent: bool) -> None:
        """React to a failed start or a halt. If *is_permanent*, a restart will not help."""


def run_server(options: ServerOptions, listener: LifecycleListener | None = None) -> int:
    """
    Run one server until a signal, or a fault, ends it; return the process's exit code.

    SIGINT and SIGTERM stop it cleanly. It keeps running even if nobody reads its output.
    """
    limit_malloc_arenas()
    start_console_log(options.uid, options.log_format)
    process = _Process(options, listener)
    process.install_signal_handlers()
    process.service_manager.start_heartbeats()
    gc.collect()
    # The garbage collector stays off until the state is loaded and exempted from collection,
    # because scanning a million keys takes a second.
    gc.disable()
    try:
        server = process.start()
    except (NotStartedError, ConfigError, StorageError) as error:
        return process.fail(str(error), EXIT_NOT_STARTED)
    except Exception as error:
        if not is_out_of_memory(error):
            raise
        return process.fail(OUT_OF_MEMORY, EXIT_NOT_STARTED)
    try:
        process.run()
    finally:
        server.stop()
        process.ignore_signals()
    return process.exit_code


class _Process:
    """The process around a server: its reactor, output and shutdown."""

    def __init__(self, options: ServerOptions, listener: LifecycleListener | None = None) -> None:
        self._listener = listener
        self.service_manager = ServiceManager(os.environ, os.getpid(), self._warn)
        self.options = replace(options, owns_process=True)
        self.reactor: Any = import_reactor()
        self.console: JsonConsole | ConsoleSink
        if isinstance(sys.stdout, JsonLines):
            self.console = JsonConsole(sys.stdout)
        else:
            self.console = ConsoleSink(sys.stdout)
        self.exit_code = EXIT_STOPPED
        self._is_draining = False
        self._is_stopped = False
        self._server: Server | None = None

    def start(self) -> Server:
        stop_on_unhandled_errors(self._halt_after_error)
        use_monotonic_clock(self.reactor)
        sinks = [] if self.options.is_quiet else [self._console_sink()]
        server = self._server = build_server(
            self.options,
            reactor=self.reactor,
            sinks=sinks,
            on_halt=self.halt,
            warn=self._warn,
        )
        try:
            if self._listener is not None:
                self._listener.check_before_start(server)
            self._print_banner(server)
            server.listen()
            self.console.print(Text(f"  listens: {_describe_listen_addresses(self.options)}"))
            for warning in server.startup_warnings():
                self.console.print(Text(f"  {warning}", style=WAITING_STYLE))
            server.start()
            self.service_manager.monitor_server(server, self.reactor)
            if self._listener is not None:
                self._listener.on_started(server)
            if self.options.takes_faults:
                # The lab, our browser UI, injects faults into this server.
                self.console.print(Text("  started for the lab: messages may be lost on purpose"))
            if self.options.takes_faults or self.options.ends_with_input:
                self._watch_stdin(server)
        except BaseException:
            server.stop()
            raise
        return server

    def install_signal_handlers(self) -> None:
        # Install our own signal handlers, because Twisted removes its handlers before the process
        # exits. A second signal, such as the parent's SIGTERM after Ctrl+C, would then interrupt
        # the shutdown.
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, lambda *_: self.reactor.callFromThread(self._stop_on_signal))
        if os.getpid() == 1:
            # As process 1 of a container, we inherit orphaned processes. Have the kernel reap them.
            # That is safe, because we start no children of our own to wait for.
            signal.signal(signal.SIGCHLD, signal.SIG_IGN)

    def ignore_signals(self) -> None:
        # Ignore signals from now on, since everything is saved and closed. The interpreter removes
        # our handlers before it exits, so a late signal would otherwise replace our exit code.
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, signal.SIG_IGN)

    def run(self) -> None:
        if self._server is not None and not self._is_stopped:
            print_ready = partial(self.console.print, Text("ready", style="bold"))
            self.reactor.callWhenRunning(self._server.when_accepting_clients, print_ready)
            sys.setswitchinterval(GIL_SWITCH_SECONDS)
            GcScheduler(self.reactor, self._count_keys, is_worker_running).start()
            replica = self._server.replica
            HeapTrimmer(self.reactor, lambda: replica.snapshot.tally().bytes).start()
            self.reactor.run(installSignalHandlers=False)

    def _count_keys(self) -> int:
        state = None if self._server is None else self._server.replica.snapshot.value
        return entry_count(state)

    def stop(self) -> None:
        if not self._is_stopped and self.reactor.running:
            # Stop the reactor only on its next iteration, because the server may still be handling
            # the event that led to this call.
            self.reactor.callLater(0, self.reactor.stop)
        self._is_stopped = True
        self.service_manager.stop()

    def halt(self, reason: str) -> None:
        arm_exit_watchdog()
        path = self.options.state_path
        if str(path) not in reason:
            reason += f" (Its state: {path}.)"
        # Only a service manager needs to be told not to restart the server. Everybody else gets the
        # documented exit code, EXIT_HALTED.
        is_permanent = self.service_manager.is_present and self._is_halted_permanently
        exit_code = EXIT_HALTED_PERMANENTLY if is_permanent else EXIT_HALTED
        self.fail(reason, exit_code)
        self.stop()

    def fail(self, reason: str, exit_code: int) -> int:
        self.exit_code = exit_code
        uid = self.options.uid
        message = add_options_to_commands(reason, {"--config": self.options.config.path})
        message = message.removeprefix(f"server {uid} ")
        sys.stderr.write(f"Server {uid} stops: {message}\n")
        self.service_manager.set_status(f"Stopped: {message}")
        if self._listener is not None:
            self._listener.on_failed(message, is_permanent=self._is_halted_permanently)
        return exit_code

    @property
    def _is_halted_permanently(self) -> bool:
        return self._server is not None and self._server.driver.halted_permanently

    def _stop_on_signal(self) -> None:
        # Ignore a repeated signal. Ctrl+C can reach us twice: once directly, and once forwarded by
        # the parent process.
        if not (self._is_stopped or self._is_draining):
            assert self._server is not None, "the reactor runs only with a server"
            self._is_draining = True
            self.service_manager.set_status("Stopped on request.")
            self._server.drain(self.stop)

    @property
    def _prints_all(self) -> bool:
        # A JSON log always gets all events, because the program that reads it can filter them.
        return self.options.is_verbose or isinstance(self.console, JsonConsole)

    def _console_sink(self) -> Sink:
        return self.console if self._prints_all else IdleTrafficFilter(self.console)

    def _watch_stdin(self, server: Server) -> None:
        """
        Watch standard input, and stop the server when the input closes.

        If fault injection is enabled, its settings are read from standard input too.
        """
        on_line = server.set_faults if self.options.takes_faults else lambda _: None
        watch_stdin(self.reactor, on_line, self._warn, lambda: self._exit_with_parent(server))

    def _warn(self, message: str) -> None:
        LOGGER.warning("server %s: %s", self.options.uid, message)

    def _exit_with_parent(self, server: Server) -> None:
        if not (self._is_stopped or server.driver.halted):
            self.fail("its parent process has exited.", EXIT_STOPPED)
            self.stop()

    def _print_banner(self, server: Server) -> None:
        server_config = self.options.config.server(self.options.uid)
        print_line = self.console.print
        cluster = self.options.config.cluster
        title = f"server {server_config.uid} of cluster {cluster}, process {os.getpid()}"
        print_line(Text(title, style="bold"))
        if not self.options.is_brief:
            stack = strategy_lines(describe_strategies(type(server.replica)), self.console.console)
            # List the strategies if all output is wanted, or if the user has added a strategy and
            # needs to see where it comes in the order.
            user_mixins = self.options.extra
            shows_stack = self._prints_all or user_mixins
            lines = stack if shows_stack else [verbose_hint()]
            for line in lines:
                print_line(line)
        position = status.describe_position(server.replica, shows_value=not self.options.is_quiet)
        print_line(Text(f"  state: {self.options.directory}, {position}"))
        if self.options.config.cluster_key_file is not None:
            keys = ", ".join(fingerprints_of(server.messenger.encryption.keys))
            print_line(Text(f"  cluster's keys: {keys}"))

    def _halt_after_error(self, error: BaseException | None) -> None:
        if error is not None and not is_out_of_memory(error):
            sys.stderr.write("".join(traceback.format_exception(error)))
        if self._server is not None and not self._is_stopped:
            self._server.halt_after_error(error)


def _describe_listen_addresses(options: ServerOptions) -> str:
    client_transport = "TCP" if options.config.tls is None else "TLS"
    clients = f"{client_transport} {options.client_address}"
    location = f"UDP+TCP {options.peer_address} for servers, {clients} for clients"
    if options.metrics_address is None:
        return location
    http = "HTTPS" if options.is_https else "HTTP"
    return f"{location}, {http} {options.metrics_address} for metrics"
