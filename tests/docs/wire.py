"""
Extracts complete JSON examples from the manual's page on the wire format between servers.

A link of the kind "nothing" is a no-op, and the "founding" link bootstraps a chain.
"""

import json
import re

from tests.docs.documents import blocks_in, read
from tests.docs.tables import table_rows

PAGE = "docs/reference/wire-format.md"


def link_examples() -> dict[str, str]:
    """Return the JSON of each example of a link, by kind."""
    return {
        kind: json.dumps({"kind": kind} | json.loads(fields))
        for kind, fields in _examples("kind").items()
    }


def message_examples() -> dict[str, str]:
    """Return the JSON of each example of a message, by type, in the first example's envelope."""
    envelope_field_count = 6
    datagram = json.loads(_block("json datagram"))
    envelope = dict(list(datagram.items())[:envelope_field_count])
    return {
        name: json.dumps(envelope | {"type": name} | json.loads(expand_placeholders(fields)))
        for name, fields in _examples("type").items()
    }


def expand_placeholders(text: str) -> str:
    """Replace the placeholders in *text* with the examples that they stand for."""
    examples = {
        "LINK": link_examples()["nothing"],
        "FOUNDING": link_examples()["founding"],
        "SNAPSHOT": _block("json snapshot"),
    }
    return re.sub("|".join(examples), lambda match: examples[match[0]], text)


def _examples(tag: str) -> dict[str, str]:
    table = table_rows(read(PAGE), (tag, "example fields", "meaning"))
    return {name.strip("`"): f"{{{fields.strip('`')}}}" for name, fields, _ in table}


def _block(kind: str) -> str:
    (text,) = [block.text for block in blocks_in(PAGE) if block.kind == kind]
    return text
