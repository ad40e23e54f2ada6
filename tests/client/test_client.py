"""Tests ``Client``, which sends one request at a time, against a server with scripted replies."""

import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

import pytest

from multipaxos.chain.links import NOT_PROPOSED, Code
from multipaxos.client import (
    AuthenticationError,
    BadArgumentError,
    Chosen,
    Client,
    Identity,
    NotReachableError,
    OtherServerError,
    ProtocolError,
    Refused,
    RefusedError,
    Request,
    RequestID,
    Unknown,
    UnknownOutcomeError,
)
from multipaxos.health.alarms import is_error_from_running_server

SERVER = ("server", 1)
HELLO_REQUEST = b"*2\r\n$10\r\nMULTIPAXOS\r\n$5\r\nHELLO\r\n"
CODES_REQUEST = b"*2\r\n$10\r\nMULTIPAXOS\r\n$5\r\nCODES\r\n"
HANDSHAKE_REPLIES = b":4\r\n+OK\r\n"


@contextmanager
def scripted_client(*replies: bytes, **options: object) -> Iterator[tuple[Client, list[bytes]]]:
    """
    Yield a client whose server gives one of *replies* to each request, and the requests.

    After the last reply the server closes the connection.
    """
    client_socket, server_socket = socket.socketpair()
    requests: list[bytes] = []

    def serve() -> None:
        # A client that does not wait for the reply may have disconnected already.
        with server_socket, suppress(BrokenPipeError, ConnectionResetError):
            for reply in replies:
                requests.append(server_socket.recv(65_536))
                if not requests[-1]:
                    return
                # In two pieces: the client must put them together.
                server_socket.sendall(reply[:3])
                server_socket.sendall(reply[3:])

    thread = threading.Thread(target=serve)
    thread.start()
    try:
        with Client([SERVER], client_id="c", connect=lambda *_: client_socket, **options) as client:  # type: ignore[arg-type]
            yield client, requests
    finally:
        client_socket.close()
        thread.join()


@contextmanager
def client_hanging_after(*replies: bytes) -> Iterator[Client]:
    """Yield a client whose server sends *replies* regardless of the requests, and then hangs."""
    client_socket, server_socket = socket.socketpair()
    server_socket.sendall(b"".join(replies))
    with server_socket, Client([SERVER], connect=lambda *_: client_socket) as client:
        yield client


def _failing_connect(error: Exception) -> Callable[..., socket.socket]:
    def connect(*_: object) -> socket.socket:
        raise error

    return connect


def test_value_is_sent_under_a_request_id_and_chosen() -> None:
    chosen = (b"*2\r\n:5\r\n$4\r\ntrue\r\n", b"*2\r\n:6\r\n$4\r\ntrue\r\n")
    with scripted_client(HANDSHAKE_REPLIES, *chosen) as (client, requests):
        assert client.execute("SET", "hé") == Chosen(link=5, result=True)
        assert client.execute("SET", "next") == Chosen(link=6, result=True)

    assert requests[0] == HELLO_REQUEST + CODES_REQUEST
    assert requests[1] == (
        b"*7\r\n$10\r\nMULTIPAXOS\r\n$7\r\nPROPOSE\r\n$1\r\nc\r\n$1\r\n1\r\n$1\r\n4\r\n"
        b"$3\r\nSET\r\n$3\r\nh\xc3\xa9\r\n"
    )
    assert b"$1\r\n2\r\n$1\r\n6\r\n" in requests[2]


@pytest.mark.parametrize("kind, key", [(b"register", b"$0\r\n\r\n"), (b"my_value", b"")])
def test_propose_names_the_key_only_to_the_built_in_register(kind: bytes, key: bytes) -> None:
    status = b'$21\r\n{"state": "%b"}\r\n' % kind
    chosen = b"*2\r\n:5\r\n$4\r\ntrue\r\n"
    with scripted_client(HANDSHAKE_REPLIES, status, chosen, chosen) as (client, requests):
        client.propose("x")
        client.propose("y")

    assert requests[2].endswith(b"SET\r\n%b$1\r\nx\r\n" % key)
    assert requests[3].endswith(b"SET\r\n%b$1\r\ny\r\n" % key)


def test_request_can_be_repeated() -> None:
    with (
        scripted_client(HANDSHAKE_REPLIES, b"$2\r\n{}\r\n", b"+OK\r\n") as (client, _),
        scripted_client(b":7\r\n+OK\r\n", b"*2\r\n:5\r\n$4\r\ntrue\r\n") as (other, requests),
    ):
        request = client.propose_without_waiting("again")
        assert isinstance(request, Request)

        assert other.repeat(request) == Chosen(link=5, result=True)
        assert other.sequence == 0

    assert requests[1] == request.packed()
    assert request.since == 4


def test_any_command_can_be_proposed() -> None:
    with scripted_client(HANDSHAKE_REPLIES, b"*2\r\n:5\r\n$1\r\n3\r\n") as (client, requests):
        assert client.execute("INCRBY", "visits", "3") == Chosen(link=5, result=3)

    assert requests[1].endswith(b"$6\r\nINCRBY\r\n$6\r\nvisits\r\n$1\r\n3\r\n")


@pytest.mark.parametrize(
    "reply, result",
    [(b'*2\r\n:5\r\n$7\r\n"hello"\r\n', "hello"), (b"*2\r\n:0\r\n$4\r\nnull\r\n", None)],
)
def test_read_gives_the_value_and_its_link(reply: bytes, result: str | None) -> None:
    with scripted_client(HANDSHAKE_REPLIES, reply) as (client, _):
        outcome = client.get()

    assert isinstance(outcome, Chosen)
    assert outcome.result == result


def test_refusal_has_its_reason() -> None:
    with scripted_client(HANDSHAKE_REPLIES, b"-REFUSED the queue is full\r\n") as (client, _):
        assert client.execute("SET", "x") == Refused(reason="the queue is full")


def test_malformed_command_is_refused() -> None:
    with scripted_client(HANDSHAKE_REPLIES, b"-ERR unknown command 'FOO'\r\n") as (client, _):
        assert client.execute("FOO") == Refused(reason="ERR unknown command 'FOO'")


def test_an_unknown_reply_gives_an_unknown_outcome() -> None:
    with scripted_client(HANDSHAKE_REPLIES, b"-UNKNOWN too long ago\r\n") as (client, _):
        assert client.execute("SET", "x") == Unknown(reason="too long ago")


def test_no_answer_in_time_is_unknown() -> None:
    with client_hanging_after(HANDSHAKE_REPLIES) as client:
        assert client.execute("SET", "x", timeout_seconds=0.05) == Unknown(
            reason="no answer in time"
        )


def test_connection_that_ends_leaves_the_outcome_unknown() -> None:
    with scripted_client(HANDSHAKE_REPLIES, b"") as (client, _):
        outcome = client.execute("SET", "x", timeout_seconds=10)

    assert isinstance(outcome, Unknown)


def test_late_reply_is_not_taken_for_the_next() -> None:
    client_socket, server_socket = socket.socketpair()
    second_client_socket, second_server_socket = socket.socketpair()
    connections = [client_socket, second_client_socket]
    server_socket.sendall(HANDSHAKE_REPLIES)
    second_server_socket.sendall(HANDSHAKE_REPLIES)
    with (
        server_socket,
        second_server_socket,
        Client([SERVER], connect=lambda *_: connections.pop(0)) as client,
    ):
        client.execute("SET", "first", timeout_seconds=0.05)
        second_server_socket.sendall(b"*2\r\n:9\r\n$4\r\ntrue\r\n")

        outcome = client.execute("SET", "second", timeout_seconds=10)

    assert outcome == Chosen(link=9, result=True)


def test_the_reply_to_an_unawaited_request_is_discarded() -> None:
    client_socket, server_socket = socket.socketpair()
    second_client_socket, second_server_socket = socket.socketpair()
    connections = [client_socket, second_client_socket]
    server_socket.sendall(HANDSHAKE_REPLIES + b"$2\r\n{}\r\n*2\r\n:8\r\n$4\r\ntrue\r\n")
    second_server_socket.sendall(HANDSHAKE_REPLIES + b"*2\r\n:9\r\n$4\r\ntrue\r\n")
    with (
        server_socket,
        second_server_socket,
        Client([SERVER], connect=lambda *_: connections.pop(0)) as client,
    ):
        client.propose_without_waiting("first")

        assert client.execute("SET", "second") == Chosen(link=9, result=True)


def test_server_that_closed_an_idle_connection_is_connected_again() -> None:
    client_socket, server_socket = socket.socketpair()
    second_client_socket, second_server_socket = socket.socketpair()
    connections = [client_socket, second_client_socket]
    with second_server_socket, Client([SERVER], connect=lambda *_: connections.pop(0)) as client:
        server_socket.sendall(HANDSHAKE_REPLIES + b"$2\r\n{}\r\n")
        assert client.status() == {}
        server_socket.close()
        second_server_socket.sendall(HANDSHAKE_REPLIES + b"$2\r\n{}\r\n")

        assert client.status() == {}


def test_refused_connection_means_that_nothing_was_sent() -> None:
    connect = _failing_connect(ConnectionRefusedError(111, "Connection refused"))
    client = Client([("a", 1), ("b", 2)], connect=connect)

    with pytest.raises(NotReachableError, match="a:1: Connection refused; b:2: Connection refused"):
        client.execute("SET", "x")


def test_a_server_that_hangs_in_the_handshake_gets_no_request() -> None:
    with (
        client_hanging_after() as client,
        pytest.raises(NotReachableError, match="no answer in time"),
    ):
        client.execute("SET", "x", timeout_seconds=0.05)


def test_an_invalid_client_id_is_refused_at_once() -> None:
    with pytest.raises(BadArgumentError, match="client_id must be 1 to 40 letters"):
        Client([SERVER], client_id="bad id!")


def test_a_client_without_servers_raises() -> None:
    with pytest.raises(NotReachableError, match="there is no server to ask"):
        Client([]).execute("SET", "x")


def test_next_server_is_tried() -> None:
    client_socket, server_socket = socket.socketpair()

    def connect(endpoint: tuple[str, int], _: float) -> socket.socket:
        if endpoint == ("dead", 1):
            raise ConnectionRefusedError(111, "Connection refused")
        return client_socket

    server_socket.sendall(HANDSHAKE_REPLIES + b"*2\r\n:1\r\n$4\r\ntrue\r\n")
    with server_socket, Client([("dead", 1), ("alive", 2)], connect=connect) as client:
        assert client.execute("SET", "x") == Chosen(link=1, result=True)


@pytest.mark.parametrize(
    "reply",
    [
        b"HTTP/1.1 400\r\n",
        b"-WHAT is this\r\n",
        b"+OK\r\n",
        b"*1\r\n:1\r\n",
        b":1\r\n",
        b"*2\r\n:1\r\n$1\r\n{\r\n",
        b'*2\r\n:1\r\n$9\r\n{"a": {}}\r\n',
    ],
)
def test_an_unexpected_reply_is_a_protocol_error(reply: bytes) -> None:
    with scripted_client(HANDSHAKE_REPLIES, reply) as (client, _), pytest.raises(ProtocolError):
        client.execute("SET", "x")


def test_an_unsendable_value_is_refused_at_once() -> None:
    client = Client([], connect=_failing_connect(AssertionError("nothing may be sent")))

    for value in ("\ud800", "x" * (64 * 1024 * 1024 + 1)):
        assert isinstance(client.propose(value), Refused)
        assert isinstance(client.propose_without_waiting(value), Refused)


def test_history_and_status_are_json() -> None:
    history = b'[{"link": 3, "holds": {"type": "Nothing"}}]'
    reply = b"$%d\r\n%b\r\n" % (len(history), history)
    with scripted_client(HANDSHAKE_REPLIES, reply) as (client, requests):
        (link,) = client.history(7)

    # `holds` is the link's content, here a no-op.
    assert (link.number, link.holds) == (3, {"type": "Nothing"})
    assert requests[1].endswith(b"HISTORY\r\n$1\r\n7\r\n")


def test_an_unanswered_status_raises_not_reachable() -> None:
    with (
        client_hanging_after(HANDSHAKE_REPLIES) as client,
        pytest.raises(NotReachableError, match="no answer in time"),
    ):
        client.status(timeout_seconds=0.05)


@pytest.mark.parametrize("method", [Client.go_on_alone, Client.hand_over])
def test_an_unanswered_recovery_or_hand_over_has_an_unknown_outcome(
    method: Callable[..., object],
) -> None:
    """The server may have executed the request, so the client must not report a failure."""
    with client_hanging_after(HANDSHAKE_REPLIES) as client, pytest.raises(UnknownOutcomeError):
        method(client, "B", timeout_seconds=0.05)


def _client_expecting_server_a(client_socket: socket.socket) -> Client:
    return Client(
        [SERVER], identities={SERVER: Identity("main", "A")}, connect=lambda *_: client_socket
    )


def test_the_handshake_names_the_expected_server() -> None:
    replies = (HANDSHAKE_REPLIES, b"*2\r\n:5\r\n$4\r\ntrue\r\n", b"*2\r\n:6\r\n$4\r\ntrue\r\n")
    identities = {SERVER: Identity("main", "A")}
    with scripted_client(*replies, identities=identities) as (client, requests):
        client.execute("SET", "first")
        client.execute("SET", "second")

    assert requests[0] == b"*4" + HELLO_REQUEST[2:] + b"$4\r\nmain\r\n$1\r\nA\r\n" + CODES_REQUEST
    assert not any(b"HELLO" in request for request in requests[1:])


@pytest.mark.parametrize("method", [Client.propose, Client.propose_without_waiting])
def test_the_error_for_a_wrong_server_names_both_servers(
    method: Callable[[Client, str], object],
) -> None:
    client_socket, server_socket = socket.socketpair()
    server_socket.sendall(b"-OTHER server A of cluster main-of-5\r\n")
    with (
        server_socket,
        _client_expecting_server_a(client_socket) as client,
        pytest.raises(OtherServerError) as raised,
    ):
        method(client, "x")

    assert str(raised.value) == (
        "server:1 is server A of cluster main-of-5, but the configuration says A of cluster main"
    )


def test_a_server_without_hello_is_a_protocol_error() -> None:
    client_socket, server_socket = socket.socketpair()
    server_socket.sendall(b"-ERR unknown subcommand 'HELLO'.\r\n")
    with (
        server_socket,
        _client_expecting_server_a(client_socket) as client,
        pytest.raises(ProtocolError, match="HELLO"),
    ):
        client.status()


def test_the_password_is_sent_before_hello() -> None:
    wrong = b"-WRONGPASS invalid username-password pair or user is disabled.\r\n"
    replies = wrong + b"-NOAUTH Authentication required.\r\n"
    with (
        scripted_client(replies, password="p") as (client, requests),
        pytest.raises(AuthenticationError, match="invalid username-password pair"),
    ):
        client.status()

    assert requests[0] == b"*2\r\n$4\r\nAUTH\r\n$1\r\np\r\n" + HELLO_REQUEST + CODES_REQUEST


COMMAND_DOCS_REPLY = (
    b"*4\r\n$3\r\nget\r\n*4\r\n$7\r\nsummary\r\n$7\r\nGET key\r\n$5\r\ngroup\r\n$7\r\ngeneric\r\n"
    b"$4\r\nping\r\n*4\r\n$7\r\nsummary\r\n$4\r\nPING\r\n$5\r\ngroup\r\n$10\r\nconnection\r\n"
)


def test_usages_list_only_state_machine_commands() -> None:
    with scripted_client(HANDSHAKE_REPLIES, COMMAND_DOCS_REPLY) as (client, requests):
        assert client.usages() == {"GET": "GET key"}

    assert requests[-1] == b"*2\r\n$7\r\nCOMMAND\r\n$4\r\nDOCS\r\n"


def test_a_server_without_command_docs_is_a_protocol_error() -> None:
    with (
        scripted_client(HANDSHAKE_REPLIES, b"-ERR unknown subcommand 'DOCS'.\r\n") as (client, _),
        pytest.raises(ProtocolError, match="COMMAND DOCS"),
    ):
        client.usages()


def test_a_client_whose_session_was_evicted_resends_under_a_new_id() -> None:
    """The server did not propose the request, so a new one cannot be a duplicate."""
    evicted_reply = f"-UNKNOWN:NOT_PROPOSED {NOT_PROPOSED.reason}\r\n".encode()
    chosen = b"*2\r\n:9\r\n$4\r\ntrue\r\n"
    with scripted_client(HANDSHAKE_REPLIES, evicted_reply, b":9\r\n", chosen) as (client, requests):
        assert client.execute("SET", "x") == Chosen(link=9, result=True)
        assert client.sequence == 2

    assert requests[2] == HELLO_REQUEST
    assert b"$1\r\n2\r\n$1\r\n9\r\n" in requests[3]


def test_a_repeated_request_keeps_its_id() -> None:
    """The request may have been applied before its session was evicted."""
    evicted_reply = f"-UNKNOWN:NOT_PROPOSED {NOT_PROPOSED.reason}\r\n".encode()
    with scripted_client(HANDSHAKE_REPLIES, evicted_reply) as (client, requests):
        request = Request(request_id=RequestID("c", 1), since=1, command=("SET", "x"))

        assert client.repeat(request) == NOT_PROPOSED

    assert len(requests) == 2


def test_a_recovery_that_must_wait_has_a_code() -> None:
    with (
        scripted_client(HANDSHAKE_REPLIES, b"-REFUSED:BUSY in other words\r\n") as (client, _),
        pytest.raises(RefusedError) as refused,
    ):
        # The argument is the id of the chain that the new cluster replaces.
        client.go_on_alone("chain")

    assert refused.value.code is Code.BUSY


def test_a_lack_of_memory_has_a_code() -> None:
    """The process that replicates a Valkey server through the cluster relies on this code."""
    error = b"-REFUSED:NO_MEMORY in other words\r\n"
    with scripted_client(HANDSHAKE_REPLIES, error) as (client, _):
        assert client.execute("SET", "x").code == "NO_MEMORY"


def test_a_host_name_does_not_make_a_connection_error_look_like_a_tls_error() -> None:
    """Otherwise a stopped server would count as running."""
    stopped = Client(
        [("certificates.invalid", 1)], connect=_failing_connect(ConnectionRefusedError())
    )
    with stopped, pytest.raises(NotReachableError) as down:
        stopped.status()
    tls_only = b"-ERR this server takes clients with TLS only\r\n"
    with scripted_client(tls_only) as (client, _), pytest.raises(NotReachableError) as running:
        client.status()

    assert (
        is_error_from_running_server(down.value),
        is_error_from_running_server(running.value),
    ) == (False, True)
