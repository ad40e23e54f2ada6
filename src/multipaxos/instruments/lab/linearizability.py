"""
Check linearizability (I11) for a played script.

With manual delivery no virtual time passes, so all calls would seem to overlap. The order of events
in the trace is used instead of their times.
"""

import math
from contextlib import suppress
from dataclasses import replace

from multipaxos.instruments.invariants.linearizability import (
    Operation,
    UndecidedError,
    check_linearizable,
)
from multipaxos.instruments.invariants.names import LINEARIZABLE, NAMES, PROGRESS, STEPS_ALLOWED
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.workloads.clients import history_of

CALLS_MAX = 60
"""Maximum calls to check; the search could take too long for more."""


def check_calls(cluster: SimulatedCluster) -> bool:
    """Raise InvariantViolation if the history is not linearizable; return False if unknown."""
    if len(cluster.calls) <= CALLS_MAX:
        with suppress(UndecidedError):
            check_linearizable(_in_order_of_events(cluster), cluster.machine)
            return True
    return False


def checked_invariants(cluster: SimulatedCluster) -> list[str]:
    """Return the names of the invariants that are checked for a run on *cluster*."""
    left_out = {PROGRESS}  # A finite run cannot show liveness.
    if cluster.audit is None:
        left_out.add(STEPS_ALLOWED)
    with suppress(InvariantViolation):
        if not check_calls(cluster):
            left_out.add(LINEARIZABLE)
    return [name for name in NAMES if name not in left_out]


def _in_order_of_events(cluster: SimulatedCluster) -> list[Operation]:
    """Return the clients' history, with trace indexes as times."""
    called: dict[object, float] = {}
    returned: dict[object, float] = {}
    for place, event in enumerate(cluster.trace.events):
        if event.kind == "called":
            called.setdefault(event.fields["request"], place)
        elif event.kind == "returned":
            returned.setdefault(event.fields["request"], place)
    return [
        replace(
            operation,
            called_at=called[operation.name],
            returned_at=returned.get(operation.name, math.inf),
        )
        for operation in history_of(cluster)
    ]
