"""
Correct a trace for display: the order of votes and their consequences, and the length of leases.

A server reports the start of a lease before it changes its timers. A buggy server may then restart
the timer, and trust the lease for longer than it reported.
"""

from collections.abc import Sequence
from dataclasses import replace

from multipaxos.instruments.diagram.index import STEP_START_EVENT_KINDS
from multipaxos.trace import TraceEvent

CHECKER_EVENT_KINDS = ("chosen", "violated")
VOTE_EVENT_KINDS = ("promised", "accepted")


def order_votes_first(events: Sequence[TraceEvent]) -> list[TraceEvent]:
    """
    Move each event of the invariant checker after the vote that causes it.

    The checker inspects a disk as soon as it is written, so it reports a chosen value before the
    server reports its acceptance.
    """
    ordered: list[TraceEvent] = []
    checker_events: list[TraceEvent] = []
    for event in events:
        follows_save = bool(ordered) and ordered[-1].kind == "saved"
        if event.kind in CHECKER_EVENT_KINDS and (checker_events or follows_save):
            checker_events.append(event)
            continue
        if checker_events:
            is_saved_vote = event.kind in VOTE_EVENT_KINDS and event.server == ordered[-1].server
            if not is_saved_vote:
                ordered += checker_events
                checker_events = []
        ordered.append(event)
    return ordered + checker_events


def extend_restarted_leases(events: Sequence[TraceEvent]) -> list[TraceEvent]:
    """Return *events*, extending each lease whose timer was restarted."""
    corrected = list(events)
    lease_start_indexes: dict[str, int] = {}
    clock_rates: dict[str, float] = {}
    for event_index, event in enumerate(events):
        fields = event.fields
        if event.kind == "clock rate":
            clock_rates[event.server] = fields["rate"]
        elif event.kind in STEP_START_EVENT_KINDS:
            lease_start_indexes.pop(event.server, None)
        elif event.kind == "lease began":
            lease_start_indexes[event.server] = event_index
        elif event.kind == "timer set" and event.server in lease_start_indexes:
            lease_index = lease_start_indexes[event.server]
            lease = corrected[lease_index]
            # A lease is identified by the name of the timer that ends it.
            if lease.fields["lease"] == fields["timer"]:
                clock_rate = clock_rates.get(event.server) or 1.0
                timer_seconds = fields["after"]
                until = event.seconds + timer_seconds / clock_rate
                new_times = {"from": event.seconds, "until": until, "seconds": timer_seconds}
                corrected[lease_index] = replace(lease, fields={**lease.fields, **new_times})
    return corrected
