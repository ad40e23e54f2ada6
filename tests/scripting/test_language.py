"""Tests what a Lua script sees and returns: Redis' conversions, libraries and sandbox."""

from hashlib import sha1
from typing import Any

import pytest
from harness.virtual.clients import Client
from tests.scripting.sandbox_host import FakeSandboxHost

from multipaxos.front_end.commands import script_sources as sources
from multipaxos.front_end.commands.script_sources import SourceCache


def encoded_reply(script: str, version: int) -> bytes:
    """Return the reply of a *script* that calls no command, in that *version* of RESP."""
    return FakeSandboxHost().run(script, version)


@pytest.mark.parametrize(
    "result, resp2, resp3",
    [
        ("nil", b"$-1\r\n", b"_\r\n"),
        ("false", b"$-1\r\n", b"_\r\n"),
        ("true", b":1\r\n", None),
        ("-7.9", b":-7\r\n", None),
        ("-0.5", b":0\r\n", None),
        ("2^62", b":4611686018427387904\r\n", None),
        ("'\\255\\0'", b"$2\r\n\xff\0\r\n", None),
        ("{1, {'a'}, nil, 4}", b"*2\r\n:1\r\n*1\r\n$1\r\na\r\n", None),
        ("redis.status_reply('a\\r\\n+b')", b"+a  +b\r\n", None),
        ("redis.error_reply('LIMIT reached')", b"-LIMIT reached\r\n", None),
        ("redis.error_reply('no')", b"-ERR no\r\n", None),
        ("{double = 0.1}", b"$3\r\n0.1\r\n", b",0.1\r\n"),
        ("{map = {[1] = 2}}", b"*2\r\n:1\r\n:2\r\n", b"%1\r\n:1\r\n:2\r\n"),
        ("{set = {[5] = true}}", b"*1\r\n:5\r\n", b"~1\r\n:5\r\n"),
        ("{big_number = '12'}", b"$2\r\n12\r\n", b"(12\r\n"),
        ("redis.setresp(3) or false", b":0\r\n", b"#f\r\n"),
        ("setmetatable({}, {__index = error})", b"*0\r\n", None),
    ],
)
def test_a_result_becomes_a_reply(result: str, resp2: bytes, resp3: bytes | None) -> None:
    assert encoded_reply(f"return {result}", 2) == resp2
    assert encoded_reply(f"return {result}", 3) == (resp3 or resp2)


@pytest.mark.no_coverage
@pytest.mark.parametrize(
    "expression, reply",
    [
        ("redis.call('set', 'k', 1).ok", "OK"),
        ("redis.call('type', 'k').ok", "none"),
        ("redis.call('get', 'k') == false", 1),
        ("redis.call('set', 'k', 1, 'xx') == false", 1),
        ("type(redis.call('incr', 'k'))", "number"),
        ("redis.call('mget', 'a', 'b')[2] == false", 1),
        ("redis.setresp(3) or redis.call('get', 'k') == nil", 1),
        ("redis.call('echo', 2^53) .. ' ' .. redis.call('echo', 0.25)", "9007199254740992 0.25"),
        ("redis.call('time')[2] == redis.call('time')[2]", 1),
        ("#redis.call('time')[1]", 10),
        ("redis.pcall('incrby', 'k', 'x').err", "ERR value is not an integer or out of range"),
        (
            "select(2, pcall(redis.call, 'fcall'))",
            (
                "ERR Unknown Redis command called from script: 'FCALL' "
                "(there are no functions here: use EVAL; "
                "multipaxos valkey has all of Redis: see docs/valkey.md)"
            ),
        ),
        ("redis.call('rpush', 'l', unpack(cjson.decode('[' .. ('1,'):rep(7998) .. '1]')))", 7999),
        ("redis.sha1hex('abc')", "a9993e364706816aba3e25717850c26c9cd0d89d"),
        ("{bit.band(12, 10), bit.lshift(1, 31), bit.tohex(255, -4)}", [8, -(2**31), "00FF"]),
        ("loadstring('return redis.call(\"ping\")')()", "PONG"),
        ("cjson.encode({1, 'a/\\n', {}, {b = cjson.null}})", '[1,"a\\/\\n",{},{"b":null}]'),
        ("cjson.encode({[1] = 1, [3] = 0.5})", "[1,null,0.5]"),
        ('cjson.decode(\'{"a": [3, "\\\\u00e9"]}\').a', [3, "é"]),
        ("cmsgpack.pack({1, 'a'}, {b = true}) == '\\146\\1\\161a\\129\\161b\\195'", 1),
        (
            "{cmsgpack.unpack(cmsgpack.pack(-2^40, {('x'):rep(300), 0.5}))}",
            [-(2**40), ["x" * 300, 0]],
        ),
        ("cjson.decode('[null]')[1] == cjson.null", 1),
    ],
)
def test_commands_and_libraries_return_what_they_do_in_redis(
    client: Client, expression: str, reply: Any
) -> None:
    assert client.eval(f"return {expression}") == reply


@pytest.mark.parametrize(
    "script, error",
    [
        ("return (", "ERR Error compiling script"),
        ("error('mine')", "ERR user_script:1: mine"),
        ("error({})", "ERR unknown error"),
        ("redis.call()", "ERR Please specify at least one argument"),
        ("redis.call('get', {})", "ERR Lua redis lib command arguments must be strings or"),
        ("redis.call('set', 'k')", "ERR Wrong number of args"),
        ("redis.call('evalsha', 'a', 1, 'k')", "ERR This Redis command is not allowed"),
        # MULTIPAXOS is our administrative command, and TRANSACTION our one-request MULTI/EXEC.
        ("redis.call('multipaxos', 'recover', 'x')", "ERR This Redis command is not allowed"),
        ("redis.call('transaction')", "ERR Unknown Redis command"),
        ("#!lua flags=no-writes\nredis.call('del', 'k')", "ERR Write commands are not allowed"),
        ("#!lua flags=fast\nreturn 1", "ERR Unexpected flag in script shebang: fast"),
        ("#!python\nreturn 1", "ERR Unexpected engine"),
        ("cmsgpack.unpack('\\146')", "ERR Missing bytes in input"),
        ("cjson.decode('{')", "ERR user_script:1: Expected object key string but found T_END"),
        ("cjson.decode(('['):rep(1e5))", "ERR user_script:1: Found too many nested"),
        ("local t = {} t[1] = t cjson.encode(t)", "ERR Cannot serialise, excessive nesting"),
        ("local function f() return 1 + f() end f()", "ERR user_script:1: stack overflow"),
        ("unpack({}, -2^31, 2^31 - 1)", "ERR too many results to unpack"),
    ],
)
def test_a_faulty_script_gets_an_error(client: Client, script: str, error: str) -> None:
    assert client.eval(script).startswith(f"-{error}")


def test_an_error_names_the_script_and_its_line(client: Client) -> None:
    script = "redis.call('set', 'k', 'text')\nredis.call('incr', 'k')"
    digest = sha1(script.encode(), usedforsecurity=False).hexdigest()

    assert client.eval(script).endswith(f"out of range script: {digest}, on @user_script:2.")
    assert client.ask("GET", "k") == "text"


@pytest.mark.parametrize(
    "name",
    [
        *("python", "io", "os", "debug", "package", "require", "module", "dofile", "loadfile"),
        *("load", "print", "getfenv", "setfenv", "newproxy"),
    ],
)
def test_a_script_reaches_nothing_outside_lua(client: Client, name: str) -> None:
    for script in (f"return {name}", f"return loadstring('return {name}')()"):
        assert f"nonexistent global variable '{name}'" in client.eval(script)


def test_bytecode_is_not_loaded(client: Client) -> None:
    """Lua does not verify bytecode."""
    script = "return select(2, loadstring(string.dump(function() end)))"

    assert client.eval(script) == "bytecode cannot be loaded"


@pytest.mark.parametrize(
    "script",
    [
        "shared = 1",
        "_G.shared = 1",
        "rawset(_G, 'shared', 1)",
        "redis.call = nil",
        "string.len = nil",
        "table.insert(math, 1)",
        "setmetatable(cjson, {})",
        "struct.pack = nil",
        "getmetatable(_G).shared = 1",
        "rawset(getmetatable(''), 'shared', 1)",
        "loadstring('shared = 1')()",
    ],
)
def test_a_script_cannot_modify_shared_tables(client: Client, script: str) -> None:
    assert "Attempt to modify a readonly table" in client.eval(script)


def test_settings_end_with_their_script(client: Client) -> None:
    client.eval("redis.setresp(3) cjson.encode_number_precision(2) KEYS[2] = 'left'", "k")

    reply = client.eval("return {redis.call('get', 'k') == false, cjson.encode(1.234), #KEYS}", "k")

    assert reply == [1, "1.234", 1]


def test_the_script_cache_evicts_the_least_recently_used() -> None:
    cache = SourceCache()
    third = b" " * (sources.CACHED_BYTES_MAX // 3)
    cache.add("first", third)
    cache.add("second", third)
    cache.get("first")

    cache.add("third", third)

    assert [cache.get(name) is not None for name in ("first", "second", "third")] == [1, 0, 1]


@pytest.mark.slow
@pytest.mark.no_coverage
def test_a_stack_overflow_in_the_debug_hook_is_reported_as_a_script_error(client: Client) -> None:
    """The loops vary the instruction at which Lua calls the debug hook."""
    recursion = "local function f() return 1 + f() end f()"

    errors = {
        client.eval(f"for i = 1, {count} do end {recursion}")[:35] for count in range(0, 1000, 3)
    }

    assert errors == {"-ERR user_script:1: stack overflow "}
