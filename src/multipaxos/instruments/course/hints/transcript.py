"""
Reads a run as the course's Paxos: who sent what in which step, and for which slot and ballot.

The course names the four messages, but not their fields. So a ``promise`` or an ``accepted`` gets
its slot, ballot and value from the message that it answers.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

from typing_extensions import override

from multipaxos.instruments.attack.protocol import HARNESS_NAME, Body, Message
from multipaxos.instruments.attack.run import AttackRun
from multipaxos.instruments.attack.run_diagram import format_compact, message_label
from multipaxos.instruments.attack.steps import Action, PacketID
from multipaxos.trace import printable
from multipaxos.trace.descriptions.values import join_with_and

ANSWERS = {"prepare": "promise", "accept": "accepted"}
PAXOS_KINDS = (*ANSWERS, *ANSWERS.values())
VALUE_LENGTH_MAX = 80
KINDS_LISTED_MAX = 8


class UnreadableError(Exception):
    """The messages are not the course's; the text says how they differ."""


@dataclass(eq=False)
class Step:
    """One event at one server, and what the server printed in it."""

    index: int
    node: str
    action: Action | None
    """None at the server's first start."""
    at: float
    restarts: int
    """How often the server had been restarted."""
    received: "Sent | None" = None
    request: Message | None = None
    outputs: list["Sent"] = field(default_factory=list)
    is_interrupted: bool = False
    """Whether the server crashed in the middle of this event."""

    @property
    def saved_values(self) -> list[Any]:
        """The values that the server saved in this event."""
        messages = (sent.message for sent in self.outputs if sent.kind == "save")
        return [message.body["value"] for message in messages if message.dest == HARNESS_NAME]


@dataclass(eq=False)
class Sent:
    """A message that a server printed. Only those of Paxos have a slot, a ballot and a value."""

    message: Message
    step: Step
    arrivals: list[Step] = field(default_factory=list)
    slot: int = 0
    ballot: Any = None
    value: Any = None

    @property
    def kind(self) -> str:
        """The type of the message."""
        return self.message.kind

    @property
    def sender(self) -> str:
        """The server that printed it."""
        return self.step.node

    @override
    def __str__(self) -> str:
        return quote(self.message)


class Transcript:
    """The steps and messages of a run in lockstep."""

    def __init__(self, run: AttackRun) -> None:
        self.setup = run.setup
        self.rule = run.violation.rule if run.violation else None
        self.majority = run.setup.nodes // 2 + 1
        self.steps: list[Step] = []
        self.down: set[str] = set()
        """The servers that are down at the end."""
        self.fault_free_at = 0.0
        self.value_field = ""
        """The field of ``accept`` that holds the value."""
        self._read_events(run)
        self.outputs = [sent for step in self.steps for sent in step.outputs]
        self.between_servers = [
            sent for sent in self.outputs if sent.message.dest in run.setup.names
        ]

    def _read_events(self, run: AttackRun) -> None:
        restarts = dict.fromkeys(run.setup.names, 0)
        packets: dict[PacketID, Sent] = {}
        self.steps = [Step(index, name, None, 0.0, 0) for index, name in enumerate(restarts)]
        latest = {step.node: step for step in self.steps}
        for event in run.events:
            action = event.step.action if event.step and event.kind == "step" else None
            if event.kind == "calm":
                self.fault_free_at = event.at
            elif event.kind == "cut" or action is Action.CRASH:
                self.down.add(event.node)
                latest[event.node].is_interrupted = event.kind == "cut"
            elif event.kind == "output" and event.message and event.node in latest:
                sent = Sent(event.message, latest[event.node])
                sent.step.outputs.append(sent)
                if event.step:
                    packets[event.step.packet_id] = sent
            elif event.step and action not in (None, Action.LOSE):
                self.down.discard(event.node)
                restarts[event.node] += action is Action.RESTART
                step = Step(len(self.steps), event.node, action, event.at, restarts[event.node])
                step.request = event.message if action is Action.REQUEST else None
                step.received = packets.get(event.step.packet_id)
                if step.received:
                    step.received.arrivals.append(step)
                self.steps.append(step)
                latest[event.node] = step

    def read_paxos(self) -> None:
        """Give the messages of Paxos their slot, ballot and value. Raises UnreadableError."""
        if not self.between_servers:
            return
        prepares = self.sent("prepare")
        others = {sent.kind for sent in self.between_servers} - {*PAXOS_KINDS}
        if not prepares and others:
            raise UnreadableError(
                f"No server sent prepare. {self.count_messages()} Hints need the course's names."
            )
        ballot_field = _field_name(prepares[0], ["ballot"]) if prepares else "ballot"
        for sent in self.between_servers:
            if sent.kind in ANSWERS:
                self._read_request(sent, ballot_field)
        for sent in self.between_servers:
            if sent.kind in ANSWERS.values():
                self._read_answer(sent, ballot_field)
        shapes = {_shape(sent.ballot) for sent in self.sent(*ANSWERS)}
        if len(shapes) > 1 or None in shapes:
            raise UnreadableError("It is not clear how the ballots are ordered.")
        self._check_owners()

    def _check_owners(self) -> None:
        """Raise UnreadableError if it is not clear which server a ballot belongs to."""
        prepares = defaultdict[str, dict[str, Sent]](dict)
        for sent in self.sent("prepare"):
            prepares[repr(sent.ballot)].setdefault(sent.sender, sent)
        for by_sender in prepares.values():
            first, *others = by_sender.values()
            for other in others:
                # Another field, such as the proposer's name, may be a part of the ballot.
                if _without_position(first) != _without_position(other):
                    raise UnreadableError(
                        f"It is not clear whether {first} and {other} have the same ballot."
                    )
        for sent in self.sent("accept"):
            owners = prepares.get(repr(sent.ballot), {})
            if owners and sent.sender not in owners:  # It may be what the course calls accepted.
                raise UnreadableError(
                    f"{sent.sender} sent {sent}, but only {names(owners)} sent prepare with that "
                    "ballot. In the course, the proposer sends accept."
                )

    def _read_request(self, sent: Sent, ballot_field: str) -> None:
        body = sent.message.body
        needs_slot = sent.kind == "accept" and self.setup.workload != "consensus"
        slot = body.get("slot", None if needs_slot else 1)
        if type(slot) is not int or slot < 1:
            raise UnreadableError(f"{sent.sender}'s {sent} has no slot that counts from 1.")
        if ballot_field not in body:
            raise UnreadableError(f"It is not clear which field of {sent} is the ballot.")
        sent.slot = slot
        sent.ballot = body[ballot_field]
        if sent.kind == "accept":
            self.value_field = _field_name(sent, ["entry", "value"], besides=ballot_field)
            sent.value = body[self.value_field]

    def _read_answer(self, sent: Sent, ballot_field: str) -> None:
        # A server may handle its own request by a call, in the step in which it sends it.
        candidates = [sent.step.received, *sent.step.outputs]
        request = next((c for c in candidates if c and ANSWERS.get(c.kind) == sent.kind), None)
        body = sent.message.body
        if request is None or any(value is False for value in body.values()):
            # With a flag such as ok=false, it may be a refusal.
            raise UnreadableError(f"It is not clear what {sent.sender}'s {sent} agrees to.")
        asked = request.message.body
        repeated = [ballot_field]
        if sent.kind == "accepted":
            repeated += ["slot", self.value_field]
        for name in repeated:
            if name in body and name in asked and not contains(body, asked[name]):
                raise UnreadableError(
                    f"{sent.sender} answered {request} with {sent}, which has another {show(name)}."
                )
        sent.slot = request.slot
        sent.ballot = request.ballot
        sent.value = request.value

    def sent(self, *kinds: str, by: str | None = None) -> list[Sent]:
        """Return the messages of these *kinds* between servers, in order."""
        return [s for s in self.between_servers if s.kind in kinds and by in (None, s.sender)]

    def received(self, node: str, until: Step | None = None) -> list[Sent]:
        """Return what *node* got from servers, up to and including the step *until*."""
        steps = self.steps[: until.index + 1] if until else self.steps
        return [step.received for step in steps if step.node == node and step.received]

    def tells(self, messages: list[Sent], slot: int) -> list[Sent]:
        """Return those of a server's *messages* that tell it the value of *slot*, if any do."""
        chosen = [choice.value for choice in self.choices if choice.slot == slot]
        voters = defaultdict[str, dict[str, Sent]](dict)
        for sent in messages:
            body = sent.message.body
            if sent.kind == "accepted" and sent.slot == slot:
                votes = voters[repr(sent.ballot)]
                votes[sent.sender] = sent
                if len(votes) + self.skips_self >= self.majority:
                    return [*votes.values()]
                continue
            # A message of the student's own may announce the decision.
            may_announce = sent.kind not in PAXOS_KINDS and body.get("slot", slot) == slot
            if may_announce and any(contains(body, value) for value in chosen):
                return [sent]
        return []

    def reports(self) -> list[Sent]:
        """Return the servers' reports of decisions."""
        return [s for s in self.outputs if s.message.dest == HARNESS_NAME and s.kind == "decided"]

    def disk(self, at: Step) -> Body:
        """Return what the server had saved before the step *at*."""
        steps = (step for step in self.steps[: at.index] if step.node == at.node)
        saves = (s.message for step in steps for s in step.outputs if s.kind == "save")
        return {m.body["key"]: m.body["value"] for m in saves if m.dest == HARNESS_NAME}

    @cached_property
    def skips_self(self) -> bool:
        """Whether no server sends ``prepare`` to itself. Its own votes may then be invisible."""
        return all(sent.message.dest != sent.sender for sent in self.sent("prepare"))

    @cached_property
    def choices(self) -> list[Sent]:
        """The votes that each completed a majority for their slot and ballot, in order."""
        voters = defaultdict[tuple[int, str], set[str]](set)
        choices: dict[tuple[int, str], Sent] = {}
        for vote in self.sent("accept", "accepted"):
            key = (vote.slot, repr(vote.ballot))
            if vote.kind == "accepted" or self.skips_self:
                voters[key].add(vote.sender)
            if len(voters[key]) >= self.majority:
                choices.setdefault(key, vote)
        return [*choices.values()]

    def log(self, until: Step | None = None) -> dict[int, Any]:
        """Return the value that a majority had accepted for each slot, by the step *until*."""
        choices = [c for c in self.choices if until is None or c.step.index <= until.index]
        return {choice.slot: choice.value for choice in sorted(choices, key=lambda c: c.slot)}

    def count_messages(self) -> str:
        """Say how many messages of each kind the servers sent."""
        kinds = Counter(sent.kind for sent in self.between_servers).most_common(KINDS_LISTED_MAX)
        counts = [f"{count:,} '{show(kind)}'" for kind, count in kinds]
        return f"The servers sent each other {join_with_and(counts) if counts else 'no'} messages."

    def name_round(self, sent: Sent) -> str:
        """Return the ballot of *sent* in words, with its slot if the workload has many."""
        slot = "" if self.setup.workload == "consensus" else f" in slot {sent.slot}"
        return f"ballot {show(sent.ballot)}{slot}"


def _field_name(sent: Sent, usual_names: list[str], besides: str = "") -> str:
    """Return the first usual name that *sent* has, or its only other field."""
    fields = sent.message.body.keys() - {"type", "slot", "msg_id", besides}
    names = [name for name in usual_names if name in fields] or [*fields]
    if not names or (len(names) > 1 and names[0] not in usual_names):
        raise UnreadableError(f"It is not clear which field of {sent} is the {usual_names[-1]}.")
    return names[0]


def _without_position(sent: Sent) -> Body:
    return {**sent.message.body, "slot": None, "msg_id": None}


def _shape(ballot: object) -> tuple[type, ...] | None:
    """Return the types in a ballot that is a number, or a list such as [round, name]."""
    if type(ballot) is int:
        return ()
    if isinstance(ballot, list) and ballot and type(ballot[0]) is int:
        types = tuple(map(type, ballot))
        return types if {*types} <= {int, str} else None
    return None


def parts(value: object) -> Iterator[object]:
    """Yield *value*, and everything that is nested in it."""
    pending = [value]
    while pending:
        part = pending.pop()
        yield part
        if isinstance(part, list | dict):
            pending += part.values() if isinstance(part, dict) else part


def contains(whole: object, value: object) -> bool:
    """Return whether *value* is *whole*, or is nested in it."""
    return value in parts(whole)


def show(value: object) -> str:
    """Return *value* as the diagram shows it."""
    return printable(format_compact(value), length_max=VALUE_LENGTH_MAX)


def quote(message: Message) -> str:
    """Return *message* as the diagram shows it, in quotes."""
    return f"'{message_label(message)}'"


def names(nodes: Iterable[str]) -> str:
    """Return the *nodes* in words, each once."""
    unique = sorted({*nodes})
    return join_with_and(unique) if unique else "no server"


def cause(text: str) -> str:
    """Return a hint about a rule of the course that a server broke."""
    return f"Likely cause: {text}"


def seen(text: str) -> str:
    """Return a hint that only describes the run."""
    return f"Seen in this run: {text}"
