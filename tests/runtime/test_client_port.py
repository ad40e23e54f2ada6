"""
The server's Redis port: order of replies, disconnects, timeouts, limits, backups and watches.

The default state machine of these tests is a single register, so GET and SET need no key.
"""

import json

import pytest
from harness.virtual.clients import FakeTransport, request
from harness.virtual.cluster import Cluster
from harness.virtual.manual_server import ManualServer
from tests.chain.support import ManualReplica, link_with_updates, stored_state

from multipaxos.chain.effects import Changes
from multipaxos.chain.links import (
    NOT_PROPOSED,
    Chosen,
    Outcome,
    Refused,
    RequestID,
    Snapshot,
    Unknown,
    Update,
    busy_refusal,
)
from multipaxos.configuration.address import Address
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.proxy_protocol import Answer
from multipaxos.front_end.port import idle_timeout, read_throttle
from multipaxos.front_end.port.read_throttle import READ_AHEAD_BYTES
from multipaxos.front_end.requests.interface import must_split_pipeline
from multipaxos.front_end.role import Role
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.maps import Map
from multipaxos.machines.state_machine import Result
from multipaxos.machines.texts import value_from_bytes
from multipaxos.runtime.node.requests.admission import STATE_EXCEEDS_MEMORY
from multipaxos.runtime.ports import StorageError
from multipaxos.runtime.serving.backups import BACKUP_IDLE_SECONDS_MAX, BACKUPS_MAX

CHOSEN_VALUE = Chosen(link=5, result="value")
CHOSEN_OK = Chosen(link=5, result=True)

# -- connections -----------------------------------------------------------------------------------


def test_set_and_get_are_answered_once_they_are_chosen() -> None:
    service = ManualServer()
    connection, transport = service.connect()

    connection.dataReceived(request("SET", "", "v"))
    assert transport.take() == b""
    assert service.pending_commands() == [("SET", "", "v")]
    service.answer(CHOSEN_OK)
    assert transport.take() == b"+OK\r\n"

    connection.dataReceived(request("GET"))
    assert service.pending_commands() == [("GET",)]
    service.answer(CHOSEN_VALUE)
    assert transport.take() == b"$5\r\nvalue\r\n"


@pytest.mark.parametrize("count", [1, 2 * resp.CHUNK_ITEMS_MAX])
@pytest.mark.parametrize("wants_base64", [False, True])
def test_json_has_base64_values_only_for_a_client_that_asks(
    count: int, *, wants_base64: bool
) -> None:
    """Older client libraries can decode binary values only from escape characters."""
    service = ManualServer()
    connection, transport = service.connect()
    connection.dataReceived(request("MULTIPAXOS", "PACKED") if wants_base64 else b"")

    connection.dataReceived(request("MULTIPAXOS", "PROPOSE", "c", "1", "0", "GET"))
    service.answer(Chosen(link=5, result=(value_from_bytes(b"\xff"),) * count))
    for _ in range(count):
        service.clock.advance(0)

    encoded = '"\\u0000mpx64:/w=="' if wants_base64 else '"\U0010ffff"'
    assert transport.take().endswith(f"[{','.join([encoded] * count)}]\r\n".encode())


@pytest.mark.parametrize(
    "outcome, code, template",
    [
        (
            STATE_EXCEEDS_MEMORY,
            "NO_MEMORY",
            (
                "REFUSED{} this server's memory has no room for a larger state: delete keys, or "
                "give it more"
            ),
        ),
        (busy_refusal("7 wait"), "BUSY", "REFUSED{} busy: 7 wait"),
        (
            NOT_PROPOSED,
            "NOT_PROPOSED",
            (
                "UNKNOWN{} it waited so long that servers may have forgotten it; this time it "
                "was not proposed"
            ),
        ),
    ],
)
@pytest.mark.parametrize("wants_codes", [False, True])
def test_errors_have_codes_only_for_a_client_that_asks(
    outcome: Outcome, code: str, template: str, *, wants_codes: bool
) -> None:
    """Older client libraries decide whether to retry by matching these exact messages."""
    service = ManualServer()
    connection, transport = service.connect()
    connection.dataReceived(request("MULTIPAXOS", "CODES") if wants_codes else b"")
    transport.take()

    connection.dataReceived(request("MULTIPAXOS", "PROPOSE", "c", "1", "0", "GET"))
    service.answer(outcome)

    suffix = f":{code}" if wants_codes else ""
    assert transport.take().decode() == f"-{template.format(suffix)}\r\n"


def test_hello_to_the_right_server_is_answered() -> None:
    service = ManualServer()
    connection, transport = service.connect()

    connection.dataReceived(request("MULTIPAXOS", "HELLO", "main", "A") + request("PING"))
    connection.dataReceived(request("MULTIPAXOS", "HELLO"))

    # The reply to HELLO is the number of the link in progress.
    assert transport.take() == b":7\r\n+PONG\r\n:7\r\n"


@pytest.mark.parametrize("cluster, uid", [("other", "A"), ("main", "B"), ("MAIN", "A")])
def test_hello_to_the_wrong_server_closes_the_connection(cluster: str, uid: str) -> None:
    service = ManualServer()
    connection, transport = service.connect()

    connection.dataReceived(request("MULTIPAXOS", "HELLO", cluster, uid) + request("SET", "", "v"))
    connection.dataReceived(request("SET", "", "v"))

    assert transport.take() == b"-OTHER server A of cluster main\r\n"
    assert transport.closed == "after writing"
    assert service.pending == []


def test_requests_of_a_connection_run_one_at_a_time() -> None:
    service = ManualServer()
    connection, transport = service.connect()

    connection.dataReceived(request("SET", "", "a"))
    connection.dataReceived(request("SET", "", "b") + request("PING"))
    assert [command for _, command in service.pending] == [("SET", "", "a")]
    first, _ = service.pending[0]
    service.answer(CHOSEN_OK)
    assert transport.take() == b"+OK\r\n"
    ((second, command),) = service.pending
    assert command == ("SET", "", "b")
    assert (second.client, second.sequence) == (first.client, first.sequence + 1)
    service.answer(CHOSEN_OK)

    assert transport.take() == b"+OK\r\n+PONG\r\n"


@pytest.mark.slow
def test_immediate_answers_do_not_recurse_in_a_long_pipeline() -> None:
    service = ManualServer()
    service.immediate_outcome = Chosen(link=5, result=None)
    connection, transport = service.connect()
    with_id = request("MULTIPAXOS", "PROPOSE", "c", "7", "3", "GET")

    connection.dataReceived(with_id * 5000 + request("GET") * 5000)

    assert transport.take() == b"*2\r\n:5\r\n$4\r\nnull\r\n" * 5000 + b"$-1\r\n" * 5000


@pytest.mark.parametrize(
    "outcome, reply",
    [
        (CHOSEN_VALUE, b'*2\r\n:5\r\n$7\r\n"value"\r\n'),
        (Chosen(link=0, result=None), b"*2\r\n:0\r\n$4\r\nnull\r\n"),
        (Refused(reason="no\r\n+OK"), b"-REFUSED no  +OK\r\n"),
        (Unknown(reason="who knows"), b"-UNKNOWN who knows\r\n"),
    ],
)
def test_a_request_with_an_id_gets_its_link_and_result(outcome: Outcome, reply: bytes) -> None:
    service = ManualServer()
    connection, transport = service.connect()

    connection.dataReceived(request("MULTIPAXOS", "PROPOSE", "c", "7", "3", "set", "", "v"))
    assert service.since == 3
    assert service.pending[0] == (RequestID("c", 7), ("SET", "", "v"))
    service.answer(outcome)

    assert transport.take() == reply


def test_two_connections_may_wait_for_one_request() -> None:
    service = ManualServer()
    first, first_transport = service.connect()
    second, second_transport = service.connect()
    propose = request("MULTIPAXOS", "PROPOSE", "c", "7", "0", "GET")

    first.dataReceived(propose)
    second.dataReceived(propose)
    service.answer(CHOSEN_VALUE)

    assert first_transport.take() == second_transport.take() != b""


def test_the_answer_for_a_disconnected_client_is_dropped() -> None:
    service = ManualServer()
    connection, transport = service.connect()
    connection.dataReceived(request("SET", "", "v"))

    connection.connectionLost()
    service.answer(CHOSEN_VALUE)

    assert transport.take() == b""
    assert not service.port.connections
    assert not service.stop_and_list_timers()


def test_a_half_closed_connection_gets_all_its_replies() -> None:
    """As with ``printf ... | nc -N``: everything sent is answered before the close."""
    service = ManualServer()
    connection, transport = service.connect()
    connection.dataReceived(request("SET", "", "a") * 200 + request("PING") + request("GET")[:-1])

    connection.readConnectionLost()
    assert transport.is_open()
    service.answer(Chosen(link=5, result=(True,) * 128))
    assert transport.is_open()
    service.answer(Chosen(link=6, result=(True,) * 72))

    assert transport.take() == b"+OK\r\n" * 200 + b"+PONG\r\n"
    assert transport.closed == "after writing"
    assert service.withdrawn == []


def test_a_half_closed_connection_without_a_request_is_closed() -> None:
    service = ManualServer()
    idle, idle_transport = service.connect()
    watching, watching_transport = service.connect()
    # The stream of changes starts at a position: a link, and the index of a change in it.
    watching.dataReceived(request("MULTIPAXOS", "WATCH", "7", "0"))
    service.clock.advance(0)

    idle.readConnectionLost()
    watching.readConnectionLost()

    assert (idle_transport.closed, watching_transport.closed) == ("after writing",) * 2


def test_unread_replies_survive_a_half_close() -> None:
    service = ManualServer()
    connection, transport = service.connect()
    connection.pauseProducing()
    connection.dataReceived(request("PING"))

    connection.readConnectionLost()
    assert transport.is_open()
    connection.resumeProducing()

    assert transport.take() == b"+PONG\r\n"
    assert transport.closed == "after writing"


@pytest.mark.parametrize("ending", ["the stream", "the connection"])
def test_a_request_is_withdrawn_when_its_client_gives_up(ending: str) -> None:
    """Otherwise the abandoned request would run in addition to each retry."""
    service = ManualServer()
    connection, transport = service.connect()
    connection.dataReceived(request("SET", "", "v"))
    ((request_id, _),) = service.pending
    service.clock.advance(read_throttle.HALF_CLOSE_ABORT_SECONDS)

    if ending == "the stream":
        connection.readConnectionLost()
        assert transport.closed == "at once"
    connection.connectionLost()

    assert service.withdrawn == [request_id]


def test_a_request_with_an_id_outlives_its_connection() -> None:
    """The client may ask for the outcome on another connection."""
    service = ManualServer()
    connection, _ = service.connect()
    connection.dataReceived(request("MULTIPAXOS", "PROPOSE", "c", "7", "0", "SET", "", "v"))

    connection.connectionLost()

    assert service.withdrawn == []


CLUSTERDOWN_REPLY = b"-CLUSTERDOWN not done: too few servers answer to decide anything\r\n"


def test_without_a_majority_a_request_is_refused_at_once() -> None:
    service = ManualServer()
    service.lose_majority()
    connection, transport = service.connect()

    connection.dataReceived(request("SET", "", "v") * 2 + request("PING") + request("GET"))

    assert transport.take() == CLUSTERDOWN_REPLY * 2 + b"+PONG\r\n" + CLUSTERDOWN_REPLY
    assert service.pending == []
    service.server.connectivity.why_cut_off = None
    connection.dataReceived(request("GET"))
    service.answer(CHOSEN_VALUE)
    assert transport.take() == b"$5\r\nvalue\r\n"


def test_losing_the_majority_ends_waiting_requests() -> None:
    """A write gets UNKNOWN, because it may still be chosen; a read is refused."""
    service = ManualServer()
    writer, writes = service.connect()
    reader, reads = service.connect()
    proposer, proposals = service.connect()
    writer.dataReceived(request("SET", "", "a") + request("GET"))
    reader.dataReceived(request("GET"))
    proposer.dataReceived(request("MULTIPAXOS", "PROPOSE", "c", "7", "0", "GET"))
    request_ids = [request_id for request_id, _ in service.pending]

    service.lose_majority()
    service.clock.advance(0)

    reason = b"too few servers answer to decide anything"
    assert writes.take() == b"-UNKNOWN %b\r\n" % reason * 2
    assert reads.take() == CLUSTERDOWN_REPLY
    assert proposals.take() == b"", "a request with an id can be retried, so it keeps waiting"
    assert sorted(service.withdrawn) == sorted(request_ids[:2])


def test_a_requests_latency_and_outcome_are_recorded() -> None:
    service = ManualServer()
    connection, _ = service.connect()

    propose = request("MULTIPAXOS", "PROPOSE", "c", "7", "0", "GET")
    connection.dataReceived(request("PING") + propose)
    service.clock.advance(2)
    service.answer(CHOSEN_VALUE)

    assert service.reported_to_metrics == [([("GET",)], Chosen, 2)]


@pytest.mark.parametrize("ending", ["the client leaves", "the server stops", "it takes too long"])
def test_a_call_whose_connection_ends_is_counted_once_as_unknown(ending: str) -> None:
    service = ManualServer()
    connection, _ = service.connect()
    connection.dataReceived(request("MULTIPAXOS", "PROPOSE", "c", "7", "0", "GET"))

    match ending:
        case "the server stops":
            service.port.close()
        case "it takes too long":
            service.clock.advance(idle_timeout.ANSWER_SECONDS_MAX)
    counted_before = [kind for _, kind, _ in service.reported_to_metrics]
    connection.connectionLost()
    service.answer(CHOSEN_VALUE)

    counted_after = [kind for _, kind, _ in service.reported_to_metrics]
    assert counted_after == [Unknown]
    assert counted_before == (counted_after if ending != "the client leaves" else [])


def test_status_and_history_are_answered_locally(monkeypatch: pytest.MonkeyPatch) -> None:

    def fail(_count: int) -> None:
        raise StorageError("the history is damaged")

    cluster = Cluster(uids="A")
    client = cluster.connect()
    for number in range(4):
        client.ask("SET", "", number)
    link = cluster.server.instance  # The link in progress.

    assert json.loads(client.ask("MULTIPAXOS", "STATUS"))["uid"] == "A"
    assert len(json.loads(client.ask("MULTIPAXOS", "HISTORY", 3))) == 3
    monkeypatch.setattr(cluster.server.storage, "history", fail)
    assert client.ask("MULTIPAXOS", "HISTORY", 3) == "-ERR the history is damaged"
    assert cluster.server.instance == link


def test_members_are_listed_locally_and_changed_through_the_chain(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    service = ManualServer()
    monkeypatch.setattr(service.server, "members", lambda *, probes_peers: f"[{probes_peers}]")
    connection, transport = service.connect()

    connection.dataReceived(request("MULTIPAXOS", "MEMBERS"))
    connection.dataReceived(request("MULTIPAXOS", "members", "check"))
    assert transport.take() == b"$7\r\n[False]\r\n$6\r\n[True]\r\n"

    # "3" is the link of the last membership change that the operator has seen.
    connection.dataReceived(request("MULTIPAXOS", "MEMBERS", "remove", "3", "B"))
    assert service.pending_commands() == [("MULTIPAXOS", "MEMBERS", "REMOVE", "3", "B")]


def test_recover_requires_the_name_of_the_current_chain() -> None:
    cluster = Cluster()
    client = cluster.connect()
    old = cluster.server.replica.chain_id
    cluster.stop("BC")

    refusal = client.ask("MULTIPAXOS", "RECOVER", "other")
    assert refusal == f"-REFUSED server A keeps chain {old}, not other"
    assert client.ask("MULTIPAXOS", "RECOVER", old, "CODES").startswith("-REFUSED:BUSY ")
    # Clients up to release 0.8 enable error codes, but still match this refusal by its text.
    client.ask("MULTIPAXOS", "CODES")
    refusal = client.ask("MULTIPAXOS", "RECOVER", old)
    assert refusal.startswith("-REFUSED it asks the other members first")
    while (reply := client.ask("MULTIPAXOS", "RECOVER", old)).startswith("-REFUSED"):
        assert cluster.reactor.seconds() < 60, reply
        cluster.run(1)
    assert reply == cluster.server.replica.chain_id != old


def test_quit_ends_the_connection() -> None:
    service = ManualServer()
    connection, transport = service.connect()

    connection.dataReceived(request("QUIT") + request("PING"))

    assert transport.take() == b"+OK\r\n"
    assert transport.closed == "after writing"


def test_a_protocol_error_is_reported_and_closes_the_connection() -> None:
    service = ManualServer()
    connection, transport = service.connect()

    connection.dataReceived(request("PING") + b"*1\r\n!" + request("PING"))

    assert transport.take() == b"+PONG\r\n-ERR Protocol error: expected '$', got '!'\r\n"
    assert transport.closed == "after writing"


@pytest.mark.parametrize(
    "arguments, excess",
    [
        (
            ["SET", "", "x" * 3_000_000],
            "3000000 bytes in one argument, and 2097152 is the most: raise limits.value_bytes_max",
        ),
        (["WATCH", *["k"] * 16_385], "16385 arguments, and 16384 is the most: send it in parts"),
    ],
    ids=["SET of 3 MB", "WATCH of many keys"],
)
def test_an_oversized_request_is_refused_without_closing_the_connection(
    arguments: list[str], excess: str
) -> None:
    service = ManualServer(value_bytes_max=2 * 2**20)
    connection, transport = service.connect()

    connection.dataReceived(request(*arguments) + request("PING"))

    service.cluster.run()

    expected = f"-REFUSED the request is too large: it has {excess}\r\n+PONG\r\n"
    assert transport.take() == expected.encode()
    assert transport.is_open()
    assert service.pending == []


def test_a_connection_beyond_the_limit_is_refused_with_an_error() -> None:
    service = ManualServer(connections_max=1)
    first, _ = service.connect()
    rejected = service.port.buildProtocol(None)
    transport = FakeTransport()

    rejected.makeConnection(transport)  # type: ignore[no-untyped-call]

    assert transport.take() == b"-ERR max number of clients reached\r\n"
    assert transport.closed == "after writing"
    first.connectionLost()
    service.connect()


def test_an_idle_client_stays_connected_unless_it_has_unread_replies() -> None:
    service = ManualServer()
    _, idle = service.connect()
    connection, not_reading = service.connect()
    connection.pauseProducing()

    service.clock.pump([idle_timeout.IDLE_SECONDS_MAX] * 3)

    assert (idle.closed, not_reading.closed) == (None, "at once")


def test_an_unfinished_request_times_out() -> None:
    service = ManualServer()
    idle_connection, idle = service.connect()
    idle_connection.dataReceived(b"*1\r\n")
    waiting_connection, waiting = service.connect()
    waiting_connection.dataReceived(request("GET"))

    service.clock.advance(idle_timeout.IDLE_SECONDS_MAX)
    assert idle.closed == "at once"
    assert waiting.closed is None
    # Further input does not extend the deadline for the answer.
    waiting_connection.dataReceived(request("PING"))
    left_seconds = idle_timeout.ANSWER_SECONDS_MAX - idle_timeout.IDLE_SECONDS_MAX
    service.clock.advance(left_seconds - 1)
    assert waiting.closed is None
    service.clock.advance(1)
    assert waiting.closed == "at once"


def test_the_idle_timeout_restarts_after_an_answer() -> None:
    service = ManualServer()
    connection, transport = service.connect()

    for waits_seconds in (idle_timeout.ANSWER_SECONDS_MAX - 1, 2):
        service.clock.advance(idle_timeout.IDLE_SECONDS_MAX - 1)
        connection.dataReceived(request("GET"))
        service.clock.advance(waits_seconds)
        service.answer(CHOSEN_VALUE)
    connection.dataReceived(b"*1\r\n")
    service.clock.advance(idle_timeout.IDLE_SECONDS_MAX - 1)
    assert transport.is_open()
    service.clock.advance(1)

    assert transport.closed == "at once"


def test_client_that_does_not_read_is_not_served() -> None:
    """Reading must continue: redis-py sends a whole pipeline before it reads the first reply."""
    service = ManualServer()
    connection, transport = service.connect()

    connection.pauseProducing()
    connection.dataReceived(request("PING") + request("GET") + b" " * READ_AHEAD_BYTES)
    assert (transport.take(), transport.is_reading()) == (b"", True)
    connection.resumeProducing()

    assert transport.take() == b"+PONG\r\n"


def test_client_that_only_sends_is_evicted() -> None:
    service = ManualServer()
    connection, transport = service.connect()
    connection.port.memory_budget.bytes_max = 100_000

    connection.pauseProducing()
    connection.dataReceived(request("PING") * 10_000)
    service.clock.advance(0)

    assert transport.closed == "at once"


def test_reading_pauses_when_too_much_input_is_buffered() -> None:
    """A client that keeps sending cannot fill the memory."""
    service = ManualServer()
    connection, transport = service.connect()
    connection.dataReceived(request("GET"))
    assert transport.is_reading()

    connection.dataReceived(request("GET", "x" * 1000) * (READ_AHEAD_BYTES // 1000))
    assert not transport.is_reading()
    service.answer(CHOSEN_VALUE)

    assert transport.is_reading()


def test_any_request_resets_the_idle_timeout() -> None:
    service = ManualServer()
    connection, transport = service.connect()

    for _ in range(3):
        service.clock.advance(idle_timeout.IDLE_SECONDS_MAX - 1)
        connection.dataReceived(request("PING"))
    assert transport.is_open()
    # Only a request's first bytes reset the timeout, or a slow sender could stay forever.
    for part in (b"*1\r\n", b"$4\r\n"):
        service.clock.advance(idle_timeout.IDLE_SECONDS_MAX - 1)
        connection.dataReceived(part)
    assert transport.is_open()
    service.clock.advance(1)

    assert transport.closed == "at once"
    connection.connectionLost()
    assert not service.stop_and_list_timers()


def test_a_graceful_close_answers_pending_requests() -> None:
    service = ManualServer()
    requester, waiting = service.connect()
    _, idle = service.connect()
    requester.dataReceived(request("SET", "", "x") + request("PING"))

    service.port.close_gracefully()
    closed = [idle.closed, waiting.closed]
    service.answer(Chosen(link=7, result=True))

    assert closed == ["after writing", None]
    assert waiting.take() == b"+OK\r\n+PONG\r\n"
    assert waiting.closed == "after writing"


def test_closing_the_port_closes_all_connections() -> None:
    service = ManualServer()
    _, first = service.connect()
    _, second = service.connect()

    service.port.close()

    assert (first.closed, second.closed) == ("at once", "at once")


# -- Redis compatibility ---------------------------------------------------------------------------


def test_a_client_is_served_only_after_authentication() -> None:
    service = ManualServer(password="sesame")
    connection, transport = service.connect()

    connection.dataReceived(request("GET") + request("AUTH", "wrong") + request("GET"))
    assert service.pending == []
    assert transport.take() == (
        b"-NOAUTH Authentication required.\r\n"
        b"-WRONGPASS invalid username-password pair or user is disabled.\r\n"
        b"-NOAUTH Authentication required.\r\n"
    )
    connection.dataReceived(request("AUTH", "sesame") + request("MULTIPAXOS", *["x"] * 11))
    connection.dataReceived(request("GET"))

    assert transport.take() == b"+OK\r\n-ERR unknown subcommand 'x'.\r\n"
    assert service.pending_commands() == [("GET",)]


def test_a_large_request_before_authentication_is_not_read() -> None:
    """An unauthenticated client cannot make the server buffer much."""
    service = ManualServer(password="sesame")
    connection, transport = service.connect()

    connection.dataReceived(b"*2\r\n$4\r\nAUTH\r\n$1000000\r\n")

    assert transport.take() == b"-ERR Protocol error: unauthenticated bulk length\r\n"
    assert transport.closed == "after writing"


def test_the_password_is_not_recorded() -> None:
    service = ManualServer(password="sesame")
    connection, _ = service.connect()

    connection.dataReceived(request("AUTH", "sesame") + request("GET"))
    service.answer(CHOSEN_VALUE)

    assert service.reported_to_metrics == [([("GET",)], Chosen, 0)]
    assert "sesame" not in repr(connection.request_input.client_state)
    assert "sesame" not in repr(service.port.command_config)


def test_a_connection_may_change_its_protocol() -> None:
    service = ManualServer()
    connection, transport = service.connect()

    connection.dataReceived(request("HELLO", "3"))
    assert transport.take().startswith(b"%7\r\n$6\r\nserver\r\n$5\r\nredis\r\n")
    connection.dataReceived(request("GET"))
    service.answer(Chosen(link=5, result=None))
    assert transport.take() == b"_\r\n"
    connection.dataReceived(request("RESET") + request("CLIENT", "GETNAME"))

    assert transport.take() == b"+RESET\r\n$-1\r\n"


def test_connections_have_ids_and_addresses() -> None:
    service = ManualServer()
    service.connect()
    connection, transport = service.connect()

    connection.dataReceived(request("CLIENT", "INFO"))

    assert b"id=2 addr=127.0.0.1:50000 laddr=127.0.0.1:7001 " in transport.take()


def test_client_list_shows_each_clients_last_command_and_idle_time() -> None:
    """An unknown command name must not be able to forge a field."""
    service = ManualServer()
    (idle, _), (malformed, _), (requester, transport) = (service.connect() for _ in range(3))
    service.clock.advance(5)
    idle.dataReceived(request("PING"))
    malformed.dataReceived(request("a user=b"))
    service.clock.pump([100] * 7)

    requester.dataReceived(request("CLIENT", "LIST"))

    listed = transport.take()
    for fields in (b"idle=700 cmd=ping", b"idle=700 cmd=NULL", b"idle=0 cmd=client|list"):
        assert b" age=705 %b " % fields in listed


def test_role_and_info_come_from_the_server(monkeypatch: pytest.MonkeyPatch) -> None:
    service = ManualServer(connections_max=2)
    role = Role(link=6, master=Address(host="127.0.0.1", port=7002), master_has_lease=True)
    monkeypatch.setattr(service.server, "role", lambda: role)
    connection, transport = service.connect()
    service.connect()
    service.port.buildProtocol(None)

    connection.dataReceived(request("ROLE"))
    assert transport.take().startswith(b"*5\r\n$5\r\nslave\r\n$9\r\n127.0.0.1\r\n:7002\r\n")
    connection.dataReceived(request("INFO"))

    info = transport.take().decode()
    for line in (
        "# Server",
        "tcp_port:7001",
        "connected_clients:2",
        "maxclients:2",
        "total_connections_received:2",
        "rejected_connections:1",
        "total_commands_processed:2",
    ):
        assert f"{line}\r\n" in info


@pytest.mark.parametrize(
    "words",
    [
        ("SET", "colour"),
        ("set", "é"),
        ("CAS", "colour"),
        ("CAS", "colour", "blue"),
        ("MULTIPAXOS", "PROPOSE", "c", "7", "3", "SET", "colour"),
        ("TRANSACTION", "3", "SET", "a", "b", "2", "SET", "colour"),
    ],
)
def test_a_write_that_lacks_its_value_is_refused_before_it_is_proposed(words: list[str]) -> None:
    service = ManualServer()
    connection, transport = service.connect()

    connection.dataReceived(request(*words))

    reply = transport.take()
    assert reply.startswith(b"-ERR wrong number of arguments for")
    assert b'give "" as its key' in reply
    assert service.pending_commands() == []


def test_inline_commands_are_served() -> None:
    service = ManualServer()
    connection, transport = service.connect()

    connection.dataReceived(b"ping\r\nSET '' 'two words'\r\n")

    assert transport.take() == b"+PONG\r\n"
    assert service.pending_commands() == [("SET", "", "two words")]


def test_stale_reads_are_answered_locally() -> None:
    cluster = Cluster()
    client = cluster.connect()
    client.ask("SET", "", "v")
    cluster.stop("BC")

    assert client.ask("MULTIPAXOS", "STALE", "get") == [cluster.server.instance - 1, '"v"']


# -- backups ---------------------------------------------------------------------------------------


def test_a_backup_is_a_snapshot_at_one_link() -> None:
    service = ManualServer()
    replica = ManualReplica(
        state=stored_state(snapshot=Snapshot(value=Map({"a": "1"}))), machine=Dictionary()
    )
    service.server.replica = replica.replica
    connection, transport = service.connect()

    connection.dataReceived(request("MULTIPAXOS", "BACKUP"))
    service.answer(Chosen(link=1, result=()))
    assert transport.take() == b":1\r\n"
    connection.dataReceived(request("MULTIPAXOS", "BACKUP", "NEXT"))
    assert transport.take() == b"$-1\r\n"  # Link 1 is not known here yet.

    replica.replica.learn_link(link_with_updates(write_to("b")))
    connection.dataReceived(request("MULTIPAXOS", "BACKUP", "NEXT"))
    assert b'"link":1,' in transport.take()
    replica.replica.learn_link(link_with_updates(write_to("c")))
    connection.dataReceived(request("MULTIPAXOS", "BACKUP", "NEXT") * 2)

    entries, end = transport.take().split(b"\r\n", 1)[1].split(b"\r\n", 1)
    assert sorted(entries.splitlines()) == [b'["a","1"]', b'["b","1"]']
    assert end == b"$0\r\n\r\n"


def test_a_stale_backup_needs_no_majority_and_is_marked() -> None:
    service = ManualServer()
    connection, transport = service.connect()

    service.server.replica = ManualReplica(empty_disk=True).replica
    connection.dataReceived(request("MULTIPAXOS", "BACKUP", "STALE"))
    assert transport.take() == b"-REFUSED this server has no state\r\n"

    service.server.replica = ManualReplica().replica
    connection.dataReceived(request("MULTIPAXOS", "BACKUP", "STALE"))
    connection.dataReceived(request("MULTIPAXOS", "BACKUP", "NEXT"))
    assert b'"possibly_behind":1' in transport.take()


def test_open_backups_are_limited_and_abandoned_ones_are_released() -> None:
    """Each open backup keeps a snapshot in memory."""
    service = ManualServer()
    service.server.replica = ManualReplica().replica
    connections = [service.connect() for _ in range(BACKUPS_MAX + 1)]

    for connection, _ in connections[:-1]:
        connection.dataReceived(request("MULTIPAXOS", "BACKUP"))
        service.answer(CHOSEN_VALUE)
    last, transport = connections[-1]
    last.dataReceived(request("MULTIPAXOS", "BACKUP"))
    assert transport.take() == b"-REFUSED busy: 4 backups are being taken\r\n"

    service.clock.advance(BACKUP_IDLE_SECONDS_MAX - 1)
    for connection, _ in connections:
        connection.dataReceived(request("PING"))
    service.clock.advance(1)
    connections[0][0].dataReceived(request("MULTIPAXOS", "BACKUP", "NEXT"))
    assert connections[0][1].take().endswith(b"-ERR no backup was begun on this connection\r\n")
    last.dataReceived(request("MULTIPAXOS", "BACKUP"))
    service.answer(CHOSEN_VALUE)
    assert transport.take() == b"+PONG\r\n:5\r\n"


def write_to(key: str) -> Update:
    return Update(request_id=RequestID(f"c-{key}", 1), command=("SET", key, "1"), since=1)


# -- long lists ------------------------------------------------------------------------------------


@pytest.mark.parametrize("items", [("text",), ("é", 7, None), (("a", "b"),)], ids=str)
@pytest.mark.parametrize("has_request_id", [False, True])
def test_long_list_is_encoded_in_chunks(items: tuple[Result, ...], *, has_request_id: bool) -> None:
    service = ManualServer()
    connection, transport = service.connect()
    result = items * resp.CHUNK_ITEMS_MAX * 2
    command = ("MULTIPAXOS", "PROPOSE", "client", "1", "0", "GET") if has_request_id else ("GET",)
    expected = resp.link_and_result(5, result) if has_request_id else resp.Encoding().result(result)

    connection.dataReceived(request(*command) + request("PING"))
    service.answer(Chosen(link=5, result=result))

    assert transport.take() == expected + b"+PONG\r\n"


def test_list_is_not_encoded_for_a_client_that_is_gone() -> None:
    service = ManualServer()
    connection, transport = service.connect()
    connection.dataReceived(request("GET"))
    request_id, _ = service.pending.pop()

    (on_outcome,) = service.callbacks.pop(request_id)
    on_outcome(Chosen(link=5, result=("text",) * resp.CHUNK_ITEMS_MAX * 2))
    connection.abort()
    service.clock.advance(0)

    assert transport.take() == b""


# -- watchers --------------------------------------------------------------------------------------


def test_watchers_are_notified_later_and_get_batched_changes() -> None:
    service = ManualServer()
    watchers = [service.connect() for _ in range(6)]
    for connection, transport in watchers:
        connection.dataReceived(request("MULTIPAXOS", "WATCH", "7", "0", "k"))
        service.clock.advance(0)
        assert transport.take() == b"+OK\r\n"

    for link in (8, 9):
        service.server.change_log.record(Changes(link=link, changes=(("k", str(link)),)))
    assert [transport.take() for _, transport in watchers] == [b""] * 6
    watchers[1][0].abort()
    service.clock.advance(0)

    change_counts = [transport.take().count(b"change") for _, transport in watchers]
    assert change_counts == [2, 0, 2, 2, 2, 2]
    service.server.change_log.record(Changes(link=10, changes=(("k", "10"),)))
    service.clock.advance(0)
    assert watchers[0][1].take().count(b"change") == 1


def test_an_out_of_memory_error_makes_a_proxy_split_its_batch() -> None:
    answer = Answer.from_outcome(1, STATE_EXCEEDS_MEMORY)

    assert must_split_pipeline(answer.outcome())
    assert must_split_pipeline(STATE_EXCEEDS_MEMORY)
