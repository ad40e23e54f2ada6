"""``join`` and ``join_async``: a store whose servers are the program's own replicas."""

import os
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

from typing_extensions import override

from multipaxos.client.base_value import TIMEOUT_SECONDS
from multipaxos.client.blocking import BlockingShell
from multipaxos.client.chain_record import ChainRecord
from multipaxos.client.errors import BadArgumentError
from multipaxos.client.master_route import MasterRoute
from multipaxos.client.pool import Pool
from multipaxos.client.servers import Identity, Servers, check_timeout
from multipaxos.client.shell import Shell
from multipaxos.client.tls import Context
from multipaxos.client.value import Value
from multipaxos.configuration.address import ConfigError
from multipaxos.joining.directory import CONFIG
from multipaxos.joining.files import client_context
from multipaxos.joining.settings import CLUSTER, Settings, Texts, read_settings
from multipaxos.joining.supervisor import Supervisor

if TYPE_CHECKING:
    from multipaxos.client.async_value import AsyncValue

_replicas: dict[Path, Supervisor] = {}
"""This process's replica for each directory. A second would release the locks of the first."""


def join(
    peers: Texts | None = None,
    *,
    me: str | None = None,
    secret: Texts | None = None,
    directory: Path | str | None = None,
    timeout_seconds: float = TIMEOUT_SECONDS,
) -> Value:
    """
    Form a cluster with the program's other replicas, and return a client for their shared data.

    Call this in every process of every replica, as at import time. It returns at once. Each call of
    the store then waits up to *timeout_seconds* for the cluster.

    *peers* lists the voters, each as ``host`` or ``host:port``. A listed replica runs a server in
    the background, for as long as one of its processes has a store that is not closed. Any other
    replica is only a client. *me* is this replica's entry; by default, it is the entry with this
    machine's name or address.

    *secret* has at least 32 characters, and protects all traffic. Of several secrets, the first is
    used and all are accepted. *directory* holds this replica's state, and must outlast the replica.
    ``join("localhost")`` needs neither, and keeps both in ``.multipaxos``.

    These four arguments can also come from the variables MULTIPAXOS_PEERS, MULTIPAXOS_ME,
    MULTIPAXOS_SECRET and MULTIPAXOS_STATE_DIR. Raises BadArgumentError.
    """
    seconds = check_timeout(timeout_seconds)
    pool = _pool(lambda tls: BlockingShell(tls.open_socket), peers, me, secret, directory)
    store = Value(pool, timeout_seconds=seconds)
    store._is_joined = True  # noqa: SLF001 - only this function may say so
    return store


def join_async(
    peers: Texts | None = None,
    *,
    me: str | None = None,
    secret: Texts | None = None,
    directory: Path | str | None = None,
    timeout_seconds: float = TIMEOUT_SECONDS,
) -> "AsyncValue":
    """
    Do as :func:`join`, but return a client for asyncio.

    This function is not awaited, and needs no event loop. Only the store's calls are awaited.
    """
    from multipaxos.client.async_value import AsyncValue  # noqa: PLC0415 - it imports asyncio
    from multipaxos.client.asynchronous import AsyncShell  # noqa: PLC0415

    seconds = check_timeout(timeout_seconds)
    pool = _pool(lambda tls: AsyncShell(tls.open_streams), peers, me, secret, directory)
    return AsyncValue(pool, timeout_seconds=seconds)


class _DerivedContext(Context):
    """A TLS context from the secrets. Each process makes its own, after gevent has patched ssl."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._made: tuple[int, ssl.SSLContext] | None = None

    @override
    def current(self) -> ssl.SSLContext:
        if self._made is None or self._made[0] != os.getpid():
            self._made = os.getpid(), client_context(self._settings)
        return self._made[1]


def _pool(
    make_shell: Callable[[Context], Shell],
    peers: Texts | None,
    me: str | None,
    secret: Texts | None,
    directory: Path | str | None,
) -> Pool:
    """Make this process a part of its replica, and return a pool that is not connected yet."""
    try:
        settings = read_settings(peers, me, secret, directory)
        servers, tls = _servers(settings), _DerivedContext(settings)
        # This imports more modules. If a thread did that, a child forked meanwhile would hang.
        client_context(settings)
        pool = Pool(
            name="client",
            servers=servers,
            password=None,
            route=MasterRoute(servers.given),
            make_shell=lambda: make_shell(tls),
        )
        key = settings.directory.resolve()
        replica = _replicas.get(key) or _replicas.setdefault(key, Supervisor(settings))
        replica.use(settings, pool)
    except ConfigError as error:
        raise BadArgumentError(str(error)) from None
    except OSError as error:
        raise BadArgumentError(f"the replica's directory cannot be used: {error}") from error
    servers.explain = replica.explain
    return pool


def _servers(settings: Settings) -> Servers:
    nearest_first = sorted(settings.entries, key=lambda entry: entry != settings.me)
    identities = {(e.host, e.port): Identity(CLUSTER, e.uid) for e in nearest_first}
    # A container's home directory does not last, so the record is kept with the state.
    record = ChainRecord(settings.directory / CONFIG, identities, writes_beside=True)
    return Servers(tuple(identities), identities, record)
