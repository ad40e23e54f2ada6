"""
Checks that EVALSHA never gets NOSCRIPT from a server or Redis proxy that must know the script.

A server or proxy knows a script once a client has given it the source, with EVAL or SCRIPT LOAD,
and until it restarts. Without faults, SCRIPT LOAD makes the script known everywhere. The simulator
reports a needless NOSCRIPT as a violation of the invariant NO_INTERRUPTION.
"""

from collections import defaultdict
from collections.abc import Sequence

from multipaxos.instruments.invariants.names import NO_INTERRUPTION
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.redis.checker.allowed_errors import AllowedErrors
from multipaxos.instruments.simulation.redis.checker.formatting import describe_outcome
from multipaxos.instruments.simulation.redis.record import RecordedCall
from multipaxos.instruments.simulation.workloads.redis.scripts import SCRIPTS_BY_SOURCE_OR_DIGEST


def check_script_caches(calls: Sequence[RecordedCall], allowed_errors: AllowedErrors) -> None:
    """Check the *calls* of a run, in the order in which they began. Raises InvariantViolation."""
    if allowed_errors.forgets_scripts:
        return
    loading_calls: dict[bytes, list[RecordedCall]] = defaultdict(list)
    for call in calls:
        match call.requests[0], call.replies:
            # These have succeeded: our scripts return a list, and SCRIPT LOAD returns the digest.
            case ((b"EVAL", source, *_), [list()]) | ((b"SCRIPT", b"LOAD", source), [bytes()]):
                loading_calls[SCRIPTS_BY_SOURCE_OR_DIGEST[source].digest].append(call)
            case (b"EVALSHA" | b"EVALSHA_RO", digest, *_), [reply] if "NOSCRIPT" in str(reply):
                for earlier in loading_calls[digest]:
                    if _has_cached(earlier, call, allowed_errors):
                        message = f"{describe_outcome(call)}, after {describe_outcome(earlier)}"
                        names = call.name, earlier.name
                        raise InvariantViolation(NO_INTERRUPTION, None, message, calls=names)


def _has_cached(earlier: RecordedCall, call: RecordedCall, allowed_errors: AllowedErrors) -> bool:
    """Return whether the script of the *earlier* call must be cached where *call* was sent."""
    if earlier.returned is None or earlier.returned > call.called:
        return False
    if earlier.connection.route.endpoint == call.connection.route.endpoint:
        return not earlier.connection.has_lost_server
    if call.connection.route.is_proxied and call.connection.route.user == "limited":
        return False  # A proxy may fetch a script only for a user who may read all keys.
    is_script_load = earlier.requests[0][0] == b"SCRIPT"
    # A server that catches up from a snapshot may have skipped the SCRIPT LOAD.
    return is_script_load and not (allowed_errors.has_faults or allowed_errors.has_snapshots)
