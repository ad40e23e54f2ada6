"""
Pipelining: commands that arrive together on one connection are proposed as one request.

That request is a PIPELINE command (READS if all are reads), in which each command is preceded by
its length.

The default state machine of these tests is a single register, so GET and SET need no key.
"""

import pytest
from harness.virtual.clients import request
from harness.virtual.manual_server import ManualServer

from multipaxos.chain.links import Chosen, Code, Outcome, Refused, Unknown
from multipaxos.front_end.commands.resp import RESULT_LOST_ERROR
from multipaxos.machines import pipelines
from multipaxos.machines.execution.pipelined import PipelinedMachine
from multipaxos.machines.pipelines import PIPELINE_CHARACTERS_MAX, PIPELINE_COMMANDS_MAX
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import Command, Failure
from multipaxos.machines.texts.sizes import RESULT_TOO_LARGE

SET_A = request("SET", "", "a")
SET_B = request("SET", "", "b")
GET = request("GET")
GET_WITH_ID = request("MULTIPAXOS", "PROPOSE", "c", "7", "3", "GET")


def chosen(*results: object) -> Chosen:
    """Return the outcome of a pipeline whose commands have these *results*."""
    return Chosen(link=5, result=results)  # type: ignore[arg-type]


def pending_commands(server: ManualServer) -> list[Command]:
    """Return the commands of the one request that waits for its answer."""
    (command,) = server.pending_commands()
    return list(pipelines.commands_of(command))


def test_requests_that_arrive_together_form_one_pipeline() -> None:
    server = ManualServer()
    connection, transport = server.connect()

    connection.dataReceived(SET_A + GET + request("CAS", "", "x", "y"))
    assert server.pending_commands() == [
        ("PIPELINE", "3", "SET", "", "a", "1", "GET", "4", "CAS", "", "x", "y")
    ]
    assert transport.take() == b""
    server.answer(chosen(True, "a", False))

    assert transport.take() == b"+OK\r\n$1\r\na\r\n$-1\r\n"


def test_a_request_that_arrives_alone_is_proposed_alone() -> None:
    server = ManualServer()
    connection, transport = server.connect()

    connection.dataReceived(SET_A)
    connection.dataReceived(SET_B)
    connection.dataReceived(GET)
    ((first, command),) = server.pending
    assert command == ("SET", "", "a")
    server.answer(chosen())
    ((second, command),) = server.pending
    assert command == ("PIPELINE", "3", "SET", "", "b", "1", "GET")
    assert (second.client, second.sequence) == (first.client, first.sequence + 1)
    transport.take()
    server.answer(chosen(True, "b"))

    assert transport.take() == b"+OK\r\n$1\r\nb\r\n"


def test_a_pipeline_of_reads_counts_as_a_read() -> None:
    """The master can answer a read locally, without a round of consensus."""
    server = ManualServer()
    connection, _ = server.connect()
    connection.dataReceived(GET * 3)
    reads = server.pending_commands()[0]
    server.answer(chosen("a", "a", "a"))
    connection.dataReceived(GET + SET_A)
    mixed = server.pending_commands()[0]

    machine = PipelinedMachine(Register())
    assert (reads, machine.is_read(reads)) == (("READS", *("1", "GET") * 3), True)
    assert not machine.is_read(mixed)


@pytest.mark.parametrize(
    "between, reply",
    [
        (request("PING"), b"+PONG\r\n"),
        (
            request("FLY"),
            b"-ERR unknown command 'FLY', with args beginning with: \r\n",
        ),
        (request("SET"), b"-ERR wrong number of arguments for 'set' command\r\n"),
        (request("CLIENT", "ID"), b":1\r\n"),
        (request("HELLO", "3", "SETNAME", "me"), None),
    ],
)
def test_a_local_command_splits_a_pipeline(between: bytes, reply: bytes | None) -> None:
    server = ManualServer()
    connection, transport = server.connect()

    connection.dataReceived(SET_A + GET + between + SET_B + GET)
    assert pending_commands(server) == [("SET", "", "a"), ("GET",)]
    server.answer(chosen(True, "a"))
    replies = transport.take()
    assert pending_commands(server) == [("SET", "", "b"), ("GET",)]
    server.answer(chosen(True, "b"))

    assert replies.startswith(b"+OK\r\n$1\r\na\r\n")
    if reply is not None:
        assert replies == b"+OK\r\n$1\r\na\r\n" + reply
    assert transport.take() == b"+OK\r\n$1\r\nb\r\n"


def test_requests_after_hello_are_answered_in_the_new_protocol() -> None:
    server = ManualServer()
    connection, transport = server.connect()

    connection.dataReceived(GET + GET + request("HELLO", "3") + GET + GET)
    server.answer(chosen(None, None))
    assert transport.take().startswith(b"$-1\r\n$-1\r\n%7\r\n")
    server.answer(chosen(None, None))

    assert transport.take() == b"_\r\n_\r\n"


def test_a_transaction_goes_through_the_chain_alone() -> None:
    server = ManualServer()
    connection, transport = server.connect()

    connection.dataReceived(SET_A + GET + request("MULTI") + SET_B + SET_B + request("EXEC") + GET)
    assert pending_commands(server) == [("SET", "", "a"), ("GET",)]
    server.answer(chosen(True, "a"))
    assert transport.take() == b"+OK\r\n$1\r\na\r\n"
    assert pending_commands(server) == [("SET", "", "b"), ("SET", "", "b")]
    server.answer(chosen(True, True))

    assert transport.take() == b"+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n+OK\r\n+OK\r\n"
    assert server.pending_commands() == [("GET",)]


@pytest.mark.parametrize(
    "arguments",
    [
        ("SUBSCRIBE", "+switch-master"),
        ("AUTH", "ann", "secret"),
        ("MULTIPAXOS", "WATCH", "7", "0"),  # Streams key changes.
        ("MULTIPAXOS", "PROPOSE", "c", "7", "0", "GET"),
        ("MULTIPAXOS", "RULES", "SET", "5", "sessions-max", "9"),  # Changes a replicated setting.
        ("MULTIPAXOS", "MEMBERS", "CHECK"),
        ("MULTIPAXOS", "HELLO", "main", "A"),
    ],
)
def test_connection_commands_are_refused_in_a_transaction(
    arguments: tuple[str, ...],
) -> None:
    server = ManualServer()
    connection, transport = server.connect()

    connection.dataReceived(request("MULTI") + request(*arguments) + SET_A + request("EXEC") + GET)

    opened, refused, queued, aborted, *_ = transport.take().split(b"\r\n")
    assert (opened, queued) == (b"+OK", b"+QUEUED")
    assert refused == b"-ERR this is not allowed in a transaction"
    assert aborted.startswith(b"-EXECABORT")
    assert server.pending_commands() == [("GET",)]


@pytest.mark.parametrize(
    "outcome, reply",
    [
        (Refused(reason="busy"), b"-REFUSED busy\r\n"),
        (Unknown(reason="lost"), b"-UNKNOWN lost\r\n"),
        (Chosen(link=5, result=Failure("ERR unknown command")), b"-ERR unknown command\r\n"),
    ],
)
def test_watch_and_exec_report_their_failures(outcome: Outcome, reply: bytes) -> None:
    server = ManualServer()
    connection, transport = server.connect()

    connection.dataReceived(request("WATCH", "k"))
    server.answer(outcome)
    assert transport.take() == reply

    connection.dataReceived(request("WATCH", "k") + request("MULTI") + SET_A + request("EXEC"))
    server.answer(Chosen(link=5, result=0))
    assert server.pending_commands()[0][:5] == ("TRANSACTION", "3", "UNWRITTEN", "6", "k")
    server.answer(outcome)
    assert transport.take().endswith(reply)


def test_a_pipeline_begins_only_after_authentication() -> None:
    server = ManualServer(password="sesame")
    connection, transport = server.connect()

    connection.dataReceived(SET_A + SET_A + request("AUTH", "sesame") + SET_B + GET)

    refused = b"-NOAUTH Authentication required.\r\n"
    assert transport.take() == 2 * refused + b"+OK\r\n"
    assert pending_commands(server) == [("SET", "", "b"), ("GET",)]


@pytest.mark.parametrize(
    "last, reply",
    [
        (request("QUIT"), b"+OK\r\n"),
        (b"*1\r\n!", b"-ERR Protocol error: expected '$', got '!'\r\n"),
    ],
)
def test_quit_and_garbage_wait_for_earlier_requests(last: bytes, reply: bytes) -> None:
    server = ManualServer()
    connection, transport = server.connect()

    connection.dataReceived(SET_A + GET + last + SET_B)
    assert transport.is_open()
    server.answer(chosen(True, "a"))

    assert transport.take() == b"+OK\r\n$1\r\na\r\n" + reply
    assert transport.closed == "after writing"
    assert server.pending == []


def test_requests_with_an_id_are_served_one_by_one() -> None:
    """Each request must keep its own id, so that the client can retry it."""
    server = ManualServer()
    connection, transport = server.connect()

    connection.dataReceived(SET_A + SET_A + GET_WITH_ID + GET_WITH_ID + SET_B + GET)
    submitted = []
    for outcome in (chosen(True, True), Chosen(link=6, result="a"), Chosen(link=6, result="a")):
        submitted += [command for _, command in server.pending]
        server.answer(outcome)
    submitted += server.pending_commands()

    assert [command[0] for command in submitted] == ["PIPELINE", "GET", "GET", "PIPELINE"]
    assert transport.take() == 2 * b"+OK\r\n" + 2 * b'*2\r\n:6\r\n$3\r\n"a"\r\n'


def test_a_pipeline_has_a_command_limit() -> None:
    server = ManualServer()
    connection, transport = server.connect()
    sent = [("SET", "", str(number)) for number in range(2 * PIPELINE_COMMANDS_MAX + 3)]

    connection.dataReceived(b"".join(request(*command) for command in sent))
    parts = []
    while server.pending:
        parts.append(pending_commands(server))
        server.answer(chosen(*[True] * len(parts[-1])))

    assert [len(part) for part in parts] == [PIPELINE_COMMANDS_MAX, PIPELINE_COMMANDS_MAX, 3]
    assert [command for part in parts for command in part] == sent
    assert transport.take() == b"+OK\r\n" * len(sent)


def test_a_pipeline_has_a_size_limit() -> None:
    server = ManualServer(value_bytes_max=10 * PIPELINE_CHARACTERS_MAX)
    connection, _ = server.connect()
    half, whole = (request("SET", "", "x" * (PIPELINE_CHARACTERS_MAX // n)) for n in (2, 1))

    connection.dataReceived(whole + half + half + half + half)
    counts = []
    while server.pending:
        counts.append(len(pending_commands(server)))
        server.answer(chosen(*[True] * counts[-1]))

    assert counts == [1, 2, 2]


@pytest.mark.parametrize(
    "outcome, reply",
    [
        (Refused(reason="busy", code=Code.BUSY), b"-REFUSED busy\r\n"),
        (Unknown(reason="who knows"), b"-UNKNOWN who knows\r\n"),
        (Chosen(link=5, result=RESULT_TOO_LARGE), RESULT_LOST_ERROR),
    ],
)
def test_a_failure_of_the_pipeline_is_reported_for_each_request(
    outcome: Outcome, reply: bytes
) -> None:
    """A client counts on one reply to each request."""
    server = ManualServer()
    connection, transport = server.connect()

    connection.dataReceived(SET_A + GET + SET_B + request("PING"))
    server.answer(outcome)

    assert transport.take() == 3 * reply + b"+PONG\r\n"


def test_a_failing_command_does_not_affect_the_others() -> None:
    server = ManualServer()
    connection, transport = server.connect()

    connection.dataReceived(SET_A + GET + SET_B)
    server.answer(chosen(True, Failure("ERR no"), True))

    assert transport.take() == b"+OK\r\n-ERR no\r\n+OK\r\n"


def test_a_disconnect_drops_the_requests_not_yet_proposed() -> None:
    server = ManualServer()
    connection, transport = server.connect()
    connection.dataReceived(SET_A + GET + GET_WITH_ID + SET_B)

    connection.connectionLost()
    server.answer(chosen(True, "a"))

    assert transport.take() == b""
    assert server.pending == []
    assert not server.port.connections
    assert not server.stop_and_list_timers()
    assert server.reported_to_metrics == [([("SET", "", "a"), ("GET",)], Unknown, 0)]


def test_info_counts_each_request_of_a_pipeline() -> None:
    server = ManualServer()
    connection, transport = server.connect()

    connection.dataReceived(SET_A + GET + SET_B + request("PING"))
    server.answer(chosen(True, "a", True))
    transport.take()
    connection.dataReceived(request("INFO", "stats"))

    assert b"total_commands_processed:5\r\n" in transport.take()


@pytest.mark.parametrize("name", ["PIPELINE", "READS", "pipeline"])
def test_clients_cannot_send_internal_pipeline_commands(name: str) -> None:
    server = ManualServer()
    connection, transport = server.connect()

    connection.dataReceived(request(name, "1", "GET"))
    connection.dataReceived(request("MULTIPAXOS", "PROPOSE", "c", "1", "0", name, "1", "GET"))
    stale_read = request("MULTIPAXOS", "STALE", name, "1", "GET")
    connection.dataReceived(stale_read)

    assert transport.take().count(b"-ERR unknown command") == 3
    assert server.pending == []


def test_a_pipelined_transaction_is_answered_in_one_write() -> None:
    """Each separate write would wake the client."""
    server = ManualServer()
    connection, transport = server.connect()

    connection.dataReceived(request("MULTI") + SET_A + GET + request("EXEC"))
    assert transport.take() == b""
    server.answer(chosen(True, "a"))

    assert transport.take() == b"+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n+OK\r\n$1\r\na\r\n"


@pytest.mark.parametrize(
    "rest, reply",
    [
        (GET, b"+QUEUED\r\n"),
        (GET[:-3], b""),
        (request("DISCARD"), b"+OK\r\n"),
        (request("QUIT"), b"+OK\r\n"),
        (b"*1\r\n+", b"-ERR Protocol error: expected '$', got '+'\r\n"),
    ],
)
def test_no_reply_waits_for_an_exec_that_has_not_come(rest: bytes, reply: bytes) -> None:
    """The client may wait for the replies before it sends EXEC."""
    connection, transport = ManualServer().connect()

    connection.dataReceived(request("MULTI") + SET_A + rest)

    assert transport.take() == b"+OK\r\n+QUEUED\r\n" + reply
