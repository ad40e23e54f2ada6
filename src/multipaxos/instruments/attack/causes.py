"""
Names the likely cause of a failed run, where its steps show one.

Apart from the course's ``accept``, nothing here knows what the messages mean. But a shrunk run has
only the steps that its failure needs, so a suspicious delivery in it is probably to blame.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from multipaxos.instruments.attack.picture import label
from multipaxos.instruments.attack.protocol import (
    AGREEMENT,
    LINEARIZABILITY,
    PROGRESS,
    Message,
    canonical,
)
from multipaxos.instruments.attack.run import Run
from multipaxos.instruments.attack.steps import Action, ScheduleStep


@dataclass
class _Turn:
    """A *step* of one node, the *message* that it got from a node, if any, and what it did."""

    step: ScheduleStep
    message: Message | None
    life: int
    """How often the node had been restarted before."""
    outputs: list[Message] = field(default_factory=list)
    """What it sent to nodes, or reported as decided."""


def likely_cause(run: Run) -> str | None:
    """Return the likely cause of the failure of *run*; None if its steps show none."""
    if run.violation is None or not run.is_lockstep:
        return None
    turns = _turns(run)
    causes = [*_decided_null(turns)] if run.setup.workload == "consensus" else []
    if run.violation.rule in (AGREEMENT, LINEARIZABILITY):
        causes = [
            *_counted_twice(turns),
            *_answers_an_earlier_life(turns, run),
            *_two_values_for_a_ballot(turns),
            *causes,
        ]
    elif run.violation.rule == PROGRESS:
        causes += _sent_nothing(turns)
    else:
        return None
    return next(iter(causes), None)


def _turns(run: Run) -> list[_Turn]:
    turns: list[_Turn] = []
    nodes, lives = run.setup.names, dict.fromkeys(run.setup.names, 0)
    for event in run.events:
        message = event.message
        if event.kind == "step" and event.step is not None:
            lives[event.node] += event.step.action is Action.RESTART
            is_delivery = event.step.action in (Action.DELIVER, Action.REPEAT)
            is_of_node = is_delivery and message is not None and message.src in nodes
            turns.append(_Turn(event.step, message if is_of_node else None, lives[event.node]))
        is_output = event.kind == "output" and bool(turns)
        if is_output and message and (message.dest in nodes or message.kind == "decided"):
            turns[-1].outputs.append(message)
    return turns


def _counted_twice(turns: Sequence[_Turn]) -> Iterator[str]:
    """Find a message that a node got twice while it was still waiting for a majority of them."""
    counts = defaultdict[tuple[str, int, str], set[tuple[str, str]]](set)
    for turn in turns:
        if (message := turn.message) is not None:
            counted = counts[message.dest, turn.life, message.kind]
            seen = message.src, canonical(message.body)
            if seen in counted:
                yield (
                    f"{message.dest} got {message.src}'s '{label(message)}' twice, and seems to "
                    "count it twice. Count servers, not messages: keep a set of the senders."
                )
            if turn.outputs:
                counted.clear()  # It had a majority, so acting on a repetition would be no mistake.
            else:
                counted.add(seen)


def _answers_an_earlier_life(turns: Sequence[_Turn], run: Run) -> Iterator[str]:
    """Find an answer to what a node asked before its crash, on which the node then acted."""
    by_number = {turn.step.number: turn for turn in turns}
    for place, turn in enumerate(turns):
        answered = by_number.get(turn.step.sent_in) if turn.message else None
        asked = by_number.get(answered.step.sent_in) if answered and answered.message else None
        if not (turn.message and answered and asked and asked.step.node == turn.step.node):
            continue
        # A learner may count votes of any age, but it then only reports a decision.
        has_acted = any(
            (later.step.node, later.life, later.step.name)
            == (turn.step.node, turn.life, turn.step.name)
            and any(output.dest in run.setup.names for output in later.outputs)
            for later in turns[place:]
        )
        is_only_for_it = all(each.dest == turn.step.node for each in answered.outputs)
        if asked.life < turn.life and has_acted and is_only_for_it:
            node, sender = turn.step.node, turn.message.src
            yield (
                f"{node} seems to count {sender}'s '{label(turn.message)}', which answers what "
                f"{node} sent before its crash. After a restart, begin with a ballot above all "
                "earlier ones, and ignore the answers to any other ballot."
            )


def _two_values_for_a_ballot(turns: Sequence[_Turn]) -> Iterator[str]:
    """Find two ``accept`` messages that differ only in their value."""
    firsts: dict[str, tuple[_Turn, Message]] = {}
    for turn, accept in ((each, output) for each in turns for output in each.outputs):
        if accept.kind != "accept" or not {"ballot", "value"} <= accept.body.keys():
            continue
        earlier, first = firsts.setdefault(canonical(accept.body | {"value": None}), (turn, accept))
        if canonical(first.body) == canonical(accept.body):
            continue
        if earlier.step.node != turn.step.node:
            advice = "Give each server ballots that no other server uses."
        elif earlier.life != turn.life:
            advice = "Save the last round, and begin above it after a restart."
        else:
            advice = "Choose the value once for each ballot, and ignore later promises."
        yield (
            f"{earlier.step.node} sent '{label(first)}', and {turn.step.node} sent "
            f"'{label(accept)}'. A ballot must stand for one value. {advice}"
        )


def _sent_nothing(turns: Sequence[_Turn]) -> Iterator[str]:
    if not any(turn.outputs for turn in turns):
        yield (
            "No server has sent a message to any server in this run. A server that gets a client's "
            "request must begin a round, by sending prepare to all servers."
        )


def _decided_null(turns: Sequence[_Turn]) -> Iterator[str]:
    for output in (output for turn in turns for output in turn.outputs):
        if output.kind == "decided" and output.body.get("value") is None:
            yield (
                f"{output.src} decided null, which no client proposed. Send accept only with a "
                "value: your own, or one that a promise has reported. Then report the value that "
                "a majority has accepted."
            )
