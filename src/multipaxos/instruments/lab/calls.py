"""Check that the clients' calls in a finished run are linearizable."""

import math
from contextlib import suppress
from dataclasses import replace

from multipaxos.instruments.invariants.linearizability import (
    Operation,
    UndecidedError,
    check_linearizable,
)
from multipaxos.instruments.invariants.names import LINEARIZABLE, NAMES, PROGRESS, STEPS_ALLOWED
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.workloads.clients import history_of

CALLS_MAX = 60
"""Maximum calls to check; the search could take too long for more."""


def check_finished(cluster: SimulatedCluster) -> list[str]:
    """Check the calls to *cluster* if possible; return all invariants that its run was held to."""
    left_out = {PROGRESS, LINEARIZABLE}  # A finite run cannot show liveness.
    if cluster.audit is None:
        left_out.add(STEPS_ALLOWED)
    if len(cluster.calls) <= CALLS_MAX:
        with suppress(UndecidedError):
            history = _in_order_of_events(cluster)
            cluster.invariants.run_check(lambda: check_linearizable(history, cluster.machine))
            left_out.remove(LINEARIZABLE)
    return [name for name in NAMES if name not in left_out]


def _in_order_of_events(cluster: SimulatedCluster) -> list[Operation]:
    """
    Return the clients' history, with trace indexes as times.

    With manual delivery no virtual time passes, so all calls would seem to overlap.
    """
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
