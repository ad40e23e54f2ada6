"""
Convert a simulation or trace to the JSON that the web UI needs to draw, explain and change it.

The result is one object with these fields. Indexes refer to ``events``, and are ``null`` if there
is no such event.

- ``version``: the format's version
- ``title``: what the run is called
- ``script``: the simulator commands that produce this run; empty if there are none
- ``source``: ``script``, ``trace``, or ``live`` for a stretch of a running cluster
- ``servers``: their uids
- ``clients``: their names
- ``manual``: whether messages wait at its end to be delivered by hand
- ``events``: the trace, its header first
- ``preamble``: how many of the first events restate what happened before a ``live`` run; else 0
- ``said``: one sentence for each event
- ``values``: for each event its link, state, result or change of members, in brief, or ``null``
- ``why``: for each event the name of the protocol rule behind it and a paragraph, or ``null``
- ``rules``: the rules that are named, each with ``title``, ``text``, ``invariant``, ``paper``,
  ``file``, ``line`` and ``source``
- ``messages``: each copy of a message: ``id``, ``sender``, ``receiver``, ``kind``, ``proposal``,
  ``link`` and ``text``; the indexes ``sent`` and ``ended``; its ``fate`` (``delivered``,
  ``dropped`` or ``unknown``); whether it was ``refused``, the ``reason``, and whether it came
  ``again`` (as a duplicate); whether a script's cleanup command dropped it as irrelevant
  (``offstage``)
- ``marks``: for each script command other than a setting, the number of ``events`` after it,
  the ``command``, and its ``caption``
- ``first_move``: for a script that a user has changed by hand, the number of events before the
  first move; else ``null``
- ``last_move``: the number of events after the last move; from there on, only time passes
- ``decisions``: what was chosen: the index ``event``, ``link``, ``proposal``, ``value``,
  ``acceptors``, and the ``voters`` of that link
- ``proposals``: each proposal's first Accept: the index ``event``, ``link``, ``proposal``,
  ``proposer`` and ``value``; who had promised (``promised_by``), and their ``reports``; the
  ``choice`` of value (``free``, ``bound`` or ``unknown``; ``number one`` if the master skipped
  phase 1; ``broken`` if Paxos forbids it); the highest lower proposal that was accepted
  (``meets``); the acceptors that both proposals share (``witness``); and a ``text``
- ``violations``: what broke: the index ``event``, ``name``, ``link``, ``text``, and the ``servers``
  and ``proposals`` in conflict
- ``invariants``: all of them, each with its ``name``, its ``rule``, and the ``harm`` of breaking it
- ``judged``: the names of the invariants that were checked
- ``remarks``: what limits that check: which trace is missing, which last line was cut off
- ``end``: the ``time`` at the end, and the ``timers`` that run then
- ``totals``: ``messages``, ``lost``, ``rounds``, ``wasted_rounds``, ``decisions``, ``seconds``
- ``scenario``: for a bundled teaching example, its ``name``, ``number``, ``title``, ``why`` it
  matters, what to ``look`` at, a ``question`` and its ``answer``; else ``null``
"""

from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import Any, TypeAlias

from multipaxos.instruments.invariants.names import CONSEQUENCES, RULES
from multipaxos.instruments.lab.explain import explain
from multipaxos.instruments.lab.forking import events_after_last_move, events_before_first_move
from multipaxos.instruments.lab.script import CLEANUP_MARKER
from multipaxos.instruments.lab.script_runner import ScriptRun
from multipaxos.instruments.lab.trace_corrections import extend_restarted_leases, order_votes_first
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.trace import TraceEvent
from multipaxos.trace.descriptions.values import (
    brief_state,
    describe_decided,
    describe_reconfiguration,
    describe_result,
)
from multipaxos.trace.file import plain_event

FORMAT_VERSION = 4
"""The format's version. Increase it with every change that affects the page."""

RunJson: TypeAlias = dict[str, Any]


def script_run_to_json(script_run: ScriptRun) -> RunJson:
    """Return *script_run* as JSON data, with the final state of its stage (simulated cluster)."""
    stage = script_run.stage
    title = script_title(script_run.script)
    run = trace_to_json(
        stage.events, title=title, checked_invariants=script_run.checked_invariants, source="script"
    )
    in_flight = {stage.delivery.number(envelope) for envelope in stage.delivery.undelivered()}
    run["messages"] = [
        message
        for message in run["messages"]
        if message["ended"] is not None or message["id"] in in_flight
    ]
    cleanup_events = _cleanup_event_indexes(script_run)
    run["messages"] = [
        message | {"offstage": message["ended"] in cleanup_events} for message in run["messages"]
    ]
    return run | {
        "script": script_run.script,
        "manual": stage.cluster.is_manual,
        "marks": _command_boundaries(script_run),
        "first_move": events_before_first_move(script_run),
        "last_move": events_after_last_move(script_run),
        "end": {"time": stage.cluster.time.now, "timers": _running_timers(stage.cluster)},
    }


def trace_to_json(
    events: Sequence[TraceEvent],
    *,
    title: str,
    checked_invariants: Sequence[str] = (),
    remarks: Sequence[str] = (),
    source: str = "trace",
) -> RunJson:
    """
    Return a trace as a read-only run.

    *remarks* describe any limits on how *checked_invariants* were checked.
    """
    events = order_votes_first(events)
    header = next(event for event in events if event.kind == "trace")
    servers = header.fields["servers"]
    active_servers = [event.server for event in events if event.server]
    # The events "called" and "returned" are the start and the end of a client's request.
    clients = [str(event.fields["client"]) for event in events if event.kind == "called"]
    explained = explain(events).plain()
    return {
        "version": FORMAT_VERSION,
        "title": title,
        "script": "",
        "source": source,
        "servers": list(dict.fromkeys([*servers, *active_servers])),
        "clients": list(dict.fromkeys(clients)),
        "manual": False,
        "events": [plain_event(event) for event in extend_restarted_leases(events)],
        "preamble": 0,
        "values": [_describe_event_value(event) for event in events],
        "marks": [],
        "first_move": None,
        "last_move": len(events),
        "judged": list(checked_invariants),
        "remarks": list(remarks),
        "invariants": [
            {"name": name, "rule": rule, "harm": CONSEQUENCES[name]} for name, rule in RULES.items()
        ],
        "end": {"time": events[-1].seconds, "timers": {}},
        "totals": _totals(events, explained),
        "scenario": None,
        **explained,
    }


def script_title(script: str) -> str:
    """Return the first line of the comment at the top of *script*."""
    first_line = script.lstrip().partition("\n")[0]
    if first_line.startswith("#"):
        return first_line.lstrip("#").strip().rstrip(".")
    return "A run of your own"


def _describe_event_value(event: TraceEvent) -> str | None:
    fields = event.fields
    if event.kind == "called":
        return describe_reconfiguration([str(fields["operation"]).upper(), *fields["arguments"]])
    if event.kind == "returned":
        return describe_result(fields.get("result"))
    if event.kind == "caught up":
        return brief_state(fields["value"])
    is_decision = event.kind in ("resolved", "learned")
    value = fields["link"] if is_decision else _carried_value(fields)
    match value:
        case None:
            return None
        case {"type": "Founding"}:  # Link 0, which bootstraps the cluster.
            return "a new chain"
        case link:
            return describe_decided(link)


def _carried_value(fields: Mapping[str, Any]) -> object:
    holder = fields.get("message", fields)
    return holder.get("value", holder.get("accepted_value"))


def _command_boundaries(script_run: ScriptRun) -> list[Mapping[str, object]]:
    """Return where each command ended, excluding settings."""
    event_counts = {step.line: step.events for step in script_run.stage.steps_taken}
    return [
        {"events": event_counts[line_index], "command": line.command, "caption": line.caption}
        for line_index, line in enumerate(script_run.lines)
        if line_index in event_counts
    ]


def _cleanup_event_indexes(script_run: ScriptRun) -> set[int]:
    """Return the indexes of the events that cleanup commands caused."""
    source_lines = script_run.script.splitlines()
    indexes: set[int] = set()
    for previous, step in pairwise(script_run.stage.steps_taken):
        line_number = script_run.lines[step.line].number
        if source_lines[line_number - 1].endswith(CLEANUP_MARKER):
            indexes.update(range(previous.events, step.events))
    return indexes


def _running_timers(cluster: SimulatedCluster) -> dict[str, list[str]]:
    """Return each server's running timers, which the user may fire."""
    return {
        server.uid: [
            timer.value
            for timer in server.known_timers
            if server.driver is not None and server.driver.seconds_left(timer) > 0
        ]
        for server in cluster.servers.values()
    }


def _totals(events: Sequence[TraceEvent], explained: Mapping[str, Any]) -> dict[str, object]:
    """Return the counts by which two runs are compared."""
    sent: list[Any] = [event.fields for event in events if event.kind == "sent"]
    rounds = {
        (fields["instance"], fields["message"]["proposal_id"])
        for fields in sent
        if fields["message"]["type"] in ("Prepare", "Accept")
    }
    successful_rounds = {
        (decision["link"], decision["proposal"]) for decision in explained["decisions"]
    }
    return {
        "messages": len(sent),
        "lost": sum(event.kind == "dropped" for event in events),
        "rounds": len(rounds),
        "wasted_rounds": len(rounds - successful_rounds),
        "decisions": len({decision["link"] for decision in explained["decisions"]}),
        "seconds": round(events[-1].seconds - events[0].seconds, 6),
    }
