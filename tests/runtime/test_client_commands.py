"""What clients ask and what it means: requests in, actions out, in Redis' words."""

import codecs
from dataclasses import replace
from typing import ClassVar

import hiredis
import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.servers.cluster import Cluster
from typing_extensions import override

from multipaxos.chain.links import RequestID
from multipaxos.configuration.address import Address
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import (
    Action,
    Ask,
    Become,
    CommandRules,
    ConnectionState,
    Propose,
    Quit,
    ReadStale,
    RefusedError,
)
from multipaxos.front_end.commands.command_table import shown, values
from multipaxos.front_end.commands.interpreter import interpret
from multipaxos.front_end.port.clients import client_line
from multipaxos.front_end.port.info import Info, info_text
from multipaxos.front_end.port.replies import role_reply, welcome
from multipaxos.front_end.role import Role
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.pipelined import Pipelined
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

RULES = CommandRules(machine=Register(), value_bytes_max=100)
DICTIONARY = replace(RULES, machine=Dictionary())
STRANGER = ConnectionState(number=7, login=logins.STRANGER, first_login=logins.STRANGER)
IN_RESP3 = ConnectionState(encoding=resp.Encoding(3))


def ask(
    *arguments: str | bytes, caller: ConnectionState | None = None, rules: CommandRules = RULES
) -> Action:
    """Return what a request of these *arguments* asks for."""
    texts = [each.encode() if isinstance(each, str) else each for each in arguments]
    return interpret(texts, caller=caller or ConnectionState(number=7), rules=rules)


def say(
    *arguments: str | bytes, caller: ConnectionState | None = None, rules: CommandRules = RULES
) -> bytes:
    """Return the reply to a request that is answered at once."""
    action = ask(*arguments, caller=caller, rules=rules)
    assert isinstance(action, bytes), action
    return action


def become(
    *arguments: str, caller: ConnectionState | None = None, rules: CommandRules = RULES
) -> ConnectionState:
    """Return the caller that a request leads to."""
    action = ask(*arguments, caller=caller, rules=rules)
    assert isinstance(action, Become), action
    return action.caller


@pytest.mark.parametrize("name", ["APPEND", "append", "aPPend"])
def test_append_is_proposed_with_its_size_limit(name: str) -> None:
    """The limit is in the chain, so all servers apply the same one."""
    plain = ask(name, "k", "v", rules=DICTIONARY)
    named = ask("MULTIPAXOS", "PROPOSE", "c", "7", "0", name, "k", "v", rules=DICTIONARY)

    for action in (plain, named):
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
            ["SET", "x" * 101],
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
            ["MULTIPAXOS", "STALE", "SET", "x"],
            b"-ERR 'set' is not a read, so it cannot be stale\r\n",
        ),
    ],
)
def test_invalid_commands_get_the_errors_of_redis(
    arguments: list[str | bytes], reply: bytes
) -> None:
    """An error has Redis' form, stays one line, and changes nothing."""
    assert say(*arguments) == reply


def test_the_port_refuses_invalid_questions() -> None:
    """Each gets its error, and the connection goes on."""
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


def test_a_stale_read_of_all_keys_in_a_transaction_takes_steps() -> None:
    """Other clients are served in between, as they are outside a transaction."""
    cluster = Cluster(uids="A")
    client = cluster.connect()
    vars(cluster.server).update(stale_steps=cluster.server.requests.long_reads.steps)
    client.ask("SET", "k", "v")

    *_, ((_, keys),) = client.ask_all(["MULTI"], ["MULTIPAXOS", "STALE", "KEYS", "*"], ["EXEC"])

    assert keys == '["k"]'


@given(st.lists(st.binary(max_size=30), min_size=1, max_size=5), st.booleans(), st.booleans())
def test_no_request_raises(request: list[bytes], is_trusted: bool, is_dictionary: bool) -> None:
    """Each becomes an action or is refused."""
    rules = DICTIONARY if is_dictionary else RULES
    interpret(request, caller=ConnectionState() if is_trusted else STRANGER, rules=rules)


def test_the_size_limit_applies_to_each_argument() -> None:
    """The key does not count against the value, and the error gives the limit."""
    assert isinstance(ask("SET", "k", "\n" * 100, rules=DICTIONARY), Propose)
    assert b"it has 101 bytes, and 100 is the most" in say("SET", "k", "x" * 101, rules=DICTIONARY)


@pytest.mark.parametrize(
    "request_words",
    [
        ["AUTH", "ann", "secret"],
        ["MULTIPAXOS", "PROPOSE", "c", "7", "3", "GET"],
        ["MULTIPAXOS", "WATCH", "1", "0"],
        ["SET", "x" * 101],
    ],
)
def test_a_command_that_cannot_be_queued_aborts_the_transaction(request_words: list[str]) -> None:
    """The client gets an error at once, and EXEC runs nothing."""
    begun = ask("MULTI")
    assert isinstance(begun, Become)

    spoilt = ask(*request_words, caller=begun.caller)
    assert isinstance(spoilt, Become)
    ended = ask("EXEC", caller=spoilt.caller)

    assert spoilt.reply[:1] == b"-"
    assert isinstance(ended, Become)
    assert ended.reply[:11] == b"-EXECABORT "
    assert isinstance(ask("SET", "v", caller=ended.caller), Propose)


@pytest.mark.parametrize("name", ["EXEC", "DISCARD"])
def test_ending_a_transaction_without_multi_is_an_error(name: str) -> None:
    """As in Redis."""
    assert say(name) == f"-ERR {name} without MULTI\r\n".encode()


@pytest.mark.parametrize("name", ["POST", "Host:"])
def test_an_http_request_closes_the_connection(name: str) -> None:
    """Nothing that a browser sends may run as a command, not even in the body."""
    assert ask(name, "/", "HTTP/1.1") == Quit(reply=b"")


class Stopwatch(StateMachine):
    """A machine of somebody's own, written for the first release."""

    kind = "stopwatch"
    forms: ClassVar = {name: CommandForm(usage=name) for name in ("TIME", "WATCH", "TRANSACTION")}

    @override
    def initial(self) -> State:
        return None

    @override
    def apply(self, state: State, command: Command) -> tuple[State, Result]:
        return state, command[0]


@pytest.mark.parametrize("name", Stopwatch.forms)
def test_new_server_commands_do_not_shadow_those_of_a_machine(name: str) -> None:
    """A state machine keeps a command that it already had under that name."""
    rules = CommandRules(machine=Stopwatch(), value_bytes_max=100)
    machine = Pipelined(GuardedMachine(Stopwatch()))

    action = interpret([name.encode()], caller=ConnectionState(), rules=rules)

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
    """The replies are the same as Redis's."""
    assert say(*arguments) == reply


def test_commands_of_the_state_machine_are_proposed() -> None:
    """In any spelling; the result has its form in the protocol that the client speaks."""
    plain = ask("set", "v")
    newer = ask("GET", caller=IN_RESP3)
    named = ask("MULTIPAXOS", "propose", "c", "3", "8", "get")

    assert isinstance(plain, Propose)
    assert (plain.request_id, plain.command, plain.since) == (None, ("SET", "v"), None)
    assert plain.encoding == resp.Encoding(2)
    assert isinstance(newer, Propose)
    assert newer.encoding == resp.Encoding(3)
    assert isinstance(named, Propose)
    assert (named.request_id, named.command, named.since) == (RequestID("c", 3), ("GET",), 8)
    assert named.encoding is None, "it is told of the link, too"


def test_commands_that_need_the_server_become_actions() -> None:
    """The connection performs them."""
    assert ask("QUIT") == Quit(reply=b"+OK\r\n")
    assert ask("ROLE") == Ask("ROLE", ())
    assert ask("INFO", "Server", "stats") == Ask("INFO", ("Server", "stats"))
    assert ask("MULTIPAXOS", "hello", "m", "A") == Ask("MULTIPAXOS|HELLO", ("m", "A"))
    assert ask("MULTIPAXOS", "STALE", "get") == ReadStale(command=("GET",))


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
    """As in Redis, a bar joins a subcommand to its command. ``migrate --check`` asks this."""
    reader = hiredis.Reader()

    reader.feed(say("COMMAND", "INFO", name, rules=DICTIONARY))

    (row,) = reader.gets()
    assert (row and row[0]) == (name.encode() if is_known else None)


def test_command_lists_the_commands() -> None:
    """COMMAND has Redis' table: arity, flags, and where the keys are."""
    reader = hiredis.Reader()
    reader.feed(say("COMMAND", "INFO", "mset", "get", "ping", "client", rules=DICTIONARY))
    mset, get, ping, client = reader.gets()
    reader.feed(say("COMMAND", rules=DICTIONARY) + say("COMMAND", "COUNT", rules=DICTIONARY))

    assert mset[:6] == [b"mset", -3, [b"write", b"denyoom"], 1, -1, 2]
    assert get[:6] == [b"get", 2, [b"readonly"], 1, 1, 1]
    assert ping[:2] == [b"ping", -1]
    assert ping[3:6] == [0, 0, 0]
    assert client[:2] == [b"client", -2]
    assert len(reader.gets()) == reader.gets()
    reader.feed(say("COMMAND", "DOCS", "set", rules=DICTIONARY, caller=IN_RESP3))
    assert reader.gets()[b"set"][b"summary"].startswith(b"SET key value [NX | XX] [GET]")


@pytest.mark.parametrize(
    "name, outline",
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
def test_command_info_has_the_numbers_of_redis(name: str, outline: list[object]) -> None:
    """Although servers add some arguments, and a register's commands may lack their key."""
    reader = hiredis.Reader()
    reader.feed(say("COMMAND", "INFO", name))

    ((found, arity, flags, first, last, step, *_),) = reader.gets()

    movable = [flag for flag in flags if flag == b"movablekeys"]
    assert [found.decode(), arity, first, last, step, *movable] == [name, *outline]


# -- the caller -----------------------------------------------------------------------------------


def test_client_names_are_kept_until_reset() -> None:
    """SETNAME and SETINFO are kept for GETNAME and INFO; RESET forgets them."""
    caller = become("CLIENT", "SETNAME", "ann")
    caller = become("CLIENT", "SETINFO", "LIB-NAME", "redis-py", caller=caller)
    caller = become("CLIENT", "SETINFO", "lib-ver", "8.1", caller=caller)
    caller = become("HELLO", "3", caller=caller)

    assert say("CLIENT", "GETNAME", caller=caller) == b"$3\r\nann\r\n"
    line = client_line(caller)
    for field in ("id=7 ", "name=ann ", "resp=3 ", "lib-name=redis-py ", "lib-ver=8.1"):
        assert field in line
    assert become("RESET", caller=caller) == ConnectionState(number=7)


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
    """A name must have no spaces, and the protocol version must exist."""
    assert say(*arguments) == reply


@pytest.mark.parametrize("version", [2, 3])
def test_hello_describes_the_server(version: int) -> None:
    """It is a map in RESP3 and a flat list in RESP2."""
    caller = become("HELLO", str(version), "SETNAME", "ann")
    reader = hiredis.Reader(encoding="utf-8")
    reader.feed(welcome(caller, Role(link=3)))
    told = reader.gets()
    found = told if version == 3 else dict(zip(told[::2], told[1::2], strict=True))

    assert (caller.name, caller.encoding.version) == ("ann", version)
    assert found == {
        "server": "redis",
        "version": "7.2.0",
        "proto": version,
        "id": 7,
        "mode": "standalone",
        "role": "master",
        "modules": [],
    }


def test_hello_without_a_version_keeps_the_protocol() -> None:
    """The connection is unchanged."""
    assert become("HELLO", caller=IN_RESP3) == IN_RESP3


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
    """A client can only authenticate or quit."""
    assert say(*arguments, caller=STRANGER).startswith(reply)
    assert ask("QUIT", caller=STRANGER) == Quit(reply=b"+OK\r\n")


def test_a_password_is_not_shown() -> None:
    """Not even where its action is printed."""
    assert "sésame" not in repr(ask("AUTH", "sésame", caller=STRANGER))


# -- replies ---------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "told, older, newer",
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
    told: Result, older: bytes, newer: bytes | None
) -> None:
    """Success, failure, nil, a number, a string, an error, or a list of them."""
    assert resp.Encoding(2).result(told) == older
    assert resp.Encoding(3).result(told) == (newer or older.replace(b"$-1", b"_"))


def test_info_has_the_sections_that_were_asked_for() -> None:
    """In Redis' form: a title, and a field a line."""
    info: Info = {"Server": {"redis_version": "7.2.0", "tcp_port": 1}, "Stats": {"x": 2}}

    assert info_text(info, frozenset({"stats"})) == "# Stats\r\nx:2\r\n"
    assert (
        info_text(info, ["all", "server"])
        == info_text(info, frozenset())
        == ("# Server\r\nredis_version:7.2.0\r\ntcp_port:1\r\n\r\n# Stats\r\nx:2\r\n")
    )
    assert info_text(info, frozenset({"nope"})) == ""


def test_role_names_the_master() -> None:
    """A server that forwards requests reports the master's address and its own link."""
    master = Address(host="b.example.org", port=7002)

    assert role_reply(Role(link=5)) == b"*3\r\n$6\r\nmaster\r\n:5\r\n*0\r\n"
    assert role_reply(Role(link=5, master=master)) == (
        b"*5\r\n$5\r\nslave\r\n$13\r\nb.example.org\r\n:7002\r\n$7\r\nconnect\r\n:5\r\n"
    )
    followed = Role(link=5, master=master, is_followed=True)
    assert b"$9\r\nconnected\r\n" in role_reply(followed)


def test_the_total_size_of_a_command_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each argument may be as large as a value, but all must fit in one message."""
    monkeypatch.setattr("multipaxos.front_end.commands.command_table.COMMAND_BYTES_MAX", 150)

    fits = values([b"x" * 70, b"y" * 70], DICTIONARY)
    with pytest.raises(RefusedError, match="takes more than 150 bytes in a message"):
        values([b"x" * 78, b"y" * 78], DICTIONARY)

    assert fits == ("x" * 70, "y" * 70)


@given(
    st.lists(st.sampled_from([b"\\", b"u", b"dc", b"\\udc", b"\xff", b"\xc3", b"\xa9", b"\xed"]))
)
def test_an_argument_is_shown_with_its_invalid_bytes_escaped(parts: list[bytes]) -> None:
    """Text that only looks like an escape stays as it is."""
    argument = b"".join(parts[:30])

    assert shown(argument) == argument.decode(errors="backslashreplace")


@pytest.mark.parametrize("name", ["COMMAND INFO", "COMMAND DOCS", "CONFIG GET", "SCRIPT EXISTS"])
def test_binary_arguments_cost_no_call_for_each_byte(name: str) -> None:
    """Python calls its error handler for each invalid byte, which takes 0.5 s for a request."""
    calls: list[UnicodeError] = []

    def count(error: UnicodeError) -> tuple[str | bytes, int]:
        calls.append(error)
        return codecs.backslashreplace_errors(error)

    codecs.register_error("backslashreplace", count)
    try:
        ask(*name.split(), *[b"\xff" * 100] * 10)
    finally:
        codecs.register_error("backslashreplace", codecs.backslashreplace_errors)

    assert not calls


def test_the_last_of_many_names_in_hello_counts() -> None:
    """As in Redis, an option may be repeated."""
    assert become("HELLO", "3", *["SETNAME", "ann"] * 8000, "SETNAME", "bob").name == "bob"
