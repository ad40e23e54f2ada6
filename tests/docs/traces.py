"""The tables of the trace's reference, to be held against the schema."""

import re
from functools import cache

from tests.docs.documents import read, section
from tests.docs.tables import table_rows

TRACE_PAGE = "docs/reference/trace.md"

_QUOTED = re.compile(r"`([^`]+)`")


@cache
def documented_kinds() -> dict[str, tuple[str, ...]]:
    """Return the kinds of events that the reference has, with the fields of each."""
    header = ("kind", "fields", "when")
    protocol_rows = table_rows(section(TRACE_PAGE, "### The protocol"), header)
    return {
        kind: (*_QUOTED.findall(fields), *(("instance", "text") if row in protocol_rows else ()))
        for row in table_rows(read(TRACE_PAGE), header)
        for kinds, fields, _ in [row]
        for kind in _QUOTED.findall(kinds)
    }


@cache
def documented_reasons() -> dict[str, tuple[str, ...]]:
    """Return the reasons of refusals that the reference has, with the data of each."""
    return {
        reason.strip("`"): tuple(_QUOTED.findall(data))
        for reason, data, _ in table_rows(read(TRACE_PAGE), ("reason", "data", "meaning"))
    }
