"""Generates the fuzzer's Redis commands from their usage strings, and edge-case arguments."""

from hashlib import sha1
from random import Random

from multipaxos.front_end.commands.interpreter import COMMAND_TABLE
from multipaxos.front_end.requests.scripts import source_broadcast
from multipaxos.instruments.simulation.workloads.redis.command_generator import (
    FREE_LOCK_VALUE,
    HELD_LOCK_VALUE,
    KEYS,
    SETUP_COMMANDS,
    RawCommand,
    RedisCommandGenerator,
    setup_commands_for,
    setup_key,
)
from multipaxos.instruments.simulation.workloads.redis.usages import random_syntax_tokens
from multipaxos.machines import pipelines
from multipaxos.machines.declaring.command_parser import NOW_KEYWORD, SEED_KEYWORD
from multipaxos.machines.declaring.usage import parse_usage
from multipaxos.machines.keyed_machine import COMMANDS
from multipaxos.machines.keyspace.databases import DATABASE_MARKER, DATABASE_PREFIXES
from multipaxos.machines.keyspace.lock_revocation import READERS_INFIX, SESSION_KEY_PREFIX
from multipaxos.machines.keyspace.pages import (
    HEADER_PREFIX,
    OTHER_DATABASES_KEY,
    PAGE_PREFIX,
    CollectionHeader,
)
from multipaxos.machines.keyspace.recipe_formats import TOKEN_COUNTER_SUFFIX, WAITING_PREFIX
from multipaxos.machines.texts import BASE64_PREFIX, value_from_bytes
from multipaxos.machines.texts.sizes import SIZE_LIMIT_PREFIX

PASSWORD = "secret"  # noqa: S105 - only for the fuzzer's own servers
"""The password of both the default user and USER."""
USER = "limited"
"""A user with restricted permissions."""


def _split(text: str) -> tuple[bytes, ...]:
    return tuple(text.encode().split())


NEW_CHARACTERS = "\U0001e4d0\U0001e4f1\U0001fa77\U0002ebf0\U00010d41\U00010d50\U00011de1\u1c89"
"""Letters, digits and an emoji that Unicode has assigned since Python 3.11."""
LOOKALIKES = {
    b"i": "\u0131",
    b"I": "\u0131",
    b"in": "\u0130n",
    b"s": "\u017f",
    b"S": "\u017f",
    b"K": "\u212a",
    b"ST": "\ufb06",
    b"1": "\u0661",
    b"2": "\u00b2",
    b"0": "\uff10",
    b"5": "\U0001e4f5",
    b" ": "\u2003",
    b"-": "\u2212",
}
"""Characters that Python's ``upper``, ``lower``, ``int`` or ``split`` may take for ASCII ones."""

_LIMITS = (7, 8, 15, 16, 31, 32, 53, 62, 63, 64)
NUMBERS = (
    *(b"%d" % (sign * 2**bits + step) for bits in _LIMITS for sign in (1, -1) for step in (-1, 0)),
    *_split("0 -0 +1 01 -01 1. .5 -.5 . 1.5 0.1 1e3 1E+3 1e 1e-7 1e17 1e21 123456789.123456789"),
    *_split("1e308 1e309 -1e309 5e-324 1e-400 1e4932 9e4932 1e4933 1e-4951 1e-99999 1e100000"),
    *_split("0e99999 inf -inf +inf Infinity infinit nan -nan NaN 0x10 0x1p3 1_0 1,5 ( (1 (inf ["),
    *_split("9223372036854775 9223372036854776 2305843009213693 1800000000 1800000000001 # #1"),
    *_split("0-0 0-1 1-* *-1 1- -1-1 1-1-1 (0-0 18446744073709551615-* 1-18446744073709551616"),
    *(b" 1", b"1 ", b"\t1", b"1\n", b"1\0", b"9" * 400, b"0" * 5000 + b"1", b"0." + b"3" * 5000),
)
TEXTS = (
    *(b"", b" ", b"\0", b"\r\n", b"a b", b"'", b'"', b"\\", b"\t\v\f", b"\x1c", b"%s", b"{}"),
    *(b"\xff", b"\xc3", b"\xed\xa0\x80", b"\xf4\x8f\xbf\xbf", b"\xf4\x90\x80\x80", b"\xc0\x80"),
    *(char.encode() for char in (*NEW_CHARACTERS, *LOOKALIKES.values(), "\x85", "\u2028", "ß")),
    *_split(r"* ? [ [] [^] [a- [a-] [z-a] [\] []a] [^a *[ a\ *?*?* [\xff-a] -> *-> #->a $ > + - ~"),
    *(b"x" * length for length in (129, 257, 1025, 4096, 4097, 70_000)),
    *(b"is_err", b"rq:job:1", b"bull:q:active", b"q:__heartbeats__", b"q.msgs", b"huey.redis.q"),
    *(b'{"jid": 1, "created_at": 1, "enqueued_at": 2}', b'{"root_id": 1, "retries": 1}'),
)
MARKERS = tuple(
    marker.encode()
    for marker in (
        BASE64_PREFIX,
        BASE64_PREFIX + "QQ==",
        BASE64_PREFIX + "Q",
        value_from_bytes(BASE64_PREFIX.encode()),
        DATABASE_MARKER,
        DATABASE_PREFIXES[1],
        DATABASE_PREFIXES[1] + "a",
        DATABASE_MARKER + "00",
        DATABASE_MARKER + "16",
        SIZE_LIMIT_PREFIX,
        SIZE_LIMIT_PREFIX + "1",
        SIZE_LIMIT_PREFIX + "-1",
        HEADER_PREFIX,
        CollectionHeader("list", 1, 2).serialize("a"),
        CollectionHeader("hash", 9, 9, "0", PAGE_PREFIX + "0").serialize(),
        PAGE_PREFIX,
        PAGE_PREFIX + "0",
        OTHER_DATABASES_KEY,
        NOW_KEYWORD,
        SEED_KEYWORD,
        *pipelines.PLACEHOLDER_COMMAND,
        pipelines.SCRIPT,
        *sorted(pipelines.PIPELINE_NAMES | pipelines.CONDITIONS),
        *source_broadcast(b"return 1"),
        HELD_LOCK_VALUE.decode(),
        FREE_LOCK_VALUE.decode(),
        WAITING_PREFIX,
        "a" + TOKEN_COUNTER_SUFFIX,
        "a" + READERS_INFIX,
        SESSION_KEY_PREFIX,
        "a#bell/x",  # The key that wakes a lock's waiter.
        "+switch-master",
        "user:1",
        "\1",
    )
)
"""Strings with a special meaning inside the servers. From a client, each must be ordinary data."""
EDGE_CASES = (
    _split("0 1 -1 2 inf -inf"),
    (b"", b"", b"\0", b"\xff", b"private"),
    (*KEYS, *map(setup_key, SETUP_COMMANDS)),
    NUMBERS,
    NUMBERS,
    TEXTS,
    MARKERS,
)
"""Each of these groups is equally likely."""

INTERNAL_USAGES = (
    f"{pipelines.EXPECT} digest command",
    f"{pipelines.WATCHED} key [value]",
    f"{pipelines.AT_TIME} count",
    f"{pipelines.SCRIPT_REPLY} value [value]",
    f"{pipelines.SCRIPT} value",
    *(f"{name} count command" for name in sorted(pipelines.PIPELINE_NAMES)),
    "MULTIPAXOS MEMBERS ADD since uid address address",
    "MULTIPAXOS MEMBERS REPLACE since uid uid address address",
    "MULTIPAXOS MEMBERS REMOVE since uid",
    "CLIENT KILL filter id",
    "CLIENT|COMMAND|CONFIG|PUBSUB|SCRIPT|XGROUP|XINFO|OBJECT HELP",
    *["EVAL script 1 key argument argument"] * 10,
    "EVALSHA digest 1 key argument argument",
)
"""Usage strings for requests that the command table omits, or describes too loosely."""
USAGES = (
    *(row.form.usage for rows in COMMAND_TABLE.values() for row in rows.values()),
    *INTERNAL_USAGES,
)

SCRIPTS = tuple(
    source.encode()
    for source in (
        "return {KEYS, ARGV}",
        "return {tonumber(ARGV[1]), tostring(tonumber(ARGV[1]))}",
        "return redis.call('set', KEYS[1], tonumber(ARGV[1]))",
        "return redis.call('zadd', KEYS[1], tonumber(ARGV[1]), 'a')",
        "return {{err = ARGV[1]}, {ok = ARGV[1]}, {double = tonumber(ARGV[1])}}",
        "return {{big_number = ARGV[1]}, {map = {[ARGV[1]] = true}}, {set = {[ARGV[1]] = 1}}}",
        "return {verbatim_string = {format = ARGV[1], string = ARGV[2]}}",
        "return {redis.error_reply(ARGV[1]), redis.status_reply(ARGV[1]), redis.sha1hex(ARGV[1])}",
        "error(ARGV[1])",
        "return redis.call(unpack(ARGV))",
        "return cjson.encode({cjson.decode(ARGV[1])})",
        "return cjson.encode({ARGV[1], tonumber(ARGV[1])})",
        "return {cmsgpack.unpack(ARGV[1])}",
        "return cmsgpack.pack(ARGV[1], tonumber(ARGV[1]))",
        "return struct.pack(ARGV[1], ARGV[2], ARGV[2])",
        "return {struct.unpack(ARGV[1], ARGV[2] .. ('a'):rep(9))}",
        "return {bit.tobit(ARGV[1]), bit.lshift(ARGV[1], ARGV[2]), bit.tohex(ARGV[1])}",
        "return {string.find(ARGV[1], ARGV[2])}",
        "return {string.gsub(ARGV[1], ARGV[2], '%0%1')}",
        "#!lua flags=no-writes\nreturn redis.call('get', KEYS[1])",
        "#!lua name=a\nreturn 1",
    )
)
"""Lua scripts that pass their arguments to the server, and to the Lua libraries we implement."""
_SCRIPT_ARGUMENTS = (
    *_split(r'[1,"a",null] {"a":{"b":1e3}} "\ud83d\ude00" "\udc00" "\u0000" [1,] true %a+ (.)%1'),
    *(b"\x92\x01\xa1a", b"\x81\xc0\x01", b"\xcb\x7f\xf8" + bytes(6), b"\xdd" + b"\xff" * 4),
    *(b"[" * 1001 + b"]" * 1001, b"a", b"1", b"3"),
    *_split("[007,+1,0x1F] -inf >hB !4bi dc0 s"),
)

_ARGUMENTS_BY_NAME = {
    "username": (b"default", USER.encode()),
    "password": (PASSWORD.encode(),),
    "script": SCRIPTS,
    "digest": [sha1(script, usedforsecurity=False).hexdigest().encode() for script in SCRIPTS],
    "argument": _SCRIPT_ARGUMENTS,
    "numkeys": (b"0", b"1"),
    "database": (b"0", b"1", b"1", b"15"),
    "cluster": (b"main",),
    "uid": (b"A", b"B", b"D"),
    "address": (b"127.0.0.1:1", b"127.0.0.1:2"),
    "word": (b"CHECK",),
    "name": (b"ann", b"quota_mib", b"machine_version"),
    "filter": _split("ID TYPE USER ADDR SKIPME"),
    "type": _split("normal pubsub"),
    "parameter": _split("databases maxmemory* save *"),
    "section": _split("server keyspace all"),
    "pattern": _split("* a* [ab]"),
    "value": (b"1", b"text"),
    **dict.fromkeys(("key", "channel", "prefix", "message", "client"), (b"a", b"b", b"al", b"q")),
}
"""Values for the placeholders in USAGES. Any other placeholder gets a small number."""


def equalize_scores_command(range_command: RawCommand) -> RawCommand:
    """Return a command that zeroes all scores in the sorted set that *range_command* reads."""
    has_destination = range_command[0].upper() == b"ZRANGESTORE"
    key = range_command[2] if has_destination else range_command[1]
    return b"ZUNIONSTORE", key, b"1", key, b"WEIGHTS", b"0"


class CommandGenerator:
    """Generates random commands and arguments."""

    def __init__(self, rng: Random) -> None:
        self.rng = rng
        self._generator = RedisCommandGenerator(rng, COMMANDS)

    def key_command(self, name: str | None = None) -> RawCommand:
        """Return a command on keys. Usually omits the random seed, which the server then adds."""
        command = self._generator.command(name)
        has_seed = SEED_KEYWORD.encode() in command[-2:-1]
        return command[:-2] if has_seed and self.rng.random() < 0.9 else command

    def related_command(self, command: RawCommand) -> RawCommand:
        """Return a command for the same type of key as *command*."""
        setup_commands = setup_commands_for(command[0].decode())
        names = [name for name in COMMANDS if setup_commands_for(name) == setup_commands]
        return self.key_command(self.rng.choice(names))

    def server_command(self) -> RawCommand:
        """Return a command about the connection or the server, or an internal one."""
        usage = parse_usage(self.rng.choice(USAGES))
        names = random_syntax_tokens(usage, self.rng, self.rng.randrange(2))
        return tuple(argument for name in names for argument in self._arguments_for(name))

    def edge_case(self, argument: bytes = b"") -> bytes:
        """Return an edge-case argument, which may resemble *argument*."""
        rng = self.rng
        other = rng.choice(rng.choice(EDGE_CASES))
        replaceable = [characters for characters in LOOKALIKES if characters in argument]
        replaced = rng.choice(replaceable or [*LOOKALIKES])
        lookalike = (argument or other).replace(replaced, LOOKALIKES[replaced].encode(), 1)
        variants = [argument.swapcase(), argument + other, other + argument]
        return rng.choice([other] * 7 + [lookalike] * 2 + variants)

    def _arguments_for(self, name: str) -> RawCommand:
        if name == "command":
            return self.key_command()
        if not name.islower():
            return (name.encode(),)
        return (self.rng.choice(_ARGUMENTS_BY_NAME.get(name, (b"0", b"1", b"2"))),)
