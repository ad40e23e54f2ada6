"""The public functions ``join``, ``join_async`` and ``redis_url``."""

from collections.abc import Mapping
from functools import partial
from math import inf
from pathlib import Path
from typing import TYPE_CHECKING

from multipaxos.client.calls import TIMEOUT_SECONDS
from multipaxos.client.errors import BadArgumentError
from multipaxos.client.servers import check_timeout
from multipaxos.client.transport.blocking_backend import BlockingBackend
from multipaxos.configuration.certificates import derive_ca
from multipaxos.joining.application.isolated_pool import refuse_after_tests
from multipaxos.joining.application.isolation_guards import ClusterName, guard_tests
from multipaxos.joining.application.stores import (
    convert_to_bad_argument_error,
    open_store,
    supervisors,
)
from multipaxos.joining.application.supervisor import Supervisor
from multipaxos.joining.generated_files import proxy_passwords
from multipaxos.joining.python_environment import is_frozen
from multipaxos.joining.settings import (
    StringOrList,
    read_settings,
)
from multipaxos.stores.lazy_store import LazyStore
from multipaxos.stores.store import Store

if TYPE_CHECKING:
    from multipaxos.stores.async_store import AsyncStore

LAST_DATABASE = 15

_reserved_databases: dict[int, str] = {}
"""The part of ``multipaxos.django`` that occupies each database."""
_databases_given_out: set[int] = set()
"""The databases of all calls of ``redis_url``. Django's settings run before its apps load."""

# cryptography keeps the class datetime of its first use. If that were a join in a test with frozen
# time, it would keep freezegun's class, and refuse real dates.
derive_ca("first use", bytes(32))


def join(
    peers: StringOrList | None = None,
    *,
    me: str | None = None,
    secret: StringOrList | None = None,
    directory: Path | str | None = None,
    metrics: str | None = None,
    settings: Mapping[str, float | str] | None = None,
    timeout_seconds: float = TIMEOUT_SECONDS,
) -> Store:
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

    Beyond loopback, voters that all lack data found a new cluster only if the variable
    MULTIPAXOS_NEW_CLUSTER has today's date.

    A voter's server serves its metrics and health pages at the address *metrics*, such as
    ``"0.0.0.0:9100"``. *settings* takes the keys of a configuration's table ``[settings]``, such as
    ``lease_reads``. With ``"transport": "tcp"``, the server sends nothing by UDP.

    These six arguments can also come from the variables MULTIPAXOS_PEERS, MULTIPAXOS_ME,
    MULTIPAXOS_SECRET, MULTIPAXOS_STATE_DIR, MULTIPAXOS_METRICS and MULTIPAXOS_SETTINGS. Raises
    BadArgumentError.

    Under pytest and ``python -m unittest``, it ignores all six, and joins a private cluster that is
    emptied before each test.
    """
    seconds = check_timeout(timeout_seconds)
    guard_tests(ClusterName(peers, me, directory))
    load_settings = partial(
        read_settings, peers, me, secret, directory, metrics=metrics, settings=settings
    )
    return open_store(Store, lambda tls: BlockingBackend(tls.open_socket), load_settings, seconds)


def join_async(
    peers: StringOrList | None = None,
    *,
    me: str | None = None,
    secret: StringOrList | None = None,
    directory: Path | str | None = None,
    metrics: str | None = None,
    settings: Mapping[str, float | str] | None = None,
    timeout_seconds: float = TIMEOUT_SECONDS,
) -> "AsyncStore":
    """
    Do as :func:`join`, but return a client for asyncio.

    This function is not awaited, and needs no event loop. Only the store's calls are awaited.
    """
    from multipaxos.client.transport.asyncio_backend import AsyncioBackend  # noqa: PLC0415
    from multipaxos.stores.async_store import AsyncStore  # noqa: PLC0415 - it imports asyncio

    seconds = check_timeout(timeout_seconds)
    guard_tests(ClusterName(peers, me, directory))
    load_settings = partial(
        read_settings, peers, me, secret, directory, metrics=metrics, settings=settings
    )
    return open_store(
        AsyncStore, lambda tls: AsyncioBackend(tls.open_streams), load_settings, seconds
    )


def redis_url(
    store: "Store | AsyncStore", *, database: int = 1, cache_mib: float | None = None
) -> str:
    """
    Return a ``redis://`` URL, with a password, for a *database* of the cluster of *store*.

    *store* must come from :func:`join` or :func:`join_async`. The first call starts a proxy on this
    replica's loopback, which is kept running like a voter's server. The call waits only for the
    proxy's port, and not for the cluster. If the proxy cannot start, the log says why.

    *database* is 1 to 15, because database 0 holds the store's replicated dicts and locks.

    *cache_mib* declares the database a cache: while it is larger than that, arbitrary keys are
    deleted from it, with or without a timeout. Without *cache_mib*, this process claims the
    database, and no process evicts from it until about ten minutes after this one has ended.

    Raises BadArgumentError, also if another program has the proxy's port, or if an earlier call
    gave this database another *cache_mib*.
    """
    supervisor = supervisor_of(store)
    if type(database) is not int or not 1 <= database <= LAST_DATABASE:
        raise BadArgumentError(
            f"database must be a number from 1 to {LAST_DATABASE}, not {database!r}. Database 0 "
            "holds the dicts and locks, which clearing a cache would delete"
        )
    if cache_mib is not None and not (type(cache_mib) in (int, float) and 0 < cache_mib < inf):
        raise BadArgumentError(f"cache_mib must be a positive number of MiB, not {cache_mib!r}")
    _check_not_reserved(database)
    _databases_given_out.add(database)
    return start_proxy(supervisor, database, cache_mib)


def supervisor_of(store: object) -> Supervisor:
    """Return the supervisor of a *store* from ``join``. Raises BadArgumentError."""
    if isinstance(store, LazyStore):
        store = store.open()
    for supervisor in [*supervisors.values()]:  # Copied, because another thread may call join.
        if supervisor.owns_store(store):
            return supervisor
    raise BadArgumentError("redis_url needs an open store from join or join_async")


def reserve_databases(parts: Mapping[int, str]) -> None:
    """Let ``redis_url`` refuse these databases. Raises BadArgumentError if it has given one out."""
    _reserved_databases.update(parts)
    for database in _databases_given_out:
        _check_not_reserved(database)


def _check_not_reserved(database: int) -> None:
    if part := _reserved_databases.get(database):
        raise BadArgumentError(
            f"multipaxos.django keeps its {part} in database {database}. Give redis_url another "
            f"database, or move the {part} with the setting MULTIPAXOS_DATABASES"
        )


def start_proxy(supervisor: Supervisor, database: int, cache_mib: float | None) -> str:
    """Do the work of :func:`redis_url`, with arguments that are known to be valid."""
    refuse_after_tests()
    if is_frozen():  # Bundled into an executable, as by PyInstaller.
        raise BadArgumentError("a frozen program has no Python with which to start a proxy")
    with convert_to_bad_argument_error():
        settings = supervisor.start_proxy(database, cache_mib)
        password = proxy_passwords(settings)[0]
        return f"redis://:{password}@{settings.proxy_address}/{database}"
