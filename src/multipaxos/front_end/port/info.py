"""
Formats and parses the reply to INFO.

This module also fills in the fields about clients, which are the same for a server and for our
Redis proxy. They come from a PortContext.
"""

from collections.abc import Collection, Mapping
from datetime import timedelta
from typing import TypeAlias

from multipaxos.front_end.commands.actions import SubscriptionKind
from multipaxos.front_end.port.context import PortContext
from multipaxos.front_end.refusals import OVER_LIMIT, UNKNOWN_COMMAND
from multipaxos.front_end.statistics import CommandCounts

Info: TypeAlias = Mapping[str, Mapping[str, object]]
"""The content of an INFO reply: sections by title, each with its fields."""


def add_client_fields(info: Info, port: PortContext) -> Info:
    """Return *info* with added fields about this process and about the clients of *port*."""
    statistics = port.statistics
    # A proxy has a separate PortContext for each login, so collect them all and add up their
    # counts. The connections and the statistics need no adding up, because they are shared.
    ports = {port, *(connection.port for connection in port.connections)}
    # A client counts as blocked while it waits for the cluster, or in a command such as BLPOP.
    waiting = sum(client.submitter.pending is not None for client in port.connections)
    for context in ports:
        waiting += len(context.back_end.blocked_clients)
        if context.io_worker is not None:
            # The I/O worker, a fast path for busy connections, tracks its own pending requests.
            waiting += len(context.io_worker.waiting_since)
    watching = sum(bool(client_state.watched) for client_state in port.client_states())
    channel_counts = {kind: _count_subscribed(ports, kind) for kind in SubscriptionKind}
    uptime = timedelta(seconds=port.clock.seconds() - statistics.started_at)
    local_info: Info = {
        "Server": {
            "run_id": statistics.run_id,
            "uptime_in_seconds": int(uptime.total_seconds()),
            "uptime_in_days": uptime.days,
        },
        "Clients": {
            "connected_clients": len(port.connections),
            "maxclients": port.command_config.connections_max,
            "blocked_clients": waiting,
            "tracking_clients": 0,
            "pubsub_clients": port.subscriber_count(),
            "watching_clients": watching,
        },
        "Stats": {
            "total_connections_received": statistics.connections_opened,
            "total_commands_processed": statistics.calls,
            "rejected_connections": statistics.connections_refused,
            "evicted_keys": 0,
            "evicted_clients": port.memory_budget.evicted_count,
            "pubsub_channels": channel_counts[SubscriptionKind.CHANNEL],
            "pubsub_patterns": channel_counts[SubscriptionKind.PATTERN],
            "pubsubshard_channels": channel_counts[SubscriptionKind.SHARD],
            "total_error_replies": statistics.errors.total(),
            "acl_access_denied_auth": statistics.errors["WRONGPASS"],
            "refused_for_limits": statistics.refusals.counts[OVER_LIMIT],
            "refused_as_unknown": statistics.refusals.counts[UNKNOWN_COMMAND],
        },
    }
    commands = sorted(statistics.commands.items())
    errors = sorted(statistics.errors.items())
    return {
        **info,
        **{title: {**info.get(title, {}), **fields} for title, fields in local_info.items()},
        "Commandstats": {
            f"cmdstat_{name.lower()}": _format_command_stats(counts) for name, counts in commands
        },
        "Errorstats": {f"errorstat_{code}": f"count={count}" for code, count in errors},
    }


def format_info(info: Info, section_names: Collection[str]) -> str:
    """Format those sections of *info* that the *section_names* of an INFO command select."""
    wanted = {*map(str.lower, section_names)} or {"default"}
    if wanted & {"all", "everything"}:
        wanted = {*map(str.lower, info)}
    elif "default" in wanted:
        wanted |= {*map(str.lower, info)} - {"commandstats"}
    sections = []
    for title, fields in info.items():
        if title.lower() in wanted:
            lines = "".join(f"{name}:{value}\r\n" for name, value in fields.items())
            sections.append(f"# {title}\r\n{lines}")
    return "\r\n".join(sections)


def parse_info(text: str) -> Info:
    """
    Parse the *text* of an INFO reply into its sections, each with its fields.

    This is the inverse of :func:`format_info`.
    """
    info = {}
    for section in filter(None, text.split("\r\n\r\n")):
        title, *lines = section.splitlines()
        fields = (line.partition(":") for line in lines)
        info[title.removeprefix("# ")] = {name: value for name, _, value in fields}
    return info


def _count_subscribed(ports: Collection[PortContext], kind: SubscriptionKind) -> int:
    """Return how many channels or patterns have a subscriber."""
    tables = [port.channels.subscribers[kind] for port in ports]
    # Count the union without copying the largest table.
    largest, *others = sorted(tables, key=len, reverse=True)
    return len(largest) + len({name for names in others for name in names if name not in largest})


def _format_command_stats(counts: CommandCounts) -> str:
    microseconds = round(counts.seconds * 10**6)
    return (
        f"calls={counts.calls},usec={microseconds},"
        f"usec_per_call={microseconds / max(1, counts.calls):.2f},"
        f"rejected_calls={counts.rejected},failed_calls={counts.failed}"
    )
