"""Look up the servers of a configuration, and ask the first one that answers."""

import time
from collections.abc import Callable
from typing import TypeVar

from multipaxos.cli.connections import opener
from multipaxos.cli.entry import BadInputError, FailedError
from multipaxos.cli.parameters import server_of
from multipaxos.client import Client, ClientError, Endpoint, Identity, OtherServerError
from multipaxos.configuration.config import Config

A = TypeVar("A")


def endpoints(config: Config, uid: str | None) -> dict[str, Endpoint]:
    """Return where clients find server *uid*, or all servers, by uid."""
    chosen = config.servers.values() if uid is None else [server_of(config, uid)]
    return {server.uid: (server.client.host, server.client.port) for server in chosen}


def identities(config: Config) -> dict[Endpoint, Identity]:
    """Return the server expected at each endpoint of *config*."""
    return {
        endpoint: Identity(config.cluster, uid) for uid, endpoint in endpoints(config, None).items()
    }


def ask_in_turn(
    config: Config,
    uid: str | None,
    timeout_seconds: float,
    ask: Callable[[Client, float], A],
    *,
    what: str,
) -> A:
    """
    Return the result of *ask* from server *uid*, or from the first server that answers.

    Each server gets an equal share of the remaining time. If none answers, the error message begins
    with *what*.
    """
    servers = endpoints(config, uid)
    deadline = time.monotonic() + timeout_seconds
    errors: dict[str, ClientError] = {}
    for place, (asked, endpoint) in enumerate(servers.items()):
        share_seconds = (deadline - time.monotonic()) / (len(servers) - place)
        try:
            with Client(
                [endpoint],
                identities=identities(config),
                password=config.client_password,
                connect=opener(config),
            ) as client:
                return ask(client, share_seconds)
        except ClientError as error:
            errors[asked] = error
    sentence = f"{what}: {'; '.join(f'{asked}: {error}' for asked, error in errors.items())}."
    if all(isinstance(error, OtherServerError) for error in errors.values()):
        raise BadInputError(sentence)
    raise FailedError(sentence)
