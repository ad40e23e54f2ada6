"""Describes the stored Valkeys, for ``status`` and ``inspect``."""

import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from math import inf
from typing import Any

from msgspec.structs import asdict

from multipaxos.cli.statuses import Found, answered, newest_of
from multipaxos.cli.targets import Targets
from multipaxos.client import ClientError
from multipaxos.valkey.errors import FormatError
from multipaxos.valkey.records import Head, Keys, Report, Space, decode_head, decode_report
from multipaxos.valkey.rescue import advice_in

MIB = 2**20
BEAT_SECONDS = 0.7
"""A primary writes its head within this time."""


def with_keepers(found: Found, targets: Targets) -> Found:
    """Add to each Valkey in the statuses what its keys say, if those can be read."""
    if not (statuses := answered(found)):
        return found
    newest = newest_of(statuses.values())
    serving = {uid: one for uid, one in targets.servers.items() if uid in statuses}
    valkeys = [dict(one) for one in newest.get("valkeys", ())]
    for valkey in valkeys if serving and newest["phase"] == "serving" else ():
        with suppress(ClientError):
            there = replace(targets, servers=serving, database=valkey["database"])
            valkey.update(_read(there, Keys(valkey["name"]), Space.of(newest)))
    return {
        **found,
        **{uid: one | {"valkeys": valkeys} for uid, one in statuses.items() if valkeys},
    }


def sizes_of(head: Head, space: Space) -> dict[str, int | None]:
    """Return what the Valkey with this *head* takes of the quota, and how much more it may."""
    room = max(0, min(space.share_left(head), space.free_bytes))
    return {
        "snapshot_bytes": head.snapshot_cost,
        "log_bytes": head.log_cost,
        "room_bytes": None if room == inf else int(room),
    }


def in_words(valkey: Mapping[str, Any]) -> Iterator[str]:
    """Yield a line with the name and the size of a Valkey, and one for each of its keepers."""
    name = valkey["name"] + (f" in database {valkey['database']}" if valkey["database"] else "")
    if "damage" in valkey:
        yield f"{name}: {valkey['damage']}"
        return
    if "log_bytes" not in valkey:
        yield f"{name}: {_size(valkey['bytes'])}; its keys cannot be read now, or by this user"
        return
    room = "no quota" if (left := valkey["room_bytes"]) is None else f"room for {_size(left)} more"
    snapshot, log = _size(valkey["snapshot_bytes"]), _size(valkey["log_bytes"])
    yield f"{name}: snapshot {snapshot}, log {log}, {room}"
    if "keepers" in valkey and not any(one["is_primary"] for one in valkey["keepers"]):
        yield "  no primary"
    for keeper in valkey.get("keepers", ()):
        lag = "" if keeper["lag_bytes"] is None else f", {keeper['lag_bytes']:,} bytes behind"
        who = (
            f"primary {keeper['address']}"
            if keeper["is_primary"]
            else f"standby {keeper['address']}{lag}"
        )
        yield f"  {who}: {keeper['trouble']}" if keeper["trouble"] else f"  {who}"


def _read(targets: Targets, keys: Keys, space: Space) -> dict[str, Any]:
    with targets.connect() as store:
        first, note, *values = store.get_many(keys.head, keys.erased, *keys.reports)
        try:
            head = decode_head(first, keys.head) or Head()
        except FormatError as error:
            return {"damage": f"{error}. Then, {advice_in(note)}" if note else str(error)}
        if note and not first:
            return {"damage": f"its keys were deleted; {advice_in(note)}"}
        # The head of a dead primary still names it, and so does its report for a few seconds.
        deadline, primary = time.monotonic() + BEAT_SECONDS, head.primary
        while primary and store.get(keys.head) == first:
            time.sleep(BEAT_SECONDS / 10)
            primary = primary if time.monotonic() < deadline else None
    reports = {one.address: one for one in map(decode_report, values) if one}
    own = primary and reports.pop(primary.address, Report(address=primary.address))
    keepers = [asdict(own) | {"is_primary": True}] if own else []
    keepers += [asdict(one) for _, one in sorted(reports.items()) if not one.is_primary]
    return sizes_of(head, space) | {"keepers": keepers}


def _size(count: int) -> str:
    return f"{count / MIB:,.1f} MiB"
