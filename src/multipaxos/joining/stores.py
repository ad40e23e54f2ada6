"""``join`` and ``join_async``: a store whose servers are the program's own replicas."""

from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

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
from multipaxos.joining.program import check_uwsgi
from multipaxos.joining.settings import CLUSTER, Settings, Texts, read_settings
from multipaxos.joining.supervisor import Supervisor
from multipaxos.joining.tls import DerivedContext

if TYPE_CHECKING:
    from multipaxos.client.async_value import AsyncValue

_supervisors: dict[Path, Supervisor] = {}
"""This process's supervisor for each directory. A second would release the locks of the first."""


def join(
    peers: Texts | None = None,
    *,
    me: str | None = None,
    secret: Texts | None = None,
    directory: Path | str | None = None,
    metrics: str | None = None,
    settings: Mapping[str, float] | None = None,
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

    A voter's server serves its metrics and health pages at the address *metrics*, such as
    ``"0.0.0.0:9100"``. *settings* takes the keys of a configuration's table ``[settings]``. It also
    takes ``lease_reads``: with False, no read relies on clocks, and each costs as much as a write.

    These six arguments can also come from the variables MULTIPAXOS_PEERS, MULTIPAXOS_ME,
    MULTIPAXOS_SECRET, MULTIPAXOS_STATE_DIR, MULTIPAXOS_METRICS and MULTIPAXOS_SETTINGS. Raises
    BadArgumentError.
    """
    seconds = check_timeout(timeout_seconds)
    read = partial(read_settings, peers, me, secret, directory, metrics=metrics, settings=settings)
    pool = _pool(lambda tls: BlockingShell(tls.open_socket), read)
    store = Value(pool, timeout_seconds=seconds)
    store._is_joined = True  # noqa: SLF001 - only this function may say so
    return store


def join_async(
    peers: Texts | None = None,
    *,
    me: str | None = None,
    secret: Texts | None = None,
    directory: Path | str | None = None,
    metrics: str | None = None,
    settings: Mapping[str, float] | None = None,
    timeout_seconds: float = TIMEOUT_SECONDS,
) -> "AsyncValue":
    """
    Do as :func:`join`, but return a client for asyncio.

    This function is not awaited, and needs no event loop. Only the store's calls are awaited.
    """
    from multipaxos.client.async_value import AsyncValue  # noqa: PLC0415 - it imports asyncio
    from multipaxos.client.asynchronous import AsyncShell  # noqa: PLC0415

    seconds = check_timeout(timeout_seconds)
    read = partial(read_settings, peers, me, secret, directory, metrics=metrics, settings=settings)
    pool = _pool(lambda tls: AsyncShell(tls.open_streams), read)
    return AsyncValue(pool, timeout_seconds=seconds)


def _pool(make_shell: Callable[[Context], Shell], read: Callable[[], Settings]) -> Pool:
    """Make this process a part of its replica, and return a pool that is not connected yet."""
    try:
        check_uwsgi()
        settings = read()
        servers, tls = _servers(settings), DerivedContext(settings)
        pool = Pool(
            name="client",
            servers=servers,
            password=None,
            route=MasterRoute(servers.given),
            make_shell=lambda: make_shell(tls),
        )
        key = settings.directory.resolve()
        supervisor = _supervisors.get(key) or _supervisors.setdefault(key, Supervisor(settings))
        supervisor.use(settings, pool)
    except ConfigError as error:
        raise BadArgumentError(str(error)) from None
    except OSError as error:
        raise BadArgumentError(f"the replica's directory cannot be used: {error}") from error
    servers.explain = supervisor.explain
    return pool


def _servers(settings: Settings) -> Servers:
    nearest_first = sorted(settings.entries, key=lambda entry: entry != settings.me)
    identities = {(e.host, e.port): Identity(CLUSTER, e.uid) for e in nearest_first}
    # A container's home directory does not last, so the record is kept with the state.
    record = ChainRecord(settings.directory / CONFIG, identities, writes_beside=True)
    return Servers(tuple(identities), identities, record, uses_dns=True)
