"""
The differences from Redis 7.2 that the manual states. Any other is a finding.

Each quotes the manual, and a test checks that the manual still says so.
"""

import re
from collections.abc import Callable, Sequence
from decimal import Decimal
from itertools import pairwise
from typing import Any, NamedTuple

from tests.commands.ways import encoded
from tools.fuzz.servers import Heard
from tools.fuzz.words import USER, equalizing

from multipaxos.front_end.commands.interpreter import TABLE
from multipaxos.front_end.commands.left_out import reason_for
from multipaxos.instruments.simulation.redis.replies import Typed
from multipaxos.instruments.simulation.workloads.redis.declared import NOW_MILLISECONDS, Words
from multipaxos.machines.declaring.syntax import DRAW, NOW, SYNTAX, integer
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.keyed import COMMANDS
from multipaxos.machines.keyspace.entries import SECOND, TIME_MAX
from multipaxos.machines.texts import text_of

QUEUED = Typed(b"+", b"QUEUED")
SILENCE = "no reply"
ABOUT_THE_SERVER = ("HELLO", "INFO", "ROLE", "COMMAND", "CLIENT", "CONFIG", "MEMORY")
PARAMETERS = {
    *(b"appendonly", b"databases", b"maxclients", b"maxmemory", b"maxmemory-policy", b"save"),
    *(b"notify-keyspace-events", b"proto-max-bulk-len", b"replica-read-only"),
}
_LIMITED = re.compile(
    rf"REFUSED|OOM|NOPERM user {USER}|ERR .* (at most \d|more than \d|too large|maximum allowed)"
)
_NO_NUMBER = "float|double|need numeric|Invalid stream ID|string range item"


class Case(NamedTuple):
    """A *command* to which the replies were *ours* and *theirs*."""

    command: Words
    ours: Any
    theirs: Any
    sent: bytes
    """All that the session has sent so far."""
    raw: bytes
    """The same, from the first bytes on that may be no request."""

    @property
    def name(self) -> str:
        """The command's name in capitals."""
        return self.command[0].upper().decode("latin-1")

    @property
    def words(self) -> Words:
        """Its arguments in capitals."""
        return tuple(map(bytes.upper, self.command[1:]))

    @property
    def error(self) -> str:
        """Our error, if any."""
        return str(self.ours) if isinstance(self.ours, Exception) else ""

    @property
    def their_error(self) -> str:
        """Redis' error, if any."""
        return str(self.theirs) if isinstance(self.theirs, Exception) else ""

    @property
    def errors(self) -> str:
        """Both errors."""
        return self.error + self.their_error

    @property
    def is_on_keys(self) -> bool:
        """Whether it is a command of the state machine."""
        return self.name in COMMANDS and self.name not in TABLE

    @property
    def fault(self) -> str:
        """Why the state machine refuses it whatever the keys hold, if it does."""
        machine, command = Dictionary(), (self.name, *map(text_of, self.command[1:]))
        return machine.refusal(machine.dated(command, NOW_MILLISECONDS)) or ""

    @property
    def is_harmless(self) -> bool:
        """Whether both sides are still in the same state. An error may spoil a transaction."""
        if SILENCE in (self.ours, self.theirs) or re.search("Protocol error|^OTHER", self.errors):
            return False
        if self.errors and b"MULTI\r" in self.sent.upper():
            return False
        if (self.error and self.their_error) or (self.is_on_keys and COMMANDS[self.name].reads):
            return not self.name.startswith("EVAL")
        return self.name in ABOUT_THE_SERVER and not self.errors and b"KILL" not in self.words


STATED: dict[str, Callable[[Case], object]] = {}
"""Each quotation, and the function that tells whether it explains a case."""


def explanation_of(case: Case) -> str | None:
    """Return the words of the manual that explain *case*, if any do."""
    return next((words for words, explains in STATED.items() if explains(case)), None)


def cannot_be_compared(ours: Sequence[Heard]) -> bool:
    """
    Tell whether Redis must not get the bytes after which our clients have heard *ours*.

    The manual gives the three reasons. Beyond our limits and rights, Redis would go on and might
    fill the memory. In a pipeline, it leaves out the reply to a wrong password, and serves a waiter
    before the next command.
    """
    is_piped = any(len(one.requests) > 1 and one.requests[0] != (b"MULTI",) for one in ours)
    has_woken = any(one.has_waited and one.replies and not one.requests for one in ours)
    return (is_piped and has_woken) or any(
        _is_limited(one.replies) or "Exception('WRONGPASS" in repr(one.replies[1:]) for one in ours
    )


def _is_limited(reply: Any) -> bool:
    if isinstance(reply, Exception):
        return bool(_LIMITED.match(str(reply)))
    return isinstance(reply, list) and any(map(_is_limited, reply))


def _stated(words: str) -> Callable[[Callable[[Case], object]], None]:
    return lambda explains: STATED.update({words: explains})


def _items(reply: Any) -> Any:
    return reply.content if isinstance(reply, Typed) else reply


def _sorted(reply: Any, together: int = 1) -> Any:
    """Return the type of a list and its items in order, taken *together*."""
    if not isinstance(items := _items(reply), list):
        return repr(reply)
    rows = (repr(items[at : at + together]) for at in range(0, len(items), together))
    return _type_of(reply), sorted(rows)


def _type_of(reply: Any) -> Any:
    return reply.sign if isinstance(reply, Typed) else type(reply)


def _types_in(reply: Any) -> Any:
    items = _items(reply)
    return _type_of(reply), [*map(_types_in, items if isinstance(items, list) else ())]


def _scores_in(reply: Any) -> Any:
    """Return *reply* with a number in place of each text that is one."""
    if isinstance(items := _items(reply), list):
        return _type_of(reply), [*map(_scores_in, items)]
    is_number = isinstance(items, bytes) and re.fullmatch(rb"[-\d][-+.e\d]*", items)
    return _type_of(reply), _number_in(items) if is_number else repr(items)


def _cut(reply: Any) -> Any:
    """Return *reply* with each error and each status cut at its first zero byte."""
    match reply:
        case Exception():
            return Exception, str(reply).partition("\0")[0]
        case Typed(b"+", status):
            return Typed, status.partition(b"\0")[0]
    return [*map(_cut, reply)] if isinstance(reply, list) else repr(reply)


def _number_in(word: bytes) -> float:
    try:
        return float(word)
    except ValueError:
        return 0


# -------------------------------------------------------------------------------- what only one has


@_stated("except for these extensions")
def _extension(case: Case) -> bool:
    is_ours = case.is_on_keys or case.name in ("MULTIPAXOS", "SENTINEL", "TRANSACTION")
    return is_ours and case.their_error.startswith(("ERR unknown command", "ERR Unknown Redis"))


@_stated("`SET value`, `GET` and `CAS [expected] new` work without a key")
def _without_a_key(case: Case) -> bool:
    return (case.name, len(case.words)) in (("SET", 1), ("GET", 0))


@_stated("They also accept these arguments from a client, whereas Redis would refuse them")
def _supplied(case: Case) -> bool:
    if not (case.is_on_keys and case.their_error):
        return False
    syntax = COMMANDS[case.name].syntax
    takes = {DRAW: syntax.draws, NOW: syntax.takes_moment}
    has_word = any(word.encode() in case.words for word in takes if takes[word])
    return has_word or bool(syntax.supplied and len(case.words) > len(syntax.needed))


@_stated("Only `XGROUP`, `XINFO`, `OBJECT` and `SLOWLOG` have `HELP`, which lists their usage")
def _help(case: Case) -> bool:
    return case.words == (b"HELP",) and (isinstance(case.theirs, list) or case.theirs == QUEUED)


@_stated("the error names the feature")
def _left_out(case: Case) -> bool:
    names = case.name, b"|".join(case.command[:2]).decode("latin-1")
    return bool(case.error) and any(map(reason_for, names))


@_stated("it can call `PING`, `ECHO`, `TIME` and `SELECT`")
def _not_in_scripts(case: Case) -> bool:
    return case.error.startswith("ERR This Redis command is not allowed from script")


@_stated("Redis refuses `BLOCK` in a script")
def _block_in_script(case: Case) -> bool:
    return "not allowed with BLOCK option from scripts" in case.their_error


@_stated("a login, a subscription, and a script beside a `HELLO` that switches the protocol")
def _not_in_transactions(case: Case) -> bool:
    return case.error.endswith(("not allowed in a transaction", "switches the protocol."))


# --------------------------------------------------------------------------------- invalid requests


@_stated("An invalid request may get another error than from Redis")
def _worded(case: Case) -> bool:
    is_refused = case.fault or case.error.startswith(("ERR Can't execute", "NOAUTH"))
    is_of_script = "@user_script" in case.errors
    return bool(case.error and case.their_error and is_refused) and not is_of_script


@_stated("`struct`, `bit` and `redis` are worded differently")
def _of_lua(case: Case) -> bool:
    return case.name.startswith("EVAL") and case.error[:4] == case.their_error[:4] != ""


@_stated("so do surplus words, an incomplete pair")
def _surplus(case: Case) -> bool:
    return case.error.startswith("ERR wrong number") and case.theirs == QUEUED


@_stated("only `MEMORY USAGE` exists")
def _other_subcommand(case: Case) -> bool:
    return case.name == "MEMORY" and case.words[:1] != (b"USAGE",)


@_stated("each option comes once")
def _repeated(case: Case) -> bool:
    if not (case.is_on_keys and case.error.lower().startswith(("err syntax", "err wrong number"))):
        return False
    options = re.findall(r"[A-Z]+", COMMANDS[case.name].usage.partition(" ")[2])
    return any(case.words.count(option.encode()) > 1 for option in options)


@_stated("arguments are checked before any key is looked at")
def _missing_key(case: Case) -> bool:
    is_nothing = case.theirs in (None, 0, -1, [], [b"0", []], Typed(b"_", b""))
    names = "GETEX", "HSCAN", "SSCAN", "ZSCAN", "XDEL", "XACK", "BITCOUNT", "BITPOS", "GEORADIUSBY"
    return case.name.startswith(names) and bool(case.fault) and is_nothing


@_stated("A zero byte does not end an option, a name or a number")
def _zero(case: Case) -> bool:
    cut = case._replace(command=tuple(word.partition(b"\0")[0] for word in case.command))
    is_about_it = case.fault != cut.fault or re.search(_NO_NUMBER, case.error)
    is_of_connection = case.name in TABLE and not case.name.startswith(("EVAL", "WATCH"))
    is_affected = (case.error and (is_about_it or is_of_connection)) or case.name == "CONFIG"
    return bool(is_affected) and cut.command != case.command


@_stated("nor a script's error or status")
def _zero_from_script(case: Case) -> bool:
    return case.name.startswith("EVAL") and _cut(case.ours) == _cut(case.theirs)


@_stated("numbers are decimal, without spaces, and with an exponent of at most 4932")
def _number(case: Case) -> bool:
    odd = re.compile(rb"[(\[]?([-+]?0X.*|\s.*|.*\s|[-+.\d]+E[-+]?\d{4,})", re.DOTALL)
    return bool(re.search(_NO_NUMBER, case.errors)) and any(map(odd.fullmatch, case.words))


@_stated("an id has no sign and no space")
def _id(case: Case) -> bool:
    odd = re.compile(rb"\(?(\d+-)?[-+\s]+\d.*", re.DOTALL)
    return case.error.startswith("ERR Invalid stream ID") and any(map(odd.fullmatch, case.words))


@_stated("Redis ignores surplus words of `XPENDING`")
def _ignored(case: Case) -> bool:
    return case.name == "XPENDING" and case.error == SYNTAX and not case.their_error


@_stated("Only servers publish on `+switch-master` and `+slave`")
def _of_sentinel(case: Case) -> bool:
    return case.error.startswith("ERR only servers publish on")


@_stated("a cursor is 0, or one that a scan has returned")
def _cursor(case: Case) -> bool:
    return case.name.endswith("SCAN") and case.words[case.name != "SCAN" :][:1] != (b"0",)


@_stated("no duration exceeds 73,000 years")
def _duration(case: Case) -> bool:
    is_long = any(abs(_number_in(word)) > TIME_MAX // SECOND for word in case.words)
    return is_long and bool(re.search("invalid expire time|timeout is out of", case.errors))


@_stated("a timeout is rounded up to milliseconds, exactly")
def _almost_zero(case: Case) -> bool:
    return case.error == "ERR timeout is negative" and -1 / 1000 in map(_number_in, case.words)


@_stated("A request whose framing is broken closes the connection")
def _malformed(case: Case) -> bool:
    is_sooner = "Protocol error" in case.error and case.theirs == SILENCE
    is_silent = SILENCE in (case.ours, case.theirs) or case.name == "(PUSHES)"
    is_of_framing = "Protocol error" in case.errors or is_silent
    return is_sooner or (is_of_framing and bool(re.search(rb"\0|\r(?!\n)", case.raw)))


@_stated("An inline request (a command sent as a plain line of text): 64 KiB")
def _long_line(case: Case) -> bool:
    return case.error == "ERR Protocol error: too big inline request"


@_stated("or close the connection of a client that has not logged in")
def _before_login(case: Case) -> bool:
    has_logged_in = b"AUTH\r" in case.sent.upper()
    return case.theirs == SILENCE and (case.error.startswith("NOAUTH") or not has_logged_in)


# ------------------------------------------------------------------------------------------ results


def _are_integers(reply: Any) -> bool:
    items = _items(reply)
    return isinstance(items, list) and all(integer(text_of(one)) is not None for one in items)


@_stated("Redis returns them in the order of insertion")
def _order(case: Case) -> bool:
    names = "SMEMBERS", "HKEYS", "HVALS", "KEYS", "SUNION", "SINTER", "SDIFF"
    if case.name == "SMEMBERS" and _are_integers(case.ours):
        numbers = [*map(int, _items(case.ours))]
        if numbers != sorted(numbers):
            return False
    together = 2 if case.name == "HGETALL" else case.name in names
    return bool(together) and _sorted(case.ours, together) == _sorted(case.theirs, together)


@_stated("`PUBSUB` lists channels in another order than Redis")
def _channels(case: Case) -> bool:
    is_listing = case.name == "PUBSUB" and b"".join(case.words[:1]).endswith(b"CHANNELS")
    return is_listing and _sorted(case.ours) == _sorted(case.theirs)


@_stated("A scan returns each element that exists throughout, exactly once")
def _scan(case: Case) -> bool:
    if not (case.name.endswith("SCAN") and type(case.ours) is type(case.theirs) is list):
        return False
    together = 2 if case.name in ("HSCAN", "ZSCAN") else 1
    is_whole = case.ours[0] == case.theirs[0] == b"0"
    if case.name == "ZSCAN" and is_whole and max(map(len, case.ours[1]), default=0) <= 64:
        return _scores_in(case.ours) == _scores_in(case.theirs)  # It is in the order of scores.
    return not is_whole or _sorted(case.ours[1], together) == _sorted(case.theirs[1], together)


@_stated("Redis leaves the order open among equal texts, and in a set that is not sorted")
def _ties(case: Case) -> bool:
    has_by = any(word == b"BY" and b"*" not in by for word, by in pairwise(case.words))
    if case.name.startswith("SORT") and (has_by or b"ALPHA" in case.words):
        same = _types_in if b"LIMIT" in case.words else _sorted
        return not case.errors and same(case.ours) == same(case.theirs)
    is_stored = case.name == "LRANGE" and re.search(rb"(?s)SORT\r.*STORE\r", case.sent.upper())
    return bool(is_stored) and b"ALPHA" in case.sent.upper() and len(case.ours) == len(case.theirs)


@_stated("`OBJECT` has only `ENCODING`")
def _encoding(case: Case) -> bool:
    """Its answer does not depend on what the key held before, as the manual goes on to say."""
    if case.name != "OBJECT" or case.words[:1] != (b"ENCODING",):
        return case.name == "OBJECT"
    return case.theirs in (b"raw", b"embstr", b"listpack", b"quicklist", b"hashtable", b"skiplist")


@_stated("`PFCOUNT` only reads, so it leaves no cached count in the string")
def _cached_count(case: Case) -> bool:
    is_read = case.name in ("GET", "MGET", "GETDEL", "GETEX", "GETSET", "SET") or re.search(
        "BIT|RANGE|SORT", case.name
    )
    return b"PFCOUNT" in case.sent.upper() and bool(is_read) and not case.errors


@_stated("`PFADD` checks all of a sparse string")
def _corrupt(case: Case) -> bool:
    return case.name == "PFADD" and case.error.startswith("INVALIDOBJ")


@_stated("may differ from Redis' in its last digits")
def _stored_distance(case: Case) -> bool:
    def rounded(reply: Any) -> str:
        return re.sub(r"\d+\.\d+", lambda number: f"{float(number[0]):.11g}", repr(reply))

    return b"STOREDIST" in case.sent.upper() and rounded(case.ours) == rounded(case.theirs)


@_stated("Members at the same distance may come in another order")
def _same_distance(case: Case) -> bool:
    is_search = case.name.startswith(("GEORADIUS", "GEOSEARCH")) and not case.errors
    is_cut = b"COUNT" in case.words and _types_in(case.ours) == _types_in(case.theirs)
    has_ties = re.search(rb"ZADD|ZINCRBY", case.sent.upper()) or case.sent.count(b"GEOADD") > 1
    return is_search and is_cut and bool(has_ties)


@_stated("only estimates the sizes of a radix tree")
def _radix(case: Case) -> bool:
    ours, theirs = (re.sub(r"(radix-tree-\w+'), \d+", r"\1", repr(one)) for one in case[1:3])
    return case.name == "XINFO" and ours == theirs


@_stated("**`~` trims** in steps of 100 entries")
def _approximate(case: Case) -> bool:
    return case.name == "XTRIM" and b"~" in case.words and not case.errors


@_stated("adds `DRAW` and a random number")
def _random(case: Case) -> bool:
    draws = case.is_on_keys and COMMANDS[case.name].syntax.draws
    return draws and not case.error and _types_in(case.ours) == _types_in(case.theirs)


@_stated("`INCRBYFLOAT` and `HINCRBYFLOAT` add exactly")
def _sum(case: Case) -> bool:
    if not (case.name.endswith("BYFLOAT") and type(case.ours) is type(case.theirs) is bytes):
        return False
    ours, theirs, added = (Decimal(one.decode()) for one in (*case[1:3], case.command[-1]))
    return abs(ours - theirs) <= max(abs(ours), abs(added), 1) * Decimal("2e-17")


@_stated("A `[` that is never closed matches itself")
def _class(case: Case) -> bool:
    """Or a range has a byte above 127, which the manual mentions beside that."""
    odd = re.compile(rb"\[(\\.|[^\]\\])*(\\?\Z|[\x80-\xff]-|-[\x80-\xff\]\\])", re.DOTALL)
    has_pattern = case.name in ("KEYS", "CONFIG", "PUBSUB") or b"MATCH" in case.words
    return has_pattern and not case.errors and any(map(odd.search, case.words))


@_stated("Redis 7.2 may write the same number with other digits. A score of `-0` becomes `0`")
def _digits(case: Case) -> bool:
    return case.name.startswith(("Z", "BZ")) and _scores_in(case.ours) == _scores_in(case.theirs)


@_stated("Redis cuts the index of `LSET` to 32 bits, and has other bounds for the counts of")
def _long_number(case: Case) -> bool:
    is_long = any(abs(_number_in(word)) >= 2**31 for word in case.words[1:])
    return case.name in ("LSET", "LREM", "XAUTOCLAIM") and bool(case.errors) and is_long


@_stated("only on a sorted set whose members all have the same score")
def _unequal_scores(case: Case) -> bool:
    if not ("LEX" in case.name or b"BYLEX" in case.words) or case.errors:
        return False
    _, equalized, since = case.sent.rpartition(encoded([equalizing(case.command)]))
    return not equalized or bool(re.search(b"ZADD|ZINCRBY|STORE|SELECT|RENAME", since.upper()))


# --------------------------------------------------------------------------------------- the server


@_stated("`CONFIG GET` knows")
def _parameters(case: Case) -> bool:
    if case.name != "CONFIG" or case.errors:
        return False
    ours, theirs = ({*map(bytes.lower, _items(one)[::2])} for one in (case.ours, case.theirs))
    return ours == theirs & PARAMETERS


@_stated("`COMMAND GETKEYS` names each key once, checks no options")
def _keys_of_command(case: Case) -> bool:
    return (case.name, case.words[:1]) == ("COMMAND", (b"GETKEYS",))


@_stated("an unknown user has none")
def _unknown_user(case: Case) -> bool:
    return case.their_error.startswith("ERR No such user") and case.ours == 0


@_stated("describe this server, with fewer details than Redis gives")
def _description(case: Case) -> bool:
    is_alike = _type_of(case.ours) == _type_of(case.theirs) and not case.error
    is_about_it = case.name in ABOUT_THE_SERVER and case.name != "CONFIG"
    return is_alike and is_about_it and b"GETNAME" not in case.words
