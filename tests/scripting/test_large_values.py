"""Tests that large values between a Lua script and Python are bounded, and converted in steps."""

import json
import tracemalloc
from random import Random

import pytest
from harness.allocations import start_tracing
from harness.virtual.clients import Client
from tests.scripting.sandbox_host import FakeSandboxHost

from multipaxos.front_end.commands.resp import RESULT_LOST_ERROR
from multipaxos.front_end.commands.script_protocol import AbortReason, ScriptResult
from multipaxos.machines.declaring.reply_shapes import ReplyShape, ReplyType
from multipaxos.machines.texts.sizes import RESULT_TOO_LARGE
from multipaxos.runtime.scripting import executor, json_decoding, sandbox

MIB = 2**20


@pytest.mark.parametrize("count", [900, 1100])
def test_repeated_arguments_are_counted_before_they_are_copied(count: int) -> None:
    """Lua stores a repeated string once, but Python would store each copy."""
    host = FakeSandboxHost()
    start_tracing()
    try:
        host.run(
            f"local s, t = ('x'):rep(1e5), {{}} for i = 1, {count} do t[i] = s end "
            "pcall(redis.pcall, 'del', unpack(t))"
        )
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert (host.abort_reason, peak < MIB) == (AbortReason.DATA, True)


def test_an_oversized_argument_is_refused_unread(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Decoding binary data into a string would multiply its size."""
    monkeypatch.delattr(executor, "parse_data_command")

    reply = client.eval(r"redis.call('get', ('\255'):rep(17e6))")

    assert reply == f"-REFUSED {AbortReason.COMMAND.refusal}"


@pytest.mark.parametrize("count", [900, 1100])
@pytest.mark.parametrize("kind", [None, ReplyType.MAP, ReplyType.SET, ReplyType.PAIRS])
def test_a_script_can_be_stopped_while_a_reply_becomes_a_table(
    kind: ReplyType | None, count: int
) -> None:
    """Lua takes quadratic time to intern strings whose hashes collide."""
    host = FakeSandboxHost(lambda: tuple(map(str, range(count))), stop_checks_max=200)
    host.shape = ReplyShape(kind) if kind else host.shape

    host.run("redis.setresp(3) next(redis.call('any'))")

    assert host.abort_reason is AbortReason.TIME


@pytest.mark.parametrize("keys, arguments", [(900, 0), (0, 900)])
def test_a_script_can_be_stopped_while_it_gets_its_arguments(keys: int, arguments: int) -> None:
    host = FakeSandboxHost(stop_checks_max=200)
    host.sandbox.compile("digest", b"return 1")

    with pytest.raises(sandbox.StoppedError):
        host.sandbox.run("digest", [b"k"] * keys, [b"a"] * arguments, resp_version=2)


def test_a_script_can_be_stopped_while_json_becomes_a_table() -> None:
    host = FakeSandboxHost(stop_checks_max=200)

    host.run("cjson.decode('[' .. ('1,'):rep(900) .. '1]')")

    assert host.abort_reason is AbortReason.TIME


@pytest.mark.parametrize(
    "item", [r'{"a": [1, -2.5e3, null, true, "\u00e9é\n"]}', '{"a": 1,}', '{"a": "\t"}']
)
def test_both_json_scanners_give_the_same_result(
    item: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """JSON with many keys is read by a second scanner, which lets other threads run."""
    script = f"return cjson.encode(cjson.decode([==[{item}]==] .. (' '):rep(2^20)))"
    usual = FakeSandboxHost().run(script)
    monkeypatch.setattr(json_decoding, "C_SCANNER_KEYS_MAX", 0)

    assert FakeSandboxHost().run(script) == usual


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_json_decoding_does_not_depend_on_chunk_boundaries(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    rng = Random(seed)
    units = [*',[{:"\\\né€😀', "u00e9", "u005c"]
    strings = ["".join(rng.choices(units, k=rng.randrange(90))) for _ in range(40)]
    items = [json.dumps(string, ensure_ascii=rng.random() < 0.5) for string in strings]
    text = f"[{','.join(items)}]"
    script = f"return table.concat(cjson.decode([==[{text}]==]), '|')"

    monkeypatch.setattr(json_decoding, "CHUNK_CHARACTERS", 1 + 3 * seed)
    monkeypatch.setattr(json_decoding, "JSON_ITEMS_MAX", len(strings))
    assert "|".join(strings).encode() in FakeSandboxHost().run(script)
    monkeypatch.setattr(json_decoding, "JSON_ITEMS_MAX", len(strings) - 1)
    assert b"too many items" in FakeSandboxHost().run(script)


@pytest.mark.parametrize("number", [b"1e-300", b"9" * 300])
def test_long_json_returns_to_python_for_each_number(
    number: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise no other thread could run, and a million such numbers take a second."""
    monkeypatch.setattr(json_decoding, "_parse_number", len)

    assert json_decoding.parse_json(number.rjust(2 * MIB)) == len(number)


def test_json_beyond_the_limit_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    """The limit is needed because a JSON string is read in one uninterruptible step."""
    monkeypatch.setattr(json_decoding, "JSON_BYTES_MAX", 100)

    assert b"more than 100 bytes" in FakeSandboxHost().run("cjson.decode((' '):rep(100) .. 1)")


@pytest.mark.parametrize("unit", [b"abcde", "a😀".encode(), b"\xff\0abc"])
def test_a_long_reply_is_encoded_in_short_ascii_chunks(unit: bytes) -> None:
    """A single emoji makes a Python string four times as large."""
    script_result = ScriptResult([b":1\r\n", unit * MIB, unit * MIB, b":2\r\n"], [])

    chunks = script_result.to_strings()

    assert all(chunk.isascii() and len(chunk) < 2 * MIB for chunk in chunks)
    assert ScriptResult.parse(chunks) == script_result


@pytest.mark.parametrize("chunk_index", [2, 4, -2])
def test_a_reply_is_lost_if_any_of_its_chunks_is(chunk_index: int) -> None:
    """The client's session, which caches results for retries, may have dropped a chunk."""
    chunks = [*ScriptResult([b"x" * 5 * MIB, b":1\r\n"], []).to_strings()]
    chunks[chunk_index] = RESULT_TOO_LARGE

    assert ScriptResult.parse(chunks).replies == [RESULT_LOST_ERROR, b":1\r\n"]
