"""Tests ``Store``, the blocking client: its methods, threads, watches and closing."""

import gc
import socket
import threading
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import pytest
from tests.client.fake_cluster import DROP_REQUEST, LOSE_REPLY, A, B, C, SocketCluster

from multipaxos import Store, connect
from multipaxos.client import (
    AuthenticationError,
    BadArgumentError,
    Change,
    ClosedError,
    CommandError,
    Identity,
    NotReachableError,
    OtherServerError,
    RefusedError,
    StaleValue,
    TransactionError,
    Unknown,
    UnknownOutcomeError,
)
from multipaxos.client.errors import NoReplyError
from multipaxos.client.transport.backend import run_blocking
from multipaxos.client.transport.blocking_backend import BlockingBackend
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.state_machine import Failure

ADDRESSES = "a:1,b:2,c:3"


def _connect(cluster: SocketCluster, **options: Any) -> Store:
    return connect(ADDRESSES, open_socket=cluster.connect, **options)


@pytest.fixture
def cluster() -> Iterator[SocketCluster]:
    """Yield a register on three servers."""
    cluster = SocketCluster(A, B, C)
    yield cluster
    cluster.close()


@pytest.fixture
def value(cluster: SocketCluster) -> Iterator[Store]:
    with _connect(cluster) as value:
        yield value


@pytest.fixture
def dictionary() -> Iterator[Store]:
    """Yield a client of a key-value store on three servers."""
    cluster = SocketCluster(A, B, C, machine=Dictionary())
    with _connect(cluster) as value:
        yield value
    cluster.close()


def test_register_is_set_and_read(value: Store) -> None:
    assert value.get() is None
    assert value.set("hé")
    assert value.get() == "hé"
    assert value.compare_and_set("hé", "y")
    assert not value.compare_and_set(None, "z")
    assert value.stale_get() == StaleValue(value="y", link=5, server="a:1")
    assert value.status()["uid"] == "a"


def test_dictionary_has_the_methods_with_keys(dictionary: Store) -> None:
    assert dictionary.set("k", "v")
    assert not dictionary.set("k", "w", nx=True)
    assert not dictionary.set("j", "w", xx=True)
    dictionary.set_many({"a:1": "1", "a:2": "2"})
    assert dictionary.get_many("a:1", "none") == ["1", None]
    assert sorted(dictionary.keys("a:*")) == ["a:1", "a:2"]
    assert sorted(dictionary.scan()) == ["a:1", "a:2", "k"]
    assert dictionary.size() == 3
    assert dictionary.exists("k", "k") == 2
    assert dictionary.append("k", "v") == 2
    assert dictionary.increment("a:1", 41) == 42
    assert dictionary.delete("k", "j") == 1
    assert dictionary.compare_and_set("k", None, "new")
    assert dictionary.stale_get("k").value == "new"
    with pytest.raises(CommandError, match="wrong number of arguments for 'get' command"):
        dictionary.get()


def test_a_lost_connection_is_retried_transparently(cluster: SocketCluster, value: Store) -> None:
    cluster.servers[A].scripted_replies.extend([LOSE_REPLY])
    cluster.servers[B].scripted_replies.extend([DROP_REQUEST])

    assert value.set("x")
    assert len(list(cluster.changes())) == 1


def test_threads_share_a_value(dictionary: Store) -> None:
    """Each request in flight has its own id, so none is mistaken for a retry."""
    barrier = threading.Barrier(8)

    def increment() -> None:
        barrier.wait()
        for _ in range(25):
            dictionary.increment("n")

    threads = [threading.Thread(target=increment) for _ in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()

    assert dictionary.get("n") == "200"


def test_one_thread_keeps_one_client_id(cluster: SocketCluster, value: Store) -> None:
    for text in ("x", "y", "z"):
        value.set(text)

    assert len({proposal[0] for proposal in cluster.servers[A].received_proposals()}) == 1


def test_outcomes_without_a_result_are_errors(cluster: SocketCluster, value: Store) -> None:
    cluster.servers[A].scripted_replies.append(b"-REFUSED the value is too large\r\n")
    with pytest.raises(RefusedError, match="too large"):
        value.set("x")
    cluster.servers[A].scripted_replies.append(
        b"-UNKNOWN:FORGOTTEN it waited so long that it may be forgotten\r\n"
    )
    with pytest.raises(UnknownOutcomeError, match="it waited so long"):
        value.set("x")
    with pytest.raises(CommandError, match="unknown command"):
        value.call("SING")
    with pytest.raises(RefusedError, match="lone surrogates"):
        value.set("\ud800")


def test_call_raises_for_a_failed_command() -> None:
    """The Failure that execute returns is easily mistaken for success."""
    cluster = SocketCluster(A, machine=Dictionary())
    with connect("a:1", open_socket=cluster.connect) as value:
        assert value.call("SET", "colour", "blue") is True
        assert value.call("MGET", "colour", "shape") == ("blue", None)
        with pytest.raises(CommandError, match="value is not an integer"):
            value.call("INCR", "colour")
        with pytest.raises(CommandError, match="wrong number of arguments"):
            value.call("INCR")
    cluster.close()


def test_connect_fails_early_on_a_bad_argument_or_password(cluster: SocketCluster) -> None:
    with pytest.raises(BadArgumentError, match="addresses"):
        connect("a")
    with pytest.raises(BadArgumentError, match="timeout_seconds"):
        connect("a:1", timeout_seconds=0)
    with pytest.raises(BadArgumentError, match="name"):
        connect("a:1", name="two words")
    cluster.servers[A].password = "secret"
    with pytest.raises(AuthenticationError, match="requires a password"):
        _connect(cluster)
    for server in cluster.servers.values():
        server.is_down = True
    with pytest.raises(NotReachableError, match="Connection refused"):
        _connect(cluster, timeout_seconds=0.05)


def test_a_watch_reports_only_later_changes(value: Store) -> None:
    value.set("before")
    with value.watch() as changes:
        value.set("x")
        value.set("y")

        assert next(changes) == Change(link=3, index=0, key=None, value="x")
        assert next(changes).value == "y"


def test_only_a_watch_from_a_link_is_opened_in_an_outage(
    cluster: SocketCluster, value: Store
) -> None:
    """Without a starting link, the watch must first ask a server for the current link."""
    value.set("x")
    for server in (A, B, C):
        cluster.kill(server)
    value.timeout_seconds = 0.05

    with pytest.raises((NotReachableError, UnknownOutcomeError)):
        value.watch()
    with value.watch(from_link=1) as changes:
        assert changes.next(0.05) is None
        cluster.servers[B].is_down = False
        assert next(changes).value == "x"


def test_a_watch_continues_at_another_server(cluster: SocketCluster, value: Store) -> None:
    with value.watch() as changes:
        value.set("x")
        assert next(changes).value == "x"
        cluster.kill(A)
        value.set("y")

        assert next(changes).value == "y"


def test_a_watch_knows_its_chain_before_it_is_read(cluster: SocketCluster, value: Store) -> None:
    """The watch's starting link means nothing to servers that were wiped meanwhile."""
    cluster.set_members(A, B, C)
    # A watch is a stream of changes; `chain` is the id of the replicated log.
    with value.watch() as changes:
        cluster.chain = "second"
        cluster.run_as_other_client("SET", "x")

        with pytest.raises(OtherServerError, match=r"another cluster \(second\)"):
            next(changes)


@pytest.mark.parametrize("closed_object", ["watch", "value"])
def test_close_from_another_thread_ends_a_watch(value: Store, closed_object: str) -> None:
    changes = value.watch()
    value.set("x")
    seen = []
    first = threading.Event()

    def follow() -> None:
        for change in changes:
            seen.append(change.value)
            first.set()

    thread = threading.Thread(target=follow)
    thread.start()
    first.wait()
    (changes if closed_object == "watch" else value).close()
    thread.join()

    assert seen == ["x"]
    assert list(changes) == []


def test_an_unreferenced_watch_releases_its_connection(value: Store) -> None:
    value.set("x")
    backends = value._pool.backends  # noqa: SLF001 - inspects the pool

    changes = value.watch()
    value.set("y")
    assert next(changes).value == "y"
    assert len(backends) == 2
    del changes
    gc.collect()

    assert len(backends) == 1


def test_a_closed_value_raises(cluster: SocketCluster) -> None:
    value = _connect(cluster)
    value.close()
    value.close()

    with pytest.raises(ClosedError):
        value.set("x")
    assert cluster.servers[A].received_proposals() == []


def test_closing_makes_a_pending_request_unknown(cluster: SocketCluster) -> None:
    """A request that was sent may still be chosen after the client has closed."""
    value = _connect(cluster, timeout_seconds=60)
    cluster.servers[A].is_hung = True
    backend = next(iter(value._pool.backends))  # noqa: SLF001 - to see that it was sent
    outcomes: list[object] = []
    thread = threading.Thread(target=lambda: outcomes.append(value.execute("SET", "x")))
    thread.start()
    while not cluster.servers[A].received_proposals():
        threading.Event().wait(0.001)
    value.close()
    thread.join()

    assert isinstance(outcomes[0], Unknown)
    assert not backend.is_open()


def test_a_closed_backend_never_blocks() -> None:
    client_socket, server_socket = socket.socketpair()
    backend = BlockingBackend(lambda *_: client_socket, clock=lambda: 10.0)

    run_blocking(backend.open(A, deadline=11))
    run_blocking(backend.send(b"x", deadline=11))

    backend.close()

    run_blocking(backend.pause(1000))
    with pytest.raises(NoReplyError, match="the connection is closed"):
        run_blocking(backend.receive(deadline=11))
    assert server_socket.recv(10) == b"x"
    assert server_socket.recv(10) == b""
    server_socket.close()


def test_a_backend_closed_while_connecting_keeps_no_connection() -> None:
    """close() sees no socket yet, so the connecting thread must check again."""
    client_socket, server_socket = socket.socketpair()

    def connect_and_close(*_: object) -> socket.socket:
        backend.close()
        return client_socket

    backend = BlockingBackend(connect_and_close, clock=lambda: 10.0)

    with server_socket, pytest.raises(ClosedError):
        run_blocking(backend.open(A, deadline=11))
    assert client_socket.fileno() < 0


# -- server identities -----------------------------------------------------------------------------

IDENTITIES = {A: Identity("main", "A"), B: Identity("main", "B")}
"""The cluster name and server name that the client expects at each address."""


def test_servers_of_another_cluster_get_no_request(cluster: SocketCluster) -> None:
    for server in cluster.servers.values():
        server.hello_reply = b"-OTHER server A of cluster other\r\n"
    identities = {**IDENTITIES, C: Identity("main", "C")}

    with pytest.raises(OtherServerError) as raised:
        _connect(cluster, identities=identities, timeout_seconds=3600.0)

    assert str(raised.value).startswith(
        "a:1 is server A of cluster other, but the configuration says"
    )
    assert str(raised.value).count("but the configuration says") == 3


def test_a_server_of_another_cluster_is_skipped(cluster: SocketCluster) -> None:
    cluster.servers[A].hello_reply = b"-OTHER server A of cluster other\r\n"

    with _connect(cluster, identities=IDENTITIES) as value:
        assert value.set("x")

    assert ["MULTIPAXOS", "HELLO", "main", "B"] in cluster.servers[B].received
    assert not cluster.servers[A].received_proposals()


def test_a_wrong_server_is_not_final_while_others_are_down(cluster: SocketCluster) -> None:
    """One of the unreachable servers may be the right one."""
    cluster.servers[A].hello_reply = b"-OTHER server A of cluster other\r\n"
    for server in (B, C):
        cluster.servers[server].is_down = True

    with pytest.raises(NotReachableError, match="is server A of cluster other"):
        _connect(cluster, identities=IDENTITIES, timeout_seconds=0.2)


def test_bytes_in_give_bytes_out(dictionary: Store) -> None:
    assert dictionary.set(b"\xffkey", b"\x80\0\r\n")
    assert dictionary.set("text", "é")

    assert dictionary.get(b"\xffkey") == b"\x80\0\r\n"
    assert dictionary.get("\udcffkey") == "\udc80\0\r\n"
    assert (dictionary.get("text"), dictionary.get(b"text")) == ("é", "é".encode())
    assert dictionary.get_many(b"text", b"no") == ["é".encode(), None]
    assert dictionary.keys(b"*") == [b"text", b"\xffkey"]
    assert list(dictionary.scan(b"\xff*")) == [b"\xffkey"]
    assert dictionary.compare_and_set("text", "é".encode(), b"x")
    assert dictionary.stale_get(b"\xffkey").value == b"\x80\0\r\n"
    assert dictionary.call("SET", "text", b"\xfe", "GET") == b"x"


def test_a_watch_on_a_bytes_key_reports_bytes(dictionary: Store) -> None:
    with dictionary.watch(b"\xff") as changes:
        dictionary.set(b"\xff", b"\xfe")
        change = next(changes)

    assert (change.key, change.value) == (b"\xff", b"\xfe")


def test_a_transaction_is_atomic(dictionary: Store) -> None:
    commands = (("INCR", "n"), (b"SET", b"k", b"\xff"))

    # The first argument has the values that keys must have for the transaction to run.
    assert dictionary.transaction({"n": "1"}, *commands) is None
    assert dictionary.transaction({"n": None, "k": None}, *commands) == [1, True]
    assert dictionary.transaction({b"k": b"\xff"}, ("GET", "k"), ("GET", "n")) == [b"\xff", b"1"]
    with pytest.raises(TransactionError) as raised:
        dictionary.transaction({}, ("INCR", "k"), ("DEL", "k"))
    assert raised.value.results == [Failure("ERR value is not an integer or out of range"), 1]
    with pytest.raises(CommandError, match="unknown command 'SING'"):
        dictionary.transaction({}, ("SET", "n", "5"), ("SING",))
    assert dictionary.get("n") == "1"


def test_one_call_may_have_a_shorter_timeout(cluster: SocketCluster) -> None:
    with _connect(cluster, timeout_seconds=3600) as value:
        for server in cluster.servers.values():
            server.is_hung = True

        with suppress(NotReachableError):  # A busy machine may not even get to send it.
            assert isinstance(value.execute("GET", timeout_seconds=0.05), Unknown)


def test_a_watch_continues_after_a_timeout(value: Store) -> None:
    with value.watch() as changes:
        for number, seconds in enumerate((1e-9, 1e-3, 0.05)):
            assert changes.next(seconds) is None
            value.set(str(number))
            change = changes.next(3600)
            assert change is not None
            assert change.value == str(number)

    with pytest.raises(ClosedError):
        changes.next(3600)
