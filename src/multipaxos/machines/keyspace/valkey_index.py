"""
Indexes the keys of ``multipaxos valkey``, so that FLUSHDB and FLUSHALL can preserve them.

That command stores the log and snapshot of an external Valkey server under ``valkey/NAME/``. The
key ``head`` describes the log, and ``spare`` reserves space: see ``valkey/stored_format.py``.

One Valkey server can need a million keys. So they are also kept in a second Map, which a flush
adopts as the new database in one step.
"""

import re
from typing import NamedTuple

from multipaxos.machines.keyspace.entries import Entries, Entry, value_at_time
from multipaxos.machines.keyspace.pages import HEADER_PREFIX
from multipaxos.machines.maps import Map
from multipaxos.machines.packed_text import unpack
from multipaxos.machines.texts import bytes_of

VALKEY_PREFIX = "valkey/"

KEEPERS_KEY = re.compile(
    r"valkey/([A-Za-z0-9_-]{1,32})/(?:head|spare|erased|probe|(?:log|snapshot|keeper)/[0-9]+)"
)
"""Any key that a keeper writes, including the transient ones that the index omits."""
HEAD_SIGNATURE = re.compile(rb'\{"format":[0-9]+,"term":"[0-9a-f]{16}","writes":[0-9]+,')

_KEY = re.compile(r"valkey/([A-Za-z0-9_-]{1,32})/(head|spare|erased|log/[0-9]+|snapshot/[0-9]+)")
_SIGNATURES = {"head": HEAD_SIGNATURE, "erased": re.compile(rb"[0-9]{20} ")}
"""How the log's head begins, and the deletion notice that replaces a deleted head, by key name."""
_SIGNATURE_CHARACTERS_MAX = 16 * 1024


def valkey_name_of(key: str, entry: Entry) -> str | None:
    """Return NAME if *entry* is a string at one of the keys under ``valkey/NAME/``, else None."""
    # An entry with an expiry is a tuple. HEADER_PREFIX marks a collection, such as a list or hash.
    text = entry[0] if type(entry) is tuple and entry else entry
    match = type(text) is str and not text.startswith(HEADER_PREFIX) and _KEY.fullmatch(key)
    return match[1] if match else None


class ValkeyIndex(NamedTuple):
    """The strings of one database whose keys look like those of a Valkey."""

    entries: Entries = Map()
    sizes: Map[str, int] = Map()
    """The bytes that count against the quota, by the name of the Valkey server."""

    def with_entry(self, name: str, key: str, entry: Entry, growth: int) -> "ValkeyIndex":
        """Return the index that results from setting *key* to *entry*. None deletes the key."""
        size = self.sizes.get(name, 0) + growth
        entries = self.entries.delete(key) if entry is None else self.entries.set(key, entry)
        sizes = self.sizes.set(name, size) if size else self.sizes.delete(name)
        return ValkeyIndex(entries, sizes)

    def valid_valkey_names(self, time: int) -> set[str]:
        """Return the names that have a valid head at *time*."""
        return {name for name in self.sizes if self._has_signature(name, time)}

    def restricted_to(self, names: set[str]) -> "ValkeyIndex":
        """Return the index of only the Valkey servers in *names*. This visits all entries."""
        entries = {
            key: entry for key, entry in self.entries.items() if valkey_name_of(key, entry) in names
        }
        sizes = {name: self.sizes[name] for name in names}
        return ValkeyIndex(Map(entries), Map(sizes))

    def _has_signature(self, name: str, time: int) -> bool:
        for key, pattern in _SIGNATURES.items():
            text = value_at_time(time, self.entries.get(f"{VALKEY_PREFIX}{name}/{key}")) or ""
            if len(text) <= _SIGNATURE_CHARACTERS_MAX and pattern.match(bytes_of(unpack(text))):
                return True
        return False
