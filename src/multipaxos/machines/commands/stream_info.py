"""The replicated state machine's commands that report on Redis streams: XPENDING and XINFO."""

from collections.abc import Mapping
from functools import partial
from itertools import chain, islice

from multipaxos.machines.collections.consumer_groups import Consumer, ConsumerGroup, ConsumerGroups
from multipaxos.machines.collections.streams import Stream
from multipaxos.machines.commands.stream_arguments import (
    NO_SUCH_KEY,
    STREAM_CONVERTERS,
    format_entries,
    format_id,
)
from multipaxos.machines.commands.stream_groups import is_idle, no_group_error, require_group
from multipaxos.machines.commands.streams import TRIM_BATCH_ENTRIES_MAX
from multipaxos.machines.declaring.command_parser import NO_TIME_OF_DAY, parse_int
from multipaxos.machines.declaring.declarations import DeclarationTable
from multipaxos.machines.declaring.grammar_parser import FINAL_CHECK, GrammarParser, ParsedArguments
from multipaxos.machines.declaring.reply_shapes import (
    ARRAY,
    MAP,
    PLAIN,
    ReplyShape,
    ReplyType,
    array,
)
from multipaxos.machines.keyspace.databases import split_database
from multipaxos.machines.keyspace.entries import INTEGER_MAX, MILLISECOND
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.pipelines import READ_PIPELINE, commands_of, possible_command_names
from multipaxos.machines.state_machine import Command, CommandFailedError, Result

COMMANDS = DeclarationTable()
_declare_report = partial(COMMANDS.reads, parser_class=GrammarParser, depends_on_time=True)

FULL_COUNT_DEFAULT = 10
"""The default COUNT of XINFO STREAM FULL: the maximum number of items in each list it reports."""
NEVER = -1
_SUMMARY_ARGUMENTS_MAX = 3
"""
The most arguments, counting the name, of an XPENDING or XINFO that requests only a summary.

A summary contains no idle times.
"""


def reports_stream_idle_times(read: Command) -> bool:
    """
    Return whether *read* (a command or pipeline) may report idle times of entries or consumers.

    Such a read must go through the replicated log, so that the time of the read is recorded for all
    servers. Without that record, a newly elected master might report a shorter idle time after a
    failover.
    """
    if read[0] == READ_PIPELINE:
        may_report = not COMMANDS.keys().isdisjoint(possible_command_names(read))
    else:
        may_report = read[0] in COMMANDS
    return may_report and any(
        command[0] in COMMANDS and len(split_database(command)[0]) > _SUMMARY_ARGUMENTS_MAX
        for command in commands_of(read)
    )


def _elapsed_ms(keyspace: Keyspace, milliseconds: int) -> int:
    """Return the time since *milliseconds*, a reading of the clock that all servers share."""
    microseconds_until = keyspace.time_until((milliseconds * MILLISECOND,)) or 0
    return max(0, -microseconds_until // MILLISECOND)


@_declare_report(
    "XPENDING key group [[IDLE min-idle] start end count [consumer]]",
    converters=STREAM_CONVERTERS,
    # The reply's RESP types, without and with a count. PLAIN means the default encoding.
    reply_shape=array(PLAIN, PLAIN, PLAIN, ARRAY),
    reply_shape_by_option={"count": PLAIN},
)
def _pending(keyspace: Keyspace, parsed: ParsedArguments) -> Result:
    group = require_group(keyspace, parsed["key"], parsed["group"])
    if "count" not in parsed:
        return _summary(group)
    pending = group.pending(parsed.get("consumer"), parsed["start"], parsed["end"])
    idle_entries = (entry for entry in pending if is_idle(keyspace, entry, parsed))
    rows = []
    for entry in islice(idle_entries, parsed["count"]):
        idle_ms = _elapsed_ms(keyspace, entry.delivered_at_ms)
        rows.append((format_id(entry.id), entry.consumer, idle_ms, entry.delivery_count))
    return tuple(rows)


def _summary(group: ConsumerGroup) -> Result:
    total = group.count_pending()
    if not total:
        return 0, None, None, None
    counts = [(consumer.name, group.count_pending(consumer.name)) for consumer in group.consumers()]
    holders = tuple([(name, str(count)) for name, count in counts if count])
    return total, format_id(next(group.pending()).id), format_id(group.last_pending().id), holders


# -------------------------------------------------------------------------------------------- XINFO

_SUBCOMMANDS = (
    "STREAM key [FULL [COUNT count] [NOW now]]",
    "GROUPS key",
    "CONSUMERS key group",
    "HELP",
)


def _map_ending_in(pairs: int, item: ReplyShape) -> ReplyShape:
    """
    Describe the RESP3 types of a reply that is a map, in which the last value is a list.

    *pairs* is the number of key-value pairs in the map. *item* describes each item of the list.
    """
    return ReplyShape(ReplyType.MAP, (*[PLAIN] * (2 * pairs - 1), array(item)))


def _check_info(parsed: ParsedArguments) -> None:
    if "FULL" in parsed and "now" not in parsed:
        raise CommandFailedError(NO_TIME_OF_DAY)


@_declare_report(
    f"XINFO {' | '.join(_SUBCOMMANDS)}",
    converters={**STREAM_CONVERTERS, "count": parse_int, FINAL_CHECK: _check_info},
    reply_shape=array(MAP),
    reply_shape_by_option={
        "FULL": _map_ending_in(9, _map_ending_in(7, MAP)),  # A stream has 9 fields, a group 7.
        "STREAM": MAP,
        "HELP": PLAIN,
    },
)
def _info(keyspace: Keyspace, parsed: ParsedArguments) -> Result:
    if "HELP" in parsed:
        return _SUBCOMMANDS
    stream = Stream(keyspace, parsed["key"])
    if not stream.exists:
        raise CommandFailedError(NO_SUCH_KEY)
    if "GROUPS" in parsed:
        return tuple(map(_describe_group, ConsumerGroups(keyspace, stream)))
    if "CONSUMERS" in parsed:
        group = ConsumerGroup(keyspace, stream, parsed["group"])
        if not group.exists:
            raise no_group_error(parsed)
        consumers = group.consumers()
        return tuple([_describe_consumer(keyspace, group, consumer) for consumer in consumers])
    if "FULL" in parsed:
        return _counters(stream) + _FullReport(keyspace, parsed).describe_stream(stream)
    first_and_last = stream.range(0, 1) + stream.range(max(0, len(stream) - 1), len(stream))
    first, last = format_entries(first_and_last) or (None, None)
    rest = {
        "groups": len(ConsumerGroups(keyspace, stream)),
        "first-entry": first,
        "last-entry": last,
    }
    return _counters(stream) + _flatten(rest)


def _flatten(fields: Mapping[str, Result]) -> tuple[Result, ...]:
    return tuple(chain.from_iterable(fields.items()))


def _counters(stream: Stream) -> tuple[Result, ...]:
    # We have no radix tree, but clients expect its sizes, so report plausible numbers.
    nodes = len(range(0, len(stream), TRIM_BATCH_ENTRIES_MAX))
    return _flatten(
        {
            "length": len(stream),
            "radix-tree-keys": nodes,
            "radix-tree-nodes": nodes + 1,
            "last-generated-id": format_id(stream.last_id),
            "max-deleted-entry-id": format_id(stream.max_deleted_id),
            "entries-added": stream.entries_added,
            "recorded-first-entry-id": format_id(stream.first_id()),
        }
    )


def _progress(group: ConsumerGroup) -> dict[str, Result]:
    last_id = format_id(group.last_id)
    return {"last-delivered-id": last_id, "entries-read": group.entries_read, "lag": group.lag()}


def _describe_group(group: ConsumerGroup) -> Result:
    counts = {"consumers": group.count_consumers(), "pending": group.count_pending()}
    return _flatten({"name": group.name, **counts, **_progress(group)})


def _describe_consumer(keyspace: Keyspace, group: ConsumerGroup, consumer: Consumer) -> Result:
    fields: dict[str, Result] = {
        "name": consumer.name,
        "pending": group.count_pending(consumer.name),
        "idle": _elapsed_ms(keyspace, consumer.seen_at_ms),
    }
    active_at_ms = consumer.active_at_ms
    fields["inactive"] = NEVER if active_at_ms is None else _elapsed_ms(keyspace, active_at_ms)
    return _flatten(fields)


class _FullReport:
    """
    Builds the reply of XINFO STREAM FULL.

    Each list in it has at most COUNT items, and times are in Unix milliseconds.
    """

    def __init__(self, keyspace: Keyspace, parsed: ParsedArguments) -> None:
        count = parsed.get("count", -1)
        self._keyspace = keyspace
        self._count = FULL_COUNT_DEFAULT if count < 0 else count or INTEGER_MAX
        self._now: int = parsed["now"]

    def describe_stream(self, stream: Stream) -> tuple[Result, ...]:
        groups = tuple(map(self._describe_group, ConsumerGroups(self._keyspace, stream)))
        return _flatten({"entries": format_entries(stream.range(0, self._count)), "groups": groups})

    def _describe_group(self, group: ConsumerGroup) -> Result:
        pending = self._describe_pending(group, None)
        consumers = tuple(
            [self._describe_consumer(group, consumer) for consumer in group.consumers()]
        )
        return _flatten({"name": group.name, **_progress(group), **pending, "consumers": consumers})

    def _describe_consumer(self, group: ConsumerGroup, consumer: Consumer) -> Result:
        times = {
            "seen-time": self._to_unix_ms(consumer.seen_at_ms),
            "active-time": self._to_unix_ms(consumer.active_at_ms),
        }
        pending = self._describe_pending(group, consumer.name)
        return _flatten({"name": consumer.name, **times, **pending})

    def _describe_pending(self, group: ConsumerGroup, consumer: str | None) -> dict[str, Result]:
        rows = []
        for entry in islice(group.pending(consumer), self._count):
            holder = (entry.consumer,) if consumer is None else ()
            delivered_at_ms = self._to_unix_ms(entry.delivered_at_ms)
            rows.append((format_id(entry.id), *holder, delivered_at_ms, entry.delivery_count))
        return {"pel-count": group.count_pending(consumer), "pending": tuple(rows)}

    def _to_unix_ms(self, milliseconds: int | None) -> int:
        if milliseconds is None:
            return NEVER
        return self._now - _elapsed_ms(self._keyspace, milliseconds)
