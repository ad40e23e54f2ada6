"""The process of a keeper: its sockets, signals, logging, and reports to systemd."""

import asyncio
import gc
import logging
import os
import signal
import socket
import ssl
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from ipaddress import ip_address
from typing import Any, NoReturn

from twisted.internet.asyncioreactor import AsyncioSelectorReactor

from multipaxos.client.transport.tls import ReloadingTlsConnector
from multipaxos.configuration.address import Address, ConfigError
from multipaxos.configuration.pem import read_certificate_and_key
from multipaxos.configuration.tls_files import TlsFiles
from multipaxos.front_end.port.context import CONNECTIONS_MAX
from multipaxos.front_end.port.file_limit import allowed_connections
from multipaxos.loop.keepalive import Keepalive
from multipaxos.runtime.monitoring.http_port import HttpPort
from multipaxos.runtime.node.operator_log import LOGGER, release
from multipaxos.runtime.operations.console_log import start_console_log
from multipaxos.runtime.operations.service_manager import ServiceManager
from multipaxos.runtime.operations.standard_input import watch_stdin
from multipaxos.runtime.peers.listening import BACKLOG, describe_listen_error, listen_tcp
from multipaxos.runtime.peers.resolver import look_up_listen_address
from multipaxos.runtime.ports import NotStartedError
from multipaxos.stores.async_store import AsyncStore
from multipaxos.system.calls import require_socket_option
from multipaxos.trace import printable
from multipaxos.valkey.access import SUPPORTED_TLS_SETTINGS, restrict_tls
from multipaxos.valkey.child_process import LaunchOptions, with_valkey
from multipaxos.valkey.client_port import KeeperPort, ValkeyClientConnection
from multipaxos.valkey.keeper import Keeper
from multipaxos.valkey.metrics_and_health import KeeperMetrics
from multipaxos.valkey.stored_format import PrimaryEndpoint
from multipaxos.valkey.stored_log import StoredLog
from multipaxos.valkey.tasks import until_one_ends

REREAD_SECONDS = 1.0


@dataclass(frozen=True, kw_only=True)
class KeeperOptions:
    """The command-line options of ``multipaxos valkey``."""

    name: str
    connect: Callable[[], Awaitable[AsyncStore]]
    """Reads the configuration and the password again, and connects to the cluster."""
    has_new_servers: Callable[[], bool]
    """Returns whether the configured servers have changed since the last *connect*."""
    command: str
    """The command line that names this Valkey and its settings, for the advice in messages."""
    uses_lease: bool
    """Whether the primary answers reads under a lease, without asking the cluster."""
    launch: LaunchOptions | None
    """None if this keeper runs no Valkey, and only forwards clients to the primary."""
    listen: Address
    advertised: Address
    """Where the other keepers reach this one."""
    certificate: TlsFiles | None
    """With these files, clients must use TLS."""
    trusted: TlsFiles
    """The CA that has signed the other keepers' certificates."""
    metrics: Address | None
    timeout_seconds: float
    ends_with_input: bool
    """Whether the keeper stops when its standard input is closed."""


class PrintedLog:
    """The operator's log of the Valkey called *name*."""

    def __init__(self, name: str, log_format: str) -> None:
        self._prefix = f"valkey {name}"
        start_console_log(self._prefix, log_format)

    def info_event(self, event: str, text: str, **fields: object) -> None:
        """Log something that is part of normal operation."""
        self._log(logging.INFO, event, text, fields)

    def warning_event(self, event: str, text: str, **fields: object) -> None:
        """Log something that may need the operator's attention."""
        self._log(logging.WARNING, event, text, fields)

    def _log(self, level: int, event: str, text: str, fields: object) -> None:
        extra = {"event": event, "text": text, "fields": fields}
        LOGGER.log(level, "%s: %s", self._prefix, printable(text, length_max=2000), extra=extra)


class KeeperProcess:
    """Runs a keeper until a signal stops it. Create it inside the event loop."""

    def __init__(self, options: KeeperOptions, log: PrintedLog) -> None:
        """Read the certificates, or raise ConfigError."""
        self._options = options
        self._log = log
        host, port = options.advertised.endpoint
        advertised = PrimaryEndpoint(host=host, port=port, uses_tls=options.certificate is not None)
        self._tls = None if options.certificate is None else _server_context(options.certificate)
        if self._tls and options.launch:
            restrict_tls(self._tls, options.launch.settings)
        # The keeper reuses some Twisted components of our Redis proxy, on asyncio's loop.
        self._reactor: Any = AsyncioSelectorReactor(asyncio.get_running_loop())
        self._keepalive = Keepalive(self._reactor, log.warning_event)
        self._port = KeeperPort(
            advertised,
            tls_context=ReloadingTlsConnector(options.trusted).ssl_context,
            watch_socket=self._keepalive.add,
            timeout_seconds=options.timeout_seconds,
        )
        stored_log = StoredLog(options.connect, options.name, log)
        self._keeper = Keeper(
            stored_log, self._port, log, command=options.command, uses_lease=options.uses_lease
        )
        self._service_manager = ServiceManager(os.environ, os.getpid(), LOGGER.warning)

    async def run(self) -> None:
        """
        Serve until SIGINT, SIGTERM or SIGHUP, and then let another keeper become the primary.

        Raises NotStartedError, ConfigError or FormatError.
        """
        options = self._options
        keeper = self._keeper
        server = await self._listen()
        self._log_start(server)
        self._service_manager.monitor_proxy(keeper.why_not_ready, self._reactor)
        gc.freeze()
        coroutines = [
            self._until_stopped(server),
            keeper.watch_primary(),
            self._port.probe(),
            self._renew_certificate(),
            self._watch_server_list(),
        ]
        if options.launch is not None:
            run_valkey = partial(
                with_valkey, options.launch, keeper.run_roles, self._log_valkey_output
            )
            coroutines.append(keeper.supervise(run_valkey))
        try:
            await until_one_ends(*coroutines)
        finally:
            await self._port.close()
            await keeper.stored_log.close()
        self._log.info_event("stop", "has stopped")

    def log_settings(self) -> None:
        """Log the overridden settings."""
        log = self._log
        launch = self._options.launch
        if launch is None:
            return
        for name, reason in launch.settings.ignored.items():
            if not (self._tls and name in SUPPORTED_TLS_SETTINGS):
                message = f"ignores the setting {name}, because {reason}"
                log.info_event("overridden", message, setting=name)

    async def _listen(self) -> asyncio.Server:
        options = self._options
        if options.metrics is not None:
            metrics: Any = KeeperMetrics(self._keeper, options.name)
            http_port = HttpPort(metrics, reactor=self._reactor)
            listen_tcp(self._reactor, options.metrics, http_port, self._keepalive)
        try:
            require_socket_option(socket.IPPROTO_TCP, "TCP_NODELAY")
            _, (host, port) = look_up_listen_address(options.listen)
            return await asyncio.get_running_loop().create_server(
                lambda: ValkeyClientConnection(self._port),
                host,
                port,
                backlog=BACKLOG,
                ssl=self._tls,
            )
        except OSError as error:
            message = f"cannot listen on TCP {options.listen}: {describe_listen_error(error)}"
            raise NotStartedError(message) from error

    def _log_start(self, server: asyncio.Server) -> None:
        log = self._log
        launch = self._options.launch
        address = str(self._options.listen)
        text = f"listens at {address}, with release {release()}"
        if launch is not None:
            text += f" and version {launch.program.version} of {launch.program.path}"
        log.info_event("start", text, address=address, release=release())
        self.log_settings()
        if not (self._tls or ip_address(server.sockets[0].getsockname()[0]).is_loopback):
            log.warning_event("exposed", "accepts passwords and data from other hosts without TLS")
        # Each client takes two connections.
        allowed = allowed_connections(2 * CONNECTIONS_MAX) // 2
        if allowed < CONNECTIONS_MAX:
            log.warning_event(
                "files", f"can accept only {allowed} clients: raise the limit of open files"
            )
            self._port.clients_max = allowed

    def _log_valkey_output(self, message: str) -> None:
        self._log.info_event("valkey", f"Valkey says: {message}")

    async def _watch_server_list(self) -> NoReturn:
        while True:
            await asyncio.sleep(REREAD_SECONDS)
            if self._options.has_new_servers():
                self._log.info_event("reloaded", "has new addresses of the servers")
                await self._keeper.stored_log.close()

    async def _until_stopped(self, server: asyncio.Server) -> None:
        is_stopped = asyncio.Event()
        stop_signals = [signal.SIGINT, signal.SIGTERM]
        # Under nohup, SIGHUP stays ignored.
        if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:
            stop_signals.append(signal.SIGHUP)
        for number in stop_signals:
            asyncio.get_running_loop().add_signal_handler(number, is_stopped.set)
        if self._options.ends_with_input:
            watch_stdin(self._reactor, lambda _: None, LOGGER.warning, is_stopped.set)
        await is_stopped.wait()
        self._service_manager.stop()
        server.close()
        await self._keeper.stop()

    async def _renew_certificate(self) -> NoReturn:
        files = self._options.certificate
        loaded = files and files.file_signatures()
        while True:
            await asyncio.sleep(REREAD_SECONDS)
            if not (files and self._tls):
                continue
            signatures = files.file_signatures()
            if signatures != loaded:
                loaded = signatures
                try:
                    _load_certificate(self._tls, files)
                except ConfigError as error:
                    self._log.warning_event("files refused", f"keeps its old certificate: {error}")
                else:
                    self._log.info_event("reloaded", "has reloaded its certificate")


def _server_context(files: TlsFiles) -> ssl.SSLContext:
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    _load_certificate(context, files)
    return context


def _load_certificate(context: ssl.SSLContext, files: TlsFiles) -> None:
    assert files.certificate_file is not None
    key_file = files.key_file or files.certificate_file
    read_certificate_and_key(files.certificate_file, key_file)
    try:
        context.load_cert_chain(files.certificate_file, key_file)
    except OSError as error:
        raise ConfigError(f"{files.certificate_file} cannot be used for TLS: {error}") from error
