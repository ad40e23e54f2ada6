"""A blocking store that is opened only when a call needs it, and the other databases of a store."""
# ruff: noqa: SLF001 - these stores are built from the parts of another

from collections.abc import Callable, Hashable, Sequence
from functools import cached_property
from typing import Any

from typing_extensions import override

from multipaxos.chain.outcomes import Outcome, Refused, Unknown
from multipaxos.client.errors import NotReachableError
from multipaxos.client.sessions.request_state import FINAL_UNKNOWN_CODES, RETRYABLE_CODES
from multipaxos.client.transport.backend import run_blocking
from multipaxos.stores.outage import Outage
from multipaxos.stores.store import Store


def _from_opened_store(name: str) -> Any:
    return property(lambda lazy_store: getattr(lazy_store.open(), name))


class LazyStore(Store):
    """
    A ``Store`` on which dicts, recipes and atomic functions can be built at import.

    Their constructors must not use it. Each use calls *open_store* for a store from ``join``, so
    that function must keep its result. *locate* returns the addresses of that store without opening
    it, and *database* the number of its database.

    All stores of one cluster share one *outage*, to which they report their answers and timeouts.
    With *fails_fast*, a call raises at once during an outage.
    """

    _pool = _from_opened_store("_pool")
    _unrouted_pool = _from_opened_store("_unrouted_pool")
    _coalescer = _from_opened_store("_coalescer")
    _servers_clock = _from_opened_store("_servers_clock")

    def __init__(
        self,
        open_store: Callable[[], Store],
        *,
        locate: Callable[[], Sequence[Hashable]],
        database: Callable[[], int] = lambda: 0,
        outage: Outage | None = None,
        fails_fast: bool = False,
    ) -> None:
        """Open nothing yet."""
        self.open = open_store
        self.locate = locate
        self._database = database
        self.outage = outage or Outage(self._find_working_server)
        self._fails_fast = fails_fast
        self._timeout_seconds: float | None = None

    @property  # type: ignore[explicit-override]
    def timeout_seconds(self) -> float:
        """How long a call waits; by default, as long as a call of the opened store."""
        # Callers compute their deadlines from this, and opening must not use up that time.
        opened = self.open()
        return self._timeout_seconds or opened.timeout_seconds

    @timeout_seconds.setter
    def timeout_seconds(self, seconds: float) -> None:
        self._timeout_seconds = seconds

    def database(self, number: Callable[[], int], *, fails_fast: bool = False) -> "LazyStore":
        """Return a store with its own connections, to the database that *number* will name."""
        opened_stores: dict[Store, Store] = {}  # A parallel test leaves its parent's cluster.

        def open_once() -> Store:
            joined = self.open()
            if joined not in opened_stores:
                opened_stores.setdefault(joined, open_database(joined, number()))
            return opened_stores[joined]

        return LazyStore(
            open_once,
            locate=self.locate,
            database=number,
            outage=self.outage,
            fails_fast=fails_fast,
        )

    @override
    def _locations(self) -> Sequence[Hashable]:
        return [(address, self._database()) for address in self.locate()]

    @override
    def execute(self, *command: Any, timeout_seconds: float | None = None) -> Outcome:
        """Run *command* like :meth:`multipaxos.Store.execute`."""
        if self._fails_fast:
            self.outage.raise_if_out()
        seconds = self.timeout_seconds if timeout_seconds is None else timeout_seconds
        try:
            outcome = super().execute(*command, timeout_seconds=timeout_seconds)
        except NotReachableError as error:
            self.outage.record_timeout(seconds, str(error))
            raise
        if reason := _why_unanswered(outcome):
            self.outage.record_timeout(seconds, reason)
        else:
            self.outage.record_answer()
        return outcome

    def size_bytes(self) -> int:
        """Return the size of this store's database, as the quota charges it. Raises ClientError."""
        # Ask the server that has just answered a write. Any other server may be far behind.
        status = run_blocking(self._query_status(avoids_routing=False))
        return int(status.get("database_bytes", {}).get(str(self._pool.database), 0))

    @cached_property
    def _probe_store(self) -> "LazyStore":
        return self.database(lambda: 0)

    def _find_working_server(self, timeout_seconds: float) -> None:
        """Read from any server, which the stores of all databases then try first."""
        self._probe_store.open().exists("", timeout_seconds=timeout_seconds)
        servers = self._pool.servers
        success_times = servers.last_success_at.copy()
        servers.preferred = max(success_times, key=success_times.__getitem__)


def open_database(joined: Store, number: int, timeout_seconds: float | None = None) -> Store:
    """Return a store with its own connections to a database of *joined*, which is from ``join``."""
    assert joined._make_pool is not None, "join sets it"
    pool = joined._make_pool()
    pool.database = number
    # What one store has learned about the servers spares the others a wait for a frozen server.
    pool.servers = joined._pool.servers
    pool.route = joined._pool.route
    return Store(pool, timeout_seconds=timeout_seconds or joined.timeout_seconds)


def _why_unanswered(outcome: Outcome) -> str | None:
    """Return why the cluster gave no answer in time; None if *outcome* is its answer."""
    match outcome:
        case Unknown() if outcome.code not in FINAL_UNKNOWN_CODES:
            return outcome.reason
        case Refused() if outcome.code in RETRYABLE_CODES:
            return outcome.reason
        case _:
            return None
