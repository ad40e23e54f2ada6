"""Gathers what the admin's page shows. It reads only statuses and known keys."""

from collections.abc import Iterator, Mapping
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from typing_extensions import override

from multipaxos.cli.cluster_access.alarms import alarm_lines
from multipaxos.cli.cluster_access.statuses import (
    StatusResponses,
    fetch_cluster_status,
    newest_status,
    successful_statuses,
)
from multipaxos.cli.cluster_access.targets import TargetServer, TargetServers
from multipaxos.cli.schedules import ScheduleStatus, read_schedules
from multipaxos.cli.status import format_size
from multipaxos.client import Client, ClientError
from multipaxos.configuration.config import Config
from multipaxos.django import jobs, options
from multipaxos.django.stores import join_now, open_database
from multipaxos.joining.directory import CONFIG_FILE
from multipaxos.joining.generated_files import client_credentials
from multipaxos.joining.settings import CLUSTER_NAME
from multipaxos.joining.tls import SharedSecretTlsConnector
from multipaxos.machines.keyspace.quota import MIB
from multipaxos.system.clock import wall_milliseconds

STATUS_SECONDS = 1.5
SCHEDULES_SECONDS = 3.0
UNWRAPPED_WIDTH = 10**6


@dataclass(frozen=True, slots=True, kw_only=True)
class _JoinedServers(TargetServers):
    """The servers as ``multipaxos status`` asks them, but with this process's secret."""

    @override
    def client(self, *servers: TargetServer) -> Client:
        settings = join_now()
        tls = SharedSecretTlsConnector(settings, *client_credentials(settings))
        endpoints = [server.endpoint for server in servers or self.servers.values()]
        return Client(endpoints, identities=self.identities, connect=tls.open_socket)


def read_overview() -> dict[str, Any]:
    """Return the context of the page's template."""
    settings = join_now()
    servers = {entry.uid: entry.server for entry in settings.entries}
    config = Config(cluster=CLUSTER_NAME, servers=servers, path=settings.directory / CONFIG_FILE)
    _, responses = fetch_cluster_status(_JoinedServers.from_config(config, STATUS_SECONDS))
    alarms = [line.plain for line in alarm_lines(responses, UNWRAPPED_WIDTH)]
    if not successful_statuses(responses):
        alarms.append("No server answers.")
    return {
        "voters": [_voter_row(uid, response) for uid, response in sorted(responses.items())],
        "alarms": alarms,
        "sizes": [
            (label, format_size(size), format_size(int(limit)) if limit else "-")
            for label, size, limit in _size_rows(responses)
        ],
        "schedules": _schedule_rows(),
    }


def _voter_row(uid: str, response: Mapping[str, Any] | ClientError) -> dict[str, Any]:
    if isinstance(response, ClientError):
        return {"name": uid, "state": f"does not answer: {response}", "is_bad": True}
    is_serving = response["phase"] == "serving"
    is_master = is_serving and response.get("master") == uid
    return {
        "name": uid,
        "state": "serving, as the master" if is_master else response["phase"],
        "is_bad": not is_serving,
        "link": response["link"],
        "release": response.get("release", ""),
    }


def _size_rows(responses: StatusResponses) -> Iterator[tuple[str, int, float | None]]:
    """Yield a label, a size and its limit."""
    answers = successful_statuses(responses).values()
    statuses = [status for status in answers if status.get("members")]
    if not statuses:
        return
    newest = newest_status(statuses)
    limits = [status.get("memory_for_state_bytes") for status in statuses]
    limits.append(newest["rules"].get("quota_mib", 0) * MIB)
    yield "All data", newest["quota_used_bytes"], min(filter(None, limits), default=None)
    sizes = {int(number): size for number, size in newest.get("database_bytes", {}).items()}
    parts = {0: "dicts, locks and schedules"} | options.occupied_databases()
    for number in sorted(parts | sizes):
        part = parts.get(number, "other data")
        limit = options.cache_bytes_max() if part == "cache" else None
        yield f"Database {number}: {part}", sizes.get(number, 0), limit


def _schedule_rows() -> list[dict[str, Any]]:
    keys = jobs.declared_keys()
    try:
        with closing(open_database(0, SCHEDULES_SECONDS)) as store:
            statuses = [*read_schedules(store, keys, now=wall_milliseconds() / 1000)]
    except ClientError:
        return [_problem_row(key, "unknown: the cluster does not answer") for key in keys]
    rows = {status.key: _schedule_row(status) for status in statuses}
    return [rows.get(key) or _problem_row(key, "no process has started it") for key in keys]


def _problem_row(key: str, problem: str) -> dict[str, Any]:
    return {"key": key, "outcome": problem, "is_bad": True}


def _schedule_row(status: ScheduleStatus) -> dict[str, Any]:
    run = status.last_run
    return {
        "key": status.key,
        "expression": f"{status.cron} in {status.zone}" if status.cron else status.expression,
        "began": _to_datetime(run.began if run else None),
        "outcome": run.outcome if run else "has not run yet",
        "error": run.error if run else None,
        "is_bad": status.has_failed,
        "next_due": _to_datetime(status.next_due),
        "is_overdue": status.overdue,
    }


def _to_datetime(seconds: float | None) -> datetime | None:
    return None if seconds is None else datetime.fromtimestamp(seconds, UTC)
