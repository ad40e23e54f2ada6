"""Tests that a Lua script can be stopped at any point, and cannot harm the server's process."""

import sys
from itertools import count
from math import inf
from random import Random
from threading import Event

import pytest
from harness.virtual.clients import Client
from tests.scripting.sandbox_host import FakeSandboxHost

from multipaxos.front_end.commands.script_protocol import AbortReason, ScriptCall, ScriptRequest
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.keyspace.cost import COST_BETWEEN_CHECKS
from multipaxos.machines.keyspace.quota import measure_state
from multipaxos.machines.script_keyspace import ScriptKeyspace
from multipaxos.machines.state_machine import Command, Result
from multipaxos.runtime.scripting import effects, executor, sandbox, threads
from multipaxos.runtime.scripting.executions import ScriptBatch, ScriptExecution

ENDLESS_LOOP = "function() while true do end end"
RUNAWAY_SCRIPTS = (
    "while true do end",
    f"while true do pcall({ENDLESS_LOOP}) end",
    f"while true do xpcall({ENDLESS_LOOP}, {ENDLESS_LOOP}) end",
    f"while true do xpcall(error, {ENDLESS_LOOP}) end",
    f"while true do coroutine.resume(coroutine.create({ENDLESS_LOOP})) end",
    "local function f() coroutine.wrap(f)() end while true do pcall(f) end",
    # At the end of the C stack, the hook itself fails.
    f"local function f() while true do pcall(f) pcall({ENDLESS_LOOP}) end end f()",
    "local function f() while true do pcall(string.gsub, 'x', 'x', f) end end f()",
    "string.find(('a'):rep(5000), ('a*'):rep(20) .. 'b')",
    "return (('a'):rep(40)):match(('a?'):rep(40) .. ('a'):rep(41))",
    "for _ in (('('):rep(1e6)):gmatch('%b()') do end",
    "return (('a'):rep(1e6)):gsub('a-b', '')",
    "return (('a'):rep(1e5)):gsub('(b*)', ('%1'):rep(1e5))",
    "return (('a'):rep(4e5)):find(('a'):rep(1e5) .. 'b', 1, true)",
    "local t = {} for i = 1, 2e4 do t[i] = 1 end table.sort(t) table.sort(t)",
    "local t = {} for i = 1, 40 do t = {t, t} end cjson.encode(t)",
    "local t = {} for i = 1, 99 do t[i] = t end cmsgpack.pack(t)",
    "local format = (' '):rep(1e7) while true do struct.size(format) end",
    "local t = {} for i = 1, 40 do t = {t, t} end return t",
    "while true do redis.pcall('get', 'k') end",
    "loadstring((' '):rep(1e6))",  # Compiling can take quadratic time.
)


@pytest.mark.slow
@pytest.mark.no_coverage
@pytest.mark.parametrize("script", RUNAWAY_SCRIPTS)
def test_a_runaway_script_is_stopped(script: str) -> None:
    host = FakeSandboxHost(stop_checks_max=500)

    host.run(script)

    assert host.abort_reason is AbortReason.TIME


@pytest.mark.parametrize("seconds, reason", [(1, AbortReason.TIME), (0, None)])
def test_the_time_limit_is_checked_more_often_for_a_slow_script_with_long_strings(
    seconds: int, reason: AbortReason | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With long strings, one instruction may take milliseconds. Needless checks cost time."""
    clock = b"local now = 0 function os.time() now = now + %d return now end " % seconds
    monkeypatch.setitem(sandbox._LUA_SOURCES, "limits", clock + sandbox._LUA_SOURCES["limits"])  # noqa: SLF001
    loop = "for _ = 1, 1e4 do end"
    small = FakeSandboxHost(stop_checks_max=100)
    large = FakeSandboxHost(stop_checks_max=100)

    small.run(loop)
    large.run(f"local s = ('x'):rep(1e7) {loop}")

    assert (small.abort_reason, large.abort_reason) == (None, reason)


def test_a_script_can_be_stopped_while_it_is_compiled() -> None:
    host = FakeSandboxHost(stop_checks_max=5)
    source = "local a if a " + "or a " * 3000 + "then end return 1"

    host.sandbox.compile(source, source.encode())

    reason = host.abort_reason
    host.abort_reason = None
    host.stop_checks_left = inf
    assert (reason, host.run(source)) == (AbortReason.TIME, b":1\r\n")


@pytest.mark.no_coverage
@pytest.mark.parametrize(
    "script, reply",
    [
        ("return (''):rep(2^31 - 1)", b"$0"),
        ("table.insert({}, -2^31, 1)", b"-ERR"),
        ("\nunpack({}, 1, 8001)", b"-ERR user_script:2: too many results to unpack"),
        ("local p = ('a?'):rep(3e4) return string.find(('a'):rep(3e4), p)", b"-ERR"),
        ("return cjson.decode('[' .. ('[],'):rep(2^20) .. '1]')", b"-ERR"),
        ("local function f() redis.call('ping') string.gsub('x', 'x', f) end f()", b"-ERR C stack"),
        ("return select(2, loadstring('return function(a, b, c, d, ...) return ... end'))", b"$57"),
        ("return (function(a, b, c, ...) return ... end)(1, 2, 3, 4.5, 'x', nil, true)", b":4"),
    ],
)
def test_what_would_hang_or_crash_lua_ends_at_once(script: str, reply: bytes) -> None:
    host = FakeSandboxHost()

    assert host.run(script).startswith(reply)
    assert host.abort_reason is None


@pytest.mark.parametrize(
    "catch", ["pcall(f)", "xpcall(f, type)", "coroutine.wrap(f)()", "resume(coroutine.create(f))"]
)
@pytest.mark.parametrize(
    "allocation",
    [
        "local s = 'x' while true do s = s .. s end",
        "return ('x'):rep(2^31 - 1)",
        "local t = {} while true do t[#t + 1] = redis.call('get', 'k') end",
    ],
)
def test_a_script_cannot_catch_an_out_of_memory_error(
    catch: str, allocation: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sandbox, "MEMORY_BYTES_MAX", 2**22)
    monkeypatch.setattr(sandbox, "GARBAGE_BYTES_MAX", 2**20)
    sizes = count(2**20)
    host = FakeSandboxHost(lambda: "x" * next(sizes))

    host.run(f"local resume = coroutine.resume local function f() {allocation} end {catch}")

    reason = host.abort_reason
    host.abort_reason = None
    assert (reason, host.run("return 1")) == (AbortReason.MEMORY, b":1\r\n")


def test_a_script_may_be_stopped_at_any_instruction() -> None:
    """If Lua's memory limit stayed in force afterwards, the next call could kill the process."""
    host = FakeSandboxHost()
    reasons = set[AbortReason | None]()
    scripts = [f"for _ = 1, {count} do end" for count in range(700, 1001)]

    for script in scripts:
        host.abort_reason, host.stop_checks_left = None, inf
        host.run(script)
        host.stop_checks_left = 1
        host.run(script)
        reasons.add(host.abort_reason)

        assert not host.sandbox._lua.get_max_memory(total=True)  # noqa: SLF001
    assert reasons == {None, AbortReason.TIME}


def test_an_internal_error_stops_the_script(internal_errors: list[Exception]) -> None:
    host = FakeSandboxHost(lambda: {1: 1}[2])

    host.run("while true do pcall(redis.call, 'get', 'k') end")

    assert host.abort_reason is AbortReason.FAULT
    assert repr(internal_errors.pop()) == "KeyError(2)"


@pytest.mark.parametrize(
    "owner, limit, script, reason",
    [
        (executor, "COMMANDS_MAX", "while true do redis.call('ping') end", AbortReason.COMMANDS),
        (executor, "DATA_BYTES_MAX", "while true do redis.call('incr', 'n') end", AbortReason.DATA),
        (executor, "DATA_BYTES_MAX", "return ('x'):rep(2000)", AbortReason.DATA),
        (effects, "DATA_BYTES_MAX", "return ('\\1'):rep(200)", AbortReason.DATA),
        (
            executor,
            "MEMORY_BYTES_MAX",
            "redis.call('setrange', 'n', 2000, 'x')",
            AbortReason.MEMORY,
        ),
        (
            effects,
            "REQUEST_COST_MAX",
            "for i = 1, 9 do redis.call('zadd', 'z', i, i) end",
            AbortReason.WORK,
        ),
    ],
)
def test_a_script_over_a_limit_writes_nothing(
    client: Client, owner: object, limit: str, script: str, reason: AbortReason
) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(owner, limit, 1000)
        reply = client.eval(f"redis.call('set', 'written', 1) {script}")

    assert (reply, client.ask("DBSIZE")) == (f"-REFUSED {reason.refusal}", 0)


def test_a_slow_script_runs_in_the_background_and_can_be_stopped(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(executor, "SECONDS_MAX", 600)
    monkeypatch.setattr(executor, "SECONDS_WITH_COMMANDS_MAX", 600)
    monkeypatch.setattr(threads, "THREADS_MAX", 1)
    value_bytes_max = 1024
    pool = threads.ScriptThreads(value_bytes_max)
    ended = Event()
    state = measure_state(Dictionary().initial())
    # Each request calls the script whose digest is "d", with no keys or arguments, in RESP 2.
    executions = [
        ScriptExecution(ScriptRequest([ScriptCall("d", 0, [])], [], 2), {"d": b"while true do end"})
        for _ in range(3)
    ]
    batch = ScriptBatch(executions[:2], Dictionary(), state, lambda _: ended.set())

    assert not pool.are_busy()
    pool.run(batch)
    assert pool.are_busy()
    pool.run(ScriptBatch(executions[2:], Dictionary(), state, lambda _: state))
    is_done = executions[0].is_done
    executions[0].stop_reason = AbortReason.TIME
    ended.wait()
    pool.close()

    assert not is_done
    assert batch.started == executions[:1]
    assert executions[2].stop_reason == AbortReason.THREADS


def test_what_a_stopped_script_wrote_is_freed_in_its_thread() -> None:
    """The event loop would otherwise free up to 256 MiB in one step."""
    execution = ScriptExecution(ScriptRequest([], [], 2), {})
    state = measure_state(Dictionary().initial())
    key = str(object())
    references = sys.getrefcount(key)

    def write_and_stop(execution: ScriptExecution) -> bool:
        execution.workspace.put_page(key, "leaf")  # Write a node of a collection's tree.
        assert sys.getrefcount(key) > references
        execution.stop_reason = AbortReason.MEMORY
        return True

    ScriptBatch([execution], Dictionary(), state, lambda _: state).execute_all(write_and_stop)

    assert sys.getrefcount(key) == references


def test_a_stopped_script_abandons_a_slow_command(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    members = [f"{number:0200}" for number in range(2000)]
    state = measure_state(Dictionary().apply(Dictionary().initial(), ("SADD", "s", *members))[0])
    execution = ScriptExecution(
        ScriptRequest([ScriptCall("d", 0, [])], [], 2),
        {"d": b"redis.pcall('sunionstore', 'copy', 's')"},
    )
    execution.workspace = keyspace = ScriptKeyspace(Dictionary(), state)

    def stop_and_apply(command: Command) -> Result:
        execution.stop_reason = AbortReason.COALESCED  # It was batched, but must run by itself.
        return ScriptKeyspace.apply(keyspace, command)

    monkeypatch.setattr(keyspace, "apply", stop_and_apply)
    executor.Executor(1024).execute(execution)

    assert keyspace.total_cost > COST_BETWEEN_CHECKS
    assert keyspace.writes == []
    assert execution.stop_reason == AbortReason.COALESCED
    assert capsys.readouterr().err == ""


# ----------------------------------------------------------------------------------------- patterns

PATTERN_ITEMS = (
    *("a", "b", ".", "%a", "%d", "%S", "[ab]", "[^a]", "[]a]", "[%d-]", "%.", "%(", "^", "$"),
    *("a*", ".*", "%a+", ".-", "b-", "a?", "[ab]+", "%b()", "%f[%a]", "()", "(a*)", "(.(b?))"),
    *("(.)%1", "(%a-)b"),
)
COMPARE_MATCHERS_SCRIPT = """
local long, found = '[' .. ('\\255'):rep(200) .. ']?', {}
local function all(text, pattern, from)
  local each = {}
  for one, other in text:gmatch(pattern) do each[#each + 1] = {one, other} end
  return cjson.encode({
    {text:find(pattern, from)}, {text:match(pattern, from)}, each,
    {text:gsub(pattern, '<%0%1%%>')}, {text:gsub(pattern, {a = 1, b = false}, 2)},
    {text:gsub(pattern, function(...) return select('#', ...) end)},
  })
end
for _, case in ipairs({CASES}) do
  local text, head, tail, from = unpack(case)
  if all(text, head .. tail, from) ~= all(text, head .. long .. tail, from) then
    found[#found + 1] = case
  end
end
return found
"""


@pytest.mark.no_coverage
def test_the_interruptible_pattern_matcher_agrees_with_luas() -> None:
    """A long character class that matches nothing forces the use of the interruptible matcher."""
    rng = Random(1)
    cases = [
        (
            "".join(rng.choices("aab1 ().", k=rng.randrange(7))),
            rng.choice(("", "^")) + rng.choice(PATTERN_ITEMS),
            "".join(rng.choices(PATTERN_ITEMS[:-2], k=rng.randrange(1, 3))),
            rng.randrange(-8, 9),
        )
        for _ in range(400)
    ]
    tables = ", ".join(f"{{{str(case)[1:-1]}}}" for case in cases if case[1] != "^")

    assert FakeSandboxHost().run(COMPARE_MATCHERS_SCRIPT.replace("CASES", tables)) == b"*0\r\n"
