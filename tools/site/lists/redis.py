"""Lists the Redis commands from the tables that declare them, and the differences from Redis."""

from bisect import insort
from collections.abc import Mapping, Sequence
from types import ModuleType

from tools.fuzz.documented_differences import DOCUMENTED
from tools.site.lists.markdown import (
    bullet_list,
    code_list,
)

from multipaxos.front_end.commands import (
    multipaxos_commands,
    redis_commands,
    script_commands,
    subscriptions,
    transactions,
)
from multipaxos.front_end.commands.interpreter import COMMAND_TABLE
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
from multipaxos.machines.dictionary import Dictionary

_GROUPS: Mapping[str, Sequence[ModuleType]] = {
    "Strings and keys": (strings, all_keys, object_encoding, sorting),
    "Expiry": (expiry,),
    "Lists": (lists,),
    "Hashes": (hashes,),
    "Sets": (sets,),
    "Sorted sets": (sorted_sets, sorted_set_ranges),
    "Blocking pops": (blocking_pops,),
    "Streams": (streams, stream_groups, stream_info),
    "Bitmaps": (bitmaps, bit_fields),
    "HyperLogLogs": (hyperloglogs,),
    "Geo indexes": (geo,),
    "Publish and subscribe": (publishing, subscriptions),
    "Transactions": (transactions,),
    "Scripts": (script_commands,),
    "Connection and server": (redis_commands,),
}
"""The modules that declare the commands of each group."""
_EXTENSIONS = {
    *("CAS", "COUNTPREFIX", "EXPIRED", "FINGERPRINT", "GETPREFIX", "GETSTAMP"),
    *("KEYPAGE", "MFILL", "MPTTL", "PRESENT", "STAMP", "TIE"),
    *locks.COMMANDS,
    *multipaxos_commands.COMMANDS,
}
"""The commands that Redis does not have."""


def command_names() -> str:
    """List the names of all commands, by group."""
    return bullet_list(
        f"**{group}:** {code_list(names)}" for group, names in _names_by_group().items()
    )


def syntax() -> str:
    """List the syntax of all commands, by group."""
    return "".join(
        f"## {group}\n" + bullet_list(f"`{usage}`" for name in names for usage in _usages(name))
        for group, names in _names_by_group().items()
    )


def differences() -> str:
    """List the differences from Redis that the fuzzer accepts."""
    return bullet_list(DOCUMENTED)


def _names_by_group() -> dict[str, list[str]]:
    offered = {*Dictionary.forms, *COMMAND_TABLE}
    of_redis = offered - _EXTENSIONS
    groups = {
        group: sorted(name for module in modules for name in module.COMMANDS if name in of_redis)
        for group, modules in _GROUPS.items()
    }
    insort(groups["Connection and server"], "COMMAND")  # The interpreter itself declares it.
    groups["Only in multipaxos"] = sorted(offered & _EXTENSIONS)
    missing = offered.difference(*groups.values())
    assert not missing, f"add the modules that declare {missing} to _GROUPS"
    return groups


def _usages(name: str) -> list[str]:
    if name in COMMAND_TABLE:
        return [entry.form.usage for entry in COMMAND_TABLE[name].values()]
    return [Dictionary.forms[name].usage]
