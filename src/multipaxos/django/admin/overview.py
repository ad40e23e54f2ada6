"""Gathers what the admin's page shows."""

from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime
from typing import Any

from multipaxos.client import ClientError
from multipaxos.django import options
from multipaxos.django.admin.queue_overview import read_queue_rows
from multipaxos.django.cache.copy_conditions import why_no_copies
from multipaxos.django.cluster_status import fetch_statuses
from multipaxos.django.scheduling import jobs
from multipaxos.django.stores import join_now, joined_store
from multipaxos.health.alarms import alarm_sentences, warning_sentences
from multipaxos.health.statuses import (
    StatusResponses,
    bytes_max,
    newest_status,
    successful_statuses,
)
from multipaxos.recipes.scheduling.status import ScheduleStatus, read_schedules
from multipaxos.server_status import ServerStatus
from multipaxos.stores.lazy_store import open_database
from multipaxos.system.clock import wall_milliseconds
from multipaxos.units import format_size

STATUS_SECONDS = 1.5
SCHEDULES_SECONDS = 3.0


def read_overview(*, shows_all_queues: bool = False) -> dict[str, Any]:
    """Return the context of the page's template."""
    responses = fetch_statuses(join_now(), STATUS_SECONDS)
    alarms = [*alarm_sentences(responses), *warning_sentences(responses)]
    if not successful_statuses(responses):
        alarms.append("No server answers.")
    if options.local_cache_bytes_max() and (reason := why_no_copies(join_now(), responses)):
        alarms.append(f"The cache uses no local copies, because {reason}.")
    schedules = _schedule_rows()
    alarms += [row["alarm"] for row in schedules if row.get("alarm")]
    queues = read_queue_rows(scans_all_keys=shows_all_queues)
    alarms += [alarm for row in queues or () for alarm in row["alarms"]]
    return {
        "voters": [_voter_row(uid, response) for uid, response in sorted(responses.items())],
        "alarms": alarms,
        "sizes": [
            (label, format_size(size), format_size(int(limit)) if limit else "-")
            for label, size, limit in _size_rows(responses)
        ],
        "schedules": schedules,
        "queues": queues,
        "shows_all_queues": shows_all_queues,
    }


def _voter_row(uid: str, response: ServerStatus | ClientError) -> dict[str, Any]:
    if isinstance(response, ClientError):
        return {"name": uid, "state": f"does not answer: {response}", "is_bad": True}
    is_serving = response.is_serving
    is_master = is_serving and response.master == uid
    return {
        "name": uid,
        "state": "serving, as the master" if is_master else response.phase,
        "is_bad": not is_serving,
        "link": response.link,
        "release": response.release,
    }


def _size_rows(responses: StatusResponses) -> Iterator[tuple[str, int, float | None]]:
    """Yield a label, a size and its limit."""
    answers = successful_statuses(responses).values()
    statuses = [status for status in answers if status.members]
    if not statuses:
        return
    newest = newest_status(statuses)
    yield "All data", newest.quota_used_bytes, bytes_max(statuses)
    sizes = dict(newest.database_bytes)
    parts = {0: "dicts, locks, schedules and queues"} | options.occupied_databases()
    for number in sorted(parts | sizes):
        part = parts.get(number, "other data")
        limit = options.cache_bytes_max() if part == "cache" else None
        yield f"Database {number}: {part}", sizes.get(number, 0), limit


def _schedule_rows() -> list[dict[str, Any]]:
    keys = jobs.declared_keys()
    try:
        with closing(open_database(joined_store(), 0, SCHEDULES_SECONDS)) as quick_store:
            statuses = [*read_schedules(quick_store, keys, now=wall_milliseconds() / 1000)]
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
        "alarm": _failure_alarm(status),
        "next_due": _to_datetime(status.next_due),
        "is_overdue": status.overdue,
    }


def _failure_alarm(status: ScheduleStatus) -> str:
    if status.last_run is None or not status.has_failed:
        return ""
    return f"The job {status.key!r} has failed: {status.last_run.error or 'its process has died'}"


def _to_datetime(seconds: float | None) -> datetime | None:
    return None if seconds is None else datetime.fromtimestamp(seconds, UTC)
