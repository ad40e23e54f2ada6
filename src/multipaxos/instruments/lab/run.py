"""
A run as plain data: all that a page needs to draw, explain and change it.

The page gets it, and a saved HTML file holds it, as one JSON object with these fields. A place is
an index into ``events``; ``null`` stands where there is none.

- ``version``: the version of this form
- ``title``: what the run is called
- ``script``: the script; empty if none gives this run
- ``source``: ``script``, ``trace``, or ``live`` for a stretch of a running cluster
- ``servers``: their uids
- ``clients``: their names
- ``manual``: whether messages wait at its end to be delivered by hand
- ``events``: the trace, its header first
- ``said``: one sentence for each event
- ``values``: for each event its link, state, result or change of members, in brief, or ``null``
- ``why``: for each event the name of its rule and a paragraph, or ``null``
- ``rules``: the rules that are named, each with ``title``, ``text``, ``invariant``, ``paper``,
  ``file``, ``line`` and ``source``
- ``messages``: each copy of a message: ``id``, ``sender``, ``receiver``, ``kind``, ``proposal``,
  ``link`` and ``text``; the places ``sent`` and ``ended``; its ``fate`` (``delivered``, ``dropped``
  or ``unknown``); whether it was ``refused``, the ``reason``, and whether it came ``again``;
  in a script's run, whether it was lost ``offstage``, by a command that only tidies up
- ``marks``: after each command of the script that is no setting, how many ``events`` there were,
  the ``command``, and its ``caption``
- ``decisions``: what was chosen: the place ``event``, ``link``, ``proposal``, ``value``,
  ``acceptors``, and the ``voters`` of that link
- ``proposals``: each Accept that was asked for: the place ``event``, ``link``, ``proposal``,
  ``proposer`` and ``value``; who ``promised_by`` then, and the ``reports`` in these promises; the
  ``choice`` (``free``, ``bound``, ``number one`` or ``unknown``; ``broken`` if it is against the
  rules); the highest lower proposal that anybody had accepted, which it ``meets``; the ``witness``
  that accepted that one and promised this; and a ``text``
- ``violations``: what broke: the place ``event``, ``name``, ``link``, ``text``, and the ``servers``
  and ``proposals`` in conflict
- ``invariants``: all of them, each with its ``name``, its ``rule``, and the ``harm`` of breaking it
- ``judged``: the names of those that were checked
- ``remarks``: what limits that check: which trace is missing, which last line was cut off
- ``end``: the ``time`` at the end, and the ``timers`` that run then
- ``totals``: ``messages``, ``lost``, ``rounds``, ``wasted_rounds``, ``decisions``, ``seconds``
- ``scenario``: of a scenario its ``name``, ``number``, ``title``, ``why``, ``look``, ``question``
  and ``answer``; else ``null``
"""

from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import Any, TypeAlias

from multipaxos.instruments.invariants.names import HARMS, RULES
from multipaxos.instruments.lab.corrections import votes_first, with_what_is_trusted
from multipaxos.instruments.lab.explain import explain
from multipaxos.instruments.lab.play import Played
from multipaxos.instruments.lab.script import OFFSTAGE
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.trace import TraceEvent
from multipaxos.trace.file import plain_event
from multipaxos.trace.words.values import decided, describe_change, describe_result, state

VERSION = 2
"""The format's version. Increase it with every change that affects the page."""

Run: TypeAlias = dict[str, Any]


def run_of(played: Played) -> Run:
    """Return the run of the script in *played*."""
    stage = played.stage
    title = title_of(played.script)
    run = run_of_trace(stage.events, title=title, judged=played.judged, source="script")
    under_way = {stage.delivery.number(envelope) for envelope in stage.delivery.on_their_way()}
    run["messages"] = [m for m in run["messages"] if m["ended"] is not None or m["id"] in under_way]
    offstage = _offstage(played)
    run["messages"] = [m | {"offstage": m["ended"] in offstage} for m in run["messages"]]
    return run | {
        "script": played.script,
        "manual": stage.cluster.is_manual,
        "marks": _marks(played),
        "end": {"time": stage.cluster.time.now, "timers": _running(stage.cluster)},
    }


def run_of_trace(
    events: Sequence[TraceEvent],
    *,
    title: str,
    judged: Sequence[str] = (),
    remarks: Sequence[str] = (),
    source: str = "trace",
) -> Run:
    """
    Return a trace as a read-only run.

    *judged* names the invariants that were checked, and *remarks* the limits of that check.
    """
    events = votes_first(events)
    header = next(event for event in events if event.kind == "trace")
    servers = header.fields["servers"]
    names = [event.server for event in events if event.server]
    calls = [str(event.fields["client"]) for event in events if event.kind == "called"]
    explained = explain(events).plain()
    return {
        "version": VERSION,
        "title": title,
        "script": "",
        "source": source,
        "servers": list(dict.fromkeys([*servers, *names])),
        "clients": list(dict.fromkeys(calls)),
        "manual": False,
        "events": [plain_event(event) for event in with_what_is_trusted(events)],
        "values": [_value_in(event) for event in events],
        "marks": [],
        "judged": list(judged),
        "remarks": list(remarks),
        "invariants": [
            {"name": name, "rule": rule, "harm": HARMS[name]} for name, rule in RULES.items()
        ],
        "end": {"time": events[-1].seconds, "timers": {}},
        "totals": _totals(events, explained),
        "scenario": None,
        **explained,
    }


def title_of(script: str) -> str:
    """Return the first line of the comment at the top of *script*."""
    first = script.lstrip().partition("\n")[0]
    return first.lstrip("#").strip().rstrip(".") if first.startswith("#") else "A run of your own"


def _value_in(event: TraceEvent) -> str | None:
    fields = event.fields
    if event.kind == "called":
        return describe_change([str(fields["operation"]).upper(), *fields["arguments"]])
    if event.kind == "returned":
        return describe_result(fields.get("result"))
    if event.kind == "caught up":
        return state(fields["value"])
    match fields["link"] if event.kind in ("resolved", "learned") else _link_in(fields):
        case None:
            return None
        case {"type": "Founding"}:
            return "a new chain"
        case link:
            return decided(link)


def _link_in(fields: Mapping[str, Any]) -> object:
    holder = fields.get("message", fields)
    return holder.get("value", holder.get("accepted_value"))


def _marks(played: Played) -> list[Mapping[str, object]]:
    """Return where each command ended, excluding settings."""
    ends = {step.line: step.events for step in played.stage.steps_taken}
    return [
        {"events": ends[place], "command": line.command, "caption": line.caption}
        for place, line in enumerate(played.lines)
        if place in ends
    ]


def _offstage(played: Played) -> set[int]:
    """Return the places of the events of the commands that only tidy up."""
    texts = played.script.splitlines()
    return {
        place
        for before, step in pairwise(played.stage.steps_taken)
        if texts[played.lines[step.line].number - 1].endswith(OFFSTAGE)
        for place in range(before.events, step.events)
    }


def _running(cluster: SimulatedCluster) -> dict[str, list[str]]:
    """Return the timers that run, by server: those that may be fired."""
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
    won = {(decision["link"], decision["proposal"]) for decision in explained["decisions"]}
    return {
        "messages": len(sent),
        "lost": sum(event.kind == "dropped" for event in events),
        "rounds": len(rounds),
        "wasted_rounds": len(rounds - won),
        "decisions": len({decision["link"] for decision in explained["decisions"]}),
        "seconds": round(events[-1].seconds - events[0].seconds, 6),
    }
