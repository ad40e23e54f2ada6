"""The notes on a server's lifeline: events other than messages and choices."""

from collections.abc import Mapping
from typing import Any

from multipaxos.trace.words.events import EVENTS

VOTES = frozenset({"promised", "accepted"})
NOTED = frozenset(kind for kind, words in EVENTS.items() if words.note is not None)


def note_words(kind: str, server: str, fields: Mapping[str, Any], origin: float) -> str | None:
    """
    Return the note for an event of *kind* at *server*, or None if it needs none.

    Times are relative to *origin*.
    """
    note = EVENTS[kind].note if kind in EVENTS else None
    if note is None or (kind in VOTES and not _is_own(server, fields)):
        return None
    if "until" in fields:
        fields = {**fields, "until": fields["until"] - origin}
    return note(fields)


def _is_own(server: str, fields: Mapping[str, Any]) -> bool:
    # Only a vote on the server's own proposal has no arrow.
    return str(fields["proposal_id"]).partition(".")[2] == server
