"""How client commands open their connections."""

import socket
from dataclasses import replace
from functools import cache

from multipaxos.cli.entry import BadInputError
from multipaxos.cli.parameters import bad_config_refused
from multipaxos.client import BadArgumentError
from multipaxos.client.blocking import Connect
from multipaxos.client.servers import asks_for_tls
from multipaxos.runtime.config import Config
from multipaxos.runtime.tls.files import TlsFiles


def opener(config: Config) -> Connect:
    """Return the function that opens connections to the servers of *config*."""
    if config.tls is None:
        return socket.create_connection
    with bad_config_refused():
        return _opener(config.tls)


@cache
def _opener(files: TlsFiles) -> Connect:
    from multipaxos.client.tls import context_of, opens_sockets

    return opens_sockets(context_of(files))


def as_addresses_say(config: Config, addresses: str | None) -> Config:
    """Return *config* with TLS turned on or off, if the scheme of *addresses* specifies it."""
    try:
        wants_tls = None if addresses is None else asks_for_tls(addresses)
    except BadArgumentError as error:
        raise BadInputError(f"In --via, {error}.") from error
    if wants_tls is None:
        return config
    return replace(config, tls=(config.tls or TlsFiles()) if wants_tls else None)
