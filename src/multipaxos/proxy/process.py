"""The proxy's process: its sockets, its signals, its log, and its reports to systemd."""

import gc
import logging
import os
import select
import signal
import socket
import sys
import traceback
from collections.abc import Callable
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path
from typing import Any

from twisted.internet.error import CannotListenError

from multipaxos.client.servers import Endpoint
from multipaxos.configuration.address import Address
from multipaxos.front_end.port.context import CONNECTIONS_MAX
from multipaxos.front_end.port.file_limit import allowed_connections
from multipaxos.front_end.port.io_worker import IoWorker
from multipaxos.front_end.requests.ids import client_id
from multipaxos.loop.garbage_collection import THRESHOLDS
from multipaxos.loop.keepalive import Keepalive
from multipaxos.loop.lean_reactor import import_reactor
from multipaxos.loop.long_work import SWITCH_SECONDS
from multipaxos.loop.timers import use_boot_time
from multipaxos.proxy.access import REREAD_SECONDS, Access, AccessWatch
from multipaxos.proxy.account import Guard
from multipaxos.proxy.proxy import Proxy
from multipaxos.proxy.server_connection import Receiver, Surroundings, Wire
from multipaxos.proxy.wires import TcpWire, TlsWire
from multipaxos.runtime.node.operator_log import LOGGER, release
from multipaxos.runtime.operations.failures import stop_at_failures
from multipaxos.runtime.operations.printed_log import print_log
from multipaxos.runtime.operations.service_manager import ServiceManager
from multipaxos.runtime.operations.standard_input import heed_input
from multipaxos.runtime.peers.listening import BACKLOG, listen_tcp, why_not_listening
from multipaxos.runtime.peers.resolver import Resolver
from multipaxos.runtime.ports import NotStartedError
from multipaxos.system.platforms import HANG_UP, IS_WINDOWS
from multipaxos.trace import printable

FINISHING_SECONDS_MAX = 10.0
"""
How long a stopping proxy waits for the requests that are under way. This is long enough for the
servers to elect a new leader.
"""
POLL_SECONDS = 0.02


@dataclass(frozen=True, kw_only=True)
class ProxyOptions:
    """What ``multipaxos proxy`` was given."""

    access: Access
    reread: Callable[[], Access]
    """
    Reads the addresses, the password and the certificates from their files again, or raises
    ConfigError.
    """
    listen: Address | Path
    metrics: Address | None
    timeout_seconds: float
    log_format: str
    ends_with_input: bool
    guard: Guard | None = None
    listener: socket.socket | None = None
    """A socket that already listens at the address."""


class _Log:
    def note(self, event: str, text: str, **fields: object) -> None:
        self._log(logging.INFO, event, text, fields)

    def alert(self, event: str, text: str, **fields: object) -> None:
        self._log(logging.WARNING, event, text, fields)

    def _log(self, level: int, event: str, text: str, fields: object) -> None:
        text = printable(text, length_max=2000)
        extra = {"event": event, "text": text, "fields": fields}
        LOGGER.log(level, "proxy: %s", text, extra=extra)


class ProxyProcess:
    """Runs a proxy until a signal or a fault ends it."""

    def __init__(self, options: ProxyOptions) -> None:
        """Open the sockets, or raise NotStartedError or ConfigError."""
        self.exit_code = 0
        self._ends_at = 0.0
        """
        While the proxy is stopping: the time at which it exits even if requests are still under
        way.
        """
        self._options, self._log = options, _Log()
        self._reactor = reactor = import_reactor()
        use_boot_time(reactor)
        self._manager = ServiceManager(os.environ, os.getpid(), LOGGER.warning)
        self._keepalive = Keepalive(reactor, self._log.alert)
        self._resolver = Resolver(on_change=lambda: None)
        self._resolver.start(reactor, socket.AF_UNSPEC)
        self._watch = AccessWatch(options.access, options.reread, self._log)
        around = Surroundings(
            name=client_id("proxy"),
            servers=options.access.servers,
            clock=reactor,
            dial=self._dial,
            log=self._log,
            timeout_seconds=options.timeout_seconds,
        )
        self._proxy = Proxy(
            around,
            own=options.access.own,
            guard=options.guard,
            connections_max=allowed_connections(CONNECTIONS_MAX),
            make_worker=lambda at: IoWorker(at.port) if hasattr(select, "epoll") else None,
        )
        if options.metrics is not None:
            from multipaxos.proxy.readings import ProxyReadings  # noqa: PLC0415 - slow import
            from multipaxos.runtime.monitoring.http_port import HttpPort  # noqa: PLC0415

            readings: Any = ProxyReadings(self._proxy, self._watch)
            self._listen(options.metrics, HttpPort(readings, reactor=reactor))
        if options.listener is None:
            self._listening = self._listen(options.listen, self._proxy)
        else:
            with options.listener as given:  # Twisted makes a copy.
                given.setblocking(False)  # noqa: FBT003
                self._listening = reactor.adoptStreamPort(given.fileno(), given.family, self._proxy)

    def run(self) -> None:
        """
        Serve clients until SIGINT, SIGTERM or SIGHUP arrives.

        The first signal lets pending requests finish. A second signal stops the proxy at once.
        """
        self._begin_log()
        self._proxy.internal_errors.start()
        # Under nohup, SIGHUP stays ignored.
        hang_up = [number for number in HANG_UP if signal.getsignal(number) != signal.SIG_IGN]
        for number in (signal.SIGINT, signal.SIGTERM, *hang_up):
            signal.signal(number, lambda *_: self._reactor.callFromThread(self._finish))
        if self._options.ends_with_input:
            heed_input(self._reactor, lambda _: None, LOGGER.warning, self._finish)
        self._manager.follow_proxy(self._proxy.why_not_ready, self._reactor)
        self._reactor.callLater(REREAD_SECONDS, self._reread)
        sys.setswitchinterval(SWITCH_SECONDS)
        gc.freeze()
        gc.set_threshold(THRESHOLDS[0])
        self._reactor.run(installSignalHandlers=False)
        self._log.note("stop", "has stopped")

    def _dial(self, server: Endpoint, receiver: Receiver) -> Wire:
        address = Address(host=server[0], port=server[1])
        if address not in self._resolver.known:
            self._resolver.track([*self._resolver.known, address])
        if self._watch.tls is None:
            return TcpWire(self._reactor, self._resolver, address, receiver)
        return TlsWire(self._watch.tls, self._reactor, self._resolver, address, receiver)

    def _reread(self) -> None:
        self._reactor.callLater(REREAD_SECONDS, self._reread)
        self._watch.reload(self._proxy)

    def _begin_log(self) -> None:
        print_log("proxy", self._options.log_format)
        stop_at_failures(self._stop_for)
        address, allowed = str(self._options.listen), self._proxy.shared.connections_max
        text = f"listens at {address}, with release {release()}"
        self._log.note("start", text, address=address, release=release())
        if not ip_address(getattr(self._listening.getHost(), "host", "::1")).is_loopback:
            self._log.alert("exposed", "takes passwords and data from other hosts without TLS")
        if allowed < CONNECTIONS_MAX and not IS_WINDOWS:
            self._log.alert("files", f"takes only {allowed} clients: raise the limit of open files")

    def _stop_for(self, error: BaseException | None) -> None:
        """Stop after an unexpected *error*, because replies could now go to the wrong client."""
        is_first, self.exit_code = not self.exit_code, 1
        if is_first:
            self._reactor.callLater(0, self._reactor.stop)
        shown = "" if error is None else "".join(traceback.format_exception(error))
        LOGGER.error("This is a bug, please report it:\n%s", shown)

    def _listen(self, address: Address | Path, factory: Any) -> Any:
        if isinstance(address, Address):
            return listen_tcp(self._reactor, address, factory, self._keepalive)
        if IS_WINDOWS:
            raise NotStartedError("cannot use a Unix socket on Windows: listen at HOST:PORT")
        try:
            _remove_if_stale(address)
            return self._reactor.listenUNIX(str(address), factory, BACKLOG, mode=0o660)
        except (OSError, CannotListenError) as error:
            raise NotStartedError(
                f"cannot listen at {address}: {why_not_listening(error)}"
            ) from error

    def _finish(self) -> None:
        if self._proxy.is_stopping:
            self._ends_at = 0.0
            return
        self._ends_at = self._reactor.seconds() + FINISHING_SECONDS_MAX
        self._manager.stop()
        self._listening.stopListening()
        self._proxy.finish()
        self._await_end(was_finished=False)

    def _await_end(self, *, was_finished: bool) -> None:
        # Wait until the proxy is idle at two checks in a row, because an answer may lead to another
        # request.
        is_finished = self._proxy.is_finished
        if (was_finished and is_finished) or self._reactor.seconds() >= self._ends_at:
            self._proxy.close()
            self._reactor.stop()
        else:
            self._reactor.callLater(POLL_SECONDS, self._await_end, was_finished=is_finished)


def _remove_if_stale(path: Path) -> None:
    """Remove the socket that a killed proxy has left at *path*."""
    if path.is_socket():
        with socket.socket(socket.AF_UNIX) as probe:
            try:
                probe.connect(str(path))
            except ConnectionRefusedError:
                path.unlink()
