"""
The schedule of a simulated operator's *steps*: administrative tasks, such as adding a member.

Like the faults, the steps are generated from the seed before the run begins.
"""

from dataclasses import dataclass
from enum import StrEnum
from itertools import count
from random import Random

FIRST_STEP_NUMBER = 2_000_001
"""
The number of the first step. It is above that of any fault, because the simulator's option
--keep-faults, which replays only part of a run, selects both faults and steps by number.
"""

MEAN_INTERVAL_SECONDS = 2.0
"""The average number of seconds between the scheduled times of two consecutive steps."""

INCLUDE_KIND_PROBABILITY = 0.7
"""The probability that a run includes any given kind of step."""


class StepKind(StrEnum):
    """What an operator does. ``Runbook`` has a method of the same name for each kind."""

    GROW = "grow"  # Add members.
    REMOVE = "remove"
    REPLACE = "replace"
    MOVE = "move"  # Give a member another address.
    CONFIGURE = "configure"  # Update the peers in one server's configuration file.
    STOP = "stop"
    START = "start"
    RESTART = "restart"
    LOAD = "load"  # Make many writes while one server is down.
    LARGE_VALUES = "large values"
    WIPE = "wipe"  # Erase a server's disk.
    BACK_UP = "back up"
    RESTORE = "restore"
    RECOVER = "recover"  # Force a new cluster after the loss of a quorum.
    RETURN = "return"  # Restart servers that have missed a recovery or a restore.
    MAJORITY = "majority"  # Check that a bare majority can write.
    HAND_OVER = "hand over"  # Transfer the mastership.
    DRILL = "drill"  # Restore a backup as a clone beside the running cluster.
    RECOVER_TWICE = "recover twice"
    OLD_USERS = "old users"  # Deploy an outdated file of user accounts.


WEIGHTS = dict.fromkeys(StepKind, 1) | {
    StepKind.GROW: 3,
    StepKind.MOVE: 2,
    StepKind.STOP: 2,
    StepKind.LOAD: 2,
    StepKind.WIPE: 2,
    StepKind.MAJORITY: 2,
    StepKind.HAND_OVER: 2,
}
ALWAYS_INCLUDED = (StepKind.GROW, StepKind.MAJORITY)


@dataclass(frozen=True, slots=True, kw_only=True)
class OperatorStep:
    """One step. *at* is its earliest time, and *seed* decides its details."""

    number: int
    at: float
    kind: StepKind
    seed: int


def generate_steps(seed: int, seconds: float) -> tuple[OperatorStep, ...]:
    """
    Return the steps for a run that is *seconds* seconds long.

    A longer run with the same *seed* begins with the same steps.
    """
    rng = Random(f"{seed}/steps")
    kinds = [
        kind
        for kind in StepKind
        if rng.random() < INCLUDE_KIND_PROBABILITY or kind in ALWAYS_INCLUDED
    ]
    weights = [WEIGHTS[kind] for kind in kinds]
    steps: list[OperatorStep] = []
    at = 0.0
    for number in count(FIRST_STEP_NUMBER):
        at += 2 * MEAN_INTERVAL_SECONDS * rng.random()
        if at >= seconds:
            break
        if steps:
            (kind,) = rng.choices(kinds, weights)
        else:
            # The first step always grows the cluster. A small cluster needs every one of its
            # servers, so most other steps would be skipped.
            kind = StepKind.GROW
        steps.append(OperatorStep(number=number, at=at, kind=kind, seed=rng.getrandbits(32)))
    return tuple(steps)
