"""The replicated state machine's commands that change the consumer groups of Redis streams."""

from collections.abc import Iterable
from functools import partial
from itertools import islice

from multipaxos.machines.collections.consumer_groups import ConsumerGroup, PendingEntry
from multipaxos.machines.collections.streams import ID_MAX, Stream
from multipaxos.machines.commands.stream_arguments import (
    LAST_ID,
    STREAM_CONVERTERS,
    UNDELIVERED_ID,
    format_entries,
    format_id,
    parse_id,
    parse_range_id,
)
from multipaxos.machines.commands.streams import entries_after, read_count
from multipaxos.machines.declaring.command_parser import (
    NO_TIME_OF_DAY,
    int_at_least,
    parse_int,
    try_parse_int,
)
from multipaxos.machines.declaring.declarations import DeclarationTable
from multipaxos.machines.declaring.grammar_parser import FINAL_CHECK, GrammarParser, ParsedArguments
from multipaxos.machines.declaring.reply_shapes import ARRAY, PLAIN, array, named_rows
from multipaxos.machines.keyspace.entries import INTEGER_MAX, MILLISECOND
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.state_machine import CommandFailedError, Result
from multipaxos.machines.texts import bytes_of

COMMANDS = DeclarationTable()
_declare_delivery = partial(
    COMMANDS.writes, parser_class=GrammarParser, keeps_long_result_for_retry=True
)
"""Registers a write command whose reply, like that of LPOP, holds stored data."""

AUTOCLAIM_COUNT_DEFAULT = 100
EXAMINED_PER_CLAIM = 10
"""A multiplier that limits XAUTOCLAIM: it examines at most this many entries per unit of COUNT."""
IDLE_MILLISECONDS_MAX = 2**42
"""
The longest idle time, in milliseconds, that XCLAIM can set.

A longer idle time would have begun before 1970, so XCLAIM replaces it with 0.
"""


def require_group(keyspace: Keyspace, key: str, name: str, error_suffix: str = "") -> ConsumerGroup:
    """
    Return the group *name* of the stream at *key*, or raise CommandFailedError if there is none.

    *error_suffix* is appended to the error's text.
    """
    group = ConsumerGroup(keyspace, Stream(keyspace, key), name)
    if not group.exists:
        raise CommandFailedError(
            f"NOGROUP No such key {_quote(key)} or consumer group {_quote(name)}{error_suffix}"
        )
    return group


def no_group_error(parsed: ParsedArguments) -> CommandFailedError:
    """Return the NOGROUP error for the key and the group in *parsed*, the parsed arguments."""
    group = _quote(parsed["group"])
    key = _quote(parsed["key"])
    return CommandFailedError(f"NOGROUP No such consumer group {group} for key name {key}")


def _quote(name: str) -> str:
    readable = bytes_of(name).partition(b"\0")[0].decode(errors="replace")
    return f"'{readable}'"


# ------------------------------------------------------------------------------------------- XGROUP

_SUBCOMMANDS = (
    "CREATE key group id [MKSTREAM] [ENTRIESREAD read]",
    "SETID key group last-id [ENTRIESREAD read]",
    "DESTROY key group",
    "CREATECONSUMER key group consumer",
    "DELCONSUMER key group consumer",
    "HELP",
)


@COMMANDS.writes(
    f"XGROUP {' | '.join(_SUBCOMMANDS)}",
    parser_class=GrammarParser,
    converters={
        **STREAM_CONVERTERS,
        "id": lambda argument: None if argument == LAST_ID else parse_id(argument),
        "last-id": lambda argument: None if argument == LAST_ID else parse_range_id(argument),
        "read": int_at_least(-1, "ERR value for ENTRIESREAD must be positive or -1", parse_int),
    },
)
def _xgroup(keyspace: Keyspace, parsed: ParsedArguments) -> Result:
    if "HELP" in parsed:
        return _SUBCOMMANDS
    group = ConsumerGroup(keyspace, _existing_stream(keyspace, parsed), parsed["group"])
    if "DESTROY" in parsed:
        group.destroy()
        return int(group.exists)
    if "CREATE" in parsed:
        if group.exists:
            raise CommandFailedError("BUSYGROUP Consumer Group name already exists")
        return _set_position(group, parsed["id"], parsed)
    if not group.exists:
        raise no_group_error(parsed)
    if "SETID" in parsed:
        return _set_position(group, parsed["last-id"], parsed)
    if "DELCONSUMER" in parsed:
        return group.remove_consumer(parsed["consumer"])
    is_new = group.consumer(parsed["consumer"]) is None
    if is_new:
        group.touch_consumer(parsed["consumer"])
    return int(is_new)


def _existing_stream(keyspace: Keyspace, parsed: ParsedArguments) -> Stream:
    stream = Stream(keyspace, parsed["key"])
    if "MKSTREAM" in parsed:
        stream.save()
    if not stream.exists:
        raise CommandFailedError(
            "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may "
            "want to use the MKSTREAM option to create an empty stream automatically."
        )
    return stream


def _set_position(group: ConsumerGroup, last_id: int | None, parsed: ParsedArguments) -> Result:
    entries_read = parsed.get("read", -1)
    if entries_read < 0:
        entries_read = None
    if last_id is None:
        last_id = group.stream.last_id
    group.set_position(last_id, entries_read)
    return True


# ------------------------------------------------------------------------ reading and acknowledging


@_declare_delivery(
    "XREADGROUP <GROUP group consumer> [COUNT count] [BLOCK timeout] [NOACK] "
    "STREAMS key [key ...] id [id ...]",
    converters={
        **STREAM_CONVERTERS,
        "id": lambda argument: ID_MAX if argument == UNDELIVERED_ID else parse_id(argument),
    },
    # For each stream, its key and its entries. An entry is an id and an array of fields.
    reply_shape=named_rows(array(array(PLAIN, ARRAY))),
)
def _read(keyspace: Keyspace, parsed: ParsedArguments) -> Result:
    """
    Run XREADGROUP once, without blocking.

    BLOCK is handled elsewhere: the server waits and then runs the command again (:mod:`.waits`).
    """
    reply: list[Result] = []
    for key, after_id in zip(parsed["key"], parsed["id"], strict=True):
        group = require_group(keyspace, key, parsed["group"], " in XREADGROUP with GROUP option")
        if after_id != ID_MAX:
            reply.append((key, _deliver_again(group, after_id, parsed)))
        elif entries := _deliver_new(group, parsed):
            reply.append((key, entries))
    return tuple(reply) or None


def _deliver_new(group: ConsumerGroup, parsed: ParsedArguments) -> Result:
    consumer = parsed["consumer"]
    entries = entries_after(group.stream, group.last_id, parsed)
    ids = [entry_id for entry_id, _ in entries]
    pending: list[PendingEntry] = []
    if "NOACK" not in parsed:
        # The delivery count starts at 1.
        pending = [PendingEntry(entry_id, consumer, group.now_ms, 1) for entry_id in ids]
    if ids:
        group.advance(ids)
    group.put_pending(pending)
    group.touch_consumer(consumer, is_active=bool(pending))
    return format_entries(entries)


def _deliver_again(group: ConsumerGroup, after_id: int, parsed: ParsedArguments) -> Result:
    pending = islice(group.pending(parsed["consumer"], after_id + 1), read_count(parsed))
    entries = [(entry, group.stream.fields(entry.id)) for entry in pending]
    group.put_pending(_reassign(entry, parsed, group.now_ms) for entry, fields in entries if fields)
    group.touch_consumer(parsed["consumer"])
    return tuple([(format_id(entry.id), fields) for entry, fields in entries])


# A cheap command neither copies a value nor visits all keys.
@COMMANDS.writes("XACK key group id [id ...]", converters=STREAM_CONVERTERS, is_cheap=True)
def _acknowledge(keyspace: Keyspace, key: str, name: str, *ids: int) -> Result:
    return ConsumerGroup(keyspace, Stream(keyspace, key), name).remove_pending(ids)


# ----------------------------------------------------------------------------------------- claiming


def _check_claim(parsed: ParsedArguments) -> None:
    if "TIME" in parsed and "now" not in parsed:
        raise CommandFailedError(NO_TIME_OF_DAY)


@_declare_delivery(
    "XCLAIM key group consumer min-idle id [id ...] [IDLE idle] [TIME time] "
    "[RETRYCOUNT deliveries] [FORCE] [JUSTID] [LASTID last-id] [NOW now]",
    converters={
        **STREAM_CONVERTERS,
        "idle": parse_int,
        "time": parse_int,
        "deliveries": parse_int,
        FINAL_CHECK: _check_claim,  # Runs once all arguments are parsed.
    },
)
def _claim(keyspace: Keyspace, parsed: ParsedArguments) -> Result:
    group = require_group(keyspace, parsed["key"], parsed["group"])
    if parsed.get("last-id", 0) > group.last_id:
        group.set_position(parsed["last-id"], group.entries_read)
    delivered_at_ms = group.now_ms - _requested_idle_ms(parsed)
    claimed: dict[int, PendingEntry] = {}
    ids = []
    deleted = []
    for entry_id in parsed["id"]:
        pending = claimed.get(entry_id) or group.find_pending(entry_id)
        if entry_id not in group.stream:
            deleted.append(entry_id)
            continue
        can_claim = is_idle(keyspace, pending, parsed) if pending else "FORCE" in parsed
        if can_claim:
            entry = pending or PendingEntry(entry_id, "", delivered_at_ms=0, delivery_count=1)
            claimed[entry_id] = _reassign(entry, parsed, delivered_at_ms)
            ids.append(entry_id)
    return _finish_claim(group, [claimed[claimed_id] for claimed_id in ids], deleted, parsed)


def _requested_idle_ms(parsed: ParsedArguments) -> int:
    """Return the idle time that XCLAIM sets. If both IDLE and TIME are given, the last counts."""
    idle = 0
    for name, number in parsed.items():
        if name == "idle":
            idle = number
        elif name == "time":
            idle = parsed["now"] - number if number >= 0 else 0
    return idle if 0 <= idle <= IDLE_MILLISECONDS_MAX else 0


def _parse_claim_count(argument: str) -> int:
    count = try_parse_int(argument) or 0
    if not 0 < count <= INTEGER_MAX // 16:  # The same limit as in Redis.
        raise CommandFailedError("ERR COUNT must be > 0")
    return count


@_declare_delivery(
    "XAUTOCLAIM key group consumer min-idle start [COUNT count] [JUSTID]",
    converters={**STREAM_CONVERTERS, "count": _parse_claim_count},
)
def _autoclaim(keyspace: Keyspace, parsed: ParsedArguments) -> Result:
    group = require_group(keyspace, parsed["key"], parsed["group"])
    count = parsed.get("count", AUTOCLAIM_COUNT_DEFAULT)
    claimed: list[PendingEntry] = []
    deleted: list[int] = []
    cursor = 0
    for examined, pending in enumerate(group.pending(start=parsed["start"])):
        if len(claimed) + len(deleted) == count or examined == EXAMINED_PER_CLAIM * count:
            cursor = pending.id
            break
        if pending.id not in group.stream:
            deleted.append(pending.id)
        elif is_idle(keyspace, pending, parsed):
            claimed.append(_reassign(pending, parsed, group.now_ms))
    entries = _finish_claim(group, claimed, deleted, parsed)
    return format_id(cursor), entries, tuple(map(format_id, deleted))


def is_idle(keyspace: Keyspace, pending: PendingEntry, parsed: ParsedArguments) -> bool:
    """Return whether the entry *pending* has been idle for at least the command's min-idle."""
    min_idle_ms = parsed.get("min-idle")
    if not min_idle_ms:
        return True
    return keyspace.has_reached((pending.delivered_at_ms + min_idle_ms) * MILLISECOND)


def _reassign(pending: PendingEntry, parsed: ParsedArguments, delivered_at_ms: int) -> PendingEntry:
    deliveries = parsed.get("deliveries", -1)
    if deliveries < 0:
        deliveries = pending.delivery_count + ("JUSTID" not in parsed)
    return PendingEntry(pending.id, parsed["consumer"], delivered_at_ms, deliveries)


def _finish_claim(
    group: ConsumerGroup,
    claimed: list[PendingEntry],
    deleted: Iterable[int],
    parsed: ParsedArguments,
) -> Result:
    """
    Give the *claimed* entries to their new consumer, and return them for the reply.

    The ids in *deleted* are gone from the stream, and are removed from the pending entries.
    """
    group.remove_pending(deleted)
    group.put_pending(claimed)
    group.touch_consumer(parsed["consumer"], is_active=bool(claimed))
    if "JUSTID" in parsed:
        return tuple([format_id(entry.id) for entry in claimed])
    return tuple([(format_id(entry.id), group.stream.fields(entry.id)) for entry in claimed])
