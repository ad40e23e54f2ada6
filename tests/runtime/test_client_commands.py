"""How the server interprets Redis requests, and how it formats replies."""

import codecs
from dataclasses import replace
from typing import ClassVar

import hiredis
import pytest
from harness.virtual.cluster import Cluster
from hypothesis import given
from hypothesis import strategies as st
from typing_extensions import override

from multipaxos.chain.links import RequestID
from multipaxos.configuration.address import Address
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import (
    Action,
    CommandConfig,
    ConnectionState,
    InvalidCommandError,
    LocalCommand,
    Propose,
    Quit,
    ReadStale,
    SetClientState,
)
from multipaxos.front_end.commands.command_table import decode_arguments, decode_truncated
from multipaxos.front_end.commands.interpreter import interpret
from multipaxos.front_end.port.client_commands import client_line
from multipaxos.front_end.port.info import Info, format_info
from multipaxos.front_end.port.local_replies import hello_reply, role_reply
from multipaxos.front_end.role import Role
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.pipelined import PipelinedMachine
from multipaxos.machines.guard import GuardedMachine
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import (
    Command,
    CommandForm,
    Failure,
    Result,
    State,
    StateMachine,
    apply_safely,
)
from multipaxos.runtime.node import logins

REGISTER_CONFIG = CommandConfig(machine=Register(), value_bytes_max=100)
DICTIONARY_CONFIG = replace(REGISTER_CONFIG, machine=Dictionary())
UNAUTHENTICATED_CLIENT = ConnectionState(
    connection_id=7, login=logins.UNAUTHENTICATED, initial_login=logins.UNAUTHENTICATED
)
RESP3_CLIENT = ConnectionState(encoding=resp.Encoding(3))


def action_for(
    *arguments: str | bytes,
    client_state: ConnectionState | None = None,
    config: CommandConfig = REGISTER_CONFIG,
) -> Action:
    encoded = [
        argument.encode() if isinstance(argument, str) else argument for argument in arguments
    ]
    return interpret(
        encoded, client_state=client_state or ConnectionState(connection_id=7), config=config
    )


def reply_to(
    *arguments: str | bytes,
    client_state: ConnectionState | None = None,
    config: CommandConfig = REGISTER_CONFIG,
) -> bytes:
    action = action_for(*arguments, client_state=client_state, config=config)
    assert isinstance(action, bytes), action
    return action


def state_after(
    *arguments: str,
    client_state: ConnectionState | None = None,
    config: CommandConfig = REGISTER_CONFIG,
) -> ConnectionState:
    action = action_for(*arguments, client_state=client_state, config=config)
    assert isinstance(action, SetClientState), action
    return action.client_state


@pytest.mark.parametrize("name", ["APPEND", "append", "aPPend"])
def test_append_is_proposed_with_its_size_limit(name: str) -> None:
    """The limit is in the chain, so all servers apply the same one."""
    without_id = action_for(name, "k", "v", config=DICTIONARY_CONFIG)
    with_id = action_for(
        "MULTIPAXOS", "PROPOSE", "c", "7", "0", name, "k", "v", config=DICTIONARY_CONFIG
    )

    for action in (without_id, with_id):
        assert isinstance(action, Propose)
        assert action.command == ("APPEND", "k", "v", "100")


# -- errors ----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "arguments, reply",
    [
        (["SET"], b"-ERR wrong number of arguments for 'set' command\r\n"),
        (["GET", "key", "more"], b"-ERR wrong number of arguments for 'get' command\r\n"),
        (["PING", "a", "b"], b"-ERR wrong number of arguments for 'ping' command\r\n"),
        (["CLIENT"], b"-ERR wrong number of arguments for 'client' command\r\n"),
        (["CLIENT", "ID", "x"], b"-ERR wrong number of arguments for 'client|id' command\r\n"),
        (["client", "fly"], b"-ERR unknown subcommand 'fly'.\r\n"),
        (["MULTIPAXOS"], b"-ERR wrong number of arguments for 'multipaxos' command\r\n"),
        (
            ["MULTIPAXOS", "status", "x"],
            b"-ERR wrong number of arguments for 'multipaxos|status' command\r\n",
        ),
        (["MULTIPAXOS", "x"], b"-ERR unknown subcommand 'x'.\r\n"),
        (
            ["FLY", "a", "b"],
            b"-ERR unknown command 'FLY', with args beginning with: 'a' 'b' \r\n",
        ),
        (
            ["FCALL"],
            (
                b"-ERR unknown command 'FCALL', with args beginning with: "
                b"(there are no functions here: use EVAL; "
                b"multipaxos valkey has all of Redis: see docs/valkey.md)\r\n"
            ),
        ),
        (
            ["f" * 200, "a" * 100, "b" * 100, "c"],
            b"-ERR unknown command '%b', with args beginning with: '%b' '%b' \r\n"
            % (b"f" * 128, b"a" * 100, b"b" * 25),
        ),
        (
            [b"\xff\r\n+OK"],
            b"-ERR unknown command '\\xff  +OK', with args beginning with: \r\n",
        ),
        (
            ["SET", "", "x" * 101],
            (
                b"-REFUSED the value is too large: it has 101 bytes, and 100 is the most: "
                b"raise limits.value_bytes_max\r\n"
            ),
        ),
        (
            ["MULTIPAXOS", "PROPOSE", "c d", "1", "0", "GET"],
            b"-ERR a client's name must be 1 to 40 letters, digits or '_', '-', '.', ':'\r\n",
        ),
        (
            ["MULTIPAXOS", "PROPOSE", "c", "0", "0", "GET"],
            b"-ERR sequence must be a whole number from 1 to 9007199254740991\r\n",
        ),
        (
            ["MULTIPAXOS", "PROPOSE", "c", "9", "0" * 5000, "GET"],
            b"-ERR since must be a whole number from 0 to 9007199254740991\r\n",
        ),
        (
            ["MULTIPAXOS", "PROPOSE", "c", "1", "0", "SET"],
            b"-ERR wrong number of arguments for 'set' command\r\n",
        ),
        (
            ["MULTIPAXOS", "STALE", "SET", "", "x"],
            b"-ERR 'set' is not a read, so it cannot be stale\r\n",
        ),
    ],
)
def test_invalid_commands_get_the_errors_of_redis(
    arguments: list[str | bytes], reply: bytes
) -> None:
    assert reply_to(*arguments) == reply


def test_the_port_refuses_invalid_local_commands() -> None:
    errors = {
        "MULTIPAXOS HELLO main": "syntax error",
        "MULTIPAXOS BACKUP now": "syntax error",
        "MULTIPAXOS HISTORY -1": "count must be a whole number from 1 to 100000",
        "SCRIPT FLUSH now": "SCRIPT FLUSH only support SYNC|ASYNC option",
        "CLIENT LIST ID 1 x": "Invalid client ID",
    }
    cluster = Cluster(uids="A")

    replies = cluster.connect().ask_all(*map(str.split, errors))

    assert replies == [f"-ERR {error}" for error in errors.values()]


def test_a_stale_read_of_all_keys_in_a_transaction_is_incremental() -> None:
    cluster = Cluster(uids="A")
    client = cluster.connect()
    vars(cluster.server).update(
        incremental_stale_read=cluster.server.requests.costly_reads.read_in_steps
    )
    client.ask("SET", "k", "v")

    *_, ((_, keys),) = client.ask_all(["MULTI"], ["MULTIPAXOS", "STALE", "KEYS", "*"], ["EXEC"])

    assert keys == '["k"]'


@given(st.lists(st.binary(max_size=30), min_size=1, max_size=5), st.booleans(), st.booleans())
def test_no_request_raises(
    request: list[bytes], is_authenticated: bool, is_dictionary: bool
) -> None:
    config = DICTIONARY_CONFIG if is_dictionary else REGISTER_CONFIG
    interpret(
        request,
        client_state=ConnectionState() if is_authenticated else UNAUTHENTICATED_CLIENT,
        config=config,
    )


def test_the_size_limit_applies_to_each_argument() -> None:
    assert isinstance(action_for("SET", "k", "\n" * 100, config=DICTIONARY_CONFIG), Propose)
    assert b"it has 101 bytes, and 100 is the most" in reply_to(
        "SET", "k", "x" * 101, config=DICTIONARY_CONFIG
    )


@pytest.mark.parametrize(
    "arguments",
    [
        ["AUTH", "ann", "secret"],
        ["MULTIPAXOS", "PROPOSE", "c", "7", "3", "GET"],
        ["MULTIPAXOS", "WATCH", "1", "0"],
        ["SET", "", "x" * 101],
    ],
)
def test_a_command_that_cannot_be_queued_aborts_the_transaction(arguments: list[str]) -> None:
    after_multi = action_for("MULTI")
    assert isinstance(after_multi, SetClientState)

    after_error = action_for(*arguments, client_state=after_multi.client_state)
    assert isinstance(after_error, SetClientState)
    after_exec = action_for("EXEC", client_state=after_error.client_state)

    assert after_error.reply[:1] == b"-"
    assert isinstance(after_exec, SetClientState)
    assert after_exec.reply[:11] == b"-EXECABORT "
    assert isinstance(action_for("SET", "", "v", client_state=after_exec.client_state), Propose)


@pytest.mark.parametrize("name", ["EXEC", "DISCARD"])
def test_ending_a_transaction_without_multi_is_an_error(name: str) -> None:
    assert reply_to(name) == f"-ERR {name} without MULTI\r\n".encode()


@pytest.mark.parametrize("name", ["POST", "Host:"])
def test_an_http_request_closes_the_connection(name: str) -> None:
    """Nothing that a browser sends may run as a command, not even in the body."""
    assert action_for(name, "/", "HTTP/1.1") == Quit(reply=b"")


class Stopwatch(StateMachine):
    """A user's state machine with command names that the server also defines."""

    kind = "stopwatch"
    # The syntax of each command.
    forms: ClassVar = {name: CommandForm(usage=name) for name in ("TIME", "WATCH", "TRANSACTION")}

    @override
    def initial(self) -> State:
        return None

    @override
    def apply(self, state: State, command: Command) -> tuple[State, Result]:
        return state, command[0]


@pytest.mark.parametrize("name", Stopwatch.forms)
def test_new_server_commands_do_not_shadow_those_of_a_machine(name: str) -> None:
    config = CommandConfig(machine=Stopwatch(), value_bytes_max=100)
    machine = PipelinedMachine(GuardedMachine(Stopwatch()))  # As a server wraps a user's machine.

    action = interpret([name.encode()], client_state=ConnectionState(), config=config)

    assert isinstance(action, Propose)
    assert apply_safely(machine, None, action.command) == (None, name)


# -- commands --------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "arguments, reply",
    [
        (["PING"], b"+PONG\r\n"),
        (["ping", b"h\xff"], b"$2\r\nh\xff\r\n"),
        (["ECHO", "hé"], b"$3\r\nh\xc3\xa9\r\n"),
        (["SELECT", "16"], b"-ERR DB index is out of range\r\n"),
        (["SELECT", "-1"], b"-ERR DB index is out of range\r\n"),
        (["SELECT", "x"], b"-ERR value is not an integer or out of range\r\n"),
        (["CLIENT", "ID"], b":7\r\n"),
        (["CLIENT", "GETNAME"], b"$-1\r\n"),
        (["CONFIG", "GET", "save"], b"*2\r\n$4\r\nsave\r\n$0\r\n\r\n"),
        (["CONFIG", "GET", "x", "AppendOnly"], b"*2\r\n$10\r\nappendonly\r\n$3\r\nyes\r\n"),
        (["COMMAND", "INFO", "nope"], b"*1\r\n$-1\r\n"),
        (["COMMAND", "DOCS", "nope"], b"*0\r\n"),
    ],
)
def test_connection_commands_are_answered_at_once(
    arguments: list[str | bytes], reply: bytes
) -> None:
    assert reply_to(*arguments) == reply


def test_commands_of_the_state_machine_are_proposed() -> None:
    without_id = action_for("set", "", "v")
    in_resp3 = action_for("GET", client_state=RESP3_CLIENT)
    with_id = action_for("MULTIPAXOS", "propose", "c", "3", "8", "get")

    assert isinstance(without_id, Propose)
    assert without_id.request_id is None
    assert without_id.command == ("SET", "", "v")
    assert without_id.earliest_link is None
    assert without_id.encoding == resp.Encoding(2)
    assert isinstance(in_resp3, Propose)
    assert in_resp3.encoding == resp.Encoding(3)
    assert isinstance(with_id, Propose)
    assert with_id.request_id == RequestID("c", 3)
    assert with_id.command == ("GET",)
    assert with_id.earliest_link == 8
    assert with_id.encoding is None, "the reply has its own format, which includes the link"


def test_commands_that_need_the_server_become_actions() -> None:
    assert action_for("QUIT") == Quit(reply=b"+OK\r\n")
    assert action_for("ROLE") == LocalCommand("ROLE", ())
    assert action_for("INFO", "Server", "stats") == LocalCommand("INFO", ("Server", "stats"))
    assert action_for("MULTIPAXOS", "hello", "m", "A") == LocalCommand(
        "MULTIPAXOS|HELLO", ("m", "A")
    )
    assert action_for("MULTIPAXOS", "STALE", "get") == ReadStale(command=("GET",))


@pytest.mark.parametrize(
    "name, is_known",
    [
        ("client|setname", True),
        ("xinfo|groups", True),
        ("memory|usage", True),
        ("client|tracking", False),
        ("memory|doctor", False),
        ("set|xx", False),
        ("get|", False),
    ],
)
def test_command_info_knows_subcommands(name: str, is_known: bool) -> None:
    """``multipaxos migrate --check`` relies on these replies."""
    reader = hiredis.Reader()

    reader.feed(reply_to("COMMAND", "INFO", name, config=DICTIONARY_CONFIG))

    (row,) = reader.gets()
    assert (row and row[0]) == (name.encode() if is_known else None)


def test_command_lists_the_commands() -> None:
    reader = hiredis.Reader()
    reader.feed(
        reply_to("COMMAND", "INFO", "mset", "get", "ping", "client", config=DICTIONARY_CONFIG)
    )
    mset, get, ping, client = reader.gets()
    reader.feed(
        reply_to("COMMAND", config=DICTIONARY_CONFIG)
        + reply_to("COMMAND", "COUNT", config=DICTIONARY_CONFIG)
    )

    assert mset[:6] == [b"mset", -3, [b"write", b"denyoom"], 1, -1, 2]
    assert get[:6] == [b"get", 2, [b"readonly"], 1, 1, 1]
    assert ping[:2] == [b"ping", -1]
    assert ping[3:6] == [0, 0, 0]
    assert client[:2] == [b"client", -2]
    assert len(reader.gets()) == reader.gets()
    reader.feed(
        reply_to("COMMAND", "DOCS", "set", config=DICTIONARY_CONFIG, client_state=RESP3_CLIENT)
    )
    assert reader.gets()[b"set"][b"summary"].startswith(b"SET key value [NX | XX] [GET]")


@pytest.mark.parametrize(
    "name, expected",
    [
        ("get", [2, 1, 1, 1]),
        ("append", [3, 1, 1, 1]),
        ("blpop", [-3, 1, -2, 1]),
        ("bitop", [-4, 2, -1, 1]),
        ("geosearchstore", [-8, 1, 2, 1]),
        ("zunionstore", [-4, 1, 1, 1, b"movablekeys"]),
        ("xread", [-4, 0, 0, 0, b"movablekeys"]),
        ("eval", [-3, 0, 0, 0, b"movablekeys"]),
        ("watch", [-2, 1, -1, 1]),
        ("spublish", [3, 1, 1, 1]),
        ("command", [-1, 0, 0, 0]),
        ("xgroup", [-2, 0, 0, 0]),
        ("xgroup|create", [-5, 2, 2, 1]),
    ],
)
def test_command_info_has_the_arity_and_key_positions_of_redis(
    name: str, expected: list[object]
) -> None:
    """Arguments that the server injects, and a register's optional key, must not show here."""
    reader = hiredis.Reader()
    reader.feed(reply_to("COMMAND", "INFO", name))

    ((reported_name, arity, flags, first, last, step, *_),) = reader.gets()

    movable = [flag for flag in flags if flag == b"movablekeys"]
    assert [reported_name.decode(), arity, first, last, step, *movable] == [name, *expected]


# -- connection state ------------------------------------------------------------------------------


def test_client_names_are_kept_until_reset() -> None:
    client_state = state_after("CLIENT", "SETNAME", "ann")
    client_state = state_after(
        "CLIENT", "SETINFO", "LIB-NAME", "redis-py", client_state=client_state
    )
    client_state = state_after("CLIENT", "SETINFO", "lib-ver", "8.1", client_state=client_state)
    client_state = state_after("HELLO", "3", client_state=client_state)

    assert reply_to("CLIENT", "GETNAME", client_state=client_state) == b"$3\r\nann\r\n"
    line = client_line(client_state)
    for field in ("id=7 ", "name=ann ", "resp=3 ", "lib-name=redis-py ", "lib-ver=8.1"):
        assert field in line
    assert state_after("RESET", client_state=client_state) == ConnectionState(connection_id=7)


@pytest.mark.parametrize(
    "arguments, reply",
    [
        (
            ["CLIENT", "SETNAME", "a b"],
            b"-ERR Client names cannot contain spaces, newlines or special characters.\r\n",
        ),
        (
            ["CLIENT", "SETNAME", "n" * 2000],
            b"-ERR Client names cannot have more than 1024 characters.\r\n",
        ),
        (
            ["CLIENT", "SETINFO", "lib-ver", "a\n"],
            b"-ERR lib-ver cannot contain spaces, newlines or special characters.\r\n",
        ),
        (["CLIENT", "SETINFO", "x", "y"], b"-ERR Unrecognized option 'x'\r\n"),
        (["HELLO", "x"], b"-ERR Protocol version is not an integer or out of range\r\n"),
        (["HELLO", "4"], b"-NOPROTO unsupported protocol version\r\n"),
        (["HELLO", "3", "AUTH", "x"], b"-ERR Syntax error in HELLO option 'AUTH'\r\n"),
        (["HELLO", "3", "SETNAME"], b"-ERR Syntax error in HELLO option 'SETNAME'\r\n"),
    ],
)
def test_invalid_connection_settings_are_refused(arguments: list[str], reply: bytes) -> None:
    assert reply_to(*arguments) == reply


@pytest.mark.parametrize("version", [2, 3])
def test_hello_describes_the_server(version: int) -> None:
    client_state = state_after("HELLO", str(version), "SETNAME", "ann")
    reader = hiredis.Reader(encoding="utf-8")
    reader.feed(hello_reply(client_state, Role(link=3)))
    reply = reader.gets()
    fields = reply if version == 3 else dict(zip(reply[::2], reply[1::2], strict=True))

    assert (client_state.name, client_state.encoding.version) == ("ann", version)
    assert fields == {
        "server": "redis",
        "version": "7.2.0",
        "proto": version,
        "id": 7,
        "mode": "standalone",
        "role": "master",
        "modules": [],
    }


def test_hello_without_a_version_keeps_the_protocol() -> None:
    assert state_after("HELLO", client_state=RESP3_CLIENT) == RESP3_CLIENT


# -- the password ----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "arguments, reply",
    [
        (["AUTH", "a", "b", "c"], b"-ERR syntax error\r\n"),
        (["AUTH"], b"-ERR wrong number of arguments for 'auth' command\r\n"),
        (["HELLO", "3"], b"-NOAUTH HELLO must"),
        (["GET"], b"-NOAUTH Authentication required.\r\n"),
        (["PING"], b"-NOAUTH Authentication required.\r\n"),
        (["NONSENSE"], b"-NOAUTH Authentication required.\r\n"),
        (["MULTIPAXOS", "HELLO"], b"-NOAUTH Authentication required.\r\n"),
    ],
)
def test_commands_are_refused_before_authentication(arguments: list[str], reply: bytes) -> None:
    assert reply_to(*arguments, client_state=UNAUTHENTICATED_CLIENT).startswith(reply)
    assert action_for("QUIT", client_state=UNAUTHENTICATED_CLIENT) == Quit(reply=b"+OK\r\n")


def test_a_password_is_not_shown() -> None:
    assert "sésame" not in repr(action_for("AUTH", "sésame", client_state=UNAUTHENTICATED_CLIENT))


# -- replies ---------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "result, resp2, resp3",
    [
        (True, b"+OK\r\n", b"+OK\r\n"),
        (False, b"$-1\r\n", b"_\r\n"),
        (None, b"$-1\r\n", b"_\r\n"),
        (-7, b":-7\r\n", b":-7\r\n"),
        ("π", b"$2\r\n\xcf\x80\r\n", b"$2\r\n\xcf\x80\r\n"),
        (Failure("ERR no\nline"), b"-ERR no line\r\n", b"-ERR no line\r\n"),
        (("a", (None, 1)), b"*2\r\n$1\r\na\r\n*2\r\n$-1\r\n:1\r\n", None),
    ],
)
def test_results_are_encoded_in_both_protocols(
    result: Result, resp2: bytes, resp3: bytes | None
) -> None:
    assert resp.Encoding(2).result(result) == resp2
    assert resp.Encoding(3).result(result) == (resp3 or resp2.replace(b"$-1", b"_"))


def test_info_has_the_sections_that_were_asked_for() -> None:
    info: Info = {"Server": {"redis_version": "7.2.0", "tcp_port": 1}, "Stats": {"x": 2}}

    assert format_info(info, frozenset({"stats"})) == "# Stats\r\nx:2\r\n"
    assert (
        format_info(info, ["all", "server"])
        == format_info(info, frozenset())
        == ("# Server\r\nredis_version:7.2.0\r\ntcp_port:1\r\n\r\n# Stats\r\nx:2\r\n")
    )
    assert format_info(info, frozenset({"nope"})) == ""


def test_role_names_the_master() -> None:
    """The server's newest link is reported as the replication offset."""
    master = Address(host="b.example.org", port=7002)

    assert role_reply(Role(link=5)) == b"*3\r\n$6\r\nmaster\r\n:5\r\n*0\r\n"
    assert role_reply(Role(link=5, master=master)) == (
        b"*5\r\n$5\r\nslave\r\n$13\r\nb.example.org\r\n:7002\r\n$7\r\nconnect\r\n:5\r\n"
    )
    with_lease = Role(link=5, master=master, master_has_lease=True)
    assert b"$9\r\nconnected\r\n" in role_reply(with_lease)


def test_the_total_size_of_a_command_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("multipaxos.front_end.commands.command_table.COMMAND_BYTES_MAX", 150)

    fits = decode_arguments([b"x" * 70, b"y" * 70], DICTIONARY_CONFIG)
    with pytest.raises(InvalidCommandError, match="takes more than 150 bytes in a message"):
        decode_arguments([b"x" * 78, b"y" * 78], DICTIONARY_CONFIG)

    assert fits == ("x" * 70, "y" * 70)


@given(
    st.lists(st.sampled_from([b"\\", b"u", b"dc", b"\\udc", b"\xff", b"\xc3", b"\xa9", b"\xed"]))
)
def test_an_argument_is_shown_with_its_invalid_bytes_escaped(parts: list[bytes]) -> None:
    argument = b"".join(parts[:30])

    assert decode_truncated(argument) == argument.decode(errors="backslashreplace")


@pytest.mark.parametrize("name", ["COMMAND INFO", "COMMAND DOCS", "CONFIG GET", "SCRIPT EXISTS"])
def test_binary_arguments_do_not_call_an_error_handler_per_byte(name: str) -> None:
    """Python calls its error handler for each invalid byte, which takes 0.5 s for a request."""
    calls: list[UnicodeError] = []

    def count(error: UnicodeError) -> tuple[str | bytes, int]:
        calls.append(error)
        return codecs.backslashreplace_errors(error)

    codecs.register_error("backslashreplace", count)
    try:
        action_for(*name.split(), *[b"\xff" * 100] * 10)
    finally:
        codecs.register_error("backslashreplace", codecs.backslashreplace_errors)

    assert not calls


def test_the_last_of_many_names_in_hello_wins() -> None:
    assert state_after("HELLO", "3", *["SETNAME", "ann"] * 8000, "SETNAME", "bob").name == "bob"
