"""Describe a failing run of a student's solution in a few sentences, in the exercises' terms."""

from collections.abc import Sequence
from dataclasses import dataclass

from typing_extensions import override

from multipaxos.instruments.invariants import names
from multipaxos.instruments.invariants.quorums import format_names
from multipaxos.trace import TraceEvent
from multipaxos.trace.descriptions.values import describe_link

STEPS_MAX = 9


@dataclass(slots=True)
class _Step:
    """A sentence: the *servers* that act alike, a *verb* in the plural, and the *rest*."""

    servers: list[str]
    verb: str
    rest: str

    @override
    def __str__(self) -> str:
        verb = self.verb if len(self.servers) > 1 else f"{self.verb}s"
        return f"{format_names(self.servers)} {verb} {self.rest}."


def narrate_votes(events: Sequence[TraceEvent]) -> list[str]:
    """Return who promised and accepted what in *events*, merging consecutive equal votes."""
    steps: list[_Step] = []
    chosen: list[str] = []
    narrated_choices = 0
    for event in events:
        if event.kind == "chosen":  # It comes just before the acceptance that completes it.
            chosen.append(_format_value(event.fields["value"]))
        step = _event_to_step(event, chosen)
        if step is None:
            continue
        if steps and (steps[-1].verb, steps[-1].rest) == (step.verb, step.rest):
            step.servers = list(dict.fromkeys(steps.pop().servers + step.servers))
        if step.verb == "accept" and narrated_choices < len(chosen):
            step.rest += f", so {chosen[-1]} is chosen"
            narrated_choices = len(chosen)
        steps.append(step)
    return _keep_last_steps([*map(str, steps), *_describe_unsaved_reply(events)])


def narrate_script(commands: Sequence[str]) -> list[str]:
    """Return the comments of a simulator scenario, which say what its *commands* do."""
    return _keep_last_steps([line.lstrip("# ") for line in commands if line.startswith("#")])


def _event_to_step(event: TraceEvent, chosen: Sequence[str]) -> _Step | None:
    fields = event.fields
    match event.kind:
        case "promised":
            verb = "promise"
            rest = fields["proposal_id"]
        case "accepted":
            verb = "accept"
            rest = f"{_format_value(fields['value'])} under {fields['proposal_id']}"
        case "resolved" if _format_value(fields["link"]) not in chosen:
            # The server believes that a value is chosen, but no quorum has accepted it.
            verb = "declare"
            rest = f"{_format_value(fields['link'])} chosen"
        case "crashed":
            verb = "restart"
            rest = "after a power cut"
        case _:
            return None
    return _Step([event.server], verb, rest)


def _describe_unsaved_reply(events: Sequence[TraceEvent]) -> list[str]:
    """Return the last step of a run that ends with an answer which is not saved."""
    violations = [event.fields["name"] for event in events if event.kind == "violated"]
    voters = [event.server for event in events if event.kind in ("promised", "accepted")]
    if violations[-1:] != [names.SAVED_BEFORE_SENT] or not voters:
        return []
    return [f"{voters[-1]} tells the others, although it has not saved that."]


def _format_value(value: object) -> str:
    return describe_link(value).strip('"')


def _keep_last_steps(steps: list[str]) -> list[str]:
    """Omit the first steps of a long run: the end matters most."""
    return steps if len(steps) <= STEPS_MAX else ["...", *steps[1 - STEPS_MAX :]]
