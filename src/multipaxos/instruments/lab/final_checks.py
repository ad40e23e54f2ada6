"""Check that the clients' calls in a finished simulation are linearizable."""

import math
from contextlib import suppress
from dataclasses import replace

from multipaxos.instruments.invariants.linearizability import (
    Operation,
    UndecidedError,
    check_linearizable,
)
from multipaxos.instruments.invariants.names import (
    INVARIANT_NAMES,
    LINEARIZABLE,
    PROGRESS,
    STEPS_ALLOWED,
)
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.workloads.clients import client_history

CALLS_MAX = 60
"""Maximum calls to check; the search could take too long for more."""


def check_finished_run(cluster: SimulatedCluster) -> list[str]:
    """Check linearizability if feasible. Return the names of all invariants checked in the run."""
    unchecked = {PROGRESS, LINEARIZABLE}  # A finite run cannot show liveness.
    if cluster.audit is None:  # The checks of the servers' internal state were turned off.
        unchecked.add(STEPS_ALLOWED)  # That each step follows the formal specification.
    if len(cluster.calls) <= CALLS_MAX:
        with suppress(UndecidedError):
            history = _history_in_trace_order(cluster)
            cluster.invariants.run_check(lambda: check_linearizable(history, cluster.machine))
            unchecked.remove(LINEARIZABLE)
    return [name for name in INVARIANT_NAMES if name not in unchecked]


def _history_in_trace_order(cluster: SimulatedCluster) -> list[Operation]:
    """
    Return the clients' history, with trace indexes as times.

    If a scripted scenario delivers each message by hand, no virtual time passes, so all calls would
    seem to overlap.
    """
    call_indexes: dict[object, float] = {}
    return_indexes: dict[object, float] = {}
    for event_index, event in enumerate(cluster.trace.events):
        if event.kind == "called":
            call_indexes.setdefault(event.fields["request"], event_index)
        elif event.kind == "returned":
            return_indexes.setdefault(event.fields["request"], event_index)
    return [
        replace(
            operation,
            called_at=call_indexes[operation.name],
            returned_at=return_indexes.get(operation.name, math.inf),
        )
        for operation in client_history(cluster)
    ]
