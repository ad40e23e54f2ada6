"""A Lua 5.1 interpreter in which scripts reach nothing but Redis commands."""

import json
import secrets
import traceback
from collections.abc import Callable
from contextlib import suppress
from importlib.resources import files
from struct import Struct
from typing import Any, NoReturn, TypeAlias

from lupa.lua51 import LuaMemoryError, LuaRuntime
from msgspec import msgpack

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


class Status(str):
    """The result of a command that replies with a simple string."""

    __slots__ = ()


Perform: TypeAlias = Callable[[list[bytes]], Result]
"""Performs the command that a script calls, given as its words."""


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
        words = [each if type(each) is bytes else _word_of(each) for each in arguments]
        if not words:
            result = Failure("ERR Please specify at least one argument for this redis lib call")
        elif None in words:
            result = Failure("ERR Lua redis lib command arguments must be strings or integers")
        else:
            result = self._perform(words)  # type: ignore[arg-type]
        null = None if version >= resp.NEWER_VERSION else False
        return self._value_of(result, null), isinstance(result, Failure)

    def _value_of(self, result: Result, null: bool | None) -> Any:  # noqa: FBT001 - Lua's value
        match result:
            case None | False:
                return null
            case True | Status():
                return self._lua.table_from({b"ok": b"OK" if result is True else result.encode()})
            case int():
                return float(result)
            case str():
                return bytes_of(result)
            case Failure(text=text):
                return self._lua.table_from({b"err": text.encode(errors="backslashreplace")})
            case _:
                return self._lua.table(*[self._value_of(item, null) for item in result])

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
