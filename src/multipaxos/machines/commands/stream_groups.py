"""Redis's commands that change the consumer groups of streams."""

from collections.abc import Iterable
from functools import partial
from itertools import islice

from multipaxos.machines.collections.groups import Group, Pending
from multipaxos.machines.collections.streams import ID_MAX, Stream
from multipaxos.machines.commands.stream_words import (
    LAST,
    NEW,
    STREAM_KINDS,
    id_in,
    id_or_end,
    id_text,
    shown,
)
from multipaxos.machines.commands.streams import count_in, entries_after
from multipaxos.machines.declaring.declarations import Table
from multipaxos.machines.declaring.grammar import WHOLE, Given, Grammar
from multipaxos.machines.declaring.reply_shapes import ARRAY, PLAIN, array, rows
from multipaxos.machines.declaring.syntax import NO_TIME_OF_DAY, at_least, integer, whole
from multipaxos.machines.keyspace.entries import INTEGER_MAX, MILLISECOND
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.state_machine import FailedError, Result
from multipaxos.machines.texts import bytes_of

COMMANDS = Table()
_delivers = partial(COMMANDS.writes, parser=Grammar, returns_old=True)

CLAIM_COUNT = 100
EXAMINED_PER_CLAIM = 10
"""A multiplier that limits XAUTOCLAIM: it examines at most this many entries per unit of COUNT."""
IDLE_MILLISECONDS_MAX = 2**42
"""
The longest idle time, in milliseconds, that XCLAIM can set.

A longer idle time would have begun before 1970, so XCLAIM replaces it with 0.
"""


def group_at(keys: Keyspace, key: str, name: str, where: str = "") -> Group:
    """
    Return the group *name* of the stream at *key*, or raise FailedError if there is none.

    *where* is appended to the error's text.
    """
    group = Group(keys, Stream(keys, key), name)
    if not group.exists:
        raise FailedError(
            f"NOGROUP No such key {_quoted(key)} or consumer group {_quoted(name)}{where}"
        )
    return group


def no_group(given: Given) -> FailedError:
    """Return the NOGROUP error for the key and the group in *given*, the parsed arguments."""
    group, key = _quoted(given["group"]), _quoted(given["key"])
    return FailedError(f"NOGROUP No such consumer group {group} for key name {key}")


def _quoted(name: str) -> str:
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
    parser=Grammar,
    kinds={
        **STREAM_KINDS,
        "id": lambda word: None if word == LAST else id_in(word),
        "last-id": lambda word: None if word == LAST else id_or_end(word),
        "read": at_least(-1, "ERR value for ENTRIESREAD must be positive or -1", whole),
    },
)
def _manage(keys: Keyspace, given: Given) -> Result:
    if "HELP" in given:
        return _SUBCOMMANDS
    group = Group(keys, _existing_stream(keys, given), given["group"])
    if "DESTROY" in given:
        group.destroy()
        return int(group.exists)
    if "CREATE" in given:
        if group.exists:
            raise FailedError("BUSYGROUP Consumer Group name already exists")
        return _place(group, given["id"], given)
    if not group.exists:
        raise no_group(given)
    if "SETID" in given:
        return _place(group, given["last-id"], given)
    if "DELCONSUMER" in given:
        return group.remove_consumer(given["consumer"])
    if is_new := group.consumer(given["consumer"]) is None:
        group.see(given["consumer"])
    return int(is_new)


def _existing_stream(keys: Keyspace, given: Given) -> Stream:
    stream = Stream(keys, given["key"])
    if "MKSTREAM" in given:
        stream.save()
    if not stream.exists:
        raise FailedError(
            "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may "
            "want to use the MKSTREAM option to create an empty stream automatically."
        )
    return stream


def _place(group: Group, last_id: int | None, given: Given) -> Result:
    read = given.get("read", -1)
    group.move_to(group.stream.last_id if last_id is None else last_id, None if read < 0 else read)
    return True


# ------------------------------------------------------------------------ reading and acknowledging


@_delivers(
    "XREADGROUP <GROUP group consumer> [COUNT count] [BLOCK timeout] [NOACK] "
    "STREAMS key [key ...] id [id ...]",
    kinds={**STREAM_KINDS, "id": lambda word: ID_MAX if word == NEW else id_in(word)},
    shape=rows(array(array(PLAIN, ARRAY))),
)
def _read(keys: Keyspace, given: Given) -> Result:
    """
    Run XREADGROUP once, without blocking.

    BLOCK is handled elsewhere: the server waits and then runs the command again (:mod:`.waits`).
    """
    found: list[Result] = []
    for key, after in zip(given["key"], given["id"], strict=True):
        group = group_at(keys, key, given["group"], " in XREADGROUP with GROUP option")
        if after != ID_MAX:
            found.append((key, _deliver_again(group, after, given)))
        elif entries := _deliver_new(group, given):
            found.append((key, entries))
    return tuple(found) or None


def _deliver_new(group: Group, given: Given) -> Result:
    consumer, entries = given["consumer"], entries_after(group.stream, group.last_id, given)
    ids = [entry_id for entry_id, _ in entries]
    held = [] if "NOACK" in given else [Pending(one, consumer, group.now, 1) for one in ids]
    if ids:
        group.advance(ids)
    group.hold(held)
    group.see(consumer, is_active=bool(held))
    return shown(entries)


def _deliver_again(group: Group, after: int, given: Given) -> Result:
    held = islice(group.pending(given["consumer"], after + 1), count_in(given))
    found = [(one, group.stream.fields(one.id)) for one in held]
    group.hold(_passed_on(one, given, group.now) for one, fields in found if fields)
    group.see(given["consumer"])
    return tuple([(id_text(one.id), fields) for one, fields in found])


@COMMANDS.writes("XACK key group id [id ...]", kinds=STREAM_KINDS, is_light=True)
def _acknowledge(keys: Keyspace, key: str, name: str, *ids: int) -> Result:
    return Group(keys, Stream(keys, key), name).release(ids)


# ----------------------------------------------------------------------------------------- claiming


def _check_claim(given: Given) -> None:
    if "TIME" in given and "now" not in given:
        raise FailedError(NO_TIME_OF_DAY)


@_delivers(
    "XCLAIM key group consumer min-idle id [id ...] [IDLE idle] [TIME time] "
    "[RETRYCOUNT deliveries] [FORCE] [JUSTID] [LASTID last-id] [NOW now]",
    kinds={**STREAM_KINDS, "idle": whole, "time": whole, "deliveries": whole, WHOLE: _check_claim},
)
def _claim(keys: Keyspace, given: Given) -> Result:
    group = group_at(keys, given["key"], given["group"])
    if given.get("last-id", 0) > group.last_id:
        group.move_to(given["last-id"], group.read)
    delivered = group.now - _idle_in(given)
    claimed: dict[int, Pending] = {}
    ids, deleted = [], []
    for entry_id in given["id"]:
        held = claimed.get(entry_id) or group.find(entry_id)
        if entry_id not in group.stream:
            deleted.append(entry_id)
        elif is_idle(keys, held, given) if held else "FORCE" in given:
            claimed[entry_id] = _passed_on(held or Pending(entry_id, "", 0, 1), given, delivered)
            ids.append(entry_id)
    return _hand_over(group, [claimed[one] for one in ids], deleted, given)


def _idle_in(given: Given) -> int:
    """Return the idle time that XCLAIM sets. If both IDLE and TIME are given, the last counts."""
    idle = 0
    for name, number in given.items():
        if name == "idle":
            idle = number
        elif name == "time":
            idle = given["now"] - number if number >= 0 else 0
    return idle if 0 <= idle <= IDLE_MILLISECONDS_MAX else 0


def _claim_count(word: str) -> int:
    count = integer(word) or 0
    if not 0 < count <= INTEGER_MAX // 16:
        raise FailedError("ERR COUNT must be > 0")
    return count


@_delivers(
    "XAUTOCLAIM key group consumer min-idle start [COUNT count] [JUSTID]",
    kinds={**STREAM_KINDS, "count": _claim_count},
)
def _claim_next(keys: Keyspace, given: Given) -> Result:
    group, count = group_at(keys, given["key"], given["group"]), given.get("count", CLAIM_COUNT)
    claimed: list[Pending] = []
    deleted: list[int] = []
    cursor = 0
    for examined, held in enumerate(group.pending(start=given["start"])):
        if len(claimed) + len(deleted) == count or examined == EXAMINED_PER_CLAIM * count:
            cursor = held.id
            break
        if held.id not in group.stream:
            deleted.append(held.id)
        elif is_idle(keys, held, given):
            claimed.append(_passed_on(held, given, group.now))
    return id_text(cursor), _hand_over(group, claimed, deleted, given), (*map(id_text, deleted),)


def is_idle(keys: Keyspace, held: Pending, given: Given) -> bool:
    """Tell whether the pending entry *held* has been idle for at least the command's min-idle."""
    least = given.get("min-idle")
    return not least or keys.has_reached((held.delivered + least) * MILLISECOND)


def _passed_on(held: Pending, given: Given, delivered: int) -> Pending:
    deliveries = given.get("deliveries", -1)
    if deliveries < 0:
        deliveries = held.deliveries + ("JUSTID" not in given)
    return Pending(held.id, given["consumer"], delivered, deliveries)


def _hand_over(
    group: Group, claimed: list[Pending], deleted: Iterable[int], given: Given
) -> Result:
    """
    Give the *claimed* entries to their new consumer, and return them for the reply.

    The ids in *deleted* are gone from the stream, and are removed from the pending entries.
    """
    group.release(deleted)
    group.hold(claimed)
    group.see(given["consumer"], is_active=bool(claimed))
    if "JUSTID" in given:
        return tuple([id_text(one.id) for one in claimed])
    return tuple([(id_text(one.id), group.stream.fields(one.id)) for one in claimed])
