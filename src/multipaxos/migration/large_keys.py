"""
Finds the collections that are too large for a command that the source has run.

A cluster limits the memory that one command holds. The source's statistics say neither on which key
a command has run nor with which range, so a finding is only a warning.
"""

from collections.abc import Collection
from typing import NamedTuple

from multipaxos.machines.collections.tree import ITEM_BYTES
from multipaxos.machines.keyspace.cost import COMMAND_MEMORY_BYTES_MAX, OBJECT_BYTES
from multipaxos.system.memory import READ_FRACTION


class _FullScanCommands(NamedTuple):
    """The commands that may take all elements of one type of collection."""

    reads: str
    writes: str


_ZSET_OPERATIONS = "zunion zinter zdiff", "zunionstore zinterstore zdiffstore"
_FULL_SCAN_COMMANDS = {
    "list": _FullScanCommands("lrange sort_ro", "sort"),
    "hash": _FullScanCommands("hgetall hkeys hvals", ""),
    "set": _FullScanCommands(
        f"smembers sunion sinter sdiff sort_ro {_ZSET_OPERATIONS[0]}",
        f"sunionstore sinterstore sdiffstore sort {_ZSET_OPERATIONS[1]}",
    ),
    "zset": _FullScanCommands(
        "zrange zrevrange zrangebyscore zrevrangebyscore zrangebylex zrevrangebylex geosearch "
        f"georadius_ro georadiusbymember_ro sort_ro {_ZSET_OPERATIONS[0]}",
        "zrangestore zremrangebyrank zremrangebyscore zremrangebylex geosearchstore georadius "
        f"georadiusbymember sort {_ZSET_OPERATIONS[1]}",
    ),
    "stream": _FullScanCommands("xrange xrevrange xread", "xreadgroup"),
}
WRITTEN_COPIES = 2
"""A write holds each element about this often: as it has read it, and as it stores it."""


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
    Return those of the *used_commands* commands that could not take all of a collection at once.

    The collection has this *type_name* and *size*, and the cluster's server has *memory_bytes*.
    """
    if type_name not in _FULL_SCAN_COMMANDS:
        return []
    needed_bytes = ITEM_BYTES[type_name] * size.elements + 2 * size.characters
    needed_bytes += OBJECT_BYTES * size.strings + size.characters if type_name == "stream" else 0
    reads, writes = _FULL_SCAN_COMMANDS[type_name]
    names = reads.split() if needed_bytes > READ_FRACTION * memory_bytes else []
    names += writes.split() if WRITTEN_COPIES * needed_bytes > COMMAND_MEMORY_BYTES_MAX else []
    return [name.upper() for name in names if name in used_commands]
