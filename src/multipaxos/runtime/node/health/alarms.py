"""
The alarms that a server reports in its status.

Their names and thresholds are the same as in the alerting rules for Prometheus,
packaging/monitoring/alarms.yml. That file also says what to do about each alarm.
"""

from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path

from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.settings import CLOCK_RATE_ERROR
from multipaxos.machines.charter import quota_mib_of
from multipaxos.machines.keyspace.quota import MIB
from multipaxos.runtime.node.health.measurements import (
    SLOW_SAVE_SECONDS,
    DiskSpace,
    Health,
    disk_space_at,
)
from multipaxos.runtime.node.health.status import database_sizes, phase
from multipaxos.runtime.peers.receiving import DropReason
from multipaxos.strategies.comparison import differing_peers
from multipaxos.units import format_size

BEHIND_SECONDS = 60.0
"""How long a server may lag behind its peers before that is an alarm."""
UNDECIDED_SECONDS = 10.0
"""How long a server in contact with a majority may try to decide one link without an alarm."""
SLOW_SAVES_FRACTION = 0.01
"""The fraction of recent saves (synced writes of the state) that may be slow without an alarm."""
SLOW_SAVES_MIN = 3
"""The minimum number of slow saves for an alarm. A few are normal while a checkpoint is written."""
CLOCK_ERROR_FACTOR = 2
"""
The factor by which ``clock_rate_error`` is multiplied when two servers' clocks are compared.

Each clock may be off by that error, so the two may differ by twice as much without an alarm.
"""
LASTING_RATE_ERROR = 0.01
"""
The error that the alarm allows each clock in place of the default ``clock_rate_error``.

That default covers a brief correction of the time. A clock that stays so far off is broken.
"""
CLOCK_NOISE = 0.001
"""
An extra margin for the measured difference between two clocks' rates (0.001 is 0.1 %).

It allows for the noise that network delays add to the measurement.
"""
MISCONFIGURATIONS = (
    DropReason.UNENCRYPTED,
    DropReason.UNKNOWN_KEY,
    DropReason.OTHER_CLUSTER,
    DropReason.OTHER_RECEIVER,
    DropReason.WRONG_ADDRESS,
    DropReason.SENDER_MISMATCH,
    DropReason.OLD_RELEASE,
)
"""
If a message is refused for one of these reasons, a server is probably misconfigured.

An unknown sender is not among the reasons, because every new server is unknown until it is added.
Unknown senders have their own alarm: see NON_MEMBER_SECONDS.
"""
REFUSED_MESSAGES_MIN = 20
"""The number of messages refused for one reason, within a few minutes, that raises an alarm."""
NON_MEMBER_SECONDS = 1800.0
"""
How many seconds a server outside the cluster may keep sending messages before an alarm is raised.

This gives the operator time to add that server to the cluster, or to stop it.
"""
CERTIFICATE_DAYS = 14
"""How many days before its expiry a certificate should be renewed."""
FREE_DISK_FRACTION = 0.05
"""
The fraction of a disk that must be free, or else the disk counts as nearly full.

On a large disk, FREE_DISK_BYTES of free space is enough.
"""
FREE_DISK_BYTES = 5e9
"""
The number of free bytes that is enough even if it is less than FREE_DISK_FRACTION of the disk.

This keeps a large disk from raising an alarm too early.
"""
FREE_DISK_STATE_COPIES = 2
"""A disk counts as nearly full unless its free space can hold this many copies of the state."""
NEARLY_FULL_FRACTION = 0.8
"""The state is nearly full at this fraction of its quota, or of the size that memory allows."""


def active_alarms(
    replica: BaseReplicatedValue,
    health: Health,
    *,
    why_not_ready: str | None,
    reload_errors: Sequence[str],
    has_internal_error: bool,
    certificate_expires_at: datetime | None,
    state_bytes_max: int,
    state_path: Path,
) -> Iterator[tuple[str, str]]:
    """Yield the name and the description of each active alarm of a server."""
    # A server that is still joining the cluster is expected not to be ready, and its status already
    # says so. So report a server as missing only in the phase "serving", or if waiting cannot help.
    if why_not_ready is not None and (phase(replica) == "serving" or replica.founding_refusal):
        yield "MultipaxosServerMissing", f"does not take part: {why_not_ready}"
    if health.undecided_seconds >= UNDECIDED_SECONDS:
        current_link = replica.instance
        description = (
            f"has tried to decide link {current_link} for {health.undecided_seconds:.0f} s, "
            "although it is in contact with a majority: unless a slow script is running, check "
            "that TCP and large packets pass between the servers"
        )
        yield "MultipaxosNobodyDecides", description
    yield from _blocked_tcp_alarms(health.peers_without_tcp())
    behind_seconds = health.behind_seconds
    if behind_seconds > BEHIND_SECONDS:
        yield (
            "MultipaxosServerBehind",
            f"is behind: the others had a link {behind_seconds:.0f} s ago that it has not reached",
        )
    yield from _slow_save_alarms(health.saves.recent_increase())
    diverged_peers = ", ".join(differing_peers(replica))
    if diverged_peers:
        yield (
            "MultipaxosStatesDiffer",
            f"has a different state from {diverged_peers}, though they applied the same links",
        )
    if has_internal_error:
        yield "MultipaxosInternalError", "has failed a request because of a bug: see its log"
    rate_differences = health.clock_rates.rate_differences()
    yield from _clock_drift_alarms(rate_differences, replica.settings.clock_rate_error)
    yield from _refused_message_alarms(health)
    yield from _foreign_server_alarms(replica, health)
    reload_summary = "; ".join(reload_errors)
    if reload_summary:
        yield "MultipaxosFilesRefused", f"could not reload a changed file: {reload_summary}"
    if certificate_expires_at is not None:
        yield from _certificate_alarms(certificate_expires_at - datetime.now(UTC))
    yield from _state_size_alarms(replica, state_bytes_max)
    space = disk_space_at(state_path)
    if space is not None and is_nearly_full(space):
        free, state = format_size(space.free_bytes), format_size(space.state_bytes)
        yield "MultipaxosDiskNearlyFull", f"has {free} of disk left, and a state of {state}"


def _blocked_tcp_alarms(ports: Mapping[str, int]) -> Iterator[tuple[str, str]]:
    peers = " or ".join(f"{uid} on port {port}" for uid, port in ports.items())
    if peers:
        advice = "allow TCP as well as UDP between the servers, or a large write can stop them"
        yield "MultipaxosTcpBlocked", f"cannot reach {peers} by TCP: {advice}"


def _state_size_alarms(replica: BaseReplicatedValue, bytes_max: int) -> Iterator[tuple[str, str]]:
    # tally() measures the state.
    used_bytes = replica.snapshot.tally().bytes
    used = format_size(used_bytes)
    quota_mib = quota_mib_of(replica.snapshot.charter)
    if quota_mib and used_bytes > NEARLY_FULL_FRACTION * quota_mib * MIB:
        description = f"has a state of {used}, and a quota of {quota_mib} MiB"
        yield "MultipaxosQuotaNearlyReached", description + _describe_largest_database(replica)
    if used_bytes > NEARLY_FULL_FRACTION * bytes_max:
        description = f"has a state of {used}, and memory for one of {format_size(bytes_max)}"
        yield "MultipaxosMemoryNearlyFull", description + _describe_largest_database(replica)


def _describe_largest_database(replica: BaseReplicatedValue) -> str:
    sizes = database_sizes(replica)
    if not sizes:
        return ""
    largest = max(sizes, key=lambda number: sizes[number])
    return f"; database {largest} is the largest, with {format_size(sizes[largest])}"


def _slow_save_alarms(counts_by_is_slow: Mapping[bool, int]) -> Iterator[tuple[str, str]]:
    slow = counts_by_is_slow[True]
    count = slow + counts_by_is_slow[False]
    if slow >= SLOW_SAVES_MIN and slow > SLOW_SAVES_FRACTION * count:
        yield (
            "MultipaxosSlowSaves",
            f"saves slowly: {slow} of its last {count} saves took more than {SLOW_SAVE_SECONDS} s",
        )


def _clock_drift_alarms(
    differences: Mapping[str, float], rate_error: float
) -> Iterator[tuple[str, str]]:
    if rate_error == CLOCK_RATE_ERROR:
        rate_error = LASTING_RATE_ERROR
    for uid, difference in differences.items():
        if abs(difference) > CLOCK_ERROR_FACTOR * rate_error + CLOCK_NOISE:
            direction = "faster" if difference > 0 else "slower"
            description = (
                f"has a clock that runs {abs(difference):.1%} {direction} than that of {uid}"
            )
            yield (
                "MultipaxosClocksDrift",
                f"{description}, and the allowed drift of each is {rate_error:.1%}",
            )


def _certificate_alarms(time_left: timedelta) -> Iterator[tuple[str, str]]:
    if time_left.days < CERTIFICATE_DAYS:
        when = "has expired" if time_left.days < 0 else f"expires in {time_left.days} days"
        yield "MultipaxosCertificateEnds", f"serves a certificate that {when}"


def _refused_message_alarms(health: Health) -> Iterator[tuple[str, str]]:
    reasons = ", ".join(
        f"{refusal} ({count} times, last from {health.last_refused_address[refusal]})"
        for refusal, count in health.refused.recent_increase().items()
        if refusal in MISCONFIGURATIONS
        and count >= REFUSED_MESSAGES_MIN
        and health.has_recently_refused(refusal)
    )
    if reasons:
        yield "MultipaxosMessagesRefused", f"refuses messages: {reasons}"


def _foreign_server_alarms(
    replica: BaseReplicatedValue, health: Health
) -> Iterator[tuple[str, str]]:
    """Yield the alarms about servers that contact this one, but do not belong to its cluster."""
    other_chains = [
        f"{peer.uid} at {peer.host} keeps {peer.chain_id}"
        for peer in health.peers_of_other_chains()
    ]
    if other_chains:
        others = ", and ".join(other_chains)
        description = f"keeps chain {replica.chain_id}, but {others}: there are two chains"
        yield "MultipaxosTwoChains", description
    persistent_peers = [
        peer
        for peer in health.non_members()
        if peer.last_probe_at - peer.first_probe_at > NON_MEMBER_SECONDS
    ]
    if persistent_peers:
        names = ", ".join(f"{peer.uid} at {peer.host}" for peer in persistent_peers)
        yield (
            "MultipaxosOutsiderCalls",
            f"keeps receiving messages from servers that are not members: {names}",
        )


def is_nearly_full(space: DiskSpace) -> bool:
    """Return whether a disk has too little free *space* for a server to keep running for long."""
    if space.free_bytes < FREE_DISK_STATE_COPIES * space.state_bytes:
        return True
    return space.free_bytes < min(FREE_DISK_BYTES, FREE_DISK_FRACTION * space.size_bytes)
