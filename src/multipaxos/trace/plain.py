"""Converts the protocol's values to the plain, JSON-compatible values that traces contain."""

from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from dataclasses import fields, is_dataclass
from functools import cache
from typing import Any, Final

from composable_paxos import ProposalID
from multipaxos.chain.links import RequestID, Snapshot, Updates
from multipaxos.machines.charter import SHARE_USERS, Charter, UsersFile
from multipaxos.machines.maps import Map
from multipaxos.machines.packed_text import PackedText, unpack

JSON_SCALARS: Final = frozenset({str, int, float, bool, type(None)})
"""The most common types in a message, checked first as a fast path."""
LEFT_OUT_IF_EMPTY: Final[Mapping[type, tuple[str, ...]]] = {
    Updates: ("tag",),
    Snapshot: ("tag", "proxies"),
    Charter: ("users",),
}
"""By class, the fields that most runs never set: ids of pipelined links, proxy sessions, ACLs."""
REDACTED: Final = "(hidden)"
"""Replaces the text of the users (ACL) file, to keep password hashes out of traces and output."""


def plain(value: object) -> Any:
    """
    Return *value* made of dicts, lists, strings, numbers, booleans and None only.

    A proposal id is written ``2.A`` (round, server) and a request id ``client/7``. A dataclass
    becomes a dict of its fields, with its class's name as ``type``. Sets are sorted, so that equal
    values look equal.
    """
    kind: type = type(value)
    if kind in JSON_SCALARS or isinstance(value, (str, int, float, PackedText)):
        return unpack(value)
    if kind is ProposalID or kind is RequestID:
        return str(value)
    names = names_of_fields(kind)
    if names is not None:
        by_field: dict[str, object] = {"type": kind.__name__}
        for name in names:
            item = getattr(value, name)
            by_field[name] = item if type(item) in JSON_SCALARS else plain(item)
        for name in LEFT_OUT_IF_EMPTY.get(kind, ()):
            if not by_field[name]:
                del by_field[name]
        if kind is UsersFile:
            by_field["text"] = REDACTED
        return by_field
    if isinstance(value, (list, tuple)):
        items = [plain(item) for item in value]
        carries_users_file = tuple(items[:2]) == SHARE_USERS
        return [*items[:-1], REDACTED] if carries_users_file else items
    if isinstance(value, Mapping):
        # A Map iterates in hash order, which differs from run to run.
        keys = sorted(value) if isinstance(value, Map) else value
        return {str(key): plain(value[key]) for key in keys}
    assert isinstance(value, AbstractSet), f"no plain form for {kind}"
    return sorted((plain(item) for item in value), key=str)


@cache
def names_of_fields(kind: type) -> tuple[str, ...] | None:
    """Return the field names of *kind*, or None if it is not a dataclass."""
    if not is_dataclass(kind):
        return None
    # A "derived" field is never saved or sent.
    return tuple(field.name for field in fields(kind) if "derived" not in field.metadata)


def master_elected_by(link: object) -> str | None:
    """Return the master that the plain *link* elects, if any."""
    match link:
        case {"type": "NewMaster", "uid": str(uid)}:
            return uid
        case _:
            return None


def voters_in(charter: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the voting members in the plain *charter*."""
    # A member votes only once its birth is recorded.
    return tuple(member["uid"] for member in charter["members"] if member["birth"])
