"""
Checks that EVALSHA never gets NOSCRIPT from a server or proxy that must know the script.

A server or proxy knows a script once a client has given it the source, with EVAL or SCRIPT LOAD,
and until it restarts. Without faults, SCRIPT LOAD makes the script known everywhere. This checks
the invariant I18 in docs/reference/invariants.md.
"""

from collections import defaultdict
from collections.abc import Sequence

from multipaxos.instruments.invariants.names import NO_INTERRUPTION
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.redis.judge.excuses import Excuses
from multipaxos.instruments.simulation.redis.judge.shown import shown_result
from multipaxos.instruments.simulation.redis.record import RecordedCall
from multipaxos.instruments.simulation.workloads.redis.scripts import BY_FIRST_ARGUMENT


def check_script_caches(calls: Sequence[RecordedCall], excuses: Excuses) -> None:
    """Check the *calls* of a run, in the order in which they began. Raises InvariantViolation."""
    if excuses.forgets_scripts:
        return
    with_source: dict[bytes, list[RecordedCall]] = defaultdict(list)
    for call in calls:
        match call.requests[0], call.replies:
            case ((b"EVAL", source, *_), [list()]) | ((b"SCRIPT", b"LOAD", source), [bytes()]):
                with_source[BY_FIRST_ARGUMENT[source].digest].append(call)
            case (b"EVALSHA" | b"EVALSHA_RO", digest, *_), [reply] if "NOSCRIPT" in str(reply):
                for earlier in with_source[digest]:
                    if _has_cached(earlier, call, excuses):
                        wrong = f"{shown_result(call)}, after {shown_result(earlier)}"
                        names = call.name, earlier.name
                        raise InvariantViolation(NO_INTERRUPTION, None, wrong, calls=names)


def _has_cached(earlier: RecordedCall, call: RecordedCall, excuses: Excuses) -> bool:
    """Tell whether the script of the *earlier* call must be known where *call* was sent."""
    if earlier.returned is None or earlier.returned > call.called:
        return False
    if earlier.connection.route.endpoint == call.connection.route.endpoint:
        return not earlier.connection.is_orphaned
    if call.connection.route.is_proxied and call.connection.route.user == "limited":
        return False  # A proxy may fetch a script only for a user who may read all keys.
    return earlier.requests[0][0] == b"SCRIPT" and not (excuses.has_faults or excuses.has_snapshots)
