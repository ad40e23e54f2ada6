"""
How long a request can hold up a real server: ``python -m benchmarks.stalls``. It needs Linux.

The server has 2 GiB. Its state has a million keys, half of which expire, values and elements of
2 MB, and large collections. The requests are the costliest that
``harness/workloads/cost_search.py`` finds for each declaration, and some for the port's own
commands. Each is sent with the most arguments, also through the proxy to another database, and
repeated in a pipeline, a transaction and a script. Then come crowds of clients, and scripts that
pass the largest values to and from Lua. Last, three servers get the longest requests.

Meanwhile one client watches all keys, one reads, and one sends PING. A stall is the time until its
PONG, or the server's processor time if that is less. The exit code is 1 if one could cost a master
its default lease, or if a server ends.
"""

# A declaration describes one command of the state machine. The client port answers other commands,
# such as INFO, by itself.

import argparse
import re
import resource
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from itertools import chain, product
from math import inf
from pathlib import Path
from typing import Any, NamedTuple

import hiredis
from harness.workloads.cost_search import (
    KEYS,
    SMALL_SCALE,
    Scale,
    costliest_cases,
    sample_costs,
    setup_commands,
)
from redis import Redis, RedisError

from multipaxos import connect
from multipaxos.configuration.cluster_key import format_key_file, make_key
from multipaxos.configuration.config import Config, load_config
from multipaxos.instruments.cli.server_harness import (
    PROGRAM,
    ServerProcess,
    loopback_servers,
    terminate_all,
    write_config,
)
from multipaxos.instruments.simulation.workloads.redis.command_generator import (
    RawCommand,
    setup_key,
)
from multipaxos.machines.keyed_machine import COMMANDS
from multipaxos.thresholds import LARGE_ARGUMENT_COUNT

STALL_SECONDS_MAX = 0.5
"""A master renews its lease of 1 s when half of it is left, so a shorter stall cannot end it."""
TRIES = 3
"""A longer stall counts only if it recurs: on a busy machine, a PING may be sent late."""
MEMORY_KIB = 2 * 2**20
REQUEST_BYTES = 64_000
PING_SECONDS = 0.004
AFTERMATH_SECONDS = 1.5
"""How long the server is watched after a reply, if it has work left."""
PIPELINED = 6
"""A server splits a pipeline into batches, so more commands would only prolong the benchmark."""
PIPELINED_MAX = 150
"""More commands than fit into one replicated batch."""
SCRIPT = b"for _ = 1, 8 do redis.pcall(unpack(ARGV)) end"
LONG_SCRIPTS = (
    b"for _ = 1, 200 do redis.pcall('HGET', 'h:emoji', 0) end",
    b"for _ = 1, 20 do redis.pcall('LRANGE', 'r:many', 0, -1) end",
)
LIMITS = Scale(value_bytes=2_000_000, element_count=100_000, argument_count=LARGE_ARGUMENT_COUNT)
SCRIPT_BYTES = 8 * 2**20
"""The maximum total size of the keys that are passed to one script."""
WIDE_CHARACTER_CLASS = "[\x01-\uffff]"
OTHER_COMMANDS = (
    *("INCRBYFLOAT junk 1", "INCRBYFLOAT tiny 1e-99999", "RENAME s:binary r; RENAME r s:binary"),
    *("COPY text other#", "COPY s:binary other#", "COPY s:several other#", "COPY s:many other#"),
    *("DEL s; SETRANGE s 1999999 x", "COMMAND", "COMMAND DOCS", "COMMAND COUNT", "INFO"),
    *("MULTIPAXOS STATUS", "MULTIPAXOS MEMBERS", "CLIENT LIST", "CONFIG GET *"),
    *(
        f"COMMAND LIST FILTERBY PATTERN {WIDE_CHARACTER_CLASS * 18}#",
        "COMMAND INFO" + " get" * 7000,
    ),
    "PSUBSCRIBE" + f" {WIDE_CHARACTER_CLASS * 50}#" * 128,
    "PSUBSCRIBE" + f" {'*?' * 125}#" * 128,
    "WATCH" + " text emoji binary" * 60,
    "MULTIPAXOS STALE FINGERPRINT binary",
    "MULTIPAXOS STALE SUNION" + " s:many" * 8000,
    "SUNION" + " s:text" * 3000,
)
KEY_SCANS = (
    *("KEYS nothing", "RANDOMKEY", "SCAN 0", "GETPREFIX nothing", "MULTIPAXOS STALE KEYS nothing"),
    *("COUNTPREFIX nothing", "KEYPAGE *nothing 1 REV"),
    *(f"KEYS {WIDE_CHARACTER_CLASS * 200}", "KEYS " + "[" * 1024, "KEYS *" + "x" * 1000 + "y"),
)
"""These are sent twice only: a pipeline of them would take an hour, though it holds up nobody."""
ALLOCATING_COMMANDS = (
    *("COPY text other#", "COPY emoji other#; APPEND other# x", "COPY s:several other#"),
    *("SETRANGE other# 1999999 x", "LRANGE r:several 0 -1"),
)
"""Commands that are repeated in large transactions, which have a high cost limit."""
ACCEPTED_MAX = 6
LONG_TRANSACTIONS = (
    *((20_000, "SET other# x"), (20_000, "ZADD other # #"), (20_000, "HGET h:many #")),
    *((20, "SINTERCARD 2 s:many s:many"), (5000, "XADD other * a #")),
)
"""Pairs of a repeat count and a command, each of which makes one transaction."""
BULK_SCRIPT = b"""local all = {}
for at = 1, 500 do all[at] = at .. ARGV[1]; redis.call('RPUSH', KEYS[1], all[at]) end
return all"""
LUA_TEXTS = ("('x'):rep(64)", r"('\1'):rep(64)", r"('\255'):rep(64)", "('x'):rep(60) .. '😀'")
LUA_TEXT_BYTES = (33_000_000, 48_000_000, 66_000_000, 120_000_000)
"""Each is just within a limit of scripts."""
USES_OF_TEXT = (
    *("return s", "error({err = s})", "redis.sha1hex(s)"),
    r"""cjson.decode('"\\ud83d\\ude00' .. s .. '"')""",
    *("redis.call(s)", "redis.call('ECHO', s)", "redis.call('GET', s)"),
    "for i = 1, #s / 1e6 do redis.call('SET', i, s:sub(1, 1e6)) end",
)
LUA_LISTS = (
    *((30, r"('\255'):rep(1.5e6)"), (30, "('x'):rep(2e6) .. '😀'")),
    *((7000, "t[1] or ('x'):rep(2e6)"), (500_000, "'k' .. i"), (1_000_000, "'k' .. i")),
)
"""Pairs of a list's length and the Lua expression for its items."""
USES_OF_LIST = (
    *("return t", "redis.call('RPUSH', 'other', unpack(t))", "redis.call('DEL', unpack(t))"),
    """cjson.decode('{"' .. table.concat(t, '":"","') .. '":1}')""",
)
SLOW_CALLS = (
    "cjson.decode('[' .. ('1.2345678901234567e-300,'):rep(1e6) .. '1]')",
    "cjson.decode('[' .. (('9'):rep(4000) .. ','):rep(8000) .. '1]')",
    "cjson.decode('0.' .. ('12345678'):rep(4e6))",
    "cjson.decode('[' .. ('[],'):rep(5e5) .. '1]')",
    *(
        f"""cjson.decode('"' .. ([[{unit}]]):rep(33e6 / {len(unit)}) .. '"')"""
        for unit in (r"\n", r"\\", r"\\\u00e9", "u")
    ),
    "loadstring('local a if a ' .. ('or a '):rep(2e5) .. 'then end')",
)
HASH_COLLISIONS = ((1000, 60_000), (55_000, 150))
"""Pairs of a count and a length, for strings that have the same hash in Lua."""
USES_OF_COLLISIONS = (
    b"next(redis.call('SMEMBERS', 'other'))",
    b"redis.setresp(3) redis.call('SMEMBERS', 'other')",
)
CONCURRENT_SCRIPTS = (
    *(b"for _ = 1, %d do end" % count for count in (10**6, 4 * 10**6, 3 * 10**7)),
    *(b"return #('x'):rep(4e7)", b"return #('x'):rep(2.5e8)", b"return ('x'):rep(1e7)"),
)
SCRIPT_CLIENTS = 20
UNWATCHED = ((9000, "ZADD z:many # #x"), (300, "SINTERSTORE other s:text s:binary"))
"""Pairs of a repeat count and a command, which is sent before a server's first watch."""
PADDING = (b"EXISTS", *[b"x" * 4096] * 400)
"""Enlarges a transaction, and so raises its cost limit to seconds of work."""
LONGEST_COMMANDS = {"master": 230, "follower": 230, "proxy": 115}
"""For each route, how many maximal commands in a transaction nearly fill the clients' memory."""
FINAL_COMMAND = (b"FLUSHDB",)
CONCURRENT_LOADS = (
    (2000, "SUBSCRIBE a", "PUBLISH a x"),
    (500, "SUBSCRIBE a b", "PUBLISH a x; PUBLISH b x"),
    (2000, "SUBSCRIBE a", "PUBLISH a " + "x" * 1_000_000),
    (1000, f"PSUBSCRIBE *{'x' * 240}#*", "PUBLISH " + "x" * 4000 + "# x"),
    (1000, "PSUBSCRIBE *#*", "PUBLISH # x"),
    (2000, "MULTIPAXOS WATCH @ 0 PREFIX other", "SET other# x"),
    (4, "MULTIPAXOS WATCH @ 0", "COPY binary other#; DEL other#; COPY binary other REPLACE"),
    (2000, "BLPOP other 0", "RPUSH other x"),
    (2000, "BLPOP other 1", "PING"),
    (200, "BLMOVE r:text r:text LEFT LEFT 0", "PING"),
    (2000, "GET text", "PING"),
    (500, "HGET h:text 0", "PING"),
    (100, "HGET h:binary 0", "PING"),
    (100, "SADD s:binary #; SREM s:binary #", "PING"),
    (20, "HMGET h:text" + " 0" * 60, "PING"),
    (20, "SMEMBERS s:many", "PING"),
)
"""
Triples: a client count, what those clients send without ever reading, and a transaction's commands.

@ stands for the number of the next link.
"""

pack: Callable[[tuple[Any, ...]], bytes] = hiredis.pack_command


class Request(NamedTuple):
    """The *commands* to measure, the *mode* of sending them, and what *other_clients* send."""

    mode: str
    commands: Sequence[RawCommand]
    other_clients: Sequence[Sequence[RawCommand]] = ()

    def arguments(self) -> set[bytes]:
        """Return the arguments of all commands, which include the keys that they need."""
        return {word for command in chain(self.commands, *self.other_clients) for word in command}


def parse_commands(text: str, number: int) -> list[RawCommand]:
    """Return the commands in *text*, with *number* in place of each #."""
    return [
        tuple(command.encode().split()) for command in text.replace("#", str(number)).split(";")
    ]


def repeated(commands: Callable[[int], Sequence[RawCommand]]) -> list[RawCommand]:
    """Return the *commands* for 0, 1, 2 and so on, as many as fit in a short request."""
    size = sum(2 + sum(map(len, command)) for command in commands(1000))
    return [
        command for number in range(max(1, REQUEST_BYTES // size)) for command in commands(number)
    ]


def in_transaction(commands: Iterable[RawCommand]) -> list[RawCommand]:
    """Return *commands* in a transaction that writes."""
    return [(b"MULTI",), (b"INCR", b"n"), *commands, (b"EXEC",)]


def declared_requests(name: str) -> Iterator[Request]:
    """Yield the costliest requests with the command *name*."""
    declaration = COMMANDS[name]
    for case in costliest_cases([*sample_costs(name)]):
        longest = case.raw_command(LIMITS)
        short = case.raw_command(LIMITS._replace(argument_count=SMALL_SCALE.argument_count))
        bodies = [[short]]
        if not declaration.is_read:
            # A write may leave nothing to work on, so the key is restored each time.
            restore = b"COPY", b"kept " + case.key, case.key, b"REPLACE"
            bodies.append([restore, short])
        yield Request("alone", [longest])
        copy = b"COPY", case.key, case.key, b"DB", b"1"
        yield Request("proxy", [copy, (b"SELECT", b"1"), longest, (b"FLUSHDB", b"SYNC")])
        yield Request("pipeline", [short] * (2 if declaration.scans_keys else PIPELINED))
        for commands in bodies:
            yield Request("MULTI", in_transaction(repeated(lambda _: commands)))  # noqa: B023
        yield Request("script", [(b"EVAL", SCRIPT, b"0", *short)])


def listed_requests() -> Iterator[Request]:
    """Yield the handwritten requests, which cannot be derived from the command declarations."""
    for text in (*OTHER_COMMANDS, *KEY_SCANS):
        commands = repeated(lambda number: parse_commands(text, number))  # noqa: B023
        if text in KEY_SCANS:
            commands = commands[:2]
        yield Request("pipeline", commands[:PIPELINED_MAX])
        yield Request("MULTI", in_transaction(commands))
    for count, text in LONG_TRANSACTIONS:
        numbered = (parse_commands(text, number)[0] for number in range(count))
        yield Request(f"{count:,}", in_transaction([*numbered, PADDING]))
    for script in LONG_SCRIPTS:
        yield Request("alone", [(b"EVAL", script, b"2", b"h:emoji", b"r:many")])
    for count, text in UNWATCHED:
        yield Request("unwatched", [parse_commands(text, number)[0] for number in range(count)])
    for count, first, text in CONCURRENT_LOADS:
        commands = in_transaction(repeated(lambda number: parse_commands(text, number)))  # noqa: B023
        yield Request("crowd", commands, [parse_commands(first, number) for number in range(count)])
    yield Request("alone", [FINAL_COMMAND])


def largest_requests(mode: str) -> Iterator[Request]:
    """Yield the largest requests that a server with 2 GiB accepts, for the route *mode*."""
    size = LIMITS.value_bytes
    batch_size = LARGE_ARGUMENT_COUNT - 2
    wide = "😀".encode().ljust(size, b"x")
    texts = b"x" * size, b'",' * (size // 3), b"\xff" * 1_500_000
    keys = [b"k%d" % at for at in range(LONGEST_COMMANDS[mode] * batch_size)]
    key_batches = [keys[at : at + batch_size] for at in range(0, len(keys), batch_size)]
    transactions: list[Iterable[RawCommand]] = [
        *([(b"SET", b"k%d" % at, text) for at in range(37)] for text in texts),
        [(b"SET", b"k%d" % at, wide) for at in range(LONGEST_COMMANDS[mode] // 10)],
        ((b"SETEX", key, b"%d" % (9999 + at % 977), b"x") for at, key in enumerate(keys[:300_000])),
        [(b"EXISTS", *[b"ab"] * batch_size)] * LONGEST_COMMANDS[mode],
        ((b"DEL", *batch) for batch in key_batches),
        ((b"MSET", *batch) for batch in key_batches),
        ((b"SET", key + b"\xff" * 500, b"x") for key in keys[:20_000]),
        [(b"EVAL", b"return 1", b"0", texts[0])] * 28,
        [(b"EVAL", b"return 2", b"0")] * 280_000,
    ]
    reads: list[RawCommand] = [(b"SET", b"read", wide), (b"MGET", *[b"read"] * 66)]
    bulk: list[RawCommand] = [(b"EVAL", BULK_SCRIPT, b"1", b"k", b"x" * 65_000)]
    scripts = (
        f"local s = ({text}):rep({LUA_TEXT_BYTES[1] // 64}) {use}".encode()
        for text, use in product(LUA_TEXTS[2:], (USES_OF_TEXT[0], USES_OF_TEXT[-1]))
    )
    evals: list[RawCommand] = [(b"EVAL", script, b"0") for script in scripts]
    for commands in (*map(in_transaction, transactions), bulk, evals, reads):
        yield Request(mode, commands)
    for script in CONCURRENT_SCRIPTS:
        evals = [(b"EVAL", script, b"0")]
        yield Request(mode, evals, [evals] * SCRIPT_CLIENTS)


def lua_requests() -> Iterator[Request]:
    """Yield scripts that pass the largest values between Lua and the server, by every way."""
    uses = [
        f"(function(s) {use} end)(({text}):rep({size // 64}))"
        for use, text, size in product(USES_OF_TEXT, LUA_TEXTS, LUA_TEXT_BYTES)
    ] + [
        f"(function(t) for i = 1, {count} do t[i] = {item} end {use} end)({{}})"
        for use, (count, item) in product(USES_OF_LIST, LUA_LISTS)
    ]
    for use in (*uses, *SLOW_CALLS):
        yield Request("Lua", [(b"EVAL", f"return {use}".encode(), b"0"), (b"FLUSHDB", b"SYNC")])
    for count, size in HASH_COLLISIONS:
        texts = [(b"%04x." % at).rjust(size, b"x") for at in range(count)]
        step = count // 50
        added = [(b"SADD", b"other", *texts[at : at + step]) for at in range(0, count, step)]
        yield from (Request("Lua", [*added, (b"EVAL", use, b"0")]) for use in USES_OF_COLLISIONS)
        if count * size < SCRIPT_BYTES:
            yield Request("Lua", [(b"EVAL", b"return #KEYS", b"%d" % count, *texts)])


class Pinger:
    """Times PINGs to the server with the process id *pid*, which listens at *port*."""

    def __init__(self, pid: int, port: int) -> None:
        self.address = "127.0.0.1", port
        self._clock = ~pid << 3 | 2  # What clock_getcpuclockid returns.
        self._socket = socket.create_connection(self.address)
        self._reader = socket.create_connection(self.address)
        self._reader.sendall(b"WATCH unchanged\r\n")
        self._pinged_at = 0.0, 0.0

    def ping(self) -> None:
        """Send PING, and on another connection the next read."""
        with suppress(BlockingIOError):
            self._reader.recv(1024, socket.MSG_DONTWAIT)
            self._reader.sendall(b"GET ready\r\n")
        self._pinged_at = self._times()
        self._socket.sendall(b"PING\r\n")

    def stall(self, flags: int = 0) -> float:
        """Receive PONG; return the wall or processor time since the PING, whichever is less."""
        if not self._socket.recv(64, flags):
            raise ConnectionError
        return min(now - then for now, then in zip(self._times(), self._pinged_at, strict=True))

    def _times(self) -> tuple[float, float]:
        # Either may be too high: wall time includes other processes, processor time other threads.
        return time.monotonic(), time.clock_gettime(self._clock)


class Probe:
    """Measures the stalls of *servers*. *proxy* is the path of their proxy's Unix socket."""

    def __init__(self, servers: list[Pinger], proxy: str) -> None:
        self._servers = servers
        self._proxy = proxy
        self._clients = {server: Redis(*server.address, socket_timeout=600) for server in servers}
        self.client: Any = self._clients[servers[0]]
        self.error = ""
        """The last error among the replies: a request that is refused may show little."""
        self._watcher = self._connect()

    def watch(self) -> None:
        """Begin to watch a prefix, which makes the server compute all changes."""
        self._watcher.close()  # The old watch may have ended because it missed changes.
        self._watcher = self._connect()
        command = ("MULTIPAXOS", "WATCH", self._next_link(), 0, "PREFIX", "watched")
        self._watcher.sendall(pack(command))

    def longest_stall(self, measured: Request) -> float:
        """Send *measured*, restore the keys that it has changed, and return the longest stall."""
        commands = measured.commands
        self.error = ""
        if measured.mode == "unwatched":
            self._watcher.close()
            commands = [*commands, (b"MULTIPAXOS", b"WATCH", self._next_link(), b"0", b"watched")]
        else:
            self.watch()
        with ExitStack() as stack:
            other_clients = [
                stack.enter_context(self._connect(measured.mode)) for _ in measured.other_clients
            ]
            link = self._next_link() if other_clients else b""
            payloads = [
                b"".join(
                    pack((*(link if w == b"@" else w for w in command),)) for command in commands
                )
                for commands in measured.other_clients
            ]
            for client, payload in zip(other_clients, payloads, strict=True):
                client.sendall(payload)
            has_aftermath = other_clients or FINAL_COMMAND in commands or len(self._servers) > 1
            seconds = AFTERMATH_SECONDS if has_aftermath else 0.0
            longest = max(self._stalls(commands, seconds, measured.mode))
        named = measured.arguments()
        others = [b"other", *(word for word in named if word.startswith(b"other"))]
        deletions = [(b"DEL", *others[at : at + 2000]) for at in range(0, len(others), 2000)]
        longest = max(longest, *self._stalls(deletions, AFTERMATH_SECONDS * bool(other_clients)))
        for key in filter(named.__contains__, KEYS):
            self.client.copy(b"kept " + key, key, replace=True)
        return longest

    def send(self, commands: Sequence[RawCommand]) -> bool:
        """Send *commands*, and return whether all succeed."""
        self.error = ""
        max(self._stalls(commands, 0))
        return not self.error

    def master(self) -> Pinger:
        """Return the server that calls itself the master."""
        return max(self._servers, key=self._is_master)

    def _connect(self, mode: str = "") -> socket.socket:
        if mode == "proxy":
            client = socket.socket(socket.AF_UNIX)
            client.connect(self._proxy)
            return client
        server = self._servers[0]
        if mode in ("master", "follower"):
            server = (max if mode == "master" else min)(self._servers, key=self._is_master)
        return socket.create_connection(server.address)

    def _is_master(self, server: Pinger) -> bool:
        client: Any = self._clients[server]
        return bool(client.info("replication")["role"] == "master")

    def _next_link(self) -> bytes:
        return b"%d" % (self.client.info()["link"] + 1)

    def _stalls(
        self, commands: Sequence[RawCommand], seconds: float, mode: str = ""
    ) -> Iterator[float]:
        """Send *commands*; yield stalls until they have replies, and for at least *seconds*."""
        reader = hiredis.Reader()
        replies = len(commands)
        until = time.monotonic() + seconds
        unsent = memoryview(b"".join(map(pack, commands)))
        with self._connect(mode) as client:
            client.setblocking(False)  # noqa: FBT003
            for server in self._servers:
                server.ping()
            while replies > 0 or time.monotonic() < until:
                with suppress(BlockingIOError):
                    unsent = unsent[client.send(unsent) :] if unsent else unsent
                time.sleep(PING_SECONDS)
                for server in self._servers:
                    with suppress(BlockingIOError):
                        yield server.stall(socket.MSG_DONTWAIT)
                        server.ping()
                with suppress(BlockingIOError):
                    reader.feed(client.recv(2**24) or b"?")
                    while (reply := reader.gets()) is not False:
                        replies -= 1
                        if isinstance(reply, hiredis.ReplyError):
                            self.error = str(reply)
            yield from map(Pinger.stall, self._servers)


def fill(probe: Probe, count: int, named: Container[bytes]) -> None:
    """Write *count* keys, a held lock, and the *named* keys of cost_search with a copy of each."""
    client = probe.client
    for begin in range(0, count, 8000):
        client.mset({f"key{number}": f"v{number}" for number in range(begin, begin + 8000)})
        expiring = [("3", "EXPIRE", f"key{at}", "9999") for at in range(begin, begin + 8000, 2)]
        client.execute_command("TRANSACTION", *chain.from_iterable(expiring))
    client.mset({"x" * 4000 + str(number): "v" for number in range(700)})
    client.set("junk", "1" * 5000 + "x")
    client.set("lock", '{"holder": "ann", "hold": "5f"}', ex=9999)
    commands = [command for command in setup_commands(LIMITS) if setup_key(command) in named]
    is_filled = probe.send(commands)
    assert is_filled, probe.error
    for key in KEYS:
        client.copy(key, b"kept " + key)


@contextmanager
def capped_servers(directory: str, uids: str = "A") -> Iterator[Probe]:
    """Start or restart a proxy, and memory-limited servers whose files are in *directory*."""
    config = Path(directory, "cluster.toml")
    path = f"{directory}/proxy"
    if not config.exists():
        servers = loopback_servers(uids, has_metrics=True)
        key = Path(directory, "cluster.key")
        key.touch(0o600)
        key.write_text(format_key_file([make_key()]), encoding="ascii")
        write_config(config, Config(cluster="stalls", servers=servers, cluster_key_file=key))
    addresses = [load_config(config).server(uid).client for uid in uids]
    arguments = ["--config", str(config), "--state-dir", directory, "--elect-master", "--quiet"]
    capped = ("sh", "-c", f'ulimit -v {MEMORY_KIB} && exec "$@"', "sh", *PROGRAM)
    proxy = (*PROGRAM, "proxy", *arguments[:2], "--listen", path, "--end-with-stdin")
    processes = [ServerProcess(uid, arguments, program=capped) for uid in uids]
    try:
        with subprocess.Popen(proxy, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL):  # noqa: S603
            for address in addresses:
                with connect(str(address), timeout_seconds=120) as store:
                    store.set("ready", "yes")
            pairs = zip(processes, addresses, strict=True)
            yield Probe([Pinger(process.pid, address.port) for process, address in pairs], path)
    finally:
        ended = (process for process in processes if process.exit_code)
        sys.stderr.writelines(f"{line}\n" for process in ended for line in process.lines[-20:])
        terminate_all(processes)


def check_replay(text: str) -> str:
    """Fill a server with the longest transactions that it accepts, and start it again."""
    with tempfile.TemporaryDirectory() as directory:
        with capped_servers(directory) as probe:
            fill(probe, 0, text.encode().split())
            count = 1024
            accepted: list[int] = []
            while count and len(accepted) < ACCEPTED_MAX:
                numbered = (parse_commands(text, sum(accepted) + index) for index in range(count))
                if probe.send(in_transaction([PADDING, *chain.from_iterable(numbered)])):
                    accepted.append(count)
                else:
                    count //= 2
            assert accepted, probe.error
            before = probe.client.info()["quota_used_bytes"]
        with capped_servers(directory) as probe:
            assert probe.client.info()["quota_used_bytes"] == before, "the same state was loaded"
    return f"Started again with {before // 2**20} MiB, after {accepted} times {text}\n"


def describe(request: Request) -> str:
    """Return the mode of *request*, and the beginning of its commands."""
    if request.mode == "Lua":
        script = next(command[1] for command in request.commands if command[0] == b"EVAL")
        return f"{request.mode:10}{script.decode()}"
    is_wrapped = request.commands[0] == (b"MULTI",) or (b"SELECT", b"1") in request.commands[:2]
    commands = request.commands[2:4] if is_wrapped else request.commands[:1]
    if request.other_clients:
        commands = [*request.other_clients[0], *commands]
    if request.mode == "script":
        commands = [command[3:] for command in commands]
    return f"{request.mode:10}{b'; '.join(b' '.join(command)[:40] for command in commands)!r}"


def measure(requests: list[Request], keys: int, uids: str) -> Iterator[tuple[float, str]]:
    """Yield each request's longest stall. If a server exits, yield infinity and start over."""
    while requests:
        with tempfile.TemporaryDirectory() as directory, capped_servers(directory, uids) as probe:
            fill(probe, keys, {word for request in requests for word in request.arguments()})
            request = requests[0]
            try:
                while requests:
                    request = requests.pop(0)
                    tries = [probe.longest_stall(request)]
                    for _ in range(TRIES - 1):
                        if tries[-1] > STALL_SECONDS_MAX and FINAL_COMMAND not in request.commands:
                            tries.append(probe.longest_stall(request))
                    others = "".join(
                        f"  (another try: {stall:.3f} s)" for stall in sorted(tries)[1:]
                    )
                    yield min(tries), f"{describe(request)}  {probe.error[:40]}{others}"
            except (OSError, RedisError, hiredis.ProtocolError) as error:
                yield inf, f"{describe(request)}  {error!r}"


def main() -> int:
    """Print the longest stalls; each row goes to standard error as it is measured."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--only", default="", help="send only rows that match this expression")
    names = [name for name, declaration in COMMANDS.items() if not declaration.flushes]
    which = "send only these commands of the machine; without any, only the listed requests"
    parser.add_argument("--commands", nargs="*", default=names, metavar="NAME", help=which)
    parser.add_argument("--replay", action="store_true", help=check_replay.__doc__)
    options = parser.parse_args()
    if options.replay:
        sys.stdout.writelines(map(check_replay, ALLOCATING_COMMANDS))
        return 0
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    wanted = re.compile(options.only).search
    requests = [request for name in options.commands for request in declared_requests(name)]
    parts = [(requests, options.keys, "A")]
    if options.commands is names or not options.commands:
        requests += listed_requests()
        parts.append(([*lua_requests()], 0, "A"))
        parts += [
            ([request], 0, "ABC") for mode in LONGEST_COMMANDS for request in largest_requests(mode)
        ]
    lines = []
    for requests, keys, uids in parts:
        selected = [request for request in requests if wanted(describe(request))]
        for seconds, text in measure(selected, keys, uids):
            lines.append(f"{seconds:6.3f} s  {text}")
            sys.stderr.write(f"{lines[-1]}\n")
    sys.stdout.write("\n".join([f"The longest of {len(lines)}:", *sorted(lines)[:-13:-1], ""]))
    return int(any(float(line.split()[0]) > STALL_SECONDS_MAX for line in lines))


if __name__ == "__main__":
    sys.exit(main())
