"""The fast path: the order of the links linearizes any history of a correct cluster."""

import math
from collections.abc import Sequence

from multipaxos.instruments.invariants.linearizability.operation import Operation, Status
from multipaxos.instruments.invariants.linearizability.stepping import fits, step
from multipaxos.machines.state_machine import State, StateMachine


def links_explain(operations: Sequence[Operation], machine: StateMachine, initial: State) -> bool:
    """
    Tell whether the links' order explains *operations*, beginning with *initial*.

    If this order fails, another may still succeed. A read follows the writes of its link. An
    unanswered request that is in no link is assumed not to have happened.
    """
    if any(o.link is None for o in operations if o.status is Status.OK):
        return False
    state = initial
    newest_call = -math.inf
    linked = [o for o in operations if o.link is not None]
    for operation in sorted(
        linked, key=lambda o: (o.link, machine.is_read(o.command), o.called_at)
    ):
        # No earlier operation in the order may have been called after this one took effect.
        if operation.known_at < newest_call:
            return False
        newest_call = max(newest_call, operation.called_at)
        state, result = step(machine, state, operation)
        if operation.status is Status.OK and not fits(operation, result):
            return False
    return True
