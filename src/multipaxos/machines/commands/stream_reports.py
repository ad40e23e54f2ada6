"""Redis's commands that report on streams and their groups: XPENDING and XINFO."""

from collections.abc import Mapping
from functools import partial
from itertools import chain, islice

from multipaxos.machines.collections.groups import Consumer, Group, Groups
from multipaxos.machines.collections.streams import Stream
from multipaxos.machines.commands.stream_groups import group_at, is_idle, no_group
from multipaxos.machines.commands.stream_words import NO_SUCH_KEY, STREAM_KINDS, id_text, shown
from multipaxos.machines.commands.streams import STEP_ENTRIES_MAX
from multipaxos.machines.declaring.declarations import Table
from multipaxos.machines.declaring.grammar import WHOLE, Given, Grammar
from multipaxos.machines.declaring.reply_shapes import ARRAY, MAP, PLAIN, Shape, Type, array
from multipaxos.machines.declaring.syntax import NO_TIME_OF_DAY, whole
from multipaxos.machines.keyspace.databases import untagged
from multipaxos.machines.keyspace.entries import INTEGER_MAX, MILLISECOND
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.pipelines import READS, commands_of, names_in
from multipaxos.machines.state_machine import Command, FailedError, Result

COMMANDS = Table()
_reports = partial(COMMANDS.reads, parser=Grammar, tells_time=True)

FULL_COUNT = 10
"""The default COUNT of XINFO STREAM FULL: the maximum number of items in each list it reports."""
NEVER = -1
_SUMMARY_WORDS = 3
"""
The maximum length, in words, of an XPENDING or XINFO command that asks only for a summary.

A summary contains no idle times.
"""


def tells_idle_times(read: Command) -> bool:
    """
    Tell whether *read* (a command or a batch) may report idle times of stream entries or consumers.

    Such a read must go through the replicated log, so that the time of the read is recorded for all
    servers. Without that record, a newly elected leader might report a shorter idle time after a
    failover.
    """
    may_tell = (
        not COMMANDS.keys().isdisjoint(names_in(read)) if read[0] == READS else read[0] in COMMANDS
    )
    return may_tell and any(
        one[0] in COMMANDS and len(untagged(one)[0]) > _SUMMARY_WORDS for one in commands_of(read)
    )


def _since(keys: Keyspace, milliseconds: int) -> int:
    return max(0, -(keys.left((milliseconds * MILLISECOND,)) or 0) // MILLISECOND)


@_reports(
    "XPENDING key group [[IDLE min-idle] start end count [consumer]]",
    kinds=STREAM_KINDS,
    shape=array(PLAIN, PLAIN, PLAIN, ARRAY),
    shape_with={"count": PLAIN},
)
def _pending(keys: Keyspace, given: Given) -> Result:
    group = group_at(keys, given["key"], given["group"])
    if "count" not in given:
        return _summary(group)
    held = group.pending(given.get("consumer"), given["start"], given["end"])
    return tuple(
        (id_text(one.id), one.consumer, _since(keys, one.delivered), one.deliveries)
        for one in islice((one for one in held if is_idle(keys, one, given)), given["count"])
    )


def _summary(group: Group) -> Result:
    if not (total := group.count_pending()):
        return 0, None, None, None
    counts = [(one.name, group.count_pending(one.name)) for one in group.consumers()]
    holders = tuple([(name, str(count)) for name, count in counts if count])
    return total, id_text(next(group.pending()).id), id_text(group.last_pending().id), holders


# -------------------------------------------------------------------------------------------- XINFO

_SUBCOMMANDS = (
    "STREAM key [FULL [COUNT count] [NOW now]]",
    "GROUPS key",
    "CONSUMERS key group",
    "HELP",
)


def _map_ending_in(pairs: int, item: Shape) -> Shape:
    """
    Describe the RESP3 types of a reply that is a map, in which the last value is a list.

    *pairs* is the number of key-value pairs in the map. *item* describes each item of the list.
    """
    return Shape(Type.MAP, (*[PLAIN] * (2 * pairs - 1), array(item)))


def _check_info(given: Given) -> None:
    if "FULL" in given and "now" not in given:
        raise FailedError(NO_TIME_OF_DAY)


@_reports(
    f"XINFO {' | '.join(_SUBCOMMANDS)}",
    kinds={**STREAM_KINDS, "count": whole, WHOLE: _check_info},
    shape=array(MAP),
    shape_with={"FULL": _map_ending_in(9, _map_ending_in(7, MAP)), "STREAM": MAP, "HELP": PLAIN},
)
def _info(keys: Keyspace, given: Given) -> Result:
    if "HELP" in given:
        return _SUBCOMMANDS
    stream = Stream(keys, given["key"])
    if not stream.exists:
        raise FailedError(NO_SUCH_KEY)
    if "GROUPS" in given:
        return tuple(map(_of_group, Groups(keys, stream)))
    if "CONSUMERS" in given:
        group = Group(keys, stream, given["group"])
        if not group.exists:
            raise no_group(given)
        return tuple([_of_consumer(keys, group, one) for one in group.consumers()])
    if "FULL" in given:
        return _counters(stream) + _FullReport(keys, given).of_stream(stream)
    ends = shown(stream.range(0, 1) + stream.range(max(0, len(stream) - 1), len(stream)))
    first, last = ends or (None, None)
    rest = {"groups": len(Groups(keys, stream)), "first-entry": first, "last-entry": last}
    return _counters(stream) + _flat(rest)


def _flat(fields: Mapping[str, Result]) -> tuple[Result, ...]:
    return tuple(chain.from_iterable(fields.items()))


def _counters(stream: Stream) -> tuple[Result, ...]:
    # We have no radix tree, but clients expect its sizes, so they get plausible ones.
    nodes = len(range(0, len(stream), STEP_ENTRIES_MAX))
    return _flat(
        {
            "length": len(stream),
            "radix-tree-keys": nodes,
            "radix-tree-nodes": nodes + 1,
            "last-generated-id": id_text(stream.last_id),
            "max-deleted-entry-id": id_text(stream.deleted_id),
            "entries-added": stream.added,
            "recorded-first-entry-id": id_text(stream.first_id()),
        }
    )


def _progress(group: Group) -> dict[str, Result]:
    last_id = id_text(group.last_id)
    return {"last-delivered-id": last_id, "entries-read": group.read, "lag": group.lag()}


def _of_group(group: Group) -> Result:
    counts = {"consumers": group.count_consumers(), "pending": group.count_pending()}
    return _flat({"name": group.name, **counts, **_progress(group)})


def _of_consumer(keys: Keyspace, group: Group, consumer: Consumer) -> Result:
    return _flat(
        {
            "name": consumer.name,
            "pending": group.count_pending(consumer.name),
            "idle": _since(keys, consumer.seen),
            "inactive": NEVER if consumer.active is None else _since(keys, consumer.active),
        }
    )


class _FullReport:
    """
    Builds the reply of XINFO STREAM FULL.

    Each list in it has at most COUNT items, and times are in Unix milliseconds.
    """

    def __init__(self, keys: Keyspace, given: Given) -> None:
        count = given.get("count", -1)
        self._keys, self._count = keys, FULL_COUNT if count < 0 else count or INTEGER_MAX
        self._now: int = given["now"]

    def of_stream(self, stream: Stream) -> tuple[Result, ...]:
        groups = tuple(map(self._of_group, Groups(self._keys, stream)))
        return _flat({"entries": shown(stream.range(0, self._count)), "groups": groups})

    def _of_group(self, group: Group) -> Result:
        held = self._held(group, None)
        consumers = tuple([self._of_consumer(group, one) for one in group.consumers()])
        return _flat({"name": group.name, **_progress(group), **held, "consumers": consumers})

    def _of_consumer(self, group: Group, consumer: Consumer) -> Result:
        times = {"seen-time": self._unix(consumer.seen), "active-time": self._unix(consumer.active)}
        return _flat({"name": consumer.name, **times, **self._held(group, consumer.name)})

    def _held(self, group: Group, consumer: str | None) -> dict[str, Result]:
        rows = []
        for one in islice(group.pending(consumer), self._count):
            holder = (one.consumer,) if consumer is None else ()
            rows.append((id_text(one.id), *holder, self._unix(one.delivered), one.deliveries))
        return {"pel-count": group.count_pending(consumer), "pending": tuple(rows)}

    def _unix(self, milliseconds: int | None) -> int:
        return NEVER if milliseconds is None else self._now - _since(self._keys, milliseconds)
