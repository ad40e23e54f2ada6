"""What a client can make the server hold is bounded: transactions, replies, and their sum."""

import errno
import tracemalloc
from pathlib import Path
from unittest.mock import patch

import hiredis
import pytest
from harness.allocations import start_tracing
from harness.virtual.clients import FakeTransport, request
from harness.virtual.manual_server import ManualServer

from multipaxos.chain.links import Chosen
from multipaxos.front_end.commands import resp, transactions
from multipaxos.front_end.commands.actions import Propose
from multipaxos.front_end.commands.request_reader import RequestReader
from multipaxos.front_end.port import dispatch, memory_budget
from multipaxos.front_end.port.connection import ClientConnection
from multipaxos.machines.pipelines import commands_of
from multipaxos.machines.state_machine import Result
from multipaxos.machines.texts.sizes import RESULT_TOO_LARGE
from multipaxos.runtime.codec.chunked_json import to_json
from multipaxos.runtime.node.admission import PIPELINE_MUST_BE_SPLIT
from multipaxos.system.memory import Headroom, count_strings, is_out_of_memory, memory_limit_bytes
from multipaxos.thresholds import LARGE_CHARACTERS

LARGE_VALUE = "x" * 100_000
MULTI, EXEC, GET = request("MULTI"), request("EXEC"), request("GET")


def read_slowly(
    service: ManualServer, connection: ClientConnection, transport: FakeTransport
) -> None:
    """Let each write to *transport* fill its buffer."""
    write = transport.write

    def fill(data: bytes) -> None:
        write(data)
        connection.pauseProducing()

    transport.write = fill  # type: ignore[method-assign]
    service.clock.advance(0)


@pytest.mark.parametrize(
    "words",
    [
        ("SET", "k", "v" * 90),
        ("GET", "k"),
        ("ECHO", "v" * 90),
        ("INFO",),
        ("MULTIPAXOS", "STALE", "GET"),
    ],
)
def test_a_transaction_is_dropped_as_soon_as_it_is_too_large(
    words: tuple[str, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Whatever it consists of. The connection stays usable."""
    monkeypatch.setattr(transactions, "COMMAND_BYTES_MAX", 2000)
    service = ManualServer()
    connection, transport = service.connect()

    connection.dataReceived(MULTI + request(*words) * 50)
    assert transport.take().count(transactions.TOO_MUCH_QUEUED) == 1
    assert connection.request_input.client_state.queued == ()
    connection.dataReceived(EXEC + GET)

    assert transport.take().startswith(b"-EXECABORT")
    assert service.pending_commands() == [("GET",)]


def test_a_connection_watches_a_limited_number_of_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keys that it watches already count once."""
    monkeypatch.setattr(transactions, "WATCHED_KEYS_MAX", 2)
    service = ManualServer()
    connection, transport = service.connect()
    connection.dataReceived(request("WATCH", "a", "b"))
    service.answer(Chosen(link=5, result=0))

    connection.dataReceived(request("WATCH", "c") + request("WATCH", "a"))

    assert transport.take() == b"+OK\r\n-REFUSED a connection watches at most 2 keys\r\n+OK\r\n"


@pytest.mark.parametrize(
    "asked, result",
    [
        (GET * 20, (LARGE_VALUE,) * 20),
        (MULTI + GET * 20 + EXEC, (LARGE_VALUE,) * 20),
        (request("MGET", *"k" * 20), (LARGE_VALUE,) * 20),
        (GET + request("MGET", *"k" * 20), (1, (LARGE_VALUE, "é", None) * 7)),
        (
            request("MULTIPAXOS", "PROPOSE", "c", "1", "0", "MGET", "k"),
            (LARGE_VALUE, (7, LARGE_VALUE)) * 10,
        ),
    ],
    ids=["pipeline", "transaction", "list", "nested", "JSON"],
)
def test_a_large_reply_is_encoded_as_the_client_reads_it(asked: bytes, result: Result) -> None:
    """It is the same reply that a fast client gets, and the next one follows it."""
    replies: list[bytes] = []
    chunks: list[bytes] = []
    for is_slow in (False, True):
        service = ManualServer()
        connection, transport = service.connect()
        connection.dataReceived(asked + request("PING"))
        transport.take()
        if is_slow:
            read_slowly(service, connection, transport)
        service.answer(Chosen(link=5, result=result))
        chunks = []
        while chunk := transport.take():
            chunks.append(chunk)
            connection.resumeProducing()
            service.clock.advance(0)
        replies.append(b"".join(chunks))

    assert max(map(len, chunks)) < 2 * len(LARGE_VALUE)
    assert replies[0] == replies[1]
    assert replies[0].endswith(b"\r\n+PONG\r\n")


@pytest.mark.parametrize(
    "result", [(), (LARGE_VALUE,), (LARGE_VALUE, (None, (LARGE_VALUE,) * 2), "é"), (1,) * 1001]
)
def test_the_chunks_of_a_reply_add_up_to_the_whole(result: Result) -> None:
    """In Redis' form and as JSON."""
    as_json = resp.link_and_chunked_result(5, result)

    assert b"".join(resp.Encoding().chunks(result)) == resp.Encoding().result(result)
    assert resp.link_and_result(5, result) == (
        as_json if isinstance(as_json, bytes) else b"".join(as_json)
    )


@pytest.mark.parametrize(
    "asked, result",
    [
        (request("GETSET", "k", "v"), RESULT_TOO_LARGE),
        (GET + request("SET", "v"), (RESULT_TOO_LARGE, True)),
        (MULTI + request("SET", "v") + EXEC, RESULT_TOO_LARGE),
        (MULTI + request("SET", "v") + GET + EXEC, (True, RESULT_TOO_LARGE)),
    ],
)
def test_a_write_whose_result_was_lost_is_not_answered_with_err(
    asked: bytes, result: Result
) -> None:
    """ERR promises that nothing changed."""
    service = ManualServer()
    service.port.on_served = None
    connection, transport = service.connect()

    connection.dataReceived(asked)
    service.answer(Chosen(link=5, result=result))

    reply = transport.take()
    assert b"-UNKNOWN it was applied" in reply
    assert b"-ERR" not in reply


@pytest.mark.parametrize(
    "holding",
    [
        request("SET", "k", LARGE_VALUE * 3)[:-10],
        request("SET", "k", LARGE_VALUE * 3),
        MULTI + request("SET", "k", LARGE_VALUE) * 3,
    ],
    ids=["incomplete", "pending", "queued"],
)
def test_the_largest_client_is_evicted_when_the_memory_budget_is_exceeded(holding: bytes) -> None:
    """The others go on."""
    service = ManualServer(value_bytes_max=2**20)
    service.port.memory_budget.bytes_max = 450_000
    (largest, largest_transport), (other, other_transport) = service.connect(), service.connect()

    largest.dataReceived(holding)
    assert largest_transport.is_open()
    other.dataReceived(request("SET", "k", LARGE_VALUE * 2))
    service.clock.advance(0)

    assert largest_transport.closed == "at once"
    assert other_transport.is_open()
    assert "evicted_clients:1\r\n" in service.cluster.ask("INFO stats")


def test_a_long_backlog_of_requests_is_never_copied_as_a_whole() -> None:
    """A client may send hundreds of megabytes before it reads, and that copy would be a pause."""
    reader = RequestReader()
    stream = b"".join(request("SET", str(number), LARGE_VALUE) for number in range(300))
    for begin in range(0, len(stream), 2**16):
        reader.feed(stream[begin : begin + 2**16])
    assert len(reader) == len(stream)

    start_tracing()
    numbers = [int(words[1]) for words in iter(reader.next_request, None)]
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()

    assert (numbers, len(reader)) == ([*range(300)], 0)
    assert peak < len(stream) / 4


def test_a_closed_connection_releases_its_buffers() -> None:
    """The garbage collector may not come for a long time."""
    connection, _ = ManualServer(value_bytes_max=2**20).connect()
    connection.dataReceived(MULTI + (request("SET", "k", LARGE_VALUE) * 2)[:-10])

    connection.connectionLost()

    assert (len(connection.request_input), connection.request_input.client_state.queued) == (
        0,
        None,
    )


def test_unread_replies_count_until_they_are_read() -> None:
    """An idle client counts for nothing, however much it has sent."""
    service = ManualServer(value_bytes_max=2**20)
    connection, transport = service.connect()
    read_slowly(service, connection, transport)

    connection.dataReceived(request("SET", LARGE_VALUE * 2))
    service.answer(Chosen(link=5, result=LARGE_VALUE))
    assert service.port.memory_budget.used_bytes == len(transport.take())
    connection.resumeProducing()

    assert service.port.memory_budget.used_bytes == 0


@pytest.mark.parametrize("is_shared, evicted", [(True, 0), (False, 2)])
def test_the_values_behind_unread_replies_count_once(is_shared: bool, evicted: int) -> None:
    """Slow readers keep values alive that the state has replaced since."""
    service = ManualServer()
    service.port.memory_budget.bytes_max = 25 * len(LARGE_VALUE)
    values = tuple(LARGE_VALUE + str(number) for number in range(10))
    connections = []

    for _ in range(4):
        connection, transport = service.connect()
        connections.append(connection)
        read_slowly(service, connection, transport)
        connection.dataReceived(request("MGET", "k"))
        service.answer(Chosen(link=5, result=values))
        values = values if is_shared else tuple(f"{value}." for value in values)

    assert service.port.memory_budget.evicted_count == evicted
    for connection in connections:
        connection.connectionLost()
    assert service.port.memory_budget.used_bytes == 0


def test_a_large_result_is_uncharged_once_the_client_has_read_it() -> None:
    """Of a list with very many items, a sample is measured."""
    service = ManualServer()
    connection, transport = service.connect()
    connection.dataReceived(request("MGET", "k"))
    connection.pauseProducing()

    service.answer(Chosen(link=5, result=("x" * 92,) * 50_000))
    assert service.port.memory_budget.used_bytes == pytest.approx(5_000_000, rel=0.01)
    connection.resumeProducing()
    service.clock.advance(0)

    assert transport.take().startswith(b"*50000")
    assert service.port.memory_budget.used_bytes == 0


def test_a_pipeline_that_costs_too_much_is_sent_again_in_halves() -> None:
    """The client must read the first replies before the next are computed."""
    service, lengths = ManualServer(), []
    connection, transport = service.connect()

    connection.dataReceived(request("GETRANGE", "long", "0", "-1") * 100)
    for outcome in (
        PIPELINE_MUST_BE_SPLIT,
        PIPELINE_MUST_BE_SPLIT,
        Chosen(link=5, result=(1,) * 25),
    ):
        service.answer(outcome)
        lengths.append(len(commands_of(*service.pending_commands())))

    assert (lengths, transport.take()) == ([50, 25, 25], b":1\r\n" * 25)


@pytest.mark.parametrize(
    "groups, files",
    [
        ("0::/a/b\n", {"a/b/memory.max": "max\n", "a/memory.max": "5000\n"}),
        ("0::/\n", {"memory.max": "5000\n"}),
        ("5:cpu,cpuacct:/a\n4:memory:/a\n", {"memory/a/memory.limit_in_bytes": "5000\n"}),
    ],
    ids=["systemd", "container", "version 1"],
)
def test_the_memory_limit_is_read_from_the_cgroup(
    groups: str, files: dict[str, str], tmp_path: Path
) -> None:
    """Without one, the machine's memory does."""
    assert memory_limit_bytes(tmp_path / "without") > 2**20
    texts = {"proc/self/cgroup": groups} | {f"sys/fs/cgroup/{k}": v for k, v in files.items()}
    for name, text in texts.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)

    assert memory_limit_bytes(tmp_path) == 5000


def test_the_state_stops_growing_when_the_process_uses_too_much_memory() -> None:
    """Deletions make room at once, and the whole share comes back with the memory."""
    mib, used_mib = 2**20, [100]
    headroom = Headroom(400 * mib, lambda _: used_mib[-1] * mib)
    assert headroom.free_bytes(10 * mib) == 90 * mib

    used_mib.append(300)
    assert [headroom.free_bytes(size * mib) // mib for size in (50, 30, 50)] == [0, 20, 0]
    used_mib.append(200)
    assert headroom.free_bytes(50 * mib) == 50 * mib
    used_mib.append(300)

    assert headroom.free_bytes(5 * mib) == 15 * mib


def test_out_of_memory_errors_of_each_library_are_recognized() -> None:
    """None of them may be reported as a bug."""
    errors = [MemoryError(), OSError(errno.ENOMEM, ""), hiredis.ProtocolError("Out of memory")]

    assert all(map(is_out_of_memory, [*errors, RuntimeError("can't start new thread")]))
    assert not any(map(is_out_of_memory, [OSError(errno.ENOSPC, ""), RuntimeError(), None]))


def test_short_arguments_count_as_the_memory_that_they_take(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Every server would hold them. They do not make the transaction too large."""
    monkeypatch.setattr(transactions, "COMMAND_BYTES_MAX", 10_000)
    connection, transport = ManualServer().connect()

    connection.dataReceived(MULTI + request("DEL", *["ab"] * 1000))

    assert transport.take() == resp.OK + transactions.QUEUED
    assert connection.request_input.client_state.transaction_bytes > 100_000


@pytest.mark.parametrize("stays", [True, False])
def test_a_long_transaction_is_encoded_while_others_are_served(
    monkeypatch: pytest.MonkeyPatch, *, stays: bool
) -> None:
    """Its client's next request waits. If the client leaves meanwhile, nothing is proposed."""
    monkeypatch.setattr(dispatch, "LARGE_CHARACTERS", 0)
    service = ManualServer()
    connection, transport = service.connect()

    connection.dataReceived(MULTI + GET + EXEC + request("PING"))
    assert not service.pending_commands()
    if not stays:
        connection.connectionLost()
    service.clock.advance(0)

    assert service.pending_commands() == [("READS", "1", "GET")] * stays
    if stays:
        service.answer(Chosen(link=5, result=(7,)))
        assert transport.take() == b"+OK\r\n+QUEUED\r\n*1\r\n:7\r\n+PONG\r\n"


@pytest.mark.parametrize("first, factor", [("x", 1), ("😀", 11)])
def test_wide_character_strings_count_as_the_memory_that_they_take(first: str, factor: int) -> None:
    """With one emoji in each value, three transactions of 72 MB would end servers with 2 GiB."""
    connection, _ = ManualServer().connect()
    client_state = connection.request_input.client_state._replace(queued=())

    queued = transactions.queue_in_transaction(
        Propose(None, ("SET", "k", first.ljust(10_000)), client_state.encoding), client_state
    )

    assert queued.client_state.transaction_bytes // 10_000 == factor


@pytest.mark.parametrize("word", ['",', '\\",', "\\", "ab"])
def test_count_strings_ignores_quotes_and_commas_inside_strings(word: str) -> None:
    """Otherwise values full of quotes and commas end a server, and each restart of it."""
    assert count_strings(to_json([word * 200_000])) < 20
    assert count_strings(to_json([word] * 200_000)) == pytest.approx(200_000, abs=30)


def test_a_reply_with_many_lists_is_sized_without_a_full_traversal() -> None:
    """For a stream of a million entries, that would take longer than a master's lease."""
    entries = (("1-1", ("field", "value")),) * 100_000
    reply = (("stream", entries),)

    with patch.object(resp, "result_characters", wraps=resp.result_characters) as spy:
        assert not resp.fits_one_chunk(reply)
        assert resp.estimated_length(reply) > LARGE_CHARACTERS

    assert spy.call_count < 10
    assert resp.estimated_length(entries[:9]) == resp.result_characters(entries[:9])


@pytest.mark.slow
def test_a_reply_of_many_long_lists_is_estimated_from_few_items() -> None:
    """Counting each entry that XREAD finds in 100 long streams would stall for seconds."""
    entries = tuple((f"1-{number:05}", ("field", "value")) for number in range(10_000))
    reply = tuple((f"stream{number}", entries[number:] + entries[:number]) for number in range(100))
    exact, budget = (
        100 * 10_000 * (5 * 8 + 17),
        memory_budget.MemoryBudget[str](2**30, pytest.fail),
    )

    with patch.object(
        memory_budget, "_object_sizes", side_effect=memory_budget._object_sizes
    ) as spy:  # noqa: SLF001
        budget.set_unsent_result("reader", reply)

    assert spy.call_count < 2 * memory_budget.SAMPLED_ITEMS_MAX
    assert 0.9 * exact < budget.used_bytes < 1.1 * exact
