"""
The keys in which ``multipaxos valkey`` stores its data. FLUSHDB and FLUSHALL spare them.

One Valkey can have a million keys. So they are kept in a second Map too, which a flush takes as the
new database in one step. docs/reference/valkey-format.md describes the keys.
"""

import re
from typing import NamedTuple

from immutables import Map

from multipaxos.machines.keyspace.entries import Entries, Entry, value_at_time
from multipaxos.machines.keyspace.pages import HEADER_PREFIX
from multipaxos.machines.texts import bytes_of

VALKEY_PREFIX = "valkey/"
FLUSH_WOULD_ERASE_VALKEY = (
    "this flush would erase a Valkey, under valkey/, until the cluster's upgrade is finished: "
    "upgrade all servers, then run 'multipaxos upgrade finish'"
)

_KEY = re.compile(r"valkey/([A-Za-z0-9_-]{1,32})/(head|spare|erased|log/[0-9]+|snapshot/[0-9]+)")
_SIGNATURES = {
    "head": re.compile(rb'\{"format":[0-9]+,"term":"[0-9a-f]{16}","writes":[0-9]+,'),
    "erased": re.compile(rb"[0-9]{20} "),
}
"""How a valid head begins, and the note that keepers leave in place of a deleted one."""
_SIGNATURE_CHARACTERS_MAX = 16 * 1024


def valkey_name_of(key: str, entry: Entry) -> str | None:
    """Return the name of the Valkey to which this entry would belong, if that has a valid head."""
    text = entry[0] if type(entry) is tuple and entry else entry
    match = type(text) is str and not text.startswith(HEADER_PREFIX) and _KEY.fullmatch(key)
    return match[1] if match else None


class ValkeyIndex(NamedTuple):
    """The strings of one database whose keys look like those of a Valkey."""

    entries: Entries = Map()
    sizes: Map[str, int] = Map()
    """What the entries of each name count towards the quota."""

    def with_entry(self, name: str, key: str, entry: Entry, growth: int) -> "ValkeyIndex":
        """Return the index in which *key* has this *entry*, or with None is missing."""
        size = self.sizes.get(name, 0) + growth
        return ValkeyIndex(
            self.entries.delete(key) if entry is None else self.entries.set(key, entry),
            self.sizes.set(name, size) if size else self.sizes.delete(name),
        )

    def valid_names(self, time: int) -> set[str]:
        """Return the names that have a valid head at *time*."""
        return {name for name in self.sizes if self._has_signature(name, time)}

    def restricted_to(self, key_names: set[str]) -> "ValkeyIndex":
        """Return the index of just these *key_names*. This visits all entries."""
        return ValkeyIndex(
            Map(
                {
                    key: entry
                    for key, entry in self.entries.items()
                    if valkey_name_of(key, entry) in key_names
                }
            ),
            Map({name: self.sizes[name] for name in key_names}),
        )

    def _has_signature(self, name: str, time: int) -> bool:
        for key, pattern in _SIGNATURES.items():
            text = value_at_time(time, self.entries.get(f"{VALKEY_PREFIX}{name}/{key}")) or ""
            if len(text) <= _SIGNATURE_CHARACTERS_MAX and pattern.match(bytes_of(text)):
                return True
        return False
