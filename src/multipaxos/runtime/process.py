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

from multipaxos.composition import describe
from multipaxos.configuration.advice import with_options
from multipaxos.configuration.cluster_key import names_of
from multipaxos.configuration.config import ConfigError
from multipaxos.loop.garbage_collection import Collector
from multipaxos.loop.lean_reactor import import_reactor
from multipaxos.loop.long_work import SWITCH_SECONDS, is_working
from multipaxos.loop.timers import use_boot_time
from multipaxos.machines.keyspace.flat import entry_count
from multipaxos.runtime.building import build_server
from multipaxos.runtime.node import status
from multipaxos.runtime.node.operator_log import LOGGER
from multipaxos.runtime.operations.exit_deadline import exit_at_the_latest
from multipaxos.runtime.operations.failures import stop_at_failures
from multipaxos.runtime.operations.json_log import (
    JsonConsole,
    JsonLines,
)
from multipaxos.runtime.operations.printed_log import print_log
from multipaxos.runtime.operations.service_manager import ServiceManager
from multipaxos.runtime.operations.standard_input import heed_input
from multipaxos.runtime.options import ServerOptions
from multipaxos.runtime.ports import NotStartedError, StorageError
from multipaxos.runtime.server import Server
from multipaxos.system.memory import OUT_OF_MEMORY, is_out_of_memory, save_addresses
from multipaxos.trace import ConsoleSink, Sink
from multipaxos.trace.colours import WAITS_STYLE
from multipaxos.trace.console import more_with_verbose, stack_lines
from multipaxos.trace.routine import WithoutRoutine

EXIT_STOPPED = 0
EXIT_HALTED = 1
EXIT_NOT_STARTED = 2
EXIT_HALTED_FOR_GOOD = 5
"""
The exit code that tells a service manager not to restart the server, because that would not help.
"""


class StatusReporter(Protocol):
    """Code that runs in a server's process, and reports on the server to whoever started it."""

    def check(self, server: Server) -> None:
        """Raise NotStartedError if the *server*, which has sent nothing yet, must not start."""

    def follow(self, server: Server) -> None:
        """Take note of the *server*, which has started."""

    def failed(self, reason: str, *, is_for_good: bool) -> None:
        """Take note that the server could not start, or has halted. A restart may not help."""


def run_server(options: ServerOptions, reporter: StatusReporter | None = None) -> int:
    """
    Run one server until a signal, or a fault, ends it; return the process's exit code.

    SIGINT and SIGTERM stop it cleanly. It keeps running even if nobody reads its output.
    """
    save_addresses()
    print_log(options.uid, options.log_format)
    process = _Process(options, reporter)
    process.end_at_signals()
    process.manager.begin()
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
        process.end_undisturbed()
    return process.exit_code


class _Process:
    """The process around a server: its reactor, output and shutdown."""

    def __init__(self, options: ServerOptions, reporter: StatusReporter | None = None) -> None:
        self._reporter = reporter
        self.manager = ServiceManager(os.environ, os.getpid(), self._complain)
        self.options = replace(options, owns_process=True)
        self.reactor: Any = import_reactor()
        self.console = (
            JsonConsole(sys.stdout)
            if isinstance(sys.stdout, JsonLines)
            else ConsoleSink(sys.stdout)
        )
        self.exit_code = EXIT_STOPPED
        self._is_finishing = False
        self._is_ended = False
        self._server: Server | None = None

    def start(self) -> Server:
        stop_at_failures(self._halt_for)
        use_boot_time(self.reactor)
        server = self._server = build_server(
            self.options,
            reactor=self.reactor,
            sinks=[] if self.options.is_quiet else [self._console_sink()],
            on_halt=self.halt,
            tell=self._complain,
        )
        try:
            if self._reporter is not None:
                self._reporter.check(server)
            self._introduce(server)
            server.listen()
            self.console.print(Text(f"  listens: {_listens(self.options)}"))
            for caution in server.cautions():
                self.console.print(Text(f"  {caution}", style=WAITS_STYLE))
            server.start()
            self.manager.follow(server, self.reactor)
            if self._reporter is not None:
                self._reporter.follow(server)
            if self.options.takes_faults:
                self.console.print(Text("  started for the lab: messages may be lost on purpose"))
            if self.options.takes_faults or self.options.ends_with_input:
                self._heed_input(server)
        except BaseException:
            server.stop()
            raise
        return server

    def end_at_signals(self) -> None:
        # Install our own signal handlers, because Twisted removes its handlers before the process
        # exits. A second signal, such as the parent's SIGTERM after Ctrl+C, would then interrupt
        # the shutdown.
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, lambda *_: self.reactor.callFromThread(self._stop_as_told))
        if os.getpid() == 1:
            # As process 1 of a container, we inherit orphaned processes. Have the kernel reap them.
            # That is safe, because we start no children of our own to wait for.
            signal.signal(signal.SIGCHLD, signal.SIG_IGN)

    def end_undisturbed(self) -> None:
        # Ignore signals from now on, since everything is saved and closed. The interpreter removes
        # our handlers before it exits, so a late signal would otherwise replace our exit code.
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, signal.SIG_IGN)

    def run(self) -> None:
        if self._server is not None and not self._is_ended:
            say_ready = partial(self.console.print, Text("ready", style="bold"))
            self.reactor.callWhenRunning(self._server.when_open, say_ready)
            sys.setswitchinterval(SWITCH_SECONDS)
            Collector(self.reactor, self._count_keys, is_working).start()
            self.reactor.run(installSignalHandlers=False)

    def _count_keys(self) -> int:
        state = None if self._server is None else self._server.replica.snapshot.value
        return entry_count(state)

    def stop(self) -> None:
        if not self._is_ended and self.reactor.running:
            # Stop the reactor only on its next iteration, because the server may still be handling
            # the event that led to this call.
            self.reactor.callLater(0, self.reactor.stop)
        self._is_ended = True
        self.manager.stop()

    def halt(self, reason: str) -> None:
        exit_at_the_latest()
        path = self.options.state_path
        where = "" if str(path) in reason else f" (Its state: {path}, as {self.options.storage}.)"
        # Only a service manager needs to be told not to restart the server. Everybody else gets the
        # documented exit code, EXIT_HALTED.
        is_for_good = self.manager.is_there and self._is_halted_for_good
        self.fail(f"{reason}{where}", EXIT_HALTED_FOR_GOOD if is_for_good else EXIT_HALTED)
        self.stop()

    def fail(self, reason: str, exit_code: int) -> int:
        self.exit_code = exit_code
        uid = self.options.uid
        shown = with_options(reason, {"--config": self.options.config.path})
        shown = shown.removeprefix(f"server {uid} ")
        sys.stderr.write(f"Server {uid} stops: {shown}\n")
        self.manager.say(f"Stopped: {shown}")
        if self._reporter is not None:
            self._reporter.failed(shown, is_for_good=self._is_halted_for_good)
        return exit_code

    @property
    def _is_halted_for_good(self) -> bool:
        return self._server is not None and self._server.driver.halted_for_good

    def _stop_as_told(self) -> None:
        # Ignore a repeated signal. Ctrl+C can reach us twice: once directly, and once forwarded by
        # the parent process.
        if not (self._is_ended or self._is_finishing):
            assert self._server is not None, "the reactor runs only with a server"
            self._is_finishing = True
            self.manager.say("Stopped, as it was told to.")
            self._server.finish(self.stop)

    @property
    def _prints_all(self) -> bool:
        # A JSON log always gets all events, because the program that reads it can filter them.
        return self.options.is_verbose or isinstance(self.console, JsonConsole)

    def _console_sink(self) -> Sink:
        return self.console if self._prints_all else WithoutRoutine(self.console)

    def _heed_input(self, server: Server) -> None:
        """
        Watch standard input, and stop the server when the input closes.

        If fault injection is enabled, its settings are read from standard input too.
        """
        take = server.take_faults if self.options.takes_faults else lambda _: None
        heed_input(self.reactor, take, self._complain, lambda: self._end_with_parent(server))

    def _complain(self, sentence: str) -> None:
        LOGGER.warning("server %s: %s", self.options.uid, sentence)

    def _end_with_parent(self, server: Server) -> None:
        if not (self._is_ended or server.driver.halted):
            self.fail("whoever started it has ended.", EXIT_STOPPED)
            self.stop()

    def _introduce(self, server: Server) -> None:
        own = self.options.config.server(self.options.uid)
        says = self.console.print
        cluster = self.options.config.cluster
        says(Text(f"server {own.uid} of cluster {cluster}, process {os.getpid()}", style="bold"))
        if not self.options.is_brief:
            stack = stack_lines(describe(type(server.replica)), self.console.console)
            # The protocol is composed of mixins. List them if all output is wanted, or if the user
            # has added a mixin and needs to see where it comes in the order.
            shows_stack = self._prints_all or self.options.extra
            for line in stack if shows_stack else [more_with_verbose()]:
                says(line)
        where = f"{self.options.directory} ({self.options.storage})"
        says(Text(f"  state: {where}, {status.position(server.replica)}"))
        if self.options.config.cluster_key_file is not None:
            keys = ", ".join(names_of(server.messenger.seals.keys))
            says(Text(f"  cluster's keys: {keys}"))

    def _halt_for(self, error: BaseException | None) -> None:
        if error is not None and not is_out_of_memory(error):
            sys.stderr.write("".join(traceback.format_exception(error)))
        if self._server is not None and not self._is_ended:
            self._server.halt_for(error)


def _listens(options: ServerOptions) -> str:
    clients = f"{'TCP' if options.config.tls is None else 'TLS'} {options.client_address}"
    where = f"UDP+TCP {options.peer_address} for servers, {clients} for clients"
    if options.metrics_address is None:
        return where
    http = "HTTPS" if options.is_https else "HTTP"
    return f"{where}, {http} {options.metrics_address} for metrics"
