"""
Simulates network faults between servers, for experiments and tests.

This layer exists only if it was requested at start-up; otherwise messages are sent directly. It is
controlled through standard input, so only the server's parent process can change the faults.
Each line is a JSON object, such as ``{"blocked": [["A", "B"]], "loss": 0.1, "delay_seconds": 1}``.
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
INJECTED_LOSS = "loss on purpose"
INJECTED_PARTITION = "partition on purpose"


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

    def to_dict(self) -> dict[str, object]:
        """Return the faults as JSON-compatible data."""
        return {
            "blocked": [list(pair) for pair in sorted(self.blocked)],
            "loss": self.loss,
            "delay_seconds": self.delay_seconds,
        }


def parse_faults(line: str | bytes, servers: Collection[str]) -> NetworkFaults:
    """
    Parse *line*, a JSON object that describes faults; raise FaultLineError if it is invalid.

    The object has the form that :meth:`NetworkFaults.to_dict` returns.
    """
    try:
        decoded = json.loads(line)
    except (ValueError, RecursionError) as error:
        raise FaultLineError("each line must be a JSON object") from error
    return faults_from_json(decoded, servers)


def faults_from_json(decoded: Any, servers: Collection[str]) -> NetworkFaults:
    """Convert a *decoded* JSON object to faults. Raises FaultLineError if it is invalid."""
    if not (isinstance(decoded, dict) and decoded.keys() <= FIELDS):
        raise FaultLineError(f"the object may only have {', '.join(sorted(FIELDS))}")
    return NetworkFaults(
        blocked=_parse_pairs(decoded.get("blocked", []), servers),
        loss=_parse_number(decoded.get("loss", 0.0), "loss", maximum=1.0),
        delay_seconds=_parse_number(
            decoded.get("delay_seconds", 0.0), "delay_seconds", DELAY_SECONDS_MAX
        ),
    )


def _parse_pairs(decoded: Any, servers: Collection[str]) -> frozenset[tuple[str, str]]:
    if not (isinstance(decoded, list) and all(_is_pair(pair, servers) for pair in decoded)):
        raise FaultLineError(f"blocked must be a list of pairs of the servers {', '.join(servers)}")
    return frozenset((sender, receiver) for sender, receiver in decoded)


def _is_pair(pair: Any, servers: Collection[str]) -> bool:
    match pair:
        case [str() as sender, str() as receiver]:
            return sender != receiver and sender in servers and receiver in servers
        case _:
            return False


def _parse_number(decoded: Any, name: str, maximum: float) -> float:
    is_number = isinstance(decoded, int | float) and not isinstance(decoded, bool)
    if not (is_number and isfinite(decoded) and 0 <= decoded <= maximum):
        raise FaultLineError(f"{name} must be a number from 0 to {maximum:g}")
    return float(decoded)


@dataclass(eq=False)
class FaultyMessenger:
    """
    Wraps *messenger*, which sends to the other servers, and drops or delays its messages.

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
            self.on_lost(envelope, INJECTED_PARTITION)
        elif faults.loss and self.rng.random() < faults.loss:
            self.on_lost(envelope, INJECTED_LOSS)
        elif faults.delay_seconds:
            self.call_later(faults.delay_seconds, partial(self.messenger.send, envelope))
        else:
            self.messenger.send(envelope)
