"""The fuzzer's commands, which are drawn from their declarations, and its awkward words."""

from hashlib import sha1
from random import Random

from multipaxos.front_end.commands.interpreter import TABLE
from multipaxos.front_end.requests.scripts import announcement
from multipaxos.instruments.simulation.workloads.redis.declared import (
    FILLINGS,
    FREE,
    HELD,
    KEYS,
    Drawing,
    Words,
    fillings_for,
    key_of,
)
from multipaxos.instruments.simulation.workloads.redis.usages import drawn_names
from multipaxos.machines import pipelines
from multipaxos.machines.declaring.syntax import DRAW, NOW
from multipaxos.machines.declaring.usage import read_usage
from multipaxos.machines.keyed import COMMANDS
from multipaxos.machines.keyspace.databases import TAG, TAGS
from multipaxos.machines.keyspace.lock_records import COUNTER, WAITING
from multipaxos.machines.keyspace.pages import HEAD, OTHERS, PAGE, Head
from multipaxos.machines.keyspace.revocation import ANCHORS, READERS
from multipaxos.machines.texts import PACKED, value_of
from multipaxos.machines.texts.sizes import LIMIT

PASSWORD, USER = "secret", "limited"
"""The password of the default user, and of a second user who has few rights."""


def _words(text: str) -> tuple[bytes, ...]:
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
    *_words("0 -0 +1 01 -01 1. .5 -.5 . 1.5 0.1 1e3 1E+3 1e 1e-7 1e17 1e21 123456789.123456789"),
    *_words("1e308 1e309 -1e309 5e-324 1e-400 1e4932 9e4932 1e4933 1e-4951 1e-99999 1e100000"),
    *_words("0e99999 inf -inf +inf Infinity infinit nan -nan NaN 0x10 0x1p3 1_0 1,5 ( (1 (inf ["),
    *_words("9223372036854775 9223372036854776 2305843009213693 1800000000 1800000000001 # #1"),
    *_words("0-0 0-1 1-* *-1 1- -1-1 1-1-1 (0-0 18446744073709551615-* 1-18446744073709551616"),
    *(b" 1", b"1 ", b"\t1", b"1\n", b"1\0", b"9" * 400, b"0" * 5000 + b"1", b"0." + b"3" * 5000),
)
TEXTS = (
    *(b"", b" ", b"\0", b"\r\n", b"a b", b"'", b'"', b"\\", b"\t\v\f", b"\x1c", b"%s", b"{}"),
    *(b"\xff", b"\xc3", b"\xed\xa0\x80", b"\xf4\x8f\xbf\xbf", b"\xf4\x90\x80\x80", b"\xc0\x80"),
    *(one.encode() for one in (*NEW_CHARACTERS, *LOOKALIKES.values(), "\x85", "\u2028", "ß")),
    *_words(r"* ? [ [] [^] [a- [a-] [z-a] [\] []a] [^a *[ a\ *?*?* [\xff-a] -> *-> #->a $ > + - ~"),
    *(b"x" * length for length in (129, 257, 1025, 4096, 4097, 70_000)),
    *(b"is_err", b"rq:job:1", b"bull:q:active", b"q:__heartbeats__", b"q.msgs", b"huey.redis.q"),
    *(b'{"jid": 1, "created_at": 1, "enqueued_at": 2}', b'{"root_id": 1, "retries": 1}'),
)
MARKERS = tuple(
    marker.encode()
    for marker in (
        *(PACKED, PACKED + "QQ==", PACKED + "Q", value_of(PACKED.encode())),
        *(TAG, TAGS[1], TAGS[1] + "a", TAG + "00", TAG + "16", LIMIT, LIMIT + "1", LIMIT + "-1"),
        *(HEAD, Head("list", 1, 2).text("a"), Head("hash", 9, 9, "0", PAGE + "0").text()),
        *(PAGE, PAGE + "0", OTHERS, NOW, DRAW, *pipelines.LEFT_OUT, pipelines.SCRIPT),
        *sorted(pipelines.NAMES | pipelines.CONDITIONS),
        *announcement(b"return 1"),
        *(HELD.decode(), FREE.decode(), WAITING, "a" + COUNTER, "a" + READERS, ANCHORS, "a#bell/x"),
        *("+switch-master", "user:1", "\1"),
    )
)
"""What servers use among themselves. From a client, each is just a word."""
AWKWARD = (
    _words("0 1 -1 2 inf -inf"),
    (b"", b"", b"\0", b"\xff", b"private"),
    (*KEYS, *map(key_of, FILLINGS)),
    NUMBERS,
    NUMBERS,
    TEXTS,
    MARKERS,
)
"""Each of these groups is equally likely."""

INTERNAL_USAGES = (
    f"{pipelines.EXPECT} digest command",
    f"{pipelines.WATCHED} key [value]",
    f"{pipelines.AT} count",
    f"{pipelines.REPLY} value [value]",
    f"{pipelines.SCRIPT} value",
    *(f"{name} count command" for name in sorted(pipelines.NAMES)),
    "MULTIPAXOS MEMBERS ADD since uid address address",
    "MULTIPAXOS MEMBERS REPLACE since uid uid address address",
    "MULTIPAXOS MEMBERS REMOVE since uid",
    "CLIENT KILL filter id",
    "CLIENT|COMMAND|CONFIG|PUBSUB|SCRIPT|XGROUP|XINFO|OBJECT HELP",
    *["EVAL script 1 key argument argument"] * 10,
    "EVALSHA digest 1 key argument argument",
)
"""Requests whose words no declaration gives, or not exactly enough."""
USAGES = (*(row.form.usage for rows in TABLE.values() for row in rows.values()), *INTERNAL_USAGES)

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
"""They hand their arguments to the host, and to the libraries that are our own."""
_IN_SCRIPTS = (
    *_words(r'[1,"a",null] {"a":{"b":1e3}} "\ud83d\ude00" "\udc00" "\u0000" [1,] true %a+ (.)%1'),
    *(b"\x92\x01\xa1a", b"\x81\xc0\x01", b"\xcb\x7f\xf8" + bytes(6), b"\xdd" + b"\xff" * 4),
    *(b"[" * 1001 + b"]" * 1001, b"a", b"1", b"3"),
    *_words("[007,+1,0x1F] -inf >hB !4bi dc0 s"),
)

_BY_NAME = {
    "username": (b"default", USER.encode()),
    "password": (PASSWORD.encode(),),
    "script": SCRIPTS,
    "digest": [sha1(one, usedforsecurity=False).hexdigest().encode() for one in SCRIPTS],
    "argument": _IN_SCRIPTS,
    "numkeys": (b"0", b"1"),
    "database": (b"0", b"1", b"1", b"15"),
    "cluster": (b"main",),
    "uid": (b"A", b"B", b"D"),
    "address": (b"127.0.0.1:1", b"127.0.0.1:2"),
    "word": (b"CHECK",),
    "name": (b"ann", b"quota_mib", b"machine_version"),
    "filter": _words("ID TYPE USER ADDR SKIPME"),
    "type": _words("normal pubsub"),
    "parameter": _words("databases maxmemory* save *"),
    "section": _words("server keyspace all"),
    "pattern": _words("* a* [ab]"),
    "value": (b"1", b"text"),
    **dict.fromkeys(("key", "channel", "prefix", "message", "client"), (b"a", b"b", b"al", b"q")),
}
"""Words for the arguments in USAGES. Any other gets a small number."""


def equalizing(on_range: Words) -> Words:
    """Return what gives equal scores to the sorted set that a command *on_range* reads."""
    key = on_range[1 + (on_range[0].upper() == b"ZRANGESTORE")]
    return b"ZUNIONSTORE", key, b"1", key, b"WEIGHTS", b"0"


class Vocabulary:
    """Draws commands and words with *rng*."""

    def __init__(self, rng: Random) -> None:
        """Draw all of today's commands."""
        self.rng = rng
        self._drawing = Drawing(rng, COMMANDS)

    def on_keys(self, name: str | None = None) -> Words:
        """Return a command of the state machine. Its server usually adds the random number."""
        command = self._drawing.command(name)
        has_draw = DRAW.encode() in command[-2:-1]
        return command[:-2] if has_draw and self.rng.random() < 0.9 else command

    def related_to(self, command: Words) -> Words:
        """Return a command for the same type of key as *command*."""
        fillings = fillings_for(command[0].decode())
        names = [one for one in COMMANDS if fillings_for(one) == fillings]
        return self.on_keys(self.rng.choice(names))

    def other(self) -> Words:
        """Return a command about the connection or the server, or an internal one."""
        usage = read_usage(self.rng.choice(USAGES))
        names = drawn_names(usage, self.rng, self.rng.randrange(2))
        return tuple(word for name in names for word in self._words_for(name))

    def awkward(self, word: bytes = b"") -> bytes:
        """Return an awkward word, which may resemble *word*."""
        rng = self.rng
        other = rng.choice(rng.choice(AWKWARD))
        plain = rng.choice([one for one in LOOKALIKES if one in word] or [*LOOKALIKES])
        lookalike = (word or other).replace(plain, LOOKALIKES[plain].encode(), 1)
        return rng.choice(
            [other] * 7 + [lookalike] * 2 + [word.swapcase(), word + other, other + word]
        )

    def _words_for(self, name: str) -> Words:
        if name == "command":
            return self.on_keys()
        if not name.islower():
            return (name.encode(),)
        return (self.rng.choice(_BY_NAME.get(name, (b"0", b"1", b"2"))),)
