"""
Describes what a blocking command waits for.

The replicated state machine never waits. The server that has received the command does the waiting,
and runs the command again once it may succeed.
"""

from collections.abc import Iterable, Sequence
from sys import maxsize
from typing import Any, NamedTuple

from multipaxos.machines.collections.consumer_groups import ConsumerGroup
from multipaxos.machines.collections.streams import ID_MAX, Stream
from multipaxos.machines.commands import blocking_pops, stream_groups, streams
from multipaxos.machines.commands.blocking_pops import SIDES
from multipaxos.machines.commands.stream_arguments import LAST_ID
from multipaxos.machines.keyspace.databases import append_database, qualify_key, split_database
from multipaxos.machines.keyspace.injected_arguments import split_size_limit
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.keyspace.pages import STREAM
from multipaxos.machines.state_machine import Command, Failure

_MOVE_COMMANDS = ("BLMOVE", "BRPOPLPUSH")
_STREAM_READS = {
    "XREAD": streams.COMMANDS["XREAD"],
    "XREADGROUP": stream_groups.COMMANDS["XREADGROUP"],
}
_POPS = blocking_pops.COMMANDS.keys() - _MOVE_COMMANDS
BLOCKING_COMMANDS = blocking_pops.COMMANDS | _STREAM_READS
"""The commands that may wait."""
SEEN_TIME_INTERVAL_MS = 10_000
"""
How often the ``seen-time`` of a stream's consumer is updated while it waits and finds nothing.

Each update is a replicated write, so it is not done at every attempt.
"""


class WakeCondition(NamedTuple):
    """What a blocked client waits for at one key."""

    type: str
    """The type of collection that the client wants elements from, such as ``list``."""
    group: str | None = None
    """For XREADGROUP, the consumer group in which the client waits for new entries."""
    after_id: int = 0
    """For XREAD, a stream id: the client waits for entries with greater ids."""

    def satisfiable_clients(self, keyspace: Keyspace, key: str) -> int:
        """Return the maximum number of clients with this condition that *key* could satisfy now."""
        header = keyspace.header(key)
        if header is None or header.type_name != self.type:
            # A missing key satisfies nobody, except that all readers of a consumer group can be
            # answered: their group is gone with the stream, so they get an error.
            return 0 if self.group is None else maxsize
        if self.type != STREAM:
            return header.element_count
        stream = Stream(keyspace, key)
        if self.group is None:
            return maxsize if stream.count_below(self.after_id + 1) < len(stream) else 0
        group = ConsumerGroup(keyspace, stream, self.group)
        return len(stream) - stream.count_below(group.last_id + 1) if group.exists else maxsize


class BlockingWait(NamedTuple):
    """What one blocking command waits for."""

    type: str
    """The type of collection that it takes elements from."""
    keys: tuple[str, ...]
    """The keys at which it waits."""
    timeout_seconds: float
    """Its timeout; 0 means for ever."""
    ids: tuple[int, ...] = ()
    """For XREAD, one stream id per key: the command waits for entries with greater ids."""
    group: str | None = None
    """For XREADGROUP, the name of the group."""
    consumer: str = ""
    """For XREADGROUP, the name of the consumer."""

    def wake_conditions(self) -> Iterable[tuple[str, WakeCondition]]:
        """Return what the command waits for at each key, as distinct (key, condition) pairs."""
        conditions = [WakeCondition(STREAM, after_id=entry_id) for entry_id in self.ids]
        conditions = conditions or [WakeCondition(self.type, self.group)] * len(self.keys)
        return dict.fromkeys(zip(self.keys, conditions, strict=True))

    def must_run(self, keyspace: Keyspace, key: str) -> bool:
        """
        Return whether the command must run even though *key* has nothing for it.

        That is so if the command would fail with an error. For XREADGROUP, it is also so if the
        consumer must be created, or its ``seen-time`` is due for an update.
        """
        if keyspace.type_name(key) not in (None, self.type):
            return True
        if self.group is None:
            return False
        group = ConsumerGroup(keyspace, Stream(keyspace, key), self.group)
        consumer = group.consumer(self.consumer)
        return consumer is None or group.now_ms - consumer.seen_at_ms >= SEEN_TIME_INTERVAL_MS


def _parse_arguments(command: Command) -> Sequence[Any]:
    command, _ = split_size_limit(command)  # A server may have appended its limit on value sizes.
    return BLOCKING_COMMANDS[command[0]].syntax.parse(command)


def parse_wait(command: Command) -> BlockingWait | None:
    """
    Return what the valid *command* waits for; None if it never waits.

    >>> parse_wait(("BRPOPLPUSH", "from", "to", "0.5"))[:3]
    ('list', ('from',), 0.5)
    """
    command, database = split_database(command)  # A command carries its database's number.
    wait = _parse_wait(command)
    if wait is None:
        return None
    return wait._replace(keys=tuple([qualify_key(database, key) for key in wait.keys]))


def _parse_wait(command: Command) -> BlockingWait | None:
    name = command[0]
    arguments = _parse_arguments(command)
    if name not in _STREAM_READS:
        command, _ = split_size_limit(command)
        keys = BLOCKING_COMMANDS[name].form.keys(command)
        if name in _MOVE_COMMANDS:
            keys = keys[:1]  # A move waits only for its source.
        seconds = next(argument for argument in arguments if isinstance(argument, float))
        type_name = "zset" if "Z" in name else "list"
        return BlockingWait(type_name, keys, seconds)
    (parsed,) = arguments
    # XREADGROUP waits only if all its ids are ">", which is parsed as ID_MAX.
    if "BLOCK" not in parsed or ("GROUP" in parsed and min(parsed["id"]) < ID_MAX):
        return None
    wait = BlockingWait(STREAM, parsed["key"], parsed["timeout"] / 1000)
    if "GROUP" in parsed:
        return wait._replace(group=parsed["group"], consumer=parsed["consumer"])
    return wait._replace(ids=parsed["id"])


def last_id_queries(command: Command) -> list[Command]:
    """
    Return the commands that look up what each id ``$`` in a valid XREAD *command* stands for.

    Each of them reads the last entry of one stream. They are listed in the reverse order of the
    streams. If *command* is not XREAD, the list is empty.
    """
    command, database = split_database(command)
    keys = _parse_arguments(command)[0]["key"] if command[0] == "XREAD" else ()
    keys_and_ids = zip(reversed(keys), reversed(command), strict=False)
    return [
        append_database(("XREVRANGE", key, "+", "-", "COUNT", "1"), database)
        for key, argument in keys_and_ids
        if argument == LAST_ID
    ]


def resolve_last_ids(command: Command, results: Iterable[Any]) -> Command:
    """
    Return the XREAD *command* with each id ``$`` replaced by the last id in that stream.

    *results* holds the last entry of each of those streams, in reverse order. They are the replies
    to the commands that :func:`last_id_queries` returns.

    >>> resolve_last_ids(("XREAD", "STREAMS", "$", "b", "$", "$"), [(), (("5-1", ("a", "1")),)])
    ('XREAD', 'STREAMS', '$', 'b', '5-1', '0')
    """
    arguments = [*command]
    indices = (index for index in reversed(range(len(arguments))) if arguments[index] == LAST_ID)
    for result, index in zip(results, indices, strict=False):
        # If the read has failed, the command will fail in the same way, so any id will do.
        arguments[index] = result[0][0] if result and not isinstance(result, Failure) else "0"
    return tuple(arguments)


def push_back_command(command: Command, result: Any) -> Command | None:
    """
    Return a command that puts back the elements that *command* has popped and returned as *result*.

    Return None if nothing needs to be put back. BLMOVE is never undone: its element is safe in the
    destination list, where another client may already have seen it. Nor is XREADGROUP, whose
    entries stay pending until they are claimed.

    >>> push_back_command(("BLMPOP", "0", "1", "q", "LEFT", "COUNT", "2"), ("q", ("a", "b")))
    ('LPUSH', 'q', 'b', 'a')
    """
    if result is None or isinstance(result, Failure) or command[0] not in _POPS:
        return None
    command, database = split_database(command)
    name = command[0]
    arguments = _parse_arguments(command)
    key, *popped = result
    # SIDES has the commands whose name says at which end they pop, such as BLPOP and BZPOPMIN.
    if "Z" in name:
        pairs = [popped] if name in SIDES else popped[0]
        scored = (argument for pair in pairs for argument in reversed(pair))
        return append_database(("ZADD", key, "NX", *scored), database)
    if name in SIDES:
        side = SIDES[name]
        elements = popped
    else:  # BLMPOP
        side = arguments[2]
        elements = popped[0]
    return append_database((f"{side[0]}PUSH", key, *reversed(elements)), database)
