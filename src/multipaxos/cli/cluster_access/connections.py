"""How client commands find their cluster, log in, and open their connections."""

import socket
from dataclasses import replace
from functools import cache
from pathlib import Path
from typing import Any

import click

from multipaxos.cli.cluster_access.join_variables import (
    config_from_join_variables,
    point_out_local_join,
)
from multipaxos.cli.framework.entry_point import BadInputError
from multipaxos.cli.framework.parameters import F, FilePath, ParsedType, option
from multipaxos.client import BadArgumentError
from multipaxos.client.sessions.addresses import ParsedAddresses, check_database, parse_addresses
from multipaxos.client.transport.blocking_backend import Connect
from multipaxos.configuration.config import (
    Config,
    built_in_config,
    load_config,
    load_servers_or_hosts,
)
from multipaxos.configuration.password import read_password
from multipaxos.configuration.patroni import PatroniSection
from multipaxos.configuration.tls_files import TlsFiles
from multipaxos.configuration.users import check_user_name

LOGIN_OPTIONS = {
    "user": "The user to log in as. Default: the configuration's client_user.",
    "password_file": "A file with the clients' password. Default: the file that the configuration "
    "names.",
    "tls_ca_file": "Use TLS, and trust servers whose certificate is from the CA in this file. "
    "Default: as the configuration says.",
    "tls_certificate_file": "The certificate to present to servers that ask for one.",
    "tls_key_file": "That certificate's private key, if it is in a separate file.",
}
"""The options for logging in, and their help."""


def login_options(command: F) -> F:
    """Add the login options, which *command* reads through :func:`login_option_values`."""

    def store_value(context: click.Context, parameter: click.Parameter, value: object) -> None:
        context.meta[parameter.name or ""] = value

    for name, help_text in reversed(LOGIN_OPTIONS.items()):
        is_user = name == "user"
        metavar = "NAME" if is_user else "FILE"
        option_type = ParsedType(check_user_name) if is_user else FilePath(what="file")
        command = option(
            option_flag(name),
            metavar=metavar,
            type=option_type,
            help=help_text,
            callback=store_value,
            expose_value=False,
        )(command)
    return command


def option_flag(name: str) -> str:
    """Return the command-line flag for the parameter *name*."""
    return f"--{name.replace('_', '-')}"


def login_option_values() -> dict[str, Any]:
    """Return the values of the login options that this command was given."""
    context = click.get_current_context(silent=True)
    option_values = {} if context is None else context.meta
    return {
        name: option_values[name] for name in LOGIN_OPTIONS if option_values.get(name) is not None
    }


def client_config(
    path: Path | None, *, allows_host_list: bool = False, allows_join_variables: bool = False
) -> Config:
    """
    Return the configuration in the file *path*, or the built-in one. Login options override it.

    With *allows_host_list*, the file may be a configuration of Patroni (the failover manager for
    PostgreSQL) that lists only hosts. With *allows_join_variables*, a missing file is replaced by
    the environment variables with which applications form a cluster, such as MULTIPAXOS_PEERS.
    """
    load = load_servers_or_hosts if allows_host_list else load_config
    login = login_option_values()
    password_file = login.get("password_file")
    config = config_from_join_variables(path) if allows_join_variables else None
    if config is None and path is not None:
        config = load(path, reads_password=password_file is None)
    if config is None:
        config = built_in_config()
        if allows_join_variables:
            point_out_local_join(config)
    tls = _tls_files(config.tls, config.patroni)
    user = login.get("user", config.client_user)
    password = config.client_password
    if password_file:
        password = read_password(password_file, "--password-file")
    return replace(config, tls=tls, client_user=user, client_password=password)


def _tls_files(configured: TlsFiles | None, patroni: PatroniSection | None) -> TlsFiles | None:
    """Return the *configured* TLS files, overridden by options, or else by Patroni's settings."""
    configured = configured and configured.for_local_client()
    overrides = {
        name.removeprefix("tls_"): path
        for name, path in login_option_values().items()
        if "tls_" in name
    }
    if patroni is not None and not overrides:
        overrides = dict(patroni.tls_files)
    if "certificate_file" in overrides:
        overrides.setdefault("key_file", None)
    if not overrides:
        return configured
    return replace(configured or TlsFiles(), **overrides)


def apply_url_settings(config: Config, via: ParsedAddresses) -> Config:
    """Apply the TLS, user and password of the ``--via`` URLs to *config*; login options win."""
    login = login_option_values()
    if via.password is not None and "password_file" not in login:
        config = replace(config, client_password=via.password, client_user=None)
    config = replace(config, client_user=login.get("user") or via.user or config.client_user)
    if via.uses_tls is None:
        return config
    if via.uses_tls:
        return replace(config, tls=config.tls or TlsFiles())
    return replace(config, tls=None)


def socket_opener(config: Config) -> Connect:
    """Return the function that opens connections to the servers of *config*."""
    if config.tls is None:
        return socket.create_connection
    return _tls_socket_opener(config.tls, config.tls.absolute())


@cache
def _tls_socket_opener(files: TlsFiles, _absolute_files: TlsFiles) -> Connect:
    """Errors name *files* as they were given. Only their absolute paths tell two clusters apart."""
    from multipaxos.client.transport.tls import ReloadingTlsConnector

    return ReloadingTlsConnector(files).open_socket


def parse_via(via: str) -> ParsedAddresses:
    """Parse ``--via``, the list of servers to contact, or raise BadInputError."""
    try:
        addresses = parse_addresses(via)
        check_database(addresses.database or 0)
    except BadArgumentError as error:
        raise BadInputError(f"In --via, {error}.") from error
    return addresses
