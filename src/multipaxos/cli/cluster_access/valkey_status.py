"""
Describes the Valkey data sets in a cluster, for the commands ``status`` and ``inspect``.

The log head is the key that records their sizes and the current primary.
"""

import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from math import inf
from typing import Any

from msgspec.structs import asdict

from multipaxos.cli.cluster_access.targets import TargetServers
from multipaxos.client import ClientError
from multipaxos.health.statuses import (
    StatusResponses,
    newest_status,
    successful_statuses,
)
from multipaxos.units import format_size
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

HEARTBEAT_SECONDS = 0.7
"""The primary rewrites the log head at least this often."""


def add_valkey_details(responses: StatusResponses, targets: TargetServers) -> StatusResponses:
    """Add sizes and keepers to each Valkey in the statuses, if the servers (*targets*) reply."""
    statuses = successful_statuses(responses)
    if not statuses:
        return responses
    newest = newest_status(statuses.values())
    serving = {uid: server for uid, server in targets.servers.items() if uid in statuses}
    valkeys = [dict(valkey) for valkey in newest.valkeys]
    if serving and newest.is_serving:
        for valkey in valkeys:
            with suppress(ClientError):
                database_targets = replace(targets, servers=serving, database=valkey["database"])
                keys = StorageKeys(valkey["name"])
                space = ClusterSpace.from_status(newest)
                valkey.update(_read_valkey_status(database_targets, keys, space))
    detailed = {
        uid: replace(status, valkeys=valkeys) for uid, status in statuses.items() if valkeys
    }
    return {**responses, **detailed}


def quota_usage(head: LogHead, space: ClusterSpace) -> dict[str, int | None]:
    """Return the used and free bytes of the storage quota, for the Valkey with this *head*."""
    # One Valkey may use only a fraction of the quota: its budget.
    free_bytes = max(0, min(space.budget_left(head), space.free_bytes))
    finite_free_bytes = None if free_bytes == inf else int(free_bytes)
    return {
        "snapshot_bytes": head.snapshot_cost,
        "log_bytes": head.log_cost,
        "room_bytes": finite_free_bytes,
    }


def describe_valkey(valkey: Mapping[str, Any]) -> Iterator[str]:
    """Yield a line with the name and the size of a Valkey, and one for each of its keepers."""
    name = valkey["name"]
    if valkey["database"]:
        name += f" in database {valkey['database']}"
    if "damage" in valkey:
        yield f"{name}: {valkey['damage']}"
        return
    if "log_bytes" not in valkey:
        size = format_size(valkey["bytes"])
        yield f"{name}: {size}; its keys cannot be read now, or by this user"
        return
    free_bytes = valkey["room_bytes"]
    free_space = "no quota" if free_bytes is None else f"room for {format_size(free_bytes)} more"
    snapshot = format_size(valkey["snapshot_bytes"])
    log = format_size(valkey["log_bytes"])
    yield f"{name}: snapshot {snapshot}, log {log}, {free_space}"
    if "keepers" in valkey and not any(keeper["is_primary"] for keeper in valkey["keepers"]):
        yield "  no primary"
    for keeper in valkey.get("keepers", ()):
        yield f"  {_describe_keeper(keeper)}"


def _describe_keeper(keeper: Mapping[str, Any]) -> str:
    if keeper["is_primary"]:
        description = f"primary {keeper['address']}"
    else:
        description = f"standby {keeper['address']}"
        if keeper["lag_bytes"] is not None:
            description += f", {keeper['lag_bytes']:,} bytes behind"
    if keeper["trouble"]:
        description += f": {keeper['trouble']}"
    return description


def _read_valkey_status(
    targets: TargetServers, keys: StorageKeys, space: ClusterSpace
) -> dict[str, Any]:
    with targets.connect() as store:
        values = store.get_many(keys.head, keys.deletion_notice, *keys.reports)
        encoded_head, deletion_notice, *encoded_reports = values
        try:
            head = decode_head(encoded_head, keys.head) or LogHead()
        except FormatError as error:
            if deletion_notice:
                return {"damage": f"{error}. Then, {advice_from_notice(deletion_notice)}"}
            return {"damage": str(error)}
        if deletion_notice and not encoded_head:
            return {"damage": f"its keys were deleted; {advice_from_notice(deletion_notice)}"}
        # Wait for a heartbeat: the head still names a dead primary, and its report also remains
        # for a few seconds.
        deadline = time.monotonic() + HEARTBEAT_SECONDS
        primary = head.primary
        while primary and store.get(keys.head) == encoded_head:
            time.sleep(HEARTBEAT_SECONDS / 10)
            if time.monotonic() >= deadline:
                primary = None
    reports = {report.address: report for report in map(decode_report, encoded_reports) if report}
    keepers = []
    if primary:
        primary_report = reports.pop(primary.address, KeeperReport(address=primary.address))
        keepers.append(asdict(primary_report) | {"is_primary": True})
    keepers += [asdict(report) for _, report in sorted(reports.items()) if not report.is_primary]
    return quota_usage(head, space) | {"keepers": keepers}
