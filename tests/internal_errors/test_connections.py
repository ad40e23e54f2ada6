"""A bug outside the state machine costs one request or one connection, at a server or a proxy."""

import json
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NoReturn

import pytest
from tests.servers.clients import Client
from tests.servers.cluster import Cluster
from tests.servers.proxy import Front

from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.interpreter import TABLE
from multipaxos.front_end.containment import contain
from multipaxos.machines.commands.waits import Wait, Want
from multipaxos.machines.internal_errors import INTERNAL_ERROR, OUR_BUG
from multipaxos.machines.keyed import COMMANDS
from multipaxos.runtime.node.internal_errors import ALARM_SECONDS, InternalErrors
from multipaxos.runtime.scripting.settlement import Settlement

REFUSED = f"-{INTERNAL_ERROR.text}"
PORT = "multipaxos.front_end.port"
Connect = Callable[..., Client]


class PlantedError(ValueError):
    """Stands for a bug. It is a ValueError, which must not pass for the client's mistake."""


def bug(*_: object, **__: object) -> NoReturn:
    """Fail."""
    raise PlantedError("planted")


@pytest.fixture
def cluster(tmp_path: Path, internal_errors: list[Exception]) -> Iterator[Cluster]:
    """Yield three servers, none of which may halt. Afterwards, a bug must have been met."""
    with Cluster(tmp_path) as cluster:
        yield cluster
        assert cluster.ask("INCR still-serving") == 1
    assert {*map(type, internal_errors)} == {PlantedError}
    internal_errors.clear()


@pytest.fixture(params=["master", "follower", "proxy"])
def connect(request: pytest.FixtureRequest, cluster: Cluster) -> Connect:
    """Return a function that connects a client, which sends the given commands."""
    if request.param == "proxy":
        front = Front(cluster)
        cluster.run(0.5)
        return front.connect
    uid = cluster.master if request.param == "master" else cluster.followers[0]
    return lambda *commands: cluster.connect(uid, *commands)


def test_a_bug_in_a_command_of_the_port_fails_only_that_command(connect: Connect) -> None:
    """It is planted in each in turn. The connection goes on."""
    client = connect()

    for name, rows in TABLE.items():
        for subcommand, row in tuple(rows.items()):
            words = [*filter(None, (name, subcommand)), *["1"] * row.form.arguments_min]
            with pytest.MonkeyPatch.context() as patch:
                patch.setitem(rows, subcommand, row._replace(interpret=bug))
                replies = client.ask_all(tuple(words), ("EXISTS", "a"))

            assert replies == [REFUSED, 0], words


def test_a_bug_in_a_parser_discards_the_transaction(
    connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise EXEC would run the other commands without it."""
    monkeypatch.setattr(COMMANDS["LPUSH"].syntax, "parse", bug)
    push = "LPUSH", "l", "x", "y"

    replies = connect().ask_all(push, ("MULTI",), ("SET", "a", "1"), push, ("EXEC",), ("GET", "a"))

    assert replies[:4] == [REFUSED, "OK", "QUEUED", REFUSED]
    assert replies[4].startswith("-EXECABORT")
    assert replies[5] is None


def test_a_script_cannot_catch_a_bug(connect: Connect, monkeypatch: pytest.MonkeyPatch) -> None:
    """Nothing of it is written, wherever the bug is."""
    client = connect()
    script = "redis.call('set', 'a', 1) return redis.pcall('spop', 'missing', ARGV[1])"

    for owner, name in ((COMMANDS["SPOP"].syntax, "parse"), (Settlement, "_is_at_limit")):
        with monkeypatch.context() as patch:
            patch.setattr(owner, name, bug)

            assert client.ask_all(("EVAL", script, "0", "1"), ("GET", "a")) == [REFUSED, None]


@pytest.mark.parametrize("command", ["INFO", "CLIENT LIST"])
def test_a_bug_in_an_answer_of_the_port_fails_only_that_question(
    command: str, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A proxy asks a server, and does not take the error for a broken connection."""
    client = connect()
    monkeypatch.setattr(resp.Encoding, "verbatim", bug)

    assert client.ask_all(tuple(command.split()), ("PING",)) == [REFUSED, "PONG"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "command, place",
    [
        ("INCR a", "multipaxos.front_end.commands.request_reader.RequestReader.next_request"),
        ("INCR a", f"{PORT}.proposals.replies_to"),
        ("BLPOP l 0.01", f"{PORT}.dispatch.wait_of"),
        ("BLPOP l 0.01", f"{PORT}.dispatch.no_array"),
        ("PSUBSCRIBE p*", f"{PORT}.channels.push"),
    ],
)
def test_any_other_bug_ends_only_its_connection(
    command: str, place: str, cluster: Cluster, connect: Connect
) -> None:
    """The client is told, and gets no reply that it could take for that of another request."""
    client, other = connect(), connect()
    cluster.run()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(place, bug)
        client.send(tuple(command.split()), ("PING",))
        cluster.run_until(lambda: not client.transport.is_open())
        client.connection.connectionLost()

    (reply,) = client.read()
    assert reply.startswith(f"-UNKNOWN {OUR_BUG}")
    assert other.ask("SET", "b", "1") == "OK"


def test_no_error_is_written_into_the_middle_of_a_reply(
    cluster: Cluster, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The client would take it for a part of the value."""

    def half(*_: object) -> Iterator[bytes]:
        yield from (b"*2\r\n", b"", b"")
        bug()

    client = connect()
    client.ask("RPUSH", "l", *["x" * 1000] * 1000)
    monkeypatch.setattr(resp.Encoding, "pieces", half)

    client.send(("LRANGE", "l", "0", "-1"))
    cluster.run_until(lambda: not client.transport.is_open())

    assert client.transport.take() == b"*2\r\n"


@pytest.mark.parametrize("owner, name", [(Want, "served"), (Wait, "must_try")])
def test_a_bug_in_a_wait_fails_the_waiter(
    owner: type, name: str, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It would otherwise wait for ever."""
    monkeypatch.setattr(owner, name, bug)

    assert connect().ask_all(("BLPOP", "l", "0"), ("PING",)) == [REFUSED, "PONG"]


def test_a_bug_in_putting_an_element_back_stops_no_server(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The client has left, so only the operator can be told."""
    monkeypatch.setattr("multipaxos.front_end.requests.pops.undoing", bug)
    cluster.ask("RPUSH q job")
    client = cluster.connect(cluster.master, "BLPOP q 0")
    cluster.run_until(lambda: cluster.servers[cluster.master].replica.queue)

    client.leave()
    cluster.run()


def test_subscribers_are_disconnected_if_a_bug_loses_a_message(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They must not believe that they have all messages."""
    subscriber = cluster.connect("A", "SUBSCRIBE news")
    cluster.run()
    monkeypatch.setattr(f"{PORT}.channels.MessageRun", bug)

    cluster.ask("PUBLISH news hello")

    cluster.run_until(lambda: not subscriber.transport.is_open())


def test_a_proxy_does_not_repeat_a_write_whose_answer_has_met_a_bug(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It was applied."""
    front = Front(cluster)
    cluster.run(0.5)
    with monkeypatch.context() as patch:
        patch.setattr("multipaxos.runtime.serving.relay.Relay._answer_write", bug)
        replies = front.connect().ask_all(("INCR", "a"), ("INCR", "a"))

    assert [reply.startswith(f"-UNKNOWN {OUR_BUG}") for reply in replies] == [True, True]
    assert front.ask("GET a") == "2"


def test_the_operator_is_told(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """There is a traceback, a count and an alarm. A client that retries does not flood the log."""
    monkeypatch.setattr(COMMANDS["GET"], "function", bug)

    assert [cluster.ask("GET a") for _ in range(5)] == [REFUSED] * 5

    (record,) = [one for one in caplog.records if one.getMessage().startswith("server A: has fail")]
    assert "Traceback" in record.getMessage()
    assert "PlantedError: planted" in vars(record)["fields"]["traceback"]
    assert cluster.servers["A"].internal_errors.count == 5
    assert "MultipaxosInternalError" in json.loads(cluster.ask("MULTIPAXOS STATUS"))["alarms"]


def test_the_alarm_ends_by_itself(internal_errors: list[Exception]) -> None:
    """No restart is needed."""
    now = [0.0]
    errors = InternalErrors("A", lambda: now[0])
    errors.start()
    contain(PlantedError())
    errors.stop()
    was_raised, now[0] = errors.are_recent, ALARM_SECONDS

    assert (was_raised, errors.are_recent) == (True, False)
    internal_errors.clear()


@pytest.mark.parametrize("error", [MemoryError(), OSError(12, "Cannot allocate memory")])
def test_a_lack_of_memory_is_not_contained(error: Exception) -> None:
    """The server halts, and says what it needs."""
    with pytest.raises(type(error)):
        contain(error)


def test_a_bug_in_what_all_clients_share_halts_the_server(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The requests of other clients were lost with it, so one connection must not contain it."""
    halts: list[str] = []
    with Cluster(tmp_path) as cluster:
        server: Any = cluster.servers["A"]
        monkeypatch.setattr(server, "halt_for", lambda error: halts.append(str(error)))
        monkeypatch.setattr("multipaxos.runtime.node.requests.GATHERED_MAX", 1)
        monkeypatch.setattr(server.replica, "propose_updates", bug)

        with pytest.raises(PlantedError):
            cluster.connect("A", "MULTIPAXOS PROPOSE me 1 0 SET a 1")

        assert (server.driver.halted, halts) == (True, ["planted"])
