"""Bugs of one kind are looked for in the same way."""

from functools import partial

from multipaxos.instruments.bugs.bug import bug
from multipaxos.instruments.invariants.names import (
    LINEARIZABLE,
    ONE_READER,
    PROGRESS,
    SAVED_BEFORE_SENT,
)

QUICK = ("brevity", "group-commit")
"""These add many states, but no new way to win or lose a lease."""

of_saving = partial(bug, bounds={"writes": 1}, shortest={SAVED_BEFORE_SENT: (1, 2)})
of_leases = partial(
    bug,
    breaks=(ONE_READER, LINEARIZABLE),
    master=True,
    bounds={"writes": 0, "firings": 2},
    unexplored=QUICK,
)
of_progress = partial(
    bug,
    breaks=(PROGRESS,),
    not_explored="the explorer looks for bad states, but here the good state is never reached; "
    "multipaxos simulate waits for it.",
)
