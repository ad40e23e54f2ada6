"""
Checks that writes resume within the promised time when a simulated cluster's master crashes.

Other faults would justify any delay, so this check runs after they have ended. The last write
before the crash may be slow to apply. That must not delay the failover, because all servers have
finished applying it.
"""

from collections.abc import Callable, Iterable
from random import Random

from composable_paxos import PeerID
from multipaxos.chain.links import Update
from multipaxos.instruments.invariants.names import NO_NEEDLESS_WAIT
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.nemesis.injector import Nemesis
from multipaxos.instruments.simulation.nemesis.slow_apply import SimulatedApplyThread
from multipaxos.instruments.simulation.workloads.redis.command_generator import RawCommand

FAILOVER_MARGIN_SECONDS = 1.0
"""Writes must resume within the duration of the master's lease plus this margin."""
APPLY_DURATIONS_SECONDS = (0.0, 4.0, 4.0)
"""The choices for how long the last write before the master's death takes to apply."""
CRASH_DELAYS_SECONDS = (0.05, 0.2, 1.0)
"""The choices for the time from the end of that write to the master's death."""
SERVERS_MIN = 3
"""The fewest servers of which a majority is left when one dies."""

_KEY = "failover"


def check_failover(
    nemesis: Nemesis, write: Callable[[PeerID, RawCommand], None], rng: Random
) -> None:
    """Kill the master, if there is one. *write* returns once a server has answered a write."""
    cluster = nemesis.cluster
    seconds = rng.choice(APPLY_DURATIONS_SECONDS)

    def seconds_for(updates: Iterable[Update]) -> float:
        has_slow_write = any({_KEY, "long"} <= {*update.command} for update in updates)
        return seconds if has_slow_write else 0.0

    for uid in cluster.uids:
        write(uid, (b"SET", _KEY.encode(), uid.encode()))
    apply_threads = [(server, server.replica.background) for server in cluster.live()]
    for server, _ in apply_threads:
        server.replica.background = SimulatedApplyThread(server, seconds_for)
    write(rng.choice(cluster.uids), (b"SET", _KEY.encode(), b"long"))
    cluster.run_until(
        lambda: not any(server.replica.is_applying for server in cluster.live()),
        limit_seconds=seconds,
    )
    cluster.run_for(rng.choice(CRASH_DELAYS_SECONDS))
    for server, apply_thread in apply_threads:
        server.replica.background = apply_thread
    master = next((server for server in cluster.live() if server.replica.lease), None)
    if master is None or len(cluster.live()) < max(SERVERS_MIN, len(cluster.uids)):
        return
    limit_seconds = master.replica.settings.lease_seconds + FAILOVER_MARGIN_SECONDS
    crashed_at = cluster.time.now
    nemesis.log_fault(f"crash of the master, {master.uid}")
    cluster.crash(master.uid)
    write(rng.choice(cluster.live()).uid, (b"SET", _KEY.encode(), b"again"))
    elapsed_seconds = cluster.time.now - crashed_at
    if elapsed_seconds > limit_seconds:
        message = (
            f"writes resume only {elapsed_seconds:.1f} s after the master's death, "
            f"not in {limit_seconds:g} s"
        )
        raise InvariantViolation(NO_NEEDLESS_WAIT, link=None, explanation=message)
    cluster.start(master.uid)
