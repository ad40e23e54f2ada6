"""
Formats and parses the reply to INFO.

This module also fills in the fields about clients, which are the same for a server and a proxy.
"""

from collections.abc import Collection, Mapping
from datetime import timedelta
from typing import TypeAlias

from multipaxos.front_end.commands.actions import NameKind
from multipaxos.front_end.port.context import PortContext
from multipaxos.front_end.refusals import LIMIT, UNKNOWN
from multipaxos.front_end.statistics import CommandCounts

Info: TypeAlias = Mapping[str, Mapping[str, object]]
"""The content of an INFO reply: sections by title, each with its fields."""


def with_clients(info: Info, port: PortContext) -> Info:
    """Return *info* with added fields about this process and about the clients of *port*."""
    statistics = port.statistics
    # A proxy has a separate PortContext for each login, so collect them all and add up their
    # counts. The connections and the statistics need no adding up, because they are shared.
    ports = {port, *(connection.port for connection in port.connections)}
    waiting = sum(each.proposals.pending is not None for each in port.connections)
    waiting += sum(len(one.io_worker.waiting) for one in ports if one.io_worker is not None)
    names = {kind: _count_names(ports, kind) for kind in NameKind}
    uptime = timedelta(seconds=port.clock.seconds() - statistics.started_at)
    own: Info = {
        "Server": {
            "run_id": statistics.run_id,
            "uptime_in_seconds": int(uptime.total_seconds()),
            "uptime_in_days": uptime.days,
        },
        "Clients": {
            "connected_clients": len(port.connections),
            "maxclients": port.rules.connections_max,
            "blocked_clients": waiting + sum(len(one.back_end.waiters) for one in ports),
            "tracking_clients": 0,
            "pubsub_clients": port.subscribers(),
            "watching_clients": sum(bool(caller.watched) for caller in port.callers()),
        },
        "Stats": {
            "total_connections_received": statistics.connections_opened,
            "total_commands_processed": statistics.calls,
            "rejected_connections": statistics.connections_refused,
            "evicted_keys": 0,
            "evicted_clients": port.budget.evicted,
            "pubsub_channels": names[NameKind.CHANNEL],
            "pubsub_patterns": names[NameKind.PATTERN],
            "pubsubshard_channels": names[NameKind.SHARD],
            "total_error_replies": statistics.errors.total(),
            "acl_access_denied_auth": statistics.errors["WRONGPASS"],
            "refused_for_limits": statistics.refusals.counts[LIMIT],
            "refused_as_unknown": statistics.refusals.counts[UNKNOWN],
        },
    }
    commands, errors = sorted(statistics.commands.items()), sorted(statistics.errors.items())
    return {
        **info,
        **{title: {**info.get(title, {}), **fields} for title, fields in own.items()},
        "Commandstats": {f"cmdstat_{name.lower()}": _text_of(counts) for name, counts in commands},
        "Errorstats": {f"errorstat_{code}": f"count={count}" for code, count in errors},
    }


def info_text(info: Info, words: Collection[str]) -> str:
    """Format those sections of *info* that the *words* of an INFO command select."""
    wanted = {*map(str.lower, words)} or {"default"}
    if wanted & {"all", "everything"}:
        wanted = {*map(str.lower, info)}
    elif "default" in wanted:
        wanted |= {*map(str.lower, info)} - {"commandstats"}
    return "\r\n".join(
        "".join([f"# {title}\r\n", *(f"{name}:{value}\r\n" for name, value in fields.items())])
        for title, fields in info.items()
        if title.lower() in wanted
    )


def info_in(text: str) -> Info:
    """
    Parse the *text* of an INFO reply into its sections, each with its fields.

    This is the inverse of :func:`info_text`.
    """
    sections = (section.splitlines() for section in text.split("\r\n\r\n") if section)
    return {
        title.removeprefix("# "): dict(line.partition(":")[::2] for line in lines)
        for title, *lines in sections
    }


def _count_names(ports: Collection[PortContext], kind: NameKind) -> int:
    """Return how many channels or patterns have a subscriber."""
    first, *others = sorted((one.channels.audiences[kind] for one in ports), key=len, reverse=True)
    return len(first) + len({name for names in others for name in names if name not in first})


def _text_of(counts: CommandCounts) -> str:
    microseconds = round(counts.seconds * 10**6)
    return (
        f"calls={counts.calls},usec={microseconds},"
        f"usec_per_call={microseconds / max(1, counts.calls):.2f},"
        f"rejected_calls={counts.rejected},failed_calls={counts.failed}"
    )
