"""
Suggests which Paxos mistake made a user's program fail our fault injector, ``multipaxos attack``.

The program's messages are opaque, except ``accept``, which our Paxos course defines. But a shrunk
run has only the steps that its failure needs, so a suspicious delivery in it is a likely cause.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from multipaxos.instruments.attack.protocol import (
    AGREEMENT,
    LINEARIZABILITY,
    PROGRESS,
    Message,
    canonical_json,
)
from multipaxos.instruments.attack.run import AttackRun
from multipaxos.instruments.attack.run_diagram import message_label
from multipaxos.instruments.attack.steps import Action, ScheduleStep


@dataclass
class _NodeStep:
    """A *step* of one node, the *message* that it got from a node, if any, and what it did."""

    step: ScheduleStep
    message: Message | None
    restarts: int
    """How often the node had been restarted before."""
    outputs: list[Message] = field(default_factory=list)
    """What it sent to nodes, or reported as decided."""


def likely_cause(run: AttackRun) -> str | None:
    """Return the likely cause of the failure of *run*; None if its steps show none."""
    # Only runs in lockstep (deterministic, in virtual time) are shrunk.
    if run.violation is None or not run.is_lockstep:
        return None
    node_steps = _node_steps(run)
    causes: list[str] = []
    if run.setup.workload == "consensus":
        causes += _find_null_decision(node_steps)
    if run.violation.rule in (AGREEMENT, LINEARIZABILITY):
        causes = [
            *_find_double_counting(node_steps),
            *_find_reply_from_before_crash(node_steps, run),
            *_find_two_values_per_ballot(node_steps),
            *causes,
        ]
    elif run.violation.rule == PROGRESS:
        causes += _find_no_messages_sent(node_steps)
    else:
        return None
    return next(iter(causes), None)


def _node_steps(run: AttackRun) -> list[_NodeStep]:
    node_steps: list[_NodeStep] = []
    nodes = run.setup.names
    restarts = dict.fromkeys(nodes, 0)
    for event in run.events:
        message = event.message
        if event.kind == "step" and event.step is not None:
            if event.step.action is Action.RESTART:
                restarts[event.node] += 1
            is_delivery = event.step.action in (Action.DELIVER, Action.REPEAT)
            is_from_node = is_delivery and message is not None and message.src in nodes
            peer_message = message if is_from_node else None
            node_steps.append(_NodeStep(event.step, peer_message, restarts[event.node]))
        is_output = event.kind == "output" and bool(node_steps)
        if is_output and message and (message.dest in nodes or message.kind == "decided"):
            node_steps[-1].outputs.append(message)
    return node_steps


def _find_double_counting(node_steps: Sequence[_NodeStep]) -> Iterator[str]:
    """Find a message that a node got twice while it was still waiting for a majority of them."""
    counts = defaultdict[tuple[str, int, str], set[tuple[str, str]]](set)
    for node_step in node_steps:
        message = node_step.message
        if message is None:
            continue
        counted = counts[message.dest, node_step.restarts, message.kind]
        vote = (message.src, canonical_json(message.body))
        if vote in counted:
            yield (
                f"{message.dest} got {message.src}'s '{message_label(message)}' twice, and seems "
                "to count it twice. Count servers, not messages: keep a set of the senders."
            )
        if node_step.outputs:
            counted.clear()  # The node had a majority, so acting on a duplicate is harmless.
        else:
            counted.add(vote)


def _find_reply_from_before_crash(node_steps: Sequence[_NodeStep], run: AttackRun) -> Iterator[str]:
    """Find a node that acted on the reply to a request that it had sent before a crash."""
    by_number = {node_step.step.number: node_step for node_step in node_steps}
    for index, node_step in enumerate(node_steps):
        if node_step.message is None:
            continue
        node = node_step.step.node
        reply_step = by_number.get(node_step.step.sent_in)  # The step that sent the message.
        if reply_step is None or reply_step.message is None:
            continue
        request_step = by_number.get(reply_step.step.sent_in)
        if request_step is None or request_step.step.node != node:
            continue
        # A learner may count votes of any age, but it then only reports a decision.
        has_acted = any(
            later.step.node == node
            and later.restarts == node_step.restarts
            and later.step.name == node_step.step.name  # The same kind of message.
            and any(output.dest in run.setup.names for output in later.outputs)
            for later in node_steps[index:]
        )
        is_unicast_reply = all(reply.dest == node for reply in reply_step.outputs)
        if request_step.restarts < node_step.restarts and has_acted and is_unicast_reply:
            sender = node_step.message.src
            label = message_label(node_step.message)
            yield (
                f"{node} seems to count {sender}'s '{label}', which answers what "
                f"{node} sent before its crash. After a restart, begin with a ballot above all "
                "earlier ones, and ignore the answers to any other ballot."
            )


def _find_two_values_per_ballot(node_steps: Sequence[_NodeStep]) -> Iterator[str]:
    """Find two ``accept`` messages that differ only in their value."""
    first_by_ballot: dict[str, tuple[_NodeStep, Message]] = {}
    outputs = ((step, output) for step in node_steps for output in step.outputs)
    for node_step, accept in outputs:
        if accept.kind != "accept" or not {"ballot", "value"} <= accept.body.keys():
            continue
        ballot_key = canonical_json(accept.body | {"value": None})
        earlier, first = first_by_ballot.setdefault(ballot_key, (node_step, accept))
        if canonical_json(first.body) == canonical_json(accept.body):
            continue
        if earlier.step.node != node_step.step.node:
            advice = "Give each server ballots that no other server uses."
        elif earlier.restarts != node_step.restarts:
            advice = "Save the last round, and begin above it after a restart."
        else:
            advice = "Choose the value once for each ballot, and ignore later promises."
        yield (
            f"{earlier.step.node} sent '{message_label(first)}', and {node_step.step.node} sent "
            f"'{message_label(accept)}'. A ballot must stand for one value. {advice}"
        )


def _find_no_messages_sent(node_steps: Sequence[_NodeStep]) -> Iterator[str]:
    if not any(node_step.outputs for node_step in node_steps):
        yield (
            "No server has sent a message to any server in this run. A server that gets a client's "
            "request must begin a round, by sending prepare to all servers."
        )


def _find_null_decision(node_steps: Sequence[_NodeStep]) -> Iterator[str]:
    for output in (output for node_step in node_steps for output in node_step.outputs):
        if output.kind == "decided" and output.body.get("value") is None:
            yield (
                f"{output.src} decided null, which no client proposed. Send accept only with a "
                "value: your own, or one that a promise has reported. Then report the value that "
                "a majority has accepted."
            )
