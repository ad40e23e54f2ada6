"""A diagram's content, independent of the renderer: arrows, notes and banners, in order."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import TypeAlias

from multipaxos.trace.colours import uid_style


class ServerStatus(StrEnum):
    """A server's condition, as shown by its lifeline."""

    UP = "up"
    DOWN = "down"
    PAUSED = "paused"
    HOLDS_LEASE = "trusting"
    """It trusts its lease, so it answers reads locally."""
    NON_MEMBER = "outside"
    """It is running but is not a member, so it has no vote."""


class ArrowTip(StrEnum):
    """How an arrow ends."""

    ARRIVES = "arrives"
    LOST = "lost"
    CONTINUES_LATER = "leaves"
    """It continues in a later row, under the same tag."""
    IN_FLIGHT = "under way"
    """The trace ends before it arrives."""
    UNSEEN = "unseen"
    """No trace shows its arrival: it was lost, or its receiver was not traced."""


class BannerKind(StrEnum):
    """The purpose of a line across the whole diagram."""

    CHOSEN = "chosen"
    CONFLICTING_CHOICE = "chosen again"
    """A second, different value was chosen, which Paxos must prevent."""
    VIOLATION = "broken"
    """A deliberately faulty server violated an invariant."""
    PARTITION = "wires"
    MEMBERS = "members"
    LINK = "link"
    SKIPPED = "skipped"


@dataclass(frozen=True, slots=True, kw_only=True)
class _BaseStep:
    """
    A step's time, its event's *place* in the trace, and the link that it concerns.

    *routine* is the purpose of a routine step, otherwise empty. *lives* has each server's
    condition; every step carries it, so that a diagram can start anywhere.
    """

    seconds: float
    place: int = 0
    instance: int | None = None
    routine: str = ""
    lives: Mapping[str, ServerStatus] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class Arrow(_BaseStep):
    """
    A message, or a client's call or answer, from *start* to *end*.

    *left* is the trace position of its departure, if known. A delayed message has two steps with
    the same *tag*: its departure and its end. *short* is a compact label. *saved* and *refused* say
    whether the receiver saved its state, or refused the message. *kind* is the message's type.
    """

    start: str
    end: str
    words: str
    short: str
    tip: ArrowTip
    proposer: str | None
    left: int | None = None
    tag: int | None = None
    again: bool = False
    saved: bool = False
    refused: bool = False
    by_client: bool = False
    kind: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Note(_BaseStep):
    """Something that a server did by itself, or that was done to it; *kind* is the event's."""

    server: str
    words: str
    kind: str
    saved: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Banner(_BaseStep):
    """A line across the whole diagram."""

    words: str
    kind: BannerKind


DiagramStep: TypeAlias = Arrow | Note | Banner


@dataclass(frozen=True, slots=True, kw_only=True)
class Scene:
    """
    A whole diagram: its columns and its *steps*.

    *clients* is empty if the trace has none. Times are relative to *origin*. *untimed* is true if
    everything happens at one instant, and *stepwise* if the scene counts steps instead of seconds.
    """

    servers: tuple[str, ...]
    clients: tuple[str, ...]
    steps: tuple[DiagramStep, ...]
    origin: float = 0.0
    untimed: bool = False
    stepwise: bool = False

    def color(self, name: str | None) -> str:
        """Return the colour of the column *name*. Only servers have one."""
        return uid_style(name) if name in self.servers else ""

    def time(self, seconds: float) -> str:
        """Format *seconds* for display; a stepwise scene shows the step number."""
        return f"{seconds:.0f}" if self.stepwise else f"{seconds - self.origin:.3f}"
