"""A run as data: its setup, the steps that the attack took, and the events that followed."""

from enum import StrEnum
from typing import Annotated, Literal, TypeAlias

from msgspec import Meta, Struct

from multipaxos.instruments.attack.protocol import Body, Message
from multipaxos.instruments.simulation.nemesis.schedule import SERVERS_MAX

FAULTS = ("delay", "loss", "duplicates", "partitions", "pauses", "crashes", "retries")
DEFAULT_FAULTS = FAULTS[:-1]
"""Maelstrom's clients never retry, so a node that was written for them cannot expect it."""

WorkloadName: TypeAlias = Literal["consensus", "log", "lin-kv", "leader"]

PacketID: TypeAlias = tuple[str, str, str, int, int]
"""Names one message of a run: its sender, receiver, kind, *sent_in* and *nth*."""


class Setup(Struct, frozen=True, kw_only=True):
    """
    What a run is drawn from.

    *services* says whether nodes may use Maelstrom's key-value services. *seconds* is how long the
    faults last; by default that is drawn too. Once they stop, a request may take
    *patience_seconds*. The nodes are numbered from *first*.
    """

    workload: WorkloadName
    nodes: Annotated[int, Meta(ge=1, le=SERVERS_MAX)] = 3
    seed: str = "1"
    faults: tuple[str, ...] = DEFAULT_FAULTS
    services: bool = True
    seconds: float | None = None
    patience_seconds: Annotated[float, Meta(ge=1, le=3600)] = 30.0
    first: Literal[0, 1] = 1

    @property
    def names(self) -> tuple[str, ...]:
        """The names of the nodes."""
        return tuple(f"n{number}" for number in range(self.first, self.first + self.nodes))

    @property
    def loses_messages(self) -> bool:
        """Whether a message between nodes may never arrive."""
        return bool({"loss", "partitions", "crashes"} & {*self.faults})


class Action(StrEnum):
    """What the attack can do to a node."""

    DELIVER = "deliver"
    REPEAT = "repeat"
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
    crashes when it has printed that many lines.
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
    Something that happened at a *node*, for the picture and for comparing runs.

    | kind | has |
    |---|---|
    | step | the *step*, and the *message* that it delivers or loses |
    | output | the *message*; if it is for a node, the *step* that would deliver it |
    | cut | the first *message* that a crash kept the node from printing, if any |
    | log, wires, calm | a *text* |
    | pause, resume | nothing else |
    """

    kind: Literal["step", "output", "cut", "log", "wires", "calm", "pause", "resume"]
    at: float
    node: str = ""
    step: ScheduleStep | None = None
    message: Message | None = None
    text: str = ""
