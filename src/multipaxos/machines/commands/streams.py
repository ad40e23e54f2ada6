"""The replicated state machine's commands on the entries of Redis streams."""

from functools import partial
from sys import maxsize

from multipaxos.machines.collections.streams import ID_MAX, IDS_PER_MILLISECOND, Stream, StreamEntry
from multipaxos.machines.collections.tree import LEAF_CHARACTERS_MAX
from multipaxos.machines.commands.stream_arguments import (
    LAST_ID,
    NO_SUCH_KEY,
    STREAM_CONVERTERS,
    format_entries,
    format_id,
    parse_id,
)
from multipaxos.machines.declaring.command_parser import (
    NO_TIME_OF_DAY,
    SYNTAX_ERROR,
    int_at_least,
    parse_int,
)
from multipaxos.machines.declaring.declarations import DeclarationTable
from multipaxos.machines.declaring.grammar_parser import FINAL_CHECK, GrammarParser, ParsedArguments
from multipaxos.machines.declaring.reply_shapes import ARRAY, PLAIN, named_rows
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.state_machine import CommandFailedError, Result

COMMANDS = DeclarationTable()
reads = partial(COMMANDS.reads, converters=STREAM_CONVERTERS)
writes = partial(COMMANDS.writes, converters=STREAM_CONVERTERS, is_cheap=True)

TRIM_BATCH_ENTRIES_MAX = 100
"""
The maximum number of entries in one batch of approximate trimming (``~``).

As in Redis, approximate trimming removes only whole batches. A batch is about as many entries as
fit into one node of the tree in which the stream is stored.
"""
TRIM_BATCHES_MAX = 100
"""How many batches of entries approximate trimming (``~``) may remove if no LIMIT is given."""
TRIMMED_BYTES_MAX = 8 * 2**20
"""Roughly how many bytes approximate trimming (``~``) may remove if no LIMIT is given."""
BLOCKING_COUNT_DEFAULT = 1000
"""
The default COUNT of XREAD and XREADGROUP when BLOCK is given.

Without this limit, one read of a large backlog would hold up other clients. Clients still get the
whole backlog, because they repeat blocking reads in a loop.
"""

# ------------------------------------------------------------------------------ adding and removing

_parse_maxlen = int_at_least(0, "ERR The MAXLEN argument must be >= 0.", parse_int)
_TRIM_CONVERTERS = {
    **STREAM_CONVERTERS,
    "limit": int_at_least(0, "ERR The LIMIT argument must be >= 0.", parse_int),
}


def _check_trim(parsed: ParsedArguments) -> None:
    if "threshold" in parsed:
        parse_threshold = _parse_maxlen if "MAXLEN" in parsed else parse_id
        parsed["threshold"] = parse_threshold(parsed["threshold"])
    if "LIMIT" in parsed and "~" not in parsed:
        raise CommandFailedError(
            f"{SYNTAX_ERROR}, LIMIT cannot be used without the special ~ option"
        )


def _trim_stream(stream: Stream, parsed: ParsedArguments) -> int:
    threshold = parsed["threshold"]
    count = len(stream) - threshold if "MAXLEN" in parsed else stream.count_below(threshold)
    if count <= 0:
        return 0
    if "~" in parsed:
        size = stream.average_entry_bytes
        batch_size = max(1, min(TRIM_BATCH_ENTRIES_MAX, LEAF_CHARACTERS_MAX // size))
        default_limit = min(TRIM_BATCHES_MAX * batch_size, 1 + TRIMMED_BYTES_MAX // size)
        count = min(count, parsed.get("limit", default_limit) or count)
        if count < len(stream):
            # Remove only whole batches, counted from the first entry that was ever added.
            removed_before = stream.entries_added - len(stream)
            count = max(0, count - (removed_before + count) % batch_size)
    stream.trim(count)
    return count


def _parse_new_id(argument: str) -> tuple[int, int] | None:
    """
    Parse *argument*, the id argument of XADD, into the lowest and the highest id that it allows.

    Return None for ``*``, which means that the id is generated from the current time.
    """
    if argument == "*":
        return None
    if argument.endswith("-*"):
        lowest = parse_id(f"{argument[:-1]}0")
        return lowest, lowest + IDS_PER_MILLISECOND - 1
    explicit_id = parse_id(argument)
    if not explicit_id:
        raise CommandFailedError("ERR The ID specified in XADD must be greater than 0-0")
    return explicit_id, explicit_id


def _check_add(parsed: ParsedArguments) -> None:
    _check_trim(parsed)
    if parsed["new-id"] is None and "now" not in parsed:
        raise CommandFailedError(NO_TIME_OF_DAY)


@writes(
    "XADD key [NOW now] [NOMKSTREAM] [MAXLEN|MINID [=|~] threshold] [LIMIT limit] "
    "new-id field value [field value ...]",
    parser_class=GrammarParser,
    # The function under FINAL_CHECK runs last, on all parsed arguments.
    converters={**_TRIM_CONVERTERS, "new-id": _parse_new_id, "field": str, FINAL_CHECK: _check_add},
)
def _add(keyspace: Keyspace, parsed: ParsedArguments) -> Result:
    stream = Stream(keyspace, parsed["key"])
    if "NOMKSTREAM" in parsed and not stream.exists:
        return None
    if stream.last_id == ID_MAX:
        raise CommandFailedError(
            "ERR The stream has exhausted the last possible ID, unable to add more items"
        )
    # The new id is always made greater than the stream's last id, so ids keep growing even if a
    # server's clock is behind.
    lowest, highest = parsed["new-id"] or (parsed["now"] * IDS_PER_MILLISECOND, ID_MAX)
    if stream.last_id >= highest:
        raise CommandFailedError(
            "ERR The ID specified in XADD is equal or smaller than the target stream top item"
        )
    stream.append(max(lowest, stream.last_id + 1), parsed["field"])
    if "threshold" in parsed:
        _trim_stream(stream, parsed)
    return format_id(stream.last_id)


@COMMANDS.writes(
    "XTRIM key <MAXLEN|MINID [=|~] threshold> [LIMIT limit]",
    parser_class=GrammarParser,
    converters={**_TRIM_CONVERTERS, FINAL_CHECK: _check_trim},
)
def _trim(keyspace: Keyspace, parsed: ParsedArguments) -> Result:
    return _trim_stream(Stream(keyspace, parsed["key"]), parsed)


@writes("XDEL key id [id ...]")
def _delete(keyspace: Keyspace, key: str, *ids: int) -> Result:
    return Stream(keyspace, key).remove(ids)


@writes(
    "XSETID key last-id [ENTRIESADDED added] [MAXDELETEDID deleted-id]",
    parser_class=GrammarParser,
    converters={
        **STREAM_CONVERTERS,
        "added": int_at_least(0, "ERR entries_added must be positive", parse_int),
    },
)
def _set_id(keyspace: Keyspace, parsed: ParsedArguments) -> Result:
    last_id = parsed["last-id"]
    too_small = "ERR The {} specified in XSETID is smaller than {}"
    if last_id < parsed.get("deleted-id", 0):
        raise CommandFailedError(too_small.format("ID", "the provided max_deleted_entry_id"))
    stream = Stream(keyspace, parsed["key"])
    if not stream.exists:
        raise CommandFailedError(NO_SUCH_KEY)
    if last_id < stream.max_deleted_id:
        raise CommandFailedError(too_small.format("ID", "current max_deleted_entry_id"))
    if stream.count_below(last_id + 1) < len(stream):
        raise CommandFailedError(too_small.format("ID", "the target stream top item"))
    stream.last_id = last_id
    stream.entries_added = parsed.get("added", stream.entries_added)
    if stream.entries_added < len(stream):
        raise CommandFailedError(too_small.format("entries_added", "the target stream length"))
    stream.max_deleted_id = parsed.get("deleted-id") or stream.max_deleted_id
    stream.save()
    return True


# ------------------------------------------------------------------------------------------ reading


@reads("XLEN key", is_cheap=True)
def _length(keyspace: Keyspace, key: str) -> Result:
    return len(Stream(keyspace, key))


def _range(keyspace: Keyspace, parsed: ParsedArguments, *, is_reversed: bool = False) -> Result:
    stream = Stream(keyspace, parsed["key"])
    if parsed.get("count") == 0 and stream.exists:
        return None
    begin = stream.count_below(parsed["start"])
    end = stream.count_below(parsed["end"] + 1)
    count = min(end - begin, parsed.get("count", end))
    if is_reversed:
        return format_entries(reversed(stream.range(end - count, end)))
    return format_entries(stream.range(begin, begin + count))


_declare_range = partial(reads, parser_class=GrammarParser, reply_shape=ARRAY)
_declare_range("XRANGE key start end [COUNT count]")(_range)
_declare_range("XREVRANGE key end start [COUNT count]")(partial(_range, is_reversed=True))


def read_count(parsed: ParsedArguments) -> int:
    """Return the maximum number of entries that XREAD or XREADGROUP reads from each stream."""
    default = BLOCKING_COUNT_DEFAULT if "BLOCK" in parsed else maxsize
    return parsed.get("count") or default


def entries_after(stream: Stream, after_id: int, parsed: ParsedArguments) -> list[StreamEntry]:
    """Return the entries whose ids are above *after_id*, up to the COUNT in *parsed*."""
    begin = stream.count_below(after_id + 1)
    return stream.range(begin, begin + read_count(parsed))


@reads(
    "XREAD [COUNT count] [BLOCK timeout] STREAMS key [key ...] id [id ...]",
    parser_class=GrammarParser,
    converters={
        **STREAM_CONVERTERS,
        "id": lambda argument: ID_MAX if argument == LAST_ID else parse_id(argument),
    },
    reply_shape=named_rows(PLAIN),  # Pairs of a stream's key and its entries.
)
def _read(keyspace: Keyspace, parsed: ParsedArguments) -> Result:
    """
    Run XREAD once, without blocking.

    BLOCK is handled elsewhere: the server waits and then runs the command again (:mod:`.waits`).
    """
    reply: list[Result] = []
    for key, after_id in zip(parsed["key"], parsed["id"], strict=True):
        if entries := entries_after(Stream(keyspace, key), after_id, parsed):
            reply.append((key, format_entries(entries)))
    return tuple(reply) or None
