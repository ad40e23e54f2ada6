"""How client commands find their cluster, log in, and open their connections."""

import socket
from dataclasses import replace
from functools import cache
from pathlib import Path
from typing import Any

import click

from multipaxos.cli.entry import BadInputError
from multipaxos.cli.join_variables import joined_config
from multipaxos.cli.parameters import F, FilePath, Parsed, option
from multipaxos.client import BadArgumentError
from multipaxos.client.addresses import Addresses, check_database, read_addresses
from multipaxos.client.blocking import Connect
from multipaxos.configuration.config import (
    Config,
    built_in_config,
    load_config,
    load_servers_or_hosts,
)
from multipaxos.configuration.password import read_password
from multipaxos.configuration.patroni import PatroniSection
from multipaxos.configuration.tls_files import TlsFiles
from multipaxos.configuration.users import check_name

LOGIN = {
    "user": "The user to log in as. Default: the configuration's client_user.",
    "password_file": "A file with the clients' password. Default: the file that the configuration "
    "names.",
    "tls_ca_file": "Use TLS, and trust servers whose certificate is from the CA in this file. "
    "Default: as the configuration says.",
    "tls_certificate_file": "The certificate to show to servers that ask for one.",
    "tls_key_file": "That certificate's private key, if it is in a separate file.",
}
"""The options for logging in, and their help."""


def login_options(command: F) -> F:
    """Add the LOGIN options. The command does not see them, but :func:`given_login` does."""

    def keep(context: click.Context, parameter: click.Parameter, value: object) -> None:
        context.meta[parameter.name or ""] = value

    for name, text in reversed(LOGIN.items()):
        metavar, kind = (
            ("NAME", Parsed(check_name)) if name == "user" else ("FILE", FilePath(what="file"))
        )
        command = option(
            option_of(name),
            metavar=metavar,
            type=kind,
            help=text,
            callback=keep,
            expose_value=False,
        )(command)
    return command


def option_of(name: str) -> str:
    """Return the option *name* as it is typed."""
    return f"--{name.replace('_', '-')}"


def given_login() -> dict[str, Any]:
    """Return the values of the LOGIN options that this command was given."""
    context = click.get_current_context(silent=True)
    kept = {} if context is None else context.meta
    return {name: kept[name] for name in LOGIN if kept.get(name) is not None}


def client_config(
    path: Path | None, *, takes_hosts: bool = False, may_be_joined: bool = False
) -> Config:
    """
    Return the configuration in the file *path*, or the built-in one; the LOGIN options win.

    If the cluster *may_be_joined*, the variables of ``join`` stand in for a missing file.
    """
    load, given = load_servers_or_hosts if takes_hosts else load_config, given_login()
    file = given.get("password_file")
    config = joined_config(path) if may_be_joined else None
    if config is None:
        config = built_in_config() if path is None else load(path, reads_password=file is None)
    return replace(
        config,
        tls=_tls_files(config.tls, config.patroni),
        client_user=given.get("user", config.client_user),
        client_password=read_password(file, "--password-file") if file else config.client_password,
    )


def _tls_files(configured: TlsFiles | None, patroni: PatroniSection | None) -> TlsFiles | None:
    """Return this command's TLS files; options, or else *patroni*, override the *configured*."""
    configured = configured and configured.of_server_for_client()
    named = {
        name.removeprefix("tls_"): path for name, path in given_login().items() if "tls_" in name
    }
    if patroni is not None and not named:
        named = dict(patroni.tls_files)
    if "certificate_file" in named:
        named.setdefault("key_file", None)
    return replace(configured or TlsFiles(), **named) if named else configured


def as_addresses_say(config: Config, via: Addresses) -> Config:
    """Return *config* with the TLS, user and password of the URLs in *via*; options win."""
    given = given_login()
    if via.password is not None and "password_file" not in given:
        config = replace(config, client_password=via.password, client_user=None)
    config = replace(config, client_user=given.get("user") or via.user or config.client_user)
    if via.uses_tls is None:
        return config
    return replace(config, tls=(config.tls or TlsFiles()) if via.uses_tls else None)


def opener(config: Config) -> Connect:
    """Return the function that opens connections to the servers of *config*."""
    return socket.create_connection if config.tls is None else _opener(config.tls)


@cache
def _opener(files: TlsFiles) -> Connect:
    from multipaxos.client.tls import RenewedContext

    return RenewedContext(files).open_socket


def read_via(via: str) -> Addresses:
    """Take apart the value of ``--via``, or raise BadInputError."""
    try:
        addresses = read_addresses(via)
        check_database(addresses.database or 0)
    except BadArgumentError as error:
        raise BadInputError(f"In --via, {error}.") from error
    return addresses
