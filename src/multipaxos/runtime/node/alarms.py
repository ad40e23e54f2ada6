"""
The alarms that a server reports in its status.

Their names and thresholds are the same as in the alerting rules for Prometheus,
packaging/monitoring/alarms.yml. That file also says what to do about each alarm.
"""

from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path

from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.machines.charter import quota_mib_of
from multipaxos.machines.keyspace.quota import MIB
from multipaxos.runtime.node.health import SLOW_SAVE_SECONDS, DiskSpace, Health, disk_space_at
from multipaxos.runtime.node.status import database_sizes, phase
from multipaxos.runtime.peers.arrivals import Refusal
from multipaxos.strategies.comparison import differing_peers

BEHIND_SECONDS = 60.0
"""How long a server may lag behind its peers before that is an alarm."""
UNDECIDED_SECONDS = 10.0
"""How long a server that hears a majority may try to decide one link before that is an alarm."""
SLOW_SAVES_SHARE = 0.01
"""The fraction of recent saves that may be slow without raising an alarm."""
SLOW_SAVES_MIN = 3
"""The minimum number of slow saves for an alarm. A few are normal while a checkpoint is written."""
CLOCKS = 2
"""
The factor by which ``clock_rate_error`` is multiplied when two servers' clocks are compared.

Each clock may be off by that error, so the two may differ by twice as much without an alarm.
"""
CLOCK_NOISE = 0.001
"""
An extra margin for the measured difference between two clocks' rates (0.001 is 0.1 %).

It allows for the noise that network delays add to the measurement.
"""
MISCONFIGURATIONS = (
    Refusal.UNSEALED,
    Refusal.UNKNOWN_KEY,
    Refusal.OTHER_CLUSTER,
    Refusal.OTHER_RECEIVER,
    Refusal.WRONG_ADDRESS,
    Refusal.WRONG_SPEAKER,
)
"""
If a message is refused for one of these reasons, a server is probably misconfigured.

An unknown sender is not among the reasons, because every new server is unknown until it is added.
Unknown senders have their own alarm: see OUTSIDER_SECONDS.
"""
REFUSED_MESSAGES_MIN = 20
"""The number of messages refused for one reason, within a few minutes, that raises an alarm."""
OUTSIDER_SECONDS = 1800.0
"""
How many seconds a server outside the cluster may keep sending messages before an alarm is raised.

This gives the operator time to add that server to the cluster, or to stop it.
"""
CERTIFICATE_DAYS = 14
"""How many days before its expiry a certificate should be renewed."""
FREE_PART = 0.05
"""
The fraction of a disk that must be free, or else the disk counts as nearly full.

On a large disk, FREE_BYTES of free space is enough.
"""
FREE_BYTES = 5e9
"""
The number of free bytes that is enough even if it is less than the fraction FREE_PART of the disk.

This keeps a large disk from raising an alarm too early.
"""
STATES_FREE = 2
"""A disk counts as nearly full unless its free space can hold this many copies of the state."""
FULL_PART = 0.8
"""The state is nearly full at this fraction of its quota, or of the size that memory allows."""


def alarms_of(
    replica: BaseReplicatedValue,
    health: Health,
    *,
    why_not_ready: str | None,
    refused_files: Sequence[str],
    has_met_bug: bool,
    certificate_ends: datetime | None,
    state_bytes_max: int,
    state_path: Path,
) -> Iterator[tuple[str, str]]:
    """Yield the name and the description of each active alarm of a server."""
    # A server that is still joining the cluster is expected not to be ready, and its status already
    # says so. So report a server as missing only if it is in the phase "serving".
    if why_not_ready is not None and phase(replica) == "serving":
        yield "MultipaxosServerMissing", f"does not take part: {why_not_ready}"
    if health.undecided_seconds >= UNDECIDED_SECONDS:
        said = (
            f"has tried to decide link {replica.instance} for {health.undecided_seconds:.0f} s, "
            "although it hears a majority: unless a slow script is running, check that TCP and "
            "large packets pass between the servers"
        )
        yield "MultipaxosNobodyDecides", said
    behind_seconds = health.behind_seconds
    if behind_seconds > BEHIND_SECONDS:
        yield (
            "MultipaxosServerBehind",
            f"is behind: the others had a link {behind_seconds:.0f} s ago that it has not reached",
        )
    yield from _slow_saves(health.saves.growth())
    others = ", ".join(differing_peers(replica))
    if others:
        yield (
            "MultipaxosStatesDiffer",
            f"keeps another state than {others}, though they applied the same links",
        )
    if has_met_bug:
        yield "MultipaxosInternalError", "has failed a request because of a bug: see its log"
    yield from _drift(health.clocks.differences(), replica.settings.clock_rate_error)
    yield from _refused_messages(health)
    yield from _callers(replica, health)
    refusals = "; ".join(refused_files)
    if refusals:
        yield "MultipaxosFilesRefused", f"does not use what was changed: {refusals}"
    if certificate_ends is not None:
        yield from _old_certificate(certificate_ends - datetime.now(UTC))
    yield from _full_state(replica, state_bytes_max)
    space = disk_space_at(state_path)
    if space is not None and is_nearly_full(space):
        free, state = space.free_bytes / 1e9, space.state_bytes / 1e9
        yield (
            "MultipaxosDiskNearlyFull",
            f"has {free:.1f} GB of disk left, and a state of {state:.1f} GB",
        )


def _full_state(replica: BaseReplicatedValue, bytes_max: int) -> Iterator[tuple[str, str]]:
    used_mib = replica.snapshot.tally().bytes / MIB
    quota_mib = quota_mib_of(replica.snapshot.charter)
    if quota_mib and used_mib > FULL_PART * quota_mib:
        said = f"has a state of {used_mib:.1f} MiB, and a quota of {quota_mib} MiB"
        yield "MultipaxosQuotaNearlyReached", said + _largest_database(replica)
    if used_mib > FULL_PART * bytes_max / MIB:
        said = f"has a state of {used_mib:.1f} MiB, and memory for one of {bytes_max // MIB} MiB"
        yield "MultipaxosMemoryNearlyFull", said + _largest_database(replica)


def _largest_database(replica: BaseReplicatedValue) -> str:
    sizes = database_sizes(replica)
    if not sizes:
        return ""
    largest = max(sizes, key=lambda number: sizes[number])
    return f"; database {largest} is the largest, with {sizes[largest] / MIB:.1f} MiB"


def _slow_saves(saves: Mapping[bool, int]) -> Iterator[tuple[str, str]]:
    slow, count = saves[True], saves[True] + saves[False]
    if slow >= SLOW_SAVES_MIN and slow > SLOW_SAVES_SHARE * count:
        yield (
            "MultipaxosSlowSaves",
            f"saves slowly: {slow} of its last {count} saves took more than {SLOW_SAVE_SECONDS} s",
        )


def _drift(differences: Mapping[str, float], error: float) -> Iterator[tuple[str, str]]:
    for uid, difference in differences.items():
        if abs(difference) > CLOCKS * error + CLOCK_NOISE:
            how = "faster" if difference > 0 else "slower"
            said = f"has a clock that runs {abs(difference):.1%} {how} than that of {uid}"
            yield "MultipaxosClocksDrift", f"{said}, and each may be wrong by {error:.1%}"


def _old_certificate(left: timedelta) -> Iterator[tuple[str, str]]:
    if left.days < CERTIFICATE_DAYS:
        when = "has ended" if left.days < 0 else f"ends in {left.days} days"
        yield "MultipaxosCertificateEnds", f"shows clients a certificate that {when}"


def _refused_messages(health: Health) -> Iterator[tuple[str, str]]:
    reasons = ", ".join(
        f"{refusal} ({count} times, last from {health.last_refused[refusal]})"
        for refusal, count in health.refused.growth().items()
        if refusal in MISCONFIGURATIONS
        and count >= REFUSED_MESSAGES_MIN
        and health.is_refusing(refusal)
    )
    if reasons:
        yield "MultipaxosMessagesRefused", f"refuses messages: {reasons}"


def _callers(replica: BaseReplicatedValue, health: Health) -> Iterator[tuple[str, str]]:
    """Yield the alarms about servers that contact this one, but do not belong to its cluster."""
    others = [f"{one.uid} at {one.host} keeps {one.chain_id}" for one in health.other_chains()]
    if others:
        said = f"keeps chain {replica.chain_id}, but {', and '.join(others)}: there are two chains"
        yield "MultipaxosTwoChains", said
    lasting = [one for one in health.outsiders() if one.last_at - one.first_at > OUTSIDER_SECONDS]
    if lasting:
        names = ", ".join(f"{one.uid} at {one.host}" for one in lasting)
        yield (
            "MultipaxosOutsiderCalls",
            f"has long been called by servers that are no members: {names}",
        )


def is_nearly_full(space: DiskSpace) -> bool:
    """Tell whether a disk has too little free *space* for a server to go on for long."""
    return space.free_bytes < STATES_FREE * space.state_bytes or space.free_bytes < min(
        FREE_BYTES, FREE_PART * space.size_bytes
    )
