"""The replicated value as a blocking object, which threads may share."""

import socket
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from math import inf
from typing import Any, Self, TypeVar

from typing_extensions import override

from multipaxos.chain.links import Outcome
from multipaxos.client import calls
from multipaxos.client.blocking import BlockingShell, Connect
from multipaxos.client.blocking_methods import BlockingMethods
from multipaxos.client.calls import Argument, StaleValue, Text, Timeout
from multipaxos.client.cluster import File, Where, find_cluster
from multipaxos.client.errors import ClosedError
from multipaxos.client.following import follow
from multipaxos.client.member_list import MemberList
from multipaxos.client.pool import Pool
from multipaxos.client.reconfiguration import Reconfiguration, member_list, reconfigure_through
from multipaxos.client.servers import Identity, check_timeout, shown
from multipaxos.client.session import ClientSession
from multipaxos.client.steps import Endpoint, Steps, cut_short
from multipaxos.client.streams import Stream, Subscription
from multipaxos.client.thread_coalescing import ThreadCoalescer, run
from multipaxos.client.watching import Change, link_before, newest_link

A = TypeVar("A")

TIMEOUT_SECONDS = 5.0


def connect(  # noqa: PLR0913 - all but the first have names and defaults
    addresses: Where,
    *,
    timeout_seconds: float = TIMEOUT_SECONDS,
    password: str | None = None,
    name: str = "client",
    identities: Mapping[Endpoint, Identity] | None = None,
    tls_ca_file: File = None,
    tls_certificate_file: File = None,
    tls_key_file: File = None,
    open_socket: Connect = socket.create_connection,
) -> "Value":
    """
    Connect to the servers at *addresses*, and return their replicated value.

    *addresses* are texts ``host:port`` or Redis URLs, or one text with commas between them; they
    are tried in this order. A *password* takes precedence over one in a URL. In their place,
    you can give the servers' configuration: a Config, or the path of a ``.toml`` file.
    Every call ends within *timeout_seconds*. In the servers' traces, the client's names begin with
    *name*. If *identities* name the server expected at an endpoint, any other server there gets no
    request. *open_socket* may open another kind of connection.

    An address ``rediss://host:port`` asks for TLS with all servers, and so does any of these files,
    in PEM: with *tls_ca_file*, servers need a certificate from the CA in there, not from one that
    the system knows; *tls_certificate_file* and *tls_key_file* are for servers that ask clients for
    one.

    Raises BadArgumentError, NotReachableError, AuthenticationError or OtherServerError.

    >>> value = connect("127.0.0.1:7001, 127.0.0.1:7002, 127.0.0.1:7003")
    >>> value.set("hello")
    True
    >>> value.get()
    'hello'
    >>> value.close()
    """
    cluster = find_cluster(
        addresses,
        password=password,
        identities=identities,
        tls_files=(tls_ca_file, tls_certificate_file, tls_key_file),
        opens_itself=open_socket is not socket.create_connection,
    )
    if cluster.tls is not None:
        from multipaxos.client.tls import opens_sockets  # noqa: PLC0415 - most need no TLS

        open_socket = opens_sockets(cluster.tls)
    pool = cluster.pool(name, lambda: BlockingShell(open_socket, seconds=time.monotonic))
    value = Value(pool, timeout_seconds=check_timeout(timeout_seconds))
    try:
        value.meet()
    except BaseException:
        value.close()
        raise
    return value


class Value(BlockingMethods):
    """
    A replicated value: texts by key, and one without a key.

    Threads may share it; :func:`connect` makes it. Its first methods have two forms: with a key,
    and without one. Every read sees all writes, by any client, that were acknowledged before it was
    called; only :meth:`stale_get` may not.

    Until the timeout, each method goes from server to server, and repeats the request with the same
    id, so that it is done at most once. If there is no result, all but :meth:`execute` raise an
    :class:`~multipaxos.client.errors.OutcomeError`: RefusedError (it was not done and never will
    be), CommandError (the command failed) or UnknownOutcomeError (no answer came in time). If
    certainly nothing was sent, they raise NotReachableError.

    If a program makes one request at a time, a later successful write settles an earlier unknown
    one: it either happened before, or never will.

    State: the slots for its requests.
    """

    def __init__(self, lanes: Pool[BlockingShell], *, timeout_seconds: float) -> None:
        """Start without a connection. Use :func:`connect`."""
        self.timeout_seconds = timeout_seconds
        self._pool = lanes
        self._coalescer = ThreadCoalescer(lanes)

    @property
    def addresses(self) -> list[str]:
        """The servers that this client knows, each as ``host:port``."""
        return [*map(shown, self._pool.servers.endpoints)]

    @override
    def execute(self, *command: Argument, timeout_seconds: Timeout = None) -> Outcome:
        """
        Return the outcome of any *command* as a value, even if it failed.

        :meth:`call` returns its result, or raises. *timeout_seconds* replaces the client's timeout
        for this call, which then shares no request with others.

        >>> value.execute("SET", "hello")
        Chosen(link=1, result=True)
        >>> value.execute("SET")
        Refused(reason="ERR wrong number of arguments for 'set' command")
        >>> dictionary.set("colour", "blue")
        True
        >>> dictionary.execute("INCR", "colour")
        Chosen(link=2, result=Failure(text='ERR value is not an integer or out of range'))

        Raises NotReachableError, AuthenticationError or ClosedError if certainly nothing was sent.
        """
        words = calls.as_words(command)
        if timeout_seconds is None:
            return calls.told(self._coalescer.execute(words, self.timeout_seconds), command)
        outcome = self._run(ClientSession.execute, words, seconds=timeout_seconds)
        return calls.told(outcome, command)

    def stale_get(self, *key: Text, timeout_seconds: Timeout = None) -> StaleValue:
        """
        Return the value that one server has, without asking the others: it may be out of date.

        This also works without a majority.

        >>> value.set("hello")
        True
        >>> value.stale_get()
        StaleValue(value='hello', link=1, server='127.0.0.1:7001')
        """
        return self._run(calls.stale_get, key, seconds=timeout_seconds)

    def status(self, *, timeout_seconds: Timeout = None) -> dict[str, Any]:
        """Return the status of the server in use, as ``multipaxos status`` shows it."""
        return self._run(calls.status, seconds=timeout_seconds)

    # -- changes -----------------------------------------------------------------------------------

    def watch(
        self, key: Text | None = None, *, prefix: Text | None = None, from_link: int | None = None
    ) -> "Watch":
        """
        Return an iterator over all changes from now on: of *key*, or of everything.

        With a *prefix*, over those of all keys that begin with it. With *from_link*, it begins with
        the changes of that link instead; if no server has them any more, the first change has
        *missed* set.

        It never ends by itself: if a server fails, it continues at another one, and waits if there
        is none. To end the loop, close it from any thread.

        >>> with value.watch() as changes:
        ...     value.set("hello")
        ...     for change in changes:
        ...         print(change.link, change.value)
        ...         break
        True
        2 hello
        """
        if from_link is None:
            link = follow(newest_link(self._pool.progress, key), lambda read: self.execute(*read))
        else:
            link = link_before(from_link)
        return Watch(self._pool, link=link, key=key, prefix=prefix)

    def meet(self) -> None:
        """Greet a server; raises NotReachableError if none answers, or another ClientError."""
        self._run(ClientSession.meet)

    def close(self) -> None:
        """
        Close all connections for good, and end the watches.

        Requests already sent may still be done.
        """
        self._pool.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    # -- own affairs -------------------------------------------------------------------------------

    @override
    async def _member_list(self) -> MemberList:
        return self._run(member_list)

    @override
    async def _reconfigure(self, change: Reconfiguration, *, force: bool) -> int:
        return self._run(partial(reconfigure_through, force=force), change)

    def _run(
        self, steps_of: Callable[..., Steps[A]], *arguments: object, seconds: Timeout = None
    ) -> A:
        seconds = self.timeout_seconds if seconds is None else check_timeout(seconds)
        deadline = self._pool.seconds() + seconds
        return run(self._pool, lambda session: steps_of(session, *arguments, deadline=deadline))


class Watch(Iterator[Change]):
    """
    The changes of a watch, each once and in order.

    One thread iterates; any thread may close it.

    State: its subscription.
    """

    def __init__(
        self,
        lanes: Pool[BlockingShell],
        *,
        link: int,
        key: Text | None,
        prefix: Text | None = None,
    ) -> None:
        """Start after *link*. Use :meth:`Value.watch`."""
        self._pool = lanes
        self._subscription = Subscription(lanes, link, key, prefix)

    @override
    def __next__(self) -> Change:
        """Wait for the next change; the iteration ends when the watch, or its client, is closed."""
        try:
            change = self.next()
        except ClosedError:
            raise StopIteration from None
        assert change is not None, "there is no timeout"
        return change

    def next(self, timeout_seconds: float | None = None) -> Change | None:
        """Return the next change, or None after *timeout_seconds*. ClosedError once closed."""
        subscription, seconds = self._subscription, self._pool.seconds
        deadline = inf if timeout_seconds is None else seconds() + check_timeout(timeout_seconds)
        try:
            while not isinstance(found := subscription.take(threading.Event), Change):
                if isinstance(found, Stream):
                    self._read(found, deadline)
                else:
                    found.wait(min(deadline - seconds(), threading.TIMEOUT_MAX))
                if not subscription.changes and seconds() >= deadline:
                    return None
            return found
        finally:
            subscription.rest()

    def _read(self, stream: Stream, deadline: float) -> None:
        change, seconds = None, self._pool.seconds
        try:
            with suppress(ClosedError):  # It was interrupted, and the subscription knows why.
                steps = cut_short(stream.watching.next_change(), deadline=deadline, seconds=seconds)
                change = stream.slot.shell.run(steps)
        finally:
            self._subscription.has_read(stream, change)

    def close(self) -> None:
        """End the watch."""
        self._subscription.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
