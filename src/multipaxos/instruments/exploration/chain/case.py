"""Builds the model-checking cases of ``multipaxos explore --model chain`` from its options."""

from collections.abc import Mapping, Sequence
from dataclasses import asdict
from functools import partial
from types import MappingProxyType

from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.composition import NOT_EXPLORED, dependencies_of, strategy_names
from multipaxos.instruments.bugs import Bug, compose_with
from multipaxos.instruments.exploration.chain.bounds import ChainBounds
from multipaxos.instruments.exploration.chain.model import Action, ChainModel, State
from multipaxos.instruments.exploration.chain.replay import ChainReplay
from multipaxos.instruments.exploration.result import Exploration, ExplorationCase
from multipaxos.machines.register import Register
from multipaxos.speed.express import Express
from multipaxos.speed.heartbeats import Heartbeats
from multipaxos.speed.pipelining import Pipelining
from multipaxos.trace import TraceEvent

REGISTER = Register.kind
"""The name of the default state machine, in which clients read and write a single value."""
QUICK_SERVERS_MAX = 2
BOUNDS_HIDDEN_IF_ZERO = ("joins", "leaves", "losses", "handovers", "slow", "lease_reads")
"""
Bounds that are printed only if they are not zero.

They count added and removed servers, lost disks, leadership transfers, and servers that apply their
links in the background. The last one switches lease reads on.
"""

DEFAULT_CASES: Mapping[str, Mapping[str, int]] = MappingProxyType(
    {
        "clients that the chain forgets": {
            "links": 3,
            "writes": 2,
            "retries": 1,
            "sessions": 1,  # How many clients are remembered, to deduplicate their retries.
            "crashes": 1,
        },
        "an election, and a crash": {"master": 1, "links": 1, "writes": 0, "crashes": 1},
        "a read beside a write": {
            "master": 1,
            "elected": 1,  # The search starts after the election.
            "writes": 1,
            "reads": 1,
            "firings": 0,  # How many timers may fire.
        },
        "a rival of the master, and a write": {
            "master": 1,
            "elected": 1,
            "writes": 1,
            "firings": 1,
        },
        "a master, a write, and a crash": {
            "master": 1,
            "elected": 1,
            "writes": 1,
            "crashes": 1,
            "firings": 0,
        },
    }
)
"""The default explorations. Combining their bounds would give far too many states."""


def default_chain_cases(
    *, without: Sequence[str] = (), extra: Sequence[str] = (), state: str = REGISTER
) -> Sequence[ExplorationCase]:
    """Return the explorations that together take about a minute, the smallest first."""
    return [
        chain_case(bounds, without=without, extra=extra, state=state, title=title)
        for title, bounds in DEFAULT_CASES.items()
    ]


def chain_case(
    bounds: Mapping[str, int],
    bug: Bug | None = None,
    *,
    without: Sequence[str] = (),
    extra: Sequence[str] = (),
    state: str = REGISTER,
    title: str = "",
) -> ExplorationCase:
    """
    Return the exploration of a chain within *bounds*. Raises BoundsError.

    An injected *bug* supplies defaults for the bounds, in which *master* and *elected* are 1 or
    absent. *without* removes strategies, and *extra* adds some. *state* names the state machine.
    """
    defaults: Mapping[str, int] = {"writes": 1}
    if bug is not None:
        defaults = {"master": int(bug.master), **bug.bounds}
    numbers = {**defaults, **bounds}
    master = bool(numbers.pop("master", 0))
    chain_bounds = ChainBounds(master=master, state=state, **numbers)
    model = ChainModel(chain_bounds, _replica_class(chain_bounds, bug, without, extra))
    printed_bounds = {
        name: number
        for name, number in {**asdict(chain_bounds), "master": int(chain_bounds.master)}.items()
        if isinstance(number, int) and (number or name not in BOUNDS_HIDDEN_IF_ZERO)
    }
    with_master = "with masters" if chain_bounds.master else "without a master"
    title = title or f"a few links of a chain, {with_master}, kept by the real servers"
    warning = _warning(chain_bounds) if bug is None else ""
    return ExplorationCase(
        model=model,
        title=f"{title}{_describe_strategies(without, extra)}{_describe_commands(chain_bounds)}",
        bounds={**printed_bounds, "proposers": chain_bounds.proposer_count},
        warning=warning,
        build_trace=partial(_counterexample_trace, model, bug),
        violations_on_path=lambda _: (),  # The search ends at the first invariant that breaks.
        jobs_max=1,
    )


def explored_strategies(
    *, master: bool, without: Sequence[str] = (), extra: Sequence[str] = (), has_bug: bool = False
) -> list[str]:
    """Return the strategies of an explored server: with the fast path wherever it would be used."""
    all_strategies = strategy_names(master=master, without=without, extra=extra)
    excluded = set(NOT_EXPLORED) - set(extra)
    if not has_bug and set(extra) <= set(strategy_names(master=True)):
        excluded.discard(Express.strategy.name)
    included = [name for name in all_strategies if name not in excluded]
    for name in included:
        excluded.difference_update(dependencies_of(name))
    return [name for name in all_strategies if name not in excluded]


def _with_open_window(base_class: type[Pipelining], links: int) -> type[Pipelining]:
    """Return a subclass whose pipelining window is always open, up to the link number *links*."""

    def may_propose_early(self: Pipelining) -> bool:
        is_within = self.instance + len(self.links_in_flight()) <= links
        return is_within and base_class.may_propose_early(self)

    overrides = {"sends_probes": False, "may_propose_early": may_propose_early}
    return type("ExploredReplicatedValue", (base_class,), overrides)


def _without_capability_probes(base_class: type[Heartbeats]) -> type[Heartbeats]:
    """Return a subclass whose master assumes all peers' capabilities instead of probing them."""
    all_peers = property(lambda self: set(self.peers), lambda *_: None)
    overrides = {
        "_granting_peers": all_peers,  # The peers that renew the lease by heartbeat.
        "may_learn_first": all_peers,  # The peers that may learn a decision before the master.
        "ask_around": lambda _: None,  # Would ask every peer for its log position.
    }
    return type("ExploredReplicatedValue", (base_class,), overrides)


def _describe_strategies(without: Sequence[str], extra: Sequence[str]) -> str:
    """Describe the added and removed strategies, as in `` with pipelining``."""
    phrases = [f" with {name}" for name in extra] + [f" without {name}" for name in without]
    return ",".join(phrases)


def _describe_commands(bounds: ChainBounds) -> str:
    """Name the state machine and the clients' commands, unless it is the register."""
    if bounds.state == REGISTER:
        return ""
    commands = "; ".join(" ".join(command) for _, _, command in bounds.requests)
    return f", on the state machine {bounds.machine.kind} ({commands or 'no commands'})"


def _warning(bounds: ChainBounds) -> str:
    if bounds.servers <= QUICK_SERVERS_MAX:
        return ""
    return (
        "With three or more servers, the search may take minutes and gigabytes. Use few links, "
        "firings and proposers to keep it small."
    )


def _replica_class(
    bounds: ChainBounds, bug: Bug | None, without: Sequence[str], extra: Sequence[str]
) -> type[BaseReplicatedValue]:
    masking_strategies = () if bug is None else bug.unexplored
    strategies = explored_strategies(
        master=bounds.master,
        without=(*masking_strategies, *without),
        extra=extra,
        has_bug=bug is not None,
    )
    bug_name = None if bug is None else bug.name
    composed = compose_with(strategies, bug_name)
    if issubclass(composed, Pipelining):
        composed = _with_open_window(composed, bounds.links)
    if issubclass(composed, Heartbeats):
        return _without_capability_probes(composed)
    return composed


def _counterexample_trace(
    model: ChainModel, bug: Bug | None, exploration: Exploration[State, Action]
) -> Sequence[TraceEvent]:
    """Return the trace of the counterexample that *exploration* found."""
    violated = exploration.violation and exploration.violation.name
    metadata = {
        "model": "chain",
        **asdict(model.bounds),
        "bug": bug and bug.name,
        "broken": violated,
    }
    if model.bounds.state == REGISTER:
        del metadata["state"]
    for name in ("slow", "lease_reads"):
        if not metadata[name]:
            del metadata[name]
    return ChainReplay(model, metadata).replay(exploration.path)
