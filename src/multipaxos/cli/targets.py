"""Which servers the client commands ask, and the options that choose them."""

import re
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import wraps
from itertools import takewhile
from pathlib import Path
from typing import Any, NamedTuple, Self, cast

import click
from typing_extensions import override

from multipaxos.cli.connections import (
    as_addresses_say,
    client_config,
    login_options,
    opener,
    read_via,
)
from multipaxos.cli.failures import errors_told, failure_of
from multipaxos.cli.parameters import F, config_option, json_option, server_of, timeout_option
from multipaxos.client import (
    Client,
    ClientError,
    Endpoint,
    Identity,
    NotReachableError,
    Value,
)
from multipaxos.client.addresses import Addresses
from multipaxos.client.blocking import BlockingShell
from multipaxos.client.chain_record import ChainRecord
from multipaxos.client.cluster import pool_for
from multipaxos.client.servers import shown
from multipaxos.client.value import connect_pool
from multipaxos.configuration.address import parse_address
from multipaxos.configuration.config import Config
from multipaxos.trace import printable

TIMEOUT_SECONDS = 5.0
EXPLANATION_SECONDS_MAX = 1.0
"""How long a command asks the servers for details that make an error clearer."""

_NEGATIVE = re.compile(r"-([\d.]*|inf)")


class Server(NamedTuple):
    """A server's address, and who should answer there; None accepts any server."""

    endpoint: Endpoint
    identity: Identity | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Targets:
    """
    The *servers* that a command asks, by uid, or by address if the user gave an address.

    They are tried in this order until *timeout_seconds* have passed.
    """

    config: Config
    servers: Mapping[str, Server]
    timeout_seconds: float
    as_json: bool = False
    database: int = 0
    is_chosen: bool = False
    """True if the user has chosen the servers, instead of leaving that to the configuration."""
    is_listed: bool = True
    """False if the user gave only addresses that the configuration lacks, as those of a drill."""

    @classmethod
    def of(
        cls,
        config: Config,
        timeout_seconds: float,
        via: str | None = None,
        *,
        as_json: bool = False,
    ) -> Self:
        """Return the servers in the comma-separated list *via*; by default, all of *config*."""
        given = Addresses(servers=tuple(config.servers)) if via is None else read_via(via)
        servers = {name: _find_server(config, name) for name in given.servers}
        listed = {server.client.endpoint for server in config.servers.values()}
        return cls(
            config=config,
            servers=servers,
            timeout_seconds=timeout_seconds,
            as_json=as_json,
            database=given.database or 0,
            is_chosen=via is not None,
            is_listed=any(server.endpoint in listed for server in servers.values()),
        )

    def only(self, via: str) -> Self:
        """Return the same targets, but with the servers in the comma-separated list *via*."""
        config = as_addresses_say(self.config, read_via(via))
        return self.of(config, self.timeout_seconds, via, as_json=self.as_json)

    @property
    def identities(self) -> dict[Endpoint, Identity]:
        """The server expected at each endpoint, where known."""
        return {
            server.endpoint: server.identity
            for server in self.servers.values()
            if server.identity is not None
        }

    def chain_record(self) -> ChainRecord:
        """Read what is known here of recoveries and restores."""
        endpoints = [server.endpoint for server in self.servers.values()]
        listed = [server.client.endpoint for server in self.config.servers.values()]
        return ChainRecord(self.config.path, endpoints, listed=listed)

    def name_of(self, address: str) -> str:
        """Return the uid of the server at *address*, or the address if the uid is unknown."""
        names = {shown(server.endpoint): name for name, server in self.servers.items()}
        return names.get(address, address)

    def client(self, *servers: Server) -> Client:
        """Return a client that asks *servers*, by default all; it is not connected yet."""
        return Client(
            [server.endpoint for server in servers or self.servers.values()],
            user=self.config.client_user,
            password=self.config.client_password,
            database=self.database,
            identities=self.identities,
            connect=opener(self.config),
        )

    def usages(self) -> dict[str, str]:
        """Return the syntax of each command of the state machine; empty if no server answers."""
        with suppress(ClientError), self.client() as client:
            return client.usages(timeout_seconds=EXPLANATION_SECONDS_MAX)
        return {}

    def connect(self) -> Value:
        """Connect to the replicated value."""
        pool = pool_for(
            [shown(server.endpoint) for server in self.servers.values()],
            lambda _: BlockingShell(opener(self.config)),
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
    def value(self, *, is_read: bool = False, wait_seconds: float = 0) -> Iterator[Value]:
        """
        Connect to the replicated value; turn client errors into messages with exit codes.

        If no server answers, a read (*is_read*) needs no warning that something may have changed.
        With *wait_seconds*, the search for a server goes on for so long despite the timeout.
        """
        deadline = time.monotonic() + self.timeout_seconds
        try:
            with self._await_server(wait_seconds) as value:
                # The timeout covers both finding a server and asking it.
                value.timeout_seconds = max(0.0, deadline - time.monotonic())
                yield value
        except ClientError as error:
            raise failure_of(error, is_read=is_read) from error

    def _await_server(self, wait_seconds: float) -> Value:
        """Connect. After the timeout, say why, and keep trying until *wait_seconds* are over."""
        seconds = self.timeout_seconds
        end = time.monotonic() + wait_seconds
        has_said = False
        while True:
            try:
                return replace(self, timeout_seconds=seconds).connect()
            except NotReachableError as error:
                if (seconds := min(end - time.monotonic(), self.timeout_seconds)) <= 0:
                    raise
                if not has_said:
                    has_said = True
                    click.echo(printable(f"waiting: no server answers yet: {error}"), err=True)


def _find_server(config: Config, name: str) -> Server:
    if ":" in name:
        # An address may belong to a cluster whose configuration is not on this machine.
        return Server(parse_address(name, "an address in --via").endpoint, None)
    return Server(server_of(config, name).client.endpoint, Identity(config.cluster, name))


class ClientCommand(click.Command):
    """A client command, whose values may begin with a dash."""

    @override
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse *args*. A negative number is a value; explain how to write others with a dash."""
        names = {name for option in self.get_params(ctx) for name in option.opts}
        words = takewhile("--".__ne__, args)
        unknown = [word for word in words if word[:1] == "-" and word.split("=")[0] not in names]
        ctx.ignore_unknown_options = all(map(_NEGATIVE.fullmatch, unknown))
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption as error:
            said = error.message.removesuffix(".")
            hint = f"{said}. Put -- before a value that begins with a dash."
            raise click.NoSuchOption(error.option_name, hint, error.possibilities, ctx) from error


def read_targets(
    config_path: Path | None, via: str | None, timeout_seconds: float, *, as_json: bool = False
) -> Targets:
    """Return the servers that these options, and those for the login, name."""
    config = client_config(config_path, takes_hosts=True, may_be_joined=via is None)
    if via is None and config.patroni is not None:
        via = config.patroni.hosts
    if via is not None:
        config = as_addresses_say(config, read_via(via))
    return Targets.of(config, timeout_seconds, via, as_json=as_json)


def cluster_options(*, timeout: Callable[[F], F], has_json: bool = True) -> Callable[[F], F]:
    """Return a decorator that adds the options of client commands, as one :class:`Targets`."""

    def decorate(command: F) -> F:
        @wraps(command)
        def with_targets(
            *,
            via: str | None,
            timeout_seconds: float,
            as_json: bool = False,
            config_path: Path | None,
            **own: Any,
        ) -> Any:
            with errors_told(as_json=as_json):
                return command(
                    read_targets(config_path, via, timeout_seconds, as_json=as_json), **own
                )

        added = login_options(config_option(with_targets))
        return via_option(timeout(cast("F", json_option(added) if has_json else added)))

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
