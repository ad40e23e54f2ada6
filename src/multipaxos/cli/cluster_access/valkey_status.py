"""Describes the stored Valkeys, for ``status`` and ``inspect``."""

import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from math import inf
from typing import Any

from msgspec.structs import asdict

from multipaxos.cli.cluster_access.statuses import (
    StatusResponses,
    newest_status,
    successful_statuses,
)
from multipaxos.cli.cluster_access.targets import Targets
from multipaxos.client import ClientError
from multipaxos.valkey.deletion_recovery import advice_from_notice
from multipaxos.valkey.errors import FormatError
from multipaxos.valkey.stored_format import (
    ClusterSpace,
    KeeperReport,
    LogHead,
    StorageKeys,
    decode_head,
    decode_report,
)

MIB = 2**20
HEARTBEAT_SECONDS = 0.7
"""A primary writes its head within this time."""


def add_valkey_details(responses: StatusResponses, targets: Targets) -> StatusResponses:
    """Add to each Valkey in the statuses what its keys say, if those can be read."""
    if not (statuses := successful_statuses(responses)):
        return responses
    newest = newest_status(statuses.values())
    serving = {uid: entry for uid, entry in targets.servers.items() if uid in statuses}
    valkeys = [dict(entry) for entry in newest.get("valkeys", ())]
    for valkey in valkeys if serving and newest["phase"] == "serving" else ():
        with suppress(ClientError):
            database_targets = replace(targets, servers=serving, database=valkey["database"])
            valkey.update(
                _read_valkey_status(
                    database_targets, StorageKeys(valkey["name"]), ClusterSpace.from_status(newest)
                )
            )
    return {
        **responses,
        **{uid: entry | {"valkeys": valkeys} for uid, entry in statuses.items() if valkeys},
    }


def quota_usage(head: LogHead, space: ClusterSpace) -> dict[str, int | None]:
    """Return what the Valkey with this *head* takes of the quota, and how much more it may."""
    free_bytes = max(0, min(space.budget_left(head), space.free_bytes))
    return {
        "snapshot_bytes": head.snapshot_cost,
        "log_bytes": head.log_cost,
        "room_bytes": None if free_bytes == inf else int(free_bytes),
    }


def describe_valkey(valkey: Mapping[str, Any]) -> Iterator[str]:
    """Yield a line with the name and the size of a Valkey, and one for each of its keepers."""
    name = valkey["name"] + (f" in database {valkey['database']}" if valkey["database"] else "")
    if "damage" in valkey:
        yield f"{name}: {valkey['damage']}"
        return
    if "log_bytes" not in valkey:
        yield f"{name}: {_format_size(valkey['bytes'])}; its keys cannot be read now, or by this user"
        return
    free_space = (
        "no quota"
        if (free_bytes := valkey["room_bytes"]) is None
        else f"room for {_format_size(free_bytes)} more"
    )
    snapshot, log = _format_size(valkey["snapshot_bytes"]), _format_size(valkey["log_bytes"])
    yield f"{name}: snapshot {snapshot}, log {log}, {free_space}"
    if "keepers" in valkey and not any(instance["is_primary"] for instance in valkey["keepers"]):
        yield "  no primary"
    for keeper in valkey.get("keepers", ()):
        lag = "" if keeper["lag_bytes"] is None else f", {keeper['lag_bytes']:,} bytes behind"
        description = (
            f"primary {keeper['address']}"
            if keeper["is_primary"]
            else f"standby {keeper['address']}{lag}"
        )
        yield f"  {description}: {keeper['trouble']}" if keeper["trouble"] else f"  {description}"


def _read_valkey_status(targets: Targets, keys: StorageKeys, space: ClusterSpace) -> dict[str, Any]:
    with targets.connect() as store:
        encoded_head, erasure_record, *values = store.get_many(
            keys.head, keys.deletion_notice, *keys.reports
        )
        try:
            head = decode_head(encoded_head, keys.head) or LogHead()
        except FormatError as error:
            return {
                "damage": f"{error}. Then, {advice_from_notice(erasure_record)}"
                if erasure_record
                else str(error)
            }
        if erasure_record and not encoded_head:
            return {"damage": f"its keys were deleted; {advice_from_notice(erasure_record)}"}
        # The head of a dead primary still names it, and so does its report for a few seconds.
        deadline, primary = time.monotonic() + HEARTBEAT_SECONDS, head.primary
        while primary and store.get(keys.head) == encoded_head:
            time.sleep(HEARTBEAT_SECONDS / 10)
            primary = primary if time.monotonic() < deadline else None
    reports = {report.address: report for report in map(decode_report, values) if report}
    primary_report = primary and reports.pop(primary.address, KeeperReport(address=primary.address))
    keepers = [asdict(primary_report) | {"is_primary": True}] if primary_report else []
    keepers += [asdict(report) for _, report in sorted(reports.items()) if not report.is_primary]
    return quota_usage(head, space) | {"keepers": keepers}


def _format_size(count: int) -> str:
    return f"{count / MIB:,.1f} MiB"
