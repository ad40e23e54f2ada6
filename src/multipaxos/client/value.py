"""The replicated value as a blocking object, which threads may share."""

import json
import socket
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, AnyStr, Self, TypeVar, overload

from typing_extensions import override

from multipaxos.chain.links import Outcome
from multipaxos.client import amending, calls
from multipaxos.client.addresses import read_addresses
from multipaxos.client.amending import Amendment
from multipaxos.client.blocking import BlockingShell, Connect
from multipaxos.client.calls import Call, StaleValue, Text
from multipaxos.client.connected import amend_through, roster
from multipaxos.client.errors import ClosedError
from multipaxos.client.lanes import Lane, Lanes
from multipaxos.client.opening import File, tls_context
from multipaxos.client.roster import Member, Roster, members_of, rules_of
from multipaxos.client.servers import Identity, Servers, check_name, check_timeout
from multipaxos.client.steps import Endpoint, Steps
from multipaxos.client.talk import Talk
from multipaxos.client.thread_sharing import ThreadSharing, run
from multipaxos.client.watching import Change, Watching, newest_link
from multipaxos.client.wire import pack

A = TypeVar("A")

TIMEOUT_SECONDS = 5.0


def connect(  # noqa: PLR0913 - all but the first have names and defaults
    addresses: str | Sequence[str],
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
    are tried in this order. A *password* takes precedence over one in a URL.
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
    given = read_addresses(addresses)
    context = tls_context(
        is_wanted=given.uses_tls,
        ca_file=tls_ca_file,
        certificate_file=tls_certificate_file,
        key_file=tls_key_file,
        opens_itself=open_socket is not socket.create_connection,
    )
    if context is not None:
        from multipaxos.client.tls import opens_sockets  # noqa: PLC0415 - most need no TLS

        open_socket = opens_sockets(context)
    seconds = time.monotonic
    lanes = Lanes(
        name=check_name(name),
        servers=Servers(given.endpoints()),
        password=given.password if password is None else password,
        seconds=seconds,
        make_shell=lambda: BlockingShell(open_socket, seconds=seconds),
        identities=identities,
    )
    value = Value(lanes, timeout_seconds=check_timeout(timeout_seconds))
    try:
        value.meet()
    except BaseException:
        value.close()
        raise
    return value


class Value:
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

    State: the lanes for its requests.
    """

    def __init__(self, lanes: Lanes[BlockingShell], *, timeout_seconds: float) -> None:
        """Start without a connection. Use :func:`connect`."""
        self.timeout_seconds = timeout_seconds
        self._lanes = lanes
        self._sharing = ThreadSharing(lanes)

    # -- one value, or one key ---------------------------------------------------------------------

    @overload
    def set(self, value: Text, /) -> bool: ...

    @overload
    def set(
        self,
        key: Text,
        value: Text,
        /,
        *,
        nx: bool = False,
        xx: bool = False,
        expires_seconds: float | None = None,
    ) -> bool: ...

    def set(
        self,
        *arguments: Text,
        nx: bool = False,
        xx: bool = False,
        expires_seconds: float | None = None,
    ) -> bool:
        """
        Set the value, or the value of a key; return whether it was set.

        With *nx*, set it only if the key does not exist yet; with *xx*, only if it does. The key is
        gone after *expires_seconds*, counted from the call, and never before.

        >>> value.set("hello")
        True
        >>> dictionary.set("colour", "blue", nx=True)
        True
        >>> dictionary.set("colour", "red", nx=True)
        False
        """
        return self._call(
            calls.set_value(*arguments, nx=nx, xx=xx, expires_seconds=expires_seconds)
        )

    @overload
    def get(self, key: bytes, /) -> bytes | None: ...

    @overload
    def get(self, *key: str) -> str | None: ...

    def get(self, *key: Text) -> Any:
        """
        Return the value, or the value of *key*; None if there is none.

        >>> dictionary.get("shape") is None
        True
        """
        return self._call(calls.get(*key))

    @overload
    def compare_and_set(self, expected: Text | None, new: Text, /) -> bool: ...

    @overload
    def compare_and_set(self, key: Text, expected: Text | None, new: Text, /) -> bool: ...

    def compare_and_set(self, *arguments: Text | None) -> bool:
        """
        Set the value, or that of a key, to *new* if it is *expected*; return whether it was.

        An expected None means that there is no value yet.

        >>> dictionary.compare_and_set("turn", None, "ann")
        True
        >>> dictionary.compare_and_set("turn", "bob", "ann")
        False
        """
        return self._call(calls.compare_and_set(*arguments))

    # -- many keys --------------------------------------------------------------------------------

    def delete(self, *keys: Text) -> int:
        """
        Delete *keys*; return how many existed.

        >>> dictionary.set_many({"a": "1", "b": "2"})
        >>> dictionary.delete("a", "b", "c")
        2
        """
        return self._call(calls.delete(*keys))

    def exists(self, *keys: Text) -> int:
        """Return how many of *keys* exist; a repeated key counts each time."""
        return self._call(calls.exists(*keys))

    def expire(self, key: Text, seconds: float | None) -> bool:
        """
        Expire *key* in *seconds*, or never if that is None; tell whether that changed anything.

        >>> dictionary.set("session", "ann", expires_seconds=60)
        True
        >>> dictionary.expire("session", None)
        True
        >>> dictionary.seconds_left("session")
        inf
        """
        return self._call(calls.expire(key, seconds))

    def seconds_left(self, key: Text) -> float | None:
        """Return the time to live of *key*: inf without an expiry, None if it does not exist."""
        return self._call(calls.seconds_left(key))

    def increment(self, key: Text, amount: int = 1) -> int:
        """
        Add *amount* to the whole number at *key*, or to 0 if there is none; return the sum.

        >>> dictionary.increment("visits")
        1
        >>> dictionary.increment("visits", 10)
        11
        >>> dictionary.set("visits", "many")
        True
        >>> dictionary.increment("visits")
        Traceback (most recent call last):
        multipaxos.client.errors.CommandError: value is not an integer or out of range
        """
        return self._call(calls.increment(key, amount))

    def append(self, key: Text, text: Text) -> int:
        """Append *text* to the value of *key*; return the new length in bytes."""
        return self._call(calls.append(key, text))

    def set_many(self, texts: Mapping[str, Text] | Mapping[bytes, Text]) -> None:
        """Set all these keys in one step: no reader sees only some of them set."""
        self._call(calls.set_many(texts))

    def get_many(self, *keys: AnyStr) -> list[AnyStr | None]:
        """Return the values of *keys* at one moment; None for each key that does not exist."""
        return self._call(calls.get_many(*keys))

    def transaction(
        self,
        watched: Mapping[str, Text | None] | Mapping[bytes, Text | None],
        *commands: Sequence[Text],
    ) -> list[Any] | None:
        """
        Run *commands* atomically and once, if each *watched* key still has its value.

        Return their results, or None if a key differs and nothing was done. Watch for None to
        require that a key does not exist.

        >>> dictionary.set("stock", "3")
        True
        >>> dictionary.transaction({"stock": "3"}, ("DECR", "stock"), ("SET", "order:17", "ann"))
        [2, True]
        >>> dictionary.transaction({"stock": "3"}, ("DECR", "stock")) is None
        True
        """
        return self._call(calls.transaction(watched, commands))

    @overload
    def keys(self, pattern: bytes) -> list[bytes]: ...

    @overload
    def keys(self, pattern: str = "*") -> list[str]: ...

    def keys(self, pattern: Text = "*") -> list[Any]:
        """Return the keys that match *pattern*: ``*``, ``?``, ``[abc]``, as in Redis."""
        return self._call(calls.keys(pattern))

    @overload
    def scan(self, pattern: bytes) -> Iterator[bytes]: ...

    @overload
    def scan(self, pattern: str = "*") -> Iterator[str]: ...

    def scan(self, pattern: Text = "*") -> Iterator[Any]:
        """
        Yield the keys that match *pattern*, fetched in batches.

        A key that exists throughout is yielded; one that is added or deleted meanwhile may be.

        >>> dictionary.set_many({"user:1": "ann", "user:2": "bob"})
        >>> sorted(dictionary.scan("user:*"))
        ['user:1', 'user:2']
        """
        cursor = ""
        while cursor != calls.SCAN_END:
            cursor, found = self._call(calls.scan(cursor or calls.SCAN_END, pattern))
            yield from found

    def size(self) -> int:
        """Return the number of keys."""
        return self._call(calls.size())

    # -- anything ----------------------------------------------------------------------------------

    def call(self, *command: Text) -> Any:
        """
        Return the result of any *command*, such as one of your own state machine.

        Raises CommandError if the command fails.

        >>> dictionary.call("SET", "colour", "blue", "GET") is None
        True
        >>> dictionary.call("INCR", "colour")
        Traceback (most recent call last):
        multipaxos.client.errors.CommandError: value is not an integer or out of range
        """
        return calls.result_of(self.execute(*command))

    def execute(self, *command: Text) -> Outcome:
        """
        Return the outcome of any *command* as a value, even if it failed.

        :meth:`call` returns its result, or raises.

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
        outcome = self._sharing.execute(calls.as_texts(command), self.timeout_seconds)
        return calls.told(outcome, command)

    def stale_get(self, *key: Text) -> StaleValue:
        """
        Return the value that one server has, without asking the others: it may be out of date.

        This also works without a majority.

        >>> value.set("hello")
        True
        >>> value.stale_get()
        StaleValue(value='hello', link=1, server='127.0.0.1:7001')
        """
        packed = pack("MULTIPAXOS", "STALE", *calls.as_texts(calls.stale_command(*key)))
        return calls.stale_value(
            *self._run(lambda talk, deadline: talk.question(packed, deadline=deadline)), key
        )

    def status(self) -> dict[str, Any]:
        """Return the status of the server in use, as ``multipaxos status`` shows it."""
        packed = pack("MULTIPAXOS", "STATUS")
        _, reply = self._run(lambda talk, deadline: talk.question(packed, deadline=deadline))
        found: dict[str, Any] = json.loads(calls.text_of(reply))
        return found

    # -- members and rules -------------------------------------------------------------------------

    def members(self) -> tuple[Member, ...]:
        """
        Return the servers that vote, and those that are expected, as one server knows them.

        Raises CommandError if an older version founded the chain and some servers still run it.
        """
        return members_of(self._roster())

    def add_member(self, uid: str, *, peer: str, client: str, force: bool = False) -> int:
        """
        Add server *uid* at these addresses; return the link that holds the change.

        The server is expected from then on. It votes as soon as it runs and has caught up, which
        :meth:`members` shows. This and all other changes are refused (RefusedError) if too few
        members answer to continue afterwards. *force* skips that check, and may leave the cluster
        unable to decide anything.
        """
        amendment = amending.add(uid, peer=peer, client=client)
        return self._amend(amendment, force=force)

    def remove_member(self, uid: str, *, force: bool = False) -> int:
        """
        Remove *uid*, whether it votes or is only expected; return the link that holds the change.

        Keep the server running until the next link is decided: until then it may be needed.
        """
        return self._amend(amending.remove(uid), force=force)

    def replace_member(
        self, old: str, uid: str, *, peer: str, client: str, force: bool = False
    ) -> int:
        """Give the vote of *old* to *uid*, once that is ready; return the link of the change."""
        amendment = amending.replace(old, uid, peer=peer, client=client)
        return self._amend(amendment, force=force)

    def rules(self) -> dict[str, int]:
        """Return the rules that all servers share, by name."""
        return rules_of(self._roster())

    def set_rule(self, name: str, value: int, *, force: bool = False) -> int:
        """Change the rule *name* from the next link on; return the link that holds the change."""
        return self._amend(amending.set_rule(name, value), force=force)

    # -- changes -----------------------------------------------------------------------------------

    def watch(self, key: Text | None = None, *, prefix: Text | None = None) -> "Watch":
        """
        Return an iterator over all changes from now on: of *key*, or of everything.

        With a *prefix*, over those of all keys that begin with it.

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
        link = self._run(lambda talk, deadline: newest_link(talk, key, deadline=deadline))
        return Watch(self._lanes, link=link, key=key, prefix=prefix)

    def meet(self) -> None:
        """Greet a server; raises NotReachableError if none answers, or another ClientError."""
        self._run(lambda talk, deadline: talk.meet(deadline=deadline))

    def close(self) -> None:
        """
        Close all connections for good, and end the watches.

        Requests already sent may still be done.
        """
        self._lanes.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    # -- own affairs -------------------------------------------------------------------------------

    def _roster(self) -> Roster:
        return self._run(roster)

    def _amend(self, amendment: Amendment, *, force: bool) -> int:
        return self._run(
            lambda talk, deadline: amend_through(talk, deadline, amendment, force=force)
        )

    def _call(self, call: Call[A]) -> A:
        return call.answer(self.execute(*call.command))

    def _run(self, steps_of: Callable[[Talk, float], Steps[A]]) -> A:
        deadline = self._lanes.seconds() + self.timeout_seconds
        return run(self._lanes, lambda talk: steps_of(talk, deadline))


class Watch(Iterator[Change]):
    """
    The changes of a watch, each once and in order.

    One thread iterates; any thread may close it.

    State: the watch's own lane, and the position up to which changes were reported.
    """

    def __init__(
        self,
        lanes: Lanes[BlockingShell],
        *,
        link: int,
        key: Text | None,
        prefix: Text | None = None,
    ) -> None:
        """Start after *link*. Use :meth:`Value.watch`."""
        self._lanes = lanes
        self._lane: Lane[BlockingShell] = lanes.make()
        self._watching = Watching(
            self._lane.talk, lanes.make_talk(), link=link, key=key, prefix=prefix
        )

    @override
    def __next__(self) -> Change:
        """Wait for the next change; the iteration ends when the watch, or its client, is closed."""
        try:
            return self._lane.shell.run(self._watching.next_change())
        except ClosedError:
            raise StopIteration from None

    def close(self) -> None:
        """End the watch."""
        self._lanes.drop(self._lane)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
