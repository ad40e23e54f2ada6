"""Pipelines at the client port: what was sent together goes through the chain as one."""

import pytest
from tests.servers.clients import request
from tests.servers.held import HeldServer

from multipaxos.chain.links import Chosen, Code, Outcome, Refused, Unknown
from multipaxos.front_end.commands.resp import LOST
from multipaxos.machines import pipelines
from multipaxos.machines.execution.pipelined import Pipelined
from multipaxos.machines.pipelines import PIPELINE_CHARACTERS_MAX, PIPELINE_COMMANDS_MAX
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import Command, Failure
from multipaxos.machines.texts.sizes import TOO_LARGE

SET_A, SET_B, GET = request("SET", "a"), request("SET", "b"), request("GET")
NAMED = request("MULTIPAXOS", "PROPOSE", "c", "7", "3", "GET")


def chosen(*results: object) -> Chosen:
    """Return the outcome of a pipeline whose commands have these *results*."""
    return Chosen(link=5, result=results)  # type: ignore[arg-type]


def waiting(service: HeldServer) -> list[Command]:
    """Return the commands of the one request that waits for its answer."""
    (command,) = service.commands()
    return list(pipelines.commands_of(command))


def test_requests_that_arrive_together_form_one_pipeline() -> None:
    """Their replies come in their order, each as if its request had come alone."""
    service = HeldServer()
    connection, transport = service.connect()

    connection.dataReceived(SET_A + GET + request("CAS", "x", "y"))
    assert service.commands() == [("PIPELINE", "2", "SET", "a", "1", "GET", "3", "CAS", "x", "y")]
    assert transport.take() == b""
    service.answer(chosen(True, "a", False))

    assert transport.take() == b"+OK\r\n$1\r\na\r\n$-1\r\n"


def test_a_request_that_came_alone_stays_alone() -> None:
    """What comes while it is in the protocol is gathered for the next turn."""
    service = HeldServer()
    connection, transport = service.connect()

    connection.dataReceived(SET_A)
    connection.dataReceived(SET_B)
    connection.dataReceived(GET)
    ((first, command),) = service.asked
    assert command == ("SET", "a")
    service.answer(chosen())
    ((second, command),) = service.asked
    assert command == ("PIPELINE", "2", "SET", "b", "1", "GET")
    assert (second.client, second.sequence) == (first.client, first.sequence + 1)
    transport.take()
    service.answer(chosen(True, "b"))

    assert transport.take() == b"+OK\r\n$1\r\nb\r\n"


def test_a_pipeline_of_reads_counts_as_a_read() -> None:
    """A master may then answer them alone; with one write among them it may not."""
    service = HeldServer()
    connection, _ = service.connect()
    connection.dataReceived(GET * 3)
    reads = service.commands()[0]
    service.answer(chosen("a", "a", "a"))
    connection.dataReceived(GET + SET_A)
    mixed = service.commands()[0]

    machine = Pipelined(Register())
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
    """Its reply comes between those of the two parts."""
    service = HeldServer()
    connection, transport = service.connect()

    connection.dataReceived(SET_A + GET + between + SET_B + GET)
    assert waiting(service) == [("SET", "a"), ("GET",)]
    service.answer(chosen(True, "a"))
    replies = transport.take()
    assert waiting(service) == [("SET", "b"), ("GET",)]
    service.answer(chosen(True, "b"))

    assert replies.startswith(b"+OK\r\n$1\r\na\r\n")
    if reply is not None:
        assert replies == b"+OK\r\n$1\r\na\r\n" + reply
    assert transport.take() == b"+OK\r\n$1\r\nb\r\n"


def test_requests_after_hello_are_answered_in_the_new_protocol() -> None:
    """Earlier requests keep the protocol in which they were sent."""
    service = HeldServer()
    connection, transport = service.connect()

    connection.dataReceived(GET + GET + request("HELLO", "3") + GET + GET)
    service.answer(chosen(None, None))
    assert transport.take().startswith(b"$-1\r\n$-1\r\n%7\r\n")
    service.answer(chosen(None, None))

    assert transport.take() == b"_\r\n_\r\n"


def test_a_transaction_goes_through_the_chain_alone() -> None:
    """The requests around it are not part of it."""
    service = HeldServer()
    connection, transport = service.connect()

    connection.dataReceived(SET_A + GET + request("MULTI") + SET_B + SET_B + request("EXEC") + GET)
    assert waiting(service) == [("SET", "a"), ("GET",)]
    service.answer(chosen(True, "a"))
    assert transport.take() == b"+OK\r\n$1\r\na\r\n"
    assert waiting(service) == [("SET", "b"), ("SET", "b")]
    service.answer(chosen(True, True))

    assert transport.take() == b"+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n+OK\r\n+OK\r\n"
    assert service.commands() == [("GET",)]


@pytest.mark.parametrize(
    "words",
    [
        ("SUBSCRIBE", "+switch-master"),
        ("AUTH", "ann", "secret"),
        ("MULTIPAXOS", "WATCH", "7", "0"),
        ("MULTIPAXOS", "PROPOSE", "c", "7", "0", "GET"),
        ("MULTIPAXOS", "RULES", "SET", "5", "sessions-max", "9"),
        ("MULTIPAXOS", "MEMBERS", "CHECK"),
        ("MULTIPAXOS", "HELLO", "main", "A"),
    ],
)
def test_connection_commands_are_refused_in_a_transaction(
    words: tuple[str, ...],
) -> None:
    """EXEC then runs nothing."""
    service = HeldServer()
    connection, transport = service.connect()

    connection.dataReceived(request("MULTI") + request(*words) + SET_A + request("EXEC") + GET)

    opened, refused, queued, aborted, *_ = transport.take().split(b"\r\n")
    assert (opened, queued) == (b"+OK", b"+QUEUED")
    assert refused == b"-ERR this is not allowed in a transaction"
    assert aborted.startswith(b"-EXECABORT")
    assert service.commands() == [("GET",)]


@pytest.mark.parametrize(
    "outcome, reply",
    [
        (Refused(reason="busy"), b"-REFUSED busy\r\n"),
        (Unknown(reason="lost"), b"-UNKNOWN lost\r\n"),
        (Chosen(link=5, result=Failure("ERR unknown command")), b"-ERR unknown command\r\n"),
    ],
)
def test_watch_and_exec_report_what_became_of_them(outcome: Outcome, reply: bytes) -> None:
    """A WATCH that has failed can be sent again."""
    service = HeldServer()
    connection, transport = service.connect()

    connection.dataReceived(request("WATCH", "k"))
    service.answer(outcome)
    assert transport.take() == reply

    connection.dataReceived(request("WATCH", "k") + request("MULTI") + SET_A + request("EXEC"))
    service.answer(Chosen(link=5, result=0))
    assert service.commands()[0][:5] == ("TRANSACTION", "3", "UNWRITTEN", "6", "k")
    service.answer(outcome)
    assert transport.take().endswith(reply)


def test_a_pipeline_begins_only_after_authentication() -> None:
    """Earlier requests are refused one by one."""
    service = HeldServer(password="sesame")
    connection, transport = service.connect()

    connection.dataReceived(SET_A + SET_A + request("AUTH", "sesame") + SET_B + GET)

    refused = b"-NOAUTH Authentication required.\r\n"
    assert transport.take() == 2 * refused + b"+OK\r\n"
    assert waiting(service) == [("SET", "b"), ("GET",)]


@pytest.mark.parametrize(
    "last, reply",
    [
        (request("QUIT"), b"+OK\r\n"),
        (b"*1\r\n!", b"-ERR Protocol error: expected '$', got '!'\r\n"),
    ],
)
def test_quit_and_garbage_wait_for_earlier_requests(last: bytes, reply: bytes) -> None:
    """The pipeline is answered first; nothing after them is served."""
    service = HeldServer()
    connection, transport = service.connect()

    connection.dataReceived(SET_A + GET + last + SET_B)
    assert transport.is_open()
    service.answer(chosen(True, "a"))

    assert transport.take() == b"+OK\r\n$1\r\na\r\n" + reply
    assert transport.closed == "after writing"
    assert service.asked == []


def test_requests_with_an_id_are_served_one_by_one() -> None:
    """Each has its own place in the chain, under its own name: so a client can ask again."""
    service = HeldServer()
    connection, transport = service.connect()

    connection.dataReceived(SET_A + SET_A + NAMED + NAMED + SET_B + GET)
    asked = []
    for outcome in (chosen(True, True), Chosen(link=6, result="a"), Chosen(link=6, result="a")):
        asked += [command for _, command in service.asked]
        service.answer(outcome)
    asked += service.commands()

    assert [command[0] for command in asked] == ["PIPELINE", "GET", "GET", "PIPELINE"]
    assert transport.take() == 2 * b"+OK\r\n" + 2 * b'*2\r\n:6\r\n$3\r\n"a"\r\n'


def test_a_pipeline_has_a_command_limit() -> None:
    """The rest goes into the next ones; none is lost, and none comes out of turn."""
    service = HeldServer()
    connection, transport = service.connect()
    sent = [("SET", str(number)) for number in range(2 * PIPELINE_COMMANDS_MAX + 3)]

    connection.dataReceived(b"".join(request(*command) for command in sent))
    parts = []
    while service.asked:
        parts.append(waiting(service))
        service.answer(chosen(*[True] * len(parts[-1])))

    assert [len(part) for part in parts] == [PIPELINE_COMMANDS_MAX, PIPELINE_COMMANDS_MAX, 3]
    assert [command for part in parts for command in part] == sent
    assert transport.take() == b"+OK\r\n" * len(sent)


def test_a_pipeline_has_a_size_limit() -> None:
    """It is proposed as soon as it reaches the limit."""
    service = HeldServer(value_bytes_max=10 * PIPELINE_CHARACTERS_MAX)
    connection, _ = service.connect()
    half, whole = (request("SET", "x" * (PIPELINE_CHARACTERS_MAX // n)) for n in (2, 1))

    connection.dataReceived(whole + half + half + half + half)
    counts = []
    while service.asked:
        counts.append(len(waiting(service)))
        service.answer(chosen(*[True] * counts[-1]))

    assert counts == [1, 2, 2]


@pytest.mark.parametrize(
    "outcome, reply",
    [
        (Refused(reason="busy", code=Code.BUSY), b"-REFUSED busy\r\n"),
        (Unknown(reason="who knows"), b"-UNKNOWN who knows\r\n"),
        (Chosen(link=5, result=TOO_LARGE), LOST),
    ],
)
def test_a_failure_of_the_pipeline_is_reported_for_each_request(
    outcome: Outcome, reply: bytes
) -> None:
    """A client counts on one reply to each request."""
    service = HeldServer()
    connection, transport = service.connect()

    connection.dataReceived(SET_A + GET + SET_B + request("PING"))
    service.answer(outcome)

    assert transport.take() == 3 * reply + b"+PONG\r\n"


def test_a_failing_command_does_not_affect_the_others() -> None:
    """As if each had come alone."""
    service = HeldServer()
    connection, transport = service.connect()

    connection.dataReceived(SET_A + GET + SET_B)
    service.answer(chosen(True, Failure("ERR no"), True))

    assert transport.take() == b"+OK\r\n-ERR no\r\n+OK\r\n"


def test_a_disconnect_drops_the_requests_not_yet_proposed() -> None:
    """The proposed pipeline continues, and is counted as unknown."""
    service = HeldServer()
    connection, transport = service.connect()
    connection.dataReceived(SET_A + GET + NAMED + SET_B)

    connection.connectionLost()
    service.answer(chosen(True, "a"))

    assert transport.take() == b""
    assert service.asked == []
    assert not service.port.connections
    assert not service.leftover_calls()
    assert service.served == [([("SET", "a"), ("GET",)], Unknown, 0)]


def test_each_request_of_a_pipeline_counts() -> None:
    """INFO tells how many requests there were, not how many links they took."""
    service = HeldServer()
    connection, transport = service.connect()

    connection.dataReceived(SET_A + GET + SET_B + request("PING"))
    service.answer(chosen(True, "a", True))
    transport.take()
    connection.dataReceived(request("INFO", "stats"))

    assert b"total_commands_processed:5\r\n" in transport.take()


@pytest.mark.parametrize("name", ["PIPELINE", "READS", "pipeline"])
def test_clients_cannot_send_internal_pipeline_commands(name: str) -> None:
    """They get the error for an unknown command."""
    service = HeldServer()
    connection, transport = service.connect()

    connection.dataReceived(request(name, "1", "GET"))
    connection.dataReceived(request("MULTIPAXOS", "PROPOSE", "c", "1", "0", name, "1", "GET"))
    connection.dataReceived(request("MULTIPAXOS", "STALE", name, "1", "GET"))

    assert transport.take().count(b"-ERR unknown command") == 3
    assert service.asked == []


def test_a_transaction_that_is_sent_at_once_is_answered_at_once() -> None:
    """Each reply of its own would wake the client."""
    service = HeldServer()
    connection, transport = service.connect()

    connection.dataReceived(request("MULTI") + SET_A + GET + request("EXEC"))
    assert transport.take() == b""
    service.answer(chosen(True, "a"))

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
    """The client may be waiting for it."""
    connection, transport = HeldServer().connect()

    connection.dataReceived(request("MULTI") + SET_A + rest)

    assert transport.take() == b"+OK\r\n+QUEUED\r\n" + reply
