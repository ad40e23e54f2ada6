"""
Corrects a trace for display: the order of votes and their consequences, and the length of leases.

A server reports the start of a lease before it changes its timers. A buggy server may then restart
the timer, and trust the lease for longer than it reported.
"""

from collections.abc import Sequence
from dataclasses import replace

from multipaxos.instruments.diagram.index import TRIGGERS
from multipaxos.trace import TraceEvent

CHECKED = ("chosen", "violated")
VOTES = ("promised", "accepted")


def votes_first(events: Sequence[TraceEvent]) -> list[TraceEvent]:
    """
    Move each verdict after the vote that causes it.

    An engine inspects a disk as soon as it is written, so it reports a choice before the server
    reports its acceptance.
    """
    ordered: list[TraceEvent] = []
    verdicts: list[TraceEvent] = []
    for event in events:
        if event.kind in CHECKED and (verdicts or (ordered and ordered[-1].kind == "saved")):
            verdicts.append(event)
            continue
        if verdicts and not (event.kind in VOTES and event.server == ordered[-1].server):
            ordered += verdicts
            verdicts = []
        ordered.append(event)
    return ordered + verdicts


def with_what_is_trusted(events: Sequence[TraceEvent]) -> list[TraceEvent]:
    """Return *events*, extending each lease whose timer was restarted."""
    shown = list(events)
    began: dict[str, int] = {}
    rates: dict[str, float] = {}
    for place, event in enumerate(events):
        fields = event.fields
        if event.kind == "clock rate":
            rates[event.server] = fields["rate"]
        elif event.kind in TRIGGERS:
            began.pop(event.server, None)
        elif event.kind == "lease began":
            began[event.server] = place
        elif event.kind == "timer set" and event.server in began:
            lease = shown[began[event.server]]
            if lease.fields["lease"] == fields["timer"]:
                until = event.seconds + fields["after"] / (rates.get(event.server) or 1.0)
                turned = {"from": event.seconds, "until": until, "seconds": fields["after"]}
                shown[began[event.server]] = replace(lease, fields={**lease.fields, **turned})
    return shown
