"""
A Lua 5.1 interpreter in which scripts reach nothing but Redis commands.

A result may depend on the server that runs the script: ``math`` uses its C library, and its locale
decides which characters are letters. All servers still store the same data.

The libraries differ from those of Redis in these ways:

- ``redis.log`` does nothing.
- A change to a ``cjson`` setting lasts only until the script ends.
- Of a script's flags, only ``no-writes`` has an effect.
- A seeded ``math.random`` returns other numbers.
- A fraction that is passed to ``redis.call`` may be formatted differently, such as ``1e-5`` for
  ``0.00001``.
- ``cjson.decode`` may refuse JSON that is nested more than 500 levels deep.
"""

import secrets
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from importlib.resources import files
from itertools import cycle
from math import isnan
from typing import Any, NoReturn, Protocol, TypeVar

from lupa.lua51 import LuaError, LuaRuntime

from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.redis_commands import REDIS_VERSION
from multipaxos.front_end.commands.script_protocol import (
    DATA_BYTES_MAX,
    MEMORY_BYTES_MAX,
    AbortReason,
)
from multipaxos.front_end.commands.script_sources import COMPILE_ERROR_PREFIX, script_digest
from multipaxos.machines.commands.numbers import format_double
from multipaxos.machines.declaring.reply_shapes import (
    DOUBLE,
    PLAIN,
    STATUS,
    ReplyShape,
    ReplyType,
    as_map,
)
from multipaxos.machines.internal_errors import report_bug
from multipaxos.machines.keyspace.cost import AbandonedError, TooCostlyError
from multipaxos.machines.state_machine import Failure, Result
from multipaxos.machines.texts import bytes_of
from multipaxos.machines.texts.sizes import result_characters
from multipaxos.runtime.scripting import binary_numbers, bits, bytecode
from multipaxos.runtime.scripting.json_decoding import ENCODING, JsonTooLargeError, parse_json
from multipaxos.runtime.scripting.lenient_json import InvalidJsonError

T = TypeVar("T")

COMPILED_BYTES_MAX = 2**20
"""The limit on the total source length of the cached scripts. Beyond it, the cache is emptied."""
GARBAGE_BYTES_MAX = 16 * 2**20
"""If Lua uses more memory than this after a script, its garbage is collected at once."""
ARRAY_CHUNK_ITEMS = 1000
"""
The maximum number of an array's strings that are copied to Lua at once.

A longer array stays in Python, or is passed in chunks of this length: see ``arrays.lua``.
"""
ITEM_BYTES = 64
"""The estimated bytes of memory that an item of an array takes, apart from its characters."""
UNINTERRUPTED_ITEMS_MAX = 16
"""
The maximum length of a list that is copied to Lua without interruption.

For a longer list, the sandbox checks before each item whether the script must stop.
"""

_ONLY_BYTES = frozenset({bytes})
_NO_COMMAND = Failure("ERR Please specify at least one argument for this redis lib call")
_LIBRARIES = "arguments", "arrays", "cjson", "cmsgpack", "struct"
_LUA_SOURCES = {
    name: files(__package__).joinpath(f"{name}.lua").read_bytes()
    for name in ("sandbox", "replies", "limits", "patterns", *_LIBRARIES)
}


class StoppedError(Exception):
    """Stops a script for a *reason*. The script cannot catch this."""

    def __init__(self, reason: AbortReason) -> None:
        self.reason = reason


@dataclass(slots=True)
class _Array:
    """
    Wraps a sequence so that Lua gets it as one opaque object.

    The library lupa would otherwise unpack a returned tuple into separate values.
    """

    items: Sequence[Any]


class SandboxHost(Protocol):
    """The owner of a sandbox: it runs the scripts' commands, and decides when scripts must stop."""

    def run_command(self, arguments: list[bytes]) -> tuple[Result, ReplyShape]:
        """Perform the command that a script calls; return its result and its reply's RESP types."""

    def stop(self, reason: AbortReason) -> None:
        """Record that the script must stop for *reason*."""

    def must_stop(self) -> bool:
        """
        Return whether the script must stop.

        The sandbox asks after each call into Python, and at least once a second.
        """


class Sandbox:
    """Compiles and runs scripts. ``limits.lua`` explains how they are stopped."""

    def __init__(self, host: SandboxHost) -> None:
        """Start an interpreter whose ``redis.call`` is served by *host*."""
        self._host = host
        self._buffered_arguments: list[object] = []
        """
        The name and arguments of the script's next Redis command, if it has very many arguments.

        Lua then sends them to Python in several chunks, which are collected here.
        """
        self._compiled: dict[str, Any] = {}
        """The compiled scripts, by the SHA-1 of their sources."""
        self._compiled_bytes = 0
        """The total length of the sources of the compiled scripts."""
        self._array_bytes = 0
        """The estimated size of the long arrays that were kept in Python for the current script."""
        self._lua = lua = LuaRuntime(
            encoding=None,
            register_eval=False,
            register_builtins=False,
            unpack_returned_tuples=True,
            attribute_filter=_refuse_attribute,
            max_memory=0,
        )
        self._null = lua.eval(b"newproxy()")
        self._collect_garbage = lua.eval(b"collectgarbage")
        # The keys are the names by which our Lua files call these functions.
        functions: dict[bytes, Callable[..., object]] = {
            b"call": self._redis_call,
            b"gather": lambda *arguments: self._buffered_arguments.extend(arguments),
            b"lift": lambda: None,  # Only lifts the memory limit, as every wrapped function does.
            b"lacks_memory": partial(host.stop, AbortReason.MEMORY),
            b"exceeds_data": partial(host.stop, AbortReason.DATA),
            b"fault_of": _unsafe_bytecode_error,
            b"get_item": lambda array, index: bytes_of(array.items[int(index)]),
            b"get_some": self._get_chunk,
            b"encode_items": _encode_items,
            b"sha1": lambda text: script_digest(text).encode(),
            b"bits": bits.operate,
            b"double": _format_double,
            b"parse_json": self._parse_json,
            b"pack_number": binary_numbers.pack_number,
            b"unpack_number": binary_numbers.unpack_number,
            b"pack_field": binary_numbers.pack_field,
            b"unpack_field": binary_numbers.unpack_field,
        }
        exports = {name: self._wrap_for_lua(function) for name, function in functions.items()} | {
            b"must_stop": self._must_stop,
            b"memory_bytes": MEMORY_BYTES_MAX,
            b"data_bytes": DATA_BYTES_MAX,
            b"null": self._null,
            b"seed": secrets.randbits(31),
            b"version": REDIS_VERSION.encode(),
            b"version_number": int.from_bytes(map(int, REDIS_VERSION.split("."))),
        }
        chunks = {name: lua.compile(code, name=f"={name}") for name, code in _LUA_SOURCES.items()}
        host_table = lua.table_from(exports)
        encode_reply = chunks["replies"]()
        limits = chunks["limits"](host_table, chunks["patterns"]())
        module_loaders = lua.table_from({name.encode(): chunk for name, chunk in chunks.items()})
        self._compile, self._run = chunks["sandbox"](
            host_table, module_loaders, encode_reply, limits
        )

    def compile(self, digest: str, source: bytes) -> str | None:
        """Compile *source*, unless that was done before; return the error if it is invalid."""
        if digest in self._compiled:
            return None
        if self._compiled_bytes > COMPILED_BYTES_MAX:
            self._compiled = {}
            self._compiled_bytes = 0
        # A first line that begins with "#!" becomes a comment, which keeps the line numbers.
        if source.startswith(b"#!"):
            source = b"--" + source
        script, error = self._call_lua(self._compile, source) or (None, None)
        if script is None:
            message = (error or b"").decode(errors="backslashreplace")
            return f"{COMPILE_ERROR_PREFIX} (new function): {message}"
        self._compiled[digest] = script
        self._compiled_bytes += len(source)
        return None

    def run(
        self, digest: str, keys: list[bytes], arguments: list[bytes], resp_version: int
    ) -> bytes:
        """
        Run the script whose SHA-1 is *digest*, and return its encoded reply.

        *resp_version* is the RESP version of the reply. :meth:`compile` must have been called for
        the script just before.
        """
        script = self._compiled[digest]
        to_list = self._to_lua_list
        self._buffered_arguments = []
        has_many_arguments = len(arguments) > ARRAY_CHUNK_ITEMS
        self._array_bytes = 0
        argv: tuple[object, int | None]
        if has_many_arguments:
            argv = (_Array(arguments), len(arguments))
        else:
            argv = (to_list(arguments), None)
        reply = self._call_lua(
            self._run, digest.encode(), script, to_list(keys), *argv, resp_version
        )
        if (
            has_many_arguments
            or self._array_bytes
            or self._lua.get_memory_used() > GARBAGE_BYTES_MAX
        ):
            self._collect_garbage()
        return reply or b""

    def _call_lua(self, function: Callable[..., Any], *arguments: object) -> Any:
        """
        Call a Lua *function*, and return None if it raises.

        Our Lua code catches a script's errors, so *function* raises only if a limit is reached just
        as the script ends.
        """
        try:
            return function(*arguments)
        except LuaError:
            # Assume that the script ran out of memory. If the host has already recorded a reason
            # for stopping the script, it keeps that reason.
            self._host.stop(AbortReason.MEMORY)
            return None
        finally:
            self._lua.set_max_memory(0)

    # -- what scripts call -------------------------------------------------------------------------

    def _wrap_for_lua(self, function: Callable[..., object]) -> Callable[..., object]:
        """
        Wrap the Python *function* so that Lua can call it safely.

        A Lua error must never propagate through Python code, nor a Python exception through Lua
        code. So the wrapper switches Lua's memory limit off, which prevents Lua's memory errors. It
        also catches every exception, and stops the script instead.
        """
        set_max_memory = self._lua.set_max_memory

        def guarded(*arguments: object) -> object:
            set_max_memory(0)
            try:
                return function(*arguments)
            except Exception as error:  # noqa: BLE001 - the script's client gets an error
                self._host.stop(stop_reason_for(error))
                return None

        return guarded

    def _must_stop(self) -> bool:
        self._lua.set_max_memory(MEMORY_BYTES_MAX)
        return self._host.must_stop()

    def _redis_call(self, resp_version: int, *arguments: Any) -> tuple[Any, ...]:
        """
        Run the command that a script has passed to ``redis.call``.

        *resp_version* is the RESP version that the script uses. Return the result, and whether it
        is an error. For a long array, also return its length, and whether Lua must copy it.
        """
        if self._buffered_arguments:
            arguments = arguments or tuple(self._buffered_arguments)
            self._buffered_arguments = []
        command = [*arguments]
        if not _ONLY_BYTES.issuperset(map(type, command)):
            command = [
                argument if type(argument) is bytes else _number_to_argument(argument)
                for argument in command
            ]
        result, shape = self._host.run_command(command) if command else (_NO_COMMAND, PLAIN)
        if type(result) is int:
            return float(result), False
        is_resp2 = resp_version < resp.RESP3
        if is_resp2 and shape is not STATUS:
            shape = PLAIN  # Without RESP3's maps, sets and doubles.
        if shape is PLAIN and type(result) is tuple and _is_large_string_array(result):
            # Lua's limit on memory does not cover arrays that stay in Python. So their size is
            # counted here, and once it is too large, further arrays are copied to Lua.
            self._array_bytes += result_characters(result) + ITEM_BYTES * len(result)
            must_copy = self._array_bytes > 2 * DATA_BYTES_MAX
            return _Array(result), False, len(result), must_copy
        null = False if is_resp2 else None
        return self._to_lua_value(result, shape, null=null), type(result) is Failure

    def _get_chunk(self, array: _Array, begin: int) -> Any:
        chunk = array.items[int(begin) : int(begin) + ARRAY_CHUNK_ITEMS]
        strings = [item if type(item) is bytes else bytes_of(item) for item in chunk]
        return self._to_lua_list(strings)

    def _to_lua_value(self, result: Result, shape: ReplyShape, *, null: bool | None) -> Any:
        match result:
            case None | False:
                return null
            case str() if shape is PLAIN:
                return bytes_of(result)
            case True | str() | Failure():
                return self._lua.table_from(_single_field_table(result, shape))
            case int():
                return float(result)
            case _ if shape.type is ReplyType.ROWS:  # (name, value) pairs, a map in RESP3.
                return self._to_lua_value(*as_map(result, shape), null=null)
            case _:
                items_with_shapes = zip(result, cycle(shape.items or (PLAIN,)))
                return self._to_lua_table(
                    [self._to_lua_value(*pair, null=null) for pair in items_with_shapes], shape
                )

    def _to_lua_table(self, items: list[Any], shape: ReplyShape) -> Any:
        table = self._lua.table_from
        pairs = zip(items[::2], items[1::2], strict=False)
        match shape.type:
            case ReplyType.MAP:
                return table({b"map": self._to_lua_map(pairs)})
            case ReplyType.SET:
                return table({b"set": self._to_lua_map((item, True) for item in items)})
            case ReplyType.PAIRS:
                return table([*map(table, self._iterate_interruptibly(pairs))])
            case _:
                return self._to_lua_list(items)

    def _to_lua_list(self, items: Sequence[Any]) -> Any:
        if len(items) <= UNINTERRUPTED_ITEMS_MAX:
            return self._lua.table_from(items)
        return self._lua.table_from(self._iterate_interruptibly(items))

    def _to_lua_map(self, pairs: Iterable[tuple[Any, Any]]) -> Any:
        table = self._lua.table()
        for key, item in self._iterate_interruptibly(pairs):
            table[key] = item
        return table

    def _iterate_interruptibly(self, items: Iterable[T]) -> Iterator[T]:
        """
        Yield *items*, and check before each whether the script must stop.

        The check also lets other threads run. It is needed because copying many similar strings to
        Lua can take minutes: Lua hashes only a few bytes of a string, and compares each new string
        with all others that have the same hash.
        """
        for item in items:
            if self._host.must_stop():
                # The host already knows why the script must stop, so it will ignore this reason.
                raise StoppedError(AbortReason.TIME)
            yield item

    def _parse_json(
        self, text: bytes, depth_max: int, invalid_numbers: bytes
    ) -> tuple[Any, bytes | None]:
        """Parse the JSON *text*; return ``(lua_value, None)``, or ``(None, message)`` on error."""
        try:
            parsed = parse_json(text, allows_invalid_numbers=invalid_numbers == b"on")
            return self._from_json(parsed, depth_max), None
        except (JsonTooLargeError, InvalidJsonError) as error:
            return None, str(error).encode()
        except RecursionError:
            return None, b"Found too many nested data structures"

    def _from_json(self, parsed: object, depth_max: int) -> Any:
        if isinstance(parsed, str):
            return parsed.encode(ENCODING)
        if not isinstance(parsed, list | dict):
            return self._null if parsed is None else parsed
        if depth_max < 1:
            raise RecursionError
        table = self._lua.table()
        pairs = enumerate(parsed, 1) if isinstance(parsed, list) else parsed.items()
        for key, item in self._iterate_interruptibly(pairs):
            table[self._from_json(key, 0)] = self._from_json(item, depth_max - 1)
        return table


def stop_reason_for(error: Exception) -> AbortReason:
    """Map *error* to a reason for stopping the script, and report errors that are our own bugs."""
    if isinstance(error, StoppedError):
        return error.reason
    if isinstance(error, MemoryError | TooCostlyError):
        return AbortReason.MEMORY
    if not isinstance(error, AbandonedError):
        # Report the error as a bug. An AbandonedError is exempt, because it only means that the
        # script had already been stopped.
        report_bug(error)
    return AbortReason.FAULT


def _unsafe_bytecode_error(dump: bytes) -> bytes | None:
    return None if bytecode.is_safe(dump) else bytecode.UNSAFE_FUNCTION_ERROR


def _is_large_string_array(result: tuple[Result, ...]) -> bool:
    return len(result) > ARRAY_CHUNK_ITEMS and {*map(type, result)} == {str}


def _encode_items(array: _Array) -> bytes:
    return b"".join(resp.Encoding().chunks(tuple(array.items)))


def _format_double(number: float) -> bytes:
    return b"nan" if isnan(number) else format_double(float(number)).encode()


def _single_field_table(
    result: bool | str | Failure,  # noqa: FBT001
    shape: ReplyShape,
) -> dict[bytes, bytes | float]:
    """Return the contents of the one-field Lua table for an error, status or double reply."""
    if isinstance(result, Failure):
        return {b"err": result.text.encode(errors="backslashreplace")}
    if shape is DOUBLE:
        return {b"double": float(result)}
    status = result.encode() if isinstance(result, str) else b"OK"
    return {b"ok": status}


def _number_to_argument(number: float) -> bytes:
    if type(number) is int:
        return b"%d" % number
    return repr(number).replace("e-0", "e-").encode()


def _refuse_attribute(*_: object) -> NoReturn:
    raise AttributeError
