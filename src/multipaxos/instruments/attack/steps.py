"""
A test run of ``multipaxos attack`` as data: its setup, the harness's steps, and resulting events.

These structs are stored in the file that replays a failure.
"""

from enum import StrEnum
from typing import Annotated, Literal, TypeAlias

from msgspec import Meta, Struct

from multipaxos.instruments.attack.protocol import Body, Message
from multipaxos.instruments.simulation.nemesis.schedule import SERVERS_MAX

FAULTS = ("delay", "loss", "duplicates", "partitions", "pauses", "crashes", "retries")
DEFAULT_FAULTS = FAULTS[:-1]
"""Maelstrom's clients never retry, so a node that was written for them cannot expect it."""

WorkloadName: TypeAlias = Literal["consensus", "log", "lin-kv", "leader"]
"""``lin-kv`` is Maelstrom's linearizable key-value store."""

PacketID: TypeAlias = tuple[str, str, str, int, int]
"""Identifies a message: sender, receiver, kind, and :class:`ScheduleStep`'s *sent_in* and *nth*."""


class Setup(Struct, frozen=True, kw_only=True):
    """The parameters from which a run is generated."""

    workload: WorkloadName
    nodes: Annotated[int, Meta(ge=1, le=SERVERS_MAX)] = 3
    seed: str = "1"
    faults: tuple[str, ...] = DEFAULT_FAULTS
    services: bool = True
    """Whether nodes may use Maelstrom's key-value services."""
    seconds: float | None = None
    """How long the faults last; by default, a random time."""
    patience_seconds: Annotated[float, Meta(ge=1, le=3600)] = 30.0
    """The timeout of a request once the faults have stopped."""
    first: Literal[0, 1] = 1
    """The number in the first node's name."""

    @property
    def names(self) -> tuple[str, ...]:
        """The names of the nodes."""
        return tuple(f"n{number}" for number in range(self.first, self.first + self.nodes))

    @property
    def loses_messages(self) -> bool:
        """Whether a message between nodes may never arrive."""
        return bool({"loss", "partitions", "crashes"} & {*self.faults})


class Action(StrEnum):
    """What the harness can do to a node."""

    DELIVER = "deliver"
    REPEAT = "repeat"  # Deliver a duplicate.
    LOSE = "lose"
    TIMER = "timer"
    REQUEST = "request"
    CRASH = "crash"
    RESTART = "restart"


class ScheduleStep(Struct, frozen=True, omit_defaults=True):
    """
    One *action* on one *node*, at the time *at*. Its *number* stays when other steps are left out.

    *name* is a timer's name or a message's kind. A message is the *nth* of its kind that *sender*
    sent to the node in step *sent_in*. A client's request has its *body*. With a *cut*, the node
    crashes when it has printed that many lines (messages) in this step.
    """

    action: Action
    node: str
    name: str = ""
    sender: str = ""
    sent_in: int = 0
    nth: int = 0
    body: Body | None = None
    cut: Annotated[int, Meta(ge=0)] | None = None
    number: int = 0
    at: Annotated[float, Meta(ge=0, le=1e12)] = 0.0

    @property
    def packet_id(self) -> PacketID:
        """The message that this step is about."""
        return (self.sender, self.node, self.name, self.sent_in, self.nth)


class Event(Struct, frozen=True, omit_defaults=True):
    """
    Something that happened at a *node*, recorded for the diagram and for comparing runs.

    | kind | meaning | fields |
    |---|---|---|
    | step | the harness acted | the *step*, and the *message* that it delivers or loses |
    | output | the node printed | the *message*; if for a node, the *step* that would deliver it |
    | cut | a crash during an event | the first *message* that the crash suppressed, if any |
    | log | a line of standard error | *text* |
    | wires | the partitions changed | *text* |
    | calm | the fault-free phase began | *text* |
    | pause, resume | the process was stopped or continued | none |
    """

    kind: Literal["step", "output", "cut", "log", "wires", "calm", "pause", "resume"]
    at: float
    node: str = ""
    step: ScheduleStep | None = None
    message: Message | None = None
    text: str = ""
