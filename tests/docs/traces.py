"""The tables of the trace's reference, to be held against the schema."""

import re
from functools import cache

from tests.docs.documents import read, section
from tests.docs.tables import rows

TRACE_PAGE = "docs/reference/trace.md"

_QUOTED = re.compile(r"`([^`]+)`")


@cache
def documented_kinds() -> dict[str, tuple[str, ...]]:
    """Return the kinds of events that the reference has, with the fields of each."""
    head = ("kind", "fields", "when")
    of_the_protocol = rows(section(TRACE_PAGE, "### The protocol"), head)
    return {
        kind: (*_QUOTED.findall(fields), *(("instance", "text") if row in of_the_protocol else ()))
        for row in rows(read(TRACE_PAGE), head)
        for kinds, fields, _ in [row]
        for kind in _QUOTED.findall(kinds)
    }


@cache
def documented_reasons() -> dict[str, tuple[str, ...]]:
    """Return the reasons of refusals that the reference has, with the data of each."""
    return {
        reason.strip("`"): tuple(_QUOTED.findall(data))
        for reason, data, _ in rows(read(TRACE_PAGE), ("reason", "data", "meaning"))
    }
