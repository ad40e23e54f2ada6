"""
Drawn commands get the same replies from a real Redis: alone, in MULTI and in a script.

For a long run, set ``LIKE_REDIS_ROUNDS``: each command has its turn so many times.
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
from tests.commands.costly import as_command
from tests.commands.test_every_way import SERVED, WAYS, has_wrong_number
from tests.commands.ways import Store, encoded, plain, script_of

from multipaxos.front_end.commands.interpreter import TABLE
from multipaxos.front_end.commands.left_out import reason_for
from multipaxos.instruments.simulation.redis.replies import Reader, Typed
from multipaxos.instruments.simulation.workloads.redis.declared import (
    DAY,
    HELD,
    ON_STREAMS,
    Drawing,
    Words,
    fillings_for,
    key_of,
)
from multipaxos.machines.commands.waits import BLOCKING, wait_of
from multipaxos.machines.declaring.reply_shapes import MAP, SET
from multipaxos.machines.declaring.syntax import NO_TIME_OF_DAY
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

OWN_REPLIES = (b"DBSIZE", b"MEMORY", b"OBJECT", b"RANDOMKEY")
"""Only the types of their replies are compared: the values depend on how a server holds keys."""
LOOKING_FIRST: Words = (b"GETEX", b"HSCAN", b"SSCAN", b"ZSCAN", b"XDEL", b"XACK")
LOOKING_FIRST += (b"BITCOUNT", b"BITPOS", b"GEORADIUSBYMEMBER", b"GEORADIUSBYMEMBER_RO")
"""Redis looks for their key before it checks their options."""
NEWER = (b"ZRANK", b"ZREVRANK")
"""Their option came with Redis 7.2."""
ROUNDS = int(os.environ.get("LIKE_REDIS_ROUNDS", "1"))


class Redis:
    """A connection to a real server."""

    def __init__(self, connection: socket.socket) -> None:
        """Use the open *connection*."""
        self._connection, self._reader = connection, Reader()

    def send(self, commands: Sequence[Words]) -> list[Any]:
        """Send *commands* at once, and return their replies."""
        self._connection.sendall(encoded(commands))
        replies: list[Any] = []
        while len(replies) < len(commands):
            reply = self._reader.gets()
            if reply is False:
                self._reader.feed(self._connection.recv(2**16))
            else:
                replies.append(plain(reply))
        return replies


@pytest.fixture(scope="module")
def redis() -> Iterator[Redis]:
    """Start Redis on a socket of its own."""
    with TemporaryDirectory() as directory, socket.socket(socket.AF_UNIX) as connection:
        path = str(Path(directory, "redis"))
        words = [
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
        with subprocess.Popen(words, stdout=subprocess.DEVNULL, cwd=directory) as process:
            while connection.connect_ex(path):
                assert process.poll() is None, "Redis did not start"
                time.sleep(0.01)
            yield Redis(connection)
            process.terminate()


# ------------------------------------------------------------------------------- what is compared


def fault_of(command: Words) -> str | None:
    """Return what is wrong with the form of *command*."""
    fault = Dictionary().refusal(tuple(map(text_of, command)))
    return None if fault == NO_TIME_OF_DAY else fault


def waits_long(command: Words) -> bool:
    """Tell whether the valid *command* is a blocking pop whose timeout an odd word has replaced."""
    wait = wait_of((*map(text_of, command),)) if command[0].decode() in BLOCKING else None
    return wait is not None and wait.seconds != 0.001


def for_both(command: Words) -> list[Words]:  # noqa: C901, PLR0911 - a case for each kind
    """Return what to send for *command* so that Redis should agree, which may be nothing."""
    declared = SERVED[command[0].decode()]
    syntax, key = declared.syntax, command[1 + (command[0] == b"ZRANGESTORE") :][:1]
    command = command[: command.index(b"DRAW")] if b"DRAW" in command else command
    has_supplied = syntax.supplied is not None and len(command) > 1 + len(syntax.needed)
    # FLUSHDB spares held locks.
    if has_wrong_number(command) or has_supplied or HELD in command:
        return []
    # Redis cuts the index of LSET to 32 bits.
    is_beyond_our_limit = command[0] in (b"PEXPIRE", b"LSET") and b"-9223372036854775808" in command
    if is_beyond_our_limit or (command[0] in NEWER and len(command) > 1 + len(syntax.needed)):
        return []
    if command[0] in LOOKING_FIRST if fault_of(command) else waits_long(command):
        return []
    if fault_of(command) == "ERR invalid cursor":  # Redis has more of them.
        return []
    if command[0].decode() in ON_STREAMS:
        return on_streams_for_both(command)
    if command[0].endswith(b"SCAN") and not fault_of(command):
        # Cursors differ, so all is asked for at once.
        cursor = 1 if command[0] == b"SCAN" else 2
        options = dict(zip(command[cursor + 1 :: 2], command[cursor + 2 :: 2], strict=True))
        words = chain.from_iterable((options | {b"COUNT": b"1000"}).items())
        return [(*command[:cursor], b"0", *words)]
    if command[0].startswith(b"SORT") and b"BY" in command:
        # Redis leaves open the order of a set, and that of equal texts.
        return [command] * (not key[0].endswith(b"s") and b"ALPHA" not in command)
    if command[0].startswith(b"SORT") and b"ALPHA" in command and b"STORE" not in command:
        return []  # Redis compares by its locale, and only up to a zero byte.
    if command[0] == b"MEMORY":  # Nothing is sampled, so the option is ignored.
        return [command[:3]] * (not fault_of(command))
    if command[0] == b"PFCOUNT":  # With one key, Redis would cache the count in its string.
        return [(*command, *key)]
    if b"STOREDIST" in command and not fault_of(command):  # The last digits may differ.
        return [command, (b"DEL", *map(bytes_of, Dictionary().keys(as_command(command))))]
    if b"LEX" in b"".join(command):  # Only members with the same score have an order by bytes.
        return [(b"ZUNIONSTORE", *key, b"1", *key, b"WEIGHTS", b"0"), command]
    return [command, (b"DEL", *key)] if syntax.draws and not declared.reads else [command]


def comparable(command: Words, reply: Any) -> Any:
    """Return *reply* without what may differ: orders, draws, the clock, how a score is written."""
    name, declared = command[0].decode(), SERVED[command[0].decode()]
    if isinstance(reply, str):
        # Of several faults in a command, each server may name another.
        is_exact = fillings_for(name) and not fault_of(command)
        return reply if is_exact else "WRONGTYPE or ERR" if fault_of(command) else reply.split()[0]
    if name in ON_STREAMS:
        return of_streams(command, reply)
    if declared.tells_time and reply >= 0:
        return round((reply if name.startswith("P") else 1000 * reply) / DAY)
    if declared.syntax.draws or command[0] in OWN_REPLIES:
        return each_leaf(type, reply)
    if name.startswith(("Z", "BZ", "GEO")):
        reply = each_leaf(as_score, reply)
    if name.endswith("SCAN") and name != "ZSCAN":
        return reply[0], unordered(reply[1], together=1 if name in ("SCAN", "SSCAN") else 2)
    is_unordered = declared.shape in (SET, MAP) or name in ("KEYS", "HKEYS", "HVALS")
    return unordered(reply, together=1 + (declared.shape is MAP)) if is_unordered else reply


def on_streams_for_both(command: Words) -> list[Words]:
    """Do the same for a command on streams, so that the clock and Redis' version do not matter."""
    if fault_of(command):
        # Redis ignores a surplus word of XPENDING, and an id that it cannot parse ends a list.
        return [command] * (command[0] not in (b"XPENDING", b"XCLAIM"))
    if command[0] == b"XADD":
        command = tuple(b"3-*" if word == b"*" else word for word in command)
    if b"9223372036854775807" in command or (b"~" in command and b"LIMIT" in command):
        return []  # Its counters overflow, and a LIMIT counts the entries of its own nodes.
    if is_older() and command[0] == b"XSETID":  # It let the last id fall below a deleted one.
        return [(*command[:2], b"3-999", *command[3:])]
    given = SERVED[command[0].decode()].syntax.parse(as_command(command))[0]
    if is_older() and command[0] in (b"XREADGROUP", b"XCLAIM", b"XAUTOCLAIM"):
        # Before 7.2, only a consumer that got an entry was created.
        names = [bytes_of(given[name]) for name in ("group", "consumer")]
        keys = map(bytes_of, Dictionary().keys(as_command(command)))
        return [*((b"XGROUP", b"CREATECONSUMER", key, *names) for key in keys), command]
    return [command]


@cache
def is_older() -> bool:
    """Tell whether the installed Redis is 7.0."""
    return b"v=7.0." in subprocess.check_output([shutil.which("redis-server") or "", "--version"])


def of_streams(command: Words, reply: Any) -> Any:
    """Return *reply* with its times in days, and without the sizes of Redis' own structures."""
    if isinstance(reply, Typed):
        return Typed(reply.sign, of_streams(command, reply.content))
    if not isinstance(reply, list) or command[0] not in (b"XINFO", b"XPENDING"):
        return reply
    items = [of_streams(command, one) for one in reply]
    if b"name" in items or b"length" in items:
        fields = dict(zip(items[::2], items[1::2], strict=True))
        # Redis 7.0 lacks the first two, and miscounts the others after a trim.
        newer = (b"inactive", b"active-time", b"lag", b"entries-read") if is_older() else ()
        return {
            name: in_days(one) if name.endswith((b"idle", b"inactive", b"time")) else one
            for name, one in fields.items()
            if not name.startswith((b"radix", *newer))
        }
    is_pending = [*map(type, items[-2:])] == [int, int]
    return [*items[:-2], in_days(items[-2]), items[-1]] if is_pending else items


def in_days(milliseconds: int) -> int:
    """Round a duration or a Unix time. Both lie near whole days from now or from 1970."""
    if milliseconds > 1000 * DAY:
        milliseconds = abs(milliseconds - time.time_ns() // 10**6)
    return -1 if milliseconds == -1 else round(milliseconds / DAY)


def each_leaf(change: Callable[[Any], Any], reply: Any) -> Any:
    """Return *reply* with all changed that is not a list."""
    if isinstance(reply, Typed):
        return Typed(reply.sign, each_leaf(change, reply.content))
    return [each_leaf(change, one) for one in reply] if isinstance(reply, list) else change(reply)


def as_score(word: Any) -> Any:
    """Return the number that *word* is, if any: before 7.2, Redis wrote all 17 digits."""
    with suppress(ValueError):
        return ("text", float(word)) if isinstance(word, bytes) else word
    return word


def unordered(reply: Any, together: int) -> Any:
    """Return the items of *reply* in an order of their own, so many *together*."""
    if isinstance(reply, Typed):
        return Typed(reply.sign, unordered(reply.content, together))
    return Counter(zip(*[iter(reply)] * together, strict=True))


# ---------------------------------------------------------------------------------------- the tests


def test_a_command_of_collections_reads_if_it_does_in_redis(redis: Redis) -> None:
    """So it needs the same right, and may be called from the same scripts."""
    redis.send([(b"HELLO", b"2")])
    for name in filter(fillings_for, SERVED):
        ((info,),) = redis.send([(b"COMMAND", b"INFO", name.encode())])
        info = next((one for one in info[9] if b"help" not in one[0]), info)  # A subcommand.
        assert SERVED[name].reads == (Typed(b"+", b"readonly") in info[2]), name


def test_options_are_accepted_in_every_order_that_redis_accepts(redis: Redis) -> None:
    """Each option of a valid command, with its arguments, is moved to every other place."""
    redis.send([(b"HELLO", b"2")])
    drawing, compared = Drawing(Random(1), SERVED), 0
    for name, declared in SERVED.items():
        options = {one.encode() for one in re.findall("[A-Z]+", declared.usage)[1:]}
        for _ in range(12 * ROUNDS if options else 0):
            drawn = drawing.command(name)
            drawn = drawn[: drawn.index(b"DRAW")] if b"DRAW" in drawn else drawn
            if fault_of(drawn):
                continue
            for command in filter(is_misplaced, with_an_option_moved(drawn, options)):
                # In a transaction, no command waits.
                *_, reply = redis.send([(b"MULTI",), *fillings_for(name), command, (b"EXEC",)])
                compared += 1

                assert isinstance(reply, str) or isinstance(reply[-1], str), command
    assert compared > 1000


def is_misplaced(command: Words) -> bool:
    """Tell whether we refuse the form of *command*, and the manual has no other reason for that."""
    looks_first = command[0] in LOOKING_FIRST or command[0] == b"XPENDING"
    return bool(fault_of(command)) and not looks_first


def with_an_option_moved(command: Words, options: set[bytes]) -> Iterator[Words]:
    """Yield *command* with one of the *options*, and up to four words after it, at other places."""
    for begin in (place for place, word in enumerate(command) if place and word in options):
        for end in range(begin + 1, min(begin + 5, len(command)) + 1):
            rest = command[:begin] + command[end:]
            for place in range(1, len(rest) + 1):
                yield rest[:place] + command[begin:end] + rest[place:]


def test_what_is_left_out_says_so(redis: Redis) -> None:
    """Each command of Redis is served, or its error names the reason."""
    (names,) = redis.send([(b"COMMAND", b"LIST")])
    for whole in {one.decode().upper() for one in names}:
        name, _, word = whole.partition("|")
        if not word:
            assert (name in SERVED or name in TABLE) != bool(reason_for(name)), name
        elif name in ("CLIENT", "CONFIG", "PUBSUB", "SCRIPT") and word != "HELP":
            assert (word in TABLE[name]) != bool(reason_for(whole)), whole


def in_newer_script(store: Any, commands: Sequence[Words]) -> list[Any]:
    """Run *commands* in a script that gets their replies in RESP3."""
    name, source, *arguments = script_of(commands)
    source = source.replace(b"place + 1, last))", b"place + 1, last)) or {}")  # A nil ends a list.
    replies: list[Any] = store.send([(name, b"redis.setresp(3)" + source, *arguments)])[0]
    return replies


EVERY_WAY = WAYS | {"script in RESP3": in_newer_script}


@pytest.mark.parametrize("version", [2, 3])
@pytest.mark.parametrize(
    "way", ["alone", "transaction", "script", "script in RESP3", "beside a script"]
)
def test_redis_gives_the_same_replies(redis: Redis, way: str, version: int) -> None:
    """To every command that it has. Times are days apart, so that the clocks do not matter."""
    redis.send([(b"HELLO", b"2"), (b"FLUSHALL",)])
    (known,) = redis.send([(b"COMMAND", b"INFO", *map(str.encode, SERVED))])
    shared = {
        name: one
        for (name, one), info in zip(SERVED.items(), known, strict=True)
        # Before 7.2, Redis did not let scripts call these.
        if info
        and ("script" not in way or Typed(b"+", b"blocking") not in info[2] or name in ON_STREAMS)
    }
    drawing, ours = Drawing(Random(f"{way} {version}"), shared, milliseconds=DAY), Store()
    # Absolute times lie between the relative ones, so that GT and LT have clear answers.
    drawing.now = time.time_ns() // 10**9 * 1000 + DAY // 5
    ours.client.reader = Reader()
    for store in (ours, redis):
        store.send([(b"HELLO", b"%d" % version)])
    seen: Counter[str] = Counter()

    def draw(name: str | None) -> list[Words]:
        # Nor are two relative ones equal: the later is the longer, however the clocks run.
        drawing.longer += 1000
        command = drawing.command(name)
        return [] if "script" in way and b"BLOCK" in command else for_both(command)

    for name in [*shared] * ROUNDS:
        filling = [*((b"DEL", key_of(one)) for one in fillings_for(name)), *fillings_for(name)]
        # What a command does to a stream shows only in others.
        related = [*drawing.rng.sample([*ON_STREAMS], 6), "XINFO"] if name in ON_STREAMS else []
        drawn = [one for each in (name, name, None, None, *related) for one in draw(each)]
        group = [*filling * (drawing.rng.random() < 0.7), *drawn, (b"KEYS", b"*")]

        for store in (ours, redis):
            store.send([(b"SELECT", b"%d" % (len(name) % 2))])

        found, wanted = (EVERY_WAY[way](store, group) for store in (ours, redis))

        for command, one, other in zip(group, found, wanted, strict=True):
            assert comparable(command, one) == comparable(command, other), (command, group)
            if command in drawn and fillings_for(command[0].decode()):
                seen[one.split()[0] if isinstance(one, str) else "found" if one else "nothing"] += 1
        seen["all"] += len(group)

    print(dict(seen))  # noqa: T201 - for long runs
    assert min(seen["found"] / 5, seen["nothing"], seen["WRONGTYPE"], seen["ERR"]) > 5, seen


# ------------------------------------------------------------- commands of connections and servers

DIGEST = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db"
ARGUMENTS = {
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
    **{name: [f"{DIGEST} 0"] for name in ("EVALSHA", "EVALSHA_RO")},
    **{name: ["a"] for name in ("ECHO", "PUBSUB NUMSUB", "SCRIPT EXISTS", "WATCH")},
    **{name: ["a"] for name in ("SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE", "PUBSUB SHARDNUMSUB")},
}
"""What each is tried with; any other is tried without arguments."""
NOT_COMPARED = ("MULTIPAXOS", "SENTINEL", "QUIT", "CLIENT SETINFO")
"""Ours, a Sentinel's, the connection's last, and one that came with Redis 7.2."""


@pytest.fixture(scope="module")
def server() -> Iterator[Redis]:
    """Connect to a real server of ours."""
    with temporary_store() as store:
        host, _, port = store.addresses[0].rpartition(":")
        with socket.create_connection((host, int(port))) as connection:
            yield Redis(connection)


def test_the_table_of_commands_has_the_numbers_of_redis(redis: Redis, server: Redis) -> None:
    """For each command and subcommand that both have: its arity, and where its keys are."""

    def outlines(store: Redis) -> dict[bytes, list[Any]]:
        _, rows = store.send([(b"HELLO", b"2"), (b"COMMAND",)])
        each = chain.from_iterable((row, *row[9]) for row in rows)
        return {one[0]: [one[1], *one[3:6], Typed(b"+", b"movablekeys") in one[2]] for one in each}

    ours, theirs = outlines(server), outlines(redis)
    changed = {b"zrank", b"zrevrank", b"command|getkeys"} if is_older() else set()
    shared = ours.keys() & theirs.keys() - changed

    assert len(shared) > 230
    assert {name: ours[name] for name in shared} == {name: theirs[name] for name in shared}


def types_in(reply: Any, depth: int) -> Any:
    """Return the types of *reply* down to that *depth*; a list names each of its items' once."""
    if isinstance(reply, Typed):
        return reply.sign, types_in(reply.content, depth)
    if isinstance(reply, list) and depth:
        return tuple(dict.fromkeys(types_in(one, depth - 1) for one in reply))
    return reply.split()[0] if isinstance(reply, str) else type(reply).__name__


@pytest.mark.parametrize("version", [b"2", b"3"])
@pytest.mark.parametrize("end", [None, b"EXEC", b"DISCARD"])
def test_other_commands_reply_with_the_same_types(
    redis: Redis, server: Redis, version: bytes, end: bytes | None
) -> None:
    """Alone and in a transaction. What follows shows the protocol and the name that they leave."""
    names = [f"{name} {word}".strip() for name, words in TABLE.items() for word in words]
    probes: list[Words] = [(b"GET", b"nothing"), (b"CLIENT", b"GETNAME")]
    for name in (one for one in names if not one.startswith(NOT_COMPARED)):
        if end and ("SUBSCRIBE" in name or name == "AUTH"):
            continue  # The manual lists these differences.
        # The table of commands leaves out categories and tips, and has rows for subcommands.
        depth = {"COMMAND": 1, "COMMAND INFO": 2}.get(name, 9) + bool(end)
        for arguments in ARGUMENTS.get(name, [""]):
            command = tuple(f"{name} {arguments}".encode().split())
            block = [(b"MULTI",), command, *probes, (end,)] if end else [command]
            group = [(b"RESET",), (b"HELLO", version), *block, *probes, (b"RESET",)]

            found, wanted = (
                [types_in(reply, depth) for reply in one.send(group)] for one in (server, redis)
            )

            assert found == wanted, command
