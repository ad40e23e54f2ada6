"""
Differential tests: random commands get the same replies from our store as from a real Redis.

Commands run alone, in MULTI and in Lua scripts. Our servers inject arguments to make commands
deterministic, such as a random seed after ``DRAW``. Redis does not know these arguments. An error
reply is represented as a ``str``.

For a long run, set ``LIKE_REDIS_ROUNDS`` to the number of passes over all commands.
"""

import os
import re
import shutil
import socket
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import cache
from itertools import chain
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any

import pytest
from harness.virtual.request_paths import (
    SimulatedStore,
    encode_commands,
    normalize_reply,
    wrap_in_script,
)
from harness.workloads.cost_search import decode_and_timestamp
from tests.commands.test_request_paths import MACHINE_COMMANDS, REQUEST_PATHS, has_wrong_arity

from multipaxos.front_end.commands.interpreter import COMMAND_TABLE
from multipaxos.front_end.commands.unsupported import unsupported_reason
from multipaxos.instruments.simulation.redis.replies import ReplyReader, TypedReply
from multipaxos.instruments.simulation.workloads.redis.command_generator import (
    DAY_MILLISECONDS,
    HELD_LOCK_VALUE,
    STREAM_COMMANDS,
    RawCommand,
    RedisCommandGenerator,
    setup_commands_for,
    setup_key,
)
from multipaxos.machines.commands.waits import BLOCKING_COMMANDS, parse_wait
from multipaxos.machines.declaring.command_parser import NO_TIME_OF_DAY
from multipaxos.machines.declaring.reply_shapes import MAP, SET
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.texts import bytes_of, text_of
from multipaxos.testing import temporary_store

pytestmark = [
    pytest.mark.live,
    pytest.mark.skipif(
        not shutil.which("redis-server"),
        reason="redis-server is missing: apt-get install redis-server",
    ),
]

IMPLEMENTATION_SPECIFIC = (b"DBSIZE", b"MEMORY", b"OBJECT", b"RANDOMKEY")
"""Only the types of their replies are compared: the values depend on how a server holds keys."""
KEY_CHECKED_FIRST: RawCommand = (b"GETEX", b"HSCAN", b"SSCAN", b"ZSCAN", b"XDEL", b"XACK")
KEY_CHECKED_FIRST += (b"BITCOUNT", b"BITPOS", b"GEORADIUSBYMEMBER", b"GEORADIUSBYMEMBER_RO")
"""Redis looks for their key before it checks their options."""
EXTENDED_IN_REDIS_7_2 = (b"ZRANK", b"ZREVRANK")
"""Their option WITHSCORE came with Redis 7.2."""
REPETITIONS = int(os.environ.get("LIKE_REDIS_ROUNDS", "1"))


class RedisConnection:
    """A connection to a real server."""

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection
        self._reader = ReplyReader()

    def send(self, commands: Sequence[RawCommand]) -> list[Any]:
        self._connection.sendall(encode_commands(commands))
        replies: list[Any] = []
        while len(replies) < len(commands):
            reply = self._reader.gets()
            if reply is False:
                self._reader.feed(self._connection.recv(2**16))
            else:
                replies.append(normalize_reply(reply))
        return replies


@pytest.fixture(scope="module")
def redis() -> Iterator[RedisConnection]:
    with TemporaryDirectory() as directory, socket.socket(socket.AF_UNIX) as connection:
        path = str(Path(directory, "redis"))
        arguments = [
            "redis-server",
            "--port",
            "0",
            "--unixsocket",
            path,
            "--save",
            "",
            "--hz",
            "500",
        ]
        with subprocess.Popen(arguments, stdout=subprocess.DEVNULL, cwd=directory) as process:
            while connection.connect_ex(path):
                assert process.poll() is None, "Redis did not start"
                time.sleep(0.01)
            yield RedisConnection(connection)
            process.terminate()


# ------------------------------------------------------------------------------- what is compared


def syntax_error(command: RawCommand) -> str | None:
    error = Dictionary().refusal(tuple(map(text_of, command)))
    return None if error == NO_TIME_OF_DAY else error


def has_long_timeout(command: RawCommand) -> bool:
    """Return whether *command* blocks with a timeout other than the generator's usual 1 ms."""
    if command[0].decode() not in BLOCKING_COMMANDS:
        return False
    wait = parse_wait((*map(text_of, command),))
    return wait is not None and wait.timeout_seconds != 0.001


def comparable_commands(command: RawCommand) -> list[RawCommand]:  # noqa: C901, PLR0911 - a case for each kind
    """Return what to send for *command* so that Redis should agree, which may be nothing."""
    declaration = MACHINE_COMMANDS[command[0].decode()]
    syntax = declaration.syntax
    key = command[1 + (command[0] == b"ZRANGESTORE") :][:1]
    command = command[: command.index(b"DRAW")] if b"DRAW" in command else command
    has_injected_arguments = syntax.injected is not None and len(command) > 1 + len(syntax.required)
    # FLUSHDB spares the keys of held locks, unlike in Redis.
    if has_wrong_arity(command) or has_injected_arguments or HELD_LOCK_VALUE in command:
        return []
    # Redis cuts the index of LSET to 32 bits.
    is_beyond_our_limit = command[0] in (b"PEXPIRE", b"LSET") and b"-9223372036854775808" in command
    if is_beyond_our_limit or (
        command[0] in EXTENDED_IN_REDIS_7_2 and len(command) > 1 + len(syntax.required)
    ):
        return []
    if command[0] in KEY_CHECKED_FIRST if syntax_error(command) else has_long_timeout(command):
        return []
    if syntax_error(command) == "ERR invalid cursor":  # Redis accepts more cursors.
        return []
    if command[0].decode() in STREAM_COMMANDS:
        return comparable_stream_commands(command)
    if command[0].endswith(b"SCAN") and not syntax_error(command):
        # Cursors differ, so fetch everything in one call.
        cursor = 1 if command[0] == b"SCAN" else 2
        options = dict(zip(command[cursor + 1 :: 2], command[cursor + 2 :: 2], strict=True))
        arguments = chain.from_iterable((options | {b"COUNT": b"1000"}).items())
        return [(*command[:cursor], b"0", *arguments)]
    if command[0].startswith(b"SORT") and b"BY" in command:
        # Redis does not define the order of a set, or of equal strings.
        return [command] * (not key[0].endswith(b"s") and b"ALPHA" not in command)
    if command[0].startswith(b"SORT") and b"ALPHA" in command and b"STORE" not in command:
        return []  # Redis compares by its locale, and only up to a zero byte.
    if command[0] == b"MEMORY":  # Nothing is sampled, so the option is ignored.
        return [command[:3]] * (not syntax_error(command))
    if command[0] == b"PFCOUNT":  # With one key, Redis would cache the count in its string.
        return [(*command, *key)]
    if b"STOREDIST" in command and not syntax_error(command):  # The last digits may differ.
        return [command, (b"DEL", *map(bytes_of, Dictionary().keys(decode_and_timestamp(command))))]
    if b"LEX" in b"".join(command):  # Only members with the same score have an order by bytes.
        return [(b"ZUNIONSTORE", *key, b"1", *key, b"WEIGHTS", b"0"), command]
    return [command, (b"DEL", *key)] if syntax.needs_seed and not declaration.is_read else [command]


def comparable_reply(command: RawCommand, reply: Any) -> Any:
    """Normalize what may differ in *reply*: order, random choices, times and score formats."""
    name = command[0].decode()
    declaration = MACHINE_COMMANDS[command[0].decode()]
    if isinstance(reply, str):
        return comparable_error(command, reply)
    if name in STREAM_COMMANDS:
        return comparable_stream_reply(command, reply)
    if declaration.depends_on_time and reply >= 0:
        return round((reply if name.startswith("P") else 1000 * reply) / DAY_MILLISECONDS)
    if declaration.syntax.needs_seed or command[0] in IMPLEMENTATION_SPECIFIC:
        return map_leaves(type, reply)
    if name.startswith(("Z", "BZ", "GEO")):
        reply = map_leaves(normalize_score, reply)
    if name.endswith("SCAN") and name != "ZSCAN":
        return reply[0], to_multiset(reply[1], group_size=1 if name in ("SCAN", "SSCAN") else 2)
    is_unordered = declaration.reply_shape in (SET, MAP) or name in ("KEYS", "HKEYS", "HVALS")
    if is_unordered:
        reply = to_multiset(reply, group_size=2 if declaration.reply_shape is MAP else 1)
    return reply


def comparable_error(command: RawCommand, error: str) -> str:
    if syntax_error(command):
        # If a command has several mistakes, the servers may report different errors.
        return "WRONGTYPE or ERR"
    if setup_commands_for(command[0].decode()):
        return error
    return error.split(maxsplit=1)[0]


def comparable_stream_commands(command: RawCommand) -> list[RawCommand]:
    """Adapt a stream *command* so that neither the clock nor Redis' version matters."""
    if syntax_error(command):
        # Redis ignores an extra argument of XPENDING, and an id that it cannot parse ends a list.
        return [command] * (command[0] not in (b"XPENDING", b"XCLAIM"))
    if command[0] == b"XADD":
        command = tuple(b"3-*" if argument == b"*" else argument for argument in command)
    if b"9223372036854775807" in command or (b"~" in command and b"LIMIT" in command):
        return []  # Its counters overflow, and a LIMIT counts the entries of its own nodes.
    if is_redis_7_0() and command[0] == b"XSETID":  # It let the last id fall below a deleted one.
        return [(*command[:2], b"3-999", *command[3:])]
    parsed = MACHINE_COMMANDS[command[0].decode()].syntax.parse(decode_and_timestamp(command))[0]
    if is_redis_7_0() and command[0] in (b"XREADGROUP", b"XCLAIM", b"XAUTOCLAIM"):
        # Before 7.2, only a consumer that got an entry was created.
        names = [bytes_of(parsed[name]) for name in ("group", "consumer")]
        keys = map(bytes_of, Dictionary().keys(decode_and_timestamp(command)))
        return [*((b"XGROUP", b"CREATECONSUMER", key, *names) for key in keys), command]
    return [command]


@cache
def is_redis_7_0() -> bool:
    return b"v=7.0." in subprocess.check_output([shutil.which("redis-server") or "", "--version"])


def comparable_stream_reply(command: RawCommand, reply: Any) -> Any:
    """Return *reply* with its times in days, and without the sizes of Redis' own structures."""
    if isinstance(reply, TypedReply):
        return TypedReply(reply.type_byte, comparable_stream_reply(command, reply.content))
    if not isinstance(reply, list) or command[0] not in (b"XINFO", b"XPENDING"):
        return reply
    items = [comparable_stream_reply(command, item) for item in reply]
    if b"name" in items or b"length" in items:
        fields = dict(zip(items[::2], items[1::2], strict=True))
        # Redis 7.0 lacks the first two, and miscounts the others after a trim.
        ignored_fields = (
            (b"inactive", b"active-time", b"lag", b"entries-read") if is_redis_7_0() else ()
        )
        return {
            name: round_to_days(item) if name.endswith((b"idle", b"inactive", b"time")) else item
            for name, item in fields.items()
            if not name.startswith((b"radix", *ignored_fields))
        }
    is_pending = [*map(type, items[-2:])] == [int, int]
    return [*items[:-2], round_to_days(items[-2]), items[-1]] if is_pending else items


def round_to_days(milliseconds: int) -> int:
    """Round a duration or a Unix time. Both lie near whole days from now or from 1970."""
    if milliseconds > 1000 * DAY_MILLISECONDS:
        milliseconds = abs(milliseconds - time.time_ns() // 10**6)
    return -1 if milliseconds == -1 else round(milliseconds / DAY_MILLISECONDS)


def map_leaves(transform: Callable[[Any], Any], reply: Any) -> Any:
    if isinstance(reply, TypedReply):
        return TypedReply(reply.type_byte, map_leaves(transform, reply.content))
    if isinstance(reply, list):
        return [map_leaves(transform, item) for item in reply]
    return transform(reply)


def normalize_score(value: Any) -> Any:
    """Parse *value* as a number if possible: before 7.2, Redis wrote all 17 digits."""
    with suppress(ValueError):
        return ("text", float(value)) if isinstance(value, bytes) else value
    return value


def to_multiset(reply: Any, group_size: int) -> Any:
    """Count the items of *reply*, in tuples of *group_size*, so that their order is ignored."""
    if isinstance(reply, TypedReply):
        return TypedReply(reply.type_byte, to_multiset(reply.content, group_size))
    return Counter(zip(*[iter(reply)] * group_size, strict=True))


# ---------------------------------------------------------------------------------------- the tests


def test_collection_commands_are_read_only_exactly_if_they_are_in_redis(
    redis: RedisConnection,
) -> None:
    """The flag decides which permission a command needs, and which scripts may call it."""
    redis.send([(b"HELLO", b"2")])
    for name in filter(setup_commands_for, MACHINE_COMMANDS):
        ((info,),) = redis.send([(b"COMMAND", b"INFO", name.encode())])
        subcommands = (subcommand for subcommand in info[9] if b"help" not in subcommand[0])
        info = next(subcommands, info)
        assert MACHINE_COMMANDS[name].is_read == (TypedReply(b"+", b"readonly") in info[2]), name


@pytest.mark.release
def test_options_are_accepted_in_every_order_that_redis_accepts(redis: RedisConnection) -> None:
    redis.send([(b"HELLO", b"2")])
    generator = RedisCommandGenerator(Random(1), MACHINE_COMMANDS)
    compared = 0
    for name, declaration in MACHINE_COMMANDS.items():
        options = {option.encode() for option in re.findall("[A-Z]+", declaration.usage)[1:]}
        for _ in range(12 * REPETITIONS if options else 0):
            generated = generator.command(name)
            generated = generated[: generated.index(b"DRAW")] if b"DRAW" in generated else generated
            if syntax_error(generated):
                continue
            for command in filter(
                has_comparable_syntax_error, with_an_option_moved(generated, options)
            ):
                # In a transaction, no command waits.
                *_, reply = redis.send(
                    [(b"MULTI",), *setup_commands_for(name), command, (b"EXEC",)]
                )
                compared += 1

                assert isinstance(reply, str) or isinstance(reply[-1], str), command
    assert compared > 1000


def has_comparable_syntax_error(command: RawCommand) -> bool:
    """Return whether we reject the syntax of *command*, other than by a documented difference."""
    checks_key_first = command[0] in KEY_CHECKED_FIRST or command[0] == b"XPENDING"
    return bool(syntax_error(command)) and not checks_key_first


def with_an_option_moved(command: RawCommand, options: set[bytes]) -> Iterator[RawCommand]:
    """Yield *command* with an option, and up to four arguments, moved to each position."""
    for begin in (index for index, argument in enumerate(command) if index and argument in options):
        for end in range(begin + 1, min(begin + 5, len(command)) + 1):
            rest = command[:begin] + command[end:]
            for index in range(1, len(rest) + 1):
                yield rest[:index] + command[begin:end] + rest[index:]


def test_every_redis_command_is_supported_or_refused_with_a_reason(redis: RedisConnection) -> None:
    (names,) = redis.send([(b"COMMAND", b"LIST")])
    for full_name in {raw_name.decode().upper() for raw_name in names}:
        name, _, subcommand = full_name.partition("|")
        if not subcommand:
            is_supported = name in MACHINE_COMMANDS or name in COMMAND_TABLE
            assert is_supported != bool(unsupported_reason(name)), name
        elif name in ("CLIENT", "CONFIG", "PUBSUB", "SCRIPT") and subcommand != "HELP":
            is_supported = subcommand in COMMAND_TABLE[name]
            assert is_supported != bool(unsupported_reason(full_name)), full_name


def run_in_resp3_script(store: Any, commands: Sequence[RawCommand]) -> list[Any]:
    """Run *commands* in a script that gets their replies in RESP3."""
    name, source, *arguments = wrap_in_script(commands)
    source = source.replace(b"place + 1, last))", b"place + 1, last)) or {}")  # A nil ends a list.
    replies: list[Any] = store.send([(name, b"redis.setresp(3)" + source, *arguments)])[0]
    return replies


def outcome_of(reply: Any) -> str:
    if isinstance(reply, str):
        return reply.split()[0]
    return "found" if reply else "nothing"


# The mode "beside a script" runs the commands in a transaction that also contains a script.
ALL_EXECUTION_MODES = REQUEST_PATHS | {"script in RESP3": run_in_resp3_script}


@pytest.mark.sampled(every=10)
@pytest.mark.parametrize("version", [2, 3])
@pytest.mark.parametrize(
    "mode", ["alone", "transaction", "script", "script in RESP3", "beside a script"]
)
def test_redis_gives_the_same_replies(redis: RedisConnection, mode: str, version: int) -> None:
    """Expiry times are days apart, so that the difference between the clocks does not matter."""
    redis.send([(b"HELLO", b"2"), (b"FLUSHALL",)])
    (command_infos,) = redis.send([(b"COMMAND", b"INFO", *map(str.encode, MACHINE_COMMANDS))])
    shared = {
        name: declaration
        for (name, declaration), info in zip(MACHINE_COMMANDS.items(), command_infos, strict=True)
        # Before 7.2, Redis did not let scripts call these.
        if info
        and (
            "script" not in mode
            or TypedReply(b"+", b"blocking") not in info[2]
            or name in STREAM_COMMANDS
        )
    }
    generator = RedisCommandGenerator(
        Random(f"{mode} {version}"), shared, time_unit_milliseconds=DAY_MILLISECONDS
    )
    ours = SimulatedStore()
    # Absolute times lie between the relative ones, so that GT and LT have clear answers.
    generator.now = time.time_ns() // 10**9 * 1000 + DAY_MILLISECONDS // 5
    ours.client.reader = ReplyReader()
    for store in (ours, redis):
        store.send([(b"HELLO", b"%d" % version)])
    outcome_counts: Counter[str] = Counter()

    def generate(name: str | None) -> list[RawCommand]:
        # Each TTL is longer than the last, so expiry times never tie, however the clocks run.
        generator.extra_ttl_milliseconds += 1000
        command = generator.command(name)
        return [] if "script" in mode and b"BLOCK" in command else comparable_commands(command)

    for name in [*shared] * REPETITIONS:
        setup_commands = [
            *((b"DEL", setup_key(command)) for command in setup_commands_for(name)),
            *setup_commands_for(name),
        ]
        # The effect of a stream command shows only in the replies to other commands.
        related = (
            [*generator.rng.sample([*STREAM_COMMANDS], 6), "XINFO"]
            if name in STREAM_COMMANDS
            else []
        )
        generated = [
            command
            for command_name in (name, name, None, None, *related)
            for command in generate(command_name)
        ]
        batch = [*setup_commands * (generator.rng.random() < 0.7), *generated, (b"KEYS", b"*")]

        for store in (ours, redis):
            store.send([(b"SELECT", b"%d" % (len(name) % 2))])

        actual, expected = (ALL_EXECUTION_MODES[mode](store, batch) for store in (ours, redis))

        for command, our_reply, redis_reply in zip(batch, actual, expected, strict=True):
            normalized = comparable_reply(command, our_reply)
            assert normalized == comparable_reply(command, redis_reply), (command, batch)
            if command in generated and setup_commands_for(command[0].decode()):
                outcome_counts[outcome_of(our_reply)] += 1
        outcome_counts["all"] += len(batch)

    print(dict(outcome_counts))  # noqa: T201 - for long runs
    assert (
        min(
            outcome_counts["found"] / 5,
            outcome_counts["nothing"],
            outcome_counts["WRONGTYPE"],
            outcome_counts["ERR"],
        )
        > 5
    ), outcome_counts


# ------------------------------------------------------------- commands of connections and servers

SCRIPT_SHA1 = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db"
SAMPLE_ARGUMENTS = {
    "AUTH": ["secret"],
    "CLIENT KILL": ["ID 999999", "nowhere:1"],
    "CLIENT SETNAME": ["me"],
    "COMMAND DOCS": ["nothing"],
    "COMMAND GETKEYS": ["mset a 1 b 2"],
    "COMMAND INFO": ["nothing", "get"],
    "COMMAND LIST": ["FILTERBY PATTERN hget*"],
    "CONFIG GET": ["databases", "nothing"],
    "HELLO": ["", "2", "3", "3 SETNAME you", "4"],
    "PING": ["", "a"],
    "SCRIPT LOAD": ["return(1)"],
    "SELECT": ["15", "16", "x", "0"],
    "SLOWLOG GET": ["0"],  # Which commands were slow depends on the machine's load.
    **{name: ["return(nil) 0", "return({map={a=1.5}}) 0"] for name in ("EVAL", "EVAL_RO")},
    **{name: [f"{SCRIPT_SHA1} 0"] for name in ("EVALSHA", "EVALSHA_RO")},
    **{name: ["a"] for name in ("ECHO", "PUBSUB NUMSUB", "SCRIPT EXISTS", "WATCH")},
    **{name: ["a"] for name in ("SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE", "PUBSUB SHARDNUMSUB")},
}
"""The arguments to try for each command. Other commands are sent without arguments."""
NOT_COMPARED = ("MULTIPAXOS", "SENTINEL", "QUIT", "CLIENT SETINFO")
"""Redis 7.0 lacks these commands, except for QUIT, which would close the connection."""


@pytest.fixture(scope="module")
def server() -> Iterator[RedisConnection]:
    with temporary_store() as store:
        host, _, port = store.addresses[0].rpartition(":")
        with socket.create_connection((host, int(port))) as connection:
            yield RedisConnection(connection)


def test_command_arity_and_key_positions_match_redis(
    redis: RedisConnection, server: RedisConnection
) -> None:
    def arity_and_keys(store: RedisConnection) -> dict[bytes, list[Any]]:
        _, rows = store.send([(b"HELLO", b"2"), (b"COMMAND",)])
        entries = chain.from_iterable((row, *row[9]) for row in rows)
        return {
            entry[0]: [entry[1], *entry[3:6], TypedReply(b"+", b"movablekeys") in entry[2]]
            for entry in entries
        }

    ours = arity_and_keys(server)
    theirs = arity_and_keys(redis)
    changed = {b"zrank", b"zrevrank", b"command|getkeys"} if is_redis_7_0() else set()
    shared = ours.keys() & theirs.keys() - changed

    assert len(shared) > 230
    assert {name: ours[name] for name in shared} == {name: theirs[name] for name in shared}


def reply_types(reply: Any, depth: int) -> Any:
    """Return the types in *reply* down to *depth*, without duplicates within a list."""
    if isinstance(reply, TypedReply):
        return reply.type_byte, reply_types(reply.content, depth)
    if isinstance(reply, list) and depth:
        return tuple(dict.fromkeys(reply_types(item, depth - 1) for item in reply))
    return reply.split()[0] if isinstance(reply, str) else type(reply).__name__


@pytest.mark.sampled(every=5)
@pytest.mark.parametrize("version", [b"2", b"3"])
@pytest.mark.parametrize("transaction_end", [None, b"EXEC", b"DISCARD"])
def test_connection_and_server_commands_have_the_reply_types_of_redis(
    redis: RedisConnection, server: RedisConnection, version: bytes, transaction_end: bytes | None
) -> None:
    """The probes reveal the protocol version and the client name that a command leaves behind."""
    names = [
        f"{name} {subcommand}".strip()
        for name, subcommands in COMMAND_TABLE.items()
        for subcommand in subcommands
    ]
    probes: list[RawCommand] = [(b"GET", b"nothing"), (b"CLIENT", b"GETNAME")]
    for name in (candidate for candidate in names if not candidate.startswith(NOT_COMPARED)):
        if transaction_end and ("SUBSCRIBE" in name or name == "AUTH"):
            continue  # The manual lists these differences.
        # The table of commands leaves out categories and tips, and has rows for subcommands.
        depth = {"COMMAND": 1, "COMMAND INFO": 2}.get(name, 9) + bool(transaction_end)
        for arguments in SAMPLE_ARGUMENTS.get(name, [""]):
            command = tuple(f"{name} {arguments}".encode().split())
            block = (
                [(b"MULTI",), command, *probes, (transaction_end,)]
                if transaction_end
                else [command]
            )
            batch = [(b"RESET",), (b"HELLO", version), *block, *probes, (b"RESET",)]

            actual, expected = (
                [reply_types(reply, depth) for reply in store.send(batch)]
                for store in (server, redis)
            )

            assert actual == expected, command
