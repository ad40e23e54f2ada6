"""``connect``, and the blocking ``Store`` that it returns."""
# ruff: noqa: SLF001 - Store publishes the private coroutines of NetworkStore

import socket
from collections.abc import Mapping
from functools import partial
from typing import Self

from multipaxos.client.blocking_watch import Watch
from multipaxos.client.calls import TIMEOUT_SECONDS, StrOrBytes
from multipaxos.client.multiplexing.thread_coalescing import ThreadCoalescer
from multipaxos.client.servers import Endpoint, Identity, check_timeout, format_endpoint
from multipaxos.client.sessions.pool import SessionPool
from multipaxos.client.sessions.pool_builder import AddressesOrConfig, OptionalPath, build_pool
from multipaxos.client.transport.backend import blocking, run_blocking
from multipaxos.client.transport.blocking_backend import BlockingBackend, Connect
from multipaxos.client.watching import link_before, newest_link
from multipaxos.stores.methods import BlockingMethods
from multipaxos.stores.network_store import NetworkStore


def connect(  # noqa: PLR0913 - all but the first are optional keyword arguments
    addresses: AddressesOrConfig,
    *,
    timeout_seconds: float = TIMEOUT_SECONDS,
    user: str | None = None,
    password: str | None = None,
    database: int | None = None,
    name: str = "client",
    identities: Mapping[Endpoint, Identity] | None = None,
    tls_ca_file: OptionalPath = None,
    tls_certificate_file: OptionalPath = None,
    tls_key_file: OptionalPath = None,
    open_socket: Connect = socket.create_connection,
) -> "Store":
    """
    Connect to the servers at *addresses*, and return a client for their replicated data.

    Each address is a ``host:port`` string or a Redis URL. Pass several strings, or one
    comma-separated string. The addresses are tried in the order given. Instead of addresses, you
    can pass the servers' configuration, as the path of a ``.toml`` file. *user*,
    *password* and *database* override the values in a URL. Commands soon go straight to the master,
    if it is among these addresses.

    Every call ends within *timeout_seconds*. *name* is the prefix of this client's ids in the
    servers' traces. *identities* says which server is expected at each endpoint; if a different
    server answers there, it is sent no requests. Pass your own *open_socket* function to use
    another kind of connection.

    TLS is used with all servers if any address is ``rediss://host:port``, or if any TLS file is
    given. The files are in PEM format. With *tls_ca_file*, the servers' certificates must come from
    the CA in that file, instead of a CA that the system knows. *tls_certificate_file* and
    *tls_key_file* are for servers that ask clients for a certificate.

    Raises BadArgumentError, NotReachableError or AuthenticationError; or OtherServerError, if an
    unexpected server answers.

    >>> store = connect("127.0.0.1:7001, 127.0.0.1:7002, 127.0.0.1:7003")
    >>> store.set("greeting", "hello")
    True
    >>> store.get("greeting")
    'hello'
    >>> store.close()
    """
    pool = build_pool(
        addresses,
        lambda tls: BlockingBackend(tls.open_socket if tls else open_socket),
        name=name,
        user=user,
        password=password,
        database=database,
        identities=identities,
        tls_files=(tls_ca_file, tls_certificate_file, tls_key_file),
        has_custom_connect=open_socket is not socket.create_connection,
        routes_to_master=True,
    )
    return connect_pool(pool, check_timeout(timeout_seconds))


def connect_pool(pool: SessionPool, timeout_seconds: float) -> "Store":
    """Connect through *pool*, whose sessions must use blocking sockets."""
    return run_blocking(Store(pool, timeout_seconds=timeout_seconds)._connect())


class Store(NetworkStore, BlockingMethods):
    """
    The blocking store that :func:`connect` and ``join`` return; threads may share it.

    The data consists of keys with string values, plus one extra value that has no key. Write it
    with the key ``""``. ``get`` and ``stale_get`` read it if you give no key.

    Every read sees all writes, by any client, that were acknowledged before the read began. The
    only exception is :meth:`stale_get`, which may return older data.

    Each method tries one server after another until it gets an answer or times out. Retries reuse
    the request id, so the command runs at most once. If there is no result, the method raises one
    of these errors:

    - RefusedError: the command did not run and never will.
    - CommandError: the command failed.
    - UnknownOutcomeError: no answer came in time.
    - NotReachableError: it is certain that nothing was sent.

    The first three are kinds of :class:`~multipaxos.client.errors.OutcomeError`. Only
    :meth:`execute` returns these three as outcomes instead of raising them.

    If a program makes one request at a time, a successful write settles any earlier write whose
    outcome was unknown: the earlier write has either taken effect already, or never will.
    """

    _coalescer_type = ThreadCoalescer  # Batches the commands of concurrent threads.

    execute = blocking(NetworkStore._execute_command)
    stale_get = blocking(NetworkStore._stale_get)
    status = blocking(NetworkStore._status)
    meet = blocking(NetworkStore._check_reachable)  # Raises unless a server is reachable.
    close = blocking(NetworkStore._close)

    @property
    def addresses(self) -> list[str]:
        """The servers that this client knows, each as ``host:port``."""
        return [*map(format_endpoint, self._pool.servers.endpoints)]

    def watch(
        self,
        key: StrOrBytes | None = None,
        *,
        prefix: StrOrBytes | None = None,
        from_link: int | None = None,
        yield_missed: bool = False,
    ) -> Watch:
        """
        Return an iterator over the changes to the data from now on.

        With *key*, it yields only the changes to that key. With *prefix*, it yields the changes to
        all keys that begin with the prefix. With neither, it yields every change.

        *from_link* is the number of an entry in the cluster's replicated log. It sets where the
        watch starts:

        - With *from_link*, the watch starts with that entry's changes.
        - Without *from_link*, this call first asks for the current log position, so it raises an
          error during an outage.

        If the watch needs changes that no server has any more, the iterator raises
        MissedChangesError. With *yield_missed*, it yields a change with *missed* set instead.

        If a server fails, the watch continues at another server, or waits until one is reachable.
        The iterator raises OtherServerError if all servers now hold another cluster's data. To end
        the iteration, close the watch from any thread.

        >>> with store.watch("greeting") as changes:
        ...     store.set("greeting", "hello")
        ...     for change in changes:
        ...         print(change.link, change.value)
        ...         break
        True
        2 hello
        """
        if from_link is None:
            execute = partial(self._execute, seconds=None)
            link = run_blocking(newest_link(self._pool.servers, key, prefix, execute))
        else:
            link = link_before(from_link)
        return Watch(self._pool, link=link, key=key, prefix=prefix, yield_missed=yield_missed)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
