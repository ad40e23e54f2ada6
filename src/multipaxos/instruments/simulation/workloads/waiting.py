"""What Redis clients ask for: they push and publish, wait for elements, and subscribe."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from math import inf
from random import Random

from multipaxos.instruments.simulation.workloads.schedule import Request
from multipaxos.machines.pipelines import commands_of, pack
from multipaxos.machines.state_machine import Command

QUEUES, SCHEDULE, CHANNELS = ("q1", "q2"), "z", ("c1", "c2")

TIMEOUTS = ("0", "0", "0.05", "0.5")
PATIENCES = (0.3, 2.0, inf, inf)
"""The seconds after which a waiter or a subscriber leaves."""
HASTY = 0.3
"""The share of waiters that leave just after the next push, while their pop may be under way."""
POP_SECONDS_MAX = 0.012

LAST_WAITS = (("PSUBSCRIBE", "c*"), ("BLPOP", *QUEUES, "0"))
"""What new clients ask at every endpoint when the faults end."""


def with_waiting(requests: Sequence[Request], seed: int) -> Iterator[Request]:
    """Give *requests* the commands and the patience of Redis clients."""
    rng = Random(f"{seed}/waiting")
    drawn = [replace(each, command=_draw_command(rng, each.number)) for each in requests]
    for place, request in enumerate(drawn):
        patience_seconds = rng.choice(PATIENCES)
        if request.command[0].startswith("B") and rng.random() < HASTY:
            pushed_at = next((each.at for each in drawn[place:] if _pushes(each.command)), inf)
            patience_seconds = pushed_at - request.at + POP_SECONDS_MAX * rng.random()
        yield replace(request, patience_seconds=patience_seconds)


def feast(number: int, waiters: int) -> Command:
    """Return the *number*-th write that has enough for so many *waiters*, and for each channel."""
    names = [f"last{number}.{count}" for count in range(2 * waiters + 1)]
    pushes = [_push(key, [f"{name}.{key}" for name in names]) for key in (*QUEUES, SCHEDULE)]
    messages = [("PUBLISH", channel, f"last{number}.{channel}") for channel in CHANNELS]
    return pack([*pushes, *messages], reads=False)


def _draw_command(rng: Random, number: int) -> Command:
    queue, channel, timeout = rng.choice(QUEUES), rng.choice(CHANNELS), rng.choice(TIMEOUTS)
    key = rng.choice((queue, queue, SCHEDULE))
    push = _push(key, [f"{number}.{count}" for count in range(rng.choice((1, 1, 2)))])
    publish = "PUBLISH", channel, f"m{number}"
    waits = (
        ("BLPOP", *QUEUES, timeout),
        ("BRPOP", queue, timeout),
        ("BLMOVE", queue, "moved", "LEFT", "RIGHT", timeout),
        ("BLMPOP", timeout, "1", queue, "LEFT", "COUNT", "2"),
        ("BZPOPMIN", SCHEDULE, timeout),
        ("BZMPOP", timeout, "1", SCHEDULE, "MAX"),
    )
    both = pack([push, publish, (*publish[:2], f"m{number}.2")], reads=False)
    subscribe = rng.choice((("SUBSCRIBE", channel), ("PSUBSCRIBE", "c*")))
    return rng.choice((*waits, push, push, both, publish, publish, publish, subscribe))


def _push(key: str, names: Sequence[str]) -> Command:
    if key == SCHEDULE:
        return ("ZADD", key, *(word for name in names for word in ("1", f"e:{name}")))
    return ("RPUSH", key, *(f"e:{name}" for name in names))


def _pushes(request: Command) -> bool:
    return commands_of(request)[0][0] in ("RPUSH", "ZADD")
