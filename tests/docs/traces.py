"""Parses the manual's tables of trace events (a server's event log), to check them in tests."""

import re
from functools import cache

from tests.docs.documents import read, section
from tests.docs.tables import table_rows

TRACE_PAGE = "docs/reference/trace.md"

_QUOTED = re.compile(r"`([^`]+)`")


@cache
def documented_kinds() -> dict[str, tuple[str, ...]]:
    """Return the field names of each documented kind of event."""
    header = ("kind", "fields", "when")
    protocol_rows = table_rows(section(TRACE_PAGE, "### The protocol"), header)
    fields_by_kind = {}
    for row in table_rows(read(TRACE_PAGE), header):
        kinds, fields, _ = row
        # The protocol's events also carry their log slot ("instance") and a description.
        common_fields = ("instance", "text") if row in protocol_rows else ()
        for kind in _QUOTED.findall(kinds):
            fields_by_kind[kind] = (*_QUOTED.findall(fields), *common_fields)
    return fields_by_kind


@cache
def documented_reasons() -> dict[str, tuple[str, ...]]:
    """Return the extra field names of each documented reason for refusing a message."""
    return {
        reason.strip("`"): tuple(_QUOTED.findall(data))
        for reason, data, _ in table_rows(read(TRACE_PAGE), ("reason", "data", "meaning"))
    }
