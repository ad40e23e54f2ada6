"""
Checks whether applications will still work after a move between two Redis-compatible servers.

The evidence is what the source says about itself: its command statistics, settings, functions,
modules and clients. The target is asked what it supports, so there is no list here to keep up to
date. Only INFO, CONFIG GET and COMMAND INFO are sent. Any other command, such as FUNCTION LIST,
would show up in the source's statistics, and the next check would take it for an application's.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from enum import Enum
from typing import Any, NamedTuple

from multipaxos.front_end.commands.unsupported import unsupported_reason
from multipaxos.migration.server_checks import is_redis_replica
from multipaxos.migration.store_client import StoreClient, is_error, parse_info

TOOL_COMMAND_PREFIXES = ("mpttl", "mfill", "multipaxos")
"""
The name prefixes of the commands that are sent only by multipaxos' own tools, such as the migration
tool. Applications do not use these commands, so the target need not have them.
"""
OPTIONAL_COMMAND = "client|setinfo"
"""A command that the target may lack: client libraries send it, but ignore its failure."""
NOTIFICATIONS = "notify-keyspace-events"
NO_EVICTION = "noeviction"


class Severity(Enum):
    """How serious a finding is. The value is the label under which it is printed."""

    BREAKS = "Will not work"
    WARNING = "Warning"
    UNKNOWN = "Not checked"


class Finding(NamedTuple):
    """Something that the user should know before the applications move to the target."""

    severity: Severity
    text: str


def findings(source: StoreClient, target: StoreClient) -> list[Finding]:
    """Return the problems that applications may have after moving to *target*, worst first."""
    source_info = source.info()
    target_info = target.info()
    all_findings = [
        *_missing_commands(source, target),
        *_gaps_in_statistics(source_info),
        *_check_notifications(source, target),
        *_check_eviction(source_info, target_info),
        *_check_tracking(source_info, target),
        *_check_functions(source_info, target_info, target),
        *_check_modules(source, target),
    ]
    return sorted(all_findings, key=lambda finding: [*Severity].index(finding.severity))


# ----------------------------------------------------------------------------------------- commands


def _missing_commands(source: StoreClient, target: StoreClient) -> Iterator[Finding]:
    calls = successful_calls(source)
    # Visible statistics would list at least our own INFO command. So empty ones must be hidden.
    if not calls:
        yield Finding(
            Severity.UNKNOWN,
            "the source hides its command statistics (INFO commandstats), as hosted services often "
            "do. The application may use commands that the target lacks",
        )
        return
    if not _has_command(target, "get"):
        yield Finding(Severity.UNKNOWN, "the target does not say which commands it has")
        return
    if not _lists_subcommands(target):
        yield Finding(Severity.UNKNOWN, "the target does not say which subcommands it has")
    ignored_prefixes = (*TOOL_COMMAND_PREFIXES, OPTIONAL_COMMAND)
    needed = (name for name in calls if not name.startswith(ignored_prefixes))
    missing = [name for name in needed if not _has_command(target, name)]
    administrative = [name for name in missing if _is_administrative(source, name)]
    for name in missing:
        if name in administrative:
            continue
        times = "once" if calls[name] == 1 else f"{calls[name]:,} times"
        text = f"the source has run {_format_commands([name])} {times}, and the target lacks it"
        yield Finding(Severity.BREAKS, f"{text} {unsupported_reason(name)}".rstrip())
    if administrative:
        yield Finding(
            Severity.WARNING,
            "the target lacks these administrative commands, which tools or replicas, or perhaps "
            f"the application, have sent to the source: {_format_commands(administrative)}",
        )


def successful_calls(store: StoreClient) -> dict[str, int]:
    """
    Return the number of successful calls of each command, keyed like "get" or "client|tracking".

    Failed calls do not count, because clients send commands such as CLUSTER merely to find out what
    kind of server they are talking to.
    """
    calls = {}
    for name, value in sorted(_info_section(store, b"commandstats")):
        counts = {field: int(count) for field, count in re.findall(r"(\w+)=(\d+)", value)}
        succeeded = counts.get("calls", 0) - counts.get("failed_calls", 0)
        if name.startswith("cmdstat_") and succeeded > 0:
            calls[name.removeprefix("cmdstat_").lower()] = succeeded
    return calls


def _gaps_in_statistics(info: Mapping[str, str]) -> Iterator[Finding]:
    if is_redis_replica(info):
        text = "the source is a replica, so it has not seen most commands that its master has run"
        yield Finding(Severity.UNKNOWN, text)
    if re.match(r"[1-6]\.", info.get("redis_version", "")):
        text = "Redis before 7.0 does not count subcommands, such as CLIENT TRACKING, separately"
        yield Finding(Severity.UNKNOWN, text)


def _has_command(store: StoreClient, name: str) -> bool:
    """Return whether *store* has a command, or its parent if *store* lists no subcommands."""
    if "|" in name and not _lists_subcommands(store):
        name = name.partition("|")[0]
    return _command_info(store, name) is not None


def _lists_subcommands(store: StoreClient) -> bool:
    return _command_info(store, "command|info") is not None


def _is_administrative(store: StoreClient, name: str) -> bool:
    row = _command_info(store, name)
    # The migration tool itself sends CONFIG GET, so always count that command as administrative.
    # The flags are not enough, because a multipaxos cluster does not flag it as "admin".
    if name == "config|get":
        return True
    if row is None:
        return False
    flags = row[2]
    return b"admin" in flags


def _command_info(store: StoreClient, name: str) -> Any:
    """Return what COMMAND INFO says about the command *name*, or None if it is nil or an error."""
    (reply,) = store.pipeline([(b"COMMAND", b"INFO", name.encode())])
    if not reply or is_error(reply):
        return None
    return reply[0]


def _format_commands(names: Sequence[str]) -> str:
    return ", ".join(name.upper().replace("|", " ") for name in names)


# ----------------------------------------------------------------------------------- other features


def _check_notifications(source: StoreClient, target: StoreClient) -> Iterator[Finding]:
    source_flags = source.setting(NOTIFICATIONS)
    if source_flags is None:
        yield Finding(
            Severity.UNKNOWN,
            "the source hides its settings (CONFIG GET), as hosted services often do. Look up "
            f"whether {NOTIFICATIONS} is set: the application may need keyspace notifications",
        )
        return
    # Redis publishes notifications only if the setting contains K (keyspace) or E (keyevent).
    if "K" not in source_flags and "E" not in source_flags:
        return
    target_flags = target.setting(NOTIFICATIONS) or ""
    if not set(source_flags).issubset(target_flags):
        yield Finding(
            Severity.BREAKS,
            f"the source publishes keyspace notifications ({NOTIFICATIONS} is {source_flags}), "
            "and the target does not",
        )


def _check_eviction(source: Mapping[str, str], target: Mapping[str, str]) -> Iterator[Finding]:
    policy = source.get("maxmemory_policy", NO_EVICTION)
    target_policy = target.get("maxmemory_policy", NO_EVICTION)
    if policy != NO_EVICTION and target_policy == NO_EVICTION:
        # Hosted services set an eviction policy by default, so the application may not need it.
        # Therefore only warn, unless the source has really evicted keys.
        evicted = int(source.get("evicted_keys", 0))
        severity = Severity.BREAKS if evicted else Severity.WARNING
        yield Finding(
            severity,
            f"the source evicts keys when it is full (maxmemory-policy is {policy}; evictions so "
            f"far: {evicted:,}). The target has no eviction, and refuses writes instead",
        )
    elif policy == NO_EVICTION and target_policy != NO_EVICTION:
        yield Finding(
            Severity.WARNING,
            f"the target evicts keys when it is full (maxmemory-policy is {target_policy}), and "
            "the source does not",
        )


def _check_tracking(source: Mapping[str, str], target: StoreClient) -> Iterator[Finding]:
    clients = int(source.get("tracking_clients", 0))
    if clients and not _has_command(target, "client|tracking"):
        yield Finding(
            Severity.BREAKS,
            f"clients of the source use client-side caching (tracking_clients is {clients:,}), "
            "and the target lacks CLIENT TRACKING",
        )


def _check_functions(
    source_info: Mapping[str, str], target_info: Mapping[str, str], target: StoreClient
) -> Iterator[Finding]:
    count = int(source_info.get("number_of_functions", 0))
    target_count = int(target_info.get("number_of_functions", 0))
    if count > target_count:
        text = f"the source has functions (number_of_functions is {count:,})"
        if _has_command(target, "fcall"):
            yield Finding(Severity.WARNING, f"{text}. They are not copied: use FUNCTION LOAD")
        else:
            yield Finding(Severity.BREAKS, f"{text}, and the target lacks FUNCTION and FCALL")


def _check_modules(source: StoreClient, target: StoreClient) -> Iterator[Finding]:
    # This is only a warning: Redis 8 loads several modules by default, and the commands of any
    # module that is really used are reported from the command statistics.
    if names := ", ".join(sorted(_module_names(source) - _module_names(target))):
        yield Finding(Severity.WARNING, f"the target lacks these modules of the source: {names}")


def _module_names(store: StoreClient) -> set[str]:
    modules = (value for name, value in _info_section(store, b"modules") if name == "module")
    return {module.partition(",")[0].removeprefix("name=") for module in modules}


def _info_section(store: StoreClient, name: bytes) -> list[tuple[str, str]]:
    """Return the fields of one section of INFO, or none if *store* refuses it."""
    (reply,) = store.pipeline([(b"INFO", name)])
    return parse_info(reply) if isinstance(reply, bytes) else []
