"""The table of all commands in the newest version of the built-in state machines."""

from multipaxos.machines.commands import (
    all_keys,
    bit_fields,
    bitmaps,
    blocking_pops,
    expiry,
    geo,
    hashes,
    hyperloglogs,
    lists,
    lock_scripts,
    locks,
    object_encoding,
    publishing,
    sets,
    sorted_set_ranges,
    sorted_sets,
    sorting,
    stream_groups,
    stream_info,
    streams,
    strings,
)
from multipaxos.machines.declaring.declarations import DeclarationTable

_MODULES = (
    strings,
    expiry,
    all_keys,  # KEYS, SCAN, FLUSHDB and the like.
    locks,  # Our own ACQUIRE and RELEASE.
    lists,
    hashes,
    sets,
    sorted_sets,
    sorted_set_ranges,
    blocking_pops,
    publishing,
    streams,
    stream_groups,
    stream_info,
    sorting,
    bit_fields,
    bitmaps,
    hyperloglogs,
    geo,
    object_encoding,
    lock_scripts,  # Python imitations of the Lua scripts of redis-py's lock.
)
COMMANDS = DeclarationTable(
    {name: declaration for module in _MODULES for name, declaration in module.COMMANDS.items()}
)
