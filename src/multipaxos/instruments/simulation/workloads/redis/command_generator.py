"""
Generates random Redis commands for simulations, from the syntax that each command declares.

A newly declared command is therefore tested without any change to this module.
"""

from collections.abc import Sequence
from itertools import chain
from random import Random

from multipaxos.instruments.simulation.workloads.redis.usages import random_syntax_tokens
from multipaxos.machines.commands import (
    bitmaps,
    geo,
    hashes,
    hyperloglogs,
    lists,
    sets,
    sorted_set_ranges,
    sorted_sets,
    stream_groups,
    stream_info,
    streams,
)
from multipaxos.machines.declaring.command_parser import (
    SEED_KEYWORD,
    CommandParser,
    ExpiryConverter,
)
from multipaxos.machines.declaring.declarations import Declarations
from multipaxos.machines.texts import BASE64_PREFIX

RawCommand = tuple[bytes, ...]
"""A command as a client sends it."""

BASE64_PREFIX_BYTES = BASE64_PREFIX.encode()
"""The prefix with which servers mark a binary value that they store in Base64."""
BINARY_STRINGS = (
    b"\xff\x00",
    "é".encode(),
    b"\xc3",
    BASE64_PREFIX_BYTES + b"QUJD",
    BASE64_PREFIX_BYTES + b"/w==",
    "\U0010ffff".encode(),
)
"""Awkward strings: invalid UTF-8, or bytes that look like the servers' own encodings."""
KEYS = (b"a", b"b", b"c", b"q", b"q/x:1", b"q/y:2", b"a#readers/r") * 2 + BINARY_STRINGS
"""
The keys that the random commands use.

There are only a few keys, so that commands often use the same one. The keys with a slash imitate
the keys in which the project's client library stores its distributed locks.
"""
HELD_LOCK_VALUE = b'{"holder": "ann", "hold": "5f"}'
"""A value like the one that the client library stores in a lock's key while the lock is held."""
FREE_LOCK_VALUE = b'{"token": 1, "owner": null, "renewals": 0}'
"""A value like the one that the client library stores in a lock's key while the lock is free."""
VALUES = (
    b"1",
    b"1",
    b"-7",
    b"2.5",
    b"",
    b"text",
    HELD_LOCK_VALUE,
    HELD_LOCK_VALUE,
    FREE_LOCK_VALUE,
    b"\xc3",
    b"\xa9\x00",
    b"x" * 300,
    BASE64_PREFIX_BYTES + b"/w==",
)
NUMBERS = (b"0", b"1", b"2", b"5", b"-1", b"-3", b"200")
INVALID_ARGUMENTS = (
    b"",
    b"x",
    b"01",
    b"9223372036854775807",
    b"-9223372036854775808",
    b"NX",
    b"1e3",
)
"""
Arguments that are likely to make a command invalid. Occasionally, one of them is appended to a
random command or replaces one of that command's arguments.
"""

MEMBERS = (
    b"a",
    b"b",
    b"c",
    b"1",
    b"",
    b"a\t\n",
    b"\xff\x00",
    "é".encode(),
    BASE64_PREFIX_BYTES + b"/w==",
)
SCORES = (b"0", b"1", b"1", b"2", b"-3", b"2.5", b"0.1", b"1e20", b"inf", b"-inf")
SCORE_BOUNDS = (*SCORES, b"-inf", b"+inf", b"(1", b"(2.5")
"""The bounds of a range of scores."""
_MEMBER_BOUNDS = [bracket + member for bracket in (b"[", b"(") for member in MEMBERS]
LEX_BOUNDS = (b"-", b"-", b"+", b"+", *_MEMBER_BOUNDS)
"""The bounds of a lexicographical range."""

_ZADD_ARGUMENTS = [*chain.from_iterable(zip(SCORES[1:], MEMBERS, strict=True))]
_HSET_ARGUMENTS = [*chain.from_iterable(zip(MEMBERS, VALUES[:6] + VALUES[-3:], strict=True))]
LONGITUDES = (b"13.4", b"13.41", b"13.1", b"11.58", b"2.35", b"-74", b"0", b"179.9", b"-179.95")
LATITUDES = (b"52.5", b"52.52", b"52.4", b"48.14", b"48.86", b"40.7", b"0", b"-16.8", b"-16.5")
_GEOADD_ARGUMENTS = [*chain.from_iterable(zip(LONGITUDES, LATITUDES, MEMBERS, strict=True))]
SETUP_COMMANDS: list[RawCommand] = [
    (b"RPUSH", b"al", *MEMBERS, *MEMBERS[:4]),
    (b"RPUSH", b"q\xffl", b"a"),
    (b"HSET", b"ah", *_HSET_ARGUMENTS),
    (b"HSET", b"q\xffh", b"a", b"1"),
    (b"SADD", b"as", *MEMBERS[2:]),
    (b"SADD", b"q\xffs", *MEMBERS[:4]),
    (b"ZADD", b"az", *_ZADD_ARGUMENTS),
    (b"ZADD", b"q\xffz", b"5", b"a", b"1", b"b"),
    (b"XADD", b"ax", b"1-1", b"a\t\n", b"\xff\x00", b"", b""),
    (b"XADD", b"ax", b"2-0", b"a", b"1"),
    (b"XADD", b"ax", b"2-1", b"b", b"2"),
    (b"XGROUP", b"CREATE", b"ax", b"g", b"0"),
    (b"XREADGROUP", b"GROUP", b"g", b"c", b"COUNT", b"2", b"STREAMS", b"ax", b">"),
    (b"XGROUP", b"CREATE", b"q\xffx", b"g", b"$", b"MKSTREAM"),
    (b"SADD", b"ns", b"10", b"9", b"1", b"-20"),
    (b"SETBIT", b"ab", b"1", b"1"),
    (b"SETBIT", b"ab", b"42", b"1"),
    (b"SETBIT", b"q\xffb", b"7", b"1"),
    (b"PFADD", b"ap", *MEMBERS[2:]),
    (b"PFADD", b"q\xffp", *MEMBERS[:4]),
    (b"GEOADD", b"ag", *_GEOADD_ARGUMENTS),
]
"""
Commands that fill a few keys with data, at least one key for each data type.

A random command usually gets one of the filled keys that has the right type for the command.
"""
STREAM_COMMANDS = streams.COMMANDS | stream_groups.COMMANDS | stream_info.COMMANDS
_COMMAND_TABLES = (
    STREAM_COMMANDS,
    lists.COMMANDS,
    hashes.COMMANDS,
    sets.COMMANDS,
    sorted_sets.COMMANDS | sorted_set_ranges.COMMANDS,
    bitmaps.COMMANDS,
    hyperloglogs.COMMANDS,
    geo.COMMANDS,
)
_SETUP_BY_COMMAND = {
    name: [command for command in SETUP_COMMANDS if command[0].decode() in table]
    for table in _COMMAND_TABLES
    for name in table
}
_SETUP_BY_COMMAND |= {
    name: [
        (b"RPUSH", b"al", b"2", b"1", b"", b"-.5", b"1.0"),
        SETUP_COMMANDS[1],  # A list.
        SETUP_COMMANDS[5],  # A set.
        SETUP_COMMANDS[7],  # A sorted set.
    ]
    for name in ("SORT", "SORT_RO")
}


def setup_commands_for(name: str) -> list[RawCommand]:
    """Return the commands that create data of the type that the command *name* works on."""
    # A blocking command such as BLPOP uses the data of its non-blocking form.
    return _SETUP_BY_COMMAND.get(name) or _SETUP_BY_COMMAND.get(name.removeprefix("B"), [])


def setup_key(setup_command: RawCommand) -> bytes:
    """Return the key that *setup_command*, one of the SETUP_COMMANDS, writes to."""
    key_index = {b"XGROUP": 2, b"XREADGROUP": -2}.get(setup_command[0], 1)
    return setup_command[key_index]


ARGUMENT_CHOICES: dict[str, Sequence[bytes]] = {
    "linekey": (b"q", b"q", b"q", b"b"),  # A lock's wait queue.
    "ticketkey": (b"q/x:1", b"q/y:2"),  # An entry in that queue.
    "free": (FREE_LOCK_VALUE,),  # The value of a released lock.
    "pattern": (
        b"*",
        b"?",
        b"q*",
        b"[ab]*",
        b"*:[^1]",
        b"??",
        b"\xc3*",
        BASE64_PREFIX_BYTES + b"*",
        b"*w==",
    ),
    "prefix": (b"", b"q", b"q/", b"a", b"\xc3", BASE64_PREFIX_BYTES, BASE64_PREFIX_BYTES + b"Q"),
    "KEYPAGE last": KEYS,
    "KEYPAGE count": (b"1", b"2", b"5", b"200", b"0"),
    "database": (b"0", b"0", b"1", b"1", b"15", b"16"),
    "cursor": (b"0",),
    "timeout": (b"0.001", b"0.001", b".001", b"1e-3", b"-1"),
    "channel": KEYS,
    # The BY and GET patterns of SORT.
    "template": (b"#", b"*", b"*", b"none", b"*h->a", b"*h->", b"q/x:*", b"\xc3*"),
    "encoding": (b"u1", b"u8", b"i5", b"i16", b"u63", b"i64"),
    "position": (b"0", b"3", b"#1", b"#2", b"70"),
    "bit": (b"0", b"1"),
    "longitude": (*LONGITUDES, *LONGITUDES[:3] * 3, b"180", b"181"),
    "latitude": (*LATITUDES, *LATITUDES[:3] * 3, b"85", b"-85.05112878"),
    "unit": (b"km", b"km", b"KM", b"mi", b"m", b"ft"),
    **dict.fromkeys(("radius", "width", "height"), (b"0", b"5", b"60.5", b"900", b"7000", b"3e4")),
    **dict.fromkeys(("SETBIT offset", "GETBIT offset"), (b"0", b"1", b"7", b"8", b"42", b"200")),
    **{f"{name} count": (b"1", b"2", b"2", b"5", b"200", b"0") for name in geo.COMMANDS},
    "type": (b"string", b"list", b"zset"),
    **dict.fromkeys(("element", "pivot", "member", "field"), MEMBERS),
    **dict.fromkeys(("score", "weight"), SCORES),
    **dict.fromkeys(("value", "expected", "new", "message"), VALUES),
}
"""
The values to pick from for each argument, keyed by the argument's name in the command's syntax.

An entry such as ``SETBIT offset`` applies to one command only. An argument that is not listed here
gets a number, unless it is a key, a time or the bound of a range.
"""
NOW_MILLISECONDS = 1_800_000_000_000
"""A Unix time in milliseconds. The absolute times in random commands are close to it by default."""
DAY_MILLISECONDS = 86_400_000
STREAM_IDS = (b"0", b"1-1", b"1-1", b"2", b"2", b"2-1", b"3", b"3-1")
HIGHEST_ID = b"%d-%d" % (2**64 - 1, 2**64 - 1)
STREAM_ARGUMENT_CHOICES: dict[str, Sequence[bytes]] = {
    **dict.fromkeys(("id", "deleted-id"), STREAM_IDS),
    "threshold": (b"0", b"1", b"2", b"2", b"3", b"2-1", b"-1"),
    "last-id": (*STREAM_IDS, *STREAM_IDS, b"$", HIGHEST_ID),
    "new-id": (b"*", b"*", b"*", b"2-*", b"3-*", b"3-1", b"0"),
    "XREAD id": (*STREAM_IDS, b"$"),
    "XREADGROUP id": (b">",) * 6 + (b"0", b"1-1"),
    "start": (b"-", b"-", b"-", b"2", b"(1-1", b"(2", b"+", b"(" + HIGHEST_ID),
    "end": (b"+", b"+", b"+", b"2", b"(2-1", b"(2", b"-", b"(0-0"),
    "group": (b"g",) * 7 + (b"g\v\t",),
    "consumer": (b"c", b"c", b"cc", b"", b"\xff\n"),
    "timeout": (b"1", b"1", b"1", b"-1"),
    "min-idle": (b"0", b"0", b"-1", b"%d" % DAY_MILLISECONDS),
    "idle": (b"0", b"-1", b"%d" % (2 * DAY_MILLISECONDS)),
}
"""The choices for the arguments of stream commands. They take precedence over ARGUMENT_CHOICES."""


class RedisCommandGenerator:
    """Generates random commands."""

    def __init__(
        self, rng: Random, commands: Declarations, *, time_unit_milliseconds: int = 1000
    ) -> None:
        """
        Prepare to pick at random among *commands*.

        Random durations, such as the argument of EXPIRE, are small multiples of one time span.
        *time_unit_milliseconds* is the length of that span.
        """
        self.rng = rng
        self.commands = commands
        self.time_unit_milliseconds = time_unit_milliseconds
        self.now = NOW_MILLISECONDS
        """The Unix time in milliseconds around which arguments such as EXPIREAT's are picked."""
        self.extra_ttl_milliseconds = 0
        """The milliseconds that are added to each relative time, such as the argument of EXPIRE."""
        self._range_bounds: Sequence[bytes] = NUMBERS
        """The choices for the bounds of a range in the command that is being generated."""
        self._weights: list[int] = []
        for declaration in commands.values():
            if declaration.flushes:
                # Keep commands such as FLUSHDB rare, so that the others find data to work on.
                self._weights.append(1)
            elif declaration.is_read:
                self._weights.append(4)
            else:
                self._weights.append(8)

    def command(self, name: str | None = None) -> RawCommand:
        """
        Return a command with random arguments, which may be invalid.

        *name* says which command to build. If it is None, the command is picked at random.
        """
        rng = self.rng
        name = name or rng.choices(list(self.commands), self._weights)[0]
        syntax = self.commands[name].syntax
        names = self._random_syntax_tokens(syntax)
        if "LEX" in name + "".join(names):
            self._range_bounds = LEX_BOUNDS
        elif "BYSCORE" in names or "min" in names:
            self._range_bounds = SCORE_BOUNDS
        else:
            self._range_bounds = NUMBERS
        arguments = [self._argument(syntax, token) for token in names]
        # Sometimes make an argument invalid, but never the SEED_KEYWORD option. That option
        # gives a command such as SPOP its random number. Without it, the server would pick a number
        # itself, and the reply could not be predicted.
        corruptible_count = len(arguments) + 1
        if SEED_KEYWORD in names:
            corruptible_count = names.index(SEED_KEYWORD)
        if rng.random() < 0.05:
            index = rng.randrange(corruptible_count)
            arguments[index : index + 1] = [rng.choice(INVALID_ARGUMENTS)]
        return (name.encode(), *arguments)

    def _random_syntax_tokens(self, syntax: CommandParser) -> list[str]:
        """Pick a random form of *syntax*. Return its keywords and its lower-case argument names."""
        repetitions = self._repetitions()
        _, *names = random_syntax_tokens(syntax.usage, self.rng, repetitions)
        tokens = [str(1 + repetitions) if name == "numkeys" else name for name in names]
        if SEED_KEYWORD in syntax.options:
            tokens.append(SEED_KEYWORD)
        if syntax.needs_seed:
            tokens.append("draw")  # The name of the seed argument.
        return tokens

    def _repetitions(self) -> int:
        return self.rng.randrange(3)

    def _argument(self, syntax: CommandParser, name: str) -> bytes:
        rng = self.rng
        converter = syntax.converters.get(name)
        if not name.islower():
            return name.encode()
        if isinstance(converter, ExpiryConverter):
            milliseconds = self.time_unit_milliseconds * rng.choice((-1, 1, 1, 2, 3, 9))
            milliseconds += self.now if converter.is_absolute else self.extra_ttl_milliseconds
            return b"%d" % (milliseconds * 1000 // converter.unit_microseconds)
        qualified_name = f"{syntax.name} {name}"
        if syntax.name in STREAM_COMMANDS and name in STREAM_ARGUMENT_CHOICES:
            choices = STREAM_ARGUMENT_CHOICES.get(qualified_name, STREAM_ARGUMENT_CHOICES[name])
            return rng.choice(choices)
        if name in ("min", "max", "start", "stop"):
            return rng.choice(self._range_bounds)
        if name in ARGUMENT_CHOICES or not name.endswith("key"):
            choices = ARGUMENT_CHOICES.get(qualified_name) or ARGUMENT_CHOICES.get(name, NUMBERS)
            return rng.choice(choices)
        # Prefer a key of the right type, and sometimes take a key of any type.
        setup_commands = setup_commands_for(syntax.name) if rng.random() < 0.7 else []
        if not setup_commands and rng.random() < 0.25:
            setup_commands = SETUP_COMMANDS
        return setup_key(rng.choice(setup_commands)) if setup_commands else rng.choice(KEYS)
