"""The content of a space-time diagram, independent of the renderer: arrows, notes and banners."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import TypeAlias

from multipaxos.trace.colours import uid_style


class ServerStatus(StrEnum):
    """A server's status, as shown by its lifeline."""

    UP = "up"
    DOWN = "down"
    PAUSED = "paused"
    HOLDS_LEASE = "trusting"
    """It considers its lease valid, so it answers reads locally."""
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
    """The membership has changed."""
    LINK = "link"
    """The next link begins."""
    SKIPPED = "skipped"
    """Steps are omitted here."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _BaseStep:
    """One row of a diagram. Subclasses hold its label in *words*."""

    seconds: float
    place: int = 0
    """The index of its event in the trace."""
    instance: int | None = None
    """The link that it concerns."""
    routine: str = ""
    """For background traffic, its purpose, such as "renewals" of a lease. Otherwise empty."""
    lives: Mapping[str, ServerStatus] = field(default_factory=dict)
    """Each server's status. Every step carries it, so that a diagram can start anywhere."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Arrow(_BaseStep):
    """A message, or a client's call or answer, from *start* to *end*."""

    start: str
    end: str
    words: str
    short: str
    """A more compact label."""
    tip: ArrowTip
    proposer: str | None
    left: int | None = None
    """The trace index of its departure, if known."""
    tag: int | None = None
    """The number that connects the two steps of a delayed message: its departure and its end."""
    again: bool = False
    """Whether it is a duplicate made by the network."""
    saved: bool = False
    """Whether the receiver saved its state."""
    refused: bool = False
    """Whether the receiver refused the message."""
    by_client: bool = False
    kind: str = ""
    """The message's type."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Note(_BaseStep):
    """An event at a single server, such as a timeout or a crash. *kind* is the event's kind."""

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
