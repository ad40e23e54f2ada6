"""
Simulates network faults between servers, for experiments and tests.

This layer exists only if it was requested at start-up; otherwise messages are sent directly. It is
controlled through standard input, so only the server's parent process can change the faults.
"""

import json
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from functools import partial
from math import isfinite
from random import Random
from typing import Any

from multipaxos.chain.messages import Envelope
from multipaxos.errors import MultipaxosError
from multipaxos.runtime.ports import Messenger

LINE_BYTES_MAX = 65_536
DELAY_SECONDS_MAX = 60.0
FIELDS = frozenset({"blocked", "loss", "delay_seconds"})
LOST = "loss on purpose"
CUT_OFF = "partition on purpose"


class FaultLineError(MultipaxosError, ValueError):
    """A line of fault settings is invalid; the message says why."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkFaults:
    """
    The network faults to inject.

    *blocked* holds (sender, receiver) pairs. All messages from such a sender to its receiver are
    dropped. Each of the remaining messages is lost with probability *loss*. A message that is not
    lost is delayed by *delay_seconds*.
    """

    blocked: frozenset[tuple[str, str]] = frozenset()
    loss: float = 0.0
    delay_seconds: float = 0.0

    def plain(self) -> dict[str, object]:
        """Return the faults as JSON-compatible data."""
        return {
            "blocked": [list(pair) for pair in sorted(self.blocked)],
            "loss": self.loss,
            "delay_seconds": self.delay_seconds,
        }


def parse_faults(line: str | bytes, servers: Collection[str]) -> NetworkFaults:
    """
    Parse *line*, a JSON object that describes faults; raise FaultLineError if it is invalid.

    The object has the form that :meth:`NetworkFaults.plain` returns.
    """
    try:
        told = json.loads(line)
    except (ValueError, RecursionError) as error:
        raise FaultLineError("each line must be a JSON object") from error
    return faults_of(told, servers)


def faults_of(told: Any, servers: Collection[str]) -> NetworkFaults:
    """Convert *told*, a decoded JSON object, to faults. Raises FaultLineError if it is invalid."""
    if not (isinstance(told, dict) and told.keys() <= FIELDS):
        raise FaultLineError(f"the object may only have {', '.join(sorted(FIELDS))}")
    return NetworkFaults(
        blocked=_pairs(told.get("blocked", []), servers),
        loss=_number(told.get("loss", 0.0), "loss", 1.0),
        delay_seconds=_number(told.get("delay_seconds", 0.0), "delay_seconds", DELAY_SECONDS_MAX),
    )


def _pairs(told: Any, servers: Collection[str]) -> frozenset[tuple[str, str]]:
    if not (isinstance(told, list) and all(_is_pair(pair, servers) for pair in told)):
        raise FaultLineError(f"blocked must be a list of pairs of the servers {', '.join(servers)}")
    return frozenset((sender, receiver) for sender, receiver in told)


def _is_pair(pair: Any, servers: Collection[str]) -> bool:
    match pair:
        case [str() as sender, str() as receiver]:
            return sender != receiver and sender in servers and receiver in servers
        case _:
            return False


def _number(told: Any, name: str, most: float) -> float:
    is_number = isinstance(told, int | float) and not isinstance(told, bool)
    if not (is_number and isfinite(told) and 0 <= told <= most):
        raise FaultLineError(f"{name} must be a number from 0 to {most:g}")
    return float(told)


@dataclass(eq=False)
class FaultyMessenger:
    """
    Wraps *messenger*, and drops or delays its messages.

    *call_later* schedules delayed messages; *on_lost* receives each dropped message and the reason.
    """

    messenger: Messenger
    call_later: Callable[[float, Callable[[], None]], object]
    rng: Random
    on_lost: Callable[[Envelope, str], None]
    faults: NetworkFaults = field(default_factory=NetworkFaults)

    def send(self, envelope: Envelope) -> None:
        """Send *envelope*, now or later, or lose it."""
        faults = self.faults
        if (envelope.sender, envelope.receiver) in faults.blocked:
            self.on_lost(envelope, CUT_OFF)
        elif faults.loss and self.rng.random() < faults.loss:
            self.on_lost(envelope, LOST)
        elif faults.delay_seconds:
            self.call_later(faults.delay_seconds, partial(self.messenger.send, envelope))
        else:
            self.messenger.send(envelope)
