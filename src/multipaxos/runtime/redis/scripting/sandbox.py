"""A Lua 5.1 interpreter in which scripts reach nothing but Redis commands."""

import json
import secrets
import traceback
from collections.abc import Callable
from contextlib import suppress
from importlib.resources import files
from itertools import cycle
from struct import Struct
from typing import Any, NoReturn, TypeAlias

from lupa.lua51 import LuaMemoryError, LuaRuntime
from msgspec import msgpack

from multipaxos.machines.declaring.reply_shapes import DOUBLE, PLAIN, STATUS, Shape, Type
from multipaxos.machines.state_machine import Failure, Result
from multipaxos.machines.texts import bytes_of
from multipaxos.runtime.redis.commands import resp
from multipaxos.runtime.redis.commands.redis_commands import REDIS_VERSION
from multipaxos.runtime.redis.commands.script_messages import MEMORY_BYTES_MAX, Stop
from multipaxos.runtime.redis.commands.script_sources import NOT_COMPILED, digest_of
from multipaxos.runtime.redis.scripting import bits

COMPILED_BYTES_MAX = 2**20
"""The compiled scripts are dropped when their sources are longer than this in total."""

_SINGLE = Struct(">f")
_LUA = {
    name: files(__package__).joinpath(f"{name}.lua").read_bytes()
    for name in ("sandbox", "cjson", "cmsgpack", "replies")
}

Perform: TypeAlias = Callable[[list[bytes]], tuple[Result, Shape]]
"""Performs the command that a script calls, given as its words; returns its reply's shape too."""


class Sandbox:
    """
    Compiles and runs scripts. Raises MemoryError if one needs too much.

    State: the *compiled* scripts by digest, and the length of their sources.
    """

    def __init__(self, perform: Perform, stop: Callable[[Stop], None]) -> None:
        """
        Start an interpreter whose ``redis.call`` is served by *perform*.

        *stop* must end the process. It gets the faults that no script may catch.
        """
        self._perform = perform
        self._compiled: dict[str, Any] = {}
        self._compiled_bytes = 0
        self._lua = lua = LuaRuntime(
            encoding=None,
            register_eval=False,
            register_builtins=False,
            unpack_returned_tuples=True,
            attribute_filter=_refuse_attribute,
            max_memory=MEMORY_BYTES_MAX,
        )
        self._null = lua.eval(b"newproxy()")
        host = {
            b"call": self._call,
            b"call_with_table": self._call_with_table,
            b"stop": lambda fault: stop(reason_for(fault)),
            b"sha1": lambda text: digest_of(text).encode(),
            b"bits": bits.operate,
            b"parse_json": self._parse_json,
            b"pack_number": _pack_number,
            b"unpack_number": lambda packed: float(msgpack.decode(packed)),
            b"null": self._null,
            b"seed": secrets.randbits(31),
            b"version": REDIS_VERSION.encode(),
            b"version_number": int.from_bytes(map(int, REDIS_VERSION.split("."))),
        }
        sandbox, cjson, cmsgpack, replies = (
            lua.compile(code, name=f"={name}") for name, code in _LUA.items()
        )
        self._compile, self._run = sandbox(lua.table_from(host), cjson, cmsgpack, replies())

    def compile(self, digest: str, source: bytes) -> str | None:
        """Compile *source*, unless that was done before; return the error if it is invalid."""
        if digest in self._compiled:
            return None
        if self._compiled_bytes > COMPILED_BYTES_MAX:
            self._compiled, self._compiled_bytes = {}, 0
        # A first line that begins with "#!" becomes a comment, which keeps the line numbers.
        script, fault = self._compile(b"--" + source if source.startswith(b"#!") else source)
        if script is None:
            text = fault.decode(errors="backslashreplace")
            return f"{NOT_COMPILED} (new function): {text}"
        self._compiled[digest] = script
        self._compiled_bytes += len(source)
        return None

    def run(self, digest: str, keys: list[bytes], arguments: list[bytes], version: int) -> bytes:
        """Run the script that was just compiled, and return its reply in that *version* of RESP."""
        table = self._lua.table
        reply: bytes | None = self._run(
            self._compiled[digest], digest.encode(), table(*keys), table(*arguments), version
        )
        if reply is None:
            raise LuaMemoryError
        return reply

    # -- what scripts call -------------------------------------------------------------------------

    def _call(self, version: int, *arguments: object) -> tuple[Any, bool]:
        """Return a command's result as a Lua value, and whether it is an error."""
        result: Result
        shape = PLAIN
        words = [each if type(each) is bytes else _word_of(each) for each in arguments]
        if not words:
            result = Failure("ERR Please specify at least one argument for this redis lib call")
        elif None in words:
            result = Failure("ERR Lua redis lib command arguments must be strings or integers")
        else:
            result, shape = self._perform(words)  # type: ignore[arg-type]
        if version < resp.NEWER_VERSION:
            value = self._value_of(result, shape if shape is STATUS else PLAIN, null=False)
        else:
            value = self._value_of(result, shape, null=None)
        return value, isinstance(result, Failure)

    def _call_with_table(self, version: int, count: int, words: Any) -> tuple[Any, bool]:
        return self._call(version, *(words[place] for place in range(1, count + 1)))

    def _value_of(self, result: Result, shape: Shape, *, null: bool | None) -> Any:
        match result:
            case None | False:
                return null
            case str() if shape is PLAIN:
                return bytes_of(result)
            case True | str() | Failure():
                return self._lua.table_from(_field_of(result, shape))
            case int():
                return float(result)
            case _:
                shaped = zip(result, cycle(shape.items or (PLAIN,)))
                return self._table_of([self._value_of(*one, null=null) for one in shaped], shape)

    def _table_of(self, items: list[Any], shape: Shape) -> Any:
        table, pairs = self._lua.table_from, zip(items[::2], items[1::2], strict=False)
        match shape.type:
            case Type.MAP:
                return table({b"map": table(dict(pairs))})
            case Type.SET:
                return table({b"set": table(dict.fromkeys(items, True))})
            case Type.PAIRS:
                return table([*map(table, pairs)])
            case _:
                return self._lua.table(*items)

    def _parse_json(self, text: bytes, depth_max: int) -> tuple[Any, bytes | None]:
        """Return the Lua value that *text* stands for, or else an error."""
        try:
            parsed = json.loads(
                text.decode(errors="surrogateescape"), parse_int=float, strict=False
            )
            return self._from_json(parsed, depth_max), None
        except RecursionError:
            return None, b"Found too many nested data structures"
        except ValueError as error:
            return None, b"Invalid JSON: %b" % str(error).encode(errors="backslashreplace")

    def _from_json(self, parsed: object, depth_max: int) -> Any:
        if isinstance(parsed, str):
            return parsed.encode(errors="surrogateescape")
        if not isinstance(parsed, list | dict):
            return self._null if parsed is None else parsed
        if depth_max < 1:
            raise RecursionError
        table = self._lua.table()
        for key, item in enumerate(parsed, 1) if isinstance(parsed, list) else parsed.items():
            table[self._from_json(key, 0)] = self._from_json(item, depth_max - 1)
        return table


def reason_for(fault: Exception | bytes) -> Stop:
    """Return why *fault* stops a script, and log it if it is ours. Lua's lack of memory is text."""
    if isinstance(fault, MemoryError | bytes):
        return Stop.MEMORY
    traceback.print_exception(fault)
    return Stop.FAULT


def _field_of(result: bool | str | Failure, shape: Shape) -> dict[bytes, bytes | float]:  # noqa: FBT001
    """Return the only field of the table that stands for an error, a status or a double."""
    if isinstance(result, Failure):
        return {b"err": result.text.encode(errors="backslashreplace")}
    if shape is DOUBLE:
        return {b"double": float(result)}
    return {b"ok": result.encode() if isinstance(result, str) else b"OK"}


def _word_of(argument: object) -> bytes | None:
    """Return a number as a command's argument; None for anything else."""
    if type(argument) is int:
        return b"%d" % argument
    return repr(argument).replace("e-0", "e-").encode() if type(argument) is float else None


def _pack_number(number: float) -> bytes:
    """Return *number* in MessagePack: as an integer, or in single precision, if that is exact."""
    with suppress(OverflowError):
        if type(number) is float and _SINGLE.unpack(_SINGLE.pack(number)) == (number,):
            return b"\xca" + _SINGLE.pack(number)
    return msgpack.encode(number)


def _refuse_attribute(*_: object) -> NoReturn:
    raise AttributeError
