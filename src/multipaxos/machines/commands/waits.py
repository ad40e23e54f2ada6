"""
Describes what a blocking command waits for.

The replicated state machine never waits. The server that has received the command does the waiting,
and runs the command again once it may succeed.
"""

from collections.abc import Iterable, Sequence
from sys import maxsize
from typing import Any, NamedTuple

from multipaxos.machines.collections.groups import Group
from multipaxos.machines.collections.streams import ID_MAX, Stream
from multipaxos.machines.commands import blocking_pops, stream_groups, streams
from multipaxos.machines.commands.blocking_pops import SIDES
from multipaxos.machines.commands.stream_words import LAST
from multipaxos.machines.keyspace.additions import without_limit
from multipaxos.machines.keyspace.databases import stored_name, tagged, untagged
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.keyspace.pages import STREAM
from multipaxos.machines.state_machine import Command, Failure

_MOVING = ("BLMOVE", "BRPOPLPUSH")
_READS = {"XREAD": streams.COMMANDS["XREAD"], "XREADGROUP": stream_groups.COMMANDS["XREADGROUP"]}
_POPS = blocking_pops.COMMANDS.keys() - _MOVING
BLOCKING = blocking_pops.COMMANDS | _READS
"""The commands that may wait."""
SEEN_MILLISECONDS = 10_000
"""
How often the ``seen-time`` of a stream's consumer is updated while it waits and finds nothing.

Each update is a replicated write, so it is not done at every attempt.
"""


class Want(NamedTuple):
    """What a blocked client waits for at one key."""

    type: str
    """The type of collection that the client wants elements from, such as ``list``."""
    group: str | None = None
    """For XREADGROUP, the consumer group in which the client waits for new entries."""
    after: int = 0
    """For XREAD, a stream id: the client waits for entries with greater ids."""

    def served(self, keys: Keyspace, key: str) -> int:
        """Return the maximum number of clients with this Want that *key* could satisfy now."""
        head = keys.head(key)
        if head is None or head.kind != self.type:
            # A missing key satisfies nobody, except that all readers of a consumer group can be
            # answered: their group is gone with the stream, so they get an error.
            return 0 if self.group is None else maxsize
        if self.type != STREAM:
            return head.elements
        stream = Stream(keys, key)
        if self.group is None:
            return maxsize if stream.below(self.after + 1) < len(stream) else 0
        group = Group(keys, stream, self.group)
        return len(stream) - stream.below(group.last_id + 1) if group.exists else maxsize


class Wait(NamedTuple):
    """What one blocking command waits for."""

    type: str
    """The type of collection that it takes elements from."""
    keys: tuple[str, ...]
    """The keys at which it waits."""
    seconds: float
    """Its timeout; 0 means for ever."""
    ids: tuple[int, ...] = ()
    """For XREAD, one stream id per key: the command waits for entries with greater ids."""
    group: str | None = None
    """For XREADGROUP, the name of the group."""
    consumer: str = ""
    """For XREADGROUP, the name of the consumer."""

    def wants(self) -> Iterable[tuple[str, Want]]:
        """Return what the command waits for at each key, as distinct (key, Want) pairs."""
        wants = [Want(STREAM, after=one) for one in self.ids]
        wants = wants or [Want(self.type, self.group)] * len(self.keys)
        return dict.fromkeys(zip(self.keys, wants, strict=True))

    def must_try(self, keys: Keyspace, key: str) -> bool:
        """
        Tell whether the command must run even though *key* has nothing for it.

        That is so if the command would fail with an error. For XREADGROUP, it is also so if the
        consumer must be created, or its ``seen-time`` is due for an update.
        """
        if keys.kind(key) not in (None, self.type):
            return True
        if self.group is None:
            return False
        group = Group(keys, Stream(keys, key), self.group)
        known = group.consumer(self.consumer)
        return known is None or group.now - known.seen >= SEEN_MILLISECONDS


def _arguments(command: Command) -> Sequence[Any]:
    return BLOCKING[command[0]].syntax.parse(without_limit(command)[0])


def wait_of(command: Command) -> Wait | None:
    """
    Return what the valid *command* waits for; None if it never waits.

    >>> wait_of(("BRPOPLPUSH", "from", "to", "0.5"))[:3]
    ('list', ('from',), 0.5)
    """
    command, database = untagged(command)
    wait = _wait_of(command)
    return wait and wait._replace(keys=tuple([stored_name(database, key) for key in wait.keys]))


def _wait_of(command: Command) -> Wait | None:
    name, arguments = command[0], _arguments(command)
    if name not in _READS:
        keys = BLOCKING[name].form.keys(without_limit(command)[0])[: 1 if name in _MOVING else None]
        seconds = next(one for one in arguments if isinstance(one, float))
        return Wait("zset" if "Z" in name else "list", keys, seconds)
    (given,) = arguments
    if "BLOCK" not in given or ("GROUP" in given and min(given["id"]) < ID_MAX):
        return None
    wait = Wait(STREAM, given["key"], given["timeout"] / 1000)
    if "GROUP" in given:
        return wait._replace(group=given["group"], consumer=given["consumer"])
    return wait._replace(ids=given["id"])


def reads_of_last_ids(command: Command) -> list[Command]:
    """
    Return the commands that look up what each id ``$`` in a valid XREAD *command* stands for.

    Each of them reads the last entry of one stream. They are listed in the reverse order of the
    streams. If *command* is not XREAD, the list is empty.
    """
    command, database = untagged(command)
    keys = _arguments(command)[0]["key"] if command[0] == "XREAD" else ()
    asked = zip(reversed(keys), reversed(command), strict=False)
    return [
        tagged(("XREVRANGE", key, "+", "-", "COUNT", "1"), database)
        for key, word in asked
        if word == LAST
    ]


def pinned(command: Command, results: Iterable[Any]) -> Command:
    """
    Return the XREAD *command* with each id ``$`` replaced by the last id in that stream.

    *results* holds the last entry of each of those streams, in reverse order. They are the replies
    to the commands that :func:`reads_of_last_ids` returns.

    >>> pinned(("XREAD", "STREAMS", "$", "b", "$", "$"), [(), (("5-1", ("a", "1")),)])
    ('XREAD', 'STREAMS', '$', 'b', '5-1', '0')
    """
    words = [*command]
    places = (place for place in reversed(range(len(words))) if words[place] == LAST)
    for result, place in zip(results, places, strict=False):
        # If the read has failed, the command will fail in the same way, so any id will do.
        words[place] = result[0][0] if result and not isinstance(result, Failure) else "0"
    return tuple(words)


def undoing(command: Command, result: Any) -> Command | None:
    """
    Return a command that puts back the elements that *command* has popped and returned as *result*.

    Return None if nothing needs to be put back. BLMOVE is never undone: its element is safe in the
    destination list, where another client may already have seen it. Nor is XREADGROUP, whose
    entries stay pending until they are claimed.

    >>> undoing(("BLMPOP", "0", "1", "q", "LEFT", "COUNT", "2"), ("q", ("a", "b")))
    ('LPUSH', 'q', 'b', 'a')
    """
    if result is None or isinstance(result, Failure) or command[0] not in _POPS:
        return None
    command, database = untagged(command)
    name, arguments = command[0], _arguments(command)
    key, *taken = result
    if "Z" in name:
        pairs = [taken] if name in SIDES else taken[0]
        scored = (word for pair in pairs for word in reversed(pair))
        return tagged(("ZADD", key, "NX", *scored), database)
    side, elements = (SIDES[name], taken) if name in SIDES else (arguments[2], taken[0])
    return tagged((f"{side[0]}PUSH", key, *reversed(elements)), database)
