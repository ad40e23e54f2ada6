"""Matches each message's arrival in a trace with its departure."""

import json
from collections import deque
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Any, NamedTuple, TypeAlias

from multipaxos.trace.events import TraceEvent


class Fate(StrEnum):
    """What happened to a message, as far as the trace shows."""

    DELIVERED = "delivered"
    DROPPED = "dropped"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True, kw_only=True)
class Transmission:
    """
    One copy of a message in transit.

    *sent* and *ended* are the trace positions of its departure and of its arrival or loss; None if
    unknown. *instance* is the Paxos instance. *again* marks a duplicate made by the network.
    """

    sender: str
    receiver: str
    instance: int | None
    message: Mapping[str, Any]
    sent: int | None
    ended: int | None
    fate: Fate
    again: bool = False


_MessageKey: TypeAlias = tuple[object, ...]


class _Departure(NamedTuple):
    event_index: int
    is_duplicate: bool


def match_messages(events: Iterable[TraceEvent]) -> list[Transmission]:
    """
    Return every copy of a message in *events*, in the order in which they ended.

    Copies that never ended come last, in order of departure. An arrival matches the departure with
    the same ``id``, or without ids the oldest with equal content. In merged traces, a departure may
    follow its arrival if their timestamps are equal.
    """
    in_flight: dict[_MessageKey, deque[_Departure]] = {}
    departures: dict[_MessageKey, int] = {}
    event_list = list(events)
    matched: list[Transmission] = []
    early_arrivals: dict[_MessageKey, tuple[float, int]] = {}
    for event_index, event in enumerate(event_list):
        match event.kind:
            case "sent":
                key = _message_key(event.fields)
                departures[key] = event_index
                seconds, match_index = early_arrivals.pop(key, (None, 0))
                if seconds == event.seconds:
                    matched[match_index] = replace(matched[match_index], sent=event_index)
                    continue
                in_flight.setdefault(key, deque()).append(
                    _Departure(event_index=event_index, is_duplicate=False)
                )
            case "duplicated":
                key = _message_key(event.fields)
                copy = _Departure(event_index=departures.get(key, event_index), is_duplicate=True)
                in_flight.setdefault(key, deque()).append(copy)
            case "delivered" | "dropped":
                key = _message_key(event.fields)
                waiting = in_flight.get(key)
                if not waiting:
                    early_arrivals[key] = (event.seconds, len(matched))
                departure = waiting.popleft() if waiting else None
                matched.append(_make_transmission(event, departure, ended=event_index))
    undelivered = sorted(copy for copies in in_flight.values() for copy in copies)
    matched += [
        _make_transmission(event_list[copy.event_index], copy, ended=None) for copy in undelivered
    ]
    return matched


def _make_transmission(
    event: TraceEvent, copy: _Departure | None, *, ended: int | None
) -> Transmission:
    fields = event.fields
    sent = None if copy is None else copy.event_index
    fate = Fate.UNKNOWN if ended is None else Fate(event.kind)
    return Transmission(
        sender=fields["sender"],
        receiver=fields["receiver"],
        instance=fields["instance"],
        message=fields["message"],
        sent=sent,
        ended=ended,
        fate=fate,
        again=copy is not None and copy.is_duplicate,
    )


def _message_key(fields: Mapping[str, object]) -> _MessageKey:
    if "id" in fields:
        return ("id", fields["id"])
    content = json.dumps([fields["message"], fields.get("chain", "")], sort_keys=True)
    return ("content", fields["sender"], fields["receiver"], fields["instance"], content)
