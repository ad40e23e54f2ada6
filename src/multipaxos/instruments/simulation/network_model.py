"""
The network model: what may happen to a message on its way, and how long that takes.

Delays are drawn with additions, multiplications and divisions only. Those are exact to the last bit
on every machine; logarithms and powers are not.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum


class DelayLaw(StrEnum):
    """The distribution of message delays."""

    UNIFORM = "uniform"
    """Uniform between the shortest and the longest delay."""
    BURSTS = "bursts"
    """A wire may stall; the messages sent meanwhile arrive together when it resumes."""
    HEAVY_TAIL = "heavy tail"
    """Mostly short, with a long tail: twice the delay is half as likely."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Hindrance:
    """
    What happens to one kind of message instead of the model's own probabilities.

    Independent detours hardly slow a quorum down, since the quickest answers win. So for a share
    *jam* of the time, all messages of the kind are held up together, each time for up to
    *detour_seconds_max*.
    """

    loss: float
    duplication: float
    detour: float
    detour_seconds_max: float
    jam: float


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkModel:
    """
    How the network behaves.

    *loss*, *duplication* and *detour* are probabilities per message. Every message takes between
    *delay_seconds_min* and *delay_seconds_max*, distributed by *law*. A detour adds up to
    *detour_seconds_max*, which reorders messages. Under the law of bursts, *burst* is the
    probability that a message stalls its wire, for up to *burst_seconds_max*. *hindrances*
    overrides all this for some kinds of message.
    """

    loss: float = 0.0
    duplication: float = 0.0
    detour: float = 0.0
    law: DelayLaw = DelayLaw.UNIFORM
    delay_seconds_min: float = 0.000_5
    delay_seconds_max: float = 0.002
    detour_seconds_max: float = 0.0
    burst: float = 0.0
    burst_seconds_max: float = 0.0
    hindrances: Mapping[type, Hindrance] = field(default_factory=dict, hash=False)

    def draw_delay(self, chance: Callable[[], float]) -> float:
        """Return the seconds that a message takes; *chance* draws evenly from [0, 1)."""
        least, most = self.delay_seconds_min, self.delay_seconds_max
        if self.law is DelayLaw.HEAVY_TAIL:
            # It exceeds x with a probability of about least / x: a bounded Pareto law.
            return least / (1.0 - chance() * (1.0 - least / most))
        return least if least == most else least + (most - least) * chance()


NONE = NetworkModel(delay_seconds_min=0.001, delay_seconds_max=0.001)
"""No randomness: every message takes one millisecond."""

CALM = NetworkModel()
ROUGH = NetworkModel(loss=0.05, duplication=0.05, detour=0.1, detour_seconds_max=0.3)
CRUEL = NetworkModel(loss=0.2, duplication=0.2, detour=0.2, detour_seconds_max=4.0)


def often_short(chance: float, most: float) -> float:
    """Return a number from zero to *most*, skewed low, with a mean of a third of *most*."""
    return most * chance * chance
