"""The servers that a command contacts, and the command-line options that choose them."""

import re
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import wraps
from itertools import takewhile
from pathlib import Path
from typing import Any, Self, cast

import click
from typing_extensions import override

from multipaxos.cli.cluster_access.connections import (
    apply_url_settings,
    client_config,
    login_options,
    parse_via,
    socket_opener,
)
from multipaxos.cli.cluster_access.failures import report_errors, to_cli_error
from multipaxos.cli.framework.parameters import (
    F,
    config_or_join_option,
    json_option,
    require_server,
    timeout_option,
)
from multipaxos.client import Client, ClientError, Identity, NotReachableError
from multipaxos.client.servers import format_endpoint
from multipaxos.client.sessions.addresses import ParsedAddresses
from multipaxos.client.sessions.pool_builder import build_pool
from multipaxos.client.transport.blocking_backend import BlockingBackend
from multipaxos.configuration.address import parse_address
from multipaxos.configuration.config import Config
from multipaxos.health.targets import Targets, TargetServer
from multipaxos.stores.store import Store, connect_pool
from multipaxos.system.log_once import LogOnce
from multipaxos.trace import printable

TIMEOUT_SECONDS = 5.0
EXPLANATION_SECONDS_MAX = 1.0
"""How long a command asks the servers for details that make an error clearer."""

_NEGATIVE = re.compile(r"-([\d.]*|inf)")


@dataclass(frozen=True, slots=True, kw_only=True)
class TargetServers(Targets):
    """The *servers* that a command tries, in this order, until *timeout_seconds* have passed."""

    as_json: bool = False
    database: int = 0
    is_explicit: bool = False
    """True if the user has chosen the servers, instead of leaving that to the configuration."""
    is_in_config: bool = True
    """False if the user gave only addresses that the configuration lacks, as of a test cluster."""

    @classmethod
    def from_config(
        cls,
        config: Config,
        timeout_seconds: float,
        via: str | None = None,
        *,
        as_json: bool = False,
    ) -> Self:
        """Return the servers in the comma-separated list *via*; by default, all of *config*."""
        if via is None:
            addresses = ParsedAddresses(servers=tuple(config.servers))
        else:
            addresses = parse_via(via)
        servers = {name: _find_server(config, name) for name in addresses.servers}
        listed = {server.client.endpoint for server in config.servers.values()}
        return cls(
            config=config,
            servers=servers,
            timeout_seconds=timeout_seconds,
            as_json=as_json,
            database=addresses.database or 0,
            is_explicit=via is not None,
            is_in_config=any(server.endpoint in listed for server in servers.values()),
        )

    def with_servers(self, via: str) -> Self:
        """Return the same targets, but with the servers in the comma-separated list *via*."""
        config = apply_url_settings(self.config, parse_via(via))
        return self.from_config(config, self.timeout_seconds, via, as_json=self.as_json)

    def name_of(self, address: str) -> str:
        """Return the uid of the server at *address*, or the address if the uid is unknown."""
        names = {format_endpoint(server.endpoint): name for name, server in self.servers.items()}
        return names.get(address, address)

    @override
    def client(self, *servers: TargetServer) -> Client:
        return Client(
            [server.endpoint for server in servers or self.servers.values()],
            user=self.config.client_user,
            password=self.config.client_password,
            database=self.database,
            identities=self.identities,
            connect=socket_opener(self.config),
        )

    def usages(self) -> dict[str, str]:
        """Return the syntax of each command of the state machine; empty if no server answers."""
        with suppress(ClientError), self.client() as client:
            return client.usages(timeout_seconds=EXPLANATION_SECONDS_MAX)
        return {}

    def connect(self) -> Store:
        """Return a connected client of the replicated store, which retries failed requests."""
        pool = build_pool(
            [format_endpoint(server.endpoint) for server in self.servers.values()],
            lambda _: BlockingBackend(socket_opener(self.config)),
            name="client",
            user=self.config.client_user,
            password=self.config.client_password,
            database=self.database,
            identities=self.identities,
            tls_files=(None, None, None),
            record=self.chain_record(),
        )
        return connect_pool(pool, self.timeout_seconds)

    @contextmanager
    def open_store(self, *, is_read: bool = False, wait_seconds: float = 0) -> Iterator[Store]:
        """
        Connect to the replicated store; turn client errors into messages with exit codes.

        If no server answers, a read (*is_read*) needs no warning that something may have changed.
        Connecting is retried for *wait_seconds*, even if that exceeds the timeout.
        """
        deadline = time.monotonic() + self.timeout_seconds
        try:
            with self._await_server(wait_seconds) as store:
                # The timeout covers both finding a server and the request.
                store.timeout_seconds = max(0.0, deadline - time.monotonic())
                yield store
        except ClientError as error:
            raise to_cli_error(error, is_read=is_read) from error

    def _await_server(self, wait_seconds: float) -> Store:
        """Connect. After the timeout, warn once, and retry until *wait_seconds* have passed."""
        seconds = self.timeout_seconds
        deadline = time.monotonic() + wait_seconds
        warning = LogOnce()
        while True:
            try:
                return replace(self, timeout_seconds=seconds).connect()
            except NotReachableError as error:
                seconds = min(deadline - time.monotonic(), self.timeout_seconds)
                if seconds <= 0:
                    raise
                if warning.is_due():
                    click.echo(printable(f"waiting: no server answers yet: {error}"), err=True)


def _find_server(config: Config, name: str) -> TargetServer:
    if ":" in name:
        # An address may belong to a cluster whose configuration is not on this machine.
        return TargetServer(parse_address(name, "an address in --via").endpoint, None)
    server = require_server(config, name)
    return TargetServer(server.client.endpoint, Identity(config.cluster, name))


class ClientCommand(click.Command):
    """A client command, whose values may begin with a dash."""

    @override
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse *args*, treating negative numbers as values. Suggest ``--`` for unknown options."""
        names = {name for option in self.get_params(ctx) for name in option.opts}
        arguments = takewhile(lambda argument: argument != "--", args)
        unknown = [
            argument
            for argument in arguments
            if argument[:1] == "-" and argument.split("=")[0] not in names
        ]
        ctx.ignore_unknown_options = all(map(_NEGATIVE.fullmatch, unknown))
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption as error:
            message = error.message.removesuffix(".")
            hint = f"{message}. Put -- before a value that begins with a dash."
            raise click.NoSuchOption(error.option_name, hint, error.possibilities, ctx) from error


def read_targets(
    config_path: Path | None, via: str | None, timeout_seconds: float, *, as_json: bool = False
) -> TargetServers:
    """Return the targets for these options and the current command's login options."""
    # The servers may also come from the configuration of Patroni (PostgreSQL's failover manager),
    # or from the environment variables of multipaxos.join(), such as MULTIPAXOS_PEERS.
    config = client_config(config_path, allows_host_list=True, allows_join_variables=via is None)
    if via is None and config.patroni is not None:
        via = config.patroni.hosts
    if via is not None:
        config = apply_url_settings(config, parse_via(via))
    return TargetServers.from_config(config, timeout_seconds, via, as_json=as_json)


def cluster_options(*, timeout: Callable[[F], F], has_json: bool = True) -> Callable[[F], F]:
    """Return a decorator that adds the options of client commands as one :class:`TargetServers`."""

    def decorate(command: F) -> F:
        @wraps(command)
        def with_targets(
            *,
            via: str | None,
            timeout_seconds: float,
            as_json: bool = False,
            config_path: Path | None,
            **command_options: Any,
        ) -> Any:
            with report_errors(as_json=as_json):
                targets = read_targets(config_path, via, timeout_seconds, as_json=as_json)
                return command(targets, **command_options)

        decorated = login_options(config_or_join_option(with_targets))
        if has_json:
            decorated = json_option(decorated)
        return via_option(timeout(cast("F", decorated)))

    return decorate


via_option = click.option(
    "--via",
    metavar="SERVERS",
    help="The servers to ask, in this order: names, as in A,B, or addresses, as HOST:PORT. An "
    "address is not checked: the command goes to whichever cluster answers there. Use "
    "rediss://HOST:PORT for TLS. Add /N after an address for database N.",
)


def client_options(command: F) -> F:
    """Add the options of all client commands, with the usual timeout."""
    return cluster_options(timeout=timeout_option(default=TIMEOUT_SECONDS))(command)
