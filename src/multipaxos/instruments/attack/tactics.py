"""
The tactics of a run in lockstep: which faults it uses, and how often.

A mistake in Paxos shows when rounds overlap and each reaches only some of the servers. Faults that
are all drawn independently mostly get in each other's way, so each run follows one tactic.
"""

from dataclasses import dataclass, replace

from multipaxos.instruments.simulation.network import DelayLaw, NetworkModel
from multipaxos.instruments.simulation.random_source import RandomSource

USUAL = NetworkModel(delay_seconds_min=0.001, delay_seconds_max=0.01)


@dataclass(frozen=True, slots=True, kw_only=True)
class Tactic:
    """
    How a run is disturbed. All chances are per event of a node.

    The network has its *network*, and so many *partitions* and *pauses* at random times. With a
    *bridge*, two sides can only reach one node in the middle, and only that one crashes.

    A broadcast may be *split*: it is held for up to *hold_seconds*, and then reaches at most a bare
    majority. A node may be *isolated* when it reports a result, or get a *straggler*, a copy of an
    old message. It may *crash* after an event, or be *cut* off at a save, for up to *down_seconds*.
    """

    network: NetworkModel = USUAL
    partitions: int = 0
    pauses: int = 0
    bridge: bool = False
    split: float = 0.0
    hold_seconds: float = 0.0
    isolated: float = 0.0
    straggler: float = 0.0
    crash: float = 0.0
    cut: float = 0.0
    down_seconds: float = 0.0

    def within(self, faults: tuple[str, ...]) -> "Tactic":
        """Return this tactic without the kinds of fault that are not among *faults*."""
        tactic, network = self, self.network
        if "delay" not in faults:
            network = replace(USUAL, loss=network.loss, duplication=network.duplication)
            tactic = replace(tactic, split=0.0)
        if "loss" not in faults:
            network = replace(network, loss=0.0)
        if "duplicates" not in faults:
            network, tactic = replace(network, duplication=0.0), replace(tactic, straggler=0.0)
        if "partitions" not in faults:
            tactic = replace(tactic, partitions=0, bridge=False, isolated=0.0)
        if "pauses" not in faults:
            tactic = replace(tactic, pauses=0)
        if "crashes" not in faults:
            tactic = replace(tactic, crash=0.0, cut=0.0)
        return replace(tactic, network=network)


def draw_tactic(source: RandomSource, seconds: float) -> Tactic:
    """Draw the tactic for a run whose clients ask for *seconds*."""
    draw = source.choice("tactic", (_storm, _bare_quorums, _bare_quorums, _bridge))
    crash, cut = source.choice("crashes", ((0, 0), (0.05, 0.2), (0.3, 0), (0, 0.7)))
    return replace(draw(source, seconds), crash=crash, cut=cut)


def _storm(source: RandomSource, seconds: float) -> Tactic:
    """Anything may happen to any message and any node."""
    law = source.choice("law", (DelayLaw.UNIFORM, DelayLaw.HEAVY_TAIL))
    network = replace(
        USUAL,
        law=law,
        delay_seconds_max=0.5 if law is DelayLaw.HEAVY_TAIL else USUAL.delay_seconds_max,
        loss=source.choice("loss", (0.0, 0.1, 0.3)),
        duplication=source.choice("duplication", (0.0, 0.3)),
        detour=source.choice("detour", (0.0, 0.1, 0.4)),
        detour_seconds_max=source.choice("detour seconds", (0.05, seconds / 2)),
    )
    return Tactic(
        network=network,
        partitions=source.choice("partitions", (0, 2, 5)),
        pauses=source.choice("pauses", (0, 2, 5)),
        isolated=source.choice("isolated", (0.0, 0.5)),
        down_seconds=source.choice("down", (0.02, seconds)),
    )


def _bare_quorums(source: RandomSource, _seconds: float) -> Tactic:
    """Each phase of each round gets just the votes that it needs, or too few."""
    return Tactic(
        split=source.choice("split", (0.7, 1.0)),
        hold_seconds=source.choice("hold", (0.03, 0.1, 0.4)),
        straggler=source.choice("straggler", (0.0, 0.3)),
    )


def _bridge(source: RandomSource, _seconds: float) -> Tactic:
    """Two quorums meet in a single node, so everything depends on what that one remembers."""
    return Tactic(
        network=replace(USUAL, detour=1.0, detour_seconds_max=source.choice("hold", (0.03, 0.1))),
        bridge=True,
        straggler=source.choice("straggler", (0.0, 0.3)),
    )
