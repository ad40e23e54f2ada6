"""
Finds the collections that will be too large for an application's commands once it leaves Redis.

A multipaxos cluster limits the memory that one command may use. The source server's statistics show
which commands have run, but not on which keys or ranges, so a finding is only a warning.
"""

from collections.abc import Collection
from typing import NamedTuple

from multipaxos.machines.collections.tree import ITEM_BYTES
from multipaxos.machines.keyspace.cost import COMMAND_MEMORY_BYTES_MAX, OBJECT_BYTES
from multipaxos.system.memory import READ_MEMORY_FRACTION


class _FullScanCommands(NamedTuple):
    """The commands that may load all elements of one type of collection."""

    reads: str
    writes: str


_ZSET_READS = "zunion zinter zdiff"
_ZSET_WRITES = "zunionstore zinterstore zdiffstore"
_FULL_SCAN_COMMANDS = {
    "list": _FullScanCommands("lrange sort_ro", "sort"),
    "hash": _FullScanCommands("hgetall hkeys hvals", ""),
    "set": _FullScanCommands(
        f"smembers sunion sinter sdiff sort_ro {_ZSET_READS}",
        f"sunionstore sinterstore sdiffstore sort {_ZSET_WRITES}",
    ),
    "zset": _FullScanCommands(
        "zrange zrevrange zrangebyscore zrevrangebyscore zrangebylex zrevrangebylex geosearch "
        f"georadius_ro georadiusbymember_ro sort_ro {_ZSET_READS}",
        "zrangestore zremrangebyrank zremrangebyscore zremrangebylex geosearchstore georadius "
        f"georadiusbymember sort {_ZSET_WRITES}",
    ),
    "stream": _FullScanCommands("xrange xrevrange xread", "xreadgroup"),
}
WRITTEN_COPIES = 2
"""A write keeps about two copies of each element in memory: the input and the stored result."""


class CollectionSize(NamedTuple):
    """The size of a collection."""

    elements: int = 0
    strings: int = 0
    """The number of its members, fields and values."""
    characters: int = 0


def commands_over_memory_limit(
    type_name: str, size: CollectionSize, used_commands: Collection[str], memory_bytes: int
) -> list[str]:
    """
    Return the *used_commands* that would exceed the memory limit if they loaded a whole collection.

    The collection has this *type_name* and *size*, and the cluster's server has *memory_bytes*.
    """
    if type_name not in _FULL_SCAN_COMMANDS:
        return []
    # ITEM_BYTES and OBJECT_BYTES are the memory overheads per element and per string.
    needed_bytes = ITEM_BYTES[type_name] * size.elements + 2 * size.characters
    if type_name == "stream":
        needed_bytes += OBJECT_BYTES * size.strings + size.characters
    reads, writes = _FULL_SCAN_COMMANDS[type_name]
    names: list[str] = []
    read_bytes_max = READ_MEMORY_FRACTION * memory_bytes
    if needed_bytes > read_bytes_max:
        names += reads.split()
    if WRITTEN_COPIES * needed_bytes > COMMAND_MEMORY_BYTES_MAX:
        names += writes.split()
    return [name.upper() for name in names if name in used_commands]
