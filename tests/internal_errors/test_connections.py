"""A bug outside the state machine fails one request or one connection, at a server or a proxy."""

import json
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NoReturn

import pytest
from harness.virtual.clients import Client
from harness.virtual.cluster import Cluster
from harness.virtual.proxy import ProxyHarness

from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.interpreter import COMMAND_TABLE
from multipaxos.front_end.unexpected_errors import report_unexpected_error
from multipaxos.machines.commands.waits import BlockingWait, WakeCondition
from multipaxos.machines.internal_errors import INTERNAL_ERROR, INTERNAL_ERROR_TEXT
from multipaxos.machines.keyed_machine import COMMANDS
from multipaxos.runtime.node.internal_errors import ALARM_SECONDS, InternalErrors
from multipaxos.runtime.scripting.effects import EffectsBuilder

REFUSED = f"-{INTERNAL_ERROR.text}"
PORT_PACKAGE = "multipaxos.front_end.port"
Connect = Callable[..., Client]


class InjectedError(ValueError):
    """Simulates a bug. As a ValueError, it could be mistaken for invalid client input."""


def raise_injected_error(*_: object, **__: object) -> NoReturn:
    raise InjectedError("planted")


@pytest.fixture
def cluster(tmp_path: Path, internal_errors: list[Exception]) -> Iterator[Cluster]:
    """Yield three servers. Afterwards, check that they caught the bug and still serve."""
    with Cluster(tmp_path) as cluster:
        yield cluster
        assert cluster.ask("INCR still-serving") == 1
    assert {*map(type, internal_errors)} == {InjectedError}
    internal_errors.clear()


@pytest.fixture(params=["master", "follower", "proxy"])
def connect(request: pytest.FixtureRequest, cluster: Cluster) -> Connect:
    """Return a function that connects a client, which sends the given commands."""
    if request.param == "proxy":
        proxy = ProxyHarness(cluster)
        cluster.run(0.5)
        return proxy.connect
    uid = cluster.master if request.param == "master" else cluster.followers[0]
    return lambda *commands: cluster.connect(uid, *commands)


def test_a_bug_in_a_front_end_command_fails_only_that_command(connect: Connect) -> None:
    client = connect()

    for name, rows in COMMAND_TABLE.items():
        for subcommand, row in tuple(rows.items()):
            arguments = [*filter(None, (name, subcommand)), *["1"] * row.form.arguments_min]
            with pytest.MonkeyPatch.context() as patch:
                patch.setitem(rows, subcommand, row._replace(interpret=raise_injected_error))
                replies = client.ask_all(tuple(arguments), ("EXISTS", "a"))

            assert replies == [REFUSED, 0], arguments


def test_a_bug_in_a_parser_discards_the_transaction(
    connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise EXEC would run the other commands without it."""
    monkeypatch.setattr(COMMANDS["LPUSH"].syntax, "parse", raise_injected_error)
    push = "LPUSH", "l", "x", "y"

    replies = connect().ask_all(push, ("MULTI",), ("SET", "a", "1"), push, ("EXEC",), ("GET", "a"))

    assert replies[:4] == [REFUSED, "OK", "QUEUED", REFUSED]
    assert replies[4].startswith("-EXECABORT")
    assert replies[5] is None


def test_a_script_cannot_catch_a_bug(connect: Connect, monkeypatch: pytest.MonkeyPatch) -> None:
    client = connect()
    script = "redis.call('set', 'a', 1) return redis.pcall('spop', 'missing', ARGV[1])"

    for owner, name in ((COMMANDS["SPOP"].syntax, "parse"), (EffectsBuilder, "_is_at_limit")):
        with monkeypatch.context() as patch:
            patch.setattr(owner, name, raise_injected_error)

            assert client.ask_all(("EVAL", script, "0", "1"), ("GET", "a")) == [REFUSED, None]


@pytest.mark.parametrize("command", ["INFO", "CLIENT LIST"])
def test_a_bug_in_an_introspection_reply_fails_only_that_command(
    command: str, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A proxy forwards the command, and must not mistake the error for a broken connection."""
    client = connect()
    monkeypatch.setattr(resp.Encoding, "verbatim", raise_injected_error)

    assert client.ask_all(tuple(command.split()), ("PING",)) == [REFUSED, "PONG"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "command, target",
    [
        ("INCR a", "multipaxos.front_end.commands.request_reader.RequestReader.next_request"),
        ("INCR a", f"{PORT_PACKAGE}.submitter.encode_replies"),
        ("BLPOP l 0.01", f"{PORT_PACKAGE}.dispatch.parse_wait"),
        ("BLPOP l 0.01", f"{PORT_PACKAGE}.dispatch.null_array"),
        ("PSUBSCRIBE p*", f"{PORT_PACKAGE}.channels.encode_push"),
    ],
)
def test_any_other_bug_ends_only_its_connection(
    command: str, target: str, cluster: Cluster, connect: Connect
) -> None:
    """Any further reply could be matched to the wrong request."""
    client = connect()
    other = connect()
    cluster.run()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(target, raise_injected_error)
        client.send(tuple(command.split()), ("PING",))
        cluster.run_until(lambda: not client.transport.is_open())
        client.connection.connectionLost()

    (reply,) = client.read()
    assert reply.startswith(f"-UNKNOWN {INTERNAL_ERROR_TEXT}")
    assert other.ask("SET", "b", "1") == "OK"


def test_no_error_is_written_into_the_middle_of_a_reply(
    cluster: Cluster, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The client would read the error as part of the value."""

    def truncated_chunks(*_: object) -> Iterator[bytes]:
        yield from (b"*2\r\n", b"", b"")
        raise_injected_error()

    client = connect()
    client.ask("RPUSH", "l", *["x" * 1000] * 1000)
    monkeypatch.setattr(resp.Encoding, "chunks", truncated_chunks)

    client.send(("LRANGE", "l", "0", "-1"))
    cluster.run_until(lambda: not client.transport.is_open())

    assert client.transport.take() == b"*2\r\n"


@pytest.mark.parametrize(
    "owner, name", [(WakeCondition, "satisfiable_clients"), (BlockingWait, "must_run")]
)
def test_a_bug_in_a_wait_fails_the_waiter(
    owner: type, name: str, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The client would otherwise block forever."""
    monkeypatch.setattr(owner, name, raise_injected_error)

    assert connect().ask_all(("BLPOP", "l", "0"), ("PING",)) == [REFUSED, "PONG"]


def test_a_bug_in_putting_an_element_back_stops_no_server(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "multipaxos.front_end.requests.pops.push_back_command", raise_injected_error
    )
    cluster.ask("RPUSH q job")
    client = cluster.connect(cluster.master, "BLPOP q 0")
    cluster.run_until(lambda: cluster.servers[cluster.master].replica.queue)

    client.half_close()
    cluster.run()


def test_subscribers_are_disconnected_if_a_bug_loses_a_message(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Subscribers must not believe that they have received all messages."""
    subscriber = cluster.connect("A", "SUBSCRIBE news")
    cluster.run()
    monkeypatch.setattr(f"{PORT_PACKAGE}.channels.MessageBatch", raise_injected_error)

    cluster.ask("PUBLISH news hello")

    cluster.run_until(lambda: not subscriber.transport.is_open())


def test_a_proxy_does_not_retry_a_write_whose_reply_hit_a_bug(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The write has already been applied."""
    proxy = ProxyHarness(cluster)
    cluster.run(0.5)
    with monkeypatch.context() as patch:
        patch.setattr(
            "multipaxos.runtime.serving.proxy_connection.ProxyConnection._answer_write",
            raise_injected_error,
        )
        replies = proxy.connect().ask_all(("INCR", "a"), ("INCR", "a"))

    error_prefix = f"-UNKNOWN {INTERNAL_ERROR_TEXT}"
    assert [reply.startswith(error_prefix) for reply in replies] == [True, True]
    assert proxy.ask("GET a") == "2"


def test_a_bug_is_logged_once_counted_and_raises_an_alarm(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(COMMANDS["GET"], "function", raise_injected_error)

    assert [cluster.ask("GET a") for _ in range(5)] == [REFUSED] * 5

    (record,) = [
        candidate
        for candidate in caplog.records
        if candidate.getMessage().startswith("server A: has fail")
    ]
    assert "Traceback" in record.getMessage()
    assert "InjectedError: planted" in vars(record)["fields"]["traceback"]
    assert cluster.servers["A"].internal_errors.count == 5
    assert "MultipaxosInternalError" in json.loads(cluster.ask("MULTIPAXOS STATUS"))["alarms"]


def test_the_alarm_ends_by_itself(internal_errors: list[Exception]) -> None:
    now = [0.0]
    errors = InternalErrors("A", lambda: now[0])
    errors.start()
    report_unexpected_error(InjectedError())
    errors.stop()
    was_raised = errors.are_recent
    now[0] = ALARM_SECONDS

    assert (was_raised, errors.are_recent) == (True, False)
    internal_errors.clear()


@pytest.mark.parametrize("error", [MemoryError(), OSError(12, "Cannot allocate memory")])
def test_an_out_of_memory_error_is_reraised(error: Exception) -> None:
    with pytest.raises(type(error)):
        report_unexpected_error(error)


def test_a_bug_in_what_all_clients_share_halts_the_server(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Other clients' requests are lost too, so closing one connection is not enough."""
    halts: list[str] = []
    with Cluster(tmp_path) as cluster:
        server: Any = cluster.servers["A"]
        monkeypatch.setattr(server, "halt_after_error", lambda error: halts.append(str(error)))
        monkeypatch.setattr("multipaxos.runtime.node.requests.submission.SUBMIT_BATCH_MAX", 1)
        monkeypatch.setattr(server.replica, "propose_updates", raise_injected_error)

        with pytest.raises(InjectedError):
            # The arguments: client id, sequence number, earliest possible link, and the command.
            cluster.connect("A", "MULTIPAXOS PROPOSE me 1 0 SET a 1")

        assert (server.driver.halted, halts) == (True, ["planted"])
