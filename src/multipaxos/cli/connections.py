"""How client commands open their connections."""

import socket
from dataclasses import replace
from functools import cache

from multipaxos.cli.entry import BadInputError
from multipaxos.cli.parameters import given_user
from multipaxos.client import BadArgumentError
from multipaxos.client.addresses import Addresses, read_addresses
from multipaxos.client.blocking import Connect
from multipaxos.configuration.config import Config
from multipaxos.configuration.tls_files import TlsFiles


def opener(config: Config) -> Connect:
    """Return the function that opens connections to the servers of *config*."""
    if config.tls is None:
        return socket.create_connection
    return _opener(config.tls)


@cache
def _opener(files: TlsFiles) -> Connect:
    from multipaxos.client.tls import RenewedContext

    return RenewedContext(files).open_socket


def read_via(via: str) -> Addresses:
    """Take apart the value of ``--via``, or raise BadInputError."""
    try:
        return read_addresses(via)
    except BadArgumentError as error:
        raise BadInputError(f"In --via, {error}.") from error


def as_addresses_say(config: Config, via: Addresses, *, keeps_password: bool = False) -> Config:
    """Return *config* with the TLS, user and password of the URLs in *via*; options win."""
    if via.password is not None and not keeps_password:
        config = replace(config, client_password=via.password, client_user=None)
    config = replace(config, client_user=given_user() or via.user or config.client_user)
    if via.uses_tls is None:
        return config
    return replace(config, tls=(config.tls or TlsFiles()) if via.uses_tls else None)
