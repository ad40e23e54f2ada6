"""The features of each old version: its text conversions, limits and feature flags."""

from collections.abc import Callable
from math import inf

from multipaxos.machines import texts
from multipaxos.machines.keyspace.version_features import CURRENT_FEATURES, VersionFeatures
from multipaxos.machines.texts import escapes
from multipaxos.machines.texts.sizes import (
    VALUE_BYTES_DEFAULT,
    json_string_bytes,
    legacy_value_size,
)

FEATURES_V9 = CURRENT_FEATURES._replace(flush_preserves_valkeys=False)

FEATURES_V8 = FEATURES_V9._replace(has_legacy_cost_limits=True, batches_writes=False)

BASE_FEATURES_V1_TO_V7 = FEATURES_V8._replace(
    value_from_bytes=texts.value_from_bytes,
    size_of=legacy_value_size,
    size_max=VALUE_BYTES_DEFAULT,
    allows_large_requests=False,
    has_specific_size_errors=False,
)
"""
The common basis for the features of versions 1 to 7.

Its limit on the size of values is lower than in the newest version. A value is measured in its JSON
form, including escapes.
"""

FEATURES_V7 = BASE_FEATURES_V1_TO_V7._replace(uses_unicode_tables=True, has_compact_order=False)
"""
The features of version 7.

Its results could depend on the Unicode tables of a server's Python, and it did not imitate Redis'
order of small collections.
"""

FEATURES_V6 = FEATURES_V7._replace(large_value_bytes=inf, has_databases=False)
"""
The features of version 6.

That version had only one database. Copying a long value to another key was free: it did not count
against a request's limit on running time.
"""

FEATURES_V5 = FEATURES_V6._replace(header_prefixes=())
"""The features of version 5, which had no collections."""

FEATURES_V4 = FEATURES_V5._replace(
    as_escaped=str, from_escaped=str, as_latin1=str, size_max=inf, waiter_search_cost_max=inf
)
"""
The features of version 4.

That version treated keys as characters, not bytes, when it matched them against patterns or
appended suffixes to them. Only some of its commands enforced the limit on the size of values.
"""


def _features_without_base64(
    bytes_of: Callable[[str], bytes], value_of: Callable[[bytes], str]
) -> VersionFeatures:
    def length_of(text: str) -> int:
        return len(text if text.isascii() else bytes_of(text))

    return FEATURES_V4._replace(
        bytes_of=bytes_of,
        value_from_bytes=value_of,
        as_value=str,
        as_text=str,
        byte_length=length_of,
        size_of=json_string_bytes,
    )


FEATURES_V2_V3 = _features_without_base64(escapes.bytes_of, escapes.text_of)
"""The features of versions 2 and 3, which escaped the bytes of binary values and used no base64."""

FEATURES_V1 = _features_without_base64(str.encode, bytes.decode)
"""The features of version 1, whose values had to be valid UTF-8."""
