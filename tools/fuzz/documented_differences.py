"""
Recognizes the documented differences from Redis 7.2. The fuzzer reports any other as a bug.

Each predicate states the difference that it recognizes, and the site lists these statements. "Ours"
is the reply of multipaxos, and "theirs" is the reply of Redis. ``Dictionary`` is our state machine.
"""

import re
from collections.abc import Callable, Sequence
from decimal import Decimal
from itertools import pairwise
from typing import Any, NamedTuple

from harness.virtual.request_paths import encode_commands
from tools.fuzz.command_generator import USER, equalize_scores_command
from tools.fuzz.servers import ClientObservation

from multipaxos.front_end.commands.interpreter import COMMAND_TABLE
from multipaxos.front_end.commands.unsupported import unsupported_reason
from multipaxos.instruments.simulation.redis.replies import TypedReply
from multipaxos.instruments.simulation.workloads.redis.command_generator import (
    NOW_MILLISECONDS,
    RawCommand,
)
from multipaxos.machines.declaring.command_parser import (
    NOW_KEYWORD,
    SEED_KEYWORD,
    SYNTAX_ERROR,
    try_parse_int,
)
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.keyed_machine import COMMANDS
from multipaxos.machines.keyspace.entries import SECOND, TTL_MICROSECONDS_MAX
from multipaxos.machines.texts import text_of

QUEUED = TypedReply(b"+", b"QUEUED")
NO_REPLY = "no reply"
ABOUT_THE_SERVER = ("HELLO", "INFO", "ROLE", "COMMAND", "CLIENT", "CONFIG", "MEMORY")
PARAMETERS = {
    *(b"appendonly", b"databases", b"maxclients", b"maxmemory", b"maxmemory-policy", b"save"),
    *(b"notify-keyspace-events", b"proto-max-bulk-len", b"replica-read-only"),
}
_LIMIT_ERROR = re.compile(
    rf"REFUSED|OOM|NOPERM user {USER}|ERR .* (at most \d|more than \d|too large|maximum allowed)"
)
_NUMBER_ERROR = "float|double|need numeric|Invalid stream ID|string range item"


class Difference(NamedTuple):
    """A *command* to which the replies were *ours* and *theirs*."""

    command: RawCommand
    ours: Any
    theirs: Any
    sent: bytes
    """All bytes that the fuzzer's clients have sent so far."""
    raw: bytes
    """The tail of *sent*, starting at the first bytes that may be malformed."""

    @property
    def name(self) -> str:
        """The command's name in upper case."""
        return self.command[0].upper().decode("latin-1")

    @property
    def arguments(self) -> RawCommand:
        """The command's arguments in upper case."""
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
        return self.name in COMMANDS and self.name not in COMMAND_TABLE

    @property
    def validation_error(self) -> str:
        """The error that the state machine returns regardless of the data, if any."""
        machine = Dictionary()
        command = (self.name, *map(text_of, self.command[1:]))
        timestamped = machine.dated(command, NOW_MILLISECONDS)
        return machine.refusal(timestamped) or ""

    @property
    def is_harmless(self) -> bool:
        """Whether both sides are still in the same state. An error may abort a transaction."""
        if NO_REPLY in (self.ours, self.theirs) or re.search("Protocol error|^OTHER", self.errors):
            return False
        if self.errors and b"MULTI\r" in self.sent.upper():
            return False
        if (self.error and self.their_error) or (self.is_on_keys and COMMANDS[self.name].is_read):
            return not self.name.startswith("EVAL")
        return self.name in ABOUT_THE_SERVER and not self.errors and b"KILL" not in self.arguments


DOCUMENTED: dict[str, Callable[[Difference], object]] = {}
"""Maps each statement to a predicate for the differences that it explains."""


def explanation_of(case: Difference) -> str | None:
    """Return the statement that explains *case*, if any."""
    return next((statement for statement, explains in DOCUMENTED.items() if explains(case)), None)


def cannot_be_compared(ours: Sequence[ClientObservation]) -> bool:
    """
    Return whether the requests that led to *ours* must not be sent to Redis.

    There are three reasons. Redis lacks our limits and permissions, and might run out of
    memory. In a pipeline, it omits the reply to a wrong password. It also serves a blocked client
    before the pipeline's next command.
    """
    is_pipeline = any(
        len(client.requests) > 1 and client.requests[0] != (b"MULTI",) for client in ours
    )
    has_woken = any(client.has_waited and client.replies and not client.requests for client in ours)
    if is_pipeline and has_woken:
        return True
    return any(
        _is_limited(client.replies) or "Exception('WRONGPASS" in repr(client.replies[1:])
        for client in ours
    )


def _is_limited(reply: Any) -> bool:
    if isinstance(reply, Exception):
        return bool(_LIMIT_ERROR.match(str(reply)))
    return isinstance(reply, list) and any(map(_is_limited, reply))


def _documented(statement: str) -> Callable[[Callable[[Difference], object]], None]:
    return lambda explains: DOCUMENTED.update({statement: explains})


def _items(reply: Any) -> Any:
    return reply.content if isinstance(reply, TypedReply) else reply


def _sorted(reply: Any, group_size: int = 1) -> Any:
    """Return the type of a list reply, and its items sorted in groups of *group_size*."""
    items = _items(reply)
    if not isinstance(items, list):
        return repr(reply)
    rows = (repr(items[at : at + group_size]) for at in range(0, len(items), group_size))
    return _type_of(reply), sorted(rows)


def _type_of(reply: Any) -> Any:
    return reply.type_byte if isinstance(reply, TypedReply) else type(reply)


def _types_in(reply: Any) -> Any:
    items = _items(reply)
    return _type_of(reply), [*map(_types_in, items if isinstance(items, list) else ())]


def _scores_in(reply: Any) -> Any:
    """Return *reply* with each numeric string converted to a number."""
    items = _items(reply)
    if isinstance(items, list):
        return _type_of(reply), [*map(_scores_in, items)]
    is_number = isinstance(items, bytes) and re.fullmatch(rb"[-\d][-+.e\d]*", items)
    return _type_of(reply), _number_in(items) if is_number else repr(items)


def _truncate_at_zero_byte(reply: Any) -> Any:
    """Return *reply* with each error and each status cut at its first zero byte."""
    match reply:
        case Exception():
            return Exception, str(reply).partition("\0")[0]
        case TypedReply(b"+", status):
            return TypedReply, status.partition(b"\0")[0]
    return [*map(_truncate_at_zero_byte, reply)] if isinstance(reply, list) else repr(reply)


def _number_in(argument: bytes) -> float:
    try:
        return float(argument)
    except ValueError:
        return 0


# ------------------------------------------------------------------------ features of only one side


@_documented("multipaxos has commands that Redis lacks, such as `CAS` and `MULTIPAXOS`.")
def _extension(case: Difference) -> bool:
    is_ours = case.is_on_keys or case.name in ("MULTIPAXOS", "SENTINEL", "TRANSACTION")
    return is_ours and case.their_error.startswith(("ERR unknown command", "ERR Unknown Redis"))


@_documented('`GET` without a key reads the key `""`.')
def _without_a_key(case: Difference) -> bool:
    return case.name == "GET" and not case.arguments


@_documented(
    "Servers add a size limit, a random number or the time to some commands. They also accept "
    "these arguments from a client, whereas Redis refuses them."
)
def _injected_argument(case: Difference) -> bool:
    if not (case.is_on_keys and case.their_error):
        return False
    syntax = COMMANDS[case.name].syntax
    takes = {SEED_KEYWORD: syntax.needs_seed, NOW_KEYWORD: syntax.takes_unix_time}
    has_keyword = any(keyword.encode() in case.arguments for keyword in takes if takes[keyword])
    return has_keyword or bool(syntax.injected and len(case.arguments) > len(syntax.required))


@_documented("Only `XGROUP`, `XINFO`, `OBJECT` and `SLOWLOG` have `HELP`, which lists their usage.")
def _help(case: Difference) -> bool:
    return case.arguments == (b"HELP",) and (isinstance(case.theirs, list) or case.theirs == QUEUED)


@_documented("A command of an unsupported feature gets an error that names the feature.")
def _unsupported(case: Difference) -> bool:
    names = case.name, b"|".join(case.command[:2]).decode("latin-1")
    return bool(case.error) and any(map(unsupported_reason, names))


@_documented(
    "A script can call only the commands on keys, `PUBLISH`, `PING`, `ECHO`, `TIME` and `SELECT`."
)
def _not_in_scripts(case: Difference) -> bool:
    return case.error.startswith("ERR This Redis command is not allowed from script")


@_documented(
    "In a script, `XREAD` and `XREADGROUP` accept `BLOCK` but do not wait. Redis refuses `BLOCK` "
    "in a script."
)
def _block_in_script(case: Difference) -> bool:
    return "not allowed with BLOCK option from scripts" in case.their_error


@_documented(
    "A transaction is discarded if it contains a login, a subscription, or both a script and a "
    "`HELLO` that switches the protocol."
)
def _not_in_transactions(case: Difference) -> bool:
    return case.error.endswith(("not allowed in a transaction", "switches the protocol."))


# --------------------------------------------------------------------------------- invalid requests


@_documented(
    "An invalid request may get a different error than from Redis. The wording may differ, or the "
    "error may name another mistake in the request."
)
def _error_wording(case: Difference) -> bool:
    is_refused = case.validation_error or case.error.startswith(("ERR Can't execute", "NOAUTH"))
    is_script_error = "@user_script" in case.errors
    return bool(case.error and case.their_error and is_refused) and not is_script_error


@_documented(
    "The errors of Lua's own libraries, and of `cjson`, `cmsgpack`, `struct`, `bit` and `redis`, "
    "are worded differently."
)
def _lua_error_wording(case: Difference) -> bool:
    return case.name.startswith("EVAL") and case.error[:4] == case.their_error[:4] != ""


@_documented(
    "Surplus arguments, or an incomplete pair as in `MSET a 1 b`, discard a transaction. Redis "
    "queues such a command."
)
def _surplus_arguments(case: Difference) -> bool:
    return case.error.startswith("ERR wrong number") and case.theirs == QUEUED


@_documented("`MEMORY` has only the subcommand `USAGE`.")
def _other_subcommand(case: Difference) -> bool:
    return case.name == "MEMORY" and case.arguments[:1] != (b"USAGE",)


@_documented("An option may be given only once, so `SET key a NX NX` is a syntax error.")
def _repeated_option(case: Difference) -> bool:
    if not (case.is_on_keys and case.error.lower().startswith(("err syntax", "err wrong number"))):
        return False
    options = re.findall(r"[A-Z]+", COMMANDS[case.name].usage.partition(" ")[2])
    return any(case.arguments.count(option.encode()) > 1 for option in options)


@_documented(
    "Arguments are checked before any key is looked up, so `GETEX key EX 0` fails even if the key "
    "is missing."
)
def _missing_key(case: Difference) -> bool:
    is_empty = case.theirs in (None, 0, -1, [], [b"0", []], TypedReply(b"_", b""))
    names = "GETEX", "HSCAN", "SSCAN", "ZSCAN", "XDEL", "XACK", "BITCOUNT", "BITPOS", "GEORADIUSBY"
    return case.name.startswith(names) and bool(case.validation_error) and is_empty


@_documented("A zero byte does not end an option, a name or a number. In Redis, it does.")
def _zero_byte(case: Difference) -> bool:
    command = tuple(argument.partition(b"\0")[0] for argument in case.command)
    truncated = case._replace(command=command)
    changes_validation = case.validation_error != truncated.validation_error
    causes_error = changes_validation or re.search(_NUMBER_ERROR, case.error)
    is_server_command = case.name in COMMAND_TABLE and not case.name.startswith(("EVAL", "WATCH"))
    is_affected = (case.error and (causes_error or is_server_command)) or case.name == "CONFIG"
    return bool(is_affected) and truncated.command != case.command


@_documented("A zero byte does not end a script's error or status. In Redis, it does.")
def _zero_from_script(case: Difference) -> bool:
    if not case.name.startswith("EVAL"):
        return False
    return _truncate_at_zero_byte(case.ours) == _truncate_at_zero_byte(case.theirs)


@_documented("Numbers must be decimal, without spaces, and with an exponent of at most 4932.")
def _number(case: Difference) -> bool:
    pattern = re.compile(rb"[(\[]?([-+]?0X.*|\s.*|.*\s|[-+.\d]+E[-+]?\d{4,})", re.DOTALL)
    return bool(re.search(_NUMBER_ERROR, case.errors)) and any(
        map(pattern.fullmatch, case.arguments)
    )


@_documented("The id of a stream entry must not contain a sign or a space.")
def _id(case: Difference) -> bool:
    pattern = re.compile(rb"\(?(\d+-)?[-+\s]+\d.*", re.DOTALL)
    is_rejected = case.error.startswith("ERR Invalid stream ID")
    return is_rejected and any(map(pattern.fullmatch, case.arguments))


@_documented("Surplus arguments of `XPENDING` are a syntax error. Redis ignores them.")
def _ignored(case: Difference) -> bool:
    return case.name == "XPENDING" and case.error == SYNTAX_ERROR and not case.their_error


@_documented("Only servers may publish on the channels `+switch-master` and `+slave`.")
def _sentinel_channel(case: Difference) -> bool:
    return case.error.startswith("ERR only servers publish on")


@_documented("A scan's cursor must be 0, or a cursor that a scan has returned.")
def _cursor(case: Difference) -> bool:
    cursor = case.arguments[:1] if case.name == "SCAN" else case.arguments[1:2]
    return case.name.endswith("SCAN") and cursor != (b"0",)


@_documented("No duration may exceed 73,000 years, whether it is positive or negative.")
def _duration(case: Difference) -> bool:
    seconds_max = TTL_MICROSECONDS_MAX // SECOND
    is_long = any(abs(_number_in(argument)) > seconds_max for argument in case.arguments)
    return is_long and bool(re.search("invalid expire time|timeout is out of", case.errors))


@_documented(
    "A timeout is rounded up to milliseconds with exact arithmetic, so `-0.001` is refused as "
    "negative."
)
def _almost_zero(case: Difference) -> bool:
    return case.error == "ERR timeout is negative" and -1 / 1000 in map(_number_in, case.arguments)


@_documented(
    "A request whose framing is broken closes the connection. Redis accepts some such requests, "
    "and detects others at a different byte."
)
def _malformed(case: Difference) -> bool:
    is_sooner = "Protocol error" in case.error and case.theirs == NO_REPLY
    is_silent = NO_REPLY in (case.ours, case.theirs) or case.name == "(PUSHES)"
    is_framing_error = "Protocol error" in case.errors or is_silent
    return is_sooner or (is_framing_error and bool(re.search(rb"\0|\r(?!\n)", case.raw)))


@_documented("An inline request (a command sent as a plain line of text) is limited to 64 KiB.")
def _long_line(case: Difference) -> bool:
    return case.error == "ERR Protocol error: too big inline request"


@_documented(
    "A client that sends a pipeline before it has logged in gets its replies. Redis may close the "
    "connection instead."
)
def _before_login(case: Difference) -> bool:
    has_logged_in = b"AUTH\r" in case.sent.upper()
    return case.theirs == NO_REPLY and (case.error.startswith("NOAUTH") or not has_logged_in)


# ------------------------------------------------------------------------------------------ results


def _are_integers(reply: Any) -> bool:
    items = _items(reply)
    if not isinstance(items, list):
        return False
    return all(try_parse_int(text_of(item)) is not None for item in items)


@_documented(
    "`KEYS`, `HGETALL`, `HKEYS`, `HVALS` and `SMEMBERS` sort their results by bytes, whereas Redis "
    "keeps small hashes and sets in the order of insertion. `SUNION`, `SINTER` and `SDIFF` promise "
    "no order. As in Redis, a set of up to 512 integers is in ascending order."
)
def _order(case: Difference) -> bool:
    names = "SMEMBERS", "HKEYS", "HVALS", "KEYS", "SUNION", "SINTER", "SDIFF"
    if case.name == "SMEMBERS" and _are_integers(case.ours):
        numbers = [*map(int, _items(case.ours))]
        if numbers != sorted(numbers):
            return False
    if case.name == "HGETALL":
        return _sorted(case.ours, group_size=2) == _sorted(case.theirs, group_size=2)
    return case.name in names and _sorted(case.ours) == _sorted(case.theirs)


@_documented("`PUBSUB` lists channels in a different order than Redis.")
def _channels(case: Difference) -> bool:
    is_listing = case.name == "PUBSUB" and b"".join(case.arguments[:1]).endswith(b"CHANNELS")
    return is_listing and _sorted(case.ours) == _sorted(case.theirs)


@_documented(
    "A scan has different cursors, pages and order than in Redis. If an element exists throughout "
    "the scan, it is returned exactly once."
)
def _scan(case: Difference) -> bool:
    if not (case.name.endswith("SCAN") and type(case.ours) is type(case.theirs) is list):
        return False
    group_size = 2 if case.name in ("HSCAN", "ZSCAN") else 1
    is_complete = case.ours[0] == case.theirs[0] == b"0"
    if case.name == "ZSCAN" and is_complete and max(map(len, case.ours[1]), default=0) <= 64:
        return _scores_in(case.ours) == _scores_in(case.theirs)  # It is in the order of scores.
    if not is_complete:
        return True
    return _sorted(case.ours[1], group_size) == _sorted(case.theirs[1], group_size)


@_documented(
    "Where Redis leaves the order of `SORT` open, the elements' bytes decide it. This applies to "
    "equal texts, and to a set for which `BY` turns sorting off."
)
def _sort_ties(case: Difference) -> bool:
    has_by = any(argument == b"BY" and b"*" not in by for argument, by in pairwise(case.arguments))
    if case.name.startswith("SORT") and (has_by or b"ALPHA" in case.arguments):
        normalize = _types_in if b"LIMIT" in case.arguments else _sorted
        return not case.errors and normalize(case.ours) == normalize(case.theirs)
    is_stored = case.name == "LRANGE" and re.search(rb"(?s)SORT\r.*STORE\r", case.sent.upper())
    return bool(is_stored) and b"ALPHA" in case.sent.upper() and len(case.ours) == len(case.theirs)


@_documented(
    "`OBJECT` has only `ENCODING`, which depends on the key's current contents. Redis' answer also "
    "depends on what the key held before."
)
def _encoding(case: Difference) -> bool:
    if case.name != "OBJECT" or case.arguments[:1] != (b"ENCODING",):
        return case.name == "OBJECT"
    return case.theirs in (b"raw", b"embstr", b"listpack", b"quicklist", b"hashtable", b"skiplist")


@_documented("`PFCOUNT` only reads, so it leaves no cached count in the string.")
def _cached_count(case: Difference) -> bool:
    string_reads = ("GET", "MGET", "GETDEL", "GETEX", "GETSET", "SET")
    is_read = case.name in string_reads or re.search("BIT|RANGE|SORT", case.name)
    return b"PFCOUNT" in case.sent.upper() and bool(is_read) and not case.errors


@_documented("`PFADD` checks all of a sparse string for damage. Redis notices only some damage.")
def _corrupt(case: Difference) -> bool:
    return case.name == "PFADD" and case.error.startswith("INVALIDOBJ")


@_documented("A distance that `STOREDIST` stores may differ from Redis' in its last digits.")
def _stored_distance(case: Difference) -> bool:
    def rounded(reply: Any) -> str:
        return re.sub(r"\d+\.\d+", lambda number: f"{float(number[0]):.11g}", repr(reply))

    return b"STOREDIST" in case.sent.upper() and rounded(case.ours) == rounded(case.theirs)


@_documented("A geo search may return members at the same distance in a different order.")
def _same_distance(case: Difference) -> bool:
    is_search = case.name.startswith(("GEORADIUS", "GEOSEARCH")) and not case.errors
    is_truncated = b"COUNT" in case.arguments and _types_in(case.ours) == _types_in(case.theirs)
    has_ties = re.search(rb"ZADD|ZINCRBY", case.sent.upper()) or case.sent.count(b"GEOADD") > 1
    return is_search and is_truncated and bool(has_ties)


@_documented(
    "`XINFO STREAM` only estimates the sizes of a radix tree, because our streams do not use one."
)
def _radix(case: Difference) -> bool:
    replies = (case.ours, case.theirs)
    ours, theirs = (re.sub(r"(radix-tree-\w+'), \d+", r"\1", repr(reply)) for reply in replies)
    return case.name == "XINFO" and ours == theirs


@_documented(
    "With `~`, a stream is trimmed in steps of 100 entries, or of about 4 KB if that is less."
)
def _approximate(case: Difference) -> bool:
    return case.name == "XTRIM" and b"~" in case.arguments and not case.errors


@_documented("A command with a random result, such as `SPOP`, picks different elements than Redis.")
def _random(case: Difference) -> bool:
    is_random = case.is_on_keys and COMMANDS[case.name].syntax.needs_seed
    return is_random and not case.error and _types_in(case.ours) == _types_in(case.theirs)


@_documented(
    "`INCRBYFLOAT` and `HINCRBYFLOAT` add exactly, to 17 decimal places. Redis rounds to 64 bits."
)
def _float_sum(case: Difference) -> bool:
    if not (case.name.endswith("BYFLOAT") and type(case.ours) is type(case.theirs) is bytes):
        return False
    ours = Decimal(case.ours.decode())
    theirs = Decimal(case.theirs.decode())
    added = Decimal(case.command[-1].decode())
    return abs(ours - theirs) <= max(abs(ours), abs(added), 1) * Decimal("2e-17")


@_documented(
    "In a pattern, a `[` that is never closed matches itself, whereas Redis treats the rest as a "
    "character class. A range treats bytes as unsigned, whereas Redis on x86 treats them as "
    "signed."
)
def _character_class(case: Difference) -> bool:
    pattern = re.compile(rb"\[(\\.|[^\]\\])*(\\?\Z|[\x80-\xff]-|-[\x80-\xff\]\\])", re.DOTALL)
    has_pattern = case.name in ("KEYS", "CONFIG", "PUBSUB") or b"MATCH" in case.arguments
    return has_pattern and not case.errors and any(map(pattern.search, case.arguments))


@_documented(
    "A score is written with the fewest digits that identify it, and Redis may use other digits. A "
    "score of `-0` becomes `0`."
)
def _digits(case: Difference) -> bool:
    return case.name.startswith(("Z", "BZ")) and _scores_in(case.ours) == _scores_in(case.theirs)


@_documented(
    "Redis cuts the index of `LSET` to 32 bits, and has other bounds for the counts of `LREM` and "
    "`XAUTOCLAIM`."
)
def _long_number(case: Difference) -> bool:
    is_long = any(abs(_number_in(argument)) >= 2**31 for argument in case.arguments[1:])
    return case.name in ("LSET", "LREM", "XAUTOCLAIM") and bool(case.errors) and is_long


@_documented(
    "If the members of a sorted set have different scores, the result of a lexicographic range is "
    "undefined, and may differ from Redis' result."
)
def _unequal_scores(case: Difference) -> bool:
    if not ("LEX" in case.name or b"BYLEX" in case.arguments) or case.errors:
        return False
    equalize_request = encode_commands([equalize_scores_command(case.command)])
    _, equalized, since = case.sent.rpartition(equalize_request)
    return not equalized or bool(re.search(b"ZADD|ZINCRBY|STORE|SELECT|RENAME", since.upper()))


# --------------------------------------------------------------------------------------- the server


@_documented("`CONFIG GET` knows only a few parameters. `CONFIG GET *` lists them.")
def _parameters(case: Difference) -> bool:
    if case.name != "CONFIG" or case.errors:
        return False
    ours, theirs = ({*map(bytes.lower, _items(reply)[::2])} for reply in (case.ours, case.theirs))
    return ours == theirs & PARAMETERS


@_documented(
    "`COMMAND GETKEYS` names each key once, checks no options, and does not know the keys of "
    "`EVAL` or `WATCH`."
)
def _keys_of_command(case: Difference) -> bool:
    return (case.name, case.arguments[:1]) == ("COMMAND", (b"GETKEYS",))


@_documented("`CLIENT KILL` finds no connections for an unknown user. Redis returns an error.")
def _unknown_user(case: Difference) -> bool:
    return case.their_error.startswith("ERR No such user") and case.ours == 0


@_documented(
    "`HELLO`, `INFO`, `ROLE`, `CLIENT`, `COMMAND` and `MEMORY USAGE` describe this server, with "
    "fewer details than Redis gives."
)
def _description(case: Difference) -> bool:
    has_same_type = _type_of(case.ours) == _type_of(case.theirs) and not case.error
    describes_server = case.name in ABOUT_THE_SERVER and case.name != "CONFIG"
    return has_same_type and describes_server and b"GETNAME" not in case.arguments
