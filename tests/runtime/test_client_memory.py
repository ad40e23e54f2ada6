"""
Limits on the memory that clients can use with requests, transactions and unread replies.

All connections share one memory budget, and the largest client is evicted when it is exceeded.

The default state machine of these tests also has one value without a key, so GET and SET need none.
"""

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
from multipaxos.runtime.node.requests.admission import PIPELINE_MUST_BE_SPLIT
from multipaxos.system.memory import Headroom, count_strings, is_out_of_memory, memory_limit_bytes
from multipaxos.thresholds import LARGE_CHARACTERS

LARGE_VALUE = "x" * 100_000
MULTI = request("MULTI")
EXEC = request("EXEC")
GET = request("GET")


def read_slowly(
    server: ManualServer, connection: ClientConnection, transport: FakeTransport
) -> None:
    """Simulate a slow reader: each write to *transport* fills its buffer."""
    write = transport.write

    def fill(data: bytes) -> None:
        write(data)
        connection.pauseProducing()

    transport.write = fill  # type: ignore[method-assign]
    server.clock.advance(0)


@pytest.mark.parametrize(
    "arguments",
    [
        ("SET", "k", "v" * 90),
        ("GET", "k"),
        ("ECHO", "v" * 90),
        ("INFO",),
        ("MULTIPAXOS", "STALE", "GET"),  # A local read, without consensus.
    ],
)
def test_a_transaction_is_dropped_as_soon_as_it_is_too_large(
    arguments: tuple[str, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transactions, "COMMAND_BYTES_MAX", 2000)
    server = ManualServer()
    connection, transport = server.connect()

    connection.dataReceived(MULTI + request(*arguments) * 50)
    assert transport.take().count(transactions.TOO_MUCH_QUEUED) == 1
    assert connection.request_input.client_state.queued == ()
    connection.dataReceived(EXEC + GET)

    assert transport.take().startswith(b"-EXECABORT")
    assert server.pending_commands() == [("GET",)]


def test_a_connection_watches_a_limited_number_of_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transactions, "WATCHED_KEYS_MAX", 2)
    server = ManualServer()
    connection, transport = server.connect()
    connection.dataReceived(request("WATCH", "a", "b"))
    server.answer(Chosen(link=5, result=0))

    connection.dataReceived(request("WATCH", "c") + request("WATCH", "a"))

    assert transport.take() == b"+OK\r\n-REFUSED a connection watches at most 2 keys\r\n+OK\r\n"


@pytest.mark.parametrize(
    "requests, result",
    [
        (GET * 20, (LARGE_VALUE,) * 20),
        (MULTI + GET * 20 + EXEC, (LARGE_VALUE,) * 20),
        (request("MGET", *"k" * 20), (LARGE_VALUE,) * 20),
        (GET + request("MGET", *"k" * 20), (1, (LARGE_VALUE, "é", None) * 7)),
        (
            # Our native request (client id, sequence number, earliest link) gets a JSON reply.
            request("MULTIPAXOS", "PROPOSE", "c", "1", "0", "MGET", "k"),
            (LARGE_VALUE, (7, LARGE_VALUE)) * 10,
        ),
    ],
    ids=["pipeline", "transaction", "list", "nested", "JSON"],
)
def test_a_large_reply_is_encoded_as_the_client_reads_it(requests: bytes, result: Result) -> None:
    replies: list[bytes] = []
    chunks: list[bytes] = []
    for is_slow in (False, True):
        server = ManualServer()
        connection, transport = server.connect()
        connection.dataReceived(requests + request("PING"))
        transport.take()
        if is_slow:
            read_slowly(server, connection, transport)
        server.answer(Chosen(link=5, result=result))
        chunks = []
        while chunk := transport.take():
            chunks.append(chunk)
            connection.resumeProducing()
            server.clock.advance(0)
        replies.append(b"".join(chunks))

    assert max(map(len, chunks)) < 2 * len(LARGE_VALUE)
    assert replies[0] == replies[1]
    assert replies[0].endswith(b"\r\n+PONG\r\n")


@pytest.mark.parametrize(
    "result", [(), (LARGE_VALUE,), (LARGE_VALUE, (None, (LARGE_VALUE,) * 2), "é"), (1,) * 1001]
)
def test_the_chunks_of_a_reply_add_up_to_the_whole(result: Result) -> None:
    as_json = resp.link_and_chunked_result(5, result)

    assert b"".join(resp.Encoding().chunks(result)) == resp.Encoding().result(result)
    assert resp.link_and_result(5, result) == (
        as_json if isinstance(as_json, bytes) else b"".join(as_json)
    )


@pytest.mark.parametrize(
    "requests, result",
    [
        (request("GETSET", "k", "v"), RESULT_TOO_LARGE),
        (GET + request("SET", "", "v"), (RESULT_TOO_LARGE, True)),
        (MULTI + request("SET", "", "v") + EXEC, RESULT_TOO_LARGE),
        (MULTI + request("SET", "", "v") + GET + EXEC, (True, RESULT_TOO_LARGE)),
    ],
)
def test_a_write_whose_result_was_lost_is_not_answered_with_err(
    requests: bytes, result: Result
) -> None:
    """An ERR reply promises that nothing has changed."""
    server = ManualServer()
    server.port.on_served = None
    connection, transport = server.connect()

    connection.dataReceived(requests)
    server.answer(Chosen(link=5, result=result))

    reply = transport.take()
    assert b"-UNKNOWN it was applied" in reply
    assert b"-ERR" not in reply


@pytest.mark.parametrize(
    "large_input",
    [
        request("SET", "k", LARGE_VALUE * 3)[:-10],
        request("SET", "k", LARGE_VALUE * 3),
        MULTI + request("SET", "k", LARGE_VALUE) * 3,
    ],
    ids=["incomplete", "pending", "queued"],
)
def test_the_largest_client_is_evicted_when_the_memory_budget_is_exceeded(
    large_input: bytes,
) -> None:
    server = ManualServer(value_bytes_max=2**20)
    server.port.memory_budget.bytes_max = 450_000
    largest, largest_transport = server.connect()
    other, other_transport = server.connect()

    largest.dataReceived(large_input)
    assert largest_transport.is_open()
    other.dataReceived(request("SET", "k", LARGE_VALUE * 2))
    server.clock.advance(0)

    assert largest_transport.closed == "at once"
    assert other_transport.is_open()
    assert "evicted_clients:1\r\n" in server.cluster.ask("INFO stats")


def test_a_long_backlog_of_requests_is_never_copied_as_a_whole() -> None:
    """A client may send hundreds of megabytes before it reads, and that copy would be a pause."""
    reader = RequestReader()
    stream = b"".join(request("SET", str(number), LARGE_VALUE) for number in range(300))
    for begin in range(0, len(stream), 2**16):
        reader.feed(stream[begin : begin + 2**16])
    assert len(reader) == len(stream)

    start_tracing()
    numbers = [int(arguments[1]) for arguments in iter(reader.next_request, None)]
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()

    assert (numbers, len(reader)) == ([*range(300)], 0)
    assert peak < len(stream) / 4


def test_a_closed_connection_releases_its_buffers() -> None:
    """The garbage collector may not come for a long time."""
    connection, _ = ManualServer(value_bytes_max=2**20).connect()
    connection.dataReceived(MULTI + (request("SET", "k", LARGE_VALUE) * 2)[:-10])

    connection.connectionLost()

    assert len(connection.request_input) == 0
    assert connection.request_input.client_state.queued is None


def test_unread_replies_count_until_they_are_read() -> None:
    server = ManualServer(value_bytes_max=2**20)
    connection, transport = server.connect()
    read_slowly(server, connection, transport)

    connection.dataReceived(request("SET", "", LARGE_VALUE * 2))
    server.answer(Chosen(link=5, result=LARGE_VALUE))
    assert server.port.memory_budget.used_bytes == len(transport.take())
    connection.resumeProducing()

    assert server.port.memory_budget.used_bytes == 0


@pytest.mark.parametrize("is_shared, evicted", [(True, 0), (False, 2)])
def test_the_values_behind_unread_replies_count_once(is_shared: bool, evicted: int) -> None:
    """Slow readers keep values alive that the state has replaced since."""
    server = ManualServer()
    server.port.memory_budget.bytes_max = 25 * len(LARGE_VALUE)
    values = tuple(LARGE_VALUE + str(number) for number in range(10))
    connections = []

    for _ in range(4):
        connection, transport = server.connect()
        connections.append(connection)
        read_slowly(server, connection, transport)
        connection.dataReceived(request("MGET", "k"))
        server.answer(Chosen(link=5, result=values))
        values = values if is_shared else tuple(f"{value}." for value in values)

    assert server.port.memory_budget.evicted_count == evicted
    for connection in connections:
        connection.connectionLost()
    assert server.port.memory_budget.used_bytes == 0


def test_a_large_result_is_uncharged_once_the_client_has_read_it() -> None:
    """The size is approximate, because only a sample of a very long list is measured."""
    server = ManualServer()
    connection, transport = server.connect()
    connection.dataReceived(request("MGET", "k"))
    connection.pauseProducing()

    server.answer(Chosen(link=5, result=("x" * 92,) * 50_000))
    assert server.port.memory_budget.used_bytes == pytest.approx(5_000_000, rel=0.01)
    connection.resumeProducing()
    server.clock.advance(0)

    assert transport.take().startswith(b"*50000")
    assert server.port.memory_budget.used_bytes == 0


def test_a_pipeline_that_costs_too_much_is_sent_again_in_halves() -> None:
    server = ManualServer()
    lengths = []
    connection, transport = server.connect()

    connection.dataReceived(request("GETRANGE", "long", "0", "-1") * 100)
    for outcome in (
        PIPELINE_MUST_BE_SPLIT,
        PIPELINE_MUST_BE_SPLIT,
        Chosen(link=5, result=(1,) * 25),
    ):
        server.answer(outcome)
        lengths.append(len(commands_of(*server.pending_commands())))

    assert (lengths, transport.take()) == ([50, 25, 25], b":1\r\n" * 25)


@pytest.mark.parametrize(
    "cgroups, files",
    [
        ("0::/a/b\n", {"a/b/memory.max": "max\n", "a/memory.max": "5000\n"}),
        ("0::/\n", {"memory.max": "5000\n"}),
        ("5:cpu,cpuacct:/a\n4:memory:/a\n", {"memory/a/memory.limit_in_bytes": "5000\n"}),
        (
            "9:memory:/ecs/task/container\n",
            {
                "memory/memory.limit_in_bytes": "9223372036854771712\n",
                "memory/memory.stat": "cache 0\nhierarchical_memory_limit 5000\ntotal_rss 0\n",
            },
        ),
        ("?\n4:memory:/\n", {"memory/memory.stat": "?", "memory/memory.limit_in_bytes": "5000"}),
    ],
    ids=["systemd", "container", "version 1", "inherited in version 1", "unexpected contents"],
)
def test_the_memory_limit_is_read_from_the_cgroup(
    cgroups: str, files: dict[str, str], tmp_path: Path
) -> None:
    assert memory_limit_bytes(tmp_path / "without") > 2**20
    texts = {"proc/self/cgroup": cgroups} | {f"sys/fs/cgroup/{k}": v for k, v in files.items()}
    for name, text in texts.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)

    assert memory_limit_bytes(tmp_path) == 5000


def test_the_state_stops_growing_when_the_process_uses_too_much_memory() -> None:
    mib = 2**20
    used_mib = [100]
    # Given the state's size, Headroom computes how far it may grow under the memory limit.
    headroom = Headroom(400 * mib, lambda _: used_mib[-1] * mib)
    assert headroom.free_bytes(10 * mib) == 90 * mib

    used_mib.append(300)
    assert [headroom.free_bytes(size * mib) // mib for size in (50, 30, 50)] == [0, 20, 0]
    used_mib.append(200)
    assert headroom.free_bytes(50 * mib) == 50 * mib
    used_mib.append(300)

    assert headroom.free_bytes(5 * mib) == 15 * mib


def test_out_of_memory_errors_of_each_library_are_recognized() -> None:
    errors = [MemoryError(), OSError(errno.ENOMEM, ""), hiredis.ProtocolError("Out of memory")]

    assert all(map(is_out_of_memory, [*errors, RuntimeError("can't start new thread")]))
    assert not any(map(is_out_of_memory, [OSError(errno.ENOSPC, ""), RuntimeError(), None]))


def test_short_arguments_count_as_the_memory_that_they_take(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Per-object overhead counts toward the memory budget, but not the transaction size limit."""
    monkeypatch.setattr(transactions, "COMMAND_BYTES_MAX", 10_000)
    connection, transport = ManualServer().connect()

    connection.dataReceived(MULTI + request("DEL", *["ab"] * 1000))

    assert transport.take() == resp.OK + transactions.QUEUED
    assert connection.request_input.client_state.transaction_bytes > 100_000


@pytest.mark.parametrize("stays_connected", [True, False])
def test_a_long_transaction_is_encoded_while_others_are_served(
    monkeypatch: pytest.MonkeyPatch, *, stays_connected: bool
) -> None:
    monkeypatch.setattr(dispatch, "LARGE_CHARACTERS", 0)
    server = ManualServer()
    connection, transport = server.connect()

    connection.dataReceived(MULTI + GET + EXEC + request("PING"))
    assert not server.pending_commands()
    if not stays_connected:
        connection.connectionLost()
    server.clock.advance(0)

    # A read-only batch: each command follows its number of arguments.
    assert server.pending_commands() == [("READS", "1", "GET")] * stays_connected
    if stays_connected:
        server.answer(Chosen(link=5, result=(7,)))
        assert transport.take() == b"+OK\r\n+QUEUED\r\n*1\r\n:7\r\n+PONG\r\n"


@pytest.mark.parametrize("first, factor", [("x", 1), ("😀", 11)])
def test_wide_character_strings_count_as_the_memory_that_they_take(first: str, factor: int) -> None:
    """With an emoji in each value, three 72 MB transactions would crash a server with 2 GiB."""
    connection, _ = ManualServer().connect()
    client_state = connection.request_input.client_state._replace(queued=())

    queued = transactions.queue_in_transaction(
        Propose(None, ("SET", "k", first.ljust(10_000)), client_state.encoding), client_state
    )

    assert queued.client_state.transaction_bytes // 10_000 == factor


@pytest.mark.parametrize("argument", ['",', '\\",', "\\", "ab"])
def test_count_strings_ignores_quotes_and_commas_inside_strings(argument: str) -> None:
    """The count estimates the memory for decoding. Overcounting would stop a server for good."""
    assert count_strings(to_json([argument * 200_000])) < 20
    assert count_strings(to_json([argument] * 200_000)) == pytest.approx(200_000, abs=30)


def test_a_reply_with_many_lists_is_sized_without_a_full_traversal() -> None:
    """Traversing a stream of a million entries would take longer than the master's lease."""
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
    exact = 100 * 10_000 * (5 * 8 + 17)
    budget = memory_budget.MemoryBudget[str](2**30, pytest.fail)

    object_sizes = memory_budget._object_sizes  # noqa: SLF001
    with patch.object(memory_budget, "_object_sizes", side_effect=object_sizes) as spy:
        budget.set_unsent_result("reader", reply)

    assert spy.call_count < 2 * memory_budget.SAMPLED_ITEMS_MAX
    assert 0.9 * exact < budget.used_bytes < 1.1 * exact


def test_a_cgroups_limit_counts_in_full_if_the_machines_memory_is_unknown(tmp_path, monkeypatch):
    monkeypatch.setattr("os.sysconf", lambda _: 0)
    files = {"proc/self/cgroup": "0::/", "sys/fs/cgroup/memory.max": str(16 * 2**30)}
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text(text)

    assert memory_limit_bytes(tmp_path) == 16 * 2**30
